//! Turns one client's input into replies, queues the commands of its transaction, and decides which commands must be
//! forwarded to the primary.

use std::{mem, time::Duration};

use gossip::{Node, Now, OrderError, database};

use super::{
    call::{Arguments, Call, Client},
    commands::{Access, Command},
    error::Error,
    oversized::Oversized,
    parser::{MAX_ARGUMENTS, MAX_COMMAND_BYTES, Parsed, parse},
    pipeline::{pipeline_length, visit_commands},
    reply::Replies,
    state::ServerState,
};
use crate::{
    api::{output::MAX_BATCH_BYTES, sync_gate},
    metrics::{Operation, StoreStats},
};

/// The primary answers a long pipeline in pieces, so that its client does not time out and others get their turn.
const MAX_FORWARDED_DURATION: Duration = Duration::from_millis(100);
const MAX_FORWARDED_REPLY_BYTES: usize = 256 * 1024;

#[derive(Default)]
pub(super) struct Session {
    pub(super) client: Client,
    pub(super) replies: Replies,
    /// Whether a command may have changed the store.
    pub(super) has_written: bool,
    /// Whether commands that need the initial sync fail instead of waiting.
    pub(super) is_sync_overdue: bool,
    pub(super) transaction: Option<Transaction>,
    /// The keys of rejected writes. A cache must drop them before the client gets the error.
    pub(super) stale_keys: Vec<Vec<u8>>,
    oversized: Option<Oversized>,
    /// The failure of a forwarded pipeline, and the length of the input that still belongs to that.
    failure: Option<(OrderError, usize)>,
}

#[derive(Default)]
pub(super) struct Transaction {
    /// The commands as the client sent them.
    pub(super) input: Vec<u8>,
    word_count: usize,
    access: Access,
    has_failed: bool,
    is_too_large: bool,
}

pub(super) struct StoreAccess<'a> {
    pub(super) node: &'a mut Node,
    pub(super) now: Now,
    pub(super) role: Role,
    pub(super) stats: &'a StoreStats,
    pub(super) server: &'a ServerState,
}

/// On whose behalf a session runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// For a client of a store without peers.
    Alone,
    /// For a client of a store with peers, which may also be their primary.
    Member,
    /// For a forwarded request.
    Primary,
}

/// The next step of a session, once its replies are sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    /// At least this many bytes of input.
    Input(usize),
    Sync,
    /// The primary's reply to this many bytes of input.
    Forward(usize),
    Close,
}

impl Transaction {
    pub(super) fn from_input(input: &[u8]) -> Self {
        Self { input: input.to_vec(), ..Self::default() }
    }
}

impl Session {
    /// Runs a batch of commands, and removes them from `input`.
    pub(super) fn process(&mut self, store: &mut StoreAccess<'_>, input: &mut &[u8]) -> Next {
        let start = self.replies.output.bytes.len();
        let mut words = Vec::new();
        while !input.is_empty() && !self.client.has_quit {
            let step = match self.oversized.take() {
                Some(oversized) => self.skip_oversized(store, oversized, input),
                None => self.process_command(store, input, &mut words),
            };
            match step {
                Ok(None) => {}
                Ok(Some(next)) => return next,
                Err(error) => {
                    error.record(store.stats);
                    self.replies.error(&error);
                    return Next::Close;
                }
            }
            if self.is_batch_complete(store, self.replies.output.bytes.len() - start) {
                break;
            }
        }
        if self.client.has_quit { Next::Close } else { Next::Input(1) }
    }

    /// Returns the size of the open transaction and of the watches.
    pub(super) fn held_bytes(&self) -> usize {
        self.transaction.as_ref().map_or(0, |transaction| transaction.input.len())
            + self.client.watched_bytes()
    }

    /// Makes the writes in the next `length` bytes of input fail, because they may have run already.
    pub(super) fn fail_input(&mut self, error: OrderError, length: usize) {
        let (error, length) = match self.failure {
            // Once the outcome is unknown, it stays so.
            Some((earlier, rest)) if rest > length => (earlier, rest),
            _ => (error, length),
        };
        self.failure = Some((error, length));
        self.advance_failure(0);
    }

