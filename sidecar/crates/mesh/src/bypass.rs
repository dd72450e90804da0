//! Finds the connections that bypass the sidecar, by sampling the pod's sockets in `/proc/net`. This needs no
//! privileges, but can miss short connections.

use std::{
    collections::HashSet,
    fs::File,
    io::{BufRead, BufReader},
    net::SocketAddr,
    sync::Arc,
};

use crds::mesh::{Direction, EdgeKey, EdgeProtocol, EdgeTransport, MeshCapture};
use sidecar_net::{
    memory::{self, MemoryLevel},
    parse_proc_net_address,
};
use tokio::task::spawn_blocking;

use super::MeshState;

const SOCKET_TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];
/// Limits the time that one sample takes in a pod with very many connections.
const MAX_SAMPLED_SOCKETS: usize = 20_000;

// From include/net/tcp_states.h.
const ESTABLISHED: u8 = 1;
const TIME_WAIT: u8 = 6;
const LISTEN: u8 = 10;

#[derive(Debug, PartialEq, Eq)]
struct SocketEntry {
    local: SocketAddr,
    remote: SocketAddr,
    state: u8,
}

impl SocketEntry {
    /// A connection that is redirected to a listener arrives on loopback, but comes from the pod's IP.
    fn leaves_pod(&self) -> bool {
        let local = self.local.ip();
        let remote = self.remote.ip();
        !local.is_loopback() && !remote.is_loopback() && local != remote
    }
}

/// Returns one key for each connection that bypasses the sidecar.
pub(super) async fn sample(state: &Arc<MeshState>) -> Vec<EdgeKey> {
    // All connections of such a pod pass through the sidecar, which counts them exactly.
    if state.options.capture == MeshCapture::Transparent {
        return Vec::new();
    }
    // With thousands of connections, a sample takes megabytes.
    if memory::level() >= MemoryLevel::Full {
        return Vec::new();
    }
    let state = Arc::clone(state);
    spawn_blocking(move || find_bypassed(&state, read_sockets())).await.unwrap_or_default()
}

fn find_bypassed(state: &MeshState, sockets: impl Iterator<Item = SocketEntry>) -> Vec<EdgeKey> {
    let sockets: Vec<_> = sockets.filter(|socket| socket.state == LISTEN || socket.leaves_pod()).collect();
    let listening = sockets.iter().filter(|socket| socket.state == LISTEN).map(|socket| socket.local.port());
    let mut plaintext_ports: HashSet<u16> =
        listening.filter(|port| !state.options.is_sidecar_port(*port)).collect();
    for listener in state.written_listeners.read().iter().filter(|listener| listener.has_tls) {
        plaintext_ports.remove(&listener.endpoint.address.ip().map_or(0, |address| address.port()));
    }
    let directory = state.directory();
    let edge = |direction, peer, service, port| EdgeKey {
        direction,
        peer,
        service,
        port,
        protocol: EdgeProtocol::Tcp,
        transport: EdgeTransport::Bypassed,
    };
    let external = sockets.iter().filter(|socket| socket.leaves_pod());
    let edges = external.filter_map(|SocketEntry { local, remote, state: tcp_state }| {
        // Closed inbound connections are left out, because most of them are the kubelet's probes.
        if *tcp_state == ESTABLISHED && plaintext_ports.contains(&local.port()) {
            return Some(edge(Direction::Inbound, remote.ip().to_string(), String::new(), local.port()));
        }
        // A redirected socket still shows the cluster IP, although it leads to the sidecar.
        let is_direct = !state.options.capture.redirects() && [ESTABLISHED, TIME_WAIT].contains(tcp_state);
        let (target, _) = directory.find_service(*remote).filter(|_| is_direct)?;
        Some(edge(Direction::Outbound, String::new(), target.service.to_string(), target.port))
    });
    edges.collect()
}

/// Returns the address that the kernel has connected the socket at `local` to.
pub(super) fn find_remote(local: SocketAddr) -> Option<SocketAddr> {
    read_sockets().find(|socket| socket.local == local).map(|socket| socket.remote)
}

fn read_sockets() -> impl Iterator<Item = SocketEntry> {
    let tables = SOCKET_TABLES.iter().filter_map(|path| File::open(path).ok());
    let lines = tables
        .flat_map(|table| BufReader::new(table).lines().map_while(Result::ok).take(MAX_SAMPLED_SOCKETS));
    lines.filter_map(|line| parse_line(&line))
}

fn parse_line(line: &str) -> Option<SocketEntry> {
    let mut fields = line.split_whitespace().skip(1);
    let local = parse_proc_net_address(fields.next()?)?;
    let remote = parse_proc_net_address(fields.next()?)?;
    Some(SocketEntry { local, remote, state: u8::from_str_radix(fields.next()?, 16).ok()? })
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn redirected_connection_stays_in_pod() {
        for (local, remote, leaves_pod) in [
            ("127.0.0.1:15480", "10.0.0.1:40000", false),
            ("[::1]:15480", "[fd00::1]:40000", false),
            ("10.0.0.1:8080", "10.0.0.1:40000", false),
            ("10.0.0.1:8080", "10.0.0.2:40000", true),
        ] {
            let socket = SocketEntry {
                local: local.parse().unwrap(),
                remote: remote.parse().unwrap(),
                state: ESTABLISHED,
            };
            assert_eq!(socket.leaves_pod(), leaves_pod, "{socket:?}");
        }
    }

    #[test]
    fn reads_sockets_from_kernel() {
        // A wildcard socket shows its IPv4 clients as mapped IPv6 addresses, where IPv6 is available.
        let listener = TcpListener::bind((sidecar_net::wildcard_address(), 0)).unwrap();
        let server = SocketAddr::from(([127, 0, 0, 2], listener.local_addr().unwrap().port()));
        let client = TcpStream::connect(server).unwrap();
        let _accepted = listener.accept().unwrap();
        let client = client.local_addr().unwrap();
        // The kernel can skip entries while other sockets open and close.
        testkit::retry("both ends are listed", || {
            let sockets: Vec<_> = read_sockets().collect();
            let is_listed =
                |local, remote| sockets.contains(&SocketEntry { local, remote, state: ESTABLISHED });
            (is_listed(client, server) && is_listed(server, client)).then_some(())
        });
    }
}
