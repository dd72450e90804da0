//! Answers CORS preflight requests and computes the CORS headers of other responses. Performs no I/O.

use crds::config::{Cors, CorsOrigin};
use sidecar_http_types::{
    message::{RequestHead, ResponseHead},
    reply::{LocalReply, TEXT_CONTENT_TYPE},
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
    pub(super) fn answer_preflight(&self, request: &RequestHead) -> Option<LocalReply> {
        if request.method() != b"OPTIONS" || request.fields.get("origin").is_none() {
            return None;
        }
        request.fields.get(REQUEST_METHOD)?;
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

    /// Adds the CORS headers to a redirect or an error, so that scripts can read it.
    pub(crate) fn edit_local_reply(&self, request: &RequestHead, reply: &mut LocalReply) {
        reply.extra_headers.push_str(&self.response_lines(request, String::new));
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

    /// Appends the list as `header`. `all` returns the value for a wildcard.
    fn write(&self, header: &str, all: impl FnOnce() -> String, lines: &mut String) {
        match self {
            Self::All => write_header(header, &all(), lines),
            Self::Only(names) => write_header(header, names, lines),
        }
    }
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
