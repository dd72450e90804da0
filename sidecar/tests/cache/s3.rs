//! An S3 service in memory that can be made to fail. It has one bucket and what a cache asks of it.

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

pub(crate) const BUCKET: &str = "cache";
/// For one that is impatient.
const A_MOMENT: Duration = Duration::from_millis(50);
/// Objects in a page of a list.
const PAGE: usize = 3;

/// What it does instead of what it was asked to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Hang,
    /// Takes no byte of a body, and responds to everything else.
    HangAtBodies,
    /// 200, with the page of something else.
    Html,
    /// An error with this code.
    Refuse(u16, &'static str),
    /// The same, where something is written.
    RefuseWrites(u16, &'static str),
    /// The same for so many writes of an index.
    RefuseIndexes(u32),
    /// Deletes nothing.
    RefuseDeletions,
    /// An error that never ends.
    Endless,
    /// Ends an upload on which nothing comes for a moment.
    Impatient,
    /// Does not know conditions.
    NoConditions,
    /// Breaks off after so many bytes of a body.
    Cut(usize),
    /// The same, but the connection stays open.
    Stall(usize),
    /// Refuses requests that have the bucket in their path.
    WantsVirtualHost,
}

#[derive(Debug, Clone)]
pub(crate) struct Stored {
    pub(crate) content: Bytes,
    pub(crate) etag: String,
    /// In seconds since 1970.
    pub(crate) modified: i64,
}

#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) objects: BTreeMap<String, Stored>,
    pub(crate) fault: Option<Fault>,
    /// Method and object, in the order in which they came.
    pub(crate) asked: Vec<(Method, String)>,
    /// That were accepted.
    pub(crate) connections: usize,
    /// The client of the last request, by its access key.
    pub(crate) user: String,
    /// It sends no response while a test writes to this.
    pub(crate) quiet: Arc<RwLock<()>>,
    writes: u64,
}

impl State {
    pub(crate) fn put(&mut self, name: &str, content: Bytes, modified: i64) -> String {
        self.writes += 1;
        let etag = format!("\"{}\"", self.writes);
        self.objects.insert(name.to_owned(), Stored { content, etag: etag.clone(), modified });
        etag
    }

    /// The indexes of all objects that the cache has.
    pub(crate) fn responses(&self) -> Vec<String> {
        self.objects.keys().filter(|name| name.ends_with("/index")).cloned().collect()
    }
}

pub(crate) struct S3 {
    pub(crate) address: SocketAddr,
    state: Arc<Mutex<State>>,
    _server: AbortOnDropHandle<()>,
}

type S3Response = Response<BoxBody<Bytes, io::Error>>;

impl S3 {
    pub(crate) async fn start() -> Self {
        Self::serve(None).await
    }

    pub(crate) async fn over_tls(config: ServerConfig) -> Self {
        Self::serve(Some(Arc::new(config).into())).await
    }

    async fn serve(tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::<Mutex<State>>::default();
        let shared = Arc::clone(&state);
        let server = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((socket, _)) = listener.accept().await {
                let state = Arc::clone(&shared);
                state.lock().unwrap().connections += 1;
                let serve = service_fn(move |request| respond(Arc::clone(&state), request));
                let http = http1::Builder::new();
                match tls.clone() {
                    Some(tls) => connections.spawn(async move {
                        // A client that does not believe it goes away.
                        let Ok(socket) = tls.accept(socket).await else { return Ok(()) };
                        http.serve_connection(TokioIo::new(socket), serve).await
                    }),
                    None => connections.spawn(http.serve_connection(TokioIo::new(socket), serve)),
                };
            }
        });
        Self { address, state, _server: AbortOnDropHandle::new(server) }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(crate) fn fail(&self, fault: impl Into<Option<Fault>>) {
        self.state().fault = fault.into();
    }
}

async fn respond(state: Arc<Mutex<State>>, request: Request<Incoming>) -> Result<S3Response, Infallible> {
    let host = request.headers().get(header::HOST).map_or(&b""[..], |host| host.as_bytes());
    let in_host = host.starts_with(format!("{BUCKET}.").as_bytes());
    let path = request.uri().path().trim_start_matches('/');
    let path = if in_host { format!("{BUCKET}/{path}") } else { path.to_owned() };
    let (bucket, object) = path.split_once('/').unwrap_or((&path, ""));
    let writes = request.method() == Method::PUT;
    let (fault, quiet) = {
        let mut state = state.lock().unwrap();
        state.asked.push((request.method().clone(), object.to_owned()));
        let signed =
            request.headers().get(header::AUTHORIZATION).map_or("", |signed| signed.to_str().unwrap());
        let user = signed.split_once("Credential=").and_then(|(_, user)| user.split('/').next());
        state.user = user.unwrap_or("anonymous").to_owned();
        (state.fault, Arc::clone(&state.quiet))
    };
    drop(quiet.read().await);
    match fault {
        Some(Fault::Hang) => std::future::pending().await,
        Some(Fault::HangAtBodies) if writes => std::future::pending().await,
        Some(Fault::Html) => {
            return Ok(plain(200, "<!DOCTYPE html><html><body>Welcome</body></html>".into()));
        }
        Some(Fault::Endless) => {
            let page = stream::repeat_with(|| Ok(Frame::data(Bytes::from_static(&[b' '; 1 << 16]))));
            return Ok(Response::builder().status(500).body(StreamBody::new(page).boxed()).unwrap());
        }
        Some(Fault::WantsVirtualHost) if !in_host => return Ok(refusal(403, "SecondLevelDomainForbidden")),
        Some(Fault::Refuse(status, code)) => return Ok(refusal(status, code)),
        Some(Fault::RefuseDeletions) if *request.method() == Method::DELETE => {
            return Ok(refusal(403, "AccessDenied"));
        }
        Some(Fault::RefuseWrites(status, code)) if writes => {
            let _ = request.into_body().collect().await;
            return Ok(refusal(status, code));
        }
        _ => {}
    }
    if writes
        && object.ends_with("/index")
        && let Some(Fault::RefuseIndexes(count)) = &mut state.lock().unwrap().fault
        && *count > 0
    {
        *count -= 1;
        return Ok(refusal(503, "SlowDown"));
    }
    if bucket != BUCKET {
        return Ok(refusal(404, "NoSuchBucket"));
    }
    Ok(match *request.method() {
        Method::PUT => put(&state, object, request).await,
        Method::DELETE => {
            state.lock().unwrap().objects.remove(object);
            plain(204, Bytes::new())
        }
        _ if object.is_empty() => list(&state.lock().unwrap(), request.uri().query().unwrap_or("")),
        _ => get(&state.lock().unwrap(), object, &request, fault),
    })
}

