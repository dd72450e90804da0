//! Reports security settings that the last `kubectl apply` left empty.
//!
//! The CRDs and the chart's admission policy reject them, so this finds those that were applied without either.
//! Client-side apply drops a null, and only its annotation shows what the manifest said.

use crds::{
    empty_settings::{find_still_unset, remedy},
    policy::SidecarPolicy,
};
use kube::ResourceExt;
use operator_injection::index::{PolicyInfo, empty_features::LAST_APPLIED_ANNOTATION};
use serde_json::Value;

use super::conditions::{ConditionStatus, ConditionUpdate, ConditionUpdates};

/// Returns `updates` with Enforced set to False if the policy has empty settings. The policy stays Ready.
pub(super) fn with_empty_settings(updates: &ConditionUpdates, info: &PolicyInfo) -> ConditionUpdates {
    let mut updates = updates.clone();
    let paths = info.policy.as_deref().ok().and_then(find_in_last_applied).unwrap_or_default();
    if paths.is_empty() {
        return updates;
    }
    let describe = |path: &String| {
        format!("the last kubectl apply left {path} empty, which restricts nothing: {}", remedy(path))
    };
    let message = paths.iter().map(describe).collect::<Vec<_>>().join("; ");
    updates.enforced = Some(match updates.enforced.filter(|other| other.status == ConditionStatus::False) {
        Some(other) => {
            ConditionUpdate::new(other.status, other.reason, format!("{message}; {}", other.message))
        }
        None => ConditionUpdate::new(ConditionStatus::False, "EmptySetting", message),
    });
    updates
}

fn find_in_last_applied(policy: &SidecarPolicy) -> Option<Vec<String>> {
    let text = policy.annotations().get(LAST_APPLIED_ANNOTATION)?;
    let manifest: Value = serde_json::from_str(text).ok()?;
    Some(find_still_unset(&manifest, &serde_json::to_value(policy).ok()?))
}
