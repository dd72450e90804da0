//! The environment variables of a container that affect its calls to the `s3` listener.
//!
//! The webhook checks those in `env`. It cannot read the sources of `envFrom`, so it passes their variables to
//! the sidecar under the name of an [`ImportedVariable`], and the sidecar checks them when it starts.

pub const KEY_VARIABLES: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
/// The variables that select a file which may have keys, another role or settings such as acceleration.
pub const PROFILE_VARIABLES: [&str; 4] =
    ["AWS_PROFILE", "AWS_DEFAULT_PROFILE", "AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"];
/// With one of these turned on, a client refuses or ignores the listener's URL, or leaves the bucket out of it.
/// The first three are from the SDKs' endpoint rules, and the others from object_store.
const ENDPOINT_SWITCHES: [&str; 5] = [
    "AWS_USE_FIPS_ENDPOINT",
    "AWS_USE_DUALSTACK_ENDPOINT",
    "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS",
    "AWS_VIRTUAL_HOSTED_STYLE_REQUEST",
    "AWS_S3_EXPRESS",
];
/// Each of these lists is in order of precedence.
const HTTP_PROXY_VARIABLES: [&str; 4] = ["http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"];
const HTTPS_PROXY_VARIABLES: [&str; 4] = ["https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"];
const NO_PROXY_VARIABLES: [&str; 2] = ["no_proxy", "NO_PROXY"];
/// The variables that [`find_conflict`] reads.
pub const CONNECTION_VARIABLES: [&[&str]; 5] = [
    &ENDPOINT_SWITCHES,
    &PROFILE_VARIABLES,
    &HTTP_PROXY_VARIABLES,
    HTTPS_PROXY_VARIABLES.split_at(2).0,
    &NO_PROXY_VARIABLES,
];

/// Give the sidecar the pod's random key, whose requests it signs with the pod's identity.
pub const POD_KEY_VARIABLES: [&str; 2] = ["SIDECAR_S3_ACCESS_KEY_ID", "SIDECAR_S3_SECRET_ACCESS_KEY"];

/// Set in the sidecar, with the reason, if every container bypasses the listener, which then needs no identity.
pub const BYPASSED_VARIABLE: &str = "SIDECAR_S3_BYPASSED";
/// Gives the sidecar the `tls_host` for [`find_conflict`].
pub const TLS_HOST_VARIABLE: &str = "SIDECAR_S3_TLS_HOST";

const IMPORTED_PREFIX: &str = "SIDECAR_APP_";

/// Returns the variable with which a container would not connect as the sidecar does, and the remedy. `tls_host` is
/// the store's host if it has TLS.
pub fn find_conflict<'a>(
    tls_host: Option<&str>,
    value_of: impl Fn(&str) -> Option<&'a str>,
) -> Option<(&'static str, String)> {
    let find = |names: &[&'static str]| {
        names.iter().find_map(|name| Some((*name, value_of(name).filter(|value| !value.is_empty())?)))
    };
    if let Some(name) = ENDPOINT_SWITCHES.into_iter().find(|name| value_of(name).is_some_and(is_on)) {
        return Some((name, "the listener cannot serve such a client, so remove that".to_owned()));
    }
    if let Some((name, _)) = find(&PROFILE_VARIABLES) {
        return Some((name, "the sidecar cannot read profiles, so use keys or a role".to_owned()));
    }
    let no_proxy = find(&NO_PROXY_VARIABLES).map_or("", |(_, hosts)| hosts);
    let routes = [(HTTP_PROXY_VARIABLES, Some("127.0.0.1")), (HTTPS_PROXY_VARIABLES, tls_host)];
    routes.into_iter().find_map(|(proxies, host)| {
        let host = host.filter(|host| !is_exempt(no_proxy, host))?;
        Some((find(&proxies)?.0, format!("add {host} to NO_PROXY")))
    })
}

/// Returns `true` unless every client reads this value of a switch as off.
pub fn is_on(value: &str) -> bool {
    !["", "false", "0", "no", "off"].iter().any(|off| value.eq_ignore_ascii_case(off))
}

/// Returns `true` if clients with this value of `NO_PROXY` call `host` directly.
fn is_exempt(no_proxy: &str, host: &str) -> bool {
    no_proxy.split(',').map(str::trim).any(|entry| {
        let rest = host.strip_suffix(entry.trim_start_matches(['*', '.']));
        entry == "*" || rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    })
}

/// A variable that a container may get from `envFrom`. It is displayed as its name in the sidecar.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[display("{IMPORTED_PREFIX}{container}_{source}_{name}")]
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
