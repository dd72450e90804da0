//! `deploy/examples/spark-application.yaml` and variants of it, run by the real Spark operator.

use anyhow::{Context, Result, ensure};
use crds::{names::SIDECAR_CONTAINER, settings::MeshMode};
use e2e::{
    Namespace, PacketCapture, container_status,
    mesh::{mesh_policy, switch_mode},
    pod_ip, with_exclusive_cluster,
};
use kube::ResourceExt;
use serde_json::json;
use testkit::{eventually, injected_sidecar, sidecar_restarts};

use crate::{
    JOB_TIMEOUT,
    job::SparkFixture,
    spark_operator::{ROLES, SparkApplication, with_spark_operator},
};

/// Runs a scenario with MinIO, the sample texts, and the Spark operator with the extra Helm `values`.
async fn run_scenario(
    test: &str,
    values: &[&str],
    scenario: impl AsyncFnOnce(&Namespace, &SparkFixture) -> Result<()>,
) -> Result<()> {
    with_exclusive_cluster(test, async |ns| {
        SparkFixture::run(ns, async |spark| {
            Box::pin(with_spark_operator(ns, values, async || scenario(ns, spark).await)).await
        })
        .await
    })
    .await
}

#[tokio::test]
async fn example_survives_server_and_sidecar_kills() -> Result<()> {
    run_scenario("spark-example", &[], async |ns, spark| {
        spark.prevent_server_restarts().await?;
        let stop_file = "/tmp/stop";
        let mut application = SparkApplication::from_example(ns, "wordcount", 2)?;
        // The job keeps reading and writing until this file exists, and then runs one more round.
        application.spec["arguments"].as_array_mut().context("no arguments")?.push(json!(stop_file));
        application.submit().await?;
        eventually(JOB_TIMEOUT, "the first round finishes", async || {
            Ok((!spark.results("wordcount").await?.is_empty()).then_some(()))
        })
        .await?;

        let server = spark.storage.wait_for_pod_ready("minio-1").await?;
        let id = container_status(&server, "minio").and_then(|status| status.container_id.as_deref());
        ns.cluster
            .run_cluster_script(&["kill-container", id.context("the server has no container")?])
            .await?;
        for pod in application.pods().await? {
            ns.kill_container(&pod.name_any(), SIDECAR_CONTAINER).await?;
        }
        ns.kubectl(&["exec", "wordcount-driver", "--", "touch", stop_file], "").await?.require_success()?;

        for pod in application.wait_for_completion().await? {
            injected_sidecar(&pod)?;
            ensure!(sidecar_restarts(&pod) > 0, "{} replaced a pod whose sidecar was killed", pod.name_any());
        }
        spark.ensure_server_is_down("minio-1").await?;
        let results = spark.results("wordcount").await?;
        let is_correct = results.len() >= 2 && results.iter().all(|words| *words == spark.total_words);
        ensure!(is_correct, "each round should count all words: {results:?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn example_shuffles_in_strict_mesh() -> Result<()> {
    run_scenario("spark-mesh", &[], async |ns, spark| {
        let storage = spark.storage;
        storage.apply_policy(&mesh_policy("Redirect", json!({}))).await?;
        storage.enable_injection().await?;
        spark.recreate_storage().await?;
        switch_mode(storage, MeshMode::Strict).await?;
        let mut mesh = mesh_policy("Redirect", json!({"mode": "Strict"}));
        mesh["spec"]["combine"] = json!(true);
        ns.apply_policy(&mesh).await?;

        let mut capture = PacketCapture::start(&ns.cluster).await?;
        let mut application = SparkApplication::from_example(ns, "wordcount", 2)?;
        // Otherwise, the first executor could finish the job alone.
        application.spec["sparkConf"]["spark.scheduler.maxRegisteredResourcesWaitingTime"] = json!("300s");
        application.submit().await?;
        let pods = [application.wait_for_completion().await?, storage.pods("").await?].concat();
        ensure!(spark.results("wordcount").await? == [spark.total_words]);

        let tunnels = capture.ensure_encrypted(&pods)?.tunnels;
        let executors: Vec<_> =
            ns.pods("spark-role=executor").await?.iter().map(pod_ip).collect::<Result<_>>()?;
        let has_shuffled =
            tunnels.iter().any(|(from, to)| executors.contains(from) && executors.contains(&to.ip()));
        ensure!(has_shuffled, "the executors {executors:?} did not call each other: {tunnels:?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn example_completes_without_spark_webhook() -> Result<()> {
    run_scenario("spark-no-webhook", &["webhook.enable=false"], async |ns, spark| {
        let application = SparkApplication::from_example(ns, "wordcount", 1)?;
        application.submit().await?;
        application.wait_for_completion().await?;
        ensure!(spark.results("wordcount").await? == [spark.total_words]);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn spark_webhook_supplies_policy_requirements() -> Result<()> {
    run_scenario("spark-late-fields", &[], async |ns, spark| {
        let mounts = json!([{"name": "sockets", "mountPath": "/sockets"}]);
        let file = json!({"path": "key", "secret": {"name": "s3", "key": "accessKey"}, "mode": "0640"});
        let patch = json!({"spec": {
            "injection": {"volumeMounts": mounts}, "files": {"mountPath": "/etc/app", "items": [file]},
        }});
        let patch = ["patch", "sidecarpolicy", "minio", "--type=merge", "-p", &patch.to_string()];
        ns.kubectl(&patch, "").await?.require_success()?;
        ns.wait_for_condition("minio", "Ready", "True").await?;
        let with_volume = |name| {
            let mut application = SparkApplication::from_example(ns, name, 1)?;
            application.spec["volumes"] = json!([{"name": "sockets", "emptyDir": {}}]);
            for role in ROLES {
                application.spec[role]["volumeMounts"] = mounts.clone();
            }
            anyhow::Ok(application)
        };

        let incomplete = with_volume("incomplete")?;
        incomplete.submit().await?;
        let message = incomplete.wait_for_end("FAILED").await?;
        ensure!(message.contains("set securityContext.fsGroup in the pod"), "{message}");

        let mut complete = with_volume("complete")?;
        for role in ROLES {
            complete.spec[role]["podSecurityContext"] = json!({"fsGroup": 185});
        }
        complete.submit().await?;
        for pod in complete.wait_for_completion().await? {
            let mut mounts = injected_sidecar(&pod)?.volume_mounts.iter().flatten();
            ensure!(mounts.any(|mount| mount.name == "sockets"), "{} lacks the mount", pod.name_any());
        }
        ensure!(spark.results("complete").await? == [spark.total_words]);
        Ok(())
    })
    .await
}

/// The container that sidekick's documentation puts under `sidecars`, with only its image replaced.
#[tokio::test]
async fn sidekick_entry_completes_as_native_sidecar() -> Result<()> {
    run_scenario("spark-sidekick", &[], async |ns, spark| {
        let site =
            format!("http://minio-{{0...3}}.minio-peers.{}.svc.cluster.local:9000", spark.storage.name);
        let mut application = SparkApplication::from_example(ns, "wordcount", 1)?;
        for role in ROLES {
            application.spec[role]["annotations"] = json!({});
            application.spec[role]["initContainers"] = json!([{
                "name": "minio-lb",
                "image": concat!("localhost/sidecar:", env!("CARGO_PKG_VERSION")),
                "restartPolicy": "Always",
                "args": ["--health-path", "/minio/health/ready", "--address", ":9000", site],
            }]);
        }
        application.submit().await?;
        for pod in application.wait_for_completion().await? {
            ensure!(container_status(&pod, SIDECAR_CONTAINER).is_none(), "{} was injected", pod.name_any());
        }
        ensure!(spark.results("wordcount").await? == [spark.total_words]);
        Ok(())
    })
    .await
}
