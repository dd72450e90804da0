use std::{
    convert::Infallible,
    net::Ipv4Addr,
    sync::{Arc, Mutex},
};

use axum::{Router, http::StatusCode, routing::get};
use hyper::{Request, Response};
use kube::client::Body;
use serde_json::json;
use tokio::net::TcpListener;

use super::*;
use crate::{
    controller::testing,
    index::{Kind, OwnedFact, PodFact},
};

/// This API server lists no addresses.
fn client() -> Client {
    let server = tower::service_fn(async |_: Request<Body>| {
        let list = json!({"apiVersion": "v1", "kind": "PodList", "metadata": {}, "items": []});
        Ok::<_, Infallible>(Response::new(Body::from(list.to_string().into_bytes())))
    });
    Client::new(server, "default")
}

/// Applies the configuration that these texts are the versions of.
fn apply(index: &Index, versions: &[&str]) -> DesiredConfig {
    let versions: Vec<String> = versions.iter().map(|version| (*version).to_owned()).collect();
    let desired = DesiredConfig::new(1, &versions);
    let fact = OwnedFact {
        policy: Key::new("a", "data"),
        uid: "u".to_owned(),
        digest: Default::default(),
        identity_bundle: None,
        configurations: desired.hashes.clone(),
    };
    index.owned(Kind::ConfigMap).set(Key::new("a", "sidecar-data"), Some(fact));
    desired
}

/// A policy with a pod for each of these addresses, whose number is the pod's name.
fn index(hosts: &[u8]) -> (Index, Key) {
    let (index, policy) = (Index::default(), Key::new("a", "data"));
    testing::policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    let mut reports = SidecarReports::of(DesiredConfig::default(), &[], false);
    for host in hosts {
        let pod = host.to_string();
        testing::pod(&index, "a", &pod, &[("sidecar.io/injected-policy", "data")]);
        let address = Some(Ipv4Addr::new(127, 0, 0, *host).into());
        let heard =
            Heard { pod: pod.clone(), state: State::Pending, remark: None, address, since: Instant::now() };
        reports.by_pod.insert(pod, heard);
    }
    index.reports.set(policy.clone(), Some(reports));
    (index, policy)
}

/// At one port of the first two pods' addresses. Another program may have a port at one of them.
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

fn states(index: &Index, policy: &Key) -> Vec<(String, State)> {
    let reports = index.reports.get(policy).unwrap();
    let mut states: Vec<_> =
        reports.by_pod.values().map(|heard| (heard.pod.clone(), heard.state.clone())).collect();
    states.sort_by(|a, b| a.0.cmp(&b.0));
    states
}

#[tokio::test]
async fn sidecars_of_every_release_are_asked_and_one_without_a_response_becomes_silent() {
    let (index, policy) = index(&[1, 2, 3]);
    let desired = apply(&index, &["new"]);
    let hash = desired.hashes.first().unwrap().clone();
    let refusing = json!({"hash": "0", "refused": [{"hash": hash, "problems": ["port 80 is taken"]}]});
    let [first, second] = two_listeners().await;
    let port = serve_at(first, Router::new().route("/status", get(async move || refusing.to_string())));
    let metrics = "sidecar_config_last_reload_success 1\nsidecar_config_generation 1\n";
    serve_at(second, Router::new().route("/metrics", get(async move || metrics)));

    let status_poller = StatusPoller { client: client(), port };
    let next = status_poller.poll(&policy, &index).await.unwrap();
    assert_eq!(next, Some(SOONEST), "a sidecar that does not run it is asked again soon");
    let refused = State::Refused("port 80 is taken".to_owned());
    let expected = [("1", refused), ("2", State::Current), ("3", State::Pending)];
    assert_eq!(states(&index, &policy), expected.map(|(pod, state)| (pod.to_owned(), state)));
    assert_eq!(index.work.take_now().policies.len(), 1, "the status has to show it");
}

