//! Active health checks for TCP and UDP backends.

use serde_json::json;

use super::{CheckSchedule, HOST_PATTERN, PRINTABLE_PATTERN, check_types};
use crate::{
    schema,
    units::{HexBytes, StatusRange},
};

/// Active health checks for the backends of a TCP or UDP listener. Set at most one check type; with none, the
/// check only opens a TCP connection. Checks use TLS if backend connections do. A backend's state is unknown
/// until its first check.
#[apply(api_object_with_defaults)]
#[schemars(extend("x-kubernetes-validations" = [schema::nonzero_interval_and_timeout_rule(), check_types::rule_allowing_one_health_check_type(), json!({
    "rule": "!has(self.tls) || !has(self.udp)",
    "message": "a udp check cannot use TLS: remove tls, or use an http check",
    "refusedIf": "`tls` is set together with `udp`",
}), json!({
    "rule": "!has(self.tls) || !has(self.tls.identity)",
    "message": "checks take their identity from backendTls: remove tls.identity",
    "refusedIf": "`tls.identity` is set: checks take their identity from `backendTls`",
})]))]
#[schemars(rename = "ServerHealthCheck")]
pub struct ServerCheckSettings<P, T> {
    /// Sends an HTTP GET, often to another port. For example, CockroachDB reports draining at
    /// `/health?ready=1`, which a TCP connect check cannot detect.
    pub http: Option<HttpCheck>,

    /// Checks that a PostgreSQL server accepts sessions, and optionally its role. Passwords use SCRAM or MD5,
    /// or cleartext only over TLS.
    pub postgres: Option<PostgresCheckSettings<P>>,

    /// Logs in to a MySQL or MariaDB server. Use this instead of a TCP connect, because these servers block
    /// hosts that connect without logging in.
    pub mysql: Option<MysqlCheck>,

    /// Checks that a Redis server responds, and optionally its role. The password is sent in cleartext, so
    /// use TLS on untrusted networks.
    pub redis: Option<RedisCheckSettings<P>>,

    /// Sends a datagram and waits for a reply. Only for UDP listeners.
    pub udp: Option<UdpCheck>,

    /// TLS settings for the check, overriding backendTls. Use them when the application, not the sidecar,
    /// originates TLS. PostgreSQL checks negotiate TLS with SSLRequest.
    pub tls: Option<T>,

    /// Enables active health checks. If they are disabled, a backend is only ejected temporarily after failed
    /// connects (see outlierDetection).
    #[educe(Default = true)]
    pub enabled: bool,

    #[serde(flatten)]
    pub schedule: CheckSchedule,

    /// Number of consecutive failed checks that mark a backend down. With 1, detection takes at most
    /// `interval` plus `timeout`.
    #[schemars(range(min = 1, max = 100))]
    #[educe(Default = 1)]
    pub unhealthy_threshold: u32,

    /// Panic mode: if no healthy backend is left, uses backends that fail checks but accept connections. This
    /// prevents an outage when load makes all checks fail. Backends in the wrong role are never used.
    #[educe(Default = true)]
    pub panic: bool,
}

/// An HTTP GET health check.
#[apply(api_object)]
pub struct HttpCheck {
    /// Path to request.
    #[schemars(length(min = 1, max = 1024), regex(pattern = "^/[!-~]*$"))]
    pub path: String,

    /// Host header. Defaults to the backend's address.
    #[schemars(length(min = 1, max = 259), regex(pattern = HOST_PATTERN))]
    pub host: Option<String>,

    /// Status codes that count as healthy, each a code or a range such as `200-299`.
    #[serde_inline_default(vec![StatusRange::single(200)])]
    #[schemars(length(min = 1, max = 16), transform = schema::atomic_list, extend("x-kubernetes-validations" = [schema::ascending_status_ranges_rule()]))]
    #[serde_with(skip_apply)]
    pub expected_statuses: Vec<StatusRange>,
}

/// A PostgreSQL startup handshake. The check logs in only if a password or role is set. A server that asks
/// for a password or is at its connection limit counts as up. One that is starting or shutting down does not.
#[apply(api_object)]
#[derive(Eq, educe::Educe)]
#[educe(Default)]
pub struct PostgresCheckSettings<P> {
    /// User to log in as. The user requires only the CONNECT privilege.
    #[serde(default = "default_user")]
    #[schemars(length(min = 1, max = 128), regex(pattern = PRINTABLE_PATTERN))]
    #[educe(Default = default_user())]
    pub user: String,

    /// Database to connect to. Defaults to the user name.
    #[schemars(length(min = 1, max = 128), regex(pattern = PRINTABLE_PATTERN))]
    pub database: Option<String>,

    #[serde(flatten)]
    pub password: P,

    /// Logs in and requires this role. Primary accepts writes; Replica is in recovery and read-only. A server
    /// in another role gets no traffic, even if it is the only one.
    pub role: Option<PostgresRole>,
}

