//! The S3 cache between an application and its objects: an origin that knows its users, and a store that fails on demand.

mod oracle;
mod origin;
mod renewed;
mod reset_origin;
mod sharing;
mod support;
mod writes;

use std::sync::Arc;

use serde_json::json;

use self::{
    origin::Object,
    support::{Cached, LONG_AGO, config, pattern, request},
};
use crate::{
    s3::{Fault, S3},
    support::{Backend, Sidecar, Site, in_time, until},
};

#[tokio::test]
async fn whatever_range_was_read_once_comes_from_the_store_for_all_others() {
    let cached = Cached::new(json!({"minSize": 100})).await;
    let content: Vec<u8> = (0..=255).cycle().take(1000).collect();
    cached.put("/b/k", content.clone());
    let get = async |range: &str| {
        let response = cached.request("alice", "/b/k", &format!("Range: bytes={range}\r\n")).await;
        assert_eq!(response.status(), 206);
        (response.header("content-range").unwrap().to_owned(), response.body)
    };
    assert_eq!(get("100-399").await.1, content[100..400]);
    until("the part is stored", || !cached.store.state().responses().is_empty()).await;
    let before = cached.count("Hit");
    assert_eq!(get("150-299").await, ("bytes 150-299/1000".to_owned(), content[150..300].to_vec()));
    assert_eq!(cached.count("Hit"), before + 1.0);
    assert_eq!(cached.request("mallory", "/b/k", "Range: bytes=150-299\r\n").await.status(), 403);
    // What is missing comes from the origin, and is there for the next one.
    cached.origin.statuses();
    assert_eq!(cached.request("alice", "/b/k", "").await.body, content);
    assert_eq!(cached.origin.statuses(), [200]);
    in_time("all of it is stored", async {
        while cached.count("Hit") < before + 2.0 {
            assert_eq!(cached.request("alice", "/b/k", "").await.body, content);
        }
    })
    .await;
    assert_eq!(get("100-198").await.1, content[100..199], "a short one is not worth a look");
    assert_eq!(cached.count("Hit"), before + 2.0);
    cached.put("/b/k", vec![7; 1000]);
    assert_eq!(get("150-299").await.1, vec![7; 150]);
    assert_eq!(cached.count("Hit"), before + 2.0);
}

#[tokio::test]
async fn a_sidecar_that_has_just_started_finds_what_others_have_stored() {
    let cached = Cached::new(json!({})).await;
    // One piece, which the index names from its beginning.
    let content = pattern(4_000_000);
    cached.put("/b/k", content.clone());
    cached.store("/b/k").await;
    let (other, before) = (cached.other().await, cached.store.state().asked.len());
    // All clients that download in parts ask for the size first.
    let mut client = other.client().await;
    client.send(request("HEAD", "alice", "/b/k", "")).await;
    assert_eq!(client.receive_head().await.status(), 200);
    until("the store is asked meanwhile", || {
        cached.store.state().asked[before..].iter().any(|(_, name)| name.ends_with("/index"))
    })
    .await;
    let get = async |range: std::ops::Range<usize>| {
        let mut client = other.client().await;
        let lines = format!("Range: bytes={}-{}\r\n", range.start, range.end - 1);
        client.send(request("GET", "alice", "/b/k", &lines)).await;
        assert!(client.receive().await.unwrap().body == content[range]);
    };
    let all_near = async {
        while cached.origin.statuses() != [304, 304, 304] {
            tokio::join!(get(0..1_500_000), get(1_500_000..3_000_000), get(3_000_000..4_000_000));
        }
    };
    in_time("all parts come from the store", all_near).await;
    assert_eq!(cached.pieces(), 1, "nothing is stored again");
}

#[tokio::test]
async fn what_a_slow_store_turns_out_to_have_is_not_written_again() {
    let cached = Cached::new(json!({"timeout": "10s"})).await;
    cached.put("/b/k", pattern(3_000_000));
    cached.store("/b/k").await;
    let (other, quiet) = (cached.other().await, Arc::clone(&cached.store.state().quiet));
    let get = async || {
        let mut client = other.client().await;
        client.send(request("GET", "alice", "/b/k", "")).await;
        assert_eq!(client.receive().await.unwrap().body.len(), 3_000_000);
    };
    let silent = quiet.write().await;
    get().await;
    assert_eq!(cached.origin.statuses(), [200]);
    drop(silent);
    let known = async {
        while cached.origin.statuses() != [304] {
            get().await;
        }
    };
    in_time("it knows what there is", known).await;
    assert_eq!(cached.pieces(), 1);
}

#[tokio::test]
async fn an_object_whose_head_is_too_long_for_the_store_is_not_written_there() {
    let cached = Cached::new(json!({})).await;
    let kind = format!("text/csv; name={}", "a".repeat(17_000));
    cached.origin.state().objects.insert("/b/k".to_owned(), Object::new("content", &kind, LONG_AGO));
    let response = cached.request("alice", "/b/k", "").await;
    assert_eq!(
        (response.text().as_str(), response.header("cache-status")),
        ("content", Some("sidecar; fwd=uri-miss"))
    );
}

