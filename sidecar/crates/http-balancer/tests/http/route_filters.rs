//! The filters of individual backends, and the CORS filter.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use sidecar_http_types::message::MAX_HEAD_BYTES;
use testkit::wait_until;

use crate::{
    routes::{start_with_routes, start_with_two_sites},
    support::{HttpMessage, MockBackend, TestSidecar, TestSite},
};

pub(crate) async fn request(sidecar: &TestSidecar, line: &str, headers: &str) -> HttpMessage {
    let mut client = sidecar.client().await;
    client.send(format!("{line} HTTP/1.1\r\nHost: a\r\n{headers}\r\n")).await;
    client.receive().await.unwrap()
}

fn lines_with_prefix<'a>(message: &'a HttpMessage, prefix: &str) -> Vec<&'a str> {
    message.headers.iter().map(|line| line.trim_end()).filter(|line| line.starts_with(prefix)).collect()
}

fn set_request_header(name: &str, value: &str) -> Value {
    json!({"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [{"name": name, "value": value}]}})
}

/// Flagger writes these rules for a canary with session affinity.
#[tokio::test]
async fn canary_cookie_pins_client() {
    let cookie = json!({"name": "Set-Cookie", "value": "canary=xyz; Max-Age=60"});
    let add_cookie = json!({"type": "ResponseHeaderModifier", "responseHeaderModifier": {"add": [cookie]}});
    let has_cookie =
        json!({"headers": [{"type": "RegularExpression", "name": "Cookie", "value": ".*canary.*xyz.*"}]});
    let (sidecar, _backends) = start_with_two_sites(json!([
        {"name": "sticky", "matches": [has_cookie], "backendRefs": [{"name": "one", "weight": 0}, {"name": "two"}]},
        {"name": "split", "backendRefs": [{"name": "one"}, {"name": "two", "filters": [add_cookie]}]},
    ]))
    .await;
    let mut seen = BTreeSet::new();
    while seen.len() < 2 {
        let response = sidecar.get("/").await;
        let expected = (response.text() == "two").then_some("canary=xyz; Max-Age=60");
        assert_eq!(response.header("set-cookie"), expected);
        seen.insert(response.text());
    }
    assert_eq!(request(&sidecar, "GET /", "Cookie: a=b; canary=xyz\r\n").await.text(), "two");
}

#[tokio::test]
async fn backend_filters_apply_after_route_filters() {
    let rewrite_host = json!({"type": "URLRewrite", "urlRewrite": {"hostname": "b.example"}});
    let rewrite_path = json!({"type": "URLRewrite", "urlRewrite": {"path": {"type": "ReplaceFullPath", "replaceFullPath": "/new"}}});
    let mirror = json!({"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "two"}}});
    let backend =
        json!({"name": "one", "filters": [set_request_header("X-Level", "backend"), rewrite_path, mirror]});
    let filters = json!([set_request_header("X-Level", "route"), rewrite_host]);
    let (sidecar, [one, two]) =
        start_with_two_sites(json!([{"name": "all", "filters": filters, "backendRefs": [backend]}])).await;
    assert_eq!(request(&sidecar, "GET /old", "X-Level: client\r\n").await.text(), "one");
    let received = &one.requests()[0];
    assert_eq!(
        (received.start_line.as_str(), received.header("host")),
        ("GET /new HTTP/1.1", Some("b.example"))
    );
    assert_eq!(lines_with_prefix(received, "x-level"), ["x-level: backend"]);
    wait_until("the mirrored request", || two.requests().len() == 1).await;
}

#[tokio::test]
async fn site_can_be_listed_with_different_filters() {
    let redirect = json!({"type": "RequestRedirect", "requestRedirect": {"hostname": "b.example"}});
    let backends = json!([{"name": "one"}, {"name": "one", "filters": [redirect]}]);
    let (sidecar, _backends) = start_with_two_sites(json!([{"name": "all", "backendRefs": backends}])).await;
    let mut statuses = BTreeSet::new();
    while statuses.len() < 2 {
        statuses.insert(sidecar.get("/").await.status());
    }
    assert_eq!(statuses, [200, 302].into());
    for code in ["2xx", "3xx"] {
        let series = format!(
            "sidecar_http_route_requests_total{{listener=\"test\",route=\"all\",site=\"one\",code=\"{code}\"}}"
        );
        wait_until(&series, || sidecar.metric(&series) >= Some(1.0)).await;
    }
}

/// Starts a route with a CORS filter. Its backend allows every origin, and `/down` has no backend.
async fn start_with_cors(cors: Value) -> (TestSidecar, MockBackend) {
    let backend = MockBackend::returning(
        "HTTP/1.1 200 OK\r\nAccess-Control-Allow-Origin: *\r\nX-Id: 7\r\nContent-Length: 0\r\n\r\n",
    )
    .await;
    let filters = json!([{"type": "CORS", "cors": cors}]);
    let routes = json!([
        {"name": "down", "matches": [{"path": {"value": "/down"}}], "filters": filters, "backendRefs": [{"name": "two"}]},
        {"name": "all", "filters": filters},
    ]);
    let one = TestSite::new("one", &[backend.address]);
    (start_with_routes(one, TestSite::new("two", &[]), routes, json!({})).await, backend)
}

const PREFLIGHT: &str = "Access-Control-Request-Method: PUT\r\nAccess-Control-Request-Headers: x-a, x-b\r\n";

#[tokio::test]
async fn cors_answers_preflight() {
    let cors = json!({"allowOrigins": ["https://*.example"], "allowMethods": ["PUT", "DELETE"], "allowHeaders": ["x-a"]});
    let (sidecar, backend) = start_with_cors(cors).await;
    let allowed =
        request(&sidecar, "OPTIONS /", &format!("Origin: https://shop.example\r\n{PREFLIGHT}")).await;
    assert_eq!(
        lines_with_prefix(&allowed, "access-"),
        [
            "access-control-allow-origin: https://shop.example",
            "access-control-allow-methods: PUT, DELETE",
            "access-control-allow-headers: x-a",
            "access-control-max-age: 5",
        ]
    );
    let denied = request(&sidecar, "OPTIONS /", &format!("Origin: https://other.test\r\n{PREFLIGHT}")).await;
    assert_eq!(
        (allowed.status(), denied.status(), lines_with_prefix(&denied, "access-")),
        (200, 200, vec![])
    );
    assert!(backend.requests().is_empty());
    request(&sidecar, "OPTIONS /", "Origin: https://shop.example\r\n").await;
    assert_eq!(
        backend.requests().len(),
        1,
        "an OPTIONS request without a requested method is not a preflight"
    );
}

#[tokio::test]
async fn cors_replaces_backend_headers() {
    let (sidecar, _backend) = start_with_cors(json!({"allowOrigins": ["https://shop.example"]})).await;
    let allowed = "access-control-allow-origin: https://shop.example";
    for (line, headers, expected) in [
        ("GET /", "Origin: https://shop.example\r\n", vec![allowed]),
        ("GET /down", "Origin: https://shop.example\r\n", vec![allowed]),
        ("GET /", "Origin: https://other.test\r\n", vec![]),
        ("GET /", "", vec![]),
    ] {
        let response = request(&sidecar, line, headers).await;
        assert_eq!(lines_with_prefix(&response, "access-"), expected, "{line} {headers}");
        assert_eq!(response.header("vary"), Some("Origin"));
    }
}

#[tokio::test]
async fn cors_with_credentials_sends_no_wildcard() {
    let all = json!(["*"]);
    let cors = json!({
        "allowOrigins": all, "allowMethods": all, "allowHeaders": all, "exposeHeaders": all, "allowCredentials": true,
    });
    let (sidecar, _backend) = start_with_cors(cors).await;
    let preflight = request(&sidecar, "OPTIONS /", &format!("Origin: http://a.test\r\n{PREFLIGHT}")).await;
    for (name, expected) in
        [("origin", "http://a.test"), ("credentials", "true"), ("methods", "PUT"), ("headers", "x-a, x-b")]
    {
        assert_eq!(preflight.header(&format!("access-control-allow-{name}")), Some(expected));
    }
    let response = request(&sidecar, "GET /", "Origin: http://a.test\r\n").await;
    assert!(
        response.header("access-control-expose-headers").unwrap().contains("X-Id"),
        "{:?}",
        response.headers
    );
}

/// Returns a route whose CORS filter allows only the origin `https://NAME.example`.
fn cors_route(name: &str, route_match: &Value) -> Value {
    let cors = json!({
        "allowOrigins": [format!("https://{name}.example")], "allowCredentials": true,
        "allowMethods": ["*"], "allowHeaders": ["*"], "exposeHeaders": ["*"],
    });
    json!({"name": name, "matches": [route_match], "filters": [{"type": "CORS", "cors": cors}]})
}

#[tokio::test]
async fn preflight_uses_route_of_announced_request() {
    let with_header =
        |path, name, value| json!({"path": {"value": path}, "headers": [{"name": name, "value": value}]});
    let (sidecar, _backends) = start_with_two_sites(json!([
        cors_route("put", &json!({"method": "PUT"})),
        cors_route("delete", &json!({"method": "DELETE"})),
        cors_route("red", &with_header("/team", "X-Team", "red")),
        cors_route("blue", &with_header("/team", "X-Team", "blue")),
        cors_route("cookie", &with_header("/beta", "Cookie", "beta=1")),
        cors_route("host", &with_header("/host", "Host", "b")),
        cors_route("own", &json!({"path": {"value": "/own"}, "method": "PUT"})),
        {"name": "options", "matches": [{"path": {"value": "/own"}, "method": "OPTIONS"}]},
        {"name": "plain", "matches": [{"path": {"value": "/team"}}]},
    ]))
    .await;
    for (origin, method, path, headers, expected) in [
        ("put", "PUT", "/a/b", "", "allowed"),
        ("delete", "DELETE", "/", "", "allowed"),
        ("put", "DELETE", "/", "", "denied"),
        ("put", "PATCH", "/", "", "no route"),
        ("red", "GET", "/team", "x-a,x-team", "allowed"),
        ("blue", "GET", "/team/a", "X-Team", "allowed"),
        ("put", "PUT", "/team", "x-team", "denied"),
        ("red", "GET", "/team", "x-a", "forwarded"),
        ("cookie", "POST", "/beta", "", "allowed"),
        ("host", "POST", "/host", "", "no route"),
        ("own", "PUT", "/own", "", "forwarded"),
    ] {
        let lines = format!(
            "Origin: https://{origin}.example\r\nAccess-Control-Request-Method: {method}\r\n\
             Access-Control-Request-Headers: {headers}\r\n"
        );
        let response = request(&sidecar, &format!("OPTIONS {path}"), &lines).await;
        let outcome =
            match (response.status(), &*response.text(), response.header("access-control-allow-origin")) {
                (200, "", Some(_)) => "allowed",
                (200, "", None) => "denied",
                (200, "one", None) => "forwarded",
                (404, _, None) => "no route",
                other => panic!("{other:?}"),
            };
        assert_eq!(outcome, expected, "{path} {lines}");
    }
}

#[tokio::test]
async fn own_responses_have_cors_headers() {
    let backend = MockBackend::named("one").await;
    let denial = "HTTP/1.1 401 No\r\nAccess-Control-Allow-Origin: *\r\nContent-Length: 0\r\n\r\n";
    let authorizer = MockBackend::returning(denial).await;
    let external =
        json!({"authentication": {"external": {"url": format!("http://{}/", authorizer.address)}}});
    let large_header = format!("X-Large: {}\r\n", "x".repeat(MAX_HEAD_BYTES));
    for (settings, weight, headers, status) in [
        (json!({}), 1, "Content-Length: x\r\n", 400),
        (external, 1, "", 401),
        (json!({"maxBodySize": "1Ki"}), 1, "Content-Length: 2000\r\n", 413),
        (json!({"rateLimits": [{"name": "all", "requests": 1, "per": "1h"}]}), 1, "", 429),
        (json!({}), 1, large_header.as_str(), 431),
        (json!({}), 0, "", 503),
    ] {
        let mut route = cors_route("shop", &json!({"method": "POST"}));
        route["backendRefs"] = json!([{"name": "one", "weight": weight}]);
        let one = TestSite::new("one", &[backend.address]);
        let sidecar = start_with_routes(one, TestSite::new("two", &[]), json!([route]), settings).await;
        let foreign = request(&sidecar, "POST /", &format!("Origin: https://other.test\r\n{headers}")).await;
        assert_eq!(foreign.header("access-control-allow-origin"), None, "{status}");
        let response =
            request(&sidecar, "POST /", &format!("Origin: https://shop.example\r\n{headers}")).await;
        assert_eq!(
            (
                response.status(),
                lines_with_prefix(&response, "access-control-allow-origin"),
                response.header("vary")
            ),
            (status, vec!["access-control-allow-origin: https://shop.example"], Some("Origin"))
        );
        if status == 429 {
            assert!(response.header("access-control-expose-headers").unwrap().contains("Retry-After"));
        }
    }
}
