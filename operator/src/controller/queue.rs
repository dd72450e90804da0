//! The controller's job queue. Jobs start in the order in which they became due, so none starves. The same
//! job never runs twice concurrently.
//!
//! Concurrency is limited per job kind and per namespace. Namespaces whose last job failed or was slow share
//! one additional limit, so that they cannot take every slot.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    future::pending,
    mem::{Discriminant, discriminant},
    pin::Pin,
    time::Duration,
};

use futures::{
    StreamExt,
    channel::mpsc::{self, UnboundedReceiver, UnboundedSender},
};
use kube::runtime::scheduler::{ScheduleRequest, Scheduler, scheduler};
use operator_injection::index::ObjectKey;
use tokio::time::Instant;

/// A job that takes this long is throttled like a failed job. This covers cases such as a slow admission
/// webhook, which delays every write without failing it.
const SLOW_JOB_THRESHOLD: Duration = Duration::from_secs(10);

/// A unit of controller work: reconciling a policy, polling its sidecars, evicting its pods, advancing its
/// image rollout, or a cluster-wide task.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Job {
    Reconcile(ObjectKey),
    /// Writes only the ConfigMap, after a mesh has changed. A revocation must not wait for reconciles, whose
    /// other writes can hang.
    WriteConfig(ObjectKey),
    PollSidecars(ObjectKey),
    /// Publishes Events for the problems of a namespace.
    Diagnose(String),
    Evict(ObjectKey),
    Rollout(ObjectKey),
    /// Updates the status of all routes.
    RouteStatus,
    CollectGarbage,
}

type JobKind = Discriminant<Job>;

impl Job {
    /// Returns how many jobs of this kind may run concurrently.
    fn max_concurrency(&self) -> usize {
        match self {
            Self::Reconcile(_) | Self::WriteConfig(_) => 8,
            Self::Evict(_) | Self::Diagnose(_) => 4,
            // These jobs spend most of their time waiting for sidecars or pod events, so many can run
            // concurrently.
            Self::PollSidecars(_) | Self::Rollout(_) => 16,
            Self::RouteStatus | Self::CollectGarbage => 1,
        }
    }

    fn namespace(&self) -> &str {
        match self {
            Self::Reconcile(key)
            | Self::WriteConfig(key)
            | Self::PollSidecars(key)
            | Self::Evict(key)
            | Self::Rollout(key) => &key.namespace,
            Self::Diagnose(namespace) => namespace,
            Self::RouteStatus | Self::CollectGarbage => "",
        }
    }
}

/// Tracks jobs from scheduling to completion.
pub(super) struct JobQueue {
    requests: UnboundedSender<ScheduleRequest<Job>>,
    /// Holds at most one entry per job, so its size is bounded by the number of policies.
    scheduled: Pin<Box<Scheduler<Job, UnboundedReceiver<ScheduleRequest<Job>>>>>,
    ready: ReadyQueue,
    running: RunningJobs,
}

impl Default for JobQueue {
    fn default() -> Self {
        let (requests, receiver) = mpsc::unbounded();
        let ready = ReadyQueue::default();
        let running = RunningJobs::default();
        Self { requests, scheduled: Box::pin(scheduler(receiver)), ready, running }
    }
}

impl JobQueue {
    /// Schedules `job` to run after `delay`. If it is already scheduled, the earlier time wins.
    pub(super) fn schedule(&self, job: Job, delay: Duration) {
        // Sending cannot fail, because `self` also owns the receiver.
        let _ =
            self.requests.unbounded_send(ScheduleRequest { message: job, run_at: Instant::now() + delay });
    }

    /// Waits for the next job that may start, and marks it as running.
    pub(super) async fn next(&mut self) -> Job {
        loop {
            if let Some(job) = self.ready.pop_runnable(&self.running) {
                self.running.start(&job);
                return job;
            }
            match self.scheduled.next().await {
                Some(job) => self.ready.push(job),
                None => pending().await,
            }
        }
    }

    pub(super) fn finish(&mut self, job: &Job, failed: bool, elapsed: Duration) {
        self.running.finish(job, failed, elapsed);
    }
}

/// Jobs that are due and waiting for a slot, deduplicated, in one FIFO queue per kind.
#[derive(Default)]
struct ReadyQueue {
    by_kind: HashMap<JobKind, VecDeque<Job>>,
    queued: HashSet<Job>,
}

impl ReadyQueue {
    fn push(&mut self, job: Job) {
        if self.queued.insert(job.clone()) {
            self.by_kind.entry(discriminant(&job)).or_default().push_back(job);
        }
    }

    /// Removes and returns a job that may start now. Among jobs of the same kind, the oldest one is chosen.
    fn pop_runnable(&mut self, running: &RunningJobs) -> Option<Job> {
        let job = self.by_kind.values_mut().find_map(|jobs| {
            // Skip the scan if this kind is at its concurrency limit.
            let position = jobs
                .front()
                .filter(|first| running.has_capacity(first))
                .and_then(|_| jobs.iter().position(|job| running.can_start(job)));
            jobs.remove(position?)
        })?;
        self.queued.remove(&job);
        Some(job)
    }
}

/// The running jobs and, per job kind, the namespaces whose last job failed or was slow.
#[derive(Default)]
struct RunningJobs {
    jobs: HashSet<Job>,
    failing_namespaces: HashMap<JobKind, HashSet<String>>,
}

impl RunningJobs {
    /// Returns `true` if this job's kind is below its concurrency limit.
    fn has_capacity(&self, job: &Job) -> bool {
        let kind = discriminant(job);
        self.jobs.iter().filter(|other| discriminant(*other) == kind).count() < job.max_concurrency()
    }

