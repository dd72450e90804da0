//! Explains the error responses that the sidecar generates, for the problems in `/status`. Unlike a response's body,
//! an explanation has nothing from the request.

use crds::diagnosis::Code;
use http::StatusCode;
use sidecar_core::balance::Cause;
use sidecar_http_types::reply::Rejection;

/// Returns `None` if the forwarder has already explained the rejection.
pub(super) fn for_rejection(rejection: &Rejection) -> Option<Cause> {
    let rejected = |message: &'static str, fix: &'static str| Cause::new(Code::CallsRejected, message, fix);
    let undelivered =
        |message: &'static str, fix: &'static str| Cause::new(Code::CallsNotDelivered, message, fix);
    Some(match rejection {
        Rejection::NoBackend { .. } | Rejection::BackendsFailed { .. } | Rejection::TimedOut { .. } => {
            return None;
        }
        Rejection::WithBody { rejection, .. } => return for_rejection(rejection),
        Rejection::BadRequest(error) => {
            Cause::new(Code::CallsRejected, error.to_string(), "correct the client's requests")
        }
        Rejection::SignedHeaderConflict { .. } => rejected(
            "request signatures cover a header that the listener sets or removes",
            "leave the header that the response names out of the signature",
        ),
        Rejection::NoRoute { .. } => {
            Cause::new(Code::NoRoute, "requests match no route", "add a route for them")
        }
        Rejection::RateLimited { limit, .. } => Cause::new(
            Code::CallsRejected,
            format!("requests exceed rate limit {}", limit.name),
            "raise the limit, or send fewer requests",
        ),
        Rejection::BodyTooLarge { .. } => rejected("request bodies exceed the limit", "raise maxBodySize"),
        Rejection::Unauthorized { .. } => rejected(
            "requests have no valid credentials",
            "check the clients' credentials, and the listener's authentication",
        ),
        Rejection::Forbidden { .. } => {
            rejected("no allow rule matches the clients", "add them to authentication.allow")
        }
        Rejection::NotCached => rejected(
            "requests specify only-if-cached for responses that are not cached",
            "warm the cache, or remove the directive",
        ),
        Rejection::ObjectChanged => {
            rejected("objects are overwritten while they are being read", "lower revalidateAfter")
        }
        Rejection::MeshDenied { .. } => {
            Cause::new(Code::CallsDenied, "the mesh denies the calls", "add the caller to mesh.allow")
        }
        Rejection::InvalidRoute { route, reason, .. } => Cause::new(
            Code::CallsNotDelivered,
            format!("route {route} cannot serve requests: {reason}"),
            "correct the route",
        ),
        Rejection::BackendsFull { .. } => {
            undelivered("all backends are at their concurrency limit", "raise backendLimits, or add backends")
        }
        Rejection::KeysUnavailable => undelivered(
            "token verification keys have not been fetched yet",
            "see the sidecar's log for the cause",
        ),
        Rejection::AuthUnavailable(_) => {
            undelivered("authentication is unavailable", "see the sidecar's log for the cause")
        }
        Rejection::NoAwsCredentials { .. } => {
            undelivered("the sidecar has no AWS credentials to sign with", "see the body of the response")
        }
        Rejection::S3Caller(refusal) => {
            Cause::new(Code::CallsRejected, refusal.to_string(), refusal.remedy())
        }
        Rejection::Overloaded => Cause::for_overload(),
    })
}

/// Explains the response of one of the listener's own endpoints, such as its login callback, if it is a 5xx.
pub(super) fn for_local_endpoint(status: StatusCode) -> Option<Cause> {
    let message = "one of the listener's own endpoints fails";
    status.is_server_error().then(|| Cause::new(Code::CallsNotDelivered, message, "see the sidecar's log"))
}
