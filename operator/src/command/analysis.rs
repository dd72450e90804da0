//! What is the matter with the policies of a cluster, by their status, and with the labels of its namespaces.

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

use super::{
    finding::{Finding, Mark},
    labels,
};

/// Objects in one response.
const PAGE: u32 = 200;

/// Each needs the one before: the first that is not True is the cause.
const CHAIN: [&str; 4] =
    [conditions::ACCEPTED, conditions::RESOLVED_REFS, conditions::PROGRAMMED, conditions::READY];
/// The reason while sidecars are being asked.
const PENDING: &str = "Pending";

/// Of all namespaces, or of `only` one. A user who may not see all gets those of `own`.
pub(super) async fn findings(client: &Client, only: Option<&str>, own: &str) -> Vec<Finding> {
    let all = Api::<DeserializeGuard<SidecarPolicy>>::all(client.clone());
    let namespace = match only {
        None if is_forbidden(all.list_metadata(&ListParams::default().limit(1)).await) => Some(own),
        only => only,
    };
    let mut findings = Vec::new();
    let own = match namespace {
        Some(namespace) => Api::<DeserializeGuard<SidecarPolicy>>::namespaced(client.clone(), namespace),
        None => Api::all(client.clone()),
    };
    findings.extend(policies(&own, namespace).await);
    if namespace.is_none() {
        findings.extend(
            policies(&Api::<DeserializeGuard<ClusterSidecarPolicy>>::all(client.clone()), None).await,
        );
    }
    findings.extend(namespaces(client, namespace).await);
    findings
}

fn is_forbidden<T>(response: Result<T, kube::Error>) -> bool {
    matches!(response, Err(kube::Error::Api(status)) if status.is_forbidden())
}

/// Those that are as they should be in one line, and one for each thing that is not.
async fn policies<K>(api: &Api<DeserializeGuard<K>>, namespace: Option<&str>) -> Vec<Finding>
where
    K: Resource<DynamicType = ()>
        + HasStatus<Status = SidecarPolicyStatus>
        + Clone
        + DeserializeOwned
        + std::fmt::Debug,
{
    let kind = K::kind(&());
    let (mut findings, mut all, mut good) = (Vec::new(), 0, 0);
    let mut parameters = ListParams::default().limit(PAGE);
    loop {
        let page = match api.list(&parameters).await {
            Ok(page) => page,
            Err(kube::Error::Api(status)) if status.is_not_found() => {
                return vec![Finding::new(
                    Mark::Note,
                    format!("the cluster has no {kind}: its CRD is not installed"),
                )];
            }
            Err(error) => return vec![Finding::unknown(&format!("each {kind}"), &error)],
        };
        for policy in &page.items {
            let found = match &policy.0 {
                Ok(policy) => judged(policy.meta(), policy.status()),
                Err(invalid) => {
                    vec![(Mark::Bad, format!("this release cannot read it: {}", invalid.error))]
                }
            };
            let metadata = policy.meta();
            let place =
                metadata.namespace.as_ref().map(|namespace| format!("{namespace}/")).unwrap_or_default();
            let name = metadata.name.as_deref().unwrap_or_default();
            all += 1;
            good += usize::from(found.is_empty());
            findings.extend(
                found
                    .into_iter()
                    .map(|(mark, text)| Finding::new(mark, format!("{kind} {place}{name}: {text}"))),
            );
        }
        match page.metadata.continue_.filter(|token| !token.is_empty()) {
            Some(token) => parameters.continue_token = Some(token),
            None => break,
        }
    }
    if good > 0 {
        let place = namespace.map(|namespace| format!(" of namespace {namespace}")).unwrap_or_default();
        let text = format!("{good} of {all} {kind} objects{place} are as they should be");
        findings.insert(0, Finding::new(Mark::Good, text));
    }
    findings
}

