//! Relays a body that comes from several sources, because it is partly cached or was interrupted. The
//! [plan](BodyPlan) chooses the source of each byte. If no backend sends a missing part of the same version, the
//! response is aborted.

use std::{
    cell::RefCell,
    future::poll_fn,
    mem,
    ops::Range,
    pin::pin,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use futures::{StreamExt, stream::FuturesUnordered};
use sidecar_http_types::message::{Framing, ResponseHead};
use sidecar_net::buffer::{LARGE_BUFFER_SIZE, SMALL_BUFFER_SIZE};
use tokio::{task::coop::has_budget_remaining, time::timeout};

use super::{finish_response, flush_response, transfer_bodies};
use crate::{
    cache::HttpCacheLayer,
    downstream::Downstream,
    metrics::AbortCause,
    server::{
        connection::NextAction,
        worker::{HttpWorker, InflightRequest},
    },
    stream::{BodyPump, BufferedStream, PumpError, RequestUpload},
    upstream::{
        Upstream, UpstreamExchange, UpstreamRequest,
        read::{
            BackgroundClient, BodyPlan, Event, FetchMode, NextStripes, OpenResponse, PartError, Pause,
            ResponseId, ResumePlan, SpanKind, Step, Transfer, request_part,
        },
    },
};

/// Maximum number of times that one response is resumed after a backend has failed.
const MAX_RESUMES: u32 = 3;
/// How often a client is checked for having read all bytes so far. The interval starts short and doubles.
const MIN_CATCH_UP_INTERVAL: Duration = Duration::from_millis(1);
const MAX_CATCH_UP_INTERVAL: Duration = Duration::from_millis(32);
/// Asks a member of the group for the rest of a paused response.
const CONTINUE_SIGNAL: &[u8] = b"\r\n";

/// The client's steps and the downloads ahead of it take turns in one task, and never borrow this across a pause.
type Plan = RefCell<BodyPlan>;

pub(super) struct PartRelay<'a> {
    upstream: &'a Rc<Upstream>,
    /// Set if the cache has handled the request.
    cache: Option<Arc<HttpCacheLayer>>,
    client: &'a mut Downstream,
    upload: &'a mut RequestUpload,
    request: &'a UpstreamRequest<'a>,
    response: &'a mut ResponseHead,
    failed_backend: Option<u64>,
    resumes: u32,
    /// Whether the next request is for the rest of a source that has failed.
    is_resuming: bool,
}

impl<'a> PartRelay<'a> {
    pub(super) fn new(
        worker: &'a HttpWorker,
        client: &'a mut Downstream,
        upload: &'a mut RequestUpload,
        request: &'a UpstreamRequest<'a>,
        response: &'a mut ResponseHead,
    ) -> Self {
        Self {
            upstream: &worker.upstream,
            cache: worker.filters().cache().filter(|_| client.context.cache_result.get().is_some()).cloned(),
            client,
            upload,
            request,
            response,
            failed_backend: None,
            resumes: 0,
            is_resuming: false,
        }
    }

    /// Fetches the rest of an interrupted response from another backend, transparently to the client.
    pub(super) async fn resume(
        mut self,
        failed: UpstreamExchange,
        error: &PumpError,
        download: &mut BodyPump,
        inflight: InflightRequest,
        close: bool,
    ) -> NextAction {
        if error.is_checksum_mismatch() {
            return self.abort(AbortCause::ChecksumMismatch);
        }
        let resume = ResumePlan::for_response(self.request.request, self.response)
            .filter(|_| !failed.connection.is_pinned && !download.awaits_trailers());
        let Some(resume) = resume else { return self.abort(AbortCause::Interrupted) };
        if let Err(next) = self.prepare_retry(&failed) {
            return next;
        }
        drop((failed, download.take_tap()));
        let offset = resume.range.start + download.bytes_sent();
        let plan = BodyPlan::new(resume.with_signers(self.upstream, self.request), offset, None);
        self.relay(plan, inflight, close).await
    }

