//! Tests how the policy, annotations and platform determine the sidecar container.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{
    super::template, NATIVE, NO_NATIVE_SIDECARS, decide, denial_message, inject_pod, pod, policy, settings,
};
use crate::inject::{InjectDecision, PlatformInfo};

fn sidecar_container(annotations: &[(&str, &str)], spec: Value, platform: PlatformInfo) -> Value {
    let pod = inject_pod(&pod(annotations), &[policy("data", spec)], platform);
    let lists = ["initContainers", "containers"]
        .map(|list| pod["spec"][list].as_array().cloned().unwrap_or_default());
    lists.concat().into_iter().find(|container| container["name"] == "sidecar").unwrap()
}

fn flag_value(container: &Value, flag: &str) -> Option<String> {
    let arguments = container["args"].as_array().unwrap();
    let index = arguments.iter().position(|argument| argument == flag)?;
    arguments[index + 1].as_str().map(str::to_owned)
}

#[test]
fn annotations_override_policy_and_defaults() {
    let spec = json!({"injection": {
        "image": "own:2", "logLevel": "warn",
        "resources": {"requests": {"cpu": "100m"}, "limits": {"cpu": "1500m", "memory": "256Mi"}},
    }});
    let plain = sidecar_container(&[], spec.clone(), NATIVE);
    assert_eq!(plain["image"], "own:2");
    assert_eq!(
        plain["resources"],
        json!({"requests": {"cpu": "100m", "memory": "32Mi"}, "limits": {"cpu": "1500m", "memory": "256Mi"}})
    );
    assert_eq!(flag_value(&plain, "--log-level").unwrap(), "warn");
    assert_eq!(flag_value(&plain, "--threads").unwrap(), "2");

    let annotations = [
        ("sidecar.io/log-level", "trace"),
        ("sidecar.io/cpu-request", "2"),
        ("sidecar.io/cpu-limit", "3.5"),
        ("sidecar.io/memory-request", "64Mi"),
        ("sidecar.io/memory-limit", "64Mi"),
        ("sidecar.io/mode", "Container"),
    ];
    let overridden = sidecar_container(&annotations, spec, NATIVE);
    assert_eq!(
        overridden["resources"],
        json!({"requests": {"cpu": "2", "memory": "64Mi"}, "limits": {"cpu": "3.5", "memory": "64Mi"}})
    );
    assert_eq!(flag_value(&overridden, "--log-level").unwrap(), "trace");
    assert_eq!(flag_value(&overridden, "--threads").unwrap(), "4");
    assert_eq!(flag_value(&overridden, "--mode").unwrap(), "container");
}

#[test]
fn policy_sets_run_as_user() {
    let user = |spec: Value| sidecar_container(&[], spec, NATIVE)["securityContext"]["runAsUser"].clone();
    assert_eq!(user(json!({})), 65532);
    assert_eq!(user(json!({"injection": {"runAsUser": 1_000_660_000}})), 1_000_660_000);
}

#[test]
fn threads_flag_requires_cpu_limit() {
    let plain = sidecar_container(&[], json!({}), NATIVE);
    assert_eq!(flag_value(&plain, "--threads"), None);
    assert_eq!(plain["resources"]["limits"], json!({"memory": "128Mi"}));
    let huge = sidecar_container(&[("sidecar.io/cpu-limit", "1000")], json!({}), NATIVE);
    assert_eq!(flag_value(&huge, "--threads").unwrap(), "64");
}

#[test]
fn defaults_adapt_to_explicit_resources() {
    let raised = sidecar_container(&[("sidecar.io/memory-request", "1Gi")], json!({}), NATIVE);
    assert_eq!(raised["resources"]["limits"]["memory"], "1Gi");
    let lowered = sidecar_container(
        &[("sidecar.io/memory-limit", "16Mi"), ("sidecar.io/cpu-limit", "10m")],
        json!({}),
        NATIVE,
    );
    assert_eq!(lowered["resources"]["requests"], json!({"cpu": "10m", "memory": "16Mi"}));
}

#[test]
fn denies_invalid_override_with_remedy() {
    let limit = json!({"injection": {"resources": {"limits": {"memory": "64Mi"}}}});
    for (annotations, spec, parts) in [
        (vec![("sidecar.io/log-level", "loud")], json!({}), ["log-level", "\"loud\"", "error, warn, info"]),
        (vec![("sidecar.io/mode", "native")], json!({}), ["mode", "\"native\"", "Auto, Native or Container"]),
        (vec![("sidecar.io/cpu-request", "half")], json!({}), ["cpu-request", "\"half\"", "50m"]),
        (vec![("sidecar.io/cpu-limit", "0")], json!({}), ["cpu-limit", "(0)", "at least 1m"]),
        (vec![("sidecar.io/memory-limit", "128m")], json!({}), ["memory-limit", "(128m)", "at least 16Mi"]),
        (
            vec![("sidecar.io/memory-request", "128Mi")],
            limit,
            ["memory-request", "policy data (64Mi)", "raise the limit"],
        ),
        (
            vec![("sidecar.io/cpu-request", "2"), ("sidecar.io/cpu-limit", "1")],
            json!({}),
            ["cpu-request (2)", "cpu-limit (1)", "lower the request"],
        ),
    ] {
        let message = denial_message(&pod(&annotations), &[policy("data", spec)], NATIVE);
        assert!(parts.iter().all(|part| message.contains(part)), "{message}");
    }
    let long = "9".repeat(100_000);
    assert!(
        denial_message(&pod(&[("sidecar.io/cpu-limit", &long)]), &[policy("data", json!({}))], NATIVE).len()
            < 300
    );
}

