//! Validation of an HTTP listener's routes and other request matchers.

use crds::config::{
    AnchoredRegex, Authentication, FieldMatchType, HeaderModifier, HttpListener, HttpRoute, MirrorRef,
    PathMatch, PathMatchType, RouteFilter, RouteMatch, SessionPersistence,
};

use super::Problem;

/// Validates a listener's routes and public path matchers. The returned field paths are relative to the
/// listener.
pub(super) fn check_routes(listener: &HttpListener) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (index, route) in listener.routes.iter().enumerate() {
        check_route(listener, index, route, &mut problems);
    }
    for (index, rule) in listener.authentication.iter().flat_map(|settings| &settings.public).enumerate() {
        problems.extend(check_path(&rule.path, &format!("authentication.public[{index}]")));
    }
    problems
}

fn check_route(listener: &HttpListener, index: usize, route: &HttpRoute, problems: &mut Vec<Problem>) {
    let path = format!("routes[{index}]");
    if let Some(first) = listener.routes[..index].iter().position(|other| other.name == route.name) {
        let message = format!("the name {:?} is already used by routes[{first}]", route.name);
        problems.push(Problem::for_field(format!("{path}.name"), message, "give each route a unique name"));
    }
    let mut check_site = |path: &str, name: &str, port: Option<u16>| {
        if !listener.sites.iter().any(|site| site.name == name) {
            let names: Vec<&str> = listener.sites.iter().map(|site| &*site.name).collect();
            let message = match port {
                // A port means that the route references a Service. Only a Kubernetes policy may do that,
                // because the operator has to resolve the Service.
                Some(_) => "a route in a configuration file cannot reference a Service".to_owned(),
                None => format!("the listener has no site {name:?}"),
            };
            let remedy = format!("add the site, or use one of: {}", names.join(", "));
            problems.push(Problem::for_field(path, message, remedy));
        }
    };
    for (path, filter, _) in filters_with_errors(route, &path) {
        if let Some(MirrorRef { name, port, .. }) =
            filter.request_mirror.as_ref().map(|mirror| &mirror.backend_ref)
        {
            check_site(&format!("{path}.requestMirror.backendRef.name"), name, *port);
        }
    }
    for (position, backend) in route.backend_refs.iter().enumerate() {
        check_site(&format!("{path}.backendRefs[{position}].name"), &backend.name, backend.port);
    }
    if route.split_by.as_ref().is_some_and(|by| !by.has_exactly_one_key()) {
        let remedy = "set user: true, or the name of a header or cookie";
        problems.push(Problem::for_field(format!("{path}.splitBy"), "must have exactly one field", remedy));
    }
    if route.splits_by_user()
        && !listener.authentication.as_deref().is_some_and(Authentication::identifies_clients)
    {
        let remedy = "add authentication to the listener (external needs responseHeaders), or split by a header or cookie";
        problems.push(Problem::for_field(
            format!("{path}.splitBy.user"),
            "this listener does not identify users",
            remedy,
        ));
    }
    for (position, matcher) in route.matches.iter().enumerate() {
        check_match(matcher, &format!("{path}.matches[{position}]"), problems);
    }
    if let Some((message, remedy)) =
        route.session_persistence.as_ref().and_then(SessionPersistence::describe_invalid)
    {
        problems.push(Problem::for_field(format!("{path}.sessionPersistence"), message, remedy));
    }
    for (path, filter, error) in filters_with_errors(route, &path) {
        if let Some((message, remedy)) = error {
            problems.push(Problem::for_field(&path, message, remedy));
        }
        let modifiers = filter.request_header_modifier.iter().chain(&filter.response_header_modifier);
        problems.extend(
            modifiers
                .flat_map(HeaderModifier::protected_headers)
                .map(|name| framing_header_problem(name, &path)),
        );
    }
}

/// An error message and a suggested fix.
type FilterError = (&'static str, &'static str);

/// Returns each filter of the route and of its backends, with its field path and its error, if any.
fn filters_with_errors<'a>(
    route: &'a HttpRoute,
    path: &'a str,
) -> impl Iterator<Item = (String, &'a RouteFilter, Option<FilterError>)> {
    let of_route = route.filters.iter().enumerate().map(move |(index, filter)| {
        (format!("{path}.filters[{index}]"), filter, route.describe_invalid_filter(index))
    });
    let of_backends = route.backend_refs.iter().enumerate().flat_map(move |(position, backend)| {
        backend.filters.iter().enumerate().map(move |(index, filter)| {
            let path = format!("{path}.backendRefs[{position}].filters[{index}]");
            (path, filter, route.describe_invalid_filter_in(&backend.filters, index))
        })
    });
    of_route.chain(of_backends)
}

fn check_match(matcher: &RouteMatch, path: &str, problems: &mut Vec<Problem>) {
    if let Some(method) = &matcher.grpc_method {
        problems.extend(check_regex(method, &format!("{path}.grpcMethod")));
    }
    problems.extend(check_path(&matcher.path, path));
    for (list, fields) in [("headers", &matcher.headers), ("queryParams", &matcher.query_params)] {
        for (index, field) in fields.iter().enumerate() {
            if field.kind == FieldMatchType::RegularExpression {
                problems.extend(check_regex(&field.value, &format!("{path}.{list}[{index}].value")));
            }
        }
    }
}

pub(super) fn check_path(matcher: &PathMatch, path: &str) -> Option<Problem> {
    let is_expression = matcher.kind == PathMatchType::RegularExpression;
    is_expression.then(|| check_regex(&matcher.value, &format!("{path}.path.value")))?
}

fn check_regex(pattern: &str, path: &str) -> Option<Problem> {
    AnchoredRegex::new(pattern).err().map(|error| Problem::for_field(path, error.message, error.remedy))
}

fn framing_header_problem(name: &str, path: &str) -> Problem {
    let remedy = match name.eq_ignore_ascii_case("host") {
        true => "use a URLRewrite filter with hostname",
        false => "remove it",
    };
    let message = format!("{name} cannot be changed, because it controls message framing or routing");
    Problem::for_field(path, message, remedy)
}

#[cfg(test)]
mod tests {
    use super::check_routes;

    #[test]
    fn split_by_user_requires_identified_users() {
        let problem_paths = |split: &str, authentication: &str| {
            let refs = "backendRefs: [{name: one}, {name: two}]";
            let sites = "sites: [{name: one, backends: []}, {name: two, backends: []}]";
            let listener = format!(
                "{{name: web, port: 80, {sites}, routes: [{{name: a, splitBy: {{{split}}}, {refs}}}], authentication: {authentication}}}"
            );
            let problems = check_routes(&serde_yaml::from_str(&listener).unwrap());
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
            let problems = check_routes(&serde_yaml::from_str(&listener).unwrap());
            let [problem] = &problems[..] else { panic!("{routes}: {problems:?}") };
            assert_eq!(problem.path, field, "{routes}");
            assert!(problem.message.contains(expected), "{}", problem.message);
        }
    }
}
