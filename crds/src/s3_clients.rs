//! The environment variables of a container that affect its calls to the `s3` listener.
//!
//! The webhook checks those in `env`. It cannot read the sources of `envFrom`, so it passes their variables to
//! the sidecar under the name of an [`ImportedVariable`], and the sidecar checks them when it starts.

use std::fmt;

pub const KEY_VARIABLES: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
/// The variables that select a file which may have keys or another role.
pub const PROFILE_VARIABLES: [&str; 3] = ["AWS_PROFILE", "AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"];
/// The variables that select a proxy for `http://` URLs, in order of precedence.
pub const PROXY_VARIABLES: [&str; 4] = ["http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"];
/// The variables that list the hosts which need no proxy, in order of precedence.
pub const NO_PROXY_VARIABLES: [&str; 2] = ["no_proxy", "NO_PROXY"];

/// Set in the sidecar if every container bypasses the listener, which then needs no identity.
pub const BYPASSED_VARIABLE: &str = "SIDECAR_S3_BYPASSED";

const IMPORTED_PREFIX: &str = "SIDECAR_APP_";

/// Returns `true` if clients with this value of `NO_PROXY` call the listener directly.
pub fn exempts_listener(no_proxy: &str) -> bool {
    no_proxy.split(',').any(|host| matches!(host.trim(), "127.0.0.1" | "*"))
}

/// A variable that a container may get from `envFrom`. It is displayed as its name in the sidecar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ImportedVariable<'a> {
    pub container: &'a str,
    /// The index in `envFrom`. The last source that has the variable takes precedence.
    pub source: usize,
    pub name: &'a str,
}

impl<'a> ImportedVariable<'a> {
    pub fn parse(name_in_sidecar: &'a str) -> Option<Self> {
        // A container's name has no underscore.
        let (container, rest) = name_in_sidecar.strip_prefix(IMPORTED_PREFIX)?.split_once('_')?;
        let (source, name) = rest.split_once('_')?;
        Some(Self { container, source: source.parse().ok()?, name })
    }
}

impl fmt::Display for ImportedVariable<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{IMPORTED_PREFIX}{}_{}_{}", self.container, self.source, self.name)
    }
}
