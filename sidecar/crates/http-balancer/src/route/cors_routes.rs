//! Finds the routes whose CORS filters apply to a request that cannot be matched exactly. Performs no I/O.
//!
//! A preflight announces the names of a later request's headers, but not their values. A request that is
//! rejected before authentication has no identity headers.

use super::{
    candidates::MatchCandidate,
    cors::{requested_headers, requested_method},
    path::{normalize, split_target},
    table::RouteTable,
    view::RequestView,
};

/// Headers that a browser may send without announcing them in a preflight.
const UNANNOUNCED_HEADERS: [&str; 7] =
    ["accept", "accept-language", "authorization", "content-language", "content-type", "cookie", "range"];

/// Returns the indices of the routes that the request may belong to, most specific first. For a preflight,
/// these are the routes of the announced request, unless a route matches preflights explicitly.
pub(super) fn find_possible_routes(table: &RouteTable, request: &RequestView<'_>) -> Vec<usize> {
    let head = request.head;
    let (path, query) = split_target(head.path());
    let candidates = table.candidates(&normalize(if path.starts_with(b"/") { path } else { b"/" }));
    let preflight_method = requested_method(head);
    if let Some(exact) = candidates.iter().find(|candidate| candidate.matches(request, query))
        && (preflight_method.is_none() || exact.targets_preflights())
    {
        return vec![exact.route_index];
    }

    let method = preflight_method.unwrap_or(head.method());
    let is_announced = |name: &str| {
        preflight_method.is_some()
            && requested_headers(head).any(|other| other.eq_ignore_ascii_case(name.as_bytes()))
    };
    let certain =
        candidates.iter().position(|candidate| candidate.may_match(request, method, query, |_| false));
    // Guess at headers of which there is no sign only if the request would otherwise have no route.
    let is_guessed = |name: &str| {
        certain.is_none()
            && (request.find_identity_header(name).is_some()
                || preflight_method.is_some() && UNANNOUNCED_HEADERS.contains(&name))
    };
    let is_possible = |candidate: &&MatchCandidate| {
        candidate.may_match(request, method, query, |name| is_announced(name) || is_guessed(name))
    };
    let reachable = candidates.into_iter().take(certain.map_or(usize::MAX, |position| position + 1));
    reachable.filter(is_possible).map(|candidate| candidate.route_index).collect()
}