    pub(super) async fn relay(
        mut self,
        plan: BodyPlan,
        inflight: InflightRequest,
        close: bool,
    ) -> NextAction {
        // Another backend may have the same file under another ETag.
        let context = &self.client.context;
        if let Some(selected) = context.backend.borrow().as_ref().filter(|_| plan.cache.is_some()) {
            context.session_backend_id.set(Some(selected.backend().id));
        }
        let plan = RefCell::new(plan);
        let result = self.send_body_while_downloading(&plan).await;
        let mut plan = plan.into_inner();
        plan.timing.take().into_iter().for_each(|timing| timing.finish(result.is_ok(), Instant::now()));
        plan.hand_over_to_followers(self.client.deadlines.timeouts.idle);
        drop(plan);
        let mut last = match result {
            Ok(last) => last,
            Err(next) => return next,
        };
        inflight.finish();
        last.allow_end();
        finish_response(self.client, &mut last, self.upload.is_complete(), close).await
    }

    async fn send_body_while_downloading(&mut self, plan: &Plan) -> Result<BodyPump, NextAction> {
        let upstream = self.upstream;
        let background = &BackgroundClient::new(upstream, *self.request, self.client);
        let mut requests = FuturesUnordered::new();
        let mut sending = pin!(self.send_body(plan));
        poll_fn(|context| {
            plan.borrow_mut().planner.apply(Event::Resumed(Instant::now()));
            loop {
                if let Poll::Ready(result) = sending.as_mut().poll(context) {
                    return Poll::Ready(result);
                }
                let mut plan = plan.borrow_mut();
                while let Poll::Ready(Some((shortcut, answer))) = requests.poll_next_unpin(context) {
                    plan.finish_shortcut(shortcut, answer);
                }
                plan.poll_downloads(context);
                let Some(shortcuts) = plan.review(upstream) else { return Poll::Pending };
                for shortcut in shortcuts {
                    let resume = plan.resume.clone();
                    requests.push(Box::pin(async move {
                        let answer = background.request_part(&resume, &shortcut.range).await;
                        (shortcut, answer)
                    }));
                }
            }
        })
        .await
    }

    /// Returns the pump of the last part, which may still have bytes to send.
    async fn send_body(&mut self, plan: &Plan) -> Result<BodyPump, NextAction> {
        let first_span = plan.borrow_mut().first_span.take();
        let mut pump = match first_span {
            Some((exchange, end)) => Some(self.send_span(plan, exchange, end, false).await?),
            None => None,
        };
        loop {
            if plan.borrow().has_checksum_mismatch {
                return Err(self.abort(AbortCause::ChecksumMismatch));
            }
            if let Some(mut pump) = pump.take() {
                if plan.borrow().planner.position() == plan.borrow().resume.range.end {
                    return Ok(pump);
                }
                flush_response(self.client, &mut pump).await.map_err(|_| NextAction::Disconnected)?;
            }
            let step = plan.borrow_mut().next_step();
            match step {
                Step::Response { id, end } => pump = Some(self.send_response(plan, id, end).await?),
                Step::Cached { span, is_own } => pump = self.open_and_send_span(plan, span, is_own).await?,
                Step::Request(range) => self.request_gap(plan, range).await?,
                Step::Boundary => self.cross_boundary(plan).await?,
                Step::Done => return Err(self.abort(AbortCause::Interrupted)),
            }
        }
    }

    async fn open_and_send_span(
        &mut self,
        plan: &Plan,
        span: Range<u64>,
        is_own: bool,
    ) -> Result<Option<BodyPump>, NextAction> {
        let Some(cache) = plan.borrow().cache.clone() else {
            return Err(self.abort(AbortCause::Interrupted));
        };
        match self.client.deadlines.with_total_timeout(cache.open_span(span.clone(), is_own)).await {
            Some(Some(exchange)) => self.send_span(plan, exchange, span.end, is_own).await.map(Some),
            Some(None) => {
                self.record_cache_failure(plan, span.end);
                Ok(None)
            }
            None => Err(self.abort(AbortCause::TimedOut)),
        }
    }

