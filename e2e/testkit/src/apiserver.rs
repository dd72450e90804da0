//! A real API server without a cluster: etcd and kube-apiserver, ready in seconds.
//!
//! Each test binary shares one instance with the CRDs applied, and each test uses its own namespace. Both
//! processes are killed when the thread that spawned them exits. That thread lives as long as the test
//! binary, so nothing leaks, even after a crash.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::Command,
    sync::{
        OnceLock,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use anyhow::Context;
use k8s_openapi::{
    api::core::v1::Namespace, apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition,
};
use kube::{
    Api, Client, Config,
    api::{ObjectMeta, Patch, PatchParams, PostParams},
    config::{KubeConfigOptions, Kubeconfig},
    runtime::wait::{await_condition, conditions},
};

use crate::{
    Process,
    child::{kill_on_parent_exit, launch, tool_path_from_script},
    free_port, repo_root,
};

/// An API server can take over a minute to start while other tests keep all cores busy.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(180);
const ADMIN_TOKEN: &str = "test-administrator";

/// A running pair of etcd and kube-apiserver. Dropping it stops both.
pub struct ApiServer {
    process: Process,
    _etcd: Process,
    directory: tempfile::TempDir,
    kubeconfig: PathBuf,
    tools_dir: PathBuf,
    namespace_counter: AtomicU32,
    settings: ApiServerSettings,
}

#[derive(Clone, Copy)]
struct ApiServerSettings {
    etcd_port: u16,
    secure_port: u16,
    enable_pod_admission: bool,
}

impl ApiServer {
    /// Returns the API server shared by this test binary, starting it on first use.
    ///
    /// # Panics
    /// If the server fails to start. Every test that needs it then fails with the cause.
    pub async fn shared() -> &'static Self {
        static SHARED: OnceLock<anyhow::Result<ApiServer>> = OnceLock::new();
        tokio::task::spawn_blocking(|| match SHARED.get_or_init(Self::start) {
            Ok(server) => server,
            Err(error) => panic!("failed to start the test API server: {error:#}"),
        })
        .await
        .unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
    }

    /// Starts a new instance. Blocks until the server is ready and the CRDs are established.
    pub fn start() -> anyhow::Result<Self> {
        let server = Self::start_without_crds()?;
        server.block_on_startup(server.apply_crds())?;
        Ok(server)
    }

    /// Like [`start`](Self::start), but does not apply the CRDs.
    pub fn start_without_crds() -> anyhow::Result<Self> {
        Self::start_with(false)
    }

    /// Like [`start_without_crds`](Self::start_without_crds), but with a real cluster's pod admission and an
    /// audit log. The test must create the ServiceAccount of each pod.
    pub fn start_with_pod_admission() -> anyhow::Result<Self> {
        Self::start_with(true)
    }

    fn start_with(enable_pod_admission: bool) -> anyhow::Result<Self> {
        let tools = ensure_tools(&["api"])?;
        let directory = tempfile::tempdir()?;
        write_credentials(directory.path())?;
        let [client_port, peer_port, secure_port] = [(); 3].map(|()| free_port());
        let etcd = launch(
            etcd_command(&tools, directory.path(), client_port, peer_port),
            &directory.path().join("etcd.log"),
        )?
        .into();
        let settings = ApiServerSettings { etcd_port: client_port, secure_port, enable_pod_admission };
        let process = spawn_apiserver(&tools, directory.path(), settings)?;
        let kubeconfig = directory.path().join("kubeconfig");
        std::fs::write(&kubeconfig, kubeconfig_text(secure_port))?;
        let server = Self {
            directory,
            kubeconfig,
            tools_dir: tools,
            namespace_counter: AtomicU32::new(0),
            process,
            _etcd: etcd,
            settings,
        };
        server.block_on_startup(server.wait_ready())?;
        Ok(server)
    }

    fn block_on_startup(&self, future: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let result = runtime.block_on(async { tokio::time::timeout(STARTUP_TIMEOUT, future).await });
        result.with_context(|| {
            format!("not ready after {STARTUP_TIMEOUT:?}; last log lines:\n{}", self.log_tail())
        })?
    }

    async fn wait_ready(&self) -> anyhow::Result<()> {
        let client = self.client().await?;
        while client.request_text(http_get("/readyz")?).await.is_err() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }

    async fn apply_crds(&self) -> anyhow::Result<()> {
        let crds: Api<CustomResourceDefinition> = Api::all(self.client().await?);
        for crd in [crds::generate::policy_crd()?, crds::generate::cluster_policy_crd()?] {
            let name = crd["metadata"]["name"].as_str().context("the CRD has no name")?.to_owned();
            crds.patch(&name, &PatchParams::apply("e2e").force(), &Patch::Apply(&crd)).await?;
            await_condition(crds.clone(), &name, conditions::is_crd_established()).await?;
        }
        Ok(())
    }

    /// Returns an admin client that must only be used on the current tokio runtime.
    pub async fn client(&self) -> anyhow::Result<Client> {
        self.client_as(None).await
    }

    /// Returns a client that impersonates `user`, for testing the permissions of a ServiceAccount.
    pub async fn client_as(&self, user: Option<&str>) -> anyhow::Result<Client> {
        let kubeconfig = Kubeconfig::read_from(&self.kubeconfig)?;
        let mut config = Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?;
        config.auth_info.impersonate = user.map(str::to_owned);
        Ok(Client::try_from(config)?)
    }

    pub fn kubeconfig(&self) -> &Path {
        &self.kubeconfig
    }

    /// Returns the process ID of kube-apiserver.
    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Kills and restarts kube-apiserver, keeping its address and data.
    pub fn restart(&mut self) -> anyhow::Result<()> {
        self.process.signal("KILL")?;
        self.process.wait();
        self.process = spawn_apiserver(&self.tools_dir, self.directory.path(), self.settings)?;
        Ok(())
    }

    /// Returns the directory that contains kubectl and the other tools.
    pub fn tools_dir(&self) -> &Path {
        &self.tools_dir
    }

    /// Returns a kubectl command with admin access to this server.
    pub fn kubectl(&self) -> Command {
        let mut command = Command::new(self.tools_dir.join("kubectl"));
        command.env("KUBECONFIG", &self.kubeconfig).env("HOME", self.directory.path());
        command
    }

    /// Creates a uniquely named namespace that starts with `prefix`.
    pub async fn create_namespace(&self, prefix: &str) -> anyhow::Result<String> {
        self.create_annotated_namespace(prefix, BTreeMap::new()).await
    }

    /// Like [`create_namespace`](Self::create_namespace), with annotations.
    pub async fn create_annotated_namespace(
        &self,
        prefix: &str,
        annotations: BTreeMap<String, String>,
    ) -> anyhow::Result<String> {
        let name = format!("{prefix}-{}", self.namespace_counter.fetch_add(1, Ordering::Relaxed));
        let metadata =
            ObjectMeta { name: Some(name.clone()), annotations: Some(annotations), ..ObjectMeta::default() };
        let namespace = Namespace { metadata, ..Namespace::default() };
        Api::all(self.client().await?).create(&PostParams::default(), &namespace).await?;
        Ok(name)
    }

    fn log_tail(&self) -> String {
        ["etcd.log", "apiserver.log"]
            .iter()
            .filter_map(|file| std::fs::read_to_string(self.directory.path().join(file)).ok())
            .flat_map(|log| log.lines().rev().take(10).map(str::to_owned).collect::<Vec<_>>())
            .collect::<Vec<_>>()
            .join("\n")
    }
}

