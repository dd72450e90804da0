//! Spark jobs in cluster mode, set up as in the deploy/ examples. The driver and executors access MinIO
//! through their sidecars.

mod application;
mod as_proxy;
mod job;
mod keys;
mod long;
mod members;
mod spark_operator;
mod tables;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use crds::names::{ADMIN_PORT, annotations};
use e2e::{Namespace, with_exclusive_cluster};
use k8s_openapi::api::core::v1::Pod;
use kube::{ResourceExt, api::DeleteParams};
use serde_json::json;
use testkit::{eventually, injected_sidecar};

use crate::job::{SparkFixture, WordCountJob};

const CACHE_HITS_SERIES: &str = "sidecar_http_cache_requests_total{listener=\"minio\",result=\"Hit\"}";
const JOB_TIMEOUT: Duration = Duration::from_secs(600);

#[tokio::test]
async fn job_survives_server_and_executor_kills() -> Result<()> {
    with_exclusive_cluster("spark", async |ns| {
        SparkFixture::run(ns, async |spark| {
            let stop_file = "/tmp/stop";
            let job = WordCountJob { name: "killed", rounds: 2, stop_file: Some(stop_file) };
            spark.prevent_server_restarts().await?;
            let disrupt = async {
                eventually(JOB_TIMEOUT, "the first round finishes", async || {
                    Ok((!spark.results(job.name).await?.is_empty()).then_some(()))
                })
                .await?;
                let no_grace_period = DeleteParams::default().grace_period(0);
                spark.storage.api::<Pod>().delete("minio-1", &no_grace_period).await?;
                ns.api::<Pod>().delete("killed-exec-1", &no_grace_period).await?;
                // The job must not end before Spark has replaced the executor.
                eventually(JOB_TIMEOUT, "the replacement executor runs a task", async || {
                    let log = ns.logs("killed-driver", "spark-kubernetes-driver").await?;
                    let is_done =
                        |line: &str| line.contains("Finished task") && line.contains("(executor 3)");
                    Ok(log.lines().any(is_done).then_some(()))
                })
                .await?;
                ns.kubectl(&["exec", "killed-driver", "--", "touch", stop_file], "")
                    .await?
                    .require_success()
                    .map(drop)
            };
            let (job_result, disrupt_result) = tokio::join!(spark.submit(&job), disrupt);
            disrupt_result.and(job_result)?;
            spark.ensure_server_is_down("minio-1").await?;

            let results = spark.results(job.name).await?;
            let is_correct = results.len() >= 3 && results.iter().all(|words| *words == spark.total_words);
            ensure!(is_correct, "each round should count all words: {results:?}");
            let pods = ns.pods("spark-role").await?;
            ensure!(pods.len() >= 3, "expected a driver, an executor and a replacement executor");
            for pod in &pods {
                injected_sidecar(pod)?;
                let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
                ensure!(phase == Some("Succeeded"), "{} is {phase:?}", pod.name_any());
                ensure!(pod.annotations().contains_key(annotations::INJECTION_DECISION));
            }
            Ok(())
        })
        .await
    })
    .await
}

/// Waits until one of the job's executors has a cache hit.
async fn wait_for_cache_hit(ns: &Namespace, job: &WordCountJob) -> Result<()> {
    eventually(JOB_TIMEOUT, "an executor reads from the cache", async || {
        let mut hits = 0.0;
        let executors = ns.pods("spark-role=executor").await?;
        for pod in executors.iter().filter(|pod| pod.name_any().starts_with(job.name)) {
            // An executor that has exited serves no metrics.
            let Ok((_, page)) = ns.http_get(&pod.name_any(), ADMIN_PORT, "/metrics").await else { continue };
            let line = page.lines().find_map(|line| line.strip_prefix(CACHE_HITS_SERIES));
            hits += line.context("the cache hit metric is missing")?.trim().parse::<f64>()?;
        }
        Ok((hits > 0.0).then_some(()))
    })
    .await
}

#[tokio::test]
async fn repeated_reads_hit_cache_across_jobs() -> Result<()> {
    with_exclusive_cluster("spark-cache", async |ns| {
        SparkFixture::run(ns, async |spark| {
            let keys = json!({"accessKey": job::USER, "secretKey": job::PASSWORD, "sealKey": "a text that is hard to guess"});
            ns.apply(&[json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "cache"}, "stringData": keys})])
                .await?;
            let cache = json!({
                "endpoint": format!("http://minio.{}:9000", spark.storage.name),
                "bucket": "cache", "credentialsSecret": {"name": "cache"}, "minSize": "64Ki",
            });
            let patch = json!([{"op": "add", "path": "/spec/http/0/cache", "value": cache}]).to_string();
            ns.kubectl(&["patch", "sidecarpolicy", "minio", "--type", "json", "-p", &patch], "").await?.require_success()?;

            let job = WordCountJob { name: "cached", rounds: 3, stop_file: None };
            let (job_result, hit_result) = tokio::join!(spark.submit(&job), wait_for_cache_hit(ns, &job));
            hit_result.and(job_result)?;
            let results = spark.results(job.name).await?;
            ensure!(results == [spark.total_words; 3], "each round should count all words: {results:?}");

            // This job's executors are new, so any hit comes from the shared cache.
            let next = WordCountJob { name: "next", rounds: 1, stop_file: None };
            let (job_result, hit_result) = tokio::join!(spark.submit(&next), wait_for_cache_hit(ns, &next));
            hit_result.and(job_result)?;
            ensure!(spark.results(next.name).await? == [spark.total_words], "the cached data differs from the original");
            Ok(())
        })
        .await
    })
    .await
}
