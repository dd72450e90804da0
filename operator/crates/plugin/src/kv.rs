//! `kubectl sidecar kv`: reads and writes a pod's key-value store. It runs the sidecar's own client through
//! `kubectl exec`, so the user needs exec permission on the pod.

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
    process::{Command, ExitCode, Stdio},
    thread,
};

use clap::{Args, Subcommand};
use crds::{names::SIDECAR_CONTAINER, units::Duration};
use kv_export::{ReadError, RedisImportArgs, read_records, redis_url};
use terminal_output::{data_stdout, stderr, stdout};

use super::{
    TargetArgs,
    cluster::{
        connection::{self, ConnectionArgs},
        error::ClusterError,
        targets::Target,
    },
};

/// An import is sent in batches of about this size, because each counts against the sidecar's memory limit.
const IMPORT_BATCH_BYTES: usize = 2 << 20;

/// The exit codes of the sidecar's commands, which `kubectl exec` passes on. Its own errors have code 1.
const EXIT_USAGE: i32 = 2;
const EXIT_STORE_UNREACHABLE: i32 = 4;

/// Arguments of `kubectl sidecar kv`.
#[derive(Debug, Clone, Args)]
pub struct KvArgs {
    #[command(subcommand)]
    action: KvAction,
}

#[derive(Debug, Clone, Subcommand)]
enum KvAction {
    /// Print the value of a key; exit with status 3 if there is none
    Get {
        #[command(flatten)]
        store: StoreArgs,
        /// Key to read
        key: String,
    },
    /// Set the value of a key
    Put {
        #[command(flatten)]
        store: StoreArgs,
        /// Key to write
        key: String,
        /// Value to store [default: standard input]
        #[arg(allow_negative_numbers = true)]
        value: Option<String>,
        /// Delete the key after this time, such as 30s
        #[arg(long, value_name = "DURATION")]
        ttl: Option<Duration>,
    },
    /// Delete a key; exit with status 3 if there is none
    Delete {
        #[command(flatten)]
        store: StoreArgs,
        /// Key to delete
        key: String,
    },
    /// List keys, one per line
    List(PrefixArgs),
    /// Print keys with their values and TTLs, as JSON lines
    Export(PrefixArgs),
    /// Write the keys of an exported file or of a Redis server, and keep all other keys
    Import {
        #[command(flatten)]
        store: StoreArgs,
        /// File written by export, - for standard input, or the URL at which the pod reaches a Redis server
        #[arg(default_value = "-", value_name = "SOURCE")]
        file: PathBuf,
        #[command(flatten)]
        redis: RedisImportArgs,
    },
}

#[derive(Debug, Clone, Args)]
struct PrefixArgs {
    #[command(flatten)]
    store: StoreArgs,
    /// Key prefix, such as flags/ [default: all keys]
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
}

#[derive(Debug, Clone, Args)]
struct StoreArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// The policy's kv.port
    #[arg(long, default_value_t = crds::config::DEFAULT_KV_PORT)]
    port: u16,
}

