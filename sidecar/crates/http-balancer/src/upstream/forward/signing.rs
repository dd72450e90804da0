//! Prepares each attempt at a site that signs requests, and learns from its response.

use std::{io, rc::Rc};

use crds::{diagnosis::Code, names::aws};
use sidecar_core::balance::Cause;
use sidecar_http_types::message::{
    BadRequest, Framing, MAX_SIGNED_BODY_BYTES, RequestEdits, RequestHead, ResponseHead,
};

use super::{ForwardError, Forwarder, Result, UpstreamRequest, forward};
use crate::{
    downstream::Downstream,
    sign::{
        self, Caller, Destination, DialectGuess, HostComparison, PayloadHash, Signature, SignedAddress,
        Sigv4Signer, SiteSigners,
    },
    stream::{BufferedStream, RequestUpload, UploadError},
    upstream::{pool::ConnectionPool, response_class::MAX_INSPECTED_BODY_BYTES},
};

/// The address and the signature of a request for one backend.
pub(super) struct AttemptSigning {
    /// `None` if the request keeps its own signature, or stays without one.
    pub(super) lines: Option<Vec<u8>>,
    pub(super) destination: Destination,
    guess: Option<DialectGuess>,
}

impl Forwarder<'_> {
    /// Signs the request if the backend's site requires it, and replaces `pool` if the bucket is in another region.
    /// `Ok(Err(_))` means that this backend cannot be used. `Err(_)` fails the whole request.
    pub(super) async fn sign_if_required(
        &mut self,
        signers: &SiteSigners,
        pool: &mut Rc<ConnectionPool>,
    ) -> Result<io::Result<()>, ForwardError> {
        let UpstreamRequest { request, edits, caller, .. } = *self.upstream_request;
        let time_limit = self.client.deadlines.timeouts.idle;
        self.signing = None;
        self.upload.set_chunk_signer(None, time_limit).await?;
        let Some(signer) = signers.for_site(&pool.backend.site) else { return Ok(Ok(())) };
        let must_sign = edits.signature_lines.is_some() || signer.signs_for(caller);
        if must_sign && request.is_presigned_url() {
            return Ok(Ok(()));
        }
        let locate =
            || signers.destination(signer, &pool.backend, request, &edits).map_err(reject_bad_request);
        let mut destination = locate()?;
        if !must_sign && request.signature().covers_host() {
            let signed = signers.address(&pool.backend, request, &edits).map_err(reject_bad_request)?;
            let destination = destination.at_client_address();
            self.signing = Some(Box::new(AttemptSigning { lines: None, destination, guess: None }));
            return Box::pin(self.require_client_host(signer, signed, pool)).await;
        }
        // A body may be too large to be sent again after a redirect.
        if request.framing != Framing::None && self.attempts.is_empty() {
            Box::pin(self.look_up_region(&destination, pool)).await;
            destination = locate()?;
        }
        let mut signing = AttemptSigning { lines: None, destination, guess: None };
        if must_sign {
            let signature =
                match self.compute_signature(signer, &signing.destination, pool.backend.tls.is_some()).await?
                {
                    Ok(signature) => signature,
                    Err(reason) => {
                        return Ok(Err(io::Error::other(format!("failed to sign the request: {reason}"))));
                    }
                };
            self.upload.set_chunk_signer(signature.chunks, time_limit).await?;
            (signing.lines, signing.guess) = (Some(signature.lines), signature.guess);
        }
        if let Some(host) = &signing.destination.other_endpoint {
            let resolving = pool.pool_for_host(host, &*signer.services.dns);
            let resolved = self.client.deadlines.with_total_timeout(resolving).await;
            match resolved.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into())) {
                Ok(other) => *pool = other,
                Err(error) => return Ok(Err(error)),
            }
        }
        self.signing = Some(Box::new(signing));
        Ok(Ok(()))
    }

    /// Refuses a request that must keep its host, unless the origin treats that host like the `signed` one.
    async fn require_client_host(
        &mut self,
        signer: &Sigv4Signer,
        signed: SignedAddress,
        pool: &ConnectionPool,
    ) -> Result<io::Result<()>, ForwardError> {
        let Some(hosts) = HostComparison::new(self.upstream_request.request, signed) else {
            return Ok(Ok(()));
        };
        let is_aws = pool.backend.host.as_deref().is_some_and(aws::is_s3_host);
        let mut verdict = if is_aws { Some(false) } else { signer.foreign_callers.verdict(&hosts) };
        if verdict.is_none()
            && let Some(own) = self.head_bucket(&hosts.at_own_host, None, pool).await
            && let Some(client) = self.head_bucket(&hosts.at_client_host, None, pool).await
        {
            verdict = signer.foreign_callers.judge(hosts, [&own, &client]);
        }
        match verdict {
            Some(true) => Ok(Ok(())),
            Some(false) => Err(ForwardError::Rejected(signer.refuse_foreign_caller())),
            None => Ok(Err(io::Error::other(
                "failed to find out whether it accepts a client's own signature; if this lasts, give that client \
                 the store's own endpoint",
            ))),
        }
    }

    async fn compute_signature(
        &mut self,
        signer: &Sigv4Signer,
        destination: &Destination,
        is_secure: bool,
    ) -> Result<Result<Signature, String>> {
        let UpstreamRequest { request, edits, signers, caller, .. } = *self.upstream_request;
        // Another sidecar of the cache's group has signed the request.
        if let Some(lines) = edits.signature_lines {
            return Ok(Ok(Signature { lines: lines.to_vec(), ..Signature::default() }));
        }
        let payload = match signer.payload_hash(request, caller, is_secure).map_err(reject_bad_request)? {
            PayloadHash::Precomputed(known_hash) => known_hash,
            PayloadHash::FromBody => match &self.body_hash {
                Some(hash) => hash.clone().into(),
                None => {
                    let hash = self.buffer_and_hash_body().await?;
                    self.body_hash.insert(hash).clone().into()
                }
            },
        };
        let edits = destination.address.apply(edits);
        match signer.credentials(caller).await {
            Ok(keys) => Ok(Ok(signer.sign(&keys, &destination.region, request, &edits, &payload, caller))),
            Err(reason) if signers.is_some_and(SiteSigners::lacks_pod_credentials) => {
                Err(ForwardError::Rejected(signer.reject(&reason)))
            }
            Err(reason) => Ok(Err(reason)),
        }
    }

    /// Learns from the response. Returns `true` if the request must be sent again, with another signature or to
    /// another region.
    pub(super) async fn must_sign_again(
        &mut self,
        pool: &ConnectionPool,
        backend: &mut BufferedStream,
    ) -> Result<bool> {
        let (Some(signers), Some(sent)) = (self.upstream_request.signers, self.signing.take()) else {
            return Ok(false);
        };
        let Some(signer) = signers.for_site(&pool.backend.site) else { return Ok(false) };
        if matches!(self.response.status, 400 | 403) && sent.lines.is_none() {
            self.explain_denial(signer, backend).await?;
        }
        if let Some(guess) = sent.guess.filter(|_| self.response.status == 403) {
            signer.reject_guess(guess);
            return Ok(!std::mem::replace(&mut self.has_changed_dialect, true) && self.can_replay_body());
        }
        Ok(self.try_change_region(signers, signer, &sent.destination, pool).await)
    }

    /// Explains the origin's error for a request that the sidecar has not signed. Adds the remedy if the caller may not
    /// know that it has reached this origin.
    async fn explain_denial(&mut self, signer: &Sigv4Signer, backend: &mut BufferedStream) -> Result<()> {
        // A presigned POST form has its signature in the body.
        self.client.peek_response_body(backend, self.response.framing, MAX_INSPECTED_BODY_BYTES).await;
        if let Some(explained) = signer.foreign_callers.explain_error(self.response, backend.input()) {
            return Err(ForwardError::Rejected(explained));
        }
        let (message, fix) = if matches!(self.upstream_request.caller, Caller::Foreign) {
            ("the store denies clients that have their own credentials", "check their permissions")
        } else {
            (
                "the store denies unsigned requests",
                "sign them, or use a listener with awsSigv4 and without asPod",
            )
        };
        if self.response.status == 403 {
            self.client.context.explain(Some(Cause::new(Code::ClientErrors, message, fix)));
        }
        Ok(())
    }

    /// Learns the bucket's region from the response. Returns `true` if the request must be sent there instead.
    async fn try_change_region(
        &mut self,
        signers: &SiteSigners,
        signer: &Sigv4Signer,
        sent: &Destination,
        pool: &ConnectionPool,
    ) -> bool {
        let UpstreamRequest { request, edits, .. } = *self.upstream_request;
        let Some(regions) = signer.regions.as_ref().filter(|_| sent.bucket.is_some()) else { return false };
        regions.learn(sent, self.response);
        if !matches!(self.response.status, 301 | 307 | 400) || self.has_changed_region {
            return false;
        }
        // `pool` may already be another region's, whereas the context has the site's own backend.
        let Some(selected) = self.client.context.backend.borrow().clone() else { return false };
        let locate = || signers.destination(signer, selected.backend(), request, &edits);
        if let Ok(destination) = locate() {
            Box::pin(self.look_up_region(&destination, pool)).await;
        }
        self.has_changed_region = locate().is_ok_and(|next| next.region != sent.region);
        self.has_changed_region && self.can_replay_body()
    }

    /// Sends HeadBucket if the bucket's region is unknown. Even a denial names it, and a failure leaves it unknown.
    async fn look_up_region(&mut self, destination: &Destination, pool: &ConnectionPool) {
        if let Some(address) = destination.bucket.as_ref().and_then(|bucket| bucket.lookup.as_ref()) {
            self.head_bucket(address, self.upstream_request.signers, pool).await;
        }
    }

    /// Sends a HEAD to the backend of `pool`, apart from the client's request.
    async fn head_bucket(
        &mut self,
        address: &SignedAddress,
        signers: Option<&SiteSigners>,
        pool: &ConnectionPool,
    ) -> Option<ResponseHead> {
        let mut request = RequestHead::default();
        request.parse(b"HEAD / HTTP/1.1\r\nHost: s3\r\n\r\n").ok()??;
        let edits = address.apply(RequestEdits::default());
        let lookup =
            UpstreamRequest { request: &request, edits, resume: None, signers, ..*self.upstream_request };
        let client =
            &mut Downstream::detached(self.client.deadlines.timeouts, Rc::clone(&self.client.context.peer));
        client.context.session_backend_id.set(Some(pool.backend.id));
        let upload = &mut RequestUpload::new(&request, &client.stream, 0);
        let mut response = ResponseHead::default();
        let forwarding = Box::pin(forward(self.upstream, client, None, upload, &lookup, &mut response));
        let exchange = self.client.deadlines.with_total_timeout(forwarding).await?.ok()?;
        exchange.finish(response.keep_alive);
        Some(response)
    }

    /// Buffers the whole request body and returns its hash. The body is then sent from memory.
    async fn buffer_and_hash_body(&mut self) -> Result<String> {
        if self.upload.is_awaiting_continue() {
            let written = self
                .client
                .stream
                .write_local_reply(b"HTTP/1.1 100 Continue\r\n\r\n", self.upstream_request.request);
            written.map_err(|_| ForwardError::ClientDisconnected)?;
            self.upload.record_continue_sent();
        }
        let time_limit = self.client.deadlines.timeouts.idle;
        match self.upload.buffer_body(&mut self.client.stream, MAX_SIGNED_BODY_BYTES, time_limit).await {
            Ok(body) => Ok(sign::sha256_hex(body)),
            Err(UploadError::TooLarge(max_bytes)) if max_bytes == MAX_SIGNED_BODY_BYTES as u64 => {
                Err(reject_bad_request(BadRequest::BodyTooLargeToSign))
            }
            Err(error) => Err(error.into()),
        }
    }
}

fn reject_bad_request(error: BadRequest) -> ForwardError {
    ForwardError::Rejected(error.into())
}