#[tokio::test]
async fn polls_starting_sidecar_again() {
    let (index, policy) = index(&[1]);
    let hash = apply(&index, &["new"]).hashes.pop_first().unwrap();
    let starting = json!({"hash": hash, "starting": true});
    let port = serve(Router::new().route("/status", get(async move || starting.to_string()))).await;
    let next = StatusPoller { client: client(), port }.poll(&policy, &index).await.unwrap();
    assert_eq!((next, states(&index, &policy)), (Some(SOONEST), vec![("1".to_owned(), State::Pending)]));
}

#[tokio::test]
async fn a_sidecar_that_runs_the_configuration_is_not_asked_until_it_changes() {
    let (index, policy) = index(&[1]);
    let desired = apply(&index, &["new"]);
    let status = json!({"hash": desired.hashes.first()}).to_string();
    let port = serve(Router::new().route("/status", get(async move || status))).await;
    let status_poller = StatusPoller { client: client(), port };
    let next = status_poller.poll(&policy, &index).await.unwrap().unwrap();
    assert!(next > PERIOD - SOONEST, "{next:?}");
    assert!(index.reports.get(&policy).unwrap().settled);

    let unreachable = StatusPoller { client: client(), port: serve(Router::new()).await };
    unreachable.poll(&policy, &index).await.unwrap();
    assert_eq!(states(&index, &policy)[0].1, State::Current);
    apply(&index, &["newer"]);
    unreachable.poll(&policy, &index).await.unwrap();
    assert_eq!(states(&index, &policy)[0].1, State::Pending);
    assert!(!index.reports.get(&policy).unwrap().settled);

    testing::pod_gone(&index, "a", "1");
    assert_eq!(status_poller.poll(&policy, &index).await.unwrap(), None);
    assert!(index.reports.get(&policy).is_none(), "the reports of a deleted policy are dropped");
}

#[tokio::test]
async fn another_program_on_the_port_is_no_sidecar() {
    let (index, policy) = index(&[1]);
    apply(&index, &["new"]);
    let error = Router::new().fallback(async || (StatusCode::INTERNAL_SERVER_ERROR, "no"));
    for router in [error, Router::new().fallback(async || "<html>")] {
        let status_poller = StatusPoller { client: client(), port: serve(router).await };
        status_poller.poll(&policy, &index).await.unwrap();
        assert_eq!(states(&index, &policy)[0].1, State::Pending);
    }
}

