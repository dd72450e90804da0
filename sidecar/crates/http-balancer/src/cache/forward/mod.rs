//! Forwards requests for a listener that has a cache.
//!
//! A read is [served](serve) without the origin if the object is fresh and public, or if the caller has a
//! grant. Otherwise it is [fetched](fetch): as a conditional request if its bytes are cached, in
//! [parts](partial) if some are, and unchanged if none are. In the last two cases, another member of the
//! [group] may do that instead.

mod access_probe;
mod fetch;
mod first_byte;
mod group;
mod partial;
mod prefetch;
mod remote_spans;
mod remote_stripes;
mod serve;
mod split;
mod upload;
mod write;

use std::{
    net::SocketAddr,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use sidecar_http_types::{
    message::{Method, RequestHead, ResponseHead},
    reply::Rejection,
};
use sidecar_s3_cache::{CacheKey, DiskReservation};

use super::{
    CacheRequest, HttpCacheLayer,
    compose::STATUS_HIT,
    control::CacheControl,
    grants::GrantTicket,
    group::GroupClient,
    key::{has_part_number, split_target},
    prefetch::ListingTap,
    range_readers::ReaderId,
    reason::MissReason,
    record::ObjectRecord,
    request::CacheAction,
    signing::Principal,
    storage::Storage,
    stripes::{PREFETCH_HEADER, StripedRead, parse_header},
    vary::BackendsSalt,
};
use crate::{
    downstream::Downstream,
    metrics::CacheResult,
    retry::RetryPolicy,
    sign::{Caller, SiteSigners},
    stream::RequestUpload,
    upstream::{
        ForwardError, PinnedConnection, Result, Upstream, UpstreamExchange, UpstreamRequest,
        read::{self, FetchMode, Transfer, body_range},
    },
};

/// The parts of a listener that a prefetch needs after its client's request has ended.
pub(crate) trait ListenerParts {
    fn signers(&self) -> Option<&SiteSigners>;

    fn retry_policy(&self) -> &RetryPolicy;
}

/// The part of a request that only the cache needs.
pub(crate) struct CacheCall<'a> {
    pub(crate) cache: &'a Arc<HttpCacheLayer>,
    pub(crate) listener: Rc<dyn ListenerParts>,
    pub(crate) group: Option<Rc<GroupClient>>,
    pub(crate) request: CacheRequest,
    /// Set if the origin has already been asked, because the last response was [too small](super::small).
    pub(crate) origin_result: Option<Box<Result<UpstreamExchange>>>,
}

