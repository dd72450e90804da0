//! Managed file settings of a policy. Content comes from the key-value store, ConfigMaps and Secrets.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::{
    injection::MOUNT_PATH_PATTERN,
    secret::{SECRET_KEY_NAME_PATTERN, SECRET_NAME_PATTERN},
};
use crate::{
    schema,
    settings::{FileItemSettings, FileTemplate, FilesSettings, MAX_FILES},
};

/// Files that the sidecar keeps up to date for all containers in the pod. Each is replaced atomically, and
/// keeps its content if its source is missing or invalid.
#[apply(api_object)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "!(self.mountPath in ['/bin', '/etc', '/lib', '/lib64', '/run', '/sbin', '/usr', '/var', '/var/run']) && !['/dev', '/proc', '/sys'].exists(d, (self.mountPath + '/').startsWith(d + '/'))",
    "message": "mountPath must not hide a system directory: choose another one, such as /config",
    "refusedIf": "`mountPath` would hide a system directory, such as `/etc`",
}), json!({
    "rule": "duration(self.startTimeout) <= duration('9m')",
    "message": "startTimeout must be at most 9m",
    "refusedIf": "`startTimeout` is more than 9m",
}), json!({
    "rule": "self.items.all(a, !self.items.exists(b, b.path.startsWith(a.path + '/')))",
    "message": "a file's path must not be a parent directory of another file: change one of the paths",
    "refusedIf": "one file's `path` is a parent directory of another's",
})]))]
pub struct FilesSpec {
    /// Directory where the files are mounted read-only in the pod's containers.
    #[schemars(length(min = 2, max = 200), regex(pattern = MOUNT_PATH_PATTERN))]
    pub mount_path: String,

    #[serde(flatten)]
    pub settings: FilesSettings,

    /// The files to manage. Changes apply to running pods. However, a newly referenced ConfigMap, Secret or
    /// key is mounted only in new pods.
    #[schemars(length(min = 1, max = MAX_FILES), transform = schema::map_list("path"))]
    #[serde_with(skip_apply)]
    pub items: Vec<FileSpec>,
}

/// A managed file. Exactly one of `key`, `configMap`, `secret` and `template` must be set.
#[apply(api_object)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "[has(self.key), has(self.configMap), has(self.secret), has(self.template)].exists_one(set, set)",
    "message": "exactly one of key, configMap, secret and template is required",
    "refusedIf": "not exactly one of `key`, `configMap`, `secret` and `template` is set",
}), json!({
    "rule": "has(self.key) || !self.path.endsWith('/')",
    "message": "a path that ends with a slash is a directory of all keys with a prefix, so key is required: set key, or use a file name",
    "refusedIf": "`path` ends with a slash and there is no `key`",
}), json!({
    "rule": "[self.maxSize].all(most, quantity(string(most)).compareTo(quantity('1Mi')) <= 0 && string(most).matches('[1-9]'))",
    "message": "maxSize must be greater than 0 and at most 1Mi, the size limit of values and ConfigMaps",
    "refusedIf": "`maxSize` is more than 1Mi, or 0",
})]))]
pub struct FileSpec {
    #[serde(flatten)]
    pub object: ConfigMapOrSecretSource,

    /// Template that combines values from keys, ConfigMaps and Secrets.
    pub template: Option<FileTemplate<ConfigMapOrSecretSource>>,

    #[serde(flatten)]
    pub settings: FileItemSettings<ReloadRequest>,
}

impl FileSpec {
    /// Returns `true` if the sidecar signals an application process when this file changes.
    pub fn reloads_by_signal(&self) -> bool {
        self.settings.reload.as_ref().is_some_and(|reload| reload.signal.is_some())
    }
}

/// The ConfigMap or Secret that content is read from, if it does not come from the key-value store.
#[apply(api_object)]
#[derive(Default)]
pub struct ConfigMapOrSecretSource {
    /// Key of a ConfigMap in the policy's namespace.
    pub config_map: Option<FileSourceReference>,

    /// Key of a Secret in the policy's namespace. The file stays in memory and is never written to the node's
    /// disk.
    pub secret: Option<FileSourceReference>,
}

/// A key of a ConfigMap or Secret. If it is missing, the pod still starts, and the file appears once the key
/// exists.
#[apply(api_object)]
pub struct FileSourceReference {
    /// Name of the ConfigMap or Secret.
    #[schemars(length(min = 1, max = 253), regex(pattern = SECRET_NAME_PATTERN))]
    pub name: String,

    /// Key that holds the content.
    #[schemars(length(min = 1, max = 253), regex(pattern = SECRET_KEY_NAME_PATTERN))]
    pub key: String,
}

/// The HTTP request that notifies the application of a changed file.
#[apply(api_object)]
pub struct ReloadRequest {
    /// Port on 127.0.0.1 to send the reload request to. The request is retried a few times until it gets a
    /// 2xx status.
    #[schemars(range(min = 1, max = 65535))]
    pub port: Option<u16>,

    /// Path of the request, such as `/-/reload`.
    #[schemars(length(min = 1, max = 256), regex(pattern = "^/[-A-Za-z0-9._~!$&'()*+,;=:@%/?]*$"))]
    pub path: Option<String>,
}

/// The ConfigMap and Secret keys that managed files are read from, grouped by object kind and name.
pub type FileSources<'a> = BTreeMap<(FileSourceKind, &'a str), BTreeSet<&'a str>>;

/// The kind of Kubernetes object that a file is sourced from.
/// The name is used in mount paths.
#[apply(crate::named_enum!)]
#[derive(PartialOrd, Ord)]
pub enum FileSourceKind {
    ConfigMap = "configmap",
    Secret = "secret",
}

impl ConfigMapOrSecretSource {
    /// Returns the referenced ConfigMap or Secret, if any.
    pub fn reference(&self) -> Option<(FileSourceKind, &FileSourceReference)> {
        let config_map = self.config_map.as_ref().map(|source| (FileSourceKind::ConfigMap, source));
        config_map.or_else(|| self.secret.as_ref().map(|source| (FileSourceKind::Secret, source)))
    }
}

impl FilesSpec {
    /// Returns all referenced ConfigMap and Secret keys, sorted and deduplicated.
    pub fn sources(&self) -> FileSources<'_> {
        let mut sources = FileSources::new();
        let values =
            self.items.iter().filter_map(|file| file.template.as_ref()).flat_map(|template| &template.values);
        let objects = self.items.iter().map(|file| &file.object).chain(values.map(|value| &value.source));
        for (kind, source) in objects.filter_map(ConfigMapOrSecretSource::reference) {
            sources.entry((kind, &*source.name)).or_default().insert(&source.key);
        }
        sources
    }
}
