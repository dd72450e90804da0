//! Reads and writes the OIDC cookies.
//!
//! The cookies have the same names as in oauth2-proxy. Over HTTPS they get a `__Host-` or `__Secure-` prefix,
//! which restricts who can set them. A long value is split across several cookies, and the first chunk starts
//! with the number of chunks.

use std::fmt::Write as _;

use crds::config::{LoginCookies, SameSite};
use sidecar_http_types::message::RequestHead;

/// Default name of the session cookie.
pub(super) const DEFAULT_COOKIE_NAME: &str = "_oauth2_proxy";
/// Separates the session cookie name from the attempt ID in a login attempt's cookie name.
const CSRF_INFIX: &str = "_csrf_";
const SECURE_PREFIXES: [&str; 2] = ["__Host-", "__Secure-"];

/// Maximum length of the value in one session cookie. Browsers limit a cookie's name and value to 4,096 bytes
/// in total.
const COOKIE_CHUNK_LEN: usize = 3900;
/// The count is stored as one digit.
const MAX_COOKIE_CHUNKS: usize = 9;
/// Maximum length of an encrypted session that fits into cookies.
pub(super) const MAX_SESSION_LEN: usize = MAX_COOKIE_CHUNKS * COOKIE_CHUNK_LEN;

/// The name and attributes of the OIDC cookies for one host or domain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CookieJar {
    /// Name of the session cookie, without a prefix.
    pub(super) name: String,
    pub(super) domain: Option<String>,
    /// Whether the browser uses HTTPS, either to the sidecar or to a proxy in front of it.
    pub(super) secure: bool,
    pub(super) attributes: CookieAttributes,
}

/// The configurable attributes of the OIDC cookies. See [`LoginCookies`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct CookieAttributes {
    path: Option<String>,
    same_site: SameSite,
    login_same_site: SameSite,
    script_access: bool,
    transient: bool,
}

impl CookieAttributes {
    pub(super) fn new(settings: &LoginCookies) -> Self {
        let LoginCookies { same_site, login_same_site, script_access, transient, .. } = *settings;
        let path = settings.path.clone().filter(|path| path != "/");
        Self { path, same_site, login_same_site, script_access, transient }
    }
}

/// The session does not fit into cookies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SessionTooLarge;

