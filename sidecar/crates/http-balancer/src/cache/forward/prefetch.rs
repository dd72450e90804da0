//! Reports the reads of immutable objects to the predictor, and sends the requests that it predicts.
//!
//! A prefetch is a copy of a client's request, signed as that client's requests are, so the origin decides about it in
//! the same way. It fills the cache and earns a grant like a read, and a write revokes that grant like any other. A fill
//! key earns no grants, and signs only further ranges of an object that the origin has just let the client read.

use std::{
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::join_all;
use sidecar_http_types::{
    message::{ForwardedHeaderPolicy, Method, RequestEdits, RequestHead, ResponseHead},
    peer::DownstreamPeer,
    reply::Rejection,
};
use tokio::{sync::OwnedSemaphorePermit, task::spawn_local, time::timeout_at};

use super::{CacheCall, CacheForwarder, ListenerParts, PrefetchRole, serve::ServeReason};
use crate::{
    cache::{
        CacheRequest, HttpCacheLayer,
        group::GroupClient,
        key::{query_params, split_target},
        prefetch::{Claim, Event, Limits, Name, Part, Prediction, Prefetch, object_name},
        request::{CacheAction, RequestedRange},
        signing::Principal,
        storage::ReadMode,
        stripes::GROUP_HEADER,
    },
    downstream::Downstream,
    settings::Timeouts,
    sign::Caller,
    stream::{PumpError, RequestUpload},
    upstream::{
        ForwardError, Result, Upstream, UpstreamExchange, UpstreamRequest,
        read::{BodyPlan, OpenResponse, Transfer, body_range},
    },
};

/// The most bytes by which prefetches are ahead of a client, and the share of the disk's capacity that limits them. They
/// evict nothing, so in a full cache they resume once a client's own read has evicted a segment.
const MAX_AHEAD_BYTES: u64 = 128 << 20;
const CAPACITY_SHARE: u64 = 16;
/// A read stops waiting for a prefetch that is this much later than twice the origin's usual time to the first byte.
const WAIT_MARGIN: Duration = Duration::from_millis(100);

/// A read that the predictor learns from.
pub(super) struct ObservedRead {
    name: Name,
    /// `None` for a HEAD.
    range: Option<RequestedRange>,
    /// Whether it has missed or was predicted. Other reads show that the cache has the dataset already.
    is_cold: bool,
    /// Whether prefetches that have been answered have all of its bytes.
    is_covered: bool,
}

/// The parts of a client's request that its prefetches need after it has ended.
struct Sender {
    upstream: Rc<Upstream>,
    cache: Arc<HttpCacheLayer>,
    group: Option<Rc<GroupClient>>,
    listener: Rc<dyn ListenerParts>,
    peer: Rc<DownstreamPeer>,
    timeouts: Timeouts,
    host: Vec<u8>,
    caller: Caller,
    /// `None` if the fill key signs.
    principal: Option<Principal>,
    omitted_headers: Vec<String>,
    stripped_headers: Vec<String>,
    forwarded_policy: ForwardedHeaderPolicy,
    extra_lines: Vec<u8>,
}

impl CacheForwarder<'_> {
    /// Returns `None` unless the request is a plain read of an immutable object, from this sidecar's own client.
    pub(super) fn observed_read(&self, action: CacheAction) -> Option<ObservedRead> {
        if self.cache.immutable_paths.is_empty() || self.grant_lifetime.is_none() || self.is_public {
            return None;
        }
        // A prefetch into another zone would not help this pod's reads.
        if self.group.as_ref().is_some_and(|client| client.target_zone.is_some()) {
            return None;
        }
        let request = self.request();
        let range = match action {
            CacheAction::Read(range) => Some(range),
            CacheAction::PassThrough if request.method == Method::Head => None,
            _ => return None,
        };
        let (path, query) = split_target(request.path());
        let is_plain = query_params(query).all(|(name, _)| name == b"x-id")
            && [GROUP_HEADER, "cache-control"].iter().all(|name| request.fields.get(name).is_none());
        let can_sign = self.principal.is_some()
            || self.group.is_none() && self.cache.fill_key.as_ref().is_some_and(|key| key.can_sign(request));
        let can_store = self.group.is_some() || self.storage.has_writable_disk();
        (is_plain && can_sign && can_store).then(|| ObservedRead {
            name: object_name(request.host(), path),
            range,
            is_cold: false,
            is_covered: false,
        })
    }

    /// Returns how long a read waits for the answer to a prefetch, or for its next bytes.
    pub(super) fn prefetch_timeout(&self) -> Duration {
        self.cache.pace.latency() * 2 + WAIT_MARGIN
    }

    /// Refuses a prefetch that this sidecar could not keep, or only by evicting other bytes.
    pub(super) fn reserve_room(&mut self) -> Result<()> {
        let Some(bytes) = self.prefetch_bytes else { return Ok(()) };
        self.reservation = self.storage.disk().and_then(|disk| disk.room().reserve(bytes));
        let has_only_bucket = self.storage.disk().is_none() && self.storage.bucket().is_some();
        (self.reservation.is_some() || has_only_bucket).ok_or(ForwardError::Rejected(Rejection::NotCached))
    }

    /// Waits for the prefetches of a read to be answered, because the read can then follow their downloads.
    pub(super) async fn claim_prefetches(&mut self, read: &mut ObservedRead) {
        let prefetches = self.cache.prefetcher.ledger.find(&self.primary_key, read.range);
        let Some(started_at) = prefetches.iter().map(|prefetch| prefetch.started_at).max() else { return };
        let deadline = started_at + self.prefetch_timeout();
        if Prefetch::cover(&prefetches, read.range) {
            let answers = join_all(prefetches.iter().map(|prefetch| prefetch.wait_for_answer()));
            let waited = self.client.deadlines.with_total_timeout(timeout_at(deadline.into(), answers)).await;
            read.is_covered = matches!(waited, Some(Ok(_)));
        }
        let claim = prefetches.iter().map(|prefetch| prefetch.claim(read.range, &self.cache.counters)).max();
        read.is_cold = claim > Some(Claim::Nothing);
        if claim == Some(Claim::Bytes) {
            self.prefetch_role = PrefetchRole::FirstRead;
        }
    }

    /// Reports a read that is about to go to the origin, so that it is not prefetched as well.
    pub(super) fn predict_after_miss(&self, read: &mut ObservedRead) {
        // Prefetches that cannot serve this client, as when its headers vary, would double its requests.
        if read.is_covered && self.prefetch_role == PrefetchRole::FirstRead && self.group.is_none() {
            let event = Event::Failed(Arc::clone(&read.name));
            self.cache.prefetcher.predictor.lock().apply(event, Limits::default(), Instant::now());
        }
        read.is_cold = true;
        self.predict(read, None, self.principal.is_some());
    }

    pub(super) fn predict_after_response(&self, read: &ObservedRead) {
        if let Some(size) = self.response_object_size() {
            self.predict(read, Some(size), read.is_cold);
        }
    }

    fn predict(&self, read: &ObservedRead, size: Option<u64>, may_prefetch: bool) {
        let event = Event::Read { name: Arc::clone(&read.name), range: read.range, size };
        let prefetcher = &self.cache.prefetcher;
        if !may_prefetch {
            prefetcher.predictor.lock().apply(event, Limits::default(), Instant::now());
            return;
        }
        let UpstreamRequest { request, edits, caller, .. } = self.upstream_request;
        prefetcher.record_template(self.principal, request);
        let sender = Rc::new(Sender {
            upstream: Rc::clone(self.upstream),
            cache: Arc::clone(self.cache),
            group: self.group.clone(),
            listener: Rc::clone(&self.listener),
            peer: Rc::clone(&self.client.context.peer),
            timeouts: self.client.deadlines.timeouts,
            host: request.host().to_vec(),
            caller: caller.clone(),
            principal: self.principal,
            omitted_headers: edits.omitted_headers.iter().map(|name| (*name).to_owned()).collect(),
            stripped_headers: edits.stripped_headers.to_vec(),
            forwarded_policy: edits.forwarded_policy,
            extra_lines: edits.extra_lines.to_vec(),
        });
        sender.report(event);
    }

    /// Returns the response to a prefetch, unless a client's read would still have to go to the origin.
    async fn prefetch(&mut self, action: CacheAction, bytes: u64) -> Result<Option<UpstreamExchange>> {
        (self.prefetch_role, self.prefetch_bytes) = (PrefetchRole::Prefetch, Some(bytes));
        self.join_group(action);
        self.striped_read = None;
        self.load_records().await;
        if let Some(exchange) = self.serve_without_origin().await {
            return Ok(Some(exchange));
        }
        // No client sees this response, and a fill key would gain nothing from a confirmation.
        if self.principal.is_none()
            && let Some(read) =
                self.select_record().and_then(|record| self.start_read(&record, ReadMode::Confirmed))
        {
            return Ok(self.serve(read, ServeReason::Public { age: Duration::ZERO }).await);
        }
        let exchange = self.fetch(action).await?;
        exchange.record_status(self.response.status);
        let is_usable = match self.ticket.zip(self.grant_lifetime) {
            _ if self.first_member.is_some() => matches!(self.response.status, 200 | 206),
            Some((ticket, lifetime)) => self.cache.grants.find(&ticket, self.request(), lifetime).is_some(),
            None => self.confirmed_record(self.response).is_some(),
        };
        if !is_usable {
            exchange.report_completion();
        }
        Ok(is_usable.then_some(exchange))
    }
}

