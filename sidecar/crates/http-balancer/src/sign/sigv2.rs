//! Verifies URLs that are presigned with AWS Signature Version 2, which boto3 creates by default. Performs no I/O.

use std::collections::BTreeMap;

use aws_credential_types::Credentials;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use ring::hmac;
use sidecar_http_types::message::RequestHead;

use super::{
    addressing::host_name,
    claim::query_parameter,
    sigv4::{is_amz_header, split_target},
};

/// The parameters that are not part of the signed resource. botocore copies the last two headers into the query.
const UNSIGNED_PARAMETERS: [&str; 5] =
    ["AWSAccessKeyId", "Expires", "Signature", "content-md5", "content-type"];

/// Returns `true` if the URL was signed with these credentials. Version 2 leaves out the host and the parameters that
/// select no subresource. A URL that depends on either does not verify.
pub(super) fn verify(request: &RequestHead, credentials: &Credentials) -> bool {
    let host = host_name(&String::from_utf8_lossy(request.host()));
    if !matches!(host.as_str(), "127.0.0.1" | "[::1]" | "localhost") {
        return false;
    }
    let (path, query) = split_target(request.path());
    let mut amz_headers: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut subresources = Vec::new();
    for (name, value) in request.fields.end_to_end().filter(|(name, _)| is_amz_header(name)) {
        let [name, value] = [name, value].map(String::from_utf8_lossy);
        amz_headers.entry(name.to_ascii_lowercase()).or_default().push(value.into_owned());
    }
    for (name, value) in form_urlencoded::parse(query) {
        if is_amz_header(name.as_bytes()) {
            let values = amz_headers.entry(name.to_ascii_lowercase()).or_default();
            values.push(value.into_owned());
            values.dedup();
        } else if !UNSIGNED_PARAMETERS.contains(&&*name) {
            subresources.push(if value.is_empty() { name.into_owned() } else { format!("{name}={value}") });
        }
    }
    subresources.sort_unstable();
    let header = |name| request.fields.get(name).unwrap_or_default();
    let expiry = query_parameter(request, "Expires").unwrap_or_default();
    let lines = [request.method(), header("content-md5"), header("content-type"), expiry.as_bytes(), b""];
    let mut text = lines.join(&b'\n');
    for (name, values) in amz_headers {
        text.extend(format!("{name}:{}\n", values.join(",")).bytes());
    }
    text.extend(path);
    if !subresources.is_empty() {
        text.extend(format!("?{}", subresources.join("&")).bytes());
    }
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, credentials.secret_access_key().as_bytes());
    let signature =
        query_parameter(request, "Signature").and_then(|signature| STANDARD.decode(&*signature).ok());
    signature.is_some_and(|signature| hmac::verify(&key, &text, &signature).is_ok())
}
