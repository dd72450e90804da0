//! Distinguishes a routine rotation of the identity CA from the revocation of a CA.
//!
//! A connection can outlive the CA that signed its client's certificate. The connection stays open if that CA
//! was *retired* by a rotation, and is closed if the CA was revoked.
//!
//! A removed CA counts as retired if two things happened first. The sidecar's own certificate moved to a new
//! CA, and the old CA then stayed trusted for at least one certificate lifetime. Any other removal counts as
//! a revocation.

use rustls::pki_types::TrustAnchor;

/// Maximum number of retired CAs to remember. The operator retires one every eight months.
const MAX_RETIRED_CAS: usize = 4;

#[derive(Debug, Clone, Default)]
pub(super) struct CaRotation {
    /// The CA that signed the sidecar's own certificate.
    issuer: Option<TrustAnchor<'static>>,
    /// The previous issuer while it is still trusted, and the Unix time at which it was superseded.
    previous_issuer: Option<(TrustAnchor<'static>, i64)>,
    /// The CAs that were replaced by a routine rotation. They are trusted only for connections that
    /// are already open.
    pub(super) retired_cas: Vec<TrustAnchor<'static>>,
}

impl CaRotation {
    /// Updates the rotation state from the current issuer and trusted CAs. `lifetime` is the lifetime of the
    /// sidecar's certificate in seconds.
    pub(super) fn update_from_trusted_cas(
        &mut self,
        issuer: &TrustAnchor<'static>,
        trusted: &[TrustAnchor<'static>],
        lifetime: i64,
        now: i64,
    ) {
        if let Some(previous) = self.issuer.replace(issuer.clone()).filter(|previous| previous != issuer) {
            self.previous_issuer = Some((previous, now));
        }
        if let Some((removed, since)) = self.previous_issuer.take_if(|(ca, _)| !trusted.contains(ca))
            && now - since >= lifetime
        {
            self.retired_cas.insert(0, removed);
            self.retired_cas.truncate(MAX_RETIRED_CAS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3600;

    fn ca(name: &'static str) -> TrustAnchor<'static> {
        let name = name.as_bytes();
        TrustAnchor { subject: name.into(), subject_public_key_info: name.into(), name_constraints: None }
    }

    /// Replays snapshots, each with its hour, the sidecar's issuer and the trusted CAs.
    fn retired_after(snapshots: &[(i64, &'static str, &[&'static str])]) -> Vec<TrustAnchor<'static>> {
        let mut rotation = CaRotation::default();
        for (hour, issuer, trusted) in snapshots {
            let trusted: Vec<_> = trusted.iter().copied().map(ca).collect();
            rotation.update_from_trusted_cas(&ca(issuer), &trusted, 24 * HOUR, hour * HOUR);
        }
        rotation.retired_cas
    }

    #[test]
    fn retires_ca_after_routine_rotation() {
        let both = &["old", "new"][..];
        let snapshots = [(0, "old", both), (17, "new", both), (33, "new", both), (49, "new", &["new"])];
        assert_eq!(retired_after(&snapshots), [ca("old")]);
    }

    #[test]
    fn revokes_ca_that_is_removed_early() {
        let both = &["old", "new"][..];
        assert_eq!(retired_after(&[(0, "old", &["old"]), (99, "new", &["new"])]), []);
        assert_eq!(retired_after(&[(0, "old", both), (99, "new", both), (100, "new", &["new"])]), []);
    }

    #[test]
    fn revokes_foreign_ca() {
        assert_eq!(retired_after(&[(0, "ours", &["ours", "theirs"]), (99, "ours", &["ours"])]), []);
    }
}