impl Sender {
    /// Passes an event to the predictor, and starts the prefetches that it returns.
    fn report(self: &Rc<Self>, event: Event) {
        let cache = &self.cache;
        let now = Instant::now();
        let spare_requests = self.upstream.backends().picker.spare_requests();
        let disk = cache.storage.disk();
        let share = disk.map_or(u64::MAX, |disk| disk.capacity() / CAPACITY_SHARE);
        let own_disk = disk.filter(|_| self.group.is_none());
        let room = own_disk.map_or(u64::MAX, |disk| disk.room().unreserved_bytes());
        let limits = Limits {
            requests: cache.added_requests.available_permits().min(spare_requests),
            bytes: MAX_AHEAD_BYTES.min(share).min(room),
            allows_other_objects: self.principal.is_some(),
        };
        let limits = if cache.pace.is_throttled(now) { Limits::default() } else { limits };
        let predictions = cache.prefetcher.predictor.lock().apply(event, limits, now);
        for prediction in predictions {
            let Ok(permit) = Arc::clone(&cache.added_requests).try_acquire_owned() else { return };
            if let Some(request) = cache.prefetcher.build_request(self.principal, &self.host, &prediction)
                && let Some(read) = CacheRequest::classify(&request, &cache.storage.origin.id(), 0, false)
                && !cache.public_prefixes.matches(&self.host, split_target(request.path()).0)
            {
                let prefetch = cache.prefetcher.ledger.add(read.key, &prediction);
                spawn_local(Rc::clone(self).run(request, read, prediction, prefetch, permit));
            }
        }
    }

