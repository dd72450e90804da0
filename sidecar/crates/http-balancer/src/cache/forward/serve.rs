//! Serves stored responses.

use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, SystemTime},
};

use sidecar_http_types::message::{Method, ResponseHead};
use sidecar_s3_cache::PendingLookup;
use tokio::time::timeout;

use super::{CacheForwarder, PrefetchRole};
use crate::{
    cache::{
        answer::Answer,
        compose::{self, CachedResponseParts},
        grants::{GrantTicket, ValidGrant},
        key,
        record::ObjectRecord,
        storage::{BodyRead, ReadMode},
        volatility::Volatility,
    },
    metrics::CacheResult,
    stream::CachedBodyStream,
    upstream::{
        UpstreamExchange,
        read::{Event, SpanKind, Spans, can_use_if_match},
    },
};

/// A read that is started before it is known whether the cached response may be served.
pub(super) struct PendingRead {
    pub(super) record: Arc<ObjectRecord>,
    pub(super) answer: Answer,
    /// Reads the answer, or only its start.
    pub(super) body: BodyRead,
}

/// Why a cached response may be served.
#[derive(Clone, Copy)]
pub(super) enum ServeReason<'a> {
    /// The origin confirmed that this version is current.
    Revalidated(&'a ResponseHead),
    /// The object is under a public prefix, and it is fresh or no backend responds.
    Public { age: Duration },
    /// The caller has a grant, with these headers of its own.
    Granted { age: Duration, headers: &'a ResponseHead },
}

impl CacheForwarder<'_> {
    pub(super) async fn serve_without_origin(&mut self) -> Option<UpstreamExchange> {
        // S3 clients use HEAD to learn the current version, and to read metadata that the cache omits.
        let is_s3_head = self.request().method == Method::Head && key::is_signed(self.request());
        if self.is_public
            && !is_s3_head
            && let Some(exchange) = self.serve_fresh().await
        {
            return Some(exchange);
        }
        if let Some(read) = self.striped_read
            && self.request().fields.get("range").is_some()
            && let Some(exchange) = Box::pin(self.serve_next_stripe(read)).await
        {
            return Some(exchange);
        }
        self.serve_granted(self.grant_lifetime.filter(|_| !self.cache.leaves_grants_to_members())?).await
    }

    /// Serves a fresh object under a public prefix.
    async fn serve_fresh(&mut self) -> Option<UpstreamExchange> {
        let record = self.select_record();
        if let Some(record) = &record
            && let Some(age) = self.servable_age(record, false)
            && let Some(pending) = self.start_read(record, ReadMode::WithoutLookup)
            && let Some(exchange) = self.serve(pending, ServeReason::Public { age }).await
        {
            if self.storage.is_lookup_due(record) {
                drop(self.force_index_lookups());
            }
            return Some(exchange);
        }
        let record = record.filter(|record| !record.object.is_empty());
        let is_fresh = record.as_ref().map(|record| self.servable_age(record, false).is_some());
        if !is_fresh.unwrap_or_else(|| self.wants_only_cached()) {
            return None;
        }
        let pending = record.and_then(|record| self.start_read(&record, ReadMode::WithLookup));
        Box::pin(self.serve_fresh_after_lookup(pending)).await
    }

    /// Looks up the selected variant and the first one, whose absence invalidates all others.
    fn force_index_lookups(&self) -> Option<Vec<PendingLookup>> {
        let keys = [self.key].into_iter().chain((self.key != self.primary_key).then_some(self.primary_key));
        keys.map(|key| self.storage.force_index_lookup(key)).collect()
    }

    /// Serves a copy that is shared with other sidecars, unless one of them has modified the object.
    async fn serve_fresh_after_lookup(&mut self, pending: Option<PendingRead>) -> Option<UpstreamExchange> {
        for lookup in self.force_index_lookups()? {
            self.wait_for_lookup(lookup).await;
        }
        let record = self.select_record()?;
        let age = self.servable_age(&record, false)?;
        let pending = pending
            .filter(|pending| pending.record.id() == record.id() && record.is_shared(&pending.body.range))
            .or_else(|| self.start_read(&record, ReadMode::WithLookup))?;
        self.serve(pending, ServeReason::Public { age }).await
    }

    /// Waits for an index lookup, up to the cache's timeout.
    async fn wait_for_lookup(&self, lookup: PendingLookup) {
        let max_wait = self.cache.settings.settings.timeout.as_std();
        let _ = self.client.deadlines.with_total_timeout(timeout(max_wait, lookup)).await;
    }

    /// Serves an object under a public prefix, even if it is stale, because no backend responds.
    pub(super) async fn serve_stale(&mut self) -> Option<UpstreamExchange> {
        if let Some(lookup) = self.storage.pending_lookup(&self.key) {
            self.wait_for_lookup(lookup).await;
        }
        let record = self.select_record()?;
        let reason = ServeReason::Public { age: self.servable_age(&record, true)? };
        self.serve(self.start_read(&record, ReadMode::Outage)?, reason).await
    }

    /// Repeats the origin's earlier decision to let this caller read the object.
    async fn serve_granted(&mut self, max_age: Duration) -> Option<UpstreamExchange> {
        let request = self.request();
        let grants = &self.cache.grants;
        // A member's own clients share their grants with those of the other members that sign as the same role.
        let is_like_local = self.is_from_own_account && self.principal.is_some();
        let peer = self.client.context.peer.identity.as_ref().filter(|_| !is_like_local);
        self.ticket =
            grants.ticket(request, self.upstream_request.edits.extra_lines, peer, self.principal, self.salt);
        let ticket = self.ticket?;
        let grant = grants.find(&ticket, request, max_age)?;
        if request.method == Method::Head {
            return self.serve_granted_head(&grant, &ticket);
        }
        let record = self.select_record()?;
        let is_granted = |headers: &ResponseHead| grants.covers(&grant, &ticket, headers, Some(&record));
        // The stored ones serve a caller whose own headers were the same, but have left memory.
        let headers = Some(grants.own_headers(&ticket).unwrap_or_default())
            .filter(is_granted)
            .or_else(|| compose::copy_volatile_headers(&record.head).filter(is_granted))?;
        let pending = self
            .start_read(&record, ReadMode::Confirmed)
            .or_else(|| self.start_granted_prefix_read(&record))?;
        self.serve(pending, ServeReason::Granted { age: grant.age, headers: &headers }).await
    }

    /// Starts an open range without the origin. The object must be immutable, because a stale start could not be
    /// continued. A fill key needs a revalidation, which costs less than downloading the start again.
    fn start_granted_prefix_read(&self, record: &Arc<ObjectRecord>) -> Option<PendingRead> {
        if self.cache.immutable_paths.is_empty() || self.fill_plan(record)?.uses_fill_key() {
            return None;
        }
        self.start_prefix_read(record)
    }

    fn serve_granted_head(&mut self, grant: &ValidGrant, ticket: &GrantTicket) -> Option<UpstreamExchange> {
        let request = self.request();
        let grants = &self.cache.grants;
        let record = self.select_record();
        let own_headers = grants.own_headers(ticket);
        let stored = own_headers.as_ref().or(record.as_ref().map(|record| &*record.head))?;
        let volatile = compose::copy_volatile_headers(stored).filter(|_| own_headers.is_none());
        let parts = CachedResponseParts {
            stored,
            update: volatile.as_ref(),
            answer: Answer::HeadOnly,
            size: 0,
            age: Some(grant.age),
            date: Some(SystemTime::now()),
            cache_status: compose::STATUS_HIT,
            request,
        };
        let text = parts.serialize_head();
        let head = compose::parse_head(&text).filter(|head| grants.covers(grant, ticket, head, None))?;
        // Another request may have found a newer version.
        if !grants.is_latest_version(&self.primary_key, &head).unwrap_or(record.is_some())
            || record.is_some_and(|record| !record.version.is_confirmed_by(&head))
        {
            return None;
        }
        self.response.parse(&text, request).ok()??;
        self.record_result(CacheResult::Fresh);
        Some(UpstreamExchange::from_cache(CachedBodyStream::Buffered(None), &self.cache.counters))
    }

    fn servable_age(&self, record: &ObjectRecord, allow_stale: bool) -> Option<Duration> {
        // Only the origin knows which restricted headers an S3 client may see.
        if !allow_stale && record.volatility() == Volatility::Restricted && key::is_signed(self.request()) {
            return None;
        }
        record.version.age_if_servable(self.request(), self.salt, SystemTime::now(), allow_stale)
    }

    pub(super) fn evaluate(&self, record: &ObjectRecord) -> Option<Answer> {
        let request = self.request();
        // Google Cloud Storage decompresses an object for other clients, but confirms its ETag to them too.
        let selector = &record.version.selector;
        if selector.is_explicit
            && record.head.fields.get("content-encoding").is_some()
            && !selector.matches(&request.fields, self.salt)
        {
            return None;
        }
        let Some(number) = self.part_number else {
            return Answer::evaluate(&record.version, &record.head.fields, request);
        };
        let part = self.cache.parts.find(record, number, request)?;
        record.version.passes_if_match(request).then(|| Answer::Partial(part.range.clone()))
    }

    /// Starts reading the answer to the request, if all of its bytes are stored.
    pub(super) fn start_read(&self, record: &Arc<ObjectRecord>, mode: ReadMode) -> Option<PendingRead> {
        let answer = self.evaluate(record)?;
        let range = self.local_part(&record.version, answer.body_range(record.version.size));
        let can_resume = record.version.is_strong && can_use_if_match(self.request());
        let body = self.storage.start_read(record, range, mode, can_resume)?;
        Some(PendingRead { record: Arc::clone(record), answer, body })
    }

    /// Serves a read and writes its head to `self.response`. Returns `None` if the read fails or times out.
    pub(super) async fn serve(
        &mut self,
        pending: PendingRead,
        reason: ServeReason<'_>,
    ) -> Option<UpstreamExchange> {
        let PendingRead { record, answer, body } = pending;
        let is_partial =
            body.range != self.local_part(&record.version, answer.body_range(record.version.size));
        let exchange = self.open_answer(&record, &answer, body).await?;
        let (update, age, cache_status, result) = match reason {
            ServeReason::Revalidated(update) => {
                let cache_status = match update.status {
                    _ if is_partial => compose::partial_hit_status(false),
                    304 => compose::STATUS_REVALIDATED,
                    _ => compose::STATUS_BODY_FROM_STORE,
                };
                (Some(update), None, cache_status, CacheResult::Hit)
            }
            ServeReason::Public { age } => (None, Some(age), compose::STATUS_HIT, CacheResult::Fresh),
            ServeReason::Granted { age, headers } => {
                (Some(headers), Some(age), compose::STATUS_HIT, CacheResult::Fresh)
            }
        };
        let request = self.request();
        let parts = CachedResponseParts {
            stored: &record.head,
            update,
            answer,
            size: record.version.size,
            age,
            date: matches!(reason, ServeReason::Granted { .. }).then(SystemTime::now),
            cache_status,
            request,
        };
        self.response.parse(&parts.serialize_head(), request).ok()??;
        if let Some(number) = self.part_number {
            for (name, value) in &self.cache.parts.find(&record, number, request)?.headers {
                if self.response.fields.get(&name.to_ascii_lowercase()).is_none() {
                    self.response.add_header(name, value);
                }
            }
        }
        self.record_result(result);
        Some(exchange)
    }

    /// Waits for the first bytes of a read, and plans the rest of the answer.
    pub(super) async fn open_answer(
        &self,
        record: &Arc<ObjectRecord>,
        answer: &Answer,
        mut read: BodyRead,
    ) -> Option<UpstreamExchange> {
        if self.prefetch_role != PrefetchRole::None {
            let can_resume = !self.has_origin_responded && self.resume_plan(record).is_some();
            read =
                read.for_prefetched_bytes(if can_resume { self.prefetch_timeout() } else { Duration::MAX });
        }
        let cached = read.range.clone();
        let needs_fill = read.needs_fill();
        let opened = pin!(self.storage.open_body(&self.key, record, read));
        let (body, fill) = self.client.deadlines.with_total_timeout(opened).await??;
        let exchange = UpstreamExchange::from_cache(body, &self.cache.counters).with_body_tap(fill);
        let is_complete = cached == answer.body_range(record.version.size);
        if is_complete && (!needs_fill || self.prefetch_role == PrefetchRole::Prefetch) {
            return Some(exchange);
        }
        let resume =
            if self.has_origin_responded { self.fill_plan(record) } else { self.resume_plan(record) };
        let Some(resume) = resume else { return is_complete.then_some(exchange) };
        let (mut plan, spans) = self.plan_body(record, resume);
        if needs_fill {
            // The download must stay open even if this read times out on it.
            spans.find_span(cached.clone(), SpanKind::Shared);
        }
        plan.planner.apply(Event::Boundary(cached.end));
        plan.first_span = Some((exchange, cached.end));
        Some(UpstreamExchange::from_plan(plan, &self.cache.counters))
    }
}
