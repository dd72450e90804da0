//! Serves the two Kubernetes API paths that sidecars list and watch: ConfigMaps and EndpointSlices.

use std::{convert::Infallible, sync::Arc, time::Duration};

use axum::{
    Router,
    body::Body,
    extract::{Extension, Path, RawQuery, State as Extract},
    http::{HeaderValue, StatusCode, Version, header},
    response::{IntoResponse, Response},
    routing::get,
};
use futures::{FutureExt, future::BoxFuture, stream};
use jiff::Timestamp;
use operator_injection::{
    api_health::ApiOutage,
    index::{Index, ObjectKey},
};
use serde_json::json;
use tokio::{sync::watch::Receiver, time::timeout};
use tokio_util::sync::CancellationToken;

use super::mirror::{ExpiredVersion, RelayCache, RelayedKind, WatchTarget};
use crate::{
    identity::PresentedIdentity,
    server::{ConnectionCloser, PeerCertificate},
};

/// Maximum duration of a watch, regardless of the request's `timeoutSeconds`.
const MAX_WATCH_TIMEOUT: Duration = Duration::from_secs(600);
const DEFAULT_WATCH_TIMEOUT: Duration = Duration::from_secs(300);

/// The resources that the relay serves.
const RELAYED_RESOURCES: [&str; 2] = ["configmaps", "endpointslices"];

/// State shared by the relay's handlers.
pub struct RelayState {
    pub cache: Arc<RelayCache>,
    pub index: Arc<Index>,
    /// Closes all watches when canceled. Their clients reconnect to another replica.
    pub shutdown: CancellationToken,
}

/// The reason a relay request is rejected. The message appears in the sidecar's log.
#[derive(Debug, thiserror::Error)]
enum RelayError {
    #[error("no sidecar identity certificate was presented")]
    NoCertificate,
    #[error("the relay only serves objects that the sidecar's policy references, selected by name")]
    Forbidden,
    #[error("the relay has not finished its initial sync: try again in a few seconds")]
    NotSynced,
    #[error(
        "this operator replica has lost its connection to the API server and its cache may be stale: \
         query the API server directly"
    )]
    StaleCache,
    #[error("the resource version is too old or from another replica: list again")]
    VersionExpired,
}

