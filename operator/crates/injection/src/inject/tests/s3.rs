//! Tests the expansion of `spec.s3`, and the variables that it gives to a pod.

use std::{collections::BTreeMap, sync::Arc};

use crds::policy::{ClusterSidecarPolicySpec, SidecarPolicy};
use serde_json::{Value, json};

use super::{NATIVE, NO_NATIVE_SIDECARS, credentials::container, decide, inject_pod, pod, policy};
use crate::{
    index::{Index, ObjectKey},
    inject::{InjectDecision, uninject::without_sidecar},
    resolve::{ineffective::policy_warnings, resolve, validate::policy_errors},
};

pub(super) const ENDPOINT: &str = "AWS_ENDPOINT_URL_S3";
pub(super) const URL: &str = "http://127.0.0.1:15469";
pub(super) const IRSA: [(&str, &str); 2] =
    [("AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/a"), ("AWS_WEB_IDENTITY_TOKEN_FILE", "/eks/token")];
pub(super) const POD_IDENTITY: [(&str, &str); 2] = [
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://agent.invalid/v1/credentials"),
    ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "/eks/token"),
];

pub(super) fn s3_policy(mut s3: Value) -> [Arc<SidecarPolicy>; 1] {
    s3.as_object_mut().unwrap().entry("region").or_insert(json!("eu-central-1"));
    [policy("data", json!({"s3": s3}))]
}

fn secret_policy() -> [Arc<SidecarPolicy>; 1] {
    s3_policy(json!({"credentialsSecret": {"name": "key"}, "injectRegionAndKeys": true}))
}

fn any_session_policy() -> [Arc<SidecarPolicy>; 1] {
    s3_policy(json!({"anySessionActsAsPod": true}))
}

pub(super) fn to_env(variables: &[(&str, &str)]) -> Vec<Value> {
    variables.iter().map(|(name, value)| json!({"name": name, "value": value})).collect()
}

fn aws_variables<'a>(pod: &'a Value, name: &str) -> BTreeMap<&'a str, &'a str> {
    let mut variables = BTreeMap::new();
    for variable in container(pod, name)["env"].as_array().into_iter().flatten() {
        if let Some(name) = variable["name"].as_str().filter(|name| name.starts_with("AWS_")) {
            let earlier = variables.insert(name, variable["value"].as_str().unwrap());
            assert!(earlier.is_none_or(|value| value == POD_IDENTITY[0].1), "{name} is set twice");
        }
    }
    variables
}

/// Imitates amazon-eks-pod-identity-webhook, which adds to each container what it lacks.
pub(super) fn run_eks_webhook(mut pod: Value, identity: [(&str, &str); 2]) -> Value {
    let region = [("AWS_DEFAULT_REGION", "eu-west-1"), ("AWS_REGION", "eu-west-1")];
    let mount = json!({"name": "eks", "mountPath": "/eks", "readOnly": true});
    let lists = pod["spec"].as_object_mut().unwrap().iter_mut();
    let lists = lists.filter(|(list, _)| ["containers", "initContainers"].contains(&list.as_str()));
    for container in lists.flat_map(|(_, containers)| containers.as_array_mut().unwrap()) {
        for (list, added) in
            [("env", to_env(&region)), ("env", to_env(&identity)), ("volumeMounts", vec![mount.clone()])]
        {
            let items = container[list].as_array().cloned().unwrap_or_default();
            if !items.iter().any(|item| added.iter().any(|new| new["name"] == item["name"])) {
                container[list] = [items, added].concat().into();
            }
        }
    }
    pod
}

/// Returns the pod for each order of the two webhooks, including their reinvocations.
pub(super) fn admit_in_any_order(
    pod: &Value,
    policies: &[Arc<SidecarPolicy>],
    identity: [(&str, &str); 2],
) -> [Value; 3] {
    let inject = |pod: &Value| inject_pod(pod, policies, NATIVE);
    let eks_first = inject(&run_eks_webhook(pod.clone(), identity));
    let eks_twice = inject(&run_eks_webhook(eks_first.clone(), identity));
    let pods = [eks_first, eks_twice, inject(&run_eks_webhook(inject(pod), identity))];
    for pod in &pods {
        assert_eq!(inject(pod), *pod);
    }
    pods
}

