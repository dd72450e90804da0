//! `sidecar cache`: inspects and maintains the caches of HTTP listeners.

mod settings;
mod warm;

use std::{
    io::Write,
    path::{Path, PathBuf},
    process::ExitCode,
};

use self::{settings::ListenerCache, warm::WarmArgs};
use anyhow::Context;
use clap::{Args, Subcommand};
use crds::{config, pluralize};
use sidecar_s3_cache::{Cache, CacheStoreMetrics, DiskDirectory, DiskSettings, StoreError, VerifyReport};

#[derive(Debug, Args)]
pub(super) struct CacheCommand {
    #[command(subcommand)]
    action: CacheAction,

    /// Configuration that defines the cache: a file, or a directory with sidecar.vN.yaml files [default: the
    /// SIDEKICK_CACHE_* variables if set, otherwise /etc/sidecar]
    #[arg(long, value_name = "PATH", global = true)]
    config: Option<PathBuf>,

    /// Cache directory to use instead of a configuration, as passed to `sidecar balance --cache`
    #[arg(long, value_name = "DIR", global = true, conflicts_with_all = ["config", "listener"])]
    cache: Option<PathBuf>,

    /// HTTP listener whose cache to use [default: all listeners with a cache]
    #[arg(long, value_name = "NAME", global = true)]
    listener: Option<String>,
}

#[derive(Debug, Clone, Subcommand)]
enum CacheAction {
    /// Show the usage of the disk and the bucket, and check that the bucket supports the required operations
    Status,
    /// Delete all cached responses
    Purge,
    /// Read all cached responses and delete the corrupt ones
    Verify,
    /// Fetch objects through the listener until they are cached, and fail if some cannot be. Uses credentials
    /// from the AWS environment, unless the configured listener signs requests itself
    Warm(WarmArgs),
}

pub(super) const EXAMPLES: &str = "Examples:
  kubectl exec POD -c sidecar -- /sidecar cache status
  sidecar cache status --config sidecar.yaml
  sidecar cache verify --cache /var/cache/s3
  sidecar cache purge --config sidecar.yaml --listener minio
  AWS_PROFILE=reader sidecar cache warm data/tables/ \\
    --endpoint http://127.0.0.1:9000
  SIDEKICK_CACHE_ENDPOINT=http://cache:9000 SIDEKICK_CACHE_BUCKET=cache01 \\
    SIDEKICK_CACHE_ACCESS_KEY=user SIDEKICK_CACHE_SECRET_KEY=secret \\
    sidecar cache verify

In a bucket, only responses encrypted with the current key are counted, read
and deleted.";

impl CacheCommand {
    pub(super) fn execute(self) -> anyhow::Result<ExitCode> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.context("failed to start the runtime")?;
        if let CacheAction::Warm(warm @ WarmArgs { endpoint: Some(endpoint), .. }) = &self.action {
            return print_summary(&runtime.block_on(warm.run(endpoint.as_str(), None))?)
                .map(|()| ExitCode::SUCCESS);
        }
        if let Some(directory) = &self.cache {
            anyhow::ensure!(
                directory.is_dir(),
                "{} is not a directory; correct --cache",
                directory.display()
            );
            return print_summary(&self.action.run_on_disk(directory)?).map(|()| ExitCode::SUCCESS);
        }
        let get_env = |name: &str| std::env::var(name).ok();
        for cache in settings::find_caches(self.config.as_deref(), self.listener.as_deref(), get_env)? {
            let summary = runtime.block_on(self.action.run(&cache));
            let listener = &cache.listener;
            for line in
                summary.with_context(|| format!("failed to access the cache of listener {listener}"))?
            {
                print_summary(&format!("{listener}: {line}"))?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn print_summary(summary: &str) -> anyhow::Result<()> {
    writeln!(terminal_output::stdout(), "{summary}").context("failed to print the result")
}

impl CacheAction {
    /// Runs the action on one cache and returns a summary for each of its tiers.
    async fn run(&self, listener_cache: &ListenerCache) -> anyhow::Result<Vec<String>> {
        let cache = &listener_cache.cache_settings;
        if let Self::Warm(warm) = self {
            let url = listener_cache.url.as_deref();
            let url = url.context("the listener's port is unknown; pass its URL with --endpoint")?;
            return Ok(vec![warm.run(url, listener_cache.signing.as_ref()).await?]);
        }
        let mut summaries = Vec::new();
        if let Some(disk) = DiskSettings::resolve(cache, &listener_cache.listener)? {
            let mut summary = self.run_on_disk(&disk.directory)?;
            if matches!(self, Self::Status) {
                summary = format!("{summary}, capacity {}Mi", disk.capacity >> 20);
            }
            summaries.push(summary);
        }
        if cache.settings.has_bucket() {
            summaries.push(self.run_on_bucket(cache).await?);
        }
        Ok(summaries)
    }

    fn run_on_disk(&self, path: &Path) -> anyhow::Result<String> {
        let directory = DiskDirectory::open(path);
        let summary = match self {
            Self::Status => directory
                .and_then(|directory| directory.usage())
                .map(|usage| describe_usage(usage.objects, usage.bytes)),
            Self::Purge => directory.and_then(|directory| directory.purge()).map(describe_purge),
            Self::Verify => directory.and_then(|directory| directory.verify()).map(describe_verification),
            Self::Warm(_) => anyhow::bail!("the listener's port is unknown; pass its URL with --endpoint"),
        };
        let path = path.display();
        Ok(format!("{} in {path}", summary.with_context(|| format!("directory {path}"))?))
    }

    async fn run_on_bucket(&self, settings: &config::Cache) -> anyhow::Result<String> {
        let endpoint = settings.settings.endpoint_without_query();
        let bucket = settings.settings.bucket_name();
        let store_error = |error: StoreError| anyhow::anyhow!("bucket {bucket} at {endpoint}: {error}");
        let cache = Cache::open(settings, &CacheStoreMetrics::default())?;
        Ok(match self {
            Self::Purge => describe_purge(cache.purge().await.map_err(store_error)?),
            Self::Verify => describe_verification(cache.verify().await.map_err(store_error)?),
            Self::Status | Self::Warm(_) => {
                cache.check_store_access().await.map_err(store_error)?;
                let contents = cache.usage().await.map_err(store_error)?;
                let usage = describe_usage(contents.objects, contents.bytes);
                let capacity = settings.settings.bucket_capacity();
                format!("{usage} in bucket {bucket} at {endpoint}, capacity {capacity}")
            }
        })
    }
}

fn describe_usage(responses: u64, bytes: u64) -> String {
    format!("{} ({} MiB)", pluralize(responses, "response", "responses"), bytes.div_ceil(1 << 20))
}

fn describe_purge(responses: u64) -> String {
    pluralize(responses, "response deleted", "responses deleted")
}

fn describe_verification(report: VerifyReport) -> String {
    format!(
        "{} intact, {} corrupt and deleted",
        pluralize(report.valid_objects, "response is", "responses are"),
        pluralize(report.corrupt_objects, "was", "were")
    )
}
