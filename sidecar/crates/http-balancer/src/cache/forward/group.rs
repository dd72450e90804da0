//! Sends a read to the member of the cache group that has its bytes, or that should store them.
//!
//! A member may answer the GET of a large object with only its first stripe. The client's sidecar then asks the owner
//! of each further stripe for that range.

use std::{
    ops::Range,
    rc::Rc,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use futures::{FutureExt, future::LocalBoxFuture};
use sidecar_http_types::message::{Framing, HeaderFields, RequestEdits};
use sidecar_s3_cache::CacheKey;

use super::{
    CacheForwarder,
    large::{MAX_REPEAT_TIME, stays_valid},
    serve::ServeReason,
};
use crate::{
    cache::{
        group::{GROUP_HEADER, GroupClient, Lookup, MAX_AGE_HEADER, Member, MemberResponse},
        key,
        request::{CacheAction, RequestedRange},
        storage::ReadMode,
        stripes::{READ_HEADER, STRIPE_HEADER, StripedRead, parse_stripe_bytes},
        version::VersionMetadata,
    },
    stream::BufferedStream,
    upstream::{
        Attempt, AttemptError, BodyPart, BodyPlan, ForwardError, PartSource, RemoteParts, ResumePlan,
        SlowResponseAction, Transfer, UpstreamExchange, can_use_if_match, has_amz_encoding,
    },
};

/// One client's read, for the members that take part in it.
struct GroupRead {
    client: Rc<GroupClient>,
    key: CacheKey,
    header_lines: String,
}

struct RemoteStripes {
    read: GroupRead,
    stripe_bytes: u64,
    deadline: Instant,
}

impl CacheForwarder<'_> {
    /// Drops the group unless this read may use it. Lets the group split the read if it can be repeated in parts.
    pub(super) fn join_group(&mut self, action: CacheAction) {
        let request = self.request();
        // Public responses are served without revalidation, and another member would not see this pod's writes.
        self.group.take_if(|client| {
            self.is_public
                || self.client.deadlines.timeouts.fail_on_first_byte_timeout
                || [GROUP_HEADER, MAX_AGE_HEADER, READ_HEADER]
                    .iter()
                    .any(|name| request.fields.get(name).is_some())
                || client.group.unshared_keys.get(&self.primary_key).is_some()
        });
        let Some(client) = &self.group else { return };
        // Unlike the nodes of an S3 store, several web servers may disagree about an ETag.
        let has_one_etag = key::is_signed(request)
            || self.upstream_request.signers.is_some()
            || self.upstream.backends().picker.backends.len() == 1;
        if action == CacheAction::Read(RequestedRange::Full)
            && has_one_etag
            && can_use_if_match(request)
            && !request.signature().covers(b"range")
            && stays_valid(request)
        {
            self.striped_read = client.group.start_striped_read();
        }
    }

    fn group_read(&self, client: &Rc<GroupClient>) -> GroupRead {
        // The member has not seen this pod's writes.
        let written_at = self.cache.recent_writes.get(&self.primary_key);
        let max_age = self.grant_lifetime.map(|age| written_at.map_or(age, |at| age.min(at.elapsed())));
        let max_age = max_age.map(|age| format!("{MAX_AGE_HEADER}: {}\r\n", age.as_millis()));
        let read = self.striped_read.map(StripedRead::header_line);
        let header_lines =
            [Some(client.group.id.header_line()), max_age, read].into_iter().flatten().collect();
        GroupRead { client: Rc::clone(client), key: self.primary_key, header_lines }
    }

    /// Returns `None` if this sidecar must do the read itself.
    pub(super) async fn fetch_from_group(
        &mut self,
        client: &Rc<GroupClient>,
        range: RequestedRange,
    ) -> Result<Option<UpstreamExchange>, ForwardError> {
        let chosen = async {
            let member = client
                .find_holder(Lookup { key: self.primary_key, range }, client.group.stripe_bytes())
                .await;
            client.connect_to(member.filter(|member| !member.is_local)?).await
        };
        let Some(connection) = self.client.deadlines.with_total_timeout(chosen).await.flatten() else {
            return Ok(None);
        };
        let read = self.group_read(client);
        let transfer = Transfer {
            client: self.client,
            upload: self.upload,
            request: self.upstream_request,
            response: self.response,
        };
        let Some(exchange) = read.send(connection, transfer, true).await? else { return Ok(None) };
        let is_storable = self.response.fields.strong_etag().is_some()
            && matches!(self.response.framing, Framing::Length(_));
        if self.response.status == 200 && !is_storable {
            client.group.unshared_keys.insert(self.primary_key, ());
        }
        self.storage.evict_if_outdated(self.key, self.response);
        self.cache.counters.group_reads.fetch_add(1, Relaxed);
        self.client.context.cache_result.set(Some("Group"));
        self.response.add_header("Cache-Status", "sidecar; fwd=miss; detail=group");
        let resume = || ResumePlan::for_response(self.request(), self.response);
        let stripe_bytes = self.striped_read.and_then(|_| parse_stripe_bytes(self.response));
        let Some((stripe_bytes, resume)) = stripe_bytes.and_then(|bytes| Some((bytes, resume()?))) else {
            return Ok(Some(exchange));
        };
        self.response.edit_headers(&[STRIPE_HEADER.to_owned()], b"");
        let mut plan = BodyPlan::new(resume, 0);
        plan.local_end = stripe_bytes;
        plan.push_open(stripe_bytes, exchange, false);
        Ok(Some(UpstreamExchange::from_plan(plan, &self.cache.counters)))
    }

    /// Returns the part of the response's `range` that this sidecar provides, which is the first stripe of a split
    /// read.
    pub(super) fn local_part(&self, version: &VersionMetadata, range: Range<u64>) -> Range<u64> {
        let read = self.striped_read.filter(|read| {
            version.is_strong && read.splits(version.size) && self.request().fields.get("range").is_none()
        });
        range.start..read.map_or(range.end, |read| range.end.min(read.stripe_bytes))
    }

    /// Arranges for the stripes after the first. A member leaves them to the client's sidecar.
    pub(super) fn finish_striped_read(&mut self, read: StripedRead, exchange: &mut UpstreamExchange) {
        let is_continuation = self.request().fields.get("range").is_some();
        let plan = exchange.plan_mut().filter(|plan| plan.local_end < plan.resume.range.end);
        if (is_continuation || plan.is_some())
            && matches!(self.response.status, 200 | 206)
            && self.client.context.cache_result.get() != Some("Group")
            && self.cache.authorized_reads.peek(&(read.id, self.key)).is_none()
            && let Some(record) = self.confirmed_record(self.response)
        {
            self.cache.authorized_reads.insert((read.id, self.key), (record.id(), Instant::now()));
        }
        let Some(plan) = plan else { return };
        let stripe_bytes = plan.local_end;
        match &self.group {
            Some(client) => {
                let deadline = self.started_at + MAX_REPEAT_TIME;
                plan.remote =
                    Some(Box::new(RemoteStripes { read: self.group_read(client), stripe_bytes, deadline }));
            }
            None => self.response.add_header(STRIPE_HEADER, &stripe_bytes.to_string()),
        }
    }

    /// Serves a further stripe of a read that the origin has authorized for this member.
    pub(super) async fn serve_next_stripe(&mut self, read: StripedRead) -> Option<UpstreamExchange> {
        let record = self.select_record()?;
        let (version, authorized_at) = self.cache.authorized_reads.get(&(read.id, self.key))?;
        if version != record.id() || authorized_at.elapsed() >= MAX_REPEAT_TIME {
            return None;
        }
        let pending = self.start_read(&record, ReadMode::Confirmed)?;
        self.serve(pending, ServeReason::Granted { age: Duration::ZERO, headers: &HeaderFields::default() })
            .await
    }
}

