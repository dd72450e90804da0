//! Cache test fixture: a sidecar, its origin and its store.

use bytes::Bytes;
use crds::config::{Cache, HttpListener, InlineCacheKeys};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::s3::{BUCKET, MockS3};

use super::origin::{MockOrigin, OriginObject};
use crate::support::{HttpMessage, TestSidecar, TestSite, listener_config, wait_until, with_step_timeout};

/// A modification time far enough in the past that no second write can fall within the same second.
pub(super) const OLD_MTIME: i64 = 1_600_000_000;

pub(super) struct CacheFixture {
    pub(super) origin: MockOrigin,
    pub(super) store: MockS3,
    pub(super) sidecar: TestSidecar,
}

/// Returns a listener that caches responses in `store`. `overrides` is merged into the cache settings.
pub(super) fn cache_listener(store: &MockS3, overrides: Value) -> HttpListener {
    let mut cache = json!({
        "endpoint": format!("http://{}", store.address), "bucket": BUCKET, "sealKeyFile": "none", "timeout": "2s", "minSize": 1,
    });
    cache.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
    let keys = InlineCacheKeys::new("user", "a secret that is long");
    let cache = Cache { inline_keys: Some(keys), ..serde_json::from_value(cache).unwrap() };
    HttpListener {
        cache: Some(cache),
        ..listener_config("test", 0, json!({"outlierDetection": {"errors": 0}}))
    }
}

/// Returns a listener that caches responses in `directory`. `overrides` is merged into the cache settings.
pub(super) fn disk_cache_listener(directory: &TempDir, overrides: Value) -> HttpListener {
    let mut cache = json!({"timeout": "20s", "local": {}});
    cache.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
    cache["local"]["directory"] = json!(directory.path());
    listener_config("test", 0, json!({"cache": cache, "outlierDetection": {"errors": 0}}))
}

/// Returns the settings with which a sidecar signs as `user`.
pub(super) fn signing_settings(directory: &TempDir, user: &str) -> Value {
    let key = directory.path().join(user);
    std::fs::write(&key, user).unwrap();
    json!({"service": "s3", "region": "eu-west-1", "accessKeyFile": key, "secretKeyFile": key})
}

/// Makes the listener replace every signature with that of `alice`.
pub(super) fn sign_as_alice(listener: &mut HttpListener, directory: &TempDir) {
    let signing = signing_settings(directory, "alice");
    let site = json!({"name": "primary", "backends": [], "host": "s3", "awsSigv4": signing});
    listener.sites = vec![serde_json::from_value(site).unwrap()];
}

impl CacheFixture {
    /// Creates a fixture whose sidecar has only a disk tier.
    pub(super) async fn on_disk(overrides: Value) -> (Self, TempDir) {
        let directory = tempfile::tempdir().unwrap();
        let listener = disk_cache_listener(&directory, overrides);
        (Self::with_listener(MockS3::start().await, listener).await, directory)
    }

    /// Sends a GET and returns the statuses with which the origin responded meanwhile.
    pub(super) async fn origin_statuses(&self, user: &str, path: &str, headers: &str) -> Vec<u16> {
        self.origin.take_statuses();
        self.request(user, path, headers).await;
        self.origin.take_statuses()
    }

    /// Repeats a GET until the origin responds with `statuses`.
    pub(super) async fn request_until(&self, path: &str, statuses: &[u16]) {
        let repeated = async { while self.origin_statuses("alice", path, "").await != statuses {} };
        with_step_timeout(&format!("the origin to respond with {statuses:?}"), repeated).await;
    }

    pub(super) fn set_cache_control(&self, path: &str, value: &str) {
        self.origin.state().objects.get_mut(path).unwrap().cache_control = Some(value.to_owned());
    }

    pub(super) async fn new(overrides: Value) -> Self {
        let store = MockS3::start().await;
        let listener = cache_listener(&store, overrides);
        Self::with_listener(store, listener).await
    }

    pub(super) async fn with_listener(store: MockS3, listener: HttpListener) -> Self {
        Self::with_origin(MockOrigin::start(None).await, store, listener).await
    }

    pub(super) async fn with_origin(origin: MockOrigin, store: MockS3, listener: HttpListener) -> Self {
        origin.state().readers.insert("alice".to_owned());
        let sidecar = TestSidecar::start_with(
            listener,
            None,
            vec![TestSite::new("primary", &[origin.sidecar_facing_address])],
        );
        sidecar.wait_ready().await;
        Self { origin, store, sidecar }
    }

    pub(super) fn put(&self, path: &str, content: impl Into<Bytes>) {
        self.origin
            .state()
            .objects
            .insert(path.to_owned(), OriginObject::new(content, "text/csv", OLD_MTIME));
    }

    /// Starts a second sidecar on the same store, with a store timeout longer than any test step.
    pub(super) async fn start_second_sidecar(&self) -> TestSidecar {
        let sites = vec![TestSite::new("primary", &[self.origin.sidecar_facing_address])];
        let other =
            TestSidecar::start_with(cache_listener(&self.store, json!({"timeout": "20s"})), None, sites);
        other.wait_ready().await;
        other
    }

    /// Sends a GET as `user`, with additional header lines.
    pub(super) async fn request(&self, user: &str, path: &str, headers: &str) -> HttpMessage {
        let mut client = self.sidecar.client().await;
        client.send(format_request("GET", user, path, headers)).await;
        client.receive().await.unwrap()
    }

    /// Fetches an uncached object and waits until it is stored.
    pub(super) async fn warm(&self, path: &str) {
        let before = self.store.state().cache_index_keys().len();
        assert_eq!(self.request("alice", path, "").await.status(), 200);
        wait_until("the response is stored", || self.store.state().cache_index_keys().len() > before).await;
        self.origin.take_statuses();
    }

    /// Returns the number of object pieces in the store.
    pub(super) fn piece_count(&self) -> usize {
        let is_piece = |name: &&String| !name.ends_with("/index") && !name.contains("-janitor/");
        self.store.state().objects.keys().filter(is_piece).count()
    }

    pub(super) fn aborted_bodies(&self, cause: &str) -> f64 {
        let series =
            format!("sidecar_http_cache_aborted_bodies_total{{listener=\"test\",cause=\"{cause}\"}}");
        self.sidecar.metric(&series).unwrap()
    }

    pub(super) fn result_count(&self, result: &str) -> f64 {
        let series = format!("sidecar_http_cache_requests_total{{listener=\"test\",result=\"{result}\"}}");
        self.sidecar.metric(&series).unwrap()
    }
}

/// Returns bytes that do not repeat at any power of two.
pub(super) fn random_bytes(length: usize) -> Bytes {
    let mut block = vec![0; (1 << 20) + 7];
    fastrand::Rng::with_seed(1).fill(&mut block);
    Bytes::from(block.repeat(length / block.len() + 1)).slice(..length)
}

pub(super) fn format_request(method: &str, user: &str, path: &str, headers: &str) -> String {
    let authorization = match user {
        "" => String::new(),
        user => format!(
            "Authorization: AWS4-HMAC-SHA256 Credential={user}/x, SignedHeaders=host, Signature=y\r\n"
        ),
    };
    format!("{method} {path} HTTP/1.1\r\nHost: s3\r\n{authorization}{headers}\r\n")
}
