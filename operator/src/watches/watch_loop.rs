//! Runs the watch for one resource kind. A failed watch is retried with backoff, and the last complete list
//! is served in the meantime.

use std::{future::pending, sync::Arc};

use futures::{FutureExt, StreamExt, future::BoxFuture};
use kube::{
    Client, Resource,
    runtime::watcher::{self, Event, InitialListStrategy},
};
use operator_diagnosis::errors::format_error_chain;
use operator_injection::index::Index;
use serde::de::DeserializeOwned;
use tracing::{debug, warn};

use super::{api_probe::wrap_client, events::watch_events};

/// Server-side timeout after which a watch is closed and resumed. It bounds how long a dead connection
/// behind a proxy goes unnoticed.
const WATCH_TIMEOUT_SECS: u32 = 120;

/// Resources that the operator can work without. If one is missing or forbidden, it is treated as an empty
/// list.
const OPTIONAL_RESOURCES: [&str; 3] = ["clustersidecarpolicies", "resourcequotas", "limitranges"];

/// Watches all objects of kind `K` and passes each event to `on_event`. Never completes.
pub(crate) fn run_watch<K>(
    client: &Client,
    config: watcher::Config,
    index: &Arc<Index>,
    on_event: impl Fn(&Index, Event<K>) + Send + 'static,
) -> BoxFuture<'static, ()>
where
    K: Resource<DynamicType = ()> + DeserializeOwned + Send + 'static,
{
    run_watch_loop(client, config, index, on_event, |_| pending().boxed(), false).map(drop).boxed()
}

/// The reason a resource kind cannot be watched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KindUnavailable {
    /// The API server does not serve this kind.
    NotFound,
    Forbidden,
}

/// Like [`run_watch`], but relists whenever the future returned by `relist` completes. If `stop_if_unavailable` is
/// set, returns on a 404 or 403 instead of retrying.
pub(super) fn run_watch_loop<K>(
    client: &Client,
    config: watcher::Config,
    index: &Arc<Index>,
    on_event: impl Fn(&Index, Event<K>) + Send + 'static,
    relist: impl Fn(&Index) -> BoxFuture<'_, ()> + Send + 'static,
    stop_if_unavailable: bool,
) -> BoxFuture<'static, KindUnavailable>
where
    K: Resource<DynamicType = ()> + DeserializeOwned + Send + 'static,
{
    let (index, health) = (Arc::clone(index), index.api_health.register_watch(Some(K::plural(&()))));
    let client = wrap_client(&health, client);
    async move {
        // Stream objects one by one from the API server's cache, so that neither side buffers a full list.
        let mut config = config.streaming_lists().timeout(WATCH_TIMEOUT_SECS);
        let mut is_failing = false;
        let mut is_listed = false;
        loop {
            let mut events = watch_events::<K>(client.clone(), config.clone());
            let mut relist_requested = relist(&index);
            loop {
                let event = tokio::select! {
                    event = events.next() => event,
                    () = &mut relist_requested => break,
                };
                match event {
                    None => break,
                    Some(Ok(event)) => {
                        let is_established = !matches!(event, Event::Init | Event::InitApply(_));
                        is_listed |= is_established;
                        on_event(&index, event);
                        if is_established && std::mem::take(&mut is_failing) {
                            health.record_success();
                        }
                    }
                    Some(Err(error)) if uses_streaming_list(&config) && is_streaming_unsupported(&error) => {
                        debug!(resource = %K::plural(&()), error = format_error_chain(&error), "falling back to paginated lists");
                        config.initial_list_strategy = InitialListStrategy::ListWatch;
                        break;
                    }
                    Some(Err(error)) => {
                        let unavailable = unavailable_reason(&error);
                        if let Some(unavailable) = unavailable.filter(|_| stop_if_unavailable) {
                            health.record_success();
                            return unavailable;
                        }
                        let is_optional = OPTIONAL_RESOURCES.contains(&&*K::plural(&()));
                        if !(is_optional && unavailable.is_some()) {
                            is_failing = true;
                            health.record_failure();
                        } else {
                            if std::mem::take(&mut is_failing) {
                                health.record_success();
                            }
                            if !std::mem::replace(&mut is_listed, true) {
                                on_event(&index, Event::Init);
                                on_event(&index, Event::InitDone);
                            }
                        }
                        warn!(resource = %K::plural(&()), error = format_error_chain(&error), "watch failed; retrying");
                    }
                }
            }
        }
    }
    .boxed()
}

fn uses_streaming_list(config: &watcher::Config) -> bool {
    config.initial_list_strategy == InitialListStrategy::StreamingList
}

/// Maps a 404 or 403 response to the reason the kind is unavailable.
fn unavailable_reason(error: &watcher::Error) -> Option<KindUnavailable> {
    let (watcher::Error::InitialListFailed(error) | watcher::Error::WatchStartFailed(error)) = error else {
        return None;
    };
    // Match on the status code: the 404 for an unknown kind is plain text and has no `reason`.
    match error {
        kube::Error::Api(status) if status.code == 404 => Some(KindUnavailable::NotFound),
        kube::Error::Api(status) if status.code == 403 => Some(KindUnavailable::Forbidden),
        _ => None,
    }
}

/// Returns `true` if the API server cannot send a list as a watch stream.
fn is_streaming_unsupported(error: &watcher::Error) -> bool {
    match error {
        // Streaming lists are disabled, which is the default before Kubernetes 1.34.
        watcher::Error::WatchStartFailed(kube::Error::Api(status)) => {
            status.is_invalid() || status.code == 400
        }
        // Streaming lists are enabled, but the storage backend lacks progress notifications (etcd before
        // 3.4.31 or 3.5.13, or an etcd substitute). The API server then sends an internal error event.
        // Paginated lists still work.
        watcher::Error::WatchError(status) => status.code == 500,
        _ => false,
    }
}
