//! Turns one client's input into replies, and queues the commands of its transaction.

use std::mem;

use gossip::{MAX_TURN_KEYS, Node, Now};

use super::{
    call::{Arguments, Call, Client, Outcome},
    commands::Command,
    error::Error,
    handshake::parse_database,
    parser::{MAX_ARGUMENTS, MAX_COMMAND_BYTES, Parsed, parse},
    reply::Replies,
    state::ServerState,
};
use crate::{
    api::{output::MAX_BATCH_BYTES, sync_gate},
    metrics::{Operation, StoreStats},
};

#[derive(Default)]
pub(super) struct Session {
    pub(super) client: Client,
    pub(super) replies: Replies,
    /// Whether a command may have changed the store.
    pub(super) has_written: bool,
    /// Whether commands that need the initial sync fail instead of waiting.
    pub(super) is_sync_overdue: bool,
    /// The keys for which the next command waits for a turn.
    pub(super) contested_keys: Vec<Vec<u8>>,
    /// Whether that turn fetches every pod's increments. Scripts do not, because theirs pass through the owner.
    pub(super) collects_increments: bool,
    pub(super) turn: TurnState,
    transaction: Option<Transaction>,
}

/// The result of waiting for the next command's turn.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum TurnState {
    #[default]
    NotRequested,
    Granted,
    TimedOut,
}

#[derive(Default)]
struct Transaction {
    /// The commands as the client sent them.
    input: Vec<u8>,
    commands: Vec<&'static Command>,
    word_count: usize,
    has_failed: bool,
}

pub(super) struct StoreAccess<'a> {
    pub(super) node: &'a mut Node,
    pub(super) now: Now,
    pub(super) has_peers: bool,
    pub(super) stats: &'a StoreStats,
    pub(super) server: &'a ServerState,
}

/// The next step of a session, once its replies are sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    /// At least this many bytes of input.
    Input(usize),
    Sync,
    /// A turn with [`Session::contested_keys`].
    Turn,
    Close,
}

impl Session {
    /// Runs a batch of commands, and removes them from `input`.
    pub(super) fn process(&mut self, store: &mut StoreAccess<'_>, input: &mut &[u8]) -> Next {
        let max_output = self.replies.output.bytes.len() + MAX_BATCH_BYTES;
        let mut words = Vec::new();
        while !input.is_empty() && self.replies.output.bytes.len() < max_output {
            let (raw, rest) = match parse(input, &mut words) {
                Ok(Parsed::Complete(length)) => input.split_at(length),
                Ok(Parsed::Needs(length)) => return Next::Input(length),
                Err(error) => {
                    error.record(store.stats);
                    self.replies.error(&error);
                    return Next::Close;
                }
            };
            let turn = mem::take(&mut self.turn);
            match self.dispatch(store, &words, raw, turn) {
                Ok(()) if !self.contested_keys.is_empty() => return Next::Turn,
                Ok(()) if self.client.has_quit => return Next::Close,
                Ok(()) => {}
                Err(Error::NotSynced(_)) if !self.is_sync_overdue => return Next::Sync,
                Err(error) => {
                    error.record(store.stats);
                    self.replies.error(&error);
                    if let Some(transaction) = &mut self.transaction {
                        *transaction = Transaction { has_failed: true, ..Transaction::default() };
                    }
                }
            }
            *input = rest;
        }
        Next::Input(1)
    }

    /// Returns the size of the open transaction, if there is one.
    pub(super) fn queued_bytes(&self) -> Option<usize> {
        self.transaction.as_ref().map(|transaction| transaction.input.len())
    }

