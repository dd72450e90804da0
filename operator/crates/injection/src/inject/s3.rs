//! Points a pod's containers at the listener of `spec.s3`, and gives the sidecar their AWS identity.
//!
//! EKS's webhook may run before or after this one, and may never see the sidecar. Each pass therefore derives
//! the variables again from those that the containers have of their own.
//!
//! The webhook cannot read the sources of `envFrom`, so it lets the kubelet choose. Of several `env` entries with one
//! name, the kubelet takes the last, but skips optional references to keys that do not exist.

use std::path::Path;

use crds::{
    names::{S3_PORT, SIDECAR_CONTAINER, aws},
    policy::{S3Spec, SidecarPolicySpec},
};
use serde_json::{Value, json};

use super::{
    InjectDecision,
    credentials::{PROFILE_VARIABLES, REGION_VARIABLES, may_set_via_env_from},
    patch::{self, PatchOperation},
    pod::{PodView, is_injected_container, name, volume_mounts},
};

/// Follows the variables that this module has added to a container, and lists their names.
const ADDED_VARIABLE: &str = "SIDECAR_ADDED_ENV";

const ENDPOINT_VARIABLE: &str = "AWS_ENDPOINT_URL_S3";
/// The variables that select an endpoint, in order of precedence.
const ENDPOINT_VARIABLES: [&str; 3] = [ENDPOINT_VARIABLE, "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
const PROXY_VARIABLES: [&str; 4] = ["http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"];
const KEY_VARIABLES: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
/// The variables that select a role through IRSA and Pod Identity, in order of precedence.
const ROLE_VARIABLES: [&str; 2] = ["AWS_ROLE_ARN", aws::URL_ENV_VAR];
const TOKEN_FILE_VARIABLES: [&str; 2] = ["AWS_WEB_IDENTITY_TOKEN_FILE", aws::AUTHORIZATION_ENV_VAR];
const STS_VARIABLES: [&str; 2] = ["AWS_ROLE_SESSION_NAME", "AWS_ENDPOINT_URL_STS"];

/// Starts the names under which the sidecar gets the keys in an application's `envFrom`.
const IMPORTED_KEY_PREFIX: &str = "SIDECAR_APP_";
/// object_store and rclone follow the endpoint, but need these for one with `http://`.
const PLAIN_HTTP_VARIABLES: [&str; 2] = ["AWS_ALLOW_HTTP", "RCLONE_S3_USE_PRESIGNED_REQUEST"];

/// SDKs send no request without a key. The sidecar replaces their signatures.
const PLACEHOLDER_KEY: &str = "signed-by-sidecar";

/// Extends the decision for `original` with the variables and mounts that `spec.s3` needs.
pub(super) fn configure(
    mut decision: InjectDecision,
    original: &Value,
    spec: &SidecarPolicySpec,
) -> InjectDecision {
    let (Some(s3), InjectDecision::Inject { patch, warnings, .. }) = (&spec.s3, &mut decision) else {
        return decision;
    };
    let pod = patch::apply(original, patch);
    let (Some(sidecar), applications) = split_containers(&PodView::new(&pod)) else { return decision };
    let signer = applications
        .iter()
        .filter(|container| s3.credentials_secret.is_none() && container.may_have_identity())
        .filter(|container| container.find_obstacle(s3, None).is_none())
        // A container that names the listener itself cannot be made to bypass it.
        .min_by_key(|container| (container.role().is_none(), container.find(&ENDPOINT_VARIABLES).is_none()));
    for container in &applications {
        let variables = match container.find_obstacle(s3, signer) {
            Some(obstacle) => {
                warnings.push(format!("container {} bypasses spec.s3: {obstacle}", name(container.json)));
                // The region of an earlier pass has kept EKS's webhook from adding one.
                let added = container.added_variables.iter().copied();
                added.filter(|variable| REGION_VARIABLES.contains(&name(variable))).cloned().collect()
            }
            None => container.client_variables(s3),
        };
        patch.extend(container.set_added_variables(variables));
    }
    if let Some(signer) = signer {
        patch.extend(sidecar.copy_identity(signer));
    }
    decision
}

/// Returns `true` if [`configure`] has changed one of the application's containers.
pub(super) fn is_configured(pod: &PodView<'_>) -> bool {
    split_containers(pod).1.iter().any(|container| !container.added_variables.is_empty())
}

/// Returns the ServiceAccount of an injected pod if it must provide a role: a container uses the listener, and
/// neither the policy nor the pod's spec has an identity.
pub(crate) fn account_needing_role(pod_spec: &Value, spec: &SidecarPolicySpec) -> Option<String> {
    let s3 = spec.s3.as_ref().filter(|s3| s3.credentials_secret.is_none())?;
    let pod = PodView { metadata: None, spec: pod_spec.as_object() };
    // Permanent members relay their readers' signatures.
    let is_member = s3.cache.iter().flat_map(|cache| &cache.group).any(|group| !group.readers.is_empty());
    let (_, mut clients) = split_containers(&pod);
    clients.retain(|container| container.find_obstacle(s3, None).is_none());
    let lacks_role = !clients.is_empty() && !clients.iter().any(Container::may_have_identity);
    (lacks_role && !is_member).then(|| pod.service_account().to_owned())
}

/// Returns `true` if a container of a pod without a sidecar has the variables of IRSA or Pod Identity.
pub fn has_cloud_identity(pod: &Value) -> bool {
    split_containers(&PodView::new(pod)).1.iter().any(|container| container.role().is_some())
}

/// Returns the indices of the variables that [`configure`] added to a container's `env`.
pub(super) fn injected_env_indices(env: &[Value]) -> Vec<usize> {
    let Some(last) = env.iter().position(|variable| name(variable) == ADDED_VARIABLE) else {
        return Vec::new();
    };
    let names: Vec<&str> = text(&env[last]).split(',').collect();
    (0..last).filter(|index| names.contains(&name(&env[*index]))).chain([last]).collect()
}

/// Returns the sidecar, and the application's containers with the regular ones first.
fn split_containers<'a>(pod: &PodView<'a>) -> (Option<Container<'a>>, Vec<Container<'a>>) {
    let mut sidecar = None;
    let mut applications = Vec::new();
    let native_position =
        pod.init_containers().iter().position(|container| name(container) == SIDECAR_CONTAINER);
    let lists = [
        ("containers", pod.containers(), 0),
        ("initContainers", pod.init_containers(), native_position.unwrap_or(usize::MAX)),
    ];
    for (list, containers, first_served) in lists {
        for (index, json) in containers.iter().enumerate().filter(|(_, json)| json.is_object()) {
            let container = Container::new(format!("/spec/{list}/{index}"), json, index < first_served);
            if name(json) == SIDECAR_CONTAINER {
                sidecar = Some(container);
            } else if !is_injected_container(json) {
                applications.push(container);
            }
        }
    }
    (sidecar, applications)
}