impl CookieJar {
    /// Creates a jar with the default attributes.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(super) fn new(name: &str, domain: Option<String>, secure: bool) -> Self {
        Self { name: name.to_owned(), domain, secure, attributes: CookieAttributes::default() }
    }

    fn cookie_name_prefix(&self) -> &'static str {
        match (self.secure, &self.domain, &self.attributes.path) {
            (false, _, _) => "",
            (true, None, None) => SECURE_PREFIXES[0],
            (true, _, _) => SECURE_PREFIXES[1],
        }
    }

    /// Reassembles the encrypted session from the request's cookies.
    pub(super) fn read_session(&self, request: &RequestHead) -> Option<Vec<u8>> {
        let find = |chunk_name: &str| {
            oidc_cookies(&self.name, request).find_map(|(name, value)| {
                let name = name.strip_prefix(self.cookie_name_prefix().as_bytes())?;
                (name == chunk_name.as_bytes()).then_some(value)
            })
        };
        let (count, first) = find(&self.name)?.split_first()?;
        let count = usize::from(count.wrapping_sub(b'0'));
        if !(1..=MAX_COOKIE_CHUNKS).contains(&count) {
            return None;
        }
        let mut value = first.to_vec();
        for index in 1..count {
            value.extend_from_slice(find(&self.chunk_name(index))?);
        }
        Some(value)
    }

    /// Returns the number of cookies that the request's session is split across, based on the highest chunk
    /// index. Returns 0 if there are no chunk cookies.
    pub(super) fn chunk_count(&self, request: &RequestHead) -> usize {
        let has_chunk = |index: &usize| {
            let name = format!("{}{}", self.cookie_name_prefix(), self.chunk_name(*index));
            oidc_cookies(&self.name, request).any(|(cookie_name, _)| cookie_name == name.as_bytes())
        };
        (0..MAX_COOKIE_CHUNKS).rev().find(has_chunk).map_or(0, |last| last + 1)
    }

    /// Returns `Set-Cookie` lines that store a session and delete leftover chunks. `previous_chunks` is the
    /// number of chunks that the browser has now.
    pub(super) fn set_session(
        &self,
        value: &str,
        max_age: u64,
        previous_chunks: usize,
    ) -> Result<String, SessionTooLarge> {
        let count = value.len().div_ceil(COOKIE_CHUNK_LEN).max(1);
        (count <= MAX_COOKIE_CHUNKS).ok_or(SessionTooLarge)?;
        let mut lines = String::new();
        for index in 0..count {
            // The value is ASCII, so it can be sliced at any index.
            let chunk = &value[index * COOKIE_CHUNK_LEN..value.len().min((index + 1) * COOKIE_CHUNK_LEN)];
            let chunk = if index == 0 { format!("{count}{chunk}") } else { chunk.to_owned() };
            self.write_set_cookie(&self.chunk_name(index), &chunk, max_age, &mut lines);
        }
        (count..previous_chunks)
            .for_each(|index| self.write_set_cookie(&self.chunk_name(index), "", 0, &mut lines));
        Ok(lines)
    }

    /// Returns `Set-Cookie` lines that delete all OIDC cookies in the request.
    pub(super) fn clear(&self, request: &RequestHead) -> String {
        let mut lines = String::new();
        for (name, _) in oidc_cookies(&self.name, request) {
            let name =
                std::str::from_utf8(name).ok().and_then(|name| name.strip_prefix(self.cookie_name_prefix()));
            if let Some(name) = name {
                self.write_set_cookie(name, "", 0, &mut lines);
            }
        }
        lines
    }

    /// Returns the ID and encrypted value of each login attempt cookie.
    pub(super) fn attempts<'a>(&self, request: &'a RequestHead) -> impl Iterator<Item = (&'a str, &'a [u8])> {
        let prefix = self.cookie_name_prefix();
        let session = self.name.as_str();
        oidc_cookies(session, request).filter_map(move |(name, value)| {
            let name = std::str::from_utf8(name).ok()?.strip_prefix(prefix)?;
            Some((name.strip_prefix(session)?.strip_prefix(CSRF_INFIX)?, value))
        })
    }

    /// Appends a `Set-Cookie` line for a login attempt. An empty value with a `max_age` of 0 deletes the
    /// cookie.
    pub(super) fn set_attempt(&self, id: &str, value: &str, max_age: u64, lines: &mut String) {
        self.write_set_cookie(&format!("{}{CSRF_INFIX}{id}", self.name), value, max_age, lines);
    }

    fn chunk_name(&self, index: usize) -> String {
        if index == 0 { self.name.clone() } else { format!("{}_{index}", self.name) }
    }

    fn write_set_cookie(&self, name: &str, value: &str, max_age: u64, lines: &mut String) {
        let prefix = self.cookie_name_prefix();
        let attributes = &self.attributes;
        let is_attempt = name.get(self.name.len()..).is_some_and(|rest| rest.starts_with(CSRF_INFIX));
        let path = attributes.path.as_deref().unwrap_or("/");
        // Writing to a String cannot fail.
        let _ = write!(lines, "Set-Cookie: {prefix}{name}={value}; Path={path}");
        if !attributes.transient || is_attempt || value.is_empty() {
            let _ = write!(lines, "; Max-Age={max_age}");
        }
        if !attributes.script_access {
            lines.push_str("; HttpOnly");
        }
        lines.push_str(match if is_attempt { attributes.login_same_site } else { attributes.same_site } {
            SameSite::Lax => "; SameSite=Lax",
            SameSite::Strict => "; SameSite=Strict",
            SameSite::None => "; SameSite=None",
        });
        if self.secure {
            lines.push_str("; Secure");
        }
        if let Some(domain) = &self.domain {
            let _ = write!(lines, "; Domain={domain}");
        }
        lines.push_str("\r\n");
    }
}

