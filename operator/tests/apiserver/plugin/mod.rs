//! The kubectl plugin, run by the real kubectl.

mod capacity;
mod check_files;
mod connection;
mod mesh_check;
mod mounts;
mod objects;
mod suggest;
mod traffic;

use std::{
    fs,
    os::unix::fs::symlink,
    path::PathBuf,
    process::{Command, Stdio},
};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::apiserver::ApiServer;

/// A user's machine with kubectl and the plugin, and a namespace on the shared API server.
struct Workstation {
    server: &'static ApiServer,
    home: TempDir,
    namespace: String,
}

/// The result of a command.
#[derive(Debug)]
struct Output {
    succeeded: bool,
    stdout: String,
    stderr: String,
}

impl Workstation {
    async fn new() -> Result<Self> {
        let server = ApiServer::shared().await;
        let home = tempfile::tempdir()?;
        symlink(env!("CARGO_BIN_EXE_operator"), home.path().join("kubectl-sidecar"))?;
        Ok(Self { server, home, namespace: server.create_namespace("plugin").await? })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Runs kubectl in the home directory. `line` is split at spaces, after replacing `$NS` with the namespace.
    fn kubectl_with_env(&self, line: &str, env_vars: &[(&str, &str)]) -> Result<Output> {
        let output = Command::new(self.server.tools_dir().join("kubectl"))
            .args(line.replace("$NS", &self.namespace).split(' '))
            .env_clear()
            .env("HOME", self.home.path())
            .env("PATH", std::env::join_paths([self.home.path(), self.server.tools_dir()])?)
            .env("KUBECONFIG", self.server.kubeconfig())
            .envs(env_vars.iter().copied())
            .current_dir(self.home.path())
            .stdin(Stdio::null())
            .output()?;
        Ok(Output {
            succeeded: output.status.success(),
            stdout: String::from_utf8(output.stdout)?,
            stderr: String::from_utf8(output.stderr)?,
        })
    }

    fn kubectl(&self, line: &str) -> Result<Output> {
        self.kubectl_with_env(line, &[])
    }

    /// Runs a command with `-o json` and parses its output.
    fn json(&self, line: &str) -> Result<Value> {
        let output = self.kubectl(&format!("{line} -o json"))?;
        serde_json::from_str(&output.stdout).map_err(|error| anyhow::anyhow!("{line}: {error}: {output:?}"))
    }

    fn create(&self, objects: &[Value]) -> Result<()> {
        fs::write(
            self.path("objects.json"),
            json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string(),
        )?;
        let output = self.kubectl("create -n $NS --validate=false -f objects.json")?;
        ensure!(output.succeeded, "{output:?}");
        Ok(())
    }
}

fn pod(metadata: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"containers": [{"name": "app", "image": "app"}]}})
}
