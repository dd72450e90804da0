//! Picks backends and connects until one succeeds or none is left. No client data other than an SSLRequest
//! has been sent at this point, so every failure can be retried on another backend.
//!
//! Attempts are staggered and run concurrently, and the first to succeed wins. An unresponsive backend
//! therefore costs a fraction of a second instead of the full connect timeout.

use std::{io, pin::pin, sync::Arc, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use sidecar_core::balance::{
    AttemptOutcome, Backend, BackendPicker, InFlightGuard, PickHint, PickResult, stable_hash,
};
use sidecar_net as net;
use sidecar_net::{
    HopChain, Stream,
    postgres::send_ssl_request,
    proxy_protocol::{self, ProxiedAddresses},
};
use tokio::time::{Instant, sleep, timeout_at};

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
    tried: &'b mut TriedBackends,
}

/// The backends tried for one client, across all of its connection attempts.
#[derive(Default)]
pub(super) struct TriedBackends {
    backends: Vec<Arc<Backend<BackendCounters>>>,
    attempts: u32,
    /// Number of attempts that found no server listening at the address. They do not count against
    /// `connectTries`.
    unreachable_attempts: u32,
}

impl TriedBackends {
    pub(super) fn last(&self) -> Option<&Arc<Backend<BackendCounters>>> {
        self.backends.last()
    }

    /// Returns `true` if `next` is in another site than the last backend, and that site is not known to be down.
    fn would_leave_live_site(&self, next: &Backend<BackendCounters>) -> bool {
        let Some(last) = self.last().filter(|last| last.site != next.site) else { return false };
        self.backends.iter().any(|tried| tried.site == last.site && !tried.health().is_down())
    }

    /// Returns the total number of attempts.
    pub(super) fn attempt_count(&self) -> u32 {
        self.attempts
    }
}

/// The outcome of one connection attempt.
struct ConnectAttempt {
    in_flight: InFlightGuard<BackendCounters>,
    result: io::Result<(Stream, Option<u8>)>,
    elapsed: Duration,
}

