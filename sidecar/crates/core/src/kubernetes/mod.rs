//! Kubernetes API access: a shared client, created lazily by the first watch, and a watcher that retries
//! forever.
//!
//! A watcher lists and then watches. On error it logs once, backs off and continues. Callers always receive
//! the complete set of objects, never a partial list.

mod client;
mod lookup_stream;
mod relay;

use std::{collections::HashMap, fmt::Debug, ops::Range, pin::Pin, sync::Arc, time::Duration};

use crds::{format_error_chain, units::HttpUrl};
use futures::{Stream, StreamExt};
use kube::{
    Api, Client, Config, Resource, ResourceExt,
    config::KubeConfigOptions,
    runtime::watcher::{self, Event},
};
pub use lookup_stream::{AnswerReader, LookupStream};
use relay::{RelayClient, WatchTarget};
use serde::de::DeserializeOwned;
use sidecar_base::backoff::{Backoff, FullJitterBackoff};
use sidecar_net::tls::WorkloadIdentity;
use tokio::{sync::OnceCell, time};

/// Range of the server-side watch timeout. It is randomized so that sidecars do not resume their watches in
/// lockstep.
const WATCH_TIMEOUT_SECS: Range<u32> = 300..600;
const MAX_WATCH_DURATION: Duration = Duration::from_secs(WATCH_TIMEOUT_SECS.end as u64);

/// Timeout for an API discovery request.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);

/// An error creating the API server client.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    #[error(
        "not running in a pod and no kubeconfig was found ({0}); use addresses or dns backends outside \
         of Kubernetes, or set KUBECONFIG"
    )]
    NoKubeconfig(#[source] kube::config::KubeconfigError),
    #[error("failed to load the pod's API token ({0}); check the pod's sidecar-token volume")]
    InCluster(#[source] kube::config::InClusterError),
    #[error("failed to create the API client ({0})")]
    Client(#[from] kube::Error),
    #[error(
        "the sidecar cannot connect to the API server through a proxy; remove proxy-url from the kubeconfig"
    )]
    ProxyUnsupported,
    #[error("tls-server-name {0:?} in the kubeconfig is not a valid server name; correct it")]
    InvalidServerName(String),
}

/// Shared clients for the API server and, if configured, for the operator's relay (a proxy for watches).
#[derive(Default)]
pub struct Cluster {
    client: OnceCell<Client>,
    relay: Arc<RelayClient>,
}

impl Cluster {
    /// Creates a `Cluster` that uses an existing client.
    #[cfg(test)]
    pub(crate) fn with_client(client: Client) -> Self {
        Self { client: OnceCell::new_with(Some(client)), ..Self::default() }
    }

    /// Sets the identity that the sidecar presents to the relay.
    pub fn with_identity(self, identity: WorkloadIdentity) -> Self {
        Self { relay: Arc::new(RelayClient::new(identity)), ..self }
    }

    /// Sets the relay that watchers use from now on. `None` disables the relay.
    pub fn set_relay_url(&self, url: Option<&HttpUrl>) {
        self.relay.set_url(url);
    }

    /// Returns the client for the API server, creating it on first use.
    pub async fn client(&self) -> Result<Client, ClusterError> {
        self.client.get_or_try_init(connect).await.cloned()
    }

    /// Returns `true` only if the API server reports that it does not serve `group_version`. Timeouts and
    /// other errors return `false`.
    pub(crate) async fn is_api_missing(&self, group_version: &str) -> bool {
        let Ok(client) = self.client().await else { return false };
        let resources =
            time::timeout(DISCOVERY_TIMEOUT, client.list_api_group_resources(group_version)).await;
        matches!(resources, Ok(Err(kube::Error::Api(status))) if status.code == 404)
    }
}

async fn connect() -> Result<Client, ClusterError> {
    let config = if std::env::var_os("KUBERNETES_SERVICE_HOST").is_some() {
        Config::incluster().map_err(ClusterError::InCluster)?
    } else {
        let options = KubeConfigOptions::default();
        let mut config = Config::from_kubeconfig(&options).await.map_err(ClusterError::NoKubeconfig)?;
        config.proxy_url.take_if(|url| is_proxy_from_env(url));
        config
    };
    client::connect(config)
}

/// Returns `true` if the `kube` crate took this proxy URL from `HTTPS_PROXY`. The sidecar ignores that
/// variable for connections to the API server.
fn is_proxy_from_env(proxy: &http::Uri) -> bool {
    let mut values = ["HTTPS_PROXY", "https_proxy"].into_iter().filter_map(|name| std::env::var(name).ok());
    values.any(|value| value.parse::<http::Uri>().is_ok_and(|url| url == *proxy))
}

