//! Gets the later stripes of a read from their owners.
//!
//! A stripe that no member has completely is requested up to the end of the object, and as early as possible. That
//! response can then deliver the rest, even if the origin refuses further requests. It is closed at the next stripe,
//! once the group has taken over from there.

use std::{net::SocketAddr, ops::Range, pin::pin, rc::Rc, sync::Arc};

use futures::{FutureExt, StreamExt, stream};
use sidecar_http_types::message::{RequestEdits, ResponseHead};
use sidecar_s3_cache::CacheKey;

use crate::{
    cache::{
        group::{EtagDigest, GroupClient, Lookup, Member, MemberResponse},
        request::RequestedRange,
        stripes::{
            GROUP_HEADER, PAUSE_HEADER, PROGRESS_HEADER, ReadId, STRIPE_HEADER, parse_offset,
            pause_header_line, voucher_header_line,
        },
    },
    stream::BufferedStream,
    upstream::{
        Attempt, AttemptError, ForwardError, Result, SlowResponseAction, Upstream, UpstreamExchange,
        UpstreamRequest,
        read::{Handover, NextStripes, OpenFuture, OpenResponse, ResumePlan, Transfer},
    },
};

/// If this many open stripes all follow other readers' downloads, those readers are relied on for the rest.
const MAX_STRIPES_AHEAD: usize = 2;
const MAX_CONCURRENT_LOOKUPS: usize = 8;
/// After these answers to its own signature, a sidecar repeats the read, because it may have to learn the bucket's
/// region or the origin's time.
const REJECTED_SIGNATURE_STATUSES: [u16; 4] = [301, 307, 400, 403];

/// One client's read, for the members that take part in it.
pub(super) struct GroupRead {
    pub(super) client: Rc<GroupClient>,
    pub(super) key: CacheKey,
    pub(super) id: Option<ReadId>,
    /// The origin, if this sidecar signs the requests that members send there.
    pub(super) signed_for: Option<Rc<Upstream>>,
    pub(super) header_lines: String,
}

pub(super) struct RemoteStripes {
    read: GroupRead,
    stripe_bytes: u64,
    /// The stripes from the client's position on whose responses are open.
    opened: Vec<OpenStripe>,
    /// The stripes before this offset are complete or open.
    checked_end: u64,
    /// The first and the latest member that has served a stripe.
    vouchers: [Option<SocketAddr>; 2],
}

struct OpenStripe {
    start: u64,
    /// Whether the response can deliver all later stripes too.
    has_tail: bool,
}

impl GroupRead {
    /// Adds header `lines` to the request. Returns `None` if the member declines or fails.
    pub(super) async fn send(
        &self,
        (member, mut stream): (Arc<Member>, BufferedStream),
        Transfer { client, upload, request, response }: Transfer<'_>,
        lines: &str,
        forward_interim: bool,
    ) -> Result<Option<UpstreamExchange>> {
        let signature = self.sign(&request).await;
        if self.signed_for.is_some() && signature.is_none() {
            return Ok(None);
        }
        let signature_lines = signature.as_deref();
        let own_lines = [&self.header_lines, lines].concat();
        let extra_lines = &[request.edits.extra_lines, own_lines.as_bytes()].concat();
        stream.write_request(request.request, RequestEdits { extra_lines, signature_lines, ..request.edits });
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
            Ok(()) if signature.is_some() && REJECTED_SIGNATURE_STATUSES.contains(&response.status) => {
                Ok(None)
            }
            Ok(()) if response.fields.get(GROUP_HEADER).is_none() => Ok(Some(
                UpstreamExchange::from_remote_cache(stream, MemberResponse::new(&self.client, member)),
            )),
            Err(AttemptError::ClientDisconnected) => Err(ForwardError::ClientDisconnected),
            _ => Ok(None),
        }
    }

    /// Signs for the first backend. Validation ensures that they all have the same host.
    async fn sign(&self, request: &UpstreamRequest<'_>) -> Option<Vec<u8>> {
        let backend = Arc::clone(self.signed_for.as_ref()?.backends().picker.backends.first()?);
        request.signers?.signature_lines(&backend, request.request, &request.edits, request.caller).await
    }
}

/// Describes what a member's response to a request for `body` can deliver.
pub(super) fn member_response(
    exchange: UpstreamExchange,
    head: &ResponseHead,
    body: Range<u64>,
) -> OpenResponse {
    let pause_offset = parse_offset(head, PAUSE_HEADER, &body);
    let early_end = parse_offset(head, STRIPE_HEADER, &body).filter(|_| pause_offset.is_none());
    let is_reusable = head.keep_alive && early_end.is_none();
    let mut response = OpenResponse::new(exchange, body.start..early_end.unwrap_or(body.end), is_reusable);
    response.pause_offset = pause_offset;
    response
}

impl RemoteStripes {
    /// The first stripe is already open, and comes from `voucher`.
    pub(super) fn new(
        read: GroupRead,
        stripe_bytes: u64,
        has_tail: bool,
        voucher: Option<SocketAddr>,
    ) -> Self {
        let opened = vec![OpenStripe { start: 0, has_tail }];
        Self { read, stripe_bytes, opened, checked_end: 0, vouchers: [voucher, None] }
    }

