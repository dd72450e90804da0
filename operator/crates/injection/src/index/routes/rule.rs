//! Converts HTTPRoute and GRPCRoute rules into listener routes, which use the same field names.
//!
//! Unsupported features are never silently skipped: a rule that uses one forwards no requests, and the
//! route's status reports it.

use std::collections::HashSet;

use crds::{
    config::{FieldMatch, FieldMatchType, HttpRoute, PathMatch, PathMatchType, RouteFilter, RouteMatch},
    schema_check::array_elements,
};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;

use super::{
    check::{validate_filter, validate_match},
    retry, session,
};

/// A parsed rule of an HTTPRoute or GRPCRoute.
#[derive(Debug, Clone, PartialEq)]
pub struct RouteRule {
    /// The rule converted to the sidecar's route format, without its backends.
    pub route: HttpRoute,
    pub backends: Vec<BackendRef>,
    /// The targets of the mirror filters: first those of the rule, then those of each backend.
    pub mirrors: Vec<BackendRef>,
    /// The reason why the rule cannot be served, if any.
    pub unsupported_reason: Option<String>,
    /// Warnings about values that were adjusted or ignored. The rule is still served.
    pub warnings: Vec<String>,
}

/// A backend of a rule. Only Services are supported.
#[serde_inline_default::serde_inline_default]
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackendRef {
    #[serde(default)]
    pub group: String,
    #[serde_inline_default("Service".to_owned())]
    pub kind: String,
    pub namespace: Option<String>,
    pub name: String,
    pub port: Option<u16>,
    #[serde_inline_default(1)]
    pub weight: u32,
    /// Filters that apply only to requests sent to this backend.
    #[serde(skip)]
    pub filters: Vec<RouteFilter>,
    /// The reason why the backend's filters cannot be applied, if any.
    #[serde(skip)]
    pub unsupported_reason: Option<String>,
}

/// The method match of a GRPCRoute, which takes the place of a path match.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct GrpcMethod {
    #[serde(rename = "type")]
    kind: FieldMatchType,
    service: Option<String>,
    method: Option<String>,
}

impl RouteRule {
    /// Parses a rule. Fails only if its matches are invalid, because then it is unknown which requests the
    /// rule applies to.
    pub fn parse(rule: &Value, is_grpc: bool) -> Result<Self, String> {
        let matches = array_elements(&rule["matches"])
            .map(|raw_match| if is_grpc { parse_grpc_match(raw_match) } else { parse_http_match(raw_match) });
        let matches = matches.collect::<Result<Vec<RouteMatch>, String>>()?;
        matches.iter().try_for_each(validate_match)?;
        let name = rule.get("name").and_then(Value::as_str).unwrap_or_default();
        let (retry, mut warnings) =
            rule.get("retry").map(|value| retry::parse(value, &matches)).unwrap_or_default();
        let session_persistence =
            rule.get("sessionPersistence").and_then(|value| session::parse(value, &mut warnings));
        let route =
            HttpRoute { name: name.to_owned(), matches, retry, session_persistence, ..HttpRoute::default() };
        let mut parsed =
            Self { route, backends: Vec::new(), mirrors: Vec::new(), unsupported_reason: None, warnings };
        let backends =
            array_elements(&rule["backendRefs"]).map(from_json).collect::<Result<Vec<BackendRef>, String>>();
        let added = backends.map(|backends| parsed.backends = backends);
        parsed.unsupported_reason = added.and(parsed.add_filters_and_timeouts(rule)).err();
        if parsed.unsupported_reason.is_none() {
            parsed.add_backend_filters(rule);
        }
        Ok(parsed)
    }

    fn add_filters_and_timeouts(&mut self, rule: &Value) -> Result<(), String> {
        (self.route.filters, self.mirrors) = parse_filters(rule, &self.route)?;
        if let Some(timeouts) = rule.get("timeouts") {
            self.route.timeouts = from_json(timeouts)?;
        }
        if self.is_redirect() && !self.backends.is_empty() {
            return Err("a redirected request reaches no backend, and the rule has backendRefs".to_owned());
        }
        Ok(())
    }