/// An update from an [`ObjectWatcher`].
pub enum WatchUpdate<T> {
    /// The complete set of objects by name, after the watcher's `transform` was applied.
    Objects(HashMap<String, T>),
    /// The watch failed with a new kind of error. The last set of objects remains the best known state.
    WatchError(WatchError),
}

/// An error that prevents a watch from receiving updates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchError {
    pub kind: WatchErrorKind,
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WatchErrorKind {
    /// The API server is unreachable or overloaded.
    Unreachable,
    /// RBAC does not allow the request, at least not yet.
    Forbidden,
    /// The API server does not serve this resource type.
    NotServed,
    Other,
}

type EventStream<K> = Pin<Box<dyn Stream<Item = watcher::Result<Event<K>>> + Send>>;

/// Tracks the set of objects that match a watch. See [`watch_objects`].
pub struct ObjectWatcher<'a, K, T, A, R> {
    cluster: &'a Cluster,
    description: String,
    api: A,
    watch_config: watcher::Config,
    transform: R,
    events: Option<EventStream<K>>,
    target: WatchTarget,
    /// Whether the initial list has completed.
    has_synced: bool,
    backoff: Backoff,
    reconnect_backoff: FullJitterBackoff,
    /// Backoff delay to sleep before the next attempt.
    pending_delay: Option<Duration>,
    last_error: Option<WatchError>,
    /// Objects of the list in progress. Replaces `objects` when the list completes.
    partially_listed_objects: HashMap<String, T>,
    objects: HashMap<String, T>,
}

/// Lists and watches objects. `transform` reduces each object to the data that the caller needs.
pub fn watch_objects<K, T, A, R>(
    cluster: &Cluster,
    description: String,
    api: A,
    watch_config: watcher::Config,
    transform: R,
) -> ObjectWatcher<'_, K, T, A, R>
where
    A: Fn(Client) -> Api<K>,
    R: Fn(K) -> T,
{
    ObjectWatcher {
        cluster,
        description,
        api,
        watch_config: watch_config.timeout(fastrand::u32(WATCH_TIMEOUT_SECS)),
        transform,
        events: None,
        target: WatchTarget::Direct,
        has_synced: false,
        backoff: Backoff::default(),
        reconnect_backoff: FullJitterBackoff::default(),
        pending_delay: None,
        last_error: None,
        partially_listed_objects: HashMap::new(),
        objects: HashMap::new(),
    }
}