    async fn advance_to(
        &mut self,
        offset: u64,
        resume: &ResumePlan,
        mut transfer: Transfer<'_>,
    ) -> Result<Handover> {
        let stripe_end = self.stripe_at(offset, resume).end;
        let mut handover = Handover { responses: Vec::new(), is_complete: false, stripe_end };
        self.opened.retain(|stripe| stripe.start >= offset);
        let mut next = self.opened.iter().all(|stripe| stripe.start != offset).then_some(offset);
        self.checked_end = self.checked_end.max(stripe_end);
        loop {
            if let Some(start) = next {
                let Some(response) = self.open_stripe(start, offset, resume, &mut transfer).await? else {
                    return Ok(handover);
                };
                self.opened.push(OpenStripe { start, has_tail: response.rest.end == resume.range.end });
                self.checked_end = self.checked_end.max(self.stripe_at(start, resume).end);
                handover.responses.push(response);
            }
            let needs_tail =
                self.opened.len() <= MAX_STRIPES_AHEAD && self.opened.iter().all(|stripe| !stripe.has_tail);
            next = match needs_tail {
                true => {
                    transfer.client.deadlines.with_total_timeout(self.find_missing(resume)).await.flatten()
                }
                false => None,
            };
            if next.is_none() {
                return Ok(Handover { is_complete: true, ..handover });
            }
        }
    }

    fn stripe_at(&self, start: u64, resume: &ResumePlan) -> Range<u64> {
        start..resume.range.end.min(start.saturating_add(self.stripe_bytes))
    }

    /// Returns the member for a stripe, and whether it has stored all of that. If so, it reserves the stripe.
    async fn find_owner(&self, start: u64, resume: &ResumePlan) -> Option<(Arc<Member>, bool)> {
        let range = RequestedRange::FirstToLast(start, Some(self.stripe_at(start, resume).end - 1));
        let lookup = Lookup { key: self.read.key, range, read: self.read.id };
        let (member, complete) = self.read.client.find_holder(lookup, self.stripe_bytes).await?;
        Some((member, complete == Some(EtagDigest::new(resume.etag()))))
    }

    /// Returns the start of the first unchecked stripe that no member has completely.
    async fn find_missing(&mut self, resume: &ResumePlan) -> Option<u64> {
        let this = &*self;
        let starts = (this.checked_end..resume.range.end).step_by(usize::try_from(this.stripe_bytes).ok()?);
        let checks = stream::iter(starts).map(|start| async move {
            let is_complete =
                this.find_owner(start, resume).await.is_some_and(|(_, is_complete)| is_complete);
            (!is_complete).then_some(start)
        });
        let missing =
            pin!(checks.buffered(MAX_CONCURRENT_LOOKUPS).filter_map(std::future::ready)).next().await;
        self.checked_end = missing.unwrap_or(resume.range.end);
        missing
    }

    /// Asks the owner for a stripe. That may be this sidecar, which then connects to itself.
    async fn open_stripe(
        &mut self,
        start: u64,
        sent_bytes: u64,
        resume: &ResumePlan,
        Transfer { client, upload, request, response }: &mut Transfer<'_>,
    ) -> Result<Option<OpenResponse>> {
        let group = &self.read.client;
        let chosen = async {
            let (member, is_complete) = self.find_owner(start, resume).await?;
            Some((group.connect_to(member).await?, is_complete))
        };
        let Some((connection, is_complete)) = client.deadlines.with_total_timeout(chosen).await.flatten()
        else {
            return Ok(None);
        };
        let address = connection.0.address;
        let stripe = self.stripe_at(start, resume);
        let vouchers = self.vouchers.into_iter().flatten().map(voucher_header_line);
        let lines = format!("{STRIPE_HEADER}: {}\r\n{PROGRESS_HEADER}: {sent_bytes}\r\n", stripe.end);
        let lines: String = vouchers.chain([lines, pause_header_line()]).collect();
        let range = if is_complete { stripe } else { start..resume.range.end };
        let part = resume.request_for(&range, *request);
        let transfer = Transfer { client, upload, request: part.as_upstream_request(), response };
        let Some(exchange) = self.read.send(connection, transfer, &lines, false).await? else {
            return Ok(None);
        };
        if resume.match_part(response, &range).is_none() {
            // The origin does not support ranges.
            if response.status == 200 {
                group.group.unshared_keys.insert(self.read.key, ());
            }
            return Ok(None);
        }
        self.vouchers[1] = Some(address);
        Ok(Some(member_response(exchange, response, range)))
    }
}

impl NextStripes for RemoteStripes {
    fn open<'a>(&'a mut self, offset: u64, resume: &'a ResumePlan, transfer: Transfer<'a>) -> OpenFuture<'a> {
        self.advance_to(offset, resume, transfer).boxed_local()
    }
}
