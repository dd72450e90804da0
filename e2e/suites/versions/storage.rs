//! Two meshed pods that keep using the key-value store, a disk cache and a cache bucket. Each has a volume that
//! outlives it.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
};

use anyhow::{Context, Result, ensure};
use crds::{
    names::{ADMIN_PORT, SIDECAR_CONTAINER},
    settings::MeshMode,
};
use e2e::{
    Namespace, container_status,
    mesh::{PROPAGATION_TIMEOUT, mesh_policy},
};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{eventually, manifests::with_injection_enabled, metric_sum, metric_values, sidecar_restarts};

use crate::all_parts::{self, OBJECT_LINES, S3_CURL};

const READERS: [&str; 2] = ["reader-a", "reader-b"];
/// Each tier has its own listener, so that a hit in one cannot hide a miss in the other.
const DISK_PORT: u16 = 9001;
const BUCKET_PORT: u16 = 9002;

pub(crate) struct Storage<'a> {
    ns: &'a Namespace,
    volumes: TempDir,
    /// The number of times that a reader has been replaced.
    step: usize,
}

impl<'a> Storage<'a> {
    pub(crate) async fn start(
        ns: &'a Namespace,
        minio: &Namespace,
        mode: MeshMode,
        version: &str,
    ) -> Result<Self> {
        start_minio(minio, ns).await?;
        ns.apply_policy(&policy(mode, &minio.name)).await?;
        let storage = Self { ns, volumes: tempfile::tempdir()?, step: 0 };
        for reader in READERS {
            storage.start_reader(reader, version).await?;
        }
        storage.add_data().await?;
        Ok(storage)
    }

    /// Replaces one reader at a time. Each replacement must find what its predecessor stored.
    pub(crate) async fn replace_readers(&mut self, version: &str) -> Result<()> {
        for reader in READERS {
            self.ensure_no_failures().await?;
            self.ns.kubectl(&["delete", "pod", reader, "--wait=false"], "").await?.require_success()?;
            self.ns.wait_for_pod_deleted(reader).await?;
            self.start_reader(reader, version).await?;
            for step in 0..=self.step {
                self.run(reader, &format!("expect_keys {step}")).await?;
                // A first read does not wait for the bucket's index if the origin answers sooner.
                self.wait_until(reader, &format!("expect_hits {step}")).await?;
            }
            let (_, metrics) = self.ns.http_get(reader, ADMIN_PORT, "/metrics").await?;
            ensure_no_refills(&metrics).context(reader)?;
            self.step += 1;
            self.add_data().await?;
        }
        Ok(())
    }

    pub(crate) async fn ensure_no_failures(&self) -> Result<()> {
        for reader in READERS {
            let log = self.ns.logs(reader, "app").await?;
            let failures: Vec<_> = log.lines().filter(|line| *line != "ok").collect();
            ensure!(!log.is_empty() && failures.is_empty(), "the load of {reader} failed: {failures:#?}");
            let restarts = sidecar_restarts(&self.ns.wait_for_pod_ready(reader).await?);
            ensure!(restarts == 0, "the sidecar of {reader} restarted");
        }
        Ok(())
    }

    async fn start_reader(&self, name: &str, version: &str) -> Result<()> {
        let volume = self.volumes.path().join(name);
        fs::create_dir_all(&volume)?;
        fs::set_permissions(&volume, Permissions::from_mode(0o777))?;
        let mut pod = all_parts::shell_pod(name, &script("run_load"));
        pod["metadata"]["labels"]["app"] = json!("reader");
        pod["spec"]["volumes"] = json!([{"name": "data", "hostPath": {"path": volume}}]);
        self.ns.apply(&[with_injection_enabled(pod)]).await?;
        let pod = self.ns.wait_for_pod_ready(name).await?;
        let image = &container_status(&pod, SIDECAR_CONTAINER).context("the pod has no sidecar")?.image;
        ensure!(image.ends_with(version), "{name} has {image} instead of version {version}");
        Ok(())
    }