#[tokio::test]
async fn a_part_that_is_sent_as_if_it_were_the_whole_is_never_stored() {
    let cached = Cached::new(json!({})).await;
    cached.put("/b/k", "content");
    for _ in 0..2 {
        let response = cached.request("alice", "/b/k?partNumber=1", "").await;
        assert_eq!(cached.origin.statuses(), [200]);
        assert!(!response.header("cache-status").unwrap().contains("stored"));
    }
    cached.store("/b/k").await;
    assert_eq!(cached.request("alice", "/b/k", "").await.text(), "content");
    assert_eq!(cached.origin.statuses(), [304]);
    cached.request("alice", "/b/k?partNumber=1", "").await;
    assert_eq!(cached.origin.statuses(), [200], "which bytes a part has is for the origin to say");
}

#[tokio::test]
async fn a_client_that_names_a_version_gets_it_from_the_store_and_no_other() {
    let cached = Cached::new(json!({})).await;
    cached.put("/b/k", "first");
    cached.store("/b/k").await;
    let tag = cached.request("alice", "/b/k", "").await.header("etag").unwrap().to_owned();
    let named = format!("If-Match: {tag}\r\n");
    let response = cached.request("alice", "/b/k", &named).await;
    assert_eq!((response.status(), response.text()), (200, "first".to_owned()));
    assert_eq!(cached.count("Hit"), 2.0);
    cached.origin.state().takes_two_conditions_for_a_contradiction = true;
    let response = cached.request("alice", "/b/k", &named).await;
    assert_eq!((response.status(), response.text()), (200, "first".to_owned()));
    cached.origin.state().takes_two_conditions_for_a_contradiction = false;
    cached.put("/b/k", "second");
    assert_eq!(cached.request("alice", "/b/k", &named).await.status(), 412);
    assert_eq!(cached.request("alice", "/b/k", "If-Match: \"other\"\r\n").await.status(), 412);
    assert_eq!(cached.count("Hit"), 2.0);
}

#[tokio::test]
async fn an_object_that_is_asked_for_as_a_range_of_all_its_bytes_is_stored() {
    let cached = Cached::new(json!({})).await;
    cached.put("/b/k", "0123456789");
    for results in [0.0, 1.0, 2.0] {
        let response = cached.request("alice", "/b/k", "Range: bytes=0-9\r\n").await;
        assert_eq!((response.status(), &response.body[..]), (206, &b"0123456789"[..]));
        assert_eq!(cached.count("Hit"), results);
        until("the response is stored", || !cached.store.state().responses().is_empty()).await;
    }
    let response = cached.request("alice", "/b/k", "").await;
    assert_eq!((response.status(), response.header("content-range")), (200, None));
    assert_eq!(cached.count("Hit"), 3.0);
}

#[tokio::test]
async fn the_origin_says_who_may_have_what_the_store_has() {
    let cached = Cached::new(json!({})).await;
    let content = pattern(700_000);
    cached.put("/b/k", content.clone());
    cached.store("/b/k").await;

    let response = cached.request("alice", "/b/k", "").await;
    assert_eq!((response.status(), cached.origin.statuses()), (200, vec![304]));
    assert!(response.body == content);
    assert_eq!(response.header("content-type"), Some("text/csv"));
    assert_eq!(response.header("cache-status"), Some("sidecar; fwd=stale; fwd-status=304"));

    for user in ["bob", ""] {
        assert_eq!(cached.request(user, "/b/k", "").await.status(), 403, "{user}");
    }
    assert_eq!(cached.origin.statuses(), [403, 403]);
    cached.request("alice", "/b/k", "").await;
    assert_eq!(cached.origin.statuses(), [304], "a user who may not read it evicts nothing");
    assert_eq!(
        (cached.count("Hit"), cached.sidecar.metric("sidecar_http_cache_bytes_total")),
        (2.0, Some(1_400_000.0))
    );
}

#[tokio::test]
async fn a_range_is_cut_out_of_what_the_store_has() {
    let cached = Cached::new(json!({})).await;
    let content = pattern(1_000_000);
    cached.put("/b/k", content.clone());
    cached.store("/b/k").await;
    // The first one learns where the blocks are.
    cached.request("alice", "/b/k", "").await;
    cached.origin.statuses();
    for (range, first, last) in [("0-9", 0, 9), ("300000-800000", 300_000, 800_000), ("-5", 999_995, 999_999)]
    {
        let response = cached.request("alice", "/b/k", &format!("Range: bytes={range}\r\n")).await;
        assert_eq!((response.status(), cached.origin.statuses()), (206, vec![304]), "{range}");
        assert_eq!(response.header("content-range"), Some(format!("bytes {first}-{last}/1000000").as_str()));
        assert!(response.body == content[first..=last], "{range}");
    }
    assert_eq!(cached.request("alice", "/b/k", "Range: bytes=1000000-\r\n").await.status(), 416);
}

