//! Checks whether every replica serves a certificate from a given CA.
//!
//! Connects to each endpoint of the webhook's Service and sends nothing after the TLS handshake.

use std::{net::IpAddr, sync::Arc, time::Duration};

use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::{Api, Client, api::ListParams};
use rustls::{
    ClientConfig, Error, RootCertStore,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::names::WebhookObjectNames;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns `true` if every replica that may receive traffic presents a certificate signed by `ca_pem`, or if
/// no replica receives traffic.
pub(super) async fn all_replicas_serve_cert_signed_by(
    client: &Client,
    names: &WebhookObjectNames,
    ca_pem: &str,
) -> kube::Result<bool> {
    let selector =
        ListParams::default().labels(&format!("kubernetes.io/service-name={}", names.service_name));
    let slices = Api::<EndpointSlice>::namespaced(client.clone(), &names.namespace).list(&selector).await?;
    let name = names.dns_names().into_iter().find_map(|name| ServerName::try_from(name).ok());
    let (Some(name), Ok(connector)) = (name, connector_for_ca(ca_pem)) else { return Ok(false) };
    let probes = slices
        .items
        .iter()
        .flat_map(serving_addresses)
        .map(|address| handshake_succeeds(&connector, &name, address));
    Ok(futures::future::join_all(probes).await.into_iter().all(|serves| serves))
}

fn serving_addresses(slice: &EndpointSlice) -> Vec<(IpAddr, u16)> {
    let ports: Vec<u16> =
        slice.ports.iter().flatten().filter_map(|port| u16::try_from(port.port?).ok()).collect();
    slice
        .endpoints
        .iter()
        .filter(|endpoint| {
            endpoint.conditions.as_ref().and_then(|conditions| conditions.serving) != Some(false)
        })
        .flat_map(|endpoint| &endpoint.addresses)
        .filter_map(|address| address.parse().ok())
        .flat_map(|address| ports.iter().map(move |port| (address, *port)))
        .collect()
}

async fn handshake_succeeds(
    connector: &TlsConnector,
    name: &ServerName<'static>,
    address: (IpAddr, u16),
) -> bool {
    let handshake = async {
        let stream = TcpStream::connect(address).await?;
        connector.connect(name.clone(), stream).await.map(drop)
    };
    matches!(tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await, Ok(Ok(())))
}

fn connector_for_ca(ca_pem: &str) -> Result<TlsConnector, Error> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(ca_pem.as_bytes()).flatten());
    let config = ClientConfig::builder_with_provider(crate::crypto::provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(TlsConnector::from(Arc::new(config)))
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, net::SocketAddr};

    use axum::Router;
    use hyper::{Request, Response};
    use jiff::Timestamp;
    use kube::client::Body;
    use serde_json::json;
    use tokio::net::TcpListener;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::{
        certificates::{ServingCert, WebhookCertLifetimes, webhook_certs::WebhookCerts},
        server::{self, ServerLimits},
    };

    async fn spawn_replica(serving: &ServingCert) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let tls = serving.tls_config();
        let shutdown = CancellationToken::new();
        tokio::spawn(server::serve(
            ServerLimits::WEBHOOK,
            listener,
            tls,
            Router::new(),
            shutdown,
            HANDSHAKE_TIMEOUT,
        ));
        address
    }

    #[tokio::test]
    async fn rotation_waits_for_last_replica() {
        let names = WebhookObjectNames {
            namespace: "ops".to_owned(),
            secret_name: String::new(),
            service_name: "webhook".to_owned(),
            configuration_name: String::new(),
        };
        let now = Timestamp::now().as_second();
        let lifetimes = WebhookCertLifetimes { ca_secs: 3_000, leaf_secs: 300 };
        let old = WebhookCerts::generate(&names.dns_names(), lifetimes, now).unwrap();
        let new = old
            .with_next_ca(lifetimes, now)
            .unwrap()
            .promote_next_ca(&names.dns_names(), lifetimes, now)
            .unwrap();
        let load = |serving: &ServingCert, certs: &WebhookCerts| {
            serving.load(certs.leaf.certificate.as_bytes(), certs.leaf.key.as_bytes()).unwrap();
        };
        let replicas = [ServingCert::new().unwrap(), ServingCert::new().unwrap()];
        load(&replicas[0], &new);
        load(&replicas[1], &old);
        let addresses = [spawn_replica(&replicas[0]).await, spawn_replica(&replicas[1]).await];
        let slice = |address: SocketAddr| {
            let endpoints = json!([{"addresses": [address.ip()], "conditions": {"serving": true}}]);
            json!({"metadata": {}, "addressType": "IPv4", "endpoints": endpoints, "ports": [{"port": address.port()}]})
        };
        let slices = json!({"metadata": {}, "items": addresses.map(slice)}).to_string();
        let client = tower::service_fn(move |request: Request<Body>| {
            assert!(request.uri().to_string().contains("service-name%3Dwebhook"), "{}", request.uri());
            std::future::ready(Ok::<_, Infallible>(Response::new(Body::from(slices.clone().into_bytes()))))
        });
        let client = Client::new(client, "ops");
        let ca_pem = &new.cas.current.certificate;
        assert!(!all_replicas_serve_cert_signed_by(&client, &names, ca_pem).await.unwrap());
        load(&replicas[1], &new);
        assert!(all_replicas_serve_cert_signed_by(&client, &names, ca_pem).await.unwrap());
    }
}
