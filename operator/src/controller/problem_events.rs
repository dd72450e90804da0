//! Publishes the start and the end of each problem as Events on its workloads. A namespace is diagnosed only after
//! a poll has found symptoms in it, and then until its problems have ended.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use crds::{diagnosis::Code, names::ADMIN_PORT};
use futures::{StreamExt, stream};
use itertools::Itertools;
use k8s_openapi::{
    api::{
        apps::v1::ReplicaSet,
        core::v1::{ObjectReference, Pod},
    },
    jiff::{SignedDuration, Timestamp},
};
use kube::{
    Api, Client, Resource, ResourceExt,
    api::ListParams,
    runtime::events::{Event, Recorder, Reporter},
};
use operator_diagnosis::{
    diagnosis::{ClusterObjects, EVENT_REPORTER, Problem, diagnose},
    errors::format_error_chain,
    listing::visit_all,
    traffic::{MeshSurvey, SurveyedPod, fold_edges, merge_edges},
};
use operator_injection::index::Index;
use parking_lot::Mutex;
use tracing::warn;

use super::{
    apply::is_namespace_terminating,
    live::is_pod_address,
    status_poller::{POLL_INTERVAL, query_sidecar},
};

/// A namespace gets this many Events about starts in each [`RATE_WINDOW`], and one about the end of each.
const MAX_STARTS: usize = 30;
const RATE_WINDOW: SignedDuration = SignedDuration::from_mins(10);
const MAX_OPEN_PROBLEMS: usize = 100;
const MAX_WORKLOADS_PER_PROBLEM: usize = 5;
/// Maximum number of a namespace's sidecars that are queried.
const MAX_SIDECARS: usize = 100;
const MAX_CONCURRENT_QUERIES: usize = 16;

pub(super) struct ProblemEvents {
    client: Client,
    reporter: Reporter,
    pub(super) logs: Mutex<HashMap<String, ProblemLog>>,
}

/// The published problems of one namespace. Does no I/O.
#[derive(Default)]
pub(super) struct ProblemLog {
    /// By title.
    open: BTreeMap<String, OpenProblem>,
    recent_starts: Vec<Timestamp>,
}

struct OpenProblem {
    /// The diagnosis with the most failed calls.
    worst: Problem,
    since: Timestamp,
    objects: Vec<ObjectReference>,
}

/// The controllers of the pods, by the name that problems have for them.
type Owners = HashMap<String, ObjectReference>;

impl ProblemEvents {
    pub(super) fn new(client: Client, instance: String) -> Self {
        let reporter = Reporter { controller: EVENT_REPORTER.to_owned(), instance: Some(instance) };
        Self { client, reporter, logs: Mutex::default() }
    }

    /// Diagnoses a namespace, and publishes what has changed. Returns when to do so again.
    pub(super) async fn update(&self, namespace: &str, index: &Index) -> kube::Result<Option<Duration>> {
        let (survey, owners) = self.survey(namespace, index).await?;
        let now = Timestamp::now();
        let problems =
            diagnose(&survey, &fold_edges(&merge_edges(&survey)), Some(&ClusterObjects::default()), now);
        let mut log = self.logs.lock().remove(namespace).unwrap_or_default();
        let events = log.update(namespace, &problems, &owners, now);
        let is_active = !(log.open.is_empty() && log.recent_starts.is_empty());
        self.logs.lock().extend(is_active.then(|| (namespace.to_owned(), log)));
        for (event, object) in events {
            // A reused recorder would repeat its first note for the same reason.
            let recorder = Recorder::new(self.client.clone(), self.reporter.clone());
            if let Err(error) = recorder.publish(&event, &self.find_workload(object).await).await
                && !is_namespace_terminating(&error)
                && !matches!(&error, kube::Error::Api(status) if status.is_not_found())
            {
                warn!(
                    namespace,
                    error = format_error_chain(&error),
                    "failed to publish an Event about a problem"
                );
            }
        }
        Ok(is_active.then_some(POLL_INTERVAL))
    }

