//! `sidecar cache warm`: reads objects through the listener until they are served from the cache, and finally checks
//! that none has been evicted to make room for the others.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeSet, HashSet},
    error::Error,
    io::Write,
    ops::Range,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use aws_sdk_s3::{
    Client,
    config::{
        Credentials,
        http::{HttpRequest, HttpResponse},
    },
    error::{ProvideErrorMetadata, SdkError},
    types::ChecksumMode,
};
use clap::Args;
use crds::{
    config::AwsSigv4,
    names::{
        S3_PORT,
        cache_zones::{OTHER_ZONES_HEADER, OWN_ZONE, TARGET_HEADER},
        volumes,
    },
    pluralize,
    units::{HttpUrl, redact_url},
};
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use sidecar_core::balance::stable_hash;
use sidecar_s3_cache::{
    ResponseInterceptor,
    credentials::{load_command_key, load_site_key},
    root_cause, s3_client_for_local_listener,
};
use tokio::time::sleep;

/// Size of the chunks in which the cache stores an object. Any remainder is added to the last chunk, which
/// can therefore be larger.
const CACHE_CHUNK_BYTES: u64 = 4 << 20;
/// Larger objects are read in ranges.
const MAX_WHOLE_READ_BYTES: u64 = 32 << 20;
/// The parts of `Cache-Status` that show that the body came from the cache.
const HIT_STATUSES: [&str; 3] = ["; hit", "fwd-status=304", "detail=body-from-store"];
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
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
    /// configured port on 127.0.0.1]
    #[arg(long, value_name = "URL")]
    pub(super) endpoint: Option<HttpUrl>,

    /// Host in the applications' requests, if they use the listener as an HTTP proxy. If it starts with the bucket's
    /// name and a dot, requests are virtual-hosted
    #[arg(long, value_name = "HOST", value_parser = parse_host)]
    host: Option<String>,

    /// Region to sign requests for
    #[arg(long, value_name = "REGION", env = "AWS_REGION", default_value = "us-east-1")]
    region: String,

    /// State directory of the sidecar, whose key lets the command act as the pod on a site with asPod
    #[arg(long, value_name = "DIR", default_value = volumes::STATE_PATH)]
    state_dir: PathBuf,

    /// Fill only this sidecar's zone of a cache group, so that no bytes cross zones
    #[arg(long)]
    own_zone: bool,
}

/// Where a response was served from, according to its `Cache-Status` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ResponseSource {
    Cache,
    Backend,
    /// The cache is a bucket, whose `minSize` excludes the object.
    TooSmall,
    /// The object was deleted after it was listed.
    ObjectDeleted,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Portion {
    Whole,
    /// The headers of the whole object. Only they have its checksums, without which boto3 gets no hit.
    Headers,
    Range(Range<u64>),
}

struct ListedObject {
    key: String,
    size: u64,
    /// A hash of the key and the ETag.
    version: u64,
}

/// One request for an object.
type Read<'a> = (&'a ListedObject, Portion);

struct Warmer<'a> {
    client: Client,
    endpoint: &'a str,
    host: Option<&'a str>,
    bucket: &'a str,
    prefix: &'a str,
    /// The zone that is being filled.
    zone: String,
    other_zones: RefCell<BTreeSet<String>>,
    downloaded_bytes: Cell<u64>,
    listed_objects: Cell<usize>,
    is_verifying: Cell<bool>,
    reported_at: Cell<Instant>,
}

impl WarmArgs {
    /// Returns the key that a signing listener accepts, or `None` to use the credentials of the environment.
    fn listener_key(&self, signing: Option<&AwsSigv4>) -> Option<Credentials> {
        match signing {
            Some(site) if site.as_pod => load_command_key(&self.state_dir).or_else(|| load_site_key(site)),
            // The SDK needs a key, although the listener replaces the signature.
            Some(_) => Some(Credentials::new("sidecar", "placeholder", None, None, "sidecar")),
            None if self.endpoint.as_ref()?.port() == S3_PORT => load_command_key(&self.state_dir),
            None => None,
        }
    }

