//! Signs requests with AWS Signature Version 4, using the credentials of the target site.
//!
//! The signature covers `Host`, `Content-Type` and the `x-amz-*` headers; proxies may change the others. A
//! presigned URL is forwarded unchanged, unless a filter has removed its signature.

mod addressing;
mod fill_key;
mod regions;

use std::{
    borrow::Cow,
    env, fmt,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

use aws_credential_types::Credentials;
use aws_sigv4::{
    http_request::{
        PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SigningSettings,
        UriPathNormalizationMode, sign,
    },
    sign::v4,
};
use crds::{
    config::{AwsSigv4, HttpListener},
    diagnosis::{Code, SidecarProblem},
    names::S3_LISTENER,
    s3_clients::BYPASSED_VARIABLE,
};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_decode, percent_encode};
use sha2::{Digest, Sha256};
use sidecar_base::problem::Problem;
use sidecar_core::balance::Backend;
use sidecar_http_types::{
    message::{BadRequest, Framing, RequestEdits, RequestHead, ResponseHead},
    reply::Rejection,
};
use sidecar_net::dns::SystemDns;
use sidecar_s3_cache::credentials::{CredentialsEndpoint, EnvFrom, Principal, SigningCredentials};

use self::{addressing::S3Endpoints, regions::BucketRegions};
pub(super) use self::{addressing::SignedAddress, fill_key::FillKey, regions::Destination};
use crate::stream::ChunkSigner;

/// Characters that are percent-encoded in the canonical path.
const PATH_ENCODE_SET: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// Characters that may occur in a request's query but are invalid in a URL.
const QUERY_ENCODE_SET: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'<').add(b'>');
/// How long a request waits for the initial credentials.
const CREDENTIALS_TIMEOUT: Duration = Duration::from_secs(5);
/// Clock skew above this many seconds is compensated, because AWS services reject signatures with an
/// inaccurate timestamp.
const CLOCK_SKEW_THRESHOLD_SECS: i64 = 60;

const UNSIGNED_PAYLOAD: &str = "UNSIGNED-PAYLOAD";
const SIGNED_CHUNKS: [&str; 2] =
    ["STREAMING-AWS4-HMAC-SHA256-PAYLOAD", "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER"];
const PAYLOAD_HEADER: &str = "x-amz-content-sha256";

/// The signing name of VPC Lattice, which accepts only unsigned payloads.
const VPC_LATTICE: &str = "vpc-lattice-svcs";

/// Services shared by the signers of all listeners.
#[derive(Clone, Default)]
pub struct SigningServices {
    pub credentials: Arc<CredentialsEndpoint>,
    /// Resolves the endpoints of other regions.
    pub dns: Arc<SystemDns>,
}

impl fmt::Debug for SigningServices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SigningServices").finish_non_exhaustive()
    }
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
}