async fn put(state: &Mutex<State>, object: &str, request: Request<Incoming>) -> S3Response {
    let header = |name: header::HeaderName| Some(request.headers().get(name)?.to_str().unwrap().to_owned());
    let (absent, unchanged) = (header(header::IF_NONE_MATCH), header(header::IF_MATCH));
    let mut body = request.into_body();
    if state.lock().unwrap().fault == Some(Fault::Impatient) {
        while let Ok(frame) = timeout(A_MOMENT, body.frame()).await {
            if frame.is_none() {
                return refusal(400, "IncompleteBody");
            }
        }
        return refusal(400, "RequestTimeout");
    }
    // One that breaks off was never there.
    let Ok(content) = body.collect().await else { return refusal(400, "IncompleteBody") };
    let mut state = state.lock().unwrap();
    let etag = state.objects.get(object).map(|stored| stored.etag.clone());
    if state.fault == Some(Fault::NoConditions) && (absent.is_some() || unchanged.is_some()) {
        return refusal(501, "NotImplemented");
    }
    if absent.is_some() && etag.is_some() || unchanged.is_some() && unchanged != etag {
        return refusal(412, "PreconditionFailed");
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let etag = state.put(object, content.to_bytes(), now as i64);
    with(&[(header::ETAG, etag)], plain(200, Bytes::new()))
}

fn get(state: &State, object: &str, request: &Request<Incoming>, fault: Option<Fault>) -> S3Response {
    let Some(stored) = state.objects.get(object) else { return refusal(404, "NoSuchKey") };
    let range = request.headers().get(header::RANGE).map(|range| range.to_str().unwrap());
    let (status, content) = match range.and_then(|range| range.strip_prefix("bytes=")?.split_once('-')) {
        None => (200, stored.content.clone()),
        Some((first, last)) => {
            let (first, last): (usize, usize) = (first.parse().unwrap(), last.parse().unwrap());
            if first >= stored.content.len() {
                return refusal(416, "InvalidRange");
            }
            (206, stored.content.slice(first..stored.content.len().min(last + 1)))
        }
    };
    let modified = Timestamp::from_second(stored.modified).unwrap().strftime("%a, %d %b %Y %H:%M:%S GMT");
    let headers = [
        (header::ETAG, stored.etag.clone()),
        (header::LAST_MODIFIED, modified.to_string()),
        (header::CONTENT_LENGTH, content.len().to_string()),
    ];
    with(
        &headers,
        match fault {
            Some(Fault::Cut(length)) if length < content.len() => {
                let parts = [Ok(Frame::data(content.slice(..length))), Err(io::ErrorKind::BrokenPipe.into())];
                Response::builder().status(status).body(StreamBody::new(stream::iter(parts)).boxed()).unwrap()
            }
            Some(Fault::Stall(length)) if length < content.len() => {
                let part = stream::iter([Ok(Frame::data(content.slice(..length)))]);
                let body = StreamBody::new(futures::StreamExt::chain(part, stream::pending())).boxed();
                Response::builder().status(status).body(body).unwrap()
            }
            _ => plain(status, content),
        },
    )
}

/// The token of the next page is the last name of this one.
fn list(state: &State, query: &str) -> S3Response {
    let decode = |value: &str| value.replace("%2F", "/").replace("%2f", "/");
    let field = |name: &str| {
        let field = query.split('&').find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
        decode(field.unwrap_or(""))
    };
    let (prefix, after) = (field("prefix"), field("continuation-token"));
    let mut all = state.objects.iter().filter(|(name, _)| name.starts_with(&prefix) && **name > after);
    let mut page = String::new();
    let mut last = "";
    for (name, Stored { content, modified, .. }) in all.by_ref().take(PAGE) {
        let modified = Timestamp::from_second(*modified).unwrap();
        let size = content.len();
        page += &format!(
            "<Contents><Key>{name}</Key><LastModified>{modified}</LastModified><Size>{size}</Size></Contents>"
        );
        last = name;
    }
    if all.next().is_some() {
        page +=
            &format!("<IsTruncated>true</IsTruncated><NextContinuationToken>{last}</NextContinuationToken>");
    }
    plain(200, format!("<ListBucketResult>{page}</ListBucketResult>").into())
}

fn refusal(status: u16, code: &str) -> S3Response {
    plain(status, format!("<Error><Code>{code}</Code><Message>no</Message></Error>").into())
}

fn plain(status: u16, body: Bytes) -> S3Response {
    let body = Full::new(body).map_err(|never| match never {}).boxed();
    Response::builder().status(StatusCode::from_u16(status).unwrap()).body(body).unwrap()
}

fn with(headers: &[(header::HeaderName, String)], mut response: S3Response) -> S3Response {
    for (name, value) in headers {
        response.headers_mut().insert(name.clone(), value.parse().unwrap());
    }
    response
}
