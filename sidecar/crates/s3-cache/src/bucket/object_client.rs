//! Whole objects in a bucket, for the parts of the sidecar that are no cache.

use crds::config::Cache;
use sidecar_base::problem::Problem;

use super::{
    client::{Bucket, PutCondition},
    keys::StoreSecrets,
};
use crate::{Result, StoreError};

/// A listing of more objects than this fails.
const MAX_LISTED_OBJECTS: usize = 100_000;

/// Each request has a timeout, and is not retried.
pub struct ObjectClient(Bucket);

impl ObjectClient {
    /// Reads the secrets that `settings` names. Also returns the seal key, with which the caller encrypts its objects.
    pub fn open(settings: &Cache) -> Result<(Self, Vec<u8>), Problem> {
        let secrets = StoreSecrets::load(settings)?;
        Ok((Self(Bucket::new(settings, &secrets)), secrets.encryption_secret))
    }

    pub async fn list_names(&self, prefix: &str) -> Result<Vec<String>> {
        let (mut names, mut token) = (Vec::new(), None);
        for _ in 0..MAX_LISTED_OBJECTS / 1000 {
            let page = self.0.list(prefix, token).await?;
            names.extend(page.objects.into_iter().map(|object| object.name));
            token = page.continuation_token;
            if token.is_none() {
                return Ok(names);
            }
        }
        Err(StoreError::InvalidResponse(format!("{prefix} has over {MAX_LISTED_OBJECTS} objects")))
    }

    /// Reads up to `max_bytes` of an object. Returns `None` if it does not exist.
    pub async fn read(&self, name: &str, max_bytes: usize) -> Result<Option<Vec<u8>>> {
        Ok(self.0.get_small_object(name, max_bytes).await?.map(|(content, _)| content))
    }

    pub async fn write(&self, name: &str, content: Vec<u8>) -> Result<()> {
        let is_written = self.0.put_small_object(name, content, PutCondition::Always).await?;
        is_written
            .then_some(())
            .ok_or_else(|| StoreError::Failed { status: 409, code: "Conflict".to_owned() })
    }

    pub async fn remove(&self, name: &str) -> Result<()> {
        self.0.delete(name).await
    }
}
