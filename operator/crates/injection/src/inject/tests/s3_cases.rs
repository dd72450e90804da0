//! Tests which containers use the listener of `spec.s3`, and that the others notice nothing.

use std::{collections::BTreeMap, sync::Arc};

use crds::{policy::SidecarPolicy, s3_clients::ImportedVariable};
use proptest::{prelude::*, sample::subsequence};
use serde_json::{Value, json};

use super::{
    NATIVE, apply_patch,
    credentials::container,
    decide, inject_pod, pod,
    s3::{ENDPOINT, IRSA, POD_IDENTITY, URL, admit_in_any_order, run_eks_webhook, s3_policy, to_env},
    settings,
};
use crate::inject::{InjectDecision, InjectRequest, inject, services::NoServices, uninject::without_sidecar};

const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "own"), ("AWS_SECRET_ACCESS_KEY", "own-secret")];
const REGION: (&str, &str) = ("AWS_REGION", "eu-west-1");
const RELAY: &str = "http://127.0.0.1:15470/aws/pod-identity";
const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";

type Variables = BTreeMap<String, String>;

fn pod_with(containers: Value) -> Value {
    let mut pod = pod(&[]);
    pod["spec"]["containers"] = containers;
    pod
}

/// Returns the value of a key in a Secret or ConfigMap. Only `keys` and `region` have any.
fn stored(reference: &Value) -> Vec<(&'static str, &'static str)> {
    match reference["name"].as_str() {
        Some("keys") => vec![("AWS_ACCESS_KEY_ID", "stored"), (SECRET_KEY, "stored-secret")],
        Some("region") => vec![("AWS_DEFAULT_REGION", "ap-south-1")],
        _ => Vec::new(),
    }
}

/// Computes a container's variables as the kubelet does for the pod with this UID.
fn run_kubelet(pod: &Value, name: &str, uid: &str) -> Variables {
    let container = container(pod, name);
    let sources = container["envFrom"].as_array().into_iter().flatten();
    let inherited = sources.flat_map(|source| stored(&source["secretRef"]));
    let mut variables: Variables =
        inherited.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    for entry in container["env"].as_array().into_iter().flatten() {
        let reference = &entry["valueFrom"]["secretKeyRef"];
        let value = match entry["value"].as_str() {
            Some(text) => Some(
                variables
                    .iter()
                    .fold(text.to_owned(), |text, (name, value)| text.replace(&format!("$({name})"), value)),
            ),
            None if reference.is_null() => Some(uid.to_owned()),
            None => stored(reference)
                .iter()
                .find(|(key, _)| reference["key"] == *key)
                .map(|found| found.1.to_owned()),
        };
        variables.extend(value.map(|value| (entry["name"].as_str().unwrap().to_owned(), value)));
    }
    variables
}

/// Injects the pod as the webhook does for the admission request with this UID.
fn admit(pod: &Value, policies: &[Arc<SidecarPolicy>], uid: &str) -> Value {
    let request = InjectRequest {
        pod,
        namespace: "analytics",
        claim_templates: &[],
        namespace_opted_in: false,
        uid,
        services: &NoServices,
    };
    let InjectDecision::Inject { patch, .. } = inject(&request, policies, NATIVE, &settings()) else {
        panic!()
    };
    apply_patch(pod, &patch)
}

/// Asserts that the container bypasses the listener with this reason and is unchanged, or else uses it.
#[track_caller]
fn assert_case(s3: Value, mut app: Value, reason: Option<&str>) {
    app["name"] = json!("app");
    let original = pod_with(json!([app]));
    let policies = s3_policy(s3.clone());
    let InjectDecision::Inject { warnings, patch, .. } = decide(&original, &policies, NATIVE) else {
        panic!()
    };
    let actual = apply_patch(&original, &patch);
    let recorded = run_kubelet(&actual, "sidecar", "").remove("SIDECAR_S3_BYPASSED");
    assert_eq!(recorded.is_some(), reason.is_some(), "{s3} {app}: {warnings:?}");
    if let Some((reason, recorded)) = reason.zip(recorded) {
        assert!(recorded.contains(reason) && warnings == [recorded], "{s3} {app}: {warnings:?}");
        assert_eq!(*container(&actual, "app"), app);
    } else {
        assert_eq!(run_kubelet(&actual, "app", "")[ENDPOINT], URL, "{s3} {app}");
    }
    assert_eq!(without_sidecar(&actual), original);
}

