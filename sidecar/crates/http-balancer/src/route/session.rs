//! Session persistence, which keeps a client on one backend. Performs no I/O.
//!
//! The client stores the session as a token: hashes of the site's name and the backend's address, the time at
//! which the session began, and the site's entry in `backendRefs`. Sidecars store nothing, so each of them can
//! continue any session.
//!
//! Cookie stores ignore ports, and routes may share a cookie's name. A cookie therefore holds a list of tokens,
//! newest first, so that starting a session on one route does not end the session on another.

use std::{iter, time::Duration};

use crds::config::{
    CookieLifetimeType, HttpRoute, PathMatchType, RouteMatch, SessionPersistence, SessionPersistenceType,
};
use sidecar_core::balance::{Backend, BackendPicker, SiteId, stable_hash};

use super::view::RequestView;
use crate::metrics::BackendCounters;

const MAX_COOKIES_TRIED: usize = 8;
const MAX_TOKENS_PER_COOKIE: usize = 8;

/// The compiled session persistence of a route.
#[derive(Debug)]
pub(super) struct SessionPolicy {
    name: String,
    /// The attributes of the cookie, or `None` if a header carries the token.
    cookie_attributes: Option<String>,
    max_age: Option<Duration>,
    /// Whether a CORS filter lets pages of other origins send cookies.
    is_cross_origin: bool,
}

/// A session that the request continues.
pub(super) struct Session {
    /// Index of the session's site within the route, or `None` if the route uses the failover order.
    pub(super) site_index: Option<usize>,
    pub(super) backend_id: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[display("{site:x}.{address:x}.{started_at:x}.{entry:x}")]
struct SessionToken {
    site: u64,
    address: u64,
    /// Unix time in seconds.
    started_at: u64,
    /// The number of earlier entries in `backendRefs` that name the same site, with other filters.
    entry: u64,
}

impl SessionPolicy {
    pub(super) fn new(route: &HttpRoute, config: &SessionPersistence) -> Self {
        let default_name = || format!("sidecar-session-{:08x}", stable_hash(route.name.as_bytes()) as u32);
        let max_age = config.max_age();
        let lifetime = max_age
            .filter(|_| config.cookie_config.lifetime_type == CookieLifetimeType::Permanent)
            .map_or_default(|age| format!("; Max-Age={}", age.as_secs().max(1)));
        let attributes = format!("; Path={}{lifetime}; HttpOnly", cookie_path(&route.matches));
        let site_filters = route.backend_refs.iter().flat_map(|backend| &backend.filters);
        let mut cors = route.filters.iter().chain(site_filters).flat_map(|filter| &filter.cors);
        Self {
            name: config.session_name.clone().unwrap_or_else(default_name),
            cookie_attributes: (config.kind == SessionPersistenceType::Cookie).then_some(attributes),
            max_age,
            is_cross_origin: cors.any(|cors| cors.allow_credentials),
        }
    }

    /// Returns the request's session, unless it has expired or its backend cannot serve the route. `sites`
    /// holds the route's sites, and `now` is the time since the Unix epoch.
    pub(super) fn find(
        &self,
        request: &RequestView<'_>,
        sites: &[SiteId],
        picker: &BackendPicker<BackendCounters>,
        now: Duration,
    ) -> Option<Session> {
        let continue_session = |token: SessionToken| {
            let (site_index, backend) = token.resolve(sites, picker)?;
            let site = site_index.map(|index| sites[index]);
            // A last resort within one site is no reason to stay if the route has a site that works.
            let has_better_site = || {
                (backend.health().is_down() || backend.is_ejected())
                    && sites.iter().any(|site| picker.is_site_available(*site))
            };
            (!self.has_expired(&token, now) && picker.keeps_sessions(backend, site) && !has_better_site())
                .then_some(Session { site_index, backend_id: backend.id })
        };
        match self.cookie_attributes {
            Some(_) => self.cookie_tokens(request).find_map(continue_session),
            None => SessionToken::parse_list(request.head.fields.get(&self.name)?).find_map(continue_session),
        }
    }

    fn cookie_tokens(&self, request: &RequestView<'_>) -> impl Iterator<Item = SessionToken> {
        // A browser sends one cookie for each matching path, and their number is up to the client.
        request.cookies(&self.name).take(MAX_COOKIES_TRIED).flat_map(SessionToken::parse_list)
    }

    fn has_expired(&self, token: &SessionToken, now: Duration) -> bool {
        self.max_age
            .is_some_and(|max_age| now.saturating_sub(Duration::from_secs(token.started_at)) > max_age)
    }

