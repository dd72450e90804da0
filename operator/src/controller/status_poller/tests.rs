use std::{
    convert::Infallible,
    net::Ipv4Addr,
    sync::{Arc, Mutex},
};

use axum::{Router, http::StatusCode, routing::get};
use hyper::{Request, Response};
use kube::client::Body;
use operator_injection::index::{OwnedKind, OwnedObjectInfo, PodInfo};
use serde_json::json;
use tokio::net::TcpListener;

use super::*;
use crate::controller::{programmed::programmed_condition, testing};

/// Returns a client whose mock API server lists no pods.
fn client() -> Client {
    let server = tower::service_fn(async |_: Request<Body>| {
        let list = json!({"apiVersion": "v1", "kind": "PodList", "metadata": {}, "items": []});
        Ok::<_, Infallible>(Response::new(Body::from(list.to_string().into_bytes())))
    });
    Client::new(server, "default")
}

/// Stores a ConfigMap with this configuration in the index.
fn apply_config(index: &Index, text: &str) -> DesiredConfig {
    let desired = DesiredConfig::new(1, text);
    let info = OwnedObjectInfo {
        policy: ObjectKey::new("a", "data"),
        uid: "u".to_owned(),
        digest: Default::default(),
        identity_bundle_digest: None,
        config_hash: desired.hash.clone(),
        mesh: None,
        store: None,
    };
    index.owned_objects(OwnedKind::ConfigMap).set(ObjectKey::new("a", "sidecar-data"), Some(info));
    desired
}

/// Builds an index with one policy and, for each `n` in `hosts`, a pod named `n` at 127.0.0.n.
fn index_with_pods(hosts: &[u8]) -> (Index, ObjectKey) {
    let index = Index::default();
    let policy = ObjectKey::new("a", "data");
    testing::add_policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    let mut reports = SidecarReports::from_states(DesiredConfig::default(), &[], false);
    for host in hosts {
        let pod = host.to_string();
        testing::add_pod(&index, "a", &pod, &[("sidecar.io/injected-policy", "data")]);
        let address = Some(Ipv4Addr::new(127, 0, 0, *host).into());
        let sync_status = SidecarSyncStatus {
            pod: pod.clone(),
            state: ConfigSyncState::Pending,
            problem: None,
            has_symptoms: false,
            mesh: None,
            address,
            state_since: Instant::now(),
        };
        reports.by_pod.insert(pod, sync_status);
    }
    index.sidecar_reports.set(policy.clone(), Some(reports));
    (index, policy)
}

/// Binds the same port on 127.0.0.1 and 127.0.0.2, retrying if it is in use on the second address.
async fn two_listeners() -> [TcpListener; 2] {
    loop {
        let first = TcpListener::bind((Ipv4Addr::new(127, 0, 0, 1), 0)).await.unwrap();
        let port = first.local_addr().unwrap().port();
        if let Ok(second) = TcpListener::bind((Ipv4Addr::new(127, 0, 0, 2), port)).await {
            return [first, second];
        }
    }
}

async fn serve(router: Router) -> u16 {
    serve_at(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap(), router)
}

fn serve_at(listener: TcpListener, router: Router) -> u16 {
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move { axum::serve(listener, router).await });
    port
}

fn states(index: &Index, policy: &ObjectKey) -> Vec<(String, ConfigSyncState)> {
    let reports = index.sidecar_reports.get(policy).unwrap();
    let mut states: Vec<_> = reports
        .by_pod
        .values()
        .map(|sync_status| (sync_status.pod.clone(), sync_status.state.clone()))
        .collect();
    states.sort_by(|a, b| a.0.cmp(&b.0));
    states
}

#[tokio::test]
async fn polls_status_of_each_sidecar() {
    let (index, policy) = index_with_pods(&[1, 2, 3]);
    let desired = apply_config(&index, "new");
    let hash = desired.hash.unwrap();
    let rejecting = json!({"hash": "0", "refused": [{"hash": hash, "problems": ["port 80 is taken"]}]});
    let [first, second] = two_listeners().await;
    let port = serve_at(first, Router::new().route("/status", get(async move || rejecting.to_string())));
    serve_at(second, Router::new().route("/status", get(async move || json!({"hash": hash}).to_string())));

    let status_poller = StatusPoller { client: client(), port };
    let next = status_poller.poll(&policy, &index).await.unwrap();
    assert_eq!(next, Some(MIN_POLL_INTERVAL), "an out-of-date sidecar is polled again soon");
    let rejected = ConfigSyncState::Rejected("port 80 is taken".to_owned());
    let expected = [("1", rejected), ("2", ConfigSyncState::Current), ("3", ConfigSyncState::Pending)];
    assert_eq!(states(&index, &policy), expected.map(|(pod, state)| (pod.to_owned(), state)));
    assert_eq!(index.work_queue.take_now().policies.len(), 1, "the policy is requeued to update its status");
}

