//! MinIO with sample texts, and a word count job started by `spark-submit`.

use anyhow::{Context, Result, ensure};
use e2e::{Namespace, container_status};
use k8s_openapi::api::{batch::v1, core::v1::Pod};
use serde_json::json;
use testkit::{eventually, manifests::with_injection_enabled};

pub(crate) const USER: &str = "spark-tests";
pub(crate) const PASSWORD: &str = "not-a-secret-at-all";
pub(crate) const POLICY_EXAMPLE: &str = include_str!("../../../deploy/examples/minio.yaml");
const FILE_COUNT: u64 = 8;
const WORDS_PER_FILE: u64 = 150_000;

/// One namespace for jobs and one for MinIO.
pub(crate) struct SparkFixture<'a> {
    jobs: &'a Namespace,
    pub(crate) storage: &'a Namespace,
    /// Total number of words in the input.
    pub(crate) total_words: u64,
}

pub(crate) struct WordCountJob {
    pub(crate) name: &'static str,
    pub(crate) rounds: u32,
    /// If set, only the rounds that start after the driver has this file count.
    pub(crate) stop_file: Option<&'static str>,
}

impl SparkFixture<'_> {
    /// Sets up both namespaces from the examples, uploads the texts through a sidecar, and runs `body`.
    pub(crate) async fn run(
        jobs: &Namespace,
        body: impl AsyncFnOnce(&SparkFixture) -> Result<()>,
    ) -> Result<()> {
        prepare_namespace(jobs).await?;
        jobs.with_extra_namespace(&[], async |storage| {
            storage.kubectl(&["apply", "-f", "-"], include_str!("minio.yaml")).await?.require_success()?;
            let export_annotation = format!("sidecar.io/export-to={}", jobs.name);
            storage
                .kubectl(&["annotate", "namespace", &storage.name, &export_annotation], "")
                .await?
                .require_success()?;
            let policy = POLICY_EXAMPLE
                .replace("namespace: analytics", &format!("namespace: {}", jobs.name))
                .replace("namespace: storage", &format!("namespace: {}", storage.name));
            jobs.kubectl(&["apply", "-f", "-"], &policy).await?.require_success()?;
            jobs.wait_for_condition("minio", "Ready", "True").await?;
            wait_for_minio(storage).await?;
            body(&SparkFixture { jobs, storage, total_words: upload_texts(jobs).await? }).await
        })
        .await
    }

    /// Replaces MinIO's pods, which empties their drives, and uploads the texts again.
    pub(crate) async fn recreate_storage(&self) -> Result<()> {
        self.jobs.kubectl(&["delete", "job/texts"], "").await?.require_success()?;
        let delete = ["delete", "statefulset/minio", "--cascade=foreground", "--timeout=5m"];
        self.storage.kubectl(&delete, "").await?.require_success()?;
        self.storage.kubectl(&["apply", "-f", "-"], include_str!("minio.yaml")).await?.require_success()?;
        wait_for_minio(self.storage).await?;
        upload_texts(self.jobs).await.map(drop)
    }

    /// Keeps a killed server down. While one rejoins, MinIO returns wrong listings and 404s, even without a sidecar.
    pub(crate) async fn prevent_server_restarts(&self) -> Result<()> {
        self.storage.kubectl(&["delete", "secret/minio"], "").await?.require_success().map(drop)
    }

    pub(crate) async fn ensure_server_is_down(&self, name: &str) -> Result<()> {
        let pod = self.storage.api::<Pod>().get(name).await?;
        let state = container_status(&pod, "minio").and_then(|status| status.state.as_ref());
        ensure!(state.is_none_or(|state| state.running.is_none()), "{name} is running");
        Ok(())
    }

    /// Runs the job to completion.
    pub(crate) async fn submit(&self, job: &WordCountJob) -> Result<()> {
        let WordCountJob { name, rounds, stop_file } = job;
        let stop_file = stop_file.unwrap_or_default();
        let script = format!(
            "e2e/suites/spark/submit {name} {} s3a://texts/in s3a://texts/out/{name} {rounds} {stop_file}",
            self.jobs.name
        );
        self.jobs.cluster.shell(&script).await?.require_success().map(drop)
    }

    /// Returns the word count of each completed round.
    pub(crate) async fn results(&self, job: &str) -> Result<Vec<u64>> {
        let log = self.jobs.logs(&format!("{job}-driver"), "spark-kubernetes-driver").await?;
        let words = |line: &str| {
            line.strip_prefix("RESULT ")?.split("words=").nth(1)?.split(' ').next()?.parse().ok()
        };
        Ok(log.lines().filter_map(words).collect())
    }
}

/// Loads the images, and creates the example's Secret and RBAC objects.
pub(crate) async fn prepare_namespace(ns: &Namespace) -> Result<()> {
    let images = "e2e/cluster/control load-images \"$(e2e/suites/spark/build)\"/{spark,minio}.tar";
    ns.cluster.shell(images).await?.require_success()?;
    let keys = json!({"accessKey": USER, "secretKey": PASSWORD});
    ns.apply(&[
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s3"}, "stringData": keys}),
    ])
    .await?;
    let rbac = include_str!("../../../deploy/examples/spark.yaml")
        .replace("namespace: analytics", &format!("namespace: {}", ns.name));
    ns.kubectl(&["apply", "-f", "-"], &rbac).await?.require_success().map(drop)
}

pub(crate) async fn wait_for_success(ns: &Namespace, pod: &str) -> Result<()> {
    let phase = eventually(2 * crate::JOB_TIMEOUT, &format!("pod {pod} exits"), async || {
        let phase = ns.api::<Pod>().get(pod).await?.status.and_then(|status| status.phase);
        Ok(phase.filter(|phase| phase == "Succeeded" || phase == "Failed"))
    })
    .await?;
    ensure!(phase == "Succeeded", "pod {pod} failed");
    Ok(())
}

/// Waits until every MinIO server has a write quorum. Their pods are ready before that.
async fn wait_for_minio(storage: &Namespace) -> Result<()> {
    for server in ["minio-0", "minio-1", "minio-2", "minio-3"] {
        eventually(crate::JOB_TIMEOUT, &format!("{server} accepts writes"), async || {
            let (status, _) = storage.http_get(server, 9000, "/minio/health/cluster").await?;
            Ok((status == 200).then_some(()))
        })
        .await?;
    }
    Ok(())
}

/// Creates the buckets, uploads the texts, and returns the total number of words.
async fn upload_texts(ns: &Namespace) -> Result<u64> {
    let java = "java -cp '/opt/spark/wordcount.jar:/opt/spark/jars/*' Texts http://127.0.0.1:9000";
    let script = format!(
        "{java} {USER} {PASSWORD} texts {FILE_COUNT} {WORDS_PER_FILE} && {java} {USER} {PASSWORD} cache 0 0"
    );
    let container = json!({
        "name": "texts", "image": "spark:test", "imagePullPolicy": "IfNotPresent", "command": ["bash", "-c", script],
    });
    let template = json!({"spec": {"restartPolicy": "Never", "containers": [container]}});
    ns.apply(&[with_injection_enabled(json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "texts"},
        "spec": {"backoffLimit": 2, "template": template},
    }))])
    .await?;
    let jobs = ns.api::<v1::Job>();
    eventually(crate::JOB_TIMEOUT, "the texts are written", async || {
        let status = jobs.get("texts").await?.status.context("no status yet")?;
        Ok(status.succeeded.filter(|count| *count == 1))
    })
    .await?;
    Ok(FILE_COUNT * WORDS_PER_FILE)
}