    /// Returns the response header line that starts a session on `backend`. `sites` holds the route's sites,
    /// and `site_index` is that of the selected one.
    pub(super) fn start(
        &self,
        request: &RequestView<'_>,
        backend: &Backend<BackendCounters>,
        (sites, site_index): (&[SiteId], Option<usize>),
        picker: &BackendPicker<BackendCounters>,
        is_tls: bool,
        now: Duration,
    ) -> String {
        let site = SiteId::from_name(&backend.site);
        let earlier_sites = &sites[..site_index.unwrap_or_default()];
        let token = SessionToken {
            site: site.as_u64(),
            address: stable_hash(backend.address_label.as_bytes()),
            // Round up, so that the session does not expire early.
            started_at: now.as_secs() + 1,
            entry: earlier_sites.iter().filter(|other| **other == site).count() as u64,
        };
        let name = &self.name;
        let Some(attributes) = &self.cookie_attributes else { return format!("{name}: {token}\r\n") };
        let of_other_routes =
            self.cookie_tokens(request).filter(|other| other.resolve(sites, picker).is_none());
        let tokens = iter::once(token).chain(of_other_routes).take(MAX_TOKENS_PER_COOKIE);
        let value = tokens.map(|token| token.to_string()).collect::<Vec<_>>().join(".");
        // Browsers accept `SameSite=None` only together with `Secure`.
        let same_site = if is_tls && self.is_cross_origin { "None" } else { "Lax" };
        let secure = if is_tls { "; Secure" } else { "" };
        format!("Set-Cookie: {name}={value}{attributes}; SameSite={same_site}{secure}\r\n")
    }
}

impl SessionToken {
    fn parse_list(text: &[u8]) -> impl Iterator<Item = Self> {
        // Java's cookie store quotes the value of a cookie that has `Max-Age`.
        let text = str::from_utf8(text).unwrap_or_default().trim_matches('"');
        let mut parts = text.split('.').map(|part| u64::from_str_radix(part, 16).ok());
        let parse_next = move || {
            Some(Self {
                site: parts.next()??,
                address: parts.next()??,
                started_at: parts.next()??,
                entry: parts.next()??,
            })
        };
        iter::from_fn(parse_next).take(MAX_TOKENS_PER_COOKIE)
    }

    /// Returns the token's index in `sites` and its backend, or `None` if the route has no such backend.
    fn resolve<'a>(
        &self,
        sites: &[SiteId],
        picker: &'a BackendPicker<BackendCounters>,
    ) -> Option<(Option<usize>, &'a Backend<BackendCounters>)> {
        let site_index = match sites {
            [] => None,
            _ => Some(self.find_entry(sites)?),
        };
        let backend = &**picker.backends.iter().find(|backend| self.names(backend))?;
        picker.is_in_scope(backend, site_index.map(|index| sites[index])).then_some((site_index, backend))
    }

    /// Returns the index of the session's entry. If that entry was removed, the site's last entry takes over.
    fn find_entry(&self, sites: &[SiteId]) -> Option<usize> {
        let entries = (0..sites.len()).filter(|index| sites[*index].as_u64() == self.site);
        (0..=self.entry).zip(entries).last().map(|(_, index)| index)
    }

    fn names(&self, backend: &Backend<BackendCounters>) -> bool {
        stable_hash(backend.address_label.as_bytes()) == self.address
            && SiteId::from_name(&backend.site).as_u64() == self.site
    }
}

/// Returns the path that all matches share, or `/`. Routes for different paths then keep separate sessions,
/// even if their cookies have the same name.
fn cookie_path(matches: &[RouteMatch]) -> &str {
    let Some(first) = matches.first().map(|first| &first.path) else { return "/" };
    let path = first.value.trim_end_matches('/');
    let is_usable = first.kind != PathMatchType::RegularExpression
        && matches.iter().all(|other| other.path == *first)
        && path.starts_with('/')
        && path.bytes().all(|byte| byte.is_ascii_graphic() && byte != b';');
    if is_usable { path } else { "/" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cookie_path_covers_all_matches() {
        for (matches, expected) in [
            ("[]", "/"),
            ("[{path: {value: /cart/}}, {path: {value: /cart/}, method: GET}]", "/cart"),
            ("[{path: {value: /cart}}, {path: {value: /shop}}]", "/"),
            ("[{path: {type: RegularExpression, value: /c.*}}]", "/"),
            ("[{path: {value: '/a;Domain=b'}}]", "/"),
        ] {
            let matches: Vec<RouteMatch> = serde_yaml::from_str(matches).unwrap();
            assert_eq!(cookie_path(&matches), expected, "{matches:?}");
        }
    }

    #[test]
    fn session_expires_after_absolute_timeout() {
        let token = SessionToken::parse_list(b"1.2.64.0").next().unwrap();
        for (settings, seconds, expected) in
            [("{absoluteTimeout: 1m}", 160, false), ("{absoluteTimeout: 1m}", 161, true), ("{}", 9999, false)]
        {
            let policy = SessionPolicy::new(&HttpRoute::default(), &serde_yaml::from_str(settings).unwrap());
            assert_eq!(policy.has_expired(&token, Duration::from_secs(seconds)), expected, "{settings}");
        }
    }
}
