//! Loop detection: tracks which listeners of this process a connection has passed through. Without it, two
//! listeners that fail over to each other could forward a request forever.
//!
//! A listener that was already visited is still tried as a last resort, because it may have a live backend.
//! This is allowed only once per listener, so every chain terminates.
//!
//! The chain cannot be sent in the payload, which belongs to the client. Instead, the connecting side
//! registers the source address of each connection to a local listener, and the accepting side looks it up.
//! Other connections only pay for one atomic load.

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
};

use crds::units::Address;
use parking_lot::{Mutex, RwLock};

use super::ListenerEndpoint;

/// The listeners that are currently open.
static LISTENERS: RwLock<Vec<Weak<HopChain>>> = RwLock::new(Vec::new());

static HOPS_BY_CONNECTION_SOURCE: Mutex<BTreeMap<ConnectionSource, Arc<HopChain>>> =
    Mutex::new(BTreeMap::new());

/// Number of registered connection sources, including one that is being registered. It lets the accepting
/// side skip the lock when there are none. Written only while `HOPS_BY_CONNECTION_SOURCE` is locked.
static REGISTERED_SOURCE_COUNT: AtomicUsize = AtomicUsize::new(0);

/// The listeners of this process that a connection has passed through, as a linked list that starts with the
/// latest one.
#[derive(Debug, PartialEq, Eq)]
pub struct HopChain {
    listener: ListenerEndpoint,
    previous: Option<Arc<Self>>,
}

/// Identifies a connection by its source address, which both the connecting side and the accepting side can
/// see.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ConnectionSource {
    /// The source address and destination port of a TCP connection. The port is needed because the kernel may
    /// use the same source address for connections to different destinations.
    Tcp(SocketAddr, u16),
    Udp(SocketAddr, u16),
    /// The abstract name that the kernel assigned to a Unix socket.
    Unix(Vec<u8>),
}

/// Unregisters a connection source when dropped.
#[derive(Debug)]
pub struct SourceRegistrationGuard(Option<ConnectionSource>);

impl HopChain {
    /// Registers a newly opened listener and returns a chain that contains only that listener.
    pub fn register_listener(listener: ListenerEndpoint) -> Arc<Self> {
        let chain = Arc::new(Self { listener, previous: None });
        let mut listeners = LISTENERS.write();
        listeners.retain(|listener| listener.strong_count() > 0);
        listeners.push(Arc::downgrade(&chain));
        chain
    }

    /// Returns a chain with this listener appended to `previous`.
    pub fn with_previous(self: &Arc<Self>, previous: Option<&Arc<Self>>) -> Arc<Self> {
        match previous {
            None => Arc::clone(self),
            Some(_) => Arc::new(Self { listener: self.listener.clone(), previous: previous.cloned() }),
        }
    }

    /// Returns the listener's port, or `None` for a Unix socket.
    pub fn port(&self) -> Option<u16> {
        self.listener.address.ip().map(|address| address.port())
    }

    /// Returns `true` if the hops before this listener are exactly `previous`.
    pub fn has_previous_hops(&self, previous: &Arc<Self>) -> bool {
        self.previous.as_ref() == Some(previous)
    }

    /// Returns the listener in this chain that is reachable at `address`, if any.
    pub fn find(&self, address: &Address) -> Option<&ListenerEndpoint> {
        self.listeners().find(|listener| listener.is_reachable_at(address))
    }

    /// Returns `true` if this listener already appears in `previous`.
    pub fn is_listener_already_in(&self, previous: Option<&Arc<Self>>) -> bool {
        previous.is_some_and(|previous| previous.listeners().any(|listener| *listener == self.listener))
    }

    fn listeners(&self) -> impl Iterator<Item = &ListenerEndpoint> {
        std::iter::successors(Some(self), |chain| chain.previous.as_deref()).map(|chain| &chain.listener)
    }

