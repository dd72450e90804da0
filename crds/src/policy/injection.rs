//! Settings for the injected container: mode, image, resources and log level.

use std::str::FromStr;

use serde::de::{DeserializeOwned, IntoDeserializer, value};
use serde_json::json;

use super::{ForwardProxy, Rollout, secret::SECRET_NAME_PATTERN};
use crate::{
    schema,
    settings::is_default,
    units::{Duration, Quantity, ValueError},
};

/// Maximum number of pod volumes that the sidecar can mount.
const MAX_VOLUME_MOUNTS: u32 = 8;
/// Maximum number of pull Secrets in a policy.
const MAX_PULL_SECRETS: u32 = 8;
/// Maximum delay, period or timeout of a probe.
const MAX_PROBE_SECONDS: u32 = 3600;
/// Maximum failure threshold of a probe: one day at one probe per second.
const MAX_PROBE_FAILURES: u32 = 86_400;
/// Maximum length of an image reference.
pub(super) const MAX_IMAGE_LEN: u32 = 512;
pub(super) const IMAGE_PATTERN: &str = r"^[A-Za-z0-9][A-Za-z0-9._:/@-]*$";
/// The largest user ID that Kubernetes accepts.
const MAX_UID: u32 = i32::MAX.unsigned_abs();
/// Matches an absolute path without `.` or `..` segments or a trailing slash.
pub(super) const MOUNT_PATH_PATTERN: &str = "^(/[-A-Za-z0-9_@%+=][-A-Za-z0-9._@%+=]*)+$";

/// The injected container. Changing any field except `drainTimeout`, `imagePullPolicy`, `imagePullSecrets`,
/// `rollout`, `onChange` and `onMissed` marks running pods as outdated without updating them.
#[apply(api_object_with_defaults)]
pub struct Injection {
    /// Native injects a Kubernetes native sidecar in initContainers. Container injects a regular container.
    /// Auto uses Native if all nodes matching the pod's nodeSelector run 1.29 or later.
    pub mode: InjectionMode,

    /// Sidecar image. Defaults to the operator's sidecar image (the chart value `sidecarImage`).
    #[schemars(length(min = 1, max = MAX_IMAGE_LEN), regex(pattern = IMAGE_PATTERN))]
    pub image: Option<String>,

    /// Pull policy of the sidecar image. Defaults to the chart value `sidecarImage.pullPolicy`.
    // An optional enum would list null as a value, which kubectl's client-side validation rejects here.
    #[schemars(with = "ImagePullPolicy")]
    pub image_pull_policy: Option<ImagePullPolicy>,

    /// Secrets to add to the pod's `imagePullSecrets`, besides those in the chart value
    /// `sidecarImage.pullSecrets`.
    #[schemars(length(max = MAX_PULL_SECRETS), transform = schema::map_list("name"))]
    pub image_pull_secrets: Vec<ImagePullSecret>,

    /// Rolls out a new image, from the policy or the operator, to a fraction of new pods first. If unset, all
    /// new pods get it immediately.
    pub rollout: Option<Rollout>,

    /// CPU, memory and ephemeral storage requests and limits for the sidecar.
    pub resources: Resources,

    /// Timings of the startup probe. Defaults to a period of 1 second, a timeout of 2 seconds and 600
    /// failures.
    pub startup_probe: Option<ProbeTimings>,

    /// Timings of the liveness probe. Defaults to a period of 10 seconds, a timeout of 5 seconds and 3
    /// failures.
    pub liveness_probe: Option<ProbeTimings>,

    /// User ID of the sidecar. Defaults to `65532`. On OpenShift, the default is in the namespace's range.
    #[schemars(range(min = 1, max = MAX_UID))]
    pub run_as_user: Option<u32>,

    /// Time allowed for in-flight requests to finish when the pod is terminating.
    #[educe(Default = crate::config::default_drain_timeout())]
    pub drain_timeout: Duration,

    /// Log level of the sidecar.
    pub log_level: LogLevel,

    /// Action for running pods whose sidecar is outdated. Restart evicts them one at a time, respecting
    /// PodDisruptionBudgets, if their owner will replace them. Restart requires the chart value
    /// `eviction.enabled`. Defaults to `Ignore`.
    #[serde(skip_serializing_if = "is_default")]
    pub on_change: DriftAction,

