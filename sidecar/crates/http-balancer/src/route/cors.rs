//! Answers CORS preflight requests and computes the CORS headers of other responses. Performs no I/O.

use crds::config::{Cors, CorsOrigin};
use sidecar_http_types::{
    message::{RequestHead, ResponseHead, parse_header_lines},
    reply::{GRPC_CONTENT_TYPE, LocalReply, TEXT_CONTENT_TYPE},
};

const REQUEST_METHOD: &str = "access-control-request-method";
const REQUEST_HEADERS: &str = "access-control-request-headers";

/// The headers of a backend's response that the filter replaces, so that a backend cannot allow more.
const REPLACED_HEADERS: [&str; 3] =
    ["access-control-allow-origin", "access-control-allow-credentials", "access-control-expose-headers"];

/// A compiled CORS filter.
#[derive(Debug)]
pub(crate) struct CorsPolicy {
    /// `None` if all origins are allowed.
    origins: Option<Vec<CorsOrigin>>,
    allows_credentials: bool,
    methods: NameList,
    headers: NameList,
    exposed_headers: NameList,
    max_age_secs: u32,
}

#[derive(Debug)]
enum NameList {
    All,
    /// The names, separated by commas.
    Only(String),
}

impl CorsPolicy {
    pub(super) fn new(config: &Cors) -> Self {
        let origins = config.allow_origins.iter().filter_map(|origin| CorsOrigin::parse(origin));
        Self {
            origins: (!has_wildcard(&config.allow_origins)).then(|| origins.collect()),
            allows_credentials: config.allow_credentials,
            methods: NameList::new(&config.allow_methods),
            headers: NameList::new(&config.allow_headers),
            exposed_headers: NameList::new(&config.expose_headers),
            max_age_secs: config.max_age,
        }
    }

    /// Returns the response to a preflight request, or `None` for any other request. An origin that is not
    /// allowed gets no CORS headers, which makes the browser cancel its request.
    pub(crate) fn answer_preflight(&self, request: &RequestHead) -> Option<LocalReply> {
        requested_method(request)?;
        let mut lines =
            "Vary: Origin, Access-Control-Request-Method, Access-Control-Request-Headers\r\n".to_owned();
        if let Some(origin) = self.allowed_origin(request) {
            // Browsers take `*` literally if the request has credentials, so repeat the requested names.
            let requested = |name| join(request.fields.get_all(name));
            self.write_origin(origin, &mut lines);
            self.methods.write("Access-Control-Allow-Methods", || requested(REQUEST_METHOD), &mut lines);
            self.headers.write("Access-Control-Allow-Headers", || requested(REQUEST_HEADERS), &mut lines);
            self.write_exposed_headers(String::new, &mut lines);
            write_header("Access-Control-Max-Age", &self.max_age_secs.to_string(), &mut lines);
        }
        Some(LocalReply { extra_headers: lines, ..LocalReply::ok(TEXT_CONTENT_TYPE, String::new()) })
    }

    /// Replaces the CORS headers of a backend's response. This applies even without an `Origin`, because a
    /// cache could reuse the response for a request that has one.
    pub(super) fn edit_response(&self, request: &RequestHead, response: &mut ResponseHead) {
        let names = || join(response.fields.end_to_end().map(|(name, _)| name));
        let lines = self.response_lines(request, names);
        response.edit_headers(&REPLACED_HEADERS.map(str::to_owned), lines.as_bytes());
    }

    /// Sets the CORS headers of the sidecar's own response, so that scripts can read it.
    pub(crate) fn edit_local_reply(&self, request: &RequestHead, reply: &mut LocalReply) {
        // A denial can carry the headers of an external authorization service.
        let is_kept = |line: &&str| {
            let name = line.split(':').next().unwrap_or_default();
            !REPLACED_HEADERS.iter().any(|replaced| name.eq_ignore_ascii_case(replaced))
        };
        let kept: String = reply.extra_headers.split_inclusive('\n').filter(is_kept).collect();
        let names = || {
            // A successful reply from a login endpoint can have the user's tokens in its headers.
            let own = parse_header_lines(kept.as_bytes()).filter(|_| !reply.status.is_success());
            let retry = reply.retry_after.map(|_| &b"Retry-After"[..]);
            let grpc = (reply.content_type == GRPC_CONTENT_TYPE).then_some(&b"grpc-status, grpc-message"[..]);
            join(own.map(|(name, _)| name).chain(retry).chain(grpc))
        };
        let lines = self.response_lines(request, names);
        reply.extra_headers = kept + &lines;
    }

