//! A client that knows only its injected variables uses MinIO through `spec.s3` and a Strict mesh.

use std::time::Duration;

use anyhow::{Result, ensure};
use e2e::with_namespace;
use serde_json::json;
use testkit::{
    eventually,
    manifests::{policy, with_injection_enabled},
};

use super::{
    load_image,
    manifests::{OBJECT_LINES, minio, services, shell_pod},
};

const CURL: &str =
    "curl -fsS --aws-sigv4 aws:amz:$AWS_REGION:s3 --user $AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY";

#[tokio::test]
async fn unmodified_client_writes_and_hits_cache() -> Result<()> {
    with_namespace("s3-shorthand", async |ns| {
        load_image(ns).await?;
        let [_, service, _] = services();
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "key"},
            "stringData": {"accessKey": "test", "secretKey": "test-password"},
        });
        let mut mesh = policy("mesh", &[]);
        mesh["spec"] = json!({"capture": "Redirect", "mesh": {"mode": "Strict"}});
        let mut s3 = policy("s3", &[]);
        s3["spec"] = json!({
            "combine": true,
            "podSelector": {"matchLabels": {"app": "client"}},
            "s3": {
                "region": "us-east-1", "endpoint": "http://minio:9000",
                "credentialsSecret": {"name": "key"}, "injectRegionAndKeys": true,
            },
        });
        ns.apply(&[service, secret, mesh]).await?;
        ns.apply_policy(&s3).await?;
        let client = shell_pod("client", "trap exit TERM; sleep 3600 & wait");
        let mut https_client = client.clone();
        https_client["metadata"]["name"] = json!("https-client");
        https_client["spec"]["containers"][0]["env"] =
            json!([{"name": "AWS_ENDPOINT_URL_S3", "value": "https://127.0.0.1:15469"}]);
        ns.apply(&[minio(), client, https_client].map(with_injection_enabled)).await?;
        ns.wait_for_pod_ready("minio").await?;
        ns.wait_for_pod_ready("client").await?;

        let read =
            format!("{CURL} -o /tmp/body -w '%header{{cache-status}}' $AWS_ENDPOINT_URL_S3/data/numbers");
        eventually(Duration::from_secs(60), "a read comes from the cache", async || {
            let status = ns.exec("client", &["sh", "-c", &read]).await?;
            ensure!(status.contains("detail=body-from-store"), "{status}");
            Ok(Some(()))
        })
        .await?;
        for caller in
            ["curl -s", "curl -s --aws-sigv4 aws:amz:$AWS_REGION:s3 --user $AWS_ACCESS_KEY_ID:wrong"]
        {
            let read = format!("{caller} -o /dev/null -w '%{{http_code}}' $AWS_ENDPOINT_URL_S3/data/numbers");
            let status = ns.exec("client", &["sh", "-c", &read]).await?;
            ensure!(status.trim() == "403", "`{caller}` got {status} for a cached object");
        }
        let copy = format!(
            "{CURL} -T /tmp/body $AWS_ENDPOINT_URL_S3/data/copy
{CURL} -o /tmp/copy $AWS_ENDPOINT_URL_S3/data/copy
seq {OBJECT_LINES} | cmp - /tmp/copy"
        );
        ns.exec("client", &["sh", "-ec", &copy]).await?;

        ns.wait_for_pod_ready("https-client").await?;
        let read = format!(
            "{CURL} --cacert ${{SSL_CERT_DIR##*:}}/sidecar.crt -o /tmp/copy $AWS_ENDPOINT_URL_S3/data/copy
seq {OBJECT_LINES} | cmp - /tmp/copy"
        );
        ns.exec("https-client", &["sh", "-ec", &read]).await.map(drop)
    })
    .await
}

#[tokio::test]
async fn env_from_keeps_its_endpoint_and_keys() -> Result<()> {
    with_namespace("s3-env-from", async |ns| {
        load_image(ns).await?;
        let [_, service, _] = services();
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "key"},
            "stringData": {"ACCESS_KEY_ID": "test", "SECRET_ACCESS_KEY": "test-password"},
        });
        let mut s3 = policy("s3", &[]);
        s3["spec"] = json!({"s3": {"region": "us-east-1", "endpoint": "http://minio:9000"}});
        ns.apply(&[service, secret, minio()]).await?;
        ns.apply_policy(&s3).await?;
        let own = "http://own.invalid";
        for (name, data, expected) in [
            ("cached", json!({"HTTP_PROXY": "http://proxy.invalid"}), "http://127.0.0.1:15469"),
            ("general", json!({"AWS_ENDPOINT_URL": own}), own),
            (
                "specific",
                json!({"AWS_ENDPOINT_URL": "http://other.invalid", "AWS_ENDPOINT_URL_S3": own}),
                own,
            ),
        ] {
            let settings =
                json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data});
            let mut pod = with_injection_enabled(shell_pod(name, "trap exit TERM; sleep 3600 & wait"));
            pod["spec"]["containers"][0]["envFrom"] =
                json!([{"configMapRef": {"name": name}}, {"prefix": "AWS_", "secretRef": {"name": "key"}}]);
            ns.apply(&[settings, pod]).await?;
            ns.wait_for_pod_ready(name).await?;
            let actual = ns.exec(name, &["sh", "-c", "echo $AWS_ENDPOINT_URL_S3"]).await?;
            ensure!(actual.trim() == expected, "{name} has the endpoint {actual}");
        }
        ns.wait_for_pod_ready("minio").await?;
        let write = format!(
            "AWS_REGION=us-east-1; echo text >/tmp/new; {CURL} -T /tmp/new $AWS_ENDPOINT_URL_S3/data/new"
        );
        eventually(Duration::from_secs(60), "the container's keys can write", async || {
            ns.exec("cached", &["sh", "-c", &write]).await.map(|_| Some(()))
        })
        .await?;
        let status = ns.exec("cached", &["curl", "-fsS", "http://127.0.0.1:15470/status"]).await?;
        ensure!(status.contains("gets HTTP_PROXY from envFrom"), "{status}");
        Ok(())
    })
    .await
}
