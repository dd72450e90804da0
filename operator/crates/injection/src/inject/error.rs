//! Errors for opted-in pods that cannot be injected. Each message states the problem and the remedy, and has
//! a bounded length regardless of user input.

use std::fmt::Write;

use crds::truncate;

/// Maximum number of policies or names listed in one message.
const MAX_LISTED_NAMES: usize = 10;
/// Maximum length of the reason why one policy does not select a pod.
const MAX_REASON_CHARS: usize = 300;
/// Maximum length of a user-supplied value quoted in a message.
const MAX_QUOTED_CHARS: usize = 64;

/// Why an opted-in pod cannot be injected. The pod's author can fix everything except
/// [`InjectError::JsonEncoding`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InjectError {
    #[error("annotation sidecar.io/inject is {}: use \"true\" to inject the sidecar or \"false\" to opt out", quote_truncated(.value))]
    InvalidOptIn { value: String },

    #[error("annotation {} is not a string: put its value in quotes", quote_truncated(.annotation))]
    NonStringAnnotation { annotation: String },

    #[error("annotation {} is unknown: {remedy}", quote_truncated(.annotation))]
    UnknownAnnotation { annotation: String, remedy: String },

    #[error("annotation {annotation}: {problem}")]
    InvalidAnnotation { annotation: &'static str, problem: String },

    #[error("{problem}")]
    InvalidResources { problem: String },

    #[error(
        "the cache of listener {listener} uses the directory {directory}, which is not in a writable volume: add one to \
         spec.injection.volumeMounts, or remove cache.local.directory to use an emptyDir"
    )]
    CacheDirectoryNotMounted { listener: String, directory: String },

    #[error(
        "spec.injection.volumeMounts of policy {policy} mounts volume {volume}, which the pod does not have: add a volume of \
         that name to the pod, such as an emptyDir, or remove the mount from the policy"
    )]
    MissingVolume { policy: String, volume: String },

    #[error(
        "container {} mounts a volume at {}, which conflicts with the configuration files of policy \
         {policy}: change spec.files.mountPath in the policy or mountPath in the pod",
        quote_truncated(.container),
        quote_truncated(.mounted)
    )]
    MountConflict { policy: String, container: String, mounted: String },

    #[error(
        "the mode of file {file} in policy {policy} makes it unreadable for the application: set \
         securityContext.fsGroup in the pod, or mode \"0644\" in the policy"
    )]
    UnreadableFile { policy: String, file: String },

    #[error(
        "file {file} of policy {policy} is reloaded by a signal, so the sidecar must see the \
         application's process and run as the same user: set shareProcessNamespace: true and \
         securityContext.runAsUser: {user} in the pod, or reload by port and path instead"
    )]
    CannotSignal { policy: String, file: String, user: u32 },

    #[error("{}", format_no_match(.namespace, .reasons))]
    NoMatchingPolicy { namespace: String, reasons: Vec<(String, String)> },

    #[error("{}", format_missing_policy(.namespace, .name, .existing))]
    MissingPolicy { namespace: String, name: String, existing: Vec<String> },

    #[error("{}", format_unreadable(.names, .otherwise))]
    UnreadablePolicy { names: Vec<String>, otherwise: Option<Box<InjectError>> },

    #[error(
        "annotation sidecar.io/injected-policy refers to SidecarPolicy {}, which does not exist in \
         namespace {namespace}: apply the policy or, if the manifest was copied from a running pod, \
         remove the annotations sidecar.io/injected-*, the container sidecar and the volumes sidecar-* \
         so that the pod is injected again",
        quote_truncated(.name)
    )]
    MissingRecordedPolicy { namespace: String, name: String },

    #[error(
        "the pod's volume sidecar-config is not ConfigMap {expected}, but the sidecar of policy \
         {policy} reads its configuration from it: rename the pod's volume or, if the manifest was \
         copied from a running pod, remove the annotations sidecar.io/injected-*, the container sidecar \
         and the volumes sidecar-*"
    )]
    ConfigVolumeConflict { policy: String, expected: String },

    #[error(
        "the pod has the label sidecar.io/kv-group={}, but policy {policy} sets that label to \
         {expected}: remove the label from the pod",
        quote_truncated(.value)
    )]
    KvGroupConflict { value: String, policy: String, expected: String },

    #[error(
        "the workload's running pods have the key-value store {store}, which policy {policy} lacks, so a rollout would \
         erase its data: set `kv.name: {store}` in that policy, or discard the data with the annotation \
         `sidecar.io/discard-store: {store}` on the pod template"
    )]
    StoreLeftBehind { policy: String, store: String },

    #[error("the pod already has a {what} named {name}, which is reserved for the sidecar: rename it")]
    ReservedName { what: &'static str, name: &'static str },

    #[error(
        "the container sidecar does not mount sidecar-config: remove the container, the volumes \
         sidecar-* and the annotation sidecar.io/injected-policy so that the pod is injected again"
    )]
    IncompleteInjection,

    #[error(
        "container {} uses port 15470, where the sidecar serves /live, /ready and /metrics: give the container another port",
        quote_truncated(.container)
    )]
    AdminPortConflict { container: String },

    #[error(
        "listener {listener} of policy {policy} and container {} both use port {port}, and containers \
         in a pod share a network namespace: change spec.{kind}[].port in the policy or containerPort \
         in the pod (a container that listens only on the pod IP can omit its containerPort)",
        quote_truncated(.container)
    )]
    ListenerPortConflict {
        policy: String,
        kind: &'static str,
        listener: String,
        container: String,
        port: u16,
    },

    #[error(
        "container {} uses port {port}, where the key-value store of policy {policy} listens, and \
         containers in a pod share a network namespace: {remedy}",
        quote_truncated(.container)
    )]
    KvPortConflict { policy: String, container: String, port: u16, remedy: &'static str },

    #[error(
        "container {} uses port {port}, where the cache group of listener {listener} listens, and containers in a \
         pod share a network namespace: set cache.group.port in policy {policy}",
        quote_truncated(.container)
    )]
    CacheGroupPortConflict { policy: String, listener: String, container: String, port: u16 },

    #[error(
        "the pod has hostNetwork: true, which would expose the sidecar's listeners to every process on \
         the node: remove hostNetwork, or the annotation sidecar.io/inject"
    )]
    HostNetwork,

    #[error(
        "the pod runs on Windows, but the sidecar supports only Linux: remove the annotation sidecar.io/inject"
    )]
    Windows,

    #[error(
        "policy {policy} and the pod's annotations give the sidecar {asked}, but this cluster allows \
         {allowed}: change them, or ask the operator's administrator (Helm value bounds)"
    )]
    OutOfBounds { policy: String, asked: String, allowed: String },

    #[error(
        "the sidecar has {asked}, but a LimitRange in the namespace allows {allowed} per container: \
         change spec.injection.resources in the policy, the pod's annotations, or the LimitRange"
    )]
    LimitRangeViolation { asked: String, allowed: String },

    #[error(
        "the mesh of policy {policy} redirects the pod's connections, but {why}. Install the node agent (Helm value \
         nodeAgent.enabled), allow NET_ADMIN, or set capture: HostsFile in each policy with a mesh, which encrypts \
         only calls by name and rejects no plaintext"
    )]
    CaptureUnavailable { policy: String, why: String },

    #[error(
        "the mesh of policy {policy} selects the pod, which cannot join it: {why}. To run the pod without encryption \
         and access rules, leave it out of the mesh's podSelector, or set mesh.mode: Permissive"
    )]
    CannotMesh { policy: String, why: String },

    #[error(
        "policy {policy} adds TLS to the calls to {name}, but this pod would send them in plaintext: {why}. {remedy}, \
         or leave the pod out of the policy's podSelector"
    )]
    TlsBypassed { policy: String, name: String, why: String, remedy: &'static str },

    #[error(
        "listener {listener} of policy {policy} protects traffic that this pod would serve or send without it, as it \
         gets policy {selected}: set `combine: true` in that listener's policy, and remove any other listener with the \
         same name, port or Service, or narrow a podSelector"
    )]
    GuardLost { policy: String, listener: String, selected: String },

    #[error(
        "container {container} runs with the sidecar's group, so its calls would not be encrypted as policy {policy} \
         says: change runAsGroup"
    )]
    ExemptContainer { policy: String, container: String },

    #[error("the pod has no spec: add one with containers")]
    NoSpec,

    #[error("failed to encode the sidecar container as JSON: report this as a bug")]
    JsonEncoding,
}

