//! Matches requests against the rules that grant them access. Performs no I/O.

use crds::config::{PublicRequest, RouteMatch};
use memchr::memmem;
use sidecar_base::problem::Problem;
use sidecar_http_types::message::RequestHead;

use super::{
    path::{has_dots_or_fragment, normalize, split_target},
    table::RouteTable,
    view::RequestView,
};

/// Matches requests that are exempt from authentication, or that the mesh admits. For safety, a path that a server
/// could interpret differently never matches.
#[derive(Debug)]
pub(crate) struct RequestMatcher(RouteTable);

/// Path sequences that servers decode, replace or drop inconsistently. Percent-escapes are listed in both
/// upper and lower case.
const AMBIGUOUS_SEQUENCES: [&[u8]; 12] =
    [b"//", b"\\", b"%2f", b"%2F", b"%5c", b"%5C", b"%25", b"%00", b"/.;", b"/..;", b"/..%3b", b"/..%3B"];

impl RequestMatcher {
    /// Compiles the rules. Invalid regular expressions are added to `problems` under `field`.
    pub(crate) fn new(rules: &[PublicRequest], field: &str, problems: &mut Vec<Problem>) -> Self {
        let rules = rules.iter().map(|rule| RouteMatch {
            path: rule.path.clone(),
            method: rule.method,
            ..RouteMatch::default()
        });
        Self(RouteTable::from_matches(&rules.collect::<Vec<_>>(), field, problems))
    }

    pub(crate) fn matches(&self, request: &RequestHead) -> bool {
        let (path, query) = split_target(request.path());
        let normalized = normalize(path);
        let is_ambiguous = |path| AMBIGUOUS_SEQUENCES.iter().any(|part| memmem::find(path, part).is_some());
        let is_unambiguous = !has_dots_or_fragment(path)
            && !is_ambiguous(path)
            && !is_ambiguous(&normalized)
            && normalize(&normalized) == normalized;
        is_unambiguous && self.0.find(&RequestView::unauthenticated(request), &normalized, query).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_paths_never_match() {
        let rules = "[{path: {value: /public}}, {path: {type: RegularExpression, value: '/a/[0-9]+'}}, {method: OPTIONS}]";
        let mut problems = Vec::new();
        let matches =
            RequestMatcher::new(&serde_yaml::from_str::<Vec<_>>(rules).unwrap(), "public", &mut problems);
        assert_eq!(problems, []);
        for (head, expected) in [
            ("GET /public", true),
            ("GET /public/a%20b?c=//", true),
            ("GET /%70ublic/a", true),
            ("GET /a/7", true),
            ("OPTIONS /private", true),
            ("GET /private", false),
            ("GET /private?/public", false),
            ("GET /publicity", false),
            ("GET /Public", false),
            ("GET /a/7/b", false),
            ("GET /public/../private", false),
            ("GET /public/%2e%2E/private", false),
            ("GET /public//../private", false),
            ("GET /public/..%2fprivate", false),
            ("GET /public%2F..%2Fprivate", false),
            ("GET /public/..%5Cprivate", false),
            ("GET /public/..\\private", false),
            ("GET /public/..;/private", false),
            ("GET /public/..%3B/private", false),
            ("GET /public/%2e%2e;a=b/private", false),
            ("GET /public/%252e%252e/private", false),
            ("GET /public/%2%65%2%65/private", false),
            // Some servers do not resolve dot segments, or truncate the path at `#`.
            ("GET /private/../public", false),
            ("GET /private/a/%2e%2E/%2e./public", false),
            ("GET /private#/../public", false),
            ("GET /public#/../private", false),
            ("GET /public/./a", false),
            ("GET /public/.a?b=/../#", true),
        ] {
            let mut request = RequestHead::default();
            request.parse(format!("{head} HTTP/1.1\r\nHost: a\r\n\r\n").as_bytes()).unwrap().unwrap();
            assert_eq!(matches.matches(&request), expected, "{head}");
        }
    }
}
