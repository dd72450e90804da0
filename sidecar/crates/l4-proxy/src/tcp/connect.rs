//! Picks backends and connects until one succeeds or none is left. No client data other than an SSLRequest
//! has been sent at this point, so every failure can be retried on another backend.
//!
//! Attempts are staggered and run concurrently, and the first to succeed wins. An unresponsive backend
//! therefore costs a fraction of a second instead of the full connect timeout.

use std::{io, pin::pin, sync::Arc, time::Duration};

use crds::{diagnosis::Code, mesh::EdgeProtocol};
use futures::{StreamExt, stream::FuturesUnordered};
use sidecar_core::balance::{
    AttemptFailure, AttemptLog, AttemptOutcome, AttemptRules, Backend, BackendPicker, Cause, InFlightGuard,
    NextAttempt, PickHint, PickResult, stable_hash,
};
use sidecar_net as net;
use sidecar_net::{
    HopChain, Keepalive, Stream,
    mesh::CallAddresses,
    postgres::send_ssl_request,
    proxy_protocol::{self, ProxiedAddresses},
};
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    counters::{BackendCounters, FailureCause},
    settings::ConnectionSettings,
    waiting::WaitingClient,
    worker::{ConnectionRegistration, TcpWorker},
};

/// How long to wait for a pending attempt before starting another one in parallel.
const PARALLEL_ATTEMPT_DELAY: Duration = Duration::from_millis(300);

/// An upstream connection, counted against its backend and registered with the worker.
pub(super) struct BackendConnection<'a> {
    pub(super) stream: Stream,
    pub(super) in_flight: InFlightGuard<BackendCounters>,
    pub(super) registration: ConnectionRegistration<'a>,
    /// The backend's response to the client's SSLRequest, if one was forwarded.
    pub(super) ssl_request_response: Option<u8>,
}

/// Races connection attempts to several backends on behalf of one client.
pub(super) struct ConnectRace<'a, 'b> {
    worker: &'a TcpWorker,
    settings: &'b ConnectionSettings,
    /// The source and destination addresses of the client's connection. `None` if they are unknown or nothing
    /// uses them.
    client_addresses: Option<ProxiedAddresses>,
    /// The listeners in this process that the connection has already passed through, if any.
    previous_listener_hops: Option<&'b Arc<HopChain>>,
    /// `previous_listener_hops` plus this listener.
    listener_hops: Arc<HopChain>,
    /// The PROXY protocol header to send to each backend first. Empty if disabled.
    proxy_protocol_header: Vec<u8>,
    /// Whether to forward the client's SSLRequest to each backend.
    forwards_ssl_request: bool,
    /// Set if the client arrived through the mesh.
    mesh_call: Option<CallAddresses>,
    tried: &'b mut TriedBackends,
}

/// The backends tried for one client, across all of its connection attempts.
#[derive(Default)]
pub(super) struct TriedBackends {
    log: AttemptLog,
    /// The backend that accepted the connection, or else that of the latest attempt.
    pub(super) last: Option<Arc<Backend<BackendCounters>>>,
    pub(super) attempts: u32,
    /// Why the latest failed attempt could not connect.
    pub(super) last_error: Option<Box<Cause>>,
    /// Whether the client has disconnected while it was waiting for a backend.
    pub(super) has_client_left: bool,
}

impl TriedBackends {
    /// Returns `true` if the mesh's access rules have rejected the latest failed attempt.
    pub(super) fn was_denied(&self) -> bool {
        self.last_error.as_ref().is_some_and(|cause| cause.code == Code::CallsDenied)
    }
}

/// A slot on the picked backend, or what to do instead of connecting.
type Picked = Result<InFlightGuard<BackendCounters>, NextAttempt>;

impl<'a, 'b> ConnectRace<'a, 'b> {
    pub(super) fn new(
        worker: &'a TcpWorker,
        settings: &'b ConnectionSettings,
        addresses: Option<ProxiedAddresses>,
        previous_hops: Option<&'b Arc<HopChain>>,
        requests_tls: bool,
        mesh_call: Option<CallAddresses>,
        tried: &'b mut TriedBackends,
    ) -> Self {
        let hops = worker.loop_detection_hop.with_previous(previous_hops);
        let preface = settings.send_proxy_protocol.map(|version| proxy_protocol::encode(version, addresses));
        Self {
            worker,
            settings,
            client_addresses: addresses,
            previous_listener_hops: previous_hops,
            listener_hops: hops,
            proxy_protocol_header: preface.unwrap_or_default(),
            forwards_ssl_request: requests_tls,
            mesh_call,
            tried,
        }
    }

