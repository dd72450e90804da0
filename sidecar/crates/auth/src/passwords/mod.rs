//! HTTP Basic authentication (RFC 7617).
//!
//! Verifying a password is deliberately slow, so it runs on blocking threads with limited concurrency, never
//! on the data plane. Results are cached until the file changes. The cache is indexed by an HMAC whose key
//! never leaves this process.

mod file;

use std::{collections::HashMap, rc::Rc, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use ring::{hmac, rand::SystemRandom};
use sidecar_base::{
    problem::{Problem, REPORT_BUG_REMEDY},
    watched_file::{self, WatchedFile},
    weak_map::WeakMap,
};
use sidecar_http_types::reply::Rejection;
use tokio::{runtime::Handle, sync::Semaphore, time::timeout};

pub(super) use self::file::PasswordTable;
use super::{AuthCheck, AuthContext, AuthDecision, AuthMethod, AuthorizedClient};

/// Passes the username to the backend. Clients cannot set it.
pub(super) const USER_HEADER: &str = "X-Forwarded-User";

const MAX_CONCURRENT_VERIFICATIONS: usize = 2;
/// How long a request waits for its password to be verified, including time in the queue.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of cached verification results. Filling the cache with guesses only causes other passwords
/// to be verified again.
const MAX_CACHED_RESULTS: usize = 1024;

/// All password files in use. Each is loaded once, however many listeners use it. Clones share the same
/// state.
#[derive(Debug, Clone, Default)]
pub struct PasswordFiles(Arc<WeakMap<String, PasswordVerifier>>);

/// Verifies passwords against one file and caches the results.
#[derive(Debug)]
pub(super) struct PasswordVerifier {
    file: WatchedFile<PasswordTable>,
    cache: ArcSwap<VerificationCache>,
    hmac_key: hmac::Key,
    permits: Arc<Semaphore>,
    control_runtime: Handle,
}

/// Verification results, keyed by the HMAC of username and password.
#[derive(Debug, Clone)]
struct VerificationCache {
    /// The file contents that these results apply to.
    passwords: Arc<PasswordTable>,
    results: HashMap<[u8; 32], bool>,
}

/// The username and password from an `Authorization` header.
struct BasicCredentials {
    username: String,
    password: Vec<u8>,
}

impl PasswordFiles {
    pub(super) fn load(&self, path: &str) -> Result<Arc<PasswordVerifier>, Problem> {
        self.0.get_or_try_insert_with(path.to_owned(), || PasswordVerifier::load(path))
    }

    /// Reloads files as they change, until the future is dropped.
    pub(crate) async fn watch(self) {
        let verifiers = Arc::clone(&self.0);
        let paths = || verifiers.live_values().iter().map(|verifier| verifier.file.path().into()).collect();
        watched_file::poll_on_change(paths, move || self.refresh()).await;
    }

    /// Checks all files for changes now.
    pub fn refresh(&self) {
        for verifier in self.0.live_values() {
            match verifier.file.refresh() {
                None => {}
                Some(Ok(_)) => tracing::info!(file = verifier.file.path(), "reloaded password file"),
                Some(Err(error)) => {
                    tracing::error!(%error, "the password file is broken; only its valid lines count");
                }
            }
        }
    }
}

impl PasswordVerifier {
    fn load(path: &str) -> Result<Self, Problem> {
        let missing = |resource: &str| {
            Problem::new(format!("no {resource} is available for password verification"), REPORT_BUG_REMEDY)
        };
        let file = WatchedFile::<PasswordTable>::load(path)?;
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new());
        Ok(Self {
            cache: ArcSwap::from_pointee(VerificationCache {
                passwords: Arc::clone(&file.current()),
                results: HashMap::new(),
            }),
            file,
            hmac_key: key.map_err(|_| missing("random key"))?,
            permits: Arc::new(Semaphore::new(MAX_CONCURRENT_VERIFICATIONS)),
            control_runtime: Handle::try_current().map_err(|_| missing("runtime"))?,
        })
    }

    pub(super) fn passwords(&self) -> Arc<PasswordTable> {
        Arc::clone(&self.file.current())
    }

    /// Checks the request's Basic credentials. Returns `None` if it has none.
    pub(super) fn check(
        self: &Arc<Self>,
        context: &AuthContext<'_>,
    ) -> Option<Result<AuthorizedClient, AuthCheck<'static>>> {
        let credentials = BasicCredentials::from_header(context.request.fields.get("authorization")?)?;
        let passwords = self.passwords();
        let digest = self.digest(&credentials);
        Some(match self.cached_result(&passwords, &digest) {
            Some(true) => Ok(AuthorizedClient {
                request_headers: Some(Rc::from(
                    format!("{USER_HEADER}: {}\r\n", credentials.username).into_bytes(),
                )),
                ..AuthorizedClient::new(Some(&credentials.username), AuthMethod::Password)
            }),
            Some(false) => Err(AuthCheck::deny(Rejection::Unauthorized {
                expected: "a valid username and password".to_owned(),
                challenge: WWW_AUTHENTICATE_CHALLENGE.to_owned(),
                detail: "; incorrect username or password".to_owned(),
            })),
            None if context.has_awaited_pending_check => Err(AuthCheck::deny(overload_rejection())),
            None => {
                let verifier = Arc::clone(self);
                Err(AuthCheck::Pending(Box::pin(async move {
                    let verified =
                        timeout(VERIFY_TIMEOUT, verifier.verify(credentials, passwords, digest)).await;
                    verified.is_err().then(|| AuthDecision::Deny(overload_rejection()))
                })))
            }
        })
    }

    async fn verify(
        self: Arc<Self>,
        credentials: BasicCredentials,
        passwords: Arc<PasswordTable>,
        digest: [u8; 32],
    ) {
        let Ok(permit) = Arc::clone(&self.permits).acquire_owned().await else { return };
        // Browsers open several connections in parallel, so another request may have verified this password
        // already.
        if self.cached_result(&passwords, &digest).is_some() {
            return;
        }
        // A blocking task cannot be canceled, so it holds the permit even if the request goes away.
        let verifier = Arc::clone(&self);
        let task = self.control_runtime.spawn_blocking(move || {
            let is_valid = passwords.verify(&credentials.username, &credentials.password);
            verifier.cache_result(&passwords, digest, is_valid);
            drop(permit);
        });
        // If the task fails, no result is cached and the request is rejected.
        let _ = task.await;
    }

    fn cache_result(&self, passwords: &Arc<PasswordTable>, digest: [u8; 32], is_valid: bool) {
        self.cache.rcu(|cache| {
            let is_same = Arc::ptr_eq(&cache.passwords, passwords);
            let mut results = if is_same { cache.results.clone() } else { HashMap::new() };
            if results.len() >= MAX_CACHED_RESULTS {
                // Evict cached failures first. Losing those entries only slows down clients that send a wrong
                // password.
                results.retain(|_, is_valid| *is_valid);
            }
            if results.len() >= MAX_CACHED_RESULTS {
                results.clear();
            }
            results.insert(digest, is_valid);
            VerificationCache { passwords: Arc::clone(passwords), results }
        });
    }

    fn cached_result(&self, passwords: &Arc<PasswordTable>, digest: &[u8; 32]) -> Option<bool> {
        let cache = self.cache.load();
        cache.results.get(digest).copied().filter(|_| Arc::ptr_eq(&cache.passwords, passwords))
    }

    fn digest(&self, BasicCredentials { username: name, password }: &BasicCredentials) -> [u8; 32] {
        let mut context = hmac::Context::with_key(&self.hmac_key);
        // The encoding is unambiguous, because a username cannot contain a colon.
        [name.as_bytes(), b":", password].iter().for_each(|part| context.update(part));
        let mut digest = [0; 32];
        digest.copy_from_slice(context.sign().as_ref());
        digest
    }
}