impl IntoResponse for RelayError {
    fn into_response(self) -> Response {
        let (status, reason) = match self {
            Self::NoCertificate => (StatusCode::UNAUTHORIZED, "Unauthorized"),
            Self::Forbidden => (StatusCode::FORBIDDEN, "Forbidden"),
            Self::NotSynced | Self::StaleCache => (StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable"),
            Self::VersionExpired => (StatusCode::GONE, "Expired"),
        };
        let failure = json!({
            "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
            "message": self.to_string(), "reason": reason, "code": status.as_u16(),
        });
        (status, json_response("application/json", failure.to_string())).into_response()
    }
}

fn json_response(content_type: &'static str, body: impl Into<Body>) -> Response {
    ([(header::CONTENT_TYPE, content_type)], body.into()).into_response()
}

/// Builds the relay's router.
pub fn router(state: RelayState) -> Router {
    let slices = get(|state, peer, closer, version, path, query| {
        handle_list_or_watch(RelayedKind::EndpointSlice, state, peer, closer, version, path, query)
    });
    let config_maps = get(|state, peer, closer, version, path, query| {
        handle_list_or_watch(RelayedKind::ConfigMap, state, peer, closer, version, path, query)
    });
    Router::new()
        .route("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices", slices)
        .route("/api/v1/namespaces/{namespace}/configmaps", config_maps)
        .with_state(Arc::new(state))
}

async fn handle_list_or_watch(
    kind: RelayedKind,
    Extract(state): Extract<Arc<RelayState>>,
    peer: Option<Extension<PeerCertificate>>,
    closer: Option<Extension<ConnectionCloser>>,
    version: Version,
    Path(namespace): Path<String>,
    RawQuery(query): RawQuery,
) -> Result<Response, RelayError> {
    let caller = peer
        .and_then(|Extension(peer)| PresentedIdentity::from_certificate(&peer.0))
        .ok_or(RelayError::NoCertificate)?;
    let query = ListQuery::parse(kind, query.as_deref().unwrap_or_default());
    let selection = WatchTarget {
        kind,
        key: ObjectKey::new(namespace, query.selected_name.ok_or(RelayError::Forbidden)?),
    };
    if !caller.may_read(&selection, &state.index, &state.cache, Timestamp::now().as_second()) {
        return Err(RelayError::Forbidden);
    }
    let closer = closer.map(|Extension(closer)| closer).unwrap_or_default();
    if state.index.api_health.outage().affects(&RELAYED_RESOURCES) {
        // Close the connection, because the next one may reach a healthy replica.
        closer.close_gracefully();
        let mut response = RelayError::StaleCache.into_response();
        if version < Version::HTTP_2 {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        return Ok(response);
    }
    let Some(since) = query.watch_from_version else {
        let (version, items) = state.cache.list(&selection).ok_or(RelayError::NotSynced)?;
        let (api_version, kind) = kind.api_version_and_kind();
        let metadata = json!({"resourceVersion": version});
        let list = json!({"kind": format!("{kind}List"), "apiVersion": api_version, "metadata": metadata, "items": items});
        return Ok(json_response("application/json", list.to_string()));
    };
    state.cache.changes_since(&selection, &since).map_err(|ExpiredVersion| RelayError::VersionExpired)?;
    let shutdown = state.shutdown.clone();
    let duration = query.timeout;
    let watch = WatchStream {
        target_changed: state.cache.subscribe(&selection),
        outage: state.index.api_health.subscribe(),
        state,
        caller,
        target: selection,
        last_sent_version: since,
        connection_closer: closer,
        deadline: Some(async move { drop(timeout(duration, shutdown.cancelled()).await) }.boxed()),
    };
    let body = Body::from_stream(stream::unfold(watch, WatchStream::next_chunk));
    Ok(json_response("application/json;stream=watch", body))
}

/// Streams each change as a line of JSON until the watch times out, the sidecar loses access, or the API
/// server becomes unreachable.
struct WatchStream {
    state: Arc<RelayState>,
    caller: PresentedIdentity,
    target: WatchTarget,
    last_sent_version: String,
    target_changed: Receiver<()>,
    outage: Receiver<ApiOutage>,
    connection_closer: ConnectionCloser,
    /// Completes on timeout or shutdown. `None` once the final line has been sent.
    deadline: Option<BoxFuture<'static, ()>>,
}

impl WatchStream {
    async fn next_chunk(mut self) -> Option<(Result<String, Infallible>, Self)> {
        let deadline = self.deadline.as_mut()?;
        let mut is_expired = false;
        while self.caller.may_read(
            &self.target,
            &self.state.index,
            &self.state.cache,
            Timestamp::now().as_second(),
        ) {
            if self.outage.borrow_and_update().affects(&RELAYED_RESOURCES) {
                // This replica's cache may be stale, so end the watch without sending a bookmark event.
                self.connection_closer.close_gracefully();
                return None;
            }
            self.target_changed.borrow_and_update();
            let (version, mut events) =
                self.state.cache.changes_since(&self.target, &self.last_sent_version).ok()?;
            if is_expired {
                // Send a bookmark for the next watch to resume from, since this one may have been idle for a
                // long time.
                let metadata = json!({"resourceVersion": version, "annotations": {}});
                let (api_version, kind) = self.target.kind.api_version_and_kind();
                let object = json!({"apiVersion": api_version, "kind": kind, "metadata": metadata});
                events.push(json!({"type": "BOOKMARK", "object": object}));
                self.deadline = None;
            } else if events.is_empty() {
                tokio::select! {
                    changed = self.target_changed.changed() => changed.ok()?,
                    lost = self.outage.changed() => lost.ok()?,
                    () = &mut *deadline => is_expired = true,
                }
                continue;
            }
            self.last_sent_version = version;
            let lines = events.iter().map(|event| format!("{event}\n")).collect();
            return Some((Ok(lines), self));
        }
        None
    }
}

/// The query parameters that sidecars use. All other list options are ignored.
struct ListQuery {
    selected_name: Option<String>,
    watch_from_version: Option<String>,
    timeout: Duration,
}

impl ListQuery {
    fn parse(kind: RelayedKind, query: &str) -> Self {
        let value = |key: &str| {
            form_urlencoded::parse(query.as_bytes())
                .find(|(name, _)| name == key)
                .map(|(_, value)| value.into_owned())
        };
        let (parameter, selector) = match kind {
            RelayedKind::ConfigMap => ("fieldSelector", "metadata.name="),
            RelayedKind::EndpointSlice => ("labelSelector", "kubernetes.io/service-name="),
        };
        let selected_name = value(parameter).and_then(|text| text.strip_prefix(selector).map(str::to_owned));
        let is_watch = value("watch").is_some_and(|value| ["true", "1"].contains(&value.as_str()));
        let duration =
            value("timeoutSeconds").and_then(|seconds| seconds.parse().ok()).map(Duration::from_secs);
        Self {
            selected_name,
            watch_from_version: is_watch.then(|| value("resourceVersion").unwrap_or_default()),
            timeout: duration.unwrap_or(DEFAULT_WATCH_TIMEOUT).min(MAX_WATCH_TIMEOUT),
        }
    }
}
