//! What a listener's requests go by, as far as it may change while the listener is open.

use std::{net::IpAddr, time::Duration};

use crds::{
    config::{self, DownAnswer, HttpListener, OnClientClose, Retries, SidekickPaths},
    units::ByteSize,
};

use crate::net;

/// A snapshot: a request is served by one of them from beginning to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) down_answer: DownAnswer,
    pub(super) sidekick: SidekickPaths,
    /// Whether backends get the client's address.
    pub(super) forwarded: Option<Forwarded>,
    /// Connections begin with the PROXY protocol.
    pub(super) accepts_proxy: bool,
    pub(super) timeouts: Timeouts,
    /// Bytes of a request's body, at most.
    pub(super) max_body: u64,
    /// A request is broken off when its client has ended its sending side.
    pub(super) cancels: bool,
}

/// See [`config::Timeouts`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Timeouts {
    pub(super) connect: Duration,
    pub(super) first_byte: Duration,
    /// Whether a backend is given up as soon as that is over, and not only if it is to blame.
    pub(super) blames_slow: bool,
    /// Whether a request that may not go elsewhere fails then.
    pub(super) ends_slow: bool,
    pub(super) idle: Duration,
    pub(super) total: Option<Duration>,
    pub(super) keep_alive: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Forwarded {
    /// How others know this machine or pod; `None` if it has no network but loopback.
    pub(super) own: Option<IpAddr>,
}

impl From<&HttpListener> for Settings {
    fn from(HttpListener { settings: config, .. }: &HttpListener) -> Self {
        Self {
            down_answer: config.down_answer,
            sidekick: config.sidekick,
            forwarded: config.forwarded_headers.then(|| Forwarded { own: net::own_address() }),
            accepts_proxy: config.proxy_protocol.accept,
            timeouts: Timeouts::new(&config.timeouts, &config.retries),
            max_body: config.max_body_size.as_ref().map_or(u64::MAX, ByteSize::bytes),
            cancels: config.on_client_close == OnClientClose::Cancel,
        }
    }
}

impl Timeouts {
    fn new(config: &config::Timeouts, retries: &Retries) -> Self {
        Self {
            // Policies have the default written into them, so it does not show that a user wants it.
            blames_slow: retries.slow || config.first_byte != config::Timeouts::default().first_byte,
            ends_slow: false,
            connect: config.connect.as_std(),
            first_byte: config.first_byte.as_std(),
            idle: config.idle.as_std(),
            total: config.total.map(|total| total.as_std()),
            keep_alive: config.keep_alive.as_std(),
        }
    }
}
