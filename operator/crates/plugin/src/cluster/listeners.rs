//! Describes the listeners of a sidecar's configuration.

use std::fmt;

use crds::{
    config::{Cache, SidecarConfig},
    listener::ListenerKind,
    units::ListenAddress,
};
use serde::Serialize;

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ListenerSummary {
    pub(crate) name: String,
    protocol: &'static str,
    /// `None` if the listener captures a name, because its address is then assigned per pod.
    address: Option<String>,
    port: u16,
    /// The name that an HTTP listener captures, such as `cart.shop.svc.cluster.local`.
    #[serde(skip_serializing_if = "Option::is_none")]
    host: Option<String>,
    /// Where the cache stores its objects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cache: Option<String>,
}

impl ListenerSummary {
    pub(super) fn list(config: &SidecarConfig) -> Vec<Self> {
        let listeners = config.listeners().map(|listener| {
            let http = config.http.get(listener.index).filter(|_| listener.kind == ListenerKind::Http);
            Self {
                name: listener.name.to_owned(),
                protocol: listener.kind.name(),
                address: (!listener.is_captured).then(|| listener.socket_address().to_string()),
                port: listener.port,
                host: http.and_then(|http| http.names.captured.clone()),
                cache: http.and_then(|http| Some(describe_cache(http.cache.as_ref()?))),
            }
        });
        let kv_socket = |name: &str, address: &ListenAddress, port| Self {
            name: name.to_owned(),
            protocol: "kv",
            address: Some(address.with_port(port).to_string()),
            port,
            host: None,
            cache: None,
        };
        let kv = config.kv.as_ref();
        let store = kv.map(|store| kv_socket("key-value store", &store.address, store.settings.port));
        let redis = kv.and_then(|store| store.redis_socket());
        let redis = redis.map(|(address, port)| kv_socket(validation::KV_REDIS_DISPLAY_NAME, &address, port));
        listeners.chain(store).chain(redis).collect()
    }

    /// Returns `true` if the listener captures a host, or the Service `[NAMESPACE/]NAME`.
    pub(crate) fn captures(&self, name: &str, port: Option<&str>) -> bool {
        let prefix = name.rsplit('/').collect::<Vec<_>>().join(".") + ".";
        self.host.as_ref().is_some_and(|host| host == name || host.starts_with(&prefix))
            && port.is_none_or(|port| port == self.port.to_string())
    }

    pub(crate) fn is_http(&self) -> bool {
        self.protocol == ListenerKind::Http.name()
    }
}

impl fmt::Display for ListenerSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name, self.protocol)?;
        match (&self.address, &self.host) {
            (Some(address), _) => write!(f, " on {address}"),
            (None, Some(host)) => write!(f, " for {host}:{}", self.port),
            (None, None) => write!(f, " for port {} of a captured name", self.port),
        }
    }
}

fn describe_cache(Cache { settings, group, .. }: &Cache) -> String {
    let tiers = [
        settings.disk_tier().map(|disk| format!("{} on disk", disk.capacity)),
        group.as_ref().map(|_| match settings.disk_tier() {
            Some(_) => "shared with its group".to_owned(),
            None => "read from a group".to_owned(),
        }),
        settings
            .has_bucket()
            .then(|| format!("{} in bucket {}", settings.bucket_capacity(), settings.bucket_name())),
    ];
    tiers.into_iter().flatten().collect::<Vec<_>>().join(", ")
}
