//! TCP keepalive and `TCP_USER_TIMEOUT`, which detect dead peers. Accepted connections inherit both from the
//! listening socket without extra system calls.

use std::{io, os::fd::AsFd, time::Duration};

use socket2::{SockRef, TcpKeepalive};

/// Settings that control when the kernel considers a peer dead. By default, that takes about 45 s on an idle
/// connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, educe::Educe)]
#[educe(Default)]
pub struct Keepalive {
    /// Idle time before the first probe. This and `interval` are rounded up to whole seconds.
    #[educe(Default = Duration::from_secs(30))]
    pub idle: Duration,
    /// Time between unacknowledged probes.
    #[educe(Default = Duration::from_secs(5))]
    pub interval: Duration,
    /// Number of unacknowledged probes before the connection is dropped, at most 127.
    #[educe(Default = 3)]
    pub probes: u32,
    /// How long sent data may stay unacknowledged (`TCP_USER_TIMEOUT`). `None` uses the kernel's default.
    pub user_timeout: Option<Duration>,
}

/// The largest keepalive time that the kernel accepts.
const MAX_KEEPALIVE_SECS: u64 = i16::MAX as u64;
const MAX_USER_TIMEOUT: Duration = Duration::from_millis(i32::MAX as u64);

impl Keepalive {
    /// Gives up after five minutes, for connections whose application has not asked for any timeout. After an outage
    /// of two minutes, the next retransmission can take another two.
    pub const MESH: Self = Self {
        idle: Duration::from_secs(30),
        interval: Duration::from_secs(10),
        probes: 27,
        user_timeout: None,
    };

    /// Returns how long a peer may be unreachable.
    pub(super) fn timeout(&self) -> Duration {
        self.idle + self.interval * self.probes
    }

    /// Enables keepalive probes on `socket`, which takes four system calls.
    pub(super) fn enable(&self, socket: &impl AsFd) -> io::Result<()> {
        let keepalive = TcpKeepalive::new()
            .with_time(round_up_to_secs(self.idle))
            .with_interval(round_up_to_secs(self.interval))
            .with_retries(self.probes);
        SockRef::from(socket).set_tcp_keepalive(&keepalive)
    }

    /// Sets `TCP_USER_TIMEOUT` on `socket`, or resets it if none is configured.
    pub(super) fn set_user_timeout(&self, socket: &impl AsFd) -> io::Result<()> {
        let limit = self.user_timeout.map(|limit| limit.min(MAX_USER_TIMEOUT));
        SockRef::from(socket).set_tcp_user_timeout(limit)
    }
}

fn round_up_to_secs(duration: Duration) -> Duration {
    let carry = u64::from(duration.subsec_nanos() > 0);
    Duration::from_secs((duration.as_secs() + carry).clamp(1, MAX_KEEPALIVE_SECS))
}

#[cfg(test)]
mod tests {
    use socket2::{Domain, Protocol, Socket, Type};

    use super::*;

    #[test]
    fn clamps_durations_to_kernel_range() {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, Some(Protocol::TCP)).unwrap();
        for (millis, seconds, user_timeout_ms) in
            [(1, 1, 1), (1_000, 1, 1_000), (1_001, 2, 1_001), (u64::MAX, MAX_KEEPALIVE_SECS, i32::MAX as u64)]
        {
            let time = Duration::from_millis(millis);
            let keepalive = Keepalive { idle: time, interval: time, probes: 100, user_timeout: Some(time) };
            keepalive.enable(&socket).unwrap();
            keepalive.set_user_timeout(&socket).unwrap();
            assert!(socket.keepalive().unwrap());
            assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(seconds));
            assert_eq!(socket.tcp_keepalive_interval().unwrap(), Duration::from_secs(seconds));
            assert_eq!(socket.tcp_keepalive_retries().unwrap(), 100);
            assert_eq!(socket.tcp_user_timeout().unwrap(), Some(Duration::from_millis(user_timeout_ms)));
        }
        Keepalive::default().set_user_timeout(&socket).unwrap();
        assert_eq!(socket.tcp_user_timeout().unwrap(), None);
    }
}