#[test]
fn expands_to_valid_listener() {
    for (s3, pointer, expected) in [
        (json!({}), "/sites/0/backends/0/dns", json!({"host": "s3.eu-central-1.amazonaws.com", "port": 443})),
        (json!({}), "/sites/0/awsSigv4", json!({"region": "eu-central-1", "asPod": true})),
        (
            json!({"region": "cn-north-1"}),
            "/sites/0/backends/0/dns/host",
            json!("s3.cn-north-1.amazonaws.com.cn"),
        ),
        (json!({"anySessionActsAsPod": true}), "/sites/0/awsSigv4/anySessionActsAsPod", json!(true)),
        (json!({"caSecret": {"name": "ca"}}), "/sites/0/tls/caSecret/name", json!("ca")),
        (json!({"endpoint": "http://minio.storage:9000/"}), "/sites/0/tls", Value::Null),
        (
            json!({"endpoint": "http://minio:9000"}),
            "/sites/0/backends/0/service",
            json!({"name": "minio", "port": 9000}),
        ),
        (json!({"endpoint": "https://minio"}), "/sites/0/tls/serverName", json!("minio")),
        (
            json!({"endpoint": "https://minio.storage.svc"}),
            "/sites/0/backends/0/service/namespace",
            json!("storage"),
        ),
        (json!({"endpoint": "http://localhost:9000"}), "/sites/0/backends/0/dns/host", json!("localhost")),
        (json!({"endpoint": "https://[fd00::1]"}), "/sites/0/backends/0/addresses", json!(["[fd00::1]:443"])),
        (json!({"cache": {"local": {"capacity": 0}}}), "/cache", Value::Null),
        (json!({"cache": {"members": "disks"}}), "/cache/group/members/policy", json!("disks")),
    ] {
        let [policy] = s3_policy(s3.clone());
        assert_eq!(json!(policy.spec.http[0]).pointer(pointer).unwrap_or(&Value::Null), &expected, "{s3}");
        assert_eq!(policy_errors(&policy), [""; 0], "{s3}");
        assert_eq!(policy_warnings(&policy.spec, false), [], "{s3}");
        let written = json!(policy.spec);
        assert_eq!(written["http"], json!([]));
        assert_eq!(serde_json::from_value::<ClusterSidecarPolicySpec>(written).unwrap().policy, policy.spec);
    }
}

#[test]
fn reader_trusts_account_of_members_in_its_own_namespace() {
    let [policy] = s3_policy(json!({"cache": {"members": "disks"}}));
    let config = resolve(&ObjectKey::new("jobs", "data"), &policy, &Index::default(), "cluster.local").config;
    assert_eq!(json!(config)["http"][0]["cache"]["group"]["memberAccount"], "jobs/disks");
}

#[test]
fn zones_are_separate_by_default_only_for_aws_s3() {
    use crds::config::CacheZones::{Pooled, Separate};
    for (endpoint, zones, expected) in [
        (None, None, Separate),
        (Some("https://bucket.vpce-1a2b.s3.us-east-1.vpce.amazonaws.com"), None, Separate),
        (Some("https://minio.example.com"), None, Pooled),
        (Some("https://s3-gateway-12.elb.us-east-1.amazonaws.com"), None, Pooled),
        (Some("http://10.0.0.1:9000"), None, Pooled),
        (None, Some("Pooled"), Pooled),
        (Some("https://minio.example.com"), Some("Separate"), Separate),
    ] {
        for mut cache in [json!({"group": {}}), json!({"members": "disks"})] {
            cache["zones"] = json!(zones);
            let [policy] = s3_policy(json!({"endpoint": endpoint, "cache": cache}));
            let config = resolve(&ObjectKey::new("jobs", "data"), &policy, &Index::default(), "local").config;
            assert_eq!(config.http[0].cache_zones(), expected, "{endpoint:?} {cache}");
            // A sidecar of the previous release does not know the field.
            assert_eq!(json!(config)["http"][0]["cache"].get("zones").is_some(), zones.is_some());
        }
    }
}

#[test]
fn warnings_name_fields_of_shorthand() {
    let [policy] = s3_policy(json!({"cache": {"local": {"directory": "/disk"}}}));
    assert_eq!(policy_warnings(&policy.spec, false)[0].path, "spec.s3.cache.local.directory");
}

#[test]
fn sidecar_gets_identity_in_any_order_of_webhooks() {
    for identity in [IRSA, POD_IDENTITY] {
        for actual in admit_in_any_order(&pod(&[]), &any_session_policy(), identity) {
            let mut application = aws_variables(&actual, "app");
            // Only the sidecar calls the agent.
            application.extend(identity);
            assert_eq!(application.remove("AWS_ALLOW_HTTP"), Some("true"));
            assert_eq!((application.remove(ENDPOINT), application["AWS_REGION"]), (Some(URL), "eu-west-1"));
            assert_eq!(aws_variables(&actual, "sidecar"), application);
            let mounts = container(&actual, "sidecar")["volumeMounts"].as_array().unwrap();
            assert_eq!(mounts.iter().filter(|mount| mount["mountPath"] == "/eks").count(), 1);
            assert_eq!(without_sidecar(&actual), run_eks_webhook(pod(&[]), identity));
        }
    }
}

