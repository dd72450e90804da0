//! Protocol-independent networking for the sidecar: listeners, connections, TLS, DNS and worker threads.
//! Each accepted connection is assigned to the worker with the fewest connections.

mod accept;
mod alpn;
pub mod buffer;
pub mod captured;
mod cgroup;
mod connect;
mod connect_tcp;
mod cpu_throttling;
pub mod data_queue;
mod deadline_timer;
mod deadlock;
pub mod dns;
mod endpoint;
mod fd_limit;
mod feeder;
mod handover;
mod hop_chain;
pub mod http_client;
mod keepalive;
pub mod limits;
mod listen;
mod listen_socket;
mod local_address;
pub mod local_peer;
pub mod memory;
pub mod memory_monitor;
pub mod mesh;
pub mod pipe;
pub mod postgres;
pub mod proxy_protocol;
pub mod remote;
mod reply_history;
mod socket_buffers;
mod stream;
pub mod stream_window;
mod tcp;
pub mod tls;
mod tls_session;
mod unix;
mod workers;

pub use accept::{AcceptedConnection, ApplicationConnection, ConnectionPermit, HttpReturn, maybe_accept_tls};
pub use alpn::{NegotiatedProtocol, alpn_protocols, negotiated_protocol};
pub use connect::{ConnectTarget, connect, connect_via_mesh, probe_half_open};
pub use connect_tcp::{TcpOptions, connect_tcp};
pub use cpu_throttling::ThrottlingMonitor;
pub use deadline_timer::DeadlineTimer;
pub use deadlock::DeadlockWatch;
pub use endpoint::ListenerEndpoint;
pub use fd_limit::{FdPermit, FdQuota, max_descriptors, raise as raise_descriptor_limit};
pub use feeder::{ConnectionFeeder, FeederSocket};
pub use handover::HandoverGuard;
pub use hop_chain::{HopChain, SourceRegistrationGuard, to_canonical_address};
pub use keepalive::Keepalive;
pub use listen::{BoundSocket, bind, bind_ip};
pub use listen_socket::{BindError, ListenSocket, ListenerPhase, WorkerQueue};
pub use local_address::{
    is_local_address, parse_proc_net_address, pod_ip, primary_address, wildcard_address,
};
pub use reply_history::ReplyHistory;
pub use sidecar_base::system::{datagrams, options};
pub use stream::{Socket, Stream, is_missing_close_notify};
pub use tcp::{AsyncTcpStream, SendQueueProbe};
pub use unix::SocketFile;
pub use workers::{Worker, Workers};
