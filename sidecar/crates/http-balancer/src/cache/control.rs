//! Interprets `Cache-Control`, `Expires` and `Age` for a shared cache, as specified in RFC 9111. Performs no
//! I/O.
//!
//! Malformed values get their most conservative interpretation.

use std::time::{Duration, SystemTime};

use sidecar_http_types::message::HeaderFields;

/// Freshness lifetime of an `immutable` response that does not specify one.
const IMMUTABLE_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);

/// The age of a response with an invalid `Age` header, which makes it stale (RFC 9111, 1.2.2 and 4.2.1).
const INVALID_AGE: Duration = Duration::from_secs(u32::MAX as u64);

/// The combined directives of all `Cache-Control` headers in a message.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct CacheControl {
    pub(super) no_store: bool,
    pub(super) no_cache: bool,
    pub(super) private: bool,
    pub(super) public: bool,
    /// A stale response must not be used without revalidation.
    pub(super) must_revalidate: bool,
    pub(super) only_if_cached: bool,
    pub(super) immutable: bool,
    pub(super) must_understand: bool,
    pub(super) min_fresh: Option<Duration>,
    pub(super) max_age: Option<Duration>,
    pub(super) shared_max_age: Option<Duration>,
}

impl CacheControl {
    pub(super) fn from_headers(fields: &HeaderFields) -> Self {
        let mut directives = Self::default();
        fields
            .get_all("cache-control")
            .flat_map(split_list)
            .for_each(|member| directives.apply_directive(member));
        // HTTP/1.0 fallback (RFC 9111, 5.4).
        directives.no_cache |= fields.get("cache-control").is_none()
            && fields
                .get_all("pragma")
                .flat_map(split_list)
                .any(|member| member.eq_ignore_ascii_case(b"no-cache"));
        directives
    }

    fn apply_directive(&mut self, directive: &[u8]) {
        let (name, value) = match directive.iter().position(|byte| *byte == b'=') {
            Some(at) => (&directive[..at], Some(&directive[at + 1..])),
            None => (directive, None),
        };
        let is_named = |expected: &str| name.trim_ascii().eq_ignore_ascii_case(expected.as_bytes());
        // `no-cache` and `private` can be limited to certain headers. They are applied to the whole response
        // here.
        if is_named("no-store") {
            self.no_store = true;
        } else if is_named("no-cache") {
            self.no_cache = true;
        } else if is_named("private") {
            self.private = true;
        } else if is_named("public") {
            self.public = true;
        } else if is_named("must-revalidate") || is_named("proxy-revalidate") {
            self.must_revalidate = true;
        } else if is_named("only-if-cached") {
            self.only_if_cached = true;
        } else if is_named("immutable") {
            self.immutable = true;
        } else if is_named("must-understand") {
            self.must_understand = true;
        } else if is_named("min-fresh") {
            self.min_fresh = self.min_fresh.max(parse_seconds(value));
        } else if is_named("max-age") {
            self.max_age = Some(min_duration(self.max_age, parse_seconds(value).unwrap_or_default()));
        } else if is_named("s-maxage") {
            self.shared_max_age =
                Some(min_duration(self.shared_max_age, parse_seconds(value).unwrap_or_default()));
        }
    }

    /// Returns `true` if the response must not be in a shared cache, even if an earlier one was cacheable.
    pub(super) fn forbids_shared_caching(&self) -> bool {
        self.private || self.no_store
    }

    /// Returns the freshness lifetime, or `None` if the response has none or is `no-cache`. `received_at`
    /// stands in for a missing `Date`.
    pub(super) fn freshness_lifetime(
        &self,
        fields: &HeaderFields,
        received_at: SystemTime,
    ) -> Option<Duration> {
        if self.no_cache {
            return None;
        }
        self.shared_max_age
            .or(self.max_age)
            .or_else(|| lifetime_from_expires(fields, received_at))
            .or(self.immutable.then_some(IMMUTABLE_LIFETIME))
    }

    /// Returns `true` if a request with these directives accepts a response of this age that stays fresh for
    /// `remaining` time.
    pub(super) fn accepts(&self, age: Duration, remaining: Duration) -> bool {
        !self.no_cache
            && self.max_age.is_none_or(|max_age| age <= max_age)
            && remaining > self.min_fresh.unwrap_or_default()
    }

    /// Returns `true` if a directive allows a shared cache to store the response to an authenticated request
    /// (RFC 9111, 3.5).
    pub(super) fn allows_sharing_authenticated(&self) -> bool {
        self.public || self.must_revalidate || self.shared_max_age.is_some()
    }
}

/// Returns the age of a response that arrives at `now`, from its `Age` and `Date` (RFC 9111, 4.2.3 and 5.1).
pub(super) fn initial_age(fields: &HeaderFields, now: SystemTime) -> Duration {
    let first_member = fields.get_all("age").flat_map(split_list).next();
    let stated =
        first_member.map_or(Duration::ZERO, |value| parse_seconds(Some(value)).unwrap_or(INVALID_AGE));
    let apparent = fields.get("date").and_then(parse_date).and_then(|date| now.duration_since(date).ok());
    stated.max(apparent.unwrap_or_default())
}

/// Parses an HTTP date, ignoring case (RFC 9111, 4.2).
pub(super) fn parse_date(value: &[u8]) -> Option<SystemTime> {
    let text = str::from_utf8(value).ok()?;
    httpdate::parse_http_date(text).or_else(|_| httpdate::parse_http_date(&normalize_date_case(text))).ok()
}

fn normalize_date_case(text: &str) -> String {
    let mut is_word_start = true;
    let capitalized = text.chars().map(|c| {
        let converted = if is_word_start { c.to_ascii_uppercase() } else { c.to_ascii_lowercase() };
        is_word_start = !c.is_ascii_alphabetic();
        converted
    });
    capitalized.collect::<String>().replace("Gmt", "GMT")
}

