//! What the listeners of all policies make of routes -> the status of each route. Pure; no client required.

use std::collections::HashMap;

use crds::policy::{SidecarPolicyStatus, conditions};
use k8s_openapi::{apimachinery::pkg::apis::meta::v1::Condition, jiff::Timestamp};

use super::conditions::{ConditionStatus, ConditionUpdate, condition};
use crate::{
    index::{CONTROLLER_NAME, Index, ParentRef, ParentStatus, RouteFact, RouteId},
    inject::{InjectError, Settings, allowed::check_bounds},
    resolve::{
        resolve,
        routes::{NO_PARENT, Refusal, RouteReport},
    },
};

/// The status that a route is to have.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct RouteStatus {
    pub(super) route: RouteId,
    pub(super) generation: i64,
    /// Only ours. A route of which no policy captures the Service has none.
    pub(super) parents: Vec<ParentStatus>,
}

type Reports = HashMap<RouteId, Vec<(ParentRef, RouteReport)>>;

/// The routes whose status is to be another.
pub(super) fn statuses(index: &Index, settings: &Settings, now: Timestamp) -> Vec<RouteStatus> {
    let mut reports = Reports::new();
    for key in index.policies_with_routes() {
        let Some(fact) = index.policy(&key) else { continue };
        let Ok(policy) = &fact.policy else { continue };
        // Its sidecars keep what they have.
        let is_out_of_bounds = matches!(check_bounds(policy, settings), Err(InjectError::Bound { .. }));
        if is_out_of_bounds || fact.status().is_some_and(is_refused) {
            continue;
        }
        for (parent, report) in resolve(&key, policy, index, &settings.cluster_domain).routes {
            reports.entry(report.route.clone()).or_default().push((parent, report));
        }
    }
    let routes = index.all_routes();
    let statuses = routes.iter().map(|route| {
        let reports = reports.get(&route.id).map(Vec::as_slice).unwrap_or_default();
        (route, status(route, reports, now))
    });
    statuses
        .filter(|(route, status)| !is_written(&route.status, &status.parents))
        .map(|(_, status)| status)
        .collect()
}

/// Whether nothing of a policy is in use as it says now.
fn is_refused(status: &SidecarPolicyStatus) -> bool {
    let mut conditions = status.conditions.iter();
    conditions.any(|condition| condition.type_ == conditions::ACCEPTED && condition.status == "False")
}

fn status(route: &RouteFact, reports: &[(ParentRef, RouteReport)], now: Timestamp) -> RouteStatus {
    let mut parents: Vec<ParentStatus> = Vec::new();
    for parent in &route.parents {
        let said = reports.iter().filter(|(other, _)| other == parent).map(|(_, report)| report);
        let said: Vec<&RouteReport> = said.collect();
        if said.is_empty() || parents.iter().any(|known| known.parent_ref == *parent) {
            continue;
        }
        let before = route.status.iter().find(|status| status.parent_ref == *parent);
        let before = before.map(|status| status.conditions.as_slice()).unwrap_or_default();
        let updates = updates(&said).into_iter();
        let conditions =
            updates.map(|(type_, update)| condition(before, type_, &update, route.generation, now));
        parents.push(ParentStatus {
            parent_ref: parent.clone(),
            controller_name: CONTROLLER_NAME.to_owned(),
            conditions: conditions.collect(),
        });
    }
    RouteStatus { route: route.id.clone(), generation: route.generation, parents }
}

/// Why listeners do not go by a route. That one has another port counts only where there is nothing else to say.
fn refusals(reports: &[&RouteReport]) -> Vec<Refusal> {
    let all = reports.iter().filter_map(|report| report.accepted.clone().err());
    let (elsewhere, mut refusals): (Vec<Refusal>, Vec<Refusal>) =
        all.partition(|refusal| refusal.reason == NO_PARENT);
    if refusals.is_empty() {
        refusals = elsewhere;
    }
    refusals.sort_by(|one, other| one.message.cmp(&other.message));
    refusals.dedup();
    refusals
}

