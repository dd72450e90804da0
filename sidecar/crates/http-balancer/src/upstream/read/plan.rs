//! Holds the sources of a body, and carries out the planner's decisions about those that the client is not reading.

use std::{
    future::poll_fn,
    mem,
    ops::Range,
    rc::Rc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use futures::future::LocalBoxFuture;
use sidecar_base::backoff::Backoff;
use sidecar_http_types::message::ResponseHead;
use tokio::{sync::OwnedSemaphorePermit, task::spawn_local, time::timeout};

use super::{
    origin::{PartError, Transfer},
    origin_pace::RangeTiming,
    planner::{CacheScope, Event, ReadPlanner, ResponseId, Shortcut, SpanKind, Spans, Step},
    response::OpenResponse,
    resume::ResumePlan,
};
use crate::{
    metrics::AbortCause,
    stream::{BodyTap, PumpError},
    upstream::{Result, Upstream, UpstreamExchange, exchange::PlannedBody},
};

/// While downloads run ahead, the planner is consulted after every so many bytes.
const REVIEW_INTERVAL_BYTES: u64 = 256 << 10;

pub(crate) type OpenFuture<'a> = LocalBoxFuture<'a, Result<Handover>>;

/// The cache's side of a read.
pub(crate) trait SpanSource: Spans {
    /// Opens a span. With `is_own`, reading it does not show that it is in demand.
    fn open_span(&self, span: Range<u64>, is_own: bool) -> LocalBoxFuture<'static, Option<UpstreamExchange>>;

    /// Starts storing the bytes that a backend sends in `response`.
    fn start_fill(&self, range: Range<u64>, response: &ResponseHead) -> Option<Box<dyn BodyTap>>;

    /// Releases the bytes before `position`. Of the rest, the read has downloaded `downloaded_bytes`.
    fn advance(&self, position: u64, downloaded_bytes: u64);

    /// Allows a download that no client waits for yet, and counts it as an added request.
    fn try_acquire_download(&self) -> Option<OwnedSemaphorePermit>;

    /// Counts other readers' downloads however slow they are. Returns `false` if that changes nothing.
    fn follow_slow_downloads(&self) -> bool;

    /// Forgets the version, because it is outdated or wrong bytes may have been stored.
    fn discard(&self);
}

/// The other sidecars that have the later stripes of a body.
pub(crate) trait NextStripes {
    /// Requests the bytes from `offset` on. A response may start before that.
    fn open<'a>(&'a mut self, offset: u64, resume: &'a ResumePlan, transfer: Transfer<'a>) -> OpenFuture<'a>;
}

pub(crate) struct Handover {
    pub(crate) responses: Vec<OpenResponse>,
    /// Whether the group provides all later bytes, so that earlier responses are no longer needed.
    pub(crate) is_complete: bool,
    pub(crate) stripe_end: u64,
}

/// The step to take when the client reaches the planner's boundary.
pub(crate) enum Pause {
    /// The rest is not worth a request until the client has read the bytes before it. Other members may then have it.
    ForClient(Option<Box<dyn NextStripes>>),
    /// The client is a sidecar, which asks for the rest if it needs it.
    ForSidecar,
    /// The client is a sidecar that expects no more.
    Close,
    NextStripes(Box<dyn NextStripes>),
}

pub(crate) struct ShortcutRequest {
    id: ResponseId,
    pub(crate) range: Range<u64>,
    /// Held by a block until its response ends.
    permit: Option<OwnedSemaphorePermit>,
}

pub(crate) struct BodyPlan {
    pub(crate) resume: ResumePlan,
    pub(crate) planner: ReadPlanner,
    pub(crate) pause: Pause,
    /// The body's first span, if it is already open, and its end.
    pub(crate) first_span: Option<(UpstreamExchange, u64)>,
    pub(crate) cache: Option<Rc<dyn SpanSource>>,
    /// The accepted responses, except one that the client is being sent.
    responses: Vec<(ResponseId, OpenResponse)>,
    /// The bytes that have moved since the last review. It is `None` after any other change.
    unreviewed_bytes: Option<u64>,
    backoff: Backoff,
    pub(crate) has_checksum_mismatch: bool,
    /// Set if the whole body comes from the origin, and so shows its pace.
    pub(crate) timing: Option<RangeTiming>,
}

impl BodyPlan {
    /// Plans the bytes from `offset` on.
    pub(crate) fn new(
        resume: ResumePlan,
        offset: u64,
        cache: Option<(Rc<dyn SpanSource>, CacheScope)>,
    ) -> Self {
        let (cache, scope) = cache.unzip();
        Self {
            planner: ReadPlanner::new(offset..resume.range.end, !resume.is_range_signed, scope),
            resume,
            pause: Pause::ForClient(None),
            first_span: None,
            cache,
            responses: Vec::new(),
            unreviewed_bytes: None,
            backoff: Backoff::default(),
            has_checksum_mismatch: false,
            timing: None,
        }
    }