/// Returns the name and value of each cookie in the request.
fn request_cookies(request: &RequestHead) -> impl Iterator<Item = (&[u8], &[u8])> {
    let cookies = request.fields.get_all("cookie").flat_map(|cookies| cookies.split(|byte| *byte == b';'));
    cookies.map(<[u8]>::trim_ascii).filter(|cookie| !cookie.is_empty()).map(|cookie| {
        let end = memchr::memchr(b'=', cookie).unwrap_or(cookie.len());
        (&cookie[..end], cookie.get(end + 1..).unwrap_or_default())
    })
}

/// Returns the OIDC cookies that belong to the session cookie `session_name`.
fn oidc_cookies<'a>(
    session_name: &str,
    request: &'a RequestHead,
) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    request_cookies(request).filter(move |(name, _)| is_oidc_cookie(session_name, name))
}

fn is_oidc_cookie(session_name: &str, name: &[u8]) -> bool {
    let unprefixed =
        SECURE_PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix.as_bytes())).unwrap_or(name);
    match unprefixed.strip_prefix(session_name.as_bytes()) {
        Some([]) => true,
        Some([b'_', index @ b'1'..=b'9']) => usize::from(index - b'0') < MAX_COOKIE_CHUNKS,
        Some(rest) => rest.starts_with(CSRF_INFIX.as_bytes()),
        None => false,
    }
}

