//! Tests for the policies and settings that a pod gets if several policies select it.

use serde_json::{Value, json};

use super::{NATIVE, decide, inject_pod, pod, policy};
use crate::inject::{InjectDecision, combine::combine, uninject::without_sidecar};

fn files(path: &str) -> Value {
    json!({"mountPath": "/config", "items": [{"path": path, "key": "/a"}]})
}

#[test]
fn mesh_joins_any_main_policy() {
    let mesh = json!({"mesh": {}});
    let store = json!({"kv": {}});
    let named = [("sidecar.io/policy", "b")];
    for (a, b, annotations, expected, warning) in [
        (&mesh, &store, &[][..], "b+a", ""),
        (&mesh, &mesh, &[], "a+b", ""),
        (&store, &mesh, &[], "a+b", ""),
        (&mesh, &store, &named, "b+a", ""),
        (&json!({"mesh": {}, "priority": 1}), &mesh, &[], "a+b", ""),
        (
            &store,
            &json!({"mesh": {}, "kv": {}}),
            &[],
            "a+b",
            "policy b also selects the pod but adds only its mesh",
        ),
        (&json!({"mesh": {}, "kv": {}}), &store, &[], "a", "policy b also selects"),
        (&mesh, &json!({"injection": {"mode": "Container"}}), &[], "a", "policy b also selects"),
    ] {
        let decision = decide(&pod(annotations), &[policy("a", a.clone()), policy("b", b.clone())], NATIVE);
        let InjectDecision::Inject { policy, warnings, .. } = decision else { panic!("{decision:?}") };
        assert_eq!(
            (policy.as_str(), warnings.is_empty()),
            (expected, warning.is_empty()),
            "{a} {b}: {warnings:?}"
        );
        assert!(warnings.concat().contains(warning), "{warnings:?}");
    }
}

#[test]
fn added_policy_keeps_its_settings() {
    let added = policy(
        "added",
        json!({
            "combine": true, "capture": "Redirect", "kv": {}, "files": files("a"),
            "awsCredentials": {"roleArn": "arn:aws:iam::123456789012:role/a"},
            "injection": {
                "image": "other:1", "logLevel": "debug", "resources": {"limits": {"memory": "1Gi"}},
                "imagePullSecrets": [{"name": "a"}], "volumeMounts": [{"name": "a", "mountPath": "/a"}],
            },
        }),
    );
    let combined = combine(&policy("main", json!({"combine": true})), std::slice::from_ref(&added));
    assert_eq!((&combined.policy.spec, combined.conflicts), (&added.spec, Vec::new()));
}

#[test]
fn conflicting_settings_are_named() {
    let injection = |fields: Value| json!({"injection": fields});
    let little_memory = injection(json!({"resources": {"limits": {"memory": "32Mi"}}}));
    for (main, added, expected) in [
        (json!({"kv": {}}), json!({"kv": {}, "files": files("a")}), &["kv", "files"][..]),
        (json!({"files": files("a")}), json!({"files": files("b")}), &["files"]),
        (json!({"tcp": [{"name": "a", "port": 7070}]}), json!({"kv": {}}), &["kv"]),
        (little_memory.clone(), json!({"kv": {}}), &["kv"]),
        (json!({"kv": {}}), little_memory.clone(), &["injection.resources"]),
        (little_memory.clone(), little_memory, &[]),
        (json!({"mesh": {}}), injection(json!({"mode": "Container"})), &["injection.mode"]),
        (
            json!({}),
            injection(json!({"image": "a:1", "rollout": {}})),
            &["injection.image", "injection.rollout"],
        ),
    ] {
        let main = policy("main", main);
        let combined = combine(&main, &[policy("added", added)]);
        let skipped: Vec<&str> =
            combined.conflicts.iter().map(|conflict| conflict.setting.as_str()).collect();
        assert_eq!((&skipped[..], &combined.policy.spec), (expected, &main.spec));
    }
}

#[test]
fn added_store_labels_pod_reversibly() {
    let policies = [policy("main", json!({})), policy("store", json!({"combine": true, "kv": {}}))];
    let injected = inject_pod(&pod(&[]), &policies, NATIVE);
    assert_eq!(
        injected["metadata"]["labels"],
        json!({"sidecar.io/kv-group": "main", "sidecar.io/added-kv-group": "store"})
    );
    assert_eq!(inject_pod(&injected, &policies, NATIVE), injected);
    assert_eq!(without_sidecar(&injected), pod(&[]));
}

#[test]
fn named_stores_label_pod_and_change_its_hash() {
    let named = |name: &str| [policy("web-v2", json!({"kv": {"name": name}}))];
    let injected = inject_pod(&pod(&[]), &named("web"), NATIVE);
    assert_eq!(injected["metadata"]["labels"], json!({"sidecar.io/kv-group": "web"}));
    assert_eq!(inject_pod(&injected, &named("web"), NATIVE), injected);
    let hash = |policies: &[_]| {
        inject_pod(&pod(&[]), policies, NATIVE)["metadata"]["annotations"]["sidecar.io/shape-hash"].clone()
    };
    assert_ne!(hash(&named("web")), hash(&named("web-v2")));
    assert_eq!(hash(&named("web-v2")), hash(&[policy("web-v2", json!({"kv": {}}))]));
    let cluster = policy("cluster/base-v2", json!({"kv": {"name": "base"}}));
    assert_eq!(crate::inject::kv_group::store_name(&cluster).unwrap(), "cluster/base");
}

#[test]
fn added_cache_cannot_rename_main_group() {
    let listener =
        json!({"name": "s3", "hostnames": ["s3.test"], "port": 80, "cache": {"name": "x", "group": {}}});
    let combined = combine(&policy("main", json!({})), &[policy("added", json!({"http": [listener]}))]);
    assert_eq!(crate::inject::kv_group::main_group(&combined.policy), "main");
    assert_eq!(combined.conflicts[0].setting, "cache.name of listener s3");
}
