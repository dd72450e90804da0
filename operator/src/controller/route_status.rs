//! Computes the status of each Gateway API route by merging the results of all listeners that the route
//! attaches to.

use std::collections::{HashMap, HashSet};

use crds::policy::{SidecarPolicyStatus, conditions};
use itertools::Itertools;
use k8s_openapi::{apimachinery::pkg::apis::meta::v1::Condition, jiff::Timestamp};
use operator_injection::{
    index::{CONTROLLER_NAME, Index, ParentRef, ParentStatus, RouteId, RouteInfo},
    inject::{InjectError, InjectSettings, validate::check_bounds},
    resolve::{
        resolve,
        routes::{NO_MATCHING_PARENT, RouteError, RouteReport},
    },
};

use super::conditions::{ConditionStatus, ConditionUpdate, build_condition};

/// The desired status of a route.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct DesiredRouteStatus {
    pub(super) route: RouteId,
    pub(super) generation: i64,
    /// This controller's entries in `status.parents`. Empty if no policy redirects the route's Service to a
    /// sidecar.
    pub(super) parents: Vec<ParentStatus>,
}

type ReportsByRoute = HashMap<RouteId, Vec<(ParentRef, RouteReport)>>;

/// Returns the desired status of every route whose current status differs from it.
pub(super) fn changed_statuses(
    index: &Index,
    settings: &InjectSettings,
    now: Timestamp,
) -> Vec<DesiredRouteStatus> {
    let mut reports = ReportsByRoute::new();
    for key in index.policies_with_routes() {
        let Some(info) = index.policy(&key) else { continue };
        let Ok(policy) = &info.policy else { continue };
        // Skip rejected policies, whose sidecars keep their previous configuration.
        let is_out_of_bounds = matches!(check_bounds(policy, settings), Err(InjectError::OutOfBounds { .. }));
        if is_out_of_bounds || info.status().is_some_and(is_rejected) {
            continue;
        }
        for (parent, report) in resolve(&key, policy, index, &settings.cluster_domain).routes {
            reports.entry(report.route.clone()).or_default().push((parent, report));
        }
    }
    let routes = index.all_routes();
    let statuses = routes.iter().map(|route| {
        let reports = reports.get(&route.id).map(Vec::as_slice).unwrap_or_default();
        (route, desired_status(route, reports, now))
    });
    statuses
        .filter(|(route, status)| !is_up_to_date(&route.status, &status.parents))
        .map(|(_, status)| status)
        .collect()
}

/// Returns `true` if the policy's Accepted condition is False.
fn is_rejected(status: &SidecarPolicyStatus) -> bool {
    let mut conditions = status.conditions.iter();
    conditions.any(|condition| condition.type_ == conditions::ACCEPTED && condition.status == "False")
}

fn desired_status(
    route: &RouteInfo,
    reports: &[(ParentRef, RouteReport)],
    now: Timestamp,
) -> DesiredRouteStatus {
    let mut parents: Vec<ParentStatus> = Vec::new();
    for parent in &route.parents {
        let parent_reports = reports.iter().filter(|(other, _)| other == parent).map(|(_, report)| report);
        let parent_reports: Vec<&RouteReport> = parent_reports.collect();
        if parent_reports.is_empty() || parents.iter().any(|existing| existing.parent_ref == *parent) {
            continue;
        }
        let previous = route.status.iter().find(|status| status.parent_ref == *parent);
        let previous = previous.map(|status| status.conditions.as_slice()).unwrap_or_default();
        let updates = merge_conditions(&parent_reports).into_iter();
        let conditions =
            updates.map(|(type_, update)| build_condition(previous, type_, &update, route.generation, now));
        parents.push(ParentStatus {
            parent_ref: parent.clone(),
            controller_name: CONTROLLER_NAME.to_owned(),
            conditions: conditions.collect(),
        });
    }
    DesiredRouteStatus { route: route.id.clone(), generation: route.generation, parents }
}

