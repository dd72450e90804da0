//! Canary rollout of a new sidecar image. Some new pods get the image first. It is then promoted to all new
//! pods, or halted if a canary fails.
//!
//! All state lives in the policy status, where the webhook replicas read it and the next leader resumes from
//! it.

use std::{collections::HashMap, pin::pin, time::Duration};

use crds::{
    names::{self, labels},
    policy::{PromotionMode, Rollout, RolloutPhase, RolloutStatus},
};
use futures::TryStreamExt;
use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::apis::meta::v1::Time, jiff::Timestamp};
use kube::{
    Api, Client,
    api::{ListParams, WatchEvent, WatchParams},
};
use operator_injection::{
    index::{ObjectKey, PolicyInfo},
    inject::{InjectSettings, bounds, kv_group, rollout::desired_image},
};
use parking_lot::Mutex;
use serde_json::json;
use tracing::{info, warn};

use super::{canary::CanaryPodState, status_patch};

/// Interval between checks of the canary pods.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Field manager for `status.rollout`.
const FIELD_MANAGER: &str = "sidecar-operator-rollout";
/// Page size for pod lists.
const PAGE_SIZE: u32 = 200;
/// Field selector for canary pods. It includes pods that have completed successfully.
const POD_FIELD_SELECTOR: &str = "status.phase!=Failed";
/// Duration of the short watch that replays the pod events since the last check.
const WATCH_TIMEOUT_SECS: u32 = 1;

/// Advances image rollouts. Only the leader uses it.
#[derive(derive_ctor::ctor)]
pub(super) struct RolloutManager {
    client: Client,
    /// The `resourceVersion` of each policy's last pod list.
    #[ctor(default)]
    resource_versions: Mutex<HashMap<ObjectKey, String>>,
}

impl RolloutManager {
    /// Advances a policy's rollout. Returns the requeue delay, if any.
    pub(super) async fn advance_rollout(
        &self,
        info: &PolicyInfo,
        settings: &InjectSettings,
    ) -> kube::Result<Option<Duration>> {
        let Ok(policy) = &info.policy else { return Ok(None) };
        let previous = info.status().and_then(|status| status.rollout.as_ref());
        let Some(rollout) = &policy.spec.injection.rollout else {
            if previous.is_some() {
                status_patch::apply_status(&self.client, info, FIELD_MANAGER, &json!({})).await?;
            }
            return Ok(None);
        };
        let image = desired_image(policy, settings);
        // Discard the previous status if the operator's image restrictions no longer allow its stable image.
        let now = Timestamp::now();
        let allowed_previous =
            previous.filter(|previous| bounds::allows_image(&previous.stable_image, settings));
        let canaries =
            if allowed_previous.is_some_and(|allowed_previous| is_rolling_out(allowed_previous, image)) {
                self.list_canaries(info, image, now).await?
            } else {
                self.resource_versions.lock().remove(&info.key);
                Vec::new()
            };
        let updated = next_status(rollout, allowed_previous, image, &canaries, now);
        if previous != Some(&updated) {
            match &updated.failed {
                Some(failed) => warn!(policy = %info.key, image, failed, "rollout halted"),
                None => {
                    info!(policy = %info.key, image, phase = ?updated.phase, "image rollout status changed")
                }
            }
            status_patch::apply_status(&self.client, info, FIELD_MANAGER, &json!({"rollout": updated}))
                .await?;
        }
        Ok(is_rolling_out(&updated, image).then_some(POLL_INTERVAL))
    }

    /// Drops the state of deleted policies.
    pub(super) fn retain_policies(&self, exists: impl Fn(&ObjectKey) -> bool) {
        self.resource_versions.lock().retain(|policy, _| exists(policy));
    }

    /// Returns the policy's pods that use `image`, including those that terminated since the last check.
    async fn list_canaries(
        &self,
        info: &PolicyInfo,
        image: &str,
        now: Timestamp,
    ) -> kube::Result<Vec<CanaryPodState>> {
        let api = match names::strip_cluster_prefix(&info.key.name) {
            Some(_) => Api::<Pod>::all(self.client.clone()),
            None => Api::<Pod>::namespaced(self.client.clone(), &info.key.namespace),
        };
        let group = info.policy.as_deref().map_or_else(|_| info.key.name.clone(), kv_group::main_group);
        let label_selector = format!("{}={}", labels::MAIN_POLICY_NAME, names::policy_label(&group));
        let mut params =
            ListParams::default().labels(&label_selector).fields(POD_FIELD_SELECTOR).limit(PAGE_SIZE);
        let mut canaries = Vec::new();
        let mut version = None;
        loop {
            let page = api.list(&params).await?;
            canaries.extend(page.items.iter().filter_map(|pod| CanaryPodState::from_pod(pod, image, now)));
            version = page.metadata.resource_version.or(version);
            let Some(token) = page.metadata.continue_.filter(|token| !token.is_empty()) else { break };
            params.continue_token = Some(token);
        }
        let last_version = self.resource_versions.lock().get(&info.key).cloned();
        if let Some(last_version) = last_version {
            match replay_canary_events(&api, &label_selector, &last_version, image, now).await {
                // 410 Gone: the API server keeps only a few minutes of history.
                Err(kube::Error::Api(status)) if status.code == 410 => {}
                terminated => canaries.extend(terminated?),
            }
        }
        if let Some(version) = version {
            self.resource_versions.lock().insert(info.key.clone(), version);
        }
        Ok(canaries)
    }
}

