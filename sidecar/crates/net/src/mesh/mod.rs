//! The mesh's tunnels between sidecars, and the counters of the traffic in them.
//!
//! A tunnel is a TLS 1.3 connection with both workload identities. The client sends a [`TunnelHeader`], the
//! server answers with one [`TunnelReply`] byte, and the application's own protocol follows. An open tunnel is
//! a [`Socket`](crate::Socket), so everything that works over TCP works inside it.

mod access;
mod client;
pub mod detect;
mod edges;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod header;
mod header_scan;
mod inspect;
mod peer;
mod server;
mod tunnel;

pub use access::Caller;
pub use client::TunnelClient;
pub use edges::{CallOutcome, EdgeCounters, EdgeTable, OpenEdgeGuard};
pub use header::{TunnelHeader, TunnelProtocol, TunnelReply};
pub use inspect::carries_http;
pub(crate) use peer::TunnelCall;
pub use peer::{TunnelPeer, TunnelRoute, TunnelTarget, is_denial};
pub use server::{TunnelRequest, TunnelServer};
pub use tunnel::Tunnel;

/// The ALPN protocol of a tunnel. It keeps tunnels apart from listeners that use the same identities.
const ALPN: &[&[u8]] = &[b"sidecar-mesh/1"];
