//! Derives the Programmed and Healthy conditions from the reports of a policy's sidecars.

use crds::{
    names,
    policy::{
        RolloutStatus, SidecarPolicyStatus,
        conditions::{IMPAIRED_REASON, UNREACHABLE_REASON},
    },
};
use itertools::Itertools;
use operator_injection::{
    index::{ConfigSyncState, Index, ObjectKey, SidecarReports, SidecarSyncStatus},
    sidecar_report::DesiredConfig,
};

use super::conditions::{ConditionStatus, ConditionUpdate, NO_SIDECARS_REASON, PENDING_REASON, pluralize};

/// Builds the Programmed condition. `sidecar_count` is the number of the policy's sidecars. `reports` holds
/// their latest reports, which may be for an older configuration than `desired`.
pub(super) fn programmed_condition(
    sidecar_count: usize,
    reports: Option<&SidecarReports>,
    desired: &DesiredConfig,
) -> ConditionUpdate {
    if sidecar_count == 0 {
        let message = "no sidecar uses this policy";
        return ConditionUpdate::new(ConditionStatus::True, NO_SIDECARS_REASON, message);
    }
    let Some(reports) = reports.filter(|reports| reports.desired == *desired) else {
        let message = "the configuration was written; polling the sidecars to confirm that they run it";
        return ConditionUpdate::new(ConditionStatus::Unknown, PENDING_REASON, message);
    };
    let rejected = pod_messages(reports, |status| match &status.state {
        ConfigSyncState::Rejected(reason) => Some(reason),
        _ => None,
    });
    if let Some((pod, reason)) = rejected.first() {
        let message = format!(
            "{} of {sidecar_count} sidecars rejected the configuration and kept the previous one; pod {pod}: \
             {reason}. Fix the policy or the pod; `kubectl sidecar status` lists all of them",
            rejected.len()
        );
        return ConditionUpdate::new(ConditionStatus::False, "Refused", message);
    }
    let pods_in = |state: ConfigSyncState| pod_messages(reports, |pod| (pod.state == state).then_some(""));
    let behind = pods_in(ConfigSyncState::Outdated);
    if let Some((pod, _)) = behind.first() {
        let message = format!(
            "{} of {sidecar_count} sidecars still running a different configuration, for example pod {pod}: \
             its log shows what it is waiting for",
            behind.len()
        );
        return ConditionUpdate::new(ConditionStatus::False, "Behind", message);
    }
    if !reports.propagation_complete {
        let message = "the configuration is propagating to the sidecars";
        return ConditionUpdate::new(ConditionStatus::Unknown, PENDING_REASON, message);
    }
    let unresponsive = pod_messages(reports, |status| {
        (status.state == ConfigSyncState::Unresponsive).then_some(match status.problem {
            Some(_) => "The Healthy condition has the cause",
            None => "If a NetworkPolicy blocks the operator, allow it to reach port 15470",
        })
    });
    if let Some((pod, advice)) = unresponsive.first() {
        let message = format!(
            "{} of {sidecar_count} sidecars unreachable, for example pod {pod}; their status is inferred from \
             the pod spec. {advice}",
            unresponsive.len()
        );
        return ConditionUpdate::new(ConditionStatus::Unknown, UNREACHABLE_REASON, message);
    }
    if let Some((pod, _)) = pods_in(ConfigSyncState::NotStarted).first() {
        let message = format!("the sidecar of pod {pod} has not started: the pod's events say why");
        return ConditionUpdate::new(ConditionStatus::Unknown, PENDING_REASON, message);
    }
    ConditionUpdate::new(ConditionStatus::True, "Programmed", "the sidecars run the configuration")
}

/// Builds the Healthy condition if any sidecar reports a problem.
pub(super) fn unhealthy_condition(
    sidecar_count: usize,
    reports: Option<&SidecarReports>,
) -> Option<ConditionUpdate> {
    let affected = pod_messages(reports?, |status| Some(status.problem.as_ref()?.text.as_str()));
    let (pod, problem) = affected.first()?;
    let message = format!("{} of {sidecar_count} sidecars degraded; pod {pod}: {problem}", affected.len());
    Some(ConditionUpdate::new(ConditionStatus::False, IMPAIRED_REASON, message))
}

/// Builds the Ready condition if part of the policy does not work because sidecars lack an identity.
pub(super) fn missing_identity_condition(reports: Option<&SidecarReports>) -> Option<ConditionUpdate> {
    let affected = pod_messages(reports?, |status| {
        let problem = status.problem.as_ref()?;
        problem.lacks_identity.then_some(problem.text.as_str())
    });
    let (pod, reason) = affected.first()?;
    let message = format!(
        "part of the policy does not work because {} no identity; pod {pod}: {reason}",
        pluralize(affected.len(), "sidecar has", "sidecars have")
    );
    Some(ConditionUpdate::new(ConditionStatus::False, "NoIdentity", message))
}

