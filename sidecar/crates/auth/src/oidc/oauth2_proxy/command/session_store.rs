//! Converts the flags that select where sessions are stored. Performs no I/O.

use crds::config::RedisSessions;

use super::{
    arguments::{LoginArgs, SessionStoreType},
    secrets::SecretPaths,
};

/// Returns `None` if sessions are stored in cookies.
pub(super) fn redis_sessions(
    arguments: &LoginArgs,
    secrets: &SecretPaths,
) -> Result<Option<RedisSessions>, String> {
    if arguments.session_store_type == SessionStoreType::Cookie {
        return Ok(None);
    }
    let master = || {
        arguments
            .redis_sentinel_master_name
            .clone()
            .ok_or("--redis-sentinel-master-name: required with --redis-use-sentinel")
    };
    let (flag, _) = arguments.redis_urls();
    Ok(Some(RedisSessions {
        urls_file: secrets
            .redis_urls
            .clone()
            .ok_or_else(|| format!("{flag}: required with --session-store-type=redis"))?,
        username: arguments.redis_username.clone(),
        password_file: secrets.redis_password.clone(),
        cluster: arguments.redis_use_cluster,
        sentinel_master: arguments.redis_use_sentinel.then(master).transpose()?,
        sentinel_password_file: secrets
            .redis_sentinel_password
            .clone()
            .filter(|_| arguments.redis_use_sentinel),
        ca_file: arguments.redis_ca_path.clone(),
        insecure_skip_verify: arguments.redis_insecure_skip_tls_verify,
    }))
}

/// Returns a warning for each Redis flag that the selected store does not use.
pub(super) fn store_warnings(arguments: &LoginArgs) -> impl Iterator<Item = String> {
    let is_redis = arguments.session_store_type == SessionStoreType::Redis;
    let sentinel = arguments.redis_use_sentinel;
    let cluster = arguments.redis_use_cluster;
    let without_sentinel = (!sentinel).then_some("--redis-use-sentinel is not set");
    let flags = [
        ("ca-path", arguments.redis_ca_path.is_some(), None),
        (
            "cluster-connection-urls",
            !arguments.redis_cluster_connection_urls.is_empty(),
            (!cluster).then_some("--redis-use-cluster is not set"),
        ),
        (
            "connection-url",
            arguments.redis_connection_url.is_some(),
            (sentinel || cluster).then_some("Sentinel and clusters have their own URL flags"),
        ),
        ("insecure-skip-tls-verify", arguments.redis_insecure_skip_tls_verify, None),
        ("password", arguments.redis_password.is_some(), None),
        ("sentinel-connection-urls", !arguments.redis_sentinel_connection_urls.is_empty(), without_sentinel),
        ("sentinel-master-name", arguments.redis_sentinel_master_name.is_some(), without_sentinel),
        ("sentinel-password", arguments.redis_sentinel_password.is_some(), without_sentinel),
        ("use-cluster", cluster, None),
        ("use-sentinel", sentinel, None),
        ("username", arguments.redis_username.is_some(), None),
    ];
    flags.into_iter().filter(|(_, is_set, _)| *is_set).filter_map(move |(name, _, reason)| {
        let reason = if is_redis { reason? } else { "--session-store-type is not redis" };
        Some(format!("ignoring --redis-{name}: {reason}"))
    })
}
