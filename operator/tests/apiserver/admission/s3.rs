//! `spec.s3`, from the policy to the pod and `check`.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use testkit::{
    injected_sidecar,
    manifests::{pod, with_injection_enabled},
};

use super::{prediction::check_file, test_namespace};

fn s3_policy(mut spec: Value) -> Value {
    spec["s3"]["region"] = json!("eu-central-1");
    json!({"apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy", "metadata": {"name": "s3"}, "spec": spec})
}

#[tokio::test]
async fn rejects_contradictory_settings() -> Result<()> {
    let ns = &test_namespace("s3-rules").await?;
    let listener = json!({"name": "s3", "port": 9000, "backends": [{"addresses": ["10.9.0.1:80"]}]});
    for (spec, expected) in [
        (json!({"s3": {"endpoint": "https://store.invalid/bucket"}}), "must not have a path"),
        (json!({"s3": {"endpoint": "https://s3-fips.us-east-1.amazonaws.com"}}), "bucket in the host name"),
        (
            json!({"s3": {"endpoint": "https://s3-accelerate.dualstack.amazonaws.com"}}),
            "bucket in the host name",
        ),
        (json!({"s3": {"endpoint": null}}), "spec.s3.endpoint: Unsupported value"),
        (
            json!({"s3": {"endpoint": "http://store.invalid", "caSecret": {"name": "a"}}}),
            "needs an https endpoint",
        ),
        (json!({"s3": {"cache": {"members": "a", "local": {}}}}), "members cannot be used with"),
        (json!({"s3": {"cache": {"name": "a", "group": {}}}, "kv": {}}), "must equal kv.name"),
        (json!({"http": [listener]}), "adds a listener named s3"),
    ] {
        for kind in ["SidecarPolicy", "ClusterSidecarPolicy"] {
            let mut policy = s3_policy(spec.clone());
            policy["kind"] = json!(kind);
            let output = ns.kubectl(&["create", "--dry-run=server", "-f", "-"], &policy.to_string()).await?;
            let rejection = output.require_failure()?;
            ensure!(rejection.contains(expected), "{rejection}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn check_fails_until_pod_shows_identity_that_sidecar_gets() -> Result<()> {
    let ns = &test_namespace("s3-identity").await?;
    ns.apply_policy(&s3_policy(json!({}))).await?;
    let mut client = with_injection_enabled(pod("client", &["sleep"]));
    let manifest = client.clone();
    let output = check_file(ns, &manifest, &[]).await?;
    ensure!(output.stdout.contains("ServiceAccount default shows no AWS role"), "{}", output.stdout);
    output.require_failure()?;

    // EKS's webhook adds these for a Pod Identity association.
    let token = json!({"serviceAccountToken": {"audience": "pods.eks.amazonaws.com", "path": "token"}});
    client["spec"]["volumes"] = json!([{"name": "eks", "projected": {"sources": [token]}}]);
    client["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "eks", "mountPath": "/eks"}]);
    client["spec"]["containers"][0]["env"] = json!([
        {"name": "AWS_CONTAINER_CREDENTIALS_FULL_URI", "value": "http://agent.invalid/v1/credentials"},
        {"name": "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "value": "/eks/token"},
    ]);
    ns.apply(&[client]).await?;
    let created = &ns.pods("").await?[0];
    let sidecar = json!(injected_sidecar(created)?).to_string();
    ensure!(sidecar.contains("agent.invalid") && sidecar.contains(r#""mountPath":"/eks""#), "{sidecar}");
    check_file(ns, &manifest, &[]).await?.require_success().map(drop)
}