    /// Connects to a backend. If none is reachable and attempts remain, waits briefly for one to recover.
    pub(super) async fn connect(
        &mut self,
        client: &mut WaitingClient<'_>,
    ) -> Result<BackendConnection<'a>, FailureCause> {
        // An earlier connection closed before any data, which counts like a failed handshake.
        if let Some(closed) = &self.tried.last {
            self.tried.log.record(closed, AttemptFailure::ConnectTimedOut);
        }
        loop {
            let first = self.wait_for_backend(client).await;
            self.tried.has_client_left = client.has_disconnected;
            let first = first
                .map_err(|cause| if self.tried.attempts == 0 { cause } else { FailureCause::Connect })?;
            if let Some(connection) = self.race(first).await {
                return Ok(connection);
            }
        }
    }

    /// Connects to `first`, and also to further backends while attempts are slow. Returns `None` once no
    /// attempt is running.
    async fn race(&mut self, first: InFlightGuard<BackendCounters>) -> Option<BackendConnection<'a>> {
        let mut attempts = FuturesUnordered::new();
        let mut next = Some(first);
        loop {
            if let Some(in_flight) = next {
                self.tried.attempts += 1;
                self.tried.last = Some(Arc::clone(in_flight.backend()));
                self.tried.log.record(in_flight.backend(), AttemptFailure::Connecting);
                attempts.push(attempt_connect(
                    in_flight,
                    &self.listener_hops,
                    &self.proxy_protocol_header,
                    self.forwards_ssl_request,
                    self.mesh_call,
                    self.settings,
                ));
            }
            let Ok(finished) = timeout(PARALLEL_ATTEMPT_DELAY, attempts.next()).await else {
                // The slow backend may be down.
                self.tried.last.iter().for_each(|slow| slow.trigger_check());
                next = self.try_pick_backend().ok();
                continue;
            };
            let (in_flight, result, elapsed) = finished?;
            let backend = in_flight.backend();
            if let Err(error) = &result {
                let code =
                    if net::mesh::is_denial(error) { Code::CallsDenied } else { Code::ConnectionsRefused };
                self.tried.last_error = Some(Box::new(Cause::for_connect_error(code, error)));
            }
            match result {
                // The backend was marked down while this attempt was connecting. Its other connections have
                // been closed, so drop this one too.
                Ok(_)
                    if self.settings.close_on_backend_down
                        && self.worker.picker().is_marked_down(backend) =>
                {
                    self.tried.log.record(backend, AttemptFailure::ConnectTimedOut);
                }
                Ok((stream, ssl_request_response)) => {
                    backend.metrics.record_connect();
                    backend.record_outcome(AttemptOutcome::Success, elapsed);
                    self.tried.last = Some(Arc::clone(backend));
                    self.tried.log.cancel_connecting();
                    if !attempts.is_empty() {
                        drop(attempts);
                        self.worker.queue.wake_one();
                    }
                    let registration = self.worker.register_connection(backend);
                    return Some(BackendConnection { stream, in_flight, registration, ssl_request_response });
                }
                Err(error) if net::mesh::is_denial(&error) || error.kind() == io::ErrorKind::ResourceBusy => {
                    backend.metrics.record_connect_failure();
                    self.tried.log.record(backend, AttemptFailure::Denied);
                }
                Err(error) => {
                    self.record_failure(backend, &error, elapsed);
                    let failure = if is_unreachable(&error) {
                        AttemptFailure::ConnectFailed
                    } else {
                        AttemptFailure::ConnectTimedOut
                    };
                    self.tried.log.record(backend, failure);
                }
            }
            drop(in_flight);
            self.worker.queue.wake_one();
            next = self.try_pick_backend().ok();
        }
    }

    fn record_failure(&self, backend: &Backend<BackendCounters>, error: &io::Error, elapsed: Duration) {
        backend.metrics.record_connect_failure();
        backend.record_outcome(AttemptOutcome::ConnectFailed, elapsed);
        if error.kind() == io::ErrorKind::TimedOut {
            self.worker.picker().trigger_site_checks(&backend.site);
        }
        let listener = &self.worker.listener_name;
        let address = &backend.address;
        tracing::debug!(%listener, backend = %address, %error, "failed to connect; trying another backend");
    }

    /// Picks the backend for the next attempt. Waits for a free slot, a pending site or a recovery if necessary.
    async fn wait_for_backend(
        &mut self,
        client: &mut WaitingClient<'_>,
    ) -> Result<InFlightGuard<BackendCounters>, FailureCause> {
        let worker = self.worker;
        loop {
            let next = match self.pick_or_queue(client).await? {
                Ok(in_flight) => return Ok(in_flight),
                Err(next) => next,
            };
            let waiting = async {
                match next {
                    NextAttempt::AwaitSite => worker.wait_for_pending_site().await,
                    NextAttempt::NewRound => {
                        self.tried.log.start_round();
                        worker.wait_for_backend().await
                    }
                    _ => false,
                }
            };
            let should_retry = tokio::select! {
                biased;
                should_retry = waiting => should_retry,
                () = client.wait_for_disconnect() => false,
            };
            should_retry.ok_or(FailureCause::NoBackend)?;
        }
    }

    /// Picks a backend. If all are at capacity, waits in the queue until one frees up, the queue timeout
    /// expires or the client disconnects.
    async fn pick_or_queue(&self, client: &mut WaitingClient<'_>) -> Result<Picked, FailureCause> {
        let queue = &self.worker.queue;
        let pick_unless_full =
            || Some(self.try_pick_backend()).filter(|picked| !matches!(picked, Err(NextAttempt::AtCapacity)));
        let has_waiters = self.tried.attempts == 0 && queue.waiter_count() > 0;
        if !has_waiters && let Some(picked) = pick_unless_full() {
            return Ok(picked);
        }
        let slot = queue.try_enqueue(self.settings.max_queued).ok_or(FailureCause::QueueFull)?;
        let deadline = Instant::now() + self.settings.queue_timeout;
        let mut should_pick = !has_waiters;
        loop {
            let mut notified = pin!(slot.notified());
            notified.as_mut().enable();
            if should_pick && let Some(picked) = pick_unless_full() {
                return Ok(picked);
            }
            should_pick = true;
            tokio::select! {
                biased;
                result = timeout_at(deadline, notified) => result.map_err(|_| FailureCause::QueueTimeout)?,
                () = client.wait_for_disconnect() => return Err(FailureCause::QueueTimeout),
            }
        }
    }

    /// Picks a backend without waiting.
    fn try_pick_backend(&self) -> Picked {
        let picker = self.worker.picker();
        picker.learn(std::time::Instant::now());
        let hint = self.pick_hint(&picker);
        let pick = |is_candidate: &dyn Fn(u64) -> bool| match picker.pick(
            &hint,
            |backend| !is_candidate(backend.id),
            |bound| self.worker.random_below(bound),
        ) {
            PickResult::Backend(index) => picker.try_start_request(index),
            PickResult::AtCapacity | PickResult::NoBackend => None,
        };
        let hops = self.previous_listener_hops;
        if self.tried.attempts == 0
            && hops.is_none()
            && let Some(in_flight) = pick(&|_| true)
        {
            return Ok(in_flight);
        }
        let rules = AttemptRules::for_connection(self.settings.max_attempts as usize);
        let mut looping = picker.looping_backend_ids(hops);
        loop {
            match picker.next_attempt(&hint, &rules, &self.tried.log, &looping) {
                NextAttempt::Try(ids) => {
                    // This fails if another worker has just filled the backend's connection limit.
                    if let Some(in_flight) = pick(&|id| ids.binary_search(&id).is_ok()) {
                        return Ok(in_flight);
                    }
                }
                NextAttempt::NewRound | NextAttempt::GiveUp
                    if !looping.is_empty()
                        && !self.worker.loop_detection_hop.is_listener_already_in(hops) =>
                {
                    looping.clear();
                }
                next => return Err(next),
            }
        }
    }

    fn pick_hint(&self, picker: &BackendPicker<BackendCounters>) -> PickHint {
        let source = self
            .client_addresses
            .filter(|_| picker.hashes_source_ip())
            .map(|ends| ends.source.ip().to_canonical());
        PickHint { hash: source.map(|ip| stable_hash(ip.to_string().as_bytes())), site: None }
    }
}

