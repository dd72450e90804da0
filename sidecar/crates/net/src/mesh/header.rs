//! The messages that open a connection in a tunnel. A shared tunnel has a CONNECT request and its response. A
//! dedicated one has a PROXY protocol v2 header with custom TLVs, and one byte.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use http2::{Connection, DecodedHead, HeaderField, HeaderWriter, PseudoHeaders, StreamId};
use ppp::v2;
use tokio::io::{AsyncRead, AsyncReadExt};

const SERVICE_FIELD: &[u8] = b"service";
const PROTOCOL_FIELD: &[u8] = b"protocol";
const POD_UID_FIELD: &[u8] = b"pod-uid";
const HEALTH_CHECK_FIELD: &[u8] = b"health-check";
const POOLED_FIELD: &[u8] = b"pooled";

// The PROXY protocol reserves the types 0xE0 to 0xEF for applications.
const SERVICE_TLV: u8 = 0xE0;
const PROTOCOL_TLV: u8 = 0xE1;
const POD_UID_TLV: u8 = 0xE2;
const HEALTH_CHECK_TLV: u8 = 0xE3;
const POOLED_TLV: u8 = 0xE4;
/// Length of the signature, command, address family and payload length.
const FIXED_LEN: usize = 16;
const MAX_PAYLOAD_LEN: usize = 1024;
/// Maximum length of `NAMESPACE/NAME`, which is also enough for a UID.
const MAX_NAME_LEN: usize = 127;

/// Tells the server where to deliver a tunnel.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TunnelHeader {
    /// The application's port. A probe with port 0 only tests the tunnel itself.
    pub port: u16,
    pub protocol: TunnelProtocol,
    /// The Service that the client called, as `NAMESPACE/NAME`. Used only for statistics.
    pub service: String,
    /// The UID of the pod that the client expects to reach.
    pub pod_uid: Option<String>,
    /// Keeps the tunnel out of the statistics. This is the client's own claim, so it must never affect access.
    pub is_health_check: bool,
    /// Whether the client's sidecar sends the requests itself, instead of relaying an application's bytes.
    pub is_pooled: bool,
}

/// What follows the reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TunnelProtocol {
    #[default]
    Opaque = 0,
    /// HTTP/1.1, or HTTP/2 with prior knowledge.
    Http = 1,
    /// Nothing. The reply tells whether the port accepts connections.
    Probe = 2,
}

/// The server's answer to a header. Unless it is `Accepted`, nothing has reached the application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TunnelReply {
    Accepted,
    Denied,
    ApplicationDown,
    /// The address now belongs to another pod.
    WrongPod,
    /// The sidecar has no room for another connection.
    Overloaded,
}

impl TunnelHeader {
    pub(super) fn for_port(port: u16) -> Self {
        Self { port, ..Self::default() }
    }

