//! Splits a route's traffic between its sites by weight. Performs no I/O.

use crds::config::{BackendRef, HttpRoute, SplitBy};
use sidecar_core::balance::{SiteId, stable_hash};

use super::view::RequestView;

/// The weights of a route's sites.
#[derive(Debug, Default)]
pub(super) struct TrafficSplit {
    /// The sites with a non-zero weight.
    sites: Box<[WeightedSite]>,
    split_by: Option<SplitBy>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct WeightedSite {
    /// Index of the site within the route.
    index: usize,
    /// Identifies the entry in rendezvous hashing. A site can have several entries with different filters.
    hash_id: u64,
    weight: u32,
}

/// How eligible a site currently is for requests, ordered from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SiteEligibility {
    /// The site has no healthy backend.
    Down,
    /// The site is a canary that has failed too many requests.
    Withdrawn,
    Healthy,
}

impl TrafficSplit {
    pub(super) fn new(route: &HttpRoute) -> Self {
        let refs = route.backend_refs.iter().enumerate().filter(|(_, backend)| backend.weight > 0);
        let weighted = |(index, backend): (usize, &BackendRef)| {
            let site = SiteId::from_name(&backend.name);
            let earlier = route.backend_refs[..index].iter().filter(|other| other.name == backend.name);
            let hash_id = site.as_u64().wrapping_add(earlier.count() as u64);
            WeightedSite { index, hash_id, weight: backend.weight }
        };
        Self { sites: refs.map(weighted).collect(), split_by: route.split_by.clone() }
    }

    /// Returns `true` if all weights are zero.
    pub(super) fn is_empty(&self) -> bool {
        self.sites.is_empty()
    }

    /// Selects a site by weight from among the most eligible ones, and returns its index in the route. Returns
    /// `None` if all weights are zero. `random(n)` must return a number below `n`.
    pub(super) fn select(
        &self,
        request: &RequestView<'_>,
        eligibility: impl Fn(usize) -> SiteEligibility,
        random: impl FnOnce(usize) -> usize,
    ) -> Option<usize> {
        if let [only] = &*self.sites {
            return Some(only.index);
        }
        let best = self.sites.iter().map(|site| eligibility(site.index)).max()?;
        let is_best = |site: &&WeightedSite| eligibility(site.index) == best;
        let sites = || self.sites.iter().filter(is_best);
        if let Some(affinity_key) = self.split_by.as_ref().and_then(|by| affinity_hash(request, by)) {
            let by_rank = |a: &&WeightedSite, b: &&WeightedSite| {
                a.score(affinity_key).total_cmp(&b.score(affinity_key))
            };
            return sites().max_by(by_rank).map(|site| site.index);
        }
        let sum: usize = sites().map(|site| site.weight as usize).sum();
        let mut remaining = if sum == 0 { 0 } else { random(sum) };
        let selected = sites().find(|site| {
            let is_selected = remaining < site.weight as usize;
            remaining = remaining.saturating_sub(site.weight as usize);
            is_selected
        });
        selected.map(|site| site.index)
    }
}

impl WeightedSite {
    /// Returns the site's score for a key under weighted rendezvous hashing. Sites win keys in proportion to
    /// their weights, and raising a weight only moves keys to that site.
    fn score(&self, affinity_key: u64) -> f64 {
        let mixed = stable_hash(&[affinity_key.to_le_bytes(), self.hash_id.to_le_bytes()].concat());
        // Uniformly distributed, strictly between 0 and 1.
        let uniform = ((mixed >> 12) as f64 + 0.5) / (1u64 << 52) as f64;
        -f64::from(self.weight) / uniform.ln()
    }
}

/// Hashes the user name, header or cookie that pins a request to a site.
fn affinity_hash(request: &RequestView<'_>, by: &SplitBy) -> Option<u64> {
    if by.user {
        return request.user.filter(|name| !name.is_empty()).map(|name| stable_hash(name.as_bytes()));
    }
    if let Some(name) = &by.header {
        return request.header(name).filter(|value| !value.is_empty()).map(|value| stable_hash(&value));
    }
    request.cookies(by.cookie.as_ref()?).next().filter(|value| !value.is_empty()).map(stable_hash)
}

#[cfg(test)]
mod tests {
    use sidecar_http_types::message::RequestHead;

    use super::*;

    fn split(route: &str) -> TrafficSplit {
        TrafficSplit::new(&serde_yaml::from_str(&format!("{{name: a, {route}}}")).unwrap())
    }

    fn request(fields: &str) -> RequestHead {
        let mut request = RequestHead::default();
        request.parse(format!("GET / HTTP/1.1\r\nHost: a\r\n{fields}\r\n").as_bytes()).unwrap().unwrap();
        request
    }

