//! The watch of one kind. One that fails is tried again with back-off, and the last complete list serves meanwhile. Client required.

use std::{fmt::Debug, future::pending, pin::pin, sync::Arc};

use futures::{FutureExt, StreamExt, future::BoxFuture};
use kube::{
    Api, Client, Resource,
    runtime::{
        WatchStreamExt,
        watcher::{self, Event, InitialListStrategy, watcher},
    },
};
use serde::de::DeserializeOwned;
use tracing::{debug, warn};

use super::{cache::slim, watched::Index};
use crate::{errors::in_words, watches::Pauses};

/// After this time the API server ends a watch, which is then resumed: one whose connection is silently dead is found soon after.
const WATCH_SECONDS: u32 = 120;

/// Kinds that a cluster may lack, or whose absence changes little. One that is not there, or not shown, counts as listed.
const OPTIONAL: [&str; 3] = ["clustersidecarpolicies", "resourcequotas", "limitranges"];

/// Passes the events of a watch to `take`, for as long as it is polled.
pub(crate) fn follow<K>(
    client: &Client,
    config: watcher::Config,
    index: &Arc<Index>,
    take: impl Fn(&Index, Event<K>) + Send + 'static,
) -> BoxFuture<'static, ()>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + 'static,
{
    follow_until(client, config, index, take, |_| pending().boxed())
}

/// The same, which begins with another list whenever `relist` is ready.
pub(super) fn follow_until<K>(
    client: &Client,
    config: watcher::Config,
    index: &Arc<Index>,
    take: impl Fn(&Index, Event<K>) + Send + 'static,
    relist: impl Fn(&Index) -> BoxFuture<'_, ()> + Send + 'static,
) -> BoxFuture<'static, ()>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + 'static,
{
    follow_with(client, config, index, take, relist, false).map(drop).boxed()
}

/// Why there is no watch of a kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Withheld {
    /// The API server has no such kind.
    Unknown,
    Forbidden,
}

/// Passes the events of a watch to `take` until the API server does not have the kind, or does not show it.
pub(super) async fn follow_while_there<K>(
    client: &Client,
    config: watcher::Config,
    index: &Arc<Index>,
    take: impl Fn(&Index, Event<K>) + Send + 'static,
) -> Withheld
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + 'static,
{
    follow_with(client, config, index, take, |_| pending().boxed(), true).await
}

/// `ends`: returns where the kind is withheld, and does not try again.
fn follow_with<K>(
    client: &Client,
    config: watcher::Config,
    index: &Arc<Index>,
    take: impl Fn(&Index, Event<K>) + Send + 'static,
    relist: impl Fn(&Index) -> BoxFuture<'_, ()> + Send + 'static,
    ends: bool,
) -> BoxFuture<'static, Withheld>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let (index, watch) = (Arc::clone(index), index.source.watch(Some(K::plural(&()))));
    let api = Api::<K>::all(watch.client(client));
    async move {
        // One object after the other from the API server's cache: neither side holds a whole list.
        let mut config = config.streaming_lists().timeout(WATCH_SECONDS);
        let (mut is_broken, mut is_listed) = (false, false);
        loop {
            let mut events = pin!(watcher(api.clone(), config.clone()).backoff(Pauses::default()));
            let mut again = relist(&index);
            loop {
                let event = tokio::select! {
                    event = events.next() => event,
                    () = &mut again => break,
                };
                match event {
                    None => break,
                    Some(Ok(event)) => {
                        let goes_on = !matches!(event, Event::Init | Event::InitApply(_));
                        is_listed |= goes_on;
                        take(&index, slim(event));
                        if goes_on && std::mem::take(&mut is_broken) {
                            watch.goes_on();
                        }
                    }
                    Some(Err(error)) if streams(&config) && is_streaming_unsupported(&error) => {
                        debug!(resource = %K::plural(&()), error = in_words(&error), "falling back to paginated lists");
                        config.initial_list_strategy = InitialListStrategy::ListWatch;
                        break;
                    }
                    Some(Err(error)) => {
                        let withheld = withheld(&error);
                        if let Some(withheld) = withheld.filter(|_| ends) {
                            watch.goes_on();
                            return withheld;
                        }
                        let is_optional = OPTIONAL.contains(&&*K::plural(&()));
                        if !(is_optional && withheld.is_some()) {
                            is_broken = true;
                            watch.breaks();
                        } else {
                            if std::mem::take(&mut is_broken) {
                                watch.goes_on();
                            }
                            if !std::mem::replace(&mut is_listed, true) {
                                take(&index, Event::Init);
                                take(&index, Event::InitDone);
                            }
                        }
                        warn!(resource = %K::plural(&()), error = in_words(&error), "watch failed, trying again");
                    }
                }
            }
        }
    }
    .boxed()
}

fn streams(config: &watcher::Config) -> bool {
    config.initial_list_strategy == InitialListStrategy::StreamingList
}

/// Whether the API server responds and does not show this kind.
fn withheld(error: &watcher::Error) -> Option<Withheld> {
    let (watcher::Error::InitialListFailed(error) | watcher::Error::WatchStartFailed(error)) = error else {
        return None;
    };
    // By the code: of a kind that is not there the API server speaks in plain text, which has no reason.
    match error {
        kube::Error::Api(status) if status.code == 404 => Some(Withheld::Unknown),
        kube::Error::Api(status) if status.code == 403 => Some(Withheld::Forbidden),
        _ => None,
    }
}

/// Returns `true` if the API server cannot send a list as a watch stream.
fn is_streaming_unsupported(error: &watcher::Error) -> bool {
    match error {
        // The feature is off, which is the default before Kubernetes 1.34.
        watcher::Error::WatchStartFailed(kube::Error::Api(status)) => {
            status.is_invalid() || status.code == 400
        }
        // The feature is on, but the storage lacks progress notifications: etcd before 3.4.31 or 3.5.13, or a substitute
        // for etcd. The API server reports this as an internal error event. Plain lists work in any case.
        watcher::Error::WatchError(status) => status.code == 500,
        _ => false,
    }
}
