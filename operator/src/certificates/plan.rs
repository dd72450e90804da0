//! Decides the next step in the webhook's certificate lifecycle. The time and cluster state are passed in, so
//! the logic is pure.
//!
//! A CA is created and published, and its leaf is then renewed periodically. To rotate the CA:
//!
//! 1. Generate the next CA and publish both.
//! 2. Wait for the bundle to propagate.
//! 3. Issue a leaf from the next CA.
//! 4. Once all replicas serve that leaf, drop the old CA and publish again.
//!
//! Certificates that are not yet valid, because a clock was ahead, are replaced like expired ones.

use super::{
    ca_set::CaSet,
    webhook_certs::{WebhookCertLifetimes, WebhookCerts},
};

/// Maximum time to wait for a new bundle to reach every API server.
const MAX_PROPAGATION_SECS: i64 = 60;

/// Maximum interval between checks of the wall clock.
const MAX_POLL_INTERVAL_SECS: i64 = 60;

/// The next action in the certificate lifecycle. The planner runs again after each one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WebhookCertStep {
    /// Generate a new CA and leaf certificate, because no usable CA exists.
    Create,
    /// Write the bundle to the webhook configuration.
    PublishBundle,
    RenewLeaf,
    /// Generate the next CA, which does not sign yet.
    BeginRotation,
    /// Make the next CA the signing CA.
    PromoteNextCa,
    /// Drop the old CA once every replica serves a leaf from the new one.
    DropOldCaAfterRollout,
    /// Drop the old CA unconditionally, because it has expired.
    DropOldCa,
    /// Do nothing for this many seconds.
    Wait(i64),
}

/// The cluster state that the planner takes as input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ObservedState<'a> {
    /// DNS names that the leaf must cover.
    pub dns_names: &'a [String],
    pub bundle_state: BundleState,
}

/// The state of the caBundle in the webhook configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BundleState {
    /// The webhook configuration does not exist, or there is no bundle to publish yet.
    Unavailable,
    /// The caBundle is missing or differs from the desired one.
    Outdated,
    /// The caBundle has been up to date for this many seconds.
    Current(i64),
}

/// Decides the next step at `now`.
pub(super) fn plan(
    certs: Option<&WebhookCerts>,
    observed: ObservedState<'_>,
    lifetimes: WebhookCertLifetimes,
    now: i64,
) -> WebhookCertStep {
    let Some(certs) = certs else { return WebhookCertStep::Create };
    let CaSet { current, next, old } = &certs.cas;
    if now >= current.validity.not_after {
        let next = next.as_ref().filter(|next| now >= next.validity.not_before);
        return if next.is_some() { WebhookCertStep::PromoteNextCa } else { WebhookCertStep::Create };
    }
    if now < current.validity.not_before {
        return WebhookCertStep::Create;
    }
    if observed.bundle_state == BundleState::Outdated {
        return WebhookCertStep::PublishBundle;
    }
    let leaf = certs.leaf.validity;
    if now < leaf.not_before || now >= leaf.renewal_time() || !certs.leaf_matches(observed.dns_names) {
        return WebhookCertStep::RenewLeaf;
    }
    if let Some(old) = old {
        return if now >= old.validity.not_after {
            WebhookCertStep::DropOldCa
        } else {
            WebhookCertStep::DropOldCaAfterRollout
        };
    }
    if let Some(next) = next {
        if now < next.validity.not_before {
            return WebhookCertStep::BeginRotation;
        }
        return match observed.bundle_state {
            BundleState::Current(age) if age >= propagation_secs(lifetimes) => WebhookCertStep::PromoteNextCa,
            BundleState::Current(age) => WebhookCertStep::Wait((propagation_secs(lifetimes) - age).max(1)),
            BundleState::Outdated | BundleState::Unavailable => {
                WebhookCertStep::Wait(poll_interval_secs(lifetimes))
            }
        };
    }
    if now >= current.validity.renewal_time() {
        return WebhookCertStep::BeginRotation;
    }
    let next = certs.leaf.validity.renewal_time().min(current.validity.renewal_time());
    WebhookCertStep::Wait((next - now).clamp(1, poll_interval_secs(lifetimes)))
}

/// Returns how long to wait for a bundle to reach every API server. Short leaf lifetimes shorten the wait.
fn propagation_secs(lifetimes: WebhookCertLifetimes) -> i64 {
    (lifetimes.leaf_secs / 10).clamp(1, MAX_PROPAGATION_SECS)
}

