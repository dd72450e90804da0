//! Keeps one policy from replacing another's authentication or TLS by accident. Does no I/O.

use std::{collections::BTreeMap, sync::Arc};

use crds::{
    listener::ListenerView,
    policy::{BackendReference, CapturedName, CapturingListener, SidecarPolicy, SidecarPolicySpec},
};
use kube::ResourceExt;

use super::{InjectError, captured::names::uses_tls, select};

/// Fails if `selected` leaves traffic unprotected that a listener of another policy of the pod protects.
pub(super) fn check(
    policies: &[Arc<SidecarPolicy>],
    selected: &SidecarPolicy,
    namespace: &str,
    labels: &BTreeMap<String, String>,
    annotations: &BTreeMap<String, String>,
) -> Result<(), InjectError> {
    for policy in select::intended_policies(policies, selected, namespace, labels, annotations) {
        let lost = find_lost_tls(&policy.spec, &selected.spec, namespace)
            .or_else(|| find_opened_port(&policy.spec, &selected.spec));
        if let Some(listener) = lost {
            return Err(InjectError::GuardLost {
                policy: policy.name_any(),
                listener: listener.to_owned(),
                selected: selected.name_any(),
            });
        }
    }
    Ok(())
}

/// Returns a listener of `wanted` that adds TLS to calls which `actual` sends without.
fn find_lost_tls<'a>(
    wanted: &'a SidecarPolicySpec,
    actual: &SidecarPolicySpec,
    namespace: &str,
) -> Option<&'a str> {
    let destination = |listener: &CapturingListener<'_>| match listener.name {
        CapturedName::Service(service) => {
            format!("{}/{}:{}", service.namespace.as_deref().unwrap_or(namespace), service.name, service.port)
        }
        CapturedName::Hostname(name, port) => format!("{name}:{port}"),
    };
    let is_kept = |listener: &CapturingListener<'_>| {
        let mut others = actual.capturing_listeners();
        others.any(|other| uses_tls(actual, other.listener) && destination(&other) == destination(listener))
    };
    let mut listeners = wanted.capturing_listeners();
    Some(listeners.find(|listener| uses_tls(wanted, listener.listener) && !is_kept(listener))?.listener)
}

/// Returns a listener of `wanted` whose port `actual` serves with less protection. A port that nothing serves is safe.
fn find_opened_port<'a>(wanted: &'a SidecarPolicySpec, actual: &SidecarPolicySpec) -> Option<&'a str> {
    let is_weaker = |listener: &ListenerView<'_, BackendReference>,
                     other: &ListenerView<'_, BackendReference>| {
        let mut pairs = protections(wanted, listener.name).into_iter().zip(protections(actual, other.name));
        listener.conflicts_with(other) && pairs.any(|(is_wanted, is_present)| is_wanted && !is_present)
    };
    let mut listeners = wanted.listeners();
    Some(listeners.find(|listener| actual.listeners().any(|other| is_weaker(listener, &other)))?.name)
}

/// Returns whether a listener authenticates its clients, terminates TLS, and adds TLS toward its backends.
fn protections(spec: &SidecarPolicySpec, name: &str) -> [bool; 3] {
    let http = spec.http.iter().find(|listener| listener.name == name);
    let tcp = spec.tcp.iter().find(|listener| listener.name == name);
    let tls = http.and_then(|http| http.tls.as_ref()).or_else(|| Some(&tcp?.tls.as_ref()?.settings));
    let authenticates = http.is_some_and(|http| http.authentication.is_some())
        || tls.is_some_and(|tls| tls.settings.identity.is_some() || tls.settings.client_ca.is_some());
    [authenticates, tls.is_some(), uses_tls(spec, name)]
}
