//! An in-flight request: the resources that it holds, and the metrics and outcome recorded when it ends.

use std::{
    any::Any,
    rc::Rc,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll},
    time::{Duration, Instant},
};

use sidecar_core::balance::{AttemptOutcome, InFlightGuard, Liveness, SessionHash};
use sidecar_http_types::message::{GrpcStatus, ResponseHead};

use super::{
    grpc_call::{ClientDeadline, GrpcCallGuard},
    pinned::PinnedConnection,
    pool::{ConnectionPool, UpstreamConnection},
};
use crate::{
    metrics::{BackendCounters, CacheCounters},
    stream::{BodyTap, BufferedStream, CachedBodyStream, PumpError, RequestUpload, TeeTap},
};

/// A request whose response head has been received. Dropping it closes the connection.
#[derive(derive_more::Display)]
#[display("{source}")]
pub(crate) struct UpstreamExchange {
    pub(crate) connection: Box<UpstreamConnection>,
    source: ResponseSource,
    /// Receives a copy of the response body.
    body_tap: Option<Box<dyn BodyTap>>,
    /// If set, the body consists of these parts instead of coming from `connection`.
    plan: Option<Box<dyn PlannedBody>>,
}

/// A body from several sources, which are exchanges themselves.
pub(crate) trait PlannedBody: Any {
    /// Returns when the oldest open response was requested from a backend.
    fn sent_at(&self) -> Option<Instant>;
}

#[derive(derive_more::Display)]
enum ResponseSource {
    #[display("{}", _0.inflight_guard.backend().address)]
    Backend(SelectedBackend),
    #[display("the cache")]
    Cache(Arc<CacheCounters>),
    #[display("the cache group")]
    RemoteCache(Box<dyn RemoteCache>),
}

/// Another sidecar's cache, while it sends a response.
pub(crate) trait RemoteCache {
    /// Ready if the body has stalled at `received` bytes, and the sidecar answers nothing else either.
    fn poll_hung(&mut self, context: &mut Context<'_>, received: u64) -> Poll<()>;

    fn record_body_bytes(&self, count: u64);

    /// Takes back the connection after a complete response.
    fn release(&self, stream: BufferedStream);
}

/// The backend that a request was sent to.
pub(crate) struct SelectedBackend {
    pub(crate) pool: Rc<ConnectionPool>,
    pub(crate) inflight_guard: InFlightGuard<BackendCounters>,
    /// The outcome to report to the backend's health tracking if the response completes.
    pub(crate) outcome: AttemptOutcome,
    pub(crate) latency: Duration,
    pub(crate) session: Option<SessionHash>,
    pub(crate) sent_at: Instant,
    /// The metrics guard and client deadline, if this is the response to a gRPC call.
    pub(crate) grpc_call: Option<(GrpcCallGuard, ClientDeadline)>,
}

impl UpstreamExchange {
    pub(crate) fn from_backend(connection: Box<UpstreamConnection>, selected: SelectedBackend) -> Self {
        Self { connection, source: ResponseSource::Backend(selected), body_tap: None, plan: None }
    }

    /// Creates an exchange whose response body is read from the cache.
    pub(crate) fn from_cache(body: CachedBodyStream, counters: &Arc<CacheCounters>) -> Self {
        let stream = BufferedStream::from_cached_body(body);
        let source = ResponseSource::Cache(Arc::clone(counters));
        Self { connection: UpstreamConnection::unpooled(stream), source, body_tap: None, plan: None }
    }

    /// Creates an exchange whose response body is only partly cached.
    pub(crate) fn from_plan(plan: impl PlannedBody, counters: &Arc<CacheCounters>) -> Self {
        Self { plan: Some(Box::new(plan)), ..Self::from_cache(CachedBodyStream::Buffered(None), counters) }
    }

    pub(crate) fn from_remote_cache(stream: BufferedStream, cache: impl RemoteCache + 'static) -> Self {
        let source = ResponseSource::RemoteCache(Box::new(cache));
        Self { connection: UpstreamConnection::unpooled(stream), source, body_tap: None, plan: None }
    }

    /// See [`RemoteCache::poll_hung`]. Other sources are left to the idle timeout.
    pub(crate) fn poll_hung(&mut self, context: &mut Context<'_>, received: u64) -> Poll<()> {
        let ResponseSource::RemoteCache(cache) = &mut self.source else { return Poll::Pending };
        cache.poll_hung(context, received)
    }

    pub(crate) fn plan_mut<P: PlannedBody>(&mut self) -> Option<&mut P> {
        (self.plan.as_deref_mut()? as &mut dyn Any).downcast_mut()
    }

    pub(crate) fn take_plan<P: PlannedBody>(&mut self) -> Option<Box<P>> {
        (self.plan.take()? as Box<dyn Any>).downcast().ok()
    }

    /// Also writes the response body to `copy`, to fill the cache.
    pub(crate) fn with_body_tap(self, tap: Option<impl BodyTap + 'static>) -> Self {
        Self { body_tap: tap.map(|tap| Box::new(tap) as _), ..self }
    }

    /// Adds a tap to any that the body has.
    pub(crate) fn add_body_tap(&mut self, tap: Box<dyn BodyTap>) {
        self.body_tap = Some(TeeTap::join(self.body_tap.take(), tap));
    }

    pub(crate) fn has_body_tap(&self) -> bool {
        self.body_tap.is_some()
    }

    pub(crate) fn is_from_cache(&self) -> bool {
        matches!(self.source, ResponseSource::Cache(_))
    }

