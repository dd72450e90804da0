//! Selects the most specific route match among those with the same path. Performs no I/O.
//!
//! Routes often differ only in the value of one header, so matches are indexed by an exact header or query
//! parameter value. A request is checked only against the matches indexed under its values, and against those
//! that require no exact value.

use std::{borrow::Cow, cmp::Reverse, collections::HashMap};

use crds::config::{AnchoredRegex, FieldMatch, FieldMatchType, HttpMethod, RouteMatch};
use sidecar_base::problem::Problem;

use super::{path::split_target, view::RequestView};

#[derive(Debug, Default)]
pub(super) struct CandidateSet {
    /// All candidates, most specific first. Ties keep their configuration order.
    sorted: Vec<MatchCandidate>,
    /// Indices of the candidates that have no exact value.
    unindexed: Vec<usize>,
    /// Indexes of the candidates that require an exact header or query parameter value. There is one index
    /// per field.
    field_indexes: Vec<FieldIndex>,
}

/// Maps each exact value of one field to the indices of the candidates that require it.
#[derive(Debug)]
struct FieldIndex {
    field: RequestField,
    by_value: HashMap<Box<[u8]>, Vec<usize>>,
}

/// The conditions of one route match, apart from its path.
#[derive(Debug)]
pub(super) struct MatchCandidate {
    pub(super) route_index: usize,
    grpc_method: Option<AnchoredRegex>,
    method: Option<HttpMethod>,
    fields: Vec<(RequestField, ValueMatcher)>,
    /// Number of entries in `fields` that are headers.
    header_count: usize,
}

/// The header or query parameter that a condition tests.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum RequestField {
    /// A header name in lowercase.
    Header(String),
    QueryParam(String),
}

#[derive(Debug)]
enum ValueMatcher {
    Exact(Box<[u8]>),
    Regex(AnchoredRegex),
}

impl CandidateSet {
    pub(super) fn add(&mut self, candidate: MatchCandidate) {
        self.sorted.push(candidate);
    }

    /// Sorts and indexes the candidates. Call it after the last one has been added.
    pub(super) fn build_index(&mut self) {
        self.sorted.sort_by_key(MatchCandidate::precedence);
        let mut frequency = HashMap::new();
        for value in self.sorted.iter().flat_map(MatchCandidate::exact_values) {
            *frequency.entry(value).or_insert(0_usize) += 1;
        }
        let mut by_field: HashMap<&RequestField, HashMap<Box<[u8]>, Vec<usize>>> = HashMap::new();
        for (position, candidate) in self.sorted.iter().enumerate() {
            // Index the candidate under the exact value that the fewest candidates share, so that a lookup
            // has few candidates to check.
            match candidate.exact_values().min_by_key(|value| (frequency[value], value.0)) {
                Some((field, text)) => {
                    by_field.entry(field).or_default().entry(text.into()).or_default().push(position);
                }
                None => self.unindexed.push(position),
            }
        }
        let to_field_index =
            |(field, by_value): (&RequestField, _)| FieldIndex { field: field.clone(), by_value };
        self.field_indexes = by_field.into_iter().map(to_field_index).collect();
    }

    /// Returns all candidates, most specific first.
    pub(super) fn iter(&self) -> impl Iterator<Item = &MatchCandidate> {
        self.sorted.iter()
    }

    /// Returns the route of the most specific candidate that matches the request.
    pub(super) fn find(&self, request: &RequestView<'_>, query: &[u8]) -> Option<usize> {
        let first_match = |positions: &[usize], before: usize| {
            let mut positions = positions.iter().copied().take_while(|position| *position < before);
            positions.find(|position| self.sorted[*position].matches(request, query))
        };
        let mut best = first_match(&self.unindexed, usize::MAX);
        for FieldIndex { field, by_value: positions } in &self.field_indexes {
            let positions = field.extract(request, query).and_then(|value| positions.get(&*value));
            best =
                positions.and_then(|positions| first_match(positions, best.unwrap_or(usize::MAX))).or(best);
        }
        best.map(|position| self.sorted[position].route_index)
    }
}

impl MatchCandidate {
    /// Compiles a match. Invalid regular expressions are added to `problems` under `field`, the path of the
    /// match.
    pub(super) fn new(route: usize, config: &RouteMatch, field: &str, problems: &mut Vec<Problem>) -> Self {
        let mut compile_all = |list: &[FieldMatch], name: &str, new: fn(&str) -> RequestField| {
            let config = |(index, expected): (usize, &FieldMatch)| {
                let field = format!("{field}.{name}[{index}].value");
                Some((new(&expected.name), ValueMatcher::compile(expected, &field, problems)?))
            };
            list.iter().enumerate().filter_map(config).collect::<Vec<_>>()
        };
        let mut fields =
            compile_all(&config.headers, "headers", |name| RequestField::Header(name.to_ascii_lowercase()));
        fields.extend(compile_all(&config.query_params, "queryParams", |name| {
            RequestField::QueryParam(name.to_owned())
        }));
        let grpc_method = config.grpc_method.as_ref();
        let grpc_method =
            grpc_method.and_then(|method| compile_regex(method, &format!("{field}.grpcMethod"), problems));
        Self {
            route_index: route,
            grpc_method,
            method: config.method,
            fields,
            header_count: config.headers.len(),
        }
    }

    /// Returns the sort key for precedence: a gRPC method match first, then a method match, then more headers,
    /// then more query parameters.
    pub(super) fn precedence(&self) -> (bool, bool, Reverse<usize>, Reverse<usize>) {
        (
            self.grpc_method.is_none(),
            self.method.is_none(),
            Reverse(self.header_count),
            Reverse(self.fields.len()),
        )
    }

