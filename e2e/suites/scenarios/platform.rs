//! Settings that a platform administrator applies across namespaces.

use anyhow::{Context, Result, ensure};
use crds::names::annotations;
use e2e::{LoadGenerator, with_namespace};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::json;
use testkit::{
    eventually, injected_sidecar,
    manifests::{self, backends, listener, policy, service_backend},
};

const PROPAGATION_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

#[tokio::test]
async fn labeled_namespace_injects_selected_pods() -> Result<()> {
    with_namespace("labelled", async |ns| {
        let inject_label = [("sidecar.io/inject", "enabled")];
        ns.with_extra_namespace(&inject_label, async |ns| {
            let mut web = policy("web", &[listener("web", 9000, &[service_backend("web")])]);
            web["spec"]["podSelector"] = json!({"matchLabels": {"app": "client"}});
            // No policy selects the backend pods, so they start without a sidecar.
            let warnings = ns.apply(&backends("web", 1, &[])).await?;
            ensure!(warnings.is_empty(), "the webhook should ignore Deployments: {warnings}");
            ns.apply_policy(&web).await?;
            let server = ns.wait_for_rollout("web").await?.remove(0);
            let decision = server
                .annotations()
                .get(annotations::INJECTION_DECISION)
                .context("the pod has no decision annotation")?;
            ensure!(decision.starts_with(annotations::UNINJECTED_DECISION_PREFIX), "{decision}");

            let mut client = LoadGenerator::manifest("client", 9000);
            client["metadata"]["annotations"] = json!({});
            ns.apply(&[client]).await?;
            LoadGenerator::attach(ns, "client").await?.ensure_no_failures().await?;
            injected_sidecar(&ns.api::<Pod>().get("client").await?)?;
            let warnings = ns.apply(&[manifests::pod("other", &["sleep"])]).await?;
            ensure!(warnings.contains("without a sidecar"), "{warnings}");
            Ok(())
        })
        .await
    })
    .await
}

#[tokio::test]
async fn warn_enforcement_admits_with_warning() -> Result<()> {
    with_namespace("warned", async |ns| {
        ns.with_extra_namespace(&[("sidecar.io/enforcement", "warn")], async |ns| {
            let warnings =
                ns.apply(&[manifests::with_injection_enabled(manifests::pod("early", &["sleep"]))]).await?;
            ensure!(warnings.contains("has no SidecarPolicy"), "{warnings}");
            ns.wait_for_pod_ready("early").await?;
            ns.apply(&backends("web", 1, &[])).await?;
            ns.apply_policy(&policy("web", &[listener("web", 9000, &[service_backend("web")])])).await?;
            ns.wait_for_rollout("web").await?;
            LoadGenerator::start(ns, "client", 9000).await?.ensure_no_failures().await?;
            injected_sidecar(&ns.api::<Pod>().get("client").await?).map(drop)
        })
        .await
    })
    .await
}

#[tokio::test]
async fn cluster_policy_applies_to_selected_namespaces() -> Result<()> {
    with_namespace("cluster-policy", async |ns| {
        ns.apply(&backends("web", 2, &[])).await?;
        let mut web = policy(
            "unused",
            &[listener(
                "web",
                9000,
                &[json!({"service": {"name": "web", "namespace": ns.name, "port": 80}})],
            )],
        );
        web["kind"] = json!("ClusterSidecarPolicy");
        web["metadata"] = json!({"name": ns.name});
        web["spec"]["namespaceSelector"] = json!({"matchLabels": {"kubernetes.io/metadata.name": ns.name}});
        ns.apply(&[web]).await?;
        let result = async {
            ns.wait_for_rollout("web").await?;
            let load = LoadGenerator::start(ns, "client", 9000).await?;
            ensure!(load.wait_for_requests(200).await?.len() == 2, "both backends should respond");
            load.ensure_no_failures().await?;
            let pod = ns.api::<Pod>().get("client").await?;
            ensure!(
                pod.annotations().get(annotations::INJECTED_POLICY) == Some(&format!("cluster/{}", ns.name))
            );
            let get_current_count =
                ["get", "clustersidecarpolicy", &ns.name, "-o", "jsonpath={.status.pods.current}"];
            eventually(PROPAGATION_TIMEOUT, "the policy status counts the pod", async || {
                Ok((ns.kubectl(&get_current_count, "").await?.require_success()?.stdout == "1").then_some(()))
            })
            .await
        };
        let result = result.await;
        ns.kubectl(&["delete", "clustersidecarpolicy", &ns.name], "").await?.require_success()?;
        result
    })
    .await
}