#[test]
fn container_with_another_role_keeps_it() {
    let mut original = pod(&[]);
    original["spec"]["initContainers"] =
        json!([{"name": "restore", "env": to_env(&[("AWS_ROLE_ARN", "b"), IRSA[1]])}]);
    for actual in admit_in_any_order(&original, &any_session_policy(), IRSA) {
        assert_eq!(aws_variables(&actual, "sidecar")["AWS_ROLE_ARN"], IRSA[0].1);
        assert_eq!(aws_variables(&actual, "app")[ENDPOINT], URL);
        assert_eq!(aws_variables(&actual, "restore").get(ENDPOINT), None);
        assert!(aws_variables(&actual, "restore").contains_key("AWS_REGION"));
    }
}

#[test]
fn pod_key_never_hides_role() {
    let mut declining = pod(&[]);
    declining["spec"]["containers"][0]["env"] = to_env(&[("AWS_ACCESS_KEY_ID", "")]).into();
    let actual = inject_pod(&declining, &secret_policy(), NATIVE);
    assert_eq!(aws_variables(&actual, "app").get("AWS_SECRET_ACCESS_KEY"), None);
    for actual in admit_in_any_order(&pod(&[]), &secret_policy(), IRSA) {
        let variables = aws_variables(&actual, "app");
        assert!(!variables.contains_key("AWS_ACCESS_KEY_ID") && variables.contains_key("AWS_REGION"));
    }
}

#[test]
fn works_with_aws_credentials() {
    let policies = [policy(
        "data",
        json!({"s3": {"region": "us-east-1"}, "awsCredentials": {"region": "eu-central-1"}}),
    )];
    let actual = inject_pod(&pod(&[]), &policies, NATIVE);
    let mut application = aws_variables(&actual, "app");
    assert_eq!(application.remove("AWS_ALLOW_HTTP"), Some("true"));
    assert_eq!((application.remove(ENDPOINT), application["AWS_REGION"]), (Some(URL), "eu-central-1"));
    application.retain(|name, _| !name.ends_with("_REGION"));
    assert_eq!(aws_variables(&actual, "sidecar"), application);
    assert_eq!(without_sidecar(&actual), pod(&[]));
}

#[test]
fn containers_share_any_session_only_if_env_from_gives_them_same_role() {
    let with_secret = |name, secret| json!({"name": name, "envFrom": [{"secretRef": {"name": secret}}]});
    let mut original = pod(&[]);
    original["spec"]["containers"] = json!([with_secret("app", "a"), with_secret("same", "a"), with_secret("other", "b"), {"name": "plain"}]);
    for (policies, is_shared) in [(any_session_policy(), false), (s3_policy(json!({})), true)] {
        let actual = inject_pod(&original, &policies, NATIVE);
        let env = |name| container(&actual, name)["env"].to_string();
        assert_eq!(
            ["app", "same", "other", "plain"].map(|name| env(name).contains(URL)),
            [true, true, is_shared, false]
        );
        assert!(env("sidecar").contains("SIDECAR_APP_same_0_AWS_ACCESS_KEY_ID"));
        assert_eq!(without_sidecar(&actual), original);
    }
}

#[test]
fn sidecar_gets_variables_of_env_from_that_container_does_not_override() {
    let token = |name, audience| json!({"name": name, "projected": {"sources": [{"serviceAccountToken": {"audience": audience}}]}});
    let mut original = pod(&[]);
    original["spec"]["volumes"] = json!([token("aws", "sts.amazonaws.com"), token("vault", "vault")]);
    original["spec"]["containers"] = json!([{
        "name": "app",
        "envFrom": [{"prefix": "DB_", "secretRef": {"name": "db"}}, {"configMapRef": {"name": "settings"}}],
        "env": to_env(&[("NO_PROXY", "localhost")]),
        "volumeMounts": [{"name": "aws", "mountPath": "/aws"}, {"name": "vault", "mountPath": "/vault"}],
    }]);
    let actual = inject_pod(&original, &any_session_policy(), NATIVE);
    let sidecar = container(&actual, "sidecar");
    let variables = sidecar["env"].as_array().unwrap();
    for key in ["HTTPS_PROXY", "NO_PROXY", "AWS_USE_FIPS_ENDPOINT", "AWS_PROFILE", "AWS_ROLE_ARN"] {
        let entry = json!({
            "name": format!("SIDECAR_APP_app_1_{key}"),
            "valueFrom": {"configMapKeyRef": {"name": "settings", "key": key, "optional": true}},
        });
        assert_eq!(variables.contains(&entry), key != "NO_PROXY", "{key}");
    }
    let own = to_env(&[
        ("SIDECAR_APP_app_2_NO_PROXY", "localhost"),
        ("SIDECAR_S3_TLS_HOST", "s3.eu-central-1.amazonaws.com"),
    ]);
    assert!(own.iter().all(|entry| variables.contains(entry)), "{variables:?}");
    let mounts = sidecar["volumeMounts"].to_string();
    assert!(mounts.contains("/aws") && !mounts.contains("/vault"));
    assert_eq!(inject_pod(&actual, &any_session_policy(), NATIVE), actual);
    assert_eq!(without_sidecar(&actual), original);

    // The token shows that the role in `envFrom` is one for IRSA.
    let actual = inject_pod(&original, &s3_policy(json!({})), NATIVE);
    assert_eq!(container(&actual, "app"), container(&original, "app"));
}

