//! Reads the views as a user would: the plugin's commands, the dashboard and the policy's conditions.

use std::{
    env, fs,
    ops::RangeInclusive,
    time::{Duration, SystemTime},
};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use crds::policy::{SidecarPolicy, conditions};
use e2e::Namespace;
use futures::future::try_join_all;
use http_body_util::{BodyExt, Empty};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use testkit::{Process, STEP_TIMEOUT, eventually, python_interpreter, repo_root};
use tokio::{sync::Mutex, time::timeout};

use super::shop::POLICY;

pub(super) const DASHBOARD: &str = "dashboard";
const COMMANDS: [&str; 4] = ["check", "status", "stat", "edges"];
/// The length of the period that a view covers by default.
const LAST_MINUTE: RangeInclusive<Duration> = Duration::from_secs(60)..=Duration::from_secs(70);
const WINDOW: Duration = Duration::from_secs(10);
/// The dashboard reuses a snapshot for four seconds, and may have taken as long to collect it.
const MAX_SNAPSHOT_AGE: Duration = Duration::from_secs(8);
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);
const TAP_LINES: usize = 10;

/// The views of one namespace.
pub(super) struct Views<'a> {
    ns: &'a Namespace,
    dashboard_url: String,
    _dashboard: Process,
}

/// The output of one view.
pub(super) struct Reading {
    /// A subcommand, or [`DASHBOARD`].
    pub(super) view: &'static str,
    /// Null if the output is not JSON.
    pub(super) json: Value,
    pub(super) exit_code: Option<i32>,
    /// The command line and all of its output.
    pub(super) transcript: String,
    /// Bounds the end of the period that the counts cover.
    pub(super) period_end: RangeInclusive<SystemTime>,
    pub(super) period_length: RangeInclusive<Duration>,
}

impl<'a> Views<'a> {
    /// Starts the dashboard.
    pub(super) async fn open(ns: &'a Namespace) -> Result<Self> {
        let log = NamedTempFile::new()?;
        let arguments = [DASHBOARD, "--no-browser", "--port=0", "-n", &ns.name];
        let dashboard = ns.cluster.start_plugin(&arguments, log.path())?;
        let dashboard_url = eventually(STEP_TIMEOUT, "the dashboard prints its URL", async || {
            let output = fs::read_to_string(log.path())?;
            let url = output.lines().find(|line| line.starts_with("http://") && line.ends_with('/'));
            Ok(Some(url.with_context(|| format!("it printed {output:?}"))?.to_owned()))
        })
        .await?;
        Ok(Self { ns, dashboard_url, _dashboard: dashboard })
    }

    /// Reads the dashboard and every command's JSON at the same time.
    pub(super) async fn read_all(&self) -> Result<Vec<Reading>> {
        let commands = try_join_all(COMMANDS.map(|command| self.run(command, &["-o", "json"])));
        let (mut readings, dashboard) = tokio::try_join!(commands, self.read_dashboard())?;
        readings.push(dashboard);
        Ok(readings)
    }

    pub(super) async fn read_text(&self) -> Result<Vec<Reading>> {
        try_join_all(COMMANDS.map(|command| self.run(command, &[]))).await
    }

    /// Runs `stat --window`.
    pub(super) async fn measure(&self) -> Result<Reading> {
        let mut reading =
            self.run("stat", &["--window", &format!("{}s", WINDOW.as_secs()), "-o", "json"]).await?;
        reading.period_end = *reading.period_end.start() + WINDOW..=*reading.period_end.end();
        reading.period_length = WINDOW..=WINDOW;
        Ok(reading)
    }

    /// Reads the cheapest view, which starts no process.
    pub(super) async fn read_dashboard(&self) -> Result<Reading> {
        let started_at = SystemTime::now();
        let url = format!("{}api/snapshot?namespace={}", self.dashboard_url, self.ns.name);
        let (status, body) =
            timeout(SNAPSHOT_TIMEOUT, http_get(&url)).await.context("no snapshot arrived")??;
        ensure!(status == 200, "the dashboard responded with {status}: {body}");
        let json: Value = serde_json::from_str(&body).with_context(|| format!("invalid snapshot: {body}"))?;
        let shown = json!({"problems": json["problems"], "links": json["links"]});
        Ok(Reading {
            view: DASHBOARD,
            json,
            exit_code: None,
            transcript: format!("GET {url}\n{shown}"),
            period_end: started_at - MAX_SNAPSHOT_AGE..=SystemTime::now(),
            period_length: LAST_MINUTE,
        })
    }

