//! The route table, which finds the route for a request. Performs no I/O.
//!
//! Matching takes one hash lookup per path segment, regardless of the number of routes. Only regular
//! expressions are tried in sequence.

use std::collections::HashMap;

use crds::config::{AnchoredRegex, HttpRoute, PathMatchType, RouteMatch};
use sidecar_base::problem::Problem;

use super::{
    candidates::{CandidateSet, MatchCandidate, compile_regex},
    path::{normalize, uppercase_escapes},
    view::RequestView,
};

/// The match conditions of all routes, indexed by path.
#[derive(Debug, Default)]
pub(super) struct RouteTable {
    exact: HashMap<Box<[u8]>, CandidateSet>,
    regexes: Vec<(AnchoredRegex, MatchCandidate)>,
    /// The prefix matches, keyed by path prefix without a trailing slash.
    prefixes: HashMap<Box<[u8]>, CandidateSet>,
}

/// The route that a request matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MatchedRoute {
    /// Index of the route within the listener.
    pub(super) route_index: usize,
    /// Length of the matched prefix without its trailing slash, or 0 if this was not a prefix match.
    pub(super) prefix_len: usize,
}

impl RouteTable {
    /// Builds the table. Invalid regular expressions are added to `problems`, with field paths relative to
    /// the listener.
    pub(super) fn new(routes: &[HttpRoute], problems: &mut Vec<Problem>) -> Self {
        let mut table = Self::default();
        let any = vec![RouteMatch::default()];
        for (route, HttpRoute { matches, .. }) in routes.iter().enumerate() {
            let matches = if matches.is_empty() { &any } else { matches };
            table.add_all(route, matches, &format!("routes[{route}].matches"), problems);
        }
        table.build_indexes();
        table
    }

    /// Builds a table with a single route. `field` is the path of `matches` in the configuration.
    pub(super) fn from_matches(matches: &[RouteMatch], field: &str, problems: &mut Vec<Problem>) -> Self {
        let mut table = Self::default();
        table.add_all(0, matches, field, problems);
        table.build_indexes();
        table
    }

    fn add_all(&mut self, route: usize, matches: &[RouteMatch], field: &str, problems: &mut Vec<Problem>) {
        for (index, route_match) in matches.iter().enumerate() {
            let field = format!("{field}[{index}]");
            let candidate = MatchCandidate::new(route, route_match, &field, problems);
            // Normalize the configured path in the same way as request paths.
            let path = normalize(route_match.path.value.as_bytes());
            let path = uppercase_escapes(&path);
            match route_match.path.kind {
                PathMatchType::Exact => self.exact.entry((&*path).into()).or_default().add(candidate),
                PathMatchType::PathPrefix => {
                    let prefix_len = path.strip_suffix(b"/").unwrap_or(&path);
                    self.prefixes.entry(prefix_len.into()).or_default().add(candidate);
                }
                PathMatchType::RegularExpression => {
                    let path =
                        compile_regex(&route_match.path.value, &format!("{field}.path.value"), problems);
                    self.regexes.extend(path.map(|path| (path, candidate)));
                }
            }
        }
    }

    fn build_indexes(&mut self) {
        self.exact.values_mut().chain(self.prefixes.values_mut()).for_each(CandidateSet::build_index);
        self.regexes.sort_by_key(|(_, candidate)| candidate.precedence());
    }

    /// Returns the most specific route that matches a request. `path` must be normalized.
    pub(super) fn find(&self, request: &RequestView<'_>, path: &[u8], query: &[u8]) -> Option<MatchedRoute> {
        let first_match = |candidates: &CandidateSet| candidates.find(request, query);
        let key = uppercase_escapes(path);
        if let Some(route) = self.exact.get(&*key).and_then(first_match) {
            return Some(MatchedRoute { route_index: route, prefix_len: 0 });
        }
        let mut regexes = self.regexes.iter();
        let matched = regexes
            .find(|(expected, candidate)| expected.is_match(path) && candidate.matches(request, query));
        if let Some((_, candidate)) = matched {
            return Some(MatchedRoute { route_index: candidate.route_index, prefix_len: 0 });
        }
        let mut prefix_len = path.len();
        loop {
            if let Some(route) = self.prefixes.get(&key[..prefix_len]).and_then(first_match) {
                return Some(MatchedRoute { route_index: route, prefix_len });
            }
            prefix_len = path[..prefix_len].iter().rposition(|byte| *byte == b'/')?;
        }
    }

