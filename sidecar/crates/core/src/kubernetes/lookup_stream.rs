//! Keeps the mesh's lookup stream to the operator open.

use std::{convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use crds::{
    diagnosis::{Code, SidecarProblem},
    format_error_chain,
    mesh::lookup::{LOOKUP_PATH, LookupKey, LookupResponse},
    units::HttpUrl,
};
use futures::{StreamExt, stream};
use http::{Request, Uri, uri::PathAndQuery};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use rustls::ClientConfig;
use sidecar_base::backoff::Backoff;
use sidecar_net::{
    mesh::{LookupStatus, Lookups},
    tls::WorkloadIdentity,
};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use tower::BoxError;

use super::client::http_client;

const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// A stream that has lasted this long is reopened without a delay.
const STABLE_STREAM_AGE: Duration = Duration::from_secs(5);
/// An outage becomes one of the sidecar's problems after this time, which an operator's restart does not take.
const REPORT_DELAY: Duration = Duration::from_secs(60);
/// Enough for a Service with 20,000 endpoints.
const MAX_LINE_LEN: usize = 8 << 20;

/// The stream to one operator. Dropping it disables lookups.
pub struct LookupStream {
    pub url: HttpUrl,
    lookups: Arc<Lookups>,
    outage: watch::Receiver<Option<(Instant, SidecarProblem)>>,
    _task: AbortOnDropHandle<()>,
}

/// Splits the response into answers.
#[derive(Default)]
pub struct AnswerReader {
    line: Vec<u8>,
}

impl LookupStream {
    pub fn start(url: HttpUrl, identity: WorkloadIdentity, lookups: Arc<Lookups>) -> Self {
        lookups.set_status(LookupStatus::Connecting);
        let (sender, outage) = watch::channel(None);
        let task = tokio::spawn(reconnect_forever(url.clone(), identity, Arc::clone(&lookups), sender));
        Self { url, lookups, outage, _task: AbortOnDropHandle::new(task) }
    }

    pub fn problem(&self) -> Option<SidecarProblem> {
        let (since, problem) = self.outage.borrow().clone()?;
        (since.elapsed() >= REPORT_DELAY).then_some(problem)
    }
}

impl Drop for LookupStream {
    fn drop(&mut self) {
        self.lookups.end_stream(LookupStatus::Disabled);
    }
}

async fn reconnect_forever(
    url: HttpUrl,
    identity: WorkloadIdentity,
    lookups: Arc<Lookups>,
    outage: watch::Sender<Option<(Instant, SidecarProblem)>>,
) {
    let _cluster = lookups.subscribe(LookupKey::Cluster);
    let mut backoff = Backoff::default();
    loop {
        let tls = wait_for_identity(&identity).await;
        let mut first_answer_at = None;
        let on_answer = || {
            first_answer_at.get_or_insert_with(Instant::now);
            if outage.send_replace(None).is_some() {
                tracing::info!("the operator answers the mesh's lookups again");
            }
        };
        let Err(error) = exchange(&url, tls, &lookups, on_answer).await;
        let error = format_error_chain(&*error);
        if first_answer_at.is_some_and(|time| time.elapsed() >= STABLE_STREAM_AGE) {
            tracing::info!(error, "reopening the mesh's lookup stream");
            lookups.end_stream(LookupStatus::Connecting);
            backoff = Backoff::default();
            continue;
        }
        lookups.end_stream(LookupStatus::Unavailable);
        if outage.borrow().is_none() {
            let message = format!("the mesh cannot look up new addresses ({error})");
            let fix = format!(
                "check that the operator is running and up to date, and that the pod may reach {}",
                url.authority()
            );
            let problem = SidecarProblem::new(Code::MeshDegraded, "the mesh", message, fix);
            tracing::warn!("{problem}");
            outage.send_replace(Some((Instant::now(), problem)));
        }
        sleep(backoff.next_delay()).await;
    }
}

async fn wait_for_identity(identity: &WorkloadIdentity) -> ClientConfig {
    let mut changes = identity.subscribe();
    loop {
        if let Some(Ok(Some(tls))) = identity.current().map(|current| current.client_config()) {
            return tls;
        }
        // This cannot fail, because `identity` holds the sender.
        let _ = changes.changed().await;
    }
}

/// Runs one stream on a new connection, which may reach another replica than the last one.
async fn exchange(
    url: &HttpUrl,
    tls: ClientConfig,
    lookups: &Lookups,
    mut on_answer: impl FnMut(),
) -> Result<Infallible, BoxError> {
    let mut uri = url.as_str().parse::<Uri>()?.into_parts();
    uri.path_and_query = Some(PathAndQuery::from_static(LOOKUP_PATH));
    let (sender, mut chunks) = mpsc::channel::<Bytes>(1);
    let frames =
        stream::poll_fn(move |context| chunks.poll_recv(context)).map(Frame::data).map(Ok::<_, Infallible>);
    let request = Request::post(Uri::from_parts(uri)?).body(BodyExt::boxed(StreamBody::new(frames)))?;
    let client = http_client(tls);
    let receive = async {
        let response = timeout(OPEN_TIMEOUT, client.request(request)).await??;
        response
            .status()
            .is_success()
            .ok_or_else(|| format!("the operator returned {}", response.status()))?;
        let mut body = response.into_body().into_data_stream();
        let mut reader = AnswerReader::default();
        while let Some(chunk) = body.next().await {
            reader.read(&chunk?, lookups)?;
            on_answer();
        }
        Err(BoxError::from("the operator closed the stream"))
    };
    tokio::select! {
        result = receive => result,
        Err(error) = send_requests(lookups, sender) => Err(error.into()),
    }
}

/// Returns once the stream has closed. The response tells why.
async fn send_requests(lookups: &Lookups, sender: mpsc::Sender<Bytes>) -> serde_json::Result<()> {
    while let Ok(permit) = sender.reserve().await {
        let mut lines = Vec::new();
        for request in lookups.next_requests().await {
            serde_json::to_writer(&mut lines, &request)?;
            lines.push(b'\n');
        }
        permit.send(lines.into());
    }
    Ok(())
}

impl AnswerReader {
    /// Stores the answers that `bytes` complete.
    pub fn read(&mut self, bytes: &[u8], lookups: &Lookups) -> Result<(), BoxError> {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            if self.line.len() + part.len() > MAX_LINE_LEN {
                return Err(format!("an answer exceeds {MAX_LINE_LEN} bytes").into());
            }
            self.line.extend_from_slice(part);
            if part.ends_with(b"\n") {
                match serde_json::from_slice(&std::mem::take(&mut self.line)) {
                    Ok(LookupResponse::Answer(key, answer)) => lookups.insert(&key, answer)?,
                    Ok(LookupResponse::Error(message)) => {
                        return Err(format!("the operator reported {message:?}").into());
                    }
                    Err(error) => return Err(format!("an answer is malformed: {error}").into()),
                }
            }
        }
        Ok(())
    }
}
