//! The flags of oauth2-proxy that `sidecar login` does not implement.

use std::ffi::OsStr;

/// Flags that do not affect who may log in, grouped by the reason why they are ignored.
const IGNORED: [(&[&str], &str); 13] = [
    (
        &[
            "auth-logging-format",
            "errors-to-info-log",
            "exclude-logging-path",
            "logging-local-time",
            "request-id-header",
            "request-logging-format",
            "silence-ping-logging",
            "standard-logging",
            "standard-logging-format",
        ],
        "the sidecar's logs have a fixed format and content",
    ),
    (
        &[
            "logging-compress",
            "logging-filename",
            "logging-max-age",
            "logging-max-backups",
            "logging-max-size",
        ],
        "the sidecar writes no log files; collect its output instead",
    ),
    (
        &["custom-sign-in-logo", "custom-templates-dir", "show-debug-on-error"],
        "the built-in pages are always used",
    ),
    (&["display-htpasswd-form"], "there is no password form; htpasswd users send Basic credentials"),
    (
        &["redis-connection-idle-timeout"],
        "a connection that Redis closes is reopened without failing a request",
    ),
    (&["session-cookie-minimal"], "cookies hold only the tokens that other settings need"),
    (
        &["metrics-secure-address", "metrics-tls-cert-file", "metrics-tls-key-file"],
        "metrics are served only over plain HTTP, at --metrics-address",
    ),
    (&["allow-query-semicolons"], "queries are forwarded unchanged"),
    (&["encode-state"], "the state parameter is always URL-safe"),
    (&["flush-interval"], "responses are forwarded without delay"),
    (&["ping-user-agent"], "the health checks respond to every client"),
    (&["proxy-websockets"], "WebSockets are always proxied"),
    (
        &["tls-cipher-suite"],
        "only cipher suites with forward secrecy and authenticated encryption are offered",
    ),
];

/// Flags that affect access, each with its alternative.
const REJECTED: [(&[&str], &str); 3] = [
    (&["alpha-config", "convert-config-to-alpha"], "use flags or --config, or write a SidecarPolicy"),
    (&["oidc-public-key-file"], "publish the keys as a key set and use --oidc-jwks-url"),
    (&["signature-key"], "use --pass-authorization-header and verify the ID token in the application"),
];

/// The boolean flags, which need no value.
const SWITCHES: [&str; 12] = [
    "allow-query-semicolons",
    "convert-config-to-alpha",
    "display-htpasswd-form",
    "encode-state",
    "errors-to-info-log",
    "logging-compress",
    "logging-local-time",
    "proxy-websockets",
    "session-cookie-minimal",
    "show-debug-on-error",
    "silence-ping-logging",
    "standard-logging",
];

/// The lists whose names are plural in the environment and in the settings file.
const PLURAL_KEYS: [&str; 3] = ["exclude-logging-path", "oidc-public-key-file", "tls-cipher-suite"];

#[derive(Debug, Clone, Copy)]
pub(super) struct UnsupportedFlag {
    pub(super) name: &'static str,
    pub(super) handling: Handling,
    /// The reason why the flag is ignored, or the alternative to a rejected one.
    pub(super) explanation: &'static str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Handling {
    Ignored,
    Rejected,
}

impl UnsupportedFlag {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let ignored = IGNORED.into_iter().map(|group| (group, Handling::Ignored));
        let groups = ignored.chain(REJECTED.into_iter().map(|group| (group, Handling::Rejected)));
        groups.flat_map(|((names, explanation), handling)| {
            names.iter().map(move |name| Self { name, handling, explanation })
        })
    }

    /// Returns the uppercase name in the environment and in the settings file.
    pub(super) fn key(self) -> String {
        self.name.to_uppercase().replace('-', "_") + if PLURAL_KEYS.contains(&self.name) { "S" } else { "" }
    }

    pub(super) fn is_switch(self) -> bool {
        SWITCHES.contains(&self.name)
    }

    /// Returns `true` if `value` asks for what the sidecar does anyway.
    pub(super) fn is_no_op(self, value: &OsStr) -> bool {
        value.is_empty() || self.handling == Handling::Rejected && value == "false"
    }
}
