//! Keys of AWS: every container finds them as SDKs look for them, and the token that they are exchanged for is only the sidecar's.

use std::sync::Arc;

use crds::policy::SidecarPolicy;
use serde_json::{Value, json};

use super::{super::undo, NATIVE, ORDINARY, decide, denial, injected, pod, policy};
use crate::inject::Decision;

fn with_keys() -> [Arc<SidecarPolicy>; 1] {
    [policy(
        "data",
        json!({
            "awsCredentials": {"roleArn": "arn:aws:iam::123456789012:role/orders"},
            "kv": {}, "files": {"mountPath": "/config", "items": [{"key": "a", "path": "a"}]},
        }),
    )]
}

pub(super) fn container<'a>(pod: &'a Value, name: &str) -> &'a Value {
    let lists = ["initContainers", "containers"].into_iter().filter_map(|list| pod["spec"][list].as_array());
    lists.flatten().find(|container| container["name"] == name).unwrap()
}

#[test]
fn every_container_finds_the_keys_and_none_the_token() {
    let mut rich = pod(&[]);
    rich["spec"]["containers"] = json!([
        {"name": "app", "env": [{"name": "A", "value": "b"}], "volumeMounts": [{"name": "data", "mountPath": "/data"}]},
        {"name": "helper"},
    ]);
    rich["spec"]["initContainers"] = json!([{"name": "migrate"}]);
    let variables = [
        json!({"name": "AWS_CONTAINER_CREDENTIALS_FULL_URI", "value": "http://127.0.0.1:15470/aws/credentials"}),
        json!({"name": "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "value": "/var/run/sidecar-credentials/authorization"}),
    ];
    let mount =
        json!({"name": "sidecar-credentials", "mountPath": "/var/run/sidecar-credentials", "readOnly": true});
    let token = json!({"serviceAccountToken": {"audience": "sts.amazonaws.com", "expirationSeconds": 3600, "path": "aws-token"}});
    for platform in [NATIVE, ORDINARY] {
        let actual = injected(&rich, &with_keys(), platform);
        assert_eq!(container(&actual, "app")["env"].as_array().unwrap()[1..], variables);
        for name in ["helper", "migrate"] {
            assert_eq!(container(&actual, name)["env"], json!(variables), "{name}");
        }
        for name in ["app", "helper", "migrate"] {
            let mounts = container(&actual, name)["volumeMounts"].as_array().unwrap();
            assert_eq!(mounts.last(), Some(&mount), "{name}");
            assert!(mounts.iter().all(|mount| mount["name"] != "sidecar-token"), "{name}");
        }
        let tokens =
            actual["spec"]["volumes"].as_array().unwrap().iter().find(|one| one["name"] == "sidecar-token");
        assert!(tokens.unwrap()["projected"]["sources"].as_array().unwrap().contains(&token));
        let again = decide(&actual, &with_keys(), platform);
        assert!(matches!(again, Decision::Inject { patch, .. } if patch.is_empty()));
        assert_eq!(undo::without_sidecar(&actual)["spec"], rich["spec"]);
    }
}

#[test]
fn a_container_with_its_own_keys_keeps_them_and_its_owner_is_warned() {
    let mut own = pod(&[]);
    own["spec"]["containers"] = json!([
        {"name": "static", "env": [{"name": "AWS_ACCESS_KEY_ID", "value": "a"}]},
        {"name": "task", "env": [{"name": "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "value": "/a"}]},
    ]);
    let Decision::Inject { warnings, .. } = decide(&own, &with_keys(), NATIVE) else {
        panic!("not injected")
    };
    assert!(
        warnings.iter().any(|text| text.contains("container static has AWS_ACCESS_KEY_ID")),
        "{warnings:?}"
    );
    let actual = injected(&own, &with_keys(), NATIVE);
    assert_eq!(container(&actual, "task")["env"].as_array().unwrap().len(), 1);
}

#[test]
fn a_sidecar_from_before_the_policy_gave_keys_gives_none() {
    let before = injected(&pod(&[]), &[policy("data", json!({"kv": {}}))], NATIVE);
    let again = decide(&before, &with_keys(), NATIVE);
    assert!(matches!(&again, Decision::Inject { patch, .. } if patch.is_empty()), "{again:?}");
}

#[test]
fn a_volume_of_the_same_name_is_denied() {
    let mut taken = pod(&[]);
    taken["spec"]["volumes"] = json!([{"name": "sidecar-credentials", "emptyDir": {}}]);
    assert!(denial(&taken, &with_keys(), NATIVE).contains("sidecar-credentials"));
}

/// Returns the values of `AWS_REGION` and `AWS_DEFAULT_REGION` in a container.
fn regions<'a>(pod: &'a Value, name: &str) -> Vec<&'a str> {
    let env = container(pod, name)["env"].as_array().unwrap().iter();
    let env = env.filter(|variable| variable["name"].as_str().unwrap().ends_with("_REGION"));
    env.map(|variable| variable["value"].as_str().unwrap()).collect()
}

fn with_region(region: &str) -> [Arc<SidecarPolicy>; 1] {
    [policy("data", json!({"awsCredentials": {"region": region}}))]
}

#[test]
fn injects_region_only_if_unset() {
    let mut original = pod(&[]);
    original["spec"]["containers"] = json!([
        {"name": "plain"},
        {"name": "same", "env": [{"name": "AWS_REGION", "value": "eu-west-1"}]},
        {"name": "boto", "env": [{"name": "AWS_DEFAULT_REGION", "value": "us-west-2"}]},
        {"name": "profile", "env": [{"name": "AWS_PROFILE", "value": "dev"}]},
        {"name": "imports", "envFrom": [{"configMapRef": {"name": "settings"}}]},
        {"name": "prefixed", "envFrom": [{"prefix": "DB_", "secretRef": {"name": "db"}}]},
    ]);
    let policies = with_region("eu-west-1");
    let actual = injected(&original, &policies, NATIVE);
    for (name, expected) in [
        ("plain", &["eu-west-1", "eu-west-1"][..]),
        ("same", &["eu-west-1"]),
        ("boto", &["us-west-2"]),
        ("profile", &[]),
        ("imports", &[]),
        ("prefixed", &["eu-west-1", "eu-west-1"]),
    ] {
        assert_eq!(regions(&actual, name), expected, "{name}");
    }
    let Decision::Inject { warnings, .. } = decide(&original, &policies, NATIVE) else {
        panic!("not injected")
    };
    assert!(matches!(&warnings[..], [only] if only.contains("container imports")), "{warnings:?}");
    assert!(matches!(decide(&actual, &policies, NATIVE), Decision::Inject { patch, .. } if patch.is_empty()));
    assert_eq!(undo::without_sidecar(&actual)["spec"], original["spec"]);
}

#[test]
fn uninject_keeps_region_added_later() {
    let mut actual = injected(&pod(&[]), &with_keys(), NATIVE);
    let added = ["AWS_REGION", "AWS_DEFAULT_REGION"].map(|name| json!({"name": name, "value": "eu-west-1"}));
    actual["spec"]["containers"][0]["env"].as_array_mut().unwrap().extend(added.clone());
    assert_eq!(undo::without_sidecar(&actual)["spec"]["containers"][0]["env"], json!(added));
}

#[test]
fn infers_region() {
    let signed = |regions: &[&str]| {
        let site = |region| json!({"name": region, "backends": [], "awsSigv4": {"region": region}});
        json!([{"name": "a", "port": 9000, "sites": regions.iter().map(site).collect::<Vec<_>>()}])
    };
    for (credentials, http, expected) in [
        (json!({"sts": "https://sts.eu-west-1.amazonaws.com"}), signed(&["us-west-2"]), Some("eu-west-1")),
        (json!({"sts": "https://sts-fips.us-east-2.amazonaws.com"}), json!([]), Some("us-east-2")),
        (json!({"sts": "https://sts.cn-north-1.amazonaws.com.cn"}), json!([]), Some("cn-north-1")),
        (
            json!({"sts": "https://vpce-1.sts.us-gov-west-1.vpce.amazonaws.com"}),
            json!([]),
            Some("us-gov-west-1"),
        ),
        (
            json!({"sts": "https://sts.eu-west-1.amazonaws.com", "region": "sa-east-1"}),
            json!([]),
            Some("sa-east-1"),
        ),
        (json!({"roleArn": "arn:minio:iam:home::role/a"}), json!([]), Some("home")),
        (json!({}), signed(&["us-west-2"]), Some("us-west-2")),
        (json!({}), signed(&["us-west-2", "eu-west-1"]), None),
        (json!({"sts": "https://sts.amazonaws.com"}), json!([]), None),
        (json!({"sts": "https://sts.my-corp.example.com"}), json!([]), None),
    ] {
        let policies = [policy("data", json!({"awsCredentials": credentials, "http": http}))];
        let actual = injected(&pod(&[]), &policies, NATIVE);
        assert_eq!(regions(&actual, "app").first().copied(), expected, "{credentials} {http}");
    }
}

#[test]
fn only_explicit_region_outdates_pods() {
    let hash = |policies: &[Arc<SidecarPolicy>]| {
        injected(&pod(&[]), policies, NATIVE)["metadata"]["annotations"]["sidecar.io/shape-hash"].clone()
    };
    assert_ne!(hash(&with_region("eu-west-1")), hash(&with_region("eu-west-2")));
    let inferred = policy("data", json!({"awsCredentials": {"sts": "https://sts.eu-west-1.amazonaws.com"}}));
    assert_eq!(hash(&[inferred]), hash(&[policy("data", json!({"awsCredentials": {}}))]));
}
