//! Signs requests with AWS Signature Version 4, using the credentials of the target site.
//!
//! The signature covers `Host`, `Content-Type` and the `x-amz-*` headers; proxies may change the others. A
//! presigned URL is forwarded unchanged, unless it has been [verified](caller).

mod addressing;
mod caller;
mod claim;
mod fill_key;
mod foreign;
mod regions;
mod sigv2;
mod sigv4;

use std::{
    borrow::Cow,
    env,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

use aws_credential_types::Credentials;
use crds::{
    config::{AwsSigv4, HttpListener},
    diagnosis::{Code, SidecarProblem},
    names::S3_LISTENER,
    s3_clients::BYPASSED_VARIABLE,
};
use jiff::{SignedDuration, Timestamp};
use sidecar_base::problem::Problem;
use sidecar_core::balance::Backend;
use sidecar_http_types::{
    message::{BadRequest, Framing, RequestEdits, RequestHead, ResponseHead},
    reply::{Rejection, S3Refusal},
};
use sidecar_net::dns::SystemDns;
use sidecar_s3_cache::credentials::{CredentialsEndpoint, EnvFrom, Principal, SigningCredentials};

use self::{
    addressing::S3Endpoints,
    caller::ClientKeys,
    foreign::ForeignCallers,
    regions::BucketRegions,
    sigv4::{
        ALGORITHM, CanonicalRequest, DATE_HEADER, Dialect, PAYLOAD_HEADER, PathStyle, SIGNED_CHUNKS,
        SigningKeys, TIME_FORMAT, TOKEN_HEADER, UNSIGNED_PAYLOAD, is_amz_header,
    },
};
pub(super) use self::{
    addressing::SignedAddress,
    caller::Caller,
    fill_key::{FillKey, hash_bucket},
    foreign::HostComparison,
    regions::Destination,
    sigv4::sha256_hex,
};
use crate::stream::{ChunkSigner, EMPTY_SHA256};

/// How long a request waits for the initial credentials.
const CREDENTIALS_TIMEOUT: Duration = Duration::from_secs(5);
/// Clock skew above this many seconds is compensated, because AWS services reject signatures with an
/// inaccurate timestamp.
const CLOCK_SKEW_THRESHOLD_SECS: i64 = 60;

/// The signing name of VPC Lattice, which accepts only unsigned payloads.
const VPC_LATTICE: &str = "vpc-lattice-svcs";

/// Services shared by the signers of all listeners.
#[derive(derive_more::Debug, Clone, Default)]
#[debug("SigningServices")]
pub struct SigningServices {
    pub credentials: Arc<CredentialsEndpoint>,
    /// Resolves the endpoints of other regions.
    pub dns: Arc<SystemDns>,
}

/// The signers of a listener, by site name.
#[derive(Debug, Default)]
pub(super) struct SiteSigners {
    sites: Vec<SignedSite>,
    /// The signer of a [`FillKey`], which applies to every site and keeps the client's host.
    fill: Option<Arc<Sigv4Signer>>,
    is_pod_endpoint: bool,
    /// Set if no container uses the listener, or if its cache serves other pods, which sign for themselves.
    may_lack_identity: bool,
    /// The variables of the pod's containers that conflict with this listener.
    client_conflicts: Vec<SidecarProblem>,
    client_keys: ClientKeys,
}

#[derive(Debug)]
struct SignedSite {
    name: String,
    signer: Arc<Sigv4Signer>,
    /// `None` for services other than S3.
    endpoints: Option<S3Endpoints>,
}

/// Signs requests to one site.
#[derive(Debug)]
pub(super) struct Sigv4Signer {
    settings: AwsSigv4,
    credentials: SigningCredentials,
    /// Set if requests follow their bucket to its region.
    pub(super) regions: Option<BucketRegions>,
    pub(super) services: SigningServices,
    /// How far the service's clock is ahead of ours. Negative if it is behind.
    clock_skew_secs: AtomicI64,
    keys: SigningKeys,
    /// Whether the service is thought to use [`Dialect::Minio`].
    is_like_minio: AtomicBool,
    pub(super) foreign_callers: ForeignCallers,
}

/// The header lines that sign a request, and the signer for its body if that has signed chunks.
#[derive(Debug, Default)]
pub(super) struct Signature {
    pub(super) lines: Vec<u8>,
    pub(super) chunks: Option<ChunkSigner>,
    pub(super) guess: Option<DialectGuess>,
}

/// Marks a signature that is valid in only one dialect, which may not be the service's.
#[derive(Debug, Clone, Copy)]
pub(super) struct DialectGuess(Dialect);

/// How the request body is represented in the signature.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PayloadHash<'a> {
    /// The payload hash is known without reading the body. It is the hash that the client declared, the hash
    /// of an empty body, or `UNSIGNED-PAYLOAD`.
    Precomputed(Cow<'a, str>),
    /// The whole body must be buffered and hashed.
    FromBody,
}

impl SiteSigners {
    /// Builds the signers, reusing those from `previous` whose settings are unchanged.
    pub(super) fn new(
        listener: &HttpListener,
        services: &SigningServices,
        previous: Option<&Self>,
    ) -> Result<Self, Vec<Problem>> {
        let mut signers = Vec::new();
        let mut problems = Vec::new();
        for (index, site) in listener.sites.iter().enumerate() {
            let Some(settings) = &site.aws_sigv4 else { continue };
            let existing = previous.and_then(|previous| previous.for_site(&site.name));
            let signer = match existing.filter(|existing| existing.settings == *settings) {
                Some(existing) => Ok(Arc::clone(existing)),
                None => Sigv4Signer::new(
                    format!("listener {} site {}", listener.name, site.name),
                    settings,
                    services,
                )
                .map(Arc::new),
            };
            match signer {
                Ok(signer) => signers.push(SignedSite {
                    name: site.name.clone(),
                    signer,
                    endpoints: settings.is_s3().then(|| S3Endpoints::new(listener, settings)),
                }),
                Err(problem) => problems.push(problem.with_path_prefix(&format!("sites[{index}].awsSigv4"))),
            }
        }
        if !problems.is_empty() {
            return Err(problems);
        }
        let group = listener.cache.as_ref().and_then(|cache| cache.group.as_ref());
        let is_pod_endpoint =
            signers.iter().filter(|site| site.signer.is_pod()).count() == listener.sites.len();
        let is_shorthand = is_pod_endpoint && listener.name == S3_LISTENER;
        Ok(Self {
            is_pod_endpoint,
            client_conflicts: if is_shorthand { EnvFrom::from_process().conflicts() } else { Vec::new() },
            may_lack_identity: group.is_some_and(|group| !group.readers.is_empty())
                || is_shorthand && env::var_os(BYPASSED_VARIABLE).is_some(),
            client_keys: match signers.iter().any(|site| site.signer.is_pod()) {
                true => ClientKeys::load(&services.credentials),
                false => ClientKeys::default(),
            },
            sites: signers,
            fill: None,
        })
    }

    /// Returns `true` if a site signs as the pod, so that each request's [`Caller`] must be identified.
    pub(super) fn distinguishes_callers(&self) -> bool {
        self.pod_signers().next().is_some()
    }

    /// Returns `true` if every site that has a signer replaces this caller's signature.
    pub(super) fn signs_for(&self, caller: &Caller) -> bool {
        self.sites.iter().all(|site| site.signer.signs_for(caller))
    }

    fn pod_signers(&self) -> impl Iterator<Item = &Arc<Sigv4Signer>> {
        self.sites.iter().map(|site| &site.signer).filter(|signer| signer.is_pod())
    }

    /// Returns `true` if all sites sign as the pod, and none has credentials.
    pub(super) fn lacks_pod_credentials(&self) -> bool {
        self.is_pod_endpoint && self.sites.iter().all(|site| site.signer.credentials.current().is_none())
    }

    /// Returns an error if a site cannot sign as the pod, and a warning for each conflict with a container.
    pub(super) fn problems(&self, subject: &str) -> Vec<SidecarProblem> {
        let failure = self
            .pod_signers()
            .filter(|signer| !self.may_lack_identity || signer.credentials.has_identity())
            .find_map(|signer| Some(signer.explain(&signer.credentials.failure()?)))
            .map(|problem| problem.into_status(Code::CredentialsUnavailable, subject));
        let refusal = self.pod_signers().find_map(|signer| signer.foreign_callers.problem(subject));
        failure.into_iter().chain(refusal).chain(self.client_conflicts.iter().cloned()).collect()
    }

    /// Returns the site's signer, or `None` if its requests are forwarded without signing.
    pub(super) fn for_site(&self, site: &str) -> Option<&Arc<Sigv4Signer>> {
        self.find(site).map(|site| &site.signer).or(self.fill.as_ref())
    }

    /// Returns the host and path with which a request is signed for `backend`.
    pub(super) fn address<D>(
        &self,
        backend: &Backend<D>,
        request: &RequestHead,
        edits: &RequestEdits<'_>,
    ) -> Result<SignedAddress, BadRequest> {
        if self.fill.is_some() {
            return Ok(SignedAddress::unchanged(request));
        }
        let endpoints = self.find(&backend.site).and_then(|site| site.endpoints.as_ref());
        SignedAddress::new(backend, endpoints, request, edits)
    }

    /// Like [`Self::address`], but in the region of the request's bucket, as far as that is known.
    pub(super) fn destination<D>(
        &self,
        signer: &Sigv4Signer,
        backend: &Backend<D>,
        request: &RequestHead,
        edits: &RequestEdits<'_>,
    ) -> Result<Destination, BadRequest> {
        let address = self.address(backend, request, edits)?;
        let region = signer.settings.region.clone();
        let mut destination = Destination { address, region, other_endpoint: None, bucket: None };
        if let Some(regions) = &signer.regions {
            let endpoint = backend.host.as_deref().unwrap_or_default().trim_end_matches('.');
            regions.direct(&mut destination, endpoint, request, edits);
        }
        Ok(destination)
    }

    /// Returns the header lines that sign a request without a body, for another sidecar to send.
    pub(super) async fn signature_lines<D>(
        &self,
        backend: &Backend<D>,
        request: &RequestHead,
        edits: &RequestEdits<'_>,
        caller: &Caller,
    ) -> Option<Vec<u8>> {
        let signer = self.for_site(&backend.site)?;
        let Destination { address, region, .. } = self.destination(signer, backend, request, edits).ok()?;
        let credentials = signer.credentials(caller).await.ok()?;
        Some(signer.sign(&credentials, &region, request, &address.apply(*edits), EMPTY_SHA256, caller).lines)
    }

    fn find(&self, name: &str) -> Option<&SignedSite> {
        self.sites.iter().find(|site| site.name == name)
    }
}

impl Sigv4Signer {
    fn new(label: String, settings: &AwsSigv4, services: &SigningServices) -> Result<Self, Problem> {
        Ok(Self {
            settings: settings.clone(),
            credentials: SigningCredentials::start(label, settings, &services.credentials)?,
            regions: (settings.as_pod && settings.is_s3()).then(|| BucketRegions::new(&settings.region)),
            services: services.clone(),
            clock_skew_secs: AtomicI64::new(0),
            keys: SigningKeys::default(),
            is_like_minio: AtomicBool::new(false),
            foreign_callers: ForeignCallers::new(),
        })
    }

    pub(super) fn is_pod(&self) -> bool {
        self.settings.as_pod
    }

    pub(super) fn signs_for(&self, caller: &Caller) -> bool {
        !self.is_pod() || caller.proof().is_some()
    }

    /// Returns the [`Principal`] that the caller's requests are signed as, or `None` if there are no credentials.
    pub(super) async fn principal(&self, caller: &Caller) -> Option<[u8; 32]> {
        Some(Principal::for_credentials(&*self.credentials(caller).await.ok()?).0)
    }

    /// Reports the refusal as a problem if the caller might succeed without the sidecar.
    pub(super) fn report_refusal(&self, refusal: S3Refusal) {
        use S3Refusal::{EarlyUrl, ExpiredSession, ExpiredUrl, TimeTooSkewed};
        if !matches!(refusal, EarlyUrl | ExpiredSession | ExpiredUrl | TimeTooSkewed) {
            self.foreign_callers.record(refusal);
        }
    }

    /// Returns the S3 error for a caller whose own signature cannot reach the origin, and reports it.
    pub(super) fn refuse_foreign_caller(&self) -> Rejection {
        self.report_refusal(S3Refusal::ForeignCredentials);
        let missing_identity = self.credentials.failure().filter(|_| !self.credentials.has_identity());
        missing_identity.map_or_else(|| S3Refusal::ForeignCredentials.into(), |reason| self.reject(&reason))
    }

    /// Returns the S3 error for a request that has no credentials. SDKs retry it only if that may help.
    pub(super) fn reject(&self, reason: &str) -> Rejection {
        let has_identity = self.credentials.has_identity();
        let rejection =
            Rejection::NoAwsCredentials { message: self.explain(reason).to_string(), has_identity };
        rejection.into_s3_error(if has_identity { "ServiceUnavailable" } else { "AccessDenied" })
    }

    fn explain(&self, reason: &str) -> Problem {
        let remedy = if self.credentials.has_identity() {
            "check the role and its trust policy, and that the pod can reach STS or the Pod Identity agent"
        } else {
            "give the pod keys or a role and recreate it (IRSA needs s3.anySessionActsAsPod), or set \
             awsCredentials or s3.credentialsSecret in the policy"
        };
        Problem::new(format!("the sidecar cannot sign requests: {reason}"), remedy)
    }

    /// Returns the credentials that sign for `caller`, or the reason why there are none.
    pub(super) async fn credentials(&self, caller: &Caller) -> Result<Arc<Credentials>, String> {
        match caller.proof().filter(|_| self.is_pod()).and_then(|proof| proof.credentials_for(self)) {
            Some(proven) => Ok(proven),
            None => self.credentials.get(CREDENTIALS_TIMEOUT).await,
        }
    }

    /// Decides how to sign the body. `secure` is `true` if it is sent over TLS.
    pub(super) fn payload_hash<'a>(
        &self,
        request: &'a RequestHead,
        caller: &'a Caller,
        secure: bool,
    ) -> Result<PayloadHash<'a>, BadRequest> {
        let presigned = caller.proof().and_then(|proof| proof.details.payload_hash.as_deref());
        let declared = presigned
            .filter(|_| request.framing != Framing::None)
            .or_else(|| str::from_utf8(request.fields.get(PAYLOAD_HEADER)?).ok());
        match declared {
            Some(hash) if self.settings.is_s3() && SIGNED_CHUNKS.contains(&hash) => {
                Ok(PayloadHash::Precomputed(hash.into()))
            }
            Some(hash) if hash.starts_with("STREAMING-AWS4") => Err(BadRequest::ChunkSignedBody),
            _ if self.settings.service == VPC_LATTICE => {
                Ok(PayloadHash::Precomputed(UNSIGNED_PAYLOAD.into()))
            }
            Some(hash) => Ok(PayloadHash::Precomputed(hash.into())),
            None if request.framing == Framing::None => Ok(PayloadHash::Precomputed(EMPTY_SHA256.into())),
            None if self.settings.is_s3() && (secure || self.settings.unsigned_payload) => {
                Ok(PayloadHash::Precomputed(UNSIGNED_PAYLOAD.into()))
            }
            None => Ok(PayloadHash::FromBody),
        }
    }

    /// Signs a request. `payload_hash` represents the body.
    pub(super) fn sign(
        &self,
        credentials: &Arc<Credentials>,
        region: &str,
        request: &RequestHead,
        edits: &RequestEdits<'_>,
        payload_hash: &str,
        caller: &Caller,
    ) -> Signature {
        let edits = RequestEdits { signature_lines: Some(&[]), ..*edits };
        let time = self.service_time().strftime(TIME_FORMAT).to_string();
        let mut headers = vec![(Cow::from("host"), request.upstream_host(&edits))];
        request.for_each_http2_field(edits, |field| {
            if is_signed_header(field.name, field.value) {
                headers.push((String::from_utf8_lossy(field.name).to_ascii_lowercase().into(), field.value));
            }
        });
        // The client's `x-amz-content-sha256` header was removed earlier, so if the header is present now, a
        // route has set it. Use that value unchanged.
        let route_payload = headers.iter().find(|(name, _)| name == PAYLOAD_HEADER);
        let route_payload = route_payload.and_then(|(_, value)| str::from_utf8(value).ok());
        // S3, Glacier, OpenSearch Serverless and VPC Lattice require that header, and other services accept it.
        let added = [
            (DATE_HEADER, Some(time.as_str())),
            (PAYLOAD_HEADER, route_payload.is_none().then_some(payload_hash)),
            (TOKEN_HEADER, credentials.session_token()),
        ];
        let mut lines = String::with_capacity(512);
        for (name, value) in added.into_iter().filter_map(|(name, value)| Some((name, value?))) {
            lines.extend([name, ": ", value, "\r\n"]);
            headers.push((name.into(), value.as_bytes()));
        }
        headers.sort_by(|(one, _), (other, _)| one.cmp(other));
        let mut names: Vec<&str> = headers.iter().map(|(name, _)| &**name).collect();
        names.dedup();
        let details = caller.proof().map(|proof| &proof.details);
        let guessed = if self.is_like_minio.load(Relaxed) { Dialect::Minio } else { Dialect::Aws };
        let known = details.and_then(|details| details.dialect);
        let canonical = CanonicalRequest {
            method: request.method(),
            target: edits.path.unwrap_or_else(|| request.path()),
            headers: &headers,
            header_names: &names.join(";"),
            payload_hash: route_payload.unwrap_or(payload_hash),
            path_style: if self.settings.is_s3() { PathStyle::S3 } else { PathStyle::Normalized },
            dialect: known.unwrap_or(guessed),
        };
        let scope = [&time[..8], region, &self.settings.service, "aws4_request"].join("/");
        let key = self.keys.get(credentials, &scope);
        let signature = hex::encode(key.sign(&time, &canonical));
        lines.extend([
            "authorization: ",
            ALGORITHM,
            " Credential=",
            credentials.access_key_id(),
            "/",
            &scope,
        ]);
        lines.extend([", SignedHeaders=", canonical.header_names, ", Signature=", &signature, "\r\n"]);
        let chunks = SIGNED_CHUNKS.contains(&canonical.payload_hash).then(|| {
            ChunkSigner::new(key.chain(&time, signature), details.and_then(|details| details.chunks.clone()))
        });
        let is_guess = known.is_none() && self.settings.is_s3() && canonical.depends_on_dialect();
        Signature { lines: lines.into_bytes(), chunks, guess: is_guess.then_some(DialectGuess(guessed)) }
    }

    /// Tries the other dialect from now on, because the service has rejected a signature with this guess.
    pub(super) fn reject_guess(&self, DialectGuess(dialect): DialectGuess) {
        self.is_like_minio.store(dialect == Dialect::Aws, Relaxed);
    }

    /// Looks for the usual causes of a 403: keys that have been replaced, and a wrong clock.
    pub(super) fn record_denial(&self, response: &ResponseHead) {
        self.credentials.reload_keys();
        self.update_clock_skew(response);
    }

    fn update_clock_skew(&self, response: &ResponseHead) {
        let date = response.fields.get("date").and_then(|date| str::from_utf8(date).ok());
        let Some(date) = date.and_then(|date| httpdate::parse_http_date(date).ok()) else { return };
        let skew = match date.duration_since(SystemTime::now()) {
            Ok(skew) => skew.as_secs() as i64,
            Err(behind) => -(behind.duration().as_secs() as i64),
        };
        let skew = if skew.abs() > CLOCK_SKEW_THRESHOLD_SECS { skew } else { 0 };
        if self.clock_skew_secs.swap(skew, Relaxed) != skew && skew != 0 {
            tracing::warn!(
                seconds = skew,
                "clock differs from the service that requests are signed for; correct this machine's clock"
            );
        }
    }

    fn service_time(&self) -> Timestamp {
        let now = Timestamp::now();
        now.checked_add(SignedDuration::from_secs(self.clock_skew_secs.load(Relaxed))).unwrap_or(now)
    }

    /// Returns the local and the service's time as Unix time. An SDK may have adjusted itself to the latter.
    fn clocks(&self) -> [i64; 2] {
        let now = Timestamp::now().as_second();
        [now, now + self.clock_skew_secs.load(Relaxed)]
    }
}

fn is_signed_header(name: &[u8], value: &[u8]) -> bool {
    // Some proxies drop empty headers.
    is_amz_header(name) || name.eq_ignore_ascii_case(b"content-type") && !value.is_empty()
}

#[cfg(test)]
mod tests;
