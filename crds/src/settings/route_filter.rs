//! Route filters, which modify, redirect or mirror requests and modify responses.

use serde_json::json;

use super::{Cors, HEADER_PATTERN, MAX_BACKEND_REF_WEIGHT, PRINTABLE_PATTERN};
use crate::{schema, units::DnsName};

/// Maximum number of headers in each of a filter's `set`, `add` and `remove` lists.
pub(crate) const MAX_MODIFIED_HEADERS: u32 = 16;

/// Matches a path without a query or fragment.
pub const ROUTE_PATH_PATTERN: &str = "^/[!$-;=@-~]*$";

/// A route filter. Set the field that corresponds to `type`.
#[apply(api_object)]
#[derive(Eq)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "has(self.requestHeaderModifier) == (self.type == 'RequestHeaderModifier') && has(self.responseHeaderModifier) == (self.type == 'ResponseHeaderModifier') && has(self.requestRedirect) == (self.type == 'RequestRedirect') && has(self.urlRewrite) == (self.type == 'URLRewrite') && has(self.requestMirror) == (self.type == 'RequestMirror') && has(self.cors) == (self.type == 'CORS')",
    "message": "a filter must set exactly the field that matches its type",
    "refusedIf": "the field that matches `type` is missing, or another is set",
})]))]
pub struct RouteFilter {
    /// Type of the filter.
    #[serde(rename = "type")]
    pub kind: RouteFilterType,

    /// Modifies request headers.
    pub request_header_modifier: Option<HeaderModifier>,

    /// Modifies response headers.
    pub response_header_modifier: Option<HeaderModifier>,

    /// Responds with a redirect.
    pub request_redirect: Option<RequestRedirect>,

    /// Rewrites the URL sent to the backend.
    pub url_rewrite: Option<UrlRewrite>,

    /// Mirrors requests to another site.
    pub request_mirror: Option<RequestMirror>,

    /// Allows cross-origin requests from browsers.
    pub cors: Option<Cors>,
}

#[apply(api_enum)]
pub enum RouteFilterType {
    RequestHeaderModifier,
    ResponseHeaderModifier,
    RequestRedirect,
    #[serde(rename = "URLRewrite")]
    UrlRewrite,
    RequestMirror,
    #[serde(rename = "CORS")]
    Cors,
}

/// Header modifications. Names are case-insensitive.
#[apply(api_object_with_defaults)]
#[derive(Eq)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "[has(self.set) ? self.set.map(h, h.name) : [], has(self.add) ? self.add.map(h, h.name) : [], has(self.remove) ? self.remove : []].all(names, names.all(n, !n.matches('^(?i)(connection|content-length|host|keep-alive|proxy-connection|te|trailer|transfer-encoding|upgrade)$')))",
    "message": "framing and hop-by-hop headers cannot be changed, nor can Host: use URLRewrite for Host",
    "refusedIf": "it modifies `Host`, `Content-Length`, or another framing or hop-by-hop header",
})]))]
pub struct HeaderModifier {
    /// Headers to set, replacing existing values.
    #[schemars(length(max = MAX_MODIFIED_HEADERS), transform = schema::map_list("name"))]
    pub set: Vec<HeaderValue>,

    /// Headers to append to existing values.
    #[schemars(length(max = MAX_MODIFIED_HEADERS), transform = schema::map_list("name"))]
    pub add: Vec<HeaderValue>,

    /// Names of headers to remove.
    #[schemars(
        length(max = MAX_MODIFIED_HEADERS),
        inner(length(min = 1, max = 256), regex(pattern = HEADER_PATTERN)),
        transform = schema::set_list
    )]
    pub remove: Vec<String>,
}

