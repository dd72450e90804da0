//! Detects that the application has exited. A sidecar that runs as a regular container must then exit too, or
//! the pod would never complete. The sidecar learns of the exit from `POST /quit` or from the pod's status.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kube::{Api, runtime::watcher};
use sidecar_core::kubernetes::{Cluster, WatchUpdate, watch_objects};
use tokio_util::sync::CancellationToken;

use super::ObjectName;

/// Cancels `app_exited` once all other containers in the pod have terminated and will not be restarted.
pub(super) async fn watch_pod(cluster: Arc<Cluster>, pod: ObjectName, app_exited: CancellationToken) {
    let ObjectName { namespace, name } = pod;
    let watch_config = watcher::Config::default().fields(&format!("metadata.name={name}"));
    let api = |client| Api::<Pod>::namespaced(client, &namespace);
    let mut events =
        watch_objects(&cluster, format!("Pod {namespace}/{name}"), api, watch_config, |pod| app_state(&pod));
    loop {
        let WatchUpdate::Objects(states) = events.next().await else { continue };
        match states.into_values().next() {
            Some(AppState::Exited) => return app_exited.cancel(),
            Some(AppState::AlwaysRestarted) => return,
            Some(AppState::Running) | None => {}
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AppState {
    Running,
    Exited,
    /// The pod's containers are always restarted, so the application never exits for good.
    AlwaysRestarted,
}

fn app_state(pod: &Pod) -> AppState {
    let Some(spec) = &pod.spec else { return AppState::Running };
    let restarts_on_failure = match spec.restart_policy.as_deref() {
        Some("Never") => false,
        Some("OnFailure") => true,
        _ => return AppState::AlwaysRestarted,
    };
    let statuses =
        pod.status.as_ref().and_then(|status| status.container_statuses.as_deref()).unwrap_or_default();
    let has_exited = |name: &str| {
        let status = statuses.iter().find(|status| status.name == name);
        let terminated = status.and_then(|status| status.state.as_ref()?.terminated.as_ref());
        terminated.is_some_and(|terminated| terminated.exit_code == 0 || !restarts_on_failure)
    };
    let mut app_containers =
        spec.containers.iter().filter(|container| container.name != crds::names::SIDECAR_CONTAINER);
    if app_containers.all(|container| has_exited(&container.name)) {
        AppState::Exited
    } else {
        AppState::Running
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn app_state_for(restart_policy: &str, containers: &[(&str, Option<i32>)]) -> AppState {
        let names: Vec<_> = containers.iter().map(|(name, _)| json!({"name": name})).collect();
        let status = |(name, code): &(&str, Option<i32>)| {
            let state = code.map_or(json!({"running": {}}), |code| json!({"terminated": {"exitCode": code}}));
            json!({"name": name, "state": state, "image": "", "imageID": "", "ready": true, "restartCount": 0})
        };
        let statuses: Vec<_> = containers.iter().map(status).collect();
        let pod = json!({
            "spec": {"restartPolicy": restart_policy, "containers": names}, "status": {"containerStatuses": statuses},
        });
        app_state(&serde_json::from_value(pod).unwrap())
    }

    #[test]
    fn exited_once_no_container_will_restart() {
        for (restart_policy, containers, expected) in [
            ("Never", &[("sidecar", None), ("app", None)][..], AppState::Running),
            ("Never", &[("sidecar", None), ("app", Some(1))], AppState::Exited),
            ("Never", &[("sidecar", None), ("app", Some(0)), ("next", None)], AppState::Running),
            ("OnFailure", &[("sidecar", None), ("app", Some(1))], AppState::Running),
            ("OnFailure", &[("sidecar", None), ("app", Some(0))], AppState::Exited),
            ("Always", &[("sidecar", None), ("app", Some(0))], AppState::AlwaysRestarted),
        ] {
            assert_eq!(
                app_state_for(restart_policy, containers),
                expected,
                "{restart_policy} {containers:?}"
            );
        }
        let unknown = json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "app"}]}});
        assert_eq!(app_state(&serde_json::from_value(unknown).unwrap()), AppState::Running);
    }
}