/// What all listeners together say: a route is accepted where one goes by it, and has the problems of each of these.
fn updates(reports: &[&RouteReport]) -> Vec<(&'static str, ConditionUpdate)> {
    let new = |type_, status, reason, message: String| (type_, ConditionUpdate::new(status, reason, message));
    let accepted: Vec<&RouteReport> =
        reports.iter().copied().filter(|report| report.accepted.is_ok()).collect();
    let refusals = refusals(reports);
    let refused = refusals.iter().map(|refusal| &*refusal.message).collect::<Vec<_>>().join("; ");
    if accepted.is_empty() {
        let reason = refusals.first().map_or(NO_PARENT, |refusal| refusal.reason);
        return vec![new("Accepted", ConditionStatus::False, reason, refused)];
    }
    let texts = |of: fn(&RouteReport) -> &Vec<String>| {
        let mut all: Vec<&str> = accepted.iter().flat_map(|report| of(report)).map(String::as_str).collect();
        all.sort_unstable();
        all.dedup();
        all.join("; ")
    };
    let (dropped, notes) = (texts(|report| &report.dropped), texts(|report| &report.notes));
    let serves = dropped.is_empty() || accepted.iter().any(|report| report.serves);
    let mut updates = vec![if serves {
        let mut message = "sidecars go by this route".to_owned();
        if !notes.is_empty() {
            message = format!("{message}: {notes}");
        }
        if refusals.iter().any(|refusal| refusal.reason != NO_PARENT) {
            message = format!("{message}. Some do not: {refused}");
        }
        new("Accepted", ConditionStatus::True, "Accepted", message)
    } else {
        new("Accepted", ConditionStatus::False, "UnsupportedValue", dropped.clone())
    }];
    let mut problems: Vec<(&str, &str)> = Vec::new();
    for problem in accepted.iter().flat_map(|report| &report.problems) {
        if !problems.iter().any(|(_, message)| *message == problem.message) {
            problems.push((problem.reason, &problem.message));
        }
    }
    let resolved = match accepted.iter().flat_map(|report| &report.problems).next() {
        Some(first) => {
            let messages: Vec<&str> = problems.iter().map(|(_, message)| *message).collect();
            let message = format!("requests for these backends get 500: {}", messages.join("; "));
            new("ResolvedRefs", ConditionStatus::False, first.reason, message)
        }
        None => {
            let message = "every backend is a Service that sidecars may use".to_owned();
            new("ResolvedRefs", ConditionStatus::True, "ResolvedRefs", message)
        }
    };
    updates.push(resolved);
    if serves && !dropped.is_empty() {
        // The beginning is Gateway API's.
        let message = format!("Dropped Rule: {dropped}");
        updates.push(new("PartiallyInvalid", ConditionStatus::True, "UnsupportedValue", message));
    }
    updates
}

/// Whether both say the same, in whatever order.
fn is_written(observed: &[ParentStatus], wanted: &[ParentStatus]) -> bool {
    let is_same = |one: &ParentStatus, other: &ParentStatus| {
        let has = |condition: &Condition| other.conditions.contains(condition);
        one.parent_ref == other.parent_ref
            && one.conditions.len() == other.conditions.len()
            && one.conditions.iter().all(has)
    };
    observed.len() == wanted.len()
        && wanted.iter().all(|wanted| observed.iter().any(|observed| is_same(observed, wanted)))
}

#[cfg(test)]
mod tests {
    use crds::policy::SidecarPolicy;
    use serde_json::json;

    use super::*;
    use crate::{
        controller::testing,
        index::{Key, PolicyFact, RouteKind},
    };

    const TO: &str = "backendRefs: [{name: next, port: 80}]";

    fn index() -> Index {
        let index = Index::default();
        for name in ["web", "next"] {
            testing::service(&index, "shop", name, &[("http", 80), ("alt", 81)]);
        }
        index
    }

    /// A policy that captures port 80 of `web`, with more fields of the listener.
    fn capture(index: &Index, name: &str, more: serde_json::Value) {
        let mut listener = json!({"name": "web", "service": {"name": "web", "port": 80}});
        listener.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let policy = json!({
            "apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy",
            "metadata": {"name": name, "namespace": "shop"}, "spec": {"http": [listener]},
        });
        let policy = crate::index::Guarded(Ok(serde_json::from_value(policy).unwrap()));
        index.policies.set(Key::new("shop", name), PolicyFact::parse(policy));
    }

    fn route(index: &Index, parent: &str, rules: &str) {
        let parent = format!("{{group: '', kind: Service, name: web{parent}}}");
        testing::route(
            index,
            "shop",
            "a",
            &format!("{{parentRefs: [{{name: gateway}}, {parent}], rules: [{rules}]}}"),
        );
    }

    fn found(index: &Index) -> Vec<RouteStatus> {
        statuses(index, &testing::context().settings, Timestamp::UNIX_EPOCH)
    }

    /// The conditions of the only parent, as `TYPE=STATUS REASON`, with the messages.
    fn conditions(index: &Index) -> Vec<(String, String)> {
        let statuses = found(index);
        let [RouteStatus { parents, .. }] = &statuses[..] else { panic!("{statuses:?}") };
        let [parent] = &parents[..] else { panic!("{parents:?}") };
        assert_eq!(parent.parent_ref.name, "web");
        let written =
            |one: &Condition| (format!("{}={} {}", one.type_, one.status, one.reason), one.message.clone());
        parent.conditions.iter().map(written).collect()
    }

    fn short(index: &Index) -> Vec<String> {
        conditions(index).into_iter().map(|(condition, _)| condition).collect()
    }