    /// Returns all candidates for a normalized path, in the order in which [`Self::find`] prefers them.
    pub(super) fn candidates(&self, path: &[u8]) -> Vec<&MatchCandidate> {
        let key = uppercase_escapes(path);
        let exact = self.exact.get(&*key).into_iter().flat_map(CandidateSet::iter);
        let regexes = self.regexes.iter().filter(|(expected, _)| expected.is_match(path));
        // This runs before authentication, so a long path must not cost one hash per segment.
        let longest = self.prefixes.keys().map(|prefix| prefix.len()).max().unwrap_or(0).min(key.len());
        let ends = (0..=longest).rev().filter(|end| key.get(*end).is_none_or(|byte| *byte == b'/'));
        let prefixes = ends.filter_map(|end| self.prefixes.get(&key[..end])).flat_map(CandidateSet::iter);
        exact.chain(regexes.map(|(_, candidate)| candidate)).chain(prefixes).collect()
    }
}

#[cfg(test)]
mod tests {
    use sidecar_http_types::message::RequestHead;

    use super::*;

    fn table(matches: &str) -> RouteTable {
        let matches: Vec<Vec<RouteMatch>> = serde_yaml::from_str(matches).unwrap();
        let routes = matches.into_iter().map(|matches| {
            let route: HttpRoute = serde_yaml::from_str("name: a").unwrap();
            HttpRoute { matches, ..route }
        });
        let mut problems = Vec::new();
        let table = RouteTable::new(&routes.collect::<Vec<_>>(), &mut problems);
        assert_eq!(problems, []);
        table
    }

    fn find(table: &RouteTable, head: &str) -> Option<MatchedRoute> {
        let mut request = RequestHead::default();
        let text = format!("{head}\nHost: a\n\n").replace('\n', "\r\n");
        request.parse(text.as_bytes()).unwrap().unwrap();
        let (path, query) = super::super::path::split_target(request.path());
        table.find(&RequestView::unauthenticated(&request), &normalize(path), query)
    }

    #[test]
    fn prefix_matches_whole_segments() {
        let table = table("[[{path: {value: /v2}}], [{path: {value: /v2/b/}}]]");
        for (path, expected) in [
            ("/v2", Some((0, 3))),
            ("/v2/", Some((0, 3))),
            ("/v2/a?b=/v2/b", Some((0, 3))),
            ("/v2/b", Some((1, 5))),
            ("/v2/b/c/d", Some((1, 5))),
            ("/v2a", None),
            ("/", None),
            ("/v", None),
        ] {
            let expected =
                expected.map(|(route, prefix_len)| MatchedRoute { route_index: route, prefix_len });
            assert_eq!(find(&table, &format!("GET {path} HTTP/1.1")), expected, "{path}");
        }
    }

    #[test]
    fn path_matches_any_escaping() {
        let table = table(
            "[[{path: {type: Exact, value: /%7Euser}}], [{path: {value: '/caf%C3%A9/'}}], [{path: {value: /a%2fb}}]]",
        );
        for (path, expected) in [
            ("/~user", Some((0, 0))),
            ("/%7Euser", Some((0, 0))),
            ("/%7euser", Some((0, 0))),
            ("/caf%c3%a9", Some((1, 10))),
            ("/caf%C3%A9/%61", Some((1, 10))),
            ("/a%2Fb", Some((2, 6))),
            ("/a/b", None),
            ("/CAF%C3%A9", None),
        ] {
            let expected =
                expected.map(|(route, prefix_len)| MatchedRoute { route_index: route, prefix_len });
            assert_eq!(find(&table, &format!("GET {path} HTTP/1.1")), expected, "{path}");
        }
    }