    /// Returns the next few lines of a workload's `tap`.
    pub(super) async fn tap(&self, workload: &str) -> Result<Vec<Value>> {
        let tap = format!("kubectl sidecar tap {workload} -o json -n {}", self.ns.name);
        let script = format!("head -n {TAP_LINES} <(timeout 45 {tap})");
        let output = self.ns.cluster.shell_with_plugin(&script).await?;
        ensure!(output.stdout.lines().count() == TAP_LINES, "`{tap}` printed too little: {output:?}");
        let parse = |line: &str| {
            serde_json::from_str::<Value>(line).with_context(|| format!("`{tap}` printed {line}"))
        };
        output.stdout.lines().map(parse).collect()
    }

    pub(super) async fn healthy_condition(&self) -> Result<Option<Condition>> {
        let status = self.ns.api::<SidecarPolicy>().get_opt(POLICY).await?.and_then(|policy| policy.status);
        let mut all = status.into_iter().flat_map(|status| status.conditions);
        Ok(all.find(|condition| condition.type_ == conditions::HEALTHY))
    }

    /// Saves a picture of the dashboard and the commands' text, if DRILL_SCREENSHOTS names a directory.
    pub(super) async fn save_screenshot(&self, name: &str) -> Result<()> {
        /// One browser at a time leaves the other rows enough CPU.
        static BROWSER: Mutex<()> = Mutex::const_new(());
        let Some(directory) = env::var_os("DRILL_SCREENSHOTS") else { return Ok(()) };
        let directory = repo_root().join(directory);
        fs::create_dir_all(&directory)?;
        fs::write(directory.join(format!("{name}.txt")), transcripts(&self.read_text().await?))?;
        let _browser = BROWSER.lock().await;
        let script = format!(
            "hack/install-packages chromium chromium-driver:chromedriver </dev/null
SCREENSHOTS='{}' '{}' -B e2e/suites/protocols/drill_screenshot.py '{}#namespace={}' {name}",
            directory.display(),
            python_interpreter()?.display(),
            self.dashboard_url,
            self.ns.name,
        );
        self.ns.cluster.shell(&script).await?.require_success().map(drop)
    }

    async fn run(&self, command: &'static str, options: &[&str]) -> Result<Reading> {
        let arguments = [&[command, "-n", self.ns.name.as_str()][..], options].concat();
        let started_at = SystemTime::now();
        let output = self.ns.cluster.plugin(&arguments).await?;
        let json: Value = serde_json::from_str(&output.stdout).unwrap_or_default();
        let stdout = if json.is_null() { output.stdout } else { format!("{json}\n") };
        Ok(Reading {
            view: command,
            json,
            exit_code: output.exit_code,
            transcript: format!("$ kubectl sidecar {}\n{stdout}{}", arguments.join(" "), output.stderr),
            period_end: started_at..=SystemTime::now(),
            period_length: LAST_MINUTE,
        })
    }
}

pub(super) fn transcripts(readings: &[Reading]) -> String {
    readings.iter().map(|reading| reading.transcript.as_str()).collect::<Vec<_>>().join("\n")
}

/// Checks every reading. The error lists all that are wrong, followed by the output of all views.
pub(super) fn check_each(readings: &[Reading], check: impl Fn(&Reading) -> Result<()>) -> Result<()> {
    let describe = |reading: &Reading| Some(format!("{}: {:#}", reading.view, check(reading).err()?));
    let failures: Vec<_> = readings.iter().filter_map(describe).collect();
    ensure!(failures.is_empty(), "{}\n\n{}", failures.join("\n"), transcripts(readings));
    Ok(())
}

async fn http_get(url: &str) -> Result<(u16, String)> {
    let client = Client::builder(TokioExecutor::new()).build_http::<Empty<Bytes>>();
    let response = client.get(url.parse()?).await?;
    let status = response.status().as_u16();
    let body = response.into_body().collect().await?.to_bytes();
    Ok((status, String::from_utf8_lossy(&body).into_owned()))
}
