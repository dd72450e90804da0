//! Computes the patch that injects the sidecar into a pod. The stages are: check the opt-in, select a policy,
//! parse the pod's overrides, build the sidecar template, check for conflicts and generate the patch.
//!
//! This module does no I/O, and is shared by the webhook, `operator inject` and the controller's pod counts.
//! The pod is handled as raw JSON and the patch contains only `add` operations, so no user field is lost,
//! even one unknown to this release. Injection is idempotent: a second pass keeps what the first recorded and
//! only restores missing parts.

mod aws_region;
pub mod bounds;
pub(crate) mod cache;
pub mod captured;
pub mod cluster;
pub(crate) mod combine;
pub mod combine_settings;
mod conflict;
mod credentials;
mod error;
mod files;
mod guards;
pub mod kv_group;
pub(crate) mod limit_range;
mod memory;
pub mod mesh;
pub mod mesh_drift;
mod mesh_plan;
pub mod mesh_warnings;
pub(crate) mod networks;
pub mod openshift;
pub mod opt_in;
mod overrides;
pub(crate) mod patch;
mod placement;
mod pod;
mod pod_copy;
pub mod pod_profile;
mod proxy;
mod pull_secrets;
pub(crate) mod quota;
mod record;
mod requirements;
mod resources;
pub mod restored_pod;
pub mod rollout;
pub mod s3;
pub mod select;
pub mod services;
mod start_order;
pub mod template;
#[cfg(test)]
mod tests;
pub mod uninject;
mod user;
pub mod validate;

use std::{collections::BTreeMap, sync::Arc};

use bounds::SidecarBounds;
use captured::HostCapturePlan;
use crds::{
    names::{annotations, labels, policy_label, volumes},
    policy::{ImagePullPolicy, SidecarPolicy},
};
pub use error::InjectError;
use kube::ResourceExt;
use limit_range::LimitRange;
use mesh_plan::MeshPlan;
pub use networks::ClusterNetworks;
use openshift::IdRanges;
pub use patch::PatchOperation;
use placement::SidecarPlacement;
use pod::PodView;
use pod_profile::PodProfile;
use record::injection_annotations;
use requirements::PodStage;
pub use resources::{DEFAULT_CPU_LIMIT, DEFAULT_MEMORY_LIMIT_MIB};
use serde_json::Value;
use services::ServiceInfoSource;
use template::SidecarTemplate;

/// Annotation that selects the default container for `kubectl exec` and `kubectl logs`.
const DEFAULT_CONTAINER_ANNOTATION: &str = "kubectl.kubernetes.io/default-container";
/// The namespace whose pods are never injected, because cluster components start before any webhook can
/// respond.
pub(crate) const SYSTEM_NAMESPACE: &str = "kube-system";

/// Reason for not injecting a host-network pod in an opted-in namespace. Skip reasons are stored in the
/// decision annotation and parsed later.
const SKIP_REASON_HOST_NETWORK: &str = "it uses its node's network";
const SKIP_REASON_WINDOWS: &str = "it runs on Windows";

/// Operator startup options that affect injection.
#[derive(Debug, Clone, PartialEq, Eq, derive_ctor::ctor)]
pub struct InjectSettings {
    /// Default sidecar image, used if the policy specifies none.
    #[ctor(into)]
    pub sidecar_image: String,
    /// Pull policy of the sidecar image, used if the policy specifies none.
    #[ctor(default)]
    pub image_pull_policy: ImagePullPolicy,
    /// Names of the pull Secrets that every injected pod gets.
    #[ctor(default)]
    pub image_pull_secrets: Vec<String>,
    /// The operator's namespace. It is never injected, or the operator would depend on itself to start.
    #[ctor(into)]
    pub operator_namespace: String,
    /// Additional namespaces that are never injected. The API server does not call the webhook for them.
    #[ctor(default)]
    pub excluded_namespaces: Vec<String>,
    #[ctor(default)]
    pub bounds: SidecarBounds,
    /// DNS suffix of Service names, such as `cluster.local`.
    #[ctor(expr("cluster.local".to_owned()))]
    pub cluster_domain: String,
    /// Whether the node agent is installed, so that pods get redirect rules without `NET_ADMIN`.
    #[ctor(default)]
    pub node_agent: bool,
}

