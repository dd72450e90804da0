//! Errors returned to a sidecar whose certificate request is rejected.

use axum::{
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use prometheus_client::encoding::EncodeLabelValue;

use super::{csr::CsrError, signer::SignError};

/// Value of the `Retry-After` header. Sidecars add their own jitter.
const RETRY_AFTER_SECS: &str = "5";

#[derive(Debug, thiserror::Error)]
pub(super) enum IssueCertError {
    #[error(
        "no token: send the pod's projected token for the audience sidecar.io/identity as Authorization: Bearer TOKEN"
    )]
    MissingToken,
    #[error("token rejected ({0}): send a fresh token for the audience sidecar.io/identity")]
    InvalidToken(String),
    #[error("the token is not bound to a pod's ServiceAccount: send a token that is projected into the pod")]
    UnboundToken,
    #[error(transparent)]
    InvalidCsr(#[from] CsrError),
    #[error("the request body was incomplete or timed out: send it again")]
    IncompleteBody,
    #[error("the request is larger than 16 KiB: send a single certificate request only")]
    BodyTooLarge,
    #[error("pod {0} no longer exists: certificates are only issued to running pods")]
    PodNotFound(String),
    #[error("pod {0} was not injected by any policy: annotate its template with sidecar.io/inject: \"true\"")]
    NotInjected(String),
    #[error("too many concurrent certificate requests: try again later")]
    Overloaded,
    #[error("the API server failed to verify the token: try again later")]
    ApiServer(#[source] Option<kube::Error>),
    #[error(transparent)]
    Sign(#[from] SignError),
}

/// The `cause` label of a rejected certificate request.
#[crds::apply(crds::named_enum!)]
#[derive(Hash, EncodeLabelValue)]
pub(super) enum RejectionCause {
    Token,
    Pod,
    Request,
    Busy,
    ApiServer,
    Authority,
}

impl IssueCertError {
    fn status(&self) -> StatusCode {
        match self {
            Self::InvalidCsr(_) | Self::IncompleteBody => StatusCode::BAD_REQUEST,
            Self::MissingToken | Self::InvalidToken(_) | Self::UnboundToken => StatusCode::UNAUTHORIZED,
            Self::PodNotFound(_) | Self::NotInjected(_) => StatusCode::FORBIDDEN,
            Self::BodyTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Overloaded => StatusCode::TOO_MANY_REQUESTS,
            Self::ApiServer(_) | Self::Sign(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }

    pub(super) fn cause(&self) -> RejectionCause {
        match self {
            Self::InvalidCsr(_) | Self::IncompleteBody | Self::BodyTooLarge => RejectionCause::Request,
            Self::MissingToken | Self::InvalidToken(_) | Self::UnboundToken => RejectionCause::Token,
            Self::PodNotFound(_) | Self::NotInjected(_) => RejectionCause::Pod,
            Self::Overloaded => RejectionCause::Busy,
            Self::ApiServer(_) => RejectionCause::ApiServer,
            Self::Sign(_) => RejectionCause::Authority,
        }
    }
}

impl IntoResponse for IssueCertError {
    fn into_response(self) -> Response {
        let status = self.status();
        let text = format!("{self}\n");
        match status {
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
                (status, [(header::RETRY_AFTER, RETRY_AFTER_SECS)], text).into_response()
            }
            StatusCode::UNAUTHORIZED => {
                (status, [(header::WWW_AUTHENTICATE, "Bearer")], text).into_response()
            }
            _ => (status, text).into_response(),
        }
    }
}