#[tokio::test]
async fn polls_mesh_report_of_meshed_pods() {
    let (index, policy) = index_with_pods(&[1, 2]);
    for pod in ["1", "2"] {
        let annotations =
            [("sidecar.io/injected-policy", "data"), ("sidecar.io/mesh", r#"{"capture":"Transparent"}"#)];
        testing::add_pod(&index, "a", pod, &annotations);
    }
    let status = json!({"hash": apply_config(&index, "new").hash}).to_string();
    let old = Router::new().route("/status", get(async move || status));
    let [first, second] = two_listeners().await;
    let port = serve_at(first, old.clone().route("/mesh", get(async || r#"{"mode":"Strict"}"#)));
    serve_at(second, old);

    let next = StatusPoller { client: client(), port }.poll(&policy, &index).await.unwrap();
    assert!(next.unwrap() <= Duration::from_secs(60), "a report covers only a minute");
    let reports = index.sidecar_reports.get(&policy).unwrap();
    let [new, old] = ["1", "2"].map(|pod| &reports.by_pod[pod]);
    let summary = operator_injection::sidecar_report::MeshSummary {
        mode: crds::settings::MeshMode::Strict,
        ..Default::default()
    };
    assert_eq!((&new.mesh, &new.problem), (&Some(summary), &None));
    assert_eq!(old.mesh, None);
}

#[tokio::test]
async fn problems_and_denials_are_symptoms() {
    let edge = |denied| json!({"edges": [{"direction": "Inbound", "peer": "a/b", "service": "", "port": 80, "protocol": "Tcp", "transport": "Tls", "denied": denied}]});
    for (problems, mesh, expected) in [
        (json!([]), edge(0), false),
        (json!([{"code": "ServerErrors"}]), edge(0), true),
        (json!([]), edge(1), true),
    ] {
        let (index, policy) = index_with_pods(&[1]);
        let annotations =
            [("sidecar.io/injected-policy", "data"), ("sidecar.io/mesh", r#"{"capture":"HostsFile"}"#)];
        testing::add_pod(&index, "a", "1", &annotations);
        let status = json!({"hash": apply_config(&index, "new").hash, "problems": problems}).to_string();
        let router = Router::new().route("/status", get(async move || status));
        let port = serve(router.route("/mesh", get(async move || mesh.to_string()))).await;
        StatusPoller { client: client(), port }.poll(&policy, &index).await.unwrap();
        assert_eq!(index.sidecar_reports.get(&policy).unwrap().by_pod["1"].has_symptoms, expected);
    }
}

#[tokio::test]
async fn polls_starting_sidecar_again() {
    let (index, policy) = index_with_pods(&[1]);
    let hash = apply_config(&index, "new").hash.unwrap();
    let starting = json!({"hash": hash, "starting": true, "remarks": ["waiting for a certificate"]});
    let port = serve(Router::new().route("/status", get(async move || starting.to_string()))).await;
    let next = StatusPoller { client: client(), port }.poll(&policy, &index).await.unwrap();
    assert_eq!(
        (next, states(&index, &policy)),
        (Some(MIN_POLL_INTERVAL), vec![("1".to_owned(), ConfigSyncState::Pending)])
    );
    assert!(
        index.sidecar_reports.get(&policy).unwrap().by_pod.values().all(|status| status.problem.is_none())
    );
}

#[tokio::test]
async fn skips_current_sidecar_until_config_changes() {
    let (index, policy) = index_with_pods(&[1]);
    let desired = apply_config(&index, "new");
    let status = json!({"hash": desired.hash}).to_string();
    let port = serve(Router::new().route("/status", get(async move || status))).await;
    let status_poller = StatusPoller { client: client(), port };
    let next = status_poller.poll(&policy, &index).await.unwrap().unwrap();
    assert!(next > POLL_INTERVAL - MIN_POLL_INTERVAL, "{next:?}");
    assert!(index.sidecar_reports.get(&policy).unwrap().propagation_complete);

    let unreachable = StatusPoller { client: client(), port: serve(Router::new()).await };
    unreachable.poll(&policy, &index).await.unwrap();
    assert_eq!(states(&index, &policy)[0].1, ConfigSyncState::Current);
    apply_config(&index, "newer");
    unreachable.poll(&policy, &index).await.unwrap();
    assert_eq!(states(&index, &policy)[0].1, ConfigSyncState::Pending);
    assert!(!index.sidecar_reports.get(&policy).unwrap().propagation_complete);

    testing::remove_pod(&index, "a", "1");
    assert_eq!(status_poller.poll(&policy, &index).await.unwrap(), None);
    assert!(index.sidecar_reports.get(&policy).is_none(), "the reports of a deleted policy are dropped");
}

#[tokio::test]
async fn ignores_non_sidecar_response() {
    let (index, policy) = index_with_pods(&[1]);
    apply_config(&index, "new");
    let error = Router::new().fallback(async || (StatusCode::INTERNAL_SERVER_ERROR, "no"));
    for router in [error, Router::new().fallback(async || "<html>")] {
        let status_poller = StatusPoller { client: client(), port: serve(router).await };
        status_poller.poll(&policy, &index).await.unwrap();
        assert_eq!(states(&index, &policy)[0].1, ConfigSyncState::Pending);
    }
}

#[tokio::test(start_paused = true)]
async fn pending_ends_at_propagation_timeout() {
    let sync_status = |state: ConfigSyncState| SidecarSyncStatus {
        pod: "a".to_owned(),
        state,
        problem: None,
        has_symptoms: false,
        mesh: None,
        address: None,
        state_since: Instant::now(),
    };
    let pending = sync_status(ConfigSyncState::Pending);
    let current = sync_status(ConfigSyncState::Current);
    let desired = DesiredConfig::new(2, "new");
    let behind = SidecarReport(Default::default());
    for (after, outdated_state, unresponsive_state) in [
        (PROPAGATION_TIMEOUT - MIN_POLL_INTERVAL, ConfigSyncState::Pending, ConfigSyncState::Pending),
        (PROPAGATION_TIMEOUT, ConfigSyncState::Outdated, ConfigSyncState::Unresponsive),
    ] {
        let now = pending.state_since + after;
        assert_eq!(next_sync_state(Some(&behind), &desired, Some(&pending), now).0, outdated_state);
        assert_eq!(next_sync_state(None, &desired, Some(&pending), now).0, unresponsive_state);
        assert_eq!(
            next_sync_state(None, &desired, Some(&current), now),
            (ConfigSyncState::Pending, now),
            "a single failed poll is tolerated"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn poll_backoff_grows_for_unresponsive_sidecar() {
    let start = Instant::now();
    let sync_status = |state: ConfigSyncState| SidecarSyncStatus {
        pod: "a".to_owned(),
        state,
        problem: None,
        has_symptoms: false,
        mesh: None,
        address: None,
        state_since: start,
    };
    let statuses = [sync_status(ConfigSyncState::Current), sync_status(ConfigSyncState::Unresponsive)];
    let after = |seconds: u64| next_poll_delay(statuses.iter(), start + Duration::from_secs(seconds), start);
    assert_eq!([after(1), after(20)], [MIN_POLL_INTERVAL, Duration::from_secs(20)]);
    assert!(after(48) <= POLL_INTERVAL.mul_f64(0.3), "a full poll is due by then");
}

#[tokio::test]
async fn refreshes_ip_of_unresponsive_sidecar() {
    let lookups: Arc<Mutex<u32>> = Arc::default();
    let count = Arc::clone(&lookups);
    let server = tower::service_fn(move |_: Request<Body>| {
        *count.lock().unwrap() += 1;
        let list = json!({"apiVersion": "v1", "kind": "PodList", "metadata": {}, "items": []});
        std::future::ready(Ok::<_, Infallible>(Response::new(Body::from(list.to_string().into_bytes()))))
    });
    let (index, policy) = index_with_pods(&[1]);
    let desired = apply_config(&index, "new");
    let status = json!({"hash": desired.hash}).to_string();
    let port = serve(Router::new().route("/status", get(async move || status))).await;
    let status_poller = StatusPoller { client: Client::new(server, "default"), port };
    status_poller.poll(&policy, &index).await.unwrap();
    status_poller.poll(&policy, &index).await.unwrap();
    assert_eq!(*lookups.lock().unwrap(), 0, "the cached IP still responds");
    apply_config(&index, "newer");
    let unreachable = StatusPoller { port: serve(Router::new()).await, ..status_poller };
    unreachable.poll(&policy, &index).await.unwrap();
    assert_eq!(*lookups.lock().unwrap(), 0);
    unreachable.poll(&policy, &index).await.unwrap();
    assert_eq!(*lookups.lock().unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn refreshes_ip_after_persistent_hash_mismatch() {
    let lookups: Arc<Mutex<u32>> = Arc::default();
    let count = Arc::clone(&lookups);
    let server = tower::service_fn(move |_: Request<Body>| {
        *count.lock().unwrap() += 1;
        let list = json!({"apiVersion": "v1", "kind": "PodList", "metadata": {}, "items": []});
        std::future::ready(Ok::<_, Infallible>(Response::new(Body::from(list.to_string().into_bytes()))))
    });
    let (index, policy) = index_with_pods(&[1]);
    apply_config(&index, "new");
    let port =
        serve(Router::new().route("/status", get(async || json!({"hash": "other"}).to_string()))).await;
    let status_poller = StatusPoller { client: Client::new(server, "default"), port };
    status_poller.poll(&policy, &index).await.unwrap();
    tokio::time::advance(PROPAGATION_TIMEOUT).await;
    status_poller.poll(&policy, &index).await.unwrap();
    assert_eq!(*lookups.lock().unwrap(), 0, "the configuration may still be propagating");
    status_poller.poll(&policy, &index).await.unwrap();
    assert_eq!(*lookups.lock().unwrap(), 1);
}

/// The namespace may have thousands of unrelated pods.
#[tokio::test]
async fn uses_label_selector_if_all_pods_labeled() {
    let queries: Arc<Mutex<Vec<String>>> = Arc::default();
    let log = Arc::clone(&queries);
    let server = tower::service_fn(move |request: Request<Body>| {
        log.lock().unwrap().push(request.uri().query().unwrap_or_default().to_owned());
        let list = json!({"apiVersion": "v1", "kind": "PodList", "metadata": {}, "items": []});
        std::future::ready(Ok::<_, Infallible>(Response::new(Body::from(list.to_string().into_bytes()))))
    });
    let status_poller = StatusPoller { client: Client::new(server, "default"), port: 1 };
    let (index, policy) = index_with_pods(&[]);
    apply_config(&index, "new");
    let injected = [("sidecar.io/injected-policy", "data")];
    for labels in [vec![("sidecar.io/kv-group", "data")], vec![]] {
        let labels = labels.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        testing::add_pod(&index, "a", "old", &injected);
        let pod = PodInfo { labels, ..(*index.pods.get(&ObjectKey::new("a", "old")).unwrap()).clone() };
        index.apply_pod_changes(&Vec::from_iter(index.pods.set(ObjectKey::new("a", "old"), Some(pod))));
        status_poller.poll(&policy, &index).await.unwrap();
    }
    let queries = queries.lock().unwrap();
    assert!(queries[0].contains("labelSelector=sidecar.io%2Fkv-group%3Ddata"), "{queries:?}");
    assert!(!queries[1].contains("labelSelector"), "{queries:?}");
}

#[tokio::test(start_paused = true)]
async fn sidecar_that_never_started_is_not_unreachable() {
    for (container, reason, text) in
        [("waiting", "Pending", "pod web has not started"), ("running", "Unreachable", "NetworkPolicy")]
    {
        let (index, policy) = index_with_pods(&[]);
        testing::add_pod(&index, "a", "web", &[("sidecar.io/injected-policy", "data")]);
        let desired = apply_config(&index, "new");
        let status = json!({"initContainerStatuses": [{"name": "sidecar", "state": {container: {}}}]});
        let pods = json!({"metadata": {}, "items": [{"metadata": {"uid": "web"}, "status": status}]});
        let poller = StatusPoller::new(testing::mock_api_server(vec![("/api/v1/namespaces/a/pods", pods)]).0);
        poller.poll(&policy, &index).await.unwrap();
        tokio::time::advance(PROPAGATION_TIMEOUT).await;
        poller.poll(&policy, &index).await.unwrap();
        let condition = programmed_condition(1, index.sidecar_reports.get(&policy).as_deref(), &desired);
        assert!(condition.reason == reason && condition.message.contains(text), "{condition:?}");
    }
}
