//! A container's variables and mounts, as they are without those that an earlier pass has added.
//!
//! The webhook cannot read the sources of `envFrom`, so it lets the kubelet choose. Of several `env` entries with one
//! name, the kubelet takes the last, but skips optional references to keys that do not exist.

use std::path::Path;

use crds::{
    names::{ADMIN_PORT, SIDECAR_CONTAINER, aws},
    s3_clients::ImportedVariable,
};
use itertools::Itertools;
use serde_json::{Value, json};

use crate::inject::{
    patch::{self, PatchOperation},
    pod::{PodView, is_injected_container, name, volume_mounts},
};

/// Follows the variables that were added to a container, and lists their names.
pub const ADDED_VARIABLE: &str = "SIDECAR_ADDED_ENV";
/// Stands for a value from `valueFrom`.
const UNKNOWN_VALUE: &str = "?";

pub(super) struct Container<'a> {
    path: String,
    pub(super) json: &'a Value,
    pub(super) starts_before_sidecar: bool,
    own_variables: Vec<&'a Value>,
    pub(super) added_variables: Vec<&'a Value>,
    /// The mounts that have a ServiceAccount token for an audience such as `sts.amazonaws.com`.
    pub(super) sts_mounts: Vec<&'a Value>,
}

/// Returns the sidecar, and the application's containers with the regular ones first.
pub(super) fn split_containers<'a>(pod: &PodView<'a>) -> Option<(Container<'a>, Vec<Container<'a>>)> {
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
            let container = Container::new(pod, format!("/spec/{list}/{index}"), json, index < first_served);
            if name(json) == SIDECAR_CONTAINER {
                sidecar = Some(container);
            } else if !is_injected_container(json) {
                applications.push(container);
            }
        }
    }
    Some((sidecar?, applications))
}

/// Returns the indices of the variables that [`Container::set_added_variables`] added to `env`.
pub(in crate::inject) fn injected_env_indices(env: &[Value]) -> Vec<usize> {
    let Some(last) = env.iter().position(|variable| name(variable) == ADDED_VARIABLE) else {
        return Vec::new();
    };
    let mut names: Vec<&str> = text(&env[last]).split(',').collect();
    // The relay's URL follows the agent's, which is the container's own.
    let relay = env[..last].iter().rposition(|variable| *variable == relay_variable());
    names.retain(|listed| relay.is_none() || *listed != aws::URL_ENV_VAR);
    let is_added = |index: &usize| relay == Some(*index) || names.contains(&name(&env[*index]));
    (0..last).filter(is_added).chain([last]).collect()
}

impl<'a> Container<'a> {
    fn new(pod: &PodView<'a>, path: String, json: &'a Value, starts_before_sidecar: bool) -> Self {
        let env = json["env"].as_array().map_or(&[][..], Vec::as_slice);
        let added = injected_env_indices(env);
        let own = (0..env.len()).filter(|index| !added.contains(index));
        let own_variables = own.map(|index| &env[index]).collect();
        let added_variables = added.iter().map(|index| &env[*index]).collect();
        let is_for_sts = |mount: &&Value| pod.volume(name(mount)).is_some_and(has_sts_token);
        let sts_mounts = volume_mounts(json).filter(is_for_sts).collect();
        Self { path, json, starts_before_sidecar, own_variables, added_variables, sts_mounts }
    }