impl InjectSettings {
    /// Returns the namespaces whose pods never get a sidecar.
    pub fn never_injected_namespaces(&self) -> impl Iterator<Item = &str> {
        let excluded = self.excluded_namespaces.iter().map(String::as_str);
        excluded.chain([SYSTEM_NAMESPACE, &self.operator_namespace])
    }
}

/// Cluster capabilities and constraints that apply to one pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlatformInfo {
    /// Whether every kubelet that may run the pod supports native sidecars (1.29 or newer).
    pub supports_native_sidecars: bool,
    /// Whether a ResourceQuota in the namespace rejects containers without a CPU limit.
    pub needs_cpu_limit: bool,
    /// Whether a ResourceQuota in the namespace counts memory requests.
    pub has_memory_quota: bool,
    /// Per-container resource range imposed by the namespace's LimitRanges.
    pub limit_range: LimitRange,
    /// The user and group IDs that OpenShift allocated to the namespace.
    pub id_ranges: Option<IdRanges>,
}

impl PlatformInfo {
    /// Kubernetes 1.29 or newer on every node, with no ResourceQuota, LimitRange or ID range.
    pub const UNCONSTRAINED: Self = Self {
        supports_native_sidecars: true,
        needs_cpu_limit: false,
        has_memory_quota: false,
        limit_range: LimitRange::UNBOUNDED,
        id_ranges: None,
    };
}

/// A pod being created, with the context needed to inject it.
#[derive(Debug, Clone, Copy)]
pub struct InjectRequest<'a> {
    pub pod: &'a Value,
    /// Namespace of the admission request. The pod's own metadata often has none at this point.
    pub namespace: &'a str,
    /// Names of a StatefulSet's volume claim templates. The pod will get these volumes, but the pod template
    /// does not list them.
    pub claim_templates: &'a [&'a str],
    /// Whether the namespace enables injection for pods without an inject annotation.
    pub namespace_opted_in: bool,
    /// UID of the admission request, which picks canary pods for a new image and seeds the pod's S3 key, so never
    /// log it. Empty if the caller is not the webhook.
    pub uid: &'a str,
    /// Looks up the Services whose traffic the policy redirects to the sidecar.
    pub services: &'a dyn ServiceInfoSource,
}

/// The outcome of evaluating a pod for injection.
#[derive(Debug, Clone, PartialEq)]
pub enum InjectDecision {
    /// Inject the sidecar. The patch is empty if the pod is already fully injected.
    Inject { policy: String, generation: i64, patch: Vec<PatchOperation>, warnings: Vec<String> },
    /// Admit the pod without a sidecar. The patch, if any, records the reason in an annotation, so that the
    /// admission policy and the controller do not expect a sidecar.
    Skip { reason: String, patch: Vec<PatchOperation>, warnings: Vec<String> },
    /// Reject the pod: it opted in but cannot be injected, and must not start without its sidecar.
    Deny { error: InjectError },
}

/// Decides whether to inject a pod and computes the patch.
pub fn inject(
    request: &InjectRequest<'_>,
    policies: &[Arc<SidecarPolicy>],
    platform: PlatformInfo,
    settings: &InjectSettings,
) -> InjectDecision {
    inject_at_stage(request, policies, platform, settings, PodStage::Final)
}

/// Like [`inject`], but leaves later webhooks the chance to add the volumes and security settings that the
/// policy requires.
pub fn inject_before_other_webhooks(
    request: &InjectRequest<'_>,
    policies: &[Arc<SidecarPolicy>],
    platform: PlatformInfo,
    settings: &InjectSettings,
) -> InjectDecision {
    // An existing sidecar indicates a reinvocation, except in an opted-in namespace: its webhook entry also
    // runs directly after the entry for annotated pods.
    let is_reinvocation = PodView::new(request.pod).sidecar().is_some() && !request.namespace_opted_in;
    let stage = if is_reinvocation { PodStage::Final } else { PodStage::Provisional };
    inject_at_stage(request, policies, platform, settings, stage)
}

