//! A test store.

use std::{net::SocketAddr, path::Path, sync::Arc};

use sidecar_core::{
    balance::{BackendSet, Endpoint},
    config::{ValidatedListener, load},
    state::StateDir,
};
use sidecar_kv_server::{KvListener, KvMetrics, KvService};
pub(crate) use testkit::raw_http::{RawClient, StoreResponse};
pub(crate) use testkit::{STEP_TIMEOUT, free_port, wait_until, with_step_timeout};
use tokio::sync::watch;

/// A store that listens on a free loopback port.
pub(crate) struct TestStore {
    pub(crate) address: SocketAddr,
    pub(crate) listener: KvListener,
    pub(crate) peers: Option<KvListener>,
    _redis: Option<KvListener>,
    pub(crate) service: KvService,
    /// A store rejects its peers once this file is gone.
    pub(crate) key_file: Option<tempfile::NamedTempFile>,
}

impl TestStore {
    pub(crate) fn start() -> Self {
        Self::with_config("")
    }

    /// Starts a store with extra YAML fields, each followed by a comma, as in `maxSize: 4Mi, `.
    pub(crate) fn with_config(extra_config: &str) -> Self {
        Self::with_peers(free_port(), extra_config, &[])
    }

    /// Starts a store on `port` whose discovery returns `peer_ports`.
    pub(crate) fn with_peers(port: u16, extra_config: &str, peer_ports: &[u16]) -> Self {
        Self::from_service(KvService::new(KvMetrics::default()), port, extra_config, peer_ports)
    }

    /// Starts a store that uses `directory` as the process's state directory.
    pub(crate) fn with_state_dir(directory: &Path) -> Self {
        let state = Arc::new(StateDir::new(Some(directory.to_owned())));
        Self::from_service(KvService::new(KvMetrics::default()).with_state_dir(&state), free_port(), "", &[])
    }

    pub(crate) fn from_service(mut service: KvService, port: u16, extra_config: &str, peers: &[u16]) -> Self {
        let loaded =
            load(format!("kv: {{{extra_config}port: {port}}}").as_bytes(), ([127, 0, 0, 1], 1).into());
        let config = loaded.unwrap().config;
        let endpoints = peers.iter().map(|port| Endpoint::new(([127, 0, 0, 1], *port))).collect();
        let set = BackendSet { endpoints, synced: true, ..BackendSet::default() };
        let backends = watch::Sender::new(Arc::new(set));
        let prepared = service.prepare(config.kv().unwrap(), |_| backends.subscribe()).unwrap();
        service.apply(prepared);
        let sockets = config.listeners().iter().map(|listener| match listener {
            ValidatedListener::Kv(socket) => service.open(socket).unwrap(),
            _ => panic!("expected a key-value listener"),
        });
        let mut sockets = sockets.collect::<Vec<_>>().into_iter();
        let listener = sockets.next().unwrap();
        let _redis = config.kv().unwrap().redis_socket().and_then(|_| sockets.next());
        let peers = sockets.next();
        Self { address: ([127, 0, 0, 1], port).into(), listener, peers, _redis, service, key_file: None }
    }

    pub(crate) async fn connect(&self) -> RawClient {
        RawClient::connect(self.address).await
    }

    /// Sends one request on a new connection and returns the response. `line` is the method and target, and
    /// `headers` holds any extra CRLF-terminated header lines.
    pub(crate) async fn request(&self, line: &str, headers: &str, body: &str) -> StoreResponse {
        self.connect().await.request(line, headers, body).await
    }
}