struct Container<'a> {
    path: String,
    json: &'a Value,
    starts_before_sidecar: bool,
    own_variables: Vec<&'a Value>,
    added_variables: Vec<&'a Value>,
}

impl<'a> Container<'a> {
    fn new(path: String, json: &'a Value, starts_before_sidecar: bool) -> Self {
        let env = json["env"].as_array().map_or(&[][..], Vec::as_slice);
        let added = injected_env_indices(env);
        let own = (0..env.len()).filter(|index| !added.contains(index));
        let own_variables = own.map(|index| &env[index]).collect();
        let added_variables = added.iter().map(|index| &env[*index]).collect();
        Self { path, json, starts_before_sidecar, own_variables, added_variables }
    }

    /// Returns the first of these variables that the container sets itself.
    fn find(&self, names: &[&str]) -> Option<&'a Value> {
        names
            .iter()
            .find_map(|wanted| self.own_variables.iter().copied().rfind(|other| name(other) == *wanted))
    }

    fn role(&self) -> Option<&'a Value> {
        self.find(&ROLE_VARIABLES)
    }

    /// Returns the variable that gives the container keys, or a file that may have them.
    fn keys(&self) -> Option<&'a Value> {
        self.find(&[&KEY_VARIABLES[..], &PROFILE_VARIABLES, &["AWS_SHARED_CREDENTIALS_FILE"]].concat())
    }

    fn may_have_identity(&self) -> bool {
        self.role().is_some() || !self.imported_keys().is_empty()
    }

    /// Returns the entries that give the sidecar any keys in this container's `envFrom`, which SDKs prefer to a role.
    /// A container that names the listener itself may have placeholders there.
    fn imported_keys(&self) -> Vec<Value> {
        if self.find(&ENDPOINT_VARIABLES).is_some() {
            return Vec::new();
        }
        let names = KEY_VARIABLES.into_iter().chain(["AWS_SESSION_TOKEN"]);
        names.flat_map(|name| self.import(name, &format!("{IMPORTED_KEY_PREFIX}{name}"))).collect()
    }

    /// Returns entries that set `target` to the value that `envFrom` gives the variable `name`, if it gives one.
    fn import(&self, name: &str, target: &str) -> Vec<Value> {
        let entry = |source: &Value| {
            let prefix = source["prefix"].as_str().unwrap_or_default();
            let key = name.strip_prefix(prefix).filter(|key| !key.is_empty())?;
            let (kind, object) = match source["secretRef"]["name"].as_str() {
                Some(secret) => ("secretKeyRef", secret),
                None => ("configMapKeyRef", source["configMapRef"]["name"].as_str()?),
            };
            Some(json!({"name": target, "valueFrom": {kind: {"name": object, "key": key, "optional": true}}}))
        };
        self.json["envFrom"].as_array().into_iter().flatten().filter_map(entry).collect()
    }

    /// Returns the reason why the listener could break the container's calls, or send them to another store or
    /// with other rights. `signer` is the container whose identity the sidecar takes.
    fn find_obstacle(&self, s3: &S3Spec, signer: Option<&Self>) -> Option<String> {
        if self.starts_before_sidecar {
            return Some("it starts before the sidecar".to_owned());
        }
        let url = endpoint_url();
        if let Some(endpoint) = self.find(&ENDPOINT_VARIABLES) {
            return (text(endpoint).trim_end_matches('/') != url)
                .then(|| format!("it sets {}", name(endpoint)));
        }
        if signer.is_some_and(|signer| signer.imported_keys() != self.imported_keys()) {
            return Some(format!(
                "envFrom may give the containers different keys; set {ENDPOINT_VARIABLE}={url}"
            ));
        }
        let mut direct_hosts = self.find(&["no_proxy", "NO_PROXY"]).map_or("", text).split(',');
        if let Some(proxy) = self.find(&PROXY_VARIABLES)
            && (!text(proxy).is_empty() || proxy["valueFrom"].is_object())
            && !direct_hosts.any(|host| matches!(host.trim(), "127.0.0.1" | "*"))
        {
            return Some(format!("it sets {}; add 127.0.0.1 to NO_PROXY", name(proxy)));
        }
        let other_role = self.role().filter(|role| signer.is_some_and(|signer| signer.role() != Some(*role)));
        let identity = self.keys().or(other_role).filter(|_| s3.credentials_secret.is_none())?;
        Some(format!("it has its own {}; remove that, or set s3.credentialsSecret", name(identity)))
    }

    fn client_variables(&self, s3: &S3Spec) -> Vec<Value> {
        let mut variables = vec![variable(ENDPOINT_VARIABLE, &endpoint_url())];
        variables.extend(ENDPOINT_VARIABLES.iter().rev().flat_map(|own| self.import(own, ENDPOINT_VARIABLE)));
        variables.extend(PLAIN_HTTP_VARIABLES.map(|name| variable(name, "true")));
        if may_set_via_env_from(self.json, &[KEY_VARIABLES, REGION_VARIABLES].concat()) {
            return variables;
        }
        let has_secret = s3.credentials_secret.is_some();
        if has_secret && self.keys().or(self.role()).is_none() {
            variables.extend(KEY_VARIABLES.map(|name| variable(name, PLACEHOLDER_KEY)));
        }
        // A webhook that has yet to add the role may add the cluster's region with it.
        if (has_secret || self.role().is_some())
            && self.find(&[REGION_VARIABLES, PROFILE_VARIABLES].concat()).is_none()
        {
            variables.extend(REGION_VARIABLES.map(|name| variable(name, &s3.region)));
        }
        variables
    }

    /// Gives this container the variables and token mounts from which `source` gets its credentials.
    fn copy_identity(&self, source: &Self) -> Vec<PatchOperation> {
        let mount_path = |mount: &'a Value| Path::new(mount["mountPath"].as_str().unwrap_or_default());
        let mut mounts = Vec::new();
        for file in TOKEN_FILE_VARIABLES.into_iter().filter_map(|name| source.find(&[name])) {
            let parents = volume_mounts(source.json)
                .filter(|mount| Path::new(text(file)).starts_with(mount_path(mount)));
            if let Some(mount @ Value::Object(_)) = parents.max_by_key(|mount| mount_path(mount))
                && !volume_mounts(self.json).any(|own| mount_path(own).starts_with(mount_path(mount)))
            {
                let mut mount = mount.clone();
                mount["readOnly"] = true.into();
                mounts.push(mount);
            }
        }
        mounts.dedup();
        let names =
            [ROLE_VARIABLES, TOKEN_FILE_VARIABLES, STS_VARIABLES, REGION_VARIABLES].into_iter().flatten();
        let variables = names.filter_map(|name| source.find(&[name])).cloned().chain(source.imported_keys());
        let mut patch = self.set_added_variables(variables.collect());
        patch.extend(patch::append_to_container_list(&self.path, self.json, "volumeMounts", mounts));
        patch
    }

    /// Replaces the variables of an earlier pass. Those that the container sets itself are left out.
    fn set_added_variables(&self, mut variables: Vec<Value>) -> Vec<PatchOperation> {
        variables.retain(|variable| self.find(&[name(variable)]).is_none());
        if !variables.is_empty() {
            let mut names: Vec<_> = variables.iter().map(name).collect();
            names.dedup();
            variables.push(variable(ADDED_VARIABLE, &names.join(",")));
        }
        if self.added_variables.is_empty() {
            return patch::append_to_container_list(&self.path, self.json, "env", variables);
        }
        if self.added_variables.iter().copied().eq(&variables) {
            return Vec::new();
        }
        let env = self.own_variables.iter().copied().cloned().chain(variables);
        vec![patch::add(&format!("{}/env", self.path), env.collect())]
    }
}

/// Returns the listener's URL. An IP address makes SDKs put the bucket in the path.
fn endpoint_url() -> String {
    format!("http://127.0.0.1:{S3_PORT}")
}

fn variable(name: &str, value: &str) -> Value {
    json!({"name": name, "value": value})
}

fn text(variable: &Value) -> &str {
    variable["value"].as_str().unwrap_or_default()
}
