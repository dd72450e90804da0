//! The client of an inbound connection, and how much the access rules currently allow it.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::Waker,
};

use crds::{diagnosis::Outcome, names::spiffe_id, settings::MeshRequestMatch, units::Address};
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;

use super::{CallOutcome, EdgeCounters, denial_log};
use crate::{
    AsyncTcpStream,
    tls::{Account, PresentedCredentials},
};

/// The client of an inbound tunnel or of a redirected plaintext connection.
#[derive(Debug, getset::Getters)]
pub struct Caller {
    kind: CallerKind,
    #[getset(get = "pub")]
    pub(crate) addresses: CallAddresses,
    pub edge: Arc<EdgeCounters>,
    limits: Mutex<CallerLimits>,
    /// Saves all other callers the lock on each request.
    has_request_rules: AtomicBool,
    is_denied: AtomicBool,
    is_revoked: AtomicBool,
    reader: AtomicWaker,
    /// A channel that changes after new rules have been applied to all callers of this pod.
    pub rule_changes: watch::Receiver<()>,
}

#[derive(Debug)]
pub(super) enum CallerKind {
    Tunnel { identity: Arc<CallerIdentity>, is_health_check: bool },
    Plaintext(Weak<AsyncTcpStream>),
}

#[derive(Debug)]
pub(super) struct CallerIdentity {
    pub(super) account: Account,
    pub(super) credentials: PresentedCredentials,
    client_id: Box<str>,
}

/// Both ends of an inbound connection, as they would be without the mesh.
#[derive(Debug, Clone, Copy)]
pub struct CallAddresses {
    pub source: SocketAddr,
    pub destination: SocketAddr,
    /// Whether the sidecar can connect to the application from the source's IP address.
    pub keeps_source: bool,
}

/// The only requests that the rules let a caller send.
#[derive(Debug, Clone)]
pub struct RequestRules {
    /// Callers with equal rules share this allocation.
    pub matches: Arc<[MeshRequestMatch]>,
    /// Whether other requests are rejected, rather than only counted.
    pub is_enforced: bool,
}

#[derive(Debug, Default)]
struct CallerLimits {
    request_rules: Option<RequestRules>,
    /// Whether the application may trust the identity header on this port.
    is_declared_http: bool,
    /// Whether the caller's bytes reach the application without being parsed as requests.
    is_unparsed: bool,
}

impl CallerIdentity {
    pub(super) fn new(account: &Account, chain: &[CertificateDer<'static>]) -> Self {
        Self {
            client_id: spiffe_id(&account.trust_domain, &account.namespace, &account.name).into(),
            account: account.clone(),
            credentials: PresentedCredentials::new(Some(chain)),
        }
    }
}

impl CallAddresses {
    /// Returns the IP address from which to connect to `server`, if that has the address that was called.
    #[inline]
    pub fn source_for(&self, server: &Address) -> Option<IpAddr> {
        (self.keeps_source && server.ip()?.ip() == self.destination.ip()).then(|| self.source.ip())
    }
}

impl Caller {
    pub(super) fn new(
        kind: CallerKind,
        addresses: CallAddresses,
        edge: Arc<EdgeCounters>,
        is_unparsed: bool,
        rule_changes: watch::Receiver<()>,
    ) -> Arc<Self> {
        Arc::new(Self {
            kind,
            addresses,
            edge,
            limits: Mutex::new(CallerLimits { is_unparsed, ..CallerLimits::default() }),
            has_request_rules: AtomicBool::new(false),
            is_denied: AtomicBool::new(false),
            is_revoked: AtomicBool::new(false),
            reader: AtomicWaker::new(),
            rule_changes,
        })
    }

    pub(super) fn identity(&self) -> Option<&Arc<CallerIdentity>> {
        match &self.kind {
            CallerKind::Tunnel { identity, .. } => Some(identity),
            CallerKind::Plaintext(_) => None,
        }
    }

