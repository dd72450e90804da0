//! The PROXY protocol, which passes the client's address in a header at the start of a connection. Version 1
//! is a line of text and version 2 is binary. Only [`read`] does I/O, and it consumes exactly the header.
//!
//! See <https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt>.

use std::{
    fmt::Write as _,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use crds::config::ProxyProtocolVersion;
use ppp::{v1, v2};
use tokio::{io::AsyncReadExt, time::timeout};

use super::Socket;

/// Length of the fixed part of a version 2 header: signature, command, address family and payload length.
const V2_FIXED_LENGTH: usize = 16;

/// Maximum length of a version 1 line, including the CRLF.
const MAX_V1_LINE_LEN: usize = 107;

/// Maximum accepted payload of a version 2 header, enough for the addresses and all TLVs in common use.
const MAX_V2_PAYLOAD_LEN: usize = 4096;

/// A connection is closed if its header is not complete within this time.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The source and destination of a connection, from the client's point of view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProxiedAddresses {
    pub source: SocketAddr,
    pub destination: SocketAddr,
}

impl ProxiedAddresses {
    /// Returns the addresses of an accepted TCP connection, or `None` for a Unix socket.
    pub fn from_socket(socket: &Socket) -> Option<Self> {
        Some(Self { source: socket.peer_address()?, destination: socket.local_address()? })
    }

    /// Transforms both IP addresses, keeping the ports.
    fn map_ips(self, map_ip: impl Fn(IpAddr) -> IpAddr) -> Self {
        let address = |address: SocketAddr| SocketAddr::new(map_ip(address.ip()), address.port());
        Self { source: address(self.source), destination: address(self.destination) }
    }
}

/// The reason why a PROXY protocol header is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProxyHeaderError {
    #[error("the connection does not begin with a PROXY protocol header")]
    Missing,
    #[error("invalid PROXY protocol v1 line")]
    InvalidLine,
    #[error("unsupported PROXY protocol version; expected 1 or 2")]
    UnsupportedVersion,
    #[error("the PROXY protocol header has {0} bytes; the limit is {MAX_V2_PAYLOAD_LEN}")]
    TooLong(usize),
    #[error("invalid addresses in PROXY protocol header")]
    InvalidAddresses,
}

