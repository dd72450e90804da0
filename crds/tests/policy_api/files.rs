//! Validation and defaults of `spec.files`.

use kube::{
    Api,
    api::{ApiResource, DynamicObject},
};
use serde_json::Value;
use testkit::apiserver::ApiServer;

use super::{POLICY_HEADER, apply, assert_rejected};

fn files_policy(fields: &str, items: &str) -> String {
    format!("{POLICY_HEADER}spec: {{kv: {{}}, files: {{{fields}, items: [{items}]}}}}")
}

fn policy_with_item(fields: &str) -> String {
    files_policy("mountPath: /config", &format!("{{path: a, {fields}}}"))
}

#[tokio::test]
async fn rejects_invalid_files() -> anyhow::Result<()> {
    let namespace = ApiServer::shared().await.create_namespace("refused-files").await?;
    let with_path = |path: &str| files_policy("mountPath: /config", &format!("{{key: a, path: '{path}'}}"));
    let with_mount_path = |path: &str| files_policy(&format!("mountPath: '{path}'"), "{key: a, path: a}");
    let cases = [
        ("no files", files_policy("mountPath: /config", ""), "spec.files.items"),
        ("no mount path", files_policy("startTimeout: 1s", "{key: a, path: a}"), "spec.files.mountPath"),
        ("relative mount path", with_mount_path("config"), "spec.files.mountPath"),
        (
            "mount path hides a system directory",
            with_mount_path("/etc"),
            "mountPath must not hide a system directory",
        ),
        (
            "mount path inside a system directory",
            with_mount_path("/proc/config"),
            "mountPath must not hide a system directory",
        ),
        (
            "start timeout too long",
            files_policy("mountPath: /config, startTimeout: 1h", "{key: a, path: a}"),
            "at most 9m",
        ),
        (
            "no source",
            policy_with_item("mode: '0644'"),
            "exactly one of key, configMap, secret and template is required",
        ),
        (
            "two sources",
            policy_with_item("key: a, secret: {name: a, key: a}"),
            "exactly one of key, configMap, secret and template is required",
        ),
        ("ConfigMap without a key", policy_with_item("configMap: {name: a}"), "items[0].configMap.key"),
        ("path traversal", with_path("../a"), "spec.files.items[0].path"),
        ("an absolute path", with_path("/etc/passwd"), "spec.files.items[0].path"),
        (
            "duplicate path",
            files_policy("mountPath: /config", "{key: a, path: a}, {key: b, path: a}"),
            "spec.files.items[1]",
        ),
        (
            "a file as a directory",
            files_policy("mountPath: /config", "{key: a, path: a}, {key: b, path: a/b}"),
            "a file's path must not be a parent directory of another file",
        ),
        (
            "a directory without a key",
            files_policy("mountPath: /config", "{configMap: {name: a, key: a}, path: a/}"),
            "set key, or use a file name",
        ),
        ("a mode in decimal digits", policy_with_item("key: a, mode: '420'"), "items[0].mode"),
        ("a mode without quotes", policy_with_item("key: a, mode: 420"), "items[0].mode"),
        ("an unreadable mode", policy_with_item("key: a, mode: '0000'"), "items[0].mode"),
        ("an unknown check", policy_with_item("key: a, check: Xml"), "items[0].check"),
        (
            "too large",
            policy_with_item("key: a, maxSize: 2Mi"),
            "maxSize must be greater than 0 and at most 1Mi",
        ),
        ("zero size", policy_with_item("key: a, maxSize: 0"), "must be greater than 0"),
        ("a command", policy_with_item("key: a, command: [nginx, -t]"), "items[0].command"),
        (
            "reload request without a port",
            policy_with_item("key: a, reload: {path: /}"),
            "either port and path, or signal and process are required",
        ),
        (
            "a request and a signal",
            policy_with_item("key: a, reload: {port: 80, path: /, signal: HUP, process: a}"),
            "either port and path, or signal and process are required",
        ),
        (
            "a signal without a process",
            policy_with_item("key: a, reload: {signal: HUP}"),
            "either port and path, or signal and process are required",
        ),
        (
            "a template without values",
            policy_with_item("template: {text: a, values: []}"),
            "items[0].template.values",
        ),
        (
            "invalid template value name",
            policy_with_item("template: {text: a, values: [{name: a-b, key: a}]}"),
            "items[0].template.values[0].name",
        ),
        (
            "a value without a source",
            policy_with_item("template: {text: a, values: [{name: a}]}"),
            "a value needs exactly one of key, prefix, configMap and secret",
        ),
        (
            "a value with two sources",
            policy_with_item("template: {text: a, values: [{name: a, key: a, secret: {name: a, key: a}}]}"),
            "a value needs exactly one of key, prefix, configMap and secret",
        ),
        ("a fatal signal", policy_with_item("key: a, reload: {signal: KILL, process: a}"), "reload.signal"),
        (
            "newline in the reload path",
            policy_with_item("key: a, reload: {port: 80, path: \"/a\\nb\"}"),
            "reload.path",
        ),
        (
            "a key without a store",
            policy_with_item("key: a").replace("kv: {}, ", ""),
            "a file sourced from a key requires the key-value store",
        ),
        (
            "a template's key without a store",
            policy_with_item("template: {text: a, values: [{name: a, key: a}]}").replace("kv: {}, ", ""),
            "a file sourced from a key requires the key-value store",
        ),
    ];
    for (case, text, expected) in cases {
        assert_rejected(&namespace, case, &text, expected).await?;
    }
    Ok(())
}

#[tokio::test]
async fn accepts_files_from_all_sources() -> anyhow::Result<()> {
    let server = ApiServer::shared().await;
    let namespace = server.create_namespace("accepted-files").await?;
    let items = "{key: /services/, path: services.d/}, \
                 {key: /services/a, path: a.json, check: Json, reload: {port: 8080, path: /-/reload}}, \
                 {configMap: {name: web, key: app.yaml}, path: conf.d/app.yaml, reload: {signal: HUP, process: nginx}}, \
                 {secret: {name: web, key: token}, path: token, mode: '0640', maxSize: 1Ki}, \
                 {path: url, template: {text: '{{ a }}{{ b }}', values: [{name: a, key: /a}, {name: b, secret: {name: web, key: token}}]}}";
    let output = apply(&namespace, &files_policy("mountPath: /config", items)).await?;
    let errors = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success() && errors.is_empty(), "{errors}");
    // Read the raw object, because serializing a typed policy omits defaults.
    let resource = ApiResource::erase::<crds::policy::SidecarPolicy>(&());
    let policies: Api<DynamicObject> = Api::namespaced_with(server.client().await?, &namespace, &resource);
    let stored = policies.get("data").await?.data;
    for (field, expected) in [
        ("/spec/files/startTimeout", Some("30s")),
        ("/spec/files/items/1/mode", None),
        ("/spec/files/items/1/reload/method", None),
        ("/spec/files/items/3/mode", Some("0640")),
    ] {
        assert_eq!(stored.pointer(field).and_then(Value::as_str), expected, "{field}");
    }
    Ok(())
}