    /// Warms the cache through `endpoint` and returns a summary for the user. Fails if an object stays
    /// uncached, unless it is below the bucket's `minSize`.
    pub(super) async fn run(&self, endpoint: &str, signing: Option<&AwsSigv4>) -> Result<String> {
        // Accept the `s3://` prefix that `aws s3` uses.
        let location = self.objects.strip_prefix("s3://").unwrap_or(&self.objects);
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        let mut client = s3_client_for_local_listener(endpoint, &self.region);
        if let Some(key) = self.listener_key(signing) {
            client = Client::from_conf(client.config().to_builder().credentials_provider(key).build());
        }
        let mut warmer = Warmer {
            client,
            endpoint,
            host: self.host.as_deref(),
            bucket,
            prefix,
            zone: OWN_ZONE.to_owned(),
            other_zones: RefCell::default(),
            downloaded_bytes: Cell::new(0),
            listed_objects: Cell::new(0),
            is_verifying: Cell::new(false),
            reported_at: Cell::new(Instant::now()),
        };
        let summary = warmer.fill_zone(location).await;
        let other_zones = Vec::from_iter(warmer.other_zones.take());
        if self.own_zone || other_zones.is_empty() {
            return summary;
        }
        // A zone that fails must not leave the later ones empty.
        let mut failures = Vec::from_iter(summary.as_ref().err().map(|error| format!("here: {error:#}")));
        for zone in &other_zones {
            warmer.zone.clone_from(zone);
            if let Err(error) = warmer.fill_zone(location).await {
                failures.push(format!("in zone {zone}: {error:#}"));
            }
        }
        anyhow::ensure!(failures.is_empty(), "{}", failures.join("; "));
        Ok(format!("{}, here and in {}", summary?, other_zones.join(", ")))
    }
}

