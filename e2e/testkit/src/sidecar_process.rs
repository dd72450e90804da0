//! Runs the sidecar binary of this build as a child process, as a user or the kubelet would.

#![allow(clippy::print_stderr, reason = "test output belongs on stderr")]

use std::{
    fs::{self, File},
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::{Path, PathBuf},
    thread,
    time::{Duration, SystemTime},
};

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::{
    child::Process,
    free_port, metric_sum,
    waiting::{STEP_TIMEOUT, retry},
};

/// Number of sidecar log lines to print when a test fails.
const LOG_TAIL_LINES: usize = 20;

/// A running sidecar. It is killed on drop, or when the test binary exits.
#[derive(Debug)]
pub struct Sidecar {
    /// Listener address. [`with_config`](Self::with_config) passes its port to the config closure.
    pub address: SocketAddr,
    pub admin_address: SocketAddr,
    process: Process,
    directory: TempDir,
}

impl Sidecar {
    /// Starts a sidecar whose config file does not exist yet.
    pub fn start(arguments: &[&str]) -> Self {
        Self::start_with_admin_address(free_address(), arguments)
    }

    /// Like [`start`](Self::start), with the given admin address.
    pub fn start_with_admin_address(admin: SocketAddr, arguments: &[&str]) -> Self {
        Self::spawn_with_config_file(admin, |_| None, arguments)
    }

    /// Starts a sidecar with the config that the closure builds for a free port, and waits until it is ready.
    pub fn with_config(configuration: impl FnOnce(u16) -> String) -> Self {
        let sidecar = Self::spawn_with_config_file(free_address(), |port| Some(configuration(port)), &[]);
        sidecar.wait_ready();
        sidecar
    }

    /// Starts a ready sidecar with one HTTP listener that proxies to `backend`. `health_path` enables health
    /// checks on that path.
    pub fn for_backend(backend: SocketAddr, health_path: Option<&str>) -> Self {
        let health_path = health_path.map(|path| format!("  health: {{path: {path}}}\n")).unwrap_or_default();
        Self::with_config(|port| {
            format!(
                "http:\n- name: test\n  port: {port}\n{health_path}  sites: [{{name: only, backends: [{{addresses: [\"{backend}\"]}}]}}]\n"
            )
        })
    }

    /// Starts a sidecar and waits until it is ready. It runs as in a pod whose traffic to some Services is
    /// redirected to the sidecar. `captured_services` is the value of `SIDECAR_CAPTURED`, which lists those
    /// Services.
    pub fn with_captured_services(captured_services: &str, configuration: &str) -> Self {
        Self::with_env(&[(crds::captured::INTERCEPTED_PORTS_ENV_VAR, captured_services)], |_| {
            configuration.to_owned()
        })
    }