fn inject_at_stage(
    request: &InjectRequest<'_>,
    policies: &[Arc<SidecarPolicy>],
    platform: PlatformInfo,
    settings: &InjectSettings,
    stage: PodStage,
) -> InjectDecision {
    let pod = PodView::new(request.pod);
    let namespace_default = Value::from("true");
    let value =
        pod.annotation(annotations::INJECT).or(request.namespace_opted_in.then_some(&namespace_default));
    let Some(value) = value else { return skip(format!("not annotated {}", annotations::INJECT)) };
    if value == "false" {
        return skip(format!("annotated {}: \"false\"", annotations::INJECT));
    }
    if let Some(reason) = exclusion_reason(&pod, request.namespace, settings) {
        let warnings = vec![format!("{} has no effect: {reason}", annotations::INJECT)];
        return InjectDecision::Skip { reason, patch: Vec::new(), warnings };
    }
    let outcome = match value.as_str() {
        Some("true") => pod_copy::decide_for_copied_pod(request, policies, platform, settings)
            .unwrap_or_else(|| inject_opted_in_pod(&pod, request, policies, platform, settings, stage)),
        Some(value) => Err(InjectError::InvalidOptIn { value: value.to_owned() }),
        None => Err(InjectError::NonStringAnnotation { annotation: annotations::INJECT.to_owned() }),
    };
    outcome.unwrap_or_else(|error| InjectDecision::Deny { error })
}

fn skip(reason: String) -> InjectDecision {
    InjectDecision::Skip { reason, patch: Vec::new(), warnings: Vec::new() }
}

impl InjectDecision {
    /// Admits a pod without a sidecar instead of denying it, if it is opted in only by its namespace. This
    /// applies if the pod cannot run a sidecar or matches no policy.
    ///
    /// The pod is annotated so that the ValidatingAdmissionPolicy accepts it.
    #[must_use]
    pub fn skip_instead_of_deny_for_namespace_opt_in(self, pod: &Value) -> Self {
        let error = match self {
            Self::Deny {
                error:
                    error @ (InjectError::NoMatchingPolicy { .. }
                    | InjectError::HostNetwork
                    | InjectError::Windows),
            } => error,
            decision => return decision,
        };
        let pod = PodView::new(pod);
        let reason = match &error {
            InjectError::NoMatchingPolicy { namespace, .. } => {
                format!("no policy of namespace {namespace} selects it")
            }
            InjectError::HostNetwork => SKIP_REASON_HOST_NETWORK.to_owned(),
            _ => SKIP_REASON_WINDOWS.to_owned(),
        };
        let decision = format!("{}{reason}", annotations::UNINJECTED_DECISION_PREFIX);
        let warnings = vec![format!("the pod starts without a sidecar: {reason}")];
        Self::Skip {
            reason,
            patch: patch::set_annotations(&pod, vec![(annotations::INJECTION_DECISION, decision)]),
            warnings,
        }
    }
}

/// Returns `true` if the namespace's opt-in applies to a pod with these annotations. It does not apply to
/// mirror pods, pods with their own inject annotation, or pods marked as host-network or Windows.
pub(crate) fn inherits_namespace_opt_in(annotations: &BTreeMap<String, String>) -> bool {
    let decision = annotations.get(annotations::INJECTION_DECISION);
    let reason = decision.and_then(|decision| decision.strip_prefix(annotations::UNINJECTED_DECISION_PREFIX));
    let is_unsupported =
        reason.is_some_and(|reason| [SKIP_REASON_HOST_NETWORK, SKIP_REASON_WINDOWS].contains(&reason));
    !is_unsupported
        && !annotations.contains_key(annotations::INJECT)
        && !annotations.contains_key(pod::MIRROR_POD_ANNOTATION)
}

/// Returns the reason if the pod is exempt from injection.
fn exclusion_reason(pod: &PodView<'_>, namespace: &str, settings: &InjectSettings) -> Option<String> {
    if pod.is_mirror() {
        return Some("mirror pods cannot be modified".to_owned());
    }
    if settings.never_injected_namespaces().any(|excluded| excluded == namespace) {
        return Some(format!("namespace {namespace} is never injected"));
    }
    None
}