/// Returns the `Cookie` value without the OIDC cookies, or `None` if the request has no OIDC cookies.
pub(super) fn strip_oidc_cookies(session_name: &str, request: &RequestHead) -> Option<Vec<u8>> {
    oidc_cookies(session_name, request).next()?;
    let remaining = request_cookies(request).filter(|(name, _)| !is_oidc_cookie(session_name, name));
    let remaining: Vec<_> = remaining.map(|(name, value)| [name, value].join(&b'=')).collect();
    Some(remaining.join(&b"; "[..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(fields: &str) -> RequestHead {
        let mut request = RequestHead::default();
        request.parse(format!("GET / HTTP/1.1\r\nHost: a\r\n{fields}\r\n").as_bytes()).unwrap().unwrap();
        request
    }

    /// Builds the next request of a browser that received these `Set-Cookie` lines.
    fn request_with_cookies(lines: &str) -> RequestHead {
        let cookies = lines.lines().filter(|line| !line.contains("Max-Age=0")).map(|line| {
            let cookie = line.strip_prefix("Set-Cookie: ").unwrap().split(';').next().unwrap();
            assert!(cookie.len() <= 4096);
            format!("Cookie: {cookie}\r\n")
        });
        request(&cookies.collect::<String>())
    }

    #[test]
    fn chunked_session_round_trips() {
        let jar = CookieJar::new(DEFAULT_COOKIE_NAME, None, true);
        for length in [1, COOKIE_CHUNK_LEN, COOKIE_CHUNK_LEN + 1, MAX_COOKIE_CHUNKS * COOKIE_CHUNK_LEN] {
            let value: String = ('a'..='z').cycle().take(length).collect();
            let set = jar.set_session(&value, 60, 0).unwrap();
            assert_eq!(jar.read_session(&request_with_cookies(&set)).unwrap(), value.as_bytes(), "{length}");
        }
        let long = "a".repeat(MAX_COOKIE_CHUNKS * COOKIE_CHUNK_LEN + 1);
        assert_eq!(jar.set_session(&long, 60, 0), Err(SessionTooLarge));
    }

    #[test]
    fn shorter_session_deletes_leftover_chunks() {
        let jar = CookieJar::new(DEFAULT_COOKIE_NAME, None, true);
        let long =
            request_with_cookies(&jar.set_session(&"a".repeat(2 * COOKIE_CHUNK_LEN + 1), 60, 0).unwrap());
        let lines = jar.set_session("b", 60, jar.chunk_count(&long)).unwrap();
        assert_eq!(
            lines,
            "Set-Cookie: __Host-_oauth2_proxy=1b; Path=/; Max-Age=60; HttpOnly; SameSite=Lax; Secure\r\n\
             Set-Cookie: __Host-_oauth2_proxy_1=; Path=/; Max-Age=0; HttpOnly; SameSite=Lax; Secure\r\n\
             Set-Cookie: __Host-_oauth2_proxy_2=; Path=/; Max-Age=0; HttpOnly; SameSite=Lax; Secure\r\n"
        );
        assert_eq!(jar.clear(&long).matches("Max-Age=0").count(), 3);
    }

    #[test]
    fn prefix_depends_on_scheme_and_domain() {
        let domain = Some("example.com".to_owned());
        for (domain, secure, expected) in [
            (None, false, "_oauth2_proxy=1a; Path=/; Max-Age=1; HttpOnly; SameSite=Lax"),
            (
                domain,
                true,
                "__Secure-_oauth2_proxy=1a; Path=/; Max-Age=1; HttpOnly; SameSite=Lax; Secure; Domain=example.com",
            ),
        ] {
            let jar = CookieJar::new(DEFAULT_COOKIE_NAME, domain, secure);
            let lines = jar.set_session("a", 1, 0).unwrap();
            assert_eq!(lines, format!("Set-Cookie: {expected}\r\n"));
            let other = CookieJar::new(DEFAULT_COOKIE_NAME, None, true);
            assert_eq!(
                (
                    jar.read_session(&request_with_cookies(&lines)),
                    other.read_session(&request_with_cookies(&lines))
                ),
                (Some(b"a".to_vec()), None)
            );
        }
    }

    #[test]
    fn writes_configured_attributes() {
        let settings = LoginCookies {
            path: Some("/app".to_owned()),
            same_site: SameSite::None,
            script_access: true,
            transient: true,
            ..LoginCookies::default()
        };
        let jar =
            CookieJar { attributes: CookieAttributes::new(&settings), ..CookieJar::new("a", None, true) };
        let mut lines = jar.set_session("b", 60, 0).unwrap();
        jar.set_attempt("x", "c", 60, &mut lines);
        assert_eq!(
            lines,
            "Set-Cookie: __Secure-a=1b; Path=/app; SameSite=None; Secure\r\n\
             Set-Cookie: __Secure-a_csrf_x=c; Path=/app; Max-Age=60; SameSite=Lax; Secure\r\n"
        );
    }

    #[test]
    fn differently_named_jars_are_independent() {
        let [one, other] = ["one", "other"].map(|name: &str| CookieJar::new(name, None, true));
        let mut lines = one.set_session(&"a".repeat(COOKIE_CHUNK_LEN + 1), 60, 0).unwrap();
        one.set_attempt("x", "b", 60, &mut lines);
        assert!(lines.starts_with("Set-Cookie: __Host-one=2a") && lines.contains(" __Host-one_csrf_x=b;"));
        let request = request_with_cookies(&lines);
        assert_eq!((one.chunk_count(&request), other.chunk_count(&request)), (2, 0));
        assert_eq!((one.attempts(&request).count(), other.attempts(&request).count()), (1, 0));
        assert_eq!(one.clear(&request).matches("Max-Age=0").count(), 3);
        assert_eq!(strip_oidc_cookies("one", &request).as_deref(), Some(&b""[..]));
        assert_eq!(strip_oidc_cookies("other", &request), None);
    }

    #[test]
    fn strips_only_oidc_cookies() {
        for (fields, expected) in [
            ("", None),
            ("Cookie: a=1; b\r\n", None),
            ("Cookie: a=1; _oauth2_proxy=x;b=2=3\r\nCookie: c\r\n", Some("a=1; b=2=3; c=")),
            ("Cookie: __Host-_oauth2_proxy=x; __Host-_oauth2_proxy_1=y\r\n", Some("")),
            (
                "Cookie: __Secure-_oauth2_proxy_csrf_abc=x; _oauth2_proxy_theme=y\r\n",
                Some("_oauth2_proxy_theme=y"),
            ),
        ] {
            let remaining = strip_oidc_cookies(DEFAULT_COOKIE_NAME, &request(fields))
                .map(|remaining| String::from_utf8(remaining).unwrap());
            assert_eq!(remaining.as_deref(), expected, "{fields}");
        }
    }
}