    /// Action for opted-in pods that started without a sidecar. Restart works as it does for `onChange`.
    /// Defaults to `Ignore`.
    #[serde(skip_serializing_if = "is_default")]
    pub on_missed: DriftAction,

    /// Stops the sidecar when the application exits. Jobs require this if `mode` is `Container`. It grants
    /// the pod's ServiceAccount read access to pods in the namespace. If false, the application must send
    /// `POST http://127.0.0.1:15470/quit`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub watch_own_pod: bool,

    /// Serves the sidecar's metrics only inside the pod. To expose them to clients with a certificate, add a
    /// listener with tls.clientCa and the backend `127.0.0.1:15470`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub local_metrics: bool,

    /// Forward proxy for the sidecar's requests to STS, cache stores and token issuers. Backends and the API
    /// server are never proxied.
    pub proxy: Option<ForwardProxy>,

    /// Pod volumes to mount in the sidecar, for Unix sockets shared with the application or for a cache. A pod
    /// that lacks one of them is rejected.
    #[schemars(length(max = MAX_VOLUME_MOUNTS), transform = schema::map_list("mountPath"))]
    #[serde_with(skip_apply)]
    pub volume_mounts: Vec<VolumeMount>,
}

/// When the kubelet pulls the sidecar image.
#[apply(api_enum_with_default)]
pub enum ImagePullPolicy {
    Always,
    #[default]
    IfNotPresent,
    Never,
}

impl FromStr for ImagePullPolicy {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        parse_variant(text, "a pull policy", "Always, IfNotPresent or Never")
    }
}

/// A Secret with registry credentials.
#[apply(api_object)]
pub struct ImagePullSecret {
    /// Name of the Secret in the pod's namespace.
    #[schemars(length(min = 1, max = 253), regex(pattern = SECRET_NAME_PATTERN))]
    pub name: String,
}

/// Overrides for the timings of a Kubernetes probe.
#[apply(api_object_with_defaults)]
pub struct ProbeTimings {
    /// Seconds between the container's start and the first probe.
    #[schemars(range(min = 0, max = MAX_PROBE_SECONDS))]
    pub initial_delay_seconds: Option<u32>,

    /// Seconds between probes.
    #[schemars(range(min = 1, max = MAX_PROBE_SECONDS))]
    pub period_seconds: Option<u32>,

    /// Seconds after which a probe fails.
    #[schemars(range(min = 1, max = MAX_PROBE_SECONDS))]
    pub timeout_seconds: Option<u32>,

    /// Number of consecutive failures after which the kubelet restarts the sidecar.
    #[schemars(range(min = 1, max = MAX_PROBE_FAILURES))]
    pub failure_threshold: Option<u32>,
}

/// A pod volume mounted in the sidecar.
#[apply(api_object)]
#[schemars(extend("x-kubernetes-validations" = [
    json!({
        "rule": "!self.name.startsWith('sidecar-')",
        "message": "name must not begin with sidecar-, which is reserved for the sidecar's volumes: use a volume of the pod",
        "refusedIf": "`name` begins with the reserved prefix `sidecar-`",
    }),
    json!({
        "rule": "!['/etc/sidecar', '/var/run/sidecar', '/var/run/sidecar-secrets', '/var/run/secrets'].exists(own, self.mountPath == own || self.mountPath.startsWith(own + '/') || own.startsWith(self.mountPath + '/'))",
        "message": "mountPath must not be /etc/sidecar, /var/run/sidecar, /var/run/sidecar-secrets, /var/run/secrets, or a directory in or above them",
        "refusedIf": "`mountPath` is `/etc/sidecar`, `/var/run/sidecar`, `/var/run/sidecar-secrets`, `/var/run/secrets`, or a directory in or above them",
    }),
]))]
pub struct VolumeMount {
    /// Name of the volume in the pod.
    #[schemars(length(min = 1, max = 63), regex(pattern = "^[a-z0-9]+(-+[a-z0-9]+)*$"))]
    pub name: String,

