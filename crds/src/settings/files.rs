//! Settings for managed configuration files: paths, permissions, validation and reload notification.

use serde_json::json;

use super::is_default;
use crate::{
    schema,
    units::{ByteSize, Duration, FileMode, FilePath},
};

pub const MAX_FILES: u32 = 64;

/// Maximum length of a file's source key, in characters.
pub const MAX_FILE_KEY_LEN: u32 = 1024;

/// Maximum length of a template, in characters.
const MAX_TEMPLATE_LEN: u32 = 65_536;
const MAX_TEMPLATE_VALUES: u32 = 16;
/// Matches the name of a template variable.
pub const TEMPLATE_VARIABLE_PATTERN: &str = "^[A-Za-z_][A-Za-z0-9_]*$";

/// Default time allowed for the application to reload its files.
const DEFAULT_RELOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Settings that apply to all managed files of a pod.
#[apply(api_object)]
pub struct FilesSettings {
    /// How long startup waits for missing files; `0s` disables waiting. After that, the application starts
    /// without them and the sidecar reports them as missing.
    // The default is long enough for the key-value store to sync, and for a ConfigMap that was applied together
    // with the pod to appear.
    #[serde_inline_default(Duration::from_secs(30))]
    pub start_timeout: Duration,
}

/// The path, permissions and validation of a managed file.
#[apply(api_object)]
pub struct FileItemSettings<R> {
    /// Key in the key-value store that holds the content. Any sidecar that shares the store can write it.
    #[schemars(length(min = 1, max = MAX_FILE_KEY_LEN))]
    pub key: Option<String>,

    /// Path of the file, relative to `mountPath` in a policy or `directory` in a configuration file. A
    /// trailing slash makes it a directory, with one file for each key-value store key that starts with
    /// `key`.
    pub path: FilePath,

    /// File permissions, as a quoted string. Defaults to `"0644"`. Unless it is set, a file is never more
    /// readable than the files that it is made from. In a pod, a mode that is not world-readable, such as
    /// `"0640"`, requires a `securityContext.fsGroup` that the application belongs to.
    pub mode: Option<FileMode>,

    /// Format to validate the content against. Invalid content is rejected. Defaults to no validation.
    pub check: Option<FileFormat>,

    /// Maximum content size. Larger content is rejected.
    // The default is the maximum size of a ConfigMap and of a value in the key-value store.
    #[serde_inline_default(ByteSize::mebibytes(1))]
    pub max_size: ByteSize,

    /// How to notify the application when the file changes: by HTTP request or signal. If unset, the
    /// application must detect changes itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde_with(skip_apply)]
    pub reload: Option<ReloadSettings<R>>,
}

/// A template that combines values from several sources.
#[apply(api_object)]
#[derive(Eq)]
pub struct FileTemplate<S> {
    /// Jinja template. `{{ name }}` inserts a value, and `{{ (name | from_json).field }}` one of its fields.
    #[schemars(length(min = 1, max = MAX_TEMPLATE_LEN))]
    pub text: String,

    /// Template variables. The file is not updated while a variable without a `default` is missing.
    #[schemars(length(min = 1, max = MAX_TEMPLATE_VALUES), transform = schema::map_list("name"))]
    #[serde_with(skip_apply)]
    pub values: Vec<TemplateValue<S>>,

    /// Delays an update until no value has changed for this long, so that related changes take effect
    /// together. If values keep changing, the delay ends after four times this period. Disabled by default.
    pub quiet_period: Option<Duration>,
}

/// A template variable. Exactly one source must be set.
#[apply(api_object)]
#[derive(Eq)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "[has(self.key), has(self.prefix), has(self.configMap), has(self.secret)].exists_one(set, set)",
    "message": "a value needs exactly one of key, prefix, configMap and secret",
    "refusedIf": "not exactly one of `key`, `prefix`, `configMap` and `secret` is set",
}), json!({
    "rule": "!has(self.prefix) || !has(self.default)",
    "message": "default cannot be used with prefix, which is an empty map if it has no keys: remove default",
    "refusedIf": "`default` is set with `prefix`",
})]))]
pub struct TemplateValue<S> {
    /// Variable name in the template.
    #[schemars(length(min = 1, max = 63), regex(pattern = TEMPLATE_VARIABLE_PATTERN))]
    pub name: String,

    /// Key in the key-value store that holds the value.
    #[schemars(length(min = 1, max = MAX_FILE_KEY_LEN))]
    pub key: Option<String>,

    /// Key prefix in the key-value store. The variable is a sorted map from the rest of each key to its value.
    #[schemars(length(min = 1, max = MAX_FILE_KEY_LEN))]
    pub prefix: Option<String>,

    #[serde(flatten)]
    pub source: S,

    /// Value to use while the source does not exist.
    #[schemars(length(max = MAX_TEMPLATE_LEN))]
    pub default: Option<String>,
}

/// Notifies the application of a changed file. Configure either an HTTP request, or `signal` and `process`.
#[apply(api_object)]
#[derive(Eq, Hash)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "has(self.port) != has(self.signal) && has(self.port) == has(self.path) && has(self.signal) == has(self.process)",
    "message": "either port and path, or signal and process are required",
    "refusedIf": "not exactly one pair is set: `port` and `path`, or `signal` and `process`",
})]))]
pub struct ReloadSettings<R> {
    #[serde(flatten)]
    pub request: R,

    /// HTTP method of the request.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub method: ReloadMethod,

    /// Timeout for the request, at least 1s. Defaults to `30s`. A timed-out request is not retried, since the
    /// application may still be loading.
    pub timeout: Option<Duration>,

    /// Signal to send. The process must run as the sidecar's user, which is 65532 in the sidecar image. A pod
    /// also requires `shareProcessNamespace: true`.
    pub signal: Option<ReloadSignal>,

    /// Name of the process to signal, such as `nginx`.
    #[schemars(length(min = 1, max = 255))]
    pub process: Option<String>,
}

/// The format that file content is validated against.
#[apply(crate::named_enum!)]
#[derive(Hash, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
#[schemars(inline)]
pub enum FileFormat {
    Json = "JSON",
    Yaml = "YAML",
    Toml = "TOML",
}

#[apply(api_enum_with_default)]
#[serde(rename_all = "UPPERCASE")]
pub enum ReloadMethod {
    #[default]
    Post,
    Put,
    Get,
}

/// A signal that tells a process to reload its configuration.
#[apply(api_enum)]
#[serde(rename_all = "UPPERCASE")]
pub enum ReloadSignal {
    Hup,
    Usr1,
    Usr2,
}

impl<R> FileItemSettings<R> {
    /// Returns a copy with the reload request converted by `request`.
    pub fn map_reload_request<Q>(&self, request: impl FnOnce(&R) -> Q) -> FileItemSettings<Q> {
        FileItemSettings {
            key: self.key.clone(),
            path: self.path.clone(),
            mode: self.mode,
            check: self.check,
            max_size: self.max_size.clone(),
            reload: self.reload.as_ref().map(|reload| ReloadSettings {
                request: request(&reload.request),
                method: reload.method,
                timeout: reload.timeout,
                signal: reload.signal,
                process: reload.process.clone(),
            }),
        }
    }
}

impl<R> ReloadSettings<R> {
    pub fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(DEFAULT_RELOAD_TIMEOUT).max(Duration::from_secs(1))
    }
}
