//! Simulated sidecars that stay connected to the relay, like those that watch their configuration and a
//! Service's backends.

use std::{net::SocketAddr, sync::Arc};

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::{
    Request, Response,
    body::Incoming,
    client::conn::http2::{self, SendRequest},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::{ClientConfig, pki_types::ServerName};
use serde_json::Value;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;

use super::sidecars::{self, SIDECARS_PER_NODE, SidecarFleet};
use crate::BenchError;

const CONFIG_MAP_URL: &str =
    "https://localhost/api/v1/namespaces/shop/configmaps?fieldSelector=metadata.name%3Dsidecar-front";
const WATCHES_PER_SIDECAR: usize = 2;

/// A sidecar connected to the relay. Dropping it closes its watches and its connection.
pub(crate) struct RelaySubscriber {
    relay: SendRequest<Empty<Bytes>>,
    watches: Vec<Response<Incoming>>,
}

/// Connects `sidecars` sidecars to the relay concurrently, each with its own connection and watches. Returns
/// once every watch is established.
pub(crate) async fn subscribe_all(
    fleet: &SidecarFleet,
    relay: SocketAddr,
    ca_pem: &[u8],
    sidecars: usize,
) -> Result<Vec<RelaySubscriber>, BenchError> {
    let (chain, key) = fleet.client_identity().await?;
    let mut tls = sidecars::tls_config_builder(ca_pem)?.with_client_auth_cert(chain, key)?;
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let tls = Arc::new(tls);
    let mut connecting = JoinSet::new();
    for index in 0..sidecars {
        connecting.spawn(RelaySubscriber::connect(index / SIDECARS_PER_NODE, relay, Arc::clone(&tls)));
    }
    let mut subscribers = Vec::with_capacity(sidecars);
    while let Some(subscriber) = connecting.join_next().await {
        subscribers.push(subscriber??);
    }
    Ok(subscribers)
}

impl RelaySubscriber {
    async fn connect(node: usize, relay: SocketAddr, tls: Arc<ClientConfig>) -> Result<Self, BenchError> {
        let stream = sidecars::connect(node, relay).await?;
        let stream = TlsConnector::from(tls).connect(ServerName::try_from("localhost")?, stream).await?;
        let (relay, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let mut subscriber = Self { relay, watches: Vec::new() };
        let list = subscriber.request(CONFIG_MAP_URL).await?.into_body().collect().await?.to_bytes();
        let list: Value = serde_json::from_slice(&list)?;
        let version =
            list["metadata"]["resourceVersion"].as_str().ok_or("the list has no resourceVersion")?;
        let watch = format!("{CONFIG_MAP_URL}&watch=true&timeoutSeconds=290&resourceVersion={version}");
        for _ in 0..WATCHES_PER_SIDECAR {
            let watch = subscriber.request(&watch).await?;
            subscriber.watches.push(watch);
        }
        Ok(subscriber)
    }

    async fn request(&mut self, url: &str) -> Result<Response<Incoming>, BenchError> {
        let response = self.relay.send_request(Request::get(url).body(Empty::new())?).await?;
        if response.status().is_success() { Ok(response) } else { Err(response.status().to_string().into()) }
    }
}
