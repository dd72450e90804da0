//! Tracks the health of the API server and of each watch, to tell whether the caches are current.
//!
//! If probes keep failing, the API server is marked unreachable and all caches count as stale. If a watch keeps
//! failing, only its resource does. Only the components that need a stale resource react: the replica stays
//! ready, and caches keep serving callers that have no better source.

use std::{
    borrow::Cow,
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use hyper::{Request, Response};
use kube::{Client, client::Body};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior, interval, timeout},
};
use tower::BoxError;
use tracing::{info, warn};

/// How long a watch or probe may fail before cached data counts as stale. A broken watch normally resumes
/// within 5 s.
const STALE_THRESHOLD: Duration = Duration::from_secs(10);

/// Interval and timeout for API server probes. Probing is needed because a connection can die silently.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);

/// Timeout for the API server to start responding to a watch request.
const WATCH_START_TIMEOUT: Duration = Duration::from_secs(15);

/// The health of the API server and its watches, as seen by this replica.
#[derive(Debug, Default)]
pub(crate) struct ApiServerHealth {
    watches: Mutex<WatchRegistry>,
    outage: watch::Sender<ApiOutage>,
}

/// An outage of the API server or of individual watches that has lasted longer than [`STALE_THRESHOLD`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ApiOutage {
    server_unreachable: bool,
    stale_resources: BTreeSet<ResourceName>,
}

/// A plural resource name, such as `pods`.
type ResourceName = Cow<'static, str>;

impl ApiOutage {
    /// Returns `true` if the cache of any of these resources may be stale.
    pub(crate) fn affects(&self, resources: &[&str]) -> bool {
        self.server_unreachable || resources.iter().any(|kind| self.stale_resources.contains(*kind))
    }

    /// Returns `true` if any cache may be stale.
    pub(crate) fn is_any_stale(&self) -> bool {
        self.server_unreachable || !self.stale_resources.is_empty()
    }

    /// Returns the resources whose watches are failing, whether or not the API server is reachable.
    pub(crate) fn stale_resources(&self) -> impl Iterator<Item = &str> {
        self.stale_resources.iter().map(|kind| &**kind)
    }
}

#[derive(Debug, Default)]
struct WatchRegistry {
    last_id: usize,
    /// The first failure time and resource of each failing watch, keyed by watch ID.
    failing_watches: HashMap<usize, (Instant, Option<ResourceName>)>,
}

/// A handle through which one watch, or the API server probe, reports its health.
#[derive(Debug, Clone)]
pub(crate) struct WatchHealth {
    health: Arc<ApiServerHealth>,
    id: usize,
    /// The watched resource, or `None` if this handle belongs to the API server probe.
    resource: Option<ResourceName>,
}

impl ApiServerHealth {
    pub(crate) fn outage(&self) -> ApiOutage {
        self.outage.borrow().clone()
    }

    /// Subscribes to outages and recoveries.
    pub(crate) fn subscribe(&self) -> watch::Receiver<ApiOutage> {
        self.outage.subscribe()
    }

    pub(crate) fn register_watch(self: &Arc<Self>, resource: Option<ResourceName>) -> WatchHealth {
        let mut watches = self.watches.lock();
        watches.last_id += 1;
        WatchHealth { health: Arc::clone(self), id: watches.last_id, resource }
    }

    /// Periodically probes the API server and reevaluates the outage state. Never returns.
    pub(crate) async fn run_probe_loop(self: Arc<Self>, client: Client) {
        let probe = self.register_watch(None);
        let mut ticks = interval(PROBE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            match timeout(PROBE_INTERVAL, probe_api_server(&client)).await {
                Ok(true) => probe.record_success(),
                Ok(false) | Err(_) => probe.record_failure(),
            }
            self.update_outage();
        }
    }

    fn update_outage(&self) {
        let mut outage = ApiOutage::default();
        let watches = self.watches.lock();
        for (_, kind) in
            watches.failing_watches.values().filter(|(since, _)| since.elapsed() >= STALE_THRESHOLD)
        {
            match kind {
                Some(kind) => _ = outage.stale_resources.insert(kind.clone()),
                None => outage.server_unreachable = true,
            }
        }
        drop(watches);
        let before = self.outage.borrow().clone();
        if before == outage {
            return;
        }
        match (before.server_unreachable, outage.server_unreachable) {
            (false, true) => warn!("the API server is unreachable; caches may be stale"),
            (true, false) => info!("the API server is reachable again"),
            _ => {}
        }
        for kind in
            outage.stale_resources.difference(&before.stale_resources).filter(|_| !outage.server_unreachable)
        {
            warn!(resource = %kind, "the watch for this resource keeps failing; its cache may be stale");
        }
        self.outage.send_replace(outage);
    }

