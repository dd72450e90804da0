//! Exposes policy status as metrics, for alerting and for clusters with many policies. Values are read from
//! the watch cache at scrape time, so a deleted policy leaves no stale series.

use std::{fmt, sync::Arc};

use crds::{
    metrics::Metric,
    policy::{PodCounts, RolloutPhase, SidecarPolicyStatus, conditions},
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use operator_injection::index::{Index, ObjectKey};
use prometheus_client::{
    collector::Collector, encoding::DescriptorEncoder, metrics::gauge::Gauge, registry::Registry,
};

crds::metrics! {
    /// The controller's metrics.
    pub(crate) const DESCRIPTORS;

    READY: Gauge = "sidecar_operator_policy_ready", &["policy_namespace", "policy"],
        "1 if the policy is Ready",
        "After an edit; the policy's conditions explain the problem. A ClusterSidecarPolicy has an empty `policy_namespace`";

    PODS: Gauge = "sidecar_operator_policy_pods", &["policy_namespace", "policy", "state"],
        "Pods that the policy selects, by state: `current` (up to date), `behind` (running a different \
         configuration), `outdated` (different sidecar container) or `missed` (no sidecar)",
        "After a rollout: restart the pods that are `outdated` or `missed`";

    HALTED: Gauge = "sidecar_operator_policy_rollout_halted", &["policy_namespace", "policy"],
        "1 if the rollout of a new image is halted because it failed in a canary pod. Only exported for \
         policies with `injection.rollout`",
        "After an image change; the policy's status names the failed pod";

    IMPAIRED: Gauge = "sidecar_operator_policy_impaired", &["policy_namespace", "policy"],
        "1 if a feature is degraded in the policy's sidecars, such as their identity or their key-value peers",
        "Always; the policy's Healthy condition names the first affected pod and the cause";
}

/// A value of the `state` label and the accessor for its pod count.
type PodStateLabel = (&'static str, fn(&PodCounts) -> u32);

const POD_STATES: [PodStateLabel; 4] = [
    ("current", |pods| pods.current),
    ("behind", |pods| pods.behind),
    ("outdated", |pods| pods.outdated),
    ("missed", |pods| pods.missed),
];

/// A 0/1 gauge and the function that derives it from a policy status. `None` omits the series.
type BooleanGauge = (&'static Metric, fn(&SidecarPolicyStatus) -> Option<bool>);

const BOOLEAN_GAUGES: [BooleanGauge; 3] = [
    (&READY, |status| Some(has_condition(status, conditions::READY, |ready| ready.status == "True"))),
    (&HALTED, |status| Some(status.rollout.as_ref()?.phase == RolloutPhase::Halted)),
    (&IMPAIRED, |status| {
        Some(has_condition(status, conditions::HEALTHY, |healthy| {
            healthy.reason == conditions::IMPAIRED_REASON
        }))
    }),
];

fn has_condition(status: &SidecarPolicyStatus, type_: &str, predicate: fn(&Condition) -> bool) -> bool {
    status.conditions.iter().any(|condition| condition.type_ == type_ && predicate(condition))
}

/// Collects metrics for all policies. Only the leader exports them, because every replica would report the
/// same values.
#[derive(educe::Educe)]
#[educe(Debug)]
struct PolicyStatusCollector {
    #[educe(Debug(ignore))]
    index: Arc<Index>,
    leader_gauge: Gauge,
}

/// Registers the policy metrics. Call once per process. `leading` is 1 while this replica is the leader.
pub(crate) fn register(registry: &mut Registry, index: &Arc<Index>, leading: &Gauge) {
    let collector = PolicyStatusCollector { index: Arc::clone(index), leader_gauge: leading.clone() };
    registry.register_collector(Box::new(collector));
}

impl PolicyStatusCollector {
    /// Returns the status of every policy that has one, or nothing if this replica is not the leader.
    fn statuses(&self) -> Vec<(ObjectKey, SidecarPolicyStatus)> {
        if self.leader_gauge.get() == 0 {
            return Vec::new();
        }
        let namespaced =
            self.index.policies.entries().into_iter().map(|(key, info)| (key, info.policy.clone().ok()));
        let cluster_scoped = self
            .index
            .cluster_policies
            .entries()
            .into_iter()
            .map(|(key, info)| (key, info.policy().cloned()));
        namespaced
            .chain(cluster_scoped)
            .filter_map(|(key, policy)| Some((key, policy?.status.clone()?)))
            .collect()
    }
}

impl Collector for PolicyStatusCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let statuses = self.statuses();
        for (metric, is_set) in BOOLEAN_GAUGES {
            let mut family = metric.encode(&mut encoder)?;
            for (key, status) in &statuses {
                let labels = [("policy_namespace", &*key.namespace), ("policy", &*key.name)];
                if let Some(is_set) = is_set(status) {
                    family.encode_family(&labels)?.encode_gauge(&i64::from(is_set))?;
                }
            }
        }
        let mut pods = PODS.encode(&mut encoder)?;
        for (key, status) in &statuses {
            for (state, count) in POD_STATES {
                let labels =
                    [("policy_namespace", &*key.namespace), ("policy", &*key.name), ("state", state)];
                pods.encode_family(&labels)?.encode_gauge(&i64::from(count(&status.pods)))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crds::policy::SidecarPolicy;
    use operator_injection::index::PolicyInfo;
    use prometheus_client::encoding::text::encode;
    use serde_json::json;

    use super::*;
    use crate::controller::testing;

    #[test]
    fn only_leader_exports_policy_metrics() {
        let index = Arc::new(Index::default());
        let leading = Gauge::default();
        let mut registry = Registry::default();
        register(&mut registry, &index, &leading);
        let info = testing::add_policy(&index, "shop", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
        let mut policy = SidecarPolicy::clone(info.policy.as_ref().unwrap());
        let ready = json!({
            "type": "Ready", "status": "True", "reason": "Ready", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z",
        });
        let unhealthy = json!({
            "type": "Healthy", "status": "False", "reason": "Impaired", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z",
        });
        let status = json!({
            "pods": {"matched": 5, "current": 3, "missed": 2}, "conditions": [ready, unhealthy], "rollout": {"phase": "Halted"},
        });
        policy.status = Some(serde_json::from_value(status).unwrap());
        index
            .policies
            .set(info.key.clone(), Some(PolicyInfo { policy: Ok(Arc::new(policy)), ..(*info).clone() }));

        let page = || {
            let mut page = String::new();
            encode(&mut page, &registry).unwrap();
            page
        };
        assert!(!page().contains("shop"), "a follower must not export policy metrics");
        leading.set(1);
        let page = page();
        for line in [
            r#"sidecar_operator_policy_ready{policy_namespace="shop",policy="data"} 1"#,
            r#"sidecar_operator_policy_pods{policy_namespace="shop",policy="data",state="current"} 3"#,
            r#"sidecar_operator_policy_pods{policy_namespace="shop",policy="data",state="missed"} 2"#,
            r#"sidecar_operator_policy_rollout_halted{policy_namespace="shop",policy="data"} 1"#,
            r#"sidecar_operator_policy_impaired{policy_namespace="shop",policy="data"} 1"#,
        ] {
            assert!(page.lines().any(|actual| actual == line), "missing {line} in:\n{page}");
        }
    }
}
