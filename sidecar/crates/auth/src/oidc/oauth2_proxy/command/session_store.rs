//! Converts the flags that select where sessions are stored.

use crds::config::RedisSessions;

use super::{
    arguments::{LoginArgs, SessionStoreType},
    secrets::SecretPaths,
};
use crate::oidc::store::SessionStore;

/// Fails if the Redis settings are incomplete or invalid.
pub(super) fn validate(arguments: &LoginArgs, secrets: &SecretPaths) -> Result<(), String> {
    let Some(settings) = redis_sessions(arguments, secrets)? else { return Ok(()) };
    SessionStore::validate(&settings).map_err(|problem| {
        let flag = match problem.path.as_str() {
            "caFile" => "--redis-ca-path",
            "cluster" => "--redis-use-cluster",
            _ => arguments.redis_urls().0,
        };
        format!("{flag}: {}; {}", problem.message, problem.remedy)
    })
}

/// Returns `None` if sessions are stored in cookies.
pub(super) fn redis_sessions(
    arguments: &LoginArgs,
    secrets: &SecretPaths,
) -> Result<Option<RedisSessions>, String> {
    match (arguments.session_store_type, redis_flags(arguments).next()) {
        (Some(SessionStoreType::Redis), _) => {}
        (Some(SessionStoreType::Cookie), _) | (None, None) => return Ok(None),
        (None, Some((name, _))) => {
            return Err(format!(
                "--session-store-type: required with --redis-{name}; set it to redis, or to cookie to ignore Redis"
            ));
        }
    }
    let master = || {
        arguments.redis_sentinel_master_name.clone().ok_or(
            "--redis-sentinel-master-name: required with --redis-use-sentinel; set it to the master's name",
        )
    };
    let (flag, _) = arguments.redis_urls();
    Ok(Some(RedisSessions {
        urls_file: secrets.redis_urls.clone().ok_or_else(|| {
            format!("{flag}: required with --session-store-type=redis; use redis://HOST:PORT")
        })?,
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
    let is_redis = arguments.session_store_type == Some(SessionStoreType::Redis);
    redis_flags(arguments).filter_map(move |(name, reason)| {
        let reason = if is_redis { reason? } else { "--session-store-type is cookie" };
        Some(format!("ignoring --redis-{name}: {reason}"))
    })
}

/// Returns the Redis flags that are set, each with the reason why the Redis store would not use it.
fn redis_flags(arguments: &LoginArgs) -> impl Iterator<Item = (&'static str, Option<&'static str>)> {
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
    flags.into_iter().filter(|(_, is_set, _)| *is_set).map(|(name, _, reason)| (name, reason))
}
