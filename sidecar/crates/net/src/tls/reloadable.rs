//! TLS configuration that is built from files and rebuilt when they change. If they are broken, the previous
//! key pair stays in use, and only the valid certificates in the CA file are trusted.

use std::sync::{
    Arc,
    atomic::{AtomicI64, AtomicU64, Ordering},
};

use crds::diagnosis::SidecarProblem;
use parking_lot::Mutex;
use sidecar_base::{clock::now, problem::Problem, watched_file::WatchedFiles};
use x509_parser::certificate::Validity;

use super::{
    expiry,
    material::{TlsFileContents, TlsPaths},
};

/// A value that is reloaded from files. Connections read it, and a single task refreshes it.
pub(super) struct Reloadable<T> {
    paths: TlsPaths,
    build: BuildFn<T>,
    files: WatchedFiles<T, u64>,
    /// The last valid key pair, if there is a CA file that may have to be combined with it.
    last_key_pair: Mutex<Option<TlsFileContents>>,
    /// Expiry as a Unix timestamp, or [`i64::MAX`] if the value does not expire.
    expires_at: AtomicI64,
    leaf_validity: Mutex<Option<Validity>>,
    reload_failures: AtomicU64,
}

type BuildFn<T> = Box<dyn Fn(&TlsFileContents) -> Result<ReloadedValue<T>, Problem> + Send + Sync>;

pub(super) struct ReloadedValue<T> {
    pub(super) value: T,
    /// Expiry of the value's certificate, as a Unix timestamp.
    pub(super) expires_at: Option<i64>,
}

impl<T> Reloadable<T> {
    pub(super) fn load(
        paths: TlsPaths,
        build: impl Fn(&TlsFileContents) -> Result<ReloadedValue<T>, Problem> + Send + Sync + 'static,
    ) -> Result<Self, Problem> {
        let contents = TlsFileContents::read(&paths)?;
        let ReloadedValue { value, expires_at: expires } = build(&contents)?;
        warn_if_expired(&paths, expires);
        let all_paths = paths.all_paths().into_iter().map(str::to_owned).collect();
        Ok(Self {
            paths,
            build: Box::new(build),
            files: WatchedFiles::new(all_paths, value, contents.fingerprint()),
            last_key_pair: Mutex::new(contents.without_ca()),
            expires_at: AtomicI64::new(expires.unwrap_or(i64::MAX)),
            leaf_validity: Mutex::new(contents.leaf_validity()),
            reload_failures: AtomicU64::new(0),
        })
    }

    pub(super) fn value(&self) -> Arc<T> {
        self.files.value.load_full()
    }

    /// Reloads the value if the files have changed.
    pub(super) fn refresh(&self) {
        // Keep serving the loaded certificate if its file has been removed.
        if self.paths.is_awaiting_issuance() {
            return;
        }
        let mut expires = None;
        let build = |contents: &TlsFileContents| {
            let built = (self.build)(contents)?;
            *self.last_key_pair.lock() = contents.without_ca();
            expires = built.expires_at;
            *self.leaf_validity.lock() = contents.leaf_validity();
            Ok(built.value)
        };
        let read = || TlsFileContents::read(&self.paths);
        match self.files.refresh(read, TlsFileContents::fingerprint, build, |_| self.salvage()) {
            None => {}
            Some(Ok(_)) => {
                self.expires_at.store(expires.unwrap_or(i64::MAX), Ordering::Relaxed);
                tracing::info!(file = self.primary_path(), expires, "reloaded certificates");
                warn_if_expired(&self.paths, expires);
            }
            Some(Err(error)) => {
                self.reload_failures.fetch_add(1, Ordering::Relaxed);
                tracing::error!(%error, "failed to reload certificates; keeping the key pair and the CAs that are still listed");
            }
        }
    }

    fn salvage(&self) -> Option<T> {
        let contents = self.last_key_pair.lock().as_ref()?.salvage(self.paths.ca.as_ref()?);
        (self.build)(&contents).ok().map(|built| built.value)
    }

    pub(super) fn paths(&self) -> &[String] {
        &self.files.paths
    }

    /// Returns the path used in logs and metrics: the certificate file if there is one, or else the CA file.
    pub(super) fn primary_path(&self) -> &str {
        self.paths.primary_path()
    }

    pub(super) fn expires_at(&self) -> Option<i64> {
        Some(self.expires_at.load(Ordering::Relaxed)).filter(|expires| *expires != i64::MAX)
    }

    /// Leaves ACME certificates to their manager, which knows why a renewal fails.
    pub(super) fn expiry_problem(&self) -> Option<SidecarProblem> {
        expiry::check(self.primary_path(), self.leaf_validity.lock().as_ref()?, now())
            .filter(|_| !self.paths.is_from_acme())
    }

    /// Returns the number of failed reloads.
    pub(super) fn reload_failures(&self) -> u64 {
        self.reload_failures.load(Ordering::Relaxed)
    }
}

/// Logs a warning if the certificate has expired. It is still used, so that a restart does not break clients
/// that ignore expiry.
fn warn_if_expired(paths: &TlsPaths, expires: Option<i64>) {
    if expires.is_some_and(|expires| expires < now()) {
        tracing::warn!(file = paths.primary_path(), "the certificate has expired: replace the file");
    }
}
