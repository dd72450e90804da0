//! Closes open connections whose client is no longer allowed after a change of the listener's
//! [`ClientPolicy`].
//!
//! Each worker thread has one registry per listener, and one task that verifies the client certificates again
//! after a change. A connection only has to read a flag.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::Arc,
    task::Waker,
    time::Duration,
};

use rustls::{CertificateError, Error, pki_types::CertificateDer};
use sidecar_base::housekeeping::HousekeepingTimer;
use slab::Slab;
use tokio::{sync::Notify, task::yield_now, time::Instant};

use super::client_policy::{ClientPolicy, ClientPolicyId, PresentedCredentials};
use crate::limits::LogThrottle;

/// Tracks whether the client of one connection is still allowed.
#[derive(Debug, Default)]
pub struct ClientAuthorization {
    client_credentials: PresentedCredentials,
    /// The client certificate policy that last allowed this client, or `None` if the listener does not verify
    /// clients.
    last_allowing_policy: Cell<Option<ClientPolicyId>>,
    state: Cell<ClientAuthStatus>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum ClientAuthStatus {
    #[default]
    Allowed,
    /// The client is no longer allowed, but may finish its in-flight requests.
    Draining,
    MustClose,
}

/// Tracks the open connections of one listener on one thread, to verify their clients again when the TLS
/// settings change.
#[derive(Default)]
pub struct ClientAuthRegistry {
    listener: Arc<str>,
    /// The time between the revocation of a client and the forced close of its connection.
    grace_period: Duration,
    entries: RefCell<Slab<ClientAuthEntry>>,
    /// The policy that all connections have been verified against, or `None` if they must be verified again.
    enforced_policy: Cell<Option<Option<ClientPolicyId>>>,
    /// Wakes the enforcing task, which has no timer while there are no connections.
    registered: Notify,
    log_throttle: LogThrottle,
}

struct ClientAuthEntry {
    authorization: Rc<ClientAuthorization>,
    waker: Waker,
    forced_close_at: Option<Instant>,
}

/// Removes a connection from the registry when it is dropped.
pub struct ClientAuthGuard<'a> {
    registry: &'a ClientAuthRegistry,
    slab_key: usize,
}

impl ClientAuthorization {
    /// Records the credentials of a new connection. `certificates` is the client's chain, or `None` without
    /// TLS. `policy` must have been read before the handshake, so that a change during the handshake is
    /// noticed.
    pub fn new(certificates: Option<&[CertificateDer<'static>]>, policy: Option<ClientPolicyId>) -> Rc<Self> {
        Rc::new(Self {
            client_credentials: PresentedCredentials::new(certificates),
            last_allowing_policy: Cell::new(policy),
            state: Cell::default(),
        })
    }

    /// Returns `true` if the listener's TLS settings verify client certificates. This becomes `false` if a
    /// reload turns verification off.
    pub fn is_client_cert_verification_enabled(&self) -> bool {
        self.last_allowing_policy.get().is_some()
    }

    /// Returns `true` if the client is no longer allowed, so its connection should close at the next
    /// opportunity.
    pub fn is_revoked(&self) -> bool {
        self.state.get() != ClientAuthStatus::Allowed
    }

    /// Returns `true` if the client was revoked and the grace period has expired.
    pub fn must_close(&self) -> bool {
        self.state.get() == ClientAuthStatus::MustClose
    }
}

impl ClientAuthRegistry {
    pub fn new(listener: Arc<str>, grace_period: Duration) -> Rc<Self> {
        Rc::new(Self { listener, grace_period, ..Self::default() })
    }

    /// Registers a connection. `waker` is woken when the client is revoked, and again when the connection
    /// must close.
    pub fn register(&self, authorization: &Rc<ClientAuthorization>, waker: &Waker) -> ClientAuthGuard<'_> {
        if self.enforced_policy.get() != Some(authorization.last_allowing_policy.get()) {
            self.enforced_policy.set(None);
        }
        let entry = ClientAuthEntry {
            authorization: Rc::clone(authorization),
            waker: waker.clone(),
            forced_close_at: None,
        };
        self.registered.notify_one();
        ClientAuthGuard { registry: self, slab_key: self.entries.borrow_mut().insert(entry) }
    }

    /// Enforces the listener's current policy until the future is dropped.
    pub async fn enforce(self: Rc<Self>, current_policy: impl Fn() -> Option<ClientPolicy>) {
        let mut timer = HousekeepingTimer::default();
        loop {
            if self.entries.borrow().is_empty() {
                self.registered.notified().await;
            }
            if self.enforced_policy.get().is_none() {
                timer.stay_active();
            }
            timer.tick().await;
            let mut policy = current_policy();
            let id = policy.as_ref().map(ClientPolicy::id);
            if self.enforced_policy.replace(Some(id)) == Some(id) {
                continue;
            }
            let keys: Vec<usize> = self.entries.borrow().iter().map(|(key, _)| key).collect();
            for key in keys {
                if self.reverify_connection(key, policy.as_ref()) {
                    // Verification is expensive, so yield to let requests run. Fetch the policy again
                    // afterward, because it may have changed and new clients may have connected under the new
                    // one.
                    yield_now().await;
                    policy = current_policy();
                    if policy.as_ref().map(ClientPolicy::id) != id {
                        self.enforced_policy.set(None);
                    }
                }
            }
        }
    }

    /// Applies a policy to one connection. Returns `true` if the client had to be verified.
    fn reverify_connection(&self, key: usize, policy: Option<&ClientPolicy>) -> bool {
        let mut entries = self.entries.borrow_mut();
        let Some(ClientAuthEntry { authorization: admission, waker, forced_close_at: close_at }) =
            entries.get_mut(key)
        else {
            return false;
        };
        let id = policy.map(ClientPolicy::id);
        let is_outdated = close_at.is_none() && admission.last_allowing_policy.get() != id;
        if is_outdated {
            match policy.map_or(Ok(()), |policy| policy.verify(&admission.client_credentials)) {
                Ok(()) => admission.last_allowing_policy.set(id),
                Err(error) => {
                    self.log_revocation(&error);
                    *close_at = Some(Instant::now() + self.grace_period);
                }
            }
        }
        if let Some(close_at) = *close_at {
            let is_expired = close_at <= Instant::now();
            admission.state.set(if is_expired {
                ClientAuthStatus::MustClose
            } else {
                ClientAuthStatus::Draining
            });
            waker.wake_by_ref();
            self.enforced_policy.set(None);
        }
        is_outdated
    }

    fn log_revocation(&self, error: &Error) {
        if self.log_throttle.should_log() {
            let reason = match error {
                Error::InvalidCertificate(CertificateError::Other(other)) => other.to_string(),
                error => error.to_string(),
            };
            tracing::warn!(listener = %self.listener, reason, "closing connections of a client that is no longer allowed");
        }
    }
}

impl Drop for ClientAuthGuard<'_> {
    fn drop(&mut self) {
        self.registry.entries.borrow_mut().try_remove(self.slab_key);
    }
}