#[test]
fn suggests_closest_annotation_for_typo() {
    for (key, remedy) in [
        ("sidecar.io/polcy", "use sidecar.io/policy"),
        ("sidecar.io/status", "use one of sidecar.io/inject, sidecar.io/policy"),
        ("sidecar.io/loglevel", "use sidecar.io/log-level"),
        ("sidecar.io/cpu_limit", "use sidecar.io/cpu-limit"),
        ("sidecar.io/export-to", "belongs on a Namespace"),
    ] {
        let message = denial_message(&pod(&[(key, "x")]), &[policy("data", json!({}))], NATIVE);
        assert!(message.contains(key) && message.contains(remedy), "{message}");
    }
    let similar_keys = [("sidecar.istio.io/inject", "false"), ("sidecar.iot/x", "y"), ("sidecar.io", "y")];
    assert!(matches!(
        decide(&pod(&similar_keys), &[policy("data", json!({}))], NATIVE),
        InjectDecision::Inject { .. }
    ));
}

#[test]
fn placement_follows_mode_and_platform() {
    for (mode, platform, native) in [
        ("Auto", NATIVE, true),
        ("Auto", NO_NATIVE_SIDECARS, false),
        ("Native", NATIVE, true),
        ("Container", NATIVE, false),
        ("Container", NO_NATIVE_SIDECARS, false),
    ] {
        let pod = inject_pod(&pod(&[]), &[policy("data", json!({"injection": {"mode": mode}}))], platform);
        let list = if native { "initContainers" } else { "containers" };
        assert_eq!(pod["spec"][list][0]["name"], "sidecar", "{mode}");
        assert_eq!(pod["spec"][list][0]["restartPolicy"] == "Always", native, "{mode}");
    }
    // A single old node must not override an explicit request for `Native`.
    let native_policies = [policy("data", json!({"injection": {"mode": "Native"}}))];
    for (pod, policies) in
        [(pod(&[]), native_policies), (pod(&[("sidecar.io/mode", "Native")]), [policy("data", json!({}))])]
    {
        assert_eq!(
            inject_pod(&pod, &policies, NO_NATIVE_SIDECARS)["spec"]["initContainers"][0]["name"],
            "sidecar"
        );
        let decision = decide(&pod, &policies, NO_NATIVE_SIDECARS);
        assert!(
            matches!(decision, InjectDecision::Inject { warnings, .. } if warnings[0].contains("older than 1.29"))
        );
    }
}

#[test]
fn native_sidecar_always_has_pre_stop_hook() {
    let hook_at = |address: &str, platform| {
        let site = json!({"name": "only", "backends": [{"addresses": ["127.0.0.1:8081"]}]});
        let listener = json!({"name": "a", "address": address, "port": 8080, "sites": [site]});
        let container = sidecar_container(&[], json!({"http": [listener]}), platform);
        container["lifecycle"]["preStop"]["exec"]["command"].clone()
    };
    let hook = json!(["/sidecar", "leave", "--state-dir", crds::names::volumes::STATE_PATH]);
    assert_eq!(hook_at("0.0.0.0", NATIVE), hook);
    // Adding a listener for other pods later must not mark the pod as outdated.
    assert_eq!(hook_at("127.0.0.1", NATIVE), hook);
    assert_eq!(hook_at("0.0.0.0", NO_NATIVE_SIDECARS), Value::Null);
}

#[test]
fn warns_about_job_in_container_mode() {
    let policies = [policy("data", json!({}))];
    let mut job = pod(&[]);
    job["spec"]["restartPolicy"] = json!("Never");
    match decide(&job, &policies, NO_NATIVE_SIDECARS) {
        InjectDecision::Inject { warnings, .. } => {
            assert!(warnings[0].contains("will not finish") && warnings[0].len() <= 120)
        }
        other => panic!("{other:?}"),
    }
    let watching = [policy("data", json!({"injection": {"watchOwnPod": true}}))];
    assert!(
        matches!(decide(&job, &watching, NO_NATIVE_SIDECARS), InjectDecision::Inject { warnings, .. } if warnings.is_empty())
    );
    let ends_with = |spec: Value, platform| {
        let variables = sidecar_container(&[], spec, platform)["env"].clone();
        variables.as_array().unwrap().iter().any(|variable| variable["name"] == "SIDECAR_END_WITH_POD")
    };
    assert!(ends_with(json!({"injection": {"watchOwnPod": true}}), NO_NATIVE_SIDECARS));
    assert!(
        !ends_with(json!({"injection": {"watchOwnPod": true}}), NATIVE)
            && !ends_with(json!({}), NO_NATIVE_SIDECARS)
    );
    assert!(
        matches!(decide(&job, &policies, NATIVE), InjectDecision::Inject { warnings, .. } if warnings.is_empty())
    );
}

