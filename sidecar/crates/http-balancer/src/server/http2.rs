//! Serves an HTTP/2 client connection. A single task reads frames, drives the in-flight requests and writes
//! their output.
//!
//! The task ends when the client closes the connection or violates the protocol, after a drain, or when the
//! connection is idle. An idle connection closes after one to two times the listener's idle timeout.

use std::{
    cell::RefCell,
    future::poll_fn,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use http2::{Connection, Settings};
use sidecar_http_types::{message::BadRequest, peer::DownstreamPeer};
use tokio::{task::unconstrained, time::Instant};

use super::{
    connection::{DeliveryTracker, LINGER_TIMEOUT, NextAction, ServerConnection},
    respond,
    stream_slots::StreamSlots,
    worker::HttpWorker,
};
use crate::{
    context::RequestContext,
    downstream::Downstream,
    stream::{
        BufferedStream, Transport,
        http2::{DownstreamStream, Http2Session, SessionIo, SessionIoError},
    },
    upstream::{PinnedConnection, PinnedHttp2},
};

/// A connection that has been idle this long releases the memory that it keeps for future requests.
const IDLE_MEMORY_RELEASE_DELAY: Duration = Duration::from_secs(5);

/// Maximum rounds of polling the socket and the streams before yielding to other tasks.
const MAX_POLL_ROUNDS: usize = 16;

/// Time allowed for the first request on a connection accepted during a drain.
const DRAIN_FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Time allowed for the client to receive GOAWAY.
const GOAWAY_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of one downstream HTTP/2 connection.
struct Http2ServerConnection<'a> {
    worker: &'a Rc<HttpWorker>,
    peer: Rc<DownstreamPeer>,
    /// Set if the connection is [paired](super::paired).
    application: Option<Rc<PinnedHttp2>>,
    session: Rc<RefCell<Http2Session>>,
    io: SessionIo<&'a mut BufferedStream>,
    /// The handlers of in-flight requests, one per stream.
    slots: StreamSlots,
    /// When to check for inactivity next.
    next_idle_check: Instant,
    idle_since: Instant,
    /// Whether a request arrived, or a slow reader made progress, since the last idle check.
    had_activity: bool,
    /// Whether the connection was accepted during a drain and has sent no request yet. Its first request is
    /// served before GOAWAY is sent.
    awaits_first_request: bool,
    is_going_away: bool,
    /// Set after a connection error. No more requests are served, and only the error is still sent.
    has_failed: bool,
    /// Tracks whether the client has acknowledged the final responses, so that the connection is not closed
    /// too early.
    delivery: DeliveryTracker,
}

/// Serves a connection until there is nothing left to send.
pub(super) async fn serve(
    worker: &Rc<HttpWorker>,
    client: &mut Downstream,
    application: Option<Rc<PinnedHttp2>>,
) -> NextAction {
    let (stream, peer) = (&mut client.stream, Rc::clone(&client.context.peer));
    let now = Instant::now();
    let awaits_first_request = worker.is_draining();
    let idle_timeout =
        if awaits_first_request { DRAIN_FIRST_REQUEST_TIMEOUT } else { worker.settings().timeouts.idle };
    let mut settings = Settings {
        extended_connect: peer.may_send_connect(),
        ..worker.settings().client_http2(stream.tunnel())
    };
    if let Some(application) = &application {
        let server = &mut application.connection.session().borrow_mut().connection;
        server.hold_keepalive_pings();
        settings.max_streams = server.max_streams() as u32;
        settings.extended_connect &= server.peer_supports_extended_connect();
    }
    let mut protocol = Connection::server(settings, now.into_std());
    if application.is_some() {
        protocol.hold_keepalive_pings();
    }
    let session = Http2Session::new(
        protocol,
        &stream.transport,
        Arc::clone(worker.upstream.limit_violations()),
        peer.describe().to_owned(),
    );
    let mut connection = Http2ServerConnection {
        worker,
        peer,
        application,
        session: Rc::new(RefCell::new(session)),
        io: SessionIo::new(stream),
        slots: poll_fn(|context| Poll::Ready(StreamSlots::new(context))).await,
        next_idle_check: now + idle_timeout,
        idle_since: now,
        had_activity: false,
        awaits_first_request,
        is_going_away: false,
        has_failed: false,
        delivery: DeliveryTracker::new(),
    };
    // Opt out of tokio's cooperative budget, since the connection yields on its own. Otherwise its streams
    // would be polled without making progress once the budget ran out.
    unconstrained(poll_fn(|context| connection.poll(context))).await
}

