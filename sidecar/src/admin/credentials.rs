//! Serves AWS credentials to processes in the pod, in the format that SDKs fetch from
//! `AWS_CONTAINER_CREDENTIALS_FULL_URI`.

use std::net::IpAddr;

use aws_credential_types::Credentials;
use bytes::Bytes;
use crds::names::aws;
use http_body_util::Full;
use hyper::{
    HeaderMap, Method, Response, StatusCode,
    header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, HOST, HeaderValue},
};
use jiff::Timestamp;
use serde_json::{Value, json};
use sidecar_s3_cache::credentials::{CredentialsDenied, CredentialsEndpoint};

use super::caller::AdminCaller;

/// Headers that mark a proxied request. SDKs never send them.
const FORWARDING_HEADERS: [&str; 2] = ["x-forwarded-for", "forwarded"];

pub(super) async fn respond(
    endpoint: &CredentialsEndpoint,
    path: &str,
    method: &Method,
    headers: &HeaderMap,
    caller: AdminCaller,
) -> Response<Full<Bytes>> {
    if caller != AdminCaller::LocalProcess || !is_direct_loopback_request(headers) {
        let message = "credentials are only served to processes in the pod, at 127.0.0.1 and without a proxy";
        return error_response(StatusCode::FORBIDDEN, "Forbidden", message);
    }
    if method != Method::GET {
        return error_response(StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed", "only GET is allowed");
    }
    let token = headers.get(AUTHORIZATION).map(HeaderValue::as_bytes).unwrap_or_default();
    let issued = match path {
        aws::RELAY_ENDPOINT_PATH => endpoint.relayed_credentials(token).await,
        _ => endpoint.credentials(token).await,
    };
    match issued {
        Ok(credentials) => json_response(StatusCode::OK, &to_sdk_json(&credentials)),
        Err(denied) => {
            let (status, code) = match denied {
                CredentialsDenied::NotConfigured | CredentialsDenied::NoAgent => {
                    (StatusCode::NOT_FOUND, "NotConfigured")
                }
                CredentialsDenied::Unauthorized => (StatusCode::UNAUTHORIZED, "Unauthorized"),
                CredentialsDenied::Unavailable(_) => (StatusCode::SERVICE_UNAVAILABLE, "NoKeys"),
            };
            error_response(status, code, &denied.to_string())
        }
    }
}

/// Returns `true` if `Host` is a loopback name and no proxy headers are present. This blocks DNS rebinding
/// attacks, in which a browser sends the attacker's domain as `Host`.
fn is_direct_loopback_request(headers: &HeaderMap) -> bool {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };
    let is_loopback = name.eq_ignore_ascii_case("localhost")
        || name.parse().is_ok_and(|address: IpAddr| address.to_canonical().is_loopback());
    is_loopback && !FORWARDING_HEADERS.iter().any(|name| headers.contains_key(*name))
}

fn to_sdk_json(credentials: &Credentials) -> Value {
    let expiry = credentials.expiry().and_then(|expiry| Timestamp::try_from(expiry).ok());
    let mut json = json!({
        "AccessKeyId": credentials.access_key_id(),
        "SecretAccessKey": credentials.secret_access_key(),
        "Token": credentials.session_token(),
        // Some SDKs cannot parse fractional seconds.
        "Expiration": expiry.map(|expiry| expiry.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()),
    });
    // DynamoDB's clients choose their endpoint by the account.
    if let Some(account) = credentials.account_id() {
        json["AccountId"] = account.as_str().into();
    }
    json
}

fn error_response(status: StatusCode, code: &str, message: &str) -> Response<Full<Bytes>> {
    json_response(status, &json!({"code": code, "message": message}))
}

fn json_response(status: StatusCode, value: &Value) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(value.to_string().into()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unproxied_loopback_requests_are_direct() {
        for (headers, expected) in [
            (&[("host", "127.0.0.1:15470")][..], true),
            (&[("host", "localhost:15470")], true),
            (&[("host", "[::1]:15470")], true),
            (&[("host", "attacker.example.com")], false),
            (&[("host", "10.0.0.1:15470")], false),
            (&[], false),
            (&[("host", "127.0.0.1:15470"), ("x-forwarded-for", "10.0.0.1")], false),
        ] {
            let pairs = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
            assert_eq!(is_direct_loopback_request(&pairs.collect::<HeaderMap>()), expected, "{headers:?}");
        }
    }
}
