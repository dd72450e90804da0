//! Third-party programs must behave the same without the mesh, in Permissive mode and in Strict mode. Their
//! manifests and the expected results are in `e2e/suites/applications`.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use crds::{names::SIDECAR_CONTAINER, settings::MeshMode};
use e2e::{
    Namespace, PacketCapture, container_status,
    mesh::{mesh_policy, switch_mode},
    pod_ip, with_namespace,
};
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::Pod};
use kube::{ResourceExt, api::ListParams};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{eventually, manifests::job, repo_root};
use tokio::sync::OnceCell;

const TIMEOUT: Duration = Duration::from_secs(480);
/// Less than the default `drainTimeout`, with room for a slow kubelet.
const MAX_SIDECAR_EXIT_SECONDS: i64 = 25;

/// Defines a module that tests every application in one mode.
macro_rules! suite {
    ($module:ident, $mode:expr) => {
        suite!($module, $mode, redis_sentinel_fails_over redis_cluster_forms redis_cluster_survives_rollout
            nats_routes_from_one_seed etcd_verifies_peers postgres_sees_clients pod_addresses_work job_ends);
    };
    ($module:ident, $mode:expr, $($test:ident)+) => {
        mod $module {
            $(#[tokio::test]
            async fn $test() -> anyhow::Result<()> {
                crate::applications::run($mode, crate::applications::$test).await
            })+
        }
    };
}

suite!(strict, Some(crds::settings::MeshMode::Strict));

mod long {
    suite!(permissive, Some(crds::settings::MeshMode::Permissive));
    suite!(without_mesh, None);
}

async fn redis_sentinel_fails_over(test: &Fixture<'_>) -> Result<()> {
    test.deploy_and_check("redis-sentinel").await
}

async fn redis_cluster_forms(test: &Fixture<'_>) -> Result<()> {
    test.enable_mesh(test.mode).await?;
    test.deploy("redis-cluster").await?;
    test.run_scripts("redis-cluster", &["create", "check"]).await
}

/// Meshes an existing cluster as the manual describes, by way of Permissive mode.
async fn redis_cluster_survives_rollout(test: &Fixture<'_>) -> Result<()> {
    let ns = test.ns;
    test.deploy("redis-cluster").await?;
    test.run_scripts("redis-cluster", &["create"]).await?;
    ns.kubectl(&["delete", "job/create"], "").await?.require_success()?;
    test.enable_mesh(test.mode.and(Some(MeshMode::Permissive))).await?;
    ns.kubectl(&["rollout", "restart", "statefulset/redis"], "").await?.require_success()?;
    wait_for_stateful_sets(ns).await?;
    if let Some(mode) = test.mode {
        switch_mode(ns, mode).await?;
    }
    test.run_scripts("redis-cluster", &["check"]).await
}

async fn nats_routes_from_one_seed(test: &Fixture<'_>) -> Result<()> {
    test.deploy_and_check("nats").await
}

async fn etcd_verifies_peers(test: &Fixture<'_>) -> Result<()> {
    test.ns.apply(&[etcd_certificates()?]).await?;
    test.deploy_and_check("etcd").await
}

async fn postgres_sees_clients(test: &Fixture<'_>) -> Result<()> {
    let ns = test.ns;
    test.enable_mesh(test.mode).await?;
    test.deploy("postgres").await?;
    let log = eventually(TIMEOUT, "the init container tries to connect", async || {
        let log = ns.logs(&find_job_pod(ns, "migrate").await?.name_any(), "wait").await?;
        Ok(log.contains("connect").then_some(log))
    })
    .await?;
    ensure!(!log.contains("connected"), "the init container connected to a Service without pods");
    ns.kubectl(&["scale", "statefulset/postgres", "--replicas=1"], "").await?.require_success()?;
    wait_for_job(ns, "migrate").await?;
    test.run_scripts("postgres", &["check"]).await
}

async fn pod_addresses_work(test: &Fixture<'_>) -> Result<()> {
    test.deploy_and_check("pod-addresses").await
}

async fn job_ends(test: &Fixture<'_>) -> Result<()> {
    test.deploy_and_check("job").await?;
    let pod = find_job_pod(test.ns, "check").await?;
    let finished_at = |container| {
        let state = container_status(&pod, container).and_then(|status| status.state.clone());
        state.and_then(|state| state.terminated?.finished_at).context("a container has not finished")
    };
    if test.mode.is_some() {
        let delay = finished_at(SIDECAR_CONTAINER)?.0.duration_since(finished_at("app")?.0).as_secs();
        ensure!(delay < MAX_SIDECAR_EXIT_SECONDS, "the sidecar exited {delay} s after the application");
    }
    Ok(())
}