    fn dispatch(
        &mut self,
        store: &mut StoreAccess<'_>,
        words: Arguments<'_>,
        raw: &[u8],
        turn: TurnState,
    ) -> Outcome {
        let [name, arguments @ ..] = words else { return Ok(()) };
        let command = Command::find(name, arguments)?;
        if !command.can_run(store.node, self.client.database, arguments) {
            return Err(Error::NotSynced(sync_gate::explain(store.node)));
        }
        if turn == TurnState::NotRequested && store.has_peers {
            self.find_contested_keys(store.node, command, arguments);
            match self.contested_keys.len() {
                0 => {}
                1..=MAX_TURN_KEYS => {
                    self.collects_increments = !matches!(command.name, "eval" | "evalsha");
                    return Ok(());
                }
                _ => return Err(self.abandon_command(Error::TOO_MANY_CONTESTED_KEYS)),
            }
        } else if turn == TurnState::TimedOut {
            return Err(self.abandon_command(Error::NoTurn));
        }
        if command.operation.is_some() && self.transaction.is_none() {
            self.run(store, command, arguments);
            return Ok(());
        }
        match (command.name, &mut self.transaction) {
            ("multi", None) => {
                self.transaction = Some(Transaction::default());
                self.replies.status("OK");
            }
            ("discard", Some(_)) => {
                self.transaction = None;
                self.replies.status("OK");
            }
            ("exec", Some(_)) => self.commit(store)?,
            ("multi" | "quit", _) | (_, None) => self.run(store, command, arguments),
            (_, Some(transaction)) => {
                transaction.word_count += words.len();
                if transaction.word_count > MAX_ARGUMENTS
                    || transaction.input.len() + raw.len() > MAX_COMMAND_BYTES
                {
                    return Err(Error::TooLarge);
                }
                transaction.input.extend_from_slice(raw);
                transaction.commands.push(command);
                self.replies.status("QUEUED");
            }
        }
        Ok(())
    }

    /// Collects the keys that need a turn, if `command` is about to run or to run a transaction.
    #[inline]
    fn find_contested_keys(&mut self, node: &Node, command: &Command, arguments: Arguments<'_>) {
        let mut database = self.client.database;
        let Some(transaction) = &self.transaction else {
            return command.add_contested_keys(node, database, arguments, &mut self.contested_keys);
        };
        if command.name != "exec" || transaction.has_failed {
            return;
        }
        let mut input = transaction.input.as_slice();
        let mut words = Vec::new();
        for command in &transaction.commands {
            let Ok(Parsed::Complete(length)) = parse(input, &mut words) else { return };
            input = &input[length..];
            if command.name == "select" {
                database = parse_database(words[1]).unwrap_or(database);
            }
            command.add_contested_keys(node, database, &words[1..], &mut self.contested_keys);
        }
    }

    /// Gives up on the command or transaction that needs a turn.
    fn abandon_command(&mut self, error: Error) -> Error {
        self.contested_keys = Vec::new();
        self.transaction = None;
        error
    }

    fn commit(&mut self, store: &mut StoreAccess<'_>) -> Outcome {
        let transaction =
            self.transaction.take().filter(|queued| !queued.has_failed).ok_or(Error::Aborted)?;
        self.replies.array(transaction.commands.len());
        let mut input = transaction.input.as_slice();
        let mut words = Vec::new();
        for command in transaction.commands {
            if let Parsed::Complete(length) = parse(input, &mut words)? {
                input = &input[length..];
                if self.client.has_quit {
                    self.replies.error(&Error::Aborted);
                } else {
                    self.run(store, command, &words[1..]);
                }
            }
        }
        Ok(())
    }

    /// Runs a command. If it fails, the error replaces whatever it has replied.
    fn run(&mut self, store: &mut StoreAccess<'_>, command: &Command, arguments: Arguments<'_>) {
        if let Some(operation) = command.operation {
            store.stats.record_request(operation);
            self.has_written |= matches!(operation, Operation::Put | Operation::Delete);
        }
        store.server.commands.update(|count| count + 1);
        let start = self.replies.output.bytes.len();
        let Self { client, replies, .. } = self;
        let mut call = Call {
            name: command.name,
            node: store.node,
            now: store.now,
            client,
            reply: replies,
            server: store.server,
            stats: store.stats,
        };
        if let Err(error) = command.run(&mut call, arguments) {
            error.record(store.stats);
            replies.output.truncate(start);
            replies.error(&error);
        }
    }
}
