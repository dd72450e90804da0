//! Identity issuance with real tokens, TokenReviews and ConfigMaps, using the chart's RBAC permissions.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use axum::{
    Router,
    body::{Body, to_bytes},
    http::Request,
};
use k8s_openapi::api::{
    authentication::v1::TokenRequest,
    core::v1::{ConfigMap, Pod, Secret, ServiceAccount},
};
use kube::{Api, Client, api::PostParams};
use operator::{
    identity::{self, IdentityCaManager, IdentityLifetimes, IdentitySigner, IssuerMetrics},
    watches::index_watches,
};
use operator_injection::index::Index;
use prometheus_client::registry::Registry;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, KeyUsagePurpose};
use serde_json::json;
use testkit::eventually;
use tokio::{sync::watch, task::JoinSet};
use tower::ServiceExt;

use super::support::*;

const CA_BUNDLE_KEY: &str = "identity-ca.pem";
const CA_SECRET_NAME: &str = "sidecar-operator-identity";

/// A replica that issues certificates, with the chart's RBAC permissions. It stops when dropped.
struct IssuerReplica {
    _tasks: JoinSet<()>,
    _leader_tx: watch::Sender<bool>,
    router: Router,
}

impl IssuerReplica {
    async fn start(client: &Client, is_leader: bool) -> anyhow::Result<Self> {
        let index = Arc::new(Index::default());
        let mut tasks = JoinSet::new();
        for watch in index_watches(client, &index) {
            tasks.spawn(watch);
        }
        let lifetimes = IdentityLifetimes::new(Duration::from_secs(6 * 86_400), Duration::from_secs(86_400))?;
        let signer = Arc::new(IdentitySigner::new(
            "cluster.local".to_owned(),
            vec!["identity".to_owned()],
            lifetimes,
        )?);
        let secret = (NAMESPACE, CA_SECRET_NAME);
        let manager =
            IdentityCaManager::new(client.clone(), Arc::clone(&index), Arc::clone(&signer), secret, None);
        let (leader_tx, leader_rx) = watch::channel(is_leader);
        tasks.spawn(manager.run(leader_rx));
        let metrics = IssuerMetrics::register(&mut Registry::default(), &signer);
        let state = identity::IssuerState { client: client.clone(), index, signer, metrics };
        Ok(Self { _tasks: tasks, _leader_tx: leader_tx, router: identity::router(state) })
    }

    /// Submits a certificate request and returns the response status and body.
    async fn request_certificate(&self, token: &str, request: &str) -> anyhow::Result<(u16, String)> {
        let request = Request::post("/v1/certificate")
            .header("authorization", format!("Bearer {token}"))
            .body(Body::from(request.to_owned()))?;
        let response = self.router.clone().oneshot(request).await?;
        let status = response.status().as_u16();
        Ok((status, String::from_utf8(to_bytes(response.into_body(), 1 << 20).await?.to_vec())?))
    }
}

/// Returns the token that the kubelet would project into the pod.
async fn projected_token(
    client: &Client,
    namespace: &str,
    pod: &str,
    audience: &str,
) -> anyhow::Result<String> {
    let pod = Api::<Pod>::namespaced(client.clone(), namespace).get(pod).await?;
    let request: TokenRequest = serde_json::from_value(json!({
        "metadata": {},
        "spec": {
            "audiences": [audience],
            "expirationSeconds": 3600,
            "boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": pod.metadata.name, "uid": pod.metadata.uid},
        },
    }))?;
    let accounts = Api::<ServiceAccount>::namespaced(client.clone(), namespace);
    let response = accounts.create_token_request("web", &PostParams::default(), &request).await?;
    Ok(response.status.context("the TokenRequest has no status")?.token)
}

/// Creates a pod that runs as the ServiceAccount `web`, with the given annotations.
async fn create_web_pod(
    client: &Client,
    namespace: &str,
    name: &str,
    annotations: serde_json::Value,
) -> anyhow::Result<()> {
    let pod: Pod = serde_json::from_value(json!({
        "metadata": {"name": name, "annotations": annotations},
        "spec": {"serviceAccountName": "web", "containers": [{"name": "app", "image": "app"}]},
    }))?;
    create(client, namespace, &pod).await
}

fn has_san(chain: &str, name: &str) -> anyhow::Result<bool> {
    Ok(testkit::subject_alt_names(chain)?.iter().any(|alt_name| alt_name == name))
}

