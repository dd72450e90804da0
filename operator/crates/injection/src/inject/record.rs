//! Builds the annotations that describe an injection, for users and for the controller, which watches only
//! metadata.

use crds::{
    names::{SIDECAR_CONTAINER, annotations},
    policy::SidecarPolicy,
};
use kube::ResourceExt;

use super::{
    DEFAULT_CONTAINER_ANNOTATION, InjectError, cache, describe_injection,
    pod::{self, PodView},
    pod_profile::PodProfile,
    template::SidecarTemplate,
};

/// Returns the annotations to set on an injected pod.
pub(super) fn injection_annotations(
    pod: &PodView<'_>,
    policy: &SidecarPolicy,
    template: &SidecarTemplate,
    profile: &PodProfile,
) -> Result<Vec<(&'static str, String)>, InjectError> {
    let name = policy.name_any();
    let generation = policy.metadata.generation.unwrap_or_default();
    let mut record = vec![
        (annotations::INJECTED_POLICY, name.clone()),
        (annotations::INJECTED_GENERATION, generation.to_string()),
        (annotations::SIDECAR_TEMPLATE_HASH, template.hash()?),
        (annotations::INJECTION_DECISION, describe_injection(&name, generation)),
        (annotations::SERVICE_ACCOUNT, pod.service_account().to_owned()),
    ];
    match profile.to_annotation() {
        Some(profile) => record.push((annotations::POD_SPEC_SUMMARY, profile)),
        // The manifest was copied from an injected pod and still has that pod's annotation. Overwrite it with
        // an empty profile.
        None if pod.annotation(annotations::POD_SPEC_SUMMARY).is_some() => {
            record.push((annotations::POD_SPEC_SUMMARY, "{}".to_owned()));
        }
        None => {}
    }
    if pod.annotation(annotations::INJECT).is_none() {
        // The pod was opted in by its namespace. Record the opt-in on the pod, because the namespace label
        // may change later.
        record.push((annotations::INJECT, "true".to_owned()));
    }
    let containers = pod.containers().iter().map(pod::name);
    let first = containers.into_iter().find(|name| !name.is_empty() && *name != SIDECAR_CONTAINER);
    if pod.annotation(DEFAULT_CONTAINER_ANNOTATION).is_none() {
        record.extend(first.map(|first| (DEFAULT_CONTAINER_ANNOTATION, first.to_owned())));
    }
    record.extend(
        cache::add_safe_to_evict(pod, &policy.spec).map(|names| (cache::SAFE_TO_EVICT_ANNOTATION, names)),
    );
    Ok(record)
}
