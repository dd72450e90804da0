//! Computes the variables, arguments and files that a container starts with, as the kubelet does, but without Secrets.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, Client};
use regex::{Captures, regex};
use serde_json::Value;

use crate::manifests::{
    templates::containers,
    values::{StringMap, items, string_map, text},
};

/// Stands for a value that is secret, or known only in a running pod.
pub(crate) const UNKNOWN: &str = "$";
/// Linux starts no program with a longer variable. The limit also bounds references that multiply.
const MAX_VALUE_BYTES: usize = 128 << 10;

/// The data of ConfigMaps, by namespace and name.
pub(crate) type ConfigMaps = BTreeMap<(String, String), StringMap>;

/// Returns the ConfigMaps among `objects`. `namespace` is the default for those without one.
pub(crate) fn find_config_maps<'a>(objects: impl Iterator<Item = &'a Value>, namespace: &str) -> ConfigMaps {
    let to_entry = |object: &Value| {
        let namespace = object["metadata"]["namespace"].as_str().unwrap_or(namespace);
        ((namespace.to_owned(), text(&object["metadata"]["name"]).to_owned()), string_map(&object["data"]))
    };
    objects.filter(|object| object["kind"] == "ConfigMap").map(to_entry).collect()
}

/// Adds the ConfigMaps that a pod uses from the cluster, as far as the user may read them.
pub(crate) async fn fetch_config_maps(client: &Client, pod: &Value, namespace: &str, known: &mut ConfigMaps) {
    for name in Environment::new(pod, namespace, known).missing_config_maps {
        if let Ok(found) = Api::<ConfigMap>::namespaced(client.clone(), namespace).get(&name).await {
            known.insert((namespace.to_owned(), name), found.data.unwrap_or_default());
        }
    }
}

/// A variable, a mounted file, or a container's whole command line.
pub(crate) struct Setting {
    /// The setting's name in the output.
    pub(crate) source: String,
    /// The variable's name. Empty for the others.
    pub(crate) name: String,
    pub(crate) value: String,
}

#[derive(Default)]
pub(crate) struct Environment {
    /// The settings of each container, and each file on its own.
    pub(crate) groups: Vec<Vec<Setting>>,
    /// The variables and files that come from Secrets.
    pub(crate) secrets: BTreeSet<String>,
    pub(crate) missing_config_maps: BTreeSet<String>,
    pub(crate) oversized_files: BTreeSet<String>,
}

impl Environment {
    pub(crate) fn new(pod: &Value, namespace: &str, config_maps: &ConfigMaps) -> Self {
        let mut environment = Self::default();
        for container in containers(pod) {
            let variables = environment.read_variables(container, namespace, config_maps);
            let words = items(&container["command"]).chain(items(&container["args"]));
            let command_line = Setting {
                source: format!("the command line of {}", text(&container["name"])),
                name: String::new(),
                value: expand(&words.map(scalar).collect::<Vec<_>>().join(" "), &variables),
            };
            let settings =
                variables.into_iter().map(|(name, value)| Setting { source: name.clone(), name, value });
            environment.groups.push(settings.chain([command_line]).collect());
        }
        for volume in items(&pod["spec"]["volumes"]) {
            for source in items(&volume["projected"]["sources"]).chain([volume]) {
                environment.read_files(source, namespace, config_maps);
            }
        }
        environment
    }

    fn read_files(&mut self, volume: &Value, namespace: &str, config_maps: &ConfigMaps) {
        let secret = volume["secret"]["secretName"].as_str().or(volume["secret"]["name"].as_str());
        self.secrets.extend(secret.map(|name| format!("the files of Secret {name}")));
        // Kubernetes mounts its CA in every pod.
        let Some(name) = volume["configMap"]["name"].as_str().filter(|name| *name != "kube-root-ca.crt")
        else {
            return;
        };
        let files = config_maps.get(&(namespace.to_owned(), name.to_owned()));
        self.missing_config_maps.extend(files.is_none().then(|| name.to_owned()));
        let keys: Vec<&str> = items(&volume["configMap"]["items"]).map(|item| text(&item["key"])).collect();
        let is_mounted = |(key, _): &(&String, _)| keys.is_empty() || keys.contains(&key.as_str());
        for (key, content) in files.into_iter().flatten().filter(is_mounted) {
            let source = format!("{key} in ConfigMap {name}");
            if content.len() > MAX_VALUE_BYTES {
                self.oversized_files.insert(source);
                continue;
            }
            // YAML, JSON, TOML and INI all become `key=value`, without their comments.
            let content = regex!(r"(?m)(^|\s)[#;].*").replace_all(content, "");
            let value =
                regex!(r#"(\w)(?:["']:[ \t]*|[ \t]*[:=][ \t]+)"#).replace_all(&content, "$1=").into_owned();
            self.groups.push(vec![Setting { source, name: String::new(), value }]);
        }
    }

    fn read_variables(&mut self, container: &Value, namespace: &str, config_maps: &ConfigMaps) -> StringMap {
        let mut find_config_map = |reference: &Value| {
            let name = reference["name"].as_str()?;
            let data = config_maps.get(&(namespace.to_owned(), name.to_owned()));
            self.missing_config_maps.extend(data.is_none().then(|| name.to_owned()));
            data
        };
        let mut variables = StringMap::new();
        for source in items(&container["envFrom"]) {
            for (key, value) in find_config_map(&source["configMapRef"]).into_iter().flatten() {
                variables.insert(format!("{}{key}", text(&source["prefix"])), value.clone());
            }
            let secret = source["secretRef"]["name"].as_str();
            self.secrets.extend(secret.map(|name| format!("all variables of Secret {name}")));
        }
        for variable in items(&container["env"]) {
            let name = text(&variable["name"]).to_owned();
            let from = &variable["valueFrom"];
            let value = if from.is_null() {
                expand(&scalar(&variable["value"]), &variables)
            } else if from["fieldRef"]["fieldPath"] == "metadata.namespace" {
                namespace.to_owned()
            } else {
                self.secrets.extend(from.get("secretKeyRef").map(|_| name.clone()));
                let reference = &from["configMapKeyRef"];
                let value = find_config_map(reference).and_then(|data| data.get(text(&reference["key"])));
                value.map_or(UNKNOWN, String::as_str).to_owned()
            };
            variables.insert(name, value);
        }
        variables
    }
}

/// Expands Kubernetes' `$(NAME)`, and the forms that shells and frameworks understand.
fn expand(value: &str, variables: &StringMap) -> String {
    let mut length = value.len();
    let substitute = |reference: &Captures<'_>| {
        let name = reference.iter().skip(1).flatten().next();
        let value = name.and_then(|name| variables.get(name.as_str())).map_or(UNKNOWN, String::as_str);
        length = length.saturating_add(value.len());
        if length <= MAX_VALUE_BYTES { value } else { UNKNOWN }
    };
    regex!(r"\$\$|\$\(([\w.-]+)\)|\$\{(\w+)\}|\$(\w+)").replace_all(value, substitute).into_owned()
}

/// Also accepts a number, because manifests often leave a port unquoted.
fn scalar(value: &Value) -> String {
    value.as_u64().map_or_else(|| text(value).to_owned(), |number| number.to_string())
}
