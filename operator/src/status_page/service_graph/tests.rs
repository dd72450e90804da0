use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use proptest::prelude::*;
use serde_json::{Value, json};

use super::{
    layout::{Layout, NODE_HEIGHT, NODE_WIDTH},
    *,
};
use crate::{controller::testing, traffic::testing::*};

/// A name that a sidecar could report, and that must stay text.
const MARKUP_NAME: &str = "<b>&\"</title>";

/// The callers and callees of a shop with 30 Services.
const CALLS: [(&str, &str); 15] = [
    ("gateway", "frontend admin search-api"),
    ("frontend", "cart catalog checkout currency ads recommendations-and-promotions accounts"),
    ("admin", "catalog inventory reports accounts"),
    ("search-api", "search-index catalog"),
    ("cart", "cart-redis"),
    ("catalog", "catalog-db images"),
    ("checkout", "cart currency payments shipping mail orders"),
    ("recommendations-and-promotions", "catalog features"),
    ("accounts", "accounts-db sessions"),
    ("payments", "fraud ledger"),
    ("shipping", "quotes inventory"),
    ("orders", "orders-db queue"),
    ("reports", "orders-db ledger"),
    ("fraud", "features payments"),
    ("queue", "queue"),
];

fn large_survey() -> MeshSurvey {
    let mut apps: Vec<&str> = CALLS.iter().flat_map(|(from, to)| to.split(' ').chain([*from])).collect();
    apps.sort_unstable();
    apps.dedup();
    let mut survey = MeshSurvey::default();
    for (app, host) in apps.into_iter().zip(1..) {
        let callees = CALLS.iter().filter(|(from, _)| *from == app).flat_map(|(_, to)| to.split(' '));
        let call = |callee| match callee {
            "payments" if app == "checkout" => outbound(callee, json!({"requests": 200, "failures": 31})),
            "mail" => outbound(callee, json!({"requests": 90, "failures": 2, "transport": "Blocked"})),
            "catalog-db" => {
                outbound(callee, json!({"protocol": "Tcp", "openConnections": 8, "transport": "Refused"}))
            }
            _ => outbound(callee, json!({"requests": 100 * callee.len()})),
        };
        let mut edges: Vec<Value> = callees.map(call).collect();
        if app == "gateway" {
            edges.extend([bypassing("203.0.113.9", 8080), outbound(MARKUP_NAME, json!({"requests": 1}))]);
        }
        survey.add_pod(pod(app, host, "Redirect"), Some(&edges));
    }
    survey
}

#[test]
fn marks_plaintext_and_failing_edges() {
    let html = render::render_graphs(&large_survey()).into_string();
    for (class, count) in
        [("edge plain", 2), ("edge failing", 1), ("edge plain failing", 1), ("node failing", 2)]
    {
        assert_eq!(html.matches(&format!("class=\"{class}\"")).count(), count, "{class}");
    }
    assert!(html.contains("&lt;b&gt;&amp;&quot;&lt;/title&gt;") && !html.contains("<b>"));
}

#[test]
fn oversized_graph_keeps_failing_edges() {
    let mut edges: Vec<Value> = (0..300).map(|number| outbound(&format!("s{number}"), json!({}))).collect();
    edges.push(outbound("zebra", json!({"requests": 1, "failures": 1})));
    let mut survey = MeshSurvey::default();
    survey.add_pod(pod("web", 1, "Redirect"), Some(&edges));
    let html = render::render_graphs(&survey).into_string();
    assert!(html.contains("zebra") && html.contains("omits 222 of the edges"));
}

proptest! {
    #[test]
    fn nodes_never_overlap(edges in prop::collection::btree_set((0..12usize, 0..12usize), 0..40)) {
        let edges: Vec<_> = edges.into_iter().filter(|(from, to)| from != to).collect();
        let layout = Layout::new(12, &edges);
        for (index, (x, y)) in layout.nodes.iter().enumerate() {
            prop_assert!(*y >= 0.0 && x + NODE_WIDTH <= layout.width && y + NODE_HEIGHT <= layout.height);
            prop_assert!(layout.nodes[..index].iter().all(|other| other.0 != *x || (other.1 - y).abs() > NODE_HEIGHT));
        }
        let touches = |(x, y): (f64, f64), node: usize| {
            let (left, top) = layout.nodes[node];
            (left..=left + NODE_WIDTH).contains(&x) && (top..=top + NODE_HEIGHT).contains(&y)
        };
        for ((from, to), route) in edges.iter().zip(&layout.routes) {
            let [first, passages @ .., last] = &route[..] else { panic!("{route:?}") };
            prop_assert!(touches(*first, *from) && touches(*last, *to));
            prop_assert!(passages.iter().all(|point| (0..12).all(|node| !touches(*point, node))));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn polls_only_while_viewed() {
    let polls = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&polls);
    let graph = ServiceGraph::from_fn(move || {
        let number = counter.fetch_add(1, Relaxed) + 1;
        tokio::time::sleep(Duration::from_secs(3)).map(move |()| html! { (number) }).boxed()
    });
    let view_after = async |seconds| {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        graph.render().into_string()
    };
    assert!(view_after(0).await.contains("Looking") && view_after(2).await.contains("Looking"));
    assert_eq!((view_after(2).await.as_str(), polls.load(Relaxed)), ("1", 1));
    assert_eq!((view_after(10).await.as_str(), polls.load(Relaxed)), ("1", 2));
    assert!(view_after(3_600).await.contains("Looking"));
    assert_eq!(polls.load(Relaxed), 3);
}

#[tokio::test]
async fn never_polls_loopback_address() {
    let index = Index::default();
    testing::add_pod(&index, "shop", "web-1", &[(annotations::MESH, r#"{"capture":"Redirect"}"#)]);
    testing::add_pod(&index, "unmeshed", "web-1", &[]);
    let mut web = pod("web", 1, "Redirect");
    web["status"]["podIPs"] = json!([{"ip": "127.0.0.1"}]);
    let pods = json!({"metadata": {}, "items": [web]});
    let (client, _) = testing::mock_api_server(vec![("/api/v1/namespaces/shop/pods", pods)]);
    let html = poll(client, Arc::new(index)).await.into_string();
    assert!(html.contains("web-1: the pod's address is local to its node"), "{html}");
}

/// These tests need Chromium, so `make test-protocols` runs them.
mod in_browser {
    use std::path::Path;

    use prometheus_client::metrics::gauge::Gauge;

    use super::*;
    use crate::status_page::StatusPage;

    #[tokio::test]
    async fn graph_is_readable() {
        let page = StatusPage {
            index: Arc::default(),
            settings: testing::context().settings,
            leader_gauge: Gauge::default(),
            certificates: Vec::new(),
            replica_name: "operator-1".to_owned(),
            graph: ServiceGraph::from_fn(|| async { render::render_graphs(&large_survey()) }.boxed()),
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        tokio::spawn(axum::serve(listener, page.router()).into_future());
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../e2e/tests/protocols/service_graph.py");
        let run = move || testkit::run_python(&script, &[&url, MARKUP_NAME]);
        let output = tokio::task::spawn_blocking(run).await.unwrap().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}
