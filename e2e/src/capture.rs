//! Captures the TCP connections between the pods of a local cluster, and tells tunnels from other traffic.

use std::{
    collections::{BTreeSet, HashMap},
    fs,
    net::{IpAddr, SocketAddr},
    path::Path,
    process::Child,
};

use anyhow::{Context, Result, ensure};
use crds::names::CACHE_GROUP_PORT;
use k8s_openapi::api::core::v1::Pod;
use tempfile::NamedTempFile;
use testkit::{eventually, kill_on_parent_exit};

use crate::{Cluster, mesh::PROPAGATION_TIMEOUT};

/// Selects packets from pod to pod. A call to a cluster IP has such addresses on the server's interface.
const FILTER: &str = "tcp and (src and dst net 10.244.0.0/16 or src and dst net fd00:10:244::/56)";
/// The start of the tunnel's ALPN names, which a ClientHello carries unencrypted.
const ALPN_PREFIX: &[u8] = b"sidecar-mesh";
const FILE_HEADER_LEN: usize = 24;
const RECORD_HEADER_LEN: usize = 16;
const LINK_HEADER_LEN: usize = 20;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;
const TLS_ALERT: u8 = 21;
const TLS_HANDSHAKE: u8 = 22;

/// A running tcpdump. Only connections that open after its start are reported.
pub struct PacketCapture {
    tcpdump: Child,
    packets: NamedTempFile,
}

/// The connections that carried data, as the client's IP and the server's address.
#[derive(Debug, Default)]
pub struct Connections {
    pub tunnels: BTreeSet<(IpAddr, SocketAddr)>,
    /// Includes connections with the application's own TLS.
    pub plaintext: BTreeSet<(IpAddr, SocketAddr)>,
}

struct Segment<'a> {
    source: SocketAddr,
    destination: SocketAddr,
    sequence: u32,
    flags: u8,
    payload: &'a [u8],
}

impl PacketCapture {
    pub async fn start(cluster: &Cluster) -> Result<Self> {
        cluster.shell("hack/install-packages tcpdump").await?.require_success()?;
        let packets = NamedTempFile::new()?;
        let log = NamedTempFile::new()?;
        let tcpdump = kill_on_parent_exit(Path::new("tcpdump"))
            .args("-i any -y LINUX_SLL2 -s 1600 -B 32768 -Z root --immediate-mode -U -w -".split(' '))
            .arg(FILTER)
            .stdout(packets.reopen()?)
            .stderr(log.reopen()?)
            .spawn()?;
        let capture = Self { tcpdump, packets };
        eventually(PROPAGATION_TIMEOUT, "tcpdump starts", async || {
            let log = fs::read_to_string(&log)?;
            ensure!(log.contains("listening on"), "{log}");
            Ok(Some(()))
        })
        .await?;
        Ok(capture)
    }

    /// Checks that the pods have called each other, and only through tunnels.
    pub fn ensure_encrypted(&mut self, pods: &[Pod]) -> Result<Connections> {
        let seen = self.connections_between(pods)?;
        ensure!(seen.plaintext.is_empty() && !seen.tunnels.is_empty(), "expected only tunnels: {seen:?}");
        Ok(seen)
    }

    /// Classifies the connections so far by the first bytes that each side sent.
    pub fn connections_between(&mut self, pods: &[Pod]) -> Result<Connections> {
        ensure!(self.tcpdump.try_wait()?.is_none(), "tcpdump has exited");
        let ips = pods.iter().filter_map(|pod| pod.status.as_ref()?.pod_ips.as_ref()).flatten();
        let ips: Vec<IpAddr> = ips.map(|entry| entry.ip.parse()).collect::<Result<_, _>>()?;
        let file = fs::read(&self.packets)?;
        let mut records = file.get(FILE_HEADER_LEN..).unwrap_or_default();
        let mut is_client_by_start = HashMap::new();
        let mut connections = Connections::default();
        while let Some(packet) = next_packet(&mut records) {
            let Segment { source, destination, sequence, flags, payload } =
                Segment::parse(packet).context("tcpdump wrote a truncated packet")?;
            if flags & SYN != 0 && ips.contains(&source.ip()) && ips.contains(&destination.ip()) {
                is_client_by_start.insert((source, destination, sequence.wrapping_add(1)), flags & ACK == 0);
            }
            let offers_tunnel = || payload.windows(ALPN_PREFIX.len()).any(|bytes| bytes == ALPN_PREFIX);
            match (is_client_by_start.get(&(source, destination, sequence)), payload) {
                (None, _) | (_, []) | (Some(false), [TLS_HANDSHAKE | TLS_ALERT, ..]) => continue,
                (Some(true), [TLS_HANDSHAKE, ..]) if offers_tunnel() => {
                    connections.tunnels.insert((source.ip(), destination))
                }
                // A cache group has its own mutual TLS, outside the mesh.
                (Some(true), [TLS_HANDSHAKE, ..]) if destination.port() == CACHE_GROUP_PORT => continue,
                (Some(true), _) => connections.plaintext.insert((source.ip(), destination)),
                (Some(false), _) => connections.plaintext.insert((destination.ip(), source)),
            };
        }
        Ok(connections)
    }
}

impl Drop for PacketCapture {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.tcpdump.kill();
        let _ = self.tcpdump.wait();
    }
}

/// Removes the first record of a pcap file, and returns its IP packet.
fn next_packet<'a>(records: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = u32::from_ne_bytes(field(records, 8)?) as usize;
    records.split_off(..RECORD_HEADER_LEN + length)?.get(RECORD_HEADER_LEN + LINK_HEADER_LEN..)
}

impl<'a> Segment<'a> {
    fn parse(ip: &'a [u8]) -> Option<Self> {
        let first = *ip.first()?;
        let (source, destination, header_len): (IpAddr, IpAddr, u8) = match first >> 4 {
            4 => (field::<4>(ip, 12)?.into(), field::<4>(ip, 16)?.into(), (first & 0xf) * 4),
            _ => (field::<16>(ip, 8)?.into(), field::<16>(ip, 24)?.into(), 40),
        };
        let tcp = ip.get(usize::from(header_len)..)?;
        let [offset, flags] = field(tcp, 12)?;
        Some(Self {
            source: SocketAddr::new(source, u16::from_be_bytes(field(tcp, 0)?)),
            destination: SocketAddr::new(destination, u16::from_be_bytes(field(tcp, 2)?)),
            sequence: u32::from_be_bytes(field(tcp, 4)?),
            flags,
            payload: tcp.get(usize::from(offset >> 4) * 4..)?,
        })
    }
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}
