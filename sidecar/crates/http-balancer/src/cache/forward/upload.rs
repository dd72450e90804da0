//! Stores [uploads](crate::cache::uploads) as they pass, and serves them to reads that the origin confirms.

use std::{mem, sync::Arc};

use sidecar_http_types::message::Method;

use super::{CacheForwarder, first_byte::FIRST_BYTE, partial::PART_ONLY_STATUSES};
use crate::{
    cache::{
        answer::Answer,
        body::BodyPrefix,
        compose::{self, CachedResponseParts},
        key::{self, query_params, split_target},
        reason::MissReason,
        request::RequestedRange,
        signing::copy_for_signing,
        uploads::{CompletionTap, MAX_COMPLETION_BYTES, StoredPart, Upload},
        volatility::Volatility,
    },
    metrics::{AddedRequest, CacheResult},
    upstream::{
        ForwardError, UpstreamExchange, UpstreamRequest,
        read::{BackgroundClient, ResumePlan},
    },
};

/// The step of an upload that a write is.
pub(super) enum UploadStep {
    Put(Option<StoredPart>),
    Start,
    Part(Option<StoredPart>),
    Complete(BodyPrefix),
}

impl CacheForwarder<'_> {
    /// Starts storing the body of a write, if it belongs to an upload that may be kept.
    pub(super) fn start_upload_step(&mut self) -> Option<UploadStep> {
        let (cache, request) = (self.cache, self.request());
        let edits = &self.upstream_request.edits;
        let is_rerouted =
            self.upstream_request.site.is_some() || edits.host.is_some() || edits.path.is_some();
        if request.method != Method::Other || is_rerouted || !cache.may_keep_upload(&request.fields) {
            return None;
        }
        let mut operation =
            query_params(split_target(request.path()).1).filter(|(name, _)| !key::is_object_param(name));
        let operation = operation.next().map(|(name, _)| name);
        let mut store = || {
            let (part, tap) = cache.start_upload(request)?;
            self.upload.add_tap(Box::new(tap));
            Some(part)
        };
        match (request.method(), operation) {
            (b"PUT", None) => Some(UploadStep::Put(store())),
            (b"POST", Some(b"uploads")) => Some(UploadStep::Start),
            (_, Some(b"uploadId")) if !cache.uploads.is_started(&self.primary_key) => None,
            (b"PUT", Some(b"uploadId")) => Some(UploadStep::Part(store())),
            (b"POST", Some(b"uploadId")) => {
                let body = BodyPrefix::with_limit(MAX_COMPLETION_BYTES);
                self.upload.add_tap(Box::new(body.clone()));
                Some(UploadStep::Complete(body))
            }
            _ => None,
        }
    }

    /// Applies the origin's response. Returns a tap if the outcome is in its body.
    pub(super) fn finish_upload_step(&self, step: UploadStep) -> Option<CompletionTap> {
        let (uploads, key, fields) = (&self.cache.uploads, self.primary_key, &self.response.fields);
        match step {
            _ if self.response.status != 200 || !self.upload.is_complete() => {}
            UploadStep::Put(part) | UploadStep::Part(part) if !self.cache.may_keep_upload(fields) => {
                self.cache.reject_upload(self.request(), part);
            }
            _ if !self.cache.may_keep_upload(fields) => self.cache.reject_upload(self.request(), None),
            UploadStep::Put(part) => uploads.record_object(key, fields, part),
            UploadStep::Start => uploads.record_start(key),
            UploadStep::Part(part) => {
                part.into_iter().for_each(|part| uploads.record_part(key, fields, part))
            }
            UploadStep::Complete(request) => {
                let response = BodyPrefix::with_limit(MAX_COMPLETION_BYTES);
                return Some(CompletionTap { cache: Arc::clone(self.cache), key, request, response });
            }
        }
        None
    }

    /// Answers a read with a kept upload, if the origin sends the caller the first byte of that version. Returns `None`
    /// if the object must be downloaded.
    pub(super) async fn fetch_own_upload(
        &mut self,
        upload: &Upload,
        requested: RequestedRange,
    ) -> Result<Option<UpstreamExchange>, ForwardError> {
        let (request, size) = (self.request(), upload.size());
        let resume = ResumePlan::new(request, upload.etag.as_bytes(), FIRST_BYTE, size)
            .map(|resume| resume.with_signers(self.upstream, &self.upstream_request));
        let (Some(range), Some(resume)) =
            (requested.resolve(size), resume.filter(|resume| !resume.is_range_signed))
        else {
            return Ok(None);
        };
        let opening = self.storage.open_upload(&upload.parts, range.clone());
        let Some(body) = self.client.deadlines.with_total_timeout(opening).await.flatten() else {
            return Ok(None);
        };
        // Only a response for the whole object has its checksums, so a HEAD asks for them.
        let is_whole = requested == RequestedRange::Full;
        let needs_checksums = is_whole && key::wants_checksums(request);
        if needs_checksums && !self.is_signed_by_own_site() {
            return Ok(None);
        }
        let head = needs_checksums
            .then(|| copy_for_signing(request, b"HEAD", request.host(), request.path(), None))
            .flatten();
        self.cache.counters.record_added_requests(AddedRequest::Checksums, head.is_some().into());
        let original = self.upstream_request;
        let background = BackgroundClient::new(self.upstream, original, self.client);
        let asking = async {
            let (exchange, head) =
                background.fetch(UpstreamRequest { request: head.as_ref()?, ..original }).await?;
            exchange.finish(head.keep_alive);
            Some(head).filter(|head| head.status == 200 && resume.is_same_version(head))
        };
        let first_byte = resume.request_for(&FIRST_BYTE, original);
        let (exchange, complete_head) = tokio::join!(self.send(first_byte.as_upstream_request()), asking);
        let exchange = exchange?;
        if self.response.status != 200 && !PART_ONLY_STATUSES.contains(&self.response.status) {
            return Ok(Some(self.forward_and_store(exchange, MissReason::FirstRead)));
        }
        let confirmation = mem::take(self.response);
        exchange.record_status(confirmation.status);
        self.discard_body(exchange, &confirmation).await;
        let described = if needs_checksums { complete_head.as_ref() } else { Some(&confirmation) };
        let stored = described.filter(|_| resume.match_part(&confirmation, &FIRST_BYTE).is_some());
        let stored = stored.map(|head| compose::build_stored_head(head, size, false, Volatility::Unknown));
        let Some(stored) = stored.and_then(|text| compose::parse_head(&text)) else {
            self.cache.uploads.forget(&self.primary_key);
            return Ok(None);
        };

        let parts = CachedResponseParts {
            stored: &stored,
            update: Some(&confirmation),
            answer: if is_whole { Answer::Full } else { Answer::Partial(range) },
            size,
            age: None,
            date: None,
            cache_status: compose::STATUS_BODY_FROM_STORE,
            request,
        };

        if !matches!(self.response.parse(&parts.serialize_head(), request), Ok(Some(_))) {
            return Ok(None);
        }
        self.record_result(CacheResult::Hit);
        let fill = self.store_response(None).unwrap_or_default();
        Ok(Some(UpstreamExchange::from_cache(body, &self.cache.counters).with_body_tap(fill)))
    }
}
