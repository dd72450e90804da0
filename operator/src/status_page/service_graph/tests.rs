use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use operator_diagnosis::traffic::testing::*;
use serde_json::json;

use super::*;
use crate::controller::testing;

#[tokio::test(start_paused = true)]
async fn polls_only_while_viewed() {
    let polls = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&polls);
    let graph = ServiceGraph::from_fn(move || {
        let number = counter.fetch_add(1, Relaxed) + 1;
        tokio::time::sleep(Duration::from_secs(3))
            .map(move |()| MeshTraffic { error: Some(number.to_string()), ..MeshTraffic::default() })
            .boxed()
    });
    let view_after = async |seconds| {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        graph.latest().and_then(|traffic| traffic.error.clone()).unwrap_or("Looking".to_owned())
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
    testing::add_pod(&index, "shop", "web-1", &[(annotations::MESH, r#"{"capture":"Transparent"}"#)]);
    testing::add_pod(&index, "unmeshed", "web-1", &[]);
    let mut web = pod("web", 1, "Transparent");
    web["status"]["podIPs"] = json!([{"ip": "127.0.0.1"}]);
    let pods = json!({"metadata": {}, "items": [web]});
    let (client, _) = testing::mock_api_server(vec![("/api/v1/namespaces/shop/pods", pods)]);
    let snapshot = json!(*poll(client, Arc::new(index)).await.snapshots["shop"]).to_string();
    assert!(snapshot.contains("the pod's address is local to its node"), "{snapshot}");
}
