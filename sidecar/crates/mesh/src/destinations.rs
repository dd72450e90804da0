//! Makes the application's `connect()` fail where it would without the mesh.
//!
//! The kernel accepts a redirected connection before the sidecar has dialed anything, which would disable the
//! client's own failover. So the sidecar tells the kernel which destinations to refuse, and which ones the
//! application may call directly. The kernel forgets both unless they are repeated.

use std::{
    collections::{HashMap, HashSet},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream},
    sync::Arc,
    time::Duration,
};

use crds::mesh::{
    EdgeProtocol,
    kernel::{ALL_FORWARDED_PORTS, DESTINATION_TIMEOUT, SocketPriority, TRANSPARENT_MARKER_ADDRESS},
    lookup::{LookupAnswer, LookupKey, MAX_EMPTY_SERVICE_PORTS},
};
use parking_lot::Mutex;
use sidecar_base::ticks::next_tick;
use sidecar_net::{
    ConnectTarget,
    limits::LogThrottle,
    mesh::{Lookups, Subscription, TunnelPeer, TunnelRoute},
    probe_half_open, wildcard_address,
};
use socket2::{Domain, Socket, Type};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until, timeout},
};

/// How often the kernel is updated while none of its entries can expire.
const IDLE_REPEAT_INTERVAL: Duration = Duration::from_secs(60);
const MAX_DIRECT_DESTINATIONS: usize = 1024;
/// The sidecar cannot see whether a direct destination is still in use, so it is redirected again after this time.
const DIRECT_LIFETIME: Duration = Duration::from_secs(3600);
const MAX_CLOSED_PORTS: usize = 64;
const CLOSED_PORT_LIFETIME: Duration = Duration::from_secs(600);
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(20);
const MAX_PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// A SYN costs far less than a tunnel. Its interval grows with the number of closed ports, and with their age.
const MIN_SYN_INTERVAL: Duration = Duration::from_millis(2);
const SYN_INTERVAL_AGE_DIVISOR: u32 = 500;
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a closed port outside the mesh is probed for the traffic report.
const REPORT_PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// How long the application's start waits for the list of empty Services.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The destinations that the kernel does not redirect to the sidecar.
pub(super) struct KernelDestinations {
    lookups: Arc<Lookups>,
    empty_services: Subscription,
    sets: Mutex<Sets>,
    /// Notified for each entry that expires, or that could not be sent.
    repeat_needed: Notify,
    log_throttle: LogThrottle,
}

#[derive(Default)]
struct Sets {
    direct: HashMap<SocketAddr, (Subscription, Instant)>,
    closed_ports: HashSet<SocketAddr>,
    /// The loopback addresses that stand for the pod's forwarded ports.
    forwarded_ports: HashMap<SocketAddr, SocketPriority>,
    in_kernel: HashMap<SocketAddr, SocketPriority>,
}