impl InjectError {
    /// Returns `true` if no usable policy was found, so that refreshing the policy list may help.
    pub fn is_policy_missing(&self) -> bool {
        matches!(
            self,
            Self::NoMatchingPolicy { .. }
                | Self::MissingPolicy { .. }
                | Self::MissingRecordedPolicy { .. }
                | Self::UnreadablePolicy { .. }
        )
    }

    /// Returns the namespace if it has no policies at all.
    pub fn namespace_without_policies(&self) -> Option<&str> {
        match self {
            Self::NoMatchingPolicy { namespace, reasons } if reasons.is_empty() => Some(namespace),
            Self::MissingPolicy { namespace, existing, .. } if existing.is_empty() => Some(namespace),
            _ => None,
        }
    }

    /// Extends a missing-policy error with the names of policies that this release cannot parse.
    pub fn with_unreadable_policies(self, names: Vec<String>) -> Self {
        match names.is_empty() || !self.is_policy_missing() || matches!(self, Self::UnreadablePolicy { .. }) {
            true => self,
            false => Self::UnreadablePolicy { names, otherwise: Some(Box::new(self)) },
        }
    }
}

fn format_unreadable(names: &[String], otherwise: &Option<Box<InjectError>>) -> String {
    let mut text = format!("SidecarPolicy {}", names[..names.len().min(MAX_LISTED_NAMES)].join(", "));
    append_omitted_count(&mut text, names.len());
    text.push_str(" cannot be read by this release of the operator: see its Accepted condition");
    match otherwise {
        Some(otherwise) => _ = write!(text, "; additionally, {otherwise}"),
        None => text.push_str(". It applies to this pod, and there is no fallback to another policy"),
    }
    text
}

