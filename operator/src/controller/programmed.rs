//! The reports of a policy's sidecars -> the conditions Programmed and Healthy. Pure; no client required.

use crds::policy::{RolloutStatus, SidecarPolicyStatus};

use super::conditions::{ConditionStatus, ConditionUpdate, PENDING};
use crate::{
    index::{Heard, SidecarReports, State},
    sidecars::DesiredConfig,
};

/// The reason where something does not work in sidecars.
pub(super) const IMPAIRED: &str = "Impaired";

/// For a policy with so many sidecars. `reports` are their latest ones, about `desired` or about a previous configuration.
pub(super) fn programmed(
    sidecars: usize,
    reports: Option<&SidecarReports>,
    desired: &DesiredConfig,
) -> ConditionUpdate {
    if sidecars == 0 {
        return ConditionUpdate::new(
            ConditionStatus::True,
            "NoSidecars",
            "no pod has a sidecar of this policy",
        );
    }
    let Some(reports) = reports.filter(|reports| reports.desired == *desired) else {
        let message = "the configuration was written, and its sidecars are being asked whether they run it";
        return ConditionUpdate::new(ConditionStatus::Unknown, PENDING, message);
    };
    let refused = pods(reports, |state| match state {
        State::Refused(reason) => Some(reason),
        _ => None,
    });
    if let Some((pod, reason)) = refused.first() {
        let message = format!(
            "{} of {sidecars} sidecars refuse the configuration and keep the previous one; pod {pod}: {reason}. Correct the \
             policy or the pod; `operator status` lists all of them",
            refused.len()
        );
        return ConditionUpdate::new(ConditionStatus::False, "Refused", message);
    }
    let behind = pods(reports, |state| (*state == State::Behind).then_some(""));
    if let Some((pod, _)) = behind.first() {
        let message = format!(
            "{} of {sidecars} sidecars still run another configuration, pod {pod} for one: its log says what it waits for",
            behind.len()
        );
        return ConditionUpdate::new(ConditionStatus::False, "Behind", message);
    }
    if !reports.settled {
        return ConditionUpdate::new(
            ConditionStatus::Unknown,
            PENDING,
            "the configuration is on its way to the sidecars",
        );
    }
    let silent = pods(reports, |state| (*state == State::Silent).then_some(""));
    if let Some((pod, _)) = silent.first() {
        let message = format!(
            "{} of {sidecars} sidecars do not report to the operator what they run, pod {pod} for one, and are counted by their shape: \
             where a NetworkPolicy keeps it out, admit it to port 15470",
            silent.len()
        );
        return ConditionUpdate::new(ConditionStatus::Unknown, "Unreachable", message);
    }
    ConditionUpdate::new(ConditionStatus::True, "Programmed", "the sidecars run the configuration")
}

/// For a policy with sidecars in which something does not work; nothing where everything is known to work.
pub(super) fn unhealthy(sidecars: usize, reports: Option<&SidecarReports>) -> Option<ConditionUpdate> {
    let affected = by_name(reports?, |heard| Some(heard.remark.as_ref()?.text.as_str()));
    let (pod, remark) = affected.first()?;
    let message =
        format!("{} of {sidecars} sidecars do without something; pod {pod}: {remark}", affected.len());
    Some(ConditionUpdate::new(ConditionStatus::False, IMPAIRED, message))
}

/// Of a policy of which a part does not work, since sidecars have no identity.
pub(super) fn without_identity(reports: Option<&SidecarReports>) -> Option<ConditionUpdate> {
    let affected = by_name(reports?, |heard| {
        let remark = heard.remark.as_ref()?;
        remark.lacks_identity.then_some(remark.text.as_str())
    });
    let (pod, why) = affected.first()?;
    let message = format!(
        "a part of the policy does not work, for {} sidecars have no identity; pod {pod}: {why}",
        affected.len()
    );
    Some(ConditionUpdate::new(ConditionStatus::False, "NoIdentity", message))
}

