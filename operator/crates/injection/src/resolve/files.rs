//! Converts a policy's `files` section to the sidecar's form. ConfigMap and Secret references are replaced by
//! the paths at which the kubelet mounts them.

use crds::{
    config::{
        FileItem, FileItemSettings, FileTemplate, Files, ReloadTarget, TemplateValue, TemplateValueFile,
    },
    names::{relative_file_source_path, volumes},
    policy::{ConfigMapOrSecretSource, FileSpec, FilesSpec, ReloadRequest},
    units::FileMode,
};

pub(crate) fn resolve_files(files: &FilesSpec) -> Files {
    Files {
        directory: volumes::FILES_PATH.to_owned(),
        settings: files.settings.clone(),
        items: files.items.iter().map(resolve_item).collect(),
    }
}

fn resolve_item(file: &FileSpec) -> FileItem {
    // Default to world-readable. The directory is new in each pod, so there is no existing file mode to
    // preserve.
    let mode = file.settings.mode.or(Some(FileMode::WORLD_READABLE));
    FileItem {
        file: mount_path(&file.object),
        template: file.template.as_ref().map(resolve_template),
        settings: FileItemSettings { mode, ..file.settings.map_reload_request(reload_url) },
        command: Vec::new(),
    }
}

fn resolve_template(template: &FileTemplate<ConfigMapOrSecretSource>) -> FileTemplate<TemplateValueFile> {
    let value = |value: &TemplateValue<ConfigMapOrSecretSource>| TemplateValue {
        name: value.name.clone(),
        key: value.key.clone(),
        prefix: value.prefix.clone(),
        source: TemplateValueFile { file: mount_path(&value.source) },
        default: value.default.clone(),
    };
    FileTemplate {
        text: template.text.clone(),
        values: template.values.iter().map(value).collect(),
        quiet_period: template.quiet_period,
    }
}

/// Returns the path at which the kubelet mounts a ConfigMap or Secret key.
fn mount_path(object: &ConfigMapOrSecretSource) -> Option<String> {
    let (kind, source) = object.reference()?;
    let path = relative_file_source_path(kind.name(), &source.name, &source.key);
    Some(format!("{}/{path}", volumes::FILE_SOURCES_PATH))
}

/// Builds the reload URL. The schema only allows paths that form a valid URL.
fn reload_url(ReloadRequest { port, path }: &ReloadRequest) -> ReloadTarget {
    let url = port.zip(path.as_ref()).map(|(port, path)| format!("http://127.0.0.1:{port}{path}"));
    ReloadTarget { url: url.and_then(|url| url.parse().ok()), pid_file: None }
}

#[cfg(test)]
mod tests {
    use crds::policy::FileSourceKind;
    use serde_json::json;

    use super::*;

    #[test]
    fn sources_resolve_to_keys_or_mount_paths() {
        let spec: FilesSpec = serde_json::from_value(json!({"mountPath": "/config", "items": [
            {"key": "/services/a", "path": "a.json", "check": "Json",
             "reload": {"port": 8080, "path": "/-/reload?a=b", "timeout": "2m"}},
            {"configMap": {"name": "web", "key": "app.yaml"}, "path": "b.yaml", "reload": {"signal": "HUP", "process": "nginx"}},
            {"secret": {"name": "web", "key": "token"}, "path": "token", "mode": "0640", "maxSize": "1Ki"},
            {"path": "url", "template": {"text": "{{ a }}{{ b }}", "values": [
                {"name": "a", "key": "/a"}, {"name": "b", "secret": {"name": "web", "key": "token"}},
            ]}},
        ]}))
        .unwrap();
        assert_eq!(spec.sources()[&(FileSourceKind::Secret, "web")].len(), 1, "each key is mounted once");
        let expected = json!({"directory": "/var/run/sidecar-files", "startTimeout": "30s", "items": [
            {"key": "/services/a", "path": "a.json", "mode": "0644", "maxSize": "1Mi", "check": "Json",
             "reload": {"url": "http://127.0.0.1:8080/-/reload?a=b", "timeout": "2m"}},
            {"file": "/var/run/sidecar-sources/configmap/web/app.yaml", "path": "b.yaml", "mode": "0644", "maxSize": "1Mi",
             "reload": {"signal": "HUP", "process": "nginx"}},
            {"file": "/var/run/sidecar-sources/secret/web/token", "path": "token", "mode": "0640", "maxSize": "1Ki"},
            {"path": "url", "mode": "0644", "maxSize": "1Mi", "template": {"text": "{{ a }}{{ b }}", "values": [
                {"name": "a", "key": "/a"}, {"name": "b", "file": "/var/run/sidecar-sources/secret/web/token"},
            ]}},
        ]});
        assert_eq!(serde_json::to_value(resolve_files(&spec)).unwrap(), expected);
    }
}
