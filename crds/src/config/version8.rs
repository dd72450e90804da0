//! Downgrades the settings that need configuration version 8.

use super::SidecarConfig;

pub(super) const VERSION: u32 = 8;

/// Returns `true` if the configuration has any setting that [`downgrade`] changes.
pub(super) fn is_required(config: &SidecarConfig) -> bool {
    config.kv.iter().flat_map(|store| &store.settings.redis).any(|redis| !redis.cache_databases.is_empty())
}

pub(super) fn downgrade(config: &mut SidecarConfig) {
    for redis in config.kv.iter_mut().flat_map(|store| &mut store.settings.redis) {
        redis.cache_databases.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_sidecars_keep_their_redis_port_without_caches() {
        let parse = |text| serde_yaml::from_str::<SidecarConfig>(text).unwrap();
        let config = parse("kv: {redis: {cacheDatabases: [1]}}");
        assert_eq!((config.required_version(), &config.for_version(8)), (8, &config));
        assert_eq!(config.for_version(7), parse("kv: {redis: {}}"));
    }
}
