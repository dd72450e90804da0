//! Tests the S3 cache's storage layer against MinIO, which verifies signatures and enforces conditional
//! writes.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::{future::poll_fn, ops::Range, path::Path, sync::Arc, time::Duration};

use aws_sdk_s3::{
    Client,
    config::{BehaviorVersion, Credentials, Region},
};
use aws_smithy_http_client::Builder;
use crds::config::{self, InlineCacheKeys};
use serde_json::json;
use sidecar_s3_cache::{
    Cache, CacheKey, CacheStoreMetrics, CacheUsage, CachedObject, ObjectVersion, StoreError, VerifyReport,
};
use testkit::{Minio, timeout_or_panic};
use tokio::sync::oneshot;

const BUCKET: &str = "cache01";
const BLOCK_SIZE: usize = 256 << 10;
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

fn open_cache(minio: &Minio, bucket: &str, secret_key: &str) -> Arc<Cache> {
    let settings = json!({"endpoint": format!("http://{}", minio.address), "bucket": bucket, "sealKeyFile": "none", "timeout": "5s"});
    let keys = InlineCacheKeys::new(Minio::USER, secret_key);
    let settings = config::Cache { inline_keys: Some(keys), ..serde_json::from_value(settings).unwrap() };
    Cache::open(&settings, &CacheStoreMetrics::default()).unwrap()
}

/// Returns a standard AWS SDK client.
fn sdk_client(minio: &Minio) -> Client {
    let config = aws_sdk_s3::Config::builder()
        .behavior_version(BehaviorVersion::latest())
        .region(Region::new("us-east-1"))
        .credentials_provider(Credentials::new(Minio::USER, Minio::PASSWORD, None, None, "tests"))
        .endpoint_url(format!("http://{}", minio.address))
        .force_path_style(true)
        .http_client(Builder::new().build_http())
        .build();
    Client::from_conf(config)
}

fn test_data(length: usize) -> Vec<u8> {
    (0..length).map(|n| (n ^ (n >> 8) ^ (n >> 16)) as u8).collect()
}

async fn lookup(cache: &Cache, key: CacheKey) -> Option<Arc<CachedObject>> {
    let (sender, receiver) = oneshot::channel();
    cache.lookup(key, move |receiver| drop(sender.send(receiver)));
    receiver.await.unwrap().unwrap().map(Arc::new)
}

async fn read(cache: &Cache, object: &Arc<CachedObject>, range: Range<usize>) -> Vec<u8> {
    let mut reader = cache.read(object, range.start as u64..range.end as u64);
    let mut body = Vec::new();
    while let Some(block) = poll_fn(|cx| reader.poll_block(cx)).await {
        body.extend_from_slice(&block.unwrap());
    }
    body
}

async fn run_scenario(minio: &Minio) {
    let s3 = sdk_client(minio);
    s3.create_bucket().bucket(BUCKET).send().await.unwrap();
    let cache = open_cache(minio, BUCKET, Minio::PASSWORD);
    cache.check_store_access().await.unwrap();

    for (key_byte, size) in (1..).zip([1, BLOCK_SIZE, 31 * BLOCK_SIZE + 77]) {
        let key = CacheKey([key_byte; 32]);
        let body = test_data(size);
        assert!(lookup(&cache, key).await.is_none());
        let head = "head".into();
        let version = ObjectVersion {
            id: [1; 16],
            size: size as u64,
            modified: 1,
            response_headers: head,
            has_complete_headers: true,
        };
        let object = Arc::new(CachedObject::new(key, version));
        // Two sidecars fill concurrently, and both update the index.
        let other = open_cache(minio, BUCKET, Minio::PASSWORD);
        let half = size / 2;
        for (cache, part) in [(&cache, 0..half), (&other, half..size)] {
            let object = if Arc::ptr_eq(cache, &other) {
                Arc::new(CachedObject::new(key, object.version().clone()))
            } else {
                Arc::clone(&object)
            };
            let fill = cache.start_fill(&object, part.start as u64..part.end as u64);
            fill.into_iter().for_each(|mut fill| fill.push(&body[part.clone()]));
        }
        let cached = loop {
            match lookup(&cache, key).await {
                Some(cached) if cached.is_stored(0..size as u64) => break cached,
                _ => tokio::task::yield_now().await,
            }
        };
        assert!(read(&cache, &cached, 0..size).await == body, "{size} bytes");
        assert!(read(&cache, &cached, half..size).await == body[half..]);
    }

    assert_eq!(cache.usage().await.unwrap().objects, 3);
    assert_eq!(cache.verify().await, Ok(VerifyReport { valid_objects: 3, corrupt_objects: 0 }));
    assert_eq!(cache.purge().await, Ok(3));
    assert_eq!(cache.usage().await, Ok(CacheUsage::default()));

    let result = open_cache(minio, BUCKET, "another secret").check_store_access().await;
    assert_eq!(result, Err(StoreError::AccessDenied("SignatureDoesNotMatch".to_owned())));
    assert_eq!(
        open_cache(minio, "cache02", Minio::PASSWORD).check_store_access().await,
        Err(StoreError::NoSuchBucket)
    );
}

#[tokio::test]
async fn minio_stores_objects_and_reports_errors() {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("minio/cache");
    let minio = tokio::task::spawn_blocking(move || Minio::start(&directory)).await.unwrap().unwrap();
    timeout_or_panic(TEST_TIMEOUT, "the MinIO scenario", run_scenario(&minio)).await;
}
