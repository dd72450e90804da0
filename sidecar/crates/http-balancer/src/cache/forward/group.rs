//! Sends a read to the member of the cache group that has its bytes, or that should store them.
//!
//! A member may answer the GET of a large object with only its first stripe. The client's sidecar then gets the
//! [others](super::remote_stripes) from their owners.

use std::{ops::Range, rc::Rc, sync::atomic::Ordering::Relaxed, time::Duration};

use crds::names::cache_zones::{OTHER_ZONES_HEADER, TARGET_HEADER};
use sidecar_http_types::message::{Framing, Method, ResponseHead};

use super::{
    CacheForwarder,
    remote_spans::RemoteSpans,
    remote_stripes::{GroupRead, RemoteStripes, member_response},
    serve::{PendingRead, ServeReason},
};
use crate::{
    cache::{
        group::{EtagDigest, GroupClient, Lookup},
        key,
        request::{CacheAction, RequestedRange},
        storage::ReadMode,
        stripes::{
            MAX_AGE_HEADER, MEMBER_HEADERS, PAUSE_HEADER, PREFETCH_HEADER, PRINCIPAL_HEADER, STRIPE_HEADER,
            StripedRead, parse_offset, pause_header_line, read_header_line,
        },
        version::VersionMetadata,
    },
    upstream::{
        Result, UpstreamExchange,
        read::{BodyPlan, Event, NextStripes, Pause, ResumePlan, Transfer, can_use_if_match},
    },
};

