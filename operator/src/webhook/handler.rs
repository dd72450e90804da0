//! Handles `POST /inject`: checks the content type, reads the body within the memory budget, and responds
//! with the injection decision. Each entry in the webhook configurations has its own path.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{
    Router,
    body::Body,
    extract::{ConnectInfo, Request, State as Extract},
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
    routing::post,
};
use bytes::BytesMut;
use http_body_util::BodyExt;
use operator_diagnosis::errors::format_error_chain;
use operator_injection::inject::{
    self, InjectDecision, cluster::ClusterInfo, openshift, restored_pod::admit_before_policy,
    services::ServiceInfoSource,
};
use tokio::{sync::Semaphore, time::timeout};
use tracing::{debug, info, warn};

use super::{
    WebhookState,
    body_memory::{BodyMemoryBudget, MemoryReservation},
    metrics::{AdmissionOutcome, RejectionReason},
    policy_warnings::warnings_for_policy,
    review::{AdmissionRequest, ReviewResponse},
    uncached_services::MissTrackingServices,
};

type Result<T, E = HttpError> = std::result::Result<T, E>;

/// Maximum size of an AdmissionReview. API requests can be 3 MiB, and a review may contain the object twice.
const MAX_BODY_BYTES: usize = 8 << 20;
/// Maximum combined size of all in-flight request bodies.
const MAX_TOTAL_BODY_BYTES: usize = 4 * MAX_BODY_BYTES;
/// Like [`MAX_TOTAL_BODY_BYTES`], for one client IP. Several API servers may share an IP.
const MAX_BODY_BYTES_PER_IP: usize = MAX_TOTAL_BODY_BYTES / 2;
/// Timeout for reading the whole request body.
const BODY_READ_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for reserving memory for one body frame.
const MEMORY_WAIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for listing policies from the API server. Must be below the webhook's own 5 s timeout.
const POLICY_FETCH_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for fetching a namespace whose ID ranges are not cached yet.
const NAMESPACE_FETCH_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of concurrent policy list requests.
const MAX_CONCURRENT_POLICY_FETCHES: usize = 16;

/// The admission mode that the request path selects.
#[derive(Debug, Clone, Copy, Default)]
struct AdmissionMode {
    /// The namespace opts in pods that have no inject annotation.
    namespace_opt_in: bool,
    /// Pods that would be denied are admitted with a warning.
    warn_only: bool,
}

/// State shared by all routes.
struct HandlerState {
    state: WebhookState,
    body_memory: BodyMemoryBudget,
    policy_fetch_permits: Semaphore,
    /// Limits predictions to one at a time, which leaves the other threads to pods.
    prediction_permit: Arc<Semaphore>,
}

/// Builds the webhook's router.
pub fn router(state: WebhookState) -> Router {
    let memory = BodyMemoryBudget::new(MAX_TOTAL_BODY_BYTES, MAX_BODY_BYTES_PER_IP);
    let shared = HandlerState {
        state,
        body_memory: memory,
        policy_fetch_permits: Semaphore::new(MAX_CONCURRENT_POLICY_FETCHES),
        prediction_permit: Arc::new(Semaphore::new(1)),
    };
    let inject =
        |mode| post(move |Extract(shared): Extract<Arc<HandlerState>>, request| admit(shared, mode, request));
    Router::new()
        .route("/inject", inject(AdmissionMode::default()))
        .route("/inject/warn", inject(AdmissionMode { namespace_opt_in: false, warn_only: true }))
        .route("/inject/namespace", inject(AdmissionMode { namespace_opt_in: true, warn_only: false }))
        .route("/inject/namespace/warn", inject(AdmissionMode { namespace_opt_in: true, warn_only: true }))
        .route("/policies", post(admit_policy))
        .with_state(Arc::new(shared))
}

/// Handles `POST /policies`. The admission metrics leave these requests out, because they describe pods.
async fn admit_policy(Extract(shared): Extract<Arc<HandlerState>>, request: Request) -> Response {
    let response = async {
        let (body, _memory) = read_request(&shared, request).await?;
        let admission = parse_review(&body)?;
        let warnings = warnings_for_policy(&shared.state, &shared.prediction_permit, &admission).await;
        encode_response(Ok(ReviewResponse::allow_policy(&admission, warnings)))
    };
    response.await.unwrap_or_else(|error| reject(&shared, &error))
}

async fn admit(shared: Arc<HandlerState>, mode: AdmissionMode, request: Request) -> Response {
    let metrics = &shared.state.metrics;
    let started = Instant::now();
    metrics.in_flight.inc();
    let response = respond(&shared, mode, request).await;
    metrics.in_flight.dec();
    metrics.duration.observe(started.elapsed().as_secs_f64());
    response.unwrap_or_else(|error| reject(&shared, &error))
}

fn reject(shared: &HandlerState, error: &HttpError) -> Response {
    shared.state.metrics.record_rejection(error.reason);
    debug!(status = error.status.as_u16(), message = error.message, "rejected webhook request");
    (error.status, format!("{}\n", error.message)).into_response()
}