impl<'a, 'b> ConnectRace<'a, 'b> {
    pub(super) fn new(
        worker: &'a TcpWorker,
        settings: &'b ConnectionSettings,
        addresses: Option<ProxiedAddresses>,
        previous_hops: Option<&'b Arc<HopChain>>,
        requests_tls: bool,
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
            tried,
        }
    }

    /// Connects to a backend. If none is reachable and attempts remain, waits briefly for one to recover.
    pub(super) async fn connect(
        &mut self,
        client: &mut WaitingClient<'_>,
    ) -> Result<BackendConnection<'a>, FailureCause> {
        let result = self.race(client).await;
        if !matches!(result, Err(FailureCause::NoBackend | FailureCause::Connect))
            || self.remaining_attempts() == 0
        {
            return result;
        }
        let recovered = tokio::select! {
            biased;
            recovered = self.worker.wait_for_backend() => recovered,
            () = client.wait_for_disconnect() => false,
        };
        if !recovered {
            return result;
        }
        // A backend has recovered, so forget which backends were tried. Keep the attempt count, so that
        // flapping backends cannot cause endless retries.
        self.tried.backends.clear();
        self.race(client).await
    }

    fn remaining_attempts(&self) -> u32 {
        self.settings.max_attempts.saturating_sub(self.tried.attempts - self.tried.unreachable_attempts)
    }

    async fn race(&mut self, client: &mut WaitingClient<'_>) -> Result<BackendConnection<'a>, FailureCause> {
        let mut attempts = FuturesUnordered::new();
        let mut remaining = self.remaining_attempts();
        // The error to report if no attempt can be started. If backends were already tried for this client,
        // that is a connect failure rather than a lack of backends.
        let mut last_failure =
            if self.tried.backends.is_empty() { FailureCause::NoBackend } else { FailureCause::Connect };
        loop {
            if remaining > 0 {
                match self.pick_backend(client, attempts.is_empty()).await {
                    // A slow connect is no reason to fail over, so wait for the pending attempts.
                    Ok(in_flight)
                        if !attempts.is_empty() && self.tried.would_leave_live_site(in_flight.backend()) =>
                    {
                        drop(in_flight);
                        self.worker.queue.wake_one();
                        self.tried.last().into_iter().for_each(|slow| slow.trigger_check());
                    }
                    Ok(in_flight) => {
                        remaining -= 1;
                        self.tried.attempts += 1;
                        self.tried.backends.push(Arc::clone(in_flight.backend()));
                        attempts.push(attempt_connect(
                            in_flight,
                            &self.listener_hops,
                            &self.proxy_protocol_header,
                            self.forwards_ssl_request,
                            self.settings,
                        ));
                    }
                    Err(cause) if attempts.is_empty() => {
                        return Err(if self.tried.backends.is_empty() { cause } else { last_failure });
                    }
                    // Pending attempts may still succeed.
                    Err(_) => remaining = 0,
                }
            }
            let delay = pin!(sleep(PARALLEL_ATTEMPT_DELAY));
            tokio::select! {
                biased;
                Some(ConnectAttempt { in_flight, result, elapsed }) = attempts.next() => match result {
                    // The backend was marked down while this attempt was connecting. Its other connections
                    // have been closed, so drop this one too.
                    Ok(_) if self.settings.close_on_backend_down && self.worker.picker().is_marked_down(in_flight.backend()) => {
                        last_failure = FailureCause::Connect;
                        drop(in_flight);
                        self.worker.queue.wake_one();
                    }
                    Ok((stream, tls_response)) => {
                        in_flight.backend().metrics.record_connect();
                        in_flight.backend().record_outcome(AttemptOutcome::Success, elapsed);
                        // Trigger a health check on the backends that lost the race, since they may be down.
                        if !attempts.is_empty() {
                            self.tried.backends.iter().filter(|slow| slow.id != in_flight.backend().id).for_each(|slow| slow.trigger_check());
                        }
                        let has_pending = !attempts.is_empty();
                        drop(attempts);
                        if has_pending {
                            self.worker.queue.wake_one();
                        }
                        let registration = self.worker.register_connection(in_flight.backend());
                        return Ok(BackendConnection { stream, in_flight, registration, ssl_request_response: tls_response });
                    }
                    Err(error) => {
                        last_failure = FailureCause::Connect;
                        self.record_failure(&in_flight, &error, elapsed);
                        if is_unreachable(&error) {
                            self.tried.unreachable_attempts += 1;
                            remaining += 1;
                        }
                        drop(in_flight);
                        self.worker.queue.wake_one();
                    }
                },
                () = delay, if remaining > 0 => {}
                else => return Err(last_failure),
            }
        }
    }

    fn record_failure(
        &self,
        in_flight: &InFlightGuard<BackendCounters>,
        error: &io::Error,
        elapsed: Duration,
    ) {
        let backend = in_flight.backend();
        backend.metrics.record_connect_failure();
        backend.record_outcome(AttemptOutcome::ConnectFailed, elapsed);
        let listener = &self.worker.listener_name;
        let address = &backend.address;
        tracing::debug!(%listener, backend = %address, %error, "failed to connect; trying another backend");
    }

    /// Picks a backend that has not been tried yet. If all are at capacity and `may_queue` is set, waits in
    /// the queue until one frees up, the queue timeout expires or the client disconnects.
    async fn pick_backend(
        &self,
        client: &mut WaitingClient<'_>,
        may_queue: bool,
    ) -> Result<InFlightGuard<BackendCounters>, FailureCause> {
        let queue = &self.worker.queue;
        let has_waiters = self.tried.backends.is_empty() && queue.waiter_count() > 0;
        if !has_waiters {
            match self.try_pick_backend()? {
                Some(in_flight) => return Ok(in_flight),
                None if !may_queue => return Err(FailureCause::QueueFull),
                None => {}
            }
        }
        let Some(slot) = queue.try_enqueue(self.settings.max_queued) else {
            return Err(FailureCause::QueueFull);
        };
        let deadline = Instant::now() + self.settings.queue_timeout;
        let mut should_pick = !has_waiters;
        loop {
            let mut notified = pin!(slot.notified());
            notified.as_mut().enable();
            if should_pick && let Some(in_flight) = self.try_pick_backend()? {
                return Ok(in_flight);
            }
            should_pick = true;
            tokio::select! {
                biased;
                result = timeout_at(deadline, notified) => result.map_err(|_| FailureCause::QueueTimeout)?,
                () = client.wait_for_disconnect() => return Err(FailureCause::QueueTimeout),
            }
        }
    }

    /// Picks a backend without waiting. Returns `None` if all are at capacity.
    fn try_pick_backend(&self) -> Result<Option<InFlightGuard<BackendCounters>>, FailureCause> {
        let picker = self.worker.picker();
        let mut visited = picker.looping_backend_ids(self.previous_listener_hops);
        loop {
            let is_excluded = |backend: &Backend<BackendCounters>| {
                self.was_tried(backend.id) || visited.contains(&backend.id)
            };
            match picker.pick(&self.pick_hint(&picker), is_excluded, |bound| self.worker.random_below(bound))
            {
                PickResult::AtCapacity => return Ok(None),
                PickResult::NoBackend
                    if !visited.is_empty()
                        && !self
                            .worker
                            .loop_detection_hop
                            .is_listener_already_in(self.previous_listener_hops) =>
                {
                    visited.clear();
                }
                PickResult::NoBackend => return Err(FailureCause::NoBackend),
                PickResult::Backend(index) => {
                    // This fails if another worker has filled the backend's connection limit since it was
                    // picked.
                    if let Some(in_flight) = picker.try_start_request(index) {
                        return Ok(Some(in_flight));
                    }
                }
            }
        }
    }

    fn was_tried(&self, id: u64) -> bool {
        self.tried.backends.iter().any(|backend| backend.id == id)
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
    settings: &ConnectionSettings,
) -> ConnectAttempt {
    let start = Instant::now();
    let result = connect_backend(in_flight.backend(), hops, preface, requests_tls, settings).await;
    ConnectAttempt { in_flight, result, elapsed: start.elapsed() }
}

async fn connect_backend(
    backend: &Backend<BackendCounters>,
    hops: &Arc<HopChain>,
    preface: &[u8],
    requests_tls: bool,
    settings: &ConnectionSettings,
) -> io::Result<(Stream, Option<u8>)> {
    let deadline = Instant::now() + settings.connect_timeout;
    let mut stream =
        net::connect(backend.target_with_hops(hops), &[], preface, settings.connect_timeout).await?;
    stream.socket().set_user_timeout(&settings.keepalive)?;
    if !requests_tls {
        return Ok((stream, None));
    }
    let timed_out =
        |_| io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for the response to SSLRequest");
    let tls_response = Some(timeout_at(deadline, send_ssl_request(&mut stream)).await.map_err(timed_out)??);
    Ok((stream, tls_response))
}