    async fn survey(&self, namespace: &str, index: &Index) -> kube::Result<(MeshSurvey, Owners)> {
        let mut survey = MeshSurvey::default();
        let mut owners = Owners::new();
        let add_pod = |pod: Pod| {
            let (owner, phase) =
                (owner_of(&pod), pod.status.as_ref().and_then(|status| status.phase.clone()));
            let pod = SurveyedPod::new(pod);
            match phase.as_deref() {
                // The callee of a failed Job knows only its account.
                Some("Failed") => _ = owners.insert(format!("sa/{}", pod.account_name()), owner),
                Some("Succeeded") => {}
                _ => {
                    owners.insert(pod.workload.name.clone(), owner);
                    survey.pods.push(pod);
                }
            }
        };
        visit_all(
            &Api::namespaced(self.client.clone(), namespace),
            ListParams::default().match_any(),
            add_pod,
        )
        .await?;
        survey.set_policies(namespace, &index.effective_policies(namespace));
        survey.list_services(&self.client, Some(namespace)).await?;

        let polled: Vec<Arc<_>> = index.sidecar_reports.values_in(namespace);
        let statuses = polled.iter().flat_map(|reports| reports.by_pod.values());
        let suspects: HashSet<_> =
            statuses.filter(|status| status.has_symptoms).map(|status| &status.pod).collect();
        // A callee also counts retries and a cache's probes, so its callers are asked what their applications saw.
        let may_call = |pod: &SurveyedPod| !suspects.is_empty() && pod.mesh.capture.is_some();
        let pods = survey.pods.iter_mut().filter(|pod| suspects.contains(&pod.name) || may_call(pod));
        let pods = pods.sorted_by_key(|pod| !suspects.contains(&pod.name)).take(MAX_SIDECARS);
        stream::iter(pods).for_each_concurrent(MAX_CONCURRENT_QUERIES, query).await;
        Ok((survey, owners))
    }

    /// Replaces a ReplicaSet with its Deployment.
    async fn find_workload(&self, object: ObjectReference) -> ObjectReference {
        let ObjectReference { kind: Some(kind), namespace: Some(namespace), name: Some(name), .. } = &object
        else {
            return object;
        };
        let sets = Api::<ReplicaSet>::namespaced(self.client.clone(), namespace);
        let set = if kind == "ReplicaSet" { sets.get_metadata(name).await.ok() } else { None };
        set.map_or(object, |set| owner_of(&set))
    }
}

async fn query(pod: &mut SurveyedPod) {
    let Some(address) = pod.ips.first().copied().filter(|address| is_pod_address(*address)) else { return };
    let reports = query_sidecar(SocketAddr::new(address, ADMIN_PORT), pod.mesh.capture.is_some()).await;
    let (status, report) = reports.unzip();
    pod.problems = status.iter().flat_map(|status| status.problems()).collect();
    pod.status = Some(status.ok_or_else(|| "no response".to_owned()));
    pod.report = report.flatten();
}

/// Returns an object's controller, or else the object. `kubectl describe` finds Events by their object's UID.
fn owner_of(object: &impl Resource<DynamicType = ()>) -> ObjectReference {
    let mut reference = object.object_ref(&());
    if let Some(owner) =
        object.owner_references().iter().find(|owner| owner.controller == Some(true)).cloned()
    {
        (reference.api_version, reference.kind) = (Some(owner.api_version), Some(owner.kind));
        (reference.name, reference.uid) = (Some(owner.name), Some(owner.uid));
    }
    reference
}

