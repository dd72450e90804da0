//! `sidecar cache warm`: reads objects through the listener, range by range, until they are served from the
//! cache.

use std::{
    error::Error,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::Context;
use aws_sdk_s3::{
    Client,
    config::http::HttpResponse,
    error::{ProvideErrorMetadata, SdkError},
};
use clap::Args;
use crds::{
    pluralize,
    units::{HttpUrl, redact_url},
};
use futures::{StreamExt, TryStreamExt, stream};
use sidecar_s3_cache::{ResponseInterceptor, root_cause, s3_client_for_local_listener};
use tokio::time::sleep;

/// Size of the chunks in which the cache stores an object. Any remainder is added to the last chunk, which
/// can therefore be larger.
const CACHE_CHUNK_BYTES: u64 = 4 << 20;
const MAX_CONCURRENT_READS: usize = 4;
/// Delay between passes over the objects. It gives the cache time to store what the previous pass read.
const DELAY_BETWEEN_PASSES: Duration = Duration::from_secs(1);
/// Warming gives up after this many consecutive passes without progress. One pass is not enough, because the
/// cache does not store objects that were written in the last two seconds.
const MAX_PASSES_WITHOUT_PROGRESS: u32 = 4;

#[derive(Debug, Clone, Args)]
pub(super) struct WarmArgs {
    /// Bucket to read, with an optional key prefix
    #[arg(value_name = "BUCKET[/PREFIX]")]
    objects: String,

    /// Listener URL exactly as applications use it, because the host is part of the cache key [default: the
    /// configured port on localhost]
    #[arg(long, value_name = "URL")]
    pub(super) endpoint: Option<HttpUrl>,

    /// Region to sign requests for
    #[arg(long, value_name = "REGION", env = "AWS_REGION", default_value = "us-east-1")]
    region: String,
}

/// Where a response was served from, according to its `Cache-Status` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ResponseSource {
    Cache,
    Backend,
    /// The object was deleted after it was listed.
    ObjectDeleted,
}

/// An object key and a byte range within that object.
type ObjectRange = (Arc<str>, Range<u64>);

impl WarmArgs {
    /// Warms the cache through `endpoint` and returns a summary for the user. Fails if an object of at least
    /// `min_size` bytes stays uncached.
    pub(super) async fn run(&self, endpoint: &str, min_size: u64) -> anyhow::Result<String> {
        // Accept the `s3://` prefix that `aws s3` uses.
        let location = self.objects.strip_prefix("s3://").unwrap_or(&self.objects);
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        let client = s3_client_for_local_listener(endpoint, &self.region);
        let mut cached = 0;
        let mut objects = 0;
        let mut example_failure = None;
        let mut next = None;
        loop {
            let page = client.list_objects_v2().bucket(bucket).prefix(prefix).set_continuation_token(next);
            let page = page.send().await.map_err(|error| anyhow::anyhow!("{}", describe_sdk_error(&error)));
            let page = page.with_context(|| {
                format!("failed to list the objects in {bucket} at {}", redact_url(endpoint))
            })?;
            let listed = page.contents.unwrap_or_default().into_iter();
            let listed =
                listed.filter_map(|object| Some((object.key?.into(), u64::try_from(object.size?).ok()?)));
            let listed: Vec<(Arc<str>, u64)> = listed.filter(|(_, size)| *size > 0).collect();
            objects += listed.len();
            let parts = listed
                .iter()
                .flat_map(|(key, size)| split_into_ranges(*size).map(|range| (Arc::clone(key), range)));
            let mut uncached = read_until_cached(&client, bucket, parts.collect()).await?;
            let failed = uncached.iter().find(|(_, range)| range.start > 0 || range.end >= min_size);
            example_failure = example_failure.or(failed.map(|(key, _)| Arc::clone(key)));
            uncached.dedup_by(|(one, _), (other, _)| one == other);
            cached += listed.len() - uncached.len();
            next = page.next_continuation_token;
            if next.is_none() {
                break;
            }
        }
        if let Some(key) = example_failure {
            anyhow::bail!(
                "only {cached} of {objects} objects are cached, and {key} is not; check that the objects are \
                 cacheable and fit into the cache, and see the sidecar's log"
            );
        }
        Ok(match objects - cached {
            _ if objects == 0 => format!("{location} has no objects to cache"),
            0 if objects == 1 => "1 object is cached".to_owned(),
            0 => format!("all {objects} objects are cached"),
            uncached => {
                let objects = pluralize(objects, "object is", "objects are");
                let uncached = pluralize(uncached, "is", "are");
                format!("{cached} of {objects} cached; {uncached} too small or not cacheable")
            }
        })
    }
}

