//! Tests for replicas that share sessions, with an issuer whose refresh tokens are single-use.

use std::{collections::BTreeMap, fs, sync::Arc, time::Duration};

use futures::future::join_all;
use serde_json::json;
use sidecar_core::{
    balance::{BackendSet, Endpoint},
    config::{ValidatedListener, load},
    shared_store::SharedStore,
};
use sidecar_kv_server::{KvListener, KvMetrics, KvService};
use testkit::{
    free_port,
    raw_http::{RawClient, StoreResponse},
    with_step_timeout,
};
use tokio::sync::watch;

use crate::{
    oidc::OidcFixture,
    support::{TestSidecar, provider::Browser},
};

struct TestStore {
    port: u16,
    listeners: Vec<KvListener>,
    service: KvService,
}

impl TestStore {
    /// Starts a store on `port` whose discovery returns `peer_ports`.
    fn with_peers(port: u16, peers_config: &str, peer_ports: &[u16]) -> Self {
        let yaml = format!("kv: {{{peers_config}port: {port}}}");
        let config = load(yaml.as_bytes(), ([127, 0, 0, 1], 1).into()).unwrap().config;
        let endpoints = peer_ports.iter().map(|port| Endpoint::new(([127, 0, 0, 1], *port))).collect();
        let backends =
            watch::Sender::new(Arc::new(BackendSet { endpoints, synced: true, ..BackendSet::default() }));
        let mut service = KvService::new(KvMetrics::default());
        let prepared = service.prepare(config.kv().unwrap(), |_| backends.subscribe()).unwrap();
        service.apply(prepared);
        let listeners = config.listeners().iter().map(|listener| match listener {
            ValidatedListener::Kv(socket) => service.open(socket).unwrap(),
            _ => panic!("expected a key-value listener"),
        });
        Self { port, listeners: listeners.collect(), service }
    }

    async fn request(&self, line: &str, headers: &str, body: &str) -> StoreResponse {
        RawClient::connect(([127, 0, 0, 1], self.port).into()).await.request(line, headers, body).await
    }
}

/// Starts two peered stores and waits until they replicate to each other.
async fn start_peered_stores() -> [TestStore; 2] {
    let ports = [free_port(), free_port()];
    let key = tempfile::NamedTempFile::new().unwrap();
    fs::write(key.path(), "0123456789abcdef0123456789abcdef").unwrap();
    let file = key.path().display();
    let backends = "backends: [{dns: {host: peers, port: 1}}]";
    let stores = ports.map(|port| {
        let peers =
            format!("peers: {{address: 127.0.0.1, port: {port}, sharedKeyFile: {file}, {backends}}}, ");
        TestStore::with_peers(free_port(), &peers, &ports)
    });
    for store in &stores {
        with_step_timeout("readiness", store.service.wait_until_ready()).await;
        assert_eq!(store.request("PUT /map?k=a&wait=1&timeout=1m", "", "1").await.status / 100, 2);
    }
    stores
}

fn attach_store(sidecar: &TestSidecar, store: &TestStore) {
    let store = Arc::clone(store.service.shared_store().unwrap());
    sidecar.keyring.oidc_clients.set_store(Some(store as Arc<dyn SharedStore>));
}

/// Sends a request with `cookies` and returns the browser's cookies afterwards.
async fn cookies_after_fetch(
    sidecar: &TestSidecar,
    cookies: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let mut tab = Browser::connect(sidecar.address()).await;
    tab.cookies.clone_from(cookies);
    let response = tab.fetch("/").await;
    assert_eq!(response.status(), 200, "{}", response.text());
    tab.cookies
}

#[tokio::test]
async fn replicas_share_one_refresh_via_store() {
    let fixture = OidcFixture::start(json!({"refresh": "0s"}), json!({})).await;
    let replicas = [&fixture.sidecar, &fixture.start_replica().await];
    let stores = start_peered_stores().await;
    replicas.iter().zip(&stores).for_each(|(sidecar, store)| attach_store(sidecar, store));
    let mut cookies = fixture.logged_in_browser().await.cookies;
    for refreshes in 1..=3 {
        let tabs = join_all((0..8).map(|tab| cookies_after_fetch(replicas[tab % 2], &cookies))).await;
        assert!(
            tabs.iter().all(|tab| *tab == tabs[0] && *tab != cookies),
            "all tabs must get the same new session"
        );
        assert_eq!(fixture.provider.state.lock().unwrap().refresh_count, refreshes);
        cookies.clone_from(&tabs[0]);
    }
    let listing = stores[1].request("GET /keys?prefix=sidecar-logins/", "", "").await.json();
    let key = listing["keys"][0]["key"].as_str().unwrap();
    let value = stores[1].request(&format!("GET /value?k={key}"), "", "").await.body;
    assert!(
        !cookies.values().any(|cookie| value.contains(&cookie[1..])),
        "the stored session must be encrypted again"
    );
}

#[tokio::test]
async fn refreshes_locally_after_store_shutdown() {
    let fixture = OidcFixture::start(json!({"refresh": "0s"}), json!({})).await;
    let [store, _peer] = start_peered_stores().await;
    attach_store(&fixture.sidecar, &store);
    let TestStore { listeners, mut service, .. } = store;
    drop(listeners);
    with_step_timeout("the store to shut down", service.shutdown(Duration::ZERO)).await;
    let cookies = fixture.logged_in_browser().await.cookies;
    assert_ne!(cookies_after_fetch(&fixture.sidecar, &cookies).await, cookies);
    assert_eq!(fixture.provider.state.lock().unwrap().refresh_count, 1);
}
