//! Pod replacements by the operator. Attempts are recorded in the status so that a new leader can resume
//! them.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// An attempt to replace a pod whose sidecar does not match the policy.
#[apply(api_object)]
pub struct PodReplacement {
    /// UID of the pod.
    pub uid: String,

    /// Namespace of the pod.
    pub namespace: String,

    /// Name of the pod.
    pub pod: String,

    /// Evicting: the pod was evicted, and further evictions wait until its replacement is ready. Refused: the
    /// API server denied the eviction for now. Unfit: a replacement would not help or would not be created.
    /// Unchanged: the replacement had the same sidecar. Bare: it had no sidecar. After Unchanged or Bare, the
    /// owner's pods are skipped. Late: no replacement became ready in time.
    pub state: ReplacementState,

    /// When this state was entered.
    pub since: Time,

    /// The problem and a suggested fix.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde_with(skip_apply)]
    pub message: Option<String>,

    /// UID of the controller that replaces the pod. Empty if there is none.
    pub owner: String,

    /// Reference to the controller, used to read its desired replica count.
    pub controller: Option<ControllerReference>,

    /// Revision of the controller's pod template, if its pods have one.
    pub revision: String,

    /// Generation of the policy.
    pub generation: i64,

    /// Hash of the sidecar template expected in new pods.
    pub shape: String,

    /// Number of pods that the owning controller had.
    pub pods: u32,

    /// Number of the owning controller's pods that did not match the policy.
    pub different: u32,
}

/// The controller that recreates an evicted pod, such as a ReplicaSet.
#[apply(api_object)]
pub struct ControllerReference {
    /// API version of the object.
    pub api_version: String,
    /// Kind of the object.
    pub kind: String,
    /// Name of the object.
    pub name: String,
}

/// The state of a pod replacement.
#[apply(api_enum)]
#[derive(PartialOrd, Ord)]
pub enum ReplacementState {
    Unchanged,
    Bare,
    Late,
    Unfit,
    Refused,
    Evicting,
}

/// Deserializes the list of pod replacements and skips entries that fail to parse. An entry written by
/// another release must not make the whole policy unreadable.
pub(super) fn deserialize_lenient<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<PodReplacement>, D::Error> {
    let entries = Option::<Vec<Value>>::deserialize(deserializer)?.unwrap_or_default();
    Ok(entries.into_iter().filter_map(|entry| serde_json::from_value(entry).ok()).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::policy::SidecarPolicyStatus;

    #[test]
    fn status_skips_unparsable_replacements() {
        let known = json!({
            "uid": "u", "namespace": "a", "pod": "web", "state": "Late", "since": "2026-01-01T00:00:00Z", "owner": "o", "revision": "",
            "generation": 1, "shape": "0", "pods": 1, "different": 1,
        });
        let mut unknown = known.clone();
        unknown["state"] = json!("Dancing");
        let status = json!({"replacements": [unknown, known, {"uid": "v"}]});
        let status: SidecarPolicyStatus = serde_json::from_value(status).unwrap();
        assert_eq!(status.replacements.len(), 1);
        let none: SidecarPolicyStatus = serde_json::from_value(json!({"replacements": null})).unwrap();
        assert!(none.replacements.is_empty());
    }
}