    /// Adds the filters of each backend. Unsupported filters affect only the requests of their backend.
    fn add_backend_filters(&mut self, rule: &Value) {
        for (backend, value) in self.backends.iter_mut().zip(array_elements(&rule["backendRefs"])) {
            match parse_filters(value, &self.route) {
                Ok((filters, mirrors)) => {
                    backend.filters = filters;
                    self.mirrors.extend(mirrors);
                }
                Err(reason) => backend.unsupported_reason = Some(reason),
            }
        }
    }

    /// Returns `true` if the rule has a redirect filter.
    pub(crate) fn is_redirect(&self) -> bool {
        self.route.filters.iter().any(|filter| filter.request_redirect.is_some())
    }
}

/// Parses and validates the filters of a rule or of a backend. Also returns the targets of the mirrors.
fn parse_filters(owner: &Value, route: &HttpRoute) -> Result<(Vec<RouteFilter>, Vec<BackendRef>), String> {
    let mut filters = Vec::new();
    let mut mirrors = Vec::new();
    for value in array_elements(&owner["filters"]) {
        let kind = value.get("type").and_then(Value::as_str).unwrap_or_default();
        let mut filter: RouteFilter = from_json(value)
            .map_err(|_| format!("the filter {kind} is not supported, or has unsupported settings"))?;
        normalize_empty_paths(&mut filter);
        filters.push(filter);
        mirrors.extend(value.pointer("/requestMirror/backendRef").map(from_json::<BackendRef>).transpose()?);
    }
    // gRPC method matches may be converted later, and the filters must be valid for that stricter form too.
    let mut converted = HttpRoute { matches: route.matches.clone(), ..HttpRoute::default() };
    converted.matches.iter_mut().for_each(RouteMatch::convert_grpc_method_to_path);
    if let Some((message, _)) =
        (0..filters.len()).find_map(|index| converted.describe_invalid_filter_in(&filters, index))
    {
        return Err(message.to_owned());
    }
    filters.iter().try_for_each(validate_filter)?;
    Ok((filters, mirrors))
}

fn parse_http_match(value: &Value) -> Result<RouteMatch, String> {
    let supported = ["path", "method", "headers", "queryParams"];
    let mut fields = value.as_object().into_iter().flat_map(|object| object.keys());
    if let Some(field) = fields.find(|field| !supported.contains(&field.as_str())) {
        return Err(format!("a match by {field} is not supported"));
    }
    let mut route_match: RouteMatch = from_json(value)?;
    dedup_header_matches(&mut route_match.headers);
    Ok(route_match)
}

/// Converts a gRPC match to a path match, since a gRPC call is a POST to `/SERVICE/METHOD`.
fn parse_grpc_match(value: &Value) -> Result<RouteMatch, String> {
    let mut fields = value.as_object().into_iter().flat_map(|object| object.keys());
    if let Some(field) = fields.find(|field| !["method", "headers"].contains(&field.as_str())) {
        return Err(format!("a match by {field} is not supported"));
    }
    let GrpcMethod { kind, service, method } =
        value.get("method").map(from_json).transpose()?.unwrap_or_default();
    let mut grpc_method = None;
    let path = match (kind, service, method) {
        // A match on the method alone is not a path match, because it ranks below a match on the service.
        (kind, None, method) => {
            grpc_method =
                method.map(|name| if kind == FieldMatchType::Exact { regex::escape(&name) } else { name });
            PathMatch::default()
        }
        (FieldMatchType::Exact, Some(service), Some(method)) => {
            PathMatch { kind: PathMatchType::Exact, value: format!("/{service}/{method}") }
        }
        (FieldMatchType::Exact, Some(service), None) => {
            PathMatch { kind: PathMatchType::PathPrefix, value: format!("/{service}") }
        }
        (FieldMatchType::RegularExpression, Some(service), method) => {
            let method = method.map_or_else(|| "[^/]+".to_owned(), |method| format!("(?:{method})"));
            let value = format!("/(?:{service})/{method}");
            PathMatch { kind: PathMatchType::RegularExpression, value }
        }
    };
    let mut headers =
        array_elements(&value["headers"]).map(from_json).collect::<Result<Vec<FieldMatch>, String>>()?;
    dedup_header_matches(&mut headers);
    Ok(RouteMatch { path, grpc_method, headers, ..RouteMatch::default() })
}

