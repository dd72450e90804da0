//! Configuration files: every container finds them, and what is in their way is refused.

use std::sync::Arc;

use crds::policy::SidecarPolicy;
use serde_json::{Value, json};

use super::{super::shape, NATIVE, ORDINARY, decide, denial, injected, patched, pod, policy, settings};
use crate::inject::Decision;

const MOUNT: &str = "/config";

fn with_files(items: Value) -> [Arc<SidecarPolicy>; 1] {
    [policy("data", json!({"kv": {}, "files": {"mountPath": MOUNT, "items": items}}))]
}

fn from_key() -> [Arc<SidecarPolicy>; 1] {
    with_files(json!([{"key": "a", "path": "a"}]))
}

fn mount() -> Value {
    json!({"name": "sidecar-files", "mountPath": MOUNT, "readOnly": true})
}

fn mounts<'a>(pod: &'a Value, container: &str) -> &'a [Value] {
    let containers =
        ["initContainers", "containers"].into_iter().filter_map(|list| pod["spec"][list].as_array());
    let found = containers.flatten().find(|other| other["name"] == container).unwrap();
    found["volumeMounts"].as_array().map_or(&[], Vec::as_slice)
}

#[test]
fn every_container_reads_the_files_and_only_the_sidecar_writes_them() {
    let mut rich = pod(&[]);
    rich["spec"]["containers"] = json!([
        {"name": "app", "volumeMounts": [{"name": "data", "mountPath": "/data"}]},
        {"name": "helper"},
    ]);
    rich["spec"]["initContainers"] = json!([{"name": "migrate", "volumeMounts": null}]);
    for platform in [NATIVE, ORDINARY] {
        let actual = injected(&rich, &from_key(), platform);
        assert_eq!(mounts(&actual, "app"), [json!({"name": "data", "mountPath": "/data"}), mount()]);
        assert_eq!((mounts(&actual, "helper"), mounts(&actual, "migrate")), (&[mount()][..], &[mount()][..]));
        let own = json!({"name": "sidecar-files", "mountPath": "/var/run/sidecar-files", "readOnly": false});
        assert_eq!(mounts(&actual, "sidecar").last(), Some(&own));
        let volume = json!({"name": "sidecar-files", "emptyDir": {"medium": "Memory", "sizeLimit": "72Mi"}});
        assert_eq!(actual["spec"]["volumes"].as_array().unwrap().last(), Some(&volume));
        assert!(
            matches!(decide(&actual, &from_key(), platform), Decision::Inject { patch, .. } if patch.is_empty())
        );
    }
}

#[test]
fn config_maps_and_secrets_are_mounted_only_into_the_sidecar_and_hold_no_pod_back() {
    let policies = with_files(json!([
        {"configMap": {"name": "web", "key": "app.yaml"}, "path": "a"},
        {"configMap": {"name": "web", "key": "log.yaml"}, "path": "b"},
        {"secret": {"name": "web", "key": "token"}, "path": "c"},
    ]));
    let actual = injected(&pod(&[]), &policies, NATIVE);
    let own = json!({"name": "sidecar-sources", "mountPath": "/var/run/sidecar-sources", "readOnly": true});
    assert_eq!(mounts(&actual, "sidecar").last(), Some(&own));
    assert_eq!(mounts(&actual, "app"), [mount()]);
    let volume = json!({"name": "sidecar-sources", "projected": {"defaultMode": 292, "sources": [
        {"configMap": {"name": "web", "optional": true, "items": [
            {"key": "app.yaml", "path": "configmap/web/app.yaml"},
            {"key": "log.yaml", "path": "configmap/web/log.yaml"},
        ]}},
        {"secret": {"name": "web", "optional": true, "items": [{"key": "token", "path": "secret/web/token"}]}},
    ]}});
    assert_eq!(actual["spec"]["volumes"].as_array().unwrap().last(), Some(&volume));
}

#[test]
fn a_container_that_a_later_webhook_adds_finds_the_files_too() {
    let mut late = injected(&pod(&[]), &from_key(), NATIVE);
    late["spec"]["containers"].as_array_mut().unwrap().push(json!({"name": "mesh"}));
    let late = injected(&late, &from_key(), NATIVE);
    assert_eq!((mounts(&late, "mesh"), mounts(&late, "app")), (&[mount()][..], &[mount()][..]));

    // The policy got its files between the two passes, and this sidecar writes none.
    let before = injected(&pod(&[]), &[policy("data", json!({}))], NATIVE);
    let Decision::Inject { patch, .. } = decide(&before, &from_key(), NATIVE) else { panic!("not injected") };
    assert!(mounts(&patched(&before, &patch), "app").is_empty());
}

