//! The ACME state directory, which holds the accounts and each host's certificate, key and order history.
//! Sidecars on the same machine may share the directory.

use std::{
    fs::{DirBuilder, File, OpenOptions, TryLockError},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

use crds::{
    config::Acme,
    units::{DnsName, HttpUrl},
};
use serde::{Serialize, de::DeserializeOwned};
use sidecar_base::{
    disk,
    problem::Problem,
    watched_file::{read_limited, sha256_digest},
};
use sidecar_net::tls::IssuedCertificate;
use tokio::{task::spawn_blocking, time::sleep};

use super::{
    error::{AcmeError, Result},
    history::OrderHistory,
};

/// Makes files readable only by the sidecar's user, because they contain private keys.
const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;
/// Maximum size of a state file. A chain of three certificates and its key take about 5 KiB.
const MAX_STATE_FILE_BYTES: u64 = 256 * 1024;
/// How often a locked account is checked for release.
const ACCOUNT_LOCK_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(super) struct AcmeStorage {
    directory: PathBuf,
    certificate_path: PathBuf,
}

/// The stored state of one host, together with its locks. They keep other sidecars from ordering a
/// certificate for this host until this value is dropped.
pub(super) struct LockedHostState {
    /// The host's stored certificate, or `None` if it is missing or unusable.
    pub(super) certificate: Option<IssuedCertificate>,
    pub(super) history: OrderHistory,
    pub(super) lock: File,
}

impl AcmeStorage {
    pub(super) fn for_host(settings: &Acme, host: &DnsName) -> Self {
        Self {
            directory: PathBuf::from(&settings.state_directory),
            certificate_path: PathBuf::from(settings.certificate_file(host)),
        }
    }

    /// Creates the directory if needed, locks the host and loads its state. Returns `None` if another
    /// sidecar holds the lock.
    pub(super) async fn lock_and_load(&self) -> Result<Option<LockedHostState>> {
        let storage = self.clone();
        let open = move || {
            let lock = try_lock(&storage.certificate_path.with_extension("lock"))?;
            Ok(lock.map(|lock| LockedHostState {
                certificate: storage.load_certificate(),
                history: load_json(&storage.history_file()).unwrap_or_default(),
                lock,
            }))
        };
        // A join error means that the runtime is shutting down. Return `None`, as if another sidecar held the
        // lock.
        spawn_blocking(open).await.unwrap_or(Ok(None))
    }

    /// Waits for an exclusive lock on the account at a CA. The caller's order timeout limits the wait.
    pub(super) async fn lock_account(&self, directory: &HttpUrl) -> Result<File> {
        let path = self.account_file(directory).with_extension("lock");
        loop {
            match try_lock(&path)? {
                Some(lock) => return Ok(lock),
                None => sleep(ACCOUNT_LOCK_POLL_INTERVAL).await,
            }
        }
    }

    fn load_certificate(&self) -> Option<IssuedCertificate> {
        let pem = read_limited(&self.certificate_path, MAX_STATE_FILE_BYTES).ok()?;
        IssuedCertificate::from_pem(&self.certificate_path.display().to_string(), &pem).ok()
    }

    /// Writes the certificate file. Listeners pick up the change automatically.
    pub(super) async fn save_certificate(&self, pem: String) -> Result<()> {
        write_atomically(self.certificate_path.clone(), pem.into_bytes()).await
    }

    pub(super) async fn save_history(&self, history: &OrderHistory) -> Result<()> {
        save_json(self.history_file(), history).await
    }

    /// Appends two hints to `error`: the time of the next order, and the files to delete to force an order
    /// now.
    ///
    /// `has_other_issuer` means that the stored certificate comes from a CA that is no longer configured.
    /// The hint then names the certificate file as well as the history file, because only the history records
    /// which CA issued the certificate. Listeners keep serving the old certificate until there is a new one.
    pub(super) fn append_retry_hints(
        &self,
        error: Problem,
        next_order: i64,
        has_other_issuer: bool,
    ) -> Problem {
        let next_order = jiff::Timestamp::from_second(next_order).unwrap_or_default().strftime("%F %R UTC");
        let history = self.history_file();
        let history = history.display();
        let certificate = self.certificate_path.display();
        let removed = if has_other_issuer {
            format!("{certificate} and {history} are")
        } else {
            format!("{history} is")
        };
        let mut error = error.or_remedy(super::DEFAULT_REMEDY);
        error.remedy += &format!(". The next attempt is at {next_order}, or once {removed} removed");
        error
    }

    fn history_file(&self) -> PathBuf {
        self.certificate_path.with_extension("json")
    }

    pub(super) fn load_account<T: DeserializeOwned>(&self, directory: &HttpUrl) -> Option<T> {
        load_json(&self.account_file(directory))
    }

    pub(super) async fn save_account(&self, directory: &HttpUrl, account: &impl Serialize) -> Result<()> {
        save_json(self.account_file(directory), account).await
    }

    /// Returns the path of the account file. Its name contains the CA's host name for readability, and a hash
    /// that distinguishes ACME directories on the same host.
    fn account_file(&self, directory: &HttpUrl) -> PathBuf {
        let hash = hex::encode(&sha256_digest(directory.as_str().as_bytes())[..4]);
        let host = directory.host().replace(':', "-");
        self.directory.join("accounts").join(format!("{host}-{hash}.json"))
    }
}

/// Opens a lock file and applies `lock` to it. Returns `None` if the lock is held elsewhere.
fn try_lock(path: &Path) -> Result<Option<File>> {
    let locked = path.parent().map_or(Ok(()), make_directory).and_then(|()| {
        // On NFS, an exclusive lock needs write access.
        let file = OpenOptions::new().create(true).append(true).mode(FILE_MODE).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    });
    locked.map_err(storage_error(path))
}

fn load_json<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&read_limited(path, MAX_STATE_FILE_BYTES).ok()?).ok()
}

