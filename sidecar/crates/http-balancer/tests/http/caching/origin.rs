//! Mock S3 origin with objects, per-user access, conditional requests and ranges.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    convert::Infallible,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, Once},
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use http::{HeaderMap, Method, Request, Response, header};
use http_body_util::{BodyExt, Full, StreamBody, combinators::BoxBody};
use hyper::{
    body::{Body as _, Frame, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use jiff::Timestamp;
use md5::Md5;
use sha2::{Digest, Sha256};
use tokio::{net::TcpListener, sync::Semaphore, task::JoinSet, time::sleep};
use tokio_util::task::AbortOnDropHandle;

const PACED_BYTES: usize = 128 << 10;
/// S3 sends these only to callers with further permissions.
pub(super) const RESTRICTED_HEADERS: [&str; 4] = [
    "x-amz-object-lock-legal-hold",
    "x-amz-object-lock-mode",
    "x-amz-object-lock-retain-until-date",
    "x-amz-tagging-count",
];

#[derive(Debug, Clone)]
pub(super) struct OriginObject {
    pub(super) content: Bytes,
    pub(super) content_type: String,
    /// Last modification time, in seconds since the Unix epoch.
    pub(super) modified: i64,
    pub(super) cache_control: Option<String>,
    /// Derived from the content alone. As in S3, metadata changes do not affect it.
    pub(super) etag: String,
}

/// A false response that makes the cache behave as if it had skipped one of its checks. The origin sends it
/// only to the sidecar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OriginFault {
    /// Responds with 304 to an unauthorized user, but not to the sidecar's probes.
    IgnoreAuthorization,
    /// Responds with 304 to anyone, as old MinIO releases do. The sidecar must detect this.
    ConditionsBeforeAccess,
    /// Responds with 304 although the content has changed.
    IgnoreContentChange,
    /// Responds with 304 and the old headers when only the metadata has changed.
    IgnoreMetadataChange,
    /// Responds with 304 for a deleted object.
    IgnoreDeletion,
    /// Responds to a range request with the whole object.
    FullBodyForRange,
}

#[derive(Debug)]
pub(super) enum OriginEvent {
    Nothing,
    /// The requested object is replaced just before the response.
    Overwrite(OriginObject),
    /// The connection closes in the middle of the body.
    Truncate,
    /// The response is a 503 with that S3 error code.
    SlowDown,
    /// The first byte of a body with an appended checksum is wrong.
    Corrupt,
}

#[derive(Debug, Default)]
pub(super) struct OriginState {
    pub(super) objects: BTreeMap<String, OriginObject>,
    /// Users who may read every object. Objects under `/public/` are readable by anyone.
    pub(super) readers: BTreeSet<String>,
    /// How far the origin's clock is ahead, in seconds.
    pub(super) clock_skew_secs: i64,
    /// If set, every request gets a 503.
    pub(super) down: bool,
    /// Method, path and status of each response, except those to access probes.
    pub(super) served: Vec<(Method, String, u16)>,
    pub(super) probe_statuses: Vec<u16>,
    /// If set, this is called before each access probe is answered.
    pub(super) before_probe: Option<fn(&mut Self)>,
    /// If set, each response body pauses halfway until it acquires a permit.
    pub(super) body_gate: Option<Arc<Semaphore>>,
    /// The time before each response, except to a path in `stalled`, which gets none once.
    pub(super) latency: Duration,
    pub(super) stalled: BTreeSet<String>,
    /// If set, the response to a PUT has an ETag, so that the sidecar can keep the upload.
    pub(super) sends_upload_etags: bool,
    /// If set, each response body pauses this long after every [`PACED_BYTES`].
    pub(super) pace: Option<Duration>,
    /// The body bytes that have been sent at that pace.
    pub(super) paced_bytes: usize,
    /// Each paced body holds a reference while it is being sent.
    paced_bodies: Arc<()>,
    pub(super) max_concurrent_bodies: usize,
    /// If set, a request with both `If-Match` and `If-None-Match` gets a 412.
    pub(super) rejects_combined_conditions: bool,
    /// If set, `bytes=0-0` means the whole object, as in BusyBox.
    pub(super) widens_first_byte: bool,
    /// One of these happens at each request, except for access probes.
    pub(super) events: VecDeque<OriginEvent>,
    /// The `Range` header of each request that got a 206.
    pub(super) served_ranges: Vec<String>,
    /// If unset, `partNumber` is ignored.
    pub(super) part_size: Option<usize>,
    /// Headers of every object, which a 304 omits.
    pub(super) object_headers: BTreeMap<&'static str, String>,
    /// Users who do not get the [`RESTRICTED_HEADERS`] among those.
    pub(super) restricted_users: BTreeSet<String>,
    /// The number of connections that have carried a request.
    pub(super) connections: usize,
    request_count: u64,
    /// Modification time of each version served to the sidecar, keyed by path and ETag. Used to forge 304
    /// responses.
    versions: BTreeMap<(String, String), i64>,
}

pub(super) struct MockOrigin {
    pub(super) address: SocketAddr,
    /// Address that sidecars connect to. Only this address injects the [`OriginFault`], if any.
    pub(super) sidecar_facing_address: SocketAddr,
    state: Arc<Mutex<OriginState>>,
    _servers: Vec<AbortOnDropHandle<()>>,
}

type OriginResponse = Response<Full<Bytes>>;

impl OriginObject {
    pub(super) fn new(content: impl Into<Bytes>, content_type: &str, modified: i64) -> Self {
        let content = content.into();
        let etag = format!("\"{}\"", hex::encode(&Sha256::digest(&content)[..16]));
        Self { content, content_type: content_type.to_owned(), modified, cache_control: None, etag }
    }
}

impl MockOrigin {
    pub(super) async fn start(fault: Option<OriginFault>) -> Self {
        let state = Arc::<Mutex<OriginState>>::default();
        let (address, server) = listen(&state, None).await;
        let (sidecar_facing_address, sidecar_facing_server) = listen(&state, fault).await;
        Self { address, sidecar_facing_address, state, _servers: vec![server, sidecar_facing_server] }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, OriginState> {
        self.state.lock().unwrap()
    }

    /// Returns the statuses of the responses served since the previous call.
    pub(super) fn take_statuses(&self) -> Vec<u16> {
        self.state().served.drain(..).map(|(_, _, status)| status).collect()
    }
}

async fn listen(
    state: &Arc<Mutex<OriginState>>,
    fault: Option<OriginFault>,
) -> (SocketAddr, AbortOnDropHandle<()>) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let state = Arc::clone(state);
    let server = tokio::spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((socket, _)) = listener.accept().await {
            let state = Arc::clone(&state);
            let first_request = Once::new();
            let serve = service_fn(move |request| {
                first_request.call_once(|| state.lock().unwrap().connections += 1);
                serve(Arc::clone(&state), fault, request)
            });
            connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), serve));
        }
    });
    (address, AbortOnDropHandle::new(server))
}