/// Like [`crate::upstream::forward`], but serves responses from the cache when allowed.
pub(crate) async fn forward(
    upstream: &Rc<Upstream>,
    client: &mut Downstream,
    pinned: &mut Option<Box<PinnedConnection>>,
    upload: &mut RequestUpload,
    upstream_request: UpstreamRequest<'_>,
    response: &mut ResponseHead,
    call: CacheCall<'_>,
) -> Result<UpstreamExchange> {
    let transfer = Transfer { client, upload, request: upstream_request, response };
    let mut forwarder = CacheForwarder::new(upstream, transfer, pinned, &call);
    let CacheCall { request, origin_result, .. } = call;
    // The futures that contact the origin are large, and are boxed so that a hit does not pay for them.
    if request.is_write() {
        forwarder.record_uncounted(MissReason::UncacheableRequest);
        return Box::pin(forwarder.handle_write(request.action)).await;
    }
    if matches!(request.action, CacheAction::List | CacheAction::UploadPart) {
        return Box::pin(forwarder.watch_bypass(request.action)).await;
    }
    if let Some(result) = origin_result {
        let exchange = result.inspect_err(|_| forwarder.record_uncounted(MissReason::NoResponse))?;
        return Ok(Box::pin(forwarder.relay_unmodified(exchange)).await);
    }
    forwarder.prefetch_bytes = parse_header(&upstream_request.request.fields, PREFETCH_HEADER);
    forwarder.resolve_principal().await;
    forwarder.join_group(request.action);
    let mut observed = forwarder.observed_read(request.action);
    if let Some(read) = &mut observed {
        Box::pin(forwarder.claim_prefetches(read)).await;
    }
    forwarder.load_records().await;
    let served = match forwarder.fetch_from_target_zone(request.action).await? {
        None => forwarder.serve_without_origin().await,
        exchange => exchange,
    };
    let mut exchange = match served {
        Some(exchange) => exchange,
        None if forwarder.wants_only_cached() => {
            forwarder.record_uncounted(MissReason::UncacheableRequest);
            return Err(ForwardError::Rejected(Rejection::NotCached));
        }
        None => {
            observed.iter_mut().for_each(|read| forwarder.predict_after_miss(read));
            Box::pin(forwarder.fetch(request.action)).await?
        }
    };
    observed.iter().for_each(|read| forwarder.predict_after_response(read));
    if let Some(read) = forwarder.striped_read {
        forwarder.record_authorized_read(read, &mut exchange);
    }
    if let Some(plan) = exchange.plan_mut() {
        if forwarder.group.is_none() {
            forwarder.announce_boundary(plan, request.can_pause);
        } else if !Box::pin(forwarder.continue_in_group(plan)).await? {
            // The client has no byte yet, so one response from the origin can still replace the stripes.
            drop(exchange);
            forwarder.group = None;
            forwarder.striped_read = None;
            exchange = Box::pin(forwarder.fetch(request.action)).await?;
        }
    }
    if forwarder.grant_lifetime.is_some() && !forwarder.admit_version() {
        exchange.record_status(forwarder.response.status);
        exchange.report_completion();
        return Err(ForwardError::Rejected(Rejection::object_changed()));
    }
    forwarder.announce_other_zones().await;
    Ok(exchange)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PrefetchRole {
    None,
    /// A client's first read of bytes that were prefetched.
    FirstRead,
    Prefetch,
}

struct CacheForwarder<'a> {
    upstream: &'a Rc<Upstream>,
    client: &'a mut Downstream,
    pinned_connection: &'a mut Option<Box<PinnedConnection>>,
    upload: &'a mut RequestUpload,
    upstream_request: UpstreamRequest<'a>,
    response: &'a mut ResponseHead,
    cache: &'a Arc<HttpCacheLayer>,
    listener: Rc<dyn ListenerParts>,
    /// `None` for a read that comes from the group, so that it is never passed on again.
    group: Option<Rc<GroupClient>>,
    striped_read: Option<StripedRead>,
    /// The other member that has answered the read.
    first_member: Option<SocketAddr>,
    storage: &'a Arc<Storage>,
    /// The key of the request's URL, under which its first `Vary` variant is stored.
    primary_key: CacheKey,
    /// The key of the variant that the request selects.
    key: CacheKey,
    is_public: bool,
    salt: BackendsSalt,
    grant_lifetime: Option<Duration>,
    part_number: Option<u16>,
    /// Set if a sidecar replaces the client's signature.
    principal: Option<Principal>,
    is_from_own_account: bool,
    /// Set if the request can use and receive a grant.
    ticket: Option<GrantTicket>,
    has_origin_responded: bool,
    /// Whether the origin's pace has been asked about splitting the range.
    has_chosen_pieces: bool,
    prefetch_role: PrefetchRole,
    /// The length of this sidecar's or another member's prefetch, and the room for it.
    prefetch_bytes: Option<u64>,
    reservation: Option<DiskReservation>,
    started_at: Instant,
}

impl<'a> CacheForwarder<'a> {
    fn new(
        upstream: &'a Rc<Upstream>,
        Transfer { client, upload, request: upstream_request, response }: Transfer<'a>,
        pinned_connection: &'a mut Option<Box<PinnedConnection>>,
        CacheCall { cache, listener, group, request, origin_result }: &CacheCall<'a>,
    ) -> Self {
        Self {
            upstream,
            client,
            pinned_connection,
            upload,
            upstream_request,
            response,
            cache,
            listener: Rc::clone(listener),
            group: group.clone(),
            striped_read: request.striped_read,
            first_member: None,
            storage: &cache.storage,
            primary_key: request.key,
            key: request.key,
            is_public: request.is_public,
            salt: cache.storage.origin.salt(),
            // A grant goes by the access key, which a caller can name without having its secret.
            grant_lifetime: request
                .grant_lifetime
                .filter(|_| !matches!(upstream_request.caller, Caller::Foreign)),
            part_number: match request.action {
                CacheAction::ReadPart(number) => Some(number),
                _ => None,
            },
            principal: request.claimed_principal,
            is_from_own_account: request.is_from_own_account,
            ticket: None,
            has_origin_responded: origin_result.is_some(),
            has_chosen_pieces: false,
            prefetch_role: PrefetchRole::None,
            prefetch_bytes: None,
            reservation: None,
            started_at: Instant::now(),
        }
    }