    /// Returns `true` if `job` is not already running and is within all concurrency limits.
    ///
    /// Each job kind has a fixed number of slots. One namespace may use three quarters of them. Namespaces
    /// whose last job failed may use half of them in total.
    fn can_start(&self, job: &Job) -> bool {
        let kind = discriminant(job);
        let limit = job.max_concurrency();
        let count = |predicate: &dyn Fn(&Job) -> bool| {
            self.jobs.iter().filter(|other| discriminant(*other) == kind && predicate(other)).count()
        };
        self.has_capacity(job)
            && !self.jobs.contains(job)
            && count(&|other| other.namespace() == job.namespace()) < (limit * 3 / 4).max(1)
            && (!self.is_in_failing_namespace(job)
                || count(&|other| self.is_in_failing_namespace(other)) < (limit / 2).max(1))
    }

    fn start(&mut self, job: &Job) {
        self.jobs.insert(job.clone());
    }

    fn finish(&mut self, job: &Job, failed: bool, elapsed: Duration) {
        self.jobs.remove(job);
        let failing = self.failing_namespaces.entry(discriminant(job)).or_default();
        if failed || elapsed >= SLOW_JOB_THRESHOLD {
            failing.insert(job.namespace().to_owned());
        } else {
            failing.remove(job.namespace());
        }
    }

    fn is_in_failing_namespace(&self, job: &Job) -> bool {
        self.failing_namespaces
            .get(&discriminant(job))
            .is_some_and(|namespaces| namespaces.contains(job.namespace()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::{task::JoinSet, time::sleep};

    use super::*;

    fn job(kind: fn(ObjectKey) -> Job, namespace: &str, number: usize) -> Job {
        kind(ObjectKey::new(namespace, number.to_string()))
    }

    /// Starts as many jobs in a namespace as the limits allow, and returns their number.
    fn fill(running: &mut RunningJobs, kind: fn(ObjectKey) -> Job, namespace: &str) -> usize {
        let mut started = 0;
        for number in 0..100 {
            let job = job(kind, namespace, number);
            if running.can_start(&job) {
                running.start(&job);
                started += 1;
            }
        }
        started
    }

    #[tokio::test(start_paused = true)]
    async fn no_policy_starves() {
        const POLICIES: usize = 1000;
        let mut jobs = JobQueue::default();
        let mut tasks = JoinSet::new();
        let mut runs = HashMap::new();
        // The policies span 100 namespaces, and half of them have unresponsive sidecars.
        for number in 0..POLICIES {
            jobs.schedule(job(Job::PollSidecars, &format!("{}", number % 100), number), Duration::ZERO);
        }
        while runs.len() < POLICIES {
            tokio::select! {
                job = jobs.next() => {
                    let run_count = runs.entry(job.clone()).or_insert(0);
                    *run_count += 1;
                    assert!(*run_count < 3, "{job:?} ran three times while {} jobs never ran", POLICIES - runs.len());
                    let is_unresponsive = matches!(&job, Job::PollSidecars(key) if key.name.ends_with(['1', '3', '5', '7', '9']));
                    let elapsed = Duration::from_millis(if is_unresponsive { 2000 } else { 20 });
                    tasks.spawn(async move {
                        sleep(elapsed).await;
                        (job, elapsed)
                    });
                }
                Some(done) = tasks.join_next() => {
                    let (job, elapsed) = done.unwrap();
                    jobs.finish(&job, false, elapsed);
                    jobs.schedule(job, Duration::from_secs(5));
                }
            }
        }
    }

    #[test]
    fn limits_concurrency_per_kind_and_namespace() {
        let mut running = RunningJobs::default();
        assert_eq!(fill(&mut running, Job::Evict, "a"), 3);
        assert_eq!(fill(&mut running, Job::Evict, "b"), 1);
        assert_eq!(fill(&mut running, Job::Reconcile, "a"), 6, "evictions block no other job");
        assert_eq!(fill(&mut running, Job::Reconcile, "b"), 2);
        assert!(!running.can_start(&job(Job::Reconcile, "c", 0)), "at most eight run concurrently");
        let first = job(Job::Reconcile, "a", 0);
        running.finish(&first, false, Duration::ZERO);
        assert!(running.can_start(&first) && running.can_start(&Job::CollectGarbage));
        running.start(&Job::CollectGarbage);
        assert!(!running.can_start(&Job::CollectGarbage), "a job never runs twice concurrently");
    }

    #[test]
    fn failing_namespaces_share_half_the_slots() {
        let mut running = RunningJobs::default();
        for (namespace, failed, elapsed) in [("a", true, Duration::ZERO), ("b", false, SLOW_JOB_THRESHOLD)] {
            let job = job(Job::Reconcile, namespace, 0);
            running.start(&job);
            running.finish(&job, failed, elapsed);
        }
        assert_eq!(fill(&mut running, Job::Reconcile, "a") + fill(&mut running, Job::Reconcile, "b"), 4);
        assert_eq!(fill(&mut running, Job::Reconcile, "c"), 4);
        running.finish(&job(Job::Reconcile, "c", 0), false, Duration::ZERO);
        assert!(!running.can_start(&job(Job::Reconcile, "b", 50)));
        running.finish(&job(Job::Reconcile, "a", 0), false, Duration::ZERO);
        assert!(running.can_start(&job(Job::Reconcile, "a", 50)), "the namespace has recovered");
    }
}
