//! The PostgreSQL health check: sends a startup message, then optionally logs in and queries the replication
//! role.
//!
//! Without a login, almost any reply counts as healthy because it shows that a server is running. libpq's
//! ping works the same way.

use std::io;

use bytes::BytesMut;
use crds::config::{PostgresCheck, PostgresRole};
use fallible_iterator::FallibleIterator;
use postgres_protocol::{
    authentication::{
        md5_hash,
        sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256},
    },
    message::{
        backend::{ErrorFields, Header, Message},
        frontend,
    },
};

use super::{
    Password, ProbeError, Result,
    session::{MAX_REPLY_BYTES, ProbeSession, SessionStep, sanitize_message},
};

/// A query that returns true on a replica, and on a restored server that is still in recovery.
const ROLE_QUERY: &str = "SELECT pg_catalog.pg_is_in_recovery()";

/// Why a PostgreSQL health check failed. Users see these messages.
#[derive(Debug, thiserror::Error)]
pub enum PostgresProbeError {
    #[error("PostgreSQL replied: {message} ({code})")]
    ServerError { message: String, code: String },
    #[error(
        "PostgreSQL rejected the login of {user:?}: {message} ({code}); correct the check's user, \
         password or database, or pg_hba.conf"
    )]
    LoginRejected { user: String, message: String, code: String },
    #[error(
        "PostgreSQL has no free connection for the role check: {message}; grant \
         pg_use_reserved_connections to the check's user, or raise max_connections"
    )]
    TooManyConnections { message: String },
    #[error("PostgreSQL failed to start a session: {message}")]
    SessionStartFailed { message: String },
    #[error("invalid PostgreSQL response; correct the port or the check type")]
    InvalidResponse,
    #[error("PostgreSQL requires a password; configure one for the check")]
    PasswordRequired,
    #[error(
        "PostgreSQL requested a cleartext password, which is only sent over TLS; set tls, or configure the server for SCRAM"
    )]
    CleartextWithoutTls,
    #[error(
        "PostgreSQL requested authentication with {0}, which the check does not support; allow SCRAM for its user in pg_hba.conf"
    )]
    UnsupportedAuthMethod(&'static str),
    #[error(
        "PostgreSQL requested {0} SCRAM iterations, but the check allows at most \
         {MAX_SCRAM_ITERATIONS}; set the password again with a lower scram_iterations"
    )]
    TooManyIterations(u32),
    #[error("SCRAM server verification failed; another server may be using this address")]
    ServerVerificationFailed,
}

/// The client state of one PostgreSQL health check.
pub(super) struct PostgresSession<'a> {
    settings: &'a PostgresCheck,
    password: Option<&'a Password>,
    is_secure: bool,
    state: SessionState,
}

enum SessionState {
    StartupSent,
    /// A cleartext or MD5 password was sent. The server does not authenticate itself in return.
    PasswordSent,
    /// The first or final SCRAM client message was sent.
    ScramInProgress(Box<ScramSha256>),
    /// The server has proven that it knows the password.
    ServerVerified,
    LoggedIn,
    /// The role query was sent.
    RoleRequested,
    /// The server has returned its role.
    RoleReceived(PostgresRole),
}

impl ProbeSession for PostgresSession<'_> {
    fn opening_message(&mut self) -> Result<BytesMut> {
        let database = self.settings.database.as_deref().unwrap_or(&self.settings.user);
        let parameters = [
            ("user", self.settings.user.as_str()),
            ("database", database),
            ("application_name", "sidecar"),
            ("client_encoding", "UTF8"),
        ];
        encode_message(|message| frontend::startup_message(parameters, message))
    }

    fn receive(&mut self, received: &mut BytesMut) -> Result<SessionStep> {
        while let Some(message) = self.decode_message(received)? {
            if let Some(next) = self.handle_message(message)? {
                return Ok(next);
            }
        }
        Ok(SessionStep::Read)
    }

    fn closing_message(&self) -> BytesMut {
        let mut message = BytesMut::new();
        // Send `Terminate` only after a successful login.
        if matches!(self.state, SessionState::LoggedIn | SessionState::RoleReceived(_)) {
            frontend::terminate(&mut message);
        }
        message
    }
}

impl<'a> PostgresSession<'a> {
    /// Creates a session. `is_secure` means that only the server can read the connection (TLS or a Unix
    /// socket).
    pub(super) fn new(settings: &'a PostgresCheck, password: Option<&'a Password>, is_secure: bool) -> Self {
        Self { settings, password, is_secure, state: SessionState::StartupSent }
    }

    fn requires_login(&self) -> bool {
        self.settings.password.path.is_some() || self.settings.role.is_some()
    }

