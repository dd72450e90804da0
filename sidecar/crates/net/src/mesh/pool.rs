//! Keeps one shared tunnel per thread and destination, and lets concurrent callers wait for one handshake.

use std::{
    collections::HashMap,
    io,
    net::SocketAddr,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, ThreadId},
    time::Duration,
};

use crds::{mesh::EdgeTransport, units::AccountPattern};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    TunnelReply,
    dial::{AnsweredTunnel, DialRequest, DialedTunnel, Dialer, TunnelFailure, no_answer},
    plan::TunnelPort,
    shared::{SharedTunnel, TunnelStream},
    tunnel::TunnelTransport,
};
use crate::connect_tcp::{TcpOptions, connect_tcp};

/// A tunnel can end just as a stream is opened. No data precedes the reply, so another attempt is always safe.
const MAX_STREAM_ATTEMPTS: usize = 3;
/// How often a tunnel that gets new streams checks that its port is still reachable.
const PORT_CHECK_INTERVAL: Duration = Duration::from_secs(10);
const PORT_CHECK_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(derive_ctor::ctor)]
pub(super) struct TunnelPool {
    pub(super) dialer: Dialer,
    #[ctor(default)]
    entries: Mutex<HashMap<PoolKey, Arc<PoolEntry>>>,
}

#[derive(Default)]
struct PoolEntry {
    /// The caller that dials holds this lock.
    slot: tokio::sync::Mutex<Slot>,
    /// Whether the peer has accepted a connection since its last tunnel ended. This tells a caller that times out
    /// waiting for the lock whether the port or the handshake is at fault.
    has_connected: AtomicBool,
}

#[derive(PartialEq, Eq, Hash)]
struct PoolKey {
    thread: ThreadId,
    /// Includes the application's port, because NetworkPolicies may allow only some.
    destination: SocketAddr,
    server: Option<AccountPattern>,
    pod_uid: Option<Arc<str>>,
}

#[derive(Default)]
enum Slot {
    #[default]
    Empty,
    Open {
        tunnel: Weak<SharedTunnel>,
        port: TunnelPort,
        checked_at: Instant,
    },
    Failed {
        failure: TunnelFailure,
        at: Instant,
    },
}

impl TunnelPool {
    /// Opens a stream in a shared tunnel, or else a dedicated tunnel.
    pub(super) async fn open(&self, request: DialRequest<'_>) -> Result<AnsweredTunnel, TunnelFailure> {
        let deadline = request.reply_deadline.unwrap_or(request.deadline);
        let mut attempts = 0;
        loop {
            let (tunnel, port) = match self.get_or_dial(request).await? {
                DialedTunnel::Dedicated(answered) => return Ok(answered),
                DialedTunnel::Shared(tunnel, port) => (tunnel, port),
            };
            attempts += 1;
            let error =
                match timeout_at(deadline, TunnelStream::open(&tunnel, request.ip, request.header)).await {
                    Ok(Ok((stream, reply))) => {
                        // The preferred port may work as soon as the application listens.
                        if port != request.plan.port && reply == TunnelReply::ApplicationDown {
                            tunnel.retire();
                        }
                        let server = tunnel.handshake.peer.clone();
                        return Ok(AnsweredTunnel {
                            transport: TunnelTransport::Shared(stream),
                            server,
                            reply,
                            port,
                        });
                    }
                    // The peer rejects this pod's certificate only after the handshake, and would do so again.
                    Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => error,
                    Ok(Err(_)) if attempts < MAX_STREAM_ATTEMPTS => continue,
                    Ok(Err(error)) => error,
                    Err(_) => no_answer(),
                };
            return Err(self.failure(request, port, &error));
        }
    }

    /// Forgets the destinations without a tunnel.
    pub(super) fn sweep(&self) {
        let is_open = |slot: &Slot| matches!(slot, Slot::Open { tunnel, .. } if tunnel.strong_count() > 0);
        self.entries
            .lock()
            .retain(|_, entry| Arc::get_mut(entry).is_none_or(|unused| is_open(unused.slot.get_mut())));
    }