/// Returns the reasons why listeners reject a route. A port mismatch is included only if there is no other
/// reason.
fn collect_rejections(reports: &[&RouteReport]) -> Vec<RouteError> {
    let all = reports.iter().filter_map(|report| report.accepted.clone().err());
    let (port_mismatches, mut rejections): (Vec<RouteError>, Vec<RouteError>) =
        all.partition(|rejection| rejection.reason == NO_MATCHING_PARENT);
    if rejections.is_empty() {
        rejections = port_mismatches;
    }
    rejections.sort_by(|a, b| a.message.cmp(&b.message));
    rejections.dedup();
    rejections
}

/// Merges the reports of all listeners into a route's conditions. The route is accepted if at least one
/// listener accepts it. The conditions then list the problems that the accepting listeners found.
fn merge_conditions(reports: &[&RouteReport]) -> Vec<(&'static str, ConditionUpdate)> {
    let make_update =
        |type_, status, reason, message: String| (type_, ConditionUpdate::new(status, reason, message));
    let accepted: Vec<&RouteReport> =
        reports.iter().copied().filter(|report| report.accepted.is_ok()).collect();
    let rejections = collect_rejections(reports);
    let rejection_message = rejections.iter().map(|rejection| &*rejection.message).join("; ");
    if accepted.is_empty() {
        let reason = rejections.first().map_or(NO_MATCHING_PARENT, |rejection| rejection.reason);
        return vec![make_update("Accepted", ConditionStatus::False, reason, rejection_message)];
    }
    let join_messages = |field: fn(&RouteReport) -> &Vec<String>| {
        accepted.iter().flat_map(|report| field(report)).sorted().dedup().join("; ")
    };
    let dropped = join_messages(|report| &report.dropped_rules);
    let notes = join_messages(|report| &report.warnings);
    let serves = dropped.is_empty() || accepted.iter().any(|report| report.has_usable_rule);
    let mut updates = vec![if serves {
        let mut message = "sidecars use this route".to_owned();
        if !notes.is_empty() {
            message = format!("{message}: {notes}");
        }
        if rejections.iter().any(|rejection| rejection.reason != NO_MATCHING_PARENT) {
            message = format!("{message}. Some do not: {rejection_message}");
        }
        make_update("Accepted", ConditionStatus::True, "Accepted", message)
    } else {
        make_update("Accepted", ConditionStatus::False, "UnsupportedValue", dropped.clone())
    }];
    let mut problems: Vec<_> = accepted.iter().flat_map(|report| &report.unresolved_refs).collect();
    let mut seen = HashSet::new();
    problems.retain(|problem| seen.insert(&problem.message));
    let resolved = match problems.first() {
        Some(first) => {
            let messages = problems.iter().map(|problem| &problem.message).join("; ");
            let message = format!("requests for these backends get 500: {messages}");
            make_update("ResolvedRefs", ConditionStatus::False, first.reason, message)
        }
        None => {
            let message = "every backend is a Service that sidecars may use".to_owned();
            make_update("ResolvedRefs", ConditionStatus::True, "ResolvedRefs", message)
        }
    };
    updates.push(resolved);
    if serves && !dropped.is_empty() {
        // The Gateway API requires this message prefix.
        let message = format!("Dropped Rule: {dropped}");
        updates.push(make_update("PartiallyInvalid", ConditionStatus::True, "UnsupportedValue", message));
    }
    updates
}

/// Returns `true` if both have the same parents and conditions, in any order.
fn is_up_to_date(observed: &[ParentStatus], desired: &[ParentStatus]) -> bool {
    let is_same = |a: &ParentStatus, other: &ParentStatus| {
        let has = |condition: &Condition| other.conditions.contains(condition);
        a.parent_ref == other.parent_ref
            && a.conditions.len() == other.conditions.len()
            && a.conditions.iter().all(has)
    };
    observed.len() == desired.len()
        && desired.iter().all(|desired| observed.iter().any(|observed| is_same(observed, desired)))
}

#[cfg(test)]
mod tests {
    use crds::policy::SidecarPolicy;
    use operator_injection::index::{ObjectKey, PolicyInfo, RouteKind};
    use serde_json::json;

