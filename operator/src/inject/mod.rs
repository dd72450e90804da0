//! opt-in -> choose a policy -> parse the pod's overrides -> build the shape -> look for clashes -> patch.
//!
//! Pure: the webhook, `operator inject` and the controller's counts come from the same code. The pod is raw JSON and the
//! patch only adds, so that no field of the user's can be lost, whether this release knows it or not. Injecting twice is
//! injecting once: what a former pass recorded is kept, and only what has gone since is added.

pub mod allowed;
mod aws_region;
pub mod bounds;
pub(crate) mod captured;
mod clash;
pub mod cluster;
pub mod combine;
mod copied;
mod credentials;
mod error;
mod files;
pub mod limit_range;
mod overrides;
mod patch;
mod placement;
mod pod;
pub mod pod_shape;
mod proxy;
pub mod quota;
mod record;
mod resources;
pub mod rollout;
pub mod select;
pub mod services;
pub mod shape;
#[cfg(test)]
mod tests;
pub mod undo;

use std::{collections::BTreeMap, sync::Arc};

use bounds::Bounds;
use captured::Captured;
use combine::Conflict;
use crds::{
    names::{annotations, labels, policy_label, volumes},
    policy::SidecarPolicy,
};
pub use error::InjectError;
use kube::ResourceExt;
use limit_range::LimitRange;
pub use patch::PatchOperation;
use placement::Placement;
use pod::Pod;
use pod_shape::PodShape;
use record::record;
pub(crate) use resources::{CPU_LIMIT, MEMORY_LIMIT};
use select::Choice;
use serde_json::Value;
use services::Services;
use shape::Shape;

/// The default container of `kubectl exec` and `logs`.
const DEFAULT_CONTAINER: &str = "kubectl.kubernetes.io/default-container";
/// Cluster components start before any webhook can respond.
pub(crate) const SYSTEM_NAMESPACE: &str = "kube-system";

/// Why a pod has no sidecar though its namespace asks for one, and no policy can change that.
const ON_HOST_NETWORK: &str = "it uses its node's network";
const ON_WINDOWS: &str = "it runs on Windows";

/// What the operator was started with, as far as pods are shaped by it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// Image of the sidecar where the policy names none.
    pub sidecar_image: String,
    /// Pods of this namespace are never injected, or the operator could not start without itself.
    pub operator_namespace: String,
    /// The same of these, for which the API server does not ask the webhook.
    pub excluded_namespaces: Vec<String>,
    pub bounds: Bounds,
    /// What the names of Services end in, such as `cluster.local`.
    pub cluster_domain: String,
}

impl Settings {
    /// Without bounds.
    pub fn new(sidecar_image: impl Into<String>, operator_namespace: impl Into<String>) -> Self {
        Self {
            sidecar_image: sidecar_image.into(),
            operator_namespace: operator_namespace.into(),
            excluded_namespaces: Vec::new(),
            bounds: Bounds::default(),
            cluster_domain: "cluster.local".to_owned(),
        }
    }

    /// Namespaces whose pods never get a sidecar.
    pub(crate) fn never_injected(&self) -> impl Iterator<Item = &str> {
        let excluded = self.excluded_namespaces.iter().map(String::as_str);
        excluded.chain([SYSTEM_NAMESPACE, &self.operator_namespace])
    }
}

/// What the cluster can do for one pod, and asks of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Platform {
    /// Whether every kubelet that may run the pod knows native sidecars (1.29 or newer).
    pub native_sidecars: bool,
    /// Whether the namespace has a quota that refuses containers without a CPU limit.
    pub needs_cpu_limit: bool,
    /// What the namespace lets a container have.
    pub limit_range: LimitRange,
}

impl Platform {
    /// Kubernetes 1.29 or newer on every node, neither quota nor LimitRange.
    pub const NEW: Self =
        Self { native_sidecars: true, needs_cpu_limit: false, limit_range: LimitRange::OPEN };
}

/// A pod that is being created.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    pub pod: &'a Value,
    /// Namespace of the request: the pod itself often names none at admission.
    pub namespace: &'a str,
    /// Volumes that the pod will have in addition to those of its spec: a StatefulSet's claims, where its template is all there is yet.
    pub claims: &'a [&'a str],
    /// Its namespace asks for the sidecar where a pod says nothing itself.
    pub by_namespace: bool,
    /// Uid of the admission, by which the first pods of a new image are drawn; empty where there is none.
    pub uid: &'a str,
    /// Where the Services are known whose names a policy captures.
    pub services: &'a dyn Services,
}

