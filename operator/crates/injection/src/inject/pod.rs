//! A read-only view of a pod's JSON. Missing, null and wrongly typed fields are treated as absent. This is
//! safe because the API server rejects invalid pods and the view never modifies the pod.

use std::collections::BTreeMap;

use crds::names::{REDIRECT_CONTAINER, SIDECAR_CONTAINER, annotations, volumes};
use serde_json::{Map, Value};

use super::{InjectError, overrides};

/// Set by the kubelet on mirror pods, the immutable API copies of static pods.
pub(super) const MIRROR_POD_ANNOTATION: &str = "kubernetes.io/config.mirror";

/// Subcommand that the redirect init container runs.
pub(super) const REDIRECT_COMMAND: &str = "redirect";

#[derive(Debug)]
pub struct PodView<'a> {
    pub metadata: Option<&'a Map<String, Value>>,
    pub spec: Option<&'a Map<String, Value>>,
}

impl<'a> PodView<'a> {
    pub fn new(pod: &'a Value) -> Self {
        let object = |key: &str| pod.get(key).and_then(Value::as_object);
        Self { metadata: object("metadata"), spec: object("spec") }
    }

    pub(super) fn annotation(&self, key: &str) -> Option<&'a Value> {
        self.metadata_map("annotations")?.get(key)
    }

    pub(super) fn is_mirror(&self) -> bool {
        self.annotation(MIRROR_POD_ANNOTATION).is_some()
    }

    pub fn labels(&self) -> BTreeMap<String, String> {
        string_entries(self.metadata_map("labels"))
    }

    /// Returns all annotations. A non-string `sidecar.io/*` value is an error, because the user expected it
    /// to take effect.
    pub fn annotations(&self) -> Result<BTreeMap<String, String>, InjectError> {
        let map = self.metadata_map("annotations");
        if let Some((key, _)) = map
            .into_iter()
            .flatten()
            .find(|(key, value)| overrides::has_sidecar_prefix(key) && !value.is_string())
        {
            return Err(InjectError::NonStringAnnotation { annotation: key.clone() });
        }
        Ok(string_entries(map))
    }

    pub(super) fn init_containers(&self) -> &'a [Value] {
        self.spec_list("initContainers")
    }

    pub(super) fn containers(&self) -> &'a [Value] {
        self.spec_list("containers")
    }

    /// Returns all init containers and containers except the sidecar.
    pub(super) fn containers_besides_sidecar(&self) -> impl Iterator<Item = &'a Value> + use<'a> {
        self.init_containers()
            .iter()
            .chain(self.containers())
            .filter(|other| name(other) != SIDECAR_CONTAINER)
    }

    pub(super) fn volumes(&self) -> &'a [Value] {
        self.spec_list("volumes")
    }

    pub(super) fn volume(&self, volume: &str) -> Option<&'a Value> {
        self.volumes().iter().find(|other| name(other) == volume)
    }

    /// Returns the name of the ConfigMap in the sidecar's config volume.
    pub(super) fn config_map_name(&self) -> Option<&'a str> {
        self.volume(volumes::CONFIG)?.get("configMap")?.get("name")?.as_str()
    }

    pub(super) fn image_pull_secrets(&self) -> &'a [Value] {
        self.spec_list("imagePullSecrets")
    }

    /// Returns `true` if the pod sets `fsGroup`, which gives all containers a common group for the sidecar's
    /// files.
    pub(super) fn has_fs_group(&self) -> bool {
        self.spec.and_then(|spec| spec.get("securityContext")?.get("fsGroup")?.as_i64()).is_some()
    }

    /// Returns the containers that were not injected, each with its JSON pointer.
    pub(super) fn user_containers(&self) -> impl Iterator<Item = (String, &'a Value)> + use<'a> {
        let lists = [("initContainers", self.init_containers()), ("containers", self.containers())];
        let all = lists.into_iter().flat_map(|(list, containers)| {
            let path = move |index| format!("/spec/{list}/{index}");
            containers.iter().enumerate().map(move |(index, container)| (path(index), container))
        });
        all.filter(|(_, container)| container.is_object() && !is_injected_container(container))
    }

    /// Returns the init or regular container that has the sidecar's name.
    pub(super) fn sidecar(&self) -> Option<&'a Value> {
        self.init_containers()
            .iter()
            .chain(self.containers())
            .find(|container| name(container) == SIDECAR_CONTAINER)
    }

    /// Returns the JSON pointer to the sidecar's `env` list, and its items.
    pub(super) fn sidecar_env_list(&self) -> Option<(String, &'a [Value])> {
        let lists = [("initContainers", self.init_containers()), ("containers", self.containers())];
        lists.into_iter().find_map(|(list, containers)| {
            let index = containers.iter().position(|container| name(container) == SIDECAR_CONTAINER)?;
            Some((format!("/spec/{list}/{index}/env"), containers[index].get("env")?.as_array()?.as_slice()))
        })
    }

    /// Returns the JSON pointer to the value of one of the sidecar's variables, and that value.
    pub(super) fn sidecar_env(&self, variable: &str) -> Option<(String, &'a str)> {
        let (path, variables) = self.sidecar_env_list()?;
        let index = variables.iter().position(|other| name(other) == variable)?;
        // The API server omits an empty value.
        Some((format!("{path}/{index}/value"), variables[index]["value"].as_str().unwrap_or_default()))
    }

    /// Returns the policy name recorded by an earlier injection.
    pub(super) fn recorded_policy(&self) -> Option<&'a str> {
        self.annotation(annotations::INJECTED_POLICY)?.as_str()
    }

    pub(super) fn has_runtime_class(&self) -> bool {
        self.spec.and_then(|spec| spec.get("runtimeClassName")?.as_str()).is_some_and(|name| !name.is_empty())
    }

    pub fn service_account(&self) -> &'a str {
        let spec_str = |key: &str| self.spec?.get(key)?.as_str().filter(|name| !name.is_empty());
        spec_str("serviceAccountName").or_else(|| spec_str("serviceAccount")).unwrap_or("default")
    }

    pub(super) fn spec_bool_field(&self, key: &str) -> bool {
        self.spec.and_then(|spec| spec.get(key)).and_then(Value::as_bool).unwrap_or(false)
    }

    /// Returns `true` if `spec.os` or the node selector specifies Windows.
    pub(super) fn is_windows(&self) -> bool {
        let nested_str = |map: &str, key: &str| self.spec?.get(map)?.get(key)?.as_str();
        let is_windows = |(map, key)| nested_str(map, key) == Some("windows");
        [("os", "name"), ("nodeSelector", "kubernetes.io/os"), ("nodeSelector", "beta.kubernetes.io/os")]
            .into_iter()
            .any(is_windows)
    }

    /// Returns `true` if the pod runs to completion, like a Job's pods.
    pub(super) fn runs_to_completion(&self) -> bool {
        let policy = self.spec.and_then(|spec| spec.get("restartPolicy")?.as_str());
        matches!(policy, Some("Never" | "OnFailure"))
    }

    pub(super) fn metadata_map(&self, key: &str) -> Option<&'a Map<String, Value>> {
        self.metadata?.get(key)?.as_object()
    }

    fn spec_list(&self, key: &str) -> &'a [Value] {
        self.spec.and_then(|spec| spec.get(key)).and_then(Value::as_array).map_or(&[], Vec::as_slice)
    }
}

