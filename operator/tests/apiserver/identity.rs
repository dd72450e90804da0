//! The identity against real tokens, a real TokenReview and real ConfigMaps, with the rights of the chart.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use axum::{
    Router,
    body::{Body, to_bytes},
    http::Request,
};
use e2e::eventually;
use k8s_openapi::api::{
    authentication::v1::TokenRequest,
    core::v1::{ConfigMap, Pod, Secret, ServiceAccount},
};
use kube::{Api, Client, api::PostParams};
use operator::{
    identity::{self, CaManager, Lifetimes, Metrics, Signer},
    index::{self, Index},
};
use prometheus_client::registry::Registry;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, KeyUsagePurpose};
use serde_json::json;
use tokio::{sync::watch, task::JoinSet};
use tower::ServiceExt;

use super::support::*;

const BUNDLE: &str = "identity-ca.pem";
const SECRET: &str = "sidecar-operator-identity";

/// A replica that issues, with the rights of the chart. Dropped to stop.
struct Replica {
    _tasks: JoinSet<()>,
    _lead: watch::Sender<bool>,
    router: Router,
}

impl Replica {
    async fn start(client: &Client, leads: bool) -> anyhow::Result<Self> {
        let (index, mut tasks) = (Arc::new(Index::default()), JoinSet::new());
        for watch in index::watches(client, &index) {
            tasks.spawn(watch);
        }
        let lifetimes = Lifetimes::new(Duration::from_secs(6 * 86_400), Duration::from_secs(86_400))?;
        let signer =
            Arc::new(Signer::new("cluster.local".to_owned(), vec!["identity".to_owned()], lifetimes)?);
        let secret = (NAMESPACE, SECRET);
        let manager = CaManager::new(client.clone(), Arc::clone(&index), Arc::clone(&signer), secret);
        let (lead, leading) = watch::channel(leads);
        tasks.spawn(manager.run(leading));
        let metrics = Metrics::register(&mut Registry::default(), &signer);
        let state = identity::State { client: client.clone(), index, signer, metrics };
        Ok(Self { _tasks: tasks, _lead: lead, router: identity::router(state) })
    }

    /// Status and text of the response.
    async fn request(&self, token: &str, request: &str) -> anyhow::Result<(u16, String)> {
        let request = Request::post("/v1/certificate")
            .header("authorization", format!("Bearer {token}"))
            .body(Body::from(request.to_owned()))?;
        let response = self.router.clone().oneshot(request).await?;
        let status = response.status().as_u16();
        Ok((status, String::from_utf8(to_bytes(response.into_body(), 1 << 20).await?.to_vec())?))
    }
}

/// The token that the kubelet would project into the pod.
async fn token(client: &Client, namespace: &str, pod: &str, audience: &str) -> anyhow::Result<String> {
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
    let made = accounts.create_token_request("web", &PostParams::default(), &request).await?;
    Ok(made.status.context("a token")?.token)
}

