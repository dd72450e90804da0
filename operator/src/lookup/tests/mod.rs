//! Drives the lookup handler in process, on a paused clock.

mod answers;
mod streams;

use std::{collections::VecDeque, convert::Infallible, sync::Arc, time::Duration};

use axum::{
    body::{Body, BodyDataStream},
    http::{Request, StatusCode, Version},
};
use crds::mesh::lookup::LOOKUP_PATH;
use futures::{StreamExt, channel::mpsc};
use jiff::Timestamp;
use kube::runtime::watcher::Event;
use operator_injection::index::{CacheChange, Index, ObjectKey, ServiceInfo, testing};
use prometheus_client::registry::Registry;
use rcgen::KeyPair;
use rustls::pki_types::{CertificateDer, pem::PemObject};
use serde_json::{Value, from_value, json};
use tokio::time::timeout;
use tower::ServiceExt;

use super::{LookupHub, LookupSettings, router};
use crate::{
    certificates::CaSet,
    identity::{CertSubject, IdentityLifetimes, IdentitySigner},
    server::PeerCertificate,
};

const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(3600);
/// Longer than any pause between two updates.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// A replica with the policy `shop/mesh`.
struct Replica {
    index: Arc<Index>,
    hub: Arc<LookupHub>,
}

struct Sidecar {
    status: StatusCode,
    requests: mpsc::UnboundedSender<Result<String, Infallible>>,
    response: BodyDataStream,
    lines: VecDeque<Value>,
}

impl Replica {
    fn unsynced() -> Self {
        let index = Arc::new(testing::empty_synced_index());
        let settings = LookupSettings::new("cluster.local", [key("system/operator")]);
        let hub = Arc::new(LookupHub::new(Arc::clone(&index), settings, &mut Registry::default()));
        tokio::spawn(Arc::clone(&hub).run());
        Self { index, hub }
    }

    fn new() -> Self {
        let replica = Self::unsynced();
        replica.set_policy("mesh", "{mesh: {}}");
        replica.index.apply_pod_addresses(Event::InitDone);
        replica.index.apply_slice_addresses(Event::InitDone);
        replica
    }

    fn set_policy(&self, name: &str, spec: &str) {
        let info = testing::add_policy_with_spec(&self.index, "shop", name, spec);
        self.index.on_policies_changed(&[CacheChange {
            key: info.key.clone(),
            before: None,
            after: Some(info),
        }]);
    }

    /// Sets a Service with a selector and port 80, changed by the merge patch `patch`.
    fn set_service(&self, name: &str, ip: &str, patch: Value) {
        let ports = json!([{"port": 80, "targetPort": 8080}]);
        let mut service =
            json!({"spec": {"clusterIP": ip, "clusterIPs": [ip], "selector": {"a": "b"}, "ports": ports}});
        json_patch::merge(&mut service, &patch);
        let change = self.index.services.set(key(name), ServiceInfo::parse(from_value(service).unwrap()));
        self.index.on_services_changed(&Vec::from_iter(change));
    }

    fn set_endpoints(&self, service: &str, pods: &[(&str, &str)]) {
        testing::add_endpoints(&self.index, &key(service), pods);
    }

    fn set_slice(&self, slice: &Value) {
        self.index.apply_slice_addresses(Event::Apply(from_value(slice.clone()).unwrap()));
    }

    fn set_pod(&self, pod: &Value) {
        self.index.apply_pod_addresses(Event::Apply(from_value(pod.clone()).unwrap()));
    }

    fn delete_pod(&self, namespace: &str, name: &str) {
        let pod = testing::meshed_pod_json(namespace, name, "");
        self.index.apply_pod_addresses(Event::Delete(from_value(pod).unwrap()));
    }

    /// Adds a Service at 10.96.0.NUMBER with a meshed pod of the same name at 10.0.0.NUMBER.
    fn add_workload(&self, name: &str, number: u8) {
        let service = key(name);
        let ip = format!("10.0.0.{number}");
        self.set_service(name, &format!("10.96.0.{number}"), json!({}));
        testing::add_meshed_pod(&self.index, &service.namespace, &service.name, &ip);
        self.set_endpoints(name, &[(&service.name, &ip)]);
    }

    async fn connect(&self) -> Sidecar {
        self.connect_as(Some("mesh"), Version::HTTP_2).await
    }

    async fn connect_as(&self, policy: Option<&str>, version: Version) -> Sidecar {
        // Earlier changes must not be mistaken for the ones under test.
        tokio::time::sleep(SETTLE_TIME).await;
        let (requests, body) = mpsc::unbounded();
        let mut request = Request::post(LOOKUP_PATH).version(version).body(Body::from_stream(body)).unwrap();
        if let Some(policy) = policy {
            request.extensions_mut().insert(certificate(policy));
        }
        let response = router(Arc::clone(&self.hub)).oneshot(request).await.unwrap();
        let status = response.status();
        Sidecar {
            status,
            requests,
            response: response.into_body().into_data_stream(),
            lines: VecDeque::new(),
        }
    }
}

impl Sidecar {
    fn send(&self, text: impl Into<String>) {
        self.requests.unbounded_send(Ok(text.into())).unwrap();
    }

    async fn subscribe(&mut self, key: Value) -> Value {
        self.send(format!("{}\n", json!({"subscribe": key})));
        let line = self.next_line(SETTLE_TIME).await.unwrap();
        assert_eq!(line["answer"][0], key, "{line}");
        line["answer"][1].clone()
    }

    async fn address(&mut self, ip: &str) -> Value {
        self.subscribe(json!({"address": ip})).await
    }

    async fn next_line(&mut self, patience: Duration) -> Option<Value> {
        if self.lines.is_empty() {
            let chunk = timeout(patience, self.response.next()).await.ok()??.unwrap();
            self.lines.extend(
                serde_json::Deserializer::from_slice(&chunk).into_iter::<Value>().map(Result::unwrap),
            );
        }
        self.lines.pop_front()
    }

    /// Returns the answers that arrive until the stream is quiet, of which there must be `N`.
    async fn updates<const N: usize>(&mut self) -> [Value; N] {
        let mut answers = Vec::new();
        while let Some(line) = self.next_line(SETTLE_TIME).await {
            answers.push(line["answer"][1].clone());
        }
        answers.try_into().unwrap()
    }

    /// Returns the message with which the stream ends.
    async fn error(&mut self) -> String {
        loop {
            if let Some(message) = self.next_line(CERTIFICATE_LIFETIME * 2).await.unwrap()["error"].as_str() {
                assert!(self.response.next().await.is_none());
                return message.to_owned();
            }
        }
    }
}

fn key(name: &str) -> ObjectKey {
    let (namespace, name) = name.split_once('/').unwrap();
    ObjectKey::new(namespace, name)
}

fn certificate(policy: &str) -> PeerCertificate {
    let now = Timestamp::now().as_second();
    let lifetimes = IdentityLifetimes::new(CERTIFICATE_LIFETIME * 24, CERTIFICATE_LIFETIME).unwrap();
    let signer =
        IdentitySigner::new("cluster.local".to_owned(), vec!["issuer".to_owned()], lifetimes).unwrap();
    signer.load(&CaSet::generate("CA", 86_400, now).unwrap(), now).unwrap();
    let subject = CertSubject {
        namespace: "shop".to_owned(),
        service_account: "web".to_owned(),
        policy: policy.to_owned(),
        stores: vec!["store".to_owned()],
    };
    let pem =
        signer.sign(&subject, &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(), now).unwrap();
    PeerCertificate(CertificateDer::from_pem_slice(pem.as_bytes()).unwrap())
}
