//! The members of `charts/sidecar-cache` in front of MinIO, and `kubectl sidecar cache`. Each reader has its own STS
//! session, and the members have no credentials.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use e2e::{Namespace, with_exclusive_cluster};
use serde_json::{Value, json};
use testkit::{
    eventually,
    manifests::{pod, pod_spec, shell_container, with_injection_enabled, workload_image},
};

use crate::job::{PASSWORD, USER, prepare_namespace, wait_for_success};

pub(crate) const ORIGIN: &str = "http://minio:9000";
const STS_RELAY: &str = "http://minio:8081";
/// The lifetime of the sessions from [`STS_RELAY`].
pub(crate) const SESSION_SECONDS: u64 = 30;
/// These options reduce the CPU time of a short-lived JVM.
pub(crate) const JAVA_OPTIONS: &str = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC";
/// MinIO derives the role from the tokens' audience.
const ROLE_ARN: &str = "arn:minio:iam:::role/oxnUw3DAuQF1uggjXGxI2AmW8IA";
const MEMBERS: [&str; 2] = ["s3-cache-0", "s3-cache-1"];
const TEXT_COUNT: u64 = 24;
/// BusyBox cannot sign. To the sidecar, this session is as opaque as one that an SDK gets through IRSA.
const READ_WITH_UNKNOWN_SESSION: &str = r#"now=$(date -u +%Y%m%dT%H%M%SZ)
credential=SESSION/${now%T*}/us-east-1/s3/aws4_request
signed='host;x-amz-content-sha256;x-amz-date;x-amz-security-token'
wget -SqO /dev/null --header "X-Amz-Date: $now" --header 'X-Amz-Security-Token: opaque' \
  --header 'X-Amz-Content-Sha256: UNSIGNED-PAYLOAD' \
  --header "Authorization: AWS4-HMAC-SHA256 Credential=$credential, SignedHeaders=$signed, Signature=$(printf %064d 0)" \
  $AWS_ENDPOINT_URL_S3/lake/in/0.txt 2>&1"#;

#[tokio::test]
async fn plugin_warms_and_purges_persistent_members() -> Result<()> {
    with_members("cache-members", async |ns| {
        let irsa = json!({"spec": {"awsCredentials": null, "s3": {"anySessionActsAsPod": true}}});
        kubectl(ns, &format!("patch sidecarpolicy jobs --type=merge -p {irsa}")).await?;
        ns.wait_for_condition("jobs", "Ready", "True").await?;
        ns.apply(&[with_injection_enabled(reader_with_irsa())]).await?;
        ns.wait_for_pod_ready("reader").await?;
        ensure_fails(ns, "purge jobs", &["is a member of cache group jobs"]).await?;
        ensure_fails(ns, "warm s3-cache lake/in/", &["--through"]).await?;

        let summary = ns.plugin("cache warm s3-cache lake/in/ --through reader").await?;
        ensure!(summary.contains(&format!("all {TEXT_COUNT} objects are cached")), "{summary}");
        wait_for_objects(ns, TEXT_COUNT).await?;
        let headers = ns.exec("reader", &["sh", "-c", READ_WITH_UNKNOWN_SESSION]).await?;
        ensure!(headers.contains("detail=body-from-store"), "a warmed object was not a hit: {headers}");
        let unsigned = "wget -SqO /dev/null $AWS_ENDPOINT_URL_S3/lake/in/0.txt 2>&1 || true";
        let headers = ns.exec("reader", &["sh", "-c", unsigned]).await?;
        ensure!(headers.contains(" 403 "), "an unsigned read was not denied: {headers}");

        replace_members(ns).await?;
        wait_for_objects(ns, TEXT_COUNT).await?;
        ns.plugin("cache purge s3-cache").await?;
        wait_for_objects(ns, 0).await?;

        // The quota keeps the StatefulSet from replacing the pod.
        kubectl(ns, "create quota none --hard pods=0").await?;
        kubectl(ns, "wait quota/none --for jsonpath={.status.used.pods}").await?;
        kubectl(ns, "delete pod s3-cache-1").await?;
        ensure_fails(ns, "status s3-cache", &["s3-cache-0", "lacks this member"]).await?;
        ensure_fails(ns, "purge s3-cache", &["0 responses deleted", "s3-cache-1: not purged"]).await
    })
    .await
}

