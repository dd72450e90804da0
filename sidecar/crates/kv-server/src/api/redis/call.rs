//! The context of a command: the store, and the state of its client.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use gossip::{Node, Now, WatchToken, WriteCondition, WriteError, parse_integer};

use super::{
    collection::{Editor, Kind},
    error::Error,
    reply::Replies,
    state::ServerState,
    subscribers::Mailbox,
};
use crate::metrics::StoreStats;

pub(super) type Arguments<'a> = &'a [&'a [u8]];
pub(super) type Outcome = Result<(), Error>;

#[derive(Default)]
pub(super) struct Client {
    pub(super) id: u32,
    pub(super) name: Vec<u8>,
    pub(super) database: u8,
    pub(super) has_quit: bool,
    /// The stored keys whose change cancels the next transaction.
    pub(super) watches: BTreeMap<Box<[u8]>, WatchToken>,
    pub(super) topics: BTreeSet<Box<[u8]>>,
    pub(super) mailbox: Option<Rc<Mailbox>>,
}

impl Client {
    /// Returns whether the client is a subscriber that could not tell the replies of other commands from messages.
    pub(super) fn only_listens(&self, replies: &Replies) -> bool {
        !self.topics.is_empty() && !replies.is_resp3
    }

    pub(super) fn watched_bytes(&self) -> usize {
        self.watches.keys().map(|key| key.len() + 2 * size_of::<WatchToken>()).sum()
    }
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

    pub(super) fn edit<'a>(&'a mut self, kind: Kind, key: &'a [u8]) -> Editor<'a> {
        Editor { node: self.node, now: self.now, kind, key }
    }

    pub(super) fn put(&mut self, key: &[u8], value: &[u8], ttl: Option<Duration>) -> Outcome {
        if ttl == Some(Duration::ZERO) {
            return self.delete(key);
        }
        self.node.put_with_ttl(self.now, key, value, WriteCondition::Always, ttl)?;
        Ok(())
    }

    pub(super) fn set_ttl(&mut self, key: &[u8], ttl: Option<Duration>) -> Outcome {
        if ttl == Some(Duration::ZERO) {
            return self.delete(key);
        }
        self.node.set_ttl(self.now, key, ttl)?;
        Ok(())
    }

    pub(super) fn delete(&mut self, key: &[u8]) -> Outcome {
        self.server.keep_alive.pulse();
        self.node.delete(self.now, key, WriteCondition::Always)?;
        Ok(())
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