    /// Forwards a request that the cache does not answer, but learns from.
    async fn watch_bypass(&mut self, action: CacheAction) -> Result<UpstreamExchange> {
        let step = self.start_upload_step();
        let exchange = self.send_to_origin().await?;
        step.and_then(|step| self.finish_upload_step(step));
        let is_listing = action == CacheAction::List && self.response.status == 200;
        Ok(exchange.with_body_tap(is_listing.then(|| ListingTap::new(self.cache, self.request())).flatten()))
    }

    /// Returns `true` if the sidecar replaces the client's signature at every site, so that it can change the range.
    fn is_signed_by_own_site(&self) -> bool {
        self.cache.signed_sites.is_some()
            && self.upstream_request.is_signed_by_sidecar()
            && !self.request().is_presigned_url()
    }

    /// Returns the size of the object that the response describes.
    fn response_object_size(&self) -> Option<u64> {
        match (self.request().method, self.response.status) {
            (Method::Head, 200) => parse_header(&self.response.fields, "content-length"),
            _ => body_range(self.response).map(|(_, size)| size),
        }
    }

    fn request(&self) -> &'a RequestHead {
        self.upstream_request.request
    }

    fn record_result(&self, result: CacheResult) {
        if self.prefetch_role != PrefetchRole::Prefetch {
            self.cache.record_result(&self.client.context, result);
        }
    }

    /// Records why the lookup failed, and why the origin's response is not stored.
    fn record_miss(&self, lookup: MissReason, uncacheable: Option<MissReason>) {
        self.record_result(lookup.result());
        self.record_reason(lookup.most_specific(uncacheable, self.response.status));
    }

    /// Explains a request that the metric of results leaves out, because it is a write or got no response.
    fn record_uncounted(&self, reason: MissReason) {
        self.client.context.cache_result.set(Some(reason.result().name()));
        self.record_reason(reason);
    }

    fn record_reason(&self, reason: MissReason) {
        if self.prefetch_role != PrefetchRole::Prefetch {
            self.cache.record_reason(&self.client.context, reason);
        }
    }

    fn wants_only_cached(&self) -> bool {
        CacheControl::from_headers(&self.request().fields).only_if_cached
    }

    /// Finds out as whom this sidecar signs the read, if a grant or a member needs that.
    async fn resolve_principal(&mut self) {
        if let (Some(sites), Some(signers)) = (&self.cache.signed_sites, self.upstream_request.signers)
            && self.principal.is_none()
            && self.upstream_request.is_signed_by_sidecar()
            && !self.is_public
            && (self.grant_lifetime.is_some() || sites.as_pod && self.group.is_some())
            && !self.request().is_presigned_url()
        {
            self.principal = self
                .client
                .deadlines
                .with_total_timeout(Box::pin(sites.principal(signers, self.upstream_request.caller)))
                .await
                .flatten();
        }
    }

    /// Brings the records that the request may select into memory.
    async fn load_records(&self) {
        if let Some(load) = self.storage.load(self.primary_key) {
            self.client.deadlines.with_total_timeout(load).await;
        }
        let variant =
            self.storage.object_record(&self.primary_key).and_then(|first| self.variant_key(&first));
        if let Some(load) = variant.and_then(|key| self.storage.load(key)) {
            self.client.deadlines.with_total_timeout(load).await;
        }
    }

    /// Returns the record that the request selects, and points `self.key` at it. If the request's own variant
    /// is not cached, that is the first variant, which the origin may confirm for this request too.
    fn select_record(&mut self) -> Option<Arc<ObjectRecord>> {
        self.key = self.primary_key;
        let primary = self.storage.object_record(&self.key)?;
        let variant = self.variant_key(&primary).and_then(|key| self.storage.object_record(&key));
        let Some(variant) = variant else { return Some(primary) };
        self.use_variant(variant.object.key());
        Some(variant)
    }

    /// Points `self.key` at the variant that the origin's response belongs to.
    fn select_key_for_response(&mut self) {
        if let Some(record) = self.select_record().filter(|_| self.key == self.primary_key)
            && let Some(key) = self.variant_key(&record)
            && record.is_other_variant(self.response)
        {
            self.use_variant(key);
        }
    }

    /// Returns the key of the request's own variant, or `None` if the first variant applies to it.
    fn variant_key(&self, primary: &ObjectRecord) -> Option<CacheKey> {
        let selector = &primary.version.selector;
        let fields = &self.request().fields;
        let differs = selector.is_explicit && !selector.matches(fields, self.salt);
        differs.then(|| selector.variant_key(self.primary_key, primary.id(), fields))
    }

    fn use_variant(&mut self, key: CacheKey) {
        self.key = key;
        self.storage.register_variant(self.primary_key, key);
    }

    /// Undoes the storing of a public response if a write has overtaken it. Returns `true` in that case.
    fn evict_if_overtaken(&self) -> bool {
        let is_overtaken = self.is_public && self.cache.was_written_since(&self.primary_key, self.started_at);
        if is_overtaken {
            self.storage.evict(self.key);
        }
        is_overtaken
    }

    /// Returns `false` if the response would give the client parts of two versions.
    fn admit_version(&self) -> bool {
        let request = self.request();
        let reader = ReaderId::new(self.key, self.client.context.original_client.get().address, request);
        let written_at = self.cache.recent_writes.get(&self.primary_key);
        let is_confirmed = self.has_origin_responded
            || self.first_member.is_some()
                && self.response.fields.get_all("cache-status").all(|status| status != STATUS_HIT.as_bytes());
        self.cache.range_readers.admit(reader, request, self.response, is_confirmed, written_at)
    }

    async fn send_to_origin(&mut self) -> Result<UpstreamExchange> {
        self.send(self.upstream_request).await
    }

    async fn send(&mut self, upstream_request: UpstreamRequest<'_>) -> Result<UpstreamExchange> {
        let started_at = Instant::now();
        let pinned = self.pinned_connection.take();
        let transfer = Transfer {
            client: self.client,
            upload: self.upload,
            request: upstream_request,
            response: self.response,
        };
        let exchange = read::fetch(self.upstream, transfer, pinned, FetchMode::Once).await?;
        self.storage.latency.record_origin_response(started_at.elapsed());
        self.has_origin_responded = true;
        self.cache.pace.record_status(self.response.status, Instant::now());
        if self.request().method != Method::Other {
            self.cache.pace.record_latency(started_at.elapsed());
        }
        if self.grant_lifetime.is_some() && self.request().method != Method::Other && !self.has_part_etag() {
            self.report_if_immutable_object_changed();
            self.cache.grants.observe_version(self.primary_key, self.response);
        }
        if let Some(ticket) =
            self.ticket.as_ref().filter(|_| matches!(self.response.status, 401 | 403 | 404 | 410))
        {
            self.cache.grants.revoke(ticket);
        }
        Ok(exchange)
    }

    /// Returns `true` if the origin has sent a part of the cached version under the part's own ETag, as Ceph does.
    fn has_part_etag(&self) -> bool {
        let fields = &self.response.fields;
        has_part_number(self.request())
            && self.storage.object_record(&self.key).is_some_and(|record| {
                record
                    .version
                    .last_modified
                    .as_deref()
                    .is_some_and(|date| fields.get("last-modified") == Some(date))
                    && record.version.etag.as_deref() != fields.get("etag")
            })
    }

    fn report_if_immutable_object_changed(&self) {
        let cache = self.cache;
        if !cache.immutable_paths.is_empty()
            && matches!(self.response.status, 200 | 206)
            && let Some(record) = self.storage.object_record(&self.key)
            && record.version.etag.as_deref() != self.response.fields.get("etag")
            && self.variant_key(&record).is_none()
            && cache.log_throttle.should_log()
        {
            tracing::warn!(
                listener = %self.upstream.listener,
                path = %split_target(self.request().path()).0.escape_ascii(),
                "an object that matches cache.immutable has changed, so clients may have read a stale copy; narrow \
                 the patterns"
            );
        }
    }
}