/// Runs a scenario, and checks all connections between its pods.
async fn run(mode: Option<MeshMode>, scenario: impl AsyncFnOnce(&Fixture<'_>) -> Result<()>) -> Result<()> {
    static IMAGE: OnceCell<()> = OnceCell::const_new();
    with_namespace("application", async |ns| {
        let load = "image=$(e2e/suites/applications/build); e2e/cluster/control load-images \"$image\"";
        IMAGE.get_or_try_init(|| async { ns.cluster.shell(load).await?.require_success().map(drop) }).await?;
        let data = TempDir::new()?;
        fs::set_permissions(&data, Permissions::from_mode(0o1777))?;
        let mut capture = PacketCapture::start(&ns.cluster).await?;
        scenario(&Fixture { ns, mode, data }).await?;
        let pods = ns.pods("").await?;
        if mode.is_some() {
            return capture.ensure_encrypted(&pods).map(drop);
        }
        let seen = capture.connections_between(&pods)?;
        ensure!(seen.tunnels.is_empty() && !seen.plaintext.is_empty(), "expected only plaintext: {seen:?}");
        Ok(())
    })
    .await
}

struct Fixture<'a> {
    ns: &'a Namespace,
    mode: Option<MeshMode>,
    /// A directory on the node for data that outlives a pod.
    data: TempDir,
}

impl Fixture<'_> {
    async fn deploy_and_check(&self, application: &str) -> Result<()> {
        self.enable_mesh(self.mode).await?;
        self.deploy(application).await?;
        self.run_scripts(application, &["check"]).await
    }

    async fn enable_mesh(&self, mode: Option<MeshMode>) -> Result<()> {
        let Some(mode) = mode else { return Ok(()) };
        let mut policy = mesh_policy("Redirect", json!({"mode": mode}));
        // All settings are defaults, except for a CPU request that fits a small node.
        policy["spec"]["injection"] = json!({"resources": {"requests": {"cpu": "10m"}}});
        self.ns.apply_policy(&policy).await?;
        self.ns.enable_injection().await
    }

    async fn deploy(&self, application: &str) -> Result<()> {
        let manifests = read_file(&format!("{application}/manifests.yaml"))?
            .replace("DATA_DIRECTORY", &self.data.path().to_string_lossy());
        self.ns.kubectl(&["apply", "-f", "-"], &manifests).await?.require_success()?;
        wait_for_stateful_sets(self.ns).await
    }

    /// Runs the scripts in one Job, which must succeed.
    async fn run_scripts(&self, application: &str, names: &[&str]) -> Result<()> {
        let mut script = read_file("assertions.sh")?;
        for name in names {
            script += &read_file(&format!("{application}/{name}.sh"))?;
        }
        let mut env =
            vec![json!({"name": "POD_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}})];
        for pod in self.ns.pods("!job-name").await? {
            env.push(
                json!({"name": pod.name_any().to_uppercase().replace('-', "_"), "value": pod_ip(&pod)?}),
            );
        }
        let name = names.join("-");
        let mut job = job(&name, &[&script]);
        // A shorter period would hide a sidecar that is slow to exit.
        job["spec"]["template"]["spec"]["terminationGracePeriodSeconds"] = json!(30);
        let container = &mut job["spec"]["template"]["spec"]["containers"][0];
        container["image"] = json!("applications:test");
        container["env"] = json!(env);
        container["securityContext"]["readOnlyRootFilesystem"] = json!(false);
        self.ns.apply(&[job]).await?;
        wait_for_job(self.ns, &name).await
    }
}

fn read_file(name: &str) -> Result<String> {
    let path = repo_root().join("e2e/suites/applications").join(name);
    fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
}

async fn wait_for_stateful_sets(ns: &Namespace) -> Result<()> {
    eventually(TIMEOUT, "the StatefulSets are rolled out", async || {
        for set in ns.api::<StatefulSet>().list(&ListParams::default()).await? {
            let replicas = set.spec.and_then(|spec| spec.replicas).unwrap_or(1);
            let status = set.status.unwrap_or_default();
            let counts = [status.updated_replicas, status.ready_replicas].map(Option::unwrap_or_default);
            ensure!(
                status.observed_generation == set.metadata.generation && counts == [replicas; 2],
                "{status:?}"
            );
        }
        Ok(Some(()))
    })
    .await
}

async fn find_job_pod(ns: &Namespace, job: &str) -> Result<Pod> {
    ns.pods(&format!("job-name={job}")).await?.pop().context("the Job has no pod")
}

async fn wait_for_job(ns: &Namespace, job: &str) -> Result<()> {
    let (pod, phase) = eventually(TIMEOUT, &format!("the Job {job} ends"), async || {
        let pod = find_job_pod(ns, job).await?;
        let phase = pod.status.as_ref().and_then(|status| status.phase.clone()).unwrap_or_default();
        Ok(matches!(&*phase, "Succeeded" | "Failed").then(|| (pod.name_any(), phase)))
    })
    .await?;
    ensure!(phase == "Succeeded", "the Job {job} failed: {}", ns.logs(&pod, "app").await?);
    Ok(())
}

/// Returns a Secret with a CA, and a certificate for the DNS name of each member.
fn etcd_certificates() -> Result<Value> {
    let mut ca = CertificateParams::new(Vec::new())?;
    ca.distinguished_name.push(DnType::CommonName, "etcd");
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut files = json!({"ca.crt": ca.self_signed(&ca_key)?.pem()});
    let issuer = Issuer::new(ca, ca_key);
    for member in ["etcd-0", "etcd-1", "etcd-2"] {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let certificate = CertificateParams::new([format!("{member}.etcd")])?.signed_by(&key, &issuer)?;
        files[format!("{member}.crt")] = json!(certificate.pem());
        files[format!("{member}.key")] = json!(key.serialize_pem());
    }
    Ok(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "peers"}, "stringData": files}))
}
