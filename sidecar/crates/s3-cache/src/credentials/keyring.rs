//! Remembers the credentials that the pod's clients may sign with, so that their signatures can be verified.

use std::{
    fs,
    io::Write as _,
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime},
};

use arc_swap::ArcSwap;
use aws_credential_types::Credentials;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sidecar_base::disk;

use super::Principal;

/// A sidecar that restarts every five minutes hands out 144 sessions within the longest lifetime of one.
const MAX_ENTRIES: usize = 256;
/// How long an expired session is still recognized, so that its callers are told to renew it.
const EXPIRED_RETENTION: Duration = Duration::from_secs(3600);
const FILE_MODE: u32 = 0o600;

/// Credentials, with the newest first.
#[derive(Debug, Default)]
pub struct Keyring {
    entries: ArcSwap<Vec<Arc<Credentials>>>,
    /// The file that keeps the entries across restarts. The lock also orders the changes.
    file: Mutex<Option<PathBuf>>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredSession {
    access_key: String,
    secret_key: String,
    token: Option<String>,
    expiry: Option<SystemTime>,
    principal: [u8; 32],
}

impl Keyring {
    /// Returns the credentials with this access key and session token. A key may have had several secrets.
    pub fn find(&self, access_key: &str, token: Option<&str>) -> Vec<Arc<Credentials>> {
        let is_match =
            |entry: &&Arc<Credentials>| entry.access_key_id() == access_key && entry.session_token() == token;
        self.entries.load().iter().filter(is_match).cloned().collect()
    }

    pub fn add(&self, credentials: &Arc<Credentials>) {
        let file = self.file.lock();
        let entries = self.entries.load();
        if entries.iter().any(|entry| Arc::ptr_eq(entry, credentials)) {
            return;
        }
        let oldest_expiry = SystemTime::now() - EXPIRED_RETENTION;
        let kept = entries.iter().filter(|entry| {
            !has_same_keys(entry, credentials) && entry.expiry().is_none_or(|expiry| expiry > oldest_expiry)
        });
        let entries: Vec<_> = [credentials].into_iter().chain(kept).take(MAX_ENTRIES).cloned().collect();
        if let Some(path) = &*file {
            let stored: Vec<_> = entries.iter().map(|entry| StoredSession::from(&**entry)).collect();
            if let Err(error) =
                disk::replace(path, FILE_MODE, |file| file.write_all(&serde_json::to_vec(&stored)?))
            {
                tracing::warn!(
                    path = %path.display(),
                    %error,
                    "failed to save an AWS session, so S3 calls with it will fail if the sidecar restarts; make the \
                     directory writable"
                );
            }
        }
        self.entries.store(Arc::new(entries));
    }

    /// Loads the entries of an earlier process, and saves all later ones. Only the first call has an effect.
    pub(super) fn persist_at(&self, path: PathBuf) {
        let mut file = self.file.lock();
        if file.is_some() {
            return;
        }
        let stored: Option<Vec<StoredSession>> =
            fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let loaded = stored.into_iter().flatten().map(|session| Arc::new(session.into()));
        self.entries.store(Arc::new(self.entries.load().iter().cloned().chain(loaded).collect()));
        *file = Some(path);
    }
}

fn has_same_keys(one: &Credentials, other: &Credentials) -> bool {
    one.access_key_id() == other.access_key_id()
        && one.secret_access_key() == other.secret_access_key()
        && one.session_token() == other.session_token()
}

impl From<&Credentials> for StoredSession {
    fn from(credentials: &Credentials) -> Self {
        Self {
            access_key: credentials.access_key_id().to_owned(),
            secret_key: credentials.secret_access_key().to_owned(),
            token: credentials.session_token().map(str::to_owned),
            expiry: credentials.expiry(),
            principal: Principal::for_credentials(credentials).0,
        }
    }
}

impl From<StoredSession> for Credentials {
    fn from(session: StoredSession) -> Self {
        let mut credentials =
            Self::new(session.access_key, session.secret_key, session.token, session.expiry, "sidecar");
        credentials.set_property(Principal(session.principal));
        credentials
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn session(name: &str, expiry: SystemTime) -> Arc<Credentials> {
        let mut credentials =
            Credentials::new(name, "secret", Some("token".to_owned()), Some(expiry), "test");
        credentials.set_property(Principal::for_role("sts", "role", ""));
        Arc::new(credentials)
    }

    #[test]
    fn sessions_survive_restart_in_private_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("sessions");
        let start = || {
            let keyring = Keyring::default();
            keyring.persist_at(path.clone());
            keyring
        };
        let expiry = SystemTime::now() + Duration::from_secs(900);
        start().add(&session("long expired", expiry - 2 * EXPIRED_RETENTION));
        start().add(&session("first", expiry));
        start().add(&session("second", expiry));
        let keyring = start();
        for name in ["first", "second"] {
            let [found] = &keyring.find(name, Some("token"))[..] else { panic!("{name}") };
            assert_eq!((found.secret_access_key(), found.expiry()), ("secret", Some(expiry)));
            assert_eq!(Principal::for_credentials(found), Principal::for_role("sts", "role", ""));
        }
        for (name, token) in [("long expired", Some("token")), ("first", Some("other")), ("first", None)] {
            assert!(keyring.find(name, token).is_empty(), "{name} {token:?}");
        }
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn reloaded_key_displaces_no_other() {
        let keyring = Keyring::default();
        let key = |secret: &str| Arc::new(Credentials::new("key", secret, None, None, "test"));
        keyring.add(&key("old"));
        (0..2 * MAX_ENTRIES).for_each(|_| keyring.add(&key("new")));
        let found = keyring.find("key", None);
        assert_eq!(found.iter().map(|key| key.secret_access_key()).collect::<Vec<_>>(), ["new", "old"]);
    }
}
