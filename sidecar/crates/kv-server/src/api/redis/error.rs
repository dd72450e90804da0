//! Error replies. Clients act on the first word, and some on the wording that Redis uses.

use gossip::{OrderError, WriteError};

use crate::{
    call_errors::{CallError, Fault, describe_key},
    metrics::StoreStats,
};

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("ERR Protocol error: {0}")]
    Protocol(&'static str),
    #[error(
        "ERR a command or transaction is limited to 4 MiB and 262144 arguments, and a value to 1 MiB; send less at a time"
    )]
    TooLarge,
    /// phpredis turns `ERR` into `false`, but raises an exception for `NOPERM`.
    #[error(
        "NOPERM unknown command '{name}': this is the sidecar's key-value store, not Redis; it has strings, \
         hashes, sets, sorted sets, scripts, expiry and pub/sub"
    )]
    Unknown { name: String, reported_as: &'static str },
    #[error(
        "NOPERM unknown command '{0}': this is the sidecar's key-value store, not Redis, and it has no lists, streams \
         or blocking pops; a job queue needs a server that does not accept writes on both sides of a partition"
    )]
    Queue(&'static str),
    #[error(
        "ERR Can't execute '{0}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT are allowed in this context"
    )]
    Subscribed(&'static str),
    #[error("ERR unknown command '{0}': this is the sidecar's key-value store, not Redis")]
    UnknownProbe(&'static str),
    /// Clients ask for optional features on each connection, and carry on without them.
    #[error("ERR unknown subcommand; use {0}")]
    UnknownSubcommand(&'static str),
    #[error("NOPERM {message}")]
    Refused { message: &'static str, reported_as: &'static str },
    #[error("ERR wrong number of arguments for '{0}' command")]
    Arity(&'static str),
    #[error("ERR syntax error")]
    Syntax,
    #[error("ERR invalid expire time in '{0}' command")]
    ExpireTime(&'static str),
    #[error("ERR {0}")]
    Invalid(&'static str),
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    #[error("NOSCRIPT No matching script. Please use EVAL.")]
    NoScript,
    /// The text includes the first word.
    #[error("{0}")]
    FromScript(String),
    #[error("NOPROTO unsupported protocol version")]
    ProtocolVersion,
    #[error("NOPERM keys under sidecar-logins/ are reserved for the sidecar; use another prefix")]
    ReservedKey,
    #[error("EXECABORT Transaction discarded because of previous errors.")]
    Aborted,
    #[error("TRYAGAIN {0}; retry, and check `sidecar kv status`")]
    NotRun(OrderError),
    /// Clients retry after none of the errors that Redis lacks.
    #[error("UNKNOWN {0}; read its keys before repeating it")]
    UnknownOutcome(OrderError),
    #[error("LOADING {0}")]
    NotSynced(&'static str),
    #[error(
        "OOM the sidecar is short of memory; retry later, send fewer large commands at a time, or raise its memory limit"
    )]
    Overloaded,
    #[error("OOM {0}")]
    Full(WriteError),
    #[error("ERR {0}")]
    Write(WriteError),
}

impl Error {
    /// Counts the error if operators need to know of it, since libraries often swallow it.
    pub(super) fn record(&self, stats: &StoreStats) {
        self.record_for_key(stats, None);
    }

    pub(super) fn record_for_key(&self, stats: &StoreStats, key: Option<&[u8]>) {
        let mut subject = key.map(describe_key);
        if let Some(refusal) = self.refusal() {
            return stats.record_fault(Fault::Refused { command: refusal.to_owned(), subject });
        }
        let error = match self {
            Self::Full(_) => return stats.record_fault(Fault::Full),
            // Clients try these and fall back, or the cause has been counted.
            Self::UnknownProbe(_)
            | Self::UnknownSubcommand(_)
            | Self::NoScript
            | Self::ProtocolVersion
            | Self::Aborted => return,
            Self::ReservedKey => CallError::Forbidden,
            Self::FromScript(_) => CallError::Script,
            Self::NotRun(error) | Self::UnknownOutcome(error) => {
                let (OrderError::NotRun { primary } | OrderError::Unknown { primary }) = error;
                subject = primary.map(|address| format!("the peer {address}"));
                CallError::NoPrimary
            }
            Self::NotSynced(_) | Self::Overloaded => CallError::Unavailable,
            _ => CallError::Invalid,
        };
        stats.record_fault(Fault::Error { error, subject });
    }

    /// Names what the store has refused, if Redis would have served it.
    fn refusal(&self) -> Option<&'static str> {
        match self {
            Self::Unknown { reported_as, .. }
            | Self::Refused { reported_as, .. }
            | Self::Queue(reported_as) => Some(reported_as),
            Self::TooLarge => Some("an oversized command"),
            Self::Write(WriteError::KeyTooLarge(_)) => Some("an oversized key"),
            Self::Write(WriteError::ValueTooLarge(_)) => Some("an oversized value"),
            _ => None,
        }
    }
}

impl From<WriteError> for Error {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Full { .. } | WriteError::TooManyTombstones { .. } => Self::Full(error),
            _ => Self::Write(error),
        }
    }
}

impl From<OrderError> for Error {
    fn from(error: OrderError) -> Self {
        match error {
            OrderError::NotRun { .. } => Self::NotRun(error),
            OrderError::Unknown { .. } => Self::UnknownOutcome(error),
        }
    }
}