#[tokio::test]
async fn replicas_issue_only_to_injected_pods() -> anyhow::Result<()> {
    let (server, admin) = cluster_with_controller().await?;
    let operator = server.client_as(Some(OPERATOR_SERVICE_ACCOUNT)).await?;
    let ns = server.create_namespace("identity").await?;
    let account = serde_json::from_value(json!({"metadata": {"name": "web"}}))?;
    create::<ServiceAccount>(&admin, &ns, &account).await?;
    let injected = json!({"sidecar.io/inject": "true", "sidecar.io/injected-policy": "front"});
    create_web_pod(&admin, &ns, "injected", injected.clone()).await?;
    let label = kube::api::Patch::Merge(json!({"metadata": {"labels": {"sidecar.io/kv-group": "former"}}}));
    Api::<Pod>::namespaced(admin.clone(), &ns).patch("injected", &Default::default(), &label).await?;
    create_web_pod(&admin, &ns, "bare", json!({})).await?;
    create_web_pod(&admin, &ns, "gone", injected).await?;
    let csr = CertificateParams::default()
        .serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?
        .pem()?;
    let audience = "sidecar.io/identity";
    let valid_token = projected_token(&admin, &ns, "injected", audience).await?;
    let deleted_pod_token = projected_token(&admin, &ns, "gone", audience).await?;
    delete::<Pod>(&admin, &ns, "gone").await?;

    // The CA bundle shares the policy's ConfigMap, and must survive the controller's writes to it.
    create(&admin, &ns, &policy("front", "[{addresses: ['10.0.0.1:80']}]")?).await?;
    let replicas =
        [IssuerReplica::start(&operator, true).await?, IssuerReplica::start(&operator, false).await?];
    for replica in &replicas {
        let chain = eventually(WAIT_TIMEOUT, "a certificate", async || {
            let (status, response) = replica.request_certificate(&valid_token, &csr).await?;
            Ok((status == 200).then_some(response))
        })
        .await?;
        assert!(has_san(&chain, &format!("spiffe://cluster.local/ns/{ns}/sa/web"))?);
        assert!(has_san(&chain, &format!("front.{ns}.group.sidecar.io"))?);
        assert!(has_san(&chain, &format!("former.{ns}.group.sidecar.io"))?);
        for (token, status, text) in [
            (
                projected_token(&admin, &ns, "injected", "https://kubernetes.default.svc").await?,
                401,
                "audience",
            ),
            (projected_token(&admin, &ns, "bare", audience).await?, 403, "not injected by any policy"),
            (deleted_pod_token.clone(), 401, "token rejected"),
            ("nonsense".to_owned(), 401, "token rejected"),
        ] {
            let (code, response) = replica.request_certificate(&token, &csr).await?;
            assert!(code == status && response.contains(text), "{status} {text}: {code} {response}");
        }
    }

    let secret = wait_for_object::<Secret>(&admin, NAMESPACE, CA_SECRET_NAME, "created", |_| true).await?;
    assert_eq!(secret.metadata.owner_references, None, "the CA must outlive the operator, as the pods do");
    let ca = String::from_utf8(secret.data.context("data")?["ca.crt"].0.clone())?;
    let has_both = |map: &ConfigMap| {
        map.data
            .as_ref()
            .is_some_and(|data| data.get(CA_BUNDLE_KEY) == Some(&ca) && data.contains_key("sidecar.v8.yaml"))
    };
    let map = wait_for_object::<ConfigMap>(&admin, &ns, "sidecar-front", "with the CA", has_both).await?;
    let version = map.metadata.resource_version;

    // Each key's field manager reverts a manual edit of that key and writes nothing else.
    let maps = Api::<ConfigMap>::namespaced(admin.clone(), &ns);
    let edit = json!({"data": {CA_BUNDLE_KEY: "nobody", "sidecar.v8.yaml": "nothing"}});
    maps.patch("sidecar-front", &Default::default(), &kube::api::Patch::Merge(edit)).await?;
    let repaired = wait_for_object::<ConfigMap>(&admin, &ns, "sidecar-front", "repaired", |map| {
        has_both(map) && map.data.as_ref().is_some_and(|data| data["sidecar.v8.yaml"] != "nothing")
    })
    .await?;
    assert_ne!(repaired.metadata.resource_version, version);
    let managers = repaired.metadata.managed_fields.unwrap_or_default();
    let owns = |manager: &str, key: &str| {
        managers.iter().any(|entry| {
            entry.manager.as_deref() == Some(manager)
                && serde_json::to_string(&entry.fields_v1).unwrap_or_default().contains(key)
        })
    };
    assert!(
        owns("sidecar-operator-identity", CA_BUNDLE_KEY) && !owns("sidecar-operator-identity", "sidecar.v8")
    );
    assert!(!owns("sidecar-operator", CA_BUNDLE_KEY));
    Ok(())
}

#[tokio::test]
async fn user_provided_ca_replaces_generated_ca() -> anyhow::Result<()> {
    let (_, admin) = cluster_with_controller().await?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut ca_params = CertificateParams::default();
    ca_params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    ca_params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let certificate = ca_params.self_signed(&key)?.pem();
    let directory = tempfile::tempdir()?;
    std::fs::write(directory.path().join("tls.crt"), &certificate)?;
    std::fs::write(directory.path().join("tls.key"), key.serialize_pem())?;

    let lifetimes = IdentityLifetimes::new(Duration::from_secs(6 * 86_400), Duration::from_secs(86_400))?;
    let signer =
        Arc::new(IdentitySigner::new("cluster.local".to_owned(), vec!["identity".to_owned()], lifetimes)?);
    let index = Arc::new(Index::default());
    let secret = "identity-by-user";
    let external_ca_dir = Some(directory.path().to_owned());
    let manager = IdentityCaManager::new(admin.clone(), index, signer, (NAMESPACE, secret), external_ca_dir);
    let (_leader_tx, leader_rx) = watch::channel(true);
    let mut tasks = JoinSet::new();
    tasks.spawn(manager.run(leader_rx));
    let has_provided_ca = |secret: &Secret| {
        secret
            .data
            .as_ref()
            .is_some_and(|data| data["ca.crt"].0.trim_ascii() == certificate.trim().as_bytes())
    };
    wait_for_object::<Secret>(&admin, NAMESPACE, secret, "with the provided CA", has_provided_ca).await?;
    Ok(())
}
