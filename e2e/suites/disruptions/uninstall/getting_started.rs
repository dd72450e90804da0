//! Runs the commands that a new user pastes: the tutorial, the README, the chart's notes and the examples.

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, Operator, examples, with_exclusive_cluster};
use serde_json::Value;

const PAGE: &str = include_str!("../../../../docs/start/getting-started.md");
const README: &str = include_str!("../../../../README.md");

/// Extracts the shell blocks of a page, in order.
fn extract_shell_blocks(page: &str) -> String {
    let blocks = page.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    blocks.collect::<Vec<_>>().join("\n")
}

#[tokio::test]
async fn getting_started_commands_work() -> Result<()> {
    with_exclusive_cluster("getting-started", async |ns| {
        examples::load_demo_image(&ns.cluster).await?;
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
        ensure!(stdout.contains("fwd-status=304"), "the second read missed the cache: {stdout}");
        let expected = ["primary", "standby", "hello"];
        let answers = stdout.lines().filter(|line| expected.contains(line));
        ensure!(answers.eq(expected), "expected both databases and then the shared key: {stdout}");
        let is_encrypted =
            |line: &str| ["pod/client", "deploy/backend", "mTLS"].iter().all(|cell| line.contains(cell));
        ensure!(stdout.lines().any(is_encrypted), "`edges` shows no call over mutual TLS: {stdout}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn readme_commands_work() -> Result<()> {
    with_exclusive_cluster("readme", async |ns| {
        examples::load_demo_image(&ns.cluster).await?;
        let (_, usage) = README.split_once("\n## Install").context("the README has no Install section")?;
        let result = expect_output(&ns.cluster, &extract_shell_blocks(usage), "mTLS").await;
        result.and(delete(&ns.cluster, "namespace my-app").await)
    })
    .await
}

#[tokio::test]
async fn chart_notes_commands_work() -> Result<()> {
    with_exclusive_cluster("notes", async |ns| {
        let get = ["get", "notes", Operator::NAME, "--namespace", Operator::NAMESPACE];
        let notes = ns.cluster.helm(&get).await?.require_success()?.stdout;
        let commands = notes.split("\n\n").find(|paragraph| paragraph.starts_with("kubectl"));
        let result = expect_output(&ns.cluster, commands.context("no commands")?, "It works.").await;
        result.and(delete(&ns.cluster, "namespace sidecar-hello").await)
    })
    .await
}

#[tokio::test]
async fn example_commands_work() -> Result<()> {
    let no_failures = r#""requests":300,"failed":0"#;
    let object = "hello from MinIO";
    // Each example comes with a part of its expected output, and each group with the objects to delete.
    let groups: [(&[(&str, &str)], &str); 3] = [
        (&[("mesh.yaml", "mTLS"), ("http-balancing.yaml", no_failures)], "namespace sidecar-demo"),
        (
            &[
                ("key-value.yaml", r#"{"retries": 3}"#),
                ("inbound.yaml", "200 reports-"),
                ("identity.yaml", "200 web-"),
                ("tls.yaml", "200 web-"),
                ("inject-offline.yaml", "initContainers:"),
            ],
            "namespace orders reports shop secure",
        ),
        (
            &[
                ("storage.yaml", "successfully rolled out"),
                ("s3.yaml", object),
                ("cache-deployment.yaml", object),
                ("cache-group.yaml", "detail=group"),
                ("cluster-policy.yaml", object),
                ("minio.yaml", object),
                ("spark.yaml", "secret/s3 created"),
            ],
            "clustersidecarpolicy/minio namespace/storage namespace/analytics",
        ),
    ];
    with_exclusive_cluster("examples", async |ns| {
        examples::load_demo_image(&ns.cluster).await?;
        for (group, leftovers) in groups {
            let run = async {
                for &(example, expected) in group {
                    let commands = examples::header_commands(example)?;
                    expect_output(&ns.cluster, &commands, expected).await.context(example)?;
                }
                anyhow::Ok(())
            };
            run.await.and(delete(&ns.cluster, leftovers).await)?;
        }
        Ok(())
    })
    .await
}

async fn expect_output(cluster: &Cluster, commands: &str, expected: &str) -> Result<()> {
    let stdout = cluster.shell_with_plugin(commands).await?.require_success()?.stdout;
    ensure!(stdout.contains(expected), "expected {expected:?} in the output: {stdout}");
    Ok(())
}

async fn delete(cluster: &Cluster, objects: &str) -> Result<()> {
    let command = format!("kubectl delete {objects} --ignore-not-found --timeout 5m");
    cluster.shell(&command).await?.require_success().map(drop)
}