impl ProblemLog {
    /// Returns the Events for the problems that have begun or ended. One that exceeds a limit waits for a later call.
    fn update(
        &mut self,
        namespace: &str,
        problems: &[Problem],
        owners: &Owners,
        now: Timestamp,
    ) -> Vec<(Event, ObjectReference)> {
        let (silences, problems): (Vec<_>, Vec<_>) =
            problems.iter().partition(|problem| problem.code == Code::NoReport);
        let has_ended = |title: &String, open: &mut OpenProblem| {
            problems.iter().all(|problem| problem.title != *title)
                && silences.iter().all(|silence| silence.workloads.is_disjoint(&open.worst.workloads))
        };
        let mut events = Vec::new();
        for (_, OpenProblem { worst, since, objects }) in self.open.extract_if(.., has_ended) {
            let lasted = SignedDuration::from_secs(now.duration_since(since).as_secs());
            events.extend(objects.into_iter().map(|object| (worst.to_event(Some(lasted)), object)));
        }
        let mut postponed = 0;
        self.recent_starts.retain(|time| now.duration_since(*time) < RATE_WINDOW);
        for problem in problems {
            let is_full = self.open.len() >= MAX_OPEN_PROBLEMS;
            let new = || OpenProblem { worst: problem.clone(), since: now, objects: Vec::new() };
            let open = self.open.entry(problem.title.clone()).or_insert_with(new);
            if problem.failed_calls > open.worst.failed_calls {
                open.worst = problem.clone();
            }
            // A problem can spread to further workloads.
            let own = problem.workloads.iter().filter(|workload| workload.namespace == namespace);
            for object in own.filter_map(|workload| owners.get(&workload.name)) {
                if open.objects.contains(object) || open.objects.len() >= MAX_WORKLOADS_PER_PROBLEM {
                    continue;
                }
                if is_full || self.recent_starts.len() >= MAX_STARTS {
                    postponed += 1;
                    break;
                }
                self.recent_starts.push(now);
                open.objects.push(object.clone());
                events.push((problem.to_event(None), object.clone()));
            }
            if open.objects.is_empty() {
                self.open.remove(&problem.title);
            }
        }
        if postponed > 0 {
            warn!(namespace, postponed, "too many problems for Events; run kubectl sidecar check");
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use operator_diagnosis::traffic::Peer;

    use super::*;

    fn problem(code: Code, name: &str, failed_calls: u64) -> Problem {
        let peer = |name: &str| Peer { namespace: "shop".to_owned(), name: name.to_owned(), account: None };
        let mut problem =
            Problem::new(code, &peer(name), format!("{failed_calls} failed in the last minute"), "repair it");
        (problem.workloads, problem.failed_calls) = ([peer("deploy/web")].into(), failed_calls);
        problem
    }

    fn update(log: &mut ProblemLog, minute: i64, problems: &[Problem]) -> Vec<String> {
        let owner = |name: &str| {
            (name.to_owned(), ObjectReference { name: Some(name.to_owned()), ..Default::default() })
        };
        let owners = ["deploy/web", "job/late"].map(owner).into();
        let events = log.update("shop", problems, &owners, Timestamp::from_second(60 * minute).unwrap());
        events.into_iter().map(|(event, _)| format!("{}: {}", event.reason, event.note.unwrap())).collect()
    }

    #[test]
    fn problem_starts_once_and_ends_with_its_worst_minute() {
        let log = &mut ProblemLog::default();
        let failing = |count| [problem(Code::ServerErrors, "svc/cart", count)];
        assert_eq!(
            update(log, 0, &failing(3)),
            ["ServerErrors: cart is failing. 3 failed within a minute. Fix: Repair it."]
        );
        assert!(update(log, 1, &failing(9)).is_empty() && update(log, 2, &failing(1)).is_empty());
        assert!(update(log, 3, &[problem(Code::NoReport, "deploy/web", 0)]).is_empty(), "silence is no end");
        assert_eq!(
            update(log, 4, &[]),
            ["ProblemEnded: cart is failing. Ended after 4m. 9 failed within a minute. Fix: Repair it."]
        );
    }

    #[test]
    fn workload_that_is_affected_later_gets_events_too() {
        let log = &mut ProblemLog::default();
        let mut problems = [problem(Code::ServerErrors, "svc/cart", 1)];
        assert_eq!(update(log, 0, &problems).len(), 1);
        problems[0].workloads.insert(Peer {
            namespace: "shop".to_owned(),
            name: "job/late".to_owned(),
            account: None,
        });
        assert_eq!([update(log, 1, &problems).len(), update(log, 2, &[]).len()], [1, 2]);
    }

    #[test]
    fn starts_beyond_rate_limit_wait() {
        let log = &mut ProblemLog::default();
        let problems: Vec<_> =
            (0..40).map(|index| problem(Code::ServerErrors, &format!("svc/s{index}"), 1)).collect();
        assert_eq!([0, 9, 10].map(|minute| update(log, minute, &problems).len()), [30, 0, 10]);
        assert_eq!(update(log, 11, &[]).len(), 40, "every start has its end");
    }
}
