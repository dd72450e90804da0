//! Initial creation, repair and rotation of the webhook certificates, with replicas that serve them over TLS.

use std::{
    net::{IpAddr, SocketAddr, UdpSocket},
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use axum::Router;
use k8s_openapi::api::{
    admissionregistration::v1::MutatingWebhookConfiguration, core::v1::Secret, discovery::v1::EndpointSlice,
};
use kube::{
    Api, Client,
    api::{Patch, PatchParams},
};
use operator::{
    certificates::{
        ServingCert, WebhookCertLifetimes, WebhookCertManager, WebhookCertWatcher, WebhookObjectNames,
    },
    server::{self, ServerLimits},
};
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
};
use serde_json::{Value, json};
use testkit::{eventually, timeout_or_panic};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
};
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;

use super::support::*;

const WEBHOOK_NAMES: [&str; 2] = ["inject.sidecar.io", "other.sidecar.io"];

/// Returns a MutatingWebhookConfiguration as Helm would apply it, without a caBundle.
fn webhook_configuration(name: &str) -> Value {
    let webhooks: Vec<Value> = WEBHOOK_NAMES
        .iter()
        .map(|webhook| {
            json!({
                "name": webhook,
                "admissionReviewVersions": ["v1"],
                "sideEffects": "None",
                "failurePolicy": "Fail",
                "timeoutSeconds": 5,
                "clientConfig": {"service": {"name": "webhook", "namespace": NAMESPACE, "path": "/inject"}},
                // Match a resource that no test creates.
                "rules": [{"apiGroups": ["example.com"], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["nothings"]}],
            })
        })
        .collect();
    json!({
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "MutatingWebhookConfiguration",
        "metadata": {"name": name},
        "webhooks": webhooks,
    })
}

async fn apply_as_helm(client: &Client, name: &str) -> anyhow::Result<()> {
    // Do not force, so that a field conflict with the operator fails the test.
    let api = Api::<MutatingWebhookConfiguration>::all(client.clone());
    api.patch(name, &PatchParams::apply("helm"), &Patch::Apply(webhook_configuration(name))).await?;
    Ok(())
}

fn object_names(namespace: &str) -> WebhookObjectNames {
    WebhookObjectNames {
        namespace: namespace.to_owned(),
        secret_name: "certificates".to_owned(),
        service_name: "webhook".to_owned(),
        configuration_name: namespace.to_owned(),
    }
}

/// A replica that watches and serves the certificates, and writes them if it is the leader. It stops when
/// dropped.
struct WebhookReplica {
    _tasks: JoinSet<()>,
    address: SocketAddr,
    watched: Arc<WebhookCertWatcher>,
}

impl WebhookReplica {
    async fn start(
        client: &Client,
        names: &WebhookObjectNames,
        validities: WebhookCertLifetimes,
        is_leader: bool,
    ) -> anyhow::Result<Self> {
        let serving = Arc::new(ServingCert::new()?);
        let watched = Arc::new(WebhookCertWatcher::default());
        let listener = TcpListener::bind((non_loopback_ip()?, 0)).await?;
        let address = listener.local_addr()?;
        let mut tasks = JoinSet::new();
        let client_ = client.clone();
        let names_ = names.clone();
        let watched_ = Arc::clone(&watched);
        let serving_ = Arc::clone(&serving);
        tasks.spawn(async move { watched_.watch_secret(client_, &names_, &serving_).await });
        let client_ = client.clone();
        let names_ = names.clone();
        let watched_ = Arc::clone(&watched);
        tasks.spawn(async move { watched_.watch_configuration(client_, &names_).await });
        let manager = WebhookCertManager::new(
            client.clone(),
            names.clone(),
            validities,
            None,
            serving.subscribe_leaf(),
        );
        let watched_ = Arc::clone(&watched);
        tasks.spawn(async move {
            let (_leader_tx, leader_rx) = watch::channel(is_leader);
            manager.run(leader_rx, &watched_).await;
        });
        let tls = serving.tls_config();
        tasks.spawn(async move {
            let shutdown = CancellationToken::new();
            let _ =
                server::serve(ServerLimits::WEBHOOK, listener, tls, Router::new(), shutdown, Duration::ZERO)
                    .await;
        });
        Ok(Self { _tasks: tasks, address, watched })
    }
}

