//! Applies the access rules to callers, both when they connect and whenever the rules or the trusted CAs
//! change. A request needs a check of its own only if its caller has [`RequestRules`].

use std::sync::{Arc, Weak};

use crds::settings::{MeshAccess, MeshCall, MeshDecision, MeshMode, MeshRequestMatch};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{CallAddresses, Caller, RequestRules, denial_log};
use crate::tls::{Account, ClientPolicy, ClientPolicyId, WorkloadIdentity};

/// The facts about this pod that rules can refer to.
#[derive(Debug, Default)]
pub struct LocalPod {
    /// The namespace and name of the ServiceAccount, for as long as there is no certificate.
    pub account: Option<(String, String)>,
    pub port_names: Vec<(String, u16)>,
}

/// The traffic that the mode and the rules together accept from a caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    Any,
    HttpOnly,
    Nothing,
}

/// The access rules and the callers of all open connections. One lock covers both, so that no caller misses a
/// change.
pub(super) struct AccessControl {
    identity: WorkloadIdentity,
    pod: LocalPod,
    state: Mutex<AccessState>,
    rule_changes: watch::Sender<()>,
}

#[derive(Default)]
struct AccessState {
    rules: MeshAccess,
    callers: Vec<Weak<Caller>>,
    /// The distinct lists of requests that `rules` have yielded, so that each is compiled only once.
    request_lists: Vec<Arc<[MeshRequestMatch]>>,
    /// The CAs that the callers were last verified against.
    verified_policy: Option<ClientPolicyId>,
}

impl AccessControl {
    pub(super) fn new(identity: WorkloadIdentity, pod: LocalPod) -> Self {
        Self { identity, pod, state: Mutex::default(), rule_changes: watch::Sender::new(()) }
    }

    pub(super) fn rule_changes(&self) -> watch::Receiver<()> {
        self.rule_changes.subscribe()
    }

    pub(super) fn admission(&self, account: Option<&Account>, addresses: &CallAddresses) -> Admission {
        let rules = &self.state.lock().rules;
        if rules.mode() == MeshMode::Permissive {
            return Admission::Any;
        }
        match self.decide(rules, account, addresses) {
            MeshDecision::Allow => Admission::Any,
            MeshDecision::Requests(_) => Admission::HttpOnly,
            MeshDecision::Deny => Admission::Nothing,
        }
    }

    /// Returns `true` if the caller may reach this pod. From then on, it is revoked when that changes.
    pub(super) fn admit(&self, caller: &Arc<Caller>) -> bool {
        let mut state = self.state.lock();
        let is_admitted = self.evaluate(&mut state, caller);
        if is_admitted {
            if state.callers.len() == state.callers.capacity() {
                state.callers.retain(|caller| caller.strong_count() > 0);
                // Without room to spare, every further caller would cause another scan.
                let open = state.callers.len();
                state.callers.reserve_exact(open / 4);
            }
            state.callers.push(Arc::downgrade(caller));
        }
        is_admitted
    }

    /// Replaces the rules and revokes the callers that they reject.
    pub(super) fn set_rules(&self, rules: &MeshAccess) {
        let mut state = self.state.lock();
        state.rules.clone_from(rules);
        state.request_lists.clear();
        for caller in state.open_callers() {
            if !self.evaluate(&mut state, &caller) {
                caller.revoke();
            }
        }
        self.rule_changes.send_replace(());
    }

    pub(super) fn open_callers(&self) -> Vec<Arc<Caller>> {
        self.state.lock().open_callers()
    }

    /// Revokes the callers whose CA is no longer trusted, if `policy` has changed since the last call.
    pub(super) fn verify_certificates(&self, policy: &ClientPolicy) {
        if self.state.lock().verified_policy.replace(policy.id()) == Some(policy.id()) {
            return;
        }
        for caller in self.open_callers() {
            if let Some(Err(error)) = caller.identity().map(|identity| policy.verify(&identity.credentials)) {
                denial_log::warn(format_args!(
                    "closing tunnels whose certificate is no longer trusted: {caller}: {error}"
                ));
                caller.revoke();
            }
        }
    }

    /// Records how much the rules allow the caller, and returns `false` if it must be rejected.
    fn evaluate(&self, state: &mut AccessState, caller: &Caller) -> bool {
        let is_enforced = state.rules.mode() == MeshMode::Strict;
        let account = caller.identity().map(|identity| &identity.account);
        let mut restriction = "";
        match self.decide(&state.rules, account, &caller.addresses) {
            MeshDecision::Allow => caller.allow(None),
            MeshDecision::Requests(requests) => {
                let matches = intern(&mut state.request_lists, &requests);
                caller.allow(Some(RequestRules { matches, is_enforced }));
                restriction = " with anything but HTTP";
            }
            MeshDecision::Deny => caller.deny(),
        }
        if !caller.is_denied() {
            return true;
        }
        if account.is_some() {
            let (namespace, name) = self.local_account();
            caller.log_denial(format_args!("call {namespace}/{name}{restriction}"), is_enforced);
        } else if is_enforced {
            log_rejected_plaintext(&caller.addresses);
        }
        !is_enforced
    }

    fn decide<'a>(
        &self,
        rules: &'a MeshAccess,
        account: Option<&Account>,
        addresses: &CallAddresses,
    ) -> MeshDecision<'a> {
        let (namespace, name) = self.local_account();
        // No rule would name an unknown account, which would admit every identity.
        if name.is_empty() && account.is_some() {
            return MeshDecision::Deny;
        }
        rules.decide(&MeshCall {
            caller: account.map(|account| (&*account.namespace, &*account.name)),
            source: Some(addresses.source.ip()),
            callee: (&namespace, &name),
            port: addresses.destination.port(),
            port_names: &self.pod.port_names,
        })
    }

    /// Returns this pod's namespace and account, which are empty if they are unknown.
    fn local_account(&self) -> (String, String) {
        let certified = self.identity.account().map(|account| (account.namespace, account.name));
        certified.or_else(|| self.pod.account.clone()).unwrap_or_default()
    }
}

impl AccessState {
    fn open_callers(&self) -> Vec<Arc<Caller>> {
        self.callers.iter().filter_map(Weak::upgrade).collect()
    }
}

pub(super) fn log_rejected_plaintext(addresses: &CallAddresses) {
    denial_log::warn(format_args!(
        "rejecting a plaintext connection from {} to port {}; mesh the caller, or admit it with mesh.open or \
         with networks in mesh.allow",
        addresses.source.ip(),
        addresses.destination.port()
    ));
}

fn intern(
    lists: &mut Vec<Arc<[MeshRequestMatch]>>,
    requests: &[&MeshRequestMatch],
) -> Arc<[MeshRequestMatch]> {
    if let Some(list) = lists.iter().find(|list| list.iter().eq(requests.iter().copied())) {
        return Arc::clone(list);
    }
    let list = requests.iter().copied().cloned().collect();
    lists.push(Arc::clone(&list));
    list
}