impl Warmer<'_> {
    async fn fill_zone(&self, location: &str) -> Result<String> {
        self.is_verifying.set(false);
        let mut warmed = HashSet::new();
        self.for_each_page(async |page| {
            warmed.extend(page.iter().map(|object| object.version));
            self.read_until_cached(plan_reads(&page)).await
        })
        .await?;
        self.is_verifying.set(true);
        let mut objects = 0;
        let mut cached = 0;
        let mut example_failure = None;
        self.for_each_page(async |mut page| {
            // Objects that were written in the meantime do not count.
            page.retain(|object| warmed.contains(&object.version));
            let mut uncached = self.read_all(plan_reads(&page)).await?;
            if let Some(((object, _), _)) =
                uncached.iter().find(|(_, source)| *source == ResponseSource::Backend)
            {
                example_failure.get_or_insert_with(|| object.key.clone());
            }
            uncached.dedup_by_key(|((object, _), _)| object.version);
            objects += page.len();
            cached += page.len() - uncached.len();
            Ok(())
        })
        .await?;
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
                format!("{cached} of {objects} cached; {uncached} too small")
            }
        })
    }

    /// Lists the objects that are not empty.
    async fn for_each_page(&self, mut visit: impl AsyncFnMut(Vec<ListedObject>) -> Result<()>) -> Result<()> {
        let mut next = None;
        self.listed_objects.set(0);
        loop {
            let list = self.client.list_objects_v2().bucket(self.bucket).prefix(self.prefix);
            let list = list.set_continuation_token(next).customize().mutate_request(self.host_rewriter());
            let page = list.send().await.map_err(|error| anyhow::anyhow!("{}", describe_sdk_error(&error)));
            let page = page.with_context(|| {
                format!("failed to list the objects in {} at {}", self.bucket, redact_url(self.endpoint))
            })?;
            let listed = page.contents.unwrap_or_default().into_iter().filter_map(|object| {
                let key = object.key?;
                let size = u64::try_from(object.size?).ok().filter(|size| *size > 0)?;
                let version = stable_hash(format!("{key} {:?}", object.e_tag).as_bytes());
                Some(ListedObject { key, size, version })
            });
            let listed: Vec<_> = listed.collect();
            self.listed_objects.update(|count| count + listed.len());
            visit(listed).await?;
            next = page.next_continuation_token;
            if next.is_none() {
                return Ok(());
            }
        }
    }

    /// Repeats the reads until they are hits, or until that makes no more progress.
    async fn read_until_cached(&self, mut uncached: Vec<Read<'_>>) -> Result<()> {
        let mut stalled_passes = 0;
        while !uncached.is_empty() && stalled_passes < MAX_PASSES_WITHOUT_PROGRESS {
            let count = uncached.len();
            let misses = self.read_all(uncached).await?.into_iter();
            uncached = misses
                .filter(|(_, source)| *source == ResponseSource::Backend)
                .map(|(read, _)| read)
                .collect();
            // A pass makes progress only if it finds more ranges in the cache. This ends the loop even if some
            // range never becomes a cache hit.
            stalled_passes = if uncached.len() < count { 0 } else { stalled_passes + 1 };
            if !uncached.is_empty() {
                sleep(DELAY_BETWEEN_PASSES).await;
            }
        }
        Ok(())
    }

    /// Returns the reads that were not hits, in order.
    async fn read_all<'a>(&self, reads: Vec<Read<'a>>) -> Result<Vec<(Read<'a>, ResponseSource)>> {
        let (headers, bodies): (Vec<_>, Vec<_>) =
            reads.into_iter().partition(|(_, portion)| *portion == Portion::Headers);
        let mut misses = Vec::new();
        // The headers go first, because the disk keeps those that it had when it stored the bytes.
        for reads in [headers, bodies] {
            let results = stream::iter(reads).map(async |read: Read<'a>| {
                let source = self.read(&read).await?;
                let is_miss = matches!(source, ResponseSource::Backend | ResponseSource::TooSmall);
                anyhow::Ok((is_miss && read.1 != Portion::Headers).then_some((read, source)))
            });
            let results = results.buffered(MAX_CONCURRENT_READS).try_collect::<Vec<_>>().await;
            let results = results.with_context(|| format!("failed to read from bucket {}", self.bucket))?;
            misses.extend(results.into_iter().flatten());
        }
        Ok(misses)
    }

    async fn read(&self, (object, portion): &Read<'_>) -> Result<ResponseSource> {
        let key = &object.key;
        let headers = Arc::new(Mutex::new(None));
        let last_headers = Arc::clone(&headers);
        // The SDK does not expose the sidecar's headers, so read them with an interceptor.
        let interceptor = ResponseInterceptor(move |response: &mut HttpResponse| {
            *last_headers.lock() = Some(response.headers().clone());
        });
        let get = self.client.get_object().bucket(self.bucket).key(key);
        let get = match portion {
            Portion::Whole | Portion::Headers => get.checksum_mode(ChecksumMode::Enabled),
            Portion::Range(range) => get.range(format!("bytes={}-{}", range.start, range.end - 1)),
        };
        let get = get.customize().mutate_request(self.host_rewriter()).interceptor(interceptor);
        let zone = self.zone.clone();
        let get = get
            .mutate_request(move |request| drop(request.headers_mut().insert(TARGET_HEADER, zone.clone())));
        let mut output = match get.send().await {
            Ok(output) => output,
            Err(error) if error.code() == Some("NoSuchKey") => return Ok(ResponseSource::ObjectDeleted),
            Err(error) => anyhow::bail!("{key}: {}", describe_sdk_error(&error)),
        };
        let headers = headers.lock().take().unwrap_or_default();
        let status = Vec::from_iter(headers.get_all("cache-status")).join(", ");
        let zones = headers.get(OTHER_ZONES_HEADER).unwrap_or_default().split_whitespace();
        self.other_zones.borrow_mut().extend(zones.map(str::to_owned));
        // Read the body only if the cache is storing it. During the verification, that would evict other objects.
        let wants_body =
            status.contains("; stored") && *portion != Portion::Headers && !self.is_verifying.get();
        while wants_body && let Some(bytes) = output.body.try_next().await.with_context(|| key.clone())? {
            self.downloaded_bytes.update(|count| count + bytes.len() as u64);
        }
        self.report_progress();
        Ok(match portion {
            // The sidecar has done the read itself, because no member in that zone would.
            _ if self.zone != OWN_ZONE && !status.contains("detail=group") => ResponseSource::Backend,
            _ if HIT_STATUSES.iter().any(|hit| status.contains(hit)) => ResponseSource::Cache,
            Portion::Whole if status.contains("detail=too-small") => ResponseSource::TooSmall,
            _ => ResponseSource::Backend,
        })
    }

    /// Returns a function that addresses a request to `--host`, before it is signed.
    fn host_rewriter(&self) -> impl Fn(&mut HttpRequest) + Send + Sync + 'static {
        let host = self.host.map(str::to_owned);
        let base = self.endpoint.trim_end_matches('/').to_owned();
        let bucket = self.bucket.to_owned();
        move |request| {
            let Some(host) = &host else { return };
            request.headers_mut().insert("host", host.clone());
            if host.starts_with(&format!("{bucket}."))
                && let Some(target) = request.uri().strip_prefix(&format!("{base}/{bucket}"))
            {
                // A URI stays valid without its first path segment.
                let _ = request.set_uri(format!("{base}/{}", target.strip_prefix('/').unwrap_or(target)));
            }
        }
    }

    fn report_progress(&self) {
        if self.reported_at.get().elapsed() >= PROGRESS_INTERVAL {
            self.reported_at.set(Instant::now());
            let action = if self.is_verifying.get() { "verifying" } else { "reading" };
            let objects = pluralize(self.listed_objects.get(), "object", "objects");
            let mebibytes = self.downloaded_bytes.get() >> 20;
            // A closed terminal must not stop the work.
            let _ =
                writeln!(terminal_output::stderr(), "{action}: {objects} listed, {mebibytes} MiB downloaded");
        }
    }
}

fn parse_host(text: &str) -> Result<String, &'static str> {
    let is_valid =
        !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._:[]".contains(c));
    is_valid
        .then(|| text.to_owned())
        .ok_or("use a host name without a scheme, such as data.s3.eu-central-1.amazonaws.com")
}

fn plan_reads(objects: &[ListedObject]) -> Vec<Read<'_>> {
    let portions = |size| match size {
        ..=MAX_WHOLE_READ_BYTES => vec![Portion::Whole],
        _ => [Portion::Headers].into_iter().chain(split_into_ranges(size).map(Portion::Range)).collect(),
    };
    objects
        .iter()
        .flat_map(|object| portions(object.size).into_iter().map(move |portion| (object, portion)))
        .collect()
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
