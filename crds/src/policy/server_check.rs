//! TCP and UDP health check settings of a policy. Passwords and CAs come from Secrets in the policy's
//! namespace.

use super::{SiteTlsSpec, secret::secret_key};
use crate::settings::ServerCheckSettings;

/// The health check applied to each backend of a TCP or UDP listener.
pub type ServerCheckSpec = ServerCheckSettings<HealthCheckPassword, SiteTlsSpec>;

/// The password that a health check logs in with.
#[apply(api_object)]
#[derive(Default)]
pub struct HealthCheckPassword {
    /// Secret with the password. Changes take effect within about a minute.
    #[serde(rename = "passwordSecret")]
    pub secret: Option<PasswordSecret>,
}

secret_key! {
    /// Key in the Secret that holds the password. A trailing newline is ignored.
    PasswordSecret, "password"
}
