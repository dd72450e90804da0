//! Sends a read's requests to the origin. [`fetch`] returns answers in one form, whichever S3 dialect they use.

use std::{
    future::poll_fn,
    io::Write as _,
    ops::Range,
    rc::Rc,
    time::{Duration, Instant},
};

use sidecar_base::backoff::Backoff;
use sidecar_http_types::{
    message::{Framing, RequestHead, ResponseHead},
    peer::DownstreamPeer,
};

use super::{
    response::OpenResponse,
    resume::{AMZ_CONTENT_RANGE, AMZ_TRANSFER_ENCODING, ResumePlan, body_range},
};
use crate::{
    downstream::Downstream,
    metrics::AbortCause,
    settings::Timeouts,
    stream::{MD5_BYTES, RequestUpload},
    upstream::{
        ForwardError, PinnedConnection, Result, ResumeContext, Upstream, UpstreamExchange, UpstreamRequest,
        forward,
    },
};

const APPEND_MD5: &[u8] = b"append-md5";
/// The time for retries after an error status. By then, most clients have timed out.
const MAX_RETRY_TIME: Duration = Duration::from_secs(60);
/// The limit for retries without any answer, so that a client soon learns of an origin that is down.
const MAX_UNANSWERED_RETRIES: u32 = 3;

/// A client's request, and the place for a response to it.
pub(crate) struct Transfer<'a> {
    pub(crate) client: &'a mut Downstream,
    pub(crate) upload: &'a mut RequestUpload,
    pub(crate) request: UpstreamRequest<'a>,
    pub(crate) response: &'a mut ResponseHead,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FetchMode {
    /// The client sees a failure and retries, or the read can do without the answer.
    Once,
    /// The client already has its response headers, and the read depends on the answer.
    WithRetries,
    /// The answer continues a body that was passed on as it came.
    Opaque,
}

/// Why a request for a part has failed.
pub(crate) enum PartError {
    ClientDisconnected,
    /// The request can be repeated with the client's own signature.
    FillKeyRejected,
    Failed(AbortCause),
}

/// Sends requests for a client while that client's own stream is in use.
#[derive(Clone)]
pub(crate) struct BackgroundClient<'a> {
    upstream: &'a Rc<Upstream>,
    request: UpstreamRequest<'a>,
    peer: Rc<DownstreamPeer>,
    /// Another backend may have the same file under another ETag.
    backend_id: Option<u64>,
    timeouts: Timeouts,
}

/// Like [`forward`], but a body that is known to be bytes of the object comes as a plain 200 or 206. Any other answer
/// is returned unchanged.
pub(crate) async fn fetch(
    upstream: &Rc<Upstream>,
    Transfer { client, upload, request, response }: Transfer<'_>,
    mut pinned: Option<Box<PinnedConnection>>,
    mode: FetchMode,
) -> Result<UpstreamExchange> {
    let mut retries = (mode == FetchMode::WithRetries).then(|| Retries::new(client.deadlines.timeouts.idle));
    loop {
        let result = forward(upstream, client, pinned.take(), upload, &request, response).await;
        let status = result.as_ref().map(|_| response.status);
        let Some(delay) = retries.as_mut().and_then(|retries| retries.next_delay(status)) else {
            let mut exchange = result?;
            if mode != FetchMode::Opaque {
                remove_appended_md5(request.request, response, &mut exchange);
            }
            return Ok(exchange);
        };
        if let Ok(exchange) = result {
            exchange.record_status(response.status);
            exchange.report_completion();
        }
        client.deadlines.set_timer(delay);
        poll_fn(|context| match client.poll_gone(context).is_ready() {
            true => Err(ForwardError::ClientDisconnected).into(),
            false => client.deadlines.timer.poll(context).map(Ok),
        })
        .await?;
    }
}

struct Retries {
    backoff: Backoff,
    deadline: Instant,
    unanswered: u32,
}

impl Retries {
    fn new(idle_timeout: Duration) -> Self {
        let deadline = Instant::now() + idle_timeout.min(MAX_RETRY_TIME);
        Self { backoff: Backoff::default(), deadline, unanswered: 0 }
    }

