//! `sidecar conf`, also invoked as `conf`: copies files to and from the key-value store.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use clap::{Args, Subcommand};
use rustix::{fs::Mode, process::umask};
use sidecar_base::disk::{self, FileAccess, FileStamp};
use terminal_output::escape_line;
use tokio::{
    signal::unix::{SignalKind, signal},
    time::sleep,
};

use super::store_client::{GetResult, StoreAddressArgs, StoreClient, StoreClientError};

/// The store's limit on the size of a value.
const MAX_VALUE_BYTES: u64 = 1024 * 1024;
/// Delay before retrying when the store is unreachable or the key does not exist.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The path that stands for standard input or output.
const STDIO_PATH: &str = "-";

#[derive(Debug, Args)]
pub(super) struct ConfArgs {
    #[command(subcommand)]
    pub(super) action: ConfAction,
}

#[derive(Debug, Subcommand)]
pub(super) enum ConfAction {
    /// Store a file under a key
    Put {
        /// File to read, or - for standard input
        #[arg(short, long, value_name = "FILE", default_value = STDIO_PATH)]
        input: PathBuf,

        /// Key to write, such as /services/orderService
        key: String,

        /// Delete the key after this time, such as 30s, unless it is written again
        #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
        ttl: Option<crds::units::Duration>,

        #[command(flatten)]
        store_address: StoreAddressArgs,
    },
    /// Write the value of a key to a file, replacing the file atomically
    Get {
        /// File to write, or - for standard output
        #[arg(short, long, value_name = "FILE", default_value = STDIO_PATH)]
        output: PathBuf,

        /// Key to read, such as /services/orderService
        key: String,

        /// Keep running, and replace the file whenever the value changes
        #[arg(long)]
        watch: bool,

        #[command(flatten)]
        store_address: StoreAddressArgs,
    },
    /// List the keys with a given prefix, one per line and with control characters escaped
    List {
        /// Key prefix, such as /services/ [default: all keys]
        #[arg(default_value = "", hide_default_value = true)]
        prefix: String,

        #[command(flatten)]
        store_address: StoreAddressArgs,
    },
    /// Print the seconds until a key expires, or "none" if it has no TTL
    Ttl {
        /// Key to inspect, such as /members/web-0
        key: String,

        #[command(flatten)]
        store_address: StoreAddressArgs,
    },
    /// Delete a key
    Delete {
        /// Key to delete, such as /services/orderService
        key: String,

        #[command(flatten)]
        store_address: StoreAddressArgs,
    },
}

pub(super) const EXAMPLES: &str = "Examples:
  sidecar conf put -i orderService.json /services/orderService
  sidecar conf get -o orderService.json /services/orderService
  sidecar conf get -o orderService.json --watch /services/orderService
  echo '{}' | sidecar conf put -i - /services/orderService
  echo 10.0.0.7:8080 | sidecar conf put --ttl 30s /members/web-0
  sidecar conf ttl /members/web-0
  sidecar conf list /services/
  sidecar conf delete /services/orderService

Files are replaced atomically. Exit codes: 0 success, 1 failure, 2 usage error, 3 key not found, 4 store \
unreachable.";

