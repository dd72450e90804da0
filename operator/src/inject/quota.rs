//! Tracks ResourceQuotas that reject containers without a CPU limit, and which pods they apply to.

use k8s_openapi::api::core::v1::{ResourceQuota, ScopedResourceSelectorRequirement};
use serde_json::Value;

use super::pod::PodView;

const CPU_LIMITS_RESOURCE: &str = "limits.cpu";

/// A ResourceQuota that restricts `limits.cpu`. Only its scopes are stored, which determine the pods that it
/// applies to.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct CpuQuota {
    scopes: Vec<ScopedResourceSelectorRequirement>,
}

impl CpuQuota {
    /// Returns `None` if the quota does not restrict `limits.cpu`.
    pub(crate) fn parse(quota: ResourceQuota) -> Option<Self> {
        let spec = quota.spec?;
        spec.hard?.contains_key(CPU_LIMITS_RESOURCE).then_some(())?;
        let exists = |scope_name| ScopedResourceSelectorRequirement {
            scope_name,
            operator: "Exists".to_owned(),
            values: None,
        };
        let mut scopes: Vec<_> = spec.scopes.unwrap_or_default().into_iter().map(exists).collect();
        scopes
            .extend(spec.scope_selector.and_then(|selector| selector.match_expressions).unwrap_or_default());
        Some(Self { scopes })
    }

    /// Returns `true` if the quota applies to every pod in its namespace.
    pub(super) fn applies_to_all_pods(&self) -> bool {
        self.scopes.is_empty()
    }

    pub(super) fn applies_to(&self, pod: &PodView<'_>) -> bool {
        self.scopes.iter().all(|scope| matches_scope(pod, scope))
    }
}

fn matches_scope(pod: &PodView<'_>, scope: &ScopedResourceSelectorRequirement) -> bool {
    let field = |key: &str| pod.spec.and_then(|spec| spec.get(key)).filter(|value| !value.is_null());
    match scope.scope_name.as_str() {
        "Terminating" => field("activeDeadlineSeconds").is_some(),
        "NotTerminating" => field("activeDeadlineSeconds").is_none(),
        // The sidecar has requests, so an injected pod is never BestEffort.
        "BestEffort" => false,
        "PriorityClass" => {
            let class = field("priorityClassName").and_then(Value::as_str).filter(|class| !class.is_empty());
            let listed =
                || class.is_some_and(|class| scope.values.iter().flatten().any(|value| value == class));
            match scope.operator.as_str() {
                "In" => listed(),
                "NotIn" => !listed(),
                "DoesNotExist" => class.is_none(),
                _ => class.is_some(),
            }
        }
        // Assume that other scopes match: an unnecessary limit is better than a rejected pod.
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn quota(spec: Value) -> Option<CpuQuota> {
        CpuQuota::parse(serde_json::from_value(json!({"metadata": {"name": "a"}, "spec": spec})).unwrap())
    }

    #[test]
    fn parses_only_cpu_limit_quotas() {
        assert!(quota(json!({"hard": {"limits.cpu": "10", "pods": "5"}})).is_some());
        assert!(quota(json!({"hard": {"requests.cpu": "10", "limits.memory": "5Gi"}})).is_none());
    }

    #[test]
    fn quota_applies_only_within_scopes() {
        let applies = |extra: Value, pod: Value| {
            let mut spec = json!({"hard": {"limits.cpu": "10"}});
            spec.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
            quota(spec).unwrap().applies_to(&PodView::new(&json!({"spec": pod})))
        };
        let class = |operator: &str, values: Value| json!({"scopeSelector": {"matchExpressions": [{"scopeName": "PriorityClass", "operator": operator, "values": values}]}});
        let none = json!({});
        let high = json!({"priorityClassName": "high"});
        for (scopes, expected_none, expected_high) in [
            (json!({}), true, true),
            (class("In", json!(["high"])), false, true),
            (class("NotIn", json!(["high"])), true, false),
            (class("DoesNotExist", Value::Null), true, false),
            (json!({"scopes": ["PriorityClass"]}), false, true),
            (json!({"scopes": ["NotTerminating"]}), true, true),
            (json!({"scopes": ["NotTerminating", "Terminating"]}), false, false),
            (json!({"scopes": ["NotBestEffort"]}), true, true),
        ] {
            assert_eq!(
                (applies(scopes.clone(), none.clone()), applies(scopes.clone(), high.clone())),
                (expected_none, expected_high),
                "{scopes}"
            );
        }
    }
}
