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

fn container<'a>(pod: &'a Value, name: &str) -> &'a Value {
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
