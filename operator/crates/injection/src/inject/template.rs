//! Builds the sidecar container and its volumes. The inputs are the policy, the platform and the pod's
//! annotations, including its recorded profile, so the controller can tell from metadata alone whether a pod
//! is outdated.
//!
//! The volumes need no `fsGroup`. If the containers run as different users, the kubelet writes the projected
//! token with the volume's `defaultMode`, 0644. If all run as one user, that user owns the token. If the pod
//! sets `fsGroup`, it applies to every container, including the sidecar.

use std::collections::{BTreeMap, BTreeSet};

use crds::{
    mesh::MeshCapture,
    names::{self, ADMIN_PORT, SIDECAR_CONTAINER, aws, identity, volumes},
    policy::{ImagePullPolicy, ProbeTimings, SidecarPolicy, VolumeMount},
};
use kube::ResourceExt;
use serde::Serialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{
    InjectError, InjectSettings, PlatformInfo,
    cache::{self, CacheVolume},
    captured::{self, HostCapturePlan},
    credentials, files, kv_group,
    memory::MemoryAdjustment,
    mesh,
    mesh_plan::MeshPlan,
    overrides::PodOverrides,
    patch::field_ref_env,
    placement::{SidecarPlacement, resolve_placement},
    pod::PodView,
    pod_profile::PodProfile,
    proxy, pull_secrets,
    resources::SidecarResources,
    rollout,
    user::SidecarUser,
};
use crate::listeners::{SecretKeys, SecretRefs};

/// Lifetime of a projected token. The kubelet renews it after 80% of this time.
const TOKEN_TTL_SECONDS: u64 = 3600;
/// Time allowed for startup. The sidecar waits for its configuration, and restarting it would not help.
const STARTUP_TIMEOUT_SECONDS: u32 = 600;
pub(crate) const STARTUP_PROBE_PERIOD_SECONDS: u32 = 1;
pub(crate) const STARTUP_PROBE_FAILURES: u32 = STARTUP_TIMEOUT_SECONDS / STARTUP_PROBE_PERIOD_SECONDS;

/// The `preStop` hook, which tells other pods to stop routing to this one. SIGTERM would be too late, because
/// a native sidecar gets it only after the application exits.
const PRE_STOP_COMMAND: [&str; 4] = ["/sidecar", "leave", "--state-dir", volumes::STATE_PATH];

/// The `postStart` hook, used if the sidecar is a regular container. It waits until the sidecar is ready, and
/// the kubelet does not start the later containers until it returns.
const POST_START_COMMAND: [&str; 4] = ["/sidecar", "wait", "--state-dir", volumes::STATE_PATH];

/// The container and volumes that injection adds to a pod.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct SidecarTemplate {
    pub(super) placement: SidecarPlacement,
    /// The container as it is hashed. [`Self::into_container`] returns the one to inject.
    pub(super) container: Value,
    pull_policy: ImagePullPolicy,
    memory: MemoryAdjustment,
    /// Names of the Secrets for pulling the image.
    pub(super) pull_secrets: Vec<String>,
    pub(super) user: SidecarUser,
    /// Volume definitions, each with its name.
    pub(super) volumes: Vec<(&'static str, Value)>,
    /// Mount path of the configuration files in user containers, if the policy has files.
    pub(super) files_mount_path: Option<String>,
    /// Whether the sidecar serves AWS credentials to user containers.
    pub(super) serves_aws_credentials: bool,
    effects: PodEffects,
    /// The added policy that provides the store. A pod needs a label to join its group.
    added_kv_group: Option<String>,
    /// The name of the store and the cache groups, unless it is that of the main policy.
    named_group: Option<String>,
}

/// What else the policy does to a pod. These fields are hashed, so their names and order must not change.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize)]
struct PodEffects {
    /// All hostnames that the policy routes through the sidecar, including any that a given pod skips.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    names: Vec<String>,
    /// The explicit `awsCredentials.region`, which is part of the template hash. An inferred region is left
    /// out, so that an operator upgrade does not mark pods as outdated.
    aws_region: Option<String>,
    /// The region of the policy's `s3`, which gives variables to user containers.
    s3_region: Option<String>,
    /// Its `anySessionActsAsPod` and `injectRegionAndKeys`, if either is set.
    s3_switches: Option<[bool; 2]>,
    /// The capture that the policy's mesh requests, even if a given pod cannot have it.
    mesh: Option<MeshCapture>,
}