    pub(super) fn send_request(&self, connection: &mut Connection, ip: IpAddr) -> Option<StreamId> {
        let authority = SocketAddr::new(ip, self.port).to_string();
        let pseudo = PseudoHeaders {
            method: b"CONNECT",
            scheme: b"",
            authority: authority.as_bytes(),
            path: b"",
            protocol: b"",
            never_indexed: false,
        };
        let protocol = match self.protocol {
            TunnelProtocol::Opaque => None,
            TunnelProtocol::Http => Some("http"),
            TunnelProtocol::Probe => Some("probe"),
        };
        let fields = [
            (SERVICE_FIELD, Some(&*self.service)),
            (PROTOCOL_FIELD, protocol),
            (POD_UID_FIELD, self.pod_uid.as_deref()),
            (HEALTH_CHECK_FIELD, self.is_health_check.then_some("true")),
            (POOLED_FIELD, self.is_pooled.then_some("true")),
        ];
        let write_fields = |writer: &mut HeaderWriter<'_>| {
            for (name, value) in fields {
                if let Some(value) = value {
                    writer.add(HeaderField::new(name, value.as_bytes()));
                }
            }
        };
        connection.send_request(&pseudo, write_fields, false)
    }

    /// Parses a CONNECT request. Its IP address and unknown fields are ignored.
    pub(super) fn from_request(head: &DecodedHead) -> io::Result<Self> {
        let address = str::from_utf8(head.authority()).ok().and_then(|text| text.parse::<SocketAddr>().ok());
        let address = address.filter(|_| head.method() == b"CONNECT" && !head.is_too_large());
        let mut parsed =
            Self::for_port(address.ok_or_else(|| malformed("it is not CONNECT IP:PORT"))?.port());
        for field in head.fields() {
            match (field.name, field.value) {
                (SERVICE_FIELD, value) => parsed.service = parse_name(value)?,
                (POD_UID_FIELD, value) => parsed.pod_uid = Some(parse_name(value)?),
                (PROTOCOL_FIELD, b"http") => parsed.protocol = TunnelProtocol::Http,
                (PROTOCOL_FIELD, b"probe") => parsed.protocol = TunnelProtocol::Probe,
                (POOLED_FIELD, b"true") => parsed.is_pooled = true,
                (HEALTH_CHECK_FIELD, b"true") => parsed.is_health_check = true,
                _ => {}
            }
        }
        Ok(parsed)
    }

    pub fn encode(&self) -> io::Result<Vec<u8>> {
        // The server takes both IP addresses from the socket, where they cannot be forged.
        let address = |port| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
        let command = v2::Version::Two | v2::Command::Proxy;
        let mut builder =
            v2::Builder::with_addresses(command, v2::Protocol::Stream, (address(0), address(self.port)))
                .write_tlv(SERVICE_TLV, self.service.as_bytes())?
                .write_tlv(PROTOCOL_TLV, &[self.protocol as u8])?;
        if self.is_health_check {
            builder = builder.write_tlv(HEALTH_CHECK_TLV, &[1])?;
        }
        if self.is_pooled {
            builder = builder.write_tlv(POOLED_TLV, &[1])?;
        }
        match &self.pod_uid {
            Some(uid) => builder.write_tlv(POD_UID_TLV, uid.as_bytes())?.build(),
            None => builder.build(),
        }
    }

    /// Reads exactly one header. The caller must apply a timeout.
    pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let mut bytes = vec![0; FIXED_LEN];
        stream.read_exact(&mut bytes).await?;
        if !bytes.starts_with(v2::PROTOCOL_PREFIX) {
            return Err(malformed("it is not a PROXY protocol v2 header"));
        }
        let length = usize::from(u16::from_be_bytes([bytes[FIXED_LEN - 2], bytes[FIXED_LEN - 1]]));
        if length > MAX_PAYLOAD_LEN {
            return Err(malformed(format!("it has {length} bytes, and the limit is {MAX_PAYLOAD_LEN}")));
        }
        bytes.resize(FIXED_LEN + length, 0);
        stream.read_exact(&mut bytes[FIXED_LEN..]).await?;
        Self::parse(&bytes)
    }

    /// Parses a complete header. Unknown TLVs are ignored, so that later releases can add some.
    fn parse(bytes: &[u8]) -> io::Result<Self> {
        let header = v2::Header::try_from(bytes).map_err(malformed)?;
        let port = match header.addresses {
            v2::Addresses::IPv4(addresses) => addresses.destination_port,
            v2::Addresses::IPv6(addresses) => addresses.destination_port,
            v2::Addresses::Unspecified | v2::Addresses::Unix(_) => return Err(malformed("it has no port")),
        };
        let mut parsed = Self::for_port(port);
        for tlv in header.tlvs() {
            let tlv = tlv.map_err(malformed)?;
            match (tlv.kind, &*tlv.value) {
                (SERVICE_TLV, value) => parsed.service = parse_name(value)?,
                (POD_UID_TLV, value) => parsed.pod_uid = Some(parse_name(value)?),
                (PROTOCOL_TLV, [0]) => parsed.protocol = TunnelProtocol::Opaque,
                (PROTOCOL_TLV, [1]) => parsed.protocol = TunnelProtocol::Http,
                (PROTOCOL_TLV, [2]) => parsed.protocol = TunnelProtocol::Probe,
                (PROTOCOL_TLV, _) => return Err(malformed("its protocol is unknown")),
                (POOLED_TLV, [1]) => parsed.is_pooled = true,
                (HEALTH_CHECK_TLV, [1]) => parsed.is_health_check = true,
                _ => {}
            }
        }
        Ok(parsed)
    }
}

impl TunnelReply {
    const ALL: [Self; 5] =
        [Self::Accepted, Self::Denied, Self::ApplicationDown, Self::WrongPod, Self::Overloaded];

    pub(super) fn byte(self) -> u8 {
        match self {
            Self::Accepted => 0,
            Self::Denied => 1,
            // A client would take an unknown value for a failed handshake, and might fall back to plaintext.
            Self::ApplicationDown | Self::Overloaded => 2,
            Self::WrongPod => 3,
        }
    }

    pub(super) fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|reply| reply.byte() == byte)
    }

    pub(super) fn status(self) -> u16 {
        match self {
            Self::Accepted => 200,
            Self::Denied => 403,
            Self::WrongPod => 421,
            Self::ApplicationDown => 502,
            Self::Overloaded => 503,
        }
    }

    pub(super) fn from_status(status: u16) -> Self {
        Self::ALL.into_iter().find(|reply| reply.status() == status).unwrap_or(Self::ApplicationDown)
    }
}

/// Accepts only characters that are safe in logs and metric labels.
fn parse_name(value: &[u8]) -> io::Result<String> {
    let is_valid = value.len() <= MAX_NAME_LEN
        && value.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-./_".contains(byte));
    match is_valid {
        true => Ok(String::from_utf8_lossy(value).into_owned()),
        false => Err(malformed("it has an invalid Service name or pod UID")),
    }
}

fn malformed(reason: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("malformed tunnel header: {reason}"))
}
