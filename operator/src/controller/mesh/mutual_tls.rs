//! Computes the MutualTLS condition. It is True only if the mode is Strict, every pod rejects plaintext as
//! the policy describes, and every sidecar confirms that mode and has seen no plaintext.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use crds::{
    mesh::MeshCapture,
    names::{self, annotations},
    policy::{CapturedName, MeshSpec, SidecarPolicySpec},
    settings::MeshMode,
};
use itertools::Itertools;
use operator_diagnosis::diagnosis::PERMISSIVE_MESSAGE;
use operator_injection::{
    index::{ConfigSyncState, EffectiveMesh, Index, ObjectKey, PodInfo},
    inject::{
        captured::BypassedHostname,
        mesh::{PodMesh, desired_capture, extra_plaintext_fields, select_services},
    },
    sidecar_report::MeshSummary,
};

use crate::controller::conditions::{
    ConditionStatus, ConditionUpdate, ConditionUpdates, NO_PODS_REASON, PENDING_REASON, PERMISSIVE_REASON,
    pluralize,
};

const PLAINTEXT_SEEN_REASON: &str = "PlaintextSeen";
const HOSTS_FILE_REASON: &str = "HostsFile";

/// Maximum number of calls that one list in a message names.
const MAX_LISTED_CALLS: usize = 20;

/// A pod that uses the policy's mesh, or would use it after a restart.
struct MeshPod {
    info: Arc<PodInfo>,
    mesh: PodMesh,
    /// The merged mesh of all the pod's policies.
    effective: Arc<EffectiveMesh>,
    /// Whether a new pod would get redirect rules.
    expects_redirect: bool,
    /// The listeners that capture a Service, and send its calls to `dns` or `addresses` backends.
    direct_listeners: Arc<[String]>,
    address: Option<IpAddr>,
    sync_state: ConfigSyncState,
    report: Option<MeshSummary>,
}

/// Sets the MutualTLS condition, and the Enforced condition if callers can bypass a Strict mesh. Ready is not
/// affected.
pub(in crate::controller) fn report_mutual_tls(
    updates: &mut ConditionUpdates,
    policy: &ObjectKey,
    spec: &SidecarPolicySpec,
    index: &Index,
) {
    let pods = collect_pods(policy, spec, index);
    let Some(mesh) = &spec.mesh else {
        updates.mutual_tls = removed_mesh_condition(&pods);
        return;
    };
    if updates.accepted.status == ConditionStatus::False {
        let message = "not evaluated: see Accepted";
        updates.mutual_tls = Some(ConditionUpdate::new(ConditionStatus::Unknown, "NotAccepted", message));
        return;
    }
    let are_all_strict =
        !pods.is_empty() && pods.iter().all(|pod| pod.effective.spec.access.mode() == MeshMode::Strict);
    let unmeshed_services = describe_unmeshed_services(policy, mesh, &pods, index);
    let update = match mesh.access.mode() {
        MeshMode::Permissive if !are_all_strict => permissive_condition(&pods, unmeshed_services),
        MeshMode::Permissive | MeshMode::Strict => {
            let gaps = [
                ("RefNotPermitted", describe_unexported_namespaces(policy, mesh, &pods, index)),
                ("Overridden", describe_overridden_pods(policy, mesh, &pods)),
                ("PodsNotMeshed", unmeshed_services),
            ];
            strict_condition(&pods, gaps)
        }
    };
    let is_bypassable = update.status == ConditionStatus::False || update.reason == HOSTS_FILE_REASON;
    let is_worse = updates.enforced.as_ref().is_none_or(|enforced| {
        enforced.status == ConditionStatus::Unknown && update.status == ConditionStatus::False
    });
    if mesh.access.mode() == MeshMode::Strict && is_bypassable && is_worse {
        let message = "calls can bypass the mesh's mutual TLS and its allow rules: see MutualTLS";
        updates.enforced = Some(ConditionUpdate::new(update.status, update.reason, message));
    }
    updates.mutual_tls = Some(update);
}