    /// Returns `None` if the result is final.
    fn next_delay(&mut self, status: Result<u16, &ForwardError>) -> Option<Duration> {
        let is_retryable = match status {
            Ok(status) => is_transient(status),
            Err(ForwardError::ClientDisconnected) => false,
            Err(ForwardError::Rejected(_) | ForwardError::Reset(_)) => {
                self.unanswered += 1;
                self.unanswered <= MAX_UNANSWERED_RETRIES
            }
        };
        let delay = self.backoff.next_delay();
        (is_retryable && Instant::now() + delay < self.deadline).then_some(delay)
    }
}

/// Returns `true` for the statuses that S3 services expect their clients to retry.
fn is_transient(status: u16) -> bool {
    matches!(status, 408 | 429 | 500 | 502..=504)
}

/// Turns a response with an appended checksum into a plain one, whose body fails if the checksum does not match.
fn remove_appended_md5(request: &RequestHead, response: &mut ResponseHead, exchange: &mut UpstreamExchange) {
    if response.fields.get(AMZ_TRANSFER_ENCODING) == Some(APPEND_MD5)
        && !exchange.connection.is_pinned
        && let Some(plain) = plain_head(request, response)
        && let Framing::Length(length) = plain.framing
    {
        exchange.connection.stream.start_appended_md5(length);
        *response = plain;
    }
}

/// Returns the head without the appended checksum, or `None` unless it is certain which bytes the body has.
fn plain_head(request: &RequestHead, response: &ResponseHead) -> Option<ResponseHead> {
    let (200 | 206, Framing::Length(length)) = (response.status, response.framing) else { return None };
    let length = length.checked_sub(MD5_BYTES).filter(|length| *length > 0)?;
    let range = response.fields.get(AMZ_CONTENT_RANGE).or(response.fields.get("content-range"));
    let mut text = match range {
        Some(range) => [b"HTTP/1.1 206 Partial Content\r\nContent-Range: ", range, b"\r\n"].concat(),
        None if response.status == 200 && request.fields.get("range").is_none() => {
            b"HTTP/1.1 200 OK\r\n".to_vec()
        }
        None => return None,
    };
    let replaced = [AMZ_TRANSFER_ENCODING, AMZ_CONTENT_RANGE, "content-range", "content-length"];
    for (name, value) in response.fields.end_to_end() {
        if !replaced.iter().any(|other| name.eq_ignore_ascii_case(other.as_bytes())) {
            text.extend([name, b": ", value, b"\r\n"].concat());
        }
    }
    write!(text, "Content-Length: {length}\r\n\r\n").ok()?;
    let mut plain = ResponseHead::default();
    plain.parse(&text, request).ok()??;
    plain.keep_alive = response.keep_alive;
    body_range(&plain).map(|_| plain)
}

/// Requests `part` of the version that the client is being sent. The response may start before it.
pub(crate) async fn request_part(
    upstream: &Rc<Upstream>,
    Transfer { client, upload, request, response }: Transfer<'_>,
    resume: &ResumePlan,
    part: &Range<u64>,
    failed_backend: Option<u64>,
    mode: FetchMode,
) -> Result<OpenResponse, PartError> {
    let edited = resume.request_for(part, request);
    let request = UpstreamRequest {
        resume: Some(ResumeContext { failed_backend }),
        at_most_once: false,
        ..edited.as_upstream_request()
    };
    let mode = if resume.is_opaque() { FetchMode::Opaque } else { mode };
    let exchange = match fetch(upstream, Transfer { client, upload, request, response }, None, mode).await {
        Ok(exchange) => exchange,
        Err(ForwardError::ClientDisconnected) => return Err(PartError::ClientDisconnected),
        Err(_) => return Err(PartError::Failed(AbortCause::NoResponse)),
    };
    exchange.record_status(response.status);
    // The cache must not break a response that a backend without support for ranges would have delivered.
    let larger = || resume.match_containing(response, part).filter(|_| mode == FetchMode::WithRetries);
    if let Some(body) = resume.match_part(response, part).or_else(larger) {
        return Ok(OpenResponse::new(exchange, body, response.keep_alive));
    }
    exchange.report_completion();
    Err(match response.status {
        status if resume.is_fill_key_rejected(request.request, status) => PartError::FillKeyRejected,
        400..=403 => PartError::Failed(AbortCause::Denied),
        404 | 410 | 412 | 416 => PartError::Failed(AbortCause::Changed),
        200 | 206 if !resume.is_same_version(response) => PartError::Failed(AbortCause::Changed),
        status if is_transient(status) => PartError::Failed(AbortCause::OriginError),
        _ => PartError::Failed(AbortCause::UnexpectedResponse),
    })
}