    /// Like [`with_config`](Self::with_config), with additional environment variables.
    pub fn with_env(env_vars: &[(&str, &str)], configuration: impl FnOnce(u16) -> String) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let address = free_address();
        let file = directory.path().join("sidecar.yaml");
        write_atomically(&file, &configuration(address.port()));
        let arguments = ["run", "--config", file.to_str().unwrap()];
        let sidecar = Self::spawn_with_env(directory, address, free_address(), &arguments, env_vars);
        sidecar.wait_ready();
        sidecar
    }

    /// Starts `sidecar l4 ADDRESS ARGUMENTS...` on a free port, and waits until it is ready.
    pub fn start_l4(arguments: &[&str]) -> Self {
        Self::start_l4_at(free_address(), arguments)
    }

    /// Like [`start_l4`](Self::start_l4), on the given address.
    pub fn start_l4_at(address: SocketAddr, arguments: &[&str]) -> Self {
        let base_args = ["l4", &address.to_string()];
        let sidecar = Self::spawn(
            tempfile::tempdir().unwrap(),
            address,
            free_address(),
            &[&base_args, arguments].concat(),
        );
        sidecar.wait_ready();
        sidecar
    }

    /// Starts `sidecar ARGUMENTS...`. The subcommand must have an admin port.
    pub fn start_subcommand(arguments: &[&str]) -> Self {
        Self::start_subcommand_with_env(arguments, &[])
    }

    pub fn start_subcommand_with_env(arguments: &[&str], env_vars: &[(&str, &str)]) -> Self {
        Self::spawn_with_env(
            tempfile::tempdir().unwrap(),
            free_address(),
            free_address(),
            arguments,
            env_vars,
        )
    }

    fn spawn_with_config_file(
        admin: SocketAddr,
        configuration: impl FnOnce(u16) -> Option<String>,
        arguments: &[&str],
    ) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let address = free_address();
        let file = directory.path().join("sidecar.yaml");
        if let Some(text) = configuration(address.port()) {
            write_atomically(&file, &text);
        }
        let base_args = ["run", "--config", file.to_str().unwrap()];
        Self::spawn(directory, address, admin, &[&base_args, arguments].concat())
    }

    fn spawn(directory: TempDir, address: SocketAddr, admin: SocketAddr, arguments: &[&str]) -> Self {
        Self::spawn_with_env(directory, address, admin, arguments, &[])
    }

    pub(crate) fn spawn_with_env(
        directory: TempDir,
        address: SocketAddr,
        admin: SocketAddr,
        arguments: &[&str],
        env_vars: &[(&str, &str)],
    ) -> Self {
        Self::spawn_with_wrapper(&[], directory, address, admin, arguments, env_vars)
    }

    /// `wrapper` is a command line that executes the program appended to it.
    pub(crate) fn spawn_with_wrapper(
        wrapper: &[&str],
        directory: TempDir,
        address: SocketAddr,
        admin: SocketAddr,
        arguments: &[&str],
        env_vars: &[(&str, &str)],
    ) -> Self {
        let program = built_binary_path("sidecar").unwrap();
        let common_args = ["--log-format", "text", "--admin-address", &admin.to_string()];
        let process = Process::start("KILL", &directory.path().join("log"), |command| {
            command
                .args(wrapper)
                .arg(program)
                .args(arguments)
                .args(common_args)
                .envs(env_vars.iter().copied())
        });
        let mut sidecar = Self { address, admin_address: admin, process: process.unwrap(), directory };
        retry("the sidecar responds on its admin port", || {
            assert!(sidecar.is_alive(), "the sidecar exited unexpectedly");
            get(admin, "/live")
        });
        sidecar
    }

    /// Returns the path of the config file.
    pub fn config_path(&self) -> PathBuf {
        self.directory.path().join("sidecar.yaml")
    }

    /// Atomically replaces the config file.
    pub fn write_config(&self, configuration: &str) {
        write_atomically(&self.config_path(), configuration);
    }

    pub fn wait_ready(&self) {
        retry("the sidecar is ready", || {
            get(self.admin_address, "/ready").filter(|(status, _)| *status == 200)
        });
    }

    /// Fetches the sidecar's metrics and returns the sum of the series that match `series`; see
    /// [`metric_sum`].
    pub fn metric(&self, series: &str) -> f64 {
        let (_, page) = get(self.admin_address, "/metrics").unwrap();
        metric_sum(&page, series)
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.directory.path().join("log")).unwrap_or_default()
    }

    pub fn id(&self) -> u32 {
        self.process.id()
    }

    pub fn is_alive(&mut self) -> bool {
        self.process.is_alive()
    }

    /// Sends a signal by name, such as `TERM`.
    pub fn signal(&self, name: &str) {
        self.process.signal(name).unwrap();
    }

    /// Sends SIGTERM, as the kubelet does, and returns the exit code.
    pub fn terminate(&mut self) -> Option<i32> {
        self.process.terminate()
    }

    /// Waits for the process to exit and returns its exit code.
    pub fn wait(&mut self) -> Option<i32> {
        self.process.wait()
    }

    /// Returns the number of open file descriptors.
    pub fn open_fd_count(&self) -> usize {
        fs::read_dir(format!("/proc/{}/fd", self.id())).unwrap().count()
    }

    /// Returns the user and system CPU time consumed so far.
    pub fn cpu_time(&self) -> Duration {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.id())).unwrap();
        let mut fields = stat.rsplit_once(')').unwrap().1.split_whitespace().skip(11);
        let mut ticks = || fields.next().unwrap().parse::<u64>().unwrap();
        Duration::from_millis((ticks() + ticks()) * 10)
    }

    /// Returns the resident set size in MiB.
    pub fn rss_mib(&self) -> usize {
        self.read_memory_mib("VmRSS:")
    }

    /// Returns the peak resident set size in MiB.
    pub fn peak_rss_mib(&self) -> usize {
        self.read_memory_mib("VmHWM:")
    }

    fn read_memory_mib(&self, field: &str) -> usize {
        let status = fs::read_to_string(format!("/proc/{}/status", self.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
        line.split_whitespace().next().unwrap().parse::<usize>().unwrap() / 1024
    }
}

impl Drop for Sidecar {
    fn drop(&mut self) {
        if thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            let last = &lines[lines.len().saturating_sub(LOG_TAIL_LINES)..];
            eprintln!("last lines of the sidecar log:\n{}", last.join("\n"));
        }
    }
}

/// Writes a file atomically by renaming it into place. The mtime is backdated so that readers do not wait for
/// further writes.
pub(crate) fn write_atomically(path: &Path, text: &str) {
    let temp_path = path.with_file_name("next");
    fs::write(&temp_path, text).unwrap();
    let backdated_mtime = SystemTime::now() - Duration::from_secs(60);
    File::options().write(true).open(&temp_path).unwrap().set_modified(backdated_mtime).unwrap();
    fs::rename(temp_path, path).unwrap();
}

pub(crate) fn free_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free_port()).into()
}

/// Returns the path of a binary from this build, which is in a directory above the test binary's.
pub fn built_binary_path(name: &str) -> Result<PathBuf> {
    let test = std::env::current_exe()?;
    let mut candidates = test.ancestors().skip(2).map(|directory| directory.join(name));
    candidates
        .find(|program| program.is_file())
        .with_context(|| format!("{name} not found; build it with: cargo build --workspace --bins"))
}

/// Sends a GET request on a new connection. Returns the status and body, or `None` if the connection fails.
pub fn get(address: SocketAddr, path: &str) -> Option<(u16, String)> {
    let mut stream = TcpStream::connect_timeout(&address, STEP_TIMEOUT).ok()?;
    stream.set_read_timeout(Some(STEP_TIMEOUT)).ok()?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned()))
}