/// Framing and hop-by-hop headers, which routes may not modify.
const PROTECTED_HEADERS: [&str; 9] = [
    "connection",
    "content-length",
    "host",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

impl HeaderModifier {
    /// Returns the names in `set`, `add` and `remove` that are protected headers, which routes may not
    /// modify.
    pub fn protected_headers(&self) -> impl Iterator<Item = &String> {
        let Self { set, add, remove } = self;
        let names = set.iter().chain(add).map(|header| &header.name).chain(remove);
        names.filter(|name| is_protected_header(name))
    }
}

pub(super) fn is_protected_header(name: &str) -> bool {
    PROTECTED_HEADERS.iter().any(|protected| name.eq_ignore_ascii_case(protected))
}

/// A header name and value.
#[apply(api_object)]
#[derive(Eq)]
pub struct HeaderValue {
    /// Name of the header.
    #[schemars(length(min = 1, max = 256), regex(pattern = HEADER_PATTERN))]
    pub name: String,

    /// Value of the header.
    #[schemars(length(min = 1, max = 4096), regex(pattern = PRINTABLE_PATTERN))]
    pub value: String,
}

/// Redirects to the request's URL with these parts replaced.
#[apply(api_object_with_defaults)]
#[derive(Eq)]
pub struct RequestRedirect {
    /// Scheme to redirect to. Defaults to the request's scheme.
    pub scheme: Option<RedirectScheme>,

    /// Host name to redirect to, without a port. Defaults to the request's host.
    pub hostname: Option<DnsName>,

    /// Replacement path.
    pub path: Option<PathModifier>,

    /// Port to redirect to. Defaults to the port of `scheme` if that is set, or else the request's port.
    #[schemars(range(min = 1, max = 65535))]
    pub port: Option<u16>,

    /// Status code of the redirect. Defaults to `302`.
    #[serde(skip_serializing_if = "is_default_redirect_status")]
    #[schemars(extend("enum" = [301, 302, 303, 307, 308]))]
    #[educe(Default = DEFAULT_REDIRECT_STATUS)]
    pub status_code: u16,
}

#[apply(api_enum)]
#[serde(rename_all = "lowercase")]
pub enum RedirectScheme {
    Http,
    Https,
}

/// Rewrites the host or path sent to the backend.
#[apply(api_object_with_defaults)]
#[derive(Eq)]
pub struct UrlRewrite {
    /// Replaces the `Host` header.
    pub hostname: Option<DnsName>,

    /// Replacement path.
    pub path: Option<PathModifier>,
}

/// Mirrors requests without delaying them. Mirrored requests are not retried, and their responses are
/// discarded.
#[apply(api_object)]
#[derive(Eq)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "!has(self.percent) || !has(self.fraction)",
    "message": "only one of percent and fraction is allowed",
    "refusedIf": "both `percent` and `fraction` are set",
}), json!({
    "rule": "!has(self.fraction) || self.fraction.numerator <= (has(self.fraction.denominator) ? self.fraction.denominator : 100)",
    "message": "fraction must not be more than 1: lower numerator, or raise denominator",
    "refusedIf": "`fraction.numerator` is larger than `fraction.denominator`",
})]))]
pub struct RequestMirror {
    /// The site or Service to mirror to.
    pub backend_ref: MirrorRef,

    /// Percentage of requests to mirror. Defaults to `100`.
    #[schemars(range(max = 100))]
    pub percent: Option<u32>,

    /// Fraction of requests to mirror, for finer control than `percent`.
    pub fraction: Option<Fraction>,

    /// Keeps `Authorization` and `Cookie` in mirrored requests.
    pub credentials: bool,
}

/// A site of the listener, or a Service.
#[apply(api_object)]
#[derive(Eq)]
pub struct MirrorRef {
    /// Name of the site, or of a Service if `port` is set.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,

    /// Port number of the Service (policies only).
    #[schemars(range(min = 1, max = 65535))]
    pub port: Option<u16>,

    /// Namespace of the Service. Defaults to the namespace of the listener's `service`, or else of the
    /// policy.
    #[schemars(length(min = 1, max = 63))]
    pub namespace: Option<String>,
}

/// A fraction of requests.
#[apply(api_object)]
#[derive(Copy, Eq)]
pub struct Fraction {
    /// Numerator of the fraction.
    #[schemars(range(max = MAX_BACKEND_REF_WEIGHT))]
    pub numerator: u32,

    /// Denominator of the fraction. Defaults to `100`.
    #[serde(default = "default_denominator", skip_serializing_if = "is_default_denominator")]
    #[schemars(range(min = 1, max = MAX_BACKEND_REF_WEIGHT))]
    pub denominator: u32,
}

/// Replaces the path and preserves the query.
#[apply(api_object)]
#[derive(Eq)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "has(self.replaceFullPath) == (self.type == 'ReplaceFullPath') && has(self.replacePrefixMatch) == (self.type == 'ReplacePrefixMatch')",
    "message": "path must set exactly the field that matches its type",
    "refusedIf": "the field that matches `type` is missing, or the other is set",
})]))]
pub struct PathModifier {
    /// Whether to replace the entire path or only the matched prefix.
    #[serde(rename = "type")]
    pub kind: PathModifierType,

    /// Replaces the entire path.
    #[schemars(length(max = 1024), regex(pattern = ROUTE_PATH_PATTERN))]
    pub replace_full_path: Option<String>,

    /// Replaces the matched prefix of the path.
    #[schemars(length(max = 1024), regex(pattern = ROUTE_PATH_PATTERN))]
    pub replace_prefix_match: Option<String>,
}

#[apply(api_enum)]
pub enum PathModifierType {
    ReplaceFullPath,
    ReplacePrefixMatch,
}

impl RequestMirror {
    /// Returns the fraction of requests to mirror.
    pub fn effective_fraction(&self) -> Fraction {
        let percent = Fraction { numerator: self.percent.unwrap_or(100), denominator: 100 };
        self.fraction.unwrap_or(percent)
    }
}

fn default_denominator() -> u32 {
    100
}

fn is_default_denominator(number: &u32) -> bool {
    *number == 100
}

const DEFAULT_REDIRECT_STATUS: u16 = 302;

fn is_default_redirect_status(status: &u16) -> bool {
    *status == DEFAULT_REDIRECT_STATUS
}
