//! Session persistence of routes.

use serde_json::{Value, json};
use sidecar_core::balance::{BackendSet, Endpoint, stable_hash};

use crate::{
    route_filters::request,
    routes::start_with_routes,
    support::{MockBackend, TestSidecar, TestSite, stop_backend, wait_until, with_step_timeout},
};

async fn start(backends: &[MockBackend], route: Value) -> TestSidecar {
    let addresses: Vec<_> = backends.iter().map(|backend| backend.address).collect();
    let (one, two) = addresses.split_at(2);
    let balance = json!({"balance": "RoundRobin"});
    start_with_routes(TestSite::new("one", one), TestSite::new("two", two), json!([route]), balance).await
}

async fn three_backends() -> Vec<MockBackend> {
    vec![MockBackend::named("0").await, MockBackend::named("1").await, MockBackend::named("2").await]
}

fn split_route(weights: [u32; 2]) -> Value {
    let backends = json!([{"name": "one", "weight": weights[0]}, {"name": "two", "weight": weights[1]}]);
    json!({"name": "all", "sessionPersistence": {"sessionName": "shop"}, "backendRefs": backends})
}

/// Sends a request, and returns the name of its backend and the `Cookie` line for a new session, if any.
async fn visit(sidecar: &TestSidecar, cookie: &str) -> (String, Option<String>) {
    let response = request(sidecar, "GET /", cookie).await;
    let new_cookie = response.header("set-cookie").and_then(|value| value.split(';').next());
    (response.text(), new_cookie.map(|cookie| format!("Cookie: other=1; {cookie}\r\n")))
}

#[tokio::test]
async fn session_outranks_weights_in_every_sidecar() {
    let backends = three_backends().await;
    let sidecar = start(&backends, split_route([1, 0])).await;
    let other = start(&backends, split_route([0, 1])).await;
    let (name, cookie) = visit(&sidecar, "").await;
    for sidecar in [&sidecar, &other].repeat(5) {
        assert_eq!(visit(sidecar, cookie.as_ref().unwrap()).await, (name.clone(), None));
    }
    assert_eq!(visit(&other, "Cookie: shop=invalid\r\n").await.0, "2");
}

#[tokio::test]
async fn session_moves_when_backend_fails() {
    let mut backends = three_backends().await;
    let sidecar = start(&backends, split_route([1, 0])).await;
    let (name, cookie) = visit(&sidecar, "").await;
    stop_backend(backends.remove(name.parse().unwrap())).await;
    let (new_name, new_cookie) = visit(&sidecar, &cookie.unwrap()).await;
    assert_eq!(new_name, if name == "0" { "1" } else { "0" });
    assert_eq!(visit(&sidecar, &new_cookie.unwrap()).await, (new_name, None));
}

#[tokio::test]
async fn session_ends_when_route_drops_site() {
    let backends = three_backends().await;
    let mut sidecar = start(&backends, split_route([1, 0])).await;
    let cookie = visit(&sidecar, "").await.1.unwrap();
    sidecar.reconfigure(|config| {
        config.routes[0].backend_refs.remove(0);
        config.routes[0].backend_refs[0].weight = 1;
    });
    with_step_timeout("the other site", async { while visit(&sidecar, &cookie).await.0 != "2" {} }).await;
}

/// A route that lists the site `one` once per weight. Each entry puts its index in the response header `X-Entry`.
fn repeated_site_route(weights: &[u32]) -> Value {
    let entries = weights.iter().enumerate().map(|(index, weight)| {
        let modifier = json!({"set": [{"name": "X-Entry", "value": index.to_string()}]});
        let filter = json!({"type": "ResponseHeaderModifier", "responseHeaderModifier": modifier});
        json!({"name": "one", "weight": weight, "filters": [filter]})
    });
    let backends: Vec<Value> = [json!({"name": "two", "weight": 0})].into_iter().chain(entries).collect();
    json!({"name": "all", "sessionPersistence": {"sessionName": "shop"}, "backendRefs": backends})
}

#[tokio::test]
async fn session_keeps_entry_of_repeated_site() {
    let backends = three_backends().await;
    let (name, cookie) = visit(&start(&backends, repeated_site_route(&[0, 1, 0])).await, "").await;
    let cookie = cookie.unwrap();
    // The last route no longer has the session's entry.
    for (weights, expected) in [(&[0, 1, 0][..], "1"), (&[1, 0, 1], "1"), (&[1], "0")] {
        let sidecar = start(&backends, repeated_site_route(weights)).await;
        let response = request(&sidecar, "GET /", &cookie).await;
        assert_eq!(response.header("x-entry"), Some(expected), "{weights:?}");
        assert_eq!((response.text(), response.header("set-cookie")), (name.clone(), None), "{weights:?}");
    }
}

#[tokio::test]
async fn permanent_cookie_has_max_age() {
    let backends = three_backends().await;
    let session = json!({"absoluteTimeout": "1h", "cookieConfig": {"lifetimeType": "Permanent"}});
    let sidecar = start(&backends, json!({"name": "all", "sessionPersistence": session})).await;
    let response = sidecar.get("/").await;
    let cookie = response.header("set-cookie").unwrap();
    assert!(cookie.ends_with("; Path=/; Max-Age=3600; HttpOnly; SameSite=Lax"), "{cookie}");
}

#[tokio::test]
async fn header_carries_session() {
    let backends = three_backends().await;
    let session = json!({"type": "Header", "sessionName": "X-Session"});
    let sidecar = start(&backends, json!({"name": "all", "sessionPersistence": session})).await;
    let first = sidecar.get("/").await;
    let header = format!("X-Session: {}\r\n", first.header("x-session").unwrap());
    for _ in 0..4 {
        assert_eq!(request(&sidecar, "GET /", &header).await.text(), first.text());
    }
}

