//! The policy controller. For each policy affected by a change, it computes a plan from the watch caches
//! (without I/O), applies the plan and writes the status.
//!
//! Every replica runs the watches, but only the lease holder applies objects, writes status and collects
//! garbage. It stops as soon as it loses the lease. An in-flight write is harmless, because all writes are
//! idempotent.
//!
//! # RBAC permissions
//! The operator needs no wildcard, `escalate` or `bind`: it holds every permission that it grants to pods.
//!
//! | group | resources | verbs | purpose |
//! |---|---|---|---|
//! | sidecar.io | sidecarpolicies, clustersidecarpolicies | get list watch | watches; the webhook's uncached read |
//! | sidecar.io | the status of both | patch | policy status |
//! | (core) | configmaps | get list watch create patch delete | sidecar configuration; read access is delegated to pods by name |
//! | (core) | endpoints | get list watch | delegated to pods if discovery.k8s.io/v1 is unavailable |
//! | discovery.k8s.io | endpointslices | get list watch | delegated to pods; the operator's replicas; named target ports of headless Services |
//! | rbac.authorization.k8s.io | roles, rolebindings | get list watch create patch delete | permissions of injected pods |
//! | (core) | pods, services, namespaces, nodes | get list watch | watches (metadata only for pods and namespaces); IPs of injected pods |
//! | (core) | resourcequotas, limitranges | get list watch | a namespace's CPU and memory constraints |
//! | (core) | services | create patch delete | one Service per key-value group |
//! | gateway.networking.k8s.io | httproutes, grpcroutes, referencegrants | get list watch | routes for captured Services; cross-namespace Service references |
//! | gateway.networking.k8s.io | the status of both route kinds | update | route status |
//! | (core) | pods/eviction | create | only with the chart value eviction.enabled: replacing pods that drifted from their policy |
//! | apps | replicasets | get | finding the Deployment for a problem's Events; eviction |
//! | apps, (core) | statefulsets, daemonsets, replicationcontrollers | get | only with eviction.enabled: checking whether a replacement is expected |
//! | events.k8s.io | events | create patch | Events |
//! | authentication.k8s.io | tokenreviews | create | identity: authenticating a sidecar's token |
//! | authorization.k8s.io | subjectaccessreviews | create | only with the chart value monitoring.authentication.enabled: authorizing metrics scrapes |
//! | admissionregistration.k8s.io | mutatingwebhookconfigurations (its own, by name) | get list watch patch | caBundle; checking that injection is active |
//! | admissionregistration.k8s.io | validatingwebhookconfigurations (its own, by name) | list watch patch | caBundle |
//!
//! In the operator's namespace:
//!
//! | group | resources | verbs | purpose |
//! |---|---|---|---|
//! | (core) | secrets | create | create cannot be restricted by name |
//! | (core) | secrets (webhook certificates, by name) | get list watch update | webhook certificates |
//! | (core) | secrets (identity CA, by name) | get update | identity CA |
//! | coordination.k8s.io | leases | create | create cannot be restricted by name |
//! | coordination.k8s.io | leases (its own, by name) | get patch update | leader election |
//! | apps | deployments (its own, by name) | get | owner reference of the Secret and the Lease |

mod apply;
mod canary;
pub(crate) mod conditions;
mod config_writer;
mod effective;
mod empty_settings;
pub(crate) mod enforced;
mod evict;
pub mod lease;
pub(crate) mod live;
mod mesh;
pub(crate) mod metrics;
mod objects;
mod plan;
pub(crate) mod pod_counts;
mod problem_events;
mod programmed;
mod queue;
mod reconcile;
mod reports;
mod rollout;
mod route_status;
mod route_status_writer;
mod sidecar_bypass;
mod status;
mod status_patch;
mod status_poller;
mod sweep;
#[cfg(test)]
pub(crate) mod testing;

use std::{collections::HashMap, sync::Arc, time::Duration};

