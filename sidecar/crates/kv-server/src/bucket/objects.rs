//! The operations on a bucket, and their implementation with S3.

use crds::config::{Cache, CacheSettings, KvBucket};
use sidecar_base::problem::Problem;
use sidecar_s3_cache::ObjectClient;

use crate::seal::SealKey;

pub(crate) trait Bucket {
    /// Returns a client and the key of the snapshots, both from the current secrets.
    fn open(&self) -> Result<(impl Objects, SealKey), Problem>;
}

pub(crate) trait Objects {
    async fn list(&self, prefix: &str) -> Result<Vec<String>, Problem>;

    /// Returns `None` if the object does not exist.
    async fn get(&self, name: &str, max_bytes: usize) -> Result<Option<Vec<u8>>, Problem>;

    async fn put(&self, name: &str, content: Vec<u8>) -> Result<(), Problem>;

    async fn delete(&self, name: &str) -> Result<(), Problem>;
}

/// The settings of a bucket, in the form that the cache's client takes.
pub(crate) struct S3Bucket(Cache);

impl S3Bucket {
    pub(crate) fn new(bucket: &KvBucket) -> Self {
        let KvBucket { settings, access_key_file, secret_key_file, seal_key_file, ca_file } = bucket.clone();
        let settings = CacheSettings {
            endpoint: settings.endpoint,
            bucket: Some(settings.name),
            region: settings.region,
            timeout: crds::units::Duration::from_secs(5),
            ..CacheSettings::default()
        };
        Self(Cache { access_key_file, secret_key_file, ca_file, ..Cache::new(settings, seal_key_file) })
    }
}

impl Bucket for S3Bucket {
    fn open(&self) -> Result<(impl Objects, SealKey), Problem> {
        let (client, secret) = ObjectClient::open(&self.0)?;
        Ok((client, SealKey::derive(&secret).map_err(|error| Problem::new(error.to_string(), ""))?))
    }
}

impl Objects for ObjectClient {
    async fn list(&self, prefix: &str) -> Result<Vec<String>, Problem> {
        self.list_names(prefix).await.map_err(|error| Problem::from(&error))
    }

    async fn get(&self, name: &str, max_bytes: usize) -> Result<Option<Vec<u8>>, Problem> {
        self.read(name, max_bytes).await.map_err(|error| Problem::from(&error))
    }

    async fn put(&self, name: &str, content: Vec<u8>) -> Result<(), Problem> {
        self.write(name, content).await.map_err(|error| Problem::from(&error))
    }

    async fn delete(&self, name: &str) -> Result<(), Problem> {
        self.remove(name).await.map_err(|error| Problem::from(&error))
    }
}