    use super::*;
    use crate::controller::testing;

    const BACKEND_REFS: &str = "backendRefs: [{name: next, port: 80}]";

    fn index() -> Index {
        let index = Index::default();
        for name in ["web", "next"] {
            testing::add_service(&index, "shop", name, &[("http", 80), ("alt", 81)]);
        }
        index
    }

    /// Adds a policy that captures port 80 of `web`. `extra_fields` is merged into its listener.
    fn add_capturing_policy(index: &Index, name: &str, extra_fields: serde_json::Value) {
        let mut listener = json!({"name": "web", "service": {"name": "web", "port": 80}});
        listener.as_object_mut().unwrap().extend(extra_fields.as_object().unwrap().clone());
        let policy = json!({
            "apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy",
            "metadata": {"name": name, "namespace": "shop"}, "spec": {"http": [listener]},
        });
        let policy = operator_injection::index::MaybeParsed(Ok(serde_json::from_value(policy).unwrap()));
        index.policies.set(ObjectKey::new("shop", name), PolicyInfo::parse(policy));
    }

    fn add_route(index: &Index, parent: &str, rules: &str) {
        let parent = format!("{{group: '', kind: Service, name: web{parent}}}");
        testing::add_http_route(
            index,
            "shop",
            "a",
            &format!("{{parentRefs: [{{name: gateway}}, {parent}], rules: [{rules}]}}"),
        );
    }

    fn pending_statuses(index: &Index) -> Vec<DesiredRouteStatus> {
        changed_statuses(index, &testing::context().settings, Timestamp::UNIX_EPOCH)
    }

    /// Returns the conditions of the only parent as (`TYPE=STATUS REASON`, message).
    fn conditions(index: &Index) -> Vec<(String, String)> {
        let statuses = pending_statuses(index);
        let [DesiredRouteStatus { parents, .. }] = &statuses[..] else { panic!("{statuses:?}") };
        let [parent] = &parents[..] else { panic!("{parents:?}") };
        assert_eq!(parent.parent_ref.name, "web");
        let summarize = |condition: &Condition| {
            (
                format!("{}={} {}", condition.type_, condition.status, condition.reason),
                condition.message.clone(),
            )
        };
        parent.conditions.iter().map(summarize).collect()
    }

    fn condition_summaries(index: &Index) -> Vec<String> {
        conditions(index).into_iter().map(|(condition, _)| condition).collect()
    }

    #[test]
    fn route_gets_status_once_service_captured() {
        let index = index();
        add_route(&index, "", &format!("{{{BACKEND_REFS}}}"));
        assert_eq!(pending_statuses(&index), [], "no sidecar uses the route");
        add_capturing_policy(&index, "data", json!({}));
        assert_eq!(condition_summaries(&index), ["Accepted=True Accepted", "ResolvedRefs=True ResolvedRefs"]);
        add_route(&index, ", port: 81", &format!("{{{BACKEND_REFS}}}"));
        assert_eq!(condition_summaries(&index), ["Accepted=False NoMatchingParent"]);
    }

    #[test]
    fn route_rejected_if_only_tcp_captured() {
        let index = index();
        add_route(&index, "", &format!("{{{BACKEND_REFS}}}"));
        let policy = json!({
            "apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy", "metadata": {"name": "data", "namespace": "shop"},
            "spec": {"tcp": [{"name": "web", "service": {"name": "web", "port": 80}}]},
        });
        let policy = operator_injection::index::MaybeParsed(Ok(serde_json::from_value(policy).unwrap()));
        index.policies.set(ObjectKey::new("shop", "data"), PolicyInfo::parse(policy));
        assert_eq!(condition_summaries(&index), ["Accepted=False NoMatchingParent"]);
        add_capturing_policy(&index, "other", json!({}));
        assert_eq!(conditions(&index)[0].1, "sidecars use this route");
    }

