//! Active health checks for TCP and UDP backends.

use super::{BackendTls, PostgresCheckSettings, RedisCheckSettings, ServerCheckSettings};

/// The health check applied to each backend of a TCP or UDP listener.
pub type ServerCheck = ServerCheckSettings<PasswordFile, BackendTls>;
pub type PostgresCheck = PostgresCheckSettings<PasswordFile>;
pub type RedisCheck = RedisCheckSettings<PasswordFile>;

/// The password that a health check logs in with.
#[apply(api_object)]
#[derive(Default, Eq)]
pub struct PasswordFile {
    /// File with the password. A trailing newline is ignored.
    #[serde(rename = "passwordFile")]
    #[schemars(length(min = 1, max = 1024))]
    pub path: Option<String>,
}

impl ServerCheck {
    /// Returns the name of the password file field and its path, if set.
    pub fn password_file(&self) -> Option<(&'static str, &str)> {
        let postgres = self.postgres.as_ref().and_then(|postgres| postgres.password.path.as_deref());
        let redis = self.redis.as_ref().and_then(|redis| redis.password.path.as_deref());
        let postgres = postgres.map(|path| ("postgres.passwordFile", path));
        postgres.or_else(|| redis.map(|path| ("redis.passwordFile", path)))
    }
}
