//! A platform's mesh, combined with the policy of a team.

use anyhow::{Result, ensure};
use crds::policy::conditions;
use e2e::{
    Namespace,
    heartbeats::{ensure_converged, heartbeat_deployment, kv_policy},
    mesh::{
        PROPAGATION_TIMEOUT, mesh_policy, protocols_deployment, protocols_service, send, wait_until_served,
        with_account,
    },
    with_namespace,
};
use serde_json::{Value, json};
use testkit::{
    eventually,
    manifests::{LOAD_REPORT_PORT, listener, pod, policy, service_backend, with_injection_enabled},
};

const CALLERS: [&str; 2] = ["web", "ops"];

#[tokio::test]
async fn team_policy_neither_weakens_nor_blocks_mesh() -> Result<()> {
    with_namespace("mesh-teams", async |ns| {
        let result = check_access(ns).await;
        let deleted = ns.kubectl(&["delete", "clustersidecarpolicy", &ns.name], "").await;
        result?;
        deleted?.require_success().map(drop)
    })
    .await
}

#[tokio::test]
async fn later_policies_join_mesh_and_share_store() -> Result<()> {
    with_namespace("mesh-joined", async |ns| {
        ns.apply(&[protocols_service("api", "api")]).await?;
        let mut mesh = mesh_policy("Redirect", json!({"mode": "Strict", "open": [{"ports": [LOAD_REPORT_PORT]}]}));
        // Like the README's policy, this one has only `mesh` and `capture`.
        mesh["spec"]["injection"] = json!({});
        let mut team = policy("team", &[listener("api", 9000, &[service_backend("api")])]);
        let mut store = kv_policy("store");
        store["spec"]["combine"] = json!(true);
        store["spec"]["files"] = json!({
            "mountPath": "/config", "items": [{"path": "motd", "configMap": {"name": "motd", "key": "text"}}],
        });
        let motd = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "motd"}, "data": {"text": "hello"}});
        ns.apply(&[motd]).await?;
        let writers = ["client", "meshed", "alone"];
        for (policy, apps) in [(&mut mesh, &["api", "client", "meshed"][..]), (&mut team, &["client"]), (&mut store, &writers)] {
            policy["spec"]["podSelector"] = json!({"matchExpressions": [{"key": "app", "operator": "In", "values": apps}]});
            ns.apply_policy(policy).await?;
        }
        ns.apply(&[with_injection_enabled(protocols_deployment("api", 1))]).await?;
        ns.apply(&writers.map(|name| heartbeat_deployment(name, 1))).await?;
        ns.wait_for_rollout("api").await?;
        let mut pods = Vec::new();
        for name in writers {
            pods.extend(ns.wait_for_rollout(name).await?);
        }
        // The ports of `api` are closed, so the team's listener works only through the mesh.
        let urls = ["http://127.0.0.1:9000/orders".to_owned()];
        wait_until_served(ns, "deployment/client", &urls, "order").await?;
        let text = ns.exec("deployment/client", &["busybox", "cat", "/config/motd"]).await?;
        ensure!(text == "hello", "the file has {text:?}");
        // Each of these pods has a different main policy.
        ensure_converged(ns, &pods).await
    })
    .await
}

async fn check_access(ns: &Namespace) -> Result<()> {
    ns.apply(&[protocols_service("api", "api"), platform_policy(ns, "apii", &[])]).await?;
    let mut team = policy("team", &[]);
    team["spec"]["podSelector"] = json!({"matchLabels": {"app": "api"}});
    team["spec"]["kv"] = json!({});
    ns.apply_policy(&team).await?;
    ns.apply(&with_account("api", with_injection_enabled(protocols_deployment("api", 1)))).await?;
    for caller in CALLERS {
        ns.apply(&with_account(caller, with_injection_enabled(pod(caller, &["sleep"])))).await?;
        ns.wait_for_pod_ready(caller).await?;
    }
    ns.wait_for_rollout("api").await?;

    wait_for_callers(ns, "a misspelled rule restricts nobody", &CALLERS).await?;
    eventually(4 * PROPAGATION_TIMEOUT, "`check` names the misspelled account", async || {
        let output =
            ns.cluster.shell_with_plugin(&format!("kubectl sidecar check -n {}", ns.name)).await?.stdout;
        ensure!(output.contains("AccountNotInUse") && output.contains("apii"), "{output}");
        Ok(Some(()))
    })
    .await?;
    ns.apply(&[platform_policy(ns, "*", &[])]).await?;
    wait_for_callers(ns, "the platform denies everyone", &[]).await?;

    team["spec"]["mesh"] = json!({"allow": allow(ns, "api", &["ops"])});
    ns.apply(&[team.clone()]).await?;
    wait_for_callers(ns, "the team admits one caller", &["ops"]).await?;
    ns.apply(&[platform_policy(ns, "*", &["web"])]).await?;
    wait_for_callers(ns, "the rules add up", &CALLERS).await?;

    let template = json!({"text": "{% if v %}", "values": [{"name": "v", "key": "/v"}]});
    team["spec"]["files"] = json!({"mountPath": "/c", "items": [{"path": "a", "template": template}]});
    ns.apply(&[team]).await?;
    ns.wait_for_condition("team", conditions::ACCEPTED, "False").await?;
    ns.apply(&[platform_policy(ns, "*", &[])]).await?;
    wait_for_callers(ns, "the platform revokes despite the team's typo", &["ops"]).await?;

    ns.kubectl(&["delete", "sidecarpolicy", "team"], "").await?.require_success()?;
    wait_for_callers(ns, "the deleted policy's grant ends", &[]).await
}

fn platform_policy(ns: &Namespace, account: &str, callers: &[&str]) -> Value {
    let mut policy = mesh_policy("Redirect", json!({"mode": "Strict", "allow": allow(ns, account, callers)}));
    policy["kind"] = json!("ClusterSidecarPolicy");
    policy["metadata"] = json!({"name": ns.name});
    policy["spec"]["combine"] = json!(true);
    policy["spec"]["namespaceSelector"] = json!({"matchLabels": {"kubernetes.io/metadata.name": ns.name}});
    policy
}

fn allow(ns: &Namespace, account: &str, callers: &[&str]) -> Value {
    let callers: Vec<String> = callers.iter().map(|caller| format!("{}/{caller}", ns.name)).collect();
    json!([{"to": [account], "from": callers}])
}

/// Waits until `api` serves the `admitted` callers, and responds to the others with 403.
async fn wait_for_callers(ns: &Namespace, description: &str, admitted: &[&str]) -> Result<()> {
    let urls = ["http://api/orders".to_owned()];
    eventually(PROPAGATION_TIMEOUT, description, async || {
        // The admitted callers go first, so that the denials cannot come from the previous rules.
        for caller in admitted.iter().chain(CALLERS.iter().filter(|caller| !admitted.contains(caller))) {
            let responses = send(ns, caller, &urls, "order").await?;
            let is_expected = match &responses[&urls[0]] {
                Ok(_) => admitted.contains(caller),
                Err(error) => error.starts_with("403") && !admitted.contains(caller),
            };
            ensure!(is_expected, "{caller} got {responses:?}");
        }
        Ok(Some(()))
    })
    .await
}
