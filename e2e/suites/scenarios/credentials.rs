//! Cloud credentials for applications that have none of their own.

use anyhow::{Result, ensure};
use e2e::with_namespace;
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;
use testkit::manifests::{container, deployment, pod, pod_spec, policy, service, with_injection_enabled};

#[tokio::test]
async fn container_gets_credentials_from_sidecar_token() -> Result<()> {
    with_namespace("credentials", async |ns| {
        let mut server = container("app", &["sts"]);
        server["ports"] = json!([{"name": "http", "containerPort": 8080}]);
        ns.apply(&[deployment("sts", 1, pod_spec(&[server])), service("sts")]).await?;
        ns.wait_for_rollout("sts").await?;
        let mut policy = policy("keys", &[]);
        policy["spec"]["awsCredentials"] =
            json!({"sts": format!("http://sts.{}.svc.cluster.local", ns.name)});
        ns.apply_policy(&policy).await?;
        let arguments = [
            "get",
            "$(AWS_CONTAINER_CREDENTIALS_FULL_URI)",
            "--authorization-file",
            "$(AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE)",
        ];
        let mut client = with_injection_enabled(pod("client", &arguments));
        client["spec"]["restartPolicy"] = json!("Never");
        ns.apply(&[client]).await?;
        let phase =
            |pod: &Pod| pod.status.as_ref().and_then(|status| status.phase.clone()).unwrap_or_default();
        ns.wait_for_pod("client", "has terminated", |pod| ["Succeeded", "Failed"].contains(&&*phase(pod)))
            .await?;
        let log = ns.logs("client", "app").await?;
        let key = format!("\"AccessKeyId\":\"system:serviceaccount:{}:default\"", ns.name);
        ensure!(log.contains(&key), "{log}");
        Ok(())
    })
    .await
}