/// Returns the pods whose mesh `policy` defines, sorted by name. This includes pods that merge it with other
/// policies.
fn collect_pods(policy: &ObjectKey, spec: &SidecarPolicySpec, index: &Index) -> Vec<MeshPod> {
    let by_policy = index.pods_by_policy(&policy.namespace);
    let mut pods = BTreeMap::new();
    let own_mesh = spec.mesh.as_ref();
    let mut add = |key: &ObjectKey, spec: &SidecarPolicySpec| {
        let has_policy = |mesh: &EffectiveMesh| mesh.blocks.iter().any(|block| block.policy == policy.name);
        let Some(effective) = index.effective_mesh(key, spec).filter(has_policy).map(Arc::new) else {
            return;
        };
        // A report confirms nothing while the ConfigMap has older rules.
        let is_written = own_mesh.is_none_or(|mesh| index.is_mesh_written(key, &policy.name, mesh));
        let desired = index.desired_config(key).filter(|_| is_written);
        let reports =
            index.sidecar_reports.get(key).filter(|reports| Some(&reports.desired) == desired.as_ref());
        let direct_listeners = find_direct_listeners(spec);
        let injected = by_policy.injected_pods(&key.name).filter(|pod| !pod.terminating);
        for info in injected.chain(by_policy.matched_pods(&key.name)) {
            let status = reports.as_ref().and_then(|reports| reports.by_pod.get(&info.uid));
            let pod = MeshPod {
                info: Arc::clone(info),
                mesh: PodMesh::from_annotations(&info.annotations),
                effective: Arc::clone(&effective),
                expects_redirect: desired_capture(spec) == Some(MeshCapture::Transparent),
                direct_listeners: Arc::clone(&direct_listeners),
                address: status.and_then(|status| status.address),
                sync_state: status.map_or(ConfigSyncState::Pending, |status| status.state.clone()),
                report: status.and_then(|status| status.mesh.clone()),
            };
            // A pod can match one combination and run another, which has its report.
            if status.is_some() || !pods.contains_key(&info.name) {
                pods.insert(info.name.clone(), pod);
            }
        }
    };
    add(policy, spec);
    for name in by_policy.combinations_with(&policy.name) {
        let key = ObjectKey::new(&policy.namespace, name);
        if let Some(info) = index.policy(&key)
            && let Ok(combined) = &info.policy
        {
            add(&key, &combined.spec);
        }
    }
    pods.into_values().collect()
}

fn find_direct_listeners(spec: &SidecarPolicySpec) -> Arc<[String]> {
    let direct = spec.listeners().filter(|listener| {
        !listener.is_udp()
            && listener.backends.iter().copied().flatten().any(|backend| backend.service.is_none())
            && spec.capturing_listeners().any(|capturing| {
                capturing.listener == listener.name && matches!(capturing.name, CapturedName::Service(_))
            })
    });
    direct.map(|listener| listener.name.to_owned()).collect()
}

fn removed_mesh_condition(pods: &[MeshPod]) -> Option<ConditionUpdate> {
    let is_strict =
        |pod: &MeshPod| pod.is_transparent() && pod.effective.spec.access.mode() == MeshMode::Strict;
    if let Some((count, pod)) = find_pods(pods, is_strict) {
        let message = format!(
            "the mesh was removed, but {} still in Strict mode, which rejects the calls of new pods: set `mesh: {{mode: Permissive}}` \
             first, or restart them, for example pod {}",
            pluralize(count, "pod is", "pods are"),
            pod.info.name
        );
        return Some(ConditionUpdate::new(ConditionStatus::False, "MeshRemoved", message));
    }
    let (count, pod) = find_pods(pods, |pod| pod.mesh.capture.is_some())?;
    let message = format!(
        "the mesh was removed, but {} still meshed, in Permissive mode and without rules: restart them, for \
         example pod {}",
        pluralize(count, "pod is", "pods are"),
        pod.info.name
    );
    Some(ConditionUpdate::new(ConditionStatus::False, "MeshRemoved", message))
}

fn permissive_condition(pods: &[MeshPod], unmeshed_services: Option<String>) -> ConditionUpdate {
    let details = [
        describe_unmeshed_pods(pods),
        unmeshed_services,
        describe_exempt_containers(pods),
        describe_outside_pods(pods),
        describe_plaintext(pods),
        describe_sampling(pods),
    ];
    let sentences =
        [Some(PERMISSIVE_MESSAGE.to_owned())].into_iter().chain(details).chain([describe_bypasses(pods)]);
    ConditionUpdate::new(ConditionStatus::False, PERMISSIVE_REASON, sentences.flatten().join(". "))
}

/// Describes the listed namespaces whose Services are called directly.
fn describe_unexported_namespaces(
    policy: &ObjectKey,
    mesh: &MeshSpec,
    pods: &[MeshPod],
    index: &Index,
) -> Option<String> {
    let is_unexported = |other: &&String| {
        **other != policy.namespace && !index.allows_service_access(other, &policy.namespace)
    };
    let other = mesh.namespaces.iter().find(is_unexported)?;
    let scope = if pods.iter().all(MeshPod::is_transparent) { "the unmeshed pods of " } else { "" };
    Some(format!("calls to {scope}namespace {other} are plaintext, because it does not export its Services"))
}