fn is_rolling_out(status: &RolloutStatus, image: &str) -> bool {
    let in_progress = matches!(status.phase, RolloutPhase::Canary | RolloutPhase::Approving);
    in_progress && status.next_image.as_deref() == Some(image)
}

/// Computes the next rollout status from the previous one and the state of the canaries.
fn next_status(
    rollout: &Rollout,
    previous: Option<&RolloutStatus>,
    image: &str,
    canaries: &[CanaryPodState],
    now: Timestamp,
) -> RolloutStatus {
    let stable = |image: &str| RolloutStatus { stable_image: image.to_owned(), ..RolloutStatus::default() };
    let is_approved = rollout.approved_image.as_deref() == Some(image);
    let Some(previous) = previous.filter(|previous| previous.stable_image != image && !is_approved) else {
        return stable(image);
    };
    let in_phase =
        |phase| RolloutStatus { next_image: Some(image.to_owned()), phase, ..stable(&previous.stable_image) };
    if previous.next_image.as_deref() != Some(image) {
        return in_phase(RolloutPhase::Canary);
    }
    // A completed pod may be deleted immediately, so its start time is kept in the status.
    let completed = canaries.iter().filter_map(|canary| canary.completed_run_started_at);
    let completed = completed.chain(previous.completed_since.as_ref().map(|since| since.0)).min();
    let in_phase = |phase| RolloutStatus { completed_since: completed.map(Time), ..in_phase(phase) };
    if previous.phase == RolloutPhase::Halted {
        return previous.clone();
    }
    if let Some(failure) = canaries.iter().find_map(|canary| canary.failure_message.clone()) {
        return RolloutStatus { failed: Some(failure), ..in_phase(RolloutPhase::Halted) };
    }
    if previous.phase == RolloutPhase::Approving && rollout.proceed == PromotionMode::Manual {
        return previous.clone();
    }
    // The observation window begins at the start time of the oldest running or completed canary. If that
    // canary is deleted while running, the window begins at the start time of the next oldest.
    let oldest = canaries.iter().filter_map(|canary| canary.running_since).chain(completed).min();
    let since = oldest.map(|oldest| oldest.max(previous.since.as_ref().map_or(now, |since| since.0)));
    let window_elapsed = since.is_some_and(|since| {
        since <= now && now.duration_since(since).unsigned_abs() >= rollout.window.as_std()
    });
    let since = since.map(Time);
    match (window_elapsed, rollout.proceed) {
        (true, PromotionMode::Automatic) => stable(image),
        (true, PromotionMode::Manual) => RolloutStatus { since, ..in_phase(RolloutPhase::Approving) },
        (false, _) => RolloutStatus { since, ..in_phase(RolloutPhase::Canary) },
    }
}