    async fn send_span(
        &mut self,
        plan: &Plan,
        exchange: UpstreamExchange,
        end: u64,
        is_own: bool,
    ) -> Result<BodyPump, NextAction> {
        let start = plan.borrow().planner.position();
        let mut span = OpenResponse::new(exchange, start..end, false);
        let (pump, result) = self.pump(plan, None, &mut span, end).await;
        if !is_own {
            span.exchange.record_received_bytes(span.rest.start - start);
        }
        match self.source_error(result)? {
            Some(_) => self.record_cache_failure(plan, end),
            None => span.fill.into_iter().for_each(|fill| fill.finish()),
        }
        Ok(pump)
    }

    fn record_cache_failure(&mut self, plan: &Plan, span_end: u64) {
        let mut plan = plan.borrow_mut();
        let position = plan.planner.position();
        let was_followed = plan.spans().find_span(position..position + 1, SpanKind::Stored).is_none();
        plan.planner.apply(Event::CacheFailed { end: span_end, was_followed });
        self.is_resuming = true;
    }

    async fn send_response(&mut self, plan: &Plan, id: ResponseId, end: u64) -> Result<BodyPump, NextAction> {
        let taken = plan.borrow_mut().take_response(id);
        let mut response = taken.ok_or_else(|| self.abort(AbortCause::Interrupted))?;
        let start = response.rest.start;
        if response.pause_offset.take_if(|offset| *offset == start).is_some() {
            let stream = &mut response.exchange.connection.stream;
            stream.output.buffer_mut().extend_from_slice(CONTINUE_SIGNAL);
            // Reading the response reports any failure.
            let _ = timeout(
                self.client.deadlines.timeouts.idle,
                poll_fn(|context| stream.poll_send(context, &[])),
            )
            .await;
        }
        let end = response.pause_offset.map_or(end, |offset| offset.min(end));
        let (pump, result) = self.pump(plan, Some(id), &mut response, end).await;
        response.exchange.record_received_bytes(response.rest.start - start);
        let mut plan = plan.borrow_mut();
        match self.source_error(result) {
            Ok(Some(error)) => {
                plan.record_failure(&response, &error);
                plan.close(id);
                match response.was_held_back {
                    true => self.is_resuming = true,
                    false => self.prepare_retry(&response.exchange)?,
                }
            }
            result => {
                plan.return_response(id, response);
                result?;
            }
        }
        Ok(pump)
    }

