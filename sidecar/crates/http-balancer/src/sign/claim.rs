//! Reads the signature that a client has put on a request, and checks it as S3 does. Performs no I/O.

use std::{borrow::Cow, sync::Arc};

use aws_credential_types::Credentials;
use jiff::{Timestamp, civil::DateTime, tz::Offset};
use sidecar_http_types::{message::RequestHead, reply::S3Refusal};
use subtle::ConstantTimeEq;

use super::sigv4::{
    ALGORITHM, CanonicalRequest, DATE_HEADER, Dialect, PAYLOAD_HEADER, PathStyle, SIGNATURE_PARAMETER,
    SIGNED_CHUNKS, SigningKeys, TIME_FORMAT, TOKEN_HEADER, UNSIGNED_PAYLOAD, is_amz_header, split_target,
};
use crate::stream::{EMPTY_SHA256, SignatureChain};

const MAX_SKEW_SECS: i64 = 15 * 60;
const MAX_URL_LIFETIME_SECS: i64 = 7 * 24 * 3600;
/// The signed headers that `Connection` may list, because they are hop-by-hop anyway.
const CONNECTION_HEADERS: [&str; 4] = ["connection", "keep-alive", "te", "upgrade"];

/// A signature of version 4 that has not been verified. A part that the request lacks is empty.
pub(super) struct Claim<'a> {
    request: &'a RequestHead,
    /// The access key and the scope, separated by a slash.
    credential: Cow<'a, str>,
    access_key_len: usize,
    pub(super) token: Option<Cow<'a, str>>,
    time: Cow<'a, str>,
    /// Set for a presigned URL.
    lifetime: Option<Cow<'a, str>>,
    header_names: Cow<'a, str>,
    payload_hash: Cow<'a, str>,
    signature: Cow<'a, str>,
}

/// The facts about a verified signature that the next one must preserve.
#[derive(Debug, Clone, Default)]
pub(super) struct SignatureDetails {
    pub(super) dialect: Option<Dialect>,
    /// Set if the body has signed chunks.
    pub(super) chunks: Option<SignatureChain>,
    /// The hash in a presigned URL that is valid for only one body.
    pub(super) payload_hash: Option<String>,
}

impl<'a> Claim<'a> {
    pub(super) fn from_header(request: &'a RequestHead) -> Option<Self> {
        let header = |name| request.fields.get(name).and_then(|value| str::from_utf8(value).ok());
        let parts = header("authorization")?.strip_prefix(ALGORITHM)?.strip_prefix(' ')?;
        let part = |prefix| parts.split(',').find_map(|part| part.trim_ascii().strip_prefix(prefix));
        let http_date = || {
            let date = Timestamp::try_from(httpdate::parse_http_date(header("date")?).ok()?).ok()?;
            Some(date.strftime(TIME_FORMAT).to_string().into())
        };
        let credential = part("Credential=")?;
        Some(Self {
            request,
            access_key_len: access_key_len(credential),
            credential: credential.into(),
            token: header(TOKEN_HEADER).filter(|token| !token.is_empty()).map(Cow::from),
            time: header(DATE_HEADER).map(Cow::from).or_else(http_date).unwrap_or_default(),
            lifetime: None,
            header_names: part("SignedHeaders=").unwrap_or_default().into(),
            // MinIO assumes the same for older versions of curl, which omit the header.
            payload_hash: header(PAYLOAD_HEADER).unwrap_or(EMPTY_SHA256).into(),
            signature: part("Signature=").unwrap_or_default().into(),
        })
    }

    pub(super) fn from_query(request: &'a RequestHead) -> Option<Self> {
        let parameter = |name| query_parameter(request, name);
        parameter("X-Amz-Algorithm").filter(|algorithm| algorithm == ALGORITHM)?;
        let credential = parameter("X-Amz-Credential")?;
        Some(Self {
            request,
            access_key_len: access_key_len(&credential),
            credential,
            token: parameter(TOKEN_HEADER).filter(|token| !token.is_empty()),
            time: parameter(DATE_HEADER).unwrap_or_default(),
            lifetime: Some(parameter("X-Amz-Expires").unwrap_or_default()),
            header_names: parameter("X-Amz-SignedHeaders").unwrap_or_default(),
            payload_hash: parameter(PAYLOAD_HEADER).unwrap_or(UNSIGNED_PAYLOAD.into()),
            signature: parameter(SIGNATURE_PARAMETER).unwrap_or_default(),
        })
    }

    pub(super) fn access_key(&self) -> &str {
        &self.credential[..self.access_key_len]
    }

    /// Returns `true` for a call to another service at the same address, such as MinIO's STS.
    pub(super) fn names_other_service(&self, service: &str) -> bool {
        self.scope().split('/').nth(2).is_some_and(|named| named != service)
    }

    fn scope(&self) -> &str {
        self.credential.get(self.access_key_len + 1..).unwrap_or_default()
    }

