//! Validation of an HTTP listener's routes and other request matchers.

use crds::config::{
    AnchoredRegex, Authentication, FieldMatchType, HeaderModifier, HttpListener, HttpRoute, PathMatch,
    PathMatchType, RouteFilter, RouteMatch, SessionPersistence,
};

use super::field_scope::FieldScope;

/// Validates a listener's routes and public path matchers.
pub(super) fn check_routes(listener: &HttpListener, scope: &mut FieldScope<'_>) {
    for (index, route) in listener.routes.iter().enumerate() {
        let scope = &mut scope.list_item("routes", index);
        if let Some(first) = listener.routes[..index].iter().position(|other| other.name == route.name) {
            let message = format!("the name {:?} is already used by routes[{first}]", route.name);
            scope.field("name").report(message, "give each route a unique name");
        }
        check_route(listener, route, scope);
    }
    for (index, rule) in listener.authentication.iter().flat_map(|settings| &settings.public).enumerate() {
        check_path(&rule.path, &mut scope.list_item("authentication.public", index));
    }
}

fn check_route(listener: &HttpListener, route: &HttpRoute, scope: &mut FieldScope<'_>) {
    let mut check_site = |path: &str, name: &str, port: Option<u16>| {
        if !listener.sites.iter().any(|site| site.name == name) {
            let names: Vec<&str> = listener.sites.iter().map(|site| &*site.name).collect();
            let message = match port {
                // A port means that the route references a Service. Only a Kubernetes policy may do that,
                // because the operator has to resolve the Service.
                Some(_) => "a route in a configuration file cannot reference a Service".to_owned(),
                None => format!("the listener has no site {name:?}"),
            };
            scope.field(path).report(message, format!("add the site, or use one of: {}", names.join(", ")));
        }
    };
    for (path, filter, _) in filters_with_errors(route) {
        if let Some(target) = filter.request_mirror.as_ref().map(|mirror| &mirror.backend_ref) {
            check_site(&format!("{path}.requestMirror.backendRef.name"), &target.name, target.port);
        }
    }
    for (position, backend) in route.backend_refs.iter().enumerate() {
        check_site(&format!("backendRefs[{position}].name"), &backend.name, backend.port);
    }
    if route.split_by.as_ref().is_some_and(|by| !by.has_exactly_one_key()) {
        let remedy = "set user: true, or the name of a header or cookie";
        scope.field("splitBy").report("must have exactly one field", remedy);
    }
    if route.splits_by_user()
        && !listener.authentication.as_deref().is_some_and(Authentication::identifies_clients)
    {
        let remedy = "add authentication to the listener (external needs responseHeaders), or split by a header or cookie";
        scope.field("splitBy.user").report("this listener does not identify users", remedy);
    }
    for (position, matcher) in route.matches.iter().enumerate() {
        check_match(matcher, &mut scope.list_item("matches", position));
    }
    if let Some((message, remedy)) =
        route.session_persistence.as_ref().and_then(SessionPersistence::describe_invalid)
    {
        scope.field("sessionPersistence").report(message, remedy);
    }
    for (path, filter, error) in filters_with_errors(route) {
        let scope = &mut scope.field(path);
        if let Some((message, remedy)) = error {
            scope.report(message, remedy);
        }
        let modifiers = filter.request_header_modifier.iter().chain(&filter.response_header_modifier);
        for name in modifiers.flat_map(HeaderModifier::protected_headers) {
            report_framing_header(name, scope);
        }
    }
}

/// An error message and a suggested fix.
type FilterError = (&'static str, &'static str);

/// Returns each filter of the route and of its backends, with its path in the route and its error, if any.
fn filters_with_errors(
    route: &HttpRoute,
) -> impl Iterator<Item = (String, &RouteFilter, Option<FilterError>)> {
    let of_route = route.filters.iter().enumerate().map(move |(index, filter)| {
        (format!("filters[{index}]"), filter, route.describe_invalid_filter(index))
    });
    let of_backends = route.backend_refs.iter().enumerate().flat_map(move |(position, backend)| {
        backend.filters.iter().enumerate().map(move |(index, filter)| {
            let path = format!("backendRefs[{position}].filters[{index}]");
            (path, filter, route.describe_invalid_filter_in(&backend.filters, index))
        })
    });
    of_route.chain(of_backends)
}

fn check_match(matcher: &RouteMatch, scope: &mut FieldScope<'_>) {
    if let Some(method) = &matcher.grpc_method {
        check_regex(method, &mut scope.field("grpcMethod"));
    }
    check_path(&matcher.path, scope);
    for (list, fields) in [("headers", &matcher.headers), ("queryParams", &matcher.query_params)] {
        for (index, field) in fields.iter().enumerate() {
            if field.kind == FieldMatchType::RegularExpression {
                check_regex(&field.value, &mut scope.list_item(list, index).field("value"));
            }
        }
    }
}

pub(super) fn check_path(matcher: &PathMatch, scope: &mut FieldScope<'_>) {
    if matcher.kind == PathMatchType::RegularExpression {
        check_regex(&matcher.value, &mut scope.field("path.value"));
    }
}

