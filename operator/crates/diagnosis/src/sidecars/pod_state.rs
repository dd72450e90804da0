//! What the kubelet reports about a pod and its sidecar container. Does no I/O.

use crds::{
    diagnosis::{Code, Severity, SidecarProblem},
    names::{REDIRECT_CONTAINER, SIDECAR_CONTAINER, annotations},
    pluralize,
};
use k8s_openapi::{
    api::core::v1::{ContainerStatus, Event, Pod},
    jiff::{SignedDuration, Timestamp},
};
use operator_injection::{inject::uninject::INJECTED_VOLUMES, sidecar_report::sanitize};
use serde::Serialize;

use super::SidecarRequest;

/// A pod may be unready for this long while it starts.
const MAX_STARTUP_TIME: SignedDuration = SignedDuration::from_mins(2);
/// A sidecar that runs again is reported for this long. It is the kubelet's longest backoff.
const EXIT_REPORT_TIME: SignedDuration = SignedDuration::from_mins(5);

#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PodState {
    pub is_ready: bool,
    /// The phase, or the reason why a container is waiting.
    pub status: String,
    pub(crate) restarts: i32,
    #[serde(skip)]
    pub is_terminating: bool,
    /// Whether a container cannot start, and whether it is one of ours.
    #[serde(skip)]
    is_blocked: bool,
    #[serde(skip)]
    pub(crate) is_blocked_by_sidecar: bool,
    /// `None` if the pod is ready, or no kubelet has reported on it.
    #[serde(skip)]
    unready_since: Option<Timestamp>,
    #[serde(skip)]
    pub is_sidecar_waiting: bool,
    /// The pod's UID, while the kubelet may still be mounting its volumes.
    #[serde(skip)]
    pub mounting_uid: Option<String>,
    /// The message of a FailedMount event.
    #[serde(skip)]
    pub(crate) mount_failure: Option<String>,
    /// The resource that no node has enough of, if the sidecar requests most of it.
    #[serde(skip)]
    pub(crate) unmet_request: Option<SidecarRequest>,
    #[serde(skip)]
    pub sidecar_exit: Option<SidecarExit>,
}

/// The last time that the sidecar container failed.
#[derive(Debug, Clone)]
pub struct SidecarExit {
    is_out_of_memory: bool,
    code: i32,
    finished_at: Option<Timestamp>,
    is_running_again: bool,
    restarts: i32,
    memory_limit: Option<String>,
}

impl PodState {
    pub fn new(pod: &Pod) -> Self {
        let Some(status) = &pod.status else {
            return Self { status: "Unknown".to_owned(), ..Self::default() };
        };
        let containers = || status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
        let is_terminating = pod.metadata.deletion_timestamp.is_some();
        let blocked = containers().find(|container| {
            let reason = waiting_reason(container).unwrap_or_default();
            reason.ends_with("BackOff") || reason.contains("Err") || reason.starts_with("Invalid")
        });
        let waiting = blocked.into_iter().chain(containers()).find_map(waiting_reason);
        let condition = |kind: &str| status.conditions.iter().flatten().find(|found| found.type_ == kind);
        let has_sandbox = condition("PodReadyToStartContainers").is_some_and(|found| found.status == "True");
        let is_mounting = waiting.is_some() && blocked.is_none() && !has_sandbox && status.pod_ip.is_none();
        let unscheduled = condition("PodScheduled").filter(|condition| condition.status == "False");
        let unmet_request = unscheduled.and_then(|condition| {
            let message = condition.message.as_ref()?;
            SidecarRequest::find_all(pod.spec.as_ref()?).find(|request| {
                request.own > request.others
                    && message.contains(&format!("Insufficient {}", request.resource))
            })
        });
        let ready = condition("Ready").or(unscheduled.filter(|_| unmet_request.is_some()));
        let unready = ready.filter(|condition| condition.status != "True");
        let sidecar = containers().find(|container| container.name == SIDECAR_CONTAINER);
        let phase = is_terminating.then_some("Terminating").or(waiting).or(status.phase.as_deref());
        Self {
            is_ready: ready.is_some() && unready.is_none(),
            status: sanitize(phase.unwrap_or("Unknown")),
            restarts: containers().fold(0, |sum, container| container.restart_count.saturating_add(sum)),
            is_terminating,
            is_blocked: blocked.is_some(),
            is_blocked_by_sidecar: blocked.is_some_and(|container| {
                [SIDECAR_CONTAINER, REDIRECT_CONTAINER].contains(&container.name.as_str())
            }),
            unready_since: unready.and_then(|condition| Some(condition.last_transition_time.as_ref()?.0)),
            is_sidecar_waiting: sidecar
                .map_or(status.phase.as_deref() == Some("Pending"), |sidecar| !is_running(sidecar)),
            mounting_uid: pod.metadata.uid.clone().filter(|_| is_mounting),
            mount_failure: None,
            unmet_request,
            sidecar_exit: sidecar
                .filter(|_| !is_terminating)
                .and_then(|sidecar| SidecarExit::new(pod, sidecar)),
        }
    }