    /// Consumes the next message, or returns `None` if it is incomplete.
    fn decode_message(&self, received: &mut BytesMut) -> Result<Option<Message>, PostgresProbeError> {
        let Some(tag) = received.first().copied() else { return Ok(None) };
        let invalid = |_| PostgresProbeError::InvalidResponse;
        match Header::parse(received) {
            // An old-style error without a length field, which the server sends if it cannot fork a process.
            Ok(Some(header))
                if is_oversized(header) && tag == b'E' && received.len() < MAX_LEGACY_ERROR_LEN =>
            {
                return match received.contains(&0) {
                    true => Err(parse_legacy_error(&received[1..], self.password_bytes())),
                    false => Ok(None),
                };
            }
            // Reject the message here, because the parser would allocate the full announced length.
            Ok(Some(header)) if is_oversized(header) => return Err(PostgresProbeError::InvalidResponse),
            Ok(_) => {}
            Err(error) => return Err(invalid(error)),
        }
        Message::parse(received).map_err(invalid)
    }

    /// Advances the state machine. Returns `None` if the next step depends on a later message.
    fn handle_message(&mut self, message: Message) -> Result<Option<SessionStep>> {
        use Message as M;
        if let M::ErrorResponse(error) = &message {
            return self.handle_error(error.fields()).map(Some);
        }
        if let M::NoticeResponse(_) | M::ParameterStatus(_) = &message {
            return Ok(None);
        }
        let requires_login = self.requires_login();
        match (&mut self.state, message) {
            (
                SessionState::StartupSent,
                M::AuthenticationOk
                | M::AuthenticationCleartextPassword
                | M::AuthenticationMd5Password(_)
                | M::AuthenticationSasl(_)
                | M::AuthenticationGss
                | M::AuthenticationSspi
                | M::AuthenticationKerberosV5
                | M::AuthenticationScmCredential,
            ) if !requires_login => Ok(Some(SessionStep::Healthy)),
            (
                SessionState::StartupSent | SessionState::PasswordSent | SessionState::ServerVerified,
                M::AuthenticationOk,
            ) => {
                self.state = SessionState::LoggedIn;
                Ok(None)
            }
            (SessionState::StartupSent, M::AuthenticationCleartextPassword) => {
                let password = self.require_password()?;
                self.is_secure.ok_or(PostgresProbeError::CleartextWithoutTls)?;
                self.state = SessionState::PasswordSent;
                send_message_step(|message| frontend::password_message(password, message))
            }
            (SessionState::StartupSent, M::AuthenticationMd5Password(body)) => {
                let password = self.require_password()?;
                let hash = md5_hash(self.settings.user.as_bytes(), password, body.salt());
                self.state = SessionState::PasswordSent;
                send_message_step(|message| frontend::password_message(hash.as_bytes(), message))
            }
            (SessionState::StartupSent, M::AuthenticationSasl(body)) => {
                let mut mechanisms = body.mechanisms();
                let scram = mechanisms.any(|name| Ok(name == SCRAM_SHA_256));
                if !scram.map_err(|_| PostgresProbeError::InvalidResponse)? {
                    return Err(PostgresProbeError::UnsupportedAuthMethod(
                        "a SASL mechanism other than SCRAM-SHA-256",
                    )
                    .into());
                }
                let scram = ScramSha256::new(self.require_password()?, ChannelBinding::unsupported());
                let sent = send_message_step(|message| {
                    frontend::sasl_initial_response(SCRAM_SHA_256, scram.message(), message)
                });
                self.state = SessionState::ScramInProgress(Box::new(scram));
                sent
            }
            (SessionState::ScramInProgress(scram), M::AuthenticationSaslContinue(body)) => {
                let iterations = scram_iterations(body.data()).ok_or(PostgresProbeError::InvalidResponse)?;
                if iterations > MAX_SCRAM_ITERATIONS {
                    return Err(PostgresProbeError::TooManyIterations(iterations).into());
                }
                scram.update(body.data()).map_err(|_| PostgresProbeError::InvalidResponse)?;
                send_message_step(|message| frontend::sasl_response(scram.message(), message))
            }
            (SessionState::ScramInProgress(scram), M::AuthenticationSaslFinal(body)) => {
                scram.finish(body.data()).map_err(|_| PostgresProbeError::ServerVerificationFailed)?;
                self.state = SessionState::ServerVerified;
                Ok(None)
            }
            (SessionState::ScramInProgress(_), M::AuthenticationOk) => {
                Err(PostgresProbeError::ServerVerificationFailed.into())
            }
            (SessionState::StartupSent, M::AuthenticationGss) => {
                Err(PostgresProbeError::UnsupportedAuthMethod("GSSAPI").into())
            }
            (SessionState::StartupSent, M::AuthenticationSspi) => {
                Err(PostgresProbeError::UnsupportedAuthMethod("SSPI").into())
            }
            (SessionState::StartupSent, M::AuthenticationKerberosV5) => {
                Err(PostgresProbeError::UnsupportedAuthMethod("Kerberos").into())
            }
            (SessionState::LoggedIn, M::BackendKeyData(_)) => Ok(None),
            (SessionState::LoggedIn, M::ReadyForQuery(_)) if self.settings.role.is_none() => {
                Ok(Some(SessionStep::Healthy))
            }
            (SessionState::LoggedIn, M::ReadyForQuery(_)) => {
                self.state = SessionState::RoleRequested;
                send_message_step(|message| frontend::query(ROLE_QUERY, message))
            }
            (SessionState::RoleRequested, M::RowDescription(_))
            | (SessionState::RoleReceived(_), M::CommandComplete(_)) => Ok(None),
            (SessionState::RoleRequested, M::DataRow(row)) => {
                let range = row.ranges().next().ok().flatten().flatten();
                let value = range.and_then(|range| row.buffer().get(range));
                self.state = SessionState::RoleReceived(match value {
                    Some(b"t") => PostgresRole::Replica,
                    Some(b"f") => PostgresRole::Primary,
                    _ => return Err(PostgresProbeError::InvalidResponse.into()),
                });
                Ok(None)
            }
            (SessionState::RoleReceived(actual), M::ReadyForQuery(_)) => match self.settings.role {
                Some(expected) if expected != *actual => {
                    Err(ProbeError::wrong_role(describe_role(*actual), describe_role(expected)))
                }
                _ => Ok(Some(SessionStep::Healthy)),
            },
            _ => Err(PostgresProbeError::InvalidResponse.into()),
        }
    }