impl From<ProxyHeaderError> for io::Error {
    fn from(error: ProxyHeaderError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Reads the header from the start of a connection. Returns `None` if it has no client address, as with
/// health checks.
pub async fn read(socket: &mut Socket) -> io::Result<Option<ProxiedAddresses>> {
    let timeout_error = || io::Error::new(io::ErrorKind::TimedOut, "no PROXY protocol header within 5 s");
    timeout(HEADER_READ_TIMEOUT, read_header(socket)).await.map_err(|_| timeout_error())?
}

async fn read_header(socket: &mut Socket) -> io::Result<Option<ProxiedAddresses>> {
    // Every valid header is at least as long as the version 2 signature.
    let mut prefix = [0; v2::PROTOCOL_PREFIX.len()];
    socket.read_exact(&mut prefix).await?;
    if prefix == v2::PROTOCOL_PREFIX {
        let mut rest = [0; 4];
        socket.read_exact(&mut rest).await?;
        let length = usize::from(u16::from_be_bytes([rest[2], rest[3]]));
        (length <= MAX_V2_PAYLOAD_LEN).ok_or(ProxyHeaderError::TooLong(length))?;
        let mut header = vec![0; V2_FIXED_LENGTH + length];
        header[..prefix.len()].copy_from_slice(&prefix);
        header[prefix.len()..V2_FIXED_LENGTH].copy_from_slice(&rest);
        socket.read_exact(&mut header[V2_FIXED_LENGTH..]).await?;
        return Ok(parse_v2(&mut header)?);
    }
    prefix.starts_with(b"PROXY ").ok_or(ProxyHeaderError::Missing)?;
    let mut line = prefix.to_vec();
    // Read byte by byte to avoid consuming client data. The line is short and is sent only once.
    while !line.ends_with(b"\r\n") {
        (line.len() != MAX_V1_LINE_LEN).ok_or(ProxyHeaderError::InvalidLine)?;
        line.push(socket.read_u8().await?);
    }
    Ok(parse_v1(&line)?)
}

/// Parses a version 1 line.
///
/// The `ppp` crate is not used here, because it accepts `+2` as a port and rejects both `080` and a long
/// `UNKNOWN` line.
fn parse_v1(line: &[u8]) -> Result<Option<ProxiedAddresses>, ProxyHeaderError> {
    let line = line
        .strip_suffix(b"\r\n")
        .and_then(|line| std::str::from_utf8(line).ok())
        .ok_or(ProxyHeaderError::InvalidLine)?;
    let mut fields = line.split(' ');
    let family = match (fields.next(), fields.next()) {
        (Some("PROXY"), Some("UNKNOWN")) => return Ok(None),
        (Some("PROXY"), Some(family)) => family,
        _ => return Err(ProxyHeaderError::InvalidLine),
    };
    let fields: Vec<&str> = fields.collect();
    let [source, destination, source_port, destination_port] = fields[..] else {
        return Err(ProxyHeaderError::InvalidLine);
    };
    let ip = |text: &str| -> Option<IpAddr> {
        match family {
            "TCP4" => text.parse::<Ipv4Addr>().ok().map(IpAddr::V4),
            "TCP6" => text.parse::<Ipv6Addr>().ok().map(IpAddr::V6),
            _ => None,
        }
    };
    let port =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse::<u16>().ok())?;
    let parse_address = |host: &str, number: &str| Some(SocketAddr::new(ip(host)?, port(number)?));
    match (parse_address(source, source_port), parse_address(destination, destination_port)) {
        (Some(source), Some(destination)) => Ok(Some(ProxiedAddresses { source, destination })),
        _ => Err(ProxyHeaderError::InvalidLine),
    }
}

/// Parses a complete version 2 header, ignoring its TLVs.
fn parse_v2(header: &mut [u8]) -> Result<Option<ProxiedAddresses>, ProxyHeaderError> {
    let Some([command, family, ..]) = header.get_mut(v2::PROTOCOL_PREFIX.len()..) else {
        return Err(ProxyHeaderError::Missing);
    };
    // Clear the fields that are ignored here, so that the `ppp` crate does not reject them: the transport
    // protocol, and the addresses of `LOCAL` and Unix socket headers.
    *family &= 0xf0;
    let is_unix = *family == v2::AddressFamily::Unix as u8;
    if *command == v2::Version::Two | v2::Command::Local || is_unix {
        *family = v2::AddressFamily::Unspecified as u8;
    }
    let header = v2::Header::try_from(&*header).map_err(|error| match error {
        v2::ParseError::Version(_) | v2::ParseError::Command(_) => ProxyHeaderError::UnsupportedVersion,
        _ => ProxyHeaderError::InvalidAddresses,
    })?;
    Ok(match header.addresses {
        v2::Addresses::IPv4(addresses) => Some(ProxiedAddresses {
            source: (addresses.source_address, addresses.source_port).into(),
            destination: (addresses.destination_address, addresses.destination_port).into(),
        }),
        v2::Addresses::IPv6(addresses) => Some(ProxiedAddresses {
            source: (addresses.source_address, addresses.source_port).into(),
            destination: (addresses.destination_address, addresses.destination_port).into(),
        }),
        v2::Addresses::Unspecified | v2::Addresses::Unix(_) => None,
    })
}

/// Encodes the header that passes the client's address to a backend. Uses `UNKNOWN` or `LOCAL` if there are
/// no addresses.
pub fn encode(version: ProxyProtocolVersion, addresses: Option<ProxiedAddresses>) -> Vec<u8> {
    let addresses = addresses.map(|addresses| {
        let addresses = addresses.map_ips(|ip| ip.to_canonical());
        // The protocol requires both addresses to be of the same family.
        if addresses.source.is_ipv4() == addresses.destination.is_ipv4() {
            addresses
        } else {
            addresses.map_ips(to_ipv6)
        }
    });
    match version {
        ProxyProtocolVersion::V1 => encode_v1(addresses),
        ProxyProtocolVersion::V2 => encode_v2(addresses),
    }
}

fn to_ipv6(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().into(),
        IpAddr::V6(_) => ip,
    }
}