#[tokio::test]
async fn combining_policy_adds_listener() -> Result<()> {
    with_namespace("combined", async |ns| {
        ns.apply(&backends("web", 1, &[])).await?;
        ns.apply(&backends("store", 1, &[])).await?;
        let mut platform = policy(
            "platform",
            &[
                listener("store", 9001, &[service_backend("store")]),
                listener("web", 9002, &[service_backend("store")]),
            ],
        );
        platform["spec"]["combine"] = json!(true);
        ns.apply_policy(&platform).await?;
        ns.apply_policy(&policy("own", &[listener("web", 9000, &[service_backend("web")])])).await?;
        ns.wait_for_rollout("web").await?;
        ns.wait_for_rollout("store").await?;
        let load = LoadGenerator::start(ns, "client", 9000).await?;
        let backend_counts = load.wait_for_requests(50).await?;
        ensure!(
            !backend_counts.is_empty() && backend_counts.keys().all(|name| name.starts_with("web")),
            "{backend_counts:?}"
        );
        let added = ns
            .kubectl(&["exec", "client", "--", "/bin/workload", "get", "http://127.0.0.1:9001/"], "")
            .await?
            .require_success()?;
        ensure!(added.stdout.contains("store"), "{}", added.stdout);
        load.ensure_no_failures().await?;
        let conditions =
            "jsonpath={.status.conditions[?(@.type==\"Conflicted\")].message} {.status.pods.current}";
        eventually(PROPAGATION_TIMEOUT, "the policy reports the listener conflict", async || {
            let reported = ns
                .kubectl(&["get", "sidecarpolicy", "platform", "-o", conditions], "")
                .await?
                .require_success()?
                .stdout;
            Ok((reported.contains("listener web is omitted from the pods of policy own")
                && reported.ends_with(" 1"))
            .then_some(()))
        })
        .await?;
        platform["spec"]["http"][0]["port"] = json!(9003);
        ns.apply_policy(&platform).await?;
        eventually(PROPAGATION_TIMEOUT, "an edit to the added listener reaches the pod", async || {
            let command = ["exec", "client", "--", "/bin/workload", "get", "http://127.0.0.1:9003/"];
            Ok(ns.kubectl(&command, "").await?.require_success().is_ok().then_some(()))
        })
        .await
    })
    .await
}

#[tokio::test]
async fn canary_halts_on_broken_image() -> Result<()> {
    with_namespace("canary", async |ns| {
        ns.apply(&backends("web", 1, &[])).await?;
        let mut web = policy("web", &[listener("web", 9000, &[service_backend("web")])]);
        web["spec"]["injection"]["rollout"] = json!({"canary": "100%"});
        ns.apply_policy(&web).await?;
        let wait_for_phase = async |expected: &str| {
            eventually(PROPAGATION_TIMEOUT, expected, async || {
                let command = ["get", "sidecarpolicy", "web", "-o", "jsonpath={.status.rollout.phase}"];
                Ok((ns.kubectl(&command, "").await?.require_success()?.stdout == expected).then_some(()))
            })
            .await
        };
        wait_for_phase("Stable").await?;
        // An unreachable registry might recover, but the kubelet always rejects uppercase image names.
        web["spec"]["injection"]["image"] = json!("127.0.0.1:1/None:1");
        ns.apply_policy(&web).await?;
        wait_for_phase("Canary").await?;
        ns.apply(&[LoadGenerator::manifest("first", 9000)]).await?;
        // Wait for the kubelet separately, so that its delay does not count against the operator's timeout.
        ns.wait_for_pod("first", "reports an invalid image name", |pod| {
            json!(pod.status).to_string().contains("InvalidImageName")
        })
        .await?;
        wait_for_phase("Halted").await?;
        // Later pods get the previous image.
        ns.wait_for_rollout("web").await?;
        LoadGenerator::start(ns, "next", 9000).await?.ensure_no_failures().await.map(drop)
    })
    .await
}