/// A pod that runs as `web`, as the webhook leaves it.
async fn web_pod(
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

fn has_name(chain: &str, name: &str) -> anyhow::Result<bool> {
    Ok(e2e::subject_alt_names(chain)?.iter().any(|alt_name| alt_name == name))
}

#[tokio::test]
async fn every_replica_gives_injected_pods_and_no_others_their_certificate() -> anyhow::Result<()> {
    let (server, admin) = controlled().await?;
    let operator = server.client_as(Some(ACCOUNT)).await?;
    let ns = server.namespace("identity").await?;
    let account = serde_json::from_value(json!({"metadata": {"name": "web"}}))?;
    create::<ServiceAccount>(&admin, &ns, &account).await?;
    let injected = json!({"sidecar.io/inject": "true", "sidecar.io/injected-policy": "front"});
    web_pod(&admin, &ns, "injected", injected.clone()).await?;
    web_pod(&admin, &ns, "bare", json!({})).await?;
    web_pod(&admin, &ns, "gone", injected).await?;
    let csr = CertificateParams::default().serialize_request(&KeyPair::generate()?)?.pem()?;
    let audience = "sidecar.io/identity";
    let good = token(&admin, &ns, "injected", audience).await?;
    let gone = token(&admin, &ns, "gone", audience).await?;
    delete::<Pod>(&admin, &ns, "gone").await?;

    // What the controller applies, the identity's key outlives; what the policy's end leaves, it is in too.
    create(&admin, &ns, &policy("front", "[{addresses: ['10.0.0.1:80']}]")?).await?;
    let replicas = [Replica::start(&operator, true).await?, Replica::start(&operator, false).await?];
    for replica in &replicas {
        let chain = eventually(PATIENCE, "a certificate", async || {
            let (status, response) = replica.request(&good, &csr).await?;
            Ok((status == 200).then_some(response))
        })
        .await?;
        assert!(has_name(&chain, &format!("spiffe://cluster.local/ns/{ns}/sa/web"))?);
        assert!(has_name(&chain, &format!("front.{ns}.group.sidecar.io"))?);
        for (token, status, text) in [
            (token(&admin, &ns, "injected", "https://kubernetes.default.svc").await?, 401, "audience"),
            (token(&admin, &ns, "bare", audience).await?, 403, "injected by no policy"),
            (gone.clone(), 401, "the token is refused"),
            ("nonsense".to_owned(), 401, "the token is refused"),
        ] {
            let (code, response) = replica.request(&token, &csr).await?;
            assert!(code == status && response.contains(text), "{status} {text}: {code} {response}");
        }
    }

    let secret = until::<Secret>(&admin, NAMESPACE, SECRET, "made", |_| true).await?;
    assert_eq!(secret.metadata.owner_references, None, "pods outlive the operator, and so does their CA");
    let ca = String::from_utf8(secret.data.context("data")?["ca.crt"].0.clone())?;
    let has_both = |map: &ConfigMap| {
        map.data
            .as_ref()
            .is_some_and(|data| data.get(BUNDLE) == Some(&ca) && data.contains_key("sidecar.v1.yaml"))
    };
    let map = until::<ConfigMap>(&admin, &ns, "sidecar-front", "with the CA", has_both).await?;
    let version = map.metadata.resource_version;

    // An edit by hand is undone by the owner of the key; nothing else is written.
    let maps = Api::<ConfigMap>::namespaced(admin.clone(), &ns);
    let edit = json!({"data": {BUNDLE: "nobody", "sidecar.v1.yaml": "nothing"}});
    maps.patch("sidecar-front", &Default::default(), &kube::api::Patch::Merge(edit)).await?;
    let repaired = until::<ConfigMap>(&admin, &ns, "sidecar-front", "repaired", |map| {
        has_both(map) && map.data.as_ref().is_some_and(|data| data["sidecar.v1.yaml"] != "nothing")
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
    assert!(owns("sidecar-operator-identity", BUNDLE) && !owns("sidecar-operator-identity", "sidecar.v1"));
    assert!(!owns("sidecar-operator", BUNDLE));
    Ok(())
}

#[tokio::test]
async fn a_ca_of_the_users_own_signs_in_place_of_one_that_the_operator_makes() -> anyhow::Result<()> {
    let (_, admin) = controlled().await?;
    let (key, mut authority) = (KeyPair::generate()?, CertificateParams::default());
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let certificate = authority.self_signed(&key)?.pem();
    let directory = tempfile::tempdir()?;
    std::fs::write(directory.path().join("tls.crt"), &certificate)?;
    std::fs::write(directory.path().join("tls.key"), key.serialize_pem())?;

    let lifetimes = Lifetimes::new(Duration::from_secs(6 * 86_400), Duration::from_secs(86_400))?;
    let signer = Arc::new(Signer::new("cluster.local".to_owned(), vec!["identity".to_owned()], lifetimes)?);
    let (index, secret) = (Arc::new(Index::default()), "identity-by-user");
    let manager = CaManager::new(admin.clone(), index, signer, (NAMESPACE, secret));
    let (_lead, leading) = watch::channel(true);
    let mut tasks = JoinSet::new();
    tasks.spawn(manager.with_ca(Some(directory.path().to_owned())).run(leading));
    let is_given = |secret: &Secret| {
        secret
            .data
            .as_ref()
            .is_some_and(|data| data["ca.crt"].0.trim_ascii() == certificate.trim().as_bytes())
    };
    until::<Secret>(&admin, NAMESPACE, secret, "with the given CA", is_given).await?;
    Ok(())
}