/// The header lines that sign a request, and the signer for its body if that has signed chunks.
#[derive(Debug, Default)]
pub(super) struct Signature {
    pub(super) lines: Vec<u8>,
    pub(super) chunks: Option<ChunkSigner>,
}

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
            sites: signers,
            fill: None,
        })
    }

    /// Returns `true` if all sites sign as the pod.
    pub(super) fn is_pod_endpoint(&self) -> bool {
        self.is_pod_endpoint
    }

    /// Returns `true` if all sites sign as the pod, and none has credentials.
    pub(super) fn lacks_pod_credentials(&self) -> bool {
        self.is_pod_endpoint && self.sites.iter().all(|site| site.signer.credentials.current().is_none())
    }

    /// Returns an error if a site cannot sign as the pod, and a warning for each conflict with a container.
    pub(super) fn problems(&self, subject: &str) -> Vec<SidecarProblem> {
        let signers = self.sites.iter().map(|site| &site.signer);
        let failure = signers
            .filter(|signer| {
                signer.is_pod() && (!self.may_lack_identity || signer.credentials.has_identity())
            })
            .find_map(|signer| Some(signer.explain(&signer.credentials.failure()?)))
            .map(|problem| problem.into_status(Code::CredentialsUnavailable, subject));
        failure.into_iter().chain(self.client_conflicts.iter().cloned()).collect()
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
    ) -> Option<Vec<u8>> {
        let signer = self.for_site(&backend.site)?;
        let Destination { address, region, .. } = self.destination(signer, backend, request, edits).ok()?;
        let credentials = signer.credentials().await.ok()?;
        let signature = signer.sign(&credentials, &region, request, &address.apply(*edits), &sha256_hex(&[]));
        Some(signature.ok()?.lines)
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
        })
    }

    pub(super) fn is_pod(&self) -> bool {
        self.settings.as_pod
    }

    /// Returns the [`Principal`] that requests are signed as, or `None` while there are no credentials.
    pub(super) fn principal(&self) -> Option<[u8; 32]> {
        self.credentials.current().map(|credentials| Principal::for_credentials(&credentials).0)
    }

    /// Like [`Self::principal`], but waits for the initial credentials.
    pub(super) async fn wait_for_principal(&self) -> Option<[u8; 32]> {
        self.credentials().await.ok()?;
        self.principal()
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
            "give its ServiceAccount a role with IRSA or EKS Pod Identity and recreate the pod, or set \
             awsCredentials or s3.credentialsSecret in the policy"
        };
        Problem::new(format!("the sidecar cannot sign requests: {reason}"), remedy)
    }

    /// Returns `true` for a presigned POST of the pod, whose form has a signature that is valid for any host.
    pub(super) fn keeps_form_signature(&self, request: &RequestHead) -> bool {
        self.is_pod()
            && request.method() == b"POST"
            && !request.path().contains(&b'?')
            && request.fields.get("content-type").is_some_and(|kind| kind.starts_with(b"multipart/form-data"))
    }

    /// Returns the current credentials, or the reason why there are none.
    pub(super) async fn credentials(&self) -> Result<Arc<Credentials>, String> {
        self.credentials.get(CREDENTIALS_TIMEOUT).await
    }

    /// Decides how to sign the body. `secure` is `true` if it is sent over TLS.
    pub(super) fn payload_hash<'a>(
        &self,
        request: &'a RequestHead,
        secure: bool,
    ) -> Result<PayloadHash<'a>, BadRequest> {
        let declared = request.fields.get(PAYLOAD_HEADER).and_then(|hash| str::from_utf8(hash).ok());
        match declared {
            Some(hash) if self.settings.is_s3() && SIGNED_CHUNKS.contains(&hash) => {
                Ok(PayloadHash::Precomputed(hash.into()))
            }
            Some(hash) if hash.starts_with("STREAMING-AWS4") => Err(BadRequest::ChunkSignedBody),
            _ if self.settings.service == VPC_LATTICE => {
                Ok(PayloadHash::Precomputed(UNSIGNED_PAYLOAD.into()))
            }
            Some(hash) => Ok(PayloadHash::Precomputed(hash.into())),
            None if request.framing == Framing::None => Ok(PayloadHash::Precomputed(sha256_hex(&[]).into())),
            None if self.settings.is_s3() && (secure || self.settings.unsigned_payload) => {
                Ok(PayloadHash::Precomputed(UNSIGNED_PAYLOAD.into()))
            }
            None => Ok(PayloadHash::FromBody),
        }
    }

    /// Signs a request. `payload_hash` represents the body.
    pub(super) fn sign(
        &self,
        credentials: &Credentials,
        region: &str,
        request: &RequestHead,
        edits: &RequestEdits<'_>,
        payload_hash: &str,
    ) -> Result<Signature, String> {
        sign_request(&self.settings, region, self.service_time(), credentials, request, edits, payload_hash)
    }

    /// Updates the clock skew from the `Date` header of a response that rejected a request.
    pub(super) fn update_clock_skew(&self, response: &ResponseHead) {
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

    fn service_time(&self) -> SystemTime {
        let skew = self.clock_skew_secs.load(Relaxed);
        let offset = Duration::from_secs(skew.unsigned_abs());
        if skew < 0 { SystemTime::now() - offset } else { SystemTime::now() + offset }
    }
}