#[derive(Debug, thiserror::Error)]
pub enum KvError {
    #[error("failed to run kubectl: add it to your PATH")]
    Kubectl(#[source] io::Error),
    #[error("nothing was imported")]
    InvalidFile(#[from] ReadError),
    #[error("the file changed during the import")]
    ChangedFile(#[source] ReadError),
    #[error("failed to write output")]
    Write(#[from] io::Error),
}

/// A subcommand, and the pod in which it runs.
pub struct KvSession {
    action: KvAction,
    /// The arguments of `kubectl exec` that select the cluster, the user and the container.
    exec_args: Vec<String>,
}

enum Input<'a> {
    None,
    Inherited,
    Bytes(&'a [u8]),
}

impl KvSession {
    pub async fn open(args: KvArgs, flags: &ConnectionArgs, notes: impl Write) -> Result<Self, ClusterError> {
        let target = Target::parse(&args.action.store().target.reference)?;
        let connection = connection::connect(flags)?;
        let pod = target.select_injected_pod(&connection, flags, notes).await?;
        let container = ["-n", &connection.namespace, &pod, "-c", SIDECAR_CONTAINER].map(str::to_owned);
        Ok(Self { action: args.action, exec_args: [&container[..], &flags.to_kubectl_flags()].concat() })
    }

    /// Runs the subcommand, and returns the exit code of the sidecar's client or of kubectl.
    pub fn run(&self) -> Result<ExitCode, KvError> {
        let exec = |command: &[&str], operand: &str, input: Input<'_>| {
            self.exec(command, operand, input, data_stdout())
        };
        match &self.action {
            KvAction::Get { key, .. } => exec(&["conf", "get"], key, Input::None),
            KvAction::Put { key, value, ttl, .. } => {
                let ttl = ttl.map(|ttl| format!("--ttl={ttl}"));
                let command: Vec<&str> =
                    ["conf", "put", "--input=-"].into_iter().chain(ttl.as_deref()).collect();
                // The value is not an argument, because the API server's audit log records those.
                exec(
                    &command,
                    key,
                    value.as_ref().map_or(Input::Inherited, |value| Input::Bytes(value.as_bytes())),
                )
            }
            KvAction::Delete { key, .. } => exec(&["conf", "delete"], key, Input::None),
            KvAction::List(args) => self.exec(&["conf", "list"], &args.prefix, Input::None, stdout()),
            KvAction::Export(args) => exec(&["kv", "export"], &args.prefix, Input::None),
            KvAction::Import { file, redis, .. } => match redis_url(file) {
                Some(url) => self.import_from_redis(url, redis),
                None => self.import(file),
            },
        }
    }

    /// The URL is no argument, because the API server's audit log would record its password.
    fn import_from_redis(&self, url: &str, flags: &RedisImportArgs) -> Result<ExitCode, KvError> {
        let mut kubectl = Command::new("kubectl");
        kubectl.args(["exec", "-i"]).args(&self.exec_args).args([
            "--",
            "/sidecar",
            "kv",
            "import",
            "--url-on-stdin",
        ]);
        kubectl.arg(format!("--redis-port={}", flags.redis_port)).args(flags.follow.then_some("--follow"));
        kubectl.args(flags.skip_unsupported.then_some("--skip-unsupported"));
        let mut child = kubectl.stdin(Stdio::piped()).spawn().map_err(KvError::Kubectl)?;
        // The import runs for as long as its input stays open. If kubectl has exited, its own error explains why.
        let mut stdin = child.stdin.take();
        drop(stdin.as_mut().map(|stdin| writeln!(stdin, "{url}")));
        Ok(if child.wait()?.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    fn import(&self, path: &Path) -> Result<ExitCode, KvError> {
        let (count, records) = read_records(path)?;
        let mut batch = Vec::new();
        let mut records = records.peekable();
        while let Some(record) = records.next() {
            record.map_err(KvError::ChangedFile)?.write_line(&mut batch)?;
            if batch.len() >= IMPORT_BATCH_BYTES || records.peek().is_none() {
                let code = self.exec(&["kv", "import"], "-", Input::Bytes(&batch), io::sink())?;
                if code != ExitCode::SUCCESS {
                    return Ok(code);
                }
                batch.clear();
            }
        }
        writeln!(stdout(), "imported {}", crds::pluralize(count, "key", "keys"))?;
        Ok(ExitCode::SUCCESS)
    }

    fn exec(
        &self,
        command: &[&str],
        operand: &str,
        input: Input<'_>,
        mut out: impl Write,
    ) -> Result<ExitCode, KvError> {
        let mut kubectl = Command::new("kubectl");
        kubectl.arg("exec").args(&self.exec_args).stdout(Stdio::piped()).stderr(Stdio::piped());
        match input {
            Input::None => kubectl.stdin(Stdio::null()),
            Input::Inherited => kubectl.arg("-i"),
            Input::Bytes(_) => kubectl.arg("-i").stdin(Stdio::piped()),
        };
        let port = self.action.store().port;
        kubectl
            .args(["--", "/sidecar"])
            .args(command)
            .arg(format!("--address=127.0.0.1:{port}"))
            .args(["--", operand]);
        let mut child = kubectl.spawn().map_err(KvError::Kubectl)?;
        let output = thread::scope(|scope| {
            if let (Some(mut stdin), Input::Bytes(bytes)) = (child.stdin.take(), input) {
                // If kubectl exits without reading, its own error explains why.
                scope.spawn(move || drop(stdin.write_all(bytes)));
            }
            child.wait_with_output()
        })?;
        let errors = String::from_utf8_lossy(output.stderr.trim_ascii());
        let code = output.status.code();
        match code {
            Some(0) => out.write_all(&output.stdout).and_then(|()| out.flush())?,
            Some(EXIT_USAGE) => {
                writeln!(stderr(), "{errors}\nif the sidecar is too old for this, restart the pod")?
            }
            Some(EXIT_STORE_UNREACHABLE) => writeln!(
                stderr(),
                "error: the pod has no store on port {port}: add kv to its policy, or set --port"
            )?,
            _ => writeln!(stderr(), "{errors}")?,
        }
        Ok(code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from))
    }
}

impl KvAction {
    fn store(&self) -> &StoreArgs {
        match self {
            Self::Get { store, .. }
            | Self::Put { store, .. }
            | Self::Delete { store, .. }
            | Self::Import { store, .. } => store,
            Self::List(args) | Self::Export(args) => &args.store,
        }
    }
}
