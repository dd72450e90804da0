//! Completes a gRPC call whose response has started: determines its final status and reports failures to the
//! client.

use sidecar_http_types::{
    message::{GrpcStatus, ResponseHead},
    reply::{self, RejectionCause},
};

use super::connection::NextAction;
use crate::{
    downstream::Downstream,
    stream::{BodyPump, PeerReset, PumpError},
    upstream::UpstreamExchange,
};

/// Returns the final status of a call, as the client sees it.
pub(super) fn final_status(
    result: &Result<(), PumpError>,
    response: &ResponseHead,
    download: &BodyPump,
) -> GrpcStatus {
    match result {
        Ok(()) => {
            // Trailers relayed from HTTP/1.1 to HTTP/1.1 are not parsed. In all other cases a missing status
            // is an error.
            let fallback = if download.parses_trailers() { GrpcStatus::UNKNOWN } else { GrpcStatus::OK };
            download.trailers().grpc_status().or_else(|| response.grpc_status()).unwrap_or(fallback)
        }
        Err(error) => error_status(error),
    }
}

fn error_status(error: &PumpError) -> GrpcStatus {
    if let Some(PeerReset(reason)) = error.source_reset() {
        return GrpcStatus::from_reset(reason);
    }
    match error {
        PumpError::Sink(_) => GrpcStatus::CANCELLED,
        PumpError::TooLarge(_) => GrpcStatus::RESOURCE_EXHAUSTED,
        PumpError::TotalTimeout(_) | PumpError::ClientIdleTimeout(_) | PumpError::BackendIdleTimeout(_) => {
            GrpcStatus::UNAVAILABLE
        }
        _ if error.is_connection_lost() => GrpcStatus::UNAVAILABLE,
        _ => GrpcStatus::INTERNAL,
    }
}

/// Queues trailers that describe the failure, for the caller to flush. Returns `Err` if the call ends with a
/// reset instead.
pub(super) fn fail_call(
    client: &mut Downstream,
    download: &mut BodyPump,
    exchange: UpstreamExchange,
    error: &PumpError,
) -> Result<(), NextAction> {
    let status = error_status(error);
    let (cause, message) = match error {
        PumpError::TotalTimeout(_) => (RejectionCause::TimedOut.name(), error.to_string()),
        PumpError::ClientIdleTimeout(timeout) | PumpError::BackendIdleTimeout(timeout) => {
            (RejectionCause::TimedOut.name(), format!("the call was idle for {timeout}"))
        }
        PumpError::TooLarge(_) => (RejectionCause::BodyTooLarge.name(), error.to_string()),
        _ => {
            // gRPC servers cancel a call when the client's deadline expires, which is not a backend failure.
            if status != GrpcStatus::CANCELLED {
                exchange.record_interruption(error);
            }
            let event = if error.is_connection_lost() {
                "the connection to the backend ended"
            } else {
                "the backend failed"
            };
            ("BackendBroke", format!("{event} in the middle of the call: {error}"))
        }
    };
    client.context.record_failure(cause);
    let is_http2 = client.stream.transport.is_downstream_http2();
    if let Some(PeerReset(reason)) = error.source_reset().filter(|_| is_http2) {
        client.stream.transport.reset(reason);
        return Err(NextAction::Abort);
    }
    (is_http2 || download.is_between_chunks()).ok_or(NextAction::Abort)?;
    download
        .end_with_trailers(reply::grpc_trailers(status, &message), &mut client.stream)
        .map_err(|_| NextAction::Disconnected)
}