    pub(crate) fn spans(&self) -> &dyn Spans {
        self
    }

    /// Returns `true` if the body [pauses](Pause) before its end.
    pub(crate) fn has_boundary(&self) -> bool {
        self.planner.boundary() < self.resume.range.end
    }

    pub(crate) fn add_response(&mut self, response: OpenResponse) {
        let id = self.planner.add_request(response.rest.clone());
        self.accept(id, response);
    }

    /// Like [`Self::add_response`], and stores the body.
    pub(crate) fn add_stored_response(&mut self, mut response: OpenResponse, head: &ResponseHead) {
        self.start_fill(&mut response, head);
        self.add_response(response);
    }

    fn start_fill(&self, response: &mut OpenResponse, head: &ResponseHead) {
        let range = self.planner.storable_part(&response.rest);
        response.fill =
            self.cache.as_ref().filter(|_| !range.is_empty()).and_then(|cache| cache.start_fill(range, head));
    }

    fn accept(&mut self, id: ResponseId, response: OpenResponse) {
        self.planner.apply(Event::Accepted { id, is_reusable: response.is_reusable });
        self.responses.push((id, response));
        self.unreviewed_bytes = None;
    }

    pub(crate) fn apply_handover(&mut self, handover: Handover) {
        if handover.is_complete {
            self.planner.apply(Event::HandedOver);
            let replaced = self.responses.extract_if(.., |(id, _)| !self.planner.has_response(*id));
            replaced.for_each(|(_, response)| response.close());
        }
        handover.responses.into_iter().for_each(|response| self.add_response(response));
        self.planner.apply(Event::Boundary(handover.stripe_end));
    }

    pub(crate) fn next_step(&mut self) -> Step {
        self.close_redundant_responses();
        self.unreviewed_bytes = None;
        let step = self.planner.next_step(self);
        if let Step::Cached { span, .. } = &step {
            let ahead = self.responses.iter_mut().filter(|(_, response)| response.rest.start == span.end);
            ahead.filter_map(|(_, response)| response.fill.as_mut()).for_each(|fill| fill.flush());
        }
        step
    }

    /// Takes a response, to send it to the client. [`Self::return_response`] or [`Self::close`] must follow.
    pub(crate) fn take_response(&mut self, id: ResponseId) -> Option<OpenResponse> {
        let index = self.responses.iter().position(|(other, _)| *other == id)?;
        Some(self.responses.remove(index).1)
    }

    pub(crate) fn return_response(&mut self, id: ResponseId, response: OpenResponse) {
        let is_needed = !response.rest.is_empty() && self.planner.has_response(id);
        self.responses.push((id, response));
        if !is_needed {
            self.close(id);
        }
    }

    pub(crate) fn close(&mut self, id: ResponseId) {
        self.planner.apply(Event::Closed(id));
        self.take_response(id).into_iter().for_each(OpenResponse::close);
    }

    /// Goes back to another reader's download that was too slow. Returns `false` if there is none.
    pub(crate) fn follow_slow_download(&mut self) -> bool {
        let position = self.planner.position();
        let is_available = self.cache.as_ref().is_some_and(|cache| {
            cache.follow_slow_downloads()
                && cache.find_span(position..position + 1, SpanKind::Shared).is_some()
        });
        if is_available {
            self.planner.apply(Event::CacheRecovered);
        }
        is_available
    }

    /// Returns `false` if no response was open.
    pub(crate) fn close_all(&mut self) -> bool {
        let ids: Vec<_> = self.responses.iter().map(|(id, _)| *id).collect();
        ids.iter().for_each(|id| self.close(*id));
        !ids.is_empty()
    }

    /// Records that the client was given the bytes before `position`.
    pub(crate) fn record_sent(&mut self, source: Option<ResponseId>, position: u64) {
        self.record_moved_bytes(position - self.planner.position());
        self.planner.apply(Event::Sent { source, position });
        self.cache.iter().for_each(|cache| cache.advance(position, self.planner.downloaded_bytes()));
    }

    /// Returns `true` if the next review depends on how much the client has read.
    pub(crate) fn needs_unread_bytes(&self) -> bool {
        self.is_review_due() && self.planner.is_reading_ahead()
    }

    fn record_moved_bytes(&mut self, count: u64) {
        self.unreviewed_bytes = self.unreviewed_bytes.map(|bytes| bytes + count);
    }

    fn is_review_due(&self) -> bool {
        self.unreviewed_bytes
            .is_none_or(|bytes| bytes >= REVIEW_INTERVAL_BYTES && self.planner.is_reading_ahead())
    }

