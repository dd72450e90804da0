//! Builds status conditions that follow the Kubernetes API conventions.

pub(crate) use crds::pluralize;
use crds::policy::conditions;
pub(crate) use crds::policy::conditions::is_problem;
pub(super) use crds::policy::conditions::{NO_PODS_REASON, PENDING_REASON, PERMISSIVE_REASON};
use k8s_openapi::{
    apimachinery::pkg::apis::meta::v1::{Condition, Time},
    jiff::Timestamp,
};

/// Reason of the Programmed condition while no sidecar runs the configuration.
pub(super) const NO_SIDECARS_REASON: &str = "NoSidecars";

/// Maximum length of a condition message in bytes. The API limit is eight times as large.
const MAX_MESSAGE_LEN: usize = 4096;

/// The variant names are the values of a condition's `status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConditionStatus {
    True,
    False,
    Unknown,
}

/// The new value of a condition, without its type, generation and transition time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ConditionUpdate {
    pub status: ConditionStatus,
    pub reason: &'static str,
    /// Describes the current state and, for a problem, how to fix it.
    pub message: String,
}

impl ConditionUpdate {
    pub(super) fn new(status: ConditionStatus, reason: &'static str, message: impl Into<String>) -> Self {
        let mut message = message.into();
        if message.len() > MAX_MESSAGE_LEN {
            message.truncate(message.floor_char_boundary(MAX_MESSAGE_LEN));
            message.push_str(" ...");
        }
        Self { status, reason, message }
    }
}

/// The new values of a policy's status conditions. Accepted, ResolvedRefs, Programmed and Ready are always
/// set, and each depends on the previous one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ConditionUpdates {
    pub accepted: ConditionUpdate,
    pub resolved_refs: ConditionUpdate,
    pub programmed: ConditionUpdate,
    /// Set if a sidecar feature is degraded.
    pub unhealthy: Option<ConditionUpdate>,
    /// Set if some listeners are omitted because they conflict with a higher-priority policy on the same pod.
    pub conflicted: Option<ConditionUpdate>,
    /// Set if traffic bypasses the policy's TLS or authentication, or may do so.
    pub enforced: Option<ConditionUpdate>,
    /// Set if the policy has a mesh, or meshed pods remain after its removal.
    pub mutual_tls: Option<ConditionUpdate>,
    /// Set if a setting or selector has no effect. It is computed last, for the policy as a whole.
    pub effective: Option<ConditionUpdate>,
    pub ready: ConditionUpdate,
}

impl ConditionUpdates {
    /// Sets only the conditions that every policy has.
    pub(super) fn new([accepted, resolved_refs, programmed, ready]: [ConditionUpdate; 4]) -> Self {
        Self {
            accepted,
            resolved_refs,
            programmed,
            unhealthy: None,
            conflicted: None,
            enforced: None,
            mutual_tls: None,
            effective: None,
            ready,
        }
    }
}

/// Builds the conditions for `generation`, including the optional `replaced` condition. `lastTransitionTime`
/// is preserved for each condition whose status is unchanged.
pub(super) fn build_conditions(
    previous: &[Condition],
    updates: &ConditionUpdates,
    replaced: Option<&ConditionUpdate>,
    generation: i64,
    now: Timestamp,
) -> Vec<Condition> {
    let updates = [
        (conditions::ACCEPTED, Some(&updates.accepted)),
        (conditions::RESOLVED_REFS, Some(&updates.resolved_refs)),
        (conditions::PROGRAMMED, Some(&updates.programmed)),
        (conditions::HEALTHY, updates.unhealthy.as_ref()),
        (conditions::CONFLICTED, updates.conflicted.as_ref()),
        (conditions::ENFORCED, updates.enforced.as_ref()),
        (conditions::MUTUAL_TLS, updates.mutual_tls.as_ref()),
        (conditions::REPLACED, replaced),
        (conditions::EFFECTIVE, updates.effective.as_ref()),
        (conditions::READY, Some(&updates.ready)),
    ];
    let updates = updates.into_iter().filter_map(|(type_, update)| Some((type_, update?)));
    updates.map(|(type_, update)| build_condition(previous, type_, update, generation, now)).collect()
}

