//! Finds the caches that a command applies to, in a configuration file or in the environment variables of
//! MinIO's sidekick.

use std::path::Path;

use anyhow::{Context, bail};
use crds::{
    config::{AwsSigv4, Cache, CacheSettings, HttpListener, InlineCacheKeys},
    names::{ADMIN_PORT, volumes},
};
use serde_json::json;
use sidecar_core::config::{
    ValidatedListener, load,
    source::{ConfigUpdate, file},
};

/// A listener's cache settings.
pub(super) struct ListenerCache {
    pub(super) listener: String,
    /// The listener's URL as reached from this host, or `None` for a Unix socket.
    pub(super) url: Option<String>,
    /// Set if every site signs requests. A site with `asPod` comes first, because it verifies its callers.
    pub(super) signing: Option<AwsSigv4>,
    pub(super) cache_settings: Cache,
}

/// Returns the selected caches, or an error if there are none.
pub(super) fn find_caches(
    config: Option<&Path>,
    listener: Option<&str>,
    get_env: impl Fn(&str) -> Option<String>,
) -> anyhow::Result<Vec<ListenerCache>> {
    if config.is_none()
        && let Some(cache) = from_environment(get_env)?
    {
        return Ok(vec![ListenerCache {
            listener: "balance".to_owned(),
            url: None,
            signing: None,
            cache_settings: cache,
        }]);
    }
    let path = config.unwrap_or(Path::new(volumes::CONFIG_PATH));
    let document = match file::read(path) {
        ConfigUpdate::Found { document, .. } => document,
        ConfigUpdate::Missing { description: missing, .. } => {
            bail!("no configuration found ({missing}); specify one with --config")
        }
    };
    let Ok(loaded) = load(&document.bytes, ([0, 0, 0, 0], ADMIN_PORT).into()) else {
        bail!("{} is invalid; run `sidecar check` for details", document.name)
    };
    let caches = loaded.config.listeners().iter().filter_map(|checked| match checked {
        ValidatedListener::Http(http) => Some(ListenerCache {
            listener: checked.name().to_owned(),
            url: listener_url(http),
            signing: find_signing(http),
            cache_settings: http.cache.clone()?,
        }),
        _ => None,
    });
    let caches: Vec<_> = caches.filter(|cache| listener.is_none_or(|name| name == cache.listener)).collect();
    match listener {
        _ if !caches.is_empty() => Ok(caches),
        Some(listener) => {
            bail!("{} has no HTTP listener {listener} with a cache; correct the name", document.name)
        }
        None => {
            bail!("{} has no HTTP listener with a cache; set the cache field of a listener", document.name)
        }
    }
}

fn find_signing(listener: &HttpListener) -> Option<AwsSigv4> {
    let sites: Option<Vec<_>> = listener.sites.iter().map(|site| site.aws_sigv4.as_ref()).collect();
    sites?.into_iter().min_by_key(|signing| !signing.as_pod).cloned()
}

fn listener_url(listener: &HttpListener) -> Option<String> {
    let port = listener.port?;
    let scheme = if listener.tls.is_some() { "https" } else { "http" };
    let address = listener.address.to_string();
    // A certificate is more likely to name localhost.
    let loopback = if listener.tls.is_some() { "localhost" } else { "127.0.0.1" };
    let host = if matches!(&*address, "0.0.0.0" | "::" | "127.0.0.1") { loopback } else { &address };
    Some(format!("{scheme}://{host}:{port}"))
}

/// Builds a cache from the `SIDEKICK_CACHE_*` variables. Returns `None` if no endpoint is set.
fn from_environment(get_env: impl Fn(&str) -> Option<String>) -> anyhow::Result<Option<Cache>> {
    let get_env = |name: &str| get_env(name).filter(|value| !value.is_empty());
    let Some(endpoint) = get_env("SIDEKICK_CACHE_ENDPOINT") else { return Ok(None) };
    let require = |name: &str| {
        get_env(name).with_context(|| format!("the cache requires the environment variable {name}; set it"))
    };
    let mut settings = json!({"endpoint": endpoint, "bucket": require("SIDEKICK_CACHE_BUCKET")?});
    if let Some(capacity) = get_env("SIDEKICK_CACHE_CAPACITY") {
        settings["capacity"] = capacity.strip_suffix('B').unwrap_or(&capacity).into();
    }
    let settings: CacheSettings =
        serde_json::from_value(settings).context("invalid SIDEKICK_CACHE_* environment variables")?;
    let keys = InlineCacheKeys {
        access_key: require("SIDEKICK_CACHE_ACCESS_KEY")?,
        secret_key: require("SIDEKICK_CACHE_SECRET_KEY")?,
        seal_key: get_env("SIDEKICK_CACHE_SEAL_KEY"),
    };
    Ok(Some(Cache::with_inline_keys(settings, keys)))
}