/// Replays the pod events since `version`, to find canaries that completed or failed and may no longer be
/// listed.
async fn replay_canary_events(
    api: &Api<Pod>,
    label_selector: &str,
    version: &str,
    image: &str,
    now: Timestamp,
) -> kube::Result<Vec<CanaryPodState>> {
    let params =
        WatchParams::default().labels(label_selector).fields(POD_FIELD_SELECTOR).timeout(WATCH_TIMEOUT_SECS);
    let mut events = pin!(api.watch(&params, version).await?);
    let mut canaries = Vec::new();
    while let Some(event) = events.try_next().await? {
        if let WatchEvent::Modified(pod) | WatchEvent::Deleted(pod) = event {
            // Clear `running_since`, because a past event does not show whether the pod is still running.
            canaries.extend(
                CanaryPodState::from_pod(&pod, image, now)
                    .map(|canary| CanaryPodState { running_since: None, ..canary }),
            );
        }
    }
    Ok(canaries)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crds::policy::SidecarPolicy;
    use operator_injection::index::Index;
    use serde_json::Value;

    use super::*;
    use crate::controller::testing;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn summary(status: &RolloutStatus) -> (RolloutPhase, &str, Option<&str>) {
        (status.phase, &status.stable_image, status.next_image.as_deref())
    }

    #[test]
    fn promotes_image_after_canary_window() {
        use RolloutPhase::{Approving, Canary as Trying, Halted, Stable};
        let mut rollout = Rollout::default();
        let running =
            |since: i64| vec![CanaryPodState { running_since: Some(at(since)), ..CanaryPodState::default() }];
        let first = next_status(&rollout, None, "a", &[], at(0));
        assert_eq!(summary(&first), (Stable, "a", None));
        let canary_status = next_status(&rollout, Some(&first), "b", &[], at(0));
        assert_eq!(summary(&canary_status), (Trying, "a", Some("b")));
        let long_after =
            next_status(&rollout, Some(&canary_status), "b", &[CanaryPodState::default()], at(10_000));
        assert_eq!(long_after, canary_status, "the window starts with the first running sidecar");
        let window_started = next_status(&rollout, Some(&canary_status), "b", &running(90), at(100));
        assert_eq!(window_started.since, Some(Time(at(100))));
        assert_eq!(next_status(&rollout, Some(&window_started), "b", &running(90), at(699)), window_started);
        assert_eq!(
            summary(&next_status(&rollout, Some(&window_started), "b", &running(90), at(700))),
            (Stable, "b", None)
        );

        let no_canary = next_status(&rollout, Some(&window_started), "b", &[], at(700));
        assert_eq!((no_canary.phase, no_canary.since), (Trying, None), "no canary has run for the window");
        let next = next_status(&rollout, Some(&window_started), "b", &running(650), at(700));
        assert_eq!(
            (next.phase, next.since),
            (Trying, Some(Time(at(650)))),
            "the next canary has not run long enough"
        );

        rollout.proceed = PromotionMode::Manual;
        let approving = next_status(&rollout, Some(&window_started), "b", &running(90), at(700));
        assert_eq!(summary(&approving), (Approving, "a", Some("b")));
        assert_eq!(
            next_status(&rollout, Some(&approving), "b", &[], at(710)),
            approving,
            "the window has already elapsed"
        );
        let failure = Some("pod x: broken".to_owned());
        let failed = [CanaryPodState {
            running_since: Some(at(90)),
            failure_message: failure,
            ..CanaryPodState::default()
        }];
        let halted = next_status(&rollout, Some(&approving), "b", &failed, at(800));
        assert_eq!(
            (summary(&halted), halted.failed.as_deref()),
            ((Halted, "a", Some("b")), Some("pod x: broken"))
        );
        assert_eq!(next_status(&rollout, Some(&halted), "b", &running(90), at(9_000)), halted);
        assert_eq!(
            summary(&next_status(&rollout, Some(&halted), "c", &[], at(9_000))),
            (Trying, "a", Some("c"))
        );
        assert_eq!(summary(&next_status(&rollout, Some(&halted), "a", &[], at(9_000))), (Stable, "a", None));
        rollout.approved_image = Some("b".to_owned());
        assert_eq!(summary(&next_status(&rollout, Some(&halted), "b", &[], at(9_000))), (Stable, "b", None));
    }

    #[test]
    fn completed_canary_counts_after_deletion() {
        let rollout = Rollout::default();
        let first = next_status(&rollout, None, "a", &[], at(0));
        let canary_status = next_status(&rollout, Some(&first), "b", &[], at(0));
        let completed =
            [CanaryPodState { completed_run_started_at: Some(at(90)), ..CanaryPodState::default() }];
        let seen = next_status(&rollout, Some(&canary_status), "b", &completed, at(100));
        let deleted = next_status(&rollout, Some(&seen), "b", &[], at(110));
        assert_eq!((deleted.phase, deleted.since.clone()), (RolloutPhase::Canary, Some(Time(at(100)))));
        let after = next_status(&rollout, Some(&deleted), "b", &[], at(700));
        assert_eq!(summary(&after), (RolloutPhase::Stable, "b", None));
        let next = next_status(&rollout, Some(&deleted), "c", &[], at(700));
        assert_eq!(
            (next.since, next.completed_since),
            (None, None),
            "the completed pod used a different image"
        );
    }

    /// Builds a pod whose sidecar has crashed.
    fn crashed_pod(image: &str) -> Value {
        let status = json!({
            "name": "sidecar", "image": "resolved", "imageID": "", "ready": true, "restartCount": 1,
            "lastState": {"terminated": {"exitCode": 101}},
        });
        json!({
            "metadata": {"name": "web-1", "namespace": "a"},
            "spec": {"initContainers": [{"name": "sidecar", "image": image}], "containers": []},
            "status": {"initContainerStatuses": [status]},
        })
    }

    #[tokio::test]
    async fn rollout_state_is_stored_in_status() {
        let index = Index::default();
        let info = testing::add_policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
        let policy_with = |rollout: Option<Rollout>, status: Value| {
            let mut policy = SidecarPolicy::clone(info.policy.as_ref().unwrap());
            policy.spec.injection.rollout = rollout;
            policy.status = serde_json::from_value(status).unwrap();
            PolicyInfo { policy: Ok(Arc::new(policy)), ..(*info).clone() }
        };
        let pods = json!({"metadata": {}, "items": [crashed_pod("sidecar:1")]});
        let (client, requests) = testing::mock_api_server(vec![("/api/v1/namespaces/a/pods", pods)]);
        let rollouts = RolloutManager::new(client);
        let mut settings = testing::context().settings;
        let last = || requests.lock().last().unwrap().1["status"].clone();
        let rollout = || Some(Rollout::default());

        assert_eq!(
            rollouts.advance_rollout(&policy_with(rollout(), json!(null)), &settings).await.unwrap(),
            None
        );
        assert_eq!(last(), json!({"rollout": {"stableImage": "sidecar:1", "phase": "Stable"}}));
        let canary_status =
            json!({"rollout": {"stableImage": "sidecar:0", "nextImage": "sidecar:1", "phase": "Canary"}});
        assert_eq!(
            rollouts
                .advance_rollout(&policy_with(rollout(), canary_status.clone()), &settings)
                .await
                .unwrap(),
            None
        );
        assert_eq!(last()["rollout"]["failed"], "pod a/web-1: its sidecar was restarted after exit code 101");
        settings.bounds.allowed_images = vec!["other".to_owned()];
        assert_eq!(
            rollouts
                .advance_rollout(&policy_with(rollout(), canary_status.clone()), &settings)
                .await
                .unwrap(),
            None
        );
        let stable = json!({"rollout": {"stableImage": "sidecar:1", "phase": "Stable"}});
        assert_eq!(last(), stable, "the previous image is no longer allowed");
        assert_eq!(
            rollouts.advance_rollout(&policy_with(None, canary_status), &settings).await.unwrap(),
            None
        );
        assert_eq!(last(), json!({}), "a policy without a rollout has no rollout status");
    }

    #[tokio::test]
    async fn watch_replay_finds_deleted_canary() {
        let index = Index::default();
        let info = testing::add_policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
        let mut policy = SidecarPolicy::clone(info.policy.as_ref().unwrap());
        policy.spec.injection.rollout = Some(Rollout::default());
        let canary_status =
            json!({"rollout": {"stableImage": "sidecar:0", "nextImage": "sidecar:1", "phase": "Canary"}});
        policy.status = serde_json::from_value(canary_status).unwrap();
        let info = PolicyInfo { policy: Ok(Arc::new(policy)), ..(*info).clone() };

        let terminated = json!({"exitCode": 0, "startedAt": at(7), "finishedAt": at(8)});
        let sidecar = json!({
            "name": "sidecar", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": {"terminated": terminated},
        });
        let pod = json!({
            "metadata": {"name": "job-1", "namespace": "a"},
            "spec": {"initContainers": [{"name": "sidecar", "image": "sidecar:1"}], "containers": []},
            "status": {"phase": "Succeeded", "initContainerStatuses": [sidecar]},
        });
        let listed = json!({"metadata": {"resourceVersion": "5"}, "items": []});
        let server_with_event = |event: Value| {
            testing::mock_api_server(vec![
                ("/api/v1/namespaces/a/pods", listed.clone()),
                ("/api/v1/namespaces/a/pods?watch=5", event),
            ])
        };
        let (client, requests) = server_with_event(json!({"type": "DELETED", "object": pod}));
        let mut rollouts = RolloutManager::new(client);
        let settings = testing::context().settings;
        assert_eq!(rollouts.advance_rollout(&info, &settings).await.unwrap(), Some(POLL_INTERVAL));
        assert!(requests.lock().is_empty(), "no list has it");
        assert_eq!(rollouts.advance_rollout(&info, &settings).await.unwrap(), Some(POLL_INTERVAL));
        let status = requests.lock().last().unwrap().1["status"].clone();
        assert_eq!(status["rollout"]["completedSince"], json!(at(7)));

        (rollouts.client, _) = server_with_event(json!({"kind": "Status", "code": 410, "reason": "Expired"}));
        let next = rollouts.advance_rollout(&info, &settings).await;
        assert_eq!(
            next.unwrap(),
            Some(POLL_INTERVAL),
            "an expired resourceVersion must not block the rollout"
        );
    }
}