#[test]
fn pinned_image_gets_post_start_hook_and_keeps_its_hash() {
    let spec = json!({"injection": {"image": "other:1", "mode": "Container"}});
    assert!(sidecar_container(&[], spec.clone(), NO_NATIVE_SIDECARS)["lifecycle"]["postStart"].is_object());
    let hash = template::template_hash_for_policy(
        &policy("data", spec),
        &BTreeMap::new(),
        NO_NATIVE_SIDECARS,
        &settings(),
    );
    assert_eq!(hash.unwrap(), "e2aedf681a97e082", "running pods have recorded this hash");
}

#[test]
fn memory_limit_covers_kv_store() {
    let limit = |spec: Value| sidecar_container(&[], spec, NATIVE)["resources"]["limits"]["memory"].clone();
    assert_eq!(limit(json!({"kv": {}})), "128Mi");
    assert_eq!(limit(json!({"kv": {"maxSize": "1Gi"}})), "1088Mi");
    assert_eq!(
        limit(json!({"kv": {"maxSize": "1Gi"}, "injection": {"resources": {"requests": {"memory": "2Gi"}}}})),
        "2Gi"
    );
    let policies = [policy("data", json!({"kv": {}}))];
    let message = denial_message(&pod(&[("sidecar.io/memory-limit", "95Mi")]), &policies, NATIVE);
    for part in ["memory-limit (95Mi)", "key-value store of 64Mi", "spec.kv.maxSize", "at least 96Mi"] {
        assert!(message.contains(part), "{message}");
    }
    assert!(matches!(
        decide(&pod(&[("sidecar.io/memory-limit", "96Mi")]), &policies, NATIVE),
        InjectDecision::Inject { .. }
    ));
}

#[test]
fn memory_limit_covers_cache_buffers() {
    let limit = |spec: Value| sidecar_container(&[], spec, NATIVE)["resources"]["limits"]["memory"].clone();
    let cached = |name: &str, fill_memory: &str| {
        let cache = json!({
            "endpoint": "http://store:9000", "bucket": "cache", "credentialsSecret": {"name": "cache"}, "fillMemory": fill_memory,
        });
        json!({"name": name, "port": 9000, "sites": [], "cache": cache})
    };
    assert_eq!(limit(json!({"http": [cached("a", "32Mi")]})), "256Mi");
    assert_eq!(limit(json!({"http": [cached("a", "8Mi"), cached("b", "100Mi")]})), "656Mi");
    assert_eq!(limit(json!({"http": [cached("a", "32Mi")], "kv": {"maxSize": "1Gi"}})), "1216Mi");
    let explicit = json!({"resources": {"limits": {"memory": "64Mi"}}});
    assert_eq!(limit(json!({"http": [cached("a", "32Mi")], "injection": explicit})), "64Mi");
}

#[test]
fn hash_changes_only_with_template() {
    let hash = |spec: Value, annotations: &[(&str, &str)], platform| {
        let annotations: BTreeMap<String, String> =
            annotations.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        template::template_hash_for_policy(&policy("data", spec), &annotations, platform, &settings())
            .unwrap()
    };
    let base = hash(json!({}), &[], NATIVE);
    let pod = inject_pod(&pod(&[]), &[policy("data", json!({}))], NATIVE);
    assert_eq!(pod["metadata"]["annotations"]["sidecar.io/shape-hash"], json!(base));
    assert_eq!(base.len(), 16);

    let listener = json!({"http": [{"name": "a", "port": 9000, "sites": []}]});
    assert_eq!(hash(listener, &[], NATIVE), base, "a configuration edit must not mark pods as outdated");
    assert_eq!(hash(json!({"injection": {"drainTimeout": "5s"}}), &[], NATIVE), base);
    assert_eq!(hash(json!({"priority": 5}), &[("other", "x")], NATIVE), base);
    for changed in [
        hash(json!({"injection": {"image": "other:1"}}), &[], NATIVE),
        hash(json!({"injection": {"logLevel": "debug"}}), &[], NATIVE),
        hash(json!({"injection": {"mode": "Container"}}), &[], NATIVE),
        hash(json!({}), &[], NO_NATIVE_SIDECARS),
        hash(json!({}), &[("sidecar.io/memory-limit", "64Mi")], NATIVE),
    ] {
        assert_ne!(changed, base);
    }
}

#[test]
fn accepts_unknown_annotation_on_injected_pod() {
    let policies = [policy("data", json!({}))];
    let mut newer = inject_pod(&pod(&[]), &policies, NATIVE);
    newer["metadata"]["annotations"]["sidecar.io/of-the-next-release"] = json!("x");
    let again = decide(&newer, &policies, NATIVE);
    assert!(matches!(&again, InjectDecision::Inject { patch, .. } if patch.is_empty()), "{again:?}");
}
