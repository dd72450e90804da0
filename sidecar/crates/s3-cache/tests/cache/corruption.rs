//! Tests that corrupt data in the store is never served.

use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use sidecar_s3_cache::StoreError;
use testkit::s3::Fault;

use crate::support::{
    BLOCK_SIZE, CacheFixture, key, lookup, read_object, read_range, read_to_end, test_data, wait_until,
    with_step_timeout,
};

const ENCRYPTED_BLOCK_SIZE: usize = BLOCK_SIZE + 16;

#[tokio::test]
async fn corrupt_piece_is_evicted_and_never_served() {
    let fixture = CacheFixture::new().await;
    let body = test_data(2 * BLOCK_SIZE + 5);
    fixture.store(key(1), b"head", &body).await;
    fixture.store(key(2), b"head", &body).await;
    let name = fixture.piece_keys(key(1)).remove(0);
    let other = fixture.piece_keys(key(2)).remove(0);
    let content = |name: &str| fixture.s3.state().objects[name].content.clone();
    let original = content(&name);
    let other = content(&other);
    let swapped = [
        &original[ENCRYPTED_BLOCK_SIZE..2 * ENCRYPTED_BLOCK_SIZE],
        &original[..ENCRYPTED_BLOCK_SIZE],
        &original[2 * ENCRYPTED_BLOCK_SIZE..],
    ]
    .concat();
    let mut cases: Vec<(String, Bytes)> = vec![
        ("piece of another object".to_owned(), other.clone()),
        ("two blocks are swapped".to_owned(), swapped.into()),
        (
            "a block of another object".to_owned(),
            [&original[..ENCRYPTED_BLOCK_SIZE], &other[ENCRYPTED_BLOCK_SIZE..]].concat().into(),
        ),
        ("HTML page".to_owned(), "<!DOCTYPE html><html><body>Welcome</body></html>".into()),
    ];
    for offset in [0, BLOCK_SIZE, ENCRYPTED_BLOCK_SIZE, original.len() - 17, original.len() - 1] {
        let mut changed = original.to_vec();
        changed[offset] ^= 1;
        cases.push((format!("bit flipped in byte {offset}"), changed.into()));
    }
    for length in [0, 1, ENCRYPTED_BLOCK_SIZE, original.len() - 1] {
        cases.push((format!("truncated to {length} bytes"), original.slice(..length)));
    }
    let count = cases.len() as u64;
    for (case, content) in cases {
        fixture.s3.state().put(&name, content, 0);
        let object = lookup(&fixture.cache, key(1)).await.unwrap().unwrap();
        let (received, result) = read_to_end(&mut fixture.cache.read(&object, 0..body.len() as u64)).await;
        assert_eq!(result, Err(StoreError::Corrupt), "{case}");
        assert!(body.starts_with(&received) && received.len() < body.len(), "{case}");
        assert!(!object.is_stored(0..1), "{case}");
        wait_until(&case, || !fixture.s3.state().objects.contains_key(&name)).await;
    }
    assert!(fixture.cache.are_reads_enabled(), "the store should stay up");
    wait_until("all evictions are counted", || {
        fixture.metric("sidecar_cache_evicted_total{reason=\"damaged\"}") == count
    })
    .await;
}

#[tokio::test]
async fn corrupt_index_is_rejected_and_deleted() {
    let fixture = CacheFixture::new().await;
    fixture.store(key(1), b"head", b"body").await;
    fixture.store(key(2), b"head", b"body").await;
    let name = fixture.index_key(key(1));
    let other = fixture.index_key(key(2));
    let content = |name: &str| fixture.s3.state().objects[name].content.clone();
    let original = content(&name);
    let other = content(&other);
    for content in [other, original.slice(..original.len() - 1), Bytes::new(), vec![0; 1 << 20].into()] {
        fixture.s3.state().put(&name, content, 0);
        assert_eq!(lookup(&fixture.cache, key(1)).await.unwrap_err(), StoreError::Corrupt);
        wait_until("the index is deleted", || !fixture.s3.state().objects.contains_key(&name)).await;
    }
    assert!(fixture.cache.are_reads_enabled(), "the store should stay up");
}

#[tokio::test]
async fn missing_piece_is_stored_again() {
    let fixture = CacheFixture::new().await;
    let object = fixture.store(key(1), b"head", b"body").await;
    let piece = fixture.piece_keys(key(1)).remove(0);
    fixture.s3.state().objects.remove(&piece);
    assert_eq!(read_range(&fixture.cache, &object, 0..4).await, Err(StoreError::Missing));
    fixture.fill(&object, b"body", 0..4).await;
    let readable = async { while read_object(&fixture.cache, key(1)).await != Ok(Some(b"body".to_vec())) {} };
    with_step_timeout("the index to list the new piece", readable).await;
}

#[tokio::test]
async fn truncated_download_fails_without_eviction() {
    let fixture = CacheFixture::new().await;
    let body = test_data(3 * BLOCK_SIZE);
    let object = fixture.store(key(1), b"head", &body).await;
    fixture.s3.set_fault(Fault::TruncateBody(2 * BLOCK_SIZE));
    let (received, result) = read_to_end(&mut fixture.cache.read(&object, 0..body.len() as u64)).await;
    assert!(matches!(result, Err(StoreError::Interrupted(_))), "{result:?}");
    assert!(body.starts_with(&received) && received.len() == BLOCK_SIZE);
    fixture.s3.set_fault(None);
    assert_eq!(read_object(&fixture.cache, key(1)).await.unwrap().unwrap(), body);
}

#[tokio::test]
async fn stalled_download_hits_timeout() {
    let fixture = CacheFixture::with_settings(json!({"timeout": "15s"})).await;
    let body = test_data(3 * BLOCK_SIZE);
    let object = fixture.store(key(1), b"", &body).await;
    let fixture = fixture.reopen(json!({"timeout": "250ms"}));
    fixture.s3.set_fault(Fault::StallBody(2 * BLOCK_SIZE));
    // On a busy machine, the download can time out before it has started.
    let (received, result) = with_step_timeout("the download to start", async {
        loop {
            wait_until("the store is up", || fixture.cache.are_reads_enabled()).await;
            let (received, result) =
                read_to_end(&mut fixture.cache.read(&object, 0..body.len() as u64)).await;
            if !received.is_empty() {
                break (received, result);
            }
        }
    })
    .await;
    assert_eq!((received.len(), result), (BLOCK_SIZE, Err(StoreError::TimedOut(Duration::from_secs(1)))));
}
