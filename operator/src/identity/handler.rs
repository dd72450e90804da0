//! Handles `POST /v1/certificate`: parses the token and CSR, waits for a review slot, authenticates the token
//! and signs.
//!
//! Any client that can reach the port can send requests, so cheap checks come first and concurrent API server
//! calls are limited.

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{Request, State as Extract},
    http::{HeaderMap, header},
    response::{IntoResponse, Response},
    routing::post,
};
use crds::mesh::MeshCapture;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use jiff::Timestamp;
use kube::Client;
use operator_injection::{
    index::{Index, PodInfo},
    inject::mesh::PodMesh,
};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};

use super::{IdentitySigner, IssuerMetrics, bearer, csr, error::IssueCertError};

/// Maximum request body size. A CSR with an 8192-bit RSA key is 3 KiB.
const MAX_BODY_BYTES: usize = 16 << 10;
const BODY_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of concurrent TokenReviews. Further requests are queued.
const MAX_CONCURRENT_REVIEWS: usize = 32;
/// How long a request may wait for a TokenReview slot.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for one TokenReview, plus one pod lookup if the pod is not cached.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a meshed pod's certificate may wait for the kubelet to report the pod's address.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(3);

/// State for the endpoint that issues identity certificates.
pub struct IssuerState {
    /// Used for TokenReviews and to look up pods that are not cached yet.
    pub client: Client,
    pub index: Arc<Index>,
    pub signer: Arc<IdentitySigner>,
    pub metrics: IssuerMetrics,
}

struct HandlerState {
    state: IssuerState,
    review_permits: Semaphore,
}

/// Builds the router for the issuing endpoint.
pub fn router(state: IssuerState) -> Router {
    let shared = HandlerState { state, review_permits: Semaphore::new(MAX_CONCURRENT_REVIEWS) };
    Router::new().route("/v1/certificate", post(handle_certificate_request)).with_state(Arc::new(shared))
}

async fn handle_certificate_request(
    Extract(shared): Extract<Arc<HandlerState>>,
    request: Request,
) -> Response {
    let metrics = &shared.state.metrics;
    match issue_certificate(&shared, request).await {
        Ok(chain) => {
            metrics.issued.inc();
            ([(header::CONTENT_TYPE, "application/pem-certificate-chain")], chain).into_response()
        }
        Err(error) => {
            metrics.record_rejection(&error);
            error.into_response()
        }
    }
}

async fn issue_certificate(shared: &HandlerState, request: Request) -> Result<String, IssueCertError> {
    let token = bearer_token(request.headers()).ok_or(IssueCertError::MissingToken)?.to_owned();
    let body = Limited::new(request.into_body(), MAX_BODY_BYTES).collect();
    let body = match timeout(BODY_READ_TIMEOUT, body).await {
        Ok(Ok(collected)) => collected.to_bytes(),
        Ok(Err(error)) if error.is::<LengthLimitError>() => return Err(IssueCertError::BodyTooLarge),
        _ => return Err(IssueCertError::IncompleteBody),
    };
    let key = csr::parse(&body)?;
    let IssuerState { client, index, signer, .. } = &shared.state;
    let (subject, pod) = {
        let permit = timeout(QUEUE_TIMEOUT, shared.review_permits.acquire()).await;
        let _permit = permit.map_err(|_| IssueCertError::Overloaded)?;
        timeout(REVIEW_TIMEOUT, bearer::authenticate(client, index, &token))
            .await
            .map_err(|_| IssueCertError::ApiServer(None))??
    };
    wait_for_address(&shared.state, &pod).await;
    Ok(signer.sign(&subject, &key, Timestamp::now().as_second())?)
}

/// Waits until lookups know a meshed pod's address. Its application starts once the sidecar has a certificate,
/// and may then announce that address to its peers.
///
/// Only pods with a redirect container wait. In the others, the sidecar starts before the kubelet's first
/// report, which in turn precedes the sidecar's startup probe.
async fn wait_for_address(IssuerState { index, metrics, .. }: &IssuerState, pod: &PodInfo) {
    let redirects = PodMesh::from_annotations(&pod.annotations).capture.is_some_and(MeshCapture::redirects);
    if redirects && !index.api_health.outage().affects(&["pods"]) {
        let started = Instant::now();
        let _ = timeout(ADDRESS_TIMEOUT, index.addresses.wait_until(|book| book.knows_address_of(&pod.uid)))
            .await;
        metrics.address_wait.observe(started.elapsed().as_secs_f64());
    }
}

/// Extracts the bearer token from the `Authorization` header.
pub(crate) fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let token = token.trim();
    (scheme.eq_ignore_ascii_case("bearer") && !token.is_empty()).then_some(token)
}
