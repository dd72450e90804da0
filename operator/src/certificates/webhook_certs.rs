//! The contents of the webhook's Secret: its CAs and serving certificate. All times are passed in as Unix
//! seconds.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;

use super::{
    ca_set::CaSet,
    pair::{CertError, CertKeyPair, Result, ValidityPeriod},
};

pub(super) const LEAF_CERT: &str = "tls.crt";
pub(super) const LEAF_KEY: &str = "tls.key";

/// Common name prefix of the webhook's CAs.
const CA_NAME_PREFIX: &str = "sidecar-operator CA";

/// Lifetimes of newly generated webhook certificates, in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WebhookCertLifetimes {
    pub ca_secs: i64,
    pub leaf_secs: i64,
}

impl WebhookCertLifetimes {
    /// Fails if the leaf lifetime exceeds a third of the CA's. A CA is rotated after two thirds of its
    /// lifetime, and its last leaf must expire within the remaining third.
    pub fn new(ca: std::time::Duration, leaf: std::time::Duration) -> Result<Self> {
        let seconds = |duration: std::time::Duration| i64::try_from(duration.as_secs()).unwrap_or(i64::MAX);
        let ca = seconds(ca);
        let leaf = seconds(leaf);
        (leaf <= ca / 3).ok_or(CertError::LeafLifetimeTooLong { leaf, authority: ca })?;
        Ok(Self { ca_secs: ca, leaf_secs: leaf })
    }
}

/// The CAs and the serving certificate stored in the webhook's Secret.
#[derive(Clone, PartialEq)]
pub(crate) struct WebhookCerts {
    pub cas: CaSet,
    /// The serving certificate. Just after a rotation, a replica may still be serving one from the old CA.
    pub leaf: CertKeyPair,
}

impl WebhookCerts {
    /// Generates a new CA and a leaf signed by it.
    pub(crate) fn generate(names: &[String], lifetimes: WebhookCertLifetimes, now: i64) -> Result<Self> {
        let cas = CaSet::generate(CA_NAME_PREFIX, lifetimes.ca_secs, now)?;
        Self::issue_leaf(cas, names, lifetimes, now)
    }

    /// Returns a copy with a newly generated next CA, which does not sign yet.
    pub(crate) fn with_next_ca(&self, lifetimes: WebhookCertLifetimes, now: i64) -> Result<Self> {
        let cas = self.cas.with_next(CA_NAME_PREFIX, lifetimes.ca_secs, now)?;
        Ok(Self { cas, leaf: self.leaf.clone() })
    }

    /// Returns a copy with a newly issued leaf.
    pub(crate) fn with_new_leaf(
        &self,
        names: &[String],
        lifetimes: WebhookCertLifetimes,
        now: i64,
    ) -> Result<Self> {
        Self::issue_leaf(self.cas.clone(), names, lifetimes, now)
    }

    /// Promotes the next CA and issues a leaf from it. The previous CA stays trusted for replicas that still
    /// serve its leaf.
    pub(crate) fn promote_next_ca(
        &self,
        names: &[String],
        lifetimes: WebhookCertLifetimes,
        now: i64,
    ) -> Result<Self> {
        Self::issue_leaf(self.cas.promote_next(now), names, lifetimes, now)
    }

    pub(crate) fn without_old_ca(&self) -> Self {
        Self { cas: self.cas.without_old(), leaf: self.leaf.clone() }
    }

    /// Returns `true` if the leaf was issued by the current CA and covers all of `names`.
    pub(crate) fn leaf_matches(&self, names: &[String]) -> bool {
        self.leaf.issuer == self.cas.current.subject
            && names.iter().all(|name| self.leaf.dns_names.contains(name))
    }

    pub(crate) fn to_secret_data(&self) -> BTreeMap<String, ByteString> {
        let leaf = [(LEAF_CERT, &self.leaf.certificate), (LEAF_KEY, &self.leaf.key)];
        let mut data = self.cas.to_secret_data();
        data.extend(leaf.map(|(name, text)| (name.to_owned(), ByteString(text.clone().into_bytes()))));
        data
    }