/// Returns the template hash that the policy currently yields for a pod with these annotations, ignoring any
/// rollout.
#[cfg(any(test, feature = "testing"))]
pub fn template_hash_for_policy(
    policy: &SidecarPolicy,
    annotations: &BTreeMap<String, String>,
    platform: PlatformInfo,
    settings: &InjectSettings,
) -> Result<String, InjectError> {
    let image = rollout::desired_image(policy, settings);
    SidecarTemplate::new(
        policy,
        annotations,
        &PodProfile::from_annotations(annotations),
        platform,
        image,
        settings,
    )?
    .hash()
}

/// Returns the template hashes that count as up to date. There are two during a canary rollout.
pub fn acceptable_template_hashes(
    policy: &SidecarPolicy,
    annotations: &BTreeMap<String, String>,
    platform: PlatformInfo,
    settings: &InjectSettings,
) -> Result<Vec<String>, InjectError> {
    let profile = PodProfile::from_annotations(annotations);
    let hash = |image| SidecarTemplate::new(policy, annotations, &profile, platform, image, settings)?.hash();
    rollout::current_images(policy, settings).into_iter().map(hash).collect()
}

impl SidecarTemplate {
    /// Builds the sidecar template. `image` may be one release behind, so new options are passed as environment
    /// variables: an unknown flag would keep it from starting.
    pub(super) fn new(
        policy: &SidecarPolicy,
        annotations: &BTreeMap<String, String>,
        profile: &PodProfile,
        platform: PlatformInfo,
        image: &str,
        settings: &InjectSettings,
    ) -> Result<Self, InjectError> {
        let overrides = PodOverrides::parse(annotations)?;
        let injection = &policy.spec.injection;
        let placement = resolve_placement(policy, &overrides, platform);
        let name = policy.name_any();
        let resources = SidecarResources::new(&overrides, policy, profile, &settings.bounds)?;
        let level = overrides.log_level.unwrap_or(injection.log_level).to_string();
        let config_map = names::policy_object_name(&name);
        let user_without_ranges = SidecarUser::new(policy, None);

        let mut container = json!({
            "name": SIDECAR_CONTAINER,
            "image": image,
            "imagePullPolicy": ImagePullPolicy::default(),
            "args": container_args(&config_map, placement, &resources, &level),
            "env": [
                field_ref_env("POD_NAME", "metadata.name"),
                field_ref_env("POD_NAMESPACE", "metadata.namespace"),
                field_ref_env("POD_IP", "status.podIP"),
                field_ref_env("NODE_NAME", "spec.nodeName"),
                // Kubernetes 1.35 copies the zone label from the node to the pod. The variable is empty if
                // the label is not set.
                field_ref_env("SIDECAR_ZONE", "metadata.labels['topology.kubernetes.io/zone']"),
            ],
            "ports": [{"name": "sidecar-admin", "containerPort": ADMIN_PORT, "protocol": "TCP"}],
            "startupProbe": {
                "httpGet": {"path": "/ready", "port": ADMIN_PORT},
                "periodSeconds": STARTUP_PROBE_PERIOD_SECONDS, "timeoutSeconds": 2,
                "failureThreshold": STARTUP_PROBE_FAILURES,
            },
            "livenessProbe": {
                "httpGet": {"path": "/live", "port": ADMIN_PORT},
                "periodSeconds": 10, "timeoutSeconds": 5, "failureThreshold": 3,
            },
            "resources": resources.to_json(),
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "capabilities": {"drop": ["ALL"]},
                "privileged": false,
                "readOnlyRootFilesystem": true,
                "runAsGroup": user_without_ranges.gid,
                "runAsNonRoot": true,
                "runAsUser": user_without_ranges.uid,
                "seccompProfile": {"type": "RuntimeDefault"},
            },
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "volumeMounts": [
                {"name": volumes::CONFIG, "mountPath": volumes::CONFIG_PATH, "readOnly": true},
                {"name": volumes::TOKEN, "mountPath": volumes::TOKEN_PATH, "readOnly": true},
                {"name": volumes::STATE, "mountPath": volumes::STATE_PATH},
            ],
        });
        override_timings(&mut container["startupProbe"], injection.startup_probe.as_ref());
        override_timings(&mut container["livenessProbe"], injection.liveness_probe.as_ref());
        if placement == SidecarPlacement::Native {
            container["restartPolicy"] = "Always".into();
            // Set the `preStop` hook even if no other pod connects to this one yet. A later policy edit may
            // add a listener for them.
            container["lifecycle"] = json!({"preStop": {"exec": {"command": PRE_STOP_COMMAND}}});
        } else if injection.image.is_none() {
            // Running pods have recorded a hash that includes the hook only with the default image.
            container["lifecycle"] = post_start_hook();
        }
        if placement == SidecarPlacement::Container && injection.watch_own_pod {
            add_env(&mut container, [field_ref_env("SIDECAR_END_WITH_POD", "metadata.name")]);
        }
        if injection.local_metrics {
            add_env(&mut container, [json!({"name": "SIDECAR_LOCAL_METRICS", "value": "true"})]);
        }
        add_env(&mut container, injection.proxy.iter().flat_map(proxy::env_vars));
        for VolumeMount { name, mount_path, read_only } in &injection.volume_mounts {
            add_mount(&mut container, name, mount_path, *read_only);
        }
        let aws_spec = policy.spec.aws_credentials.as_ref();
        let mut added = base_volumes(&config_map, aws_spec.map(|aws_spec| &*aws_spec.audience));
        if aws_spec.is_some() {
            add_mount(&mut container, volumes::CREDENTIALS, volumes::CREDENTIALS_PATH, false);
            added.push((volumes::CREDENTIALS, credentials::credentials_volume()));
            add_env(&mut container, credentials::env_vars());
        }
        cache::check_directories(&policy.spec)?;
        if let Some(cache) = CacheVolume::for_policy(&policy.spec) {
            add_mount(&mut container, volumes::CACHE, volumes::CACHE_PATH, false);
            added.push((volumes::CACHE, cache.volume()));
            add_env(&mut container, [cache.env_var()]);
        }
        if cache::store_volume_mib(&policy.spec).is_some() {
            add_mount(&mut container, volumes::STORE, volumes::STORE_PATH, false);
            added.push((volumes::STORE, json!({"name": volumes::STORE, "emptyDir": {}})));
            if let Some(variables) = container["env"].as_array_mut() {
                variables.push(json!({"name": volumes::STORE_VARIABLE, "value": volumes::STORE_PATH}));
            }
        }
        let secrets = SecretRefs::from_policy(policy);
        let required = secrets.required();
        let optional = secrets.optional_keys();
        if !(required.is_empty() && optional.is_empty()) {
            add_mount(&mut container, volumes::SECRETS, volumes::SECRETS_PATH, true);
            added.push((volumes::SECRETS, secrets_volume(required, &optional)));
        }
        if let Some(files) = &policy.spec.files {
            add_mount(&mut container, volumes::FILES, volumes::FILES_PATH, false);
            added.push((volumes::FILES, files::shared_volume()));
            if let Some(sources) = files::sources_volume(files) {
                add_mount(&mut container, volumes::FILE_SOURCES, volumes::FILE_SOURCES_PATH, true);
                added.push((volumes::FILE_SOURCES, sources));
            }
        }
        let files_mount_path = policy.spec.files.as_ref().map(|files| files.mount_path.clone());
        let s3_switches =
            policy.spec.s3.as_ref().map(|s3| [s3.any_session_acts_as_pod, s3.inject_region_and_keys]);
        Ok(Self {
            placement,
            container,
            memory: MemoryAdjustment::default(),
            pull_policy: injection.image_pull_policy.unwrap_or(settings.image_pull_policy),
            pull_secrets: pull_secrets::configured_names(policy, settings),
            user: SidecarUser::new(policy, platform.id_ranges),
            volumes: added,
            files_mount_path,
            serves_aws_credentials: aws_spec.is_some(),
            effects: PodEffects {
                names: captured::names::hostnames_for_template_hash(&policy.spec),
                aws_region: aws_spec.and_then(|aws_spec| aws_spec.settings.region.clone()),
                s3_region: policy.spec.s3.as_ref().map(|s3| s3.region.clone()),
                s3_switches: s3_switches.filter(|switches| switches.contains(&true)),
                mesh: mesh::desired_capture(&policy.spec).filter(|_| placement == SidecarPlacement::Native),
            },
            added_kv_group: kv_group::added_store(policy).map(str::to_owned),
            named_group: Some(kv_group::main_group(policy))
                .filter(|group| group != crds::names::first_policy_name(&policy.name_any())),
        })
    }

    /// Adapts the memory of a new pod's sidecar to that pod. Returns a warning if it cannot.
    pub(super) fn fit_memory(
        &mut self,
        pod: &PodView<'_>,
        policy: &SidecarPolicy,
        profile: &PodProfile,
        platform: PlatformInfo,
        settings: &InjectSettings,
    ) -> Result<Option<String>, InjectError> {
        let overrides = PodOverrides::parse(&pod.annotations()?)?;
        self.memory = if profile.memory_of_pod {
            MemoryAdjustment::within_pod_limit(pod, &overrides, policy, profile, &settings.bounds)
        } else {
            MemoryAdjustment::for_store(&self.container["resources"], &overrides, policy, platform)
        };
        Ok(self.memory.warning.take())
    }

    /// Returns the name and mount path of each volume that user containers read.
    pub(super) fn shared_mounts(&self) -> Vec<(&str, &str)> {
        let files = self.files_mount_path.iter().map(|path| (volumes::FILES, path.as_str()));
        let credentials = (volumes::CREDENTIALS, volumes::CREDENTIALS_PATH);
        files.chain(self.serves_aws_credentials.then_some(credentials)).collect()
    }

    /// Returns the container to inject. It adds the settings that are not hashed, because they are no reason
    /// to replace a running pod: the captured hostnames, the pull policy, the namespace's IDs and the `postStart`
    /// hook. The mesh's variables and the adjustment of the memory are not hashed either, because they depend on the
    /// pod's spec.
    pub(super) fn into_container(self, captured: &HostCapturePlan, mesh: &MeshPlan) -> Value {
        let Self { mut container, pull_policy, memory, user, placement, .. } = self;
        if placement == SidecarPlacement::Container {
            container["lifecycle"] = post_start_hook();
        }
        memory.apply(&mut container["resources"]);
        add_env(&mut container, captured.captured_ports_env_var());
        add_env(&mut container, mesh.env_vars());
        container["imagePullPolicy"] = json!(pull_policy);
        let gid = if captured.has_redirect_rules() { user.redirect_exempt_gid } else { user.gid };
        container["securityContext"]["runAsUser"] = user.uid.into();
        container["securityContext"]["runAsGroup"] = gid.into();
        container
    }

    pub(super) fn hash(&self) -> Result<String, InjectError> {
        #[serde_with::skip_serializing_none]
        #[derive(Serialize)]
        struct HashInput<'a> {
            container: &'a Value,
            native: bool,
            volumes: Vec<&'a Value>,
            files_at: Option<&'a String>,
            #[serde(flatten)]
            effects: &'a PodEffects,
            kv_group: Option<&'a String>,
            named_group: Option<&'a String>,
        }
        let native = self.placement == SidecarPlacement::Native;
        let hashed = HashInput {
            container: &self.container,
            native,
            volumes: self.volumes.iter().map(|(_, volume)| volume).collect(),
            files_at: self.files_mount_path.as_ref(),
            effects: &self.effects,
            kv_group: self.added_kv_group.as_ref(),
            named_group: self.named_group.as_ref(),
        };
        let bytes = serde_json::to_vec(&hashed).map_err(|_| InjectError::JsonEncoding)?;
        Ok(hex::encode(&Sha256::digest(bytes)[..8]))
    }
}

