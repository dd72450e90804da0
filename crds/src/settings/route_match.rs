//! Request matching conditions of a route.

use serde_json::json;

use super::is_default;
use crate::schema;

/// Maximum number of headers in a route match. The same limit applies to query parameters.
pub(crate) const MAX_HEADER_OR_QUERY_MATCHES: u32 = 8;

/// A set of conditions. A request matches if it satisfies all of them.
#[apply(api_object_with_defaults)]
#[derive(Eq, Hash)]
pub struct RouteMatch {
    /// Path to match, without the query. Defaults to any path.
    #[serde(skip_serializing_if = "is_default")]
    pub path: PathMatch,

    /// Method to match, in uppercase. Defaults to any method.
    pub method: Option<HttpMethod>,

    /// Regular expression for the method name of a gRPC call, which is the last segment of its path. A match
    /// on a service's path prefix takes precedence.
    #[schemars(length(min = 1, max = 256))]
    pub grpc_method: Option<String>,

    /// Headers to match. Names are case-insensitive. The values of a repeated header are joined with commas.
    #[schemars(length(max = MAX_HEADER_OR_QUERY_MATCHES), transform = schema::map_list("name"))]
    pub headers: Vec<FieldMatch>,

    /// Query parameters to match. If one is repeated, its first value is used.
    #[schemars(length(max = MAX_HEADER_OR_QUERY_MATCHES), transform = schema::map_list("name"))]
    pub query_params: Vec<FieldMatch>,
}

/// Matches the request path.
#[apply(api_object_with_defaults)]
#[derive(Eq, Hash)]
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

#[apply(api_enum_with_default)]
pub enum PathMatchType {
    Exact,
    #[default]
    PathPrefix,
    RegularExpression,
}

/// Matches a header or query parameter.
#[apply(api_object)]
#[derive(Eq, Hash)]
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

#[apply(api_enum_with_default)]
pub enum FieldMatchType {
    #[default]
    Exact,
    RegularExpression,
}

#[apply(crate::named_enum!)]
#[derive(Hash, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
#[schemars(inline)]
#[serde(rename_all = "UPPERCASE")]
pub enum HttpMethod {
    Get = "GET",
    Head = "HEAD",
    Post = "POST",
    Put = "PUT",
    Delete = "DELETE",
    Connect = "CONNECT",
    Options = "OPTIONS",
    Trace = "TRACE",
    Patch = "PATCH",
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

fn is_root(path: &str) -> bool {
    path == "/"
}