async fn serve(
    shared: Arc<Mutex<OriginState>>,
    fault: Option<OriginFault>,
    request: Request<Incoming>,
) -> Result<Response<BoxBody<Bytes, Infallible>>, Infallible> {
    let (mut head, body) = request.into_parts();
    let body = body.collect().await.map(|body| body.to_bytes());
    let (latency, is_stalled) = {
        let mut state = shared.lock().unwrap();
        (state.latency, state.stalled.remove(head.uri.path()))
    };
    if is_stalled {
        std::future::pending::<()>().await;
    } else if !latency.is_zero() {
        sleep(latency).await;
    }
    let mut state = shared.lock().unwrap();
    let path = head.uri.path().to_owned();
    state.request_count += 1;
    if let Some(before_probe) = state.before_probe.filter(|_| is_probe(&head.headers)) {
        before_probe(&mut state);
    }
    let event = if is_probe(&head.headers) { None } else { state.events.pop_front() };
    if let Some(OriginEvent::Overwrite(object)) = &event {
        state.objects.insert(path.clone(), object.clone());
    }
    let now = Timestamp::now().as_second() + state.clock_skew_secs;
    let mut part = None;
    let mut response = match body {
        Ok(_) if matches!(event, Some(OriginEvent::SlowDown)) => {
            Response::builder().status(503).body("<Error><Code>SlowDown</Code></Error>".into()).unwrap()
        }
        Ok(body) => {
            if let Some(user) = head.uri.query().and_then(|query| query.strip_prefix("X-Amz-Credential=")) {
                let signed = format!("Credential={}", user.replace("%2F", "/"));
                head.headers.insert(header::AUTHORIZATION, signed.parse().unwrap());
            }
            let part_number = head.uri.query().and_then(|query| query.strip_prefix("partNumber="));
            part = part_number
                .zip(state.part_size)
                .map(|(number, size)| (number.parse::<usize>().unwrap(), size));
            if let Some((number, size)) = part {
                let range = format!("bytes={}-{}", (number - 1) * size, number * size - 1);
                assert_eq!(head.headers.insert(header::RANGE, range.parse().unwrap()), None);
            }
            if state.widens_first_byte
                && head.headers.get(header::RANGE).is_some_and(|range| range == "bytes=0-0")
            {
                head.headers.insert(header::RANGE, "bytes=0-".parse().unwrap());
            }
            let forged = fault.and_then(|fault| fault.forge_response(&state, &path, &mut head.headers));
            forged.unwrap_or_else(|| respond(&mut state, &head.method, &path, &head.headers, body, now))
        }
        Err(_) => empty_response(400),
    };
    if fault.is_some()
        && response.status() == 200
        && let (Some(etag), Some(object)) = (response.headers().get(header::ETAG), state.objects.get(&path))
    {
        let etag = etag.to_str().unwrap().to_owned();
        let modified = object.modified;
        state.versions.insert((path.clone(), etag), modified);
    }
    if let Some((number, size)) = part.filter(|_| response.status() == 206) {
        let headers = response.headers_mut();
        headers.insert("x-amz-mp-parts-count", state.objects[&path].content.len().div_ceil(size).into());
        if head.headers.contains_key("x-amz-checksum-mode") {
            headers.insert("x-amz-checksum-crc32", number.into());
        }
    }
    if response.status() == 206 {
        state.served_ranges.push(head.headers[header::RANGE].to_str().unwrap().to_owned());
    }
    if head.headers.contains_key("x-amz-te") && head.method == Method::GET && response.status().is_success() {
        response = append_md5(response, matches!(event, Some(OriginEvent::Corrupt)));
    }
    match is_probe(&head.headers) {
        true => state.probe_statuses.push(response.status().as_u16()),
        false => state.served.push((head.method, path, response.status().as_u16())),
    }
    let headers = response.headers_mut();
    headers.insert(header::DATE, http_date(now).parse().unwrap());
    headers.insert("x-amz-request-id", state.request_count.to_string().parse().unwrap());
    let size = response.body().size_hint().exact().unwrap();
    response.headers_mut().insert(header::CONTENT_LENGTH, size.into());
    let gate = state.body_gate.clone().filter(|_| size > 0);
    Ok(response.map(|body| match gate {
        Some(gate) => gated_body(body, gate),
        None if size > 1 && matches!(event, Some(OriginEvent::Truncate)) => truncated_body(body),
        None if state.pace.is_some() && size > 0 => paced_body(body, &mut state, Arc::clone(&shared)),
        None => body.boxed(),
    }))
}