#[tokio::test]
async fn local_metrics_exposed_only_through_listener() -> Result<()> {
    with_namespace("metrics", async |ns| {
        // Follows docs/operations/security.md, except for TLS, which is tested separately.
        let admin_backend = json!({"addresses": ["127.0.0.1:15470"]});
        let mut metrics = listener("metrics", 15480, &[admin_backend]);
        metrics["address"] = json!("0.0.0.0");
        let mut web = policy("web", &[metrics]);
        web["spec"]["injection"]["localMetrics"] = json!(true);
        ns.apply_policy(&web).await?;
        ns.apply(&[manifests::with_injection_enabled(manifests::pod("client", &["sleep"]))]).await?;
        ns.wait_for_pod_ready("client").await?;
        let (status, _) = ns.http_get("client", 15470, "/metrics").await?;
        ensure!(status == 403, "{status}");
        let (status, page) = ns.http_get("client", 15480, "/metrics").await?;
        ensure!(status == 200 && page.contains("sidecar_build_info"), "{status}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn regular_container_sidecar_exits_with_job() -> Result<()> {
    with_namespace("ending", async |ns| {
        ns.apply(&backends("web", 1, &[])).await?;
        let mut web = policy("web", &[listener("web", 9000, &[service_backend("web")])]);
        web["spec"]["injection"]["mode"] = json!("Container");
        ns.apply_policy(&web).await?;
        ns.wait_for_rollout("web").await?;
        // The sidecar must be ready for the application, although the kubelet does not wait for regular
        // containers by default.
        let request = "wget -q -O - http://127.0.0.1:9000/";
        let mut quitting = manifests::job("quitting", &[]);
        let quit = format!("{request} && wget -q -O - --post-data= http://127.0.0.1:15470/quit");
        quitting["spec"]["template"]["spec"]["containers"][0] = manifests::shell_container("app", &quit);
        ns.apply(&[manifests::with_injection_enabled(quitting)]).await?;
        wait_for_job(ns, "quitting").await?;

        web["spec"]["injection"]["watchOwnPod"] = json!(true);
        ns.apply_policy(&web).await?;
        let mut watched = manifests::job("watched", &[]);
        watched["spec"]["template"]["spec"]["containers"][0] = manifests::shell_container("app", request);
        let warnings = ns.apply(&[manifests::with_injection_enabled(watched)]).await?;
        ensure!(!warnings.contains("will not finish"), "{warnings}");
        wait_for_job(ns, "watched").await
    })
    .await
}

async fn wait_for_job(ns: &e2e::Namespace, job: &str) -> Result<()> {
    let wait = ["wait", "--for=condition=Complete", &format!("job/{job}"), "--timeout=55s"];
    ns.kubectl(&wait, "").await?.require_success().map(drop)
}

#[tokio::test]
async fn kubectl_plugin_reports_cluster_state() -> Result<()> {
    with_namespace("plugin", async |ns| {
        ns.apply(&backends("web", 1, &[])).await?;
        ns.apply_policy(&policy("web", &[listener("web", 9000, &[service_backend("web")])])).await?;
        LoadGenerator::start(ns, "client", 9000).await?;
        ns.apply(&[manifests::pod("plain", &["sleep"])]).await?;
        let checked = ns.plugin("check").await?;
        ensure!(
            !checked.contains("BAD") && checked.contains("the webhook responds and injects pods"),
            "{checked}"
        );
        let explained = ns.plugin("explain client").await?;
        for part in
            ["injected by policy web at generation 1", "running, ready, 0 restarts", "current, generation 1"]
        {
            ensure!(explained.contains(part), "{part} not found in: {explained}");
        }
        let plain = ns.plugin("explain plain").await?;
        ensure!(plain.contains("not injected: not annotated sidecar.io/inject"), "{plain}");
        ensure!(ns.plugin("status").await?.contains("client"));
        let top_output = ns.plugin("top client --once").await?;
        ensure!(top_output.contains(&format!("at {}/client - all backends up", ns.name)), "{top_output}");
        Ok(())
    })
    .await
}