/// Starts backends that fail `/unavailable`, never answer `/held`, and close a reused connection on `/stale`.
async fn faulty_backends() -> Vec<MockBackend> {
    let start = |name: usize| {
        MockBackend::start(move |mut connection| async move {
            let mut is_reused = false;
            while let Some(request) = connection.read_request().await {
                let status = match request.start_line.split(' ').nth(1).unwrap() {
                    "/unavailable" => 503,
                    "/held" => continue,
                    "/stale" if is_reused => return,
                    _ => 200,
                };
                connection.send(format!("HTTP/1.1 {status} X\r\nContent-Length: 1\r\n\r\n{name}")).await;
                is_reused = true;
            }
        })
    };
    vec![start(0).await, start(1).await, start(2).await]
}

#[tokio::test]
async fn session_survives_retries() {
    let backends = faulty_backends().await;
    let sidecar = start(&backends, split_route([1, 0])).await;
    let (name, cookie) = visit(&sidecar, "").await;
    let cookie = cookie.unwrap();
    let mut client = sidecar.client().await;
    for path in ["/", "/stale"] {
        client.send(format!("GET {path} HTTP/1.1\r\nHost: a\r\n{cookie}\r\n")).await;
        assert_eq!(client.receive().await.unwrap().text(), name, "{path}");
    }
    let failed = request(&sidecar, "GET /unavailable", &cookie).await;
    assert_eq!((failed.status(), failed.header("set-cookie")), (503, None));
    assert_eq!(visit(&sidecar, &cookie).await, (name, None));
}

#[tokio::test]
async fn session_survives_full_backend() {
    let backends = faulty_backends().await;
    let one = TestSite::new("one", &[backends[0].address, backends[1].address]);
    let limits = json!({"backendLimits": {"maxRequests": 1}});
    let sidecar =
        start_with_routes(one, TestSite::new("two", &[]), json!([split_route([1, 0])]), limits).await;
    let (name, cookie) = visit(&start(&backends, split_route([1, 0])).await, "").await;
    let cookie = cookie.unwrap();
    let mut client = sidecar.client().await;
    client.send(format!("GET /held HTTP/1.1\r\nHost: a\r\n{cookie}\r\n")).await;
    wait_until("the held request", || backends[name.parse::<usize>().unwrap()].requests().len() == 2).await;
    let substitute = if name == "0" { "1" } else { "0" };
    assert_eq!(visit(&sidecar, &cookie).await, (substitute.to_owned(), None));
}

#[tokio::test]
async fn session_stays_on_drained_backend() {
    let backends = three_backends().await;
    for route in [split_route([1, 0]), json!({"name": "all", "sessionPersistence": {}})] {
        let sidecar = start(&backends, route).await;
        let (name, cookie) = visit(&sidecar, "").await;
        let drained =
            Endpoint { weight: 0, ..Endpoint::new(backends[name.parse::<usize>().unwrap()].address) };
        let set = BackendSet { endpoints: vec![drained], synced: true, ..BackendSet::default() };
        sidecar.sites[0].send_backend_set(set);
        with_step_timeout("the drain", async { while matches!(&*visit(&sidecar, "").await.0, "0" | "1") {} })
            .await;
        assert_eq!(visit(&sidecar, &cookie.unwrap()).await, (name, None));
    }
}

#[tokio::test]
async fn cookie_cannot_select_site_of_other_route() {
    let backends = three_backends().await;
    let mut private = split_route([0, 1]);
    private["matches"] = json!([{"path": {"value": "/private"}}]);
    let routes = json!([private, {"name": "rest", "sessionPersistence": {"sessionName": "shop"}}]);
    let sites =
        json!([{"name": "one", "backends": []}, {"name": "two", "backends": [], "onlyByRoute": true}]);
    let one = TestSite::new("one", &[backends[0].address]);
    let two = TestSite::new("two", &[backends[2].address]);
    let sidecar = start_with_routes(one, two, routes, json!({"sites": sites})).await;
    let cookie = format!("Cookie: {}\r\n", sidecar.get("/private").await.header("set-cookie").unwrap());
    assert_eq!(visit(&sidecar, &cookie).await.0, "0");
}

#[tokio::test]
async fn token_format_is_stable() {
    let backends = three_backends().await;
    let sidecar = start(&backends, split_route([1, 0])).await;
    let address = stable_hash(backends[2].address.to_string().as_bytes());
    let token = format!("{:x}.{address:x}.6b000000.0", stable_hash(b"two"));
    for cookie in [format!("shop={token}"), format!("$Version=\"1\"; shop=\"{token}\";$Path=\"/\"")] {
        assert_eq!(visit(&sidecar, &format!("Cookie: {cookie}\r\n")).await, ("2".to_owned(), None));
    }
}

#[tokio::test]
async fn secure_cookie_is_cross_site_if_cors_allows_credentials() {
    let backend = MockBackend::named("0").await;
    for (credentials, scheme, expected) in
        [(true, "https", "=None; Secure"), (false, "https", "=Lax; Secure"), (true, "http", "=Lax")]
    {
        let filter =
            json!({"type": "CORS", "cors": {"allowOrigins": ["*"], "allowCredentials": credentials}});
        let routes = json!([{"name": "all", "sessionPersistence": {}, "filters": [filter]}]);
        let one = TestSite::new("one", &[backend.address]);
        let proxies = json!({"trustedProxies": ["127.0.0.1/32"]});
        let sidecar = start_with_routes(one, TestSite::new("two", &[]), routes, proxies).await;
        let response = request(&sidecar, "GET /", &format!("X-Forwarded-Proto: {scheme}\r\n")).await;
        assert!(response.header("set-cookie").unwrap().ends_with(expected), "{:?}", response.headers);
    }
}