    pub(crate) fn from_secret_data(data: &BTreeMap<String, ByteString>) -> Result<Self> {
        Ok(Self {
            cas: CaSet::from_secret_data(data)?,
            leaf: CertKeyPair::from_secret_data(data, LEAF_CERT, LEAF_KEY)?,
        })
    }

    fn issue_leaf(cas: CaSet, names: &[String], lifetimes: WebhookCertLifetimes, now: i64) -> Result<Self> {
        let leaf =
            cas.current.issue_server_cert(names, ValidityPeriod::starting_at(now, lifetimes.leaf_secs))?;
        Ok(Self { cas, leaf })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificates::ca_set::{CA_CERT, CA_KEY};

    const NOW: i64 = 1_790_000_000;

    fn names() -> Vec<String> {
        vec!["webhook.ns.svc".to_owned()]
    }

    fn lifetimes() -> WebhookCertLifetimes {
        WebhookCertLifetimes { ca_secs: 3_000, leaf_secs: 300 }
    }

    #[test]
    fn secret_data_round_trips() {
        let created = WebhookCerts::generate(&names(), lifetimes(), NOW).unwrap();
        let rotating = created.with_next_ca(lifetimes(), NOW).unwrap();
        let promoted = rotating.promote_next_ca(&names(), lifetimes(), NOW).unwrap();
        for certs in [created, rotating, promoted.clone(), promoted.without_old_ca()] {
            assert!(WebhookCerts::from_secret_data(&certs.to_secret_data()).unwrap() == certs);
            assert!(certs.leaf_matches(&names()) && !certs.leaf_matches(&["other".to_owned()]));
        }
    }

    #[test]
    fn bundle_covers_both_cas_during_rotation() {
        let created = WebhookCerts::generate(&names(), lifetimes(), NOW).unwrap();
        let rotating = created.with_next_ca(lifetimes(), NOW).unwrap();
        let promoted = rotating.promote_next_ca(&names(), lifetimes(), NOW).unwrap();
        assert!(rotating.cas.trust_bundle().contains(&promoted.cas.current.certificate));
        assert!(promoted.cas.trust_bundle().contains(&created.cas.current.certificate));
        assert!(!promoted.without_old_ca().cas.trust_bundle().contains(&created.cas.current.certificate));
        assert_ne!(promoted.cas.current.subject, created.cas.current.subject);
    }

    #[test]
    fn leaf_expiry_is_capped_by_ca() {
        let certs = WebhookCerts::generate(&names(), lifetimes(), NOW).unwrap();
        let late = certs.with_new_leaf(&names(), lifetimes(), NOW + 2_900).unwrap();
        assert_eq!(late.leaf.validity.not_after, NOW + 3_000);
    }

    #[test]
    fn rejects_malformed_secret() {
        let mut data = WebhookCerts::generate(&names(), lifetimes(), NOW).unwrap().to_secret_data();
        data.insert(LEAF_CERT.to_owned(), ByteString(b"broken".to_vec()));
        assert!(matches!(WebhookCerts::from_secret_data(&data), Err(CertError::InvalidPem(LEAF_CERT))));
        data.remove(CA_KEY);
        assert!(matches!(WebhookCerts::from_secret_data(&data), Err(CertError::Missing(CA_KEY))));
    }

    #[test]
    fn rejects_mismatched_private_key() {
        let [ours, other] =
            [(); 2].map(|()| WebhookCerts::generate(&names(), lifetimes(), NOW).unwrap().to_secret_data());
        for (key, certificate) in [(CA_KEY, CA_CERT), (LEAF_KEY, LEAF_CERT)] {
            let mut data = ours.clone();
            data.insert(key.to_owned(), other[key].clone());
            let Err(CertError::KeyMismatch { key: actual_key, certificate: actual_certificate }) =
                WebhookCerts::from_secret_data(&data)
            else {
                panic!("mismatched {key} was accepted for {certificate}")
            };
            assert_eq!((actual_key, actual_certificate), (key, certificate));
        }
    }

    #[test]
    fn leaf_lifetime_limited_to_third_of_ca() {
        let seconds = std::time::Duration::from_secs;
        assert!(WebhookCertLifetimes::new(seconds(60), seconds(20)).is_ok());
        assert!(WebhookCertLifetimes::new(seconds(60), seconds(21)).is_err());
    }
}
