//! Starts reads of which the cache does not have all bytes. The origin answers a request with the client's credentials
//! before any of them is sent.
//!
//! - If the range can be changed, only the gaps are requested, and all of them before the response begins.
//! - If it is signed, it is revalidated like a hit, and the gaps are requested with the fill key.
//! - Otherwise the request is forwarded, and the response is closed once the rest is cached.
//! - An open range that starts with cached bytes is revalidated like a hit. Its gap is requested only when the client
//!   gets there, because such clients usually hang up.

use std::{ops::Range, rc::Rc, sync::Arc};

use futures::future::join_all;
use sidecar_http_types::message::ResponseHead;

use super::{CacheForwarder, PrefetchRole, serve::PendingRead};
use crate::{
    cache::{
        compose::{self, CachedResponseParts},
        reason::MissReason,
        record::ObjectRecord,
        request::RequestedRange,
        storage::{CacheFillTap, ReadMode, StoredSpans},
        stripes::STRIPE_HEADER,
    },
    metrics::{AddedRequest, CacheResult},
    upstream::{
        Result, UpstreamExchange,
        read::{
            BackgroundClient, BodyPlan, CacheScope, Event, MIN_SPAN_BYTES, OpenResponse, Pause, ResumePlan,
            SpanKind, body_range,
        },
    },
};

/// A client with a signed range that does reach the gap gets nothing while the prefix is downloaded again. This
/// limit keeps that pause below common read timeouts.
const MAX_SIGNED_PREFIX_BYTES: u64 = 1 << 30;

/// A range is not split with the fill key unless that saves this much, because it takes another round trip.
const MIN_FILL_KEY_SAVING_BYTES: u64 = 128 << 10;

/// Statuses that answer only the request for a part, and not the client's own.
pub(super) const PART_ONLY_STATUSES: [u16; 5] = [206, 400, 412, 416, 501];