impl Http2ServerConnection<'_> {
    /// Drives the connection. Ready when there is nothing left to send.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<NextAction> {
        let now = Instant::now();
        let result = self.session.borrow_mut().begin_poll(now);
        if let Err(error) = result {
            self.abort(now, &error.into());
        }
        if self.worker.is_draining() && !self.awaits_first_request
            || self.peer.cert_authorization.is_revoked()
        {
            self.start_graceful_shutdown();
        }
        if now >= self.next_idle_check && !self.check_idle(now) {
            return Poll::Ready(if self.has_failed {
                NextAction::CloseOnProtocolError
            } else {
                NextAction::LingeringClose
            });
        }
        for _ in 0..MAX_POLL_ROUNDS {
            if self.has_failed {
                let is_expired = self.io.poll_deadline(context, self.next_idle_check).is_ready();
                let is_flushed = self.io.poll_send(&self.session, context).is_ready();
                return if is_expired || is_flushed {
                    Poll::Ready(NextAction::CloseOnProtocolError)
                } else {
                    Poll::Pending
                };
            }
            self.slots.mark_running(context);
            let received = self.receive(context);
            if let Poll::Ready(Err(error)) = &received {
                self.abort(now, error);
                if matches!(error, SessionIoError::Io(_)) {
                    return Poll::Ready(NextAction::Disconnected);
                }
                continue;
            }
            self.follow_application(context);
            let polled_streams = self.slots.poll();
            let sent = self.io.poll_send(&self.session, context);
            // A client that slowly reads its last responses is not idle, but one that only sends pings is.
            self.had_activity |= self.io.take_wrote_output_flag() && sent.is_pending();
            let session = self.session.borrow();
            let connection = &session.connection;
            if sent.is_ready() && connection.is_closed() {
                return Poll::Ready(NextAction::LingeringClose);
            }
            // Writing may have freed buffer space for more work.
            let has_pending_work = connection.has_pending_events() || sent.is_ready() && self.io.has_input();
            let made_progress = received.is_ready() || polled_streams || has_pending_work;
            if !made_progress && self.slots.try_mark_idle() {
                if self.is_going_away && sent.is_ready() && self.has_lost_application() {
                    return Poll::Ready(NextAction::LingeringClose);
                }
                let deadline = self.next_idle_check.min(connection.deadline().into());
                if self.io.poll_deadline(context, deadline).is_pending() {
                    return Poll::Pending;
                }
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Goes away with a paired application, and lets each end's keepalive pings test the other.
    fn follow_application(&mut self, context: &Context<'_>) {
        let Some(application) = &self.application else { return };
        let mut application = application.connection.session().borrow_mut();
        let mut client = self.session.borrow_mut();
        client.relay_pings(&mut application);
        application.relay_pings(&mut client);
        let state = application.poll_peer_state(context);
        drop((application, client));
        if state.is_leaving {
            self.start_graceful_shutdown();
        }
        if state.is_closed && self.has_lost_application() {
            self.session.borrow_mut().connection.refuse_further_streams();
        }
    }

    fn has_lost_application(&self) -> bool {
        self.application
            .as_ref()
            .is_some_and(|application| application.connection.session().borrow().has_lost_streams())
    }

    fn receive(&mut self, context: &mut Context<'_>) -> Poll<Result<(), SessionIoError>> {
        let Self {
            worker, peer, application, session, io, slots, had_activity, awaits_first_request, ..
        } = self;
        io.poll_receive(session, context, |request| {
            (*had_activity, *awaits_first_request) = (true, false);
            let slot = request.slot();
            slots.ensure_started(slot, || {
                let inbound = DownstreamStream::new(Rc::clone(session), slot);
                Box::pin(serve_slot(Rc::clone(worker), inbound, Rc::clone(peer), application.clone()))
            });
        })
    }

    /// Runs the periodic idle check. Returns `false` if the connection has timed out and must close.
    fn check_idle(&mut self, now: Instant) -> bool {
        let idle = if self.awaits_first_request {
            DRAIN_FIRST_REQUEST_TIMEOUT
        } else {
            self.worker.settings().timeouts.idle
        };
        let is_busy = self.session.borrow().connection.active_stream_count() > 0;
        // Keep the connection open until the client has received all data. A client sends frames while it
        // reads, and on a closed socket those frames would trigger a TCP reset.
        let is_delivering =
            !self.has_failed && self.delivery.is_delivering(self.io.stream().transport.unacked_bytes(), idle);
        // The delivery may end just before the next check, so it counts as activity until then.
        if is_busy || std::mem::replace(&mut self.had_activity, is_delivering) || is_delivering {
            (self.idle_since, self.next_idle_check) = (now, now + idle.min(IDLE_MEMORY_RELEASE_DELAY));
            return true;
        }
        if self.has_failed || self.is_going_away {
            return false;
        }
        // Release memory held for requests that may never arrive.
        self.slots.clear();
        self.session.borrow_mut().free_stream_states();
        self.next_idle_check = self.idle_since + idle;
        if now >= self.next_idle_check {
            self.start_graceful_shutdown();
            self.next_idle_check = now + GOAWAY_TIMEOUT;
        }
        true
    }

    /// Sends GOAWAY. The connection closes once the in-flight requests have completed.
    fn start_graceful_shutdown(&mut self) {
        if !std::mem::replace(&mut self.is_going_away, true) {
            self.session.borrow_mut().connection.graceful_shutdown();
        }
    }

    /// Aborts all in-flight requests after a connection error.
    fn abort(&mut self, now: Instant, error: &SessionIoError) {
        if !std::mem::replace(&mut self.has_failed, true) {
            tracing::debug!(listener = %self.worker.listener_name(), %error, "HTTP/2 connection closed");
            if let SessionIoError::Protocol(error) = error {
                self.session.borrow().report_error(error);
            }
            self.peer.has_disconnected.set(matches!(error, SessionIoError::Io(_)));
            self.slots.clear();
            self.next_idle_check = now + LINGER_TIMEOUT;
        }
    }
}

/// Serves HTTP/2 streams one after another, reusing the same per-request state. A connection runs one such
/// future (a slot) per concurrent stream.
async fn serve_slot(
    worker: Rc<HttpWorker>,
    inbound: DownstreamStream,
    peer: Rc<DownstreamPeer>,
    application: Option<Rc<PinnedHttp2>>,
) {
    let transport = Transport::Http2Downstream(Box::new(inbound));
    let mut connection = ServerConnection::new(
        Downstream::new(worker.settings().timeouts, transport, RequestContext::for_peer(peer)),
        None,
    );
    let _waker_guard = poll_fn(|context| Poll::Ready(worker.register_waker(context.waker()))).await;
    loop {
        poll_fn(|context| connection.downstream.poll_request(context)).await;
        let mut buffers = worker.acquire_buffers();
        let parse_result = match connection.downstream.take_request(&mut buffers.request) {
            Err(BadRequest::ConnectUnsupported)
                if connection.downstream.context.peer.may_send_connect()
                    && worker.filters().routes().is_none() =>
            {
                Ok(())
            }
            result => result,
        };
        if let Some(application) = &application {
            connection.pinned_backend =
                reserve_stream(application, &mut connection.downstream.stream.transport).await;
        }
        // Boxed so that an idle slot does not hold the memory that a request needs.
        respond::pin_in_place(|| respond::serve(&worker, &mut connection, &mut buffers, parse_result)).await;
        connection.pinned_backend = None;
        connection.downstream.finish_request();
        worker.release_buffers(buffers);
    }
}

/// Returns `None` if the client has canceled or the application is going away. The client knows the application's
/// limit, but may start a request before the stream of a canceled one has been released.
async fn reserve_stream(application: &PinnedHttp2, client: &mut Transport) -> Option<Box<PinnedConnection>> {
    while !application.is_leaving() && client.peer_reset_reason().is_none() {
        if let Some(stream) = application.try_reserve_stream() {
            return Some(stream);
        }
        tokio::select! {
            () = application.connection.wait_for_released_stream() => {}
            () = poll_fn(|context| client.poll_canceled(context)) => break,
        }
    }
    None
}