    /// Closes the responses that are no longer needed, and returns the requests to send. Returns `None` if nothing has
    /// changed enough for that.
    pub(crate) fn review(&mut self, upstream: &Upstream) -> Option<Vec<ShortcutRequest>> {
        if !self.is_review_due() {
            return None;
        }
        self.unreviewed_bytes = Some(0);
        self.close_redundant_responses();
        let mut requests = Vec::new();
        while let Some(shortcut) = self.planner.next_shortcut(self, Instant::now()) {
            let (range, permit) = match shortcut {
                Shortcut::Replacement(range) => (range, None),
                Shortcut::Block(_) if requests.len() >= upstream.backends().picker.spare_requests() => break,
                Shortcut::Block(range) => {
                    match self.cache.as_ref().and_then(|cache| cache.try_acquire_download()) {
                        None => break,
                        permit => (range, permit),
                    }
                }
            };
            requests.push(ShortcutRequest { id: self.planner.add_request(range.clone()), range, permit });
        }
        Some(requests)
    }

    fn close_redundant_responses(&mut self) {
        while let Some(id) = self.planner.redundant_response(self) {
            self.close(id);
        }
    }

    /// Applies the answer to a request that [`Self::review`] has returned.
    pub(crate) fn finish_shortcut(
        &mut self,
        ShortcutRequest { id, permit, .. }: ShortcutRequest,
        answer: Result<(OpenResponse, ResponseHead), PartError>,
    ) {
        match answer {
            Ok((mut response, head)) if self.planner.has_response(id) => {
                self.start_fill(&mut response, &head);
                response.permit = permit;
                self.accept(id, response);
            }
            Ok((response, _)) => response.close(),
            Err(error) => {
                let is_transient =
                    matches!(error, PartError::Failed(AbortCause::OriginError | AbortCause::NoResponse));
                let retry_at = is_transient.then(|| Instant::now() + self.backoff.next_delay());
                self.planner.apply(Event::ShortcutsPaused(retry_at));
                self.planner.apply(Event::Closed(id));
            }
        }
    }

    /// Stores what the planner allows of the responses that the client is not being sent.
    pub(crate) fn poll_downloads(&mut self, context: &mut Context<'_>) {
        for (id, mut response) in mem::take(&mut self.responses) {
            let start = response.rest.start;
            let result = response.poll_store(context, self.planner.read_limit(id));
            if response.rest.start > start {
                self.planner.apply(Event::Stored { id, offset: response.rest.start });
                self.record_moved_bytes(response.rest.start - start);
            }
            match result {
                Poll::Pending => {
                    self.responses.push((id, response));
                    continue;
                }
                Poll::Ready(Ok(())) => response.close(),
                Poll::Ready(Err(error)) => self.record_failure(&response, &error),
            }
            self.planner.apply(Event::Closed(id));
            self.unreviewed_bytes = None;
        }
    }

    pub(crate) fn record_failure(&mut self, response: &OpenResponse, error: &PumpError) {
        if error.is_checksum_mismatch() {
            self.has_checksum_mismatch = true;
            self.cache.iter().for_each(|cache| cache.discard());
        }
        if !response.was_held_back {
            response.exchange.record_interruption(error);
        }
    }

    /// Keeps downloading for other readers after this one has left. A response ends once nobody follows it, or after
    /// `idle_timeout` without progress.
    pub(crate) fn hand_over_to_followers(&mut self, idle_timeout: Duration) {
        for (_, mut response) in self.responses.drain(..) {
            if self.planner.storable_part(&response.rest).is_empty() {
                response.close();
                continue;
            }
            if !response.is_followed() {
                continue;
            }
            let cache = self.cache.clone();
            spawn_local(async move {
                cache.iter().for_each(|cache| cache.advance(u64::MAX, 0));
                while response.is_followed() {
                    let start = response.rest.start;
                    let progress = poll_fn(|context| match response.poll_store(context, 0) {
                        Poll::Pending if response.rest.start > start || !response.is_followed() => {
                            Poll::Ready(Ok(()))
                        }
                        polled => polled,
                    });
                    match timeout(idle_timeout, progress).await {
                        Ok(Ok(())) => {}
                        Ok(Err(error)) if error.is_checksum_mismatch() => {
                            return cache.iter().for_each(|cache| cache.discard());
                        }
                        _ => return,
                    }
                }
                response.close();
            });
        }
    }
}

impl PlannedBody for BodyPlan {
    fn sent_at(&self) -> Option<Instant> {
        self.responses.iter().find_map(|(_, response)| response.exchange.sent_at())
    }
}

impl Spans for BodyPlan {
    fn find_span(&self, range: Range<u64>, kind: SpanKind) -> Option<Range<u64>> {
        self.cache.as_ref()?.find_span(range, kind)
    }
}