/// Returns `true` if no server is listening at the address. Such attempts do not count against the retry
/// limit, because they fail quickly and put no load on a backend.
fn is_unreachable(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, NotFound};
    matches!(error.kind(), ConnectionRefused | HostUnreachable | NetworkUnreachable | NotFound)
}

async fn attempt_connect(
    in_flight: InFlightGuard<BackendCounters>,
    hops: &Arc<HopChain>,
    preface: &[u8],
    requests_tls: bool,
    mesh_call: Option<CallAddresses>,
    settings: &ConnectionSettings,
) -> (InFlightGuard<BackendCounters>, io::Result<(Stream, Option<u8>)>, Duration) {
    let start = Instant::now();
    let result = connect_backend(in_flight.backend(), hops, preface, requests_tls, mesh_call, settings).await;
    (in_flight, result, start.elapsed())
}

async fn connect_backend(
    backend: &Backend<BackendCounters>,
    hops: &Arc<HopChain>,
    preface: &[u8],
    requests_tls: bool,
    mesh_call: Option<CallAddresses>,
    settings: &ConnectionSettings,
) -> io::Result<(Stream, Option<u8>)> {
    let deadline = Instant::now() + settings.connect_timeout;
    let caller = mesh_call.and_then(|call| call.source_for(&backend.address));
    let mut target = backend.target_with_hops(EdgeProtocol::Tcp, hops).on_behalf_of(caller);
    target.needs_own_socket = !settings.is_mesh && settings.keepalive != Keepalive::default();
    // Other backends are tried in parallel.
    target.awaits_late_accept = settings.is_mesh;
    let mut stream = net::connect(target, &[], preface, settings.connect_timeout).await?;
    stream.socket().set_user_timeout(&settings.keepalive)?;
    if !requests_tls {
        return Ok((stream, None));
    }
    let timed_out =
        |_| io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for the response to SSLRequest");
    let tls_response = Some(timeout_at(deadline, send_ssl_request(&mut stream)).await.map_err(timed_out)??);
    Ok((stream, tls_response))
}