/// A plain HTTP error response, sent instead of an AdmissionReview.
#[derive(derive_ctor::ctor)]
struct HttpError {
    status: StatusCode,
    reason: RejectionReason,
    #[ctor(into)]
    message: String,
}

/// Validates the headers and reads the body. Returns it with its memory reservation.
async fn read_request(shared: &HandlerState, request: Request) -> Result<(BytesMut, MemoryReservation)> {
    if !is_json(request.headers()) {
        let message = "the content type must be application/json";
        return Err(HttpError::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            RejectionReason::ContentType,
            message,
        ));
    }
    content_length(request.headers()).is_none_or(|length| length <= MAX_BODY_BYTES).ok_or_else(too_large)?;
    let address = request.extensions().get::<ConnectInfo<IpAddr>>();
    let address = address.map_or(Ipv4Addr::UNSPECIFIED.into(), |ConnectInfo(address)| *address);
    let mut memory = shared.body_memory.new_reservation(address);
    let message = "timed out after 3 s reading the request body";
    let too_slow = |_| HttpError::new(StatusCode::REQUEST_TIMEOUT, RejectionReason::Slow, message);
    let body = timeout(BODY_READ_TIMEOUT, collect_body(request.into_body(), &mut memory))
        .await
        .map_err(too_slow)??;
    Ok((body, memory))
}

async fn collect_body(mut body: Body, memory: &mut MemoryReservation) -> Result<BytesMut> {
    let mut bytes = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| {
            let message = format!("failed to read the request body: {error}");
            HttpError::new(StatusCode::BAD_REQUEST, RejectionReason::Malformed, message)
        })?;
        let Ok(data) = frame.into_data() else { continue };
        let length = bytes.len() + data.len();
        (length <= MAX_BODY_BYTES).ok_or_else(too_large)?;
        let has_memory =
            timeout(MEMORY_WAIT_TIMEOUT, memory.grow_to(length)).await.is_ok_and(|grown| grown.is_ok());
        if !has_memory {
            let message = "too many concurrent requests; try again";
            return Err(HttpError::new(StatusCode::SERVICE_UNAVAILABLE, RejectionReason::Busy, message));
        }
        bytes.extend_from_slice(&data);
    }
    Ok(bytes)
}

fn too_large() -> HttpError {
    HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, RejectionReason::TooLarge, "the body is larger than 8 MiB")
}

fn is_json(headers: &HeaderMap) -> bool {
    let kind = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    kind.split(';').next().is_some_and(|kind| kind.trim().eq_ignore_ascii_case("application/json"))
}

fn content_length(headers: &HeaderMap) -> Option<usize> {
    headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

async fn respond(shared: &HandlerState, mode: AdmissionMode, request: Request) -> Result<Response> {
    let (body, _memory) = read_request(shared, request).await?;
    let admission = parse_review(&body)?;
    let response = if admission.is_pod_creation() {
        review_pod(shared, mode, &admission).await
    } else {
        shared.state.metrics.record_admission(AdmissionOutcome::Skipped);
        Ok(ReviewResponse::allow_unchanged(admission.uid.clone()))
    };
    encode_response(response)
}

fn parse_review(body: &[u8]) -> Result<AdmissionRequest> {
    AdmissionRequest::parse(body).map_err(|error| {
        HttpError::new(StatusCode::BAD_REQUEST, RejectionReason::Malformed, error.to_string())
    })
}

fn encode_response(response: Result<ReviewResponse, serde_json::Error>) -> Result<Response> {
    let encoded = response.and_then(|response| serde_json::to_vec(&response)).map_err(|error| {
        let message = format!("failed to serialize the response: {error}");
        HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, RejectionReason::Malformed, message)
    })?;
    Ok(([(header::CONTENT_TYPE, "application/json")], encoded).into_response())
}

async fn review_pod(
    shared: &HandlerState,
    mode: AdmissionMode,
    admission: &AdmissionRequest,
) -> Result<ReviewResponse, serde_json::Error> {
    let metrics = &shared.state.metrics;
    match decide(shared, mode, admission).await {
        Ok(InjectDecision::Deny { error }) if mode.warn_only => {
            info!(pod = admission.describe_pod(), %error, dry_run = admission.dry_run, "admitted with a warning");
            metrics.record_admission(AdmissionOutcome::Warned);
            Ok(ReviewResponse::allow_with_warning(admission, &error.to_string()))
        }
        Ok(decision) => {
            record_decision(shared, admission, &decision);
            ReviewResponse::from_decision(admission, decision)
        }
        Err(why) => {
            metrics.record_admission(AdmissionOutcome::Failed);
            warn!(pod = admission.describe_pod(), why, "failed to read policies");
            Ok(match mode.warn_only {
                true => ReviewResponse::allow_with_warning(admission, &why),
                false => ReviewResponse::unavailable(admission, &why),
            })
        }
    }
}

