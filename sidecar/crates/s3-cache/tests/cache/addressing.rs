//! Tests for S3 services that require virtual-hosted-style addressing.

use serde_json::json;
use sidecar_s3_cache::{Cache, CacheStoreMetrics, StoreError};
use testkit::s3::{Fault, MockS3};

use crate::support::{
    cache_settings, key, new_object, read_object, test_data, wait_until, with_step_timeout,
};

#[tokio::test]
async fn supports_virtual_hosted_style_addressing() {
    let s3 = MockS3::start().await;
    s3.set_fault(Fault::RequireVirtualHost);
    let open = |addressing: &str| {
        let endpoint = format!("http://localhost:{}", s3.address.port());
        let settings = cache_settings(&s3, json!({"endpoint": endpoint, "addressing": addressing}));
        Cache::open(&settings, &CacheStoreMetrics::default()).unwrap()
    };
    let result = with_step_timeout("the store's response", open("Path").check_store_access()).await;
    assert!(matches!(result, Err(StoreError::VirtualHostRequired(_))), "{result:?}");
    let cache = open("VirtualHost");
    let body = test_data(1000);
    assert_eq!(with_step_timeout("the store's response", cache.check_store_access()).await, Ok(()));
    cache.start_fill(&new_object(key(1), b"", body.len()), 0..1000).unwrap().push(&body);
    wait_until("the object is stored", || s3.state().cache_index_keys().len() == 1).await;
    assert_eq!(read_object(&open("VirtualHost"), key(1)).await, Ok(Some(body)));
}
