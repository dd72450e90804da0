//! The bucket for the store's snapshots, and the restore from it after all pods have been killed.

use std::time::Duration;

use anyhow::{Result, ensure};
use e2e::Namespace;
use k8s_openapi::api::core::v1::Pod;
use kube::{ResourceExt, api::DeleteParams};
use serde_json::{Value, json};
use testkit::manifests::with_injection_enabled;

use crate::{
    all_parts::{self, S3_CURL},
    deployment::{CLIENTS, place},
};

/// A MinIO without a sidecar, because a pod's store may wait for the bucket before its application starts.
pub(crate) const BUCKET_SERVER: &str = "backups";
const INTERVAL: Duration = Duration::from_secs(10);
/// A few snapshots of a few objects each. A soak writes hundreds.
const MAX_OBJECTS: usize = 20;
const RESTORED_POD: &str = "restored";

pub(crate) fn settings(ns: &Namespace) -> Value {
    json!({
        "name": "data",
        "endpoint": format!("http://{BUCKET_SERVER}.{}:9000", ns.name),
        "interval": format!("{}s", INTERVAL.as_secs()),
        "credentialsSecret": {"name": BUCKET_SERVER},
    })
}

pub(crate) async fn deploy_bucket(ns: &Namespace) -> Result<()> {
    let metadata = json!({"name": BUCKET_SERVER, "labels": {"app": BUCKET_SERVER}});
    let [_, mut service, _] = all_parts::services();
    service["metadata"] = metadata.clone();
    service["spec"]["selector"] = metadata["labels"].clone();
    let mut server = all_parts::minio();
    server["metadata"] = metadata.clone();
    place(&mut server, "default", "node1");
    let keys =
        json!({"accessKey": "test", "secretKey": "test-password", "sealKey": "0123456789abcdef".repeat(4)});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": keys});
    ns.apply(&[service, secret, server]).await?;
    ns.wait_for_pod_ready(BUCKET_SERVER).await.map(drop)
}

/// Kills all stores, which no client may be writing to. A new pod must then get the same data from the bucket.
pub(crate) async fn check_restore(ns: &Namespace) -> Result<()> {
    tokio::time::sleep(3 * INTERVAL).await;
    let expected = read_store(ns, CLIENTS[0]).await?;
    let listing = format!("{S3_CURL} -f 'http://127.0.0.1:9000/data?list-type=2'");
    let objects = ns.exec(BUCKET_SERVER, &["sh", "-c", &listing]).await?.matches("<Key>").count();
    println!("snapshots: {objects} objects in the bucket");
    ensure!(objects <= MAX_OBJECTS, "old snapshots are not deleted: the bucket has {objects} objects");

    let no_grace_period = DeleteParams::default().grace_period(0);
    for kind in ["deployments", "replicasets"] {
        ns.kubectl(&["delete", kind, "--all", "--cascade=orphan"], "").await?.require_success()?;
    }
    for pod in ns.pods(&format!("app!={BUCKET_SERVER}")).await? {
        ns.api::<Pod>().delete(&pod.name_any(), &no_grace_period).await?;
    }
    let mut pod = all_parts::shell_pod(RESTORED_POD, "trap exit TERM; sleep 3600 & wait");
    place(&mut pod, "client", "node1");
    ns.apply(&[with_injection_enabled(pod)]).await?;
    ns.wait_for_pod_ready(RESTORED_POD).await?;
    let restored = read_store(ns, RESTORED_POD).await?;
    ensure!(restored == expected, "the bucket restored {restored:?} instead of {expected:?}");
    Ok(())
}

/// Returns each key with its value and version, but without its remaining TTL.
async fn read_store(ns: &Namespace, pod: &str) -> Result<Vec<String>> {
    let list = ns.exec(pod, &["curl", "-fsS", "http://127.0.0.1:7070/keys?values=true"]).await?;
    let list: Value = serde_json::from_str(&list)?;
    let keys = list["keys"].as_array().into_iter().flatten();
    let keys = Vec::from_iter(keys.map(|key| format!("{} {} {}", key["key"], key["value"], key["version"])));
    ensure!(!keys.is_empty(), "{pod} has no keys");
    Ok(keys)
}
