//! Accepts a lookup stream, and drives it for as long as the sidecar reads the response.

use std::{convert::Infallible, ops::Range, sync::Arc, time::Duration};

use axum::{
    Router,
    body::{Body, BodyDataStream},
    extract::{Request, State},
    http::{StatusCode, Version, header},
    response::{IntoResponse, Response},
    routing::post,
};
use bytes::Bytes;
use crds::mesh::lookup::{LOOKUP_PATH, LookupResponse};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream};
use jiff::Timestamp;
use operator_injection::api_health::ApiOutage;
use tokio::{
    sync::watch,
    task::yield_now,
    time::{Instant, sleep_until, timeout},
};

use super::{
    answers::Line, error::LookupError, hub::LookupHub, overview::is_stale, requests::RequestReader,
    stream::LookupStream,
};
use crate::{
    identity::PresentedIdentity,
    server::{ConnectionCloser, PeerCertificate},
};

/// How long a replica that has lost the API server keeps a stream. The range spreads out the reconnections.
const STALE_STREAM_MILLIS: Range<u64> = 25_000..35_000;

pub(crate) fn router(hub: Arc<LookupHub>) -> Router {
    Router::new().route(LOOKUP_PATH, post(handle_lookup)).with_state(hub)
}

async fn handle_lookup(State(hub): State<Arc<LookupHub>>, request: Request) -> Response {
    let connection = request.extensions().get::<ConnectionCloser>().cloned().unwrap_or_default();
    match Exchange::accept(&hub, request, connection.clone()) {
        Ok(exchange) => ([(header::CONTENT_TYPE, "application/jsonl")], exchange.into_body()).into_response(),
        Err(error) => {
            hub.metrics.record_error(&error);
            // The next connection may reach another replica, or present another certificate.
            connection.close_gracefully();
            let status = match error {
                LookupError::NotHttp2 => StatusCode::HTTP_VERSION_NOT_SUPPORTED,
                LookupError::NoCertificate | LookupError::CertificateExpired => StatusCode::UNAUTHORIZED,
                LookupError::NoMesh(_) => StatusCode::FORBIDDEN,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            };
            (status, format!("{error}\n")).into_response()
        }
    }
}

/// The request and the response of one stream.
struct Exchange {
    stream: LookupStream,
    body: stream::Fuse<BodyDataStream>,
    reader: RequestReader,
    end: BoxFuture<'static, LookupError>,
    connection: ConnectionCloser,
}

impl Exchange {
    fn accept(
        hub: &Arc<LookupHub>,
        request: Request,
        connection: ConnectionCloser,
    ) -> Result<Self, LookupError> {
        let certificate = request.extensions().get::<PeerCertificate>();
        let identity = certificate.and_then(|peer| PresentedIdentity::from_certificate(&peer.0));
        let identity = identity.ok_or(LookupError::NoCertificate)?;
        let seconds_left = u64::try_from(identity.expires_at - Timestamp::now().as_second())
            .map_err(|_| LookupError::CertificateExpired)?;
        (request.version() == Version::HTTP_2).ok_or(LookupError::NotHttp2)?;
        let index = &hub.index;
        (index.is_synced() && index.addresses.read().is_synced()).ok_or(LookupError::NotSynced)?;
        let expiry = Instant::now() + Duration::from_secs(seconds_left);
        Ok(Self {
            stream: LookupStream::open(hub, &identity.policy)?,
            body: request.into_body().into_data_stream().fuse(),
            reader: RequestReader::default(),
            end: wait_for_end(expiry, index.api_health.subscribe(), connection.clone()).boxed(),
            connection,
        })
    }

    fn into_body(self) -> Body {
        Body::from_stream(stream::unfold(Some(Box::new(self)), |exchange| async move {
            let mut exchange = exchange?;
            Some(match exchange.next_chunk().await {
                Ok(chunk) => (Ok::<_, Infallible>(chunk), Some(exchange)),
                Err(error) => {
                    exchange.stream.hub.metrics.record_error(&error);
                    exchange.connection.close_gracefully();
                    (Ok(Line::new(&LookupResponse::Error(error.to_string())).text), None)
                }
            })
        }))
    }

    async fn next_chunk(&mut self) -> Result<Bytes, LookupError> {
        loop {
            if let Some(error) = (&mut self.end).now_or_never() {
                return Err(error);
            }
            if self.stream.is_idle() {
                self.wait_for_work().await?;
            } else {
                yield_now().await;
            }
            let chunk = self.stream.next_chunk();
            if !chunk.is_empty() {
                return Ok(chunk.into());
            }
        }
    }

    async fn wait_for_work(&mut self) -> Result<(), LookupError> {
        let has_body = !self.body.is_done();
        tokio::select! {
            error = &mut self.end => return Err(error),
            marked = self.stream.mailbox.take() => self.stream.apply_marks(marked),
            chunk = self.body.next(), if has_body => {
                // The end of the body ends its last line. The subscriptions stay.
                let chunk = chunk.unwrap_or(Ok(Bytes::from_static(b"\n"))).map_err(|_| LookupError::Closing)?;
                self.reader.read(&chunk)?.into_iter().try_for_each(|request| self.stream.apply_request(request))?;
            }
        }
        Ok(())
    }
}

async fn wait_for_end(
    expiry: Instant,
    mut outage: watch::Receiver<ApiOutage>,
    connection: ConnectionCloser,
) -> LookupError {
    let stays_stale = async {
        while outage.wait_for(is_stale).await.is_ok() {
            let patience = Duration::from_millis(fastrand::u64(STALE_STREAM_MILLIS));
            if timeout(patience, outage.wait_for(|outage| !is_stale(outage))).await.is_err() {
                break;
            }
        }
    };
    tokio::select! {
        () = sleep_until(expiry) => LookupError::CertificateExpired,
        () = connection.closing() => LookupError::Closing,
        () = stays_stale => LookupError::Stale,
    }
}