/// Encodes a response as Amazon S3 does for `x-amz-te: append-md5`.
fn append_md5(response: OriginResponse, is_corrupt: bool) -> OriginResponse {
    let (mut head, body) = response.into_parts();
    let mut bytes = body.collect().now_or_never().unwrap().unwrap().to_bytes().to_vec();
    bytes.extend(<Md5 as md5::Digest>::digest(&bytes));
    bytes[0] ^= u8::from(is_corrupt);
    head.status = http::StatusCode::OK;
    head.headers.insert("x-amz-transfer-encoding", "append-md5".parse().unwrap());
    if let Some(range) = head.headers.remove(header::CONTENT_RANGE) {
        head.headers.insert("x-amz-content-range", range);
    }
    Response::from_parts(head, bytes.into())
}

fn is_probe(headers: &HeaderMap) -> bool {
    headers.contains_key("sidecar-probe")
}

fn truncated_body(body: Full<Bytes>) -> BoxBody<Bytes, Infallible> {
    let bytes = body.collect().now_or_never().unwrap().unwrap().to_bytes();
    // Yielding lets the server send the first half before it notices the end.
    let pause = stream::once(tokio::task::yield_now()).map(|()| Bytes::new());
    let parts = stream::iter([bytes.slice(..bytes.len() / 2)]).chain(pause);
    BodyExt::boxed(StreamBody::new(parts.map(|bytes| Ok(Frame::data(bytes)))))
}