fn format_no_match(namespace: &str, reasons: &[(String, String)]) -> String {
    if reasons.is_empty() {
        return format!(
            "namespace {namespace} has no SidecarPolicy: apply one, for example with kubectl apply -n \
             {namespace} -f policy.yaml, then create the pod again"
        );
    }
    let mut text = format!("no SidecarPolicy in namespace {namespace} selects the pod:");
    for (name, reason) in reasons.iter().take(MAX_LISTED_NAMES) {
        let reason = truncate(reason, MAX_REASON_CHARS);
        let _ = write!(text, " {name}: {reason};");
    }
    append_omitted_count(&mut text, reasons.len());
    text.push_str(" change the pod's labels or a policy's podSelector, or name a policy with annotation sidecar.io/policy");
    text
}

fn format_missing_policy(namespace: &str, name: &str, existing: &[String]) -> String {
    let mut text = format!(
        "annotation sidecar.io/policy names {}, but namespace {namespace} has no such SidecarPolicy: ",
        quote_truncated(name)
    );
    if existing.is_empty() {
        text.push_str("it has none; apply one, then create the pod again");
    } else {
        let names = existing[..existing.len().min(MAX_LISTED_NAMES)].join(", ");
        let _ =
            write!(text, "apply it again if it was deleted, or correct the name; the namespace has {names}");
        append_omitted_count(&mut text, existing.len());
    }
    text
}

fn append_omitted_count(text: &mut String, count: usize) {
    if count > MAX_LISTED_NAMES {
        let _ = write!(text, " and {} more", count - MAX_LISTED_NAMES);
    }
}

/// Quotes a user-supplied value, truncating it if it is long.
pub(super) fn quote_truncated(value: &str) -> String {
    let head = truncate(value, MAX_QUOTED_CHARS);
    if head.len() < value.len() { format!("{head:?}...") } else { format!("{value:?}") }
}