    /// Calls the `connect` closure, which must not block. If `to` is a listener of this process, also
    /// registers the connection's source address, so that the accepting listener can look up this hop chain.
    pub(super) fn connect(
        self: &Arc<Self>,
        to: &Address,
        connect: impl FnOnce() -> io::Result<()>,
        source: impl FnOnce() -> io::Result<ConnectionSource>,
    ) -> io::Result<SourceRegistrationGuard> {
        if !is_local_listener(to, false) {
            return connect().map(|()| SourceRegistrationGuard(None));
        }
        // Increment the count before connecting. The accepting side skips the lookup while the count is 0,
        // and this makes it wait for the lock until the source is registered.
        let mut sources = HOPS_BY_CONNECTION_SOURCE.lock();
        REGISTERED_SOURCE_COUNT.store(sources.len() + 1, Ordering::SeqCst);
        let source = connect().and_then(|()| source());
        if let Ok(source) = &source {
            sources.insert(source.clone(), Arc::clone(self));
        }
        REGISTERED_SOURCE_COUNT.store(sources.len(), Ordering::SeqCst);
        source.map(|source| SourceRegistrationGuard(Some(source)))
    }

    /// Registers a UDP socket as a source if `to` is a listener of this process. Call this before sending any
    /// datagram.
    pub fn register_udp_source(
        self: &Arc<Self>,
        from: SocketAddr,
        to: SocketAddr,
    ) -> SourceRegistrationGuard {
        if !is_local_listener(&to.into(), true) {
            return SourceRegistrationGuard(None);
        }
        let source = ConnectionSource::Udp(to_canonical_address(from), to.port());
        let mut sources = HOPS_BY_CONNECTION_SOURCE.lock();
        sources.insert(source.clone(), Arc::clone(self));
        REGISTERED_SOURCE_COUNT.store(sources.len(), Ordering::SeqCst);
        SourceRegistrationGuard(Some(source))
    }

    /// Returns the hop chain that was registered for datagrams from `from` to `port`.
    pub fn find_for_udp_source(from: SocketAddr, port: u16) -> Option<Arc<Self>> {
        if REGISTERED_SOURCE_COUNT.load(Ordering::SeqCst) == 0 {
            return None;
        }
        HOPS_BY_CONNECTION_SOURCE
            .lock()
            .get(&ConnectionSource::Udp(to_canonical_address(from), port))
            .cloned()
    }

    /// Removes and returns the hop chain that was registered for a TCP connection from `from` to `port`. Call
    /// this once per accepted connection.
    pub fn take_for_tcp_source(from: SocketAddr, port: u16) -> Option<Arc<Self>> {
        Self::take_for_source(|| Some(ConnectionSource::tcp(from, port)))
    }

    /// Removes and returns the hop chain that was registered for an accepted connection. The `source` closure
    /// is skipped if no connections are registered at all.
    pub(super) fn take_for_source(source: impl FnOnce() -> Option<ConnectionSource>) -> Option<Arc<Self>> {
        if REGISTERED_SOURCE_COUNT.load(Ordering::SeqCst) == 0 {
            return None;
        }
        let source = source()?;
        let mut sources = HOPS_BY_CONNECTION_SOURCE.lock();
        let chain = sources.remove(&source);
        REGISTERED_SOURCE_COUNT.store(sources.len(), Ordering::SeqCst);
        chain
    }
}

impl ConnectionSource {
    pub(super) fn tcp(from: SocketAddr, port: u16) -> Self {
        Self::Tcp(to_canonical_address(from), port)
    }
}

impl SourceRegistrationGuard {
    /// Consumes the guard without unregistering the connection's source. Call this once the connection is
    /// established. The accepting listener then removes the entry.
    pub(super) fn keep_registered(mut self) {
        self.0 = None;
    }
}

impl Drop for SourceRegistrationGuard {
    fn drop(&mut self) {
        if let Some(source) = self.0.take() {
            let mut sources = HOPS_BY_CONNECTION_SOURCE.lock();
            sources.remove(&source);
            REGISTERED_SOURCE_COUNT.store(sources.len(), Ordering::SeqCst);
        }
    }
}