/// Returns a non-loopback local IP, because an EndpointSlice cannot hold a loopback address. No packet is
/// sent.
fn non_loopback_ip() -> anyhow::Result<IpAddr> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect("192.0.2.1:9").context("this machine has only loopback addresses")?;
    Ok(socket.local_addr()?.ip())
}

async fn publish_endpoint(
    client: &Client,
    namespace: &str,
    name: &str,
    address: SocketAddr,
) -> anyhow::Result<()> {
    let slice: EndpointSlice = serde_json::from_value(json!({
        "metadata": {"name": name, "labels": {"kubernetes.io/service-name": "webhook"}},
        "addressType": "IPv4",
        "endpoints": [{"addresses": [address.ip()], "conditions": {"ready": true, "serving": true}}],
        "ports": [{"name": "webhook", "port": address.port(), "protocol": "TCP"}],
    }))?;
    create(client, namespace, &slice).await
}

async fn ca_bundles(client: &Client, name: &str) -> anyhow::Result<Vec<String>> {
    let configuration = Api::<MutatingWebhookConfiguration>::all(client.clone()).get(name).await?;
    let webhooks = configuration.webhooks.unwrap_or_default();
    let bundle = |webhook: k8s_openapi::api::admissionregistration::v1::MutatingWebhook| {
        let bytes = webhook.client_config.ca_bundle.map(|bundle| bundle.0).unwrap_or_default();
        String::from_utf8(bytes).unwrap_or_default()
    };
    Ok(webhooks.into_iter().map(bundle).collect())
}

/// Connects like an API server that trusts `bundle`, and returns the verified leaf certificate.
async fn verify_serving_cert(
    bundle: &str,
    namespace: &str,
    address: SocketAddr,
) -> anyhow::Result<CertificateDer<'static>> {
    let mut roots = RootCertStore::empty();
    for ca in CertificateDer::pem_slice_iter(bundle.as_bytes()) {
        roots.add(ca?)?;
    }
    let config = testkit::tls::client().with_root_certificates(roots).with_no_client_auth();
    let name = ServerName::try_from(format!("webhook.{namespace}.svc"))?;
    let stream = TcpStream::connect(address).await?;
    let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
    let chain = stream.get_ref().1.peer_certificates().context("no certificate")?;
    Ok(chain[0].clone().into_owned())
}

async fn wait_for_ca_bundle(client: &Client, name: &str) -> anyhow::Result<String> {
    eventually(WAIT_TIMEOUT, "the caBundle is published in every webhook", async || {
        let bundles = ca_bundles(client, name).await?;
        Ok((bundles.len() == 2 && !bundles[0].is_empty() && bundles[0] == bundles[1])
            .then(|| bundles[0].clone()))
    })
    .await
}

fn default_validities() -> WebhookCertLifetimes {
    WebhookCertLifetimes { ca_secs: 365 * 86_400, leaf_secs: 7 * 86_400 }
}

