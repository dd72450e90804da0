//! Session persistence of a route, with the fields of Gateway API's `sessionPersistence`.

use super::{HEADER_PATTERN, is_default, route_filter::is_protected_header};
use crate::units::Duration;

/// Keeps a client on one backend for as long as that backend is available, regardless of weights.
#[apply(api_object_with_defaults)]
pub struct SessionPersistence {
    /// Whether the sidecar sets a cookie, or a response header that the client must send back. Defaults to
    /// `Cookie`.
    #[serde(rename = "type", skip_serializing_if = "is_default")]
    pub kind: SessionPersistenceType,

    /// Name of the cookie or header. Defaults to a name that is unique to the route.
    #[schemars(length(min = 1, max = 128), regex(pattern = HEADER_PATTERN))]
    pub session_name: Option<String>,

    /// Maximum age of a session. If unset, sessions do not expire.
    pub absolute_timeout: Option<Duration>,

    /// Settings of the cookie.
    #[serde(skip_serializing_if = "is_default")]
    pub cookie_config: SessionCookie,
}

#[apply(api_enum_with_default)]
pub enum SessionPersistenceType {
    #[default]
    Cookie,
    Header,
}

/// Settings of the cookie that names a session's backend.
#[apply(api_object_with_defaults)]
#[derive(Copy)]
pub struct SessionCookie {
    /// A Session cookie lasts until the browser is closed. A Permanent cookie lasts for `absoluteTimeout`,
    /// which must be set. Defaults to `Session`.
    #[serde(skip_serializing_if = "is_default")]
    pub lifetime_type: CookieLifetimeType,
}

#[apply(api_enum_with_default)]
pub enum CookieLifetimeType {
    #[default]
    Session,
    Permanent,
}

impl SessionPersistence {
    /// Returns the maximum age of a session. As for other route timeouts, `0s` means no limit.
    pub fn max_age(&self) -> Option<std::time::Duration> {
        self.absolute_timeout.map(Duration::as_std).filter(|timeout| !timeout.is_zero())
    }

    /// Returns an error message and a suggested fix if the settings are invalid.
    pub fn describe_invalid(&self) -> Option<(&'static str, &'static str)> {
        if self.cookie_config.lifetime_type == CookieLifetimeType::Permanent && self.max_age().is_none() {
            return Some(("a Permanent cookie has no lifetime", "set absoluteTimeout"));
        }
        let is_header = self.kind == SessionPersistenceType::Header;
        (is_header && self.session_name.as_deref().is_some_and(is_protected_header))
            .then_some(("sessionName is a header that controls framing or routing", "choose another name"))
    }
}