fn post_start_hook() -> Value {
    json!({"postStart": {"exec": {"command": POST_START_COMMAND}}})
}

fn container_args(
    config_map: &str,
    placement: SidecarPlacement,
    resources: &SidecarResources,
    level: &str,
) -> Vec<String> {
    let mut arguments: Vec<String> = ["run", "--config", volumes::CONFIG_PATH, "--config-map", config_map]
        .into_iter()
        .chain(["--state-dir", volumes::STATE_PATH])
        .map(str::to_owned)
        .collect();
    if let Some(threads) = resources.threads() {
        arguments.extend(["--threads".to_owned(), threads.to_string()]);
    }
    let mode = if placement == SidecarPlacement::Native { "native" } else { "container" };
    arguments.extend(["--mode", mode, "--log-level", level].map(str::to_owned));
    arguments
}

fn override_timings(probe: &mut Value, timings: Option<&ProbeTimings>) {
    if let (Value::Object(probe), Value::Object(timings)) = (probe, json!(timings)) {
        probe.extend(timings);
    }
}

/// Returns the config, token and state volumes. `aws_audience` adds a token that is exchanged for AWS
/// credentials.
fn base_volumes(config_map: &str, aws_audience: Option<&str>) -> Vec<(&'static str, Value)> {
    // Every pod gets an identity token, so that running pods keep working if a policy edit starts requiring
    // an identity.
    let mut tokens = vec![service_account_token(identity::TOKEN_AUDIENCE, identity::TOKEN_FILE)];
    tokens.extend(aws_audience.map(|audience| service_account_token(audience, aws::TOKEN_FILE)));
    vec![
        (
            volumes::CONFIG,
            json!({"name": volumes::CONFIG, "configMap": {"name": config_map, "optional": true, "defaultMode": 0o644}}),
        ),
        (volumes::TOKEN, token_volume(tokens)),
        (
            volumes::STATE,
            json!({"name": volumes::STATE, "emptyDir": {"medium": "Memory", "sizeLimit": volumes::STATE_SIZE}}),
        ),
    ]
}