/// What is done with a pod, and why.
#[derive(Debug, Clone, PartialEq)]
pub enum Decision {
    /// The pod gets the sidecar. An empty patch means that it has it already.
    Inject { policy: String, generation: i64, patch: Vec<PatchOperation>, warnings: Vec<String> },
    /// The pod stays as it is, but for a patch that says so where another component would miss the sidecar.
    Skip { reason: String, patch: Vec<PatchOperation>, warnings: Vec<String> },
    /// The pod opted in and cannot get the sidecar: it is refused, since it must not start bare.
    Deny { error: InjectError },
}

/// Decides about one pod.
pub fn inject(
    request: &Request<'_>,
    policies: &[Arc<SidecarPolicy>],
    platform: Platform,
    settings: &Settings,
) -> Decision {
    let pod = Pod::new(request.pod);
    let by_namespace = Value::from("true");
    let value = pod.annotation(annotations::INJECT).or(request.by_namespace.then_some(&by_namespace));
    let Some(value) = value else { return skip(format!("not annotated {}", annotations::INJECT)) };
    if value == "false" {
        return skip(format!("annotated {}: \"false\"", annotations::INJECT));
    }
    if let Some(reason) = excluded(&pod, request.namespace, settings) {
        let warnings = vec![format!("{} has no effect: {reason}", annotations::INJECT)];
        return Decision::Skip { reason, patch: Vec::new(), warnings };
    }
    let outcome = match value.as_str() {
        Some("true") => copied::decide(request, policies, platform, settings)
            .unwrap_or_else(|| opted_in(&pod, request, policies, platform, settings)),
        Some(value) => Err(InjectError::OptIn { value: value.to_owned() }),
        None => Err(InjectError::NotText { annotation: annotations::INJECT.to_owned() }),
    };
    outcome.unwrap_or_else(|error| Decision::Deny { error })
}

fn skip(reason: String) -> Decision {
    Decision::Skip { reason, patch: Vec::new(), warnings: Vec::new() }
}

impl Decision {
    /// The same for a pod that did not ask itself: what cannot have a sidecar at all, and what no policy is for, starts without one and is
    /// marked, so that the proof lets it pass.
    #[must_use]
    pub fn for_namespace(self, pod: &Value) -> Self {
        let error = match self {
            Self::Deny {
                error: error @ (InjectError::NoMatch { .. } | InjectError::HostNetwork | InjectError::Windows),
            } => error,
            decision => return decision,
        };
        let pod = Pod::new(pod);
        let reason = match &error {
            InjectError::NoMatch { namespace, .. } => {
                format!("no policy of namespace {namespace} selects it")
            }
            InjectError::HostNetwork => ON_HOST_NETWORK.to_owned(),
            _ => ON_WINDOWS.to_owned(),
        };
        let decision = format!("{}{reason}", annotations::DECISION_BARE);
        let warnings = vec![format!("the pod starts without a sidecar: {reason}")];
        Self::Skip {
            reason,
            patch: patch::annotations(&pod, vec![(annotations::DECISION, decision)]),
            warnings,
        }
    }
}

/// Whether a pod with these annotations can get the sidecar that its namespace asks for. None does that was found unable to have one, whatever
/// policies there are.
pub fn leaves_it_to_namespace(annotations: &BTreeMap<String, String>) -> bool {
    let decision = annotations.get(annotations::DECISION);
    let reason = decision.and_then(|decision| decision.strip_prefix(annotations::DECISION_BARE));
    let is_unable = reason.is_some_and(|reason| [ON_HOST_NETWORK, ON_WINDOWS].contains(&reason));
    !is_unable && !annotations.contains_key(annotations::INJECT) && !annotations.contains_key(pod::MIRROR)
}

/// Why pods such as this one are never injected.
fn excluded(pod: &Pod<'_>, namespace: &str, settings: &Settings) -> Option<String> {
    if pod.is_mirror() {
        return Some("a mirror pod cannot be changed".to_owned());
    }
    if settings.never_injected().any(|excluded| excluded == namespace) {
        return Some(format!("namespace {namespace} is never injected"));
    }
    None
}

