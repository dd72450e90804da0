//! Third-party servers and clients for testing the sidecar.

use std::{
    fs,
    io::{self, BufRead, BufReader},
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    sync::OnceLock,
    time::Duration,
};

use anyhow::{Context, Result, bail};

use crate::{
    child::{kill_on_parent_exit, launch, prebuilt_tool_path, tool_path_from_script},
    free_port, get,
    waiting::retry_with_timeout,
};

const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// A MinIO server that exits with the test binary.
#[derive(Debug)]
pub struct Minio {
    pub address: SocketAddr,
}

impl Minio {
    pub const USER: &str = "sidecar-tests";
    pub const PASSWORD: &str = "not-a-secret-at-all";
    /// Returns 200 once MinIO listens, which can be before it accepts S3 requests.
    pub const HEALTH_PATH: &str = "/minio/health/ready";

    /// Starts MinIO in `directory`, after removing any files from an earlier run. Tests cannot clean up at
    /// the end, because MinIO runs until the test binary exits.
    pub fn start(directory: &Path) -> Result<Self> {
        Self::start_with_env(directory, &[])
    }

    /// Like [`start`](Self::start), with additional environment variables that configure MinIO.
    pub fn start_with_env(directory: &Path, env_vars: &[(&str, &str)]) -> Result<Self> {
        Self::start_tool("minio", directory, env_vars)
    }

    /// Like [`start`](Self::start), with a release that answers 304 before it checks access (CVE-2024-36107).
    pub fn start_old_release(directory: &Path) -> Result<Self> {
        Self::start_tool("old-minio", directory, &[])
    }

    fn start_tool(tool: &str, directory: &Path, env_vars: &[(&str, &str)]) -> Result<Self> {
        let program = prebuilt_tool_path(tool)?;
        match fs::remove_dir_all(directory) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(error).with_context(|| format!("failed to empty {}", directory.display()));
            }
            _ => fs::create_dir_all(directory)?,
        }
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let mut command = kill_on_parent_exit(&program);
        command
            .args(["server", "--quiet", "--address", &address.to_string()])
            .args(["--console-address", &format!("127.0.0.1:{}", free_port())])
            .arg(directory.join("data"))
            .env("HOME", directory)
            .env("MINIO_ROOT_USER", Self::USER)
            .env("MINIO_ROOT_PASSWORD", Self::PASSWORD)
            .env("MINIO_BROWSER", "off")
            .env("MINIO_UPDATE", "off")
            .envs(env_vars.iter().copied());
        let log = directory.join("log");
        launch(command, &log)?;
        let ready = || Ok(get(address, "/minio/health/cluster").filter(|(status, _)| *status == 200));
        retry_with_timeout(STARTUP_TIMEOUT, "MinIO is ready", ready)
            .with_context(|| fs::read_to_string(&log).unwrap_or_default())?;
        Ok(Self { address })
    }
}

/// A Python script that prints its port and serves until its stdin is closed.
#[derive(Debug)]
pub struct PythonServer {
    pub address: SocketAddr,
    process: Child,
}

impl PythonServer {
    /// Starts `script serve`.
    pub fn start(script: &Path) -> Result<Self> {
        let mut command = Command::new(python_interpreter()?);
        command.arg(script).arg("serve").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn()?;
        let mut line = String::new();
        let stdout = process.stdout.take().context("the script's stdout is not piped")?;
        BufReader::new(stdout).read_line(&mut line)?;
        let port: u16 =
            line.trim().parse().with_context(|| format!("{} printed no port", script.display()))?;
        Ok(Self { address: (Ipv4Addr::LOCALHOST, port).into(), process })
    }
}

impl Drop for PythonServer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Runs a script to completion with the [`python_interpreter`].
pub fn run_python(script: &Path, arguments: &[&str]) -> Result<Output> {
    let mut command = Command::new(python_interpreter()?);
    // The scripts and their imports are in the source tree, so do not write bytecode there.
    command.env("PYTHONDONTWRITEBYTECODE", "1").arg(script).args(arguments);
    Ok(command.output()?)
}

/// Returns the Python interpreter that has the packages of `e2e/requirements.txt` installed.
pub fn python_interpreter() -> Result<&'static Path> {
    static PYTHON: OnceLock<Result<PathBuf>> = OnceLock::new();
    match PYTHON.get_or_init(|| tool_path_from_script("hack/tool", &["python-clients"])) {
        Ok(python) => Ok(python),
        Err(error) => bail!("{error:#}"),
    }
}
