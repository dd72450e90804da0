//! Checks that each cache store in a valid configuration supports the operations that a cache needs.

use crds::config::Cache as Settings;
use futures::future::join_all;
use sidecar_core::config::{LineIndex, Problem, RuntimeConfig, ValidatedListener};
use sidecar_s3_cache::{Cache, CacheStoreMetrics};

/// Writes, reads, lists and deletes a small object in each store. `text` is the source of `config`, used for
/// line numbers.
pub(crate) async fn check(text: &str, config: &RuntimeConfig) -> Vec<Problem> {
    let probes = config.listeners_with_views().filter_map(|(view, listener)| {
        let ValidatedListener::Http(http) = listener else { return None };
        let settings = http.cache.as_ref().filter(|cache| cache.settings.has_bucket())?;
        let path = format!("{}.cache", view.field_path());
        Some(async move { probe(settings).await.err().map(|problem| problem.with_path_prefix(&path)) })
    });
    let mut problems: Vec<Problem> = join_all(probes).await.into_iter().flatten().collect();
    LineIndex::parse(text).assign_lines(&mut problems);
    problems
}

async fn probe(settings: &Settings) -> Result<(), Problem> {
    let cache = Cache::open(settings, &CacheStoreMetrics::default())?;
    let bucket = settings.settings.bucket_name();
    let endpoint = settings.settings.endpoint_without_query();
    cache.check_store_access().await.map_err(|error| {
        let Problem { message, remedy, .. } = Problem::from(&error);
        Problem::new(format!("bucket {bucket} at {endpoint}: {message}"), remedy)
    })
}
