//! Request matching conditions of a route.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::is_default;

/// Maximum number of headers in a route match. The same limit applies to query parameters.
pub(crate) const MAX_HEADER_OR_QUERY_MATCHES: u32 = 8;

/// A set of conditions. A request matches if it satisfies all of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RouteMatch {
    /// Path to match, without the query. Defaults to any path.
    #[serde(skip_serializing_if = "is_default")]
    pub path: PathMatch,

    /// Method to match, in uppercase. Defaults to any method.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub method: Option<HttpMethod>,

    /// Regular expression for the method name of a gRPC call, which is the last segment of its path. A match
    /// on a service's path prefix takes precedence.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256))]
    pub grpc_method: Option<String>,

    /// Headers to match. Names are case-insensitive. The values of a repeated header are joined with commas.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = MAX_HEADER_OR_QUERY_MATCHES),
        extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"])
    )]
    pub headers: Vec<FieldMatch>,

    /// Query parameters to match. If one is repeated, its first value is used.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = MAX_HEADER_OR_QUERY_MATCHES),
        extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"])
    )]
    pub query_params: Vec<FieldMatch>,
}

/// Matches the request path.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema, educe::Educe)]
#[educe(Default)]
#[serde(rename_all = "camelCase", default)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "(has(self.type) && self.type == 'RegularExpression') || !has(self.value) || (self.value.startsWith('/') && !self.value.matches('//|/[.]{1,2}(/|$)|[#?]'))",
    "message": "value must be a path that begins with /, without //, /../, query or fragment",
    "refusedIf": "`value` is not a path, and `type` is not `RegularExpression`",
}), json!({
    "rule": "!has(self.type) || self.type != 'RegularExpression' || !has(self.value) || (''.matches(self.value) ? true : true)",
    "message": "value must be a regular expression in RE2 syntax",
    "refusedIf": "`type` is `RegularExpression` and `value` is not a valid RE2 expression",
})]))]
pub struct PathMatch {
    /// How to compare the path. PathPrefix matches whole segments, so `/v2` matches `/v2/a` but not `/v2a`.
    /// Exact matches only this path. RegularExpression must match the entire path. Defaults to `PathPrefix`.
    #[serde(rename = "type", skip_serializing_if = "is_default")]
    #[educe(Default = PathMatchType::PathPrefix)]
    pub kind: PathMatchType,

    /// Path or regular expression to match. Defaults to `/`.
    #[serde(skip_serializing_if = "is_root")]
    #[schemars(length(min = 1, max = 512))]
    #[educe(Default = "/")]
    pub value: String,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub enum PathMatchType {
    Exact,
    #[default]
    PathPrefix,
    RegularExpression,
}

/// Matches a header or query parameter.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "!has(self.type) || self.type != 'RegularExpression' || (''.matches(self.value) ? true : true)",
    "message": "value must be a regular expression in RE2 syntax",
    "refusedIf": "`type` is `RegularExpression` and `value` is not a valid RE2 expression",
})]))]
pub struct FieldMatch {
    /// How to compare the value. Exact requires an identical value. RegularExpression must match the entire
    /// value. Defaults to `Exact`.
    #[serde(rename = "type", default, skip_serializing_if = "is_default")]
    pub kind: FieldMatchType,

    /// Name of the header or parameter.
    #[schemars(length(min = 1, max = 256))]
    pub name: String,

    /// Value or regular expression to match.
    #[schemars(length(min = 1, max = 256))]
    pub value: String,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub enum FieldMatchType {
    #[default]
    Exact,
    RegularExpression,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
#[schemars(inline)]
pub enum HttpMethod {
    Get,
    Head,
    Post,
    Put,
    Delete,
    Connect,
    Options,
    Trace,
    Patch,
}

impl RouteMatch {
    /// Replaces `grpc_method` with a regular expression for the path that matches the same calls.
    pub fn convert_grpc_method_to_path(&mut self) {
        let Some(method) = self.grpc_method.take() else { return };
        let service = match self.path.kind {
            PathMatchType::PathPrefix if is_root(&self.path.value) => "/[^/]+".to_owned(),
            PathMatchType::PathPrefix => regex::escape(self.path.value.trim_end_matches('/')),
            // These types already constrain the method name.
            PathMatchType::Exact | PathMatchType::RegularExpression => return,
        };
        self.path =
            PathMatch { kind: PathMatchType::RegularExpression, value: format!("{service}/(?:{method})") };
    }
}

impl HttpMethod {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Head => "HEAD",
            Self::Post => "POST",
            Self::Put => "PUT",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
            Self::Options => "OPTIONS",
            Self::Trace => "TRACE",
            Self::Patch => "PATCH",
        }
    }
}

fn is_root(path: &str) -> bool {
    path == "/"
}
