//! Unary gRPC calls whose messages are opaque bytes.

use std::convert::Infallible;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Request, Response, Uri,
    header::{CONTENT_TYPE, TE},
};
use http_body_util::{BodyExt, Full, Limited, combinators::BoxBody};
use hyper::{
    body::Incoming,
    client::conn::http2::{self, SendRequest},
};
use hyper_util::rt::{TokioExecutor, TokioIo};

use super::{client::connect, get::MAX_BODY};

pub(super) const MEDIA_TYPE: &str = "application/grpc";
const STATUS: HeaderName = HeaderName::from_static("grpc-status");
/// A message starts with a one-byte compression flag and a four-byte length.
const PREFIX_LEN: usize = 5;

/// Calls one method over one connection, and reconnects when it is closed.
pub(super) struct GrpcClient {
    url: Uri,
    sender: Option<SendRequest<Full<Bytes>>>,
}

impl GrpcClient {
    pub(super) fn new(url: &Uri) -> Result<Self> {
        let authority = url.authority().with_context(|| format!("{url} has no host"))?;
        Ok(Self { url: format!("http://{authority}{}", url.path()).parse()?, sender: None })
    }

    /// Returns the response message. Any status other than OK is an error.
    pub(super) async fn call(&mut self, message: &[u8]) -> Result<Bytes> {
        let (head, body) = self.send(message).await?.into_parts();
        let body = Limited::new(body, MAX_BODY).collect().await.map_err(anyhow::Error::from_boxed)?;
        // A trailers-only response carries the status in its headers.
        let trailers = body.trailers().unwrap_or(&head.headers);
        let status = trailers.get(STATUS).with_context(|| format!("no gRPC status in {head:?}"))?.to_str()?;
        ensure!(status == "0", "gRPC status {status}: {:?}", trailers.get("grpc-message"));
        Ok(unframe(&body.to_bytes()))
    }

    /// Like the official clients, repeats a call on a new connection only if the server cannot have seen it.
    async fn send(&mut self, message: &[u8]) -> Result<Response<Incoming>> {
        let request = Request::post(&self.url).header(CONTENT_TYPE, MEDIA_TYPE).header(TE, "trailers");
        let request = request.body(Full::new(frame(message)))?;
        if let Some(sender) = &mut self.sender {
            match sender.try_send_request(request.clone()).await {
                Ok(response) => return Ok(response),
                Err(error) if error.message().is_some() || is_unprocessed(error.error()) => {}
                Err(error) => return Err(error.into_error().into()),
            }
        }
        let stream = TokioIo::new(connect(&self.url).await?);
        let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
        // Connection errors are reported through the affected call.
        tokio::spawn(connection);
        Ok(self.sender.insert(sender).send_request(request).await?)
    }
}

/// Returns `true` if the server refused the stream, or excluded it in a graceful GOAWAY.
fn is_unprocessed(error: &hyper::Error) -> bool {
    let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<h2::Error>());
    cause.is_some_and(|cause| match cause.reason() {
        Some(h2::Reason::NO_ERROR) => cause.is_go_away(),
        reason => reason == Some(h2::Reason::REFUSED_STREAM),
    })
}

pub(super) fn is_call(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|value| value == MEDIA_TYPE)
}

/// Returns a successful response with one message.
pub(super) fn response(message: &[u8]) -> Response<BoxBody<Bytes, Infallible>> {
    let trailers = HeaderMap::from_iter([(STATUS, HeaderValue::from_static("0"))]);
    let body = Full::new(frame(message)).with_trailers(std::future::ready(Some(Ok(trailers))));
    let mut response = Response::new(body.boxed());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    response
}

/// Adds the prefix of an uncompressed message.
pub(super) fn frame(message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    [&[0], &length.to_be_bytes()[..], message].concat().into()
}

pub(super) fn unframe(body: &Bytes) -> Bytes {
    body.slice(PREFIX_LEN.min(body.len())..)
}