pub(super) fn is_local_listener(address: &Address, is_udp: bool) -> bool {
    let listeners = LISTENERS.read();
    let mut open = listeners.iter().filter_map(Weak::upgrade);
    open.any(|chain| chain.listener.is_udp == is_udp && chain.listener.is_reachable_at(address))
}

/// Converts an IPv4-mapped IPv6 address to IPv4, so that both sides see the same address.
pub fn to_canonical_address(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Registers a listener for the whole process, so tests must use different ports.
    fn register(name: &str, address: &str, is_udp: bool) -> Arc<HopChain> {
        HopChain::register_listener(ListenerEndpoint {
            name: name.into(),
            address: address.parse().unwrap(),
            is_udp,
        })
    }

    fn socket_addr(address: &str) -> SocketAddr {
        address.parse().unwrap()
    }

    #[test]
    fn chain_contains_all_visited_listeners() {
        let a = register("a", "127.0.0.1:11", false);
        let b = register("b", "[::]:12", false);
        let chain = b.with_previous(Some(&a));
        let name =
            |address: &str| chain.find(&address.parse().unwrap()).map(|listener| listener.name.to_string());
        assert_eq!(name("127.0.0.1:11").as_deref(), Some("a"));
        assert_eq!(name("127.0.0.1:12").as_deref(), Some("b"));
        assert_eq!(name("127.0.0.1:13"), None);
        assert!(chain.has_previous_hops(&a) && !chain.has_previous_hops(&b) && !b.has_previous_hops(&a));
        assert!(
            a.is_listener_already_in(Some(&chain))
                && !a.is_listener_already_in(Some(&b))
                && !a.is_listener_already_in(None)
        );
        assert!(Arc::ptr_eq(&b.with_previous(None), &b));
    }

    #[test]
    fn local_listener_receives_hops_once() {
        let origin = register("a", "127.0.0.1:1", false);
        let to = register("b", "0.0.0.0:2", false);
        let from = |port: u16| ConnectionSource::tcp(SocketAddr::from(([127, 0, 0, 1], port)), 2);
        let connect =
            |to: &str, port: u16| origin.connect(&to.parse().unwrap(), || Ok(()), || Ok(from(port)));
        let accepted = |port: u16| HopChain::take_for_source(|| Some(from(port)));
        connect("127.0.0.1:2", 40_001).unwrap().keep_registered();
        assert_eq!(accepted(40_002), None);
        assert_eq!(accepted(40_001).as_ref(), Some(&origin));
        assert_eq!(accepted(40_001), None, "the first lookup should remove the source");
        drop(connect("127.0.0.1:2", 40_003));
        connect("127.0.0.1:3", 40_004).unwrap().keep_registered();
        connect("192.0.2.1:2", 40_005).unwrap().keep_registered();
        assert!([40_003, 40_004, 40_005].into_iter().all(|port| accepted(port).is_none()));
        drop(to);
        connect("127.0.0.1:2", 40_006).unwrap().keep_registered();
        assert_eq!(accepted(40_006), None, "the listener has closed");
    }

    #[test]
    fn udp_source_is_registered_until_dropped() {
        let origin = register("a", "127.0.0.1:1", true);
        let _to = register("b", "[::]:5", true);
        let registered =
            origin.register_udp_source(socket_addr("127.0.0.1:40001"), socket_addr("127.0.0.1:5"));
        for _ in 0..2 {
            let chain = HopChain::find_for_udp_source(socket_addr("[::ffff:127.0.0.1]:40001"), 5);
            assert_eq!(chain.as_ref(), Some(&origin));
        }
        assert_eq!(HopChain::find_for_udp_source(socket_addr("127.0.0.1:40001"), 6), None);
        drop(registered);
        assert_eq!(HopChain::find_for_udp_source(socket_addr("127.0.0.1:40001"), 5), None);
    }
}
