//! Decides whether an edge's calls fail in Strict mode. The current rules are preferred to the sidecars' counts
//! of denials, which can predate them.

use std::{collections::BTreeSet, net::IpAddr};

use crds::{
    mesh::{EdgeTransport, MeshCapture},
    settings::{MeshCall, MeshDecision, MeshMode},
};

use super::{SurveyedPod, TrafficCounters};

/// The facts about an edge that the rules depend on.
pub(super) struct ObservedCall<'a> {
    pub(super) transport: EdgeTransport,
    /// The caller's ServiceAccount, if it used mutual TLS.
    pub(super) identity: Option<(&'a str, &'a str)>,
    pub(super) service: Option<&'a str>,
    /// Zero for the calls that did not fit in a sidecar's table of edges.
    pub(super) port: u16,
    /// The callers' addresses. Empty if they are unknown.
    pub(super) sources: &'a BTreeSet<IpAddr>,
    pub(super) callers: &'a [&'a SurveyedPod],
    pub(super) callees: &'a [&'a SurveyedPod],
    pub(super) is_seen_by_callee: bool,
}

/// The rules' answer, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Admission {
    Allowed,
    Unknown,
    SomeRequests,
    Denied,
}

impl ObservedCall<'_> {
    /// Returns `None` if the answer depends on something unknown.
    pub(super) fn fails_in_strict(&self, counters: &TrafficCounters) -> Option<bool> {
        use EdgeTransport::{Blocked, Bypassed, Plaintext, Refused, Rejected, Tls};
        match self.transport {
            // The port is in the callee's `skipPorts`.
            Plaintext if !self.is_seen_by_callee => return Some(false),
            Tls | Bypassed | Plaintext | Rejected => {}
            _ if self.is_excluded() => {}
            Refused | Blocked if self.service.is_none() && !self.callees.is_empty() => {}
            Refused | Blocked if self.service.is_none() => return Some(false),
            Refused => return Some(!self.is_outside_callers_mesh()),
            _ => return Some(true),
        }
        let is_counted = self.transport != Bypassed
            && (self.is_seen_by_callee || counters.denied > 0)
            && !self.callees.iter().any(|pod| pod.has_unapplied_rules);
        let is_opaque =
            self.is_seen_by_callee && self.transport != Rejected && counters.requests_per_second.is_none();
        match self.admission() {
            Admission::Allowed => Some(false),
            Admission::Denied => Some(true),
            Admission::SomeRequests if is_opaque && self.transport != Bypassed => Some(true),
            Admission::SomeRequests | Admission::Unknown => is_counted.then_some(counters.denied > 0),
        }
    }

    /// Returns `true` if only rules with `requests` admit the caller to one of the pods.
    pub(super) fn is_limited_to_requests(&self) -> bool {
        self.admissions().any(|admission| admission == Admission::SomeRequests)
    }

    /// Returns `true` if Permissive callees, whose reports are missing, count every call as denied.
    pub(super) fn has_unreported_denials(&self) -> bool {
        let is_permissive = |pod: &&SurveyedPod| {
            pod.report.is_none() && pod.access().is_some_and(|access| access.mode() == MeshMode::Permissive)
        };
        self.identity.is_some()
            && self.callees.iter().all(is_permissive)
            && self.admissions().min() == Some(Admission::Denied)
    }

    fn admission(&self) -> Admission {
        self.admissions().max().unwrap_or(Admission::Unknown)
    }

    fn admissions(&self) -> impl Iterator<Item = Admission> {
        self.callees.iter().map(|callee| {
            // The address matters only to rules with networks.
            let count = if callee.admitted_networks().next().is_some() { usize::MAX } else { 0 };
            let by_source = self.sources.iter().take(count).map(|source| self.admit(callee, Some(*source)));
            by_source.max().unwrap_or_else(|| self.admit(callee, None))
        })
    }

    fn admit(&self, callee: &SurveyedPod, source: Option<IpAddr>) -> Admission {
        let is_judged = match self.transport {
            EdgeTransport::Tls => callee.mesh.capture.is_some(),
            _ => callee.mesh.capture.is_some_and(MeshCapture::redirects),
        };
        if !is_judged || self.identity.is_none() && callee.mesh.skip_ports.contains(&self.port) {
            return Admission::Allowed;
        }
        let Some(access) = callee.access().filter(|_| self.port != 0) else {
            return Admission::Unknown;
        };
        // A restart rewrites the probes, but the kubelet and NodePort traffic can have the same address.
        let may_be_probe = self.transport == EdgeTransport::Bypassed
            && self.callers.is_empty()
            && callee.probed_ports.contains(&self.port);
        match access.decide(&MeshCall { caller: self.identity, source, ..callee.call_to(self.port) }) {
            MeshDecision::Allow => Admission::Allowed,
            MeshDecision::Requests(_) => Admission::SomeRequests,
            MeshDecision::Deny if may_be_probe || source.is_none() && callee.admits_plaintext(self.port) => {
                Admission::Unknown
            }
            MeshDecision::Deny => Admission::Denied,
        }
    }

    fn is_excluded(&self) -> bool {
        self.service.is_some_and(|service| self.callers.iter().any(|caller| caller.excludes(service)))
    }

    /// Returns `true` if the Service is in a namespace whose unmeshed pods Strict mode still calls.
    fn is_outside_callers_mesh(&self) -> bool {
        let Some((namespace, _)) = self.service.and_then(|service| service.split_once('/')) else {
            return false;
        };
        self.callers.iter().all(|caller| {
            caller.namespace() != namespace
                && caller
                    .mesh_spec()
                    .is_some_and(|mesh| mesh.namespaces.iter().all(|other| other != namespace))
        })
    }
}
