//! Runs one row: a healthy shop, the fault, the diagnosis, the fix and the recovery.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use crds::diagnosis::{Origin, Outcome};
use e2e::{
    Namespace,
    mesh::{ensure_all, matches},
    with_exclusive_cluster, with_namespace,
};
use kube::ResourceExt;
use tokio::sync::OnceCell;

use super::{
    client::{Call, read_calls, summarize},
    counts::{check_other_calls, check_traffic},
    problems::{ExpectedProblem, check_no_problems, check_same_problems, normalize},
    row::{Counted, Diagnosis, Row},
    steps::{Step, current_pods, run_steps},
    views::{Reading, Views, check_each},
    waiting::{hold_during, poll_until},
};

/// The time from the first affected call until every view must be right.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(60);
/// A failed call is reported for up to 70 s.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(85);
/// The operator polls a mesh every 50 s.
const CONDITION_TIMEOUT: Duration = Duration::from_secs(90);
/// The time that a fault may take to reach the client, and the client to make its calls.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(120);
/// The number of calls that the client makes during a fault before the views are compared.
const FAULT_CALLS: usize = 30;
/// The number of those that must be affected. The others may succeed, such as after an ejection.
const AFFECTED_CALLS: usize = 3;
/// The number of calls for which a healthy shop is watched. They take long enough for a long poll to end.
const HEALTHY_CALLS: usize = 80;

struct Judge<'a> {
    name: &'a str,
    row: &'a Row,
    ns: &'a Namespace,
    views: Views<'a>,
}

pub(super) async fn run(name: &str, row: Row) -> Result<()> {
    let scenario = async |ns: &Namespace| {
        load_image(ns).await?;
        run_steps(ns, "setup", &row.setup).await?;
        let judge = Judge { name, row: &row, ns, views: Views::open(ns).await? };
        judge.wait_until_healthy().await.context("before the fault")?;
        match &row.diagnosis {
            Some(diagnosis) => judge.run_incident(diagnosis).await,
            None => judge.run_without_incident().await,
        }
    };
    // The row's name would put the expected words into every problem.
    if row.fix.iter().any(|step| matches!(step, Step::InstallNodeAgent)) {
        Box::pin(with_exclusive_cluster("drill", scenario)).await
    } else {
        Box::pin(with_namespace("drill", scenario)).await
    }
}