/// Returns a pod with what EKS's webhook would add, for MinIO's own STS.
fn reader_with_irsa() -> Value {
    let mut app = shell_container("app", "exec sleep 3600");
    app["env"] = json!([
        {"name": "AWS_ROLE_ARN", "value": ROLE_ARN},
        {"name": "AWS_WEB_IDENTITY_TOKEN_FILE", "value": "/eks/token"},
        {"name": "AWS_ENDPOINT_URL_STS", "value": ORIGIN},
    ]);
    app["volumeMounts"] = json!([{"name": "eks", "mountPath": "/eks"}]);
    let token = json!({"serviceAccountToken": {"audience": "sts.amazonaws.com", "path": "token"}});
    let mut reader = pod("reader", &[]);
    reader["spec"] = pod_spec(&[app]);
    reader["spec"]["volumes"] = json!([{"name": "eks", "projected": {"sources": [token]}}]);
    reader
}

async fn ensure_fails(ns: &Namespace, command: &str, expected: &[&str]) -> Result<()> {
    let arguments: Vec<_> = ["-n", &ns.name, "cache"].into_iter().chain(command.split(' ')).collect();
    let output = ns.cluster.plugin(&arguments).await?;
    let text = format!("{}{}", output.stdout, output.stderr);
    ensure!(output.exit_code == Some(1) && expected.iter().all(|part| text.contains(part)), "{output:?}");
    Ok(())
}

async fn wait_for_objects(ns: &Namespace, expected: u64) -> Result<()> {
    eventually(Duration::from_secs(120), &format!("the members have {expected} objects"), async || {
        let objects = group_total(ns, "objects").await?;
        ensure!(objects == expected, "they have {objects}");
        Ok(Some(()))
    })
    .await
}

pub(crate) async fn group_total(ns: &Namespace, field: &str) -> Result<u64> {
    let status: Value = serde_json::from_str(&ns.plugin("cache status s3-cache -o json").await?)?;
    status["total"][field].as_u64().with_context(|| format!("no total of {field} in {status}"))
}

/// Runs a scenario with the bucket `lake`, the members, and a policy that makes other pods their readers.
pub(crate) async fn with_members(
    test: &str,
    scenario: impl AsyncFnOnce(&Namespace) -> Result<()>,
) -> Result<()> {
    with_exclusive_cluster(test, async |ns| {
        prepare_namespace(ns).await?;
        Box::pin(start_origin(ns)).await?;
        ns.apply(&[json!({
            "apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy", "metadata": {"name": "jobs"},
            "spec": {
                "s3": {
                    "region": "us-east-1", "endpoint": ORIGIN, "injectRegionAndKeys": true,
                    "cache": {"members": "s3-cache"},
                },
                "awsCredentials": {"sts": STS_RELAY, "roleArn": ROLE_ARN},
            },
        })])
        .await?;
        create_volumes(ns).await?;
        Box::pin(install_chart(ns)).await?;
        ns.wait_for_condition("jobs", "Ready", "True").await?;
        Box::pin(scenario(ns)).await
    })
    .await
}

