//! Downloads a range that is not cached over several connections, if the origin's pace says that it pays.
//!
//! Where the sidecar signs and the range's end is known, all pieces are requested at once, and the origin authorizes
//! each. The response begins when all have been accepted for one version. Otherwise the client's own request goes first,
//! and the other pieces follow as blocks.

use std::{iter, ops::Range, pin::pin, sync::Arc, time::Instant};

use futures::future::{join_all, maybe_done};
use sidecar_http_types::message::ResponseHead;

use super::CacheForwarder;
use crate::{
    cache::{
        answer::Answer,
        compose::CachedResponseParts,
        request::RequestedRange,
        storage::{CacheFillTap, StoredSpans},
        stripes::STRIPE_HEADER,
    },
    metrics::AddedRequest,
    upstream::{
        ForwardError, UpstreamExchange,
        read::{
            BackgroundClient, BodyPlan, Event, MIN_SPAN_BYTES, MIN_SPLIT_BYTES, OpenResponse, PartRequest,
            ResumePlan, SpanKind, Spans, body_range, can_use_if_match,
        },
    },
};

/// The headers on which the pieces of one version agree.
const VERSION_HEADERS: [&str; 3] = ["etag", "last-modified", "x-amz-version-id"];

impl CacheForwarder<'_> {
    /// Requests all pieces at once. Returns `None` if the request must be forwarded unchanged.
    pub(super) async fn fetch_pieces(
        &mut self,
        requested: RequestedRange,
    ) -> Result<Option<UpstreamExchange>, ForwardError> {
        let Some((range, last, size)) = self.range_to_split(requested) else { return Ok(None) };
        self.has_chosen_pieces = true;
        let (cache, length) = (self.cache, range.end - range.start);
        let is_bounded = size.is_some_and(|size| range.end < size);
        let further_pieces = cache.pace.choose_pieces(length, is_bounded, false, Instant::now()) as usize - 1;
        let permits = iter::from_fn(|| Arc::clone(&cache.added_requests).try_acquire_owned().ok());
        let permits: Vec<_> =
            permits.take(further_pieces.min(self.upstream.backends().picker.spare_requests())).collect();
        if permits.is_empty() {
            return Ok(None);
        }
        cache.counters.record_added_requests(AddedRequest::Piece, permits.len() as u64);
        let piece_bytes = length.div_ceil(permits.len() as u64 + 1);
        let starts = range.clone().step_by(piece_bytes as usize);
        // The last piece ends as the client's range does, because the size may have changed.
        let requests: Vec<_> = starts
            .map(|start| {
                let last = if start + piece_bytes < range.end { Some(start + piece_bytes - 1) } else { last };
                PartRequest::for_any_version(self.upstream_request, start, last)
            })
            .collect();

        let background = BackgroundClient::new(self.upstream, self.upstream_request, self.client);
        let others =
            join_all(requests[1..].iter().map(|request| background.fetch(request.as_upstream_request())));
        let mut others = pin!(maybe_done(others));
        let first = tokio::select! {
            biased;
            first = self.send(requests[0].as_upstream_request()) => first?,
            never = async { others.as_mut().await; std::future::pending().await } => never,
        };
        // An error, or a response with all the bytes that there are, also answers the client's request.
        let body =
            body_range(self.response).and_then(|(first, size)| Some((first, requested.resolve(size)?)));
        if self.response.status != 206 || body.as_ref().is_some_and(|(first, whole)| first == whole) {
            return Ok(Some(self.relay_unmodified(first).await));
        }
        first.record_status(206);
        self.client.deadlines.with_total_timeout(others.as_mut()).await;
        let others = others.take_output().unwrap_or_default();
        for (_, head) in others.iter().flatten() {
            cache.pace.record_status(head.status, Instant::now());
        }
        let mut others: Vec<_> = others.into_iter().map_while(|answer| self.accept_piece(answer?)).collect();
        others.iter_mut().zip(permits).for_each(|((response, _), permit)| response.permit = Some(permit));
        let exchange = body.and_then(|(range, whole)| {
            self.join_pieces(OpenResponse::new(first, range, self.response.keep_alive), others, whole)
        });
        if exchange.is_none() {
            cache.pace.record_failed_split();
        }
        Ok(exchange)
    }

    /// Returns the expected bytes of a range that may be split at once, the last byte that the client has named, and the
    /// object's size.
    fn range_to_split(
        &mut self,
        requested: RequestedRange,
    ) -> Option<(Range<u64>, Option<u64>, Option<u64>)> {
        let RequestedRange::FirstToLast(first, last) = requested else { return None };
        if !requested.may_span_at_least(MIN_SPLIT_BYTES) || !self.is_signed_by_own_site() {
            return None;
        }
        let record = self.select_record();
        let size = record.as_ref().map(|record| record.version.size);
        let size = size.or_else(|| self.cache.object_sizes.get(&self.primary_key));
        // Transfer managers ask for a whole first part of objects that may be tiny.
        let knows_object = first > 0 || self.request().fields.get("if-match").is_some();
        let range = match size {
            Some(size) => requested.resolve(size)?,
            None => first..last.filter(|_| knows_object)?.checked_add(1)?,
        };
        let spans =
            record.map(|record| StoredSpans::new(self.storage, &record, &self.cache.counters, range.clone()));
        self.may_split(spans.as_ref(), &range).then_some((range, last, size))
    }

    /// Returns `true` if pieces can wait on the disk, and the cache has too little of the range to request only its gaps.
    fn may_split(&self, spans: Option<&StoredSpans>, range: &Range<u64>) -> bool {
        let cached_bytes = |spans: &StoredSpans| {
            let find = |start| spans.find_span(start..range.end, SpanKind::Shared);
            let found = iter::successors(find(range.start), |span| find(span.end));
            found.map(|span| span.end - span.start).sum()
        };
        let request = self.request();
        can_use_if_match(request)
            && request.fields.get(STRIPE_HEADER).is_none()
            && self.storage.has_writable_disk()
            && self
                .storage
                .max_parallel_fill_bytes()
                .is_some_and(|max| (MIN_SPLIT_BYTES..=max).contains(&(range.end - range.start)))
            && spans.map_or(0, cached_bytes) < MIN_SPAN_BYTES
    }

    /// Returns `None` unless a further piece is of the first one's version.
    fn accept_piece(
        &self,
        (exchange, head): (UpstreamExchange, ResponseHead),
    ) -> Option<(OpenResponse, ResponseHead)> {
        let is_same =
            VERSION_HEADERS.iter().all(|name| head.fields.get(name) == self.response.fields.get(name));
        let size = self.response_object_size();
        let Some((range, _)) = body_range(&head).filter(|body| is_same && Some(body.1) == size) else {
            exchange.report_completion();
            return None;
        };
        Some((OpenResponse::new(exchange, range, head.keep_alive), head))
    }

    /// Plans the body and rewrites the first piece's head, if the pieces make up the `whole` range.
    fn join_pieces(
        &mut self,
        mut first: OpenResponse,
        others: Vec<(OpenResponse, ResponseHead)>,
        whole: Range<u64>,
    ) -> Option<UpstreamExchange> {
        let mut ranges = iter::once(&first.rest).chain(others.iter().map(|(response, _)| &response.rest));
        let end = ranges.try_fold(whole.start, |offset, range| (range.start == offset).then_some(range.end));
        let (request, size) =
            (self.request(), self.response_object_size().filter(|_| end == Some(whole.end))?);
        let resume = ResumePlan::new(request, self.response.fields.strong_etag()?, whole.clone(), size)?;
        let resume = resume.with_signers(self.upstream, &self.upstream_request);

        let reason = self.miss_reason();
        let fill = self.store_response(Some(&whole));
        self.record_miss(reason, fill.as_ref().err().copied());
        let cache_status = match &fill {
            Ok(fill) => reason.cache_status(fill.as_ref().is_some_and(CacheFillTap::is_storing)).to_owned(),
            Err(cause) => reason.uncacheable_status(*cause),
        };
        let fill = fill.unwrap_or_default();
        let mut plan = match self.confirmed_record(self.response) {
            Some(record) => {
                let (mut plan, spans) = self.plan_body(&record, resume);
                fill.iter().for_each(|fill| spans.adopt(fill));
                plan.planner.apply(Event::Split(others.len() as u64 + 1));
                plan
            }
            None => BodyPlan::new(resume, whole.start, None),
        };
        plan.timing = Some(self.cache.pace.time_range(self.started_at, whole.end - whole.start, true));
        first.fill = fill.map(|fill| Box::new(fill) as _);
        plan.add_response(first);
        others.into_iter().for_each(|(response, head)| plan.add_stored_response(response, &head));
        let parts = CachedResponseParts {
            stored: self.response,
            update: None,
            answer: Answer::Partial(whole),
            size,
            age: None,
            date: None,
            cache_status: &cache_status,
            request,
        };
        let head = parts.serialize_head();
        self.response.parse(&head, request).ok()??;
        Some(UpstreamExchange::from_plan(plan, &self.cache.counters))
    }

    /// Measures the origin's response to the client's own range, and splits the rest of it if that still pays.
    pub(super) fn split_after_response(&self, plan: &mut BodyPlan, spans: &StoredSpans) {
        let range = &plan.resume.range;
        let can_sign = self.is_signed_by_own_site() || self.cache.fill_key.is_some();
        if !can_sign
            || self.response.status != 206
            || plan.resume.is_range_signed
            || !self.may_split(Some(spans), range)
        {
            return;
        }
        let (pace, length) = (&self.cache.pace, range.end - range.start);
        let is_bounded = self.response_object_size().is_some_and(|size| range.end < size);
        let pieces = if self.has_chosen_pieces {
            1
        } else {
            pace.choose_pieces(length, is_bounded, true, Instant::now())
        };
        plan.timing = Some(pace.time_range(self.started_at, length, pieces > 1));
        if pieces > 1 {
            plan.planner.apply(Event::Split(pieces));
        }
    }
}