use operator_diagnosis::errors::format_error_chain;
use operator_injection::index::Index;
pub use plan::{OperatorInstallation, PlanContext};
pub use reconcile::Reconciler;
use tokio::{
    sync::{Mutex, watch},
    task::JoinSet,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;
use tracing::{debug, field::display, info, warn};

use queue::{Job, JobQueue};
use reconcile::{JobResult, ReconcileError};
use sweep::GarbageCollector;

/// Field manager for the controller's server-side apply requests.
pub(crate) const FIELD_MANAGER: &str = "sidecar-operator";

/// Delay before a job starts, so that one job handles a burst of changes.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(100);

/// Delay between a configuration change and polling the sidecars. Sidecars normally load a new configuration
/// within two seconds.
const SIDECAR_POLL_DELAY: Duration = Duration::from_secs(5);

/// Delay between a poll that finds symptoms and their diagnosis, so that one covers several policies.
const DIAGNOSIS_DELAY: Duration = Duration::from_secs(5);

/// Delay between a policy change and the eviction of its pods, if enabled. One edit is often followed by
/// another.
const EVICTION_DELAY: Duration = Duration::from_secs(20);

/// Delay between a change and the route status update. It batches changes to the many objects that route
/// status depends on.
const ROUTE_STATUS_DELAY: Duration = Duration::from_millis(500);

/// Timeout for one job, which makes only a handful of API requests.
const JOB_TIMEOUT: Duration = Duration::from_secs(60);

/// Initial delay of the exponential backoff for a failing job.
const INITIAL_JOB_BACKOFF: Duration = Duration::from_secs(1);
const MAX_JOB_BACKOFF: Duration = Duration::from_secs(60);

/// Runs the controller whenever `leading` is true, until `shutdown` is canceled.
pub async fn run(
    reconciler: Arc<Reconciler>,
    mut leading: watch::Receiver<bool>,
    shutdown: CancellationToken,
) {
    let index = Arc::clone(&reconciler.index);
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            changed = leading.wait_for(|leading| *leading) => if changed.is_err() { return },
            () = discard_pending_work(&index) => {}
        }
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = index.wait_until_synced() => {}
        }
        info!("became leader; starting the controller");
        index.work_queue.take_now();
        reconciler.reset();
        index.requeue_all();
        tokio::select! {
            () = shutdown.cancelled() => return,
            _ = leading.wait_for(|leading| !*leading) => info!("lost leadership; stopping the controller"),
            () = run_as_leader(&reconciler) => return,
        }
    }
}

/// Discards queued work while another replica is the leader. A new leader reconciles everything anyway.
async fn discard_pending_work(index: &Index) {
    loop {
        index.work_queue.take().await;
    }
}