#[tokio::test]
async fn a_cache_begins_when_its_keys_come() {
    let (store, directory) = (S3::start().await, tempfile::tempdir().unwrap());
    let keys = directory.path().join("keys");
    let mut listener =
        config(&store, json!({"sealKeyFile": keys, "accessKeyFile": keys, "secretKeyFile": keys}));
    listener.cache.as_mut().unwrap().given = None;
    let cached = Cached::with(store, listener).await;
    cached.put("/b/k", "content");
    assert_eq!(cached.request("alice", "/b/k", "").await.text(), "content");
    assert_eq!(cached.count("Bypass"), 1.0);
    std::fs::write(&keys, "0123456789abcdef").unwrap();
    in_time("a response is stored", async {
        while cached.store.state().responses().is_empty() {
            cached.request("alice", "/b/k", "").await;
        }
    })
    .await;
}

#[tokio::test]
async fn what_the_store_breaks_off_is_resumed_from_the_origin() {
    let cached = Cached::new(json!({})).await;
    let content = pattern(2_000_000);
    cached.put("/b/k", content.clone());
    cached.store("/b/k").await;
    cached.store.fail(Fault::Cut(900_000));
    let response = cached.request("alice", "/b/k", "").await;
    assert!(response.body == content);
    assert_eq!(cached.origin.statuses(), [304, 206]);
}

#[tokio::test]
async fn a_store_that_fails_costs_no_response() {
    let cached = Cached::new(json!({"timeout": "20ms"})).await;
    cached.put("/b/k", "content");
    cached.store("/b/k").await;
    for fault in
        [Fault::Hang, Fault::Html, Fault::Refuse(503, "SlowDown"), Fault::Refuse(403, "AccessDenied")]
    {
        cached.store.fail(fault);
        for _ in 0..5 {
            assert_eq!(cached.request("alice", "/b/k", "").await.text(), "content", "{fault:?}");
        }
    }
}

#[tokio::test]
async fn only_what_is_declared_public_is_served_unasked() {
    let cached = Cached::new(json!({"publicPrefixes": ["s3/public/"]})).await;
    for path in ["/public/a", "/private/a"] {
        cached.put(path, "content");
        cached.origin.state().objects.get_mut(path).unwrap().cache_control = Some("max-age=600".to_owned());
        cached.store(path).await;
    }
    let response = cached.request("", "/public/a", "").await;
    assert_eq!((response.text().as_str(), cached.origin.statuses()), ("content", vec![]));
    assert_eq!(response.header("cache-status"), Some("sidecar; hit"));
    assert!(response.header("age").is_some());
    cached.request("alice", "/private/a", "").await;
    assert_eq!(cached.origin.statuses(), [304]);

    let only = "Cache-Control: only-if-cached\r\n";
    assert_eq!(cached.request("", "/public/a", only).await.status(), 200);
    assert_eq!(cached.request("", "/public/b", only).await.status(), 504);
    assert_eq!(cached.request("alice", "/private/a", only).await.status(), 504);
    assert_eq!(cached.origin.statuses(), [0; 0]);
}

#[tokio::test]
async fn a_store_that_breaks_off_costs_clients_that_sign_their_range_nothing_either() {
    let cached = Cached::new(json!({})).await;
    let content = pattern(2_000_000);
    cached.put("/b/k", content.clone());
    cached.store("/b/k").await;
    cached.store.fail(Fault::Cut(900_000));
    let signed = "Authorization: AWS4-HMAC-SHA256 Credential=alice/x, SignedHeaders=host;range, Signature=y\r\nRange: bytes=10-1999999\r\n";
    let response = cached.request("", "/b/k", signed).await;
    assert!(response.body == content[10..]);
    assert_eq!(cached.origin.statuses(), [304, 206]);
}

#[tokio::test]
async fn what_a_user_gets_who_has_logged_in_on_the_connection_is_not_stored() {
    let response = "HTTP/1.1 200 OK\r\nETag: \"a\"\r\nContent-Length: 7\r\n\r\ncontent";
    let (store, backend) = (S3::start().await, Backend::returning(response).await);
    let sites = vec![Site::new("primary", &[backend.address])];
    let sidecar = Sidecar::start_with(config(&store, json!({})), None, sites);
    sidecar.ready().await;
    let (mut alice, mut other) = (sidecar.client().await, sidecar.client().await);
    for credentials in ["Authorization: Negotiate alice\r\n", "", ""] {
        alice.send(format!("GET / HTTP/1.1\r\nHost: a\r\n{credentials}\r\n")).await;
        assert_eq!(alice.receive().await.unwrap().header("cache-status"), None, "{credentials}");
    }
    assert_eq!(other.get("/").await.header("cache-status"), Some("sidecar; fwd=uri-miss; stored"));
}