    #[test]
    fn reports_unsupported_rules_and_missing_backends() {
        let index = index();
        add_capturing_policy(&index, "data", json!({}));
        let extension = "filters: [{type: ExtensionRef, extensionRef: {group: a, kind: b, name: c}}]";
        add_route(
            &index,
            "",
            &format!(
                "{{{BACKEND_REFS}}}, {{{extension}, {BACKEND_REFS}}}, {{backendRefs: [{{name: gone, port: 80}}]}}"
            ),
        );
        let actual = conditions(&index);
        let expected = [
            "Accepted=True Accepted",
            "ResolvedRefs=False BackendNotFound",
            "PartiallyInvalid=True UnsupportedValue",
        ];
        assert_eq!(condition_summaries(&index), expected);
        assert!(actual[1].1.contains("Service shop/gone does not exist"), "{actual:?}");
        assert!(
            actual[2].1.starts_with("Dropped Rule") && actual[2].1.contains("rule 2 get 500"),
            "{actual:?}"
        );

        add_route(&index, "", &format!("{{{extension}, {BACKEND_REFS}}}"));
        assert_eq!(condition_summaries(&index)[0], "Accepted=False UnsupportedValue");
    }

    #[test]
    fn route_accepted_if_any_policy_uses_it() {
        let index = index();
        add_capturing_policy(&index, "a", json!({"routes": [{"name": "own"}]}));
        add_route(&index, "", &format!("{{{BACKEND_REFS}}}"));
        assert_eq!(condition_summaries(&index), ["Accepted=False NotAllowedByListeners"]);
        add_capturing_policy(&index, "b", json!({}));
        let message = "sidecars use this route. Some do not: a listener for Service shop/web defines its own routes in its policy";
        assert_eq!(conditions(&index)[0], ("Accepted=True Accepted".to_owned(), message.to_owned()));
        add_capturing_policy(&index, "a", json!({"service": {"name": "web", "port": 81}}));
        add_route(&index, ", port: 80", &format!("{{{BACKEND_REFS}}}"));
        assert_eq!(
            conditions(&index)[0].1,
            "sidecars use this route",
            "the route does not apply to the other port"
        );
        add_capturing_policy(&index, "b", json!({"routes": [{"name": "own"}]}));
        assert_eq!(
            condition_summaries(&index),
            ["Accepted=False NotAllowedByListeners"],
            "preferred over a port mismatch"
        );
    }

    #[test]
    fn skips_write_if_only_order_differs() {
        let index = index();
        add_capturing_policy(&index, "data", json!({}));
        add_route(&index, "", &format!("{{{BACKEND_REFS}}}"));
        let statuses = pending_statuses(&index);
        let [status] = &statuses[..] else { panic!("one route") };
        let set_status = |change: fn(&mut RouteInfo)| {
            let key = status.route.key.clone();
            let mut info = RouteInfo::clone(&index.routes(RouteKind::Http).get(&key).unwrap());
            info.status.clone_from(&status.parents);
            change(&mut info);
            index.routes(RouteKind::Http).set(key, Some(info));
        };
        set_status(|info| info.status[0].conditions.reverse());
        assert_eq!(pending_statuses(&index), []);
        set_status(|info| info.status[0].conditions[0].status = "False".to_owned());
        assert_eq!(pending_statuses(&index).len(), 1);

        set_status(|_| {});
        let accepted = json!({
            "type": "Accepted", "status": "False", "reason": "TooLarge", "message": "", "lastTransitionTime": "2026-12-01T00:00:00Z",
        });
        let key = ObjectKey::new("shop", "data");
        let mut policy = SidecarPolicy::clone(index.policies.get(&key).unwrap().policy.as_ref().unwrap());
        policy.status = Some(serde_json::from_value(json!({"conditions": [accepted]})).unwrap());
        index.policies.set(key, PolicyInfo::parse(operator_injection::index::MaybeParsed(Ok(policy))));
        assert_eq!(pending_statuses(&index)[0].parents, [], "the policy is rejected");

        index.policies.set(ObjectKey::new("shop", "data"), None);
        assert_eq!(pending_statuses(&index)[0].parents, [], "no sidecar uses the route any more");
    }
}
