//! The UDP health check: sends a datagram, resends it in case of loss, and matches the start of the reply.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use crds::{config::UdpCheck, units::Address};
use tokio::{
    net::UdpSocket,
    time::{interval, timeout},
};

use super::{ProbeError, Result};

/// Number of times the datagram is sent, spread evenly over the timeout.
const SEND_ATTEMPTS: u32 = 3;

const MAX_DATAGRAM_BYTES: usize = 64 << 10;

/// The payload of a UDP health check and the expected start of the reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UdpProbe {
    pub payload: Vec<u8>,
    /// If empty, any reply passes.
    pub expected_prefix: Vec<u8>,
}

impl UdpProbe {
    /// Runs the check within `time_limit`.
    pub(super) async fn run(&self, address: &Address, time_limit: Duration) -> Result<()> {
        let address = address.ip().ok_or_else(|| ProbeError::Connect(io::ErrorKind::Unsupported.into()))?;
        let exchanged = timeout(time_limit, self.exchange(address, time_limit)).await;
        exchanged.map_err(|_| ProbeError::TimedOut(time_limit))?
    }

    async fn exchange(&self, address: SocketAddr, time_limit: Duration) -> Result<()> {
        let any: SocketAddr = match address {
            SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
            SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
        };
        self.exchange_on(UdpSocket::bind(any).await.map_err(ProbeError::Connect)?, address, time_limit).await
    }

    async fn exchange_on(&self, socket: UdpSocket, address: SocketAddr, time_limit: Duration) -> Result<()> {
        // A connected socket receives only from the peer, and reports ICMP errors.
        socket.connect(address).await.map_err(classify_io_error)?;
        let peer = socket.peer_addr().map_err(classify_io_error)?;
        let mut send_interval = interval((time_limit / SEND_ATTEMPTS).max(Duration::from_millis(1)));
        let mut attempts_left = SEND_ATTEMPTS;
        let mut reply = vec![0; MAX_DATAGRAM_BYTES];
        loop {
            tokio::select! {
                biased;
                received = socket.recv_from(&mut reply) => {
                    let (length, from) = received.map_err(classify_io_error)?;
                    // A datagram queued before `connect` may be from any sender.
                    if (from.ip(), from.port()) == (peer.ip(), peer.port()) {
                        return self.validate_reply(&reply[..length]);
                    }
                }
                _ = send_interval.tick(), if attempts_left > 0 => {
                    socket.send(&self.payload).await.map_err(classify_io_error)?;
                    attempts_left -= 1;
                }
            }
        }
    }

    fn validate_reply(&self, reply: &[u8]) -> Result<()> {
        if reply.starts_with(&self.expected_prefix) {
            return Ok(());
        }
        let preview = |bytes: &[u8]| {
            let end = bytes.len().min(MAX_PREVIEW_BYTES);
            let more = if bytes.len() > end { "..." } else { "" };
            format!("{}{more}", bytes[..end].escape_ascii())
        };
        Err(ProbeError::UnexpectedDatagram {
            reply: preview(reply),
            expected: preview(&self.expected_prefix),
        })
    }

    /// Returns `None` if the check has no payload to send.
    pub(super) fn from_check(check: &UdpCheck) -> Option<Self> {
        Some(Self { payload: check.payload()?.to_vec(), expected_prefix: check.expected_reply().to_vec() })
    }
}

/// Maximum number of reply bytes shown in an error message.
const MAX_PREVIEW_BYTES: usize = 32;

fn classify_io_error(error: io::Error) -> ProbeError {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => ProbeError::Refused,
        _ => ProbeError::Connect(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHECK_TIMEOUT: Duration = Duration::from_millis(600);

    /// Starts a server that ignores the first `skip` datagrams and replies to the rest.
    async fn start_server(skip: usize, reply: &'static [u8]) -> Address {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut buffer = [0; 64];
            let mut count = 0;
            while let Ok((received, from)) = socket.recv_from(&mut buffer).await {
                assert_eq!(&buffer[..received], b"ping");
                if count >= skip {
                    socket.send_to(reply, from).await.unwrap();
                }
                count += 1;
            }
        });
        address.into()
    }

    async fn run(address: &Address, reply: &[u8]) -> Result<(), ProbeError> {
        UdpProbe { payload: b"ping".to_vec(), expected_prefix: reply.to_vec() }
            .run(address, CHECK_TIMEOUT)
            .await
    }

    #[tokio::test]
    async fn reply_must_start_with_expected_prefix() {
        let address = start_server(0, b"pong\0\xff").await;
        for reply in [&b""[..], b"p", b"pong\0"] {
            run(&address, reply).await.unwrap();
        }
        let error = run(&address, b"ping").await.unwrap_err().to_string();
        assert_eq!(error, "reply starts with \"pong\\x00\\xff\", expected \"ping\"");
    }

    #[tokio::test]
    async fn tolerates_two_lost_datagrams() {
        run(&start_server(2, b"pong").await, b"pong").await.unwrap();
    }

    #[tokio::test]
    async fn sends_three_times_to_silent_server() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let outcome = run(&server.local_addr().unwrap().into(), b"").await;
        assert!(matches!(outcome, Err(ProbeError::TimedOut(CHECK_TIMEOUT))));
        let mut received = 0;
        while server.try_recv(&mut [0; 64]).is_ok() {
            received += 1;
        }
        assert_eq!(received, 3);
    }

    #[tokio::test]
    async fn ignores_datagram_from_other_sender() {
        let Some(address) = start_server(0, b"pong").await.ip() else { panic!("no address") };
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let stranger = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        stranger.send_to(b"hello", socket.local_addr().unwrap()).await.unwrap();
        let datagram = UdpProbe { payload: b"ping".to_vec(), expected_prefix: b"pong".to_vec() };
        timeout(CHECK_TIMEOUT, datagram.exchange_on(socket, address, CHECK_TIMEOUT)).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn distinguishes_refusal_from_timeout() {
        // A socket that is connected to itself keeps its port, and refuses all other senders.
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        socket.connect(socket.local_addr().unwrap()).await.unwrap();
        let closed = socket.local_addr().unwrap().into();
        assert!(matches!(run(&closed, b"").await, Err(ProbeError::Refused)));
        let silent = start_server(usize::MAX, b"").await;
        assert!(matches!(run(&silent, b"").await, Err(ProbeError::TimedOut(CHECK_TIMEOUT))));
    }
}