/// Returns the `name` of a container or volume.
pub(super) fn name(item: &Value) -> &str {
    item.get("name").and_then(Value::as_str).unwrap_or_default()
}

/// Returns the number of the container's TCP port that has this name.
pub(super) fn named_tcp_port(container: &Value, port_name: &str) -> Option<u16> {
    let mut ports = container.get("ports")?.as_array()?.iter();
    let port =
        ports.find(|port| name(port) == port_name && port["protocol"].as_str().is_none_or(|p| p == "TCP"))?;
    u16::try_from(port["containerPort"].as_u64()?).ok()
}

/// Returns `true` for the sidecar and the redirect init container.
pub(super) fn is_injected_container(container: &Value) -> bool {
    name(container) == SIDECAR_CONTAINER || is_redirect_container(container)
}

/// Returns `true` for the redirect init container, but not for a user container with the same name.
pub(super) fn is_redirect_container(container: &Value) -> bool {
    let command = || container.get("args")?.get(0)?.as_str();
    name(container) == REDIRECT_CONTAINER && command() == Some(REDIRECT_COMMAND)
}

/// Returns `true` if the container mounts the config volume, which identifies it as the sidecar.
pub(super) fn mounts_config(container: &Value) -> bool {
    mounts_volume(container, volumes::CONFIG)
}

pub(super) fn mounts_volume(container: &Value, volume: &str) -> bool {
    volume_mounts(container).any(|mount| name(mount) == volume)
}

pub(super) fn volume_mounts(container: &Value) -> impl Iterator<Item = &Value> {
    container.get("volumeMounts").and_then(Value::as_array).into_iter().flatten()
}

pub(super) fn string_entries(map: Option<&Map<String, Value>>) -> BTreeMap<String, String> {
    let entries = map.into_iter().flatten();
    entries.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect()
}
