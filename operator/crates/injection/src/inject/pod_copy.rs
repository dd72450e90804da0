//! Handles pods created by `kubectl debug POD --copy-to`. Such a copy has the sidecar but no annotations,
//! labels or probes, so its policy is identified from the ConfigMap that it mounts.

use std::sync::Arc;

use crds::{
    names::{annotations, volumes},
    policy::SidecarPolicy,
};
use kube::ResourceExt;
use serde_json::{Map, Value};

use super::{
    InjectDecision, InjectError, InjectRequest, InjectSettings, PlatformInfo, inject, injection_annotations,
    patch::{self, add},
    pod::{self, PodView},
    pod_profile::PodProfile,
    select,
    template::SidecarTemplate,
    uninject,
};

/// Returns the decision for a copied pod, or `None` if the pod is not a copy.
pub(super) fn decide_for_copied_pod(
    request: &InjectRequest<'_>,
    policies: &[Arc<SidecarPolicy>],
    platform: PlatformInfo,
    settings: &InjectSettings,
) -> Option<Result<InjectDecision, InjectError>> {
    let pod = PodView::new(request.pod);
    if pod.recorded_policy().is_some() {
        return None;
    }
    pod.volume(volumes::TOKEN)?;
    let config_map = pod.config_map_name()?;
    let name = select::policy_for_config_map(policies, request.namespace, config_map);
    let policy = name.and_then(|name| select::resolve_recorded_policy(policies, request.namespace, &name));
    match (pod.sidecar(), policy) {
        (Some(sidecar), _) if !pod::mounts_config(sidecar) => None,
        (Some(_), Some(policy)) => {
            Some(keep_existing_sidecar(request, &policy, policies, platform, settings))
        }
        (Some(_), None) => {
            let reason = "it was copied with its sidecar, whose policy no longer exists".to_owned();
            let warnings = vec![format!("the pod's sidecar is left unchanged: {reason}")];
            Some(Ok(InjectDecision::Skip { reason, patch: Vec::new(), warnings }))
        }
        // `--keep-init-containers=false` removed the sidecar but left its volumes and host aliases.
        (None, Some(policy)) => {
            let stripped = strip_sidecar_leftovers(request.pod, &policy)?;
            let decision =
                inject(&InjectRequest { pod: &stripped, ..*request }, policies, platform, settings);
            Some(Ok(rebase_patch_onto_original_pod(request.pod, &stripped, decision)))
        }
        (None, None) => None,
    }
}

/// Restores the injection annotations on a copied pod. The sidecar container is left unchanged, because it
/// may be the one being debugged.
fn keep_existing_sidecar(
    request: &InjectRequest<'_>,
    policy: &SidecarPolicy,
    policies: &[Arc<SidecarPolicy>],
    platform: PlatformInfo,
    settings: &InjectSettings,
) -> Result<InjectDecision, InjectError> {
    let pod = PodView::new(request.pod);
    let image = pod.sidecar().and_then(|sidecar| sidecar["image"].as_str()).unwrap_or_default();
    let profile = PodProfile::from_pod(&pod, platform);
    let template = SidecarTemplate::new(policy, &pod.annotations()?, &profile, platform, image, settings)?;
    let record = patch::set_annotations(&pod, injection_annotations(&pod, policy, &template, &profile)?);
    let annotated = patch::apply(request.pod, &record);
    let mut decision = inject(&InjectRequest { pod: &annotated, ..*request }, policies, platform, settings);
    if let InjectDecision::Inject { patch, warnings, .. } = &mut decision {
        patch.splice(..0, record);
        // The warnings were already reported for the original pod.
        warnings.clear();
    }
    Ok(decision)
}

/// Removes the volumes and host aliases left by the original injection, and annotates the pod to use the same
/// policy.
fn strip_sidecar_leftovers(pod: &Value, policy: &SidecarPolicy) -> Option<Value> {
    let name = policy.name_any();
    let annotate = |pod: &Value, key: &str, value: &str| {
        let annotation = vec![(key, value.to_owned())];
        patch::apply(pod, &patch::set_annotations(&PodView::new(pod), annotation))
    };
    let stripped = uninject::without_sidecar(&annotate(pod, annotations::INJECTED_POLICY, &name));
    stripped.get("metadata")?.as_object()?;
    Some(annotate(&stripped, annotations::POLICY, crds::names::first_policy_name(&name)))
}

/// Rewrites a patch computed for `stripped` so that it applies to `pod`. Changed fields are replaced in full.
pub(super) fn rebase_patch_onto_original_pod(
    pod: &Value,
    stripped: &Value,
    decision: InjectDecision,
) -> InjectDecision {
    let InjectDecision::Inject { policy, generation, patch, warnings } = decision else { return decision };
    let injected = patch::apply(stripped, &patch);
    let mut patch = Vec::new();
    for section in ["metadata", "spec"] {
        let fields = |pod: &Value| pod.get(section).and_then(Value::as_object).cloned().unwrap_or_default();
        let (before, after): (Map<String, Value>, Map<String, Value>) = (fields(pod), fields(&injected));
        let removed = before.iter().filter(|(key, value)| value.is_array() && !after.contains_key(*key));
        patch.extend(removed.map(|(key, _)| add(&format!("/{section}/{key}"), Value::Array(Vec::new()))));
        let changed = after.iter().filter(|(key, value)| before.get(*key) != Some(value));
        patch.extend(changed.map(|(key, value)| add(&format!("/{section}/{key}"), value.clone())));
    }
    InjectDecision::Inject { policy, generation, patch, warnings }
}