    /// Makes the checks that need no secret. The time may agree with any of the `clocks`, which are in Unix time.
    pub(super) fn check(&self, service: &str, clocks: [i64; 2]) -> Result<(), S3Refusal> {
        let time =
            DateTime::strptime(TIME_FORMAT, &*self.time).and_then(|time| Offset::UTC.to_timestamp(time));
        let signed_at = time.map_err(|_| S3Refusal::MalformedSignature)?.as_second();
        let mut scope = self.scope().split('/');
        if scope.next() != self.time.get(..8)
            || !scope.skip(1).eq([service, "aws4_request"])
            || !self.covers(b"host")
        {
            return Err(S3Refusal::MalformedSignature);
        }
        let (lifetime, early, late) = match &self.lifetime {
            Some(seconds) => (seconds.parse().unwrap_or(-1), S3Refusal::EarlyUrl, S3Refusal::ExpiredUrl),
            None => (MAX_SKEW_SECS, S3Refusal::TimeTooSkewed, S3Refusal::TimeTooSkewed),
        };
        (0..=MAX_URL_LIFETIME_SECS).contains(&lifetime).ok_or(S3Refusal::MalformedSignature)?;
        if !clocks.iter().any(|now| (-MAX_SKEW_SECS..=lifetime).contains(&(now - signed_at))) {
            return Err(if clocks[0] > signed_at { late } else { early });
        }
        let is_unsigned = |name: &[u8]| {
            is_amz_header(name) && !self.covers(name) && !name.eq_ignore_ascii_case(PAYLOAD_HEADER.as_bytes())
        };
        if self.request.fields.end_to_end().any(|(name, _)| is_unsigned(name)) {
            return Err(S3Refusal::UnsignedHeaders);
        }
        // A header that `Connection` lists would be dropped, and the request would be signed without it.
        let mut options =
            self.request.fields.get_all("connection").flat_map(|list| list.split(|byte| *byte == b','));
        let is_dropped = |name: &[u8]| {
            self.covers(name)
                && !CONNECTION_HEADERS.iter().any(|other| name.eq_ignore_ascii_case(other.as_bytes()))
        };
        if options.any(|option| is_dropped(option.trim_ascii())) {
            return Err(S3Refusal::MalformedSignature);
        }
        Ok(())
    }

    /// Returns `None` unless the signature was made with these credentials.
    pub(super) fn verify(
        &self,
        credentials: &Arc<Credentials>,
        keys: &SigningKeys,
    ) -> Option<SignatureDetails> {
        let request = self.request;
        let mut headers = Vec::with_capacity(8);
        for name in self.header_names.split(';') {
            let count = headers.len();
            match name {
                "host" => headers.push((name.into(), request.host())),
                _ => headers.extend(request.fields.get_all(name).map(|value| (name.into(), value))),
            }
            if headers.len() == count {
                headers.push((name.into(), &[]));
            }
        }
        let payload_hash = &*self.payload_hash;
        let signature: [u8; 32] = hex::FromHex::from_hex(&*self.signature).ok()?;
        let key = keys.get(credentials, self.scope());
        let mut dialects = [PathStyle::S3, PathStyle::Verbatim]
            .into_iter()
            .flat_map(|path_style| [(path_style, Dialect::Aws), (path_style, Dialect::Minio)]);
        let (_, dialect) = dialects.find(|&(path_style, dialect)| {
            let canonical = CanonicalRequest {
                method: request.method(),
                target: request.path(),
                headers: &headers,
                header_names: &self.header_names,
                payload_hash,
                path_style,
                dialect,
            };
            key.sign(&self.time, &canonical).as_ref().ct_eq(&signature).into()
        })?;
        let is_chunked = SIGNED_CHUNKS.contains(&payload_hash);
        let is_hash_in_url = self.lifetime.is_some() && payload_hash != UNSIGNED_PAYLOAD;
        Some(SignatureDetails {
            // A presigned URL may leave a header unsigned that the sidecar signs.
            dialect: (self.lifetime.is_none() || dialect == Dialect::Minio).then_some(dialect),
            chunks: is_chunked.then(|| key.chain(&self.time, self.signature.to_string())),
            payload_hash: is_hash_in_url.then(|| payload_hash.to_owned()),
        })
    }

    fn covers(&self, name: &[u8]) -> bool {
        self.header_names
            .as_bytes()
            .split(|byte| *byte == b';')
            .any(|signed| signed.eq_ignore_ascii_case(name))
    }
}

/// MinIO allows slashes in a key, so the four parts of the scope are counted from the end.
fn access_key_len(credential: &str) -> usize {
    credential.rmatch_indices('/').nth(3).map_or(credential.len(), |(at, _)| at)
}

pub(super) fn query_parameter<'a>(request: &'a RequestHead, name: &str) -> Option<Cow<'a, str>> {
    let (_, query) = split_target(request.path());
    Some(form_urlencoded::parse(query).find(|(other, _)| other.eq_ignore_ascii_case(name))?.1)
}