/// Installs the given tool groups if they are missing, and returns the tools directory.
pub fn ensure_tools(groups: &[&str]) -> anyhow::Result<PathBuf> {
    tool_path_from_script("e2e/cluster/tools/build", groups)
}

fn http_get(path: &str) -> anyhow::Result<http::Request<Vec<u8>>> {
    Ok(http::Request::get(path).body(Vec::new())?)
}

/// Writes the ServiceAccount signing keys and the admin token file.
fn write_credentials(directory: &Path) -> anyhow::Result<()> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    std::fs::write(directory.join("sa.key"), key.serialize_pem())?;
    std::fs::write(directory.join("sa.pub"), key.public_key_pem())?;
    std::fs::write(directory.join("tokens.csv"), format!("{ADMIN_TOKEN},admin,admin,system:masters\n"))?;
    Ok(())
}

fn etcd_command(tools: &Path, directory: &Path, client_port: u16, peer_port: u16) -> Command {
    let mut command = kill_on_parent_exit(&tools.join("etcd"));
    command.arg("--data-dir").arg(directory.join("etcd")).args([
        format!("--listen-client-urls=http://127.0.0.1:{client_port}"),
        format!("--advertise-client-urls=http://127.0.0.1:{client_port}"),
        format!("--listen-peer-urls=http://127.0.0.1:{peer_port}"),
        "--unsafe-no-fsync".to_owned(),
    ]);
    command
}

fn spawn_apiserver(tools: &Path, directory: &Path, settings: ApiServerSettings) -> anyhow::Result<Process> {
    launch(apiserver_command(tools, directory, settings), &directory.join("apiserver.log")).map(Process::from)
}

fn apiserver_command(tools: &Path, directory: &Path, settings: ApiServerSettings) -> Command {
    let ApiServerSettings { etcd_port, secure_port, enable_pod_admission: for_admission } = settings;
    let mut command = kill_on_parent_exit(&tools.join("kube-apiserver"));
    let file = |name: &str| directory.join(name).display().to_string();
    command.args([
        format!("--etcd-servers=http://127.0.0.1:{etcd_port}"),
        "--bind-address=127.0.0.1".to_owned(),
        "--endpoint-reconciler-type=none".to_owned(),
        format!("--secure-port={secure_port}"),
        format!("--cert-dir={}", file("certificates")),
        format!("--token-auth-file={}", file("tokens.csv")),
        "--service-account-issuer=https://kubernetes.default.svc".to_owned(),
        format!("--service-account-key-file={}", file("sa.pub")),
        format!("--service-account-signing-key-file={}", file("sa.key")),
        "--service-cluster-ip-range=10.96.0.0/16".to_owned(),
        "--authorization-mode=RBAC".to_owned(),
    ]);
    if for_admission {
        command.arg("--audit-policy-file").arg(repo_root().join("e2e/cluster/manifests/audit.yaml"));
        command.arg(format!("--audit-log-path={}", file("log/audit.log")));
    } else {
        // This plugin rejects pods without a ServiceAccount, and no controller runs here to create the
        // default one.
        command.arg("--disable-admission-plugins=ServiceAccount");
    }
    command
}

fn kubeconfig_text(port: u16) -> String {
    format!(
        "apiVersion: v1
kind: Config
clusters: [{{name: test, cluster: {{server: 'https://127.0.0.1:{port}', insecure-skip-tls-verify: true}}}}]
users: [{{name: admin, user: {{token: {ADMIN_TOKEN}}}}}]
contexts: [{{name: test, context: {{cluster: test, user: admin}}}}]
current-context: test
"
    )
}