#[tokio::test(start_paused = true)]
async fn a_configuration_has_its_time_to_arrive_and_no_more() {
    let heard = |state: State| Heard {
        pod: "a".to_owned(),
        state,
        remark: None,
        address: None,
        since: Instant::now(),
    };
    let (pending, current) = (heard(State::Pending), heard(State::Current));
    let desired = DesiredConfig::new(2, []);
    let behind = SidecarReport::Metrics { generation: 1, last_reload_success: true };
    for (after, former, silent) in
        [(ARRIVAL - SOONEST, State::Pending, State::Pending), (ARRIVAL, State::Behind, State::Silent)]
    {
        let now = pending.since + after;
        assert_eq!(state(Some(&behind), &desired, Some(&pending), now).0, former);
        assert_eq!(state(None, &desired, Some(&pending), now).0, silent);
        assert_eq!(
            state(None, &desired, Some(&current), now),
            (State::Pending, now),
            "one lost response changes nothing yet"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_unchanged_sidecar_is_asked_ever_less_often() {
    let start = Instant::now();
    let heard =
        |state: State| Heard { pod: "a".to_owned(), state, remark: None, address: None, since: start };
    let silent = [heard(State::Current), heard(State::Silent)];
    let after = |seconds: u64| next(silent.iter(), start + Duration::from_secs(seconds), start);
    assert_eq!([after(1), after(40)], [SOONEST, Duration::from_secs(40)]);
    assert!(after(290) <= PERIOD.mul_f64(0.3), "all of them are due by then");
}

#[tokio::test]
async fn the_address_of_a_sidecar_that_does_not_respond_is_asked_for_again() {
    let asked: Arc<Mutex<u32>> = Arc::default();
    let count = Arc::clone(&asked);
    let server = tower::service_fn(move |_: Request<Body>| {
        *count.lock().unwrap() += 1;
        let list = json!({"apiVersion": "v1", "kind": "PodList", "metadata": {}, "items": []});
        std::future::ready(Ok::<_, Infallible>(Response::new(Body::from(list.to_string().into_bytes()))))
    });
    let (index, policy) = index(&[1]);
    let desired = apply(&index, &["new"]);
    let status = json!({"hash": desired.hashes.first()}).to_string();
    let port = serve(Router::new().route("/status", get(async move || status))).await;
    let status_poller = StatusPoller { client: Client::new(server, "default"), port };
    status_poller.poll(&policy, &index).await.unwrap();
    status_poller.poll(&policy, &index).await.unwrap();
    assert_eq!(*asked.lock().unwrap(), 0, "it responds where it did before");
    apply(&index, &["newer"]);
    let gone = StatusPoller { port: serve(Router::new()).await, ..status_poller };
    gone.poll(&policy, &index).await.unwrap();
    assert_eq!(*asked.lock().unwrap(), 0);
    gone.poll(&policy, &index).await.unwrap();
    assert_eq!(*asked.lock().unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_address_where_the_sidecar_of_another_policy_responds_is_asked_for_again() {
    let asked: Arc<Mutex<u32>> = Arc::default();
    let count = Arc::clone(&asked);
    let server = tower::service_fn(move |_: Request<Body>| {
        *count.lock().unwrap() += 1;
        let list = json!({"apiVersion": "v1", "kind": "PodList", "metadata": {}, "items": []});
        std::future::ready(Ok::<_, Infallible>(Response::new(Body::from(list.to_string().into_bytes()))))
    });
    let (index, policy) = index(&[1]);
    apply(&index, &["new"]);
    let port =
        serve(Router::new().route("/status", get(async || json!({"hash": "other"}).to_string()))).await;
    let status_poller = StatusPoller { client: Client::new(server, "default"), port };
    status_poller.poll(&policy, &index).await.unwrap();
    tokio::time::advance(ARRIVAL).await;
    status_poller.poll(&policy, &index).await.unwrap();
    assert_eq!(*asked.lock().unwrap(), 0, "it may just be late");
    status_poller.poll(&policy, &index).await.unwrap();
    assert_eq!(*asked.lock().unwrap(), 1);
}

/// A namespace may have thousands of others.
#[tokio::test]
async fn the_api_server_looks_only_at_pods_with_the_policys_label_where_all_have_it() {
    let asked: Arc<Mutex<Vec<String>>> = Arc::default();
    let log = Arc::clone(&asked);
    let server = tower::service_fn(move |request: Request<Body>| {
        log.lock().unwrap().push(request.uri().query().unwrap_or_default().to_owned());
        let list = json!({"apiVersion": "v1", "kind": "PodList", "metadata": {}, "items": []});
        std::future::ready(Ok::<_, Infallible>(Response::new(Body::from(list.to_string().into_bytes()))))
    });
    let status_poller = StatusPoller { client: Client::new(server, "default"), port: 1 };
    let (index, policy) = index(&[]);
    apply(&index, &["new"]);
    let injected = [("sidecar.io/injected-policy", "data")];
    for labels in [vec![("sidecar.io/kv-group", "data")], vec![]] {
        let labels = labels.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        testing::pod(&index, "a", "old", &injected);
        let pod = PodFact { labels, ..(*index.pods.get(&Key::new("a", "old")).unwrap()).clone() };
        index.recount(&Vec::from_iter(index.pods.set(Key::new("a", "old"), Some(pod))));
        status_poller.poll(&policy, &index).await.unwrap();
    }
    let asked = asked.lock().unwrap();
    assert!(asked[0].contains("labelSelector=sidecar.io%2Fkv-group%3Ddata"), "{asked:?}");
    assert!(!asked[1].contains("labelSelector"), "{asked:?}");
}