impl<'a> BackgroundClient<'a> {
    pub(crate) fn new(upstream: &'a Rc<Upstream>, request: UpstreamRequest<'a>, client: &Downstream) -> Self {
        Self {
            upstream,
            request,
            peer: Rc::clone(&client.context.peer),
            backend_id: client.context.backend.borrow().as_ref().map(|selected| selected.backend().id),
            timeouts: client.deadlines.timeouts,
        }
    }

    /// Like [`request_part`] without retries. Also returns the response's head.
    pub(crate) async fn request_part(
        &self,
        resume: &ResumePlan,
        part: &Range<u64>,
    ) -> Result<(OpenResponse, ResponseHead), PartError> {
        let client = &mut self.new_client();
        let upload = &mut RequestUpload::new(self.request.request, &client.stream, 0);
        let mut head = ResponseHead::default();
        let transfer = Transfer { client, upload, request: self.request, response: &mut head };
        let response = request_part(self.upstream, transfer, resume, part, None, FetchMode::Once).await?;
        Ok((response, head))
    }

    /// Like [`fetch`] without retries, for a variant of the client's request.
    pub(crate) async fn fetch(
        &self,
        request: UpstreamRequest<'_>,
    ) -> Option<(UpstreamExchange, ResponseHead)> {
        let client = &mut self.new_client();
        let upload = &mut RequestUpload::new(request.request, &client.stream, 0);
        let mut head = ResponseHead::default();
        let transfer = Transfer { client, upload, request, response: &mut head };
        let exchange = fetch(self.upstream, transfer, None, FetchMode::Once).await.ok()?;
        exchange.record_status(head.status);
        Some((exchange, head))
    }

    fn new_client(&self) -> Downstream {
        let client = Downstream::detached(self.timeouts, Rc::clone(&self.peer));
        client.context.session_backend_id.set(self.backend_id);
        client
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unambiguous_bodies_lose_their_checksum() {
        const RANGE: &str = "Range: bytes=10-19\r\n";
        for (request_lines, status, lines, length, expected) in [
            ("", 200, "", 116, Some((200, 0..100, 100))),
            (RANGE, 200, "x-amz-content-range: bytes 10-19/100\r\n", 26, Some((206, 10..20, 100))),
            (RANGE, 206, "Content-Range: bytes 10-19/100\r\n", 26, Some((206, 10..20, 100))),
            (RANGE, 200, "x-amz-content-range: bytes 10-19/100\r\n", 10, None),
            (RANGE, 200, "x-amz-content-range: bytes 10-19/*\r\n", 26, None),
            (RANGE, 200, "", 26, None),
            ("", 206, "", 26, None),
            ("", 200, "", 16, None),
            ("", 404, "", 116, None),
        ] {
            let mut request = RequestHead::default();
            request.parse(format!("GET / HTTP/1.1\r\nHost: a\r\n{request_lines}\r\n").as_bytes()).unwrap();
            let text = format!(
                "HTTP/1.1 {status} X\r\nx-amz-transfer-encoding: append-md5\r\n{lines}Content-Length: {length}\r\n\r\n"
            );
            let mut response = ResponseHead::default();
            response.parse(text.as_bytes(), &request).unwrap();
            assert_eq!(body_range(&response), None);
            let plain = plain_head(&request, &response).map(|plain| {
                let (range, size) = body_range(&plain).unwrap();
                (plain.status, range, size)
            });
            assert_eq!(plain, expected, "{text}");
        }
    }
}