#[test]
fn container_that_connects_differently_bypasses() {
    let proxy = "http://proxy.invalid";
    for (variables, reason) in [
        (&[][..], None),
        (&[(ENDPOINT, "http://other.invalid")], Some("sets AWS_ENDPOINT_URL_S3")),
        (&[("AWS_ENDPOINT_URL", "http://other.invalid")], Some("sets AWS_ENDPOINT_URL")),
        (&[("AWS_USE_FIPS_ENDPOINT", "True")], Some("AWS_USE_FIPS_ENDPOINT")),
        (&[("AWS_USE_FIPS_ENDPOINT", "false")], None),
        (&[("AWS_USE_DUALSTACK_ENDPOINT", "$(IPV6)")], Some("AWS_USE_DUALSTACK_ENDPOINT")),
        (&[("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "true")], Some("AWS_IGNORE_CONFIGURED")),
        (&[("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "1")], Some("AWS_VIRTUAL_HOSTED")),
        (&[("AWS_REGION", "fips-us-east-1")], Some("FIPS")),
        (&[("AWS_ALLOW_HTTP", "false")], Some("AWS_ALLOW_HTTP")),
        (&[("AWS_CA_BUNDLE", "/ca.pem")], Some("s3.caSecret")),
        (&[("AWS_PROFILE", "a")], Some("AWS_PROFILE")),
        (&[("HTTP_PROXY", proxy), ("NO_PROXY", "localhost")], Some("add 127.0.0.1 to NO_PROXY")),
        (&[("HTTP_PROXY", proxy), ("NO_PROXY", "localhost, 127.0.0.1")], None),
        (&[("HTTPS_PROXY", proxy)], Some("add s3.eu-central-1.amazonaws.com to NO_PROXY")),
        (&[("ALL_PROXY", proxy), ("NO_PROXY", "127.0.0.1,zonaws.com,")], Some("add s3.eu-central-1")),
        (&[("https_proxy", proxy), ("no_proxy", ".amazonaws.com")], None),
        (&[("ALL_PROXY", proxy), ("NO_PROXY", "*")], None),
        (&[("AWS_SESSION_TOKEN", "$(TOKEN)")], Some("refers to another variable")),
    ] {
        assert_case(json!({}), json!({"env": to_env(&[&KEYS, variables].concat())}), reason);
    }
    let with_bundle = json!({"env": to_env(&[KEYS[0], ("AWS_CA_BUNDLE", "/ca.pem")])});
    assert_case(json!({"caSecret": {"name": "ca"}}), with_bundle, None);
    let mounts = json!([{"name": "aws", "mountPath": "/root/.aws/config"}]);
    assert_case(json!({}), json!({"env": to_env(&KEYS), "volumeMounts": mounts}), Some("mounts .aws"));
}

#[test]
fn container_that_sidecar_cannot_verify_bypasses() {
    let secret = json!({"name": "key"});
    let env = |variables: &[_]| json!({"env": to_env(variables)});
    let from_secret = |name| {
        let reference = json!({"secretKeyRef": {"name": name, "key": "accessKey"}});
        json!({"env": [{"name": "AWS_ACCESS_KEY_ID", "valueFrom": reference}]})
    };
    let env_from = json!({"envFrom": [{"secretRef": {"name": "keys"}}]});
    let any = json!({"anySessionActsAsPod": true});
    let with_secret = json!({"credentialsSecret": secret});
    let any_with_secret = json!({"anySessionActsAsPod": true, "credentialsSecret": secret});
    let minio = json!({"credentialsSecret": secret, "endpoint": "http://minio:9000"});
    let regional = json!({"credentialsSecret": secret, "endpoint": "https://s3.eu-west-1.amazonaws.com"});
    for (s3, app, reason) in [
        (&json!({}), env(&IRSA), Some("s3.anySessionActsAsPod")),
        (&any, env(&IRSA), None),
        (&any, env(&[IRSA[0], IRSA[1], ("AWS_ROLE_SESSION_NAME", "$(POD)")]), Some("refers to another")),
        (&any_with_secret, env(&IRSA), Some("s3.credentialsSecret")),
        (&any_with_secret, env_from.clone(), Some("role may differ")),
        (&json!({}), env(&POD_IDENTITY), None),
        (&json!({}), env(&POD_IDENTITY[..1]), Some("cannot relay")),
        (&with_secret, env(&POD_IDENTITY), Some("s3.credentialsSecret")),
        (&with_secret, env(&KEYS), Some("its own AWS_ACCESS_KEY_ID")),
        (&with_secret, from_secret("other"), Some("its own AWS_ACCESS_KEY_ID")),
        (&with_secret, from_secret("key"), None),
        (&with_secret, env(&[KEYS[0], (ENDPOINT, URL)]), None),
        (&with_secret, env_from, None),
        (&json!({}), json!({}), Some("no keys or role")),
        (&json!({"injectRegionAndKeys": true}), json!({}), Some("no keys or role")),
        (&with_secret, json!({}), Some("s3.injectRegionAndKeys")),
        (&regional, json!({}), Some("s3.injectRegionAndKeys")),
        (&minio, json!({}), None),
    ] {
        assert_case(s3.clone(), app, reason);
    }
}

#[test]
fn warns_about_client_that_may_fail() {
    let minio = json!({"credentialsSecret": {"name": "key"}, "endpoint": "http://minio:9000"});
    for (s3, variables, expected) in [
        (minio, &[REGION][..], Some("sets no AWS keys")),
        (json!({}), &KEYS, Some("sets no AWS region")),
        (json!({}), &[KEYS[0], REGION], None),
        (json!({}), &[IRSA[0], (ENDPOINT, URL)], Some("names the listener of spec.s3, but")),
    ] {
        let original = pod_with(json!([{"name": "app", "env": to_env(variables)}]));
        let InjectDecision::Inject { warnings, .. } = decide(&original, &s3_policy(s3), NATIVE) else {
            panic!()
        };
        assert_eq!(warnings.len(), usize::from(expected.is_some()), "{warnings:?}");
        assert!(warnings.iter().zip(expected).all(|(warning, part)| warning.contains(part)), "{warnings:?}");
    }
}

#[test]
fn only_clients_of_listener_get_relay() {
    let fips = to_env(&[("AWS_USE_FIPS_ENDPOINT", "true")]);
    let original = pod_with(json!([{"name": "fips", "env": fips}, {"name": "app"}]));
    let (url, agent) = POD_IDENTITY[0];
    for actual in admit_in_any_order(&original, &s3_policy(json!({})), POD_IDENTITY) {
        let urls = ["app", "fips", "sidecar"].map(|name| run_kubelet(&actual, name, "")[url].clone());
        assert_eq!(urls, [RELAY, agent, agent]);
        assert_eq!(without_sidecar(&actual), run_eks_webhook(original.clone(), POD_IDENTITY));
    }
}

#[test]
fn container_that_eks_skips_never_gets_role() {
    let policies = s3_policy(json!({"anySessionActsAsPod": true, "injectRegionAndKeys": true}));
    let env_from = json!([{"secretRef": {"name": "empty"}}]);
    let original = pod_with(json!([
        {"name": "plain"}, {"name": "opaque", "envFrom": env_from}, {"name": "app", "env": to_env(&IRSA)},
    ]));
    let actual = inject_pod(&original, &policies, NATIVE);
    for name in ["plain", "opaque"] {
        assert_eq!(container(&actual, name), container(&original, name));
    }
}

#[test]
fn pod_key_is_stable_and_never_shared() {
    let policies = s3_policy(json!({"credentialsSecret": {"name": "key"}, "injectRegionAndKeys": true}));
    let secret_of = |pod: &Value, uid| {
        let secret = run_kubelet(pod, "app", uid)[SECRET_KEY].clone();
        assert_eq!(run_kubelet(pod, "sidecar", uid)["SIDECAR_S3_SECRET_ACCESS_KEY"], secret);
        secret
    };
    let first = admit(&pod(&[]), &policies, "request-1");
    let second = admit(&pod(&[]), &policies, "request-2");
    assert_eq!(admit(&first, &policies, "request-3"), first);
    assert_eq!(first["metadata"], second["metadata"]);
    assert_ne!(secret_of(&first, "pod"), secret_of(&second, "pod"));
    assert_ne!(secret_of(&first, "pod"), secret_of(&first, "copy"));
    assert_eq!(without_sidecar(&first), pod(&[]));

    let template = admit(&pod(&[]), &policies, "");
    assert_eq!(secret_of(&template, "pod"), "pod");
    assert_eq!(admit(&template, &policies, "request-1"), first);
}

#[test]
fn env_from_takes_precedence_over_injected_region_and_keys() {
    let policies = s3_policy(json!({"credentialsSecret": {"name": "key"}, "injectRegionAndKeys": true}));
    for (source, expected) in [
        ("empty", ["signed-by-sidecar", "eu-central-1"]),
        ("keys", ["stored", "eu-central-1"]),
        ("region", ["signed-by-sidecar", "ap-south-1"]),
    ] {
        let original = pod_with(json!([{"name": "app", "envFrom": [{"secretRef": {"name": source}}]}]));
        let variables = run_kubelet(&inject_pod(&original, &policies, NATIVE), "app", "");
        assert_eq!([&variables["AWS_ACCESS_KEY_ID"], &variables["AWS_REGION"]], expected);
    }
}

#[test]
fn switches_outdate_running_pods() {
    let hash = |s3| inject_pod(&pod(&[]), &s3_policy(s3), NATIVE)["metadata"].clone();
    for field in ["anySessionActsAsPod", "injectRegionAndKeys"] {
        assert_ne!(hash(json!({field: true})), hash(json!({})));
    }
}

fn any_container(name: &'static str) -> impl Strategy<Value = Value> {
    let settings = vec![
        &KEYS[..],
        &[("AWS_ROLE_ARN", "other"), IRSA[1]],
        &[REGION],
        &[("ZONE", "eu"), ("AWS_DEFAULT_REGION", "$(ZONE)-west-2")],
        &[("POD", "web"), ("AWS_ROLE_SESSION_NAME", "$(POD)")],
        &[("AWS_USE_FIPS_ENDPOINT", "true")],
        &[("AWS_ACCESS_KEY_ID", "")],
    ];
    let sources = subsequence(vec!["keys", "region", "empty"], 0..3);
    (subsequence(settings, 0..3), sources).prop_map(move |(settings, sources)| {
        let sources: Vec<_> = sources.iter().map(|name| json!({"secretRef": {"name": name}})).collect();
        json!({"name": name, "env": to_env(&[&[("A", "1")], &settings.concat()[..]].concat()), "envFrom": sources})
    })
}

proptest! {
    #[test]
    fn other_aws_clients_notice_nothing_and_sidecar_holds_what_clients_use(
        containers in (any_container("a"), any_container("b")),
        accepts_any_session: bool,
        has_secret: bool,
        identity in prop_oneof![Just(IRSA), Just(POD_IDENTITY)],
    ) {
        let secret = has_secret.then(|| json!({"name": "key"}));
        let policies = s3_policy(json!({"anySessionActsAsPod": accepts_any_session, "credentialsSecret": secret}));
        let original = pod_with(json!([containers.0, containers.1]));
        let direct = run_eks_webhook(original.clone(), identity);
        for actual in admit_in_any_order(&original, &policies, identity) {
            prop_assert_eq!(&without_sidecar(&actual), &direct);
            let sidecar = run_kubelet(&actual, "sidecar", "");
            for name in ["a", "b"] {
                let expected = run_kubelet(&direct, name, "");
                let mut variables = run_kubelet(&actual, name, "");
                if variables.remove(ENDPOINT).is_none() {
                    prop_assert_eq!(variables, expected);
                    continue;
                }
                let url = POD_IDENTITY[0].0;
                let is_relayed = variables.get(url).is_some_and(|url| url == RELAY);
                if is_relayed {
                    variables.insert(url.to_owned(), sidecar[url].clone());
                }
                for added in ["AWS_ALLOW_HTTP", "RCLONE_S3_USE_PRESIGNED_REQUEST", "SIDECAR_ADDED_ENV"] {
                    variables.remove(added);
                }
                prop_assert_eq!(&variables, &expected);
                prop_assert!(!expected.contains_key("AWS_USE_FIPS_ENDPOINT"));
                if expected.get(KEYS[0].0).is_some_and(|key| !key.is_empty()) {
                    let held = sidecar.iter().rfind(|(variable, _)| {
                        ImportedVariable::parse(variable).is_some_and(|found| (found.container, found.name) == (name, SECRET_KEY))
                    });
                    prop_assert_eq!(held.map(|(_, secret)| secret), expected.get(SECRET_KEY));
                } else if let Some(role) = expected.get(IRSA[0].0) {
                    prop_assert!(accepts_any_session && !has_secret);
                    prop_assert_eq!(&sidecar[IRSA[0].0], role);
                } else {
                    prop_assert!(is_relayed && !sidecar.contains_key(IRSA[0].0));
                }
            }
        }
    }
}