/// Builds one condition, reusing the transition time from `previous` if the status is unchanged.
pub(super) fn build_condition(
    previous: &[Condition],
    type_: &str,
    update: &ConditionUpdate,
    generation: i64,
    now: Timestamp,
) -> Condition {
    let status = format!("{:?}", update.status);
    let transition_time = find_condition(previous, type_)
        .filter(|condition| condition.status == status)
        .map_or(Time(now), |condition| condition.last_transition_time.clone());
    Condition {
        type_: type_.to_owned(),
        status,
        reason: update.reason.to_owned(),
        message: update.message.clone(),
        observed_generation: Some(generation),
        last_transition_time: transition_time,
    }
}

/// Returns the conditions whose status or reason has changed, ignoring pending ones.
pub(super) fn transitions<'a>(previous: &[Condition], current: &'a [Condition]) -> Vec<&'a Condition> {
    current
        .iter()
        .filter(|condition| condition.reason != PENDING_REASON)
        .filter(|condition| {
            find_condition(previous, &condition.type_)
                .is_none_or(|old| old.status != condition.status || old.reason != condition.reason)
        })
        .collect()
}

fn find_condition<'a>(conditions: &'a [Condition], type_: &str) -> Option<&'a Condition> {
    conditions.iter().find(|condition| condition.type_ == type_)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn updates(ready: ConditionStatus, reason: &'static str) -> ConditionUpdates {
        let healthy = ConditionUpdate::new(ConditionStatus::True, "Good", "good");
        let ready = ConditionUpdate::new(ready, reason, "message");
        ConditionUpdates::new([healthy.clone(), healthy.clone(), healthy, ready])
    }

    fn timestamp(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn transition_time_changes_only_with_status() {
        let first = build_conditions(&[], &updates(ConditionStatus::True, "Applied"), None, 1, timestamp(1));
        let same = build_conditions(&first, &updates(ConditionStatus::True, "Other"), None, 2, timestamp(2));
        assert_eq!(same[3].last_transition_time, Time(timestamp(1)));
        assert_eq!((same[3].observed_generation, same[3].reason.as_str()), (Some(2), "Other"));
        let moved =
            build_conditions(&same, &updates(ConditionStatus::False, "ApplyFailed"), None, 2, timestamp(3));
        assert_eq!(moved[3].last_transition_time, Time(timestamp(3)));
        assert_eq!(moved[0].last_transition_time, Time(timestamp(1)));
    }

    #[test]
    fn transitions_skip_unchanged_and_pending() {
        let first = build_conditions(&[], &updates(ConditionStatus::True, "Applied"), None, 1, timestamp(1));
        assert_eq!(transitions(&[], &first).len(), 4);
        let next =
            build_conditions(&first, &updates(ConditionStatus::False, "ApplyFailed"), None, 1, timestamp(2));
        let types: Vec<&str> =
            transitions(&first, &next).iter().map(|condition| condition.type_.as_str()).collect();
        assert_eq!(types, [crds::policy::conditions::READY]);
        let waiting = build_conditions(
            &next,
            &updates(ConditionStatus::Unknown, PENDING_REASON),
            None,
            2,
            timestamp(3),
        );
        assert!(transitions(&next, &waiting).is_empty());
    }

    #[test]
    fn default_states_are_not_problems() {
        use ConditionStatus::{False, True, Unknown};
        for (type_, status, reason, expected) in [
            (conditions::MUTUAL_TLS, False, "Permissive", false),
            (conditions::MUTUAL_TLS, Unknown, "NoPods", false),
            (conditions::MUTUAL_TLS, False, "PlaintextSeen", true),
            (conditions::CONFLICTED, True, "Shadowed", true),
            (conditions::READY, True, "Applied", false),
        ] {
            let condition =
                build_condition(&[], type_, &ConditionUpdate::new(status, reason, ""), 1, timestamp(1));
            assert_eq!(is_problem(&condition), expected, "{condition:?}");
        }
    }

    #[test]
    fn truncates_long_message_at_char_boundary() {
        let update = ConditionUpdate::new(ConditionStatus::False, "Long", "ä".repeat(MAX_MESSAGE_LEN));
        assert!(update.message.len() <= MAX_MESSAGE_LEN + 4 && update.message.ends_with(" ..."));
    }
}
