//! The client's own record of its calls, which the views must match.

use std::time::SystemTime;

use anyhow::{Context, Result, bail};
use crds::diagnosis::Outcome;
use e2e::Namespace;
use k8s_openapi::{api::core::v1::Pod, jiff::Timestamp};
use kube::{ResourceExt, api::LogParams};

use super::{shop::CLIENT, steps::last_pod};

/// The outcomes that users see, with their fields in `outcomes`.
pub(super) const OUTCOMES: [(Outcome, &str); 6] = [
    (Outcome::Success, "success"),
    (Outcome::ClientError, "clientError"),
    (Outcome::ServerError, "serverError"),
    (Outcome::Abandoned, "abandoned"),
    (Outcome::Refused, "refused"),
    (Outcome::Denied, "denied"),
];

const CURL_TIMED_OUT: u8 = 28;

#[derive(Clone, Copy)]
pub(super) struct Call {
    /// The node runs on this machine, so its clock is the test's.
    pub(super) ended_at: SystemTime,
    pub(super) outcome: Outcome,
    pub(super) seconds: f64,
}

impl Call {
    /// Parses a line of the client's log. The rules here must not come from the product.
    fn parse(line: &str) -> Result<Self> {
        let [time, exit_code, status, seconds] = line.split(' ').collect::<Vec<_>>()[..] else {
            bail!("expected a time, an exit code, a status and a duration");
        };
        let outcome = match (exit_code.parse::<u8>()?, status.parse::<u16>()?) {
            (0, ..400) => Outcome::Success,
            (0, 400..500) => Outcome::ClientError,
            (0, _) => Outcome::ServerError,
            (CURL_TIMED_OUT, _) => Outcome::Abandoned,
            _ => Outcome::Refused,
        };
        Ok(Self { ended_at: time.parse::<Timestamp>()?.into(), outcome, seconds: seconds.parse()? })
    }
}

/// Returns the calls of the client's last pod, oldest first.
pub(super) async fn read_calls(ns: &Namespace) -> Result<Vec<Call>> {
    let pod = last_pod(ns, CLIENT).await?.name_any();
    let parameters =
        LogParams { container: Some("app".to_owned()), timestamps: true, ..LogParams::default() };
    let log = ns.api::<Pod>().logs(&pod, &parameters).await?;
    log.lines().map(|line| Call::parse(line).with_context(|| format!("the client logged {line:?}"))).collect()
}

/// Lists the runs of equal outcomes, such as `12 Success, 30 Abandoned`.
pub(super) fn summarize(calls: &[Call]) -> String {
    let runs = calls.chunk_by(|left, right| left.outcome == right.outcome);
    runs.map(|run| format!("{} {:?}", run.len(), run[0].outcome)).collect::<Vec<_>>().join(", ")
}