    #[test]
    fn most_specific_route_wins() {
        let table = table(
            "[[], [{path: {value: /a}}], [{path: {value: /a}, headers: [{name: X, value: '1'}]}], [{path: {value: /a}, method: POST}], \
             [{path: {value: /a/b}}], [{path: {type: RegularExpression, value: '/a/b|/a/x+'}}], [{path: {type: Exact, value: /a/b}}], \
             [{path: {value: /a}, queryParams: [{name: q, value: a b}]}], [{path: {value: /a}, queryParams: [{name: q, value: a b}]}]]",
        );
        for (head, expected) in [
            ("GET /other HTTP/1.1", 0),
            ("GET /a HTTP/1.1", 1),
            ("GET /a HTTP/1.1\nx: 1", 2),
            ("GET /a?q=a+b HTTP/1.1\nx: 1", 2),
            ("POST /a HTTP/1.1\nx: 1", 3),
            ("GET /a/b/c HTTP/1.1\nx: 1", 4),
            ("GET /a/xx HTTP/1.1", 5),
            ("GET /a/xxy HTTP/1.1", 1),
            ("GET /a/b?c HTTP/1.1", 6),
            ("GET /a?p=1&q=a%20b HTTP/1.1", 7),
            ("GET /a?q=a HTTP/1.1", 1),
        ] {
            assert_eq!(find(&table, head).unwrap().route_index, expected, "{head}");
        }
    }

    #[test]
    fn grpc_service_outranks_method() {
        let table = table(
            "[[{headers: [{name: x, value: '1'}]}], [{grpcMethod: Get}], [{grpcMethod: Get, headers: [{name: y, value: '1'}]}], \
             [{path: {value: /a.Orders}}], [{path: {type: Exact, value: /a.Orders/Put}}]]",
        );
        for (head, expected) in [
            ("POST /a.Orders/Put HTTP/1.1", Some(4)),
            ("POST /a.Orders/Get HTTP/1.1\ny: 1", Some(3)),
            ("POST /a.Users/Get HTTP/1.1\ny: 1", Some(2)),
            ("POST /a.Users/Get HTTP/1.1\nx: 1", Some(1)),
            ("POST /a.Users/GetAll HTTP/1.1\nx: 1", Some(0)),
            ("POST /a/Get/b HTTP/1.1", None),
        ] {
            assert_eq!(find(&table, head).map(|matched| matched.route_index), expected, "{head}");
        }
    }

    #[test]
    fn header_match_uses_full_joined_value() {
        let table = table(
            "[[{method: GET, headers: [{name: x, type: RegularExpression, value: 'a+'}]}], [{headers: [{name: X, value: 'b, c, d'}]}], \
             [{headers: [{name: host, value: a}, {name: y, value: z}]}]]",
        );
        for (head, expected) in [
            ("GET / HTTP/1.1\nX: aaa", Some(0)),
            ("GET / HTTP/1.1\nX: b\nx: c\nX: d", Some(1)),
            ("GET / HTTP/1.1\nY: z", Some(2)),
            ("GET / HTTP/1.1", None),
            ("GET / HTTP/1.1\nX: aaab", None),
            ("PUT / HTTP/1.1\nX: a", None),
        ] {
            assert_eq!(find(&table, head).map(|matched| matched.route_index), expected, "{head}");
        }
    }

    #[test]
    fn invalid_regex_reports_field_path() {
        let route = serde_yaml::from_str(
            "{name: a, matches: [{}, {path: {type: RegularExpression, value: '/('}, headers: [{name: b, type: RegularExpression, value: '(?=c)'}]}]}",
        );
        let mut problems = Vec::new();
        RouteTable::new(&[route.unwrap()], &mut problems);
        let fields: Vec<_> = problems.iter().map(|problem| &*problem.path).collect();
        assert_eq!(fields, ["routes[0].matches[1].headers[0].value", "routes[0].matches[1].path.value"]);
        assert!(problems[1].message.contains("missing closing )"), "{}", problems[1].message);
    }
}