fn inject_opted_in_pod(
    pod: &PodView<'_>,
    request: &InjectRequest<'_>,
    policies: &[Arc<SidecarPolicy>],
    platform: PlatformInfo,
    settings: &InjectSettings,
    stage: PodStage,
) -> Result<InjectDecision, InjectError> {
    let InjectRequest { namespace, claim_templates, uid, .. } = *request;
    pod.spec.ok_or(InjectError::NoSpec)?;
    conflict::check_pod_supported(pod)?;
    let plan_traffic = |policy: &SidecarPolicy, placement, mesh: MeshPlan| {
        let captured = HostCapturePlan::new(request, &policy.spec, placement, &mesh.record, settings);
        TrafficPlan { captured, mesh }
    };
    let annotations = pod.annotations()?;
    if let (Some(container), Some(recorded)) = (pod.sidecar(), pod.recorded_policy()) {
        pod::mounts_config(container).ok_or(InjectError::IncompleteInjection)?;
        // The pod keeps the policy of its earlier injection, even if other policies have been created since.
        let policy = select::resolve_recorded_policy(policies, namespace, recorded).ok_or_else(|| {
            InjectError::MissingRecordedPolicy { namespace: namespace.to_owned(), name: recorded.to_owned() }
        })?;
        // A patch cannot change how the pod's traffic is captured.
        let start_again = || {
            let stripped = uninject::without_sidecar(request.pod);
            let again = InjectRequest { pod: &stripped, ..*request };
            let decision = inject_at_stage(&again, policies, platform, settings, stage);
            Ok(pod_copy::rebase_patch_onto_original_pod(request.pod, &stripped, decision))
        };
        if mesh_plan::needs_new_injection(pod, &policy.spec)
            || select::lacks_mesh(policies, recorded, namespace, &pod.labels())
            || guards::check(policies, &policy, namespace, &pod.labels(), &annotations).is_err()
        {
            return start_again();
        }
        conflict::check_config_volume(pod, &policy)?;
        conflict::check_kv_group_label(pod, &policy)?;
        files::check_mounts(pod, &policy)?;
        let unmet = requirements::check(pod, claim_templates, &policy, platform, stage)?;
        let profile = PodProfile::from_annotations(&annotations);
        let image = rollout::image_for_pod(&policy, settings, uid);
        let template = SidecarTemplate::new(&policy, &annotations, &profile, platform, image, settings)?;
        validate::check_template_bounds(&policy, &template, settings)?;
        platform.limit_range.check(container)?;
        // The pod may have changed since it was injected, so check for port conflicts again. Warnings are
        // discarded, because the first injection already returned them.
        conflict::check_ports(pod, &policy, template.placement)?;
        let mut warnings = Vec::new();
        let current = template::acceptable_template_hashes(&policy, &annotations, platform, settings)?;
        let hash = annotations.get(annotations::SIDECAR_TEMPLATE_HASH);
        let is_outdated = hash.is_some_and(|recorded| !current.contains(recorded));
        if is_outdated {
            warnings.push(format!(
                "the manifest's sidecar is outdated for policy {}: run operator inject on it again",
                policy.name_any()
            ));
        }
        let mesh = MeshPlan::for_injected_pod(request, &policy, template.user);
        let traffic = plan_traffic(&policy, template.placement, mesh);
        if traffic.captured.check_tls(recorded).is_err() {
            return start_again();
        }
        warnings.extend(traffic.check_exempt_containers(pod, &policy, &template)?);
        let decision =
            build_reinjection(pod, container, &policy, &annotations, &template, &traffic, warnings);
        let decision = start_order::restore(decision, request.pod, traffic.mesh.record.capture.is_some());
        // The manifest may be from before the policy had `s3`, and lack the volumes to serve it.
        let serves_s3 = !is_outdated || s3::is_configured(pod);
        let decision = if serves_s3 { s3::configure(decision, request, &policy.spec) } else { decision };
        return Ok(requirements::record(decision, pod, &unmet));
    }
    conflict::check_reserved_names(pod)?;
    let candidates = &select::candidates(policies, namespace, &pod.labels(), &annotations);
    let policy = select::choose_policy(candidates, namespace, &pod.labels(), &annotations)?;
    guards::check(candidates, &policy, namespace, &pod.labels(), &annotations)?;
    conflict::check_config_volume(pod, &policy)?;
    conflict::check_kv_group_label(pod, &policy)?;
    files::check_mounts(pod, &policy)?;
    let unmet = requirements::check(pod, claim_templates, &policy, platform, stage)?;
    credentials::check_volume_name(pod, &policy)?;
    let profile = PodProfile::from_pod(pod, platform);
    let image = rollout::image_for_pod(&policy, settings, uid);
    let mut template = SidecarTemplate::new(&policy, &annotations, &profile, platform, image, settings)?;
    validate::check_template_bounds(&policy, &template, settings)?;
    platform.limit_range.check(&template.container)?;
    let mut warnings = conflict::check_ports(pod, &policy, template.placement)?;
    warnings.extend(template.fit_memory(pod, &policy, &profile, platform, settings)?);
    if template.placement == SidecarPlacement::Container
        && pod.runs_to_completion()
        && !policy.spec.injection.watch_own_pod
    {
        warnings.push(
            "mode Container: the pod will not finish unless it stops its sidecar (POST /quit); see injection.watchOwnPod"
                .to_owned(),
        );
    }
    warnings.extend(select::selection_warnings(candidates, &policy, namespace, &pod.labels(), &annotations));
    if template.placement == SidecarPlacement::Native && !platform.supports_native_sidecars {
        warnings.push(
            "mode Native: the pod will not start on nodes older than 1.29; do not schedule it there"
                .to_owned(),
        );
    }
    if template.serves_aws_credentials {
        warnings.extend(credentials::credential_warnings(pod, &policy));
    }
    let mesh = MeshPlan::for_new_pod(request, &policy, template.placement, template.user, settings)?;
    warnings.extend(mesh.warning());
    let traffic = plan_traffic(&policy, template.placement, mesh);
    warnings.extend(traffic.captured.warnings.iter().cloned());
    traffic.captured.check_tls(&policy.name_any())?;
    warnings.extend(traffic.check_exempt_containers(pod, &policy, &template)?);
    let decision = build_full_injection(pod, &policy, template, &profile, &traffic, warnings)?;
    Ok(requirements::record(s3::configure(decision, request, &policy.spec), pod, &unmet))
}