    /// Reads a source up to `end`, or until the plan has a better use for it. The pump may still have bytes to send.
    async fn pump(
        &mut self,
        plan: &Plan,
        id: Option<ResponseId>,
        source: &mut OpenResponse,
        end: u64,
    ) -> (BodyPump, Result<(), PumpError>) {
        let framing = Framing::Length(end - source.rest.start);
        let mut pump = BodyPump::new(framing, &source.exchange.connection.stream)
            .with_sink(framing, &self.client.stream)
            .without_end()
            .with_tap(source.fill.take());
        let is_from_backend = source.exchange.backend_id().is_some();
        let should_stop = |context: &Context<'_>, pump: &BodyPump, client: &BufferedStream| {
            let mut plan = plan.borrow_mut();
            plan.record_sent(id, end - pump.unread_len());
            let is_blocked = pump.is_blocked_on_sink(client);
            if is_from_backend {
                let is_waiting_for_origin = !is_blocked && has_budget_remaining();
                plan.planner.apply(Event::Paused { at: Instant::now(), is_waiting_for_origin });
            }
            if plan.needs_unread_bytes() {
                plan.planner.apply(Event::Unread(client.transport.unread_bytes()));
            }
            // A slow client must not hold up the readers that follow its download.
            let is_holding_up =
                is_blocked && id.is_some() && pump.tap().is_some_and(|tap| tap.is_awaited(context));
            is_holding_up || id.is_some_and(|id| !plan.planner.has_response(id))
        };
        let result =
            transfer_bodies(self.client, self.upload, &mut pump, &mut source.exchange, should_stop).await;
        source.rest.start = end - pump.unread_len();
        source.fill = pump.take_tap();
        plan.borrow_mut().record_sent(id, source.rest.start);
        let stopped = pump.stop_reading(&mut source.exchange.connection.stream);
        (pump, result.and(stopped.map_err(PumpError::Source)))
    }

    /// Returns the error if another source can continue the body, and fails for any other.
    fn source_error(&self, result: Result<(), PumpError>) -> Result<Option<PumpError>, NextAction> {
        match result {
            Err(PumpError::Sink(_) | PumpError::ClientIdleTimeout(_)) => Err(NextAction::Disconnected),
            Err(PumpError::TotalTimeout(_) | PumpError::TooLarge(_)) => Err(self.abort(AbortCause::TimedOut)),
            result => Ok(result.err()),
        }
    }

    /// Requests bytes that no source has, and adds the response to the plan.
    async fn request_gap(&mut self, plan: &Plan, gap: Range<u64>) -> Result<(), NextAction> {
        let resume = plan.borrow().resume.clone();
        let mode = if self.cache.is_some() { FetchMode::WithRetries } else { FetchMode::Once };
        let failed_backend = self.failed_backend.take();
        let transfer = Transfer {
            client: self.client,
            upload: self.upload,
            request: *self.request,
            response: self.response,
        };
        let mut response = match request_part(self.upstream, transfer, &resume, &gap, failed_backend, mode)
            .await
        {
            Ok(response) => response,
            Err(PartError::ClientDisconnected) => return Err(NextAction::Disconnected),
            Err(PartError::Failed(_)) if plan.borrow_mut().follow_slow_download() => return Ok(()),
            // This read's other responses may hold all the connections that the backend allows.
            Err(PartError::Failed(AbortCause::NoResponse)) if plan.borrow_mut().close_all() => return Ok(()),
            Err(PartError::Failed(cause)) => {
                // A grant would otherwise give the client's next attempt the same outdated start.
                if let (AbortCause::Changed, Some(cache)) = (cause, &plan.borrow().cache) {
                    cache.discard();
                }
                return Err(self.abort(cause));
            }
            Err(PartError::FillKeyRejected) => {
                let mut plan = plan.borrow_mut();
                plan.resume.drop_fill_key();
                plan.planner.apply(Event::ShortcutsPaused(None));
                return Ok(());
            }
        };
        if mem::take(&mut self.is_resuming) {
            response.exchange.record_resumed_response();
        }
        if !self.skip_to(&mut response, gap.start).await? {
            response.exchange.record_interruption(&PumpError::Truncated);
            return self.prepare_retry(&response.exchange);
        }
        plan.borrow_mut().add_stored_response(response, self.response);
        Ok(())
    }

    async fn cross_boundary(&mut self, plan: &Plan) -> Result<(), NextAction> {
        let pause = mem::replace(&mut plan.borrow_mut().pause, Pause::Close);
        let end = plan.borrow().resume.range.end;
        plan.borrow_mut().planner.apply(Event::Boundary(end));
        let pause = match pause {
            Pause::ForClient(mut members) => {
                self.wait_for_client().await?;
                if let Some(members) = &mut members {
                    self.hand_over(plan, &mut **members).await?;
                }
                Pause::ForClient(members)
            }
            Pause::NextStripes(mut stripes) => {
                self.hand_over(plan, &mut *stripes).await?;
                Pause::NextStripes(stripes)
            }
            Pause::ForSidecar if self.wait_for_continue_signal().await => Pause::ForSidecar,
            Pause::ForSidecar | Pause::Close => {
                self.client.set_response_in_progress(false);
                return Err(NextAction::Close);
            }
        };
        plan.borrow_mut().pause = pause;
        Ok(())
    }

    /// Lets other members of the group continue the body.
    async fn hand_over(&mut self, plan: &Plan, members: &mut dyn NextStripes) -> Result<(), NextAction> {
        let resume = plan.borrow().resume.clone();
        let offset = plan.borrow().planner.position();
        let transfer = Transfer {
            client: self.client,
            upload: self.upload,
            request: *self.request,
            response: self.response,
        };
        let mut handover =
            members.open(offset, &resume, transfer).await.map_err(|_| NextAction::Disconnected)?;
        for response in handover.responses.iter_mut().filter(|response| response.rest.start < offset) {
            // The planner closes a response that stays behind.
            self.skip_to(response, offset).await?;
        }
        plan.borrow_mut().apply_handover(handover);
        Ok(())
    }

    /// Waits until the client has read all bytes so far, or for the idle timeout.
    async fn wait_for_client(&mut self) -> Result<(), NextAction> {
        let started_at = Instant::now();
        let client = &mut *self.client;
        let mut interval = MIN_CATCH_UP_INTERVAL;
        loop {
            let has_caught_up = client.stream.transport.unread_bytes() == 0
                || started_at.elapsed() >= client.deadlines.timeouts.idle
                || client.deadlines.expired_total_timeout().is_some();
            // A client that has closed its socket has nothing left to read either, so check that once more.
            let wait = if has_caught_up { Duration::ZERO } else { interval };
            if timeout(wait, poll_fn(|context| client.poll_gone(context))).await.is_ok() {
                return Err(NextAction::Disconnected);
            }
            if has_caught_up {
                return Ok(());
            }
            interval = (interval * 2).min(MAX_CATCH_UP_INTERVAL);
        }
    }

    /// Returns `false` if the other sidecar closes the connection instead, or stays silent for the idle timeout.
    async fn wait_for_continue_signal(&mut self) -> bool {
        let stream = &mut self.client.stream;
        let receiving = async {
            while stream.input().len() < CONTINUE_SIGNAL.len() {
                let filled =
                    poll_fn(|context| stream.poll_fill(context, SMALL_BUFFER_SIZE, SMALL_BUFFER_SIZE));
                filled.await.ok().filter(|count| *count > 0)?;
            }
            stream.input().starts_with(CONTINUE_SIGNAL).then(|| stream.consume(CONTINUE_SIGNAL.len()))
        };
        matches!(timeout(self.client.deadlines.timeouts.idle, receiving).await, Ok(Some(())))
    }

    /// Discards the bytes before `offset`, which the client has already received. Returns `false` if they do not
    /// arrive.
    async fn skip_to(&mut self, response: &mut OpenResponse, offset: u64) -> Result<bool, NextAction> {
        let client = &mut *self.client;
        let stream = &mut response.exchange.connection.stream;
        let start = response.rest.start;
        let position = &mut response.rest.start;
        client.deadlines.set_timer(client.deadlines.timeouts.idle);
        let result = poll_fn(|context| {
            if client.poll_gone(context).is_ready() {
                return Poll::Ready(Err(NextAction::Disconnected));
            }
            loop {
                let available =
                    usize::try_from(offset - *position).unwrap_or(usize::MAX).min(stream.input().len());
                stream.consume(available);
                *position += available as u64;
                if *position == offset {
                    return Poll::Ready(Ok(true));
                }
                match stream.poll_fill(context, LARGE_BUFFER_SIZE, LARGE_BUFFER_SIZE) {
                    Poll::Ready(Ok(1..)) => client.deadlines.set_timer(client.deadlines.timeouts.idle),
                    Poll::Ready(_) => return Poll::Ready(Ok(false)),
                    Poll::Pending => return client.deadlines.timer.poll(context).map(|()| Ok(false)),
                }
            }
        })
        .await;
        response.exchange.record_received_bytes(response.rest.start - start);
        result
    }

    /// Records a failed source. A failure of the cache is not charged to the retry budget, because no backend
    /// has had to send those bytes yet.
    fn prepare_retry(&mut self, failed: &UpstreamExchange) -> Result<(), NextAction> {
        self.is_resuming = true;
        self.failed_backend = failed.backend_id();
        if self.failed_backend.is_none() {
            return Ok(());
        }
        self.resumes += 1;
        let is_allowed = self.resumes <= MAX_RESUMES && self.upstream.try_charge_retry_budget(failed);
        if is_allowed { Ok(()) } else { Err(self.abort(AbortCause::Interrupted)) }
    }

    fn abort(&self, cause: AbortCause) -> NextAction {
        self.client.context.record_failure(if cause == AbortCause::TimedOut {
            "TimedOut"
        } else {
            "BackendBroke"
        });
        if let Some(cache) = &self.cache {
            cache.record_aborted_body(&self.upstream.listener, self.request.request, cause);
        }
        NextAction::Abort
    }
}