/// Describes the mesh's Services that have pods outside the mesh, whichever policy those have.
fn describe_unmeshed_services(
    policy: &ObjectKey,
    mesh: &MeshSpec,
    pods: &[MeshPod],
    index: &Index,
) -> Option<String> {
    let owners = mesh.namespaces.iter().chain([&policy.namespace]);
    let unmeshed: BTreeMap<_, _> =
        owners.map(|owner| (owner, index.services_with_unmeshed_pods(owner))).collect();
    let mut members = select_services(&pods.first()?.effective.spec, &policy.namespace, index);
    members
        .retain(|member| unmeshed.get(&member.namespace).is_some_and(|names| names.contains(&member.name)));
    let listed = members.iter().take(MAX_LISTED_CALLS);
    let names = listed.map(|member| format!("{}/{}", member.namespace, member.name)).join(", ");
    (!names.is_empty()).then(|| format!(
        "{} unmeshed pods, which accept plaintext and which Strict mode does not call: {names}. Mesh them, or use \
         mesh.exclude",
        pluralize(members.len(), "Service has", "Services have")
    ))
}

/// Describes a meshed pod that runs without `policy`, or in which a policy with higher precedence permits
/// plaintext that the Strict `mesh` does not.
fn describe_overridden_pods(policy: &ObjectKey, mesh: &MeshSpec, pods: &[MeshPod]) -> Option<String> {
    let mesh = &MeshSpec { access: mesh.access.for_namespace(&policy.namespace), ..mesh.clone() };
    pods.iter().filter(|pod| pod.mesh.capture.is_some()).find_map(|pod| {
        let name = &pod.info.name;
        if !names::is_part_of_combined_policy(&policy.name, pod.info.injected_policy()?) {
            return Some(format!("pod {name} started without this policy, and lacks its rules: restart it"));
        }
        let preceding = pod.effective.blocks.iter().take_while(|block| block.policy != policy.name);
        preceding.filter(|block| [mesh.access.mode(), block.spec.access.mode()] == [MeshMode::Strict; 2]).find_map(|block| {
            let applied = extra_plaintext_fields(&pod.effective.spec, mesh);
            let field = extra_plaintext_fields(&block.spec, mesh).into_iter().find(|field| applied.contains(field))?;
            Some(format!(
                "in pod {name}, {field} of policy {} permits more plaintext: remove it there, or add it to this policy",
                block.policy
            ))
        })
    })
}