impl<K, T, A, R> ObjectWatcher<'_, K, T, A, R>
where
    K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
    T: Clone,
    A: Fn(Client) -> Api<K>,
    R: Fn(K) -> T,
{
    /// Watches through the operator's relay if there is one. The relay serves ConfigMaps by name and the
    /// EndpointSlices of a Service.
    pub(crate) fn via_relay(self) -> Self {
        Self { target: WatchTarget::Relay { fallback_at: None }, ..self }
    }

    /// Returns `true` if the relay is unreachable but the watcher has not fallen back to the API server yet.
    pub(crate) fn is_relay_unreachable(&self) -> bool {
        self.target.is_relay_unreachable()
    }

    /// Switches to the API server immediately.
    pub(crate) fn fall_back_to_api_server(&mut self) {
        tracing::info!(what = self.description, "falling back from the relay to the API server");
        self.target.fall_back_to_api_server();
        (self.events, self.pending_delay) = (None, None);
    }

    /// Restarts the watch with a full list. After an error, a resumed watch sends nothing until an object
    /// changes, so only a list shows that the API has recovered.
    pub fn relist(&mut self) {
        if self.has_synced {
            self.events = None;
        }
    }

    /// Waits for the next change or error. Consecutive errors of the same kind are reported once.
    pub async fn next(&mut self) -> WatchUpdate<T> {
        loop {
            let error = match self.next_event().await {
                Ok(Some(Event::Init)) => {
                    self.partially_listed_objects.clear();
                    continue;
                }
                Ok(Some(Event::InitApply(object))) => {
                    self.partially_listed_objects.insert(object.name_any(), (self.transform)(object));
                    continue;
                }
                Ok(Some(Event::InitDone)) => {
                    self.objects = std::mem::take(&mut self.partially_listed_objects);
                    self.has_synced = true;
                    return self.publish_objects();
                }
                Ok(Some(Event::Apply(object))) => {
                    self.objects.insert(object.name_any(), (self.transform)(object));
                    return self.publish_objects();
                }
                Ok(Some(Event::Delete(object))) => {
                    self.objects.remove(&object.name_any());
                    return self.publish_objects();
                }
                Ok(None) => {
                    self.events = None;
                    continue;
                }
                Err(error) => error,
            };
            if self.target.record_failure(self.has_synced) {
                tracing::warn!(what = self.description, error = error.message, "relay is not responding");
                self.fall_back_to_api_server();
                continue;
            }
            let is_new_error = self.last_error.as_ref().map(|last| last.kind) != Some(error.kind);
            let delay = match error.kind {
                WatchErrorKind::Unreachable if self.has_synced => self.reconnect_backoff.next_delay(),
                _ => self.backoff.next_delay(),
            };
            if is_new_error {
                tracing::warn!(
                    what = self.description,
                    error = error.message,
                    "waiting for the Kubernetes API"
                );
                self.last_error = Some(error.clone());
                // Report the error immediately, and back off at the start of the next call.
                self.pending_delay = Some(delay);
                return WatchUpdate::WatchError(error);
            }
            tracing::debug!(
                what = self.description,
                error = error.message,
                "still waiting for the Kubernetes API"
            );
            time::sleep(delay).await;
        }
    }

    async fn next_event(&mut self) -> Result<Option<Event<K>>, WatchError> {
        if let Some(delay) = self.pending_delay.take() {
            time::sleep(delay).await;
        }
        let relay = &self.cluster.relay;
        let events = match &mut self.events {
            Some(events) => events,
            None => {
                let client = match self.target.client_if_using_relay(relay, self.has_synced).await {
                    Some(client) => {
                        tracing::info!(what = self.description, "watching through the operator's relay");
                        client
                    }
                    None => {
                        self.cluster.client().await.map_err(|error| unreachable_error(error.to_string()))?
                    }
                };
                let events = watcher::watcher((self.api)(client), self.watch_config.clone());
                self.events.insert(Box::pin(events))
            }
        };
        let event = tokio::select! {
            event = events.next() => event,
            () = self.target.wait_for_relay_retry(relay) => None,
        };
        match event {
            Some(Ok(event)) => Ok(Some(event)),
            Some(Err(error)) => {
                if is_resource_version_expired(&error) {
                    // Discard the event stream so that the next attempt starts with a new list. Otherwise the
                    // `kube` crate would keep requesting the expired resource version.
                    self.events = None;
                }
                Err(classify_watch_error(&error))
            }
            None => Ok(None),
        }
    }

    fn publish_objects(&mut self) -> WatchUpdate<T> {
        if self.last_error.take().is_some() {
            tracing::info!(what = self.description, "Kubernetes API has recovered");
        }
        self.target.record_success();
        self.backoff = Backoff::default();
        self.reconnect_backoff = FullJitterBackoff::default();
        WatchUpdate::Objects(self.objects.clone())
    }
}

fn unreachable_error(message: String) -> WatchError {
    WatchError { kind: WatchErrorKind::Unreachable, message }
}

fn classify_watch_error(error: &watcher::Error) -> WatchError {
    let status = match error {
        watcher::Error::WatchError(status) => Some(status.as_ref()),
        watcher::Error::InitialListFailed(kube::Error::Api(status))
        | watcher::Error::WatchStartFailed(kube::Error::Api(status))
        | watcher::Error::WatchFailed(kube::Error::Api(status)) => Some(status.as_ref()),
        _ => None,
    };
    let Some(status) = status else {
        // Include the whole error chain, because the `kube` crate's own message omits why the connection
        // failed.
        return unreachable_error(format_error_chain(error));
    };
    let (kind, remedy) = match status.code {
        401 | 403 => (
            WatchErrorKind::Forbidden,
            "; wait for the operator to bind a Role to the pod's ServiceAccount, or check the binding",
        ),
        404 => (WatchErrorKind::NotServed, ""),
        429 | 500.. => (WatchErrorKind::Unreachable, ""),
        _ => (WatchErrorKind::Other, ""),
    };
    WatchError { kind, message: format!("{} ({}){remedy}", status.message, status.code) }
}

fn is_resource_version_expired(error: &watcher::Error) -> bool {
    matches!(error, watcher::Error::WatchStartFailed(kube::Error::Api(status)) if status.code == 410)
}