/// Builds the Healthy condition if the rollout of a new image was halted by a failed canary.
pub(super) fn rollout_halted_condition(status: Option<&SidecarPolicyStatus>) -> Option<ConditionUpdate> {
    let RolloutStatus { stable_image, next_image, failed, .. } = status?.rollout.as_ref()?;
    let image = next_image.as_ref()?;
    let failed = failed.as_ref()?;
    let message = format!(
        "the rollout of image {image} is halted: {failed}. New pods get {stable_image}. Restart the \
         pods that have the new image and fix the image, or set injection.rollout.approvedImage to it \
         to roll it out to all new pods"
    );
    Some(ConditionUpdate::new(ConditionStatus::False, "RolloutHalted", message))
}

/// Returns (pod name, message) pairs, sorted by name, for the pods for which `message_for` returns a message.
fn pod_messages<'a>(
    reports: &'a SidecarReports,
    message_for: impl Fn(&'a SidecarSyncStatus) -> Option<&'a str>,
) -> Vec<(&'a str, &'a str)> {
    let status = reports.by_pod.values();
    status.filter_map(|status| Some((status.pod.as_str(), message_for(status)?))).sorted().collect()
}

/// Returns the Programmed condition of a policy that sidecars run only in addition to their main policy.
pub(super) fn added_policy_condition(policy: &ObjectKey, index: &Index) -> Option<ConditionUpdate> {
    let by_policy = index.pods_by_policy(&policy.namespace);
    let combination = by_policy.combined_policy_names().iter().find(|name| {
        names::policy_names_after_first(name).any(|added| added == policy.name)
            && by_policy.injected_pods(name).next().is_some()
    })?;
    let main = names::first_policy_name(combination);
    let message = format!("its sidecars are reported in the status of their main policy, such as {main}");
    Some(ConditionUpdate::new(ConditionStatus::True, "Combined", message))
}

#[cfg(test)]
mod tests {
    use operator_injection::sidecar_report::Impairment;

    use super::*;

    fn condition_for(
        states: &[(&str, ConfigSyncState)],
        settled: bool,
    ) -> (ConditionStatus, &'static str, String) {
        let desired = DesiredConfig::new(1, "new");
        let reports = SidecarReports::from_states(desired.clone(), states, settled);
        let update = programmed_condition(states.len(), Some(&reports), &desired);
        (update.status, update.reason, update.message)
    }

    #[test]
    fn most_severe_report_determines_condition() {
        let rejected = |reason: &str| ConfigSyncState::Rejected(reason.to_owned());
        let mut states = vec![("a", ConfigSyncState::Current)];
        assert_eq!(condition_for(&states, true).0, ConditionStatus::True);
        states.push(("b", ConfigSyncState::Pending));
        assert_eq!(
            condition_for(&states, true).0,
            ConditionStatus::True,
            "a starting pod does not change the condition"
        );
        assert_eq!(condition_for(&states, false).1, PENDING_REASON);
        states.push(("d", ConfigSyncState::Unresponsive));
        let (status, reason, message) = condition_for(&states, true);
        assert_eq!((status, reason), (ConditionStatus::Unknown, "Unreachable"));
        assert!(message.starts_with("1 of 3 sidecars") && message.contains("pod d"), "{message}");
        states.push(("e", ConfigSyncState::Outdated));
        assert_eq!(condition_for(&states, true).1, "Behind");
        states.extend([("g", rejected("later")), ("f", rejected("port 80 is taken"))]);
        let (status, reason, message) = condition_for(&states, false);
        assert_eq!((status, reason), (ConditionStatus::False, "Refused"));
        assert!(message.starts_with("2 of 6") && message.contains("pod f: port 80 is taken"), "{message}");
    }

    #[test]
    fn degraded_sidecar_is_named_in_condition() {
        let mut reports = SidecarReports::from_states(
            DesiredConfig::default(),
            &[("b", ConfigSyncState::Current), ("a", ConfigSyncState::Current)],
            true,
        );
        assert!(unhealthy_condition(2, Some(&reports)).is_none() && unhealthy_condition(2, None).is_none());
        let problem = Impairment { text: "the store is down".to_owned(), lacks_identity: false };
        reports.by_pod.get_mut("b").unwrap().problem = Some(problem);
        assert!(missing_identity_condition(Some(&reports)).is_none(), "the sidecar is still serving");
        let update = unhealthy_condition(2, Some(&reports)).unwrap();
        let no_identity = Impairment { text: "there is no issuer".to_owned(), lacks_identity: true };
        reports.by_pod.get_mut("a").unwrap().problem = Some(no_identity);
        let message = missing_identity_condition(Some(&reports)).unwrap().message;
        assert!(message.ends_with("1 sidecar has no identity; pod a: there is no issuer"), "{message}");
        assert!(update.message.starts_with("1 of 2 sidecars degraded; pod b: the store is down"));
    }

    #[test]
    fn ignores_reports_for_old_configuration() {
        let old = DesiredConfig::new(1, "old");
        let new = DesiredConfig::new(2, "new");
        let reports = SidecarReports::from_states(old, &[("a", ConfigSyncState::Current)], true);
        assert_eq!(programmed_condition(1, Some(&reports), &new).status, ConditionStatus::Unknown);
        assert_eq!(programmed_condition(1, None, &new).status, ConditionStatus::Unknown);
        assert_eq!(programmed_condition(0, None, &new).status, ConditionStatus::True);
    }
}
