//! Downgrades the settings that need configuration version 8.

use super::{HttpListener, MAX_REVALIDATE_AFTER, SidecarConfig};

pub(super) const VERSION: u32 = 8;

/// Returns `true` if the configuration has any setting that [`downgrade`] changes.
pub(super) fn is_required(config: &SidecarConfig) -> bool {
    let mut caches = config.http.iter().flat_map(|listener| &listener.cache);
    config.kv.iter().flat_map(|store| &store.settings.redis).any(|redis| !redis.cache_databases.is_empty())
        || config.http.iter().any(signs_as_pod)
        || caches.any(|cache| cache.settings.revalidate_after > Some(MAX_REVALIDATE_AFTER))
}

pub(super) fn downgrade(config: &mut SidecarConfig) {
    for redis in config.kv.iter_mut().flat_map(|store| &mut store.settings.redis) {
        redis.cache_databases.clear();
    }
    // Older sidecars would sign with the node's role.
    config.http.retain(|listener| !signs_as_pod(listener));
    for cache in config.http.iter_mut().flat_map(|listener| &mut listener.cache) {
        cache.settings.revalidate_after = cache.settings.revalidate_after.min(Some(MAX_REVALIDATE_AFTER));
    }
}

fn signs_as_pod(listener: &HttpListener) -> bool {
    listener.sites.iter().flat_map(|site| &site.aws_sigv4).any(|signing| signing.as_pod)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_sidecars_revalidate_within_an_hour() {
        let parse = |time| {
            let text = format!("http: [{{name: a, port: 1, sites: [], cache: {{revalidateAfter: {time}}}}}]");
            serde_yaml::from_str::<SidecarConfig>(&text).unwrap()
        };
        assert_eq!((parse("24h").required_version(), parse("24h").for_version(7)), (8, parse("1h")));
        assert_eq!(parse("5m").for_version(7), parse("5m"));
    }

    #[test]
    fn older_sidecars_get_no_listener_that_signs_as_the_pod() {
        let text = "http: [{name: a, port: 1, sites: [{name: a, backends: [], awsSigv4: {region: a, asPod: true}}]}]";
        let config = serde_yaml::from_str::<SidecarConfig>(text).unwrap();
        assert_eq!((config.required_version(), &config.for_version(8)), (8, &config));
        assert_eq!(config.for_version(7), SidecarConfig::default());
    }

    #[test]
    fn older_sidecars_keep_their_redis_port_without_caches() {
        let parse = |text| serde_yaml::from_str::<SidecarConfig>(text).unwrap();
        let config = parse("kv: {redis: {cacheDatabases: [1]}}");
        assert_eq!((config.required_version(), &config.for_version(8)), (8, &config));
        assert_eq!(config.for_version(7), parse("kv: {redis: {}}"));
    }
}
