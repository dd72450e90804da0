//! Reads credentials from files, such as a mounted Secret.

use std::{fs, sync::Arc};

use aws_credential_types::{Credentials, provider::error::CredentialsError};
use crds::config::{AwsKeyFiles, InlineCacheKeys};
use parking_lot::Mutex;
use sidecar_base::{
    problem::Problem,
    watched_file::{self, FILE_POLL_INTERVAL, StableReader},
};
use tokio::{
    task::{JoinError, spawn_blocking},
    time::sleep,
};

const MAX_KEY_FILE_BYTES: u64 = 4096;

/// Reads an access key pair, or returns `None` if neither file exists. Missing files are normal when the pod
/// uses a web identity: the paths are still configured, but the mounted Secret contains no access keys.
pub(crate) fn read_key_pair(
    access_key_file: Option<&str>,
    secret_key_file: Option<&str>,
) -> Result<Option<InlineCacheKeys>, Problem> {
    let read = |field, path: Option<&str>| {
        let existing = path.filter(|path| !matches!(fs::exists(path), Ok(false)));
        existing
            .map(|path| read_key_string(path).map_err(|problem| problem.with_path_prefix(field)))
            .transpose()
    };
    let access_key = read("accessKeyFile", access_key_file)?;
    match (access_key, read("secretKeyFile", secret_key_file)?) {
        (Some(access_key), Some(secret_key)) => Ok(Some(InlineCacheKeys::new(access_key, secret_key))),
        (None, None) => Ok(None),
        (access_key, _) => {
            let existing = if access_key.is_some() { "accessKeyFile" } else { "secretKeyFile" };
            let message = format!("only one of accessKeyFile and secretKeyFile exists: {existing}");
            Err(Problem::new(message, "add the other one, or remove both"))
        }
    }
}

/// Reads a group of related files once they have stopped changing, so that a half-finished update is never
/// used. The reads run on the blocking thread pool.
#[derive(Debug, Default)]
pub(super) struct ConsistentFileReader(Arc<Mutex<StableReader>>);

impl ConsistentFileReader {
    pub(super) async fn read<T: Send + 'static>(
        &self,
        paths: Vec<String>,
        read: impl Fn() -> T + Clone + Send + 'static,
    ) -> Result<T, JoinError> {
        loop {
            let reader = Arc::clone(&self.0);
            let paths = paths.clone();
            let read = read.clone();
            let try_read = move || reader.lock().read(&paths, read);
            match spawn_blocking(try_read).await? {
                Some(content) => return Ok(content),
                None => sleep(FILE_POLL_INTERVAL).await,
            }
        }
    }
}

/// Provides credentials from an access key file and a secret key file.
#[derive(Debug)]
pub(super) struct FileCredentials {
    settings: AwsKeyFiles,
    file_reader: ConsistentFileReader,
}

impl FileCredentials {
    /// Fails unless the files are currently valid.
    pub(super) fn new(settings: &AwsKeyFiles) -> Result<Self, Problem> {
        read_required_key_pair(settings)?;
        Ok(Self { settings: settings.clone(), file_reader: ConsistentFileReader::default() })
    }

    pub(super) async fn credentials(&self) -> Result<Credentials, CredentialsError> {
        let settings = self.settings.clone();
        let keys =
            self.file_reader.read(key_paths(&settings), move || read_required_key_pair(&settings)).await;
        let keys = keys.map_err(CredentialsError::unhandled)?;
        let keys = keys.map_err(|problem| CredentialsError::provider_error(problem.to_string()))?;
        Ok(Credentials::new(keys.access_key, keys.secret_key, None, None, "sidecar"))
    }
}

fn key_paths(AwsKeyFiles { access_key_file, secret_key_file }: &AwsKeyFiles) -> Vec<String> {
    [access_key_file, secret_key_file].into_iter().flatten().cloned().collect()
}

fn read_required_key_pair(settings: &AwsKeyFiles) -> Result<InlineCacheKeys, Problem> {
    let missing = || {
        let paths = key_paths(settings);
        let mut display_paths: Vec<_> = paths.iter().map(|path| watched_file::redact_path(path)).collect();
        display_paths.dedup();
        let message = format!("{} cannot be read: no such file", display_paths.join(" and "));
        Problem::new(
            message,
            "provide both key files; a pod needs a restart to mount a new credentialsSecret",
        )
    };
    let AwsKeyFiles { access_key_file, secret_key_file } = settings;
    read_key_pair(access_key_file.as_deref(), secret_key_file.as_deref())?.ok_or_else(missing)
}

pub(super) fn read_key_string(path: &str) -> Result<String, Problem> {
    String::from_utf8(read_key(path)?).map_err(|_| empty_key_error(path))
}

/// Reads a key file and trims surrounding whitespace, such as the newline that editors add.
pub(crate) fn read_key(path: &str) -> Result<Vec<u8>, Problem> {
    let bytes = watched_file::read(path, MAX_KEY_FILE_BYTES)?;
    let text = bytes.trim_ascii();
    if text.is_empty() { Err(empty_key_error(path)) } else { Ok(text.to_vec()) }
}

fn empty_key_error(path: &str) -> Problem {
    Problem::new(format!("{path} is empty or not text"), "put the key in this file")
}

#[cfg(test)]
mod tests {
    use aws_credential_types::provider::ProvideCredentials;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn partially_written_key_is_not_used() {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
        let access = file("access");
        let secret = file("secret");
        fs::write(&access, "access\n").unwrap();
        fs::write(&secret, "sec").unwrap();
        let settings = AwsKeyFiles { access_key_file: Some(access), secret_key_file: Some(secret.clone()) };
        let keys = FileCredentials::new(&settings).unwrap();
        let finish_write = async {
            sleep(FILE_POLL_INTERVAL / 2).await;
            fs::write(&secret, "secret\n").unwrap();
        };
        let (credentials, ()) = tokio::join!(keys.provide_credentials(), finish_write);
        assert_eq!(credentials.unwrap().secret_access_key(), "secret");
    }
}