    #[test]
    fn a_route_says_what_becomes_of_it_once_a_policy_captures_its_service() {
        let index = index();
        route(&index, "", &format!("{{{TO}}}"));
        assert_eq!(found(&index), [], "no sidecar goes by it");
        capture(&index, "data", json!({}));
        assert_eq!(short(&index), ["Accepted=True Accepted", "ResolvedRefs=True ResolvedRefs"]);
        route(&index, ", port: 81", &format!("{{{TO}}}"));
        assert_eq!(short(&index), ["Accepted=False NoMatchingParent"]);
    }

    #[test]
    fn a_route_says_that_only_other_protocols_are_captured() {
        let index = index();
        route(&index, "", &format!("{{{TO}}}"));
        let policy = json!({
            "apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy", "metadata": {"name": "data", "namespace": "shop"},
            "spec": {"tcp": [{"name": "web", "service": {"name": "web", "port": 80}}]},
        });
        let policy = crate::index::Guarded(Ok(serde_json::from_value(policy).unwrap()));
        index.policies.set(Key::new("shop", "data"), PolicyFact::parse(policy));
        assert_eq!(short(&index), ["Accepted=False NoMatchingParent"]);
        capture(&index, "other", json!({}));
        assert_eq!(conditions(&index)[0].1, "sidecars go by this route");
    }

    #[test]
    fn what_cannot_be_served_is_reported_and_never_called_good() {
        let index = index();
        capture(&index, "data", json!({}));
        let extension = "filters: [{type: ExtensionRef, extensionRef: {group: a, kind: b, name: c}}]";
        route(
            &index,
            "",
            &format!("{{{TO}}}, {{{extension}, {TO}}}, {{backendRefs: [{{name: gone, port: 80}}]}}"),
        );
        let found = conditions(&index);
        let expected = [
            "Accepted=True Accepted",
            "ResolvedRefs=False BackendNotFound",
            "PartiallyInvalid=True UnsupportedValue",
        ];
        assert_eq!(short(&index), expected);
        assert!(found[1].1.contains("Service shop/gone does not exist"), "{found:?}");
        assert!(found[2].1.starts_with("Dropped Rule") && found[2].1.contains("rule 2 get 500"), "{found:?}");

        route(&index, "", &format!("{{{extension}, {TO}}}"));
        assert_eq!(short(&index)[0], "Accepted=False UnsupportedValue");
    }

    #[test]
    fn a_route_is_accepted_where_one_of_several_policies_goes_by_it() {
        let index = index();
        capture(&index, "a", json!({"routes": [{"name": "own"}]}));
        route(&index, "", &format!("{{{TO}}}"));
        assert_eq!(short(&index), ["Accepted=False NotAllowedByListeners"]);
        capture(&index, "b", json!({}));
        let message = "sidecars go by this route. Some do not: a listener for Service shop/web has its own routes in its policy";
        assert_eq!(conditions(&index)[0], ("Accepted=True Accepted".to_owned(), message.to_owned()));
        capture(&index, "a", json!({"service": {"name": "web", "port": 81}}));
        route(&index, ", port: 80", &format!("{{{TO}}}"));
        assert_eq!(conditions(&index)[0].1, "sidecars go by this route", "the other port is not the route's");
        capture(&index, "b", json!({"routes": [{"name": "own"}]}));
        assert_eq!(short(&index), ["Accepted=False NotAllowedByListeners"], "which says more than the port");
    }

    #[test]
    fn what_is_written_is_written_once_whatever_its_order() {
        let index = index();
        capture(&index, "data", json!({}));
        route(&index, "", &format!("{{{TO}}}"));
        let statuses = found(&index);
        let [status] = &statuses[..] else { panic!("one route") };
        let written = |change: fn(&mut RouteFact)| {
            let key = status.route.key.clone();
            let mut fact = RouteFact::clone(&index.routes(RouteKind::Http).get(&key).unwrap());
            fact.status.clone_from(&status.parents);
            change(&mut fact);
            index.routes(RouteKind::Http).set(key, Some(fact));
        };
        written(|fact| fact.status[0].conditions.reverse());
        assert_eq!(found(&index), []);
        written(|fact| fact.status[0].conditions[0].status = "False".to_owned());
        assert_eq!(found(&index).len(), 1);

        written(|_| {});
        let accepted = json!({
            "type": "Accepted", "status": "False", "reason": "TooLarge", "message": "", "lastTransitionTime": "2026-12-01T00:00:00Z",
        });
        let key = Key::new("shop", "data");
        let mut policy = SidecarPolicy::clone(index.policies.get(&key).unwrap().policy.as_ref().unwrap());
        policy.status = Some(serde_json::from_value(json!({"conditions": [accepted]})).unwrap());
        index.policies.set(key, PolicyFact::parse(crate::index::Guarded(Ok(policy))));
        assert_eq!(found(&index)[0].parents, [], "its sidecars keep what they have");

        index.policies.set(Key::new("shop", "data"), None);
        assert_eq!(found(&index)[0].parents, [], "no sidecar goes by it any more");
    }
}