    /// Immediately marks the API server as unreachable or reachable.
    #[cfg(test)]
    pub(crate) fn set_unreachable(&self, is_unreachable: bool) {
        self.outage.send_replace(ApiOutage { server_unreachable: is_unreachable, ..ApiOutage::default() });
    }

    /// Immediately marks one resource as stale.
    #[cfg(test)]
    pub(crate) fn mark_stale(&self, resource: &'static str) {
        self.outage.send_modify(|outage| _ = outage.stale_resources.insert(resource.into()));
    }
}

impl WatchHealth {
    pub(crate) fn record_failure(&self) {
        let mut watches = self.health.watches.lock();
        watches.failing_watches.entry(self.id).or_insert_with(|| (Instant::now(), self.resource.clone()));
    }

    pub(crate) fn record_success(&self) {
        self.health.watches.lock().failing_watches.remove(&self.id);
    }

    /// Wraps `client` so that a successful watch response marks the watch as healthy. This is needed because
    /// a resumed watch emits no event to signal its recovery.
    pub(crate) fn wrap_client(&self, client: &Client) -> Client {
        let watch = self.clone();
        let client = client.clone();
        let send = tower::service_fn(move |request: Request<Body>| {
            let watch = watch.clone();
            let client = client.clone();
            async move {
                let (is_watch, resumes) = {
                    let query = request.uri().query().unwrap_or_default();
                    let has = |parameter: &str| query.split('&').any(|pair| pair == parameter);
                    // A streaming list counts as recovered only once its initial events have arrived.
                    (has("watch=true"), !has("sendInitialEvents=true"))
                };
                if !is_watch {
                    return Ok::<Response<Body>, BoxError>(client.send(request).await?);
                }
                let response = timeout(WATCH_START_TIMEOUT, client.send(request)).await??;
                if resumes && response.status().is_success() {
                    watch.record_success();
                }
                Ok(response)
            }
        });
        Client::new(send, "default")
    }
}

/// Returns `true` if `/livez` responds with anything but a 5xx. That endpoint responds promptly even under
/// load.
///
/// The etcd check is excluded, because watches continue while etcd hangs, and no other replica would have
/// fresher data.
async fn probe_api_server(client: &Client) -> bool {
    let Ok(request) = Request::get("/livez?exclude=etcd").body(Body::empty()) else { return false };
    client.send(request).await.is_ok_and(|response| !response.status().is_server_error())
}

#[cfg(test)]
mod tests {
    use std::{
        convert::Infallible,
        sync::atomic::{AtomicBool, Ordering},
    };

    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn detects_server_and_watch_outages() {
        let silent = Arc::new(AtomicBool::new(false));
        let is_silent = Arc::clone(&silent);
        let server = tower::service_fn(move |request: Request<Body>| {
            // `/version` has no priority and blocks while the server is busy. Plain `/livez` blocks while
            // etcd hangs.
            let waits = ["/version", "/livez"].contains(&request.uri().to_string().as_str());
            let is_silent = is_silent.load(Ordering::Relaxed) || waits;
            async move {
                if is_silent {
                    std::future::pending::<()>().await;
                }
                Ok::<_, Infallible>(Response::new(Body::empty()))
            }
        });
        let client = Client::new(server, "default");
        let health = Arc::new(ApiServerHealth::default());
        let probe_task = tokio::spawn(Arc::clone(&health).run_probe_loop(client.clone()));
        let mut outage = health.subscribe();
        sleep(STALE_THRESHOLD * 3).await;
        assert!(!health.outage().is_any_stale());
        silent.store(true, Ordering::Relaxed);
        let start = Instant::now();
        outage.wait_for(|outage| outage.server_unreachable).await.unwrap();
        assert!((STALE_THRESHOLD..STALE_THRESHOLD * 2).contains(&start.elapsed()), "{:?}", start.elapsed());
        silent.store(false, Ordering::Relaxed);
        outage.wait_for(|outage| !outage.is_any_stale()).await.unwrap();

        let watch = health.register_watch(Some("pods".into()));
        watch.record_failure();
        let observed = outage.wait_for(ApiOutage::is_any_stale).await.unwrap().clone();
        assert!(
            !observed.server_unreachable
                && observed.affects(&["nodes", "pods"])
                && !observed.affects(&["nodes"])
        );
        let is_stale_after = async |path: &str| {
            drop(
                watch
                    .wrap_client(&client)
                    .send(Request::get(path).body(Body::empty()).unwrap())
                    .await
                    .unwrap(),
            );
            sleep(PROBE_INTERVAL * 2).await;
            health.outage().is_any_stale()
        };
        assert!(is_stale_after("/api/v1/pods?limit=500").await, "a list is not a watch");
        assert!(
            is_stale_after("/api/v1/pods?watch=true&sendInitialEvents=true").await,
            "the initial events have not arrived yet"
        );
        assert!(!is_stale_after("/api/v1/pods?watch=true&resourceVersion=7").await);
        probe_task.abort();
    }
}
