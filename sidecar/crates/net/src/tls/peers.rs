//! Authorizes other sidecars by identity after their certificates have been verified.

use std::sync::Arc;

use crds::units::AccountPattern;
use rustls::{CertificateError, Error, OtherError, pki_types::CertificateDer};

use super::CertificateNames;

/// The identities that are allowed to be the peer.
#[derive(Debug, Clone, PartialEq, Eq, Hash, derive_more::Display)]
pub enum TrustedPeers {
    /// ServiceAccounts in the sidecar's own trust domain.
    #[display("{}", _0.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))]
    Accounts(Vec<AccountPattern>),
    /// Every ServiceAccount in the sidecar's own trust domain.
    #[display("an account of this trust domain")]
    AnyAccount,
    /// Peers whose certificate has this DNS name, which identifies the pods of [one
    /// policy](crds::names::dns_san_for_policy).
    Group(String),
}

/// Checks the identity in a verified certificate against the trusted peers.
#[derive(Debug)]
pub(super) struct PeerAuthorizer {
    pub(super) trusted_peers: Arc<TrustedPeers>,
    pub(super) trust_domain: String,
}

/// The error for a peer whose identity is valid but not allowed.
#[derive(Debug, thiserror::Error)]
#[error(
    "the peer is {shown}, but only {trusted} is trusted: add it to identity.accounts, or correct the address"
)]
pub(super) struct UntrustedPeerError {
    shown: String,
    trusted: String,
}

impl PeerAuthorizer {
    pub(super) fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        let is_trusted = match &*self.trusted_peers {
            TrustedPeers::Accounts(accounts) => {
                parse_spiffe_id(certificate).is_some_and(|(domain, namespace, name)| {
                    domain == self.trust_domain
                        && accounts.iter().any(|account| account.matches(&namespace, &name))
                })
            }
            TrustedPeers::AnyAccount => {
                parse_spiffe_id(certificate).is_some_and(|(domain, ..)| domain == self.trust_domain)
            }
            TrustedPeers::Group(group) => CertificateNames::from_certificate(certificate)
                .is_some_and(|names| names.dns_names.contains(group)),
        };
        if is_trusted {
            return Ok(());
        }
        let untrusted =
            UntrustedPeerError { shown: display_name(certificate), trusted: self.trusted_peers.to_string() };
        Err(CertificateError::Other(OtherError(Arc::new(untrusted))).into())
    }
}

/// Returns a certificate's first name for error messages. The name comes from the peer, so it is sanitized
/// and truncated.
fn display_name(certificate: &CertificateDer<'_>) -> String {
    let names = CertificateNames::from_certificate(certificate).unwrap_or_default();
    let name = names.uris.into_iter().chain(names.dns_names).next();
    let name: String =
        name.iter().flat_map(|name| name.chars()).filter(|c| !c.is_control()).take(320).collect();
    if name.is_empty() { "a certificate without a name".to_owned() } else { name }
}

/// Returns the trust domain, namespace and ServiceAccount from a certificate's SPIFFE ID. SPIFFE allows only
/// one URI name.
pub(super) fn parse_spiffe_id(certificate: &CertificateDer<'_>) -> Option<(String, String, String)> {
    let names = CertificateNames::from_certificate(certificate)?;
    let [uri] = &names.uris[..] else { return None };
    let parts: Vec<&str> = uri.strip_prefix("spiffe://")?.split('/').collect();
    match parts[..] {
        [domain, "ns", namespace, "sa", name] if ![domain, namespace, name].contains(&"") => {
            Some((domain.to_owned(), namespace.to_owned(), name.to_owned()))
        }
        _ => None,
    }
}
