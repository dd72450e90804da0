//! Runs the commands of the getting started guide.

use anyhow::{Context, Result, ensure};
use e2e::{Operator, with_exclusive_cluster};
use serde_json::Value;

const PAGE: &str = include_str!("../../../docs/getting-started.md");

/// Extracts the shell blocks of a page, in order.
fn extract_shell_blocks(page: &str) -> String {
    let blocks = page.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    blocks.collect::<Vec<_>>().join("\n")
}

#[tokio::test]
async fn getting_started_commands_work() -> Result<()> {
    with_exclusive_cluster("getting-started", async |ns| {
        Operator::new(&ns.cluster).uninstall().await?;
        let output = ns.cluster.shell_with_plugin(&extract_shell_blocks(PAGE)).await?.require_success()?;
        let reports = output.stdout.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let loads: Vec<Value> = reports.filter(|line| line["requests"].is_u64()).collect();
        let [plain, balanced, rolled] = &loads[..] else {
            anyhow::bail!("expected three load reports, found {}: {}", loads.len(), output.stdout);
        };
        for load in [plain, balanced, rolled] {
            ensure!(load["failed"] == 0, "requests failed: {load}");
        }
        let plain_counts = plain["backends"].as_object().context("the report has no per-backend counts")?;
        ensure!(plain_counts.len() == 1, "one connection without a sidecar should reach one pod: {plain}");
        let backend_counts =
            balanced["backends"].as_object().context("the report has no per-backend counts")?;
        ensure!(backend_counts.len() == 3, "expected three backends: {balanced}");
        for (backend, requests) in backend_counts {
            let requests = requests.as_u64().unwrap_or_default();
            ensure!((60..=140).contains(&requests), "{backend} served {requests} of 300");
        }
        let stdout = &output.stdout;
        let is_encrypted =
            |line: &str| ["pod/client", "deploy/backend", "mTLS"].iter().all(|cell| line.contains(cell));
        ensure!(stdout.lines().any(is_encrypted), "`edges` shows no call over mutual TLS: {stdout}");
        Ok(())
    })
    .await
}