/// The changes that route a pod's traffic through its sidecar.
struct TrafficPlan {
    captured: HostCapturePlan,
    mesh: MeshPlan,
}

impl TrafficPlan {
    /// Rejects a container whose calls miss the redirect rules if they must be encrypted, and otherwise warns.
    fn check_exempt_containers(
        &self,
        pod: &PodView<'_>,
        policy: &SidecarPolicy,
        template: &SidecarTemplate,
    ) -> Result<Option<String>, InjectError> {
        let exempt = self.captured.has_redirect_rules().then(|| template.user.exempt_containers(pod));
        let Some(container) = exempt.unwrap_or_default().pop() else { return Ok(None) };
        if mesh::requires_mesh(&policy.spec) || self.captured.redirects_for_tls {
            return Err(InjectError::ExemptContainer { policy: policy.name_any(), container });
        }
        Ok(Some(format!(
            "container {container} has the sidecar's group, so its calls bypass the sidecar: change runAsGroup"
        )))
    }
}

/// Builds the full injection patch for a pod that has no sidecar yet.
fn build_full_injection(
    pod: &PodView<'_>,
    policy: &SidecarPolicy,
    template: SidecarTemplate,
    profile: &PodProfile,
    TrafficPlan { captured, mesh }: &TrafficPlan,
    warnings: Vec<String>,
) -> Result<InjectDecision, InjectError> {
    let name = policy.name_any();
    let generation = policy.metadata.generation.unwrap_or_default();
    let mut record = injection_annotations(pod, policy, &template, profile)?;
    record.extend(captured.to_annotations().into_iter().filter_map(|(key, value)| Some((key, value?))));
    if mesh.record == mesh::PodMesh::default() && pod.annotation(annotations::MESH).is_some() {
        // The manifest was copied from a meshed pod.
        record.push((annotations::MESH, String::new()));
    }
    let mut patch = patch::set_annotations(pod, record);
    patch.extend(label_patch(pod, policy));
    patch.extend(patch::add_volumes(pod, &template.volumes, |_| true));
    patch.extend(patch::add_shared_mounts(pod, &template.shared_mounts()));
    if template.serves_aws_credentials {
        patch.extend(credentials::aws_env_patch(pod, policy));
    }
    patch.extend(captured.host_aliases_and_sysctl_patch(pod));
    patch.extend(pull_secrets::add_missing(pod, &template.pull_secrets));
    patch.extend(mesh.patch(pod));
    let placement = template.placement;
    let container = template.into_container(captured, mesh);
    let redirect_container = captured.redirect_container_patch(&container);
    patch.push(patch::prepend_container(pod, placement, container));
    patch.extend(redirect_container);
    Ok(InjectDecision::Inject { policy: name, generation, patch, warnings })
}

