//! Cache test fixture and helpers. Every wait has a timeout.

use std::{future::poll_fn, ops::Range, sync::Arc};

use crds::config::{self, InlineCacheKeys};
use prometheus_client::{encoding::text::encode, registry::Registry};
use serde_json::{Value, json};
use sidecar_s3_cache::{
    Cache, CacheKey, CacheRead, CacheStoreMetrics, CachedObject, ObjectVersion, StoreError,
};
use testkit::s3::{BUCKET, MockS3};
pub(crate) use testkit::{wait_until, with_step_timeout};
use tokio::sync::oneshot;

pub(crate) const BLOCK_SIZE: usize = 256 << 10;

/// Returns cache settings with inline credentials, so that no key file is read.
pub(crate) fn cache_settings(s3: &MockS3, overrides: Value) -> config::Cache {
    let mut settings = json!({
        "endpoint": format!("http://{}", s3.address), "bucket": BUCKET, "sealKeyFile": "none", "timeout": "1s",
    });
    settings.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
    let keys = InlineCacheKeys::new("user", "a secret that is long");
    config::Cache { inline_keys: Some(keys), ..serde_json::from_value(settings).unwrap() }
}

pub(crate) struct CacheFixture {
    pub(crate) s3: MockS3,
    pub(crate) cache: Arc<Cache>,
    registry: Registry,
    /// Prefix of this cache's object keys in the store.
    prefix: String,
}

impl CacheFixture {
    pub(crate) async fn new() -> Self {
        Self::with_settings(json!({})).await
    }

    /// Opens a cache with `overrides` merged into the default test settings.
    pub(crate) async fn with_settings(overrides: Value) -> Self {
        let s3 = MockS3::start().await;
        let mut registry = Registry::default();
        let cache = Cache::open(&cache_settings(&s3, overrides), &CacheStoreMetrics::register(&mut registry))
            .unwrap();
        // Wait for the initial probe, whose key reveals the prefix.
        let probe = || {
            s3.state().objects.keys().find_map(|name| Some(name.strip_suffix("-janitor/probe")?.to_owned()))
        };
        wait_until("the initial probe is stored", || probe().is_some()).await;
        let prefix = probe().unwrap();
        Self { s3, cache, registry, prefix }
    }

    /// Opens the same store with other settings, so that a short timeout does not apply to a test's setup.
    pub(crate) fn reopen(self, overrides: Value) -> Self {
        let mut registry = Registry::default();
        let metrics = CacheStoreMetrics::register(&mut registry);
        let cache = Cache::open(&cache_settings(&self.s3, overrides), &metrics).unwrap();
        Self { cache, registry, ..self }
    }

    /// Stores a complete object and waits until it is visible to other sidecars.
    pub(crate) async fn store(&self, key: CacheKey, head: &[u8], body: &[u8]) -> Arc<CachedObject> {
        let object = new_object(key, head, body.len());
        self.fill(&object, body, 0..body.len()).await;
        object
    }

    /// Stores a range of an object and waits until it is visible to other sidecars.
    pub(crate) async fn fill(&self, object: &Arc<CachedObject>, body: &[u8], range: Range<usize>) {
        let byte_range = range.start as u64..range.end as u64;
        // Pieces are skipped if the store falls behind, so repeat until the range is complete.
        while !object.is_stored(byte_range.clone()) {
            if let Some(mut fill) = self.cache.start_fill(object, byte_range.clone()) {
                body[range.clone()].chunks(100_000).for_each(|bytes| fill.push(bytes));
            }
            wait_until("pending uploads finish", || !object.has_pending_uploads()).await;
        }
        with_step_timeout("the index to list the range", async {
            let is_indexed = async || {
                let result = lookup(&self.cache, object.key()).await.unwrap();
                result.is_some_and(|result| result.is_stored(range.start as u64..range.end as u64))
            };
            while !is_indexed().await {
                tokio::task::yield_now().await;
            }
        })
        .await;
    }

    pub(crate) fn index_key(&self, key: CacheKey) -> String {
        format!("{}/{key}/index", self.prefix)
    }

    /// Returns the store keys of an object's pieces.
    pub(crate) fn piece_keys(&self, key: CacheKey) -> Vec<String> {
        let prefix = format!("{}/{key}/", self.prefix);
        let index = self.index_key(key);
        let state = self.s3.state();
        state.objects.keys().filter(|name| name.starts_with(&prefix) && **name != index).cloned().collect()
    }

    /// Returns the current value of a metric series for this store.
    pub(crate) fn metric(&self, series: &str) -> u64 {
        let mut page = String::new();
        encode(&mut page, &self.registry).unwrap();
        let store = format!("store=\"http://{}/{BUCKET}\"", self.s3.address);
        let labeled_series = if series.contains('{') {
            series.replace('{', &format!("{{{store},"))
        } else {
            format!("{series}{{{store}}}")
        };
        let value = testkit::metric_values(&page, &labeled_series).first().copied();
        value.unwrap_or_else(|| panic!("no {labeled_series} in {page}")) as u64
    }
}

/// Creates an object version that is not stored yet.
pub(crate) fn new_object(key: CacheKey, head: &[u8], size: usize) -> Arc<CachedObject> {
    let head = bytes::Bytes::copy_from_slice(head);
    let version = ObjectVersion {
        id: [1; 16],
        size: size as u64,
        modified: 5,
        response_headers: head,
        has_complete_headers: false,
    };
    Arc::new(CachedObject::new(key, version))
}

/// Looks up an object in the store.
pub(crate) async fn lookup(cache: &Cache, key: CacheKey) -> Result<Option<Arc<CachedObject>>, StoreError> {
    let (sender, result) = oneshot::channel();
    cache.lookup(key, move |result| drop(sender.send(result)));
    with_step_timeout("the lookup result", result).await.unwrap().map(|result| result.map(Arc::new))
}

/// Looks up an object and reads all of it, like a sidecar that has not seen it before.
pub(crate) async fn read_object(cache: &Cache, key: CacheKey) -> Result<Option<Vec<u8>>, StoreError> {
    let Some(object) = lookup(cache, key).await? else { return Ok(None) };
    let range = 0..object.version().size;
    read_range(cache, &object, range).await.map(Some)
}

pub(crate) async fn read_range(
    cache: &Cache,
    object: &Arc<CachedObject>,
    range: Range<u64>,
) -> Result<Vec<u8>, StoreError> {
    let (body, result) = read_to_end(&mut cache.read(object, range)).await;
    result.map(|()| body)
}

/// Reads all remaining blocks. Returns their bytes and the final result.
pub(crate) async fn read_to_end(reader: &mut CacheRead) -> (Vec<u8>, Result<(), StoreError>) {
    let mut body = Vec::new();
    loop {
        match with_step_timeout("a block", poll_fn(|cx| reader.poll_block(cx))).await {
            Some(Ok(block)) => body.extend_from_slice(&block),
            Some(Err(error)) => return (body, Err(error)),
            None => return (body, Ok(())),
        }
    }
}

/// Returns non-repeating test data.
pub(crate) fn test_data(length: usize) -> Vec<u8> {
    (0..length).map(|n| (n ^ (n >> 8) ^ (n >> 16)) as u8).collect()
}

pub(crate) fn key(byte: u8) -> CacheKey {
    CacheKey([byte; 32])
}
