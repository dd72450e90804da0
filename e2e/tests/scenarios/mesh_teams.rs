//! A platform's mesh, combined with the policy of a team.

use anyhow::{Result, ensure};
use crds::policy::conditions;
use e2e::{
    Namespace,
    mesh::{PROPAGATION_TIMEOUT, mesh_policy, protocols_deployment, protocols_service, send, with_account},
    with_namespace,
};
use serde_json::{Value, json};
use testkit::{
    eventually,
    manifests::{pod, policy, with_injection_enabled},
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