fn opted_in(
    pod: &Pod<'_>,
    &Request { namespace, claims, uid, services, .. }: &Request<'_>,
    policies: &[Arc<SidecarPolicy>],
    platform: Platform,
    settings: &Settings,
) -> Result<Decision, InjectError> {
    pod.spec.ok_or(InjectError::NoSpec)?;
    clash::host(pod)?;
    let captured = |policy: &SidecarPolicy, placement| {
        Captured::new(pod, &policy.spec, placement, namespace, services, &settings.cluster_domain)
    };
    let annotations = pod.annotations()?;
    if let (Some(container), Some(recorded)) = (pod.sidecar(), pod.recorded_policy()) {
        if !pod::mounts_config(container) {
            return Err(InjectError::BrokenSidecar);
        }
        let policy = recorded_policy(policies, namespace, recorded)?;
        clash::configuration(pod, &policy)?;
        clash::group(pod, &policy)?;
        files::check(pod, &policy)?;
        let (pod_shape, image) = (PodShape::recorded(&annotations), rollout::image(&policy, settings, uid));
        let shape = Shape::new(&policy, &annotations, &pod_shape, platform, image, settings)?;
        allowed::within_bounds(&policy, &shape, settings)?;
        platform.limit_range.check(container)?;
        // A pod that was changed since gets the same refusals; the first pass has returned the warnings.
        clash::network(pod, &policy, shape.placement)?;
        let mut warnings = Vec::new();
        let current = shape::current_hashes(&policy, &annotations, platform, settings)?;
        if annotations.get(annotations::SHAPE_HASH).is_some_and(|recorded| !current.contains(recorded)) {
            warnings.push(format!(
                "the manifest's sidecar is older than what policy {} gives now: run operator inject on it again",
                policy.name_any()
            ));
        }
        let captured = captured(&policy, shape.placement);
        return Ok(complete(pod, container, &policy, &annotations, &shape, &captured, warnings));
    }
    clash::names(pod)?;
    let policy = chosen(policies, namespace, &pod.labels(), &annotations)?;
    clash::configuration(pod, &policy)?;
    clash::group(pod, &policy)?;
    clash::mounts(pod, claims, &policy)?;
    files::check(pod, &policy)?;
    credentials::check(pod, &policy)?;
    let pod_shape = PodShape::of(pod, platform);
    let image = rollout::image(&policy, settings, uid);
    let shape = Shape::new(&policy, &annotations, &pod_shape, platform, image, settings)?;
    allowed::within_bounds(&policy, &shape, settings)?;
    platform.limit_range.check(&shape.container)?;
    let mut warnings = clash::network(pod, &policy, shape.placement)?;
    if shape.placement == Placement::Container && pod.ends() && !policy.spec.injection.watch_own_pod {
        warnings.push(
            "mode Container: the pod will not finish unless it asks its sidecar to (POST /quit); see injection.watchOwnPod"
                .to_owned(),
        );
    }
    if let Some(other) = select::passed_over(policies, &policy, &pod.labels(), &annotations) {
        warnings.push(format!(
            "policy {} is taken, and policy {other}, which selects the pod too, is not",
            policy.name_any()
        ));
    }
    for Conflict { addition, listener, why } in select::conflicts(policies, namespace, &policy.name_any()) {
        warnings.push(format!("listener {listener} of policy {addition} is left out: {why}"));
    }
    for name in select::left_out(policies, &policy.name_any(), namespace, &pod.labels()) {
        warnings.push(format!("policy {name} adds nothing: eight others add to the pod already"));
    }
    if shape.placement == Placement::Native && !platform.native_sidecars {
        warnings.push(
            "mode Native: on a node older than 1.29 the pod will not start; keep it off such nodes"
                .to_owned(),
        );
    }
    if shape.gives_credentials {
        warnings.extend(credentials::warnings(pod, &policy));
    }
    let captured = captured(&policy, shape.placement);
    warnings.extend(captured.warnings.iter().cloned());
    whole(pod, &policy, shape, &pod_shape, &captured, warnings)
}

fn chosen(
    policies: &[Arc<SidecarPolicy>],
    namespace: &str,
    labels: &BTreeMap<String, String>,
    annotations: &BTreeMap<String, String>,
) -> Result<Arc<SidecarPolicy>, InjectError> {
    let namespace_name = || namespace.to_owned();
    match select::choose(policies, namespace, labels, annotations) {
        Choice::Chosen(policy) => Ok(policy),
        Choice::Missing { name, existing } => {
            Err(InjectError::MissingPolicy { namespace: namespace_name(), name, existing })
        }
        Choice::Unreadable { name } => Err(InjectError::Unreadable { names: vec![name], otherwise: None }),
        Choice::None { reasons } => Err(InjectError::NoMatch { namespace: namespace_name(), reasons }),
    }
}