/// The `WWW-Authenticate` challenge for Basic authentication.
pub(super) const WWW_AUTHENTICATE_CHALLENGE: &str = "Basic realm=\"sidecar\", charset=\"UTF-8\"";

fn overload_rejection() -> Rejection {
    Rejection::AuthUnavailable("too many pending password verifications; try again".to_owned())
}

impl BasicCredentials {
    /// Returns `None` for other schemes. Malformed base64 yields empty credentials, which match no user.
    fn from_header(value: &[u8]) -> Option<Self> {
        const SCHEME: &[u8] = b"basic ";
        let (scheme, rest) = value.split_at_checked(SCHEME.len())?;
        scheme.eq_ignore_ascii_case(SCHEME).then(|| {
            let pair = BASE64.decode(rest.trim_ascii()).unwrap_or_default();
            let end = memchr::memchr(b':', &pair).unwrap_or(pair.len());
            let name = String::from_utf8_lossy(&pair[..end]).into_owned();
            Self { username: name, password: pair.get(end + 1..).unwrap_or_default().to_vec() }
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn canceled_verification_keeps_permit_and_result() {
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        let _context = runtime.enter();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("a:{}\n", bcrypt::hash("b", 4).unwrap())).unwrap();
        let verifier = Arc::new(PasswordVerifier::load(file.path().to_str().unwrap()).unwrap());
        let credentials = BasicCredentials::from_header(b"Basic YTpi").unwrap();
        let digest = verifier.digest(&credentials);
        // Occupy the only blocking thread, so that the verification stays pending.
        let (release, released) = std::sync::mpsc::channel::<()>();
        runtime.spawn_blocking(move || released.recv());

        let verification = Arc::clone(&verifier).verify(credentials, verifier.passwords(), digest);
        assert_eq!(verification.now_or_never(), None);
        assert_eq!(verifier.permits.available_permits(), MAX_CONCURRENT_VERIFICATIONS - 1);

        drop(release);
        runtime.block_on(runtime.spawn_blocking(|| ())).unwrap();
        assert_eq!(verifier.permits.available_permits(), MAX_CONCURRENT_VERIFICATIONS);
        assert_eq!(verifier.cached_result(&verifier.passwords(), &digest), Some(true));
    }

    #[test]
    fn splits_credentials_at_first_colon() {
        for (value, expected) in [
            ("Basic YTpiOmM=", Some(("a", "b:c"))),
            ("bASIC  YTpiOmM= ", Some(("a", "b:c"))),
            ("Basic YQ==", Some(("a", ""))),
            ("Basic !", Some(("", ""))),
            ("Bearer YTpiOmM=", None),
            ("Basic", None),
        ] {
            let credentials = BasicCredentials::from_header(value.as_bytes());
            let parsed = credentials
                .as_ref()
                .map(|parsed| (&*parsed.username, str::from_utf8(&parsed.password).unwrap()));
            assert_eq!(parsed, expected, "{value}");
        }
    }
}