    async fn run(
        self: Rc<Self>,
        request: RequestHead,
        read: CacheRequest,
        prediction: Prediction,
        prefetch: Arc<Prefetch>,
        permit: OwnedSemaphorePermit,
    ) {
        let tail = Box::pin(self.download(&request, read, &prediction, &prefetch)).await;
        let Prediction { name, size, .. } = prediction;
        let event = match tail {
            None => Event::Failed(name),
            Some(tail) if !tail.is_empty() => {
                Event::Footer { name, footer: self.cache.prefetcher.parse_footer(tail, size).await }
            }
            Some(_) => Event::Arrived(name),
        };
        drop(permit);
        self.report(event);
    }

    /// Returns the bytes of a [`Part::Tail`], and none for another part or if there is no room.
    async fn download(
        &self,
        request: &RequestHead,
        read: CacheRequest,
        prediction: &Prediction,
        prefetch: &Prefetch,
    ) -> Option<Vec<u8>> {
        let cache = &self.cache;
        let omitted_headers: Vec<_> = self.omitted_headers.iter().map(String::as_str).collect();
        let fill_key = cache.fill_key.as_ref().filter(|_| self.principal.is_none());
        let request = UpstreamRequest {
            request,
            edits: RequestEdits {
                omitted_headers: &omitted_headers,
                stripped_headers: &self.stripped_headers,
                forwarded_policy: self.forwarded_policy,
                extra_lines: &self.extra_lines,
                ..RequestEdits::default()
            },
            resume: None,
            site: None,
            at_most_once: false,
            retry_policy: self.listener.retry_policy(),
            signers: fill_key.map(|key| &key.signers).or(self.listener.signers()),
            caller: &self.caller,
        };
        let client = &mut Downstream::detached(self.timeouts, Rc::clone(&self.peer));
        let upload = &mut RequestUpload::new(request.request, &client.stream, 0);
        let response = &mut ResponseHead::default();
        let grant_lifetime = self.principal.and(cache.grant_lifetime());
        let call = CacheCall {
            cache,
            group: self.group.clone(),
            listener: Rc::clone(&self.listener),
            request: CacheRequest { grant_lifetime, claimed_principal: self.principal, ..read },
            origin_result: None,
        };
        let pinned = &mut None;
        let mut forwarder = CacheForwarder::new(
            &self.upstream,
            Transfer { client, upload, request, response },
            pinned,
            &call,
        );
        let range = prediction.range();
        let result = forwarder.prefetch(read.action, range.end - range.start).await;
        let lacks_room = matches!(result, Err(ForwardError::Rejected(Rejection::NotCached)));
        let mut exchange = result.unwrap_or_default();
        let has_request = forwarder.has_origin_responded || forwarder.first_member.is_some();
        exchange.take_if(|exchange| exchange.plan_mut::<BodyPlan>().is_some());
        let is_download = exchange.as_ref().is_some_and(|exchange| !exchange.is_from_cache());
        prefetch.record_answer(has_request, is_download, &cache.counters);

        let Some(exchange) = exchange else { return lacks_room.then(Vec::new) };
        let is_tail = matches!(prediction.part, Part::Tail(_));
        let mut tail = Vec::new();
        if is_download || is_tail || exchange.has_body_tap() {
            let is_expected =
                range.is_empty() || body_range(response) == Some((range.clone(), prediction.size));
            let body = is_expected.then(|| OpenResponse::new(exchange, range, response.keep_alive))?;
            let keep = |bytes: &[u8]| tail.extend_from_slice(if is_tail { bytes } else { &[] });
            let result = body.drain(self.timeouts.idle, keep).await;
            if result.as_ref().is_err_and(PumpError::is_checksum_mismatch) {
                cache.storage.evict(read.key);
            }
            result.ok()?;
        }
        Some(tail)
    }
}