/// An error from `sidecar conf`.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConfError {
    #[error("{} cannot be read ({source}); check the path and the file's permissions", path.display())]
    ReadInput { path: PathBuf, source: io::Error },
    #[error("{} exceeds the 1 MiB limit for a value; make it smaller", .0.display())]
    TooLarge(PathBuf),
    #[error("{} cannot be written ({source}); check the path and the directory's permissions", path.display())]
    WriteOutput { path: PathBuf, source: io::Error },
    #[error("key {0} not found; create it with `conf put -i FILE {0}`")]
    KeyNotFound(String),
    #[error("key {0} not found, so nothing was deleted; `conf list` shows the existing keys")]
    NothingToDelete(String),
    #[error(transparent)]
    Store(#[from] StoreClientError),
    #[error("cannot start a runtime ({0}); check the limits on threads and memory")]
    RuntimeStart(#[source] io::Error),
}

impl ConfError {
    /// Returns `true` if the reader of standard output has closed the pipe.
    pub(super) fn is_broken_pipe(&self) -> bool {
        matches!(self, Self::WriteOutput { path, source }
            if path == Path::new(STDIO_PATH) && source.kind() == io::ErrorKind::BrokenPipe)
    }

    /// Returns an exit code that lets scripts tell a missing key from an unreachable store.
    pub(super) fn exit_code(&self) -> ExitCode {
        match self {
            Self::KeyNotFound(_) | Self::NothingToDelete(_) => ExitCode::from(3),
            Self::Store(error) => error.exit_code(),
            _ => ExitCode::FAILURE,
        }
    }
}

impl ConfArgs {
    pub(super) fn execute(mut self) -> Result<(), ConfError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(ConfError::RuntimeStart)?.block_on(async {
            if let ConfAction::Get { key, store_address, .. }
            | ConfAction::Ttl { key, store_address }
            | ConfAction::Delete { key, store_address } = &mut self.action
                && let Some(original) = find_escaped_key(store_address, key).await
            {
                *key = original;
            }
            match self.action {
                ConfAction::Put { input, key, ttl, store_address } => {
                    let value = read_input(&input)?;
                    Ok(StoreClient::new(store_address.address).put(None, &key, value, ttl).await?)
                }
                ConfAction::Get { output, key, watch: false, store_address } => {
                    match StoreClient::new(store_address.address).get(&key, None).await? {
                        GetResult::Value { value, .. } => write_output(&output, &value),
                        GetResult::Missing | GetResult::Unchanged => Err(ConfError::KeyNotFound(key)),
                    }
                }
                ConfAction::List { prefix, store_address } => {
                    list(&StoreClient::new(store_address.address), &prefix).await
                }
                ConfAction::Ttl { key, store_address } => {
                    let listed = StoreClient::new(store_address.address).find_key(&key).await?;
                    let ttl = listed.ok_or(ConfError::KeyNotFound(key))?.ttl;
                    let line = ttl.map_or_else(|| "none\n".to_owned(), |seconds| format!("{seconds}\n"));
                    write_output(Path::new(STDIO_PATH), line.as_bytes())
                }
                ConfAction::Delete { key, store_address } => {
                    let existed = StoreClient::new(store_address.address).delete(&key).await?;
                    existed.ok_or(ConfError::NothingToDelete(key))
                }
                ConfAction::Get { output, key, watch: true, store_address } => {
                    let mut terminate = signal(SignalKind::terminate()).map_err(ConfError::RuntimeStart)?;
                    let mut interrupt = signal(SignalKind::interrupt()).map_err(ConfError::RuntimeStart)?;
                    let store = StoreClient::new(store_address.address);
                    tokio::select! {
                        error = sync_file_with_key(&store, &key, &output) => Err(error),
                        _ = terminate.recv() => Ok(()),
                        _ = interrupt.recv() => Ok(()),
                    }
                }
            }
        })
    }
}

/// Parses a TTL in the store's format, or a whole number of seconds.
fn parse_ttl(text: &str) -> Result<crds::units::Duration, &'static str> {
    let seconds = text.parse::<u32>().ok().map(|seconds| crds::units::Duration::from_secs(seconds.into()));
    let ttl = seconds.or_else(|| text.parse().ok()).filter(|ttl| ttl.as_std() >= Duration::from_secs(1));
    ttl.ok_or("expected a duration of at least 1s, such as 30s or 1h30m, or 30 for seconds")
}

async fn list(store: &StoreClient, prefix: &str) -> Result<(), ConfError> {
    let mut after = None;
    loop {
        let page = store.list_keys(prefix, after.as_deref(), "").await?;
        let lines: String =
            page.keys.iter().flat_map(|entry| [escape_line(&entry.key), "\n".into()]).collect();
        write_output(Path::new(STDIO_PATH), lines.as_bytes())?;
        after = page.next;
        if after.is_none() {
            return Ok(());
        }
    }
}

/// Returns the key that `list` prints as `name`, unless a key has exactly that name. The request that follows
/// reports any error of the store.
async fn find_escaped_key(store: &StoreAddressArgs, name: &str) -> Option<String> {
    let (prefix, _) = name.split_once('\\')?;
    let store = StoreClient::new(store.address.clone());
    if store.find_key(name).await.ok()?.is_some() {
        return None;
    }
    let mut after = None;
    loop {
        let page = store.list_keys(prefix, after.as_deref(), "").await.ok()?;
        if let Some(entry) = page.keys.into_iter().find(|entry| escape_line(&entry.key) == name) {
            return Some(entry.key);
        }
        after = Some(page.next?);
    }
}

