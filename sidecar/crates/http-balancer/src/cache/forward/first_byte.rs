//! Confirms a cached version with the caller's own request for its first byte. Unlike a 304, the answer is authorized by
//! any server, and has the [volatile headers](crate::cache::volatility) that this caller may see.

use std::{mem, ops::Range};

use sidecar_http_types::message::{Framing, ResponseHead};

use super::{CacheForwarder, fetch::Unconfirmed, partial::PART_ONLY_STATUSES};
use crate::{
    cache::{key, reason::MissReason, record::ObjectRecord, storage::BodyRead, volatility::Volatility},
    upstream::{Result, read::ResumePlan},
};

pub(super) const FIRST_BYTE: Range<u64> = 0..1;

impl CacheForwarder<'_> {
    /// Returns `true` if a 304 must not confirm this version. Where a sidecar signs, the first byte costs no more, and
    /// also shows headers that are new.
    pub(super) fn needs_all_headers(&self, cached: &ObjectRecord) -> bool {
        cached.version.is_strong
            && (self.upstream_request.is_signed_by_sidecar() && self.cache.trust.supports_ranges()
                || cached.volatility() != Volatility::Constant)
    }

    /// Returns how to request the first byte, unless a signature rules that out.
    pub(super) fn first_byte_plan(&self, cached: &ObjectRecord) -> Option<ResumePlan> {
        let request = &self.upstream_request;
        if !self.is_signed_by_own_site() || request.edits.signature_lines.is_some() {
            return self.resume_plan(cached).filter(|resume| !resume.is_range_signed);
        }
        let etag = cached.version.etag.as_deref()?;
        ResumePlan::new(request.request, etag, FIRST_BYTE, cached.version.size)
            .map(ResumePlan::with_free_range)
    }

    /// Like [`Self::confirm`], but returns a 206, or the 200 of a server that ignores ranges.
    pub(super) async fn confirm_with_first_byte(
        &mut self,
        cached: &ObjectRecord,
        resume: ResumePlan,
        read: Option<&mut BodyRead>,
    ) -> Result<Result<ResponseHead, Unconfirmed>> {
        let part = resume.request_for(&FIRST_BYTE, self.upstream_request);
        let mut request = part.as_upstream_request();
        // S3 rejects a range together with a part number.
        let target = request.edits.path.unwrap_or(request.request.path());
        let target = self.part_number.map(|_| key::without_part_number(target));
        request.edits.path = target.as_deref().or(request.edits.path);
        let exchange = self.send_while_reading(request, read).await?;
        if self.response.status != 200 && !PART_ONLY_STATUSES.contains(&self.response.status) {
            return Ok(Err(Unconfirmed::Answered(Box::new(exchange))));
        }
        let response = mem::take(self.response);
        exchange.record_status(response.status);
        self.discard_body(exchange, &response).await;
        if let Some(server) = exceeds_first_byte(&response).then(|| self.last_server()).flatten() {
            self.cache.trust.record_ignored_range(server);
        }
        let is_confirmed = resume.match_containing(&response, &FIRST_BYTE).is_some()
            && cached.version.is_confirmed_by(&response);
        Ok(if is_confirmed { Ok(response) } else { Err(Unconfirmed::Repeat(MissReason::Changed)) })
    }
}

/// Returns `true` if a server may have sent more than the first byte. BusyBox reads `bytes=0-0` as the whole object,
/// and is then treated like a server that ignores ranges.
pub(super) fn exceeds_first_byte(response: &ResponseHead) -> bool {
    matches!(response.status, 200 | 206) && !matches!(response.framing, Framing::Length(1))
}
