//! How an unprivileged sidecar uses the kernel rules of a [`Transparent`](super::MeshCapture::Transparent) pod.

use std::{net::Ipv4Addr, time::Duration};

/// The rules translate this address to 127.0.0.1, which shows that they exist.
pub const TRANSPARENT_MARKER_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 80, 255, 253);

/// How long a destination stays refused or direct unless the sidecar repeats it.
pub const DESTINATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of refused destinations, and of direct ones, for each IP family.
pub const MAX_DESTINATIONS: u32 = 4096;

/// A datagram to the loopback address concerns the ports that the pod forwards elsewhere. `Refuse` to this port closes
/// all of them, and `Direct` to another port exempts that one.
pub const ALL_FORWARDED_PORTS: u16 = crate::names::MESH_TUNNEL_PORT;

/// The networks whose addresses are redirected unless the operator is told otherwise.
pub const DEFAULT_CLUSTER_NETWORKS: [&str; 5] =
    ["10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7"];

/// The `SO_PRIORITY` by which the rules recognize a socket of the sidecar. Values up to 6 need no capability.
/// The rules drop the datagrams, whose only content is their destination address and port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SocketPriority {
    /// A datagram: redirect the application's connections to this destination again.
    Restore = 1,
    /// A datagram: let the application connect to this destination directly.
    Direct = 2,
    /// A datagram: refuse the application's connections to this destination.
    Refuse = 3,
    /// A connection from the pod's IP to `CALLER:PORT`, which reaches `POD:PORT` as if it came from `CALLER`.
    AsCaller = 5,
}
