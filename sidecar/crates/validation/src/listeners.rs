//! Lets validation treat a file's HTTP, TCP and UDP listeners uniformly.

use crds::{
    config::{Acme, HttpListener, KvStore, SidecarConfig, TcpListener, UdpListener, WeightedSource},
    listener::ListenerView,
};

/// The listeners that were deserialized successfully, and the key-value store.
#[derive(Debug)]
pub(super) struct ListenerSet<'a> {
    /// HTTP, then TCP, then UDP listeners, each with the fields common to all protocols, such as its name,
    /// address and field path.
    pub(super) entries: Vec<(AnyListener<'a>, ListenerView<'a, WeightedSource>)>,
    pub(super) kv: Option<&'a KvStore>,
}

/// A reference to an HTTP, TCP or UDP listener.
#[derive(Debug, Clone, Copy)]
pub(super) enum AnyListener<'a> {
    Http(&'a HttpListener),
    Tcp(&'a TcpListener),
    Udp(&'a UdpListener),
}

impl<'a> ListenerSet<'a> {
    /// Creates the set. Pass `None` for a listener that failed to deserialize, so that the later listeners
    /// keep their indices.
    pub(super) fn new(
        http: impl IntoIterator<Item = Option<&'a HttpListener>>,
        tcp: impl IntoIterator<Item = Option<&'a TcpListener>>,
        udp: impl IntoIterator<Item = Option<&'a UdpListener>>,
        kv: Option<&'a KvStore>,
    ) -> Self {
        let http = http.into_iter().map(|listener| listener.map(AnyListener::Http)).enumerate();
        let tcp = tcp.into_iter().map(|listener| listener.map(AnyListener::Tcp)).enumerate();
        let udp = udp.into_iter().map(|listener| listener.map(AnyListener::Udp)).enumerate();
        let all = http.chain(tcp).chain(udp);
        let entries = all.filter_map(|(index, listener)| Some((listener?, listener?.common_fields(index))));
        Self { entries: entries.collect(), kv }
    }
}

impl<'a> From<&'a SidecarConfig> for ListenerSet<'a> {
    fn from(config: &'a SidecarConfig) -> Self {
        let SidecarConfig { http, tcp, udp, kv, .. } = config;
        Self::new(http.iter().map(Some), tcp.iter().map(Some), udp.iter().map(Some), kv.as_ref())
    }
}

impl<'a> AnyListener<'a> {
    /// Returns the fields that are common to all listener protocols. `index` is the listener's position in
    /// its protocol's list.
    fn common_fields(self, index: usize) -> ListenerView<'a, WeightedSource> {
        match self {
            Self::Http(http) => http.view(index),
            Self::Tcp(tcp) => tcp.view(index),
            Self::Udp(udp) => udp.view(index),
        }
    }

    /// Returns the listener's ACME settings, if any.
    pub(super) fn acme(self) -> Option<&'a Acme> {
        match self {
            Self::Http(http) => http.tls.as_ref()?.acme.as_ref(),
            Self::Tcp(tcp) => tcp.tls.as_ref()?.settings.acme.as_ref(),
            Self::Udp(_) => None,
        }
    }
}
