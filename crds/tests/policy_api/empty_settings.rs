//! The API server rejects new nulls and empty lists in security settings, and accepts all others.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use crds::{
    empty_settings,
    generate::{offline_policy_crd, policy_crd},
    policy::{ClusterSidecarPolicy, SidecarPolicy},
};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::{
    Api,
    api::{ApiResource, DynamicObject, Patch, PatchParams, PostParams},
};
use serde_json::{Value, json};
use testkit::{apiserver::ApiServer, eventually};

const SPEC: &str = "
awsCredentials: {region: eu-central-1, roleArn: 'arn:aws:iam::123456789012:role/a'}
mesh: {allow: [{to: [a], from: [a/b], requests: [{method: POST, grpcMethod: {service: a.B}}]}], open: [{ports: [80]}]}
http:
- name: web
  port: 8000
  tls: &server {certificateSecret: {name: a}}
  authentication: {basic: {secret: {name: a}}, allow: [{names: [a]}], public: [{method: GET, path: {value: /a}}]}
  sites: [{name: main, tls: &client {identity: {accounts: [a/b]}}, backends: &backends [{addresses: ['10.0.0.1:80']}]}]
tcp: [{name: db, port: 5432, tls: *server, backendTls: *client, health: {}, backends: *backends}]
";

const REJECTED: &str = "capture mesh mesh.mode mesh.allow mesh.allow[0].ports mesh.open[0].to awsCredentials.sessionPolicy
    mesh.default mesh.allow[0].requests mesh.allow[0].requests[0].method mesh.allow[0].requests[0].path
    mesh.allow[0].requests[0].grpcMethod mesh.allow[0].requests[0].grpcMethod.method
    http[0].authentication http[0].authentication.allow http[0].authentication.allow[0].claims
    http[0].authentication.allow[0].names http[0].authentication.public[0].method http[0].authentication.public[0].path
    http[0].authentication.public[0].path.value http[0].maxBodySize http[0].rateLimits http[0].trustedProxies
    http[0].routes tcp[0].routes
    http[0].tls http[0].tls.clientCa http[0].tls.identity http[0].sites[0].tls http[0].sites[0].tls.caSecret
    http[0].sites[0].tls.identity http[0].sites[0].tls.identity.accounts tcp[0].tls tcp[0].tls.clientCa
    tcp[0].tls.identity tcp[0].backendTls tcp[0].backendTls.caSecret tcp[0].backendTls.identity
    tcp[0].backendTls.identity.accounts tcp[0].health.tls";

const ACCEPTED: &str = "kv podSelector mesh.open http[0].cache http[0].health http[0].authentication.public";

fn policy_with_null(kind: &ApiResource, name: &str, path: &str) -> Result<DynamicObject> {
    policy_with(kind, name, path, Value::Null)
}

fn policy_with(kind: &ApiResource, name: &str, path: &str, value: Value) -> Result<DynamicObject> {
    let mut spec: Value = serde_yaml::from_str(SPEC)?;
    let field = path.split('.').fold(&mut spec, |value, step| match step.strip_suffix("[0]") {
        Some(list) => &mut value[list][0],
        None => &mut value[step],
    });
    *field = value;
    Ok(DynamicObject::new(name, kind).data(json!({"spec": spec})))
}

#[tokio::test]
async fn rejects_only_nulls_that_lift_restrictions() -> Result<()> {
    let client = ApiServer::shared().await.client().await?;
    let namespaced = ApiResource::erase::<SidecarPolicy>(&());
    let cluster = ApiResource::erase::<ClusterSidecarPolicy>(&());
    let dry_run = PostParams { dry_run: true, ..PostParams::default() };
    for (kind, api, extra) in [
        (&namespaced, Api::<DynamicObject>::namespaced_with(client.clone(), "default", &namespaced), ""),
        (&cluster, Api::all_with(client, &cluster), "defaults.http.rateLimits defaults.http.maxBodySize"),
    ] {
        for path in REJECTED.split_whitespace().chain(extra.split_whitespace()) {
            let policy = policy_with_null(kind, "empty", path)?;
            let error = api.create(&dry_run, &policy).await.err().context(format!("accepted {path}"))?;
            ensure!(
                error.to_string().contains(&format!("spec.{path}: Unsupported value")),
                "{path}: {error}"
            );
            assert_eq!(empty_settings::find(&policy.data), [format!("spec.{path}")]);
        }
        for path in
            ["mesh.allow", "mesh.allow[0].ports", "http[0].authentication.allow", "http[0].rateLimits"]
        {
            let policy = policy_with(kind, "empty", path, json!([]))?;
            let error = api.create(&dry_run, &policy).await.err().context(format!("accepted {path}: []"))?;
            ensure!(
                error.to_string().contains(&format!("spec.{path} in body should have at least 1")),
                "{error}"
            );
            assert_eq!(empty_settings::find(&policy.data), [format!("spec.{path}")]);
        }
        for path in ACCEPTED.split_whitespace() {
            let policy = policy_with_null(kind, "empty", path)?;
            api.create(&dry_run, &policy).await.context(path)?;
            assert!(empty_settings::find(&policy.data).is_empty(), "{path}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn stored_null_survives_upgrade_and_patches() -> Result<()> {
    let server = tokio::task::spawn_blocking(ApiServer::start_without_crds).await??;
    let kind = ApiResource::erase::<SidecarPolicy>(&());
    let crds = Api::<CustomResourceDefinition>::all(server.client().await?);
    let policies = Api::<DynamicObject>::namespaced_with(server.client().await?, "default", &kind);
    let apply = PatchParams::apply("test");
    let timeout = Duration::from_secs(60);

    // Like the CRDs of earlier versions, this one accepts nulls.
    crds.patch("sidecarpolicies.sidecar.io", &apply, &Patch::Apply(offline_policy_crd()?)).await?;
    let mut stored = policy_with_null(&kind, "stored", "http[0].authentication")?;
    stored.data["spec"]["http"][0]["rateLimits"] = json!([]);
    eventually(timeout, "the policy is stored", async || {
        Ok(Some(policies.patch("stored", &apply, &Patch::Apply(&stored)).await?))
    })
    .await?;
    crds.patch("sidecarpolicies.sidecar.io", &apply, &Patch::Apply(policy_crd()?)).await?;
    let new = policy_with_null(&kind, "new", "http[0].authentication")?;
    eventually(timeout, "a new null is rejected", async || {
        let result = policies.patch("new", &apply.clone().dry_run(), &Patch::Apply(&new)).await;
        Ok(result.err().filter(|error| error.to_string().contains("set or remove this key")))
    })
    .await?;

    policies.patch("stored", &apply, &Patch::Apply(&stored)).await?;
    let status = DynamicObject::new("stored", &kind).data(json!({"status": {"observedGeneration": 1}}));
    policies.patch_status("stored", &PatchParams::apply("operator"), &Patch::Apply(&status)).await?;
    for spec in [json!({"priority": 1}), json!({"mesh": {"allow": null}}), json!({"mesh": null})] {
        policies.patch("stored", &PatchParams::default(), &Patch::Merge(json!({"spec": spec}))).await?;
    }
    let policy = policies.get("stored").await?;
    assert_eq!(
        empty_settings::find(&policy.data),
        ["spec.http[0].authentication", "spec.http[0].rateLimits"]
    );
    assert_eq!(policy.try_parse::<SidecarPolicy>()?.spec.mesh, None);
    Ok(())
}