    /// Returns the first of these variables that the container sets in `env`.
    pub(super) fn find(&self, names: &[&str]) -> Option<&'a Value> {
        names
            .iter()
            .find_map(|wanted| self.own_variables.iter().copied().rfind(|other| name(other) == *wanted))
    }

    pub(super) fn value_of(&self, name: &str) -> Option<&'a str> {
        let variable = self.find(&[name])?;
        Some(if variable["valueFrom"].is_object() { UNKNOWN_VALUE } else { text(variable) })
    }

    /// Returns `true` if `envFrom` may set this variable.
    pub(super) fn may_inherit(&self, name: &str) -> bool {
        self.env_from_references(name).next().is_some()
    }

    /// Returns the index of each source of `envFrom` that may set this variable, and an optional reference to its key.
    pub(super) fn env_from_references(&self, name: &str) -> impl Iterator<Item = (usize, Value)> {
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

    /// Returns the entries that give the sidecar the container's values of these variables.
    pub(super) fn import_into_sidecar(&self, names: &[&str]) -> Vec<Value> {
        let container = name(self.json);
        let mut entries = Vec::new();
        for name in names {
            let own = self.find(&[name]);
            let references = self.env_from_references(name).filter(|_| own.is_none());
            let inherited = references.map(|(source, reference)| (source, json!({"valueFrom": reference})));
            let env_source = self.json["envFrom"].as_array().map_or(0, Vec::len);
            for (source, mut entry) in inherited.chain(own.map(|own| (env_source, own.clone()))) {
                entry["name"] = ImportedVariable { container, source, name }.to_string().into();
                entries.push(entry);
            }
        }
        entries
    }

    /// Returns the entries that set a variable to the first of `overrides` that `envFrom` has, or else to `value`.
    pub(super) fn with_default(&self, name: &str, value: &str, overrides: &[&str]) -> Vec<Value> {
        let references = overrides.iter().rev().flat_map(|own| self.env_from_references(own));
        let inherited = references.map(|(_, source)| json!({"name": name, "valueFrom": source}));
        [variable(name, value)].into_iter().chain(inherited).collect()
    }

    /// Returns the mount that has the file which this variable names.
    pub(super) fn mount_with_file(&self, variable: &str) -> Option<&'a Value> {
        let file = Path::new(self.value_of(variable)?);
        let parents = volume_mounts(self.json).filter(|mount| file.starts_with(mount_path(mount)));
        parents.max_by_key(|mount| mount_path(mount)).filter(|mount| mount.is_object())
    }

    pub(super) fn mounts_aws_directory(&self) -> bool {
        volume_mounts(self.json).any(|mount| mount_path(mount).iter().any(|part| part == ".aws"))
    }

    /// Adds the mounts that would not hide one of the container's own.
    pub(super) fn add_mounts(&self, mut mounts: Vec<Value>) -> Vec<PatchOperation> {
        mounts.retain(|mount| {
            !volume_mounts(self.json).any(|own| mount_path(own).starts_with(mount_path(mount)))
        });
        patch::append_to_container_list(&self.path, self.json, "volumeMounts", mounts)
    }

    /// Replaces the variables of an earlier pass. Only the relay's URL overrides one that the container sets itself.
    pub(super) fn set_added_variables(&self, mut variables: Vec<Value>) -> Vec<PatchOperation> {
        variables.retain(|variable| self.find(&[name(variable)]).is_none() || *variable == relay_variable());
        if !variables.is_empty() {
            let names = variables.iter().map(name).dedup().join(",");
            variables.push(variable(ADDED_VARIABLE, &names));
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

/// Returns the variable with which a container gets the sessions of EKS Pod Identity through the sidecar.
pub(super) fn relay_variable() -> Value {
    variable(aws::URL_ENV_VAR, &format!("http://127.0.0.1:{ADMIN_PORT}{}", aws::RELAY_ENDPOINT_PATH))
}

fn has_sts_token(volume: &Value) -> bool {
    let sources = volume["projected"]["sources"].as_array().into_iter().flatten();
    sources
        .filter_map(|source| source["serviceAccountToken"]["audience"].as_str())
        .any(|audience| audience.starts_with("sts."))
}

fn mount_path(mount: &Value) -> &Path {
    Path::new(mount["mountPath"].as_str().unwrap_or_default())
}

pub(super) fn variable(name: &str, value: &str) -> Value {
    json!({"name": name, "value": value})
}

pub(super) fn text(variable: &Value) -> &str {
    variable["value"].as_str().unwrap_or_default()
}