/// Returns the lifetime implied by `Expires`. An invalid date, such as `0`, means already expired.
fn lifetime_from_expires(fields: &HeaderFields, received_at: SystemTime) -> Option<Duration> {
    let expires = fields.get("expires")?;
    let generated_at = fields.get("date").and_then(parse_date).unwrap_or(received_at);
    Some(
        parse_date(expires).and_then(|expires| expires.duration_since(generated_at).ok()).unwrap_or_default(),
    )
}

fn min_duration(current: Option<Duration>, other: Duration) -> Duration {
    current.map_or(other, |current| current.min(other))
}

/// Parses delta-seconds. Returns `None` for a missing, signed or non-numeric value.
fn parse_seconds(value: Option<&[u8]>) -> Option<Duration> {
    let digits = value.map(|value| value.trim_ascii()).unwrap_or_default();
    let digits = digits.strip_prefix(b"\"").and_then(|inner| inner.strip_suffix(b"\"")).unwrap_or(digits);
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let max = u64::from(u32::MAX);
    let value = digits.iter().fold(0, |value, digit| (value * 10 + u64::from(digit - b'0')).min(max));
    Some(Duration::from_secs(value))
}

/// Splits a comma-separated header value, ignoring commas in quoted strings.
pub(super) fn split_list(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut quoted = false;
    let mut escaped = false;
    value
        .split(move |byte| {
            let escapes = quoted && !escaped && *byte == b'\\';
            quoted ^= *byte == b'"' && !escaped;
            escaped = escapes;
            *byte == b',' && !quoted
        })
        .map(<[u8]>::trim_ascii)
        .filter(|member| !member.is_empty())
}

pub(super) fn is_one_of(name: &[u8], names: &[&str]) -> bool {
    names.iter().any(|candidate| name.eq_ignore_ascii_case(candidate.as_bytes()))
}

#[cfg(test)]
mod tests {
    use sidecar_http_types::message::RequestHead;

    use super::*;

    fn fields(lines: &str) -> RequestHead {
        let mut head = RequestHead::default();
        head.parse(format!("GET / HTTP/1.1\r\nHost: a\r\n{lines}\r\n").as_bytes()).unwrap().unwrap();
        head
    }

    #[test]
    fn freshness_lifetime_follows_directive_precedence() {
        const DATE_HEADER: &str = "Date: Sun, 06 Nov 1994 08:49:37 GMT\r\n";
        for (lines, expected) in [
            ("", None),
            ("Cache-Control: max-age=60\r\n", Some(60)),
            ("Cache-Control: max-age=60, s-maxage=10\r\n", Some(10)),
            ("Cache-Control: max-age=\"60\"\r\n", Some(60)),
            ("Cache-Control: max-age=60\r\nCache-Control: max-age=5\r\n", Some(5)),
            ("Cache-Control: max-age=-1\r\n", Some(0)),
            ("Cache-Control: max-age\r\n", Some(0)),
            ("Cache-Control: max-age=99999999999999999999\r\n", Some(u64::from(u32::MAX))),
            ("Cache-Control: no-cache, max-age=60\r\n", None),
            ("Cache-Control: immutable\r\n", Some(365 * 24 * 3600)),
            ("Cache-Control: immutable, max-age=7\r\n", Some(7)),
            ("Expires: Sun, 06 Nov 1994 08:50:37 GMT\r\n", Some(60)),
            ("Expires: Sunday, 06-Nov-94 08:50:37 GMT\r\n", Some(60)),
            ("Expires: SUN, 06 nov 1994 08:50:37 gMT\r\n", Some(60)),
            ("Expires: Sun, 06 Nov 1994 08:50:37 UTC\r\n", Some(0)),
            ("Expires: 0\r\n", Some(0)),
            ("Expires: Sun, 06 Nov 1994 08:00:00 GMT\r\n", Some(0)),
            ("Cache-Control: max-age=1\r\nExpires: Sun, 06 Nov 1994 08:50:37 GMT\r\n", Some(1)),
            ("Pragma: no-cache\r\nExpires: Sun, 06 Nov 1994 08:50:37 GMT\r\n", None),
        ] {
            let head = fields(&format!("{DATE_HEADER}{lines}"));
            let lifetime =
                CacheControl::from_headers(&head.fields).freshness_lifetime(&head.fields, SystemTime::now());
            assert_eq!(lifetime, expected.map(Duration::from_secs), "{lines}");
        }
    }

    #[test]
    fn age_comes_from_first_member_or_date() {
        let now = parse_date(b"Sun, 06 Nov 1994 08:49:37 GMT").unwrap();
        for (lines, expected) in [
            ("", 0),
            ("Age: 5, 7200\r\n", 5),
            ("Age: 7200\r\nAge: 5\r\n", 7200),
            ("Age: 5\r\nDate: Sun, 06 Nov 1994 08:48:37 GMT\r\n", 60),
            ("Age: 5\r\nDate: Sun, 06 Nov 1994 08:59:37 GMT\r\n", 5),
            ("Age: 7200.0\r\n", INVALID_AGE.as_secs()),
            ("Age: -1\r\n", INVALID_AGE.as_secs()),
        ] {
            assert_eq!(initial_age(&fields(lines).fields, now).as_secs(), expected, "{lines}");
        }
    }

    #[test]
    fn quoted_commas_do_not_split_directives() {
        let head = fields("Cache-Control: private=\"a, no-store\", x=\"\\\", no-store\" ,, PUBLIC\r\n");
        let directives = CacheControl::from_headers(&head.fields);
        assert!(directives.private && directives.public && !directives.no_store, "{directives:?}");
    }
}