/// The policies that a former pass recorded: they keep the pod, whatever has been applied since.
fn recorded_policy(
    policies: &[Arc<SidecarPolicy>],
    namespace: &str,
    name: &str,
) -> Result<Arc<SidecarPolicy>, InjectError> {
    let found = select::recorded(policies, namespace, name);
    found
        .ok_or_else(|| InjectError::RecordedPolicy { namespace: namespace.to_owned(), name: name.to_owned() })
}

/// The whole sidecar, for a pod that has nothing of it.
fn whole(
    pod: &Pod<'_>,
    policy: &SidecarPolicy,
    mut shape: Shape,
    pod_shape: &PodShape,
    captured: &Captured,
    warnings: Vec<String>,
) -> Result<Decision, InjectError> {
    let (name, generation) = (policy.name_any(), policy.metadata.generation.unwrap_or_default());
    let mut record = record(pod, policy, &shape, pod_shape)?;
    record.extend(captured.record().into_iter().filter_map(|(key, value)| Some((key, value?))));
    let mut patch = patch::annotations(pod, record);
    patch.extend(patch::label(pod, labels::KV_GROUP, &policy_label(&name)));
    patch.extend(patch::volumes(pod, &shape.volumes, |_| true));
    patch.extend(patch::mounts(pod, &shape.shared()));
    if shape.gives_credentials {
        patch.extend(credentials::patch(pod, policy));
    }
    patch.extend(captured.patch(pod));
    shape.capture(captured);
    let redirecting = captured.redirecting(&shape.container);
    patch.push(patch::container(pod, shape.placement, shape.container));
    patch.extend(redirecting);
    Ok(Decision::Inject { policy: name, generation, patch, warnings })
}

/// What has changed since a former pass: what another webhook dropped, and the account that the rights are for. A volume that the
/// policy needs since then is left out, for the sidecar that is there does not mount it.
fn complete(
    pod: &Pod<'_>,
    sidecar: &Value,
    policy: &SidecarPolicy,
    annotations: &BTreeMap<String, String>,
    shape: &Shape,
    captured: &Captured,
    warnings: Vec<String>,
) -> Decision {
    let recorded = annotations.get(annotations::INJECTED_GENERATION).and_then(|text| text.parse().ok());
    let account = pod.service_account();
    let mut patch = Vec::new();
    if annotations.get(annotations::SERVICE_ACCOUNT).is_none_or(|recorded| recorded != account) {
        patch = patch::annotations(pod, vec![(annotations::SERVICE_ACCOUNT, account.to_owned())]);
    }
    patch.extend(patch::label(pod, labels::KV_GROUP, &policy_label(&policy.name_any())));
    patch.extend(patch::volumes(pod, &shape.volumes, |volume| pod::mounts(sidecar, volume)));
    // A sidecar from before the policy had files writes none, and an empty directory would only mislead.
    let mut shared = shape.shared();
    shared.retain(|(volume, _)| pod::mounts(sidecar, volume));
    patch.extend(patch::mounts(pod, &shared));
    if shape.gives_credentials && pod::mounts(sidecar, volumes::CREDENTIALS) {
        patch.extend(credentials::patch(pod, policy));
    }
    let amended = captured.amend(pod);
    if !amended.is_empty() {
        // One from before that says nothing now stays, and is empty.
        let record = captured
            .record()
            .into_iter()
            .filter(|(key, value)| value.is_some() || pod.annotation(key).is_some());
        patch.extend(patch::annotations(
            pod,
            record.map(|(key, value)| (key, value.unwrap_or_default())).collect(),
        ));
    }
    patch.extend(amended);
    Decision::Inject {
        policy: policy.name_any(),
        generation: recorded.or(policy.metadata.generation).unwrap_or_default(),
        patch,
        warnings,
    }
}

/// The decision as the pod's annotation and the audit log show it. A policy that no cluster has yet is of no generation.
pub fn in_words(policy: &str, generation: i64) -> String {
    match generation {
        0 => format!("injected by policy {policy}"),
        _ => format!("injected by policy {policy} at generation {generation}"),
    }
}