    /// Mount path in the sidecar. The application may use a different path.
    #[schemars(length(min = 2, max = 100), regex(pattern = MOUNT_PATH_PATTERN))]
    pub mount_path: String,

    /// Mounts the volume read-only. The sidecar can still connect to Unix sockets in the volume.
    #[serde(default)]
    #[serde_with(skip_apply)]
    pub read_only: bool,
}

/// How the sidecar container is injected, which determines its lifecycle.
#[apply(api_enum_with_default)]
pub enum InjectionMode {
    #[default]
    Auto,
    Native,
    Container,
}

/// The action taken on a pod that does not match its policy.
#[apply(api_enum_with_default)]
pub enum DriftAction {
    #[default]
    Ignore,
    Restart,
}

/// Log level of the sidecar.
#[apply(api_enum_with_default)]
#[derive(derive_more::Display)]
#[display(rename_all = "lowercase")]
#[serde(rename_all = "lowercase")]
pub enum LogLevel {
    Error,
    Warn,
    #[default]
    Info,
    Debug,
    Trace,
}

impl FromStr for LogLevel {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        parse_variant(text, "a log level", "error, warn, info, debug or trace")
    }
}

impl FromStr for InjectionMode {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        parse_variant(text, "a mode", "Auto, Native or Container")
    }
}

/// Parses an enum variant from its serialized name. `kind` and `names` appear in the error message.
fn parse_variant<T: DeserializeOwned>(text: &str, kind: &str, names: &str) -> Result<T, ValueError> {
    T::deserialize(text.into_deserializer())
        .map_err(|_: value::Error| ValueError::not(text, kind, format!("use {names}")))
}

/// Resource requests and limits.
#[apply(api_object_with_defaults)]
#[schemars(extend("x-kubernetes-validations" = [
    json!({
        "rule": "!has(self.requests) || !has(self.limits) || !has(self.requests.cpu) || !has(self.limits.cpu) || quantity(string(self.requests.cpu)).compareTo(quantity(string(self.limits.cpu))) <= 0",
        "message": "requests.cpu must not be more than limits.cpu: raise the limit or lower the request",
        "refusedIf": "`requests.cpu` is more than `limits.cpu`",
    }),
    json!({
        "rule": "!has(self.requests) || !has(self.limits) || !has(self.requests.memory) || !has(self.limits.memory) || quantity(string(self.requests.memory)).compareTo(quantity(string(self.limits.memory))) <= 0",
        "message": "requests.memory must not be more than limits.memory: raise the limit or lower the request",
        "refusedIf": "`requests.memory` is more than `limits.memory`",
    }),
    json!({
        "rule": "!has(self.requests) || !has(self.limits) || !has(self.requests.ephemeral__dash__storage) || !has(self.limits.ephemeral__dash__storage) || quantity(string(self.requests.ephemeral__dash__storage)).compareTo(quantity(string(self.limits.ephemeral__dash__storage))) <= 0",
        "message": "requests.ephemeral-storage must not be more than limits.ephemeral-storage: raise the limit or lower the request",
        "refusedIf": "`requests.ephemeral-storage` is more than `limits.ephemeral-storage`",
    }),
]))]
pub struct Resources {
    /// Resources that the scheduler reserves. Defaults to `50m` CPU and `32Mi` memory.
    pub requests: ResourceAmounts,
    /// Resource limits. Defaults to `128Mi` memory and no CPU limit. The default memory limit is higher with
    /// a cache or a large key-value store. A CPU limit can cause throttling.
    pub limits: ResourceAmounts,
}

/// Resource quantities. For their defaults, see `requests` and `limits` in `injection.resources`.
#[apply(api_object_with_defaults)]
pub struct ResourceAmounts {
    /// CPU in cores, such as `50m` or `2`.
    pub cpu: Option<Quantity>,
    /// Memory in bytes, such as `128Mi`.
    pub memory: Option<Quantity>,
    /// Local storage in bytes, such as `64Mi`, for the sidecar's log. The size of a cache's emptyDir is added
    /// to it. Kubernetes limits a pod to the sum of its containers' limits, so set a limit only if the other
    /// containers have one too.
    #[serde(rename = "ephemeral-storage")]
    pub ephemeral_storage: Option<Quantity>,
}