#[test]
fn a_mount_that_is_in_the_way_is_denied_with_the_remedy() {
    let mounted = |volume: Value, path: &str, read_only: bool| {
        let mut pod = pod(&[]);
        pod["spec"]["volumes"] = json!([volume]);
        let mount = json!({"name": "own", "mountPath": path, "readOnly": read_only});
        pod["spec"]["containers"][0]["volumeMounts"] = json!([mount]);
        pod
    };
    let disk = || json!({"name": "own", "emptyDir": {}});
    let map = json!({"name": "own", "configMap": {"name": "own"}});
    let policies = [policy(
        "data",
        json!({"kv": {}, "files": {"mountPath": "/app/config", "items": [{"key": "a", "path": "a"}]}}),
    )];
    for pod in [
        mounted(disk(), "/app/config", false),
        mounted(disk(), "/app/config/", false),
        mounted(disk(), "/app/config/more", false),
        mounted(disk(), "/app", true),
        mounted(map, "/app", false),
    ] {
        let message = denial(&pod, &policies, NATIVE);
        assert!(message.contains("\"app\"") && message.contains("spec.files.mountPath"), "{message}");
    }
    for pod in [mounted(disk(), "/app", false), mounted(disk(), "/app/config-2", false)] {
        assert!(matches!(decide(&pod, &policies, NATIVE), Decision::Inject { .. }));
    }
    for name in ["sidecar-files", "sidecar-sources"] {
        let mut own = pod(&[]);
        own["spec"]["volumes"] = json!([{"name": name, "emptyDir": {}}]);
        assert!(denial(&own, &policies, NATIVE).contains("rename"));
        assert!(matches!(decide(&own, &[policy("data", json!({}))], NATIVE), Decision::Inject { .. }));
    }
}

#[test]
fn a_file_that_the_application_could_not_read_is_denied() {
    let policies = with_files(json!([{"key": "a", "path": "a", "mode": "0640"}]));
    let message = denial(&pod(&[]), &policies, NATIVE);
    assert!(message.contains("fsGroup") && message.contains("0644"), "{message}");
    let mut grouped = pod(&[]);
    grouped["spec"]["securityContext"] = json!({"fsGroup": 0});
    assert!(matches!(decide(&grouped, &policies, NATIVE), Decision::Inject { .. }));
}

#[test]
fn a_signal_needs_a_process_that_the_sidecar_sees_and_may_signal() {
    let policies =
        with_files(json!([{"key": "a", "path": "a", "reload": {"signal": "HUP", "process": "nginx"}}]));
    let sharing = |users: [Value; 2]| {
        let mut pod = pod(&[]);
        pod["spec"]["shareProcessNamespace"] = json!(true);
        pod["spec"]["securityContext"] = json!({"runAsUser": users[0]});
        pod["spec"]["containers"][0]["securityContext"] = json!({"runAsUser": users[1]});
        pod
    };
    for pod in [pod(&[]), sharing([json!(0), json!(null)]), sharing([json!(65532), json!(0)])] {
        let message = denial(&pod, &policies, NATIVE);
        assert!(message.contains("shareProcessNamespace") && message.contains("65532"), "{message}");
    }
    for users in [[json!(null), json!(null)], [json!(0), json!(65532)], [json!(65532), json!(null)]] {
        assert!(matches!(decide(&sharing(users), &policies, NATIVE), Decision::Inject { .. }));
    }
}

#[test]
fn an_edit_of_files_makes_a_pod_outdated_only_where_it_needs_other_mounts() {
    let hash = |path: &str, items: Value| {
        let policy = policy("data", json!({"kv": {}, "files": {"mountPath": path, "items": items}}));
        shape::hash(&policy, &Default::default(), NATIVE, &settings()).unwrap()
    };
    let base = hash(MOUNT, json!([{"key": "a", "path": "a"}]));
    assert_eq!(
        hash(MOUNT, json!([{"key": "b", "path": "b", "maxSize": "1Ki"}, {"key": "c", "path": "c"}])),
        base
    );
    assert_ne!(hash("/other", json!([{"key": "a", "path": "a"}])), base);
    assert_ne!(hash(MOUNT, json!([{"secret": {"name": "a", "key": "a"}, "path": "a"}])), base);
}