    pub(crate) fn take_body_tap(&mut self) -> Option<Box<dyn BodyTap>> {
        self.body_tap.take()
    }

    /// Returns the backend's ID, or `None` for a cached response.
    pub(crate) fn backend_id(&self) -> Option<u64> {
        self.selected_backend().map(|selected| selected.inflight_guard.backend().id)
    }

    /// Returns when the request was sent to the backend, or `None` for a cached response.
    pub(crate) fn sent_at(&self) -> Option<Instant> {
        match &self.plan {
            Some(plan) => plan.sent_at(),
            None => self.selected_backend().map(|selected| selected.sent_at),
        }
    }

    /// Returns what the response head says about the backend, or `None` for a cached response.
    pub(super) fn outcome(&self) -> Option<AttemptOutcome> {
        self.selected_backend().map(|selected| selected.outcome)
    }

    fn selected_backend(&self) -> Option<&SelectedBackend> {
        match &self.source {
            ResponseSource::Backend(selected) => Some(selected),
            ResponseSource::Cache(_) | ResponseSource::RemoteCache(_) => None,
        }
    }

    /// Returns `true` if this is the response to a gRPC call, whose result [`Self::record_grpc_status`]
    /// records.
    pub(crate) fn is_grpc_call(&self) -> bool {
        self.selected_backend().is_some_and(|selected| selected.grpc_call.is_some())
    }

    /// Records the status of a gRPC call, which replaces the HTTP status in the backend's metrics and
    /// outcome.
    pub(crate) fn record_grpc_status(&mut self, status: GrpcStatus) {
        if let ResponseSource::Backend(selected) = &mut self.source
            && let Some((call, deadline)) = &mut selected.grpc_call
        {
            call.status = status;
            selected.outcome = deadline.attempt_outcome(status);
        }
    }

    /// Counts the response by HTTP status. gRPC calls are counted when they end instead.
    pub(crate) fn record_status(&self, status: u16) {
        if let Some(selected) = self.selected_backend().filter(|selected| selected.grpc_call.is_none()) {
            selected.inflight_guard.backend().metrics.record_response(status);
        }
    }

    /// Records that this backend resumed an interrupted response.
    pub(crate) fn record_resumed_response(&self) {
        if let Some(selected) = self.selected_backend() {
            selected.inflight_guard.backend().metrics.resumed_responses.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Reports the attempt's outcome for the backend's health. Call it at most once, and not if the client
    /// disconnected.
    pub(crate) fn report_outcome(&self, outcome: AttemptOutcome) {
        if let Some(selected) = self.selected_backend() {
            selected.inflight_guard.backend().record_session_outcome(
                outcome,
                selected.latency,
                selected.session,
            );
        }
    }

    /// Records an interrupted response as a backend failure.
    pub(crate) fn record_interruption(&self, error: &PumpError) {
        self.report_outcome(AttemptOutcome::ConnectionLost);
        tracing::debug!(from = %self, %error, "response interrupted");
    }

    /// Reports the outcome of this attempt to the backend's health tracking. The outcome was derived from the
    /// response head. Call this once no more response data is expected.
    pub(crate) fn report_completion(&self) {
        if let Some(selected) = self.selected_backend() {
            self.report_outcome(selected.outcome);
        }
    }

    pub(crate) fn record_body_bytes(&self, upload: &RequestUpload, received: u64) {
        if received > 0 {
            self.record_received_bytes(received);
        }
        if let Some(selected) = self.selected_backend().filter(|_| upload.bytes_sent() > 0) {
            let metrics = &selected.inflight_guard.backend().metrics;
            metrics.bytes_sent.fetch_add(upload.bytes_sent(), Ordering::Relaxed);
        }
    }

    pub(crate) fn record_received_bytes(&self, count: u64) {
        let counter = match &self.source {
            ResponseSource::Backend(selected) => &selected.inflight_guard.backend().metrics.bytes_received,
            ResponseSource::RemoteCache(cache) => return cache.record_body_bytes(count),
            ResponseSource::Cache(counters) => &counters.bytes_served,
        };
        counter.fetch_add(count, Ordering::Relaxed);
    }

    /// Completes the exchange and returns a `reusable` connection to the pool. A pinned connection is
    /// returned to the caller instead.
    pub(crate) fn finish(mut self, reusable: bool) -> Option<Box<PinnedConnection>> {
        self.connection.stream.end_appended_md5();
        self.report_completion();
        if reusable && let ResponseSource::RemoteCache(cache) = &self.source {
            cache.release(self.connection.stream);
            return None;
        }
        let Self {
            connection,
            source: ResponseSource::Backend(SelectedBackend { pool, inflight_guard, sent_at, .. }),
            ..
        } = self
        else {
            return None;
        };
        let now = Instant::now();
        let backend = inflight_guard.backend();
        backend.liveness.set(Liveness::Responsive, now);
        backend.metrics.record_duration(now.saturating_duration_since(sent_at));
        drop(inflight_guard);
        if reusable && connection.is_pinned_http1() {
            return PinnedConnection::new(pool, connection);
        }
        if reusable {
            pool.checkin(connection, now);
        } else if connection.expects_close {
            pool.spawn_end_stream_wait(connection);
        }
        None
    }

    /// Returns `true` if the pinned connection stays open after this response.
    pub(crate) fn pinned_connection_stays_open(&self, response: &ResponseHead) -> bool {
        response.keep_alive && self.selected_backend().is_some_and(|selected| selected.pool.is_open())
    }
}
