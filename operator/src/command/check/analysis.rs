//! Checks the status of a cluster's policies and the labels of its namespaces.

use crds::policy::{ClusterSidecarPolicy, SidecarPolicy, SidecarPolicyStatus, conditions};
use k8s_openapi::{
    api::core::v1::Namespace,
    apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta},
};
use kube::{
    Api, Client, Resource,
    api::ListParams,
    core::{DeserializeGuard, object::HasStatus},
};
use serde::de::DeserializeOwned;

use crate::{
    command::{
        finding::{Finding, Severity},
        manifests::labels,
    },
    controller::PERMISSIVE_MESSAGE,
};

/// Maximum number of objects per list response.
const PAGE_SIZE: u32 = 200;

/// Conditions in dependency order. The root cause is the first one that is False, or else Unknown.
const CONDITIONS_IN_DEPENDENCY_ORDER: [&str; 4] =
    [conditions::ACCEPTED, conditions::RESOLVED_REFS, conditions::PROGRAMMED, conditions::READY];
/// Condition reason while the operator is still polling the sidecars.
const PENDING_REASON: &str = "Pending";

/// Checks `only_namespace`, or all namespaces if it is `None`. If the user cannot list policies cluster-wide,
/// checks only the namespace named by `user_scope`.
pub(super) async fn check_policies_and_namespaces(
    client: &Client,
    only_namespace: Option<&str>,
    user_scope: &str,
) -> Vec<Finding> {
    let all = Api::<DeserializeGuard<SidecarPolicy>>::all(client.clone());
    let namespace = match only_namespace {
        None if is_forbidden(all.list_metadata(&ListParams::default().limit(1)).await) => Some(user_scope),
        only_namespace => only_namespace,
    };
    let mut findings = Vec::new();
    let user_scope = match namespace {
        Some(namespace) => Api::<DeserializeGuard<SidecarPolicy>>::namespaced(client.clone(), namespace),
        None => Api::all(client.clone()),
    };
    findings.extend(check_policies(&user_scope, namespace).await);
    if namespace.is_none() {
        findings.extend(
            check_policies(&Api::<DeserializeGuard<ClusterSidecarPolicy>>::all(client.clone()), None).await,
        );
    }
    findings.extend(check_namespaces(client, namespace).await);
    findings
}

fn is_forbidden<T>(response: Result<T, kube::Error>) -> bool {
    matches!(response, Err(kube::Error::Api(status)) if status.is_forbidden())
}

/// Returns one summary finding for the healthy policies, and one finding per problem.
async fn check_policies<K>(api: &Api<DeserializeGuard<K>>, namespace: Option<&str>) -> Vec<Finding>
where
    K: Resource<DynamicType = ()>
        + HasStatus<Status = SidecarPolicyStatus>
        + Clone
        + DeserializeOwned
        + std::fmt::Debug,
{
    let kind = K::kind(&());
    let mut findings = Vec::new();
    let mut total = 0;
    let mut healthy = 0;
    let mut params = ListParams::default().limit(PAGE_SIZE);
    loop {
        let page = match api.list(&params).await {
            Ok(page) => page,
            Err(kube::Error::Api(status)) if status.is_not_found() => {
                return vec![Finding::new(
                    Severity::Note,
                    format!("the cluster has no {kind}: its CRD is not installed"),
                )];
            }
            Err(error) => return vec![Finding::unknown(&format!("each {kind}"), &error)],
        };
        for policy in &page.items {
            let problems = match &policy.0 {
                Ok(policy) => status_problems(policy.meta(), policy.status()),
                Err(invalid) => {
                    vec![(
                        Severity::Error,
                        format!("this operator version cannot parse it: {}", invalid.error),
                    )]
                }
            };
            let metadata = policy.meta();
            let prefix =
                metadata.namespace.as_ref().map(|namespace| format!("{namespace}/")).unwrap_or_default();
            let name = metadata.name.as_deref().unwrap_or_default();
            total += 1;
            healthy += usize::from(problems.iter().all(|(severity, _)| *severity == Severity::Ok));
            findings.extend(
                problems
                    .into_iter()
                    .map(|(severity, text)| Finding::new(severity, format!("{kind} {prefix}{name}: {text}"))),
            );
        }
        match page.metadata.continue_.filter(|token| !token.is_empty()) {
            Some(token) => params.continue_token = Some(token),
            None => break,
        }
    }
    if healthy > 0 {
        let prefix = namespace.map(|namespace| format!(" in namespace {namespace}")).unwrap_or_default();
        let (noun, verb) = if total == 1 { ("object", "is") } else { ("objects", "are") };
        let text = format!("{healthy} of {total} {kind} {noun}{prefix} {verb} healthy");
        findings.insert(0, Finding::new(Severity::Ok, text));
    }
    findings
}

