//! Why calls or health checks fail, in the words of a problem in `/status`.

use std::{borrow::Cow, collections::BTreeMap, io};

use crds::diagnosis::{Code, OwnFault, Symptom};
use sidecar_net::tls::TlsServer;

use crate::probe::ProbeError;

const REFUSAL_FIX: &str = "start the server, or correct the port (for a Service, its targetPort)";

/// The cause of a problem, and its fix. Anyone may read it, so it has nothing from a client's request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, derive_ctor::ctor)]
pub struct Cause {
    pub code: Code,
    #[ctor(into)]
    pub message: Cow<'static, str>,
    #[ctor(into)]
    pub fix: Cow<'static, str>,
    #[ctor(default)]
    pub(super) explained_by: Option<OwnFault>,
}

/// A failed health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CheckFailure {
    /// The text for logs and error responses.
    pub(super) error: String,
    pub(super) cause: Cause,
}

impl Cause {
    /// Marks a cause that holds only unless the sidecar itself has `fault`.
    pub fn unless(self, fault: OwnFault) -> Self {
        Self { explained_by: Some(fault), ..self }
    }

    /// Explains a call that the sidecar has rejected for lack of memory or descriptors.
    pub fn for_overload() -> Self {
        Self::new(
            Code::CallsNotDelivered,
            "the sidecar is overloaded",
            "raise its memory limit or add replicas",
        )
        .unless(OwnFault::Overloaded)
    }

    /// Explains a client's failed handshake. Returns `None` if it only left or stayed silent, as health checks do.
    pub(super) fn for_handshake_error(error: &io::Error, tls: Option<&TlsServer>) -> Option<Self> {
        let fix = "check that the clients match the listener's tls and proxyProtocol, and trust its certificate; \
                   the sidecar logs each error at level debug";
        let cause = Self::new(Code::CallsRejected, "handshakes with clients fail", fix);
        (error.kind() == io::ErrorKind::InvalidData).then(|| {
            match tls.is_some_and(TlsServer::has_expired_certificate) {
                true => cause.unless(OwnFault::CertificateExpired),
                false => cause,
            }
        })
    }

    /// Explains a failure to connect to a backend.
    pub fn for_connect_error(code: Code, error: &io::Error) -> Self {
        let described = |fix| Self::new(code, format!("cannot connect to the backend: {error}"), fix);
        match error.kind() {
            // The backend's sidecar has given the reason.
            io::ErrorKind::ConnectionRefused if error.get_ref().is_some() => Self::new(
                code,
                error.to_string(),
                "correct the Service's targetPort, or make the application listen on all addresses",
            ),
            io::ErrorKind::ConnectionRefused => Self::new(code, "connection refused", REFUSAL_FIX),
            io::ErrorKind::ResourceBusy => Self::new(
                code,
                "the backend's sidecar is overloaded",
                "raise its memory limit or add replicas",
            ),
            io::ErrorKind::TimedOut => described(
                "check that the backend is running, and that no firewall or NetworkPolicy blocks it",
            )
            .unless(OwnFault::CpuThrottled),
            io::ErrorKind::InvalidData => described("correct the site's tls, or the backend's certificate"),
            _ => described("check the backend's address, its TLS settings and its log"),
        }
    }
}

impl From<Symptom> for Cause {
    fn from(symptom: Symptom) -> Self {
        let explained_by = (symptom == Symptom::Abandoned).then_some(OwnFault::CpuThrottled);
        Self { explained_by, ..Self::new(symptom.code(), symptom.message(), symptom.fix()) }
    }
}

impl From<&ProbeError> for CheckFailure {
    fn from(error: &ProbeError) -> Self {
        let failed = |code, fix| Cause::new(code, format!("the health check failed: {error}"), fix);
        let cause = match error {
            ProbeError::UnexpectedStatus { path, status, .. } => {
                // The query may have a token.
                let path = path.split('?').next().unwrap_or_default();
                let fix = match status.is_server_error() {
                    true => "see the backend's log, or correct health.path",
                    false => "correct health.path",
                };
                let message = format!("the health check GET {path} returned {status}");
                Cause::new(Code::HealthCheckRejected, message, fix)
            }
            ProbeError::Http { .. } | ProbeError::TooManyRedirects(_) | ProbeError::InvalidPath(_) => {
                Cause::new(
                    Code::BackendsDown,
                    "the health check got no valid HTTP response",
                    "check health.path and the site's protocol and tls, and see the sidecar's log",
                )
            }
            ProbeError::CheckPortRefused => {
                failed(Code::HealthCheckRejected, "start the server, or correct health.port")
            }
            ProbeError::Refused | ProbeError::SocketNotFound => failed(Code::BackendsDown, REFUSAL_FIX),
            ProbeError::TimedOut(_) => failed(
                Code::BackendsDown,
                "check that the backend is running and reachable, or raise health.timeout",
            )
            .unless(OwnFault::CpuThrottled),
            ProbeError::Connect(error) => Cause::for_connect_error(Code::BackendsDown, error),
            _ => failed(Code::BackendsDown, "see the backend's log, and check the settings in health"),
        };
        Self { error: error.to_string(), cause }
    }
}

/// Returns the item whose counts have the highest sum.
pub(super) fn most_common<T: Ord>(counts: impl Iterator<Item = (T, u64)>) -> Option<T> {
    let mut sums = BTreeMap::<T, u64>::new();
    counts.for_each(|(item, count)| *sums.entry(item).or_default() += count);
    sums.into_iter().max_by_key(|(_, sum)| *sum).map(|(item, _)| item)
}
