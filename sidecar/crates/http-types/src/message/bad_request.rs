//! Reasons for rejecting an invalid request.

use http::StatusCode;

use super::{MAX_CONNECTION_OPTIONS, MAX_FIELDS, MAX_HEAD_BYTES, MAX_SIGNED_BODY_BYTES};

/// A request that cannot be forwarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadRequest {
    #[error("invalid HTTP/1.1 request: {0}")]
    Syntax(&'static str),
    #[error(
        "the connection starts with a PROXY protocol header, but this port expects HTTP: in the mesh, remove the \
         Service port's appProtocol or set it to tcp; on a listener, set proxyProtocol.accept"
    )]
    ProxyProtocol,
    #[error(
        "the connection starts with a TLS handshake, but this port expects plaintext HTTP: in the mesh, set the \
         Service port's appProtocol to https; on a listener, set tls"
    )]
    TlsHandshake,
    #[error("a line in the request head ends without a carriage return")]
    BareLineFeed,
    #[error("the request head is larger than {} KiB, has more than {MAX_FIELDS} fields, or lists more than \
        {MAX_CONNECTION_OPTIONS} in Connection", MAX_HEAD_BYTES / 1024)]
    HeadTooLarge,
    #[error("CONNECT is not supported: send requests to this address as if it were the backend")]
    ConnectUnsupported,
    #[error("the request must have exactly one Host header")]
    InvalidHost,
    #[error("the request target must be a path or an absolute URL")]
    InvalidTarget,
    #[error("the request must have a single, numeric Content-Length")]
    InvalidContentLength,
    #[error("the only supported Transfer-Encoding is chunked, and it requires HTTP/1.1")]
    UnsupportedTransferEncoding,
    #[error("the request has both a Content-Length and a Transfer-Encoding")]
    ConflictingFraming,
    #[error("the request body has malformed chunks")]
    MalformedChunks,
    #[error("a signed chunk, a chunk extension or the trailers of the request body are too large")]
    ChunkMetadataTooLarge,
    #[error("the request body ended early")]
    TruncatedBody,
    #[error("the request target or Host cannot be represented in HTTP/2, which the backend uses")]
    InvalidForHttp2,
    #[error(
        "the request signature covers a field that HTTP/2 does not allow, such as Connection, and the \
         backend uses HTTP/2: leave the field out of the signature, or set protocol: Http1 for the site"
    )]
    SignatureRequiresHttp1,
    #[error("timed out waiting for the request body")]
    BodyTimeout,
    #[error(
        "the request body has chunk signatures that the sidecar cannot replace with its own: use Signature \
         Version 4 with HMAC-SHA256, or send it unsigned"
    )]
    ChunkSignedBody,
    #[error("a chunk of the body does not match its signature")]
    WrongChunkSignature,
    #[error(
        "the sidecar buffers request bodies to sign them for this site, and this one is larger than {} \
         MiB: for S3, use TLS to the backends or set awsSigv4.unsignedPayload",
        MAX_SIGNED_BODY_BYTES / (1 << 20)
    )]
    BodyTooLargeToSign,
    #[error(
        "the request's Host may name a bucket, which would be lost when the sidecar signs the request for this \
         site: add the client's endpoint, without the bucket, to awsSigv4.clientEndpoints \
         (--sign-client-endpoint), or use an IP address as the endpoint"
    )]
    UnknownS3Endpoint,
    #[error(
        "the request's Host names a bucket, and this site's host appears to name one too: use the S3 endpoint \
         as the site's host, or send the request to an IP address"
    )]
    ConflictingBuckets,
}

impl BadRequest {
    /// Recognizes the protocols that reach an HTTP port through a mistake in the configuration.
    pub fn for_other_protocol(bytes: &[u8]) -> Option<Self> {
        let starts_with = |prefix: &&[u8]| bytes.starts_with(prefix);
        if [&b"PROXY TCP"[..], b"PROXY UNKNOWN", b"\r\n\r\n\0\r\nQUIT\n"].iter().any(starts_with) {
            return Some(Self::ProxyProtocol);
        }
        bytes.starts_with(b"\x16\x03").then_some(Self::TlsHandshake)
    }

    /// Returns `true` if the end of the body is unknown, so the start of the next request cannot be found.
    pub fn is_body_end_unknown(self) -> bool {
        matches!(
            self,
            Self::MalformedChunks
                | Self::ChunkMetadataTooLarge
                | Self::WrongChunkSignature
                | Self::TruncatedBody
                | Self::BodyTimeout
        )
    }

    pub fn status(self) -> StatusCode {
        match self {
            Self::HeadTooLarge => StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            Self::UnsupportedTransferEncoding => StatusCode::NOT_IMPLEMENTED,
            Self::WrongChunkSignature => StatusCode::FORBIDDEN,
            Self::BodyTimeout => StatusCode::REQUEST_TIMEOUT,
            Self::BodyTooLargeToSign => StatusCode::PAYLOAD_TOO_LARGE,
            _ => StatusCode::BAD_REQUEST,
        }
    }
}