impl CacheForwarder<'_> {
    /// Requests the gaps. Unless the fill key signs them, the first response also authorizes the read. Returns `None`
    /// if the request must be forwarded unchanged.
    pub(super) async fn fetch_gaps(&mut self) -> Result<Option<UpstreamExchange>> {
        let Some(record) = self.select_record().filter(|record| !self.is_open_range(record)) else {
            return Ok(None);
        };
        let Some(resume) = self.fill_plan(&record).filter(|resume| !resume.is_range_signed) else {
            return Ok(None);
        };
        let (plan, spans) = self.plan_body(&record, resume.clone());
        let gaps = plan.planner.gaps(&*spans);
        let Some(first) = gaps.first() else { return Ok(None) };
        let mut authorization = None;
        if resume.uses_fill_key() {
            let missing: u64 = gaps.iter().map(|gap| gap.end - gap.start).sum();
            let is_worthwhile = resume.range.end - resume.range.start - missing >= MIN_FILL_KEY_SAVING_BYTES;
            let Some(condition) = self.condition_for(&record).filter(|_| is_worthwhile) else {
                return Ok(None);
            };
            match self.confirm(&record, &condition, None).await? {
                Ok(update) => {
                    // The answers to the fill key must not become the caller's grant.
                    self.grant(&update);
                    self.ticket = None;
                    authorization = Some(update);
                }
                Err(unconfirmed) => return self.handle_unconfirmed(unconfirmed).await.map(Some),
            }
        }
        let request = resume.request_for(first, self.upstream_request);
        let exchange = self.send(request.as_upstream_request()).await?;
        if resume.match_part(self.response, first).is_some() && !record.version.is_outdated_by(self.response)
        {
            let Some((exchange, is_stored)) = self.open_gaps(plan, &spans, &gaps, exchange).await else {
                return Ok(None);
            };
            self.record_miss(MissReason::PartlyCached, None);
            let cache_status = compose::partial_hit_status(is_stored);
            return Ok(self.widen_response(&record, authorization, cache_status).map(|()| exchange));
        }
        // Usually the object has changed, and its next response replaces it.
        if authorization.is_some() || PART_ONLY_STATUSES.contains(&self.response.status) {
            resume.is_fill_key_rejected(self.request(), self.response.status);
            exchange.record_status(self.response.status);
            exchange.report_completion();
            return Ok(None);
        }
        Ok(Some(self.forward_and_store(exchange, MissReason::PartlyCached)))
    }

    /// Requests the gaps after the `first`. Returns the whole body and whether the gaps are being stored, or `None` if
    /// the origin does not accept all of them.
    async fn open_gaps(
        &mut self,
        mut plan: BodyPlan,
        spans: &StoredSpans,
        gaps: &[Range<u64>],
        first: UpstreamExchange,
    ) -> Option<(UpstreamExchange, bool)> {
        first.record_status(self.response.status);
        self.cache.counters.record_added_requests(AddedRequest::Piece, gaps.len() as u64 - 1);
        let background = BackgroundClient::new(self.upstream, self.upstream_request, self.client);
        let requests = join_all(gaps[1..].iter().map(|gap| background.request_part(&plan.resume, gap)));
        let answers = self.client.deadlines.with_total_timeout(requests).await?;
        let others: Vec<_> = answers.into_iter().map(Result::ok).collect::<Option<_>>()?;
        let fill = self.store_response(Some(&plan.resume.range)).unwrap_or_default();
        let is_stored = fill.as_ref().is_some_and(CacheFillTap::is_storing);
        fill.iter().for_each(|fill| spans.adopt(fill));
        plan.add_response(OpenResponse::new(
            first.with_body_tap(fill),
            gaps[0].clone(),
            self.response.keep_alive,
        ));
        for (response, head) in others {
            plan.add_stored_response(response, &head);
        }
        Some((UpstreamExchange::from_plan(plan, &self.cache.counters), is_stored))
    }

    /// Replaces the head of a gap's response with the one for the client's whole range. If the client got its own
    /// `authorization`, it sees those headers, because the fill key may have more permissions.
    fn widen_response(
        &mut self,
        record: &ObjectRecord,
        authorization: Option<ResponseHead>,
        cache_status: &'static str,
    ) -> Option<()> {
        let request = self.request();
        let parts = CachedResponseParts {
            stored: &record.head,
            update: Some(authorization.as_ref().unwrap_or(self.response)),
            answer: self.evaluate(record)?,
            size: record.version.size,
            age: None,
            date: None,
            cache_status,
            request,
        };
        let head = parts.serialize_head();
        self.response.parse(&head, request).ok()?.map(drop)
    }

    /// Relays the origin's response to the client's own range, up to the byte from which the cache has the rest.
    pub(super) async fn relay_uncached_part(
        &mut self,
        origin: UpstreamExchange,
        reason: MissReason,
    ) -> UpstreamExchange {
        if let Some((range, size)) = body_range(self.response)
            && let Some(record) = self.select_record()
            && record.version.is_strong
            && record.version.size == size
            && record.version.is_confirmed_by(self.response)
        {
            self.record_part();
            if range.end - range.start >= MIN_SPAN_BYTES
                && let Some(read) = self
                    .start_read(&record, ReadMode::Confirmed)
                    .filter(|read| read.answer.body_range(size) == range)
                && let Some(exchange) = self.open_answer(&record, &read.answer, read.body).await
            {
                origin.record_status(self.response.status);
                origin.report_completion();
                self.apply_revalidation(&record, self.response);
                self.record_grant(self.response);
                self.response.add_header("Cache-Status", compose::STATUS_BODY_FROM_STORE);
                self.record_result(CacheResult::Hit);
                return exchange;
            }
            let draft = self.origin_resume_plan(&origin).map(|resume| self.plan_body(&record, resume));
            if draft.as_ref().is_some_and(|(plan, spans)| plan.planner.has_stored_tail(&**spans)) {
                let fill = self.store_response(None).unwrap_or_default();
                let is_stored = fill.as_ref().is_some_and(CacheFillTap::is_storing);
                self.response.add_header("Cache-Status", compose::partial_hit_status(is_stored));
                self.record_miss(MissReason::PartlyCached, None);
                return self.plan_origin_body(origin, fill);
            }
        }
        self.forward_and_store(origin, reason)
    }

    /// Plans the origin's response to the client's own request, so that cached bytes, blocks or stripes can take its
    /// place, and other readers can follow it.
    pub(super) fn plan_origin_body(
        &self,
        origin: UpstreamExchange,
        fill: Option<CacheFillTap>,
    ) -> UpstreamExchange {
        let planned = self
            .origin_resume_plan(&origin)
            .filter(|_| self.prefetch_role != PrefetchRole::Prefetch)
            .and_then(|resume| Some((resume, self.confirmed_record(self.response)?)));
        let Some((resume, record)) = planned else { return origin.with_body_tap(fill) };
        let range = resume.range.clone();
        let (mut plan, spans) = self.plan_body(&record, resume);
        fill.iter().for_each(|fill| spans.adopt(fill));
        self.split_after_response(&mut plan, &spans);
        origin.record_status(self.response.status);
        plan.add_response(OpenResponse::new(origin.with_body_tap(fill), range, self.response.keep_alive));
        UpstreamExchange::from_plan(plan, &self.cache.counters)
    }

    /// Returns how to request parts of the origin's response, unless it has already arrived or cannot be split.
    fn origin_resume_plan(&self, origin: &UpstreamExchange) -> Option<ResumePlan> {
        let request = self.request();
        let (range, _) = body_range(self.response)?;
        let is_pending = (origin.connection.stream.input().len() as u64) < range.end - range.start;
        let ignores_range = self.response.status == 200 && request.fields.get("range").is_some();
        if !is_pending || ignores_range || origin.connection.is_pinned {
            return None;
        }
        let resume = ResumePlan::for_response(request, self.response)?
            .with_signers(self.upstream, &self.upstream_request);
        Some(resume.with_fill_key(self.cache.fill_key.as_ref(), request))
    }

    /// Creates the plan for a body of this version, and returns it with its view of the cache.
    pub(super) fn plan_body(
        &self,
        record: &Arc<ObjectRecord>,
        resume: ResumePlan,
    ) -> (BodyPlan, Rc<StoredSpans>) {
        let local = self.local_part(&record.version, resume.range.clone());
        let spans = Rc::new(StoredSpans::new(self.storage, record, &self.cache.counters, local.clone()));
        let fits_disk =
            self.storage.max_parallel_fill_bytes().is_some_and(|max| local.end - local.start <= max);
        let scope = CacheScope {
            end: local.end,
            earlier_bytes: self.striped_read.map_or(0, |read| read.sent_bytes),
            block_object_size: fits_disk.then_some(record.version.size),
        };
        let mut plan = BodyPlan::new(resume, local.start, Some((Rc::clone(&spans) as _, scope)));
        if local.end < plan.resume.range.end {
            plan.planner.apply(Event::Boundary(local.end));
            plan.pause = Pause::Close;
        }
        (plan, spans)
    }

    /// Returns `true` if the client leaves open how much it will read. It then asks for `bytes=N-`, or for the rest of
    /// a version whose size and ETag it knows.
    fn is_open_range(&self, record: &ObjectRecord) -> bool {
        let fields = &self.request().fields;
        let is_stripe = fields.get(STRIPE_HEADER).is_some();
        match fields.get("range").and_then(RequestedRange::parse).filter(|_| !is_stripe) {
            Some(RequestedRange::FirstToLast(_, None)) => true,
            Some(RequestedRange::FirstToLast(_, Some(last))) => {
                last >= record.version.size.saturating_sub(1) && fields.get("if-match").is_some()
            }
            _ => false,
        }
    }

    /// Starts reading the cached start of an open range.
    pub(super) fn start_prefix_read(&self, record: &Arc<ObjectRecord>) -> Option<PendingRead> {
        if !self.is_open_range(record) || self.are_all_backends_distrusted() {
            return None;
        }
        let resume = self.fill_plan(record)?;
        let prefix = self.storage.cached_prefix(record, &resume.range, SpanKind::Shared)?;
        if resume.is_range_signed && prefix.end - prefix.start > MAX_SIGNED_PREFIX_BYTES {
            return None;
        }
        let body = self.storage.start_read(record, prefix, ReadMode::Confirmed, true)?;
        Some(PendingRead { record: Arc::clone(record), answer: self.evaluate(record)?, body })
    }

    /// Returns how to request parts of the cached version, if it answers the request.
    pub(super) fn resume_plan(&self, record: &ObjectRecord) -> Option<ResumePlan> {
        let version = &record.version;
        // S3 rejects a range together with a part number.
        let is_repeatable = !self.request().uses_connection_auth && self.part_number.is_none();
        let etag = version.etag.as_deref().filter(|_| version.is_strong && is_repeatable)?;
        let range = self.evaluate(record)?.body_range(version.size);
        let resume = ResumePlan::new(self.request(), etag, range, version.size)?;
        Some(resume.with_signers(self.upstream, &self.upstream_request))
    }

    /// Like [`Self::resume_plan`], for the gaps that follow a revalidation.
    pub(super) fn fill_plan(&self, record: &ObjectRecord) -> Option<ResumePlan> {
        Some(self.resume_plan(record)?.with_fill_key(self.cache.fill_key.as_ref(), self.request()))
    }
}
