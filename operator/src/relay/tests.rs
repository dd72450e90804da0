//! Tests the relay the way sidecars use it: over TLS, with an identity certificate and a regular Kubernetes
//! client.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream::BoxStream};
use jiff::Timestamp;
use k8s_openapi::api::{core::v1::ConfigMap, discovery::v1::EndpointSlice};
use kube::{
    Api, Client, Config, ResourceExt,
    api::{ListParams, WatchEvent, WatchParams},
    config::AuthInfo,
    runtime::watcher::{self, Event, watcher},
};
use operator_injection::index::{Index, NamespaceInfo, ObjectKey, testing};
use rcgen::KeyPair;
use serde_json::json;
use tokio::{net::TcpListener, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{RelayCache, RelayState, router};
use crate::{
    certificates::{CaSet, service_dns_names},
    identity::{CertSubject, IdentityLifetimes, IdentitySigner},
    server::{self, ServerLimits},
};

const TEST_TIMEOUT: Duration = Duration::from_secs(10);
const DAY: Duration = Duration::from_secs(86_400);

struct TestRelay {
    mirror: Arc<RelayCache>,
    index: Arc<Index>,
    signer: Arc<IdentitySigner>,
    cas: CaSet,
    port: u16,
    shutdown: CancellationToken,
}

impl TestRelay {
    async fn start() -> Self {
        let lifetimes = IdentityLifetimes::new(6 * DAY, DAY).unwrap();
        let service = service_dns_names("sidecar-system", "identity");
        let signer = Arc::new(IdentitySigner::new("cluster.local".to_owned(), service, lifetimes).unwrap());
        let cas = CaSet::generate("CA", 6 * 86_400, Timestamp::now().as_second()).unwrap();
        signer.load(&cas, Timestamp::now().as_second()).unwrap();
        let mirror = Arc::new(RelayCache::default());
        let index = Arc::new(Index::default());
        let shutdown = CancellationToken::new();
        let state =
            RelayState { cache: Arc::clone(&mirror), index: Arc::clone(&index), shutdown: shutdown.clone() };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let serve = server::serve(
            ServerLimits::RELAY,
            listener,
            signer.tls_config(),
            router(state),
            shutdown.clone(),
            TEST_TIMEOUT,
        );
        tokio::spawn(serve);
        Self { mirror, index, signer, cas, port, shutdown }
    }

    /// Returns a client with an identity certificate for the given namespace and policy, or with no
    /// certificate.
    fn client(&self, policy: Option<(&str, &str)>) -> Client {
        let mut config = Config::new(format!("https://127.0.0.1:{}", self.port).parse().unwrap());
        config.default_retry = false;
        config.tls_server_name = Some("identity.sidecar-system.svc".to_owned());
        let roots = parse_der_certificates(&self.cas.trust_bundle());
        config.root_cert = Some(roots);
        if let Some((namespace, policy)) = policy {
            let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
            let subject = CertSubject {
                namespace: namespace.to_owned(),
                service_account: "web".to_owned(),
                policy: policy.to_owned(),
                stores: vec!["store".to_owned()],
            };
            let chain = self.signer.sign(&subject, &key, Timestamp::now().as_second()).unwrap();
            let encode =
                |text: &str| base64::Engine::encode(&base64::engine::general_purpose::STANDARD, text);
            config.auth_info = AuthInfo {
                client_certificate_data: Some(encode(&chain)),
                client_key_data: Some(encode(&key.serialize_pem()).into()),
                ..AuthInfo::default()
            };
        }
        Client::try_from(config).unwrap()
    }
}

fn parse_der_certificates(bundle: &str) -> Vec<Vec<u8>> {
    use rustls::pki_types::{CertificateDer, pem::PemObject};
    CertificateDer::pem_slice_iter(bundle.as_bytes())
        .map(|certificate| certificate.unwrap().to_vec())
        .collect()
}

fn slice(name: &str, service: &str, address: &str) -> EndpointSlice {
    let slice = json!({
        "metadata": {"name": name, "namespace": "data", "labels": {"kubernetes.io/service-name": service}},
        "addressType": "IPv4", "endpoints": [{"addresses": [address]}], "ports": [{"port": 80}],
    });
    serde_json::from_value(slice).unwrap()
}

async fn next_event(events: &mut BoxStream<'_, watcher::Result<Event<EndpointSlice>>>) -> String {
    let describe = |object: EndpointSlice| {
        format!("{} {:?}", object.name_any(), object.endpoints.first().map(|one| &one.addresses))
    };
    match timeout(TEST_TIMEOUT, events.next()).await.unwrap().unwrap().unwrap() {
        Event::Init => "Init".to_owned(),
        Event::InitDone => "InitDone".to_owned(),
        Event::InitApply(object) | Event::Apply(object) => describe(object),
        Event::Delete(object) => format!("{} is gone", object.name_any()),
    }
}

#[tokio::test]
async fn serves_only_objects_referenced_by_policy() {
    let relay = TestRelay::start().await;
    testing::add_policy(
        &relay.index,
        "shop",
        "front",
        "backends: [{service: {name: db, namespace: data, port: 80}}]",
    );
    let slices = |client: &Client| Api::<EndpointSlice>::namespaced(client.clone(), "data");
    let by_service =
        |service: &str| ListParams::default().labels(&format!("kubernetes.io/service-name={service}"));
    let error_code = async |client: &Client, params: &ListParams| match slices(client).list(params).await {
        Err(kube::Error::Api(status)) => status.code,
        other => panic!("{other:?}"),
    };
    let client = relay.client(Some(("shop", "front")));
    assert_eq!(error_code(&client, &by_service("db")).await, 403, "the namespace has not granted access");
    relay
        .index
        .namespaces
        .set(ObjectKey::new("", "data"), Some(NamespaceInfo::from_export_annotation("shop")));
    assert_eq!(error_code(&client, &by_service("db")).await, 503, "the relay is not synced yet");

    relay.mirror.apply_event(Event::InitApply(slice("db-1", "db", "10.0.0.1")));
    relay.mirror.apply_event::<EndpointSlice>(Event::InitDone);
    assert_eq!(slices(&client).list(&by_service("db")).await.unwrap().items.len(), 1);
    assert_eq!(error_code(&client, &by_service("other")).await, 403);
    assert_eq!(
        error_code(&client, &ListParams::default()).await,
        403,
        "listing a whole namespace is forbidden"
    );
    assert_eq!(error_code(&relay.client(Some(("shop", "back"))), &by_service("db")).await, 403);
    assert_eq!(error_code(&relay.client(None), &by_service("db")).await, 401);

    let mut events =
        watcher(slices(&client), watcher::Config::default().labels("kubernetes.io/service-name=db")).boxed();
    for expected in ["Init", r#"db-1 Some(["10.0.0.1"])"#, "InitDone"] {
        assert_eq!(next_event(&mut events).await, expected);
    }
    relay.mirror.apply_event(Event::Apply(slice("db-1", "db", "10.0.0.2")));
    assert_eq!(next_event(&mut events).await, r#"db-1 Some(["10.0.0.2"])"#);
    relay.mirror.apply_event(Event::Delete(slice("db-1", "db", "10.0.0.2")));
    assert_eq!(next_event(&mut events).await, "db-1 is gone");

    let watch_params = WatchParams::default().labels("kubernetes.io/service-name=db").timeout(1);
    let listed = slices(&client).list(&by_service("db")).await.unwrap().metadata.resource_version.unwrap();
    relay.mirror.apply_event(Event::Apply(slice("other-1", "other", "10.0.0.3")));
    let now = slices(&client).list(&by_service("db")).await.unwrap().metadata.resource_version.unwrap();
    let events: Vec<_> = slices(&client).watch(&watch_params, &listed).await.unwrap().collect().await;
    let [Ok(WatchEvent::Bookmark(bookmark))] = &events[..] else { panic!("{events:?}") };
    assert_eq!(
        (&bookmark.metadata.resource_version, listed == now),
        (&now, false),
        "the bookmark has the current version"
    );

    let api = slices(&client);
    let watch_params = WatchParams::default().labels("kubernetes.io/service-name=db").timeout(290);
    let events = api.watch(&watch_params, &now).await.unwrap();
    relay
        .index
        .namespaces
        .set(ObjectKey::new("", "data"), Some(NamespaceInfo::from_export_annotation("other")));
    relay.mirror.apply_event(Event::Apply(slice("db-2", "db", "10.0.0.4")));
    let events: Vec<_> = timeout(TEST_TIMEOUT, events.collect()).await.unwrap();
    assert!(events.is_empty(), "access was revoked: {events:?}");

    let config_maps = Api::<ConfigMap>::namespaced(client, "shop");
    relay.mirror.apply_event::<ConfigMap>(Event::InitDone);
    let named = |name: &str| ListParams::default().fields(&format!("metadata.name={name}"));
    assert!(config_maps.list(&named("sidecar-front")).await.unwrap().items.is_empty());
    assert!(config_maps.list(&named("secrets-of-others")).await.is_err());
    relay.shutdown.cancel();
}

#[tokio::test]
async fn stops_serving_when_api_server_unreachable() {
    let relay = TestRelay::start().await;
    testing::add_policy(&relay.index, "data", "front", "backends: [{service: {name: db, port: 80}}]");
    relay.mirror.apply_event(Event::InitApply(slice("db-1", "db", "10.0.0.1")));
    relay.mirror.apply_event::<EndpointSlice>(Event::InitDone);
    let slices = Api::<EndpointSlice>::namespaced(relay.client(Some(("data", "front"))), "data");
    let db_selector = "kubernetes.io/service-name=db";
    let listed = async || slices.list(&ListParams::default().labels(db_selector)).await;
    let version = listed().await.unwrap().metadata.resource_version.unwrap();
    let watch_params = WatchParams::default().labels(db_selector).timeout(290);
    let mut watch = slices.watch(&watch_params, &version).await.unwrap().boxed();

    relay.index.api_health.mark_stale("httproutes");
    assert!(listed().await.is_ok(), "outages of other resources are ignored");
    relay.index.api_health.set_unreachable(true);
    let event = timeout(TEST_TIMEOUT, watch.next()).await.unwrap();
    assert!(event.is_none(), "the watch must close without a bookmark: {event:?}");
    let rejection = |result: kube::Result<()>| match result {
        Err(kube::Error::Api(status)) => (status.code, status.message.contains("query the API server")),
        other => panic!("{other:?}"),
    };
    assert_eq!(rejection(listed().await.map(drop)), (503, true));
    assert_eq!(rejection(slices.watch(&watch_params, &version).await.map(drop)), (503, true));
    relay.index.api_health.set_unreachable(false);
    assert_eq!(listed().await.unwrap().items.len(), 1);
    relay.shutdown.cancel();
}

#[tokio::test]
async fn deleted_policy_falls_back_to_config_map() {
    let relay = TestRelay::start().await;
    let slices = Api::<EndpointSlice>::namespaced(relay.client(Some(("data", "front"))), "data");
    relay.mirror.apply_event::<EndpointSlice>(Event::InitDone);
    let can_list = async |service: &str| {
        let labels = format!("kubernetes.io/service-name={service}");
        slices.list(&ListParams::default().labels(&labels)).await.is_ok()
    };
    assert!(!can_list("db").await, "there is no configuration yet");
    let backend = "{service: {namespace: data, name: db}}";
    let config = format!("http: [{{name: web, port: 80, sites: [{{name: main, backends: [{backend}]}}]}}]");
    let config_map = json!({"metadata": {"name": "sidecar-front", "namespace": "data"}, "data": {"sidecar.v1.yaml": config}});
    relay.mirror.apply_event::<ConfigMap>(Event::Apply(serde_json::from_value(config_map).unwrap()));
    assert!(can_list("db").await && !can_list("other").await);
    testing::add_policy(&relay.index, "data", "front", "backends: [{addresses: ['10.0.0.1:80']}]");
    assert!(!can_list("db").await, "an existing policy overrides the ConfigMap");
    testing::add_policy(&relay.index, "data", "front", "backends: [{service: {name: web, port: 80}}]");
    let parents = "parentRefs: [{group: '', kind: Service, name: web}]";
    let route = format!("{{{parents}, rules: [{{backendRefs: [{{name: db, port: 80}}]}}]}}");
    testing::add_http_route(&relay.index, "data", "a", &route);
    assert!(can_list("db").await && !can_list("other").await, "the Service is a route backend");
    relay.shutdown.cancel();
}