    async fn get_or_dial(&self, request: DialRequest<'_>) -> Result<DialedTunnel, TunnelFailure> {
        if !request.may_share {
            // Boxed, because most calls need no handshake.
            return Box::pin(self.dialer.dial(request, || {})).await;
        }
        let started = Instant::now();
        let entry = self.entry(request);
        let Ok(mut slot) = timeout_at(request.deadline, entry.slot.lock()).await else {
            return Err(match entry.has_connected.load(Ordering::Relaxed) {
                true => self.failure(request, request.plan.port, &no_answer()),
                false => self.dialer.connect_timeout(request),
            });
        };
        match &mut *slot {
            Slot::Open { tunnel, port, checked_at } => match tunnel.upgrade() {
                Some(tunnel) if tunnel.can_open_stream(&self.dialer.identity) => {
                    if started >= *checked_at + PORT_CHECK_INTERVAL {
                        *checked_at = started;
                        tokio::spawn(check_port(Arc::clone(&tunnel), self.dialer.address(request, *port)));
                    }
                    return Ok(DialedTunnel::Shared(tunnel, *port));
                }
                unusable => {
                    unusable.iter().for_each(|tunnel| tunnel.retire());
                    entry.has_connected.store(false, Ordering::Relaxed);
                }
            },
            // A caller that has waited for a dial shares its failure, unless it can afford to wait longer.
            Slot::Failed { failure, at }
                if *at > started
                    && (request.gives_up_early || failure.error.kind() != io::ErrorKind::TimedOut) =>
            {
                return Err(failure.clone());
            }
            Slot::Empty | Slot::Failed { .. } => {}
        }
        let on_connect = || entry.has_connected.store(true, Ordering::Relaxed);
        let dialed = Box::pin(self.dialer.dial(request, on_connect)).await;
        *slot = match &dialed {
            Ok(DialedTunnel::Shared(tunnel, port)) => {
                Slot::Open { tunnel: Arc::downgrade(tunnel), port: *port, checked_at: Instant::now() }
            }
            Ok(DialedTunnel::Dedicated(_)) => Slot::Empty,
            Err(failure) => Slot::Failed { failure: failure.clone(), at: Instant::now() },
        };
        dialed
    }

    fn entry(&self, request: DialRequest<'_>) -> Arc<PoolEntry> {
        let key = PoolKey {
            thread: thread::current().id(),
            destination: SocketAddr::new(request.ip, request.header.port),
            server: request.plan.server.clone(),
            pod_uid: request.plan.pod_uid.clone(),
        };
        Arc::clone(self.entries.lock().entry(key).or_default())
    }

    fn failure(&self, request: DialRequest<'_>, port: TunnelPort, error: &io::Error) -> TunnelFailure {
        TunnelFailure::new(EdgeTransport::HandshakeFailed, self.dialer.address(request, port), error, "")
    }
}

/// Retires a tunnel that could not be opened now. A new NetworkPolicy leaves established connections alone, so the
/// tunnel would otherwise carry new ones past it. The TCP handshake is never completed.
async fn check_port(tunnel: Arc<SharedTunnel>, address: SocketAddr) {
    let options = TcpOptions { delays_ack: true, ..TcpOptions::default() };
    match timeout(PORT_CHECK_TIMEOUT, connect_tcp(address, options)).await {
        Ok(Ok(socket)) => socket.reset_on_close(),
        _ => tunnel.retire(),
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;
    use crate::{
        mesh::{TunnelHeader, TunnelProtocol, plan::TunnelPlan},
        tls::WorkloadIdentity,
    };

    #[tokio::test]
    async fn waiting_caller_reports_same_reason_as_dialing_caller() {
        let plan = TunnelPlan {
            port: TunnelPort::Sidecar,
            tries_both_ports: false,
            server: None,
            pod_uid: None,
            membership: crate::mesh::plan::Membership::Meshed,
            is_cluster_ip: false,
        };
        let header = TunnelHeader {
            port: 80,
            protocol: TunnelProtocol::Opaque,
            service: String::new(),
            pod_uid: None,
            is_health_check: false,
            is_pooled: false,
        };
        // The first connection fills the backlog, so the kernel drops later ones.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        let _listener = socket.listen(0).unwrap();
        let request = || DialRequest {
            ip: address.ip(),
            plan: &plan,
            header: &header,
            deadline: Instant::now() + Duration::from_millis(500),
            reply_deadline: None,
            gives_up_early: false,
            may_share: true,
        };
        for expected in [EdgeTransport::HandshakeFailed, EdgeTransport::Blocked] {
            let pool = TunnelPool::new(Dialer::new(WorkloadIdentity::default(), address.port()));
            let reason = async || pool.open(request()).await.err().map(|failure| failure.reason);
            assert_eq!(reason().await, Some(expected), "while dialing");
            let entry = pool.entry(request());
            let _dialing = entry.slot.lock().await;
            assert_eq!(reason().await, Some(expected), "while waiting");
        }
    }
}
