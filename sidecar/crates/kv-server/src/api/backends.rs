//! The `/backends` endpoint. It lists the backends of the sidecar's listeners, for clients that do their own
//! load balancing.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hasher},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use crds::units::Address;
use http::StatusCode;
use serde::Serialize;
use sidecar_core::{
    balance::{BackendList, BackendStatus},
    discovery::BackendSetReceiver,
};
use tokio::time::Instant;

use super::{
    ApiServer, HandlerOutcome, HandlerResult,
    deferred::DeferredResponse,
    reply::{APPLICATION_JSON, ResponseWriter},
    target::{ParameterError, RequestTarget, parse_timeout},
};

/// Long-poll timeout if the request does not specify one.
const DEFAULT_WATCH_TIMEOUT: Duration = Duration::from_secs(30);

/// The backends of one listener, identified by its configured name.
pub struct ListenerBackends {
    pub name: String,
    pub backend_lists: Vec<Box<dyn BackendList>>,
    /// The endpoints that service discovery found for this listener. They provide each backend's zone.
    pub backend_sets: Vec<BackendSetReceiver>,
}

#[derive(Debug, Serialize)]
struct ListenerJson<'a> {
    name: &'a str,
    backends: Vec<BackendJson>,
}

#[derive(Debug, Serialize)]
struct BackendJson {
    address: String,
    /// The site, or group of backends, that this backend belongs to. An HTTP listener sends all traffic to
    /// the first site with a healthy backend.
    site: String,
    weight: u32,
    zone: Option<String>,
    health: BackendStatus,
}

/// How often a pending long poll checks whether the backends have changed. A cached response is reused for
/// equally long.
pub(super) const BACKENDS_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A serialized `/backends` response and the hash that identifies it.
pub(super) struct BackendsResponse {
    pub(super) content_hash: String,
    body: Vec<u8>,
    created_at: Instant,
}

/// The latest response per listener name. The key `None` stands for all listeners.
pub(super) type BackendsCache = HashMap<Option<String>, Rc<BackendsResponse>>;

pub(super) fn handle_backends(
    api: &ApiServer,
    target: RequestTarget<'_>,
    reply: &mut ResponseWriter<'_>,
) -> HandlerResult {
    let rest = target.path.strip_prefix(b"/backends").unwrap_or_default();
    let listener = match rest {
        b"" | b"/" => None,
        [b'/', name @ ..] => std::str::from_utf8(name).ok().map(str::to_owned),
        _ => Some(String::new()),
    };
    let mut known_tag = None;
    let mut wait_timeout = DEFAULT_WATCH_TIMEOUT;
    for parameter in target.parameters() {
        let (name, value) = parameter?;
        match &*name {
            "watch" => known_tag = Some(value.into_owned()),
            "timeout" => wait_timeout = parse_timeout(&value)?,
            _ => return Err(ParameterError::Unknown(name.into_owned()).into()),
        }
    }
    if let Some(client_etag) = known_tag {
        let deadline = Instant::now() + wait_timeout;
        return Ok(DeferredResponse::Backends { listener, client_etag, deadline }.into());
    }
    write_backends(refresh_backends(api, listener).as_deref(), reply);
    Ok(HandlerOutcome::Complete)
}

/// Returns a recent cached response, or builds a new one. Listing many backends is slow, so concurrent
/// watchers share the result.
pub(super) fn cached_backends(api: &ApiServer, listener: &Option<String>) -> Option<Rc<BackendsResponse>> {
    let recent = api
        .backends_cache
        .borrow()
        .get(listener)
        .filter(|response| response.created_at.elapsed() < BACKENDS_POLL_INTERVAL)
        .cloned();
    recent.or_else(|| refresh_backends(api, listener.clone()))
}

/// Builds and caches a response. Returns `None` if the listener does not exist.
fn refresh_backends(api: &ApiServer, listener: Option<String>) -> Option<Rc<BackendsResponse>> {
    let response = build_backends_response(api, listener.as_deref()).map(Rc::new);
    let mut cache = api.backends_cache.borrow_mut();
    match &response {
        Some(response) => drop(cache.insert(listener, Rc::clone(response))),
        None => drop(cache.remove(&listener)),
    }
    response
}

fn build_backends_response(api: &ApiServer, listener: Option<&str>) -> Option<BackendsResponse> {
    let listeners = api.local_store.listener_backends.borrow();
    let matching = listeners.iter().filter(|candidate| listener.is_none_or(|name| name == candidate.name));
    let listeners: Vec<ListenerJson<'_>> = matching.map(ListenerJson::from_listener).collect();
    if listener.is_some() && listeners.is_empty() {
        return None;
    }
    let json = serde_json::to_string(&listeners).ok()?;
    let mut hasher = DefaultHasher::new();
    hasher.write(json.as_bytes());
    let tag = format!("{:016x}", hasher.finish());
    let body = format!("{{\"watch\":\"{tag}\",\"listeners\":{json}}}\n").into_bytes();
    Some(BackendsResponse { content_hash: tag, body, created_at: Instant::now() })
}

pub(super) fn write_backends(response: Option<&BackendsResponse>, reply: &mut ResponseWriter<'_>) {
    match response {
        Some(response) => reply.write_response(StatusCode::OK, APPLICATION_JSON, &response.body),
        None => {
            reply.write_text(StatusCode::NOT_FOUND, "no such listener; GET /backends lists all listeners")
        }
    }
}

impl<'a> ListenerJson<'a> {
    fn from_listener(listener: &'a ListenerBackends) -> Self {
        let mut zones: HashMap<Address, Arc<str>> = HashMap::new();
        for set in &listener.backend_sets {
            let set = set.borrow();
            let zoned = set.endpoints.iter().filter_map(|endpoint| {
                Some((endpoint.address.clone(), Arc::clone(endpoint.zone_name.as_ref()?)))
            });
            zones.extend(zoned);
        }
        let listed = listener.backend_lists.iter().flat_map(|list| list.list());
        let backends = listed.map(|listed| BackendJson {
            zone: zones.get(&listed.address).map(ToString::to_string),
            address: listed.address.to_string(),
            site: listed.site.to_string(),
            weight: listed.weight,
            health: listed.state,
        });
        Self { name: &listener.name, backends: backends.collect() }
    }
}