/// Of a policy whose new image failed in one of the first pods that got it.
pub(super) fn halted(status: Option<&SidecarPolicyStatus>) -> Option<ConditionUpdate> {
    let RolloutStatus { stable_image, next_image, failed, .. } = status?.rollout.as_ref()?;
    let (image, failed) = (next_image.as_ref()?, failed.as_ref()?);
    let message = format!(
        "image {image} reaches no further pod, for {failed}. New pods get {stable_image}: restart those that have the other one, and correct \
         the image; or name it in injection.rollout.approvedImage, and all new pods get it"
    );
    Some(ConditionUpdate::new(ConditionStatus::False, "RolloutHalted", message))
}

/// The pods in such a state by name, each with its message.
fn pods(reports: &SidecarReports, remark: fn(&State) -> Option<&str>) -> Vec<(&str, &str)> {
    by_name(reports, |heard| remark(&heard.state))
}

fn by_name<'a>(
    reports: &'a SidecarReports,
    remark: impl Fn(&'a Heard) -> Option<&'a str>,
) -> Vec<(&'a str, &'a str)> {
    let heard = reports.by_pod.values();
    let mut pods: Vec<(&str, &str)> =
        heard.filter_map(|heard| Some((heard.pod.as_str(), remark(heard)?))).collect();
    pods.sort_unstable();
    pods
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sidecars::Remark;

    fn update(states: &[(&str, State)], settled: bool) -> (ConditionStatus, &'static str, String) {
        let desired = DesiredConfig::new(1, [&"new".to_owned()]);
        let reports = SidecarReports::of(desired.clone(), states, settled);
        let update = programmed(states.len(), Some(&reports), &desired);
        (update.status, update.reason, update.message)
    }

    #[test]
    fn the_gravest_report_decides_and_its_first_pod_is_named() {
        let refused = |reason: &str| State::Refused(reason.to_owned());
        let mut states = vec![("a", State::Current)];
        assert_eq!(update(&states, true).0, ConditionStatus::True);
        states.push(("b", State::Pending));
        assert_eq!(update(&states, true).0, ConditionStatus::True, "a pod that starts is no news");
        assert_eq!(update(&states, false).1, PENDING);
        states.push(("d", State::Silent));
        let (status, reason, message) = update(&states, true);
        assert_eq!((status, reason), (ConditionStatus::Unknown, "Unreachable"));
        assert!(message.starts_with("1 of 3 sidecars") && message.contains("pod d"), "{message}");
        states.push(("e", State::Behind));
        assert_eq!(update(&states, true).1, "Behind");
        states.extend([("g", refused("later")), ("f", refused("port 80 is taken"))]);
        let (status, reason, message) = update(&states, false);
        assert_eq!((status, reason), (ConditionStatus::False, "Refused"));
        assert!(message.starts_with("2 of 6") && message.contains("pod f: port 80 is taken"), "{message}");
    }

    #[test]
    fn a_sidecar_that_does_without_something_is_named() {
        let mut reports = SidecarReports::of(
            DesiredConfig::default(),
            &[("b", State::Current), ("a", State::Current)],
            true,
        );
        assert!(unhealthy(2, Some(&reports)).is_none() && unhealthy(2, None).is_none());
        let remark = Remark { text: "the store is down".to_owned(), lacks_identity: false };
        reports.by_pod.get_mut("b").unwrap().remark = Some(remark);
        assert!(without_identity(Some(&reports)).is_none(), "it serves all the same");
        let update = unhealthy(2, Some(&reports)).unwrap();
        let lacking = Remark { text: "there is no issuer".to_owned(), lacks_identity: true };
        reports.by_pod.get_mut("a").unwrap().remark = Some(lacking);
        let message = without_identity(Some(&reports)).unwrap().message;
        assert!(message.ends_with("1 sidecars have no identity; pod a: there is no issuer"), "{message}");
        assert!(update.message.starts_with("1 of 2 sidecars do without something; pod b: the store is down"));
    }

    #[test]
    fn a_report_about_another_configuration_says_nothing() {
        let (old, new) =
            (DesiredConfig::new(1, [&"old".to_owned()]), DesiredConfig::new(2, [&"new".to_owned()]));
        let reports = SidecarReports::of(old, &[("a", State::Current)], true);
        assert_eq!(programmed(1, Some(&reports), &new).status, ConditionStatus::Unknown);
        assert_eq!(programmed(1, None, &new).status, ConditionStatus::Unknown);
        assert_eq!(programmed(0, None, &new).status, ConditionStatus::True);
    }
}
