//! Signs S3 requests as a client does, with the signer of AWS's SDK.

use std::time::{Duration, SystemTime};

use aws_credential_types::Credentials;
use aws_sigv4::{
    http_request::{
        PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SignatureLocation,
        SigningInstructions, SigningSettings, UriPathNormalizationMode, sign,
    },
    sign::v4::SigningParams,
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

#[derive(Debug, Clone)]
pub struct S3Client {
    pub credentials: Credentials,
    pub host: String,
    pub region: String,
    pub time: SystemTime,
    pub payload_hash: String,
}

impl S3Client {
    pub fn new(access_key: &str, secret_key: &str, token: Option<&str>) -> Self {
        Self {
            credentials: Credentials::new(access_key, secret_key, token.map(str::to_owned), None, "test"),
            host: "localhost".to_owned(),
            region: "us-east-1".to_owned(),
            time: SystemTime::now(),
            payload_hash: "UNSIGNED-PAYLOAD".to_owned(),
        }
    }

    /// Returns the head of a signed request without its empty line. `lines` are further headers to sign.
    pub fn head(&self, method: &str, target: &str, lines: &str) -> String {
        let signed = self.sign(method, target, lines, None);
        let signature: String =
            signed.headers().flat_map(|(name, value)| [name, ": ", value, "\r\n"]).collect();
        format!("{method} {target} HTTP/1.1\r\nHost: {}\r\n{lines}{signature}", self.host)
    }

    /// Returns `target` with a signature in its query.
    pub fn presign(&self, method: &str, target: &str, lines: &str, lifetime: Duration) -> String {
        let mut url = target.to_owned();
        for (name, value) in self.sign(method, target, lines, Some(lifetime)).params() {
            url.push(if url.contains('?') { '&' } else { '?' });
            url.extend([*name, "="].into_iter().chain(utf8_percent_encode(value, NON_ALPHANUMERIC)));
        }
        url
    }

    fn sign(
        &self,
        method: &str,
        target: &str,
        lines: &str,
        lifetime: Option<Duration>,
    ) -> SigningInstructions {
        let mut settings = SigningSettings::default();
        settings.percent_encoding_mode = PercentEncodingMode::Single;
        settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
        settings.expires_in = lifetime;
        match lifetime {
            Some(_) => settings.signature_location = SignatureLocation::QueryParams,
            None => settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256,
        }
        let identity = self.credentials.clone().into();
        let params = SigningParams::builder().identity(&identity).region(&self.region).name("s3");
        let params = params.time(self.time).settings(settings).build().unwrap().into();
        let headers = lines.lines().filter_map(|line| line.split_once(": ")).chain([("host", &*self.host)]);
        let body = SignableBody::Precomputed(self.payload_hash.clone());
        let request = SignableRequest::new(method, format!("http://{}{target}", self.host), headers, body);
        sign(request.unwrap(), &params).unwrap().into_parts().0
    }
}
