//! A client's connection from its first byte: the PROXY protocol, TLS, then HTTP/1.1 or HTTP/2.

use std::{future::poll_fn, io, pin::pin, rc::Rc, task::Poll};

use super::{
    goodbye::{AT_ONCE, Next},
    http1::HEAD,
    http2::{self, PREFACE},
    worker::HttpWorker,
};
use crate::{
    http::{
        context::{Peer, RequestContext},
        message::MAX_HEAD,
        metrics::Handshake,
        upstream::Client,
    },
    net::{Accepted, Slot, Stream, buffer::SMALL, proxy_protocol, secure},
};

/// A connection that requests can come on, its client, and its place among others.
type Opened = (Stream, Rc<Peer>, Slot);

/// Serves a connection to its end.
pub(super) async fn serve(worker: Rc<HttpWorker>, accepted: Accepted) {
    let (stream, peer, slot) = match open(&worker, accepted).await {
        Ok(opened) => opened,
        Err((failed, error)) => return stays_out(&worker, failed, &error),
    };
    let context = RequestContext::about(Rc::clone(&peer));
    let mut client = Client::new(worker.settings().timeouts, stream.into(), context, Some(slot));
    // A drain wakes all connections, and only idle ones have something to do then.
    let _registered = poll_fn(|context| Poll::Ready(worker.register(context.waker()))).await;
    let _admitted =
        poll_fn(|context| Poll::Ready(worker.admissions.register(&peer.admission, context.waker()))).await;
    let next = {
        let mut serving = pin!(async {
            match client.speaks_http2(&worker).await {
                None => Next::Gone,
                Some(false) => client.run(&worker).await,
                // On the heap, so that a connection in HTTP/1.1 is no larger for it.
                Some(true) => Box::pin(http2::serve(&worker, &mut client.stream, Rc::clone(&peer))).await,
            }
        });
        poll_fn(|context| match peer.admission.must_close() {
            true => Poll::Ready(None),
            false => serving.as_mut().poll(context).map(Some),
        })
        .await
    };
    let Some(next) = next else { return client.stream.transport.end_with_reset() };
    let is_given_up = matches!(next, Next::GiveUp);
    client.end(next).await;
    if !is_given_up && (worker.is_draining() || client.stream.written() > AT_ONCE) {
        // The network of a pod may end with this process, and with it what the kernel still holds. A drain waits for this task.
        client.stream.transport.delivered(client.timeouts.idle).await;
    }
}

/// Reads the PROXY protocol header and completes the TLS handshake, if the listener has them.
async fn open(worker: &HttpWorker, accepted: Accepted) -> Result<Opened, (Option<Handshake>, io::Error)> {
    let (mut socket, slot) = accepted.register().map_err(|error| (None, error))?;
    let mut address = socket.peer_address();
    if worker.settings().accepts_proxy {
        let ends = Box::pin(proxy_protocol::read(&mut socket)).await;
        let ends = ends.map_err(|error| (Some(Handshake::ProxyProtocol), error))?;
        let filters = worker.filters();
        let is_believed = filters.proxies().is_empty() || filters.proxies().contains(address);
        address = ends.filter(|_| is_believed).map(|ends| ends.source).or(address);
    }
    let tls = worker.tls();
    let policy = tls.as_ref().and_then(|server| server.client_policy()).map(|policy| policy.id());
    let secured = secure(socket, tls.as_deref()).await;
    let stream = secured.map_err(|error| (Some(Handshake::Tls), error))?;
    let peer = Rc::new(Peer::new(&stream, address, slot.passed.clone(), policy));
    Ok((stream, peer, slot))
}

/// Reports a connection that was closed before its first request. One that its client has left may be a health check.
fn stays_out(worker: &HttpWorker, failed: Option<Handshake>, error: &io::Error) {
    let has_left = matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset);
    let is_first = !has_left && failed.is_some_and(|failed| worker.handshakes.add(failed));
    let listener = worker.listener();
    match failed.filter(|_| is_first) {
        Some(Handshake::ProxyProtocol) => tracing::warn!(
            %listener, %error,
            "connections without the PROXY protocol are closed: have the load balancer send it, or remove proxyProtocol.accept"
        ),
        Some(Handshake::Tls) => {
            tracing::warn!(%listener, %error, "a connection is closed, since TLS fails on it; others are only counted");
        }
        None => tracing::debug!(%listener, %error, "a connection could not be served"),
    }
}

impl Client {
    /// Returns `true` if the connection should end after the current response.
    pub(super) fn is_draining(&self, worker: &HttpWorker) -> bool {
        worker.is_draining() || self.context.peer.admission.is_revoked()
    }

    /// Whether the client has agreed to HTTP/2 over TLS, or begins with its preface; none when nothing comes. Asked once,
    /// before the first request.
    async fn speaks_http2(&mut self, worker: &HttpWorker) -> Option<bool> {
        if self.stream.transport.agreed_on_http2() {
            return Some(true);
        }
        if !self.has_more(worker).await {
            return None;
        }
        self.alarm.set_after(HEAD);
        poll_fn(|context| {
            loop {
                let input = self.stream.input();
                let known = input.len().min(PREFACE.len());
                if input[..known] != PREFACE[..known] {
                    return Poll::Ready(Some(false));
                }
                if known == PREFACE.len() {
                    return Poll::Ready(Some(true));
                }
                match self.stream.poll_fill(context, SMALL, MAX_HEAD) {
                    Poll::Ready(Ok(1..)) => {}
                    Poll::Ready(_) => return Poll::Ready(None),
                    Poll::Pending => return self.alarm.poll(context).map(|()| None),
                }
            }
        })
        .await
    }
}