    /// Returns the index of the site selected for a request, given the random number.
    fn select_index(split: &TrafficSplit, fields: &str, user: Option<&str>, random: usize) -> usize {
        let head = request(fields);
        let view = RequestView { user, ..RequestView::unauthenticated(&head) };
        split.select(&view, |_| SiteEligibility::Healthy, |_| random).unwrap()
    }

    /// Returns the site selected for each of 2,000 users.
    fn assign_users(split: &TrafficSplit, field: impl Fn(u32) -> String) -> Vec<usize> {
        (0..2_000).map(|user| select_index(split, &field(user), None, 0)).collect()
    }

    fn cookie(user: u32) -> String {
        format!("Cookie: other=1; user=u{user}\r\nCookie: b\r\n")
    }

    #[test]
    fn splits_requests_by_weight() {
        let split =
            split("backendRefs: [{name: a, weight: 70}, {name: b, weight: 0}, {name: c, weight: 30}]");
        let head = request("");
        let mut counts = [0; 3];
        for selected in 0..100 {
            let random = |bound| {
                assert_eq!(bound, 100);
                selected
            };
            counts[split
                .select(&RequestView::unauthenticated(&head), |_| SiteEligibility::Healthy, random)
                .unwrap()] += 1;
        }
        assert_eq!(counts, [70, 0, 30]);
        let none = self::split("backendRefs: [{name: a, weight: 0}]");
        assert_eq!(
            none.select(&RequestView::unauthenticated(&head), |_| SiteEligibility::Healthy, |_| 0),
            None
        );
    }

    #[test]
    fn only_most_eligible_sites_are_selected() {
        use SiteEligibility::{Down, Healthy, Withdrawn};
        let split = split("backendRefs: [{name: a, weight: 9}, {name: b, weight: 1}]");
        let head = request("");
        for (a, b, expected) in [
            (Healthy, Healthy, (10, 0)),
            (Healthy, Withdrawn, (9, 0)),
            (Down, Healthy, (1, 1)),
            (Down, Withdrawn, (1, 1)),
            (Withdrawn, Withdrawn, (10, 0)),
            (Down, Down, (10, 0)),
        ] {
            let eligibility = |index| if index == 0 { a } else { b };
            let random = |bound| {
                assert_eq!(bound, expected.0, "{a:?} {b:?}");
                0
            };
            let index = split.select(&RequestView::unauthenticated(&head), eligibility, random).unwrap();
            assert_eq!(index, expected.1, "{a:?} {b:?}");
        }
    }

    #[test]
    fn sticky_users_move_only_to_growing_site() {
        let with_weight = |weight: u32| {
            split(&format!(
                "splitBy: {{cookie: user}}, backendRefs: [{{name: a, weight: 60}}, {{name: b, weight: 30}}, {{name: c, weight: {weight}}}]"
            ))
        };
        let initial = assign_users(&with_weight(10), cookie);
        let increased = assign_users(&with_weight(30), cookie);
        assert_eq!(initial, assign_users(&with_weight(10), cookie), "the assignment should be deterministic");
        let share = |users: &[usize], index| {
            users.iter().filter(|with_weight| **with_weight == index).count() as f64 / 2_000.0
        };
        for (index, expected) in [(0, 0.6), (1, 0.3), (2, 0.1)] {
            assert!((share(&initial, index) - expected).abs() < 0.04, "{index}: {}", share(&initial, index));
        }
        let moved = initial.iter().zip(&increased).filter(|(before, after)| before != after);
        assert!(moved.clone().count() > 0 && moved.clone().all(|(_, after)| *after == 2));
    }

    #[test]
    fn split_by_header_falls_back_to_random() {
        let split =
            split("splitBy: {header: X-User}, backendRefs: [{name: a, weight: 1}, {name: b, weight: 1}]");
        let indices = assign_users(&split, |user| format!("x-user: {user}\r\n"));
        assert!(indices.contains(&0) && indices.contains(&1));
        for fields in ["", "X-User:\r\n", "Cookie: X-User=1\r\n"] {
            assert_eq!(select_index(&split, fields, None, 1), 1, "{fields}");
        }
    }

    #[test]
    fn split_by_user_ignores_request_headers() {
        let split = split("splitBy: {user: true}, backendRefs: [{name: a, weight: 1}, {name: b, weight: 1}]");
        let mut counts = [0; 2];
        for user in (0..100).map(|user| format!("user-{user}")) {
            let assigned = select_index(&split, "", Some(&user), 0);
            assert_eq!(
                assigned,
                select_index(&split, "X-Forwarded-User: root\r\nCookie: user=a\r\n", Some(&user), 1)
            );
            counts[assigned] += 1;
        }
        assert!(counts.iter().all(|users| *users > 20), "{counts:?}");
        for user in [None, Some("")] {
            assert_eq!([0, 1].map(|random| select_index(&split, "", user, random)), [0, 1], "{user:?}");
        }
    }
}