/// The required replication role of a PostgreSQL server.
#[apply(api_enum)]
pub enum PostgresRole {
    Primary,
    Replica,
}

/// A MySQL login without a password. A server that rejects the login still counts as up. A server at its
/// connection limit is also up, but new connections prefer other servers.
#[apply(api_object_with_defaults)]
#[derive(Eq)]
pub struct MysqlCheck {
    /// User to log in as. Create this user with no password and no privileges, or the server will log every
    /// check.
    #[schemars(length(min = 1, max = 32), regex(pattern = PRINTABLE_PATTERN))]
    #[educe(Default = default_user())]
    pub user: String,
}

/// A Redis PING that expects PONG. It fails while the server is loading data, or if the server has lost its
/// master and refuses to serve stale data.
#[apply(api_object)]
#[derive(Default, Eq)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "!has(self.user) || has(self.passwordSecret)",
    "message": "user needs passwordSecret",
    "refusedIf": "`user` is set without `passwordSecret`",
})]))]
pub struct RedisCheckSettings<P> {
    /// ACL user name. Defaults to `default`.
    #[schemars(length(min = 1, max = 128), regex(pattern = PRINTABLE_PATTERN))]
    pub user: Option<String>,

    #[serde(flatten)]
    pub password: P,

    /// Requires this role, as reported by ROLE. Master accepts writes; Replica replicates from a master. A
    /// server in another role gets no traffic, even if it is the only one.
    pub role: Option<RedisRole>,
}

/// The required replication role of a Redis server.
#[apply(api_enum)]
pub enum RedisRole {
    Master,
    Replica,
}

/// A datagram and the expected prefix of the reply. It is sent up to three times within the timeout, to
/// tolerate loss.
#[apply(api_object)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "has(self.send) != has(self.sendHex)",
    "message": "exactly one of send and sendHex is required",
    "refusedIf": "`send` and `sendHex` are both set, or both missing",
}), json!({
    "rule": "!has(self.expect) || !has(self.expectHex)",
    "message": "expect and expectHex cannot both be set: remove one of them",
    "refusedIf": "`expect` and `expectHex` are both set",
})]))]
pub struct UdpCheck {
    /// Payload to send, as text.
    #[schemars(length(min = 1, max = 1024))]
    pub send: Option<String>,

    /// Payload to send, as hex.
    pub send_hex: Option<HexBytes>,

    /// Expected reply prefix, as text. If neither `expect` nor `expectHex` is set, any reply passes.
    #[schemars(length(min = 1, max = 1024))]
    pub expect: Option<String>,

    /// Expected reply prefix, as hex.
    pub expect_hex: Option<HexBytes>,
}

impl<P, T> ServerCheckSettings<P, T> {
    /// Returns the names of the check types that are set. Valid settings have at most one.
    pub fn configured_types(&self) -> Vec<&'static str> {
        let types = [
            ("http", self.http.is_some()),
            ("postgres", self.postgres.is_some()),
            ("mysql", self.mysql.is_some()),
            ("redis", self.redis.is_some()),
            ("udp", self.udp.is_some()),
        ];
        types.into_iter().filter(|(_, set)| *set).map(|(name, _)| name).collect()
    }

    /// Returns a copy with converted password sources and different TLS settings.
    pub fn with_password_and_tls<'a, Q, U>(
        &'a self,
        mut password: impl FnMut(&'a P) -> Q,
        tls: Option<U>,
    ) -> ServerCheckSettings<Q, U> {
        let postgres = self.postgres.as_ref().map(|check| PostgresCheckSettings {
            user: check.user.clone(),
            database: check.database.clone(),
            password: password(&check.password),
            role: check.role,
        });
        let redis = self.redis.as_ref().map(|check| RedisCheckSettings {
            user: check.user.clone(),
            password: password(&check.password),
            role: check.role,
        });
        ServerCheckSettings {
            http: self.http.clone(),
            postgres,
            mysql: self.mysql.clone(),
            redis,
            udp: self.udp.clone(),
            tls,
            enabled: self.enabled,
            schedule: self.schedule,
            unhealthy_threshold: self.unhealthy_threshold,
            panic: self.panic,
        }
    }
}

impl UdpCheck {
    /// Returns the payload to send, or `None` unless exactly one of `send` and `sendHex` is set.
    pub fn payload(&self) -> Option<&[u8]> {
        match (&self.send, &self.send_hex) {
            (Some(text), None) => Some(text.as_bytes()),
            (None, Some(bytes)) => Some(bytes.as_bytes()),
            _ => None,
        }
    }

    /// Returns the expected reply prefix, which is empty if any reply passes.
    pub fn expected_reply(&self) -> &[u8] {
        let bytes = || self.expect_hex.as_ref().map(HexBytes::as_bytes);
        self.expect.as_deref().map(str::as_bytes).or_else(bytes).unwrap_or_default()
    }
}

/// Returns the default user for database health checks. This user need not exist, because a password prompt
/// already shows that the server is up.
fn default_user() -> String {
    "sidecar".to_owned()
}