/// `gaps` holds the reason and the description of each problem that the pods' reports do not show.
fn strict_condition(pods: &[MeshPod], gaps: [(&'static str, Option<String>); 3]) -> ConditionUpdate {
    use ConditionStatus::{False, True, Unknown};
    if pods.is_empty() && gaps.iter().all(|(_, text)| text.is_none()) {
        return ConditionUpdate::new(Unknown, NO_PODS_REASON, "no pod uses the mesh");
    }
    let findings = [
        (False, "PodsNotMeshed", describe_unmeshed_pods(pods)),
        (False, "FilterOutdated", describe_outdated_filters(pods)),
        (False, "SidecarBypassed", describe_exempt_containers(pods)),
        (False, "OutsideClusterNetworks", describe_outside_pods(pods)),
        (False, PLAINTEXT_SEEN_REASON, describe_plaintext(pods)),
        (Unknown, HOSTS_FILE_REASON, describe_hosts_file(pods)),
        (Unknown, HOSTS_FILE_REASON, describe_bypasses(pods)),
        (Unknown, "Unreachable", describe_unreachable(pods)),
        (Unknown, PENDING_REASON, describe_unconfirmed(pods)),
    ];
    let findings = gaps.map(|(reason, text)| (False, reason, text)).into_iter().chain(findings);
    let findings: Vec<_> =
        findings.filter_map(|(status, reason, text)| Some((status, reason, text?))).collect();
    if let Some((status, reason, _)) = findings.first() {
        return ConditionUpdate::new(*status, reason, findings.iter().map(|(_, _, text)| text).join(". "));
    }
    let sentences = [
        Some(describe_strict_mesh(pods)),
        describe_network_admins(pods),
        describe_rejections(pods),
        describe_sampling(pods),
    ];
    ConditionUpdate::new(True, "Strict", sentences.into_iter().flatten().join(". "))
}

/// States the guarantee, and the exceptions that the policies make.
fn describe_strict_mesh(pods: &[MeshPod]) -> String {
    let mut message = "every pod of the mesh requires mutual TLS for TCP".to_owned();
    let meshes =
        pods.iter().map(|pod| &pod.effective.spec).dedup_by(|a, b| std::ptr::eq(*a, *b)).collect_vec();
    let excluded: BTreeSet<String> = meshes.iter().flat_map(|mesh| &mesh.exclude).cloned().collect();
    let open = meshes.iter().flat_map(|mesh| &mesh.access.open).map(|rule| {
        let accounts = if rule.to.is_empty() { "all accounts".to_owned() } else { rule.to.join(", ") };
        format!("{} of {accounts}", rule.ports.iter().join(", "))
    });
    let networks = meshes.iter().flat_map(|mesh| &mesh.access.allow).flat_map(|rule| &rule.networks);
    for (label, items) in [
        ("Open ports", open.collect::<BTreeSet<_>>()),
        ("Networks that may send plaintext", networks.map(ToString::to_string).collect()),
        ("Excluded Services", excluded),
        ("Skipped ports", pods.iter().flat_map(|pod| &pod.mesh.skip_ports).map(u16::to_string).collect()),
        (
            "Skipped networks",
            pods.iter().flat_map(|pod| &pod.mesh.skip_networks).map(ToString::to_string).collect(),
        ),
        (
            "Listeners that use it only if the backend is a meshed pod",
            pods.iter().flat_map(|pod| pod.direct_listeners.iter()).cloned().collect(),
        ),
    ] {
        if !items.is_empty() {
            message = format!("{message}. {label}: {}", Vec::from_iter(items).join("; "));
        }
    }
    message
}

impl MeshPod {
    fn is_transparent(&self) -> bool {
        self.mesh.capture == Some(MeshCapture::Transparent)
    }

    fn is_unreachable(&self) -> bool {
        let has_no_report = self.sync_state == ConfigSyncState::Current && self.report.is_none();
        self.mesh.capture.is_some() && (has_no_report || self.sync_state == ConfigSyncState::Unresponsive)
    }
}

/// Returns the number of pods that satisfy `predicate`, and the first of them.
fn find_pods(pods: &[MeshPod], predicate: impl Fn(&MeshPod) -> bool) -> Option<(usize, &MeshPod)> {
    let mut matching = pods.iter().filter(|pod| predicate(pod));
    let first = matching.next()?;
    Some((1 + matching.count(), first))
}

fn describe_unmeshed_pods(pods: &[MeshPod]) -> Option<String> {
    let (count, pod) = find_pods(pods, |pod| pod.mesh.capture.is_none())?;
    let cause = pod.mesh.why.as_deref().unwrap_or("it is older than the mesh or its opt-in: restart it");
    Some(format!("{} not meshed; pod {}: {cause}", pluralize(count, "pod is", "pods are"), pod.info.name))
}

fn describe_exempt_containers(pods: &[MeshPod]) -> Option<String> {
    let (count, pod) = find_pods(pods, |pod| !pod.mesh.exempt.is_empty())?;
    Some(format!(
        "{} a container with the sidecar's group, whose calls are plaintext: change runAsGroup of {} in pod {}",
        pluralize(count, "pod has", "pods have"),
        pod.mesh.exempt.join(", "),
        pod.info.name
    ))
}

fn describe_network_admins(pods: &[MeshPod]) -> Option<String> {
    let containers = list_calls(pods, |pod| pod.mesh.network_admins.clone())?;
    Some(format!(
        "Containers that can change their pod's kernel rules, being privileged or having NET_ADMIN: {containers}"
    ))
}

fn describe_outside_pods(pods: &[MeshPod]) -> Option<String> {
    let (count, pod) = find_pods(pods, |pod| {
        let is_skipped = |ip| pod.mesh.skip_networks.iter().any(|network| network.contains(ip));
        pod.is_transparent() && pod.address.is_some_and(|ip| !pod.mesh.redirects_to(ip) && !is_skipped(ip))
    })?;
    Some(format!(
        "{} outside the cluster networks, so calls to their addresses are plaintext, for example pod {}: set the \
         chart value clusterNetworks, and restart the meshed pods",
        pluralize(count, "pod is", "pods are"),
        pod.info.name
    ))
}

fn describe_sampling(pods: &[MeshPod]) -> Option<String> {
    let (count, _) = find_pods(pods, |pod| pod.mesh.capture.is_some() && !pod.is_transparent())?;
    Some(format!(
        "plaintext is only sampled in {}, so calls can be missing here",
        pluralize(count, "pod", "pods")
    ))
}

fn describe_rejections(pods: &[MeshPod]) -> Option<String> {
    let calls =
        list_calls(pods, |pod| pod.report.iter().flat_map(|summary| summary.rejected.clone()).collect())?;
    Some(format!("Recently rejected (see `kubectl sidecar edges`): {calls}"))
}

fn describe_outdated_filters(pods: &[MeshPod]) -> Option<String> {
    let (count, pod) = find_pods(pods, |pod| {
        let desired = &pod.effective.spec;
        match pod.mesh.capture {
            None => false,
            Some(MeshCapture::Transparent) => {
                let is_skipped =
                    |network| desired.skip_networks.iter().any(|skipped| skipped.covers(network));
                !(pod.mesh.skip_ports.iter().all(|port| desired.skip_ports.contains(port))
                    && pod.mesh.skip_networks.iter().all(is_skipped))
            }
            Some(MeshCapture::HostsFile) => pod.expects_redirect,
        }
    })?;
    Some(format!(
        "{} no filter for plaintext, or one with other exceptions: restart them, for example pod {}",
        pluralize(count, "pod has", "pods have"),
        pod.info.name
    ))
}

fn describe_hosts_file(pods: &[MeshPod]) -> Option<String> {
    let (count, _) =
        find_pods(pods, |pod| pod.mesh.capture == Some(MeshCapture::HostsFile) && !pod.expects_redirect)?;
    Some(format!(
        "{} plaintext from any caller, which bypasses allow: set capture to Redirect, or review the output of \
         `kubectl sidecar check --network-policy`",
        pluralize(count, "pod accepts", "pods accept")
    ))
}

fn describe_unreachable(pods: &[MeshPod]) -> Option<String> {
    let (count, pod) = find_pods(pods, MeshPod::is_unreachable)?;
    Some(format!(
        "{} no report of their traffic to the operator, for example pod {}: allow it to reach port 15470, and turn \
         off injection.localMetrics",
        pluralize(count, "sidecar serves", "sidecars serve"),
        pod.info.name
    ))
}

fn describe_unconfirmed(pods: &[MeshPod]) -> Option<String> {
    let (count, _) = find_pods(pods, |pod| match &pod.report {
        Some(summary) => summary.mode != MeshMode::Strict || pod.sync_state != ConfigSyncState::Current,
        None => pod.mesh.capture.is_some() && !pod.is_unreachable(),
    })?;
    Some(format!("{} not yet confirmed the configuration", pluralize(count, "sidecar has", "sidecars have")))
}

fn describe_plaintext(pods: &[MeshPod]) -> Option<String> {
    let calls =
        list_calls(pods, |pod| pod.report.iter().flat_map(|summary| summary.plaintext.clone()).collect())?;
    Some(format!("recent plaintext traffic (see `kubectl sidecar edges`): {calls}"))
}

/// Lists the names that pods with a hosts file cannot capture, whether or not they call them.
fn describe_bypasses(pods: &[MeshPod]) -> Option<String> {
    let calls = list_calls(pods, |pod| {
        let text = pod.info.annotations.get(annotations::NOT_INTERCEPTED_HOSTS);
        let text = text.filter(|_| pod.mesh.capture == Some(MeshCapture::HostsFile));
        let skipped = text.into_iter().flat_map(|text| BypassedHostname::parse_list(text));
        let names = skipped.map(|skipped| format!("{} ({})", skipped.name, skipped.reason.name()));
        names.chain(pod.mesh.truncated.then(|| "further Services".to_owned())).collect()
    })?;
    Some(format!(
        "calls to headless Services, to IP addresses and to these names bypass the sidecar (see `kubectl sidecar \
         check`): {calls}"
    ))
}

/// Lists each distinct call with the pods that have it. Returns `None` if there are no calls.
fn list_calls(pods: &[MeshPod], calls: impl Fn(&MeshPod) -> Vec<String>) -> Option<String> {
    let mut pods_by_call: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for pod in pods {
        for call in calls(pod) {
            pods_by_call.entry(call).or_default().insert(&pod.info.name);
        }
    }
    let describe = |(call, pods): (&String, &BTreeSet<&str>)| {
        let first = pods.first().copied().unwrap_or_default();
        match pods.len() {
            ..=3 => format!("{call} in {}", Vec::from_iter(pods.iter().copied()).join(", ")),
            count => format!("{call} in {first} and {} other pods", count - 1),
        }
    };
    let mut items: Vec<String> = pods_by_call.iter().take(MAX_LISTED_CALLS).map(describe).collect();
    if pods_by_call.len() > MAX_LISTED_CALLS {
        items.push(format!("and {} more", pods_by_call.len() - MAX_LISTED_CALLS));
    }
    (!items.is_empty()).then(|| items.join("; "))
}