    pub(super) fn matches(&self, request: &RequestView<'_>, query: &[u8]) -> bool {
        self.may_match(request, request.head.method(), query, |_| false)
    }

    /// Returns `true` if the request would match with `method`, given suitable values for the unknown headers.
    #[inline]
    pub(super) fn may_match(
        &self,
        request: &RequestView<'_>,
        method: &[u8],
        query: &[u8],
        is_unknown: impl Fn(&str) -> bool,
    ) -> bool {
        self.method.is_none_or(|expected| expected.name().as_bytes() == method)
            && self.grpc_method.as_ref().is_none_or(|method| {
                grpc_method_name(request.head.path()).is_some_and(|name| method.is_match(name))
            })
            && self.fields.iter().all(|(field, expected)| {
                matches!(field, RequestField::Header(name) if is_unknown(name))
                    || field.extract(request, query).is_some_and(|value| expected.matches(&value))
            })
    }

    /// Returns `true` if the match asks for the method or a header of CORS preflight requests.
    pub(super) fn targets_preflights(&self) -> bool {
        self.method == Some(HttpMethod::Options)
            || self.fields.iter().any(|(field, _)| {
                matches!(field, RequestField::Header(name) if name.starts_with("access-control-request-"))
            })
    }

    /// Returns the fields that must have an exact value, with that value.
    fn exact_values(&self) -> impl Iterator<Item = (&RequestField, &[u8])> {
        self.fields.iter().filter_map(|(field, expected)| match expected {
            ValueMatcher::Exact(text) => Some((field, &**text)),
            ValueMatcher::Regex(_) => None,
        })
    }
}

impl RequestField {
    /// Returns the field's value in a request. For a repeated query parameter, the first value is used.
    fn extract<'a>(&self, request: &RequestView<'a>, query: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        match self {
            Self::Header(name) => request.header(name),
            Self::QueryParam(name) => {
                let mut parameters = form_urlencoded::parse(query.strip_prefix(b"?").unwrap_or(query));
                let (_, value) = parameters.find(|(key, _)| key == name)?;
                Some(match value {
                    Cow::Borrowed(text) => Cow::Borrowed(text.as_bytes()),
                    Cow::Owned(text) => Cow::Owned(text.into_bytes()),
                })
            }
        }
    }
}

impl ValueMatcher {
    fn compile(field: &FieldMatch, path: &str, problems: &mut Vec<Problem>) -> Option<Self> {
        match field.kind {
            FieldMatchType::Exact => Some(Self::Exact(field.value.as_bytes().into())),
            FieldMatchType::RegularExpression => compile_regex(&field.value, path, problems).map(Self::Regex),
        }
    }

    fn matches(&self, value: &[u8]) -> bool {
        match self {
            Self::Exact(text) => **text == *value,
            Self::Regex(expression) => expression.is_match(value),
        }
    }
}

/// Returns the method name if the request target has the form `/SERVICE/METHOD`.
fn grpc_method_name(target: &[u8]) -> Option<&[u8]> {
    let (path, _) = split_target(target);
    let mut segments = path.strip_prefix(b"/")?.split(|byte| *byte == b'/');
    segments.nth(1).filter(|_| segments.next().is_none())
}

/// Compiles a regular expression that must match an entire value. Adds any error to `problems`.
pub(super) fn compile_regex(text: &str, field: &str, problems: &mut Vec<Problem>) -> Option<AnchoredRegex> {
    AnchoredRegex::new(text)
        .map_err(|error| problems.push(Problem::for_field(field, error.message, error.remedy)))
        .ok()
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};
    use sidecar_http_types::message::RequestHead;

    use super::*;

    /// Builds a match on up to two headers and two query parameters, each of which must be 1, 2 or either.
    fn route_match(is_post: Option<bool>, fields: &[(usize, usize)]) -> RouteMatch {
        let method = is_post.map(|post| if post { HttpMethod::Post } else { HttpMethod::Get });
        let mut config = RouteMatch { method, ..RouteMatch::default() };
        for (name, value) in fields {
            let (kind, value) = [
                (FieldMatchType::Exact, "1"),
                (FieldMatchType::Exact, "2"),
                (FieldMatchType::RegularExpression, "1|2"),
            ][*value];
            let list = if *name < 2 { &mut config.headers } else { &mut config.query_params };
            list.push(FieldMatch {
                kind,
                name: ["X", "Y", "q", "r"][*name].to_owned(),
                value: value.to_owned(),
            });
        }
        config
    }

    proptest! {
        #[test]
        fn indexed_lookup_equals_linear_scan(
            matches in vec((any::<Option<bool>>(), vec((0..4_usize, 0..3_usize), 0..3)), 0..12),
            values in [0..4_usize, 0..4, 0..4, 0..4],
        ) {
            let mut candidates = CandidateSet::default();
            let mut problems = Vec::new();
            for (route, (is_post, fields)) in matches.iter().enumerate() {
                candidates.add(MatchCandidate::new(route, &route_match(*is_post, fields), "", &mut problems));
            }
            candidates.build_index();
            let [x, y, q, r] = values;
            let mut request = RequestHead::default();
            let head = format!("GET /?q={q}&r={r} HTTP/1.1\r\nHost: a\r\nx: {x}\r\nY: {y}\r\n\r\n");
            request.parse(head.as_bytes()).unwrap().unwrap();
            let request = RequestView::unauthenticated(&request);
            let query = format!("?q={q}&r={r}");
            let expected = candidates.sorted.iter().find(|candidate| candidate.matches(&request, query.as_bytes()));
            let expected = expected.map(|candidate| candidate.route_index);
            prop_assert_eq!(candidates.find(&request, query.as_bytes()), expected);
        }
    }
}