/// Returns the problems that a policy's status reports.
fn status_problems(metadata: &ObjectMeta, status: Option<&SidecarPolicyStatus>) -> Vec<(Severity, String)> {
    let Some(status) = status.filter(|status| !status.conditions.is_empty()) else {
        return vec![(
            Severity::Error,
            "not reconciled by any operator yet: see the operator's log".to_owned(),
        )];
    };
    let mut problems = Vec::new();
    if status.observed_generation < metadata.generation {
        problems.push((Severity::Error, "the operator has not reconciled its latest generation".to_owned()));
    }
    let find_condition = |kind: &str| status.conditions.iter().find(|condition| condition.type_ == kind);
    let describe = |condition: &Condition| format!("{}: {}", condition.reason, condition.message);
    let cause = CONDITIONS_IN_DEPENDENCY_ORDER
        .iter()
        .filter_map(|kind| find_condition(kind))
        .filter(|condition| condition.status != "True")
        .min_by_key(|condition| condition.status != "False");
    match cause {
        Some(condition) if condition.status == "False" => {
            problems.push((Severity::Error, describe(condition)))
        }
        Some(condition) if condition.reason != PENDING_REASON => {
            problems.push((Severity::Note, describe(condition)))
        }
        _ => {}
    }
    for (kind, problem_status, severity) in [
        (conditions::HEALTHY, "False", Severity::Error),
        (conditions::ENFORCED, "False", Severity::Error),
        (conditions::ENFORCED, "Unknown", Severity::Note),
        (conditions::EFFECTIVE, "False", Severity::Note),
        (conditions::REPLACED, "False", Severity::Note),
        (conditions::CONFLICTED, "True", Severity::Note),
    ] {
        problems.extend(
            find_condition(kind)
                .filter(|condition| condition.status == problem_status)
                .map(|matched| (severity, describe(matched))),
        );
    }
    // Permissive is a choice, and `Enforced` already reports a bypass of Strict as an error.
    let mutual_tls =
        find_condition(conditions::MUTUAL_TLS).filter(|condition| condition.reason != PENDING_REASON);
    problems.extend(mutual_tls.map(|condition| {
        let is_as_requested = condition.status == "True" || condition.message == PERMISSIVE_MESSAGE;
        let severity = if is_as_requested { Severity::Ok } else { Severity::Note };
        (severity, format!("MutualTLS is {} ({}): {}", condition.status, condition.reason, condition.message))
    }));
    for (count, state) in [(status.pods.missed, "no sidecar"), (status.pods.outdated, "an outdated sidecar")]
    {
        if count > 0 {
            problems.push((Severity::Note, format!("{count} of its pods have {state}: restart them")));
        }
    }
    problems
}

async fn check_namespaces(client: &Client, only_namespace: Option<&str>) -> Vec<Finding> {
    let api = Api::<Namespace>::all(client.clone());
    let unknown = |error: &kube::Error| vec![Finding::unknown("namespace labels", error)];
    if let Some(only_namespace) = only_namespace {
        return api
            .get_metadata(only_namespace)
            .await
            .map_or_else(|error| unknown(&error), |object| check_namespace_labels(&object.metadata));
    }
    let mut findings = Vec::new();
    let mut params = ListParams::default().limit(PAGE_SIZE);
    loop {
        let page = match api.list_metadata(&params).await {
            Ok(page) => page,
            Err(error) => return unknown(&error),
        };
        findings.extend(page.items.iter().flat_map(|namespace| check_namespace_labels(&namespace.metadata)));
        match page.metadata.continue_.filter(|token| !token.is_empty()) {
            Some(token) => params.continue_token = Some(token),
            None => return findings,
        }
    }
}

fn check_namespace_labels(namespace: &ObjectMeta) -> Vec<Finding> {
    let name = namespace.name.as_deref().unwrap_or_default();
    let warnings = labels::ineffective_labels(namespace).into_iter();
    warnings.map(|warnings| Finding::new(Severity::Error, format!("Namespace {name}: {warnings}"))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn problems_for(status: &Value) -> Vec<(Severity, String)> {
        let metadata = ObjectMeta { generation: Some(2), ..ObjectMeta::default() };
        let status: Option<SidecarPolicyStatus> = serde_json::from_value(status.clone()).unwrap();
        status_problems(&metadata, status.as_ref())
    }

    fn condition(kind: &str, status: &str) -> Value {
        json!({"type": kind, "status": status, "reason": "Why", "message": "do this", "lastTransitionTime": "2026-01-01T00:00:00Z"})
    }

    #[test]
    fn reports_only_root_cause_condition() {
        let status = |conditions: Value| json!({"observedGeneration": 2, "conditions": conditions});
        let healthy = ["Accepted", "ResolvedRefs", "Programmed", "Ready"].map(|kind| condition(kind, "True"));
        assert!(problems_for(&status(json!(healthy))).is_empty());
        let failing = json!([
            condition("Accepted", "True"),
            condition("ResolvedRefs", "False"),
            condition("Ready", "False")
        ]);
        assert_eq!(problems_for(&status(failing)), [(Severity::Error, "Why: do this".to_owned())]);
        let inconclusive = json!([condition("Programmed", "Unknown"), condition("Conflicted", "True")]);
        assert!(problems_for(&status(inconclusive)).iter().all(|(severity, _)| *severity == Severity::Note));
        let unhealthy = json!([condition("Ready", "True"), condition("Healthy", "False")]);
        assert_eq!(problems_for(&status(unhealthy)).len(), 1);
    }

    #[test]
    fn reports_bypass_conditions() {
        for (enforced, severity) in [("False", Severity::Error), ("Unknown", Severity::Note)] {
            let status = json!({"observedGeneration": 2, "conditions": [condition("Enforced", enforced)]});
            assert_eq!(problems_for(&status), [(severity, "Why: do this".to_owned())]);
        }
    }

    #[test]
    fn reports_pending_restart() {
        let status = json!({"observedGeneration": 2, "conditions": [condition("Ready", "True")], "pods": {"outdated": 3}});
        let message = "3 of its pods have an outdated sidecar: restart them";
        assert_eq!(problems_for(&status), [(Severity::Note, message.to_owned())]);
    }

    #[test]
    fn unobserved_policy_is_error() {
        assert_eq!(problems_for(&Value::Null)[0].0, Severity::Error);
        let stale = json!({"observedGeneration": 1, "conditions": [condition("Ready", "True")], "pods": {"missed": 2}});
        let problems = problems_for(&stale);
        assert!(
            problems[0].1.contains("latest generation") && problems[1].1.starts_with("2 of its pods"),
            "{problems:?}"
        );
    }
}