#[test]
fn container_that_asks_for_https_trusts_sidecar() {
    const DIRECTORY: &str = "/var/run/sidecar-s3-certificate";
    let https = (ENDPOINT, "https://127.0.0.1:15469");
    let mut original = pod(&[]);
    original["spec"]["containers"] = json!([{"name": "go", "env": to_env(&[https])}, {"name": "python"}]);
    for actual in admit_in_any_order(&original, &any_session_policy(), IRSA) {
        let has_directory = |name, list| container(&actual, name)[list].to_string().contains(DIRECTORY);
        for list in ["env", "volumeMounts"] {
            assert_eq!(
                ["go", "sidecar", "python"].map(|name| has_directory(name, list)),
                [true, true, false]
            );
        }
        assert!(actual["spec"]["volumes"].to_string().contains("sidecar-s3-certificate"));
        assert_eq!(["go", "python"].map(|name| aws_variables(&actual, name)[ENDPOINT]), [https.1, URL]);
        assert_eq!(without_sidecar(&actual), run_eks_webhook(original.clone(), IRSA));
    }
    for (own, expected) in [
        (("AWS_CA_BUNDLE", "/ca.pem"), Some("remove its AWS_CA_BUNDLE")),
        (("SSL_CERT_DIR", "/ca"), Some("add /var/run/sidecar-s3-certificate to its SSL_CERT_DIR")),
        (("SSL_CERT_DIR", "/ca:/var/run/sidecar-s3-certificate"), None),
    ] {
        original["spec"]["containers"][0]["env"] = to_env(&[https, own]).into();
        let InjectDecision::Inject { warnings, .. } = decide(&original, &secret_policy(), NATIVE) else {
            panic!()
        };
        let expected = expected.map(|remedy| format!("container go will not trust spec.s3: {remedy}"));
        assert_eq!(warnings, Vec::from_iter(expected));
    }
}

#[test]
fn init_container_gets_endpoint_only_after_sidecar() {
    let mut original = pod(&[]);
    original["spec"]["initContainers"] = json!([{"name": "download"}]);
    for (platform, expected) in [(NATIVE, true), (NO_NATIVE_SIDECARS, false)] {
        let actual = inject_pod(&original, &secret_policy(), platform);
        assert_eq!(aws_variables(&actual, "download").contains_key(ENDPOINT), expected);
        assert_eq!(aws_variables(&actual, "app")[ENDPOINT], URL);
    }
}

#[test]
fn added_policy_sets_endpoint_only_if_its_listener_is_added() {
    let addition = policy("more", json!({"combine": true, "s3": secret_policy()[0].spec.s3}));
    for (name, expected) in [("web", true), ("s3", false)] {
        let main = policy(
            "data",
            json!({"http": [{"name": name, "port": 9000, "backends": [{"addresses": ["10.0.0.1:80"]}]}]}),
        );
        let actual = inject_pod(&pod(&[]), &[main, Arc::clone(&addition)], NATIVE);
        assert_eq!(aws_variables(&actual, "app").contains_key(ENDPOINT), expected);
    }
}

#[test]
fn sidecar_that_predates_shorthand_is_outdated() {
    let old = inject_pod(&pod(&[]), &[policy("data", json!({}))], NATIVE);
    let decision = decide(&old, &s3_policy(json!({"cache": {"local": {"capacity": 0}}})), NATIVE);
    let InjectDecision::Inject { patch, warnings, .. } = decision else { panic!("{decision:?}") };
    assert!(patch.is_empty() && warnings[0].contains("outdated"), "{patch:?} {warnings:?}");
}