fn paced_body(
    body: Full<Bytes>,
    state: &mut OriginState,
    shared: Arc<Mutex<OriginState>>,
) -> BoxBody<Bytes, Infallible> {
    let bytes = body.collect().now_or_never().unwrap().unwrap().to_bytes();
    let pace = state.pace.unwrap();
    state.max_concurrent_bodies = state.max_concurrent_bodies.max(Arc::strong_count(&state.paced_bodies));
    let guard = Arc::clone(&state.paced_bodies);
    let starts = stream::iter((0..bytes.len()).step_by(PACED_BYTES));
    let parts = starts.then(move |start| sleep(pace).map(move |()| start)).map(move |start| {
        let _ = &guard;
        let part = bytes.slice(start..bytes.len().min(start + PACED_BYTES));
        shared.lock().unwrap().paced_bytes += part.len();
        Ok(Frame::data(part))
    });
    BodyExt::boxed(StreamBody::new(parts))
}

fn gated_body(body: Full<Bytes>, gate: Arc<Semaphore>) -> BoxBody<Bytes, Infallible> {
    let mut second = body.collect().now_or_never().unwrap().unwrap().to_bytes();
    let first = second.split_to(second.len() / 2);
    let second = async move {
        gate.acquire().await.unwrap().forget();
        second
    };
    let parts = stream::iter([first]).chain(stream::once(second));
    BodyExt::boxed(StreamBody::new(parts.map(|bytes| Ok(Frame::data(bytes)))))
}

impl OriginState {
    fn is_authorized(&self, path: &str, headers: &HeaderMap) -> bool {
        path.starts_with("/public/") || self.readers.contains(user(headers))
    }
}

fn user(headers: &HeaderMap) -> &str {
    let authorization =
        headers.get(header::AUTHORIZATION).and_then(|authorization| authorization.to_str().ok());
    let authorization = authorization.and_then(|authorization| authorization.split_once("Credential="));
    authorization.and_then(|(_, rest)| rest.split('/').next()).unwrap_or("anonymous")
}

impl OriginFault {
    /// The faults that the sidecar cannot detect.
    pub(super) const UNDETECTABLE: [Self; 5] = [
        Self::IgnoreAuthorization,
        Self::IgnoreContentChange,
        Self::IgnoreMetadataChange,
        Self::IgnoreDeletion,
        Self::FullBodyForRange,
    ];

    /// Returns a forged response if this fault applies to the request.
    fn forge_response(
        self,
        state: &OriginState,
        path: &str,
        headers: &mut HeaderMap,
    ) -> Option<OriginResponse> {
        if self == Self::FullBodyForRange {
            headers.remove(header::RANGE);
            return None;
        }
        let etag = headers.get(header::IF_NONE_MATCH)?.to_str().ok()?.to_owned();
        let modified = match self {
            Self::ConditionsBeforeAccess => state.objects.get(path).filter(|_| !state.down)?.modified,
            _ => *state.versions.get(&(path.to_owned(), etag.clone()))?,
        };
        let allowed = state.is_authorized(path, headers);
        let object = state.objects.get(path);
        let applies = match object {
            None => allowed && self == Self::IgnoreDeletion,
            Some(object) if object.etag != etag => allowed && self == Self::IgnoreContentChange,
            Some(object) if object.modified != modified => allowed && self == Self::IgnoreMetadataChange,
            Some(_) if self == Self::IgnoreAuthorization => !allowed && !is_probe(headers),
            Some(_) => !allowed && self == Self::ConditionsBeforeAccess,
        };
        applies.then(|| {
            let mut response = empty_response(304);
            response.headers_mut().insert(header::ETAG, etag.parse().unwrap());
            response.headers_mut().insert(header::LAST_MODIFIED, http_date(modified).parse().unwrap());
            response
        })
    }
}