fn sign_request(
    settings: &AwsSigv4,
    region: &str,
    now: SystemTime,
    credentials: &Credentials,
    request: &RequestHead,
    edits: &RequestEdits<'_>,
    payload_hash: &str,
) -> Result<Signature, String> {
    let edits = RequestEdits { signature_lines: Some(&[]), ..*edits };
    let (method, host) =
        [request.method(), request.upstream_host(&edits)].map(String::from_utf8_lossy).into();
    let mut fields = Vec::new();
    request.for_each_http2_field(edits, |field| {
        if is_signed_header(field.name, field.value) {
            fields.push((String::from_utf8_lossy(field.name), canonical_value(field.value)));
        }
    });
    // The client's `x-amz-content-sha256` header was removed earlier, so if the header is present now, a
    // route has set it. Use that value unchanged.
    let route_payload = fields.iter().find(|(name, _)| name.eq_ignore_ascii_case(PAYLOAD_HEADER));
    let payload_hash = route_payload.map_or(payload_hash, |(_, value)| value);
    let signing_settings = signing_settings(route_payload.is_none());
    let fields = fields.iter().map(|(name, value)| (&**name, value.as_str()));
    let target = canonical_target(edits.path.unwrap_or_else(|| request.path()), settings.is_s3());
    let url = format!("https://{host}{target}");
    let identity = credentials.clone().into();
    let params = v4::SigningParams::builder().identity(&identity).region(region);
    let params = params.name(&settings.service).time(now).settings(signing_settings).build();
    let params = params.map_err(|error| error.to_string())?.into();
    let body = SignableBody::Precomputed(payload_hash.to_owned());
    let signable = SignableRequest::new(&method, url, fields.chain([("host", &*host)]), body);
    let signed = sign(signable.map_err(|error| error.to_string())?, &params);
    let (instructions, signature) = signed.map_err(|error| error.to_string())?.into_parts();
    let mut lines = Vec::new();
    for (name, value) in instructions.headers() {
        lines.extend([name, ": ", value, "\r\n"].into_iter().flat_map(str::bytes));
    }
    let chunks = SIGNED_CHUNKS.contains(&payload_hash).then(|| {
        let service = &settings.service;
        let key = v4::generate_signing_key(credentials.secret_access_key(), now, region, service);
        let time_and_date =
            jiff::Timestamp::try_from(now).unwrap_or_default().strftime("%Y%m%dT%H%M%SZ\n%Y%m%d");
        ChunkSigner::new(key.as_ref(), format!("{time_and_date}/{region}/{service}/aws4_request"), signature)
    });
    Ok(Signature { lines, chunks })
}

fn is_signed_header(name: &[u8], value: &[u8]) -> bool {
    name.get(..6).is_some_and(|prefix| prefix.eq_ignore_ascii_case(b"x-amz-"))
        // Some proxies drop empty headers.
        || name.eq_ignore_ascii_case(b"content-type") && !value.is_empty()
}

/// Collapses runs of spaces and tabs into one space. The `aws-sigv4` crate only collapses spaces.
fn canonical_value(value: &[u8]) -> String {
    String::from_utf8_lossy(value).split_ascii_whitespace().collect::<Vec<_>>().join(" ")
}

fn signing_settings(add_payload_header: bool) -> SigningSettings {
    let mut settings = SigningSettings::default();
    // Stop `aws-sigv4` from changing the path that `canonical_target` returns.
    settings.percent_encoding_mode = PercentEncodingMode::Single;
    settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
    if add_payload_header {
        // S3, Glacier, OpenSearch Serverless and VPC Lattice require the `x-amz-content-sha256` header, and
        // other services accept it.
        settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;
    }
    settings
}

/// Returns the hex-encoded SHA-256 hash of `body`.
pub(super) fn sha256_hex(body: &[u8]) -> String {
    hex::encode(Sha256::digest(body))
}

/// Returns the canonical path, followed by the query in a form that `aws-sigv4` can parse.
///
/// S3 decodes the path and encodes it again. Other services normalize the path and encode it without decoding
/// it first, so `%2F` becomes `%252F`.
fn canonical_target(target: &[u8], is_s3: bool) -> String {
    let (path, query) = match memchr::memchr(b'?', target) {
        Some(at) => (&target[..at], Some(&target[at + 1..])),
        None => (target, None),
    };
    let path = if is_s3 { percent_decode(path).collect() } else { normalize_path(path) };
    let slash = if path.starts_with(b"/") { "" } else { "/" };
    let query =
        query.map(|query| format!("?{}", percent_encode(query, QUERY_ENCODE_SET))).unwrap_or_default();
    format!("{slash}{}{query}", percent_encode(&path, PATH_ENCODE_SET))
}

/// Removes empty segments, dot segments and the leading slash. `/a/.` ends up without a trailing slash, which
/// matches botocore but differs from `aws-sigv4`.
fn normalize_path(path: &[u8]) -> Vec<u8> {
    let mut segments: Vec<&[u8]> = Vec::new();
    for segment in path.split(|byte| *byte == b'/') {
        match segment {
            b"" | b"." => {}
            b".." => _ = segments.pop(),
            _ => segments.push(segment),
        }
    }
    if path.ends_with(b"/") {
        segments.push(b"");
    }
    segments.join(&b'/')
}

