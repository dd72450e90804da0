//! Copies of requests for another site, which no client notices.

use serde_json::{Value, json};

use crate::support::{
    Backend, Sidecar, Site,
    h2::{H2Client, post},
    refusing, until,
};

/// A listener that copies all requests for `main` to `next`, which serves no other request.
async fn mirrored(main: &Backend, next: &[std::net::SocketAddr], more: Value) -> Sidecar {
    mirrored_by(json!({}), main, next, more).await
}

async fn mirrored_by(
    mut fields: Value,
    main: &Backend,
    next: &[std::net::SocketAddr],
    more: Value,
) -> Sidecar {
    let mut mirror = json!({"backendRef": {"name": "next"}});
    mirror.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let sites = [("main", false), ("next", true)]
        .map(|(name, only)| json!({"name": name, "backends": [], "onlyByRoute": only}));
    let filters = json!([{"type": "RequestMirror", "requestMirror": mirror}]);
    fields["sites"] = json!(sites);
    fields["routes"] = json!([{"name": "all", "filters": filters}]);
    let sites = vec![Site::new("main", &[main.address]), Site::new("next", next)];
    let sidecar = Sidecar::with_config(fields, sites);
    sidecar.ready().await;
    sidecar
}

fn counted(sidecar: &Sidecar, result: &str) -> Option<f64> {
    sidecar.metric(&format!("sidecar_http_mirrored_requests_total{{listener=\"test\",result=\"{result}\"}}"))
}

#[tokio::test]
async fn another_site_gets_the_same_requests_without_credentials() {
    for (more, has_credentials) in [(json!({}), false), (json!({"credentials": true}), true)] {
        let (main, next) = (Backend::named("main").await, Backend::named("next").await);
        let sidecar = mirrored(&main, &[next.address], more).await;
        let mut client = sidecar.client().await;
        let long = "x".repeat(600_000);
        let credentials = "Authorization: Bearer a\r\nCookie: b=c\r\n";
        for (fields, body) in [
            (String::new(), String::new()),
            ("Content-Length: 4\r\n".to_owned(), "body".to_owned()),
            (format!("Content-Length: {}\r\n", long.len()), long.clone()),
            ("Transfer-Encoding: chunked\r\n".to_owned(), "2\r\nbo\r\n2\r\ndy\r\n0\r\n\r\n".to_owned()),
        ] {
            client.send(format!("POST /a?b HTTP/1.1\r\nHost: a\r\n{credentials}{fields}\r\n{body}")).await;
            assert_eq!(client.receive().await.unwrap().text(), "main");
        }
        let http2 = H2Client::connect(sidecar.address()).await;
        assert_eq!(http2.send(post("/a?b"), "body").await.unwrap().text(), "main");
        until("all copies are sent", || counted(&sidecar, "Sent") == Some(5.0)).await;
        let bodies = |backend: &Backend| {
            let mut bodies: Vec<_> = backend.requests().into_iter().map(|request| request.body).collect();
            bodies.sort();
            bodies
        };
        assert!(bodies(&main) == bodies(&next) && bodies(&next).contains(&long.clone().into_bytes()));
        for request in next.requests() {
            assert_eq!(request.start, "POST /a?b HTTP/1.1");
            let found = ["authorization", "cookie"].map(|name| request.header(name).is_some());
            // The client in HTTP/2 sends none.
            assert!(found == [false; 2] || has_credentials, "{:?}", request.headers);
        }
        let with_cookie = next.requests().iter().filter(|request| request.header("cookie").is_some()).count();
        assert_eq!(with_cookie, if has_credentials { 4 } else { 0 });
    }
}

#[tokio::test]
async fn a_copy_has_no_key_of_the_listener() {
    let keys = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(keys.path(), "ada 0123456789abcdef\n").unwrap();
    let (main, next) = (Backend::named("main").await, Backend::named("next").await);
    let fields = json!({"authentication": {"apiKeys": {"file": keys.path(), "header": "X-Key"}}});
    let sidecar = mirrored_by(fields, &main, &[next.address], json!({})).await;
    let mut client = sidecar.client().await;
    client.send("GET / HTTP/1.1\r\nHost: a\r\nX-Key: 0123456789abcdef\r\nX-Other: a\r\n\r\n").await;
    assert_eq!(client.receive().await.unwrap().text(), "main");
    until("the copy is sent", || counted(&sidecar, "Sent") == Some(1.0)).await;
    let [main, next] = [main, next].map(|backend| {
        ["x-key", "x-other"].map(|name| backend.requests()[0].header(name).map(str::to_owned))
    });
    assert_eq!(main, ["0123456789abcdef", "a"].map(|value| Some(value.to_owned())));
    assert_eq!(next, [None, Some("a".to_owned())]);
}

#[tokio::test]
async fn a_site_that_is_down_or_takes_nothing_delays_no_request() {
    let stuck = Backend::start(|mut visit| async move {
        visit.head().await;
        std::future::pending::<()>().await;
    })
    .await;
    for next in [refusing(), stuck.address] {
        let main = Backend::named("main").await;
        let sidecar = mirrored(&main, &[next], json!({})).await;
        let mut client = sidecar.client().await;
        // Well above what the copy's buffer (4 MiB) and the kernel's socket buffers (up to 10 MiB) hold together.
        let body = "x".repeat(24 << 20);
        let (first, rest) = body.split_at(1024);
        let length = body.len();
        client.send(format!("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{first}")).await;
        // A copy whose buffer overflows while it connects is never sent.
        until("the copy has started", || next != stuck.address || !stuck.requests().is_empty()).await;
        client.send(rest).await;
        assert_eq!(client.receive().await.unwrap().text(), "main");
        assert_eq!(main.requests()[0].body.len(), body.len());
        until("the copy is given up", || counted(&sidecar, "Failed") == Some(1.0)).await;
    }
    assert_eq!(stuck.requests().len(), 1, "it is sent once");
}

#[tokio::test]
async fn a_copy_that_breaks_off_is_not_sent_again() {
    let resetting = || {
        Backend::start(|mut visit| async move {
            visit.request().await;
            visit.reset();
        })
    };
    let (main, next) = (Backend::named("main").await, [resetting().await, resetting().await]);
    let sidecar = mirrored(&main, &next.each_ref().map(|backend| backend.address), json!({})).await;
    assert_eq!(sidecar.get("/").await.text(), "main");
    until("the copy is given up", || counted(&sidecar, "Failed") == Some(1.0)).await;
    assert_eq!(next.iter().map(|backend| backend.requests().len()).sum::<usize>(), 1);
}

#[tokio::test]
async fn a_copy_waits_for_no_leave_to_send_its_body() {
    let (main, next) = (Backend::named("main").await, Backend::named("next").await);
    let sidecar = mirrored(&main, &[next.address], json!({})).await;
    let mut client = sidecar.client().await;
    client.send("PUT / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n").await;
    assert_eq!(client.receive_head().await.status(), 100);
    client.send("body").await;
    assert_eq!(client.receive().await.unwrap().text(), "main");
    until("the copy is sent", || counted(&sidecar, "Sent") == Some(1.0)).await;
    let copy = &next.requests()[0];
    assert_eq!((copy.header("expect"), copy.text().as_str()), (None, "body"));
}