impl KernelDestinations {
    /// Fails if the pod lacks the rules. The datagrams would then really be sent.
    pub(super) fn new(lookups: Arc<Lookups>) -> io::Result<Arc<Self>> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        TcpStream::connect_timeout(
            &(TRANSPARENT_MARKER_ADDRESS, listener.local_addr()?.port()).into(),
            PROBE_TIMEOUT,
        )?;
        let empty_services = lookups.subscribe(LookupKey::EmptyServices);
        Ok(Arc::new(Self {
            lookups,
            empty_services,
            sets: Mutex::default(),
            repeat_needed: Notify::new(),
            log_throttle: LogThrottle::default(),
        }))
    }

    /// Keeps the kernel up to date until the future is dropped.
    pub(super) async fn run(self: Arc<Self>) {
        let mut changes = self.lookups.changes();
        let mut repeat_at = next_tick(IDLE_REPEAT_INTERVAL);
        self.update_kernel();
        loop {
            tokio::select! {
                _ = changes.changed() => self.update_kernel(),
                () = self.repeat_needed.notified() => repeat_at = repeat_at.min(next_tick(DESTINATION_TIMEOUT / 3)),
                () = sleep_until(repeat_at) => {
                    repeat_at = next_tick(IDLE_REPEAT_INTERVAL);
                    self.update_kernel();
                    self.sets.lock().in_kernel.iter().for_each(|(address, action)| self.send(*address, *action));
                }
            }
        }
    }

    /// Waits until the kernel refuses the empty Services, because an init container may be about to test one.
    pub(super) async fn wait_for_empty_services(&self, since: Instant) {
        let mut answer = self.empty_services.clone();
        let remaining = STARTUP_TIMEOUT.saturating_sub(since.elapsed());
        drop(timeout(remaining, answer.wait_for(|lookup| lookup.is_current)).await);
        self.update_kernel();
    }

    /// Closes the ports that the pod forwards elsewhere, except for `open`. `None` opens all of them.
    pub(super) fn restrict_forwarded_ports(&self, open: Option<&[u16]>) {
        let ipv6 = wildcard_address().is_ipv6().then_some(IpAddr::V6(Ipv6Addr::LOCALHOST));
        let mut actions = HashMap::new();
        for ip in [IpAddr::V4(Ipv4Addr::LOCALHOST)].into_iter().chain(ipv6) {
            let all = SocketAddr::new(ip, ALL_FORWARDED_PORTS);
            match open {
                Some(open) => {
                    actions
                        .extend(open.iter().map(|port| (SocketAddr::new(ip, *port), SocketPriority::Direct)));
                    actions.insert(all, SocketPriority::Refuse);
                }
                // An earlier run of the sidecar may have closed them.
                None => self.send(all, SocketPriority::Restore),
            }
        }
        self.sets.lock().forwarded_ports = actions;
        self.update_kernel();
    }

    /// Lets the application call an address directly, for as long as the operator confirms that it is not meshed.
    pub(super) fn add_direct(&self, address: SocketAddr) {
        let subscription = self.lookups.subscribe(LookupKey::Address(address.ip()));
        let mut sets = self.sets.lock();
        if sets.direct.len() >= MAX_DIRECT_DESTINATIONS
            && let Some((&oldest, _)) = sets.direct.iter().min_by_key(|(_, (_, added))| *added)
        {
            sets.direct.remove(&oldest);
        }
        sets.direct.insert(address, (subscription, Instant::now()));
        drop(sets);
        self.update_kernel();
    }

    /// Refuses the connections to a port that has just refused or ignored one, until a probe finds it open.
    pub(super) fn add_closed_port(self: &Arc<Self>, peer: Arc<TunnelPeer>) {
        let address = peer.target().address;
        let mut sets = self.sets.lock();
        if sets.in_kernel.contains_key(&address)
            || sets.closed_ports.len() >= MAX_CLOSED_PORTS
            || !sets.closed_ports.insert(address)
        {
            return;
        }
        drop(sets);
        self.update_kernel();
        let destinations = Arc::clone(self);
        tokio::spawn(async move {
            tokio::select! {
                _ = timeout(CLOSED_PORT_LIFETIME, wait_while_closed(&peer)) => {}
                true = destinations.wait_while_syn_is_refused(address) => {}
            }
            destinations.sets.lock().closed_ports.remove(&address);
            destinations.update_kernel();
        });
    }

    /// Returns `false` at once if the peer's kernel does not reveal that the port is closed.
    async fn wait_while_syn_is_refused(&self, address: SocketAddr) -> bool {
        let (address, started) = (address.into(), Instant::now());
        let mut was_refused = false;
        while probe_half_open(ConnectTarget::new(&address, None), PROBE_TIMEOUT)
            .await
            .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
        {
            was_refused = true;
            let ports = self.sets.lock().closed_ports.len() as u32;
            sleep((MIN_SYN_INTERVAL * ports).max(started.elapsed() / SYN_INTERVAL_AGE_DIVISOR)).await;
        }
        was_refused
    }

    fn update_kernel(&self) {
        let mut sets = self.sets.lock();
        sets.direct.retain(|_, (_, added)| added.elapsed() < DIRECT_LIFETIME);
        let desired = self.desired_actions(&sets);
        for (address, _) in
            sets.in_kernel.iter().filter(|(address, action)| desired.get(address) != Some(action))
        {
            self.send(*address, SocketPriority::Restore);
        }
        for (address, action) in
            desired.iter().filter(|(address, action)| sets.in_kernel.get(address) != Some(action))
        {
            self.send(*address, *action);
        }
        sets.in_kernel = desired;
    }

    fn desired_actions(&self, sets: &Sets) -> HashMap<SocketAddr, SocketPriority> {
        let refuse = |address: &SocketAddr| (*address, SocketPriority::Refuse);
        let mut actions: HashMap<_, _> = sets.closed_ports.iter().map(refuse).collect();
        actions.extend(&sets.forwarded_ports);
        // In an outage, a Service may gain pods and an address may pass to a meshed pod unnoticed.
        if self.lookups.is_up_to_date() {
            for (address, (subscription, _)) in &sets.direct {
                let is_unmeshed = match subscription.borrow().current_answer() {
                    Some(LookupAnswer::Service(record)) => record.service.port(address.port()).is_none(),
                    answer => answer == Some(&LookupAnswer::Unknown),
                };
                if is_unmeshed {
                    actions.insert(*address, SocketPriority::Direct);
                }
            }
            if let Some(LookupAnswer::EmptyServices(addresses)) =
                self.empty_services.borrow().current_answer()
            {
                actions.extend(addresses.iter().take(MAX_EMPTY_SERVICE_PORTS).map(refuse));
            }
        }
        actions
    }

    fn send(&self, address: SocketAddr, action: SocketPriority) {
        let socket = Socket::new(Domain::for_address(address), Type::DGRAM.nonblocking(), None);
        let socket = socket.and_then(|socket| socket.set_priority(action as u32).map(|()| socket));
        let is_permanent = address.ip().is_loopback() && address.port() == ALL_FORWARDED_PORTS;
        if socket.is_err() || !is_permanent {
            self.repeat_needed.notify_one();
        }
        match socket {
            // This always fails, because the rule drops the datagram.
            Ok(socket) => drop(socket.send_to(&[], &address.into())),
            Err(error) if self.log_throttle.should_log() => {
                tracing::warn!(%address, ?action, %error, "failed to update the mesh's kernel rules");
            }
            Err(_) => {}
        }
    }
}