    /// Writes this step's keys and object, and waits until both readers have them.
    async fn add_data(&self) -> Result<()> {
        let step = self.step;
        self.run(READERS[0], &format!("upload {step}")).await?;
        for reader in READERS {
            self.run(reader, &format!("write_keys {step}")).await?;
        }
        for reader in READERS {
            self.run(reader, &format!("delete_peer_key {step}")).await?;
        }
        for reader in READERS {
            self.wait_until(reader, &format!("expect_keys {step}; expect_hits {step}")).await?;
        }
        Ok(())
    }

    async fn wait_until(&self, reader: &str, command: &str) -> Result<()> {
        eventually(PROPAGATION_TIMEOUT, command, async || self.run(reader, command).await.map(Some)).await
    }

    async fn run(&self, reader: &str, command: &str) -> Result<()> {
        let output = self.ns.kubectl(&["exec", "-i", reader, "--", "sh", "-e"], &script(command)).await?;
        output.require_success().map(drop).with_context(|| format!("{reader}: {command}"))
    }
}

/// A bucket lookup that times out is a miss, and excuses one fill. An unreadable entry is not such a failure.
fn ensure_no_refills(metrics: &str) -> Result<()> {
    let fills = metric_values(metrics, "sidecar_cache_fills_total");
    let disk_fills = metric_values(metrics, r#"sidecar_cache_fills_total{store="/data/"#);
    let failures = metric_sum(metrics, "sidecar_cache_store_failures_total");
    ensure!(
        fills.len() == 2 && disk_fills == [0.0] && fills.iter().sum::<f64>() <= failures,
        "the caches were refilled: {:#?}",
        metrics.lines().filter(|line| line.starts_with("sidecar_cache_")).collect::<Vec<_>>()
    );
    Ok(())
}

fn script(command: &str) -> String {
    let variables = format!(
        "S3_CURL='{S3_CURL}' OBJECT_LINES={OBJECT_LINES} PORTS='{DISK_PORT} {BUCKET_PORT}' READERS='{}'",
        READERS.join(" ")
    );
    format!("{variables}\n{}\n{command}\n", include_str!("reader.sh"))
}

/// Starts MinIO outside the mesh, with a bucket for the cache.
async fn start_minio(ns: &Namespace, readers: &Namespace) -> Result<()> {
    let load_image = "e2e/cluster/control load-images \"$(e2e/demo-image/build)\"";
    ns.cluster.shell(load_image).await?.require_success()?;
    let keys =
        json!({"accessKey": "test", "secretKey": "test-password", "sealKey": "a text that is hard to guess"});
    let secret =
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "cache"}, "stringData": keys});
    let [_, service, _] = all_parts::services();
    readers.apply(&[secret]).await?;
    let export = format!("sidecar.io/export-to={}", readers.name);
    ns.kubectl(&["annotate", "namespace", &ns.name, &export], "").await?.require_success()?;
    ns.apply(&[service, all_parts::minio()]).await?;
    ns.wait_for_pod_ready("minio").await?;
    ns.exec("minio", &["sh", "-c", &format!("{S3_CURL} -f -X PUT http://127.0.0.1:9000/cache")])
        .await
        .map(drop)
}

fn policy(mode: MeshMode, minio_namespace: &str) -> Value {
    let sites = json!([{"name": "main", "backends": [{"service": {"name": "minio", "namespace": minio_namespace, "port": 9000}}]}]);
    let bucket = json!({
        "endpoint": format!("http://minio.{minio_namespace}:9000"), "bucket": "cache",
        "credentialsSecret": {"name": "cache"}, "minSize": "64Ki",
    });
    let mut policy = mesh_policy("Redirect", json!({"mode": mode}));
    policy["metadata"]["name"] = json!("storage");
    let spec = &mut policy["spec"];
    spec["podSelector"] = json!({"matchLabels": {"app": "reader"}});
    spec["injection"]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    spec["kv"] = json!({"snapshot": {"mountPath": "/data"}});
    spec["http"] = json!([
        {"name": "disk", "port": DISK_PORT, "sites": sites, "cache": {"local": {"directory": "/data/cache"}}},
        {"name": "bucket", "port": BUCKET_PORT, "sites": sites, "cache": bucket},
    ]);
    policy
}
