//! An in-memory S3 server with fault injection. It has one bucket and supports only the operations that the
//! cache uses.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use futures::stream;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, StreamBody, combinators::BoxBody};
use hyper::{
    body::{Frame, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use jiff::Timestamp;
use rustls::ServerConfig;
use tokio::{net::TcpListener, sync::RwLock, task::JoinSet, time::timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::AbortOnDropHandle;

pub const BUCKET: &str = "cache";
/// Idle timeout for uploads under [`Fault::UploadTimeout`].
const UPLOAD_IDLE_TIMEOUT: Duration = Duration::from_millis(50);
/// Maximum number of objects per page of a listing.
const LIST_PAGE_SIZE: usize = 3;

/// A fault to inject in place of normal request handling.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Hang,
    /// Never reads the body of a PUT, but handles all other requests.
    HangOnWrites,
    /// Responds with 200 and an unrelated HTML page.
    RespondWithHtml,
    /// Fails every request with this status and S3 error code.
    Reject(u16, &'static str),
    /// Fails PUT requests with this status and S3 error code.
    RejectWrites(u16, &'static str),
    /// Fails this many writes of cache index objects with 503 `SlowDown`.
    RejectCacheIndexWrites(u32),
    /// Accepts the ETag in the `If-Match` of a PUT only without quotes, as some versions of Ceph do.
    BareIfMatch,
    /// Fails every PUT that has `If-Match` with 412.
    RejectIfMatch,
    /// Fails DELETE requests with 403 `AccessDenied`.
    RejectDeletes,
    /// Responds with 500 and an infinite body.
    EndlessErrorBody,
    /// Aborts an upload as soon as it is briefly idle.
    UploadTimeout,
    /// Fails conditional writes with 501 `NotImplemented`.
    NoConditionalWrites,
    /// Closes the connection after this many body bytes.
    TruncateBody(usize),
    /// Stops sending after this many body bytes, but keeps the connection open.
    StallBody(usize),
    /// Rejects path-style requests.
    RequireVirtualHost,
}

#[derive(Debug, Clone)]
pub struct MockObject {
    pub content: Bytes,
    pub etag: String,
    /// Unix timestamp in seconds.
    pub modified_at: i64,
}

#[derive(Debug, Default)]
pub struct MockS3State {
    pub objects: BTreeMap<String, MockObject>,
    pub fault: Option<Fault>,
    /// Method and object key of each request, in arrival order.
    pub requests: Vec<(Method, String)>,
    /// Number of accepted connections.
    pub connection_count: usize,
    /// Access key ID of the most recent request.
    pub last_access_key: String,
    /// Responses are held back while a test holds the write lock.
    pub response_gate: Arc<RwLock<()>>,
    write_count: u64,
}

impl MockS3State {
    pub fn put(&mut self, name: &str, content: Bytes, modified: i64) -> String {
        self.write_count += 1;
        let etag = format!("\"{}\"", self.write_count);
        self.objects
            .insert(name.to_owned(), MockObject { content, etag: etag.clone(), modified_at: modified });
        etag
    }

    /// Returns the keys of the index objects in the bucket. The S3 cache writes one index for each object
    /// that it caches.
    pub fn cache_index_keys(&self) -> Vec<String> {
        self.objects.keys().filter(|name| name.ends_with("/index")).cloned().collect()
    }
}

pub struct MockS3 {
    pub address: SocketAddr,
    state: Arc<Mutex<MockS3State>>,
    _server: AbortOnDropHandle<()>,
}

type S3Response = Response<BoxBody<Bytes, io::Error>>;

impl MockS3 {
    pub async fn start() -> Self {
        Self::serve(None).await
    }

    pub async fn start_tls(config: ServerConfig) -> Self {
        Self::serve(Some(Arc::new(config).into())).await
    }

    async fn serve(tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::<Mutex<MockS3State>>::default();
        let shared = Arc::clone(&state);
        let server = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((socket, _)) = listener.accept().await {
                let state = Arc::clone(&shared);
                state.lock().unwrap().connection_count += 1;
                let serve = service_fn(move |request| handle_request(Arc::clone(&state), request));
                let http = http1::Builder::new();
                match tls.clone() {
                    Some(tls) => connections.spawn(async move {
                        // The handshake fails if the client does not trust the certificate.
                        let Ok(socket) = tls.accept(socket).await else { return Ok(()) };
                        http.serve_connection(TokioIo::new(socket), serve).await
                    }),
                    None => connections.spawn(http.serve_connection(TokioIo::new(socket), serve)),
                };
            }
        });
        Self { address, state, _server: AbortOnDropHandle::new(server) }
    }

    pub fn state(&self) -> MutexGuard<'_, MockS3State> {
        self.state.lock().unwrap()
    }

    pub fn set_fault(&self, fault: impl Into<Option<Fault>>) {
        self.state().fault = fault.into();
    }
}

async fn handle_request(
    state: Arc<Mutex<MockS3State>>,
    request: Request<Incoming>,
) -> Result<S3Response, Infallible> {
    let host = request.headers().get(header::HOST).map_or(&b""[..], |host| host.as_bytes());
    let is_virtual_host = host.starts_with(format!("{BUCKET}.").as_bytes());
    let path = request.uri().path().trim_start_matches('/');
    let path = if is_virtual_host { format!("{BUCKET}/{path}") } else { path.to_owned() };
    let (bucket, object) = path.split_once('/').unwrap_or((&path, ""));
    let is_write = request.method() == Method::PUT;
    let (fault, gate) = {
        let mut state = state.lock().unwrap();
        state.requests.push((request.method().clone(), object.to_owned()));
        let authorization = request
            .headers()
            .get(header::AUTHORIZATION)
            .map_or("", |authorization| authorization.to_str().unwrap());
        let user = authorization.split_once("Credential=").and_then(|(_, user)| user.split('/').next());
        state.last_access_key = user.unwrap_or("anonymous").to_owned();
        (state.fault, Arc::clone(&state.response_gate))
    };
    drop(gate.read().await);
    match fault {
        Some(Fault::Hang) => std::future::pending().await,
        Some(Fault::HangOnWrites) if is_write => std::future::pending().await,
        Some(Fault::RespondWithHtml) => {
            return Ok(build_response(200, "<!DOCTYPE html><html><body>Welcome</body></html>".into()));
        }
        Some(Fault::EndlessErrorBody) => {
            let page = stream::repeat_with(|| Ok(Frame::data(Bytes::from_static(&[b' '; 1 << 16]))));
            return Ok(Response::builder().status(500).body(StreamBody::new(page).boxed()).unwrap());
        }
        Some(Fault::RequireVirtualHost) if !is_virtual_host => {
            return Ok(error_response(403, "SecondLevelDomainForbidden"));
        }
        Some(Fault::Reject(status, code)) => return Ok(error_response(status, code)),
        Some(Fault::RejectDeletes) if *request.method() == Method::DELETE => {
            return Ok(error_response(403, "AccessDenied"));
        }
        Some(Fault::RejectWrites(status, code)) if is_write => {
            let _ = request.into_body().collect().await;
            return Ok(error_response(status, code));
        }
        _ => {}
    }
    if is_write
        && object.ends_with("/index")
        && let Some(Fault::RejectCacheIndexWrites(count)) = &mut state.lock().unwrap().fault
        && *count > 0
    {
        *count -= 1;
        return Ok(error_response(503, "SlowDown"));
    }
    if bucket != BUCKET {
        return Ok(error_response(404, "NoSuchBucket"));
    }
    Ok(match *request.method() {
        Method::PUT => put_object(&state, object, request).await,
        Method::DELETE => {
            state.lock().unwrap().objects.remove(object);
            build_response(204, Bytes::new())
        }
        _ if object.is_empty() => list_objects(&state.lock().unwrap(), request.uri().query().unwrap_or("")),
        _ => get_object(&state.lock().unwrap(), object, &request, fault),
    })
}

async fn put_object(state: &Mutex<MockS3State>, object: &str, request: Request<Incoming>) -> S3Response {
    let header = |name: header::HeaderName| Some(request.headers().get(name)?.to_str().unwrap().to_owned());
    let if_none_match = header(header::IF_NONE_MATCH);
    let if_match = header(header::IF_MATCH);
    let mut body = request.into_body();
    if state.lock().unwrap().fault == Some(Fault::UploadTimeout) {
        while let Ok(frame) = timeout(UPLOAD_IDLE_TIMEOUT, body.frame()).await {
            if frame.is_none() {
                return error_response(400, "IncompleteBody");
            }
        }
        return error_response(400, "RequestTimeout");
    }
    // An incomplete upload stores nothing.
    let Ok(content) = body.collect().await else { return error_response(400, "IncompleteBody") };
    let mut state = state.lock().unwrap();
    let etag = state.objects.get(object).map(|stored| stored.etag.clone());
    if state.fault == Some(Fault::NoConditionalWrites) && (if_none_match.is_some() || if_match.is_some()) {
        return error_response(501, "NotImplemented");
    }
    let expected = match state.fault {
        Some(Fault::BareIfMatch) => etag.as_deref().map(|etag| etag.trim_matches('"')),
        Some(Fault::RejectIfMatch) => None,
        _ => etag.as_deref(),
    };
    if if_none_match.is_some() && etag.is_some() || if_match.is_some() && if_match.as_deref() != expected {
        return error_response(412, "PreconditionFailed");
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let etag = state.put(object, content.to_bytes(), now as i64);
    with_headers(&[(header::ETAG, etag)], build_response(200, Bytes::new()))
}

fn get_object(
    state: &MockS3State,
    object: &str,
    request: &Request<Incoming>,
    fault: Option<Fault>,
) -> S3Response {
    let Some(stored) = state.objects.get(object) else { return error_response(404, "NoSuchKey") };
    let range = request.headers().get(header::RANGE).map(|range| range.to_str().unwrap());
    let (status, content) = match range.and_then(|range| range.strip_prefix("bytes=")?.split_once('-')) {
        None => (200, stored.content.clone()),
        Some((first, last)) => {
            let (first, last): (usize, usize) = (first.parse().unwrap(), last.parse().unwrap());
            if first >= stored.content.len() {
                return error_response(416, "InvalidRange");
            }
            (206, stored.content.slice(first..stored.content.len().min(last + 1)))
        }
    };
    let modified = Timestamp::from_second(stored.modified_at).unwrap().strftime("%a, %d %b %Y %H:%M:%S GMT");
    let headers = [
        (header::ETAG, stored.etag.clone()),
        (header::LAST_MODIFIED, modified.to_string()),
        (header::CONTENT_LENGTH, content.len().to_string()),
    ];
    with_headers(
        &headers,
        match fault {
            Some(Fault::TruncateBody(length)) if length < content.len() => {
                let parts = [Ok(Frame::data(content.slice(..length))), Err(io::ErrorKind::BrokenPipe.into())];
                Response::builder().status(status).body(StreamBody::new(stream::iter(parts)).boxed()).unwrap()
            }
            Some(Fault::StallBody(length)) if length < content.len() => {
                let part = stream::iter([Ok(Frame::data(content.slice(..length)))]);
                let body = StreamBody::new(futures::StreamExt::chain(part, stream::pending())).boxed();
                Response::builder().status(status).body(body).unwrap()
            }
            _ => build_response(status, content),
        },
    )
}

/// Lists one page of objects. The continuation token is the last key on the page.
fn list_objects(state: &MockS3State, query: &str) -> S3Response {
    let decode = |value: &str| value.replace("%2F", "/").replace("%2f", "/");
    let field = |name: &str| {
        let field = query.split('&').find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
        decode(field.unwrap_or(""))
    };
    let prefix = field("prefix");
    let after = field("continuation-token");
    let mut remaining = state.objects.iter().filter(|(name, _)| name.starts_with(&prefix) && **name > after);
    let mut page = String::new();
    let mut last = "";
    for (name, MockObject { content, modified_at: modified, .. }) in remaining.by_ref().take(LIST_PAGE_SIZE) {
        let modified = Timestamp::from_second(*modified).unwrap();
        let size = content.len();
        page += &format!(
            "<Contents><Key>{name}</Key><LastModified>{modified}</LastModified><Size>{size}</Size></Contents>"
        );
        last = name;
    }
    if remaining.next().is_some() {
        page +=
            &format!("<IsTruncated>true</IsTruncated><NextContinuationToken>{last}</NextContinuationToken>");
    }
    build_response(200, format!("<ListBucketResult>{page}</ListBucketResult>").into())
}

fn error_response(status: u16, code: &str) -> S3Response {
    build_response(status, format!("<Error><Code>{code}</Code><Message>no</Message></Error>").into())
}

fn build_response(status: u16, body: Bytes) -> S3Response {
    let body = Full::new(body).map_err(|never| match never {}).boxed();
    Response::builder().status(StatusCode::from_u16(status).unwrap()).body(body).unwrap()
}

fn with_headers(headers: &[(header::HeaderName, String)], mut response: S3Response) -> S3Response {
    for (name, value) in headers {
        response.headers_mut().insert(name.clone(), value.parse().unwrap());
    }
    response
}
