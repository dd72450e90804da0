//! Checks that the examples in deploy/ behave as their header comments describe.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, Result, ensure};
use crds::{names::ADMIN_PORT, policy::conditions};
use e2e::{LoadGenerator, Namespace, examples, with_namespace};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use rcgen::{CertificateParams, KeyPair};
use serde_json::{Value, json};
use testkit::{
    ca::TestCa,
    eventually, injected_sidecar,
    manifests::{self, LOAD_REPORT_PORT},
};

/// The loopback port on which the example applications listen.
const APPLICATION_PORT: u16 = 8081;

async fn apply_example(ns: &Namespace, example: &str) -> Result<()> {
    let example = example.replace("localhost/sidecar-workload:0.1.0", &manifests::workload_image());
    ns.kubectl(&["apply", "-f", "-"], &example).await?.require_success().map(drop)
}

#[tokio::test]
async fn inbound_app_reachable_only_through_sidecar() -> Result<()> {
    with_namespace("inbound", async |ns| {
        apply_example(ns, include_str!("../../../deploy/examples/inbound.yaml")).await?;
        ns.wait_for_condition("reports", conditions::READY, "True").await?;
        let pods = ns.wait_for_rollout("reports").await?;
        for pod in &pods {
            injected_sidecar(pod)?;
            // The API server proxy connects to the pod IP, as any other pod would.
            let hidden = ns.is_unreachable(&pod.name_any(), APPLICATION_PORT).await?;
            ensure!(hidden, "the application is directly reachable on the pod IP");
        }
        // A client without a sidecar.
        let report_port = LOAD_REPORT_PORT.to_string();
        ns.apply(&[manifests::pod("client", &LoadGenerator::container_args("http://reports/", &report_port))]).await?;
        let report = LoadGenerator::attach(ns, "client").await?.ensure_no_failures().await?;
        ensure!(!report.backends.is_empty(), "the application did not respond: {report:?}");
        for pod in &pods {
            let (_, page) = ns.http_get(&pod.name_any(), ADMIN_PORT, "/metrics").await?;
            let up = "sidecar_http_backend_up{listener=\"inbound\",site=\"application\",backend=\"127.0.0.1:8081\"} 1";
            ensure!(page.contains(up), "the sidecar does not report the application as up: {page}");
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn inbound_rollout_with_native_sidecar() -> Result<()> {
    check_inbound_rollout("Native").await
}

#[tokio::test]
async fn inbound_rollout_with_regular_container() -> Result<()> {
    check_inbound_rollout("Container").await
}

/// Rolls the example's pods under load, with sidecars in the given mode, and checks that no request fails.
async fn check_inbound_rollout(mode: &str) -> Result<()> {
    with_namespace("inbound-rolled", async |ns| {
        let mode = format!("sidecar.io/inject: \"true\"\n        sidecar.io/mode: {mode}");
        let example = include_str!("../../../deploy/examples/inbound.yaml");
        apply_example(ns, &example.replace("sidecar.io/inject: \"true\"", &mode)).await?;
        ns.wait_for_condition("reports", conditions::READY, "True").await?;
        let before = ns.wait_for_rollout("reports").await?;
        // Cover both keep-alive connections to a terminating pod and new connections that the Service still
        // routes to it.
        let report_port = LOAD_REPORT_PORT.to_string();
        let keep_alive_args = LoadGenerator::container_args("http://reports/", &report_port);
        let reconnect_args = [&keep_alive_args[..], &["--reconnect"]].concat();
        ns.apply(&[
            manifests::pod("keeping", &keep_alive_args),
            manifests::pod("connecting", &reconnect_args),
        ])
        .await?;
        let loads =
            [LoadGenerator::attach(ns, "keeping").await?, LoadGenerator::attach(ns, "connecting").await?];
        ns.kubectl(&["rollout", "restart", "deployment/reports"], "").await?.require_success()?;
        let after = ns.wait_for_rollout("reports").await?;
        for pod in &before {
            ns.wait_for_pod_deleted(&pod.name_any()).await?;
        }
        for load in &loads {
            let backend_counts = load.wait_for_requests(200).await?;
            ensure!(
                backend_counts.keys().all(|pod| after.iter().any(|new| new.name_any() == *pod)),
                "{backend_counts:?}"
            );
            load.ensure_no_failures().await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn tls_renewal_causes_no_failures() -> Result<()> {
    with_namespace("tls", async |ns| {
        let authority = TestCa::named("example CA");
        let first = example_secrets(&authority, &ns.name, 30)?;
        ns.apply(&first).await?;
        apply_example(ns, include_str!("../../../deploy/examples/tls.yaml")).await?;
        for policy in ["web", "client"] {
            ns.wait_for_condition(policy, conditions::READY, "True").await?;
        }
        let web = ns.wait_for_rollout("web").await?;
        let load = LoadGenerator::start(ns, "client", 9000).await?;
        let client = ns.wait_for_pod_ready("client").await?;
        for pod in &web {
            // This probe has no client certificate and does not even use TLS.
            let is_rejected = ns.is_unreachable(&pod.name_any(), 8443).await?;
            ensure!(is_rejected, "a client without a certificate got a response");
        }
        let before = earliest_leaf_expiry(ns, &client).await?;
        ns.apply(&example_secrets(&authority, &ns.name, 60)?).await?;
        for pod in web.iter().chain([&client]) {
            // The kubelet syncs Secrets about once a minute.
            eventually(Duration::from_secs(180), "the renewed certificate is in use", async || {
                Ok((earliest_leaf_expiry(ns, pod).await? > before).then_some(()))
            })
            .await?;
        }
        load.wait_for_requests(100).await?;
        // New pods mean new connections, with the renewed certificates on both sides.
        ns.kubectl(&["rollout", "restart", "deployment/web"], "").await?.require_success()?;
        ns.wait_for_rollout("web").await?;
        load.ensure_no_failures().await.map(drop)
    })
    .await
}

#[tokio::test]
async fn authorizes_only_listed_service_accounts() -> Result<()> {
    with_namespace("identity", async |ns| {
        let example = include_str!("../../../deploy/examples/identity.yaml");
        apply_example(ns, &example.replace("shop/client", &format!("{}/client", ns.name))).await?;
        for policy in ["web", "client"] {
            ns.wait_for_condition(policy, conditions::READY, "True").await?;
        }
        let request = async || {
            let command = ["exec", "deploy/client", "-c", "client", "--", "/bin/workload", "get"];
            ns.kubectl(&[&command[..], &["http://127.0.0.1:9000/"]].concat(), "").await
        };
        let web = ns.wait_for_rollout("web").await?;
        ns.wait_for_rollout("client").await?;
        let response = request().await?.require_success()?.stdout;
        ensure!(
            web.iter().any(|pod| response.contains(&pod.name_any())),
            "the application did not respond: {response}"
        );
        for pod in &web {
            let is_rejected = ns.is_unreachable(&pod.name_any(), 8443).await?;
            ensure!(is_rejected, "a client without a certificate got a response");
        }
        let other = "{\"spec\": {\"template\": {\"spec\": {\"serviceAccountName\": \"default\"}}}}";
        ns.kubectl(&["patch", "deployment", "client", "-p", other], "").await?.require_success()?;
        ns.wait_for_rollout("client").await?;
        let response = request().await?;
        ensure!(
            response.stdout.starts_with('5'),
            "another ServiceAccount should be rejected: {}",
            response.stdout
        );
        Ok(())
    })
    .await
}

#[tokio::test]
async fn all_in_one_commands_work() -> Result<()> {
    with_namespace("all-in-one", async |ns| {
        examples::load_demo_image(&ns.cluster).await?;
        let commands = examples::header_commands("all-in-one.yaml")?
            .replace("kubectl create namespace all-in-one", "")
            .replace("-n all-in-one", &format!("-n {}", ns.name));
        let stdout = ns.cluster.shell_with_plugin(&commands).await?.require_success()?.stdout;
        let backends: BTreeSet<&str> = stdout.lines().filter(|line| line.starts_with("backend-")).collect();
        ensure!(backends.len() > 1, "one connection should reach several backends: {stdout}");
        ensure!(stdout.contains("fwd-status=304"), "no read came from the cache: {stdout}");
        ensure!(stdout.lines().any(|line| line == "primary"), "the primary did not respond: {stdout}");
        ensure!(stdout.lines().any(|line| line == "hello"), "the key was not replicated: {stdout}");
        let is_encrypted =
            |line: &str| ["/app ", "deploy/db ", "mTLS"].iter().all(|cell| line.contains(cell));
        ensure!(stdout.lines().any(is_encrypted), "`edges` shows no call over mutual TLS: {stdout}");
        Ok(())
    })
    .await
}

/// Returns the earliest expiry time among the leaf certificates of a pod's sidecar.
async fn earliest_leaf_expiry(ns: &Namespace, pod: &Pod) -> Result<f64> {
    let (status, page) = ns.http_get(&pod.name_any(), ADMIN_PORT, "/metrics").await?;
    ensure!(status == 200, "{status}");
    let series = page.lines().filter(|line| {
        line.starts_with("sidecar_tls_certificate_expiry_timestamp_seconds{") && line.contains("-tls/")
    });
    let values = series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    values.reduce(f64::min).with_context(|| format!("the metrics include no certificate: {page}"))
}

/// Returns the Secrets that the example needs, with certificates valid for `days` days.
fn example_secrets(ca: &TestCa, namespace: &str, days: u32) -> Result<Vec<Value>> {
    let secret = |name: &str, kind: &str, data: Value| json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "type": kind, "stringData": data});
    let pair = |name: &str, host: String| -> Result<Value> {
        let mut params = CertificateParams::new(vec![host])?;
        params.not_after =
            (std::time::SystemTime::now() + Duration::from_secs(u64::from(days) * 86_400)).into();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let certificate = ca.sign(&key, &params);
        let data = json!({"tls.crt": certificate, "tls.key": key.serialize_pem()});
        Ok(secret(name, "kubernetes.io/tls", data))
    };
    Ok(vec![
        secret("ca", "Opaque", json!({"ca.crt": ca.pem})),
        pair("web-tls", format!("web.{namespace}.svc"))?,
        pair("client-tls", "client".to_owned())?,
    ])
}