    /// Returns the caller's SPIFFE ID, or `None` if it uses plaintext.
    pub fn client_id(&self) -> Option<&str> {
        self.identity().map(|identity| &*identity.client_id)
    }

    /// Counts the whole connection as one call.
    pub fn record_connection(&self, outcome: Outcome) {
        self.edge.record(&CallOutcome { is_denied: self.is_denied(), ..outcome.into() });
    }

    /// Returns `true` if the caller's sidecar has marked the connection as a health check.
    #[inline]
    pub fn is_health_check(&self) -> bool {
        matches!(self.kind, CallerKind::Tunnel { is_health_check: true, .. })
    }

    /// Returns `true` if the rules do not admit the connection. In Permissive mode, it is served anyway.
    pub fn is_denied(&self) -> bool {
        self.is_denied.load(Ordering::Relaxed)
    }

    /// Returns `None` unless only rules with `requests` admit the caller.
    #[inline]
    pub fn request_rules(&self) -> Option<RequestRules> {
        match self.has_request_rules.load(Ordering::Acquire) {
            true => self.limits.lock().request_rules.clone(),
            false => None,
        }
    }

    /// Returns `true` if the application may trust the identity header on this port.
    pub fn is_declared_http(&self) -> bool {
        self.limits.lock().is_declared_http
    }

    /// Logs, with a rate limit, that the rules do not let the caller do `action`.
    pub fn log_denial(&self, action: fmt::Arguments<'_>, is_rejected: bool) {
        // Every pod of a policy checks the backends of its listeners, including those that it never calls.
        if self.is_health_check() {
            return;
        }
        let port = self.addresses.destination.port();
        let effect = if is_rejected { "rejecting the call" } else { "Strict mode would reject the call" };
        denial_log::warn(format_args!("mesh.allow does not let {self} {action} on port {port}; {effect}"));
    }

    pub(super) fn deny(&self) {
        self.is_denied.store(true, Ordering::Relaxed);
    }

    /// Admits the caller, unless there are rules that cannot be checked because its bytes are not parsed.
    pub(super) fn allow(&self, request_rules: Option<RequestRules>) {
        let mut limits = self.limits.lock();
        self.is_denied.store(limits.is_unparsed && request_rules.is_some(), Ordering::Relaxed);
        self.has_request_rules.store(request_rules.is_some(), Ordering::Release);
        limits.request_rules = request_rules;
    }

    /// Notes that the rest of an HTTP connection is not parsed. Returns `false` if it has to be.
    pub(super) fn try_stop_parsing(&self) -> bool {
        let mut limits = self.limits.lock();
        if limits.is_declared_http || limits.request_rules.as_ref().is_some_and(|rules| rules.is_enforced) {
            return false;
        }
        limits.is_unparsed = true;
        self.is_denied.fetch_or(limits.request_rules.is_some(), Ordering::Relaxed);
        true
    }

    /// Requires that all requests are parsed, and revokes the caller if it is too late for that.
    pub(super) fn declare_http(&self) {
        let mut limits = self.limits.lock();
        limits.is_declared_http = true;
        if limits.is_unparsed {
            self.revoke();
        }
    }

    pub(super) fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::Acquire)
    }

    pub(super) fn wake_on_revocation(&self, waker: &Waker) {
        self.reader.register(waker);
        if self.is_revoked() {
            self.reader.wake();
        }
    }

    pub(super) fn revoke(&self) {
        self.is_revoked.store(true, Ordering::Release);
        match &self.kind {
            CallerKind::Tunnel { .. } => self.reader.wake(),
            // Spliced data never passes through this process, so the kernel has to stop it.
            CallerKind::Plaintext(socket) => socket.upgrade().iter().for_each(|socket| socket.abort()),
        }
    }
}

/// Displays the caller's account, or else its IP address.
impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.identity() {
            Some(identity) => identity.account.fmt(f),
            None => self.addresses.source.ip().fmt(f),
        }
    }
}