async fn save_json(path: PathBuf, value: &impl Serialize) -> Result<()> {
    let bytes = serde_json::to_vec_pretty(value).map_err(io::Error::other).map_err(storage_error(&path))?;
    write_atomically(path, bytes).await
}

async fn write_atomically(path: PathBuf, bytes: Vec<u8>) -> Result<()> {
    let failed = storage_error(&path);
    let write = move || {
        path.parent().map_or(Ok(()), make_directory)?;
        disk::replace(&path, FILE_MODE, |file| file.write_all(&bytes))
    };
    spawn_blocking(write).await.unwrap_or_else(|error| Err(error.into())).map_err(failed)
}

fn make_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)
}

fn storage_error(path: &Path) -> impl FnOnce(io::Error) -> AcmeError + use<> {
    let path = path.display().to_string();
    move |source| AcmeError::Storage { path, source }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt};

    use serde_json::json;

    use super::*;

    fn storage(directory: &Path) -> AcmeStorage {
        let settings = json!({"hosts": ["a.test"], "stateDirectory": directory});
        AcmeStorage::for_host(&serde_json::from_value(settings).unwrap(), &"a.test".parse().unwrap())
    }

    #[tokio::test]
    async fn state_files_are_owner_only() {
        let directory = tempfile::tempdir().unwrap();
        let storage = storage(&directory.path().join("state"));
        let url = "https://[::1]:14000/dir".parse().unwrap();
        let mut history = OrderHistory::default();
        history.record_attempt(&url, 7);
        assert_eq!(storage.lock_and_load().await.unwrap().unwrap().history, OrderHistory::default());
        assert_eq!(storage.load_account::<String>(&url), None);
        storage.save_history(&history).await.unwrap();
        storage.save_account(&url, &"secret").await.unwrap();
        storage.save_certificate("no certificate".to_owned()).await.unwrap();
        let state = storage.lock_and_load().await.unwrap().unwrap();
        assert_eq!((state.history, state.certificate), (history, None));
        assert_eq!(storage.load_account::<String>(&url).as_deref(), Some("secret"));
        for path in [storage.account_file(&url), storage.history_file(), storage.certificate_path.clone()] {
            assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o777, FILE_MODE);
        }
    }

    #[test]
    fn failure_message_names_files_to_remove() {
        let storage = storage(Path::new("/state"));
        for (has_other_issuer, expected) in [
            (false, "or once /state/certificates/a.test.json is removed"),
            (true, "or once /state/certificates/a.test.pem and /state/certificates/a.test.json are removed"),
        ] {
            let problem =
                storage.append_retry_hints(Problem::new("no", "fix it"), 0, has_other_issuer).to_string();
            assert!(problem.starts_with("no; fix it. ") && problem.ends_with(expected), "{problem}");
        }
    }

    #[tokio::test]
    async fn lock_excludes_other_sidecars() {
        let directory = tempfile::tempdir().unwrap();
        let one = storage(directory.path());
        let other = storage(directory.path());
        let held = one.lock_and_load().await.unwrap();
        assert!(held.is_some() && other.lock_and_load().await.unwrap().is_none());
        drop(held);
        assert!(other.lock_and_load().await.unwrap().is_some());
    }

    #[tokio::test]
    async fn directory_creation_error_includes_remedy() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let error = storage(&file.path().join("state")).lock_and_load().await.err().unwrap().to_string();
        assert!(
            error.contains("a.test.lock cannot be used (")
                && error.contains("use a different stateDirectory"),
            "{error}"
        );
    }
}
