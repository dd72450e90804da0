//! Reasons for which a pod's S3 endpoint neither signs a request nor passes it on.

use http::StatusCode;

use super::{Rejection, XML_CONTENT_TYPE, escape_xml};

/// Why a caller is refused. Where S3 has the same check, the status and the code are those of S3.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum S3Refusal {
    #[error("the signature does not match the secret key that the sidecar holds for this access key")]
    WrongSignature,
    #[error("the signature's credential, date or list of headers is missing or malformed")]
    MalformedSignature,
    #[error("the request has x-amz-* headers that are not signed")]
    UnsignedHeaders,
    #[error("the request's time differs from the current time by more than 15 minutes")]
    TimeTooSkewed,
    #[error("Request has expired")]
    ExpiredUrl,
    #[error("Request is not yet valid")]
    EarlyUrl,
    #[error("the session has expired")]
    ExpiredSession,
    #[error(
        "a client signs with credentials that the sidecar does not hold, and the store accepts no signature for \
         the sidecar's address"
    )]
    ForeignCredentials,
    /// The store has answered with this status.
    #[error(
        "the store behind the sidecar rejects a client's own key, session or region, so the client may be meant for \
         another store"
    )]
    RejectedByStore(StatusCode),
}

impl S3Refusal {
    pub fn remedy(self) -> &'static str {
        match self {
            Self::WrongSignature | Self::RejectedByStore(_) => {
                "check its credentials, or give it its store's own endpoint, which must override \
                 AWS_ENDPOINT_URL_S3 (in object_store and Polars, use the option aws_endpoint_url_s3)"
            }
            Self::MalformedSignature => "sign it as an AWS SDK does",
            Self::UnsignedHeaders => "sign them, or leave them out",
            Self::TimeTooSkewed => "sign the request again",
            Self::ExpiredUrl | Self::EarlyUrl => "presign the URL again",
            Self::ExpiredSession => "renew the credentials",
            Self::ForeignCredentials => {
                "give that client its store's own endpoint, which must override AWS_ENDPOINT_URL_S3, or for IRSA \
                 set s3.anySessionActsAsPod"
            }
        }
    }

    pub(super) fn status(self) -> StatusCode {
        match self {
            Self::MalformedSignature | Self::ExpiredSession => StatusCode::BAD_REQUEST,
            Self::RejectedByStore(status) => status,
            _ => StatusCode::FORBIDDEN,
        }
    }

    fn code(self) -> &'static str {
        match self {
            Self::WrongSignature => "SignatureDoesNotMatch",
            Self::MalformedSignature => "AuthorizationHeaderMalformed",
            Self::TimeTooSkewed => "RequestTimeTooSkewed",
            Self::ExpiredSession => "ExpiredToken",
            _ => "AccessDenied",
        }
    }

    /// Adds the refusal to the message of a store's own error document, whose code and region SDKs act on.
    pub fn extend_document(self, document: &str) -> Rejection {
        let rejection = Box::new(Rejection::S3Caller(self));
        let mut addition = " (".to_owned();
        escape_xml(&rejection.to_string(), &mut addition);
        let body = document.replacen("</Message>", &(addition + ")</Message>"), 1);
        Rejection::WithBody { rejection, content_type: XML_CONTENT_TYPE, body }
    }
}

impl From<S3Refusal> for Rejection {
    fn from(refusal: S3Refusal) -> Self {
        Self::S3Caller(refusal).into_s3_error(refusal.code())
    }
}