/// Replaces `output` whenever the value of `key` changes. Returns when the store rejects the request or
/// standard output is closed. Other errors are logged once and retried.
async fn sync_file_with_key(store: &StoreClient, key: &str, output: &Path) -> ConfError {
    let mut version = None;
    let mut reported = None;
    loop {
        let problem = match store.get(key, version.as_deref()).await {
            Ok(GetResult::Value { value, version: new_version }) => match write_output(output, &value) {
                Ok(()) => {
                    (version, reported) = (new_version, None);
                    continue;
                }
                // A closed pipe does not recover, so do not retry.
                Err(error) if output == Path::new(STDIO_PATH) => return error,
                Err(error) => error.to_string(),
            },
            Ok(GetResult::Unchanged) => continue,
            Ok(GetResult::Missing) => {
                version = None;
                ConfError::KeyNotFound(key.to_owned()).to_string()
            }
            Err(error @ StoreClientError::Rejected { status, .. })
                if status != http::StatusCode::SERVICE_UNAVAILABLE =>
            {
                return error.into();
            }
            Err(error) => error.to_string(),
        };
        if reported.as_ref() != Some(&problem) {
            // If stderr is closed, there is nowhere left to report the error.
            let _ = writeln!(terminal_output::stderr(), "conf: {problem}; waiting");
            reported = Some(problem);
        }
        sleep(RETRY_DELAY).await;
    }
}

fn read_input(input: &Path) -> Result<Vec<u8>, ConfError> {
    let mut value = Vec::new();
    let read = if input == Path::new(STDIO_PATH) {
        io::stdin().take(MAX_VALUE_BYTES + 1).read_to_end(&mut value)
    } else {
        File::open(input).and_then(|file| file.take(MAX_VALUE_BYTES + 1).read_to_end(&mut value))
    };
    match read {
        Err(source) => Err(ConfError::ReadInput { path: input.to_owned(), source }),
        Ok(length) if length as u64 > MAX_VALUE_BYTES => Err(ConfError::TooLarge(input.to_owned())),
        Ok(_) => Ok(value),
    }
}

fn write_output(output: &Path, value: &[u8]) -> Result<(), ConfError> {
    let result = if output == Path::new(STDIO_PATH) {
        let mut out = terminal_output::data_stdout();
        out.write_all(value).and_then(|()| out.flush())
    } else {
        replace_file(output, value)
    };
    result.map_err(|source| ConfError::WriteOutput { path: output.to_owned(), source })
}

/// Replaces the file atomically, preserving its owner and mode. Symlinks are followed, not replaced.
fn replace_file(output: &Path, value: &[u8]) -> io::Result<()> {
    let write_value = |file: &mut File| file.write_all(value);
    match fs::metadata(output) {
        Ok(metadata) if metadata.is_file() => disk::replace(
            &output.canonicalize()?,
            FileAccess::inherit_from(&FileStamp::from(&metadata), None),
            write_value,
        ),
        // Write to a device or pipe in place instead of replacing it with a regular file.
        Ok(_) => write_value(&mut File::options().write(true).open(output)?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            disk::replace(output, default_file_mode(), write_value)
        }
        Err(error) => Err(error),
    }
}

/// Returns the mode for a new file under the current umask. The umask can only be read by briefly changing
/// it, which is safe because no other thread creates files.
fn default_file_mode() -> u32 {
    let mask = umask(Mode::empty());
    umask(mask);
    0o666 & !mask.bits()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileTypeExt, PermissionsExt, symlink};

    use super::*;

    #[test]
    fn write_preserves_mode_and_symlink() {
        let directory = tempfile::tempdir().unwrap();
        let path_to = |name: &str| directory.path().join(name);
        write_output(&path_to("file"), b"1").unwrap();
        fs::set_permissions(path_to("file"), fs::Permissions::from_mode(0o640)).unwrap();
        symlink("file", path_to("link")).unwrap();
        write_output(&path_to("link"), b"2").unwrap();
        assert_eq!(fs::read(path_to("file")).unwrap(), b"2");
        assert_eq!(fs::metadata(path_to("file")).unwrap().permissions().mode() & 0o777, 0o640);
        assert!(path_to("link").is_symlink());
    }

    #[test]
    fn writes_to_fifo_in_place() {
        let directory = tempfile::tempdir().unwrap();
        let pipe = directory.path().join("pipe");
        rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, Mode::RUSR | Mode::WUSR).unwrap();
        std::thread::scope(|scope| {
            let reader = scope.spawn(|| fs::read(&pipe).unwrap());
            write_output(&pipe, b"value").unwrap();
            assert_eq!(reader.join().unwrap(), b"value");
        });
        assert!(fs::metadata(&pipe).unwrap().file_type().is_fifo());
        let error = write_output(directory.path(), b"value").unwrap_err().to_string();
        assert!(error.contains("cannot be written"), "{error}");
    }

    #[test]
    fn rejects_oversized_or_missing_input() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(MAX_VALUE_BYTES).unwrap();
        assert_eq!(read_input(file.path()).unwrap().len() as u64, MAX_VALUE_BYTES);
        file.as_file().set_len(MAX_VALUE_BYTES + 1).unwrap();
        assert!(matches!(read_input(file.path()), Err(ConfError::TooLarge(_))));
        assert!(matches!(read_input(Path::new("/nowhere")), Err(ConfError::ReadInput { .. })));
    }
}
