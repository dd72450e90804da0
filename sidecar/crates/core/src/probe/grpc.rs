//! The standard gRPC health check, `grpc.health.v1.Health/Check`.
//!
//! See <https://github.com/grpc/grpc/blob/master/doc/health-checking.md>.

use bytes::Bytes;
use http::{HeaderMap, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::{body::Incoming, client::conn::http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use sidecar_net::{Stream, remote::describe_hyper_error};
use tokio_util::task::AbortOnDropHandle;

use super::{ProbeError, Result, USER_AGENT};

const HEALTH_CHECK_PATH: &str = "/grpc.health.v1.Health/Check";
const CONTENT_TYPE: &str = "application/grpc";

/// Length of the message prefix: the compression flag and the message length.
const MESSAGE_PREFIX_LEN: usize = 5;
/// Limit on the response body. A valid one has only a few bytes.
const MAX_RESPONSE_BYTES: usize = 4096;

/// gRPC status codes.
const GRPC_STATUS_NOT_FOUND: &str = "5";
const GRPC_STATUS_UNIMPLEMENTED: &str = "12";

/// The settings of a gRPC health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrpcProbe {
    /// The service to check. Empty for the server as a whole.
    pub service: String,
    /// The `:authority` to send. Defaults to the backend's address.
    pub host: Option<String>,
}

/// Why a gRPC health check failed.
#[derive(Debug, thiserror::Error)]
pub enum GrpcProbeError {
    #[error("gRPC health check returned {0}")]
    NotServing(&'static str),
    #[error("gRPC health check does not know the service {0:?}; correct health.grpc.service")]
    UnknownService(String),
    #[error("server has no gRPC health service (grpc.health.v1); add one, or use an HTTP or TCP check")]
    Unimplemented,
    #[error("gRPC health check failed with status {0}")]
    Status(String),
    #[error("gRPC health check failed ({}); check that the port serves gRPC", describe_hyper_error(.0))]
    Http(#[source] hyper::Error),
    #[error("malformed gRPC health check response; check that the port serves gRPC")]
    Malformed,
}

impl GrpcProbe {
    pub(super) async fn run(&self, stream: Stream, host: &str) -> Result<StatusCode> {
        let scheme = if stream.is_tls() { "https" } else { "http" };
        let host = self.host.as_deref().unwrap_or(host);
        let request = Request::post(format!("{scheme}://{host}{HEALTH_CHECK_PATH}"))
            .header(header::CONTENT_TYPE, CONTENT_TYPE)
            .header(header::TE, "trailers")
            .header(header::USER_AGENT, USER_AGENT)
            .body(Full::new(self.encode_request()))
            .map_err(|_| ProbeError::InvalidPath(HEALTH_CHECK_PATH.to_owned()))?;
        let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
        let (mut sender, connection) = handshake.map_err(GrpcProbeError::Http)?;
        let _driver = AbortOnDropHandle::new(tokio::spawn(connection));
        let response = sender.send_request(request).await.map_err(GrpcProbeError::Http)?;
        let status = response.status();
        self.validate_response(response).await?;
        Ok(status)
    }

    /// Encodes the request. Its only field is a string, so it has the same wire format as `StringValue`.
    fn encode_request(&self) -> Bytes {
        let message = self.service.encode_to_vec();
        let length = u32::try_from(message.len()).unwrap_or_default().to_be_bytes();
        [&[0], &length[..], &message].concat().into()
    }

    async fn validate_response(&self, response: Response<Incoming>) -> Result<(), GrpcProbeError> {
        let (head, body) = response.into_parts();
        // A trailers-only response carries its status in the headers.
        self.validate_status(&head.headers, head.status)?;
        let body =
            Limited::new(body, MAX_RESPONSE_BYTES).collect().await.map_err(|_| GrpcProbeError::Malformed)?;
        if let Some(trailers) = body.trailers() {
            self.validate_status(trailers, head.status)?;
        }
        validate_message(&body.to_bytes())
    }

    fn validate_status(&self, headers: &HeaderMap, status: StatusCode) -> Result<(), GrpcProbeError> {
        let code = headers.get("grpc-status").map(|code| String::from_utf8_lossy(code.as_bytes()));
        match code.as_deref() {
            None if status != StatusCode::OK => Err(GrpcProbeError::Status(status.to_string())),
            None | Some("0") => Ok(()),
            Some(GRPC_STATUS_NOT_FOUND) => Err(GrpcProbeError::UnknownService(self.service.clone())),
            Some(GRPC_STATUS_UNIMPLEMENTED) => Err(GrpcProbeError::Unimplemented),
            Some(code) => Err(GrpcProbeError::Status(code.to_owned())),
        }
    }
}

/// Checks the serving status. The response's only field is an enum, so it has the same wire format as
/// `Int32Value`.
fn validate_message(body: &[u8]) -> Result<(), GrpcProbeError> {
    let message = body.get(MESSAGE_PREFIX_LEN..).filter(|_| body[0] == 0).ok_or(GrpcProbeError::Malformed)?;
    match i32::decode(message).map_err(|_| GrpcProbeError::Malformed)? {
        1 => Ok(()),
        2 => Err(GrpcProbeError::NotServing("NOT_SERVING")),
        3 => Err(GrpcProbeError::NotServing("SERVICE_UNKNOWN")),
        _ => Err(GrpcProbeError::NotServing("UNKNOWN")),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crds::config::BackendProtocol;
    use tokio::net::TcpListener;

    use super::*;
    use crate::probe::Probe;
    use sidecar_net::ConnectTarget;

    /// A scripted response: headers, message, and the `grpc-status` trailer.
    type ScriptedResponse = (&'static [(&'static str, &'static str)], &'static [u8], Option<&'static str>);

    /// Checks a server that sends the scripted response. Returns the result and the request that the server
    /// received.
    async fn run_check(
        service: &str,
        (headers, message, code): ScriptedResponse,
    ) -> (Result<(), String>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().into();
        let served = async {
            let (stream, _) = listener.accept().await.unwrap();
            let mut connection = h2::server::handshake(stream).await.unwrap();
            let (request, mut respond) = connection.accept().await.unwrap().unwrap();
            let (head, mut body) = request.into_parts();
            let driver =
                AbortOnDropHandle::new(tokio::spawn(
                    async move { while connection.accept().await.is_some() {} },
                ));
            let sent = body.data().await.unwrap().unwrap();
            let mut response = Response::builder();
            for (name, value) in headers {
                response = response.header(*name, *value);
            }
            let response = response.body(()).unwrap();
            if let Some(code) = code {
                let mut stream = respond.send_response(response, false).unwrap();
                stream.send_data(Bytes::from_static(message), false).unwrap();
                stream
                    .send_trailers(
                        [("grpc-status".parse().unwrap(), code.parse().unwrap())].into_iter().collect(),
                    )
                    .unwrap();
            } else {
                respond.send_response(response, true).unwrap();
            }
            (format!("{} {} {sent:?}", head.method, head.uri), driver)
        };
        let probe = Probe::Grpc(GrpcProbe { service: service.to_owned(), host: Some("app".to_owned()) });
        let limit = Duration::from_secs(30);
        // The site may use HTTP/1.1, but the gRPC check must still use HTTP/2.
        let target = ConnectTarget::new(&address, None);
        let (result, (request, _driver)) =
            tokio::join!(probe.check(target, Some(BackendProtocol::Http1), &[], limit), served);
        (result.map(drop).map_err(|failure| failure.to_string()), request)
    }

    #[tokio::test]
    async fn grpc_health_check_requires_serving_status() {
        const SERVING: &[u8] = b"\0\0\0\0\x02\x08\x01";
        let (result, request) = run_check("", (&[], SERVING, Some("0"))).await;
        assert_eq!(result, Ok(()));
        assert_eq!(
            request,
            format!("POST http://app{HEALTH_CHECK_PATH} {:?}", Bytes::from_static(b"\0\0\0\0\0"))
        );
        let (result, request) = run_check("a.B", (&[], SERVING, Some("0"))).await;
        assert_eq!(result, Ok(()));
        assert!(
            request.ends_with(&format!("{:?}", Bytes::from_static(b"\0\0\0\0\x05\x0a\x03a.B"))),
            "{request}"
        );
        for (response, expected) in [
            ((&[][..], &b"\0\0\0\0\x02\x08\x02"[..], Some("0")), "returned NOT_SERVING"),
            ((&[], b"\0\0\0\0\0", Some("0")), "returned UNKNOWN"),
            ((&[], SERVING, Some("14")), "status 14"),
            ((&[], b"", Some("0")), "malformed"),
            ((&[("grpc-status", "12")], b"", None), "no gRPC health service"),
            ((&[("grpc-status", "5")], b"", None), "does not know the service \"a\""),
        ] {
            let error = run_check("a", response).await.0.unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
