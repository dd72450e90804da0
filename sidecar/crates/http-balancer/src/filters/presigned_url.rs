//! Accepts the URLs that the pod has presigned for its own S3 endpoint. They are signed for the listener's address,
//! which the origin does not serve, so they become ordinary requests that the sidecar signs.

use jiff::{Timestamp, civil::DateTime, tz::Offset};
use sidecar_http_types::{
    message::{BadRequest, RequestHead},
    reply::Rejection,
};

use super::{FilterAction, FilterContext, FilterResponse};
use crate::sign::SiteSigners;

/// The query parameters of signature versions 4 and 2.
const SIGNATURE_PARAMETERS: [&str; 11] = [
    "X-Amz-Algorithm",
    "X-Amz-Content-Sha256",
    "X-Amz-Credential",
    "X-Amz-Date",
    "X-Amz-Expires",
    "X-Amz-Security-Token",
    "X-Amz-Signature",
    "X-Amz-SignedHeaders",
    "AWSAccessKeyId",
    "Expires",
    "Signature",
];

/// Removes the signature of a URL that has not expired. Runs before the filters, which cannot change the request.
#[inline]
pub(crate) fn remove_signature(signers: Option<&SiteSigners>, request: &mut RequestHead) {
    if applies(signers, request)
        && expiry(request.path()).is_some_and(|end| end >= Timestamp::now().as_second())
    {
        request.remove_query_parameters(&SIGNATURE_PARAMETERS);
    }
}

/// Rejects a URL that has kept its signature.
pub(super) fn on_request(
    signers: Option<&SiteSigners>,
    context: &FilterContext<'_>,
) -> FilterAction<'static> {
    if !applies(signers, context.request) {
        return FilterAction::Continue;
    }
    let rejection = Rejection::from(BadRequest::ExpiredUrl).into_s3_error("AccessDenied");
    FilterAction::Respond(FilterResponse::Rejection(rejection))
}

fn applies(signers: Option<&SiteSigners>, request: &RequestHead) -> bool {
    signers.is_some_and(SiteSigners::is_pod_endpoint) && request.signature().is_presigned_url()
}

/// Returns the end of a URL's lifetime as Unix time.
fn expiry(target: &[u8]) -> Option<i64> {
    let query = &target[memchr::memchr(b'?', target)? + 1..];
    let value = |name| Some(form_urlencoded::parse(query).find(|(key, _)| key.eq_ignore_ascii_case(name))?.1);
    let Some(lifetime) = value("X-Amz-Expires") else { return value("Expires")?.parse().ok() };
    let signed_at = DateTime::strptime("%Y%m%dT%H%M%SZ", &*value("X-Amz-Date")?).ok()?;
    Offset::UTC.to_timestamp(signed_at).ok()?.as_second().checked_add(lifetime.parse().ok()?)
}
