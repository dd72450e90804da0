//! Why a sidecar gets no certificate, as the response says it.

use axum::{
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use prometheus_client::encoding::EncodeLabelValue;

use super::{request::RequestError, signer::SignError};

/// When to ask again, in seconds. Sidecars add their own jitter.
const RETRY_AFTER: &str = "5";

#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "no token: send the pod's projected token of the audience sidecar.io/identity as Authorization: Bearer TOKEN"
    )]
    NoToken,
    #[error("the token is refused ({0}): send a fresh one of the audience sidecar.io/identity")]
    Token(String),
    #[error("the token names no ServiceAccount in a pod: send one that is projected into the pod")]
    Unbound,
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("the request did not arrive whole in time: send it again")]
    Incomplete,
    #[error("the request is larger than 16 KiB: send one certificate request and nothing else")]
    TooLarge,
    #[error("pod {0} is gone: only a pod that runs gets a certificate")]
    Gone(String),
    #[error("pod {0} was injected by no policy: annotate its template with sidecar.io/inject: \"true\"")]
    NotInjected(String),
    #[error("too many certificates are asked for at once: try again later")]
    Busy,
    #[error("the API server did not say whose token this is: try again later")]
    ApiServer(#[source] Option<kube::Error>),
    #[error(transparent)]
    Sign(#[from] SignError),
}

/// Why a certificate was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
pub(super) enum Cause {
    Token,
    Pod,
    Request,
    Busy,
    ApiServer,
    Authority,
}

impl Cause {
    pub(super) const ALL: [Self; 6] =
        [Self::Token, Self::Pod, Self::Request, Self::Busy, Self::ApiServer, Self::Authority];
}

impl Refusal {
    fn status(&self) -> StatusCode {
        match self {
            Self::Request(_) | Self::Incomplete => StatusCode::BAD_REQUEST,
            Self::NoToken | Self::Token(_) | Self::Unbound => StatusCode::UNAUTHORIZED,
            Self::Gone(_) | Self::NotInjected(_) => StatusCode::FORBIDDEN,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Busy => StatusCode::TOO_MANY_REQUESTS,
            Self::ApiServer(_) | Self::Sign(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }

    pub(super) fn cause(&self) -> Cause {
        match self {
            Self::Request(_) | Self::Incomplete | Self::TooLarge => Cause::Request,
            Self::NoToken | Self::Token(_) | Self::Unbound => Cause::Token,
            Self::Gone(_) | Self::NotInjected(_) => Cause::Pod,
            Self::Busy => Cause::Busy,
            Self::ApiServer(_) => Cause::ApiServer,
            Self::Sign(_) => Cause::Authority,
        }
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let (status, text) = (self.status(), format!("{self}\n"));
        match status {
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
                (status, [(header::RETRY_AFTER, RETRY_AFTER)], text).into_response()
            }
            StatusCode::UNAUTHORIZED => {
                (status, [(header::WWW_AUTHENTICATE, "Bearer")], text).into_response()
            }
            _ => (status, text).into_response(),
        }
    }
}
