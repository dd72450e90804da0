//! The current, next and previous CA, as stored in a Secret.
//!
//! Rotation leaves no gap in trust: the next CA is trusted before it signs, and the previous one stays
//! trusted while its certificates may be in use. The webhook and the identity issuer each have their own
//! planner, which schedules the steps.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::ByteString;

use super::pair::{self, CertError, CertKeyPair, Result, ValidityPeriod};

pub(super) const CA_CERT: &str = "ca.crt";
pub(super) const CA_KEY: &str = "ca.key";
const NEXT_CA_CERT: &str = "next-ca.crt";
const NEXT_CA_KEY: &str = "next-ca.key";
const OLD_CA_CERT: &str = "old-ca.crt";
const OLD_CA_RETIRED_AT: &str = "old-ca.retired";

/// The signing CA, plus the CAs that are also trusted during a rotation.
#[derive(Clone, PartialEq)]
pub(crate) struct CaSet {
    /// The CA that signs new certificates.
    pub current: CertKeyPair,
    /// The incoming CA of a rotation. It is trusted, but does not sign yet.
    pub next: Option<CertKeyPair>,
    /// The outgoing CA of a rotation. It is still trusted, but no longer signs.
    pub old: Option<RetiredCa>,
}

/// A CA that no longer signs. Its private key has been discarded.
#[derive(Clone, PartialEq)]
pub(crate) struct RetiredCa {
    pub certificate: String,
    pub validity: ValidityPeriod,
    /// When the CA was retired, in Unix seconds.
    pub retired_at: i64,
}

impl CaSet {
    /// Generates an initial CA whose common name starts with `name_prefix`.
    pub(crate) fn generate(name_prefix: &str, lifetime_secs: i64, now: i64) -> Result<Self> {
        let current = CertKeyPair::generate_ca(name_prefix, ValidityPeriod::starting_at(now, lifetime_secs))?;
        Ok(Self { current, next: None, old: None })
    }

    /// Returns a copy with a newly generated next CA, which does not sign yet.
    pub(crate) fn with_next(&self, name_prefix: &str, lifetime_secs: i64, now: i64) -> Result<Self> {
        let next = CertKeyPair::generate_ca(name_prefix, ValidityPeriod::starting_at(now, lifetime_secs))?;
        Ok(Self { next: Some(next), ..self.clone() })
    }

    /// Returns a copy in which the next CA, if any, replaces the current one.
    pub(crate) fn promote_next(&self, now: i64) -> Self {
        let Some(next) = &self.next else { return self.clone() };
        let CertKeyPair { certificate, validity: window, .. } = self.current.clone();
        Self {
            current: next.clone(),
            next: None,
            old: Some(RetiredCa { certificate, validity: window, retired_at: now }),
        }
    }

    pub(crate) fn without_old(&self) -> Self {
        Self { old: None, ..self.clone() }
    }

    /// Returns the PEM bundle of all trusted CAs.
    pub(crate) fn trust_bundle(&self) -> String {
        let next = self.next.as_ref().map(|next| next.certificate.as_str());
        let old = self.old.as_ref().map(|old| old.certificate.as_str());
        [old, Some(&*self.current.certificate), next].into_iter().flatten().collect()
    }

    pub(crate) fn to_secret_data(&self) -> BTreeMap<String, ByteString> {
        let mut data = vec![(CA_CERT, self.current.certificate.clone()), (CA_KEY, self.current.key.clone())];
        if let Some(next) = &self.next {
            data.extend([(NEXT_CA_CERT, next.certificate.clone()), (NEXT_CA_KEY, next.key.clone())]);
        }
        if let Some(old) = &self.old {
            let since = Timestamp::from_second(old.retired_at).unwrap_or_default();
            data.extend([(OLD_CA_CERT, old.certificate.clone()), (OLD_CA_RETIRED_AT, since.to_string())]);
        }
        data.into_iter().map(|(name, text)| (name.to_owned(), ByteString(text.into_bytes()))).collect()
    }

    pub(crate) fn from_secret_data(data: &BTreeMap<String, ByteString>) -> Result<Self> {
        let next = data
            .contains_key(NEXT_CA_CERT)
            .then(|| CertKeyPair::from_secret_data(data, NEXT_CA_CERT, NEXT_CA_KEY));
        let next = next.transpose()?;
        let old = data.contains_key(OLD_CA_CERT).then(|| RetiredCa::from_secret_data(data)).transpose()?;
        Ok(Self { current: CertKeyPair::from_secret_data(data, CA_CERT, CA_KEY)?, next, old })
    }
}

impl RetiredCa {
    /// Parses the retired CA. If the Secret has no retirement time, uses the certificate's `not_before`. Only
    /// webhook Secrets from earlier releases lack that time, and webhook rotation does not depend on it.
    fn from_secret_data(data: &BTreeMap<String, ByteString>) -> Result<Self> {
        let certificate = pair::secret_entry(data, OLD_CA_CERT)?;
        let window = pair::parse_validity(&certificate).ok_or(CertError::InvalidPem(OLD_CA_CERT))?;
        let mut retired_at = window.not_before;
        if data.contains_key(OLD_CA_RETIRED_AT) {
            let time = pair::secret_entry(data, OLD_CA_RETIRED_AT)?.parse::<Timestamp>();
            retired_at = time.map_err(|_| CertError::InvalidTimestamp(OLD_CA_RETIRED_AT))?.as_second();
        }
        Ok(Self { certificate, validity: window, retired_at })
    }
}