/// Keeps only the first match for each header name, ignoring case.
fn dedup_header_matches(headers: &mut Vec<FieldMatch>) {
    let mut names = HashSet::new();
    headers.retain(|header| names.insert(header.name.to_ascii_lowercase()));
}

/// Replaces empty rewrite and redirect paths with `/`, which is what they mean in Gateway API.
fn normalize_empty_paths(filter: &mut RouteFilter) {
    let rewrite = filter.url_rewrite.as_mut().and_then(|rewrite| rewrite.path.as_mut());
    let redirect = filter.request_redirect.as_mut().and_then(|redirect| redirect.path.as_mut());
    for path in rewrite.into_iter().chain(redirect) {
        let replacements = path.replace_full_path.iter_mut().chain(&mut path.replace_prefix_match);
        replacements.filter(|text| text.is_empty()).for_each(|text| text.push('/'));
    }
}

fn from_json<T: DeserializeOwned>(value: &Value) -> Result<T, String> {
    T::deserialize(value).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse(rule: &str) -> Result<RouteRule, String> {
        RouteRule::parse(&serde_yaml::from_str(rule).unwrap(), false)
    }

    #[test]
    fn converts_rule_to_listener_route() {
        let rule = "
name: v2
matches:
- path: {type: PathPrefix, value: /v2}
  method: GET
  headers: [{name: Version, value: one}, {name: version, value: two}]
  queryParams: [{type: RegularExpression, name: animal, value: 'wh?ale'}]
filters:
- type: URLRewrite
  urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: ''}}