/// Tests whether a port accepts connections, without counting a call.
pub(super) async fn probe(peer: &Arc<TunnelPeer>) -> io::Result<()> {
    let address = peer.target().address.into();
    let tunnel = Some(TunnelRoute { peer, protocol: EdgeProtocol::Tcp, is_health_check: true });
    let target = ConnectTarget { tunnel, ..ConnectTarget::new(&address, None) };
    probe_half_open(target, PROBE_TIMEOUT).await
}

/// Keeps a destination outside the mesh in the traffic report for as long as it fails in the same way. The
/// application's further connections no longer reach the sidecar, which therefore cannot count them.
pub(super) fn report_while_closed(peer: Arc<TunnelPeer>, failure: io::ErrorKind) {
    let Some(guard) = peer.track_closed_port() else { return };
    tokio::spawn(timeout(CLOSED_PORT_LIFETIME, async move {
        let _guard = guard;
        sleep(REPORT_PROBE_INTERVAL).await;
        while probe(&peer).await.is_err_and(|error| error.kind() == failure) {
            sleep(REPORT_PROBE_INTERVAL).await;
        }
    }));
}

pub(super) fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::TimedOut)
}

async fn wait_while_closed(peer: &Arc<TunnelPeer>) {
    let started = Instant::now();
    loop {
        sleep((started.elapsed() / 8).clamp(MIN_PROBE_INTERVAL, MAX_PROBE_INTERVAL)).await;
        if !probe(peer).await.is_err_and(|error| is_closed(&error)) {
            return;
        }
    }
}