async fn start_origin(ns: &Namespace) -> Result<()> {
    let mut discovery: Value =
        serde_json::from_str(&kubectl(ns, "get --raw /.well-known/openid-configuration").await?)?;
    discovery["jwks_uri"] = json!("http://127.0.0.1:8081/keys");
    let keys = kubectl(ns, "get --raw /openid/v1/jwks").await?;
    let data = json!({"discovery": discovery.to_string(), "keys": keys});
    ns.apply(&[
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "issuer"}, "data": data}),
    ])
    .await?;
    let manifest = include_str!("sts-minio.yaml")
        .replace("@WORKLOAD_IMAGE@", &workload_image())
        .replace("@SESSION_SECONDS@", &SESSION_SECONDS.to_string())
        .replace("@NAMESPACE@", &ns.name);
    ns.kubectl(&["apply", "-f", "-"], &manifest).await?.require_success()?;
    ns.wait_for_pod_ready("minio").await?;
    let upload = format!(
        "java -cp /opt/spark/wordcount.jar:/opt/spark/jars/* Texts {ORIGIN} {USER} {PASSWORD} lake {TEXT_COUNT} 5000"
    );
    run_without_sidecar(ns, "texts", upload.split(' ').map(str::to_owned).collect()).await.map(drop)
}

/// Creates the volumes on MinIO's node. They are deleted with the namespace.
async fn create_volumes(ns: &Namespace) -> Result<()> {
    let name = &ns.name;
    let uid = kubectl(ns, &format!("get namespace {name} -o jsonpath={{.metadata.uid}}")).await?;
    let owner = json!({"apiVersion": "v1", "kind": "Namespace", "name": name, "uid": uid});
    let node = kubectl(ns, "get pod minio -o jsonpath={.spec.nodeName}").await?;
    let on_node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
    let volumes = [0, 1].map(|number| {
        json!({
            "apiVersion": "v1", "kind": "PersistentVolume",
            "metadata": {"name": format!("{name}-{number}"), "ownerReferences": [owner]},
            "spec": {
                "storageClassName": name, "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"],
                "local": {"path": format!("/var/tmp/{name}/{number}")},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
            },
        })
    });
    ns.apply(&volumes).await.map(drop)
}

/// Installs the chart while the namespace enforces the restricted Pod Security Standard.
async fn install_chart(ns: &Namespace) -> Result<()> {
    let name = &ns.name;
    let script = format!(
        "kubectl label namespace {name} pod-security.kubernetes.io/enforce=restricted
         helm install s3-cache charts/sidecar-cache --namespace {name} --wait --timeout 5m \
           --set s3.region=us-east-1,s3.endpoint={ORIGIN},replicas=2,resources.requests.cpu=100m \
           --set resources.requests.memory=128Mi,persistence.size=1Gi,persistence.storageClassName={name} \
           --set 'cache.revalidateAfter=24h,cache.immutable={{*/part-*.parquet,*/data/*.parquet,*.avro}}'
         kubectl label namespace {name} pod-security.kubernetes.io/enforce-"
    );
    ns.cluster.shell(&script).await?.require_success().map(drop)
}

pub(crate) async fn replace_members(ns: &Namespace) -> Result<()> {
    kubectl(ns, &format!("delete pod {}", MEMBERS.join(" "))).await?;
    for member in MEMBERS {
        ns.wait_for_pod_ready(member).await?;
    }
    Ok(())
}

/// Runs a command in Spark's image with MinIO's root key, and returns its log.
pub(crate) async fn run_without_sidecar(ns: &Namespace, name: &str, command: Vec<String>) -> Result<String> {
    let env = [
        ("AWS_ACCESS_KEY_ID", USER),
        ("AWS_SECRET_ACCESS_KEY", PASSWORD),
        ("AWS_REGION", "us-east-1"),
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("JAVA_TOOL_OPTIONS", JAVA_OPTIONS),
    ];
    let env = env.map(|(name, value)| json!({"name": name, "value": value}));
    let container = json!({
        "name": "app", "image": "spark:test", "command": command, "env": env, "resources": {"requests": {"cpu": "100m"}},
    });
    let spec = json!({"restartPolicy": "Never", "containers": [container]});
    ns.apply(&[json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})]).await?;
    wait_for_success(ns, name).await?;
    ns.logs(name, "app").await
}

async fn kubectl(ns: &Namespace, arguments: &str) -> Result<String> {
    Ok(ns.kubectl(&arguments.split(' ').collect::<Vec<_>>(), "").await?.require_success()?.stdout)
}