/// Reads the ranges repeatedly until they are cached. Returns those that remain uncached, in order.
async fn read_until_cached(
    client: &Client,
    bucket: &str,
    mut uncached: Vec<ObjectRange>,
) -> anyhow::Result<Vec<ObjectRange>> {
    let mut stalled_passes = 0;
    while !uncached.is_empty() && stalled_passes < MAX_PASSES_WITHOUT_PROGRESS {
        let read = stream::iter(uncached).map(async |part: ObjectRange| {
            let source = read_range(client, bucket, &part).await;
            source
                .map(|source| (part, source))
                .with_context(|| format!("failed to read from bucket {bucket}"))
        });
        let read: Vec<_> = read.buffered(MAX_CONCURRENT_READS).try_collect().await?;
        let count = read.len();
        uncached = read
            .into_iter()
            .filter(|(_, source)| !matches!(source, ResponseSource::Cache | ResponseSource::ObjectDeleted))
            .map(|(part, _)| part)
            .collect();
        // A pass makes progress only if it finds more ranges in the cache. This ends the loop even if some
        // range never becomes a cache hit.
        stalled_passes = if uncached.len() < count { 0 } else { stalled_passes + 1 };
        if !uncached.is_empty() {
            sleep(DELAY_BETWEEN_PASSES).await;
        }
    }
    Ok(uncached)
}

async fn read_range(
    client: &Client,
    bucket: &str,
    (key, range): &ObjectRange,
) -> anyhow::Result<ResponseSource> {
    let is_cached = Arc::new(AtomicBool::new(false));
    let hit_flag = Arc::clone(&is_cached);
    let is_stored = Arc::new(AtomicBool::new(false));
    let stored_flag = Arc::clone(&is_stored);
    // The SDK does not expose the `Cache-Status` header, so read it with an interceptor.
    let interceptor = ResponseInterceptor(move |response: &mut HttpResponse| {
        let status = response.headers().get("cache-status").unwrap_or_default();
        hit_flag.store(status.contains("; hit") || status.contains("fwd-status=304"), Relaxed);
        stored_flag.store(status.contains("; stored"), Relaxed);
    });
    let get = client.get_object().bucket(bucket).key(&**key);
    let get = get.range(format!("bytes={}-{}", range.start, range.end - 1));
    let mut output = match get.customize().interceptor(interceptor).send().await {
        Ok(output) => output,
        Err(error) if error.code() == Some("NoSuchKey") => return Ok(ResponseSource::ObjectDeleted),
        Err(error) => anyhow::bail!("{key}: {}", describe_sdk_error(&error)),
    };
    let source = if is_cached.load(Relaxed) { ResponseSource::Cache } else { ResponseSource::Backend };
    // Read the body only if the cache is storing it.
    while is_stored.load(Relaxed) && output.body.try_next().await.with_context(|| key.to_string())?.is_some()
    {
    }
    Ok(source)
}

fn split_into_ranges(size: u64) -> impl Iterator<Item = Range<u64>> {
    let count = (size / CACHE_CHUNK_BYTES).max(1);
    (0..count)
        .map(move |n| n * CACHE_CHUNK_BYTES..if n + 1 == count { size } else { (n + 1) * CACHE_CHUNK_BYTES })
}

/// Returns the service's error code and message, or else the root cause.
fn describe_sdk_error<E: ProvideErrorMetadata + Error + 'static>(error: &SdkError<E>) -> String {
    match (error.code(), error.message()) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        _ => root_cause(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_range_includes_remainder() {
        for (size, expected) in [
            (1, vec![1]),
            (CACHE_CHUNK_BYTES, vec![CACHE_CHUNK_BYTES]),
            (2 * CACHE_CHUNK_BYTES - 1, vec![2 * CACHE_CHUNK_BYTES - 1]),
            (2 * CACHE_CHUNK_BYTES + 1, vec![CACHE_CHUNK_BYTES, 2 * CACHE_CHUNK_BYTES + 1]),
        ] {
            assert_eq!(split_into_ranges(size).map(|range| range.end).collect::<Vec<_>>(), expected);
        }
    }
}