fn check_regex(pattern: &str, scope: &mut FieldScope<'_>) {
    if let Err(error) = AnchoredRegex::new(pattern) {
        scope.report(error.message, error.remedy);
    }
}

fn report_framing_header(name: &str, scope: &mut FieldScope<'_>) {
    let remedy = match name.eq_ignore_ascii_case("host") {
        true => "use a URLRewrite filter with hostname",
        false => "remove it",
    };
    scope.report(format!("{name} cannot be changed, because it controls message framing or routing"), remedy);
}

#[cfg(test)]
mod tests {
    use crate::{Problem, field_scope::FieldScope};

    fn check_routes(listener: &str) -> Vec<Problem> {
        let mut problems = Vec::new();
        super::check_routes(
            &serde_yaml::from_str(listener).unwrap(),
            &mut FieldScope::new("http[0]", &mut problems),
        );
        let relative = |problem: Problem| Problem {
            path: problem.path.strip_prefix("http[0].").unwrap().to_owned(),
            ..problem
        };
        problems.into_iter().map(relative).collect()
    }

    #[test]
    fn split_by_user_requires_identified_users() {
        let problem_paths = |split: &str, authentication: &str| {
            let refs = "backendRefs: [{name: one}, {name: two}]";
            let sites = "sites: [{name: one, backends: []}, {name: two, backends: []}]";
            let listener = format!(
                "{{name: web, port: 80, {sites}, routes: [{{name: a, splitBy: {{{split}}}, {refs}}}], authentication: {authentication}}}"
            );
            let problems = check_routes(&listener);
            problems.into_iter().map(|problem_paths| problem_paths.path).collect::<Vec<_>>()
        };
        for (split, authentication, field) in [
            ("user: true", "null", Some("routes[0].splitBy.user")),
            ("user: true", "{external: {url: 'http://a'}}", Some("routes[0].splitBy.user")),
            ("user: true", "{external: {url: 'http://a', responseHeaders: [X-User]}}", None),
            ("user: true", "{external: {url: 'http://a'}, apiKeys: {file: /keys}}", None),
            ("user: true", "{clientCertificates: true}", None),
            ("user: true, cookie: a", "{basic: {file: /passwords}}", Some("routes[0].splitBy")),
            ("user: false", "null", Some("routes[0].splitBy")),
            ("header: a", "null", None),
        ] {
            let expected = Vec::from_iter(field);
            assert_eq!(problem_paths(split, authentication), expected, "{split} {authentication}");
        }
    }

    #[test]
    fn invalid_routes_report_field_path() {
        let redirect = "{type: RequestRedirect, requestRedirect: {port: 81}}";
        let prefix =
            "{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /b}}}";
        for (routes, field, expected) in [
            (
                format!("{{name: a, filters: [{redirect}, {redirect}]}}"),
                "routes[0].filters[1]",
                "another filter of this type",
            ),
            (
                format!("{{name: a, filters: [{redirect}], backendRefs: [{{name: main}}]}}"),
                "routes[0].filters[0]",
                "reaches no backend",
            ),
            (
                format!("{{name: a, matches: [{{path: {{type: Exact, value: /a}}}}], filters: [{prefix}]}}"),
                "routes[0].filters[0]",
                "not of type PathPrefix",
            ),
            (
                format!("{{name: a, backendRefs: [{{name: main, filters: [{prefix}, {prefix}]}}]}}"),
                "routes[0].backendRefs[0].filters[1]",
                "another filter of this type",
            ),
            (
                "{name: a, sessionPersistence: {cookieConfig: {lifetimeType: Permanent}}}".to_owned(),
                "routes[0].sessionPersistence",
                "has no lifetime",
            ),
            (
                "{name: a}, {name: a, matches: [{method: GET}]}".to_owned(),
                "routes[1].name",
                "the name \"a\" is already used",
            ),
            (
                "{name: a, backendRefs: [{name: gone}]}".to_owned(),
                "routes[0].backendRefs[0].name",
                "has no site",
            ),
            (
                "{name: a, backendRefs: [{name: b, port: 80}]}".to_owned(),
                "routes[0].backendRefs[0].name",
                "cannot reference a Service",
            ),
            (
                "{name: a, matches: [{headers: [{type: RegularExpression, name: a, value: '(?=a)'}]}]}".to_owned(),
                "routes[0].matches[0].headers[0].value",
                "not a supported regular expression",
            ),
            (
                "{name: a, filters: [{type: RequestHeaderModifier, requestHeaderModifier: {remove: [Host]}}]}".to_owned(),
                "routes[0].filters[0]",
                "Host cannot be changed",
            ),
        ] {
            let listener =
                format!("{{name: web, port: 80, sites: [{{name: main, backends: []}}], routes: [{routes}]}}");
            let problems = check_routes(&listener);
            let [problem] = &problems[..] else { panic!("{routes}: {problems:?}") };
            assert_eq!(problem.path, field, "{routes}");
            assert!(problem.message.contains(expected), "{}", problem.message);
        }
    }
}
