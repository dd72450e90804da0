//! The access rules of combined policies are merged, and reach the ConfigMap despite errors elsewhere.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use crds::{
    config::Mesh,
    names,
    policy::{ClusterSidecarPolicy, SidecarPolicy},
    settings::{MeshCall, MeshDecision, MeshMode},
};
use k8s_openapi::api::{
    core::v1::{ConfigMap, Node, Pod},
    rbac::v1::RoleBinding,
};
use kube::{Api, Client};
use operator::{
    controller::{self, PlanContext, Reconciler},
    identity::IdentitySettings,
    watches::index_watches,
};
use operator_injection::index::{Index, parse_config};
use serde_json::{Value, json};
use testkit::{apiserver::ApiServer, eventually};
use tokio::{sync::watch, task::JoinSet};
use tokio_util::sync::CancellationToken;

use super::support::*;

const COMBINED: &str = "team+mesh";

/// A namespace in which the pod `db` has the policies `team` and `mesh`. The mesh admits `shop/web`.
struct Fixture<'a> {
    server: &'a ApiServer,
    client: Client,
    ns: String,
}

impl<'a> Fixture<'a> {
    async fn new() -> Result<Self> {
        Self::on_server(cluster_with_controller().await?.0).await
    }

    async fn on_server(server: &'a ApiServer) -> Result<Self> {
        let this =
            Self { server, client: server.client().await?, ns: server.create_namespace("rules").await? };
        let mesh = json!({"mode": "Strict", "allow": [{"to": ["*"], "from": ["shop/web"]}]});
        let spec = serde_json::from_value(json!({"combine": true, "mesh": mesh}))?;
        create(&this.client, &this.ns, &SidecarPolicy::new("mesh", spec)).await?;
        create(&this.client, &this.ns, &policy("team", "[{addresses: ['10.0.0.1:80']}]")?).await?;
        create_meshed_pod(&this.client, &this.ns, "db", COMBINED).await?;
        this.wait_for_callers(COMBINED, &["web"]).await?;
        Ok(this)
    }

    fn patch(&self, kind: &str, name: &str, patch_type: &str, patch: &Value) -> Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, patch.to_string())?;
        let arguments = ["patch", "-n", &self.ns, kind, name, "--type", patch_type, "--patch-file"];
        let output = self.server.kubectl().args(arguments).arg(file.path()).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    fn edit(&self, policy: &str, spec: Value) -> Result<()> {
        self.patch("sidecarpolicy", policy, "merge", &json!({"spec": spec}))
    }

    fn edit_config_map(&self, patch: Value) -> Result<()> {
        self.patch("configmap", &names::policy_object_name(COMBINED), "merge", &patch)
    }

    /// Replaces a policy's rules with one that admits only this account of the namespace `shop`.
    fn admit(&self, policy: &str, caller: &str) -> Result<()> {
        self.edit(policy, json!({"mesh": {"allow": [{"to": ["*"], "from": [format!("shop/{caller}")]}]}}))
    }

    async fn add_invalid_template(&self, policy: &str) -> Result<()> {
        let template = json!({"text": "{% if v %}", "values": [{"name": "v", "key": "/v"}]});
        self.edit(
            policy,
            json!({"kv": {}, "files": {"mountPath": "/c", "items": [{"path": "a", "template": template}]}}),
        )?;
        self.wait_for(policy, "Accepted", ("False", "Invalid")).await.map(drop)
    }

    async fn wait_for(&self, policy: &str, condition: &str, expected: (&str, &str)) -> Result<String> {
        Ok(wait_for_condition(&self.client, &self.ns, policy, condition, expected).await?.message)
    }

    /// Waits until the policy `mesh` has one configuration, with this mesh.
    async fn wait_for_mesh(&self, expected: &Value) -> Result<()> {
        let api = Api::<ConfigMap>::namespaced(self.client.clone(), &self.ns);
        eventually(WAIT_TIMEOUT, "the configuration is written", async || {
            let mut data = api.get("sidecar-mesh").await?.data.unwrap_or_default();
            data.retain(|key, _| names::config_version(key).is_some());
            ensure!(Vec::from_iter(data.keys()) == [names::CONFIG_KEY], "{data:?}");
            ensure!(
                serde_yaml::from_str::<Value>(&data[names::CONFIG_KEY])?["mesh"] == *expected,
                "{data:?}"
            );
            Ok(Some(()))
        })
        .await
    }

    /// Waits until the mesh is Strict and, of `web`, `ops` and `job`, admits only `expected` to `db`. Returns
    /// the configuration.
    async fn wait_for_callers(&self, policy: &str, expected: &[&str]) -> Result<String> {
        let api = Api::<ConfigMap>::namespaced(self.client.clone(), &self.ns);
        eventually(WAIT_TIMEOUT, &format!("{policy} admits only {expected:?}"), async || {
            let mut data = api.get(&names::policy_object_name(policy)).await?.data.unwrap_or_default();
            let (_, text) = data.pop_last().context("the ConfigMap is empty")?;
            let Mesh { access, .. } =
                serde_json::from_value(serde_yaml::from_str::<Value>(&text)?["mesh"].take())?;
            let mut admitted = vec!["web", "ops", "job"];
            admitted.retain(|caller| {
                let call = MeshCall {
                    caller: Some(("shop", caller)),
                    source: Some([10, 0, 0, 1].into()),
                    callee: (&self.ns, "db"),
                    port: 80,
                    port_names: &[],
                };
                access.mode() != MeshMode::Strict || access.decide(&call) == MeshDecision::Allow
            });
            ensure!(admitted == expected, "it admits {admitted:?}");
            Ok(Some(text))
        })
        .await
    }
}