#[tokio::test]
async fn install_publishes_ca_without_helm_conflicts() -> anyhow::Result<()> {
    let (server, client) = cluster_with_controller().await?;
    let ns = server.create_namespace("install").await?;
    let names = object_names(&ns);
    // The webhook configuration is created after the replica starts, as can happen with Helm.
    let replica = WebhookReplica::start(&client, &names, default_validities(), true).await?;
    wait_for_object::<Secret>(&client, &ns, "certificates", "created", |_| true).await?;
    apply_as_helm(&client, &ns).await?;
    let bundle = wait_for_ca_bundle(&client, &ns).await?;
    verify_serving_cert(&bundle, &ns, replica.address).await?;
    timeout_or_panic(
        WAIT_TIMEOUT,
        "the replica sees that it is trusted",
        replica.watched.wait_until_trusted(),
    )
    .await;

    apply_as_helm(&client, &ns).await?;
    let configuration = Api::<MutatingWebhookConfiguration>::all(client.clone()).get(&ns).await?;
    let webhooks = configuration.webhooks.context("webhooks")?;
    assert!(webhooks.iter().all(|webhook| webhook.failure_policy.as_deref() == Some("Fail")));
    assert_eq!(
        ca_bundles(&client, &ns).await?,
        [bundle.clone(), bundle.clone()],
        "a Helm upgrade must keep the caBundle"
    );
    let managed_fields = |manager: &str| {
        let entry = configuration.metadata.managed_fields.iter().flatten();
        let fields = entry.filter(|entry| entry.manager.as_deref() == Some(manager));
        fields.map(|entry| serde_json::to_string(&entry.fields_v1).unwrap()).collect::<String>()
    };
    assert!(managed_fields("helm").contains("failurePolicy") && !managed_fields("helm").contains("caBundle"));
    let operator_fields = managed_fields("sidecar-operator-certificates");
    assert!(
        operator_fields.contains("caBundle")
            && !operator_fields.contains("failurePolicy")
            && !operator_fields.contains("rules"),
        "{operator_fields}"
    );

    let remove_bundle = json!([{"op": "remove", "path": "/webhooks/0/clientConfig/caBundle"}]);
    let api = Api::<MutatingWebhookConfiguration>::all(client.clone());
    api.patch(&ns, &PatchParams::default(), &Patch::Json::<()>(serde_json::from_value(remove_bundle)?))
        .await?;
    assert_eq!(
        wait_for_ca_bundle(&client, &ns).await?,
        bundle,
        "a manually removed caBundle must be restored"
    );

    delete::<Secret>(&client, &ns, "certificates").await?;
    eventually(WAIT_TIMEOUT, "a deleted Secret is recreated, served and trusted", async || {
        let next = wait_for_ca_bundle(&client, &ns).await?;
        verify_serving_cert(&next, &ns, replica.address).await?;
        Ok((next != bundle).then_some(()))
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn served_certificate_stays_trusted_during_rotation() -> anyhow::Result<()> {
    let (server, client) = cluster_with_controller().await?;
    let ns = server.create_namespace("rotation").await?;
    let names = object_names(&ns);
    apply_as_helm(&client, &ns).await?;
    let validities = WebhookCertLifetimes::new(Duration::from_secs(30), Duration::from_secs(10))?;
    let replicas = [
        WebhookReplica::start(&client, &names, validities, true).await?,
        WebhookReplica::start(&client, &names, validities, false).await?,
    ];
    for (name, replica) in ["one", "two"].iter().zip(&replicas) {
        publish_endpoint(&client, &ns, name, replica.address).await?;
    }
    let first = wait_for_ca_bundle(&client, &ns).await?;
    for replica in &replicas {
        eventually(WAIT_TIMEOUT, "the replica serves a trusted certificate", async || {
            Ok(Some(verify_serving_cert(&first, &ns, replica.address).await?))
        })
        .await?;
    }
    let mut leaves = std::collections::HashSet::new();
    let rotation = async {
        loop {
            let bundle = wait_for_ca_bundle(&client, &ns).await?;
            for replica in &replicas {
                leaves.insert(
                    verify_serving_cert(&bundle, &ns, replica.address)
                        .await
                        .context("the served certificate is not trusted")?,
                );
            }
            if !bundle.contains(&first) {
                return anyhow::Ok(());
            }
        }
    };
    timeout_or_panic(WAIT_TIMEOUT, "the first CA is dropped", rotation).await?;
    assert!(
        leaves.len() >= 3,
        "leaf certificates should be renewed before and after the CA rotation: {}",
        leaves.len()
    );
    Ok(())
}