/// Runs jobs as they become due, never two instances of the same job concurrently. Dropping the future aborts
/// all running jobs.
async fn run_as_leader(reconciler: &Arc<Reconciler>) {
    let mut jobs = JobQueue::default();
    let mut tasks: JoinSet<CompletedJob> = JoinSet::new();
    let mut failures: HashMap<Job, u32> = HashMap::new();
    let sweeper = Arc::default();
    loop {
        tokio::select! {
            job = jobs.next() => {
                tasks.spawn(run_job(Arc::clone(reconciler), job, Arc::clone(&sweeper)));
            }
            Some(completed) = tasks.join_next() => {
                let CompletedJob { job, result, elapsed } = match completed {
                    Ok(completed) => completed,
                    // A panic is a bug. Propagate it so that the process exits and another replica takes
                    // over.
                    Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                    Err(_) => continue,
                };
                jobs.finish(&job, result.is_err(), elapsed);
                if let Job::Reconcile(key) = &job {
                    if reconciler.needs_eviction_pass(key) {
                        jobs.schedule(Job::Evict(key.clone()), EVICTION_DELAY);
                    }
                    if let Some(key) = reconciler.rollout_owner_key(key) {
                        jobs.schedule(Job::Rollout(key), Duration::ZERO);
                    }
                }
                if let Job::PollSidecars(key) = &job
                    && reconciler.has_symptoms(key)
                {
                    jobs.schedule(Job::Diagnose(key.namespace.clone()), DIAGNOSIS_DELAY);
                }
                match result {
                    Ok(requeue) => { failures.remove(&job); if let Some(delay) = requeue {
                            jobs.schedule(job, delay);
                        }
                    }
                    Err(error) => {
                        log_job_failure(&job, &error);
                        let failure_count = failures.entry(job.clone()).or_insert(0);
                        let delay = INITIAL_JOB_BACKOFF.saturating_mul(1 << (*failure_count).min(6)).min(MAX_JOB_BACKOFF);
                        *failure_count += 1;
                        jobs.schedule(job, delay);
                    }
                }
            }
            pending = reconciler.index.work_queue.take() => {
                for key in pending.policies {
                    if reconciler.take_mesh_change(&key) {
                        jobs.schedule(Job::WriteConfig(key.clone()), DEBOUNCE_DELAY);
                    }
                    jobs.schedule(Job::Reconcile(key), DEBOUNCE_DELAY);
                }
                for key in pending.statuses_to_verify {
                    if !reconciler.has_desired_status(&key) {
                        jobs.schedule(Job::Reconcile(key), DEBOUNCE_DELAY);
                    }
                }
                for key in pending.policies_to_poll {
                    jobs.schedule(Job::PollSidecars(key), SIDECAR_POLL_DELAY);
                }
                if pending.needs_route_sync {
                    jobs.schedule(Job::RouteStatus, ROUTE_STATUS_DELAY);
                }
                if pending.needs_garbage_collection {
                    jobs.schedule(Job::CollectGarbage, DEBOUNCE_DELAY);
                }
            }
        }
    }
}

struct CompletedJob {
    job: Job,
    /// The job's outcome. On success, it says when to run the job again.
    result: JobResult,
    elapsed: Duration,
}

async fn run_job(
    reconciler: Arc<Reconciler>,
    job: Job,
    sweeper: Arc<Mutex<GarbageCollector>>,
) -> CompletedJob {
    let started_at = Instant::now();
    let work = async {
        match &job {
            Job::Reconcile(key) => reconciler.reconcile(key).await,
            Job::WriteConfig(key) => reconciler.write_config(key).await,
            Job::PollSidecars(key) => reconciler.poll_sidecars(key).await,
            Job::Diagnose(namespace) => reconciler.publish_problems(namespace).await,
            Job::Evict(key) => reconciler.run_eviction_pass(key).await,
            Job::Rollout(key) => reconciler.advance_rollout(key).await,
            Job::RouteStatus => reconciler.update_route_statuses().await,
            Job::CollectGarbage => reconciler.sweep(&mut *sweeper.lock().await).await,
        }
    };
    let result = timeout(JOB_TIMEOUT, work).await.unwrap_or(Err(ReconcileError::TimedOut));
    CompletedJob { job, result, elapsed: started_at.elapsed() }
}

fn log_job_failure(job: &Job, error: &ReconcileError) {
    let (policy, failure) = match job {
        Job::Reconcile(key) => (Some(key), "failed to apply policy"),
        Job::WriteConfig(key) => (Some(key), "failed to write the configuration"),
        Job::PollSidecars(key) => (Some(key), "failed to look up the IPs of the policy's pods"),
        Job::Diagnose(_) => (None, "failed to read a namespace for the Events about its problems"),
        Job::Evict(key) => (Some(key), "failed to evict pod"),
        Job::Rollout(key) => (Some(key), "failed to advance image rollout"),
        Job::RouteStatus => (None, "failed to update route status"),
        Job::CollectGarbage => (None, "failed to delete some unused objects"),
    };
    let policy = policy.map(display);
    let cause = format_error_chain(error);
    if error.is_namespace_terminating() {
        debug!(policy, error = cause, "{failure}; retrying");
    } else {
        warn!(policy, error = cause, "{failure}; retrying");
    }
}
