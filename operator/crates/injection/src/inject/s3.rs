//! Points a pod's containers at the listener of `spec.s3`, and gives the sidecar their AWS identity.
//!
//! EKS's webhook may run before or after this one, and may never see the sidecar. Each pass therefore derives
//! the variables again from those that the containers have of their own.
//!
//! The webhook cannot read the sources of `envFrom`, so it lets the kubelet choose. Of several `env` entries with one
//! name, the kubelet takes the last, but skips optional references to keys that do not exist. The sidecar gets such
//! references for the variables of [`crds::s3_clients`].

use std::path::Path;

use crds::{
    names::{S3_PORT, SIDECAR_CONTAINER, aws, volumes},
    policy::{S3Spec, SidecarPolicySpec},
    s3_clients::{self, ImportedVariable, KEY_VARIABLES, NO_PROXY_VARIABLES, PROXY_VARIABLES},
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
/// The variables that select a role through IRSA and Pod Identity, in order of precedence.
const ROLE_VARIABLES: [&str; 2] = ["AWS_ROLE_ARN", aws::URL_ENV_VAR];
const TOKEN_FILE_VARIABLES: [&str; 2] = ["AWS_WEB_IDENTITY_TOKEN_FILE", aws::AUTHORIZATION_ENV_VAR];
const STS_VARIABLES: [&str; 2] = ["AWS_ROLE_SESSION_NAME", "AWS_ENDPOINT_URL_STS"];
/// Besides keys and profiles, `envFrom` may provide an identity through these.
const SESSION_VARIABLES: [&str; 4] =
    ["AWS_SESSION_TOKEN", "AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ENDPOINT_URL_STS"];

/// Go trusts the certificates in these directories, in addition to the system's bundle.
const TRUST_VARIABLE: &str = "SSL_CERT_DIR";
const GO_DEFAULT_TRUST: &str = "/etc/ssl/certs:/etc/pki/tls/certs";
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
    let pod = PodView::new(&pod);
    let (Some(sidecar), applications) = split_containers(&pod) else { return decision };
    let signer = applications
        .iter()
        .filter(|container| s3.credentials_secret.is_none() && container.may_have_identity())
        .filter(|container| container.find_obstacle(s3, None).is_none())
        // A container that names the listener itself cannot be made to bypass it.
        .min_by_key(|container| (container.role().is_none(), container.find(&ENDPOINT_VARIABLES).is_none()));
    let mut sidecar_variables = signer.map(Container::identity_variables).unwrap_or_default();
    let mut sidecar_mounts = signer.map(|signer| signer.token_mounts(&pod)).unwrap_or_default();
    let mut serves_https = false;
    for container in &applications {
        if let Some(obstacle) = container.find_obstacle(s3, signer) {
            warnings.push(format!("container {} bypasses spec.s3: {obstacle}", name(container.json)));
            // The region of an earlier pass has kept EKS's webhook from adding one.
            let added = container.added_variables.iter().copied();
            let region = added.filter(|variable| REGION_VARIABLES.contains(&name(variable)));
            patch.extend(container.set_added_variables(region.cloned().collect()));
            continue;
        }
        patch.extend(container.set_added_variables(container.client_variables(s3)));
        if container.uses_https() {
            serves_https = true;
            patch.extend(container.add_mounts(vec![certificate_mount(true)]));
            warnings.extend(container.trust_warning());
        } else if !container.bypasses_proxy() {
            let names = [&PROXY_VARIABLES[..], &NO_PROXY_VARIABLES].concat();
            sidecar_variables.extend(container.import_into_sidecar(&names));
        }
    }
    if applications.iter().all(|container| container.find_obstacle(s3, signer).is_some()) {
        sidecar_variables.push(variable(s3_clients::BYPASSED_VARIABLE, "true"));
    }
    if serves_https {
        sidecar_variables.push(variable(volumes::S3_CERTIFICATE_VARIABLE, volumes::S3_CERTIFICATE_PATH));
        sidecar_mounts.push(certificate_mount(false));
        let storage = json!({"medium": "Memory", "sizeLimit": volumes::S3_CERTIFICATE_SIZE});
        let volume = json!({"name": volumes::S3_CERTIFICATE, "emptyDir": storage});
        patch.extend(patch::add_volumes(&pod, &[(volumes::S3_CERTIFICATE, volume)], |_| true));
    }
    patch.extend(sidecar.set_added_variables(sidecar_variables));
    patch.extend(sidecar.add_mounts(sidecar_mounts));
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
        self.find(&[&KEY_VARIABLES[..], &s3_clients::PROFILE_VARIABLES].concat())
    }

    fn may_have_identity(&self) -> bool {
        self.role().is_some() || !self.imported_identity().is_empty()
    }

    /// Returns `true` if the container asks for the listener's `https://` URL.
    fn uses_https(&self) -> bool {
        self.find(&ENDPOINT_VARIABLES).is_some_and(|endpoint| names_listener(endpoint, "https"))
    }

    fn bypasses_proxy(&self) -> bool {
        self.find(&NO_PROXY_VARIABLES).is_some_and(|hosts| s3_clients::exempts_listener(text(hosts)))
    }

    /// Returns the entries that give the sidecar any identity in this container's `envFrom`. A container that
    /// names the listener's `http://` URL itself may have placeholders there.
    fn imported_identity(&self) -> Vec<Value> {
        if self.find(&ENDPOINT_VARIABLES).is_some() && !self.uses_https() {
            return Vec::new();
        }
        self.import_into_sidecar(
            &[&KEY_VARIABLES[..], &SESSION_VARIABLES, &s3_clients::PROFILE_VARIABLES].concat(),
        )
    }

    /// Returns `true` if `envFrom` gives both containers the same keys, whatever its sources hold.
    fn has_same_env_from_keys(&self, other: &Self) -> bool {
        let sources = |container: &Self| -> Vec<Value> {
            let is_imported = !container.imported_identity().is_empty();
            let references = container.env_from_references(KEY_VARIABLES[0]).filter(|_| is_imported);
            references.map(|(_, reference)| reference).collect()
        };
        sources(self) == sources(other)
    }

    /// Returns the entries that give the sidecar those of these variables that the container gets from `envFrom`.
    fn import_into_sidecar(&self, names: &[&str]) -> Vec<Value> {
        let container = name(self.json);
        let mut entries = Vec::new();
        for name in names.iter().copied().filter(|name| self.find(&[name]).is_none()) {
            entries.extend(self.env_from_references(name).map(|(source, reference)| {
                json!({"name": ImportedVariable { container, source, name }.to_string(), "valueFrom": reference})
            }));
        }
        entries
    }

    /// Returns the index of each source of `envFrom` that may set this variable, and an optional reference to its key.
    fn env_from_references(&self, name: &str) -> impl Iterator<Item = (usize, Value)> {
        let reference = move |(index, source): (usize, &Value)| {
            let prefix = source["prefix"].as_str().unwrap_or_default();
            let key = name.strip_prefix(prefix).filter(|key| !key.is_empty())?;
            let (kind, object) = match source["secretRef"]["name"].as_str() {
                Some(secret) => ("secretKeyRef", secret),
                None => ("configMapKeyRef", source["configMapRef"]["name"].as_str()?),
            };
            Some((index, json!({kind: {"name": object, "key": key, "optional": true}})))
        };
        self.json["envFrom"].as_array().into_iter().flatten().enumerate().filter_map(reference)
    }

    /// Returns the reason why the listener could break the container's calls, or send them to another store or
    /// with other rights. `signer` is the container whose identity the sidecar takes.
    fn find_obstacle(&self, s3: &S3Spec, signer: Option<&Self>) -> Option<String> {
        if self.starts_before_sidecar {
            return Some("it starts before the sidecar".to_owned());
        }
        if let Some(endpoint) = self.find(&ENDPOINT_VARIABLES) {
            let is_listener = names_listener(endpoint, "http") || self.uses_https();
            return (!is_listener).then(|| format!("it sets {}", name(endpoint)));
        }
        if signer.is_some_and(|signer| !signer.has_same_env_from_keys(self)) {
            let url = endpoint_url("http");
            return Some(format!(
                "envFrom may give the containers different keys; set {ENDPOINT_VARIABLE}={url}"
            ));
        }
        if let Some(proxy) = self.find(&PROXY_VARIABLES)
            && (!text(proxy).is_empty() || proxy["valueFrom"].is_object())
            && !self.bypasses_proxy()
        {
            return Some(format!("it sets {}; add 127.0.0.1 to NO_PROXY", name(proxy)));
        }
        let other_role = self.role().filter(|role| signer.is_some_and(|signer| signer.role() != Some(*role)));
        let identity = self.keys().or(other_role).filter(|_| s3.credentials_secret.is_none())?;
        Some(format!("it has its own {}; remove that, or set s3.credentialsSecret", name(identity)))
    }

    fn client_variables(&self, s3: &S3Spec) -> Vec<Value> {
        let mut variables = self.endpoint_variables();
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

    /// Returns the variables with which the container trusts the listener's certificate, or accepts plain HTTP.
    fn endpoint_variables(&self) -> Vec<Value> {
        if self.uses_https() {
            // The kubelet leaves the reference as it is if the variable is not set, and Go ignores that directory.
            let has_own = may_set_via_env_from(self.json, &[TRUST_VARIABLE]);
            let own = if has_own { format!("$({TRUST_VARIABLE}):") } else { String::new() };
            let directories = format!("{own}{GO_DEFAULT_TRUST}:{}", volumes::S3_CERTIFICATE_PATH);
            return vec![variable(TRUST_VARIABLE, &directories)];
        }
        let mut variables = vec![variable(ENDPOINT_VARIABLE, &endpoint_url("http"))];
        let references = ENDPOINT_VARIABLES.iter().rev().flat_map(|own| self.env_from_references(own));
        variables
            .extend(references.map(|(_, source)| json!({"name": ENDPOINT_VARIABLE, "valueFrom": source})));
        variables.extend(PLAIN_HTTP_VARIABLES.map(|name| variable(name, "true")));
        variables
    }

    /// Returns a warning if a variable of the container keeps it from trusting the listener's certificate.
    fn trust_warning(&self) -> Option<String> {
        let directory = volumes::S3_CERTIFICATE_PATH;
        let own =
            self.find(&["AWS_CA_BUNDLE", TRUST_VARIABLE]).filter(|own| !text(own).contains(directory))?;
        let remedy =
            if name(own) == TRUST_VARIABLE { format!("add {directory} to") } else { "remove".to_owned() };
        Some(format!("container {} will not trust spec.s3: {remedy} its {}", name(self.json), name(own)))
    }

    /// Returns the variables from which the container gets its credentials.
    fn identity_variables(&self) -> Vec<Value> {
        let names =
            [ROLE_VARIABLES, TOKEN_FILE_VARIABLES, STS_VARIABLES, REGION_VARIABLES].into_iter().flatten();
        names.filter_map(|name| self.find(&[name])).cloned().chain(self.imported_identity()).collect()
    }

    /// Returns read-only copies of the mounts that have the tokens for the container's role.
    fn token_mounts(&self, pod: &PodView<'_>) -> Vec<Value> {
        let mount_with = |file: &Value| {
            let parents =
                volume_mounts(self.json).filter(|mount| Path::new(text(file)).starts_with(mount_path(mount)));
            parents.max_by_key(|mount| mount_path(mount))
        };
        let files = TOKEN_FILE_VARIABLES.into_iter().filter_map(|name| self.find(&[name]));
        let mut mounts: Vec<_> = files.filter_map(mount_with).filter(|mount| mount.is_object()).collect();
        // The path is unknown if `envFrom` sets it.
        if self.find(&TOKEN_FILE_VARIABLES[..1]).is_none() && !self.imported_identity().is_empty() {
            mounts.extend(
                volume_mounts(self.json).filter(|mount| pod.volume(name(mount)).is_some_and(has_sts_token)),
            );
        }
        let mut mounts: Vec<Value> = mounts.into_iter().cloned().collect();
        mounts.dedup();
        mounts.iter_mut().for_each(|mount| mount["readOnly"] = true.into());
        mounts
    }

    /// Adds the mounts that would not hide one of the container's own.
    fn add_mounts(&self, mut mounts: Vec<Value>) -> Vec<PatchOperation> {
        mounts.retain(|mount| {
            !volume_mounts(self.json).any(|own| mount_path(own).starts_with(mount_path(mount)))
        });
        patch::append_to_container_list(&self.path, self.json, "volumeMounts", mounts)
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
fn endpoint_url(scheme: &str) -> String {
    format!("{scheme}://127.0.0.1:{S3_PORT}")
}

fn names_listener(endpoint: &Value, scheme: &str) -> bool {
    text(endpoint).trim_end_matches('/') == endpoint_url(scheme)
}

fn certificate_mount(read_only: bool) -> Value {
    json!({"name": volumes::S3_CERTIFICATE, "mountPath": volumes::S3_CERTIFICATE_PATH, "readOnly": read_only})
}

/// Returns `true` if the volume has a ServiceAccount token for an audience such as `sts.amazonaws.com`.
fn has_sts_token(volume: &Value) -> bool {
    let sources = volume["projected"]["sources"].as_array().into_iter().flatten();
    sources
        .filter_map(|source| source["serviceAccountToken"]["audience"].as_str())
        .any(|audience| audience.starts_with("sts."))
}

fn mount_path(mount: &Value) -> &Path {
    Path::new(mount["mountPath"].as_str().unwrap_or_default())
}

fn variable(name: &str, value: &str) -> Value {
    json!({"name": name, "value": value})
}

fn text(variable: &Value) -> &str {
    variable["value"].as_str().unwrap_or_default()
}