    /// Returns `true` if the origin is allowed, along with the method and headers that a preflight asks for.
    pub(super) fn allows(&self, request: &RequestHead) -> bool {
        self.allowed_origin(request).is_some()
            && requested_method(request).is_none_or(|method| {
                (matches!(method, b"GET" | b"HEAD" | b"POST") || self.methods.contains(method))
                    && requested_headers(request).all(|name| self.headers.contains(name))
            })
    }

    /// `header_names` lists the headers of the response.
    fn response_lines(&self, request: &RequestHead, header_names: impl FnOnce() -> String) -> String {
        let mut lines = "Vary: Origin\r\n".to_owned();
        if let Some(origin) = self.allowed_origin(request) {
            self.write_origin(origin, &mut lines);
            self.write_exposed_headers(header_names, &mut lines);
        }
        lines
    }

    fn allowed_origin<'a>(&self, request: &'a RequestHead) -> Option<&'a str> {
        let text = str::from_utf8(request.fields.get("origin")?).ok()?;
        let Some(patterns) = &self.origins else { return Some(text) };
        let origin = CorsOrigin::parse(text)?;
        patterns.iter().any(|pattern| pattern.matches(&origin)).then_some(text)
    }

    fn write_origin(&self, origin: &str, lines: &mut String) {
        write_header("Access-Control-Allow-Origin", origin, lines);
        if self.allows_credentials {
            write_header("Access-Control-Allow-Credentials", "true", lines);
        }
    }

    fn write_exposed_headers(&self, header_names: impl FnOnce() -> String, lines: &mut String) {
        let all = || if self.allows_credentials { header_names() } else { "*".to_owned() };
        self.exposed_headers.write("Access-Control-Expose-Headers", all, lines);
    }
}

impl NameList {
    fn new(names: &[String]) -> Self {
        if has_wildcard(names) { Self::All } else { Self::Only(names.join(", ")) }
    }

    fn contains(&self, name: &[u8]) -> bool {
        match self {
            Self::All => true,
            Self::Only(names) => names.split(", ").any(|other| other.as_bytes().eq_ignore_ascii_case(name)),
        }
    }

    /// Appends the list as `header`. `all` returns the value for a wildcard.
    fn write(&self, header: &str, all: impl FnOnce() -> String, lines: &mut String) {
        match self {
            Self::All => write_header(header, &all(), lines),
            Self::Only(names) => write_header(header, names, lines),
        }
    }
}

/// Returns the method that a preflight request announces, or `None` for any other request.
pub(super) fn requested_method(request: &RequestHead) -> Option<&[u8]> {
    if request.method() != b"OPTIONS" || request.fields.get("origin").is_none() {
        return None;
    }
    request.fields.get(REQUEST_METHOD)
}

/// Returns the names of the headers that a preflight request announces.
pub(super) fn requested_headers(request: &RequestHead) -> impl Iterator<Item = &[u8]> {
    let names = request.fields.get_all(REQUEST_HEADERS).flat_map(|list| list.split(|byte| *byte == b','));
    names.map(<[u8]>::trim_ascii).filter(|name| !name.is_empty())
}

fn has_wildcard(list: &[String]) -> bool {
    list.iter().any(|item| item == "*")
}

fn join<'a>(values: impl Iterator<Item = &'a [u8]>) -> String {
    values.map(String::from_utf8_lossy).collect::<Vec<_>>().join(", ")
}

/// Appends a header line, unless `value` is empty.
fn write_header(name: &str, value: &str, lines: &mut String) {
    if !value.is_empty() {
        lines.extend([name, ": ", value, "\r\n"]);
    }
}