    fn handle_error(&self, mut fields: ErrorFields<'_>) -> Result<SessionStep> {
        let mut code = String::new();
        let mut message = String::new();
        while let Some(field) = fields.next().map_err(|_| PostgresProbeError::InvalidResponse)? {
            match field.type_() {
                b'C' => code = sanitize_message(field.value_bytes(), self.password_bytes()),
                b'M' => message = sanitize_message(field.value_bytes(), self.password_bytes()),
                _ => {}
            }
        }
        let class = code.get(..2).unwrap_or_default();
        // PgBouncer uses one code for all errors, so match on the message.
        let is_server_full =
            code == TOO_MANY_CONNECTIONS || message.starts_with("no more connections allowed");
        if !is_server_full && !self.requires_login() && code != CANNOT_CONNECT_NOW {
            return Ok(SessionStep::Healthy);
        }
        Err(match class {
            _ if is_server_full => PostgresProbeError::TooManyConnections { message },
            "28" | "3D" => {
                PostgresProbeError::LoginRejected { user: self.settings.user.clone(), message, code }
            }
            _ => PostgresProbeError::ServerError { message, code },
        }
        .into())
    }

    fn require_password(&self) -> Result<&'a [u8], PostgresProbeError> {
        self.password_bytes().ok_or(PostgresProbeError::PasswordRequired)
    }

    fn password_bytes(&self) -> Option<&'a [u8]> {
        self.password.map(|password| &*password.0)
    }
}

/// The SQLSTATE for exceeding the connection limit of the server, database or user.
const TOO_MANY_CONNECTIONS: &str = "53300";

/// The SQLSTATE of a server that is starting up, shutting down or recovering.
const CANNOT_CONNECT_NOW: &str = "57P03";

/// Maximum number of SCRAM iterations. This many take about 50 ms to compute; PostgreSQL's default is 4096.
const MAX_SCRAM_ITERATIONS: u32 = 100_000;

/// Maximum length of the old-style error from a server that failed to start a session.
const MAX_LEGACY_ERROR_LEN: usize = 4 << 10;

/// Returns `true` if the announced length exceeds any message that a check expects.
fn is_oversized(header: Header) -> bool {
    usize::try_from(header.len()).map_or(true, |length| length >= MAX_REPLY_BYTES)
}

/// Parses the iteration count from the SCRAM server-first message.
fn scram_iterations(message: &[u8]) -> Option<u32> {
    let attribute =
        message.split(|byte| *byte == b',').find_map(|attribute| attribute.strip_prefix(b"i="))?;
    std::str::from_utf8(attribute).ok()?.parse().ok()
}

fn describe_role(role: PostgresRole) -> &'static str {
    match role {
        PostgresRole::Primary => "the primary",
        PostgresRole::Replica => "a replica",
    }
}

fn parse_legacy_error(message: &[u8], secret: Option<&[u8]>) -> PostgresProbeError {
    let end = message.iter().position(|byte| *byte == 0).unwrap_or(message.len());
    PostgresProbeError::SessionStartFailed { message: sanitize_message(&message[..end], secret) }
}

fn send_message_step(write: impl FnOnce(&mut BytesMut) -> io::Result<()>) -> Result<Option<SessionStep>> {
    encode_message(write).map(|message| Some(SessionStep::Send(message)))
}

/// Encodes a message. Fails for strings with a NUL byte, which neither the configuration nor passwords
/// contain.
fn encode_message(write: impl FnOnce(&mut BytesMut) -> io::Result<()>) -> Result<BytesMut> {
    let mut message = BytesMut::new();
    write(&mut message).map_err(ProbeError::Connect)?;
    Ok(message)
}

#[cfg(test)]
mod tests;