    pub(super) fn advance_failure(&mut self, length: usize) {
        self.failure =
            self.failure.filter(|(_, rest)| *rest > length).map(|(error, rest)| (error, rest - length));
    }

    fn is_batch_complete(&self, store: &StoreAccess<'_>, reply_bytes: usize) -> bool {
        if store.role != Role::Primary {
            return reply_bytes >= MAX_BATCH_BYTES;
        }
        let is_overdue = || store.server.keep_alive.busy_time() >= MAX_FORWARDED_DURATION;
        self.transaction.is_none() && (reply_bytes >= MAX_FORWARDED_REPLY_BYTES || is_overdue())
    }

    /// Handles the first command in `input`. An error ends the connection.
    fn process_command<'a>(
        &mut self,
        store: &mut StoreAccess<'_>,
        input: &mut &'a [u8],
        words: &mut Vec<&'a [u8]>,
    ) -> Result<Option<Next>, Error> {
        let length = match parse(input, words) {
            Ok(Parsed::Complete(length)) if length <= MAX_COMMAND_BYTES => length,
            Ok(Parsed::Needs(length)) => return Ok(Some(Next::Input(length))),
            Ok(Parsed::Complete(_)) | Err(Error::TooLarge) => {
                self.oversized = Some(Oversized::begin(input, words).ok_or(Error::TooLarge)?);
                Error::TooLarge.record_for_key(store.stats, words.get(1).copied());
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        match self.dispatch(store, words, &input[..length]) {
            Ok(true) => {}
            Ok(false) if self.failure.is_some() => return Ok(Some(Next::Forward(length))),
            Ok(false) => return Ok(Some(Next::Forward(pipeline_length(input, length)))),
            Err(Error::NotSynced(_)) if !self.is_sync_overdue => return Ok(Some(Next::Sync)),
            Err(error) => {
                error.record(store.stats);
                self.reject(store, &error);
            }
        }
        *input = &input[length..];
        self.advance_failure(length);
        Ok(None)
    }

    fn skip_oversized(
        &mut self,
        store: &mut StoreAccess<'_>,
        mut oversized: Oversized,
        input: &mut &[u8],
    ) -> Result<Option<Next>, Error> {
        let command = oversized.command;
        let database = self.client.database;
        let needed = oversized.skip(input, |key| self.invalidate(store, command, database, key))?;
        if needed > 0 {
            self.oversized = Some(oversized);
            return Ok(Some(Next::Input(needed)));
        }
        self.reject(store, &Error::TooLarge);
        Ok(None)
    }

    /// Answers a command that has not run, which also fails its transaction.
    fn reject(&mut self, store: &mut StoreAccess<'_>, error: &Error) {
        self.replies.error(error);
        let Some(transaction) = &mut self.transaction else { return };
        let is_too_large = transaction.is_too_large || matches!(error, Error::TooLarge);
        let failed = Transaction { has_failed: true, is_too_large, ..Transaction::default() };
        let input = mem::replace(transaction, failed).input;
        let mut database = self.client.database;
        visit_commands(&input, |command, arguments, _| {
            database = command.selected_database(arguments).unwrap_or(database);
            command
                .keys_in(arguments)
                .filter(|_| is_too_large)
                .for_each(|key| self.invalidate(store, command, database, key));
            true
        });
    }

    /// Drops the cached value that a rejected command would have replaced.
    fn invalidate(&mut self, store: &mut StoreAccess<'_>, command: &Command, database: u8, key: &[u8]) {
        if command.access != Access::Write
            || !store.node.has_caches()
            || key.starts_with(database::RESERVED_PREFIX)
        {
            return;
        }
        let key = database::stored_key(database, key);
        if store.role == Role::Member {
            self.stale_keys.push(key.into_owned());
        } else {
            store.node.invalidate_cached_value(store.now, &key);
            self.has_written = true;
        }
    }

    /// Runs or queues a command. Returns `false` if it must be forwarded instead.
    fn dispatch(
        &mut self,
        store: &mut StoreAccess<'_>,
        words: Arguments<'_>,
        raw: &[u8],
    ) -> Result<bool, Error> {
        let [name, arguments @ ..] = words else { return Ok(true) };
        let command = Command::find(name, arguments)?;
        let is_subscription = command.operation.is_none() && command.name.ends_with("subscribe");
        if is_subscription && self.transaction.is_some() {
            let message = "a transaction cannot change subscriptions; send the command outside MULTI";
            return Err(Error::Refused { message, reported_as: "a subscription in a transaction" });
        }
        if self.client.only_listens(&self.replies)
            && !is_subscription
            && !matches!(command.name, "ping" | "quit")
        {
            return Err(Error::Subscribed(command.name));
        }
        if self.failure.is_none() && !command.can_run(store.node, self.client.database, arguments) {
            return Err(Error::NotSynced(sync_gate::explain(store.node)));
        }
        if self.must_forward(store, command)? {
            return Ok(false);
        }
        match (command.name, &mut self.transaction) {
            (_, None) if command.operation.is_some() => self.run(store, command, arguments),
            ("multi", None) => {
                self.transaction = Some(Transaction::default());
                self.replies.status("OK");
            }
            ("discard", Some(_)) => {
                self.end_transaction();
                self.replies.status("OK");
            }
            ("exec", Some(_)) => self.commit(store),
            ("watch", Some(_)) => self.replies.error(&Error::Invalid("WATCH inside MULTI is not allowed")),
            ("multi" | "quit", _) | (_, None) => self.run(store, command, arguments),
            (_, Some(transaction)) => {
                transaction.word_count += words.len();
                transaction.access = transaction.access.max(command.access);
                transaction.input.extend_from_slice(raw);
                if transaction.word_count > MAX_ARGUMENTS || transaction.input.len() > MAX_COMMAND_BYTES {
                    return Err(Error::TooLarge);
                }
                self.replies.status("QUEUED");
            }
        }
        Ok(true)
    }

    #[inline]
    fn must_forward(&mut self, store: &StoreAccess<'_>, command: &Command) -> Result<bool, Error> {
        if store.role != Role::Member && self.failure.is_none() {
            return Ok(false);
        }
        let access = match &self.transaction {
            None => command.access,
            Some(queued) if command.name != "exec" || queued.has_failed => Access::Client,
            Some(queued) if self.client.watches.is_empty() => queued.access,
            Some(queued) => queued.access.max(Access::Primary),
        };
        let is_local = match access {
            Access::Client => true,
            Access::Read => self.stale_keys.is_empty() && store.node.is_up_to_date(),
            Access::Primary | Access::Write => false,
        };
        match self.failure {
            Some((error, _))
                if access == Access::Write || !is_local && matches!(error, OrderError::NotRun { .. }) =>
            {
                if self.transaction.is_some() {
                    self.end_transaction();
                }
                Err(error.into())
            }
            _ => Ok(!is_local && store.role == Role::Member),
        }
    }

    fn end_transaction(&mut self) -> Transaction {
        self.client.watches.clear();
        self.transaction.take().unwrap_or_default()
    }

    fn commit(&mut self, store: &mut StoreAccess<'_>) {
        let has_changed =
            self.client.watches.iter().any(|(key, token)| store.node.has_changed_since(key, token));
        if self.transaction.as_ref().is_some_and(|transaction| transaction.has_failed) {
            self.reject(store, &Error::Aborted);
            self.end_transaction();
            return;
        }
        let transaction = self.end_transaction();
        if has_changed {
            return self.replies.null_array();
        }
        let mut count = 0;
        visit_commands(&transaction.input, |_, _, _| {
            count += 1;
            true
        });
        self.replies.array(count);
        visit_commands(&transaction.input, |command, arguments, _| {
            if self.client.has_quit {
                self.replies.error(&Error::Aborted);
            } else {
                self.run(store, command, arguments);
            }
            true
        });
    }

    /// Runs a command. If it fails, the error replaces whatever it has replied.
    fn run(&mut self, store: &mut StoreAccess<'_>, command: &Command, arguments: Arguments<'_>) {
        if store.role != Role::Primary {
            command.count(store.stats, store.server);
        }
        self.has_written |= matches!(command.operation, Some(Operation::Put | Operation::Delete));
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
            error.record_for_key(store.stats, command.keys_in(arguments).next());
            replies.output.truncate(start);
            replies.error(&error);
        }
    }
}