fn encode_v1(addresses: Option<ProxiedAddresses>) -> Vec<u8> {
    let v1_addresses = addresses
        .map_or(v1::Addresses::Unknown, |addresses| (addresses.source, addresses.destination).into());
    let mut line = String::with_capacity(MAX_V1_LINE_LEN);
    // Writing to a String cannot fail.
    let _ = write!(line, "{v1_addresses}");
    line.into_bytes()
}

fn encode_v2(addresses: Option<ProxiedAddresses>) -> Vec<u8> {
    let builder = match addresses {
        None => v2::Builder::new(v2::Version::Two | v2::Command::Local, v2::AddressFamily::Unspecified as u8),
        Some(ProxiedAddresses { source, destination }) => {
            let command = v2::Version::Two | v2::Command::Proxy;
            v2::Builder::with_addresses(command, v2::Protocol::Stream, (source, destination))
        }
    };
    // Building fails only for a payload above 64 KiB, and this header is far smaller.
    builder.build().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio::{io::AsyncWriteExt, net::UnixStream};

    use super::*;

    fn addresses(source: &str, destination: &str) -> ProxiedAddresses {
        ProxiedAddresses { source: source.parse().unwrap(), destination: destination.parse().unwrap() }
    }

    /// Reads a header from a connection that sends `bytes`. Returns the result and the unread remainder.
    async fn read_from_bytes(bytes: &[u8]) -> (io::Result<Option<ProxiedAddresses>>, Vec<u8>) {
        let (mut client, server) = UnixStream::pair().unwrap();
        client.write_all(bytes).await.unwrap();
        drop(client);
        let mut socket = Socket::Unix(server);
        let read = read(&mut socket).await;
        let mut rest = Vec::new();
        socket.read_to_end(&mut rest).await.unwrap();
        (read, rest)
    }

    #[test]
    fn encodes_v1_and_v2_headers() {
        let ipv4 = Some(addresses("192.168.0.1:56324", "192.168.0.11:443"));
        assert_eq!(
            encode(ProxyProtocolVersion::V1, ipv4),
            b"PROXY TCP4 192.168.0.1 192.168.0.11 56324 443\r\n"
        );
        assert_eq!(encode(ProxyProtocolVersion::V1, None), b"PROXY UNKNOWN\r\n");
        let mixed = Some(addresses("[fd00::1]:1", "10.0.0.1:2"));
        assert_eq!(encode(ProxyProtocolVersion::V1, mixed), b"PROXY TCP6 fd00::1 ::ffff:10.0.0.1 1 2\r\n");
        let mapped = Some(addresses("[::ffff:10.0.0.1]:1", "[::ffff:10.0.0.2]:2"));
        assert_eq!(encode(ProxyProtocolVersion::V1, mapped), b"PROXY TCP4 10.0.0.1 10.0.0.2 1 2\r\n");
        let binary = encode(ProxyProtocolVersion::V2, ipv4);
        assert_eq!(binary[12..16], [0x21, 0x11, 0, 12]);
        assert_eq!(binary[16..], [192, 168, 0, 1, 192, 168, 0, 11, 0xdc, 0x04, 0x01, 0xbb]);
        assert_eq!(encode(ProxyProtocolVersion::V2, None)[12..], [0x20, 0, 0, 0]);
    }

    #[tokio::test]
    async fn rejects_malformed_headers() {
        for bytes in [
            &b"GET / HTTP/1.1\r\n\r\n"[..],
            b"PROXY TCP4 1.2.3.4 1.2.3.4 1\r\n",
            b"PROXY TCP4 1.2.3.4 1.2.3.4 1 99999\r\n",
            b"PROXY TCP4 1.2.3.4 1.2.3.4 1 +2\r\n",
            b"PROXY TCP4 ::1 ::1 1 2\r\n",
            b"PROXY TCP9 1.2.3.4 1.2.3.4 1 2\r\n",
            b"PROXY TCP4  1.2.3.4 1.2.3.4 1 2\r\n",
            b"\r\n\r\n\0\r\nQUIT\n\x31\x11\0\x0c123456789012",
            b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x041234",
            b"\r\n\r\n\0\r\nQUIT\n\x21\x11\xff\xff",
            b"PROXY",
        ] {
            assert!(read_from_bytes(bytes).await.0.is_err(), "{}", String::from_utf8_lossy(bytes));
        }
        let endless = [b"PROXY TCP4 ".to_vec(), vec![b'1'; 200]].concat();
        assert!(read_from_bytes(&endless).await.0.is_err());
    }

    #[tokio::test]
    async fn accepts_headers_without_addresses() {
        for bytes in [
            &b"PROXY UNKNOWN\r\nx"[..],
            b"PROXY UNKNOWN ffff:f...f:ffff 65535 65535\r\nx",
            b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0x",
            b"\r\n\r\n\0\r\nQUIT\n\x21\0\0\x02abx",
        ] {
            let (read, rest) = read_from_bytes(bytes).await;
            assert_eq!((read.unwrap(), rest), (None, b"x".to_vec()), "{}", String::from_utf8_lossy(bytes));
        }
    }

    #[tokio::test]
    async fn accepts_headers_that_ppp_alone_rejects() {
        let client = Some(addresses("1.2.3.4:80", "5.6.7.8:2"));
        for (bytes, expected) in [
            (&b"PROXY TCP4 1.2.3.4 5.6.7.8 080 2\r\n"[..], client),
            (b"PROXY UNKNOWN a b c d e f\r\n", None),
            (b"\r\n\r\n\0\r\nQUIT\n\x20\x11\0\0", None),
            (b"\r\n\r\n\0\r\nQUIT\n\x20\xff\0\0", None),
            (b"\r\n\r\n\0\r\nQUIT\n\x21\x31\0\0", None),
            (b"\r\n\r\n\0\r\nQUIT\n\x21\x1f\0\x0c\x01\x02\x03\x04\x05\x06\x07\x08\0\x50\0\x02", client),
        ] {
            assert_eq!(read_from_bytes(bytes).await.0.unwrap(), expected, "{}", bytes.escape_ascii());
        }
    }

    proptest! {
        #[test]
        fn header_round_trips_without_consuming_payload(
            source: (bool, [u8; 16], u16), destination: (bool, [u8; 16], u16), rest: Vec<u8>, use_v2: bool, tlv_len in 0usize..40,
        ) {
            let make_address = |(is_ipv6, octets, port): (bool, [u8; 16], u16)| -> SocketAddr {
                if is_ipv6 { (Ipv6Addr::from(octets), port).into() } else { (Ipv4Addr::from([octets[0], octets[1], octets[2], octets[3]]), port).into() }
            };
            let addresses = ProxiedAddresses { source: make_address(source), destination: make_address(destination) };
            let version = if use_v2 { ProxyProtocolVersion::V2 } else { ProxyProtocolVersion::V1 };
            let mut bytes = encode(version, Some(addresses));
            prop_assert!(!use_v2 || bytes.len() >= 28);
            if use_v2 {
                let length = bytes[15] as usize + tlv_len;
                bytes[15] = length as u8;
                bytes.extend(vec![0; tlv_len]);
            }
            bytes.extend(&rest);
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let (read, unread) = runtime.block_on(read_from_bytes(&bytes));
            let read = read.unwrap().unwrap();
            let same = |a: SocketAddr, b: SocketAddr| a.port() == b.port() && a.ip().to_canonical() == b.ip().to_canonical();
            prop_assert!(same(read.source, addresses.source) && same(read.destination, addresses.destination));
            prop_assert_eq!(unread, rest);
        }

        #[test]
        fn parsers_never_panic(line: Vec<u8>, command: u8, family: u8, body: Vec<u8>) {
            let _ = parse_v1(&line);
            let length = (body.len() as u16).to_be_bytes();
            let _ = parse_v2(&mut [v2::PROTOCOL_PREFIX, &[command, family], &length, &body].concat());
        }
    }
}