    /// Records a FailedMount event if it keeps this pod from starting. Our own volumes take precedence.
    pub fn add_mount_failure(&mut self, event: &Event) {
        let is_current = self.mounting_uid.is_some() && self.mounting_uid == event.involved_object.uid;
        // A busy kubelet times out on healthy volumes, and retries.
        let message = event.message.as_ref().filter(|text| is_current && !text.contains("timed out waiting"));
        let Some(message) = message else { return };
        let is_ours = INJECTED_VOLUMES.iter().any(|name| message.contains(&format!("volume {name:?}")));
        if is_ours || !self.is_blocked_by_sidecar {
            self.is_blocked = true;
            self.is_blocked_by_sidecar = is_ours;
            self.mount_failure = Some(sanitize(message));
        }
    }

    /// Returns `true` if the pod is not ready, and no longer just starting.
    pub(crate) fn is_stuck(&self, now: Timestamp) -> bool {
        self.is_blocked
            || self.unready_since.is_some_and(|since| now.duration_since(since) > MAX_STARTUP_TIME)
    }

    pub fn is_sidecar_down(&self) -> bool {
        self.sidecar_exit.as_ref().is_some_and(|exit| !exit.is_running_again)
    }

    /// Returns `false` if the pod's state explains why its sidecar does not respond.
    pub(crate) fn should_respond(&self, now: Timestamp) -> bool {
        let is_starting = self.unready_since.is_some() && !self.is_stuck(now);
        let has_exited = self.sidecar_exit.as_ref().is_some_and(|exit| exit.to_problem(now).is_some());
        !(self.is_terminating || self.is_sidecar_waiting || is_starting || has_exited)
    }

    /// Returns why the sidecar does not respond, if the pod's state tells.
    pub fn explain_silence(&self, now: Timestamp) -> Option<String> {
        let exit = self.sidecar_exit.as_ref().and_then(|exit| exit.to_problem(now));
        let exit = exit.map(|problem| problem.to_string());
        exit.or_else(|| {
            (!self.should_respond(now)).then(|| format!("the pod is not ready ({})", self.status))
        })
    }
}

impl SidecarExit {
    fn new(pod: &Pod, container: &ContainerStatus) -> Option<Self> {
        let mut states = container.state.iter().chain(&container.last_state);
        let exit = states.find_map(|state| state.terminated.as_ref())?;
        let is_out_of_memory = exit.reason.as_deref() == Some("OOMKilled");
        let specs =
            pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten().chain(&spec.containers));
        let mut sidecars = specs.filter(|spec| spec.name == SIDECAR_CONTAINER);
        let limit = sidecars.find_map(|spec| spec.resources.as_ref()?.limits.as_ref()?.get("memory"));
        (is_out_of_memory || exit.exit_code != 0).then(|| Self {
            is_out_of_memory,
            code: exit.exit_code,
            finished_at: exit.finished_at.as_ref().map(|time| time.0),
            is_running_again: is_running(container),
            restarts: container.restart_count,
            memory_limit: limit.map(|limit| limit.0.clone()),
        })
    }

    /// Returns `None` if the sidecar has been running again for a while.
    pub fn to_problem(&self, now: Timestamp) -> Option<SidecarProblem> {
        let is_recent = self.finished_at.is_some_and(|time| now.duration_since(time) < EXIT_REPORT_TIME);
        if self.is_running_again && !is_recent {
            return None;
        }
        let restarts = pluralize(self.restarts, "restart", "restarts");
        if self.is_out_of_memory {
            let limit =
                self.memory_limit.iter().map(|limit| format!(" at its limit of {limit}")).collect::<String>();
            let message = format!("the sidecar was OOMKilled{limit} ({restarts})");
            let fix = format!(
                "raise the annotation `{}` or the policy's `injection.resources.limits.memory`, and recreate the pod",
                annotations::MEMORY_LIMIT
            );
            return Some(SidecarProblem::new(Code::OutOfMemory, "the sidecar", message, fix));
        }
        let message = format!("the sidecar exited with status {} ({restarts})", self.code);
        let problem =
            SidecarProblem::new(Code::SidecarCrashing, "the sidecar", message, "read its previous log");
        let severity = if self.is_running_again { Severity::Warning } else { Severity::Error };
        Some(SidecarProblem { severity, ..problem })
    }
}

fn waiting_reason(container: &ContainerStatus) -> Option<&str> {
    container.state.as_ref()?.waiting.as_ref()?.reason.as_deref()
}

fn is_running(container: &ContainerStatus) -> bool {
    container.state.as_ref().is_some_and(|state| state.running.is_some())
}
