//! Session persistence of routes.

use serde_json::{Value, json};

use crate::{
    route_filters::request,
    routes::start_with_routes,
    support::{MockBackend, TestSidecar, TestSite, stop_backend, with_step_timeout},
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
