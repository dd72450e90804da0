//! Sends reads to the origin, and stores or revalidates cached responses along the way.
//!
//! If the requested range is known to be cached, the origin is asked to confirm the version while the read
//! starts. Otherwise the request is forwarded unchanged, and the object is looked up in the store's index at
//! the same time.

use std::{mem, ops::Range, pin::pin, sync::Arc, time::SystemTime};

use sidecar_http_types::message::{Method, RequestEdits, ResponseHead};

use super::{
    CacheForwarder, PrefetchRole,
    serve::{PendingRead, ServeReason},
};
use crate::{
    cache::{
        collapse::MissRole,
        control::CacheControl,
        reason::MissReason,
        record::ObjectRecord,
        request::{CacheAction, RequestedRange},
        storage::{BodyRead, CacheFillTap, ReadMode},
        version::{StoragePolicy, VersionMetadata},
        volatility::Volatility,
    },
    upstream::{ForwardError, Result, UpstreamExchange, UpstreamRequest},
};

/// Why the origin did not show that the caller may read the cached version.
pub(super) enum Unconfirmed {
    /// The origin sent this response instead of a confirmation.
    Answered(Box<UpstreamExchange>),
    /// The request must be sent unchanged.
    Repeat(MissReason),
}

impl CacheForwarder<'_> {
    pub(super) async fn fetch(&mut self, action: CacheAction) -> Result<UpstreamExchange> {
        let result = match action {
            CacheAction::Read(requested) => self.fetch_cacheable(requested).await,
            CacheAction::ReadPart(_) => self.fetch_cacheable(RequestedRange::Full).await,
            _ => self.fetch_unchanged(action == CacheAction::ForwardAndStore).await,
        };
        let result = match result {
            Err(error) if self.is_public && is_backend_failure(&error) => {
                self.serve_stale().await.ok_or(error)
            }
            result => result,
        };
        result.inspect_err(|_| self.record_uncounted(MissReason::NoResponse))
    }

    /// Forwards a request that cannot be made conditional.
    async fn fetch_unchanged(&mut self, may_store: bool) -> Result<UpstreamExchange> {
        let is_head = self.request().method == Method::Head;
        // A member may have a grant from another pod of this role.
        if is_head
            && self.principal.is_some()
            && self.grant_lifetime.is_some()
            && let Some(group) = self.group.clone()
            && let Some(exchange) = Box::pin(self.fetch_from_group(&group, RequestedRange::Full)).await?
        {
            return Ok(exchange);
        }
        if !may_store || self.is_public {
            // Start the lookup now, so that the next request or an outage does not have to wait for it.
            self.select_record();
            let _ = self.storage.start_index_lookup(self.key);
        }
        let exchange = self.send_to_origin().await?;
        if may_store {
            return Ok(self.forward_and_store(exchange, MissReason::UncacheableRequest));
        }
        self.record_miss(if is_head { MissReason::UncacheableRequest } else { MissReason::SmallRange }, None);
        if let Some(size) = self.response_object_size().filter(|_| self.is_signed_by_own_site()) {
            self.cache.object_sizes.insert(self.primary_key, size);
        }
        self.select_key_for_response();
        self.storage.evict_if_outdated(self.key, self.response);
        // Many clients send a HEAD first, which reveals headers that an object has gained since it was stored.
        if let Some(cached) = self.confirmed_record(self.response).filter(|_| self.response.status < 300)
            && Volatility::from_response(self.response) > cached.volatility().max(Volatility::Constant)
        {
            self.apply_revalidation(&cached, self.response);
        }
        self.record_grant(self.response);
        Ok(exchange)
    }

    async fn fetch_cacheable(&mut self, requested: RequestedRange) -> Result<UpstreamExchange> {
        let cache = self.cache;
        if self.group.is_none() && self.storage.was_too_small_to_cache(&self.key) {
            return self.forward_unmodified().await;
        }
        if let Some(key) = cache.fill_key.as_ref().filter(|key| key.is_starting())
            && self.select_record().is_some()
        {
            self.client.deadlines.with_total_timeout(Box::pin(key.wait_for_credentials())).await;
        }
        // The group may have more of an open range than this sidecar.
        let accepts_prefix = self.group.is_none();
        let mut pending = self.find_revalidatable(accepts_prefix);
        let deadlines = &self.client.deadlines;
        if pending.is_none()
            && deadlines.with_total_timeout(self.storage.wait_for_indexes(self.key)).await != Some(false)
        {
            pending = self.find_revalidatable(accepts_prefix);
        }
        if pending.is_none()
            && self.part_number.is_none()
            && let Some(upload) = cache.read_upload(&self.primary_key, self.request())
            && let Some(exchange) = Box::pin(self.fetch_own_upload(&upload, requested)).await?
        {
            return Ok(exchange);
        }
        if pending.is_none()
            && let Some(group) = self.group.clone()
        {
            if let Some(exchange) = Box::pin(self.fetch_from_group(&group, requested)).await? {
                return Ok(exchange);
            }
            pending = self.find_revalidatable(true);
        }
        let mut leader_guard = None;
        // A read decides by itself how long it waits for a prefetch.
        let may_collapse = self.part_number.is_none() && self.prefetch_role != PrefetchRole::Prefetch;
        if pending.is_none() && may_collapse && self.storage.serves_fills_at_once() {
            match cache.pending_misses.join(self.primary_key, requested) {
                MissRole::Leader(guard) => leader_guard = Some(guard),
                MissRole::Follower(leader) => {
                    let waited = cache.pending_misses.wait_for_leader(self.primary_key, leader);
                    self.client.deadlines.with_total_timeout(waited).await;
                    if let Some(exchange) = self.serve_without_origin().await {
                        return Ok(exchange);
                    }
                }
                MissRole::Independent => {}
            }
            // A leader may also have finished on another thread just now.
            pending = self.find_revalidatable(true);
        }
        let Some((pending, condition)) = pending else {
            return Box::pin(self.fetch_missing(requested)).await;
        };
        drop(leader_guard);
        self.revalidate(pending, &condition).await
    }

    /// Downloads a range of which the cache lacks bytes. A prefetch is always one plain response.
    async fn fetch_missing(&mut self, requested: RequestedRange) -> Result<UpstreamExchange> {
        self.reserve_room()?;
        if self.prefetch_role != PrefetchRole::Prefetch {
            if let Some(exchange) = self.fetch_pieces(requested).await? {
                return Ok(exchange);
            }
            if let Some(exchange) = self.fetch_gaps().await? {
                return Ok(exchange);
            }
        }
        self.forward_unmodified().await
    }

    /// Starts reading the cached answer if the origin can confirm it. Also returns the header line that asks
    /// for that. With `accepts_prefix`, the start of an open range is enough.
    fn find_revalidatable(&mut self, accepts_prefix: bool) -> Option<(PendingRead, Vec<u8>)> {
        let record = self.select_record()?;
        let condition = self.condition_for(&record)?;
        let read = self
            .start_read(&record, ReadMode::Confirmed)
            .or_else(|| accepts_prefix.then(|| self.start_prefix_read(&record))?)?;
        Some((read, condition))
    }

    /// Returns the header line that asks the origin to confirm a version, if the request can carry it.
    pub(super) fn condition_for(&self, record: &ObjectRecord) -> Option<Vec<u8>> {
        let version = &record.version;
        let (name, value) = version.conditional_header()?;
        // A weak validator identifies a response only among those to the same request and from the same
        // backends.
        let is_applicable = version.is_strong
            || self.is_public && version.selector.matches(&self.request().fields, self.salt);
        (is_applicable && !self.request().signature().covers(name))
            .then(|| [name, b": ", value, b"\r\n"].concat())
    }

    /// Revalidates a cached object with the origin while the read from the cache is in progress.
    async fn revalidate(&mut self, mut pending: PendingRead, condition: &[u8]) -> Result<UpstreamExchange> {
        let cached = Arc::clone(&pending.record);
        let update = match self.confirm(&cached, condition, Some(&mut pending.body)).await? {
            Ok(update) => update,
            Err(unconfirmed) => {
                drop(pending);
                return Box::pin(self.handle_unconfirmed(unconfirmed)).await;
            }
        };
        if let Some(exchange) = self.serve(pending, ServeReason::Revalidated(&update)).await {
            self.apply_revalidation(&cached, &update);
            self.grant(&update);
            return Ok(exchange);
        }
        let reason = self.storage.handle_failed_read(self.key);
        let exchange = self.send_to_origin().await?;
        Ok(self.forward_and_store(exchange, reason))
    }

    /// Sends the client's request with `condition` or for the first byte, while `read` starts. Returns a response that
    /// confirms the version and authorizes the caller.
    pub(super) async fn confirm(
        &mut self,
        cached: &ObjectRecord,
        condition: &[u8],
        read: Option<&mut BodyRead>,
    ) -> Result<Result<ResponseHead, Unconfirmed>> {
        let needs_all_headers = self.needs_all_headers(cached);
        if !needs_all_headers && self.are_all_backends_distrusted() {
            return Ok(Err(Unconfirmed::Repeat(MissReason::Untrusted304)));
        }
        if let Some(variant) =
            self.variant_key(cached).filter(|_| self.is_public && self.key == self.primary_key)
        {
            // Another sidecar may have stored this request's own variant.
            let _ = self.storage.start_index_lookup(variant);
        }
        let is_pod_endpoint = self.cache.signs_as_pod() && self.cache.trust.supports_ranges();
        if (needs_all_headers || is_pod_endpoint || self.expects_probe())
            && let Some(resume) = self.first_byte_plan(cached)
        {
            return self.confirm_with_first_byte(cached, resume, read).await;
        }
        if needs_all_headers {
            return Ok(Err(Unconfirmed::Repeat(MissReason::RequestHeaders)));
        }
        let extra = [self.upstream_request.edits.extra_lines, condition].concat();
        let upstream_request = UpstreamRequest {
            edits: RequestEdits { extra_lines: &extra, ..self.upstream_request.edits },
            ..self.upstream_request
        };
        let exchange = self.send_while_reading(upstream_request, read).await?;
        if self.response.status == 412 && self.request().fields.get("if-match").is_some() {
            // Either the object has changed, or the origin rejects the client's `If-Match` combined with our
            // `If-None-Match`.
            exchange.record_status(412);
            exchange.report_completion();
            return Ok(Err(Unconfirmed::Repeat(MissReason::RequestHeaders)));
        }
        if self.response.status != 304 {
            return Ok(Err(Unconfirmed::Answered(Box::new(exchange))));
        }
        let update = mem::take(self.response);
        exchange.record_status(update.status);
        exchange.finish(update.keep_alive);
        if !cached.version.is_confirmed_by(&update) {
            return Ok(Err(Unconfirmed::Repeat(MissReason::Changed)));
        }
        if !self.is_authorized_by(&update, condition).await {
            return Ok(Err(Unconfirmed::Repeat(MissReason::Untrusted304)));
        }
        Ok(Ok(update))
    }

    pub(super) async fn send_while_reading(
        &mut self,
        request: UpstreamRequest<'_>,
        read: Option<&mut BodyRead>,
    ) -> Result<UpstreamExchange> {
        match (read, pin!(self.send(request))) {
            (Some(read), sending) => read.prefetch_during(sending).await,
            (None, sending) => sending.await,
        }
    }

    pub(super) async fn handle_unconfirmed(&mut self, cause: Unconfirmed) -> Result<UpstreamExchange> {
        match cause {
            // A concurrent request may already be storing the new version.
            Unconfirmed::Answered(exchange) if self.storage.serves_fills_at_once() => {
                Ok(self.relay_uncached_part(*exchange, MissReason::Changed).await)
            }
            Unconfirmed::Answered(exchange) => Ok(self.forward_and_store(*exchange, MissReason::Changed)),
            // A large body still comes from the cache.
            Unconfirmed::Repeat(reason) => {
                let exchange = self.send_to_origin().await?;
                Ok(self.relay_uncached_part(exchange, reason).await)
            }
        }
    }

    /// Forwards the request unchanged. If the response turns out to be cached, its body is served from the
    /// cache.
    async fn forward_unmodified(&mut self) -> Result<UpstreamExchange> {
        let exchange = self.send_to_origin().await?;
        Ok(self.relay_unmodified(exchange).await)
    }

    /// Handles the origin's response to an unchanged request.
    pub(super) async fn relay_unmodified(&mut self, exchange: UpstreamExchange) -> UpstreamExchange {
        if self.storage.was_too_small_to_cache(&self.key)
            && self.cache.record_if_too_small(&self.client.context, self.response)
        {
            return exchange;
        }
        match self.miss_reason() {
            MissReason::FirstRead => self.forward_and_store(exchange, MissReason::FirstRead),
            reason => self.relay_uncached_part(exchange, reason).await,
        }
    }

    /// Determines why the cache did not serve the request, after the origin has responded.
    pub(super) fn miss_reason(&mut self) -> MissReason {
        // A reader's store is its group, which has not answered, or which serves only requests that this sidecar signs.
        if self.cache.settings.is_group_reader() && !self.is_public {
            let is_excluded = self.cache.signs_as_pod() && !self.upstream_request.is_signed_by_sidecar();
            return if is_excluded { MissReason::UncacheableRequest } else { MissReason::StoreDown };
        }
        let Some(cached) = self.select_record() else { return MissReason::FirstRead };
        let range = self.evaluate(&cached).map(|answer| answer.body_range(cached.version.size));
        self.storage.miss_reason(&cached, range)
    }

    /// Applies the headers of a response that confirms a cached object, or evicts the object if it is no longer cacheable.
    pub(super) fn apply_revalidation(&self, cached: &ObjectRecord, update: &ResponseHead) {
        if CacheControl::from_headers(&update.fields).forbids_shared_caching() {
            return self.storage.evict(self.key);
        }
        // Only hits without a request need the new headers. All others get them from their own confirmation.
        if (self.is_public
            || self.ticket.is_some()
            || Volatility::from_response(update) > cached.volatility())
            && let Some(refreshed) = cached.refreshed(self.request(), update, self.salt)
        {
            self.storage.refresh(self.key, refreshed);
            self.evict_if_overtaken();
        }
    }

    /// Passes the origin's response to the client, records the miss, and stores any parts that are not cached yet.
    pub(super) fn forward_and_store(
        &mut self,
        exchange: UpstreamExchange,
        reason: MissReason,
    ) -> UpstreamExchange {
        let fill = self.store_response(None);
        self.record_miss(reason, fill.as_ref().err().copied());
        let fill = match fill {
            Ok(fill) => fill,
            Err(cause) => {
                self.response.add_header("Cache-Status", &reason.uncacheable_status(cause));
                return exchange;
            }
        };
        let is_stored = fill.as_ref().is_some_and(CacheFillTap::is_storing);
        self.response.add_header("Cache-Status", reason.cache_status(is_stored));
        self.plan_origin_body(exchange, fill)
    }

    /// Applies the origin's response to the cache, and starts storing its bytes.
    /// If the response is only a gap, `client_range` is what the client reads.
    pub(super) fn store_response(
        &mut self,
        client_range: Option<&Range<u64>>,
    ) -> Result<Option<CacheFillTap>, MissReason> {
        self.select_key_for_response();
        (!self.has_part_etag()).ok_or(MissReason::UnknownRange)?;
        let fill = self.start_fill(client_range);
        if let (Ok(Some(CacheFillTap { disk: Some(fill), .. })), Some(room)) =
            (&fill, self.reservation.take())
        {
            fill.mark_as_prefetch(room);
        }
        let is_overtaken = self.evict_if_overtaken();
        let fill = fill.map(|fill| fill.filter(|_| !is_overtaken));
        let is_filling = matches!(fill, Ok(Some(_)));
        if !is_filling {
            self.storage.evict_if_outdated(self.key, self.response);
            self.storage.remember_if_too_small_to_cache(self.key, self.response);
            self.apply_forwarded_304();
        } else {
            self.record_if_read_anonymously();
        }
        if self.storage.serves_fills_at_once() && matches!(self.response.status, 200 | 206) {
            self.cache.pending_misses.record_response(self.primary_key, is_filling);
        }
        self.record_grant(self.response);
        self.record_part();
        fill
    }

    /// Remembers which bytes the origin has sent for a part number.
    pub(super) fn record_part(&self) {
        if let Some(number) = self.part_number
            && let Some(record) = self.confirmed_record(self.response)
        {
            self.cache.parts.record(&record, number, self.request(), self.response);
        }
    }

    /// Starts storing the origin's response, if it is cacheable.
    fn start_fill(&self, client_range: Option<&Range<u64>>) -> Result<Option<CacheFillTap>, MissReason> {
        let now = SystemTime::now();
        let request = self.request();
        let policy = StoragePolicy {
            settings: &self.cache.settings.settings,
            lengths: client_range.map_or_else(|| self.storage.storable_lengths(), |_| 0..=u64::MAX),
            stores_weak_versions: self.storage.stores_weak_versions(),
            is_public: self.is_public,
            salt: self.storage.origin.salt(),
        };
        let (version, range) =
            VersionMetadata::from_cacheable_response(request, self.response, &policy, now)?;
        Ok(self.storage.start_fill(
            self.key,
            self.local_part(&version, range.clone()),
            client_range.unwrap_or(&range),
            self.is_public,
            self.response.status == 206,
            |previous| {
                match previous.filter(|previous| previous.id() == version.store_version_id()) {
                    // The new response determines the object's freshness.
                    Some(same) if same.version.has_checksums || !version.has_checksums => {
                        same.refreshed(request, self.response, policy.salt).or_else(|| Some(same.clone()))
                    }
                    same => ObjectRecord::from_response(self.key, version, self.response, same, now),
                }
            },
        ))
    }

    /// Refreshes the cached version if the origin has confirmed it to a client's own conditional request.
    fn apply_forwarded_304(&self) {
        if self.response.status == 304
            && let Some(cached) =
                self.confirmed_record(self.response).filter(|_| self.response.fields.get("etag").is_some())
        {
            self.apply_revalidation(&cached, self.response);
        }
    }

    pub(super) fn confirmed_record(&self, response: &ResponseHead) -> Option<Arc<ObjectRecord>> {
        let record = self.storage.object_record(&self.key)?;
        (record.version.is_strong && record.version.is_confirmed_by(response)).then_some(record)
    }

    /// Records a grant if the response to the client's unchanged request shows that it may read the object.
    pub(super) fn record_grant(&self, response: &ResponseHead) {
        let is_conclusive = match response.status {
            200 | 206 => true,
            // Without an ETag, the client's own condition may refer to another version.
            304 => {
                response.fields.get("etag").is_some()
                    && self.is_last_backend_trusted() == Some(true)
                    && self.confirmed_record(response).is_some_and(|cached| !self.needs_all_headers(&cached))
            }
            _ => false,
        };
        if is_conclusive {
            self.grant(response);
        }
    }

    /// Lets the caller read the cached version that `response` confirms, if `revalidateAfter` is set.
    pub(super) fn grant(&self, response: &ResponseHead) {
        // A sender's shorter time limits only its own use of the grant.
        let (Some(ticket), Some(lifetime)) = (&self.ticket, self.cache.grant_lifetime()) else { return };
        let record = self.confirmed_record(response);
        self.cache.grants.record(ticket, response, record.as_deref(), lifetime);
    }
}

fn is_backend_failure(error: &ForwardError) -> bool {
    match error {
        ForwardError::Rejected(rejection) => rejection.is_backend_failure(),
        ForwardError::Reset(_) => true,
        ForwardError::ClientDisconnected => false,
    }
}
