//! Fuzz targets for the reply parsers. They panic if any input violates an invariant.

#![allow(clippy::unwrap_used, reason = "fuzz targets report violations by panicking")]

use bytes::BytesMut;
use crds::config::{MysqlCheck, PasswordFile, PostgresCheck, PostgresRole, RedisCheck, RedisRole};

use super::{
    Password, mysql, postgres, redis,
    session::{ProbeSession, SessionStep},
};
use crate::fuzzing::NamedFuzzTarget;

/// One fuzz target for each database protocol.
pub const TARGETS: [NamedFuzzTarget; 3] =
    [("mysql-reply", mysql_reply), ("postgres-reply", postgres_reply), ("redis-reply", redis_reply)];

/// The password for all checks. An input may echo it, but error messages must not.
const PASSWORD: &str = "correct horse";

/// Feeds `bytes` to a session in chunks of `chunk_size`. Returns the number of messages sent after the first,
/// or the error message.
fn exchange(session: &mut impl ProbeSession, bytes: &[u8], chunk_size: usize) -> Result<usize, String> {
    session.opening_message().map_err(|error| error.to_string())?;
    let mut received = BytesMut::new();
    let mut sent = 0;
    let mut chunks = bytes.chunks(chunk_size);
    loop {
        match session.receive(&mut received).map_err(|error| error.to_string())? {
            SessionStep::Healthy => return Ok(sent),
            SessionStep::Send(message) => {
                assert!(!message.is_empty());
                sent += 1;
                assert!(sent <= bytes.len(), "the session keeps sending without input");
            }
            SessionStep::Read => received.extend_from_slice(chunks.next().ok_or("end of input")?),
        }
    }
}

/// Asserts that the outcome does not depend on how the reply is chunked, and that errors do not leak the
/// password.
fn assert_invariants<D: ProbeSession>(bytes: &[u8], password: Option<&Password>, session: impl Fn() -> D) {
    let unchunked = exchange(&mut session(), bytes, bytes.len().max(1));
    for chunk_size in [1, 7] {
        assert_eq!(exchange(&mut session(), bytes, chunk_size), unchunked);
    }
    if let Err(error) = unchunked {
        assert!(password.is_none() || !error.contains(PASSWORD), "{error}");
        assert!(!error.contains(char::is_control) && error.len() < 1_000, "{error}");
    }
}

fn password() -> Password {
    // Avoid reading a file for every input.
    Password::new(PASSWORD)
}

/// Fuzzes PostgreSQL replies. The first byte selects the check's settings.
fn postgres_reply(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    let settings = PostgresCheck {
        password: PasswordFile { path: (kind & 1 != 0).then(|| "password".to_owned()) },
        role: (kind & 2 != 0).then_some(PostgresRole::Primary),
        ..PostgresCheck::default()
    };
    let password = settings.password.path.as_ref().map(|_| password());
    assert_invariants(bytes, password.as_ref(), || {
        postgres::PostgresSession::new(&settings, password.as_ref(), kind & 4 != 0)
    });
}

/// Fuzzes MySQL replies.
fn mysql_reply(bytes: &[u8]) {
    let settings = MysqlCheck::default();
    assert_invariants(bytes, None, || mysql::MysqlSession::new(&settings));
}

/// Fuzzes Redis replies. The first byte selects the check's settings.
fn redis_reply(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    let role = (kind & 2 != 0).then_some(RedisRole::Master);
    let settings = RedisCheck { role, ..RedisCheck::default() };
    let password = (kind & 1 != 0).then(password);
    assert_invariants(bytes, password.as_ref(), || redis::RedisSession::new(&settings, password.as_ref()));
}
