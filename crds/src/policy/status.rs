//! The status that the controller reports for a policy.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use super::{PodReplacement, RolloutStatus, replacement};
use crate::{schema, settings::is_default};

/// Condition types, in dependency order, and the reasons that readers of a status act on.
pub mod conditions {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

    /// The policy is valid.
    pub const ACCEPTED: &str = "Accepted";
    /// All referenced objects exist and allow the reference.
    pub const RESOLVED_REFS: &str = "ResolvedRefs";
    /// The sidecars are running the current configuration.
    pub const PROGRAMMED: &str = "Programmed";
    /// No sidecar is down, has a degraded feature such as a failing cache, or cannot deliver its calls. The
    /// status lists this condition only when it is not True.
    pub const HEALTHY: &str = "Healthy";
    /// Some pods lack this policy or one of its settings, because another policy for the same pods takes
    /// precedence. This condition is present only while it is True.
    pub const CONFLICTED: &str = "Conflicted";
    /// Traffic cannot bypass the policy's TLS and client authentication. The status lists this condition only
    /// as False (a bypass exists) or Unknown (one may exist).
    pub const ENFORCED: &str = "Enforced";
    /// The mesh's pods accept and send only mutual TLS, apart from `open` and `exclude`. This condition is
    /// present only while the policy has a mesh, or meshed pods remain after its removal.
    pub const MUTUAL_TLS: &str = "MutualTLS";
    /// Pods with an outdated or missing sidecar have been replaced, if the policy asks for replacement. The
    /// status lists this condition only when it is not True.
    pub const REPLACED: &str = "Replaced";
    /// Every setting has an effect, and the selectors match a pod. This condition is present only while it is
    /// False.
    pub const EFFECTIVE: &str = "Effective";
    /// The configuration is written, RBAC is granted, and no sidecar rejects the configuration.
    pub const READY: &str = "Ready";

    /// The sidecars are being polled. A change to this reason is not reported as a transition.
    pub const PENDING_REASON: &str = "Pending";
    /// No pod uses the policy or its mesh.
    pub const NO_PODS_REASON: &str = "NoPods";
    /// The mesh is in its default mode.
    pub const PERMISSIVE_REASON: &str = "Permissive";
    /// A sidecar has a problem.
    pub const IMPAIRED_REASON: &str = "Impaired";
    /// A sidecar does not respond to the operator.
    pub const UNREACHABLE_REASON: &str = "Unreachable";
    /// An access rule names a ServiceAccount that no pod uses.
    pub const ACCOUNT_NOT_IN_USE_REASON: &str = "AccountNotInUse";

    /// Returns `true` if a condition needs attention. A new policy has no pods, and Permissive mode is a choice.
    pub fn is_problem(condition: &Condition) -> bool {
        let healthy_status = if condition.type_ == CONFLICTED { "False" } else { "True" };
        condition.status != healthy_status
            && ![NO_PODS_REASON, PERMISSIVE_REASON].contains(&condition.reason.as_str())
    }
}

/// Maximum number of status conditions. The operator writes up to ten, and the rest are left for other
/// controllers.
const MAX_CONDITIONS: u32 = 16;

/// The most recently observed status of the policy.
#[apply(api_object_with_defaults)]
pub struct SidecarPolicyStatus {
    /// `metadata.generation` of the policy that this status describes.
    pub observed_generation: Option<i64>,

    /// Accepted, ResolvedRefs, Programmed and Ready are always present. Healthy, Enforced, Effective and
    /// Replaced appear only when not True, Conflicted only when True, and MutualTLS only with a mesh. Messages
    /// suggest a fix.
    #[schemars(length(max = MAX_CONDITIONS), transform = schema::map_list("type"))]
    #[serde_with(skip_apply)]
    pub conditions: Vec<Condition>,

    /// Counts of the pods that this policy applies to.
    pub pods: PodCounts,

    /// Status of the image rollout, if injection.rollout is set.
    pub rollout: Option<RolloutStatus>,

    /// Pods that are being replaced or cannot be replaced. Reported only if injection.onMissed or
    /// injection.onChange is `Restart`.
    #[serde(deserialize_with = "replacement::deserialize_lenient")]
    #[schemars(length(max = 1000), transform = schema::map_list("uid"))]
    pub replacements: Vec<PodReplacement>,
}

/// Counts of opted-in pods that have not terminated.
#[apply(api_object_with_defaults)]
#[derive(Copy, derive_more::Add)]
pub struct PodCounts {
    /// Pods that this policy applies to.
    pub matched: u32,
    /// Matched pods whose sidecar and configuration are up to date, as far as is known.
    pub current: u32,
    /// Pods whose sidecar is unreachable or has not reported yet. They are included in `current` because
    /// their annotations are up to date.
    #[serde(skip_serializing_if = "is_default")]
    pub unknown: u32,
    /// Matched pods whose sidecar container is up to date but is not running the current configuration. See
    /// the Programmed condition.
    #[serde(skip_serializing_if = "is_default")]
    pub behind: u32,
    /// Matched pods whose sidecar differs from that of new pods. Restart them to update.
    pub outdated: u32,
    /// Matched pods that have no sidecar, because they were created before opting in or while injection was
    /// off. Restart them to get one.
    pub missed: u32,
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn printer_columns_show_pod_counts() {
        let pods = PodCounts { matched: 7, current: 4, missed: 2, outdated: 1, ..PodCounts::default() };
        let status = SidecarPolicyStatus { pods, ..SidecarPolicyStatus::default() };
        let policy = json!({"status": status});
        let crd = crate::generate::policy_crd().unwrap();
        let columns = crd["spec"]["versions"][0]["additionalPrinterColumns"].as_array().unwrap();
        let column_value = |name: &str| -> Value {
            let column = columns.iter().find(|column| column["name"] == name).unwrap();
            let path = column["jsonPath"].as_str().unwrap().replace('.', "/");
            policy.pointer(&path).cloned().unwrap_or_default()
        };
        assert_eq!(["Matched", "Current", "Missed"].map(column_value), [7, 4, 2].map(Value::from));
    }
}
