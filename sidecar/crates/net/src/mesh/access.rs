//! Applies the `allow` rules to callers, both when their tunnel opens and whenever the rules or the trusted
//! CAs change. A request therefore needs no check of its own.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::Waker,
};

use crds::{
    config::{MeshAccess, MeshMode},
    names::spiffe_id,
};
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;

use super::{EdgeCounters, TunnelHeader};
use crate::{
    limits::LogThrottle,
    tls::{Account, ClientPolicy, ClientPolicyId, PresentedCredentials},
};

/// The authenticated client of an inbound tunnel.
#[derive(Debug)]
pub struct Caller {
    pub(super) account: Account,
    client_id: Box<str>,
    port: u16,
    is_health_check: bool,
    credentials: PresentedCredentials,
    edge: Arc<EdgeCounters>,
    is_denied: AtomicBool,
    is_revoked: AtomicBool,
    reader: AtomicWaker,
}

/// The access rules and the callers of all open tunnels. One lock covers both, so that no caller misses a
/// change.
#[derive(Default)]
pub(super) struct AccessControl {
    state: Mutex<AccessState>,
    log_throttle: LogThrottle,
}

#[derive(Default)]
struct AccessState {
    rules: MeshAccess,
    callers: Vec<Weak<Caller>>,
    /// The CAs that the callers were last verified against.
    verified_policy: Option<ClientPolicyId>,
}

impl Caller {
    pub(super) fn new(
        account: Account,
        chain: &[CertificateDer<'static>],
        header: &TunnelHeader,
        edge: Arc<EdgeCounters>,
    ) -> Arc<Self> {
        Arc::new(Self {
            client_id: spiffe_id(&account.trust_domain, &account.namespace, &account.name).into(),
            account,
            port: header.port,
            is_health_check: header.is_health_check,
            credentials: PresentedCredentials::new(Some(chain)),
            edge,
            is_denied: AtomicBool::new(false),
            is_revoked: AtomicBool::new(false),
            reader: AtomicWaker::new(),
        })
    }

    /// Returns the caller's SPIFFE ID.
    pub fn client_id(&self) -> &str {
        &self.client_id
    }

    pub fn edge(&self) -> &Arc<EdgeCounters> {
        &self.edge
    }

    /// Returns `true` if the rules do not admit the caller. In Permissive mode, it is served anyway.
    pub fn is_denied(&self) -> bool {
        self.is_denied.load(Ordering::Relaxed)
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
        self.reader.wake();
    }
}

impl AccessControl {
    /// Returns `true` if the caller may reach a pod that runs as `local`. From then on, it is revoked when
    /// that changes.
    pub(super) fn admit(&self, caller: &Arc<Caller>, local: &Account) -> bool {
        let mut state = self.state.lock();
        let is_admitted = self.evaluate(&state.rules, caller, local);
        if is_admitted {
            if state.callers.len() == state.callers.capacity() {
                state.callers.retain(|caller| caller.strong_count() > 0);
            }
            state.callers.push(Arc::downgrade(caller));
        }
        is_admitted
    }

    /// Replaces the rules and revokes the callers that they reject. Without an identity (`local`), there are
    /// no callers yet.
    pub(super) fn set_rules(&self, rules: &MeshAccess, local: Option<&Account>) {
        let mut state = self.state.lock();
        state.rules.clone_from(rules);
        for caller in state.callers.iter().filter_map(Weak::upgrade) {
            if !local.is_some_and(|local| self.evaluate(rules, &caller, local)) {
                caller.revoke();
            }
        }
    }

    /// Revokes the callers whose CA is no longer trusted, if `policy` has changed since the last call.
    pub(super) fn verify_certificates(&self, policy: &ClientPolicy) {
        let callers = {
            let mut state = self.state.lock();
            if state.verified_policy.replace(policy.id()) == Some(policy.id()) {
                return;
            }
            state.callers.clone()
        };
        for caller in callers.iter().filter_map(Weak::upgrade) {
            if let Err(error) = policy.verify(&caller.credentials) {
                if self.log_throttle.should_log() {
                    tracing::warn!(caller = %caller.account, %error, "closing tunnels whose certificate is no longer trusted");
                }
                caller.revoke();
            }
        }
    }

    /// Records whether the rules admit the caller, and returns `false` if it must be rejected.
    fn evaluate(&self, rules: &MeshAccess, caller: &Caller, local: &Account) -> bool {
        let account = &caller.account;
        let port = caller.port;
        let is_denied = !rules.allows(&account.namespace, &account.name, &local.name, port);
        caller.is_denied.store(is_denied, Ordering::Relaxed);
        let is_rejected = is_denied && rules.mode == MeshMode::Strict;
        // Every pod of a policy checks the backends of its listeners, including those that it never calls.
        if is_denied && !caller.is_health_check && self.log_throttle.should_log() {
            let effect = if is_rejected { "rejecting the call" } else { "Strict mode would reject the call" };
            tracing::warn!("mesh.allow does not let {account} call {local} on port {port}; {effect}");
        }
        !is_rejected
    }
}