impl GroupRead {
    /// Returns `None` if the member declines or fails.
    async fn send(
        &self,
        (member, mut stream): (Arc<Member>, BufferedStream),
        Transfer { client, upload, request, response }: Transfer<'_>,
        forward_interim: bool,
    ) -> Result<Option<UpstreamExchange>, ForwardError> {
        let extra_lines = &[request.edits.extra_lines, self.header_lines.as_bytes()].concat();
        stream.write_request(request.request, RequestEdits { extra_lines, ..request.edits });
        let attempt = Attempt {
            client,
            upload,
            backend: &mut stream,
            request: request.request,
            response,
            forward_interim,
        };
        let result = tokio::select! {
            biased;
            result = attempt.run(|_, _, _| SlowResponseAction::KeepWaiting) => result,
            () = self.client.wait_until_hung(&member) => return Ok(None),
        };
        match result {
            // An older member may have stored an encoded range as the whole object.
            Ok(()) if response.fields.get(GROUP_HEADER).is_none() && !has_amz_encoding(response) => Ok(Some(
                UpstreamExchange::from_remote_cache(stream, MemberResponse::new(&self.client, member)),
            )),
            Err(AttemptError::ClientDisconnected) => Err(ForwardError::ClientDisconnected),
            _ => Ok(None),
        }
    }
}

impl RemoteStripes {
    /// Asks the owner for a stripe. That may be this sidecar, which then connects to itself.
    async fn open_stripe(
        &self,
        offset: u64,
        resume: &ResumePlan,
        Transfer { client, upload, request, response }: Transfer<'_>,
    ) -> Result<BodyPart<UpstreamExchange>, ForwardError> {
        let gap = |range| Ok(BodyPart { range, source: PartSource::Gap });
        let rest = offset..resume.range.end;
        if Instant::now() >= self.deadline {
            return gap(rest);
        }
        let range = offset..rest.end.min(offset.saturating_add(self.stripe_bytes));
        let group = &self.read.client;
        let lookup =
            Lookup { key: self.read.key, range: RequestedRange::FirstToLast(offset, Some(range.end - 1)) };
        let chosen = async { group.connect_to(group.find_holder(lookup, self.stripe_bytes).await?).await };
        let Some(connection) = client.deadlines.with_total_timeout(chosen).await.flatten() else {
            return gap(range);
        };
        let part = resume.request_for(&range, request);
        let transfer = Transfer { client, upload, request: part.as_upstream_request(), response };
        let Some(exchange) = self.read.send(connection, transfer, false).await? else { return gap(range) };
        if resume.match_part(response, &range).is_some() {
            let source = PartSource::Open { exchange: Box::new(exchange), is_reusable: response.keep_alive };
            return Ok(BodyPart { range, source });
        }
        // The origin does not support ranges.
        if response.status == 200 {
            group.group.unshared_keys.insert(self.read.key, ());
        }
        gap(rest)
    }
}

impl RemoteParts<UpstreamExchange> for RemoteStripes {
    fn open<'a>(
        &'a self,
        offset: u64,
        resume: &'a ResumePlan,
        transfer: Transfer<'a>,
    ) -> LocalBoxFuture<'a, Result<BodyPart<UpstreamExchange>, ForwardError>> {
        self.open_stripe(offset, resume, transfer).boxed_local()
    }
}