/// Returns the projected volume with the API server credentials and `extra_sources`.
fn token_volume(extra_sources: Vec<Value>) -> Value {
    let mut sources = vec![
        json!({"serviceAccountToken": {"path": "token", "expirationSeconds": TOKEN_TTL_SECONDS}}),
        json!({"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}}),
        json!({"downwardAPI": {"items": [
            {"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}},
        ]}}),
    ];
    sources.extend(extra_sources);
    json!({"name": volumes::TOKEN, "projected": {"defaultMode": 0o644, "sources": sources}})
}

fn service_account_token(audience: &str, file: &str) -> Value {
    json!({"serviceAccountToken": {"audience": audience, "expirationSeconds": TOKEN_TTL_SECONDS, "path": file}})
}

fn add_mount(container: &mut Value, volume: &str, path: &str, read_only: bool) {
    if let Some(mounts) = container["volumeMounts"].as_array_mut() {
        mounts.push(json!({"name": volume, "mountPath": path, "readOnly": read_only}));
    }
}

fn add_env(container: &mut Value, added: impl IntoIterator<Item = Value>) {
    if let Some(variables) = container["env"].as_array_mut() {
        variables.extend(added);
    }
}

/// Projects all Secrets into one volume, so that related changes appear atomically. The pod does not start
/// until all `required` keys exist.
fn secrets_volume(required: &SecretKeys<'_>, optional: &SecretKeys<'_>) -> Value {
    let source = |(secret, keys): (&&str, &BTreeSet<&str>)| {
        let items: Vec<Value> = keys
            .iter()
            .map(|key| json!({"key": key, "path": names::relative_secret_path(secret, key)}))
            .collect();
        json!({"secret": {"name": secret, "items": items}})
    };
    let mark_optional = |mut source: Value| {
        source["secret"]["optional"] = true.into();
        source
    };
    let sources: Vec<Value> =
        required.iter().map(source).chain(optional.iter().map(source).map(mark_optional)).collect();
    json!({"name": volumes::SECRETS, "projected": {"defaultMode": 0o444, "sources": sources}})
}