timeouts: {request: 10s, backendRequest: 0s}
sessionPersistence: {sessionName: a}
backendRefs: [{name: one, port: 80}, {group: example.com, kind: Bucket, name: two, namespace: data, weight: 0}]
";
        let rule = parse(rule).unwrap();
        assert_eq!((&rule.unsupported_reason, &rule.warnings), (&None, &Vec::new()));
        let expected = json!({
            "name": "v2",
            "matches": [{
                "path": {"value": "/v2"}, "method": "GET", "headers": [{"name": "Version", "value": "one"}],
                "queryParams": [{"type": "RegularExpression", "name": "animal", "value": "wh?ale"}],
            }],
            "filters": [{"type": "URLRewrite", "urlRewrite": {"path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/"}}}],
            "sessionPersistence": {"sessionName": "a"},
            "timeouts": {"request": "10s", "backendRequest": "0s"},
        });
        assert_eq!(serde_json::to_value(&rule.route).unwrap(), expected);
        let [one, two] = &rule.backends[..] else { panic!("{:?}", rule.backends) };
        assert_eq!((one.kind.as_str(), one.port, one.weight), ("Service", Some(80), 1));
        assert_eq!((two.kind.as_str(), two.port, two.weight), ("Bucket", None, 0));
    }

    #[test]
    fn invalid_filter_marks_rule_unsupported() {
        for (filter, expected) in [
            (
                "{type: RequestMirror, requestMirror: {backendRef: {name: a, port: 80}, percent: 1, fraction: {numerator: 1}}}",
                "share of mirrored requests",
            ),
            ("{type: ExtensionRef, extensionRef: {group: a, kind: b, name: c}}", "filter ExtensionRef"),
            (
                "{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: Host, value: a}]}}",
                "header Host",
            ),
            (
                "{type: RequestHeaderModifier, requestHeaderModifier: {add: [{name: a, value: \"b\\r\\nc: d\"}]}}",
                "control",
            ),
            (
                "{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: /a?b}}}",
                "is not a path",
            ),
            ("{type: CORS, cors: {allowOrigins: ['https://a/b']}}", "is not an origin"),
            ("{type: URLRewrite}", "the field that matches its type"),
            ("{type: RequestRedirect, requestRedirect: {scheme: ftp}}", "filter RequestRedirect"),
            ("{type: RequestRedirect, requestRedirect: {}}", "reaches no backend"),
            (
                "{type: RequestRedirect, requestRedirect: {port: 81}}, {type: RequestRedirect, requestRedirect: {port: 82}}",
                "another filter of this type",
            ),
        ] {
            let rule =
                parse(&format!("{{filters: [{filter}], backendRefs: [{{name: a, port: 80}}]}}")).unwrap();
            let unsupported = rule.unsupported_reason.unwrap_or_default();
            assert!(unsupported.contains(expected), "{filter}: {unsupported}");
        }
        assert!(parse("{timeouts: {request: soon}}").unwrap().unsupported_reason.is_some());
        let rewrite =
            "{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /b}}}";
        let rule = format!("{{matches: [{{path: {{type: Exact, value: /a}}}}], filters: [{rewrite}]}}");
        assert!(parse(&rule).unwrap().unsupported_reason.unwrap().contains("not of type PathPrefix"));
    }

    #[test]
    fn backend_keeps_its_own_filters() {
        let filter = "filters: [{type: RequestHeaderModifier, requestHeaderModifier: {remove: [a]}}]";
        let one = format!("{{name: a, port: 80, {filter}}}");
        let rule = parse(&format!("{{backendRefs: [{one}]}}")).unwrap();
        assert_eq!((rule.unsupported_reason, rule.route.filters.len()), (None, 0));
        assert_eq!(rule.backends[0].filters[0].request_header_modifier.as_ref().unwrap().remove, ["a"]);
        let rule = parse(&format!("{{{filter}, backendRefs: [{one}]}}")).unwrap();
        assert_eq!(
            (rule.unsupported_reason, rule.route.filters.len(), rule.backends[0].filters.len()),
            (None, 1, 1)
        );
        let rule = parse(&format!("{{backendRefs: [{one}, {{name: b, port: 80}}]}}")).unwrap();
        assert_eq!((rule.route.filters.len(), rule.backends[0].filters.len()), (0, 1));
    }

    #[test]
    fn rejects_rule_with_unsupported_match() {
        for route_match in [
            "{cookies: [{name: a, value: b}]}",
            "{path: {type: Glob, value: /*}}",
            "{path: {type: RegularExpression, value: '/('}}",
            "{path: {type: RegularExpression, value: ''}}",
            "{headers: [{type: RegularExpression, name: a, value: '(?=b)'}]}",
        ] {
            assert!(parse(&format!("{{matches: [{route_match}]}}")).is_err(), "{route_match}");
        }
    }

    #[test]
    fn converts_grpc_method_to_path_match() {
        for (method, expected) in [
            ("{}", json!({})),
            (
                "{method: {service: a.B, method: Get}}",
                json!({"path": {"type": "Exact", "value": "/a.B/Get"}}),
            ),
            ("{method: {type: Exact, service: a.B}}", json!({"path": {"value": "/a.B"}})),
            ("{method: {method: G.t}}", json!({"grpcMethod": "G\\.t"})),
            (
                "{method: {type: RegularExpression, service: 'a|b', method: 'Get.*'}}",
                json!({"path": {"type": "RegularExpression", "value": "/(?:a|b)/(?:Get.*)"}}),
            ),
        ] {
            let rule = serde_yaml::from_str(&format!("{{matches: [{method}]}}")).unwrap();
            let rule = RouteRule::parse(&rule, true).unwrap();
            assert_eq!(serde_json::to_value(&rule.route.matches[0]).unwrap(), expected, "{method}");
        }
    }
}