/// Makes the injection decision. If a referenced Service is missing from the watch cache but exists in the
/// API server, decides again with that Service.
async fn decide(
    shared: &HandlerState,
    mode: AdmissionMode,
    admission: &AdmissionRequest,
) -> Result<InjectDecision, String> {
    let policies = &*shared.state.policies;
    let services = MissTrackingServices::new(policies.services());
    let cluster = load_cluster_info(&shared.state, admission).await;
    let mut decision = decide_with_services(shared, mode, admission, &cluster, &services).await?;
    if let Some(services) = services.fetch_missing(policies).await {
        decision = decide_with_services(shared, mode, admission, &cluster, &services).await?;
    }
    if let (InjectDecision::Inject { policy, .. }, Some(index), false) =
        (&decision, policies.index(), mode.warn_only)
        && let Err(error) = index.check_store_succession(&admission.namespace, &admission.object, policy)
    {
        return Ok(InjectDecision::Deny { error });
    }
    let is_namespace_opt_in = mode.namespace_opt_in && admission.lacks_inject_annotation();
    Ok(if is_namespace_opt_in {
        decision.skip_instead_of_deny_for_namespace_opt_in(&admission.object)
    } else {
        decision
    })
}

/// Returns the cached cluster state. OpenShift admits a namespace's first pod as soon as it has allocated the
/// ID ranges, so they are fetched if the cache does not have them yet.
async fn load_cluster_info(state: &WebhookState, admission: &AdmissionRequest) -> Arc<ClusterInfo> {
    let mut cluster = state.cluster.load_full();
    let namespace = admission.namespace.as_str();
    if openshift::is_constrained(&admission.object)
        && !cluster.id_ranges.contains_key(namespace)
        && let Ok(Some(ranges)) =
            timeout(NAMESPACE_FETCH_TIMEOUT, state.policies.fetch_id_ranges(namespace)).await
    {
        Arc::make_mut(&mut cluster).set_id_ranges(namespace, Some(ranges));
    }
    cluster
}

/// Makes the injection decision from cached policies. Fetches the policies from the API server instead if the
/// cache has no matching policy or may be stale.
async fn decide_with_services(
    shared: &HandlerState,
    mode: AdmissionMode,
    admission: &AdmissionRequest,
    cluster: &ClusterInfo,
    services: &dyn ServiceInfoSource,
) -> Result<InjectDecision, String> {
    let WebhookState { policies, settings, metrics, .. } = &shared.state;
    let pod = &admission.object;
    let namespace = admission.namespace.as_str();
    let request = inject::InjectRequest {
        pod,
        namespace,
        claim_templates: &[],
        namespace_opted_in: mode.namespace_opt_in,
        uid: &admission.uid,
        services,
    };
    let platform = cluster.platform_for_pod(&request);
    // A warn-only namespace must not get a pod that the API server would reject. If a later webhook completes
    // the pod there, the reinvocation injects it.
    let inject = if mode.warn_only { inject::inject } else { inject::inject_before_other_webhooks };
    let cached_policies = policies.cached_policies(request.namespace);
    let cached = inject(&request, &cached_policies, platform, settings);
    let lacks_policy = matches!(&cached, InjectDecision::Deny { error } if error.is_policy_missing());
    let is_final = matches!(cached, InjectDecision::Skip { .. }) || policies.is_cache_current();
    if !lacks_policy && is_final {
        return Ok(cached);
    }
    metrics.uncached_policy_reads.inc();
    let live = async {
        let _permit = shared.policy_fetch_permits.acquire().await.map_err(|error| error.to_string())?;
        policies.fetch_policies(request.namespace).await.map_err(|error| format_error_chain(&error))
    };
    let live = timeout(POLICY_FETCH_TIMEOUT, live).await.unwrap_or_else(|_| {
        Err(format!("failed to read the policies in namespace {} within 3 s", request.namespace))
    });
    let unparsable = policies.unparsable_policies(request.namespace);
    let live = match live {
        Ok(live) => live,
        Err(why) if lacks_policy => {
            return admit_before_policy(&cached, pod, &cached_policies, &unparsable).ok_or(why);
        }
        // Stale policies are better than none.
        Err(_) => return Ok(cached),
    };
    let decision = inject(&request, &live, platform, settings);
    Ok(match admit_before_policy(&decision, pod, &live, &unparsable).unwrap_or(decision) {
        InjectDecision::Deny { error } => {
            InjectDecision::Deny { error: error.with_unreadable_policies(unparsable) }
        }
        decision => decision,
    })
}

fn record_decision(shared: &HandlerState, admission: &AdmissionRequest, decision: &InjectDecision) {
    let outcome = match decision {
        InjectDecision::Inject { policy, generation, patch, .. } => {
            debug!(
                pod = admission.describe_pod(),
                policy,
                generation,
                dry_run = admission.dry_run,
                "injected"
            );
            if patch.is_empty() { AdmissionOutcome::Kept } else { AdmissionOutcome::Injected }
        }
        InjectDecision::Skip { reason, .. } => {
            debug!(pod = admission.describe_pod(), reason, "skipped");
            AdmissionOutcome::Skipped
        }
        InjectDecision::Deny { error } => {
            info!(pod = admission.describe_pod(), %error, dry_run = admission.dry_run, "denied");
            AdmissionOutcome::Denied
        }
    };
    shared.state.metrics.record_admission(outcome);
}