fn respond(
    state: &mut OriginState,
    method: &Method,
    path: &str,
    headers: &HeaderMap,
    body: Bytes,
    now: i64,
) -> OriginResponse {
    let header_value = |name: header::HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
    if state.down {
        return empty_response(503);
    }
    if !state.is_authorized(path, headers) {
        return empty_response(403);
    }
    match *method {
        Method::PUT => {
            let content_type = header_value(header::CONTENT_TYPE).unwrap_or("binary/octet-stream");
            state.objects.insert(path.to_owned(), OriginObject::new(body, content_type, now));
            let mut response = empty_response(200);
            if state.sends_upload_etags {
                response.headers_mut().insert(header::ETAG, state.objects[path].etag.parse().unwrap());
            }
            return response;
        }
        Method::DELETE => {
            state.objects.remove(path);
            return empty_response(204);
        }
        Method::POST => {
            let find_key = |name: &String| {
                let key =
                    name.strip_prefix(path)?.strip_prefix('/')?.replace("%26", "&amp;").replace("%20", " ");
                memchr::memmem::find(&body, format!("<Key>{key}</Key>").as_bytes())
            };
            state.objects.retain(|name, _| find_key(name).is_none());
            return empty_response(200);
        }
        _ => {}
    }
    let Some(object) = state.objects.get(path) else { return empty_response(404) };
    let etag = object.etag.clone();
    let request_origin = headers.get(header::ORIGIN).cloned();
    if state.rejects_combined_conditions
        && header_value(header::IF_MATCH).is_some()
        && header_value(header::IF_NONE_MATCH).is_some()
    {
        return empty_response(412);
    }
    let mut response = if header_value(header::IF_MATCH).is_some_and(|expected| expected != etag) {
        return empty_response(412);
    } else if header_value(header::IF_NONE_MATCH).is_some_and(|cached| cached == etag) {
        empty_response(304)
    } else {
        let mut response = content_response(object, header_value(header::RANGE));
        let wants_checksum = headers
            .get("x-amz-checksum-mode")
            .is_some_and(|mode| mode.as_bytes().eq_ignore_ascii_case(b"enabled"));
        if wants_checksum && response.status() == 200 {
            response.headers_mut().insert("x-amz-checksum-sha256", etag.parse().unwrap());
        }
        for (name, value) in &state.object_headers {
            if !(RESTRICTED_HEADERS.contains(name) && state.restricted_users.contains(user(headers))) {
                response.headers_mut().insert(*name, value.parse().unwrap());
            }
        }
        response
    };
    let headers = response.headers_mut();
    headers.insert(header::ETAG, etag.parse().unwrap());
    headers.insert(header::LAST_MODIFIED, http_date(object.modified).parse().unwrap());
    if let Some(cache_control) = &object.cache_control {
        headers.insert(header::CACHE_CONTROL, cache_control.parse().unwrap());
    }
    // Only responses to CORS requests carry `Vary: Origin`.
    if let Some(request_origin) = request_origin {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, request_origin);
        headers.insert(header::VARY, header::ORIGIN.into());
    }
    response
}

fn content_response(object: &OriginObject, range: Option<&str>) -> OriginResponse {
    let size = object.content.len();
    let range = range.and_then(|range| range.strip_prefix("bytes=")?.split_once('-'));
    let range = range.map(|(first, last)| match (first.parse::<usize>(), last.parse::<usize>()) {
        (Ok(first), Ok(last)) => first..size.min(last + 1),
        (Ok(first), _) => first..size,
        (_, Ok(last)) => size.saturating_sub(last)..size,
        _ => 0..size,
    });
    let mut response = match range {
        None => Response::new(Full::new(object.content.clone())),
        Some(range) if range.start >= range.end => return empty_response(416),
        Some(range) => {
            let content_range = format!("bytes {}-{}/{size}", range.start, range.end - 1);
            let part = Full::new(object.content.slice(range));
            Response::builder().status(206).header(header::CONTENT_RANGE, content_range).body(part).unwrap()
        }
    };
    response.headers_mut().insert(header::CONTENT_TYPE, object.content_type.parse().unwrap());
    response
}

fn empty_response(status: u16) -> OriginResponse {
    Response::builder().status(status).body(Full::default()).unwrap()
}

fn http_date(seconds: i64) -> String {
    Timestamp::from_second(seconds).unwrap().strftime("%a, %d %b %Y %H:%M:%S GMT").to_string()
}