impl CacheForwarder<'_> {
    /// Drops the group unless this read may use it. Lets the group split the read if it can be repeated in parts.
    pub(super) fn join_group(&mut self, action: CacheAction) {
        let request = self.request();
        // Public responses are served without revalidation, and another member would not see this pod's writes.
        self.group.take_if(|client| {
            self.is_public
                || self.cache.signs_as_pod() && self.principal.is_none()
                || self.client.deadlines.timeouts.fail_on_first_byte_timeout
                || MEMBER_HEADERS.iter().any(|name| request.fields.get(name).is_some())
                || client.group.unshared_keys.get(&self.primary_key).is_some()
        });
        let Some(client) = &mut self.group else { return };
        if let Some(targeted) = client.for_target_zone(request) {
            *client = targeted;
        }
        // Unlike the nodes of an S3 store, several web servers may disagree about an ETag.
        let has_one_etag = key::is_signed(request)
            || self.upstream_request.is_signed_by_sidecar()
            || self.upstream.backends().picker.backends.len() == 1;
        self.striped_read = match action {
            _ if !has_one_etag || !can_use_if_match(request) => None,
            CacheAction::Read(RequestedRange::Full) if !request.signature().covers(b"range") => {
                client.group.start_striped_read()
            }
            CacheAction::Read(RequestedRange::FirstToLast(..)) => {
                StripedRead::random_id().map(|id| StripedRead::for_range(id, request))
            }
            _ => None,
        };
    }

    /// Sends a read that warms another zone there, even if this sidecar has the bytes. Returns `None` for other reads.
    pub(super) async fn fetch_from_target_zone(
        &mut self,
        action: CacheAction,
    ) -> Result<Option<UpstreamExchange>> {
        let targeted = self.group.as_ref().filter(|client| client.target_zone.is_some()).cloned();
        let (Some(client), CacheAction::Read(range)) = (targeted, action) else { return Ok(None) };
        Box::pin(self.fetch_from_group(&client, range)).await
    }

    /// Tells `cache warm` which zones are left to fill.
    pub(super) async fn announce_other_zones(&mut self) {
        let asked = self.group.as_ref().filter(|_| self.request().fields.get(TARGET_HEADER).is_some());
        let Some(client) = asked else { return };
        let zones = Box::pin(client.other_zones()).await;
        if !zones.is_empty() {
            self.response.add_header(OTHER_ZONES_HEADER, &zones.join(" "));
        }
    }

    fn group_read(&self, client: &Rc<GroupClient>) -> GroupRead {
        // The member has not seen this pod's writes.
        let written_at = self.cache.grants.revocations.last_write(self.request()).map(|write| write.at);
        let max_age = self.grant_lifetime.map(|age| written_at.map_or(age, |at| age.min(at.elapsed())));
        let max_age = max_age.map(|age| format!("{MAX_AGE_HEADER}: {}\r\n", age.as_millis()));
        let read = self.striped_read.map(|read| read_header_line(read.id));
        let principal = self.principal.filter(|_| self.cache.signs_as_pod());
        let claim = principal.map(|principal| format!("{PRINCIPAL_HEADER}: {}\r\n", hex::encode(principal)));
        let prefetch = self.prefetch_bytes.map(|bytes| format!("{PREFETCH_HEADER}: {bytes}\r\n"));
        let lines = [Some(client.group.id.header_line()), max_age, read, claim, prefetch];
        GroupRead {
            client: Rc::clone(client),
            key: self.primary_key,
            id: self.striped_read.map(|read| read.id),
            signed_for: principal.map(|_| Rc::clone(self.upstream)),
            header_lines: lines.into_iter().flatten().collect(),
        }
    }

    /// Returns `None` if this sidecar must do the read itself.
    pub(super) async fn fetch_from_group(
        &mut self,
        client: &Rc<GroupClient>,
        range: RequestedRange,
    ) -> Result<Option<UpstreamExchange>> {
        match self.fetch_from_member(client, range).await? {
            None if self.learn_bucket_region().is_some() => self.fetch_from_member(client, range).await,
            exchange => Ok(exchange),
        }
    }

    /// Records the region to which the origin has redirected a member. Otherwise, each pod's first reads from that
    /// bucket would bypass the group. Returns `None` after any other response.
    fn learn_bucket_region(&self) -> Option<()> {
        self.response
            .fields
            .get("x-amz-bucket-region")
            .filter(|_| matches!(self.response.status, 301 | 307 | 400))?;
        let backends = self.upstream.backends();
        let backend = backends.picker.backends.first()?;
        let signers = self.upstream_request.signers?;
        let signer = signers.for_site(&backend.site)?;
        let destination =
            signers.destination(signer, backend, self.request(), &self.upstream_request.edits).ok()?;
        signer.regions.as_ref()?.learn(&destination, self.response);
        Some(())
    }

    async fn fetch_from_member(
        &mut self,
        client: &Rc<GroupClient>,
        range: RequestedRange,
    ) -> Result<Option<UpstreamExchange>> {
        let chosen = async {
            let holder =
                client.find_holder(Lookup::new(self.primary_key, range), client.group.stripe_bytes()).await;
            client.connect_to(holder.map(|(member, _)| member).filter(|member| !member.is_local)?).await
        };
        let Some(connection) = self.client.deadlines.with_total_timeout(chosen).await.flatten() else {
            return Ok(None);
        };
        let address = connection.0.address;
        let read = self.group_read(client);
        let transfer = Transfer {
            client: self.client,
            upload: self.upload,
            request: self.upstream_request,
            response: self.response,
        };
        let Some(exchange) = read.send(connection, transfer, &pause_header_line(), true).await? else {
            return Ok(None);
        };
        let Some(exchange) = self.plan_member_body(exchange) else { return Ok(None) };
        let is_storable = self.response.fields.strong_etag().is_some()
            && matches!(self.response.framing, Framing::Length(_));
        if self.response.status == 200 && self.request().method == Method::Get && !is_storable {
            client.group.unshared_keys.insert(self.primary_key, ());
        }
        self.first_member = Some(address);
        self.storage.evict_if_outdated(self.key, self.response);
        self.cache.counters.group_reads.fetch_add(1, Relaxed);
        self.client.context.cache_result.set(Some("Group"));
        self.response.add_header("Cache-Status", "sidecar; fwd=miss; detail=group");
        Ok(Some(exchange))
    }

    /// Plans a member's body if it pauses or ends early. Returns `None` if it cannot be continued.
    fn plan_member_body(&mut self, exchange: UpstreamExchange) -> Option<UpstreamExchange> {
        let names = [STRIPE_HEADER, PAUSE_HEADER];
        if names.iter().all(|name| self.response.fields.get(name).is_none()) {
            return Some(exchange);
        }
        let resume = ResumePlan::for_response(self.request(), self.response)?;
        let range = resume.range.clone();
        let mut plan =
            BodyPlan::new(resume.with_signers(self.upstream, &self.upstream_request), range.start, None);
        let boundary;
        (boundary, plan.pause) = match names.map(|name| parse_offset(self.response, name, &range)) {
            [Some(stripe_end), _] if self.striped_read.is_some() => (stripe_end, Pause::Close),
            [None, Some(offset)] => (offset, Pause::ForClient(None)),
            _ => return None,
        };
        plan.planner.apply(Event::Boundary(boundary));
        plan.add_response(member_response(exchange, self.response, range));
        self.response.edit_headers(&names.map(str::to_owned), b"");
        Some(UpstreamExchange::from_plan(plan, &self.cache.counters))
    }

    /// Returns the part of the response's `range` that this sidecar provides, which is one stripe of a split read.
    pub(super) fn local_part(&self, version: &VersionMetadata, range: Range<u64>) -> Range<u64> {
        let read = self
            .striped_read
            .filter(|read| version.is_strong && read.splits(version.size) && read.stripe_end > range.start);
        range.start..read.map_or(range.end, |read| range.end.min(read.stripe_end))
    }

    /// Remembers that this sidecar has served a stripe, so that it can vouch for the others.
    pub(super) fn record_authorized_read(&self, read: StripedRead, exchange: &mut UpstreamExchange) {
        let request = self.request();
        let is_split = request.fields.get(STRIPE_HEADER).is_some()
            || exchange.plan_mut::<BodyPlan>().is_some_and(|plan| plan.has_boundary());
        // A presigned URL may have been issued for one range only.
        let is_limited = key::is_presigned(request) && request.signature().covers(b"range");
        if is_split
            && !is_limited
            && matches!(self.response.status, 200 | 206)
            && self.first_member.is_none()
            && let Some(etag) = self.response.fields.strong_etag()
        {
            self.cache.authorized_reads.record(read.id, self.primary_key, EtagDigest::new(etag));
        }
    }

    /// Arranges for the bytes beyond the plan's boundary. Returns `false` if the group cannot provide the stripes.
    pub(super) async fn continue_in_group(&mut self, plan: &mut BodyPlan) -> Result<bool> {
        let Some(client) = self.group.as_ref().filter(|_| self.striped_read.is_some() && plan.has_boundary())
        else {
            return Ok(true);
        };
        let voucher = self.first_member.or_else(|| client.group.local_address());
        if !is_stripe(plan) {
            plan.pause = Pause::ForClient(Some(Box::new(RemoteSpans::new(self.group_read(client), voucher))));
            return Ok(true);
        }
        let mut stripes = RemoteStripes::new(
            self.group_read(client),
            plan.planner.boundary(),
            plan.planner.has_tail(),
            voucher,
        );
        let transfer = Transfer {
            client: self.client,
            upload: self.upload,
            request: self.upstream_request,
            response: &mut ResponseHead::default(),
        };
        let handover = stripes.open(0, &plan.resume, transfer).await?;
        let is_complete = handover.is_complete;
        plan.apply_handover(handover);
        plan.pause = Pause::NextStripes(Box::new(stripes));
        Ok(is_complete)
    }

    /// Tells the sidecar that has sent this read where the body stops. If it `can_pause`, it may ask for the rest.
    pub(super) fn announce_boundary(&mut self, plan: &mut BodyPlan, can_pause: bool) {
        let boundary = plan.planner.boundary();
        let is_stripe = is_stripe(plan);
        if is_stripe {
            self.response.add_header(STRIPE_HEADER, &boundary.to_string());
        }
        if can_pause && plan.has_boundary() && (!is_stripe || plan.planner.has_tail()) {
            plan.pause = Pause::ForSidecar;
            self.response.add_header(PAUSE_HEADER, &boundary.to_string());
        }
    }

    fn take_reserved_stripe(&self, read: StripedRead) -> Option<PendingRead> {
        let range = RequestedRange::parse(self.request().fields.get("range")?)?.resolve(u64::MAX)?;
        let stripe = self.cache.reserved_stripes.take(read.id, range)?;
        let answer =
            self.evaluate(&stripe.record).filter(|_| stripe.record.object.key() == self.primary_key)?;
        Some(PendingRead { record: stripe.record, answer, body: stripe.body })
    }

    /// Serves a further stripe of a read that the origin has authorized.
    pub(super) async fn serve_next_stripe(&mut self, read: StripedRead) -> Option<UpstreamExchange> {
        let authorized = self.cache.authorized_reads.find(read.id, self.primary_key)?;
        let pending = self.take_reserved_stripe(read).or_else(|| {
            let record = self.select_record()?;
            self.start_read(&record, ReadMode::Confirmed).or_else(|| self.start_prefix_read(&record))
        })?;
        let version = &pending.record.version;
        version.etag.as_deref().filter(|etag| version.is_strong && EtagDigest::new(etag) == authorized)?;
        self.serve(pending, ServeReason::Granted { age: Duration::ZERO, headers: &ResponseHead::default() })
            .await
    }
}

/// Returns `true` if the plan provides only one stripe, and nothing is arranged for the others yet.
fn is_stripe(plan: &BodyPlan) -> bool {
    matches!(plan.pause, Pause::Close)
}
