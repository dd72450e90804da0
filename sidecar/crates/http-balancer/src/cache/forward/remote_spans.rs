//! Continues an open range from other members, once the client has read what the first one had. A whole GET leaves
//! each stripe with another member, and a client that asks for `bytes=0-` must find them too.

use std::{net::SocketAddr, ops::Range};

use futures::FutureExt;

use super::remote_stripes::GroupRead;
use crate::{
    cache::{
        group::{EtagDigest, Lookup},
        request::RequestedRange,
        stripes::{PAUSE_HEADER, parse_offset, pause_header_line, voucher_header_line},
    },
    upstream::{
        Result,
        read::{Handover, MIN_SPAN_BYTES, NextStripes, OpenFuture, OpenResponse, ResumePlan, Transfer},
    },
};

pub(super) struct RemoteSpans {
    read: GroupRead,
    /// The member that has had the read authorized.
    voucher: Option<SocketAddr>,
    /// Whether the first response can still deliver the rest.
    has_first_response: bool,
}

impl RemoteSpans {
    pub(super) fn new(read: GroupRead, voucher: Option<SocketAddr>) -> Self {
        Self { read, voucher, has_first_response: true }
    }

    async fn advance_to(
        &mut self,
        offset: u64,
        resume: &ResumePlan,
        mut transfer: Transfer<'_>,
    ) -> Result<Handover> {
        let rest = offset..resume.range.end;
        // Only a member sees this request, so it can change a signed range.
        let unsigned = resume.clone().with_free_range();
        let voucher = self.voucher.map(voucher_header_line).unwrap_or_default();
        let lines = [&voucher, &pause_header_line(), "Cache-Control: only-if-cached\r\n"].concat();
        if let Some(span) = self.request(&rest, &unsigned, &lines, true, &mut transfer).await? {
            self.has_first_response = false;
            return Ok(Handover { stripe_end: span.rest.end, responses: vec![span], is_complete: true });
        }
        let downloaded = match self.has_first_response {
            true => None,
            false => self.request(&rest, resume, "", false, &mut transfer).await?,
        };
        Ok(Handover { responses: downloaded.into_iter().collect(), is_complete: false, stripe_end: rest.end })
    }

    /// Asks a member for `rest`. With `must_be_stored`, that is one which has its start, and sends only what it has.
    async fn request(
        &self,
        rest: &Range<u64>,
        resume: &ResumePlan,
        lines: &str,
        must_be_stored: bool,
        Transfer { client, upload, request, response }: &mut Transfer<'_>,
    ) -> Result<Option<OpenResponse>> {
        let group = &self.read.client;
        let start = if resume.is_range_signed { resume.range.start } else { rest.start };
        let range = RequestedRange::FirstToLast(start, Some(rest.end.min(start + MIN_SPAN_BYTES) - 1));
        let chosen = async {
            let holder =
                group.find_holder(Lookup::new(self.read.key, range), group.group.stripe_bytes()).await;
            let is_stored = |version: &Option<EtagDigest>| *version == Some(EtagDigest::new(resume.etag()));
            group.connect_to(holder.filter(|(_, version)| !must_be_stored || is_stored(version))?.0).await
        };
        let Some(connection) = client.deadlines.with_total_timeout(chosen).await.flatten() else {
            return Ok(None);
        };
        let part = resume.request_for(rest, *request);
        let transfer = Transfer { client, upload, request: part.as_upstream_request(), response };
        let exchange = self.read.send(connection, transfer, lines, false).await?;
        Ok(exchange.zip(resume.match_part(response, rest)).map(|(exchange, body)| {
            let pause_offset = parse_offset(response, PAUSE_HEADER, &body);
            let is_reusable = response.keep_alive && pause_offset.is_none();
            OpenResponse::new(exchange, body.start..pause_offset.unwrap_or(body.end), is_reusable)
        }))
    }
}

impl NextStripes for RemoteSpans {
    fn open<'a>(&'a mut self, offset: u64, resume: &'a ResumePlan, transfer: Transfer<'a>) -> OpenFuture<'a> {
        self.advance_to(offset, resume, transfer).boxed_local()
    }
}