async fn create_meshed_pod(client: &Client, namespace: &str, account: &str, policy: &str) -> Result<()> {
    let annotations = [
        ("sidecar.io/injected-policy", policy),
        ("sidecar.io/service-account", account),
        ("sidecar.io/mesh", r#"{"capture":"HostsFile"}"#),
    ];
    create_pod(client, namespace, account, "team", &annotations).await
}

#[tokio::test]
async fn invalid_policy_blocks_no_other_policy() -> Result<()> {
    let fixture = Fixture::new().await?;
    fixture.add_invalid_template("team").await?;
    fixture.edit(
        "mesh",
        json!({"tcp": [{"name": "logs", "port": 5140, "backends": [{"addresses": ["10.0.0.2:514"]}]}]}),
    )?;
    fixture.admit("mesh", "ops")?;
    let config = parse_config(&fixture.wait_for_callers(COMBINED, &["ops"]).await?)
        .context("invalid configuration")?;
    assert_eq!((config.http.len(), config.tcp.len(), config.files), (1, 1, None));
    fixture.wait_for("mesh", "Programmed", ("Unknown", "Pending")).await?;

    fixture.admit("team", "job")?;
    fixture.wait_for_callers(COMBINED, &["ops", "job"]).await.map(drop)
}

#[tokio::test]
async fn invalid_policy_still_revokes() -> Result<()> {
    let fixture = Fixture::new().await?;
    fixture.wait_for_callers("mesh", &["web"]).await?;
    fixture.add_invalid_template("mesh").await?;
    fixture.admit("mesh", "ops")?;
    for policy in ["mesh", COMBINED] {
        assert!(!fixture.wait_for_callers(policy, &["ops"]).await?.contains("template"));
    }
    let message = fixture.wait_for("mesh", "Programmed", ("False", "NotAccepted")).await?;
    assert!(message.contains("only changes to the mesh are applied"), "{message}");

    let Fixture { client, ns, .. } = &fixture;
    create_meshed_pod(client, ns, "later", "mesh").await?;
    wait_for_object::<RoleBinding>(client, ns, "sidecar-mesh", "a new pod may watch the rules", |_| true)
        .await
        .map(drop)
}

#[tokio::test]
async fn team_rule_keeps_platform_mesh() -> Result<()> {
    let fixture = Fixture::new().await?;
    let exports = [("sidecar.io/export-to".to_owned(), fixture.ns.clone())];
    let other = fixture.server.create_annotated_namespace("rules-pay", exports.into()).await?;
    create_service(&fixture.client, &other, "card", ("http", 80)).await?;
    fixture.edit("mesh", json!({"mesh": {"namespaces": [other]}}))?;
    fixture
        .edit("team", json!({"mesh": {"open": [{"ports": [80]}], "exclude": [format!("{other}/card")]}}))?;
    let message = fixture.wait_for("team", "Conflicted", ("True", "Conflicted")).await?;
    assert!(message.contains("would weaken the Strict mode of policy mesh"), "{message}");
    fixture.admit("team", "ops")?;
    eventually(WAIT_TIMEOUT, "the directory has the other namespace", async || {
        Ok(fixture.wait_for_callers(COMBINED, &["web", "ops"]).await?.contains("name: card").then_some(()))
    })
    .await
}

#[tokio::test]
async fn deleted_team_policy_loses_its_grants() -> Result<()> {
    let fixture = Fixture::new().await?;
    fixture.admit("team", "ops")?;
    fixture.wait_for_callers(COMBINED, &["web", "ops"]).await?;
    delete::<SidecarPolicy>(&fixture.client, &fixture.ns, "team").await?;
    fixture.admit("mesh", "job")?;
    assert!(fixture.wait_for_callers(COMBINED, &["job"]).await?.contains("10.0.0.1:80"));
    Ok(())
}

#[tokio::test]
async fn deleted_platform_policy_keeps_its_restrictions() -> Result<()> {
    let fixture = Fixture::new().await?;
    let Fixture { client, ns, .. } = &fixture;
    delete::<SidecarPolicy>(client, ns, "mesh").await?;
    fixture.edit("team", json!({"mesh": {"allow": [{"to": ["vault"], "from": []}]}}))?;
    eventually(WAIT_TIMEOUT, "the rule for another account is applied", async || {
        Ok(fixture.wait_for_callers(COMBINED, &["web"]).await?.contains("vault").then_some(()))
    })
    .await?;
    fixture.admit("team", "ops")?;
    fixture.wait_for_callers(COMBINED, &["ops"]).await.map(drop)
}

#[tokio::test]
async fn refused_configuration_still_revokes() -> Result<()> {
    let fixture = Fixture::new().await?;
    fixture.edit_config_map(json!({"data": {"notes": "a".repeat(1016 * 1024)}}))?;
    let template = json!({"text": "a".repeat(8192), "values": [{"name": "v", "key": "/v"}]});
    fixture.edit(
        "team",
        json!({"kv": {}, "files": {"mountPath": "/c", "items": [{"path": "a", "template": template}]}}),
    )?;
    fixture.wait_for("team", "Ready", ("False", "ApplyFailed")).await?;
    fixture.admit("mesh", "ops")?;
    fixture.wait_for_callers(COMBINED, &["ops"]).await.map(drop)
}

#[tokio::test]
async fn unwritable_rules_are_reported() -> Result<()> {
    let fixture = Fixture::new().await?;
    fixture.edit_config_map(json!({"immutable": true}))?;
    fixture.admit("mesh", "ops")?;
    for condition in ["Programmed", "Ready"] {
        let message = fixture.wait_for("mesh", condition, ("False", "Blocked")).await?;
        assert!(message.contains(COMBINED) && message.contains("immutable"), "{message}");
    }
    delete::<ConfigMap>(&fixture.client, &fixture.ns, &names::policy_object_name(COMBINED)).await?;
    fixture.wait_for_callers(COMBINED, &["ops"]).await?;
    fixture.wait_for("mesh", "Ready", ("True", "Applied")).await.map(drop)
}

/// Starts a controller that runs until the returned tasks are shut down.
fn start_controller(client: &Client) -> JoinSet<()> {
    let index = Arc::new(Index::default());
    let mut tasks: JoinSet<()> = index_watches(client, &index).into_iter().collect();
    let context = PlanContext {
        settings: injection_settings(),
        has_endpoint_slices: true,
        identity: IdentitySettings::new(NAMESPACE, "identity", "cluster.local"),
        operator_install: None,
    };
    let reconciler = Arc::new(Reconciler::new(client.clone(), index, context, "one".to_owned()));
    tasks.spawn(async move {
        let (_leader, leading) = watch::channel(true);
        controller::run(reconciler, leading, CancellationToken::new()).await;
    });
    tasks
}

#[tokio::test]
async fn restarted_and_downgraded_operator_revokes() -> Result<()> {
    let server = tokio::task::spawn_blocking(ApiServer::start).await??;
    let mut controller = start_controller(&server.client().await?);
    let fixture = Fixture::on_server(&server).await?;
    fixture.add_invalid_template("team").await?;
    controller.shutdown().await;
    fixture.edit("mesh", json!({"combine": false}))?;
    fixture.admit("mesh", "ops")?;
    controller = start_controller(&fixture.client);
    let text = fixture.wait_for_callers(COMBINED, &["ops"]).await?;
    controller.shutdown().await;

    // A newer release has left a schema, policies and a configuration that this one cannot parse.
    let path = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/injection/properties/logLevel/enum/-";
    fixture.patch(
        "crd",
        "sidecarpolicies.sidecar.io",
        "json",
        &json!([{"op": "add", "path": path, "value": "newer"}]),
    )?;
    let newer = text.replace("drainTimeout: 30s", "drainTimeout: newer");
    fixture.edit_config_map(json!({"data": {names::CONFIG_KEY: newer}}))?;
    for (policy, caller) in [("team", "job"), ("mesh", "web")] {
        eventually(WAIT_TIMEOUT, "the new schema is served", async || {
            fixture.edit(policy, json!({"injection": {"logLevel": "newer"}})).map(Some)
        })
        .await?;
        fixture.admit("mesh", caller)?;
        controller = start_controller(&fixture.client);
        assert!(fixture.wait_for_callers(COMBINED, &[caller]).await?.contains("drainTimeout: newer"));
        fixture.wait_for_callers("mesh", &[caller]).await?;
        controller.shutdown().await;
    }
    Ok(())
}

#[tokio::test]
async fn cluster_policy_reports_account_unused_in_all_namespaces() -> Result<()> {
    let (server, client) = cluster_with_controller().await?;
    let name = "misspelled";
    let mut namespaces = Vec::new();
    for account in ["web", "api"] {
        let ns = server.create_namespace("accounts").await?;
        create_meshed_pod(&client, &ns, account, &names::qualify_cluster_policy(name)).await?;
        namespaces.push(ns);
    }
    let selector = json!({"matchExpressions": [{"key": "kubernetes.io/metadata.name", "operator": "In", "values": namespaces}]});
    let policies = Api::<ClusterSidecarPolicy>::all(client.clone());
    for (account, reason, text) in [("apii", "AccountNotInUse", "uses: apii."), ("api", "Resolved", "")] {
        let policy = json!({
            "apiVersion": "sidecar.io/v1alpha1", "kind": "ClusterSidecarPolicy", "metadata": {"name": name},
            "spec": {"namespaceSelector": selector, "mesh": {"allow": [{"to": [account, "web"], "from": []}]}},
        });
        apply(&client, serde_json::from_value(policy)?).await?;
        eventually(WAIT_TIMEOUT, &format!("ResolvedRefs is {reason}"), async || {
            let policy = policies.get(name).await?.into_policy();
            let condition = find_condition(&policy, "ResolvedRefs").context("the policy has no status")?;
            ensure!(condition.reason == reason && condition.message.contains(text), "{condition:?}");
            Ok(Some(()))
        })
        .await?;
    }
    policies.delete(name, &Default::default()).await?;
    Ok(())
}

#[tokio::test]
async fn policy_that_loses_pods_names_fix() -> Result<()> {
    let fixture = Fixture::new().await?;
    fixture.edit("mesh", json!({"combine": false, "priority": -1, "kv": {}}))?;
    let message = fixture.wait_for("mesh", "Conflicted", ("True", "Shadowed")).await?;
    assert!(
        message.contains("ignored, except for its mesh,") && message.contains("Set `combine: true`"),
        "{message}"
    );
    fixture.edit("mesh", json!({"priority": 1, "kv": {}}))?;
    fixture.wait_for("team", "Conflicted", ("True", "Shadowed")).await?;

    fixture.edit("mesh", json!({"kv": null}))?;
    for name in ["team", "mesh"] {
        let has_no_conflict = |policy: &SidecarPolicy| find_condition(policy, "Conflicted").is_none();
        wait_for_object(&fixture.client, &fixture.ns, name, "both policies apply", has_no_conflict).await?;
    }
    Ok(())
}

#[tokio::test]
async fn added_store_and_files_outlive_either_policy() -> Result<()> {
    for (deleted, remaining) in [("team", "mesh"), ("mesh", "team")] {
        let fixture = Fixture::new().await?;
        fixture.edit(
            "mesh",
            json!({"kv": {}, "files": {"mountPath": "/c", "items": [{"path": "a", "key": "/a"}]}}),
        )?;
        fixture.admit("mesh", "ops")?;
        fixture.wait_for_callers(COMBINED, &["ops"]).await?;
        delete::<SidecarPolicy>(&fixture.client, &fixture.ns, deleted).await?;
        fixture.admit(remaining, "job")?;
        let config = parse_config(&fixture.wait_for_callers(COMBINED, &["job"]).await?)
            .context("invalid configuration")?;
        assert_eq!(config.kv.map(|store| store.group), Some(format!("{}/mesh", fixture.ns)), "{deleted}");
        assert!(config.files.is_some(), "{deleted}");
    }
    Ok(())
}

#[tokio::test]
async fn default_deny_is_written_even_if_policy_is_invalid() -> Result<()> {
    let fixture = Fixture::new().await?;
    let strict = |from: &[&str]| json!({"mode": "Strict", "allow": [{"to": ["*"], "from": from}]});
    let deny = json!({"mesh": {"default": "Deny", "allow": null}});
    let denied = &json!({"mode": "Strict", "default": "Deny"});
    fixture.edit("mesh", deny.clone())?;
    fixture.wait_for_mesh(denied).await?;
    fixture.edit("mesh", json!({"mesh": {"default": "Allow", "allow": [{"to": ["*"], "from": ["./*"]}]}}))?;
    fixture.wait_for_mesh(&strict(&[&format!("{}/*", fixture.ns)])).await?;
    fixture.add_invalid_template("mesh").await?;
    fixture.edit("mesh", deny)?;
    fixture.wait_for_mesh(denied).await
}

#[tokio::test]
async fn default_deny_survives_team_networks_and_deletion() -> Result<()> {
    let fixture = Fixture::new().await?;
    fixture.edit("mesh", json!({"mesh": {"default": "Deny", "allow": null}}))?;
    let rule = json!({"to": ["db"], "from": ["shop/ops"], "networks": ["0.0.0.0/0"]});
    fixture.edit("team", json!({"mesh": {"allow": [rule]}}))?;
    fixture.wait_for_callers(COMBINED, &["ops"]).await?;
    delete::<SidecarPolicy>(&fixture.client, &fixture.ns, "mesh").await?;
    fixture.edit("team", json!({"mesh": {"allow": null}}))?;
    fixture.wait_for_callers(COMBINED, &[]).await.map(drop)
}

#[tokio::test]
async fn removed_strict_mesh_keeps_transparent_pods_closed() -> Result<()> {
    let fixture = Fixture::new().await?;
    let Fixture { client, ns, .. } = &fixture;
    let annotations = [
        ("sidecar.io/injected-policy", "mesh"),
        ("sidecar.io/service-account", "db"),
        ("sidecar.io/mesh", r#"{"capture":"Transparent"}"#),
    ];
    create_pod(client, ns, "redirected", "mesh", &annotations).await?;
    wait_for_object::<RoleBinding>(client, ns, "sidecar-mesh", "the pod is known", |_| true).await?;
    fixture.edit("mesh", json!({"mesh": null, "kv": {}}))?;
    eventually(WAIT_TIMEOUT, "the edit is applied", async || {
        Ok(fixture.wait_for_callers("mesh", &["web"]).await?.contains("kv:").then_some(()))
    })
    .await?;
    fixture.edit("mesh", json!({"mesh": {}}))?;
    fixture.wait_for_callers("mesh", &["web", "ops", "job"]).await.map(drop)
}

#[tokio::test]
async fn networks_follow_service_ranges_and_nodes() -> Result<()> {
    let server = tokio::task::spawn_blocking(ApiServer::start).await??;
    let client = server.client().await?;
    let index = Arc::new(Index::default());
    let _watches: JoinSet<()> = index_watches(&client, &index).into_iter().collect();
    let node = serde_json::from_value(json!({
        "metadata": {"name": "a"}, "spec": {"podCIDRs": ["2001:db8:1:1::/64"]},
        "status": {"addresses": [
            {"type": "InternalIP", "address": "192.0.2.2"}, {"type": "ExternalIP", "address": "203.0.113.2"},
        ]},
    }))?;
    Api::<Node>::all(client).create(&Default::default(), &node).await?;
    eventually(WAIT_TIMEOUT, "the networks are known", async || {
        let networks = index.cluster_networks();
        ensure!(json!(networks.services) == json!(["10.96.0.0/16"]), "{networks:?}");
        for (address, expected) in [("2001:db8:1:2::1", true), ("192.0.2.3", true), ("203.0.113.2", false)] {
            ensure!(networks.contains(address.parse()?) == expected, "{address}: {networks:?}");
        }
        Ok(Some(()))
    })
    .await
}

#[tokio::test]
async fn status_reports_service_port_in_rule() -> Result<()> {
    let (server, client) = cluster_with_controller().await?;
    let ns = server.create_namespace("ports").await?;
    let name = "service-port";
    let rule = json!({"to": ["default"], "from": ["./*"], "ports": [80]});
    let mut spec = json!({"capture": "Redirect", "mesh": {"mode": "Strict", "allow": [rule]}});
    let policy = SidecarPolicy::new(name, serde_json::from_value(spec.clone())?);
    create(&client, &ns, &policy).await?;
    spec["namespaceSelector"] = json!({"matchLabels": {"kubernetes.io/metadata.name": ns}});
    let cluster_policy = json!({
        "apiVersion": "sidecar.io/v1alpha1", "kind": "ClusterSidecarPolicy", "metadata": {"name": name}, "spec": spec,
    });
    apply(&client, serde_json::from_value(cluster_policy)?).await?;
    create_service(&client, &ns, "srv", ("http", 80)).await?;
    create::<Pod>(&client, &ns, &serde_json::from_value(transparent_pod("srv", name))?).await?;

    let cluster_policies = Api::<ClusterSidecarPolicy>::all(client.clone());
    let policies = Api::<SidecarPolicy>::namespaced(client, &ns);
    eventually(WAIT_TIMEOUT, "both policies name the container's port", async || {
        for policy in [policies.get(name).await?, cluster_policies.get(name).await?.into_policy()] {
            let condition = find_condition(&policy, "Effective").context("no Effective condition")?;
            ensure!(condition.message.contains("80 is the port of Service srv; write 8080"), "{condition:?}");
        }
        Ok(Some(()))
    })
    .await?;
    cluster_policies.delete(name, &Default::default()).await?;
    Ok(())
}