#[cfg(test)]
mod tests {
    use crds::config::AwsKeyFiles;
    use proptest::prelude::*;

    use super::*;

    fn signer(service: &str) -> (Sigv4Signer, tempfile::TempDir) {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let path = directory.path().join(name);
            std::fs::write(&path, text).unwrap();
            Some(path.to_str().unwrap().to_owned())
        };
        let keys = AwsKeyFiles { access_key_file: file("a", "key"), secret_key_file: file("b", "secret") };
        let settings = AwsSigv4 { service: service.to_owned(), ..AwsSigv4::new("eu-central-1", keys) };
        (Sigv4Signer::new("test".to_owned(), &settings, &SigningServices::default()).unwrap(), directory)
    }

    fn request(text: &str) -> RequestHead {
        let mut request = RequestHead::default();
        request.parse(text.as_bytes()).unwrap().unwrap();
        request
    }

    #[tokio::test]
    async fn replaces_client_signature_and_covers_amz_headers() {
        let (signer, _directory) = signer("s3");
        let request = request(
            "PUT /bucket/a(b)?x=1 HTTP/1.1\r\nHost: localhost:9000\r\nAuthorization: AWS4-HMAC-SHA256 Credential=test/a, \
             SignedHeaders=host;x-amz-date, Signature=b\r\nX-Amz-Date: old\r\nX-Amz-Acl: private\r\nContent-Length: 3\r\n\r\n",
        );
        let edits = RequestEdits { host: Some("s3.example.com"), ..RequestEdits::default() };
        let keys = signer.credentials().await.unwrap();
        let lines = signer.sign(&keys, "eu-central-1", &request, &edits, UNSIGNED_PAYLOAD).unwrap().lines;
        let mut written = Vec::new();
        request.write(&mut written, RequestEdits { signature_lines: Some(&lines), ..edits });
        let written = String::from_utf8(written).unwrap();
        assert_eq!(written.matches("uthorization: ").count(), 1, "{written}");
        for part in [
            "PUT /bucket/a(b)?x=1 HTTP/1.1\r\nHost: s3.example.com\r\n",
            "X-Amz-Acl: private\r\n",
            "SignedHeaders=host;x-amz-acl;x-amz-content-sha256;x-amz-date",
            "x-amz-content-sha256: UNSIGNED-PAYLOAD\r\n",
        ] {
            assert!(written.contains(part), "{part} in {written}");
        }
        assert!(!written.contains("X-Amz-Date: old"), "{written}");
    }

    #[test]
    fn s3_encodes_path_once() {
        for (sent, signed) in [
            ("/a b", "/a%20b"),
            ("/a%20b/c+d", "/a%20b/c%2Bd"),
            ("/a//b/../c", "/a//b/../c"),
            ("/(%e4)?x=a+b&y=%20", "/%28%E4%29?x=a+b&y=%20"),
            ("?list-type=2", "/?list-type=2"),
        ] {
            assert_eq!(canonical_target(sent.as_bytes(), true), signed, "{sent}");
        }
    }

    #[test]
    fn other_services_encode_path_twice() {
        for (sent, signed) in [
            ("/logs-*,a:b@c", "/logs-%2A%2Ca%3Ab%40c"),
            ("/a%2Fb%20c", "/a%252Fb%2520c"),
            ("//a/./b/../c/", "/a/c/"),
            ("/a/.", "/a"),
            ("/../", "/"),
            ("?a=b", "/?a=b"),
        ] {
            assert_eq!(canonical_target(sent.as_bytes(), false), signed, "{sent}");
        }
    }

    #[tokio::test]
    async fn hashes_body_only_when_required() {
        let put = |lines: &str| request(&format!("PUT /a HTTP/1.1\r\nHost: a\r\n{lines}\r\n"));
        let precomputed = |text: &str| Ok(PayloadHash::Precomputed(text.to_owned().into()));
        let (s3, _files) = signer("s3");
        let (search, _search_files) = signer("es");
        let body = "Content-Length: 3\r\n";
        assert_eq!(s3.payload_hash(&put(body), true), precomputed(UNSIGNED_PAYLOAD));
        assert_eq!(s3.payload_hash(&put(body), false), Ok(PayloadHash::FromBody));
        assert_eq!(search.payload_hash(&put(body), true), Ok(PayloadHash::FromBody));
        assert_eq!(search.payload_hash(&put(""), true), precomputed(&sha256_hex(b"")));
        for (declared, expected) in [
            ("STREAMING-UNSIGNED-PAYLOAD-TRAILER", precomputed("STREAMING-UNSIGNED-PAYLOAD-TRAILER")),
            ("abc", precomputed("abc")),
            (SIGNED_CHUNKS[0], precomputed(SIGNED_CHUNKS[0])),
            ("STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD", Err(BadRequest::ChunkSignedBody)),
        ] {
            let lines = format!("{body}X-Amz-Content-Sha256: {declared}\r\n");
            assert_eq!(s3.payload_hash(&put(&lines), false), expected, "{declared}");
        }
    }

    #[tokio::test]
    async fn corrects_clock_skew_from_date_header() {
        let (signer, _directory) = signer("s3");
        let respond = |ahead: u64| {
            let date = httpdate::fmt_http_date(SystemTime::now() + Duration::from_secs(ahead));
            let mut response = ResponseHead::default();
            let text = format!("HTTP/1.1 403 Forbidden\r\nDate: {date}\r\nContent-Length: 0\r\n\r\n");
            response.parse(text.as_bytes(), &request("GET / HTTP/1.1\r\nHost: a\r\n\r\n")).unwrap().unwrap();
            response
        };
        let ahead =
            || signer.service_time().duration_since(SystemTime::now()).map_or(0, |ahead| ahead.as_secs());
        signer.update_clock_skew(&respond(3600));
        assert!((3598..=3600).contains(&ahead()), "{}", ahead());
        signer.update_clock_skew(&respond(3));
        assert_eq!(ahead(), 0);
    }

    #[tokio::test]
    async fn each_site_uses_own_credentials() {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str| {
            let path = directory.path().join(name);
            std::fs::write(&path, name).unwrap();
            Some(path.to_str().unwrap().to_owned())
        };
        let signers = |credentials: [&str; 2], previous: Option<&SiteSigners>| {
            let sites = ["near", "far"].into_iter().zip(credentials).map(|(name, key)| {
                let credentials = AwsKeyFiles { access_key_file: file(key), secret_key_file: file("secret") };
                let aws_sigv4 = Some(AwsSigv4::new("eu-central-1", credentials));
                crds::config::Site { aws_sigv4, ..crds::config::Site::new(name, Vec::new()) }
            });
            SiteSigners::new(
                &HttpListener::new("web", 80, sites.collect()),
                &SigningServices::default(),
                previous,
            )
            .unwrap()
        };
        let first = signers(["a", "b"], None);
        let second = signers(["a", "c"], Some(&first));
        for (signers, site, expected) in
            [(&first, "near", "a"), (&first, "far", "b"), (&second, "near", "a"), (&second, "far", "c")]
        {
            let credentials = signers.for_site(site).unwrap().credentials().await.unwrap();
            assert_eq!(credentials.access_key_id(), expected, "{site}");
        }
        assert!(first.for_site("other").is_none());
    }

    proptest! {
        /// No client input may panic the worker thread.
        #[test]
        fn signing_arbitrary_requests_never_panics(
            target in "[/?*a%+#\\[\"{}<>=&;:@!~^|`-]{1,30}",
            host in "[a.:%\\[\\]_!$&'()*+;=~-]{0,12}",
            value in proptest::collection::vec(any::<u8>(), 0..12),
            service in "s3|es",
        ) {
            let value: Vec<u8> = value.into_iter().filter(|byte| !b"\r\n\0".contains(byte)).collect();
            let head = [format!("GET /{target} HTTP/1.1\r\nHost: {host}\r\nX-Amz-A: ").as_bytes(), &value, b"\r\n\r\n"].concat();
            let mut request = RequestHead::default();
            if !matches!(request.parse(&head), Ok(Some(_))) {
                return Ok(());
            }
            let settings = AwsSigv4 { service, ..AwsSigv4::new("us-east-1", AwsKeyFiles::default()) };
            let keys = Credentials::new("key", "secret", Some("token".to_owned()), None, "test");
            let edits = RequestEdits::default();
            if let Ok(Signature { lines, .. }) = sign_request(&settings, "a", SystemTime::UNIX_EPOCH, &keys, &request, &edits, UNSIGNED_PAYLOAD) {
                let mut written = Vec::new();
                request.write(&mut written, RequestEdits { signature_lines: Some(&lines), ..edits });
                let mut reparsed = RequestHead::default();
                prop_assert_eq!(reparsed.parse(&written), Ok(Some(written.len())));
                prop_assert_eq!(reparsed.fields.get_all("authorization").count(), 1);
            }
        }
    }
}