/// Builds the patch for an already injected pod. The patch restores anything that another webhook removed,
/// and updates the service account annotation used for RBAC.
///
/// Volumes added to the policy after injection are skipped, because the existing sidecar does not mount them.
fn build_reinjection(
    pod: &PodView<'_>,
    sidecar: &Value,
    policy: &SidecarPolicy,
    annotations: &BTreeMap<String, String>,
    template: &SidecarTemplate,
    TrafficPlan { captured, mesh }: &TrafficPlan,
    warnings: Vec<String>,
) -> InjectDecision {
    let recorded = annotations.get(annotations::INJECTED_GENERATION).and_then(|text| text.parse().ok());
    let mut patch = patch::record_service_account(pod);
    patch.extend(pull_secrets::add_missing(pod, &template.pull_secrets));
    patch.extend(label_patch(pod, policy));
    patch.extend(patch::add_volumes(pod, &template.volumes, |volume| pod::mounts_volume(sidecar, volume)));
    // Mount a shared volume in the application only if the existing sidecar mounts it too. Otherwise nothing
    // would write to it, as happens if files were added to the policy after injection.
    let mut shared = template.shared_mounts();
    shared.retain(|(volume, _)| pod::mounts_volume(sidecar, volume));
    patch.extend(patch::add_shared_mounts(pod, &shared));
    if template.serves_aws_credentials && pod::mounts_volume(sidecar, volumes::CREDENTIALS) {
        patch.extend(credentials::aws_env_patch(pod, policy));
    }
    let amended = captured.reinjection_patch(pod);
    if (!amended.is_empty() || captured.has_stale_mesh_record(pod)) && !captured.keeps_previous_capture(pod) {
        // The patch cannot remove an annotation that no longer applies, so set it to the empty string.
        let record = captured
            .to_annotations()
            .into_iter()
            .filter(|(key, value)| value.is_some() || pod.annotation(key).is_some());
        patch.extend(patch::set_annotations(
            pod,
            record.map(|(key, value)| (key, value.unwrap_or_default())).collect(),
        ));
    }
    patch.extend(amended);
    patch.extend(mesh.patch(pod));
    InjectDecision::Inject {
        policy: policy.name_any(),
        generation: recorded.or(policy.metadata.generation).unwrap_or_default(),
        patch,
        warnings,
    }
}

/// Returns the patch that labels a pod with its main group, and with the store of an added policy.
fn label_patch(pod: &PodView<'_>, policy: &SidecarPolicy) -> Vec<PatchOperation> {
    let main = patch::add_label(pod, labels::MAIN_POLICY_NAME, &policy_label(&kv_group::main_group(policy)));
    let group = kv_group::added_store(policy).map(policy_label);
    let missing = group.filter(|group| pod.labels().get(labels::ADDED_KV_GROUP) != Some(group));
    let added = missing.map(|group| {
        let path = format!("/metadata/labels/{}", crds::json_pointer::escape(labels::ADDED_KV_GROUP));
        patch::add(&path, group.into())
    });
    main.into_iter().chain(added).collect()
}

/// Formats the decision for the pod's annotation and the audit log. Generation 0 means that the policy has
/// not been applied to a cluster.
pub fn describe_injection(policy: &str, generation: i64) -> String {
    match generation {
        0 => format!("injected by policy {policy}"),
        _ => format!("injected by policy {policy} at generation {generation}"),
    }
}
