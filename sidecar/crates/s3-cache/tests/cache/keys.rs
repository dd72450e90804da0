//! Tests that keys are loaded from files, are reloaded on change, and isolate sidecars that use different
//! ones.

use std::{
    fs::{self, File},
    io::Write,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use crds::config;
use serde_json::json;
use sidecar_s3_cache::{Cache, CacheStoreMetrics};
use tempfile::TempDir;
use testkit::s3::MockS3;

use crate::support::{cache_settings, key, lookup, new_object, read_object, wait_until, with_step_timeout};

/// Returns settings that point to the three key files in `directory`.
fn settings_with_key_files(s3: &MockS3, directory: &Path) -> config::Cache {
    let path = |name: &str| directory.join(name).to_str().unwrap().to_owned();
    let files = json!({
        "accessKeyFile": path("access"), "secretKeyFile": path("secret"), "sealKeyFile": path("seal"),
    });
    config::Cache { inline_keys: None, ..cache_settings(s3, files) }
}

fn write_key_files() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    for (name, content) in [("access", "user\n"), ("secret", "a secret\n"), ("seal", "0123456789abcdef\n")] {
        fs::write(directory.path().join(name), content).unwrap();
    }
    directory
}

async fn store_object(cache: &Arc<Cache>, s3: &MockS3, key_byte: u8) {
    let before = s3.state().cache_index_keys().len();
    cache.start_fill(&new_object(key(key_byte), b"", 4), 0..4).unwrap().push(b"body");
    wait_until("the object is stored", || s3.state().cache_index_keys().len() > before).await;
}

#[tokio::test]
async fn keys_isolate_caches_and_reload_on_change() {
    let s3 = MockS3::start().await;
    let our_keys = write_key_files();
    let other_keys = write_key_files();
    fs::write(other_keys.path().join("seal"), "another key that is long").unwrap();
    let open = |files: &TempDir| {
        Cache::open(&settings_with_key_files(&s3, files.path()), &CacheStoreMetrics::default()).unwrap()
    };
    let cache = open(&our_keys);
    let other = open(&other_keys);
    store_object(&cache, &s3, 1).await;
    assert!(read_object(&cache, key(1)).await.unwrap().is_some());
    assert_eq!(read_object(&other, key(1)).await.unwrap(), None);
    // Switch the first cache to the other cache's seal key.
    store_object(&other, &s3, 2).await;
    fs::copy(other_keys.path().join("seal"), our_keys.path().join("seal")).unwrap();
    let key_reloaded = async {
        let mut ticks = tokio::time::interval(Duration::from_millis(50));
        while read_object(&cache, key(2)).await.unwrap().is_none() {
            ticks.tick().await;
        }
    };
    with_step_timeout("the new key", key_reloaded).await;
    assert_eq!(read_object(&cache, key(1)).await.unwrap(), None);
    assert_eq!(
        s3.state().cache_index_keys().len(),
        2,
        "objects stored under another key must not be evicted"
    );
    // A new access key is picked up too.
    fs::write(our_keys.path().join("access"), "newcomer").unwrap();
    let user_reloaded = async {
        let mut ticks = tokio::time::interval(Duration::from_millis(50));
        while s3.state().last_access_key != "newcomer" {
            ticks.tick().await;
            lookup(&cache, key(2)).await.unwrap();
        }
    };
    with_step_timeout("the new user", user_reloaded).await;
}

#[tokio::test]
async fn partially_written_key_is_ignored() {
    let s3 = MockS3::start().await;
    let files = write_key_files();
    let cache =
        Cache::open(&settings_with_key_files(&s3, files.path()), &CacheStoreMetrics::default()).unwrap();
    let mut file = File::create(files.path().join("access")).unwrap();
    let start = Instant::now();
    let mut ticks = tokio::time::interval(Duration::from_millis(50));
    while start.elapsed() < Duration::from_secs(3) {
        file.write_all(b"a").unwrap();
        lookup(&cache, key(1)).await.unwrap();
        assert_eq!(s3.state().last_access_key, "user");
        ticks.tick().await;
    }
}

#[tokio::test]
async fn invalid_key_errors_suggest_fix() {
    let s3 = MockS3::start().await;
    for (file, content, expected) in [
        ("seal", Some("short"), "generate one with `openssl rand -hex 32`"),
        ("seal", Some(" \n"), "put the key in this file"),
        ("seal", None, "correct the path or the file's permissions"),
        ("access", None, "add the other one, or remove both"),
        ("secret", None, "add the other one, or remove both"),
        ("secret", Some(""), "put the key in this file"),
    ] {
        let directory = write_key_files();
        let path = directory.path().join(file);
        content.map_or_else(|| fs::remove_file(&path), |content| fs::write(&path, content)).unwrap();
        let error =
            Cache::open(&settings_with_key_files(&s3, directory.path()), &CacheStoreMetrics::default())
                .err()
                .unwrap();
        assert!(error.to_string().ends_with(expected), "{file}, {content:?}: {error}");
    }
    let directory = write_key_files();
    let ca = tempfile::NamedTempFile::new().unwrap();
    fs::write(ca.path(), "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n").unwrap();
    let ca_file = Some(ca.path().to_str().unwrap().to_owned());
    let settings = config::Cache { ca_file, ..settings_with_key_files(&s3, directory.path()) };
    let error = Cache::open(&settings, &CacheStoreMetrics::default()).err().unwrap();
    assert!(error.to_string().contains("contains no usable certificate"), "{error}");
}
