//! The context of a command: the store, and the state of its client.

use std::time::Duration;

use gossip::{Node, Now, WriteCondition, WriteError, parse_integer};

use super::{error::Error, hash::is_hash, reply::Replies, state::ServerState};
use crate::metrics::StoreStats;

pub(super) type Arguments<'a> = &'a [&'a [u8]];
pub(super) type Outcome = Result<(), Error>;

#[derive(Default)]
pub(super) struct Client {
    pub(super) id: u32,
    pub(super) name: Vec<u8>,
    pub(super) database: u8,
    pub(super) has_quit: bool,
    pub(super) waits_for_peers: bool,
    /// The keys that the peers must have before the pending replies are sent.
    pub(super) written_keys: Vec<Box<[u8]>>,
}

pub(super) struct Call<'a> {
    pub(super) name: &'static str,
    pub(super) node: &'a mut Node,
    pub(super) now: Now,
    pub(super) client: &'a mut Client,
    pub(super) reply: &'a mut Replies,
    pub(super) server: &'a ServerState,
    pub(super) stats: &'a StoreStats,
}

impl Call<'_> {
    pub(super) fn exists(&self, key: &[u8]) -> bool {
        self.node.get(key).is_some()
    }

    pub(super) fn holds_hash(&self, key: &[u8]) -> bool {
        self.node.get(key).is_some_and(|value| is_hash(value.bytes))
    }

    pub(super) fn put(&mut self, key: &[u8], value: &[u8], ttl: Option<Duration>) -> Outcome {
        if ttl == Some(Duration::ZERO) {
            return self.delete(key);
        }
        let revision = self.node.revision();
        let written = self.node.put_with_ttl(self.now, key, value, WriteCondition::Always, ttl);
        // A cache deletes the value that it cannot replace.
        if written.is_ok() || self.node.revision() != revision && !self.exists(key) {
            self.record_write(key);
        }
        written?;
        Ok(())
    }

    pub(super) fn set_ttl(&mut self, key: &[u8], ttl: Option<Duration>) -> Outcome {
        if ttl == Some(Duration::ZERO) {
            return self.delete(key);
        }
        self.node.set_ttl(self.now, key, ttl)?;
        self.record_write(key);
        Ok(())
    }

    pub(super) fn delete(&mut self, key: &[u8]) -> Outcome {
        if self.node.delete(self.now, key, WriteCondition::Always)?.is_some() {
            self.record_write(key);
        }
        Ok(())
    }

    pub(super) fn record_write(&mut self, key: &[u8]) {
        if self.client.waits_for_peers {
            self.client.written_keys.push(key.into());
        }
    }

    pub(super) fn reply_ok(&mut self) -> Outcome {
        self.reply.status("OK");
        Ok(())
    }

    pub(super) fn reply_integer(&mut self, number: impl itoa::Integer) -> Outcome {
        self.reply.integer(number);
        Ok(())
    }
}

pub(super) fn integer(argument: &[u8]) -> Result<i64, Error> {
    Ok(parse_integer(argument).ok_or(WriteError::NotAnInteger)?)
}
