//! A mock S3 origin that supports writes, reads and deletes, and accepts any percent-encoding of a key.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, header};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

/// Maps each decoded path to the object's content and `Cache-Control` value.
pub(crate) type ObjectMap = BTreeMap<String, (Bytes, String)>;

pub(crate) struct MockOrigin {
    pub(crate) address: SocketAddr,
    objects: Arc<Mutex<ObjectMap>>,
    _server: AbortOnDropHandle<()>,
}

impl MockOrigin {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let objects = Arc::<Mutex<ObjectMap>>::default();
        let shared = Arc::clone(&objects);
        let server = tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let objects = Arc::clone(&shared);
                let respond = service_fn(move |request| handle_request(Arc::clone(&objects), request));
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), respond));
            }
        });
        Self { address, objects, _server: AbortOnDropHandle::new(server) }
    }

    pub(crate) fn objects(&self) -> MutexGuard<'_, ObjectMap> {
        self.objects.lock().unwrap()
    }

    /// Writes an object directly, bypassing all sidecars.
    pub(crate) fn put(&self, path: &str, content: &str, cache_control: &str) {
        self.objects().insert(path.to_owned(), (content.to_owned().into(), cache_control.to_owned()));
    }
}

async fn handle_request(
    objects: Arc<Mutex<ObjectMap>>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    let Ok(body) = body.collect().await else { return Ok(empty_response(400)) };
    let body = body.to_bytes();
    let mut objects = objects.lock().unwrap();
    let path = percent_decode_str(head.uri.path()).decode_utf8_lossy().into_owned();
    Ok(match head.method {
        Method::PUT => {
            objects.insert(path, (body, "max-age=600".to_owned()));
            empty_response(200)
        }
        Method::DELETE => {
            objects.remove(&path);
            empty_response(204)
        }
        // Treat every line of the body as a key to delete, which covers form uploads and key lists.
        Method::POST => {
            let body = String::from_utf8_lossy(&body);
            for name in body.lines() {
                objects.remove(&format!("{path}/{name}"));
            }
            empty_response(204)
        }
        _ if head.headers.contains_key("x-refuse") => empty_response(403),
        _ if head.uri.query().is_some_and(|query| query.contains("list-type=2")) => {
            list_objects(&objects, &path, head.uri.query().unwrap_or_default())
        }
        _ => {
            objects.get(&path).map_or_else(|| empty_response(404), |object| get_object(object, &head.headers))
        }
    })
}

fn get_object((content, cache_control): &(Bytes, String), headers: &HeaderMap) -> Response<Full<Bytes>> {
    let etag = format!("\"{}\"", hex::encode(&content[..content.len().min(64)]));
    let not_modified =
        headers.get(header::IF_NONE_MATCH).is_some_and(|tag| tag.as_bytes() == etag.as_bytes());
    let body = if not_modified { Bytes::new() } else { content.clone() };
    Response::builder()
        .status(if not_modified { 304 } else { 200 })
        .header(header::ETAG, etag)
        .header(header::LAST_MODIFIED, "Mon, 14 Dec 2020 10:00:00 GMT")
        .header(header::CACHE_CONTROL, cache_control)
        .body(Full::new(body))
        .unwrap()
}

fn list_objects(objects: &ObjectMap, bucket: &str, query: &str) -> Response<Full<Bytes>> {
    let prefix = query.split('&').find_map(|parameter| parameter.strip_prefix("prefix=")).unwrap_or_default();
    let start =
        format!("{}/{}", bucket.trim_end_matches('/'), percent_decode_str(prefix).decode_utf8_lossy());
    let entries = objects.iter().filter(|(path, _)| path.starts_with(&start)).map(|(path, (content, _))| {
        let name = path.splitn(3, '/').last().unwrap();
        format!("<Contents><Key>{name}</Key><Size>{}</Size></Contents>", content.len())
    });
    let page = format!("<ListBucketResult>{}</ListBucketResult>", entries.collect::<String>());
    Response::new(Full::new(page.into()))
}

fn empty_response(status: u16) -> Response<Full<Bytes>> {
    Response::builder().status(status).body(Full::default()).unwrap()
}