impl Judge<'_> {
    async fn run_incident(&self, diagnosis: &Diagnosis) -> Result<()> {
        let incident = Box::pin(async {
            let diagnosed = self.cause_and_diagnose(diagnosis).await.context("during the fault");
            // The picture of a wrong diagnosis is the more useful one.
            diagnosed.and(self.views.save_screenshot(self.name).await)?;
            run_steps(self.ns, "fix", &self.row.fix).await?;
            self.wait_until_healthy().await.context("after the fix")
        });
        if diagnosis.codes.iter().all(|code| code.origin() == Origin::Application) {
            hold_during(async || self.check_no_condition().await, incident).await
        } else {
            incident.await
        }
    }

    async fn cause_and_diagnose(&self, diagnosis: &Diagnosis) -> Result<()> {
        let started_at = SystemTime::now();
        run_steps(self.ns, "fault", &self.row.fault).await?;
        let caused_at = SystemTime::now();
        let deadline =
            self.wait_for_client(started_at, FAULT_CALLS).await?.max(caused_at) + DIAGNOSIS_TIMEOUT;
        let expected = self.expected_problem(diagnosis).await?;
        self.wait_for_views(
            deadline,
            "every view shows the problem",
            |reading| expected.check(reading),
            true,
        )
        .await?;
        let text =
            async { check_each(&self.views.read_text().await?, |reading| expected.check_advice(reading)) };
        let (text, window, tap, condition) =
            tokio::join!(text, self.check_window(), self.check_tap(), self.wait_for_condition(diagnosis));
        let client = self.check_unaffected_client(started_at).await;
        ensure_all([
            ("client", client),
            ("text", text),
            ("window", window),
            ("tap", tap),
            ("condition", condition),
        ])
    }

    async fn run_without_incident(&self) -> Result<()> {
        let started_at = SystemTime::now();
        let stays_healthy = async || {
            check_each(&[self.views.read_dashboard().await?], check_no_problems)?;
            self.check_no_condition().await
        };
        let observation = Box::pin(async {
            run_steps(self.ns, "fault", &self.row.fault).await?;
            self.wait_for_client(started_at, HEALTHY_CALLS).await?;
            let (views, window, tap) = tokio::join!(
                self.check_views(&check_no_problems, true),
                self.check_window(),
                self.check_tap()
            );
            let client = self.check_unaffected_client(started_at).await;
            ensure_all([("client", client), ("views", views), ("window", window), ("tap", tap)])
        });
        let observed = hold_during(stays_healthy, observation).await;
        observed.and(self.views.save_screenshot(self.name).await)
    }

    async fn wait_until_healthy(&self) -> Result<()> {
        let deadline = SystemTime::now() + RECOVERY_TIMEOUT;
        self.wait_for_views(deadline, "no view shows a problem", check_no_problems, false).await?;
        let deadline = SystemTime::now() + CONDITION_TIMEOUT;
        poll_until(deadline, "the policy is healthy", async || self.check_no_condition().await).await
    }

    /// Waits until the client has seen the fault and made `count` calls since. Returns when it first saw it.
    async fn wait_for_client(&self, since: SystemTime, count: usize) -> Result<SystemTime> {
        let Some(outcome) = self.row.client_sees else { return Ok(since) };
        let description = format!("the client's calls end as {outcome:?}");
        poll_until(SystemTime::now() + CLIENT_TIMEOUT, &description, async || {
            let calls = self.calls_since(since).await?;
            let during: Vec<_> = calls.iter().skip_while(|call| call.outcome != outcome).collect();
            let affected = during.iter().filter(|call| call.outcome == outcome).count();
            ensure!(during.len() >= count && affected >= AFFECTED_CALLS, "it saw {}", summarize(&calls));
            Ok(during[0].ended_at)
        })
        .await
    }

    async fn expected_problem<'a>(&'a self, diagnosis: &'a Diagnosis) -> Result<ExpectedProblem<'a>> {
        let pods = match diagnosis.blames_last_pod_of {
            Some(deployment) => current_pods(self.ns, deployment).await?,
            None => Vec::new(),
        };
        Ok(ExpectedProblem {
            diagnosis,
            namespace: &self.ns.name,
            suspects: pods.iter().map(|pod| pod.name_any()).collect(),
            has_failed_calls: self.row.counted != Counted::Nowhere
                && self.row.client_sees != Some(Outcome::Success),
        })
    }

    async fn wait_for_views(
        &self,
        deadline: SystemTime,
        description: &str,
        check: impl Fn(&Reading) -> Result<()>,
        compares_traffic: bool,
    ) -> Result<()> {
        poll_until(deadline, description, async || {
            // The commands are expensive, so they wait for the dashboard, unless a failure needs their output.
            if SystemTime::now() < deadline {
                check(&self.views.read_dashboard().await?)?;
            }
            Box::pin(self.check_views(&check, compares_traffic)).await
        })
        .await
    }

    /// Checks that all views pass `check` and list the same problems.
    async fn check_views(
        &self,
        check: &impl Fn(&Reading) -> Result<()>,
        compares_traffic: bool,
    ) -> Result<()> {
        let readings = self.views.read_all().await?;
        let compares_traffic = compares_traffic && self.row.client_sees.is_some();
        let calls = if compares_traffic { read_calls(self.ns).await? } else { Vec::new() };
        let checked = check_each(&readings, |reading| {
            check(reading)?;
            check_same_problems(reading, &readings[0])?;
            if compares_traffic {
                check_traffic(self.row, reading, &calls)?;
                check_other_calls(self.row, reading)?;
            }
            Ok(())
        });
        if compares_traffic { checked.with_context(|| describe_client(&calls)) } else { checked }
    }

    async fn check_window(&self) -> Result<()> {
        if !matches!(self.row.counted, Counted::InService(_) | Counted::AsDenials(_)) {
            return Ok(());
        }
        let reading = self.views.measure().await?;
        let calls = read_calls(self.ns).await?;
        check_each(&[reading], |reading| check_traffic(self.row, reading, &calls))
            .with_context(|| describe_client(&calls))
    }

    async fn check_tap(&self) -> Result<()> {
        let Some((workload, fields)) = &self.row.tap else { return Ok(()) };
        for line in self.views.tap(workload).await? {
            ensure!(matches(&line, fields), "expected {fields} from {workload}, got {line}");
        }
        Ok(())
    }

    /// Checks that no call has failed, if the fault must not affect the client.
    async fn check_unaffected_client(&self, since: SystemTime) -> Result<()> {
        if self.row.client_sees == Some(Outcome::Success) {
            let calls = self.calls_since(since).await?;
            ensure!(
                calls.iter().all(|call| call.outcome == Outcome::Success),
                "it saw {}",
                summarize(&calls)
            );
        }
        Ok(())
    }

    async fn wait_for_condition(&self, diagnosis: &Diagnosis) -> Result<()> {
        let Some(word) = diagnosis.unhealthy else { return Ok(()) };
        let description = format!("Healthy is False and mentions {word:?}");
        poll_until(SystemTime::now() + CONDITION_TIMEOUT, &description, async || {
            let healthy = self.views.healthy_condition().await?.context("the condition is absent")?;
            ensure!(healthy.status == "False" && normalize(&healthy.message).contains(word), "{healthy:?}");
            Ok(())
        })
        .await
    }

    async fn check_no_condition(&self) -> Result<()> {
        let healthy = self.views.healthy_condition().await?;
        ensure!(healthy.is_none(), "the policy should have no Healthy condition, but has {healthy:?}");
        Ok(())
    }

    async fn calls_since(&self, since: SystemTime) -> Result<Vec<Call>> {
        let mut calls = read_calls(self.ns).await?;
        calls.retain(|call| call.ended_at >= since);
        Ok(calls)
    }
}

fn describe_client(calls: &[Call]) -> String {
    format!("the client has seen {}", summarize(calls))
}

/// Loads the image that has curl and MinIO.
async fn load_image(ns: &Namespace) -> Result<()> {
    static LOADED: OnceCell<()> = OnceCell::const_new();
    let script = "e2e/cluster/control load-images \"$(e2e/demo-image/build)\"";
    let load = || async { ns.cluster.shell(script).await?.require_success().map(drop) };
    LOADED.get_or_try_init(load).await.copied()
}
