//! Captures the TCP connections between the pods of a local cluster, and tells tunnels from other traffic.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fs, iter,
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
/// The snapshot length of tcpdump must cover this and the headers, because the kernel passes it on as one packet.
const MAX_CLIENT_HELLO_LEN: usize = 2048;
const EXCERPT_LEN: usize = 48;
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
    /// Includes connections with the application's own TLS. Each has a description of its first bytes.
    pub plaintext: BTreeMap<(IpAddr, SocketAddr), String>,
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
            .args("-i any -y LINUX_SLL2 -s 2200 -B 32768 -Z root --immediate-mode -U -w -".split(' '))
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
        let segments: Option<Vec<_>> =
            iter::from_fn(|| next_packet(&mut records)).map(Segment::parse).collect();
        let mut segments = segments.context("tcpdump wrote a truncated packet")?;
        segments
            .retain(|segment| ips.contains(&segment.source.ip()) && ips.contains(&segment.destination.ip()));
        Ok(Connections::classify(&segments))
    }
}

impl Drop for PacketCapture {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.tcpdump.kill();
        let _ = self.tcpdump.wait();
    }
}

impl Connections {
    fn classify(segments: &[Segment<'_>]) -> Self {
        let mut payloads = HashMap::new();
        for segment in segments.iter().filter(|segment| !segment.payload.is_empty()) {
            // Keep the original, because a retransmission can be shorter.
            payloads
                .entry((segment.source, segment.destination, segment.sequence))
                .or_insert(segment.payload);
        }
        let mut connections = Self::default();
        for syn in segments.iter().filter(|segment| segment.flags & SYN != 0) {
            let is_client = syn.flags & ACK == 0;
            let (client, server) =
                if is_client { (syn.source, syn.destination) } else { (syn.destination, syn.source) };
            let sent = reassemble(syn.sequence.wrapping_add(1), |sequence| {
                payloads.get(&(syn.source, syn.destination, sequence)).copied()
            });
            let offers_tunnel = sent.windows(ALPN_PREFIX.len()).any(|bytes| bytes == ALPN_PREFIX);
            match (is_client, &sent[..]) {
                (_, []) | (false, [TLS_HANDSHAKE | TLS_ALERT, ..]) => {}
                (true, [TLS_HANDSHAKE, ..]) if offers_tunnel => {
                    connections.tunnels.insert((client.ip(), server));
                }
                // A cache group has its own mutual TLS, outside the mesh.
                (true, [TLS_HANDSHAKE, ..]) if server.port() == CACHE_GROUP_PORT => {}
                _ => {
                    let excerpt = sent.get(..EXCERPT_LEN).unwrap_or(&sent).escape_ascii();
                    let description = format!("{} sent {} bytes: {excerpt}", syn.source, sent.len());
                    connections.plaintext.entry((client.ip(), server)).or_insert(description);
                }
            }
        }
        connections
    }
}

/// Joins the first segments that one side sent. A tunnel's ClientHello exceeds the MSS, and may end with its ALPN.
fn reassemble<'a>(start: u32, payload_at: impl Fn(u32) -> Option<&'a [u8]>) -> Vec<u8> {
    let mut bytes = Vec::new();
    while bytes.len() < MAX_CLIENT_HELLO_LEN
        && let Some(payload) = payload_at(start.wrapping_add(bytes.len() as u32))
    {
        bytes.extend(payload);
    }
    bytes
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

#[cfg(test)]
mod tests {
    use super::*;

    const MSS: usize = 1448;

    /// Returns the numbers of tunnels and plaintext connections, after a client has sent these ranges of `sent`.
    fn classify(sent: &[u8], ranges: &[(usize, usize)]) -> (usize, usize) {
        let segment = |sequence, flags, payload| Segment {
            source: ([10, 244, 0, 2], 40000).into(),
            destination: ([10, 244, 0, 3], 15472).into(),
            sequence,
            flags,
            payload,
        };
        let mut segments = vec![segment(u32::MAX, SYN, &sent[..0])];
        segments.extend(ranges.iter().map(|&(start, end)| segment(start as u32, ACK, &sent[start..end])));
        let connections = Connections::classify(&segments);
        (connections.tunnels.len(), connections.plaintext.len())
    }

    #[test]
    fn split_or_retransmitted_client_hello_is_a_tunnel() {
        let hello = [&[TLS_HANDSHAKE; MSS - 10][..], b"\x0esidecar-mesh/3\x0esidecar-mesh/1"].concat();
        let (whole, first, second) = ((0, hello.len()), (0, MSS), (MSS, hello.len()));
        for ranges in [[whole, first], [first, second], [second, first]] {
            assert_eq!(classify(&hello, &ranges), (1, 0), "{ranges:?}");
        }
    }

    #[test]
    fn other_traffic_to_tunnel_port_is_plaintext() {
        for sent in [&b"GET /sidecar-mesh HTTP/1.1"[..], &[TLS_HANDSHAKE; 200]] {
            assert_eq!(classify(sent, &[(0, sent.len())]), (0, 1));
        }
    }
}