/// Returns the interval between planner runs. It is short even if nothing is due soon, because the wall clock
/// can jump.
fn poll_interval_secs(lifetimes: WebhookCertLifetimes) -> i64 {
    (lifetimes.leaf_secs / 20).clamp(1, MAX_POLL_INTERVAL_SECS)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_790_000_000;
    const DAY: i64 = 86_400;

    fn lifetimes() -> WebhookCertLifetimes {
        WebhookCertLifetimes { ca_secs: 365 * DAY, leaf_secs: 7 * DAY }
    }

    fn next_step(certs: Option<&WebhookCerts>, bundle_state: BundleState, now: i64) -> WebhookCertStep {
        let names = names();
        plan(certs, ObservedState { dns_names: &names, bundle_state }, lifetimes(), now)
    }

    fn names() -> Vec<String> {
        vec!["webhook.ns.svc".to_owned()]
    }

    #[test]
    fn full_lifecycle_runs_steps_in_order() {
        let current = BundleState::Current(1_000);
        assert_eq!(next_step(None, BundleState::Outdated, NOW), WebhookCertStep::Create);
        let first = WebhookCerts::generate(&names(), lifetimes(), NOW).unwrap();
        assert_eq!(next_step(Some(&first), BundleState::Outdated, NOW), WebhookCertStep::PublishBundle);
        assert_eq!(next_step(Some(&first), current, NOW), WebhookCertStep::Wait(60));
        assert_eq!(next_step(Some(&first), current, NOW + 4 * DAY), WebhookCertStep::Wait(60));
        assert_eq!(next_step(Some(&first), current, NOW + 5 * DAY), WebhookCertStep::RenewLeaf);

        let rotation_time = NOW + 244 * DAY;
        let late = first.with_new_leaf(&names(), lifetimes(), rotation_time).unwrap();
        assert_eq!(next_step(Some(&late), current, rotation_time), WebhookCertStep::BeginRotation);
        let rotating = late.with_next_ca(lifetimes(), rotation_time).unwrap();
        assert_eq!(
            next_step(Some(&rotating), BundleState::Outdated, rotation_time),
            WebhookCertStep::PublishBundle
        );
        assert_eq!(
            next_step(Some(&rotating), BundleState::Current(0), rotation_time),
            WebhookCertStep::Wait(60)
        );
        assert_eq!(
            next_step(Some(&rotating), BundleState::Current(60), rotation_time),
            WebhookCertStep::PromoteNextCa
        );
        let promoted = rotating.promote_next_ca(&names(), lifetimes(), rotation_time).unwrap();
        assert_eq!(
            next_step(Some(&promoted), current, rotation_time),
            WebhookCertStep::DropOldCaAfterRollout
        );
        let done = promoted.without_old_ca();
        assert_eq!(
            next_step(Some(&done), BundleState::Outdated, rotation_time),
            WebhookCertStep::PublishBundle
        );
        assert_eq!(next_step(Some(&done), current, rotation_time), WebhookCertStep::Wait(60));
    }

    #[test]
    fn recovers_after_ca_expired_during_downtime() {
        let certs = WebhookCerts::generate(&names(), lifetimes(), NOW).unwrap();
        let expired = NOW + 366 * DAY;
        assert_eq!(next_step(Some(&certs), BundleState::Current(0), expired), WebhookCertStep::Create);
        let rotating = certs.with_next_ca(lifetimes(), NOW + 300 * DAY).unwrap();
        assert_eq!(
            next_step(Some(&rotating), BundleState::Current(0), expired),
            WebhookCertStep::PromoteNextCa
        );
        let promoted = rotating.promote_next_ca(&names(), lifetimes(), expired).unwrap();
        assert_eq!(next_step(Some(&promoted), BundleState::Current(0), expired), WebhookCertStep::DropOldCa);
    }

    #[test]
    fn missing_configuration_blocks_rotation_not_renewal() {
        let certs = WebhookCerts::generate(&names(), lifetimes(), NOW).unwrap();
        let rotating = certs.with_next_ca(lifetimes(), NOW).unwrap();
        assert_eq!(next_step(Some(&rotating), BundleState::Unavailable, NOW), WebhookCertStep::Wait(60));
        assert_eq!(
            next_step(Some(&rotating), BundleState::Unavailable, NOW + 6 * DAY),
            WebhookCertStep::RenewLeaf
        );
    }

    #[test]
    fn renews_leaf_with_wrong_names() {
        let certs = WebhookCerts::generate(&["other.ns.svc".to_owned()], lifetimes(), NOW).unwrap();
        assert_eq!(next_step(Some(&certs), BundleState::Current(0), NOW), WebhookCertStep::RenewLeaf);
    }

    #[test]
    fn replaces_certificates_not_yet_valid() {
        let ahead = NOW + 30 * DAY;
        let current = BundleState::Current(1_000);
        let certs = WebhookCerts::generate(&names(), lifetimes(), ahead).unwrap();
        assert_eq!(next_step(Some(&certs), current, NOW), WebhookCertStep::Create);

        let valid = WebhookCerts::generate(&names(), lifetimes(), NOW).unwrap();
        let leaf = valid.with_new_leaf(&names(), lifetimes(), ahead).unwrap();
        assert_eq!(next_step(Some(&leaf), current, NOW), WebhookCertStep::RenewLeaf);
        let rotating = valid.with_next_ca(lifetimes(), ahead).unwrap();
        assert_eq!(next_step(Some(&rotating), current, NOW), WebhookCertStep::BeginRotation);
        let far = valid.with_next_ca(lifetimes(), NOW + 400 * DAY).unwrap();
        assert_eq!(next_step(Some(&far), current, NOW + 366 * DAY), WebhookCertStep::Create);
    }

    #[test]
    fn short_lifetimes_poll_every_second() {
        let short = WebhookCertLifetimes { ca_secs: 30, leaf_secs: 10 };
        let names = names();
        let certs = WebhookCerts::generate(&names, short, NOW).unwrap();
        let observed = ObservedState { dns_names: &names, bundle_state: BundleState::Current(0) };
        assert_eq!(plan(Some(&certs), observed, short, NOW), WebhookCertStep::Wait(1));
        assert_eq!(plan(Some(&certs), observed, short, NOW + 6), WebhookCertStep::RenewLeaf);
    }
}
