//! An HTTP/2 origin that resets its streams.

use std::sync::atomic::{AtomicBool, Ordering};

use crds::config::Protocol;
use h2::Reason;
use http::Response;
use serde_json::json;

use super::support::config;
use crate::{
    s3::S3,
    support::{
        Sidecar, Site,
        h2::{H2Backend, H2Client},
        until,
    },
};

#[tokio::test]
async fn public_object_is_served_stale_after_a_reset() {
    let has_served = AtomicBool::new(false);
    let origin = H2Backend::start(move |mut visit| {
        let resets = has_served.swap(true, Ordering::Relaxed);
        async move {
            if resets {
                return visit.respond.send_reset(Reason::ENHANCE_YOUR_CALM);
            }
            let head = Response::builder().header("etag", "\"1\"").header("content-length", 7);
            let head = head
                .header("last-modified", "Sun, 13 Sep 2020 12:26:40 GMT")
                .header("cache-control", "max-age=0");
            visit.read().await.unwrap().respond(head.body(()).unwrap(), "content").await;
        }
    })
    .await;
    let store = S3::start().await;
    let listener = config(&store, json!({"publicPrefixes": ["app/b/"], "timeout": "20s"}));
    let site = Site::new("primary", &[origin.address]).speaking(Protocol::Http2);
    let sidecar = Sidecar::start_with(listener, None, vec![site]);
    sidecar.ready().await;
    let client = H2Client::connect(sidecar.address()).await;
    assert_eq!(client.get("/b/k").await.text(), "content");
    until("the response is stored", || !store.state().responses().is_empty()).await;
    assert_eq!(client.get("/b/k").await.text(), "content");
}