/// What a policy's status says that its author should know.
fn judged(metadata: &ObjectMeta, status: Option<&SidecarPolicyStatus>) -> Vec<(Mark, String)> {
    let Some(status) = status.filter(|status| !status.conditions.is_empty()) else {
        return vec![(Mark::Bad, "no operator has looked at it yet: its log says why".to_owned())];
    };
    let mut found = Vec::new();
    if status.observed_generation < metadata.generation {
        found.push((Mark::Bad, "the operator has not looked at its last edit".to_owned()));
    }
    let of = |kind: &str| status.conditions.iter().find(|condition| condition.type_ == kind);
    let said = |condition: &Condition| format!("{}: {}", condition.reason, condition.message);
    let cause = CHAIN.iter().filter_map(|kind| of(kind)).find(|condition| condition.status != "True");
    match cause {
        Some(condition) if condition.status == "False" => found.push((Mark::Bad, said(condition))),
        Some(condition) if condition.reason != PENDING => found.push((Mark::Note, said(condition))),
        _ => {}
    }
    for (kind, is_matter, mark) in [
        (conditions::HEALTHY, "False", Mark::Bad),
        (conditions::ENFORCED, "False", Mark::Bad),
        (conditions::ENFORCED, "Unknown", Mark::Note),
        (conditions::REPLACED, "False", Mark::Note),
        (conditions::CONFLICTED, "True", Mark::Note),
    ] {
        found.extend(of(kind).filter(|condition| condition.status == is_matter).map(|one| (mark, said(one))));
    }
    if status.pods.missed > 0 {
        found.push((Mark::Note, format!("{} of its pods have no sidecar: restart them", status.pods.missed)));
    }
    found
}

async fn namespaces(client: &Client, only: Option<&str>) -> Vec<Finding> {
    let api = Api::<Namespace>::all(client.clone());
    let unknown = |error: &kube::Error| vec![Finding::unknown("labels of namespaces", error)];
    if let Some(only) = only {
        return api
            .get_metadata(only)
            .await
            .map_or_else(|error| unknown(&error), |one| mislabelled(&one.metadata));
    }
    let (mut findings, mut parameters) = (Vec::new(), ListParams::default().limit(PAGE));
    loop {
        let page = match api.list_metadata(&parameters).await {
            Ok(page) => page,
            Err(error) => return unknown(&error),
        };
        findings.extend(page.items.iter().flat_map(|namespace| mislabelled(&namespace.metadata)));
        match page.metadata.continue_.filter(|token| !token.is_empty()) {
            Some(token) => parameters.continue_token = Some(token),
            None => return findings,
        }
    }
}

fn mislabelled(namespace: &ObjectMeta) -> Vec<Finding> {
    let name = namespace.name.as_deref().unwrap_or_default();
    let near = labels::near_misses(namespace).into_iter();
    near.map(|near| Finding::new(Mark::Bad, format!("Namespace {name}: {near}"))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn found(status: &Value) -> Vec<(Mark, String)> {
        let metadata = ObjectMeta { generation: Some(2), ..ObjectMeta::default() };
        let status: Option<SidecarPolicyStatus> = serde_json::from_value(status.clone()).unwrap();
        judged(&metadata, status.as_ref())
    }

    fn condition(kind: &str, status: &str) -> Value {
        json!({"type": kind, "status": status, "reason": "Why", "message": "do this", "lastTransitionTime": "2026-01-01T00:00:00Z"})
    }

    #[test]
    fn the_first_cause_is_reported_and_what_follows_from_it_is_not() {
        let status = |conditions: Value| json!({"observedGeneration": 2, "conditions": conditions});
        let good = ["Accepted", "ResolvedRefs", "Programmed", "Ready"].map(|kind| condition(kind, "True"));
        assert!(found(&status(json!(good))).is_empty());
        let bad = json!([
            condition("Accepted", "True"),
            condition("ResolvedRefs", "False"),
            condition("Ready", "False")
        ]);
        assert_eq!(found(&status(bad)), [(Mark::Bad, "Why: do this".to_owned())]);
        let doubtful = json!([condition("Programmed", "Unknown"), condition("Conflicted", "True")]);
        assert!(found(&status(doubtful)).iter().all(|(mark, _)| *mark == Mark::Note));
        let halted = json!([condition("Ready", "True"), condition("Healthy", "False")]);
        assert_eq!(found(&status(halted)).len(), 1);
    }

    #[test]
    fn reports_bypass_conditions() {
        for (enforced, mark) in [("False", Mark::Bad), ("Unknown", Mark::Note)] {
            let status = json!({"observedGeneration": 2, "conditions": [condition("Enforced", enforced)]});
            assert_eq!(found(&status), [(mark, "Why: do this".to_owned())]);
        }
    }

    #[test]
    fn a_policy_that_no_operator_has_seen_is_bad() {
        assert_eq!(found(&Value::Null)[0].0, Mark::Bad);
        let old = json!({"observedGeneration": 1, "conditions": [condition("Ready", "True")], "pods": {"missed": 2}});
        let found = found(&old);
        assert!(found[0].1.contains("last edit") && found[1].1.starts_with("2 of its pods"), "{found:?}");
    }
}
