//! Serves AWS credentials to the application. All processes in a pod share the loopback interface, so a
//! caller must present a token from a file.

use std::{
    fs,
    io::Write as _,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use arc_swap::ArcSwapOption;
use aws_credential_types::{Credentials, provider::SharedCredentialsProvider};
use crds::{
    config::AwsCredentials,
    diagnosis::{Code, Severity, SidecarProblem},
    names::volumes,
    units::FileMode,
};
use parking_lot::Mutex;
use ring::rand::{SecureRandom, SystemRandom};
use sidecar_base::{disk, problem::Problem};
use subtle::ConstantTimeEq;

use super::{
    Keyring, RefreshingCredentials, command_key, keys, relay::PodIdentityRelay,
    web_identity::WebIdentityProvider,
};

/// How long a request waits for the first credentials. It is short, because AWS SDKs time out after a second
/// or two and then retry.
const CREDENTIALS_WAIT_TIMEOUT: Duration = Duration::from_millis(900);
/// Number of random bytes in the authorization token.
const TOKEN_BYTES: usize = 32;
const PRIVATE_FILE_MODE: u32 = 0o600;
const SESSIONS_FILE: &str = "aws-sessions.json";
/// The region of STS for a relay that no listener has started, unless the environment names one.
const DEFAULT_REGION: &str = "us-east-1";

/// The container credentials endpoint from which the application fetches AWS credentials.
#[derive(Debug, Default)]
pub struct CredentialsEndpoint {
    active_config: ArcSwapOption<ActiveConfig>,
    /// The reason the latest configuration could not be applied.
    config_error: Mutex<Option<Problem>>,
    /// Independent of the configuration, because running containers depend on it.
    relay: OnceLock<Option<PodIdentityRelay>>,
    /// The sessions that the application has received.
    pub issued: Keyring,
    state_dir: Option<PathBuf>,
}

#[derive(Debug)]
struct ActiveConfig {
    settings: AwsCredentials,
    authorization: AuthorizationToken,
    credentials: Arc<RefreshingCredentials>,
}

/// The token that callers must send in the `Authorization` header.
#[derive(derive_more::Debug)]
#[debug("AuthorizationToken")]
struct AuthorizationToken(String);

/// The reason a credentials request failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CredentialsDenied {
    #[error("awsCredentials is not configured")]
    NotConfigured,
    #[error("the sidecar does not have the variables of EKS Pod Identity; recreate the pod")]
    NoAgent,
    #[error(
        "set the Authorization header to the contents of the file named by AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"
    )]
    Unauthorized,
    #[error("AWS credentials are unavailable: {0}")]
    Unavailable(String),
}

impl CredentialsEndpoint {
    /// Without a `state_dir`, issued sessions are kept next to the authorization file.
    pub fn new(state_dir: Option<&Path>) -> Self {
        let endpoint = Self { state_dir: state_dir.map(Path::to_owned), ..Self::default() };
        if let Some(directory) = state_dir {
            endpoint.issued.persist_at(directory.join(SESSIONS_FILE));
        }
        endpoint
    }

    /// Applies a new configuration, or keeps the current one on failure. Credentials that were already issued
    /// stay valid.
    pub fn apply_settings(&self, settings: Option<&AwsCredentials>) {
        let current = self.active_config.load();
        let is_same = current.as_ref().map(|config| &config.settings) == settings;
        let config = settings.filter(|_| !is_same).map(ActiveConfig::new).transpose();
        let problem = match config {
            Ok(config) if !is_same => {
                if let Some(settings) = settings {
                    self.issued.persist_at(format!("{}.{SESSIONS_FILE}", settings.authorization_file).into());
                }
                self.active_config.store(config.map(Arc::new));
                None
            }
            Ok(_) => None,
            Err(problem) => Some(problem.with_path_prefix("awsCredentials")),
        };
        if let Some(problem) = &problem {
            tracing::error!(%problem, "failed to apply the awsCredentials configuration");
        }
        *self.config_error.lock() = problem;
    }

    /// Waits for the first fetch attempt to finish, so that an application started afterwards finds
    /// credentials.
    pub async fn wait_for_first_fetch(&self) {
        if let Some(config) = self.active_config.load_full() {
            config.credentials.wait_for_first_fetch().await;
        }
        if let Some(Some(relay)) = self.relay.get() {
            relay.credentials.wait_for_first_fetch().await;
        }
    }

    /// Returns the current configuration or fetch error, if any.
    pub fn problem(&self) -> Option<SidecarProblem> {
        let config = self.active_config.load();
        let credentials = config.as_ref().map(|config| &config.credentials);
        let fetch_error = || Some(Problem::for_field("awsCredentials", credentials?.last_error()?, ""));
        let problem = self.config_error.lock().clone().or_else(fetch_error)?;
        let problem =
            problem.or_remedy("check the role and its trust policy, and that the pod can reach STS");
        let is_usable = credentials.is_some_and(|credentials| credentials.current().is_some());
        Some(SidecarProblem {
            severity: if is_usable { Severity::Warning } else { Severity::Error },
            ..problem.into_status(Code::CredentialsUnavailable, "the AWS credentials endpoint")
        })
    }

    pub(super) fn source(&self) -> Option<Arc<RefreshingCredentials>> {
        self.active_config.load().as_ref().map(|config| Arc::clone(&config.credentials))
    }

    /// Checks the caller's `authorization` header and returns credentials that will stay valid for a while.
    pub async fn credentials(&self, authorization: &[u8]) -> Result<Arc<Credentials>, CredentialsDenied> {
        let config = self.active_config.load_full().ok_or(CredentialsDenied::NotConfigured)?;
        config.authorization.matches(authorization).ok_or(CredentialsDenied::Unauthorized)?;
        self.issue(&config.credentials).await
    }

    /// Like [`Self::credentials`], for the session of EKS Pod Identity.
    pub async fn relayed_credentials(
        &self,
        authorization: &[u8],
    ) -> Result<Arc<Credentials>, CredentialsDenied> {
        let relay = self.relay(DEFAULT_REGION).ok_or(CredentialsDenied::NoAgent)?;
        relay.accepts(authorization).ok_or(CredentialsDenied::Unauthorized)?;
        self.issue(&relay.credentials).await
    }

    /// Returns the key with which the sidecar's own commands act as the pod, if it has a state directory.
    pub fn command_key(&self) -> Option<Credentials> {
        command_key::load_or_create(self.state_dir.as_deref()?)
    }

    pub(super) fn relay_source(&self, default_region: &str) -> Option<Arc<RefreshingCredentials>> {
        Some(Arc::clone(&self.relay(default_region)?.credentials))
    }

    fn relay(&self, default_region: &str) -> Option<&PodIdentityRelay> {
        self.relay.get_or_init(|| PodIdentityRelay::start(default_region)).as_ref()
    }

    async fn issue(&self, source: &RefreshingCredentials) -> Result<Arc<Credentials>, CredentialsDenied> {
        let credentials =
            source.get(CREDENTIALS_WAIT_TIMEOUT).await.map_err(CredentialsDenied::Unavailable)?;
        self.issued.add(&credentials);
        Ok(credentials)
    }
}

impl ActiveConfig {
    fn new(settings: &AwsCredentials) -> Result<Self, Problem> {
        let identity = WebIdentityProvider::new(settings)?;
        let authorization =
            AuthorizationToken::load_or_create(&settings.authorization_file, settings.authorization_mode);
        let authorization = authorization.map_err(|problem| problem.with_path_prefix("authorizationFile"))?;
        let credentials = RefreshingCredentials::start(
            "awsCredentials".to_owned(),
            SharedCredentialsProvider::new(identity),
        );
        Ok(Self { settings: settings.clone(), authorization, credentials: Arc::new(credentials) })
    }
}

impl AuthorizationToken {
    /// Reuses the token that the sidecar wrote to `path` before a restart, or generates and writes a new one.
    /// A file with a different mode is not reused, because other users may have read it.
    fn load_or_create(path: &str, mode: Option<FileMode>) -> Result<Self, Problem> {
        let mode = mode.map_or_else(|| Self::default_mode(path), FileMode::bits);
        if let Ok(existing) = keys::read_key_string(path)
            && existing.len() == TOKEN_BYTES * 2
            && fs::metadata(path).is_ok_and(|file| file.permissions().mode() & 0o777 == mode)
        {
            return Ok(Self(existing));
        }
        let mut secret = [0; TOKEN_BYTES];
        let unwritable = |reason: String| {
            let message = format!("{path} cannot be written: {reason}");
            Problem::new(
                message,
                "use a path in a directory that the sidecar can write to; in a cluster, recreate the pod",
            )
        };
        SystemRandom::new().fill(&mut secret).map_err(|error| unwritable(error.to_string()))?;
        let secret = hex::encode(secret);
        if let Some(directory) = Path::new(path).parent() {
            // The write below reports any error.
            let _ = fs::create_dir_all(directory);
        }
        let written = disk::replace(path.as_ref(), mode, |file| file.write_all(secret.as_bytes()));
        written.map_err(|error| unwritable(error.to_string()))?;
        Ok(Self(secret))
    }

    /// Keeps the file private, except in the volume that the operator adds to a pod. Only that pod's containers
    /// can open it, and they may run as any user.
    fn default_mode(path: &str) -> u32 {
        let is_in_pod = Path::new(path).starts_with(volumes::CREDENTIALS_PATH);
        if is_in_pod { FileMode::WORLD_READABLE.bits() } else { PRIVATE_FILE_MODE }
    }

    fn matches(&self, presented: &[u8]) -> bool {
        self.0.as_bytes().ct_eq(presented).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_survives_restart_and_stays_secret() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("new/authorization");
        let path = path.to_str().unwrap();
        let first = AuthorizationToken::load_or_create(path, None).unwrap();
        assert!(AuthorizationToken::load_or_create(path, None).unwrap().matches(first.0.as_bytes()));
        assert!(!first.matches(b"") && !first.matches(&first.0.as_bytes()[1..]));
        assert!(!format!("{first:?}").contains(&first.0));
        fs::write(path, "short").unwrap();
        assert!(
            !AuthorizationToken::load_or_create(path, None).unwrap().matches(b"short"),
            "a token that was not generated here should be replaced"
        );
    }

    #[test]
    fn token_file_honors_configured_mode() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("authorization");
        let create = |mode| {
            let create = AuthorizationToken::load_or_create(path.to_str().unwrap(), mode).unwrap().0;
            (create, fs::metadata(&path).unwrap().permissions().mode() & 0o777)
        };
        let (public_token, mode) = create(Some(FileMode::WORLD_READABLE));
        assert_eq!(mode, 0o644);
        let private = create(None);
        assert_eq!(private.1, 0o600);
        assert_ne!(private.0, public_token, "a world-readable token should be replaced");
        assert_eq!(create(None), private, "the token should survive a restart");
        assert_eq!(create(Some("0640".parse().unwrap())).1, 0o640);
        let in_pod = format!("{}/authorization", volumes::CREDENTIALS_PATH);
        assert_eq!(AuthorizationToken::default_mode(&in_pod), 0o644, "containers may run as any user");
    }

    #[tokio::test(start_paused = true)]
    async fn only_authorized_callers_see_fetch_errors() {
        let directory = tempfile::tempdir().unwrap();
        let [token, authorization] = ["token", "authorization"].map(|name| directory.path().join(name));
        fs::write(&token, "jwt").unwrap();
        let settings = |ca: Option<&str>| -> AwsCredentials {
            let settings = serde_json::json!({
                "roleArn": "arn:aws:iam::123456789012:role/a", "sts": "https://127.0.0.1:1", "tokenFile": token,
                "authorizationFile": authorization, "caFile": ca,
            });
            serde_json::from_value(settings).unwrap()
        };
        let endpoint = CredentialsEndpoint::default();
        assert_eq!(endpoint.credentials(b"").await.err(), Some(CredentialsDenied::NotConfigured));
        endpoint.apply_settings(Some(&settings(None)));
        endpoint.wait_for_first_fetch().await;
        let secret = fs::read(&authorization).unwrap();
        for sent in [&b""[..], &secret[1..]] {
            assert_eq!(endpoint.credentials(sent).await.err(), Some(CredentialsDenied::Unauthorized));
        }
        assert!(matches!(endpoint.credentials(&secret).await, Err(CredentialsDenied::Unavailable(_))));
        let problem = endpoint.problem().unwrap().message;
        assert!(
            problem.starts_with("awsCredentials: https://127.0.0.1:1: ") && !problem.contains('{'),
            "{problem}"
        );
        endpoint.apply_settings(Some(&settings(Some("/nowhere"))));
        let problem = endpoint.problem().unwrap().message;
        assert!(problem.starts_with("awsCredentials.caFile: /nowhere cannot be read"), "{problem}");
        assert!(
            matches!(endpoint.credentials(&secret).await, Err(CredentialsDenied::Unavailable(_))),
            "the previous configuration should stay active"
        );
    }

    #[test]
    fn reports_unwritable_token_file() {
        let problem = AuthorizationToken::load_or_create("/proc/nowhere/file", None).err().unwrap();
        assert!(problem.message.contains("/proc/nowhere/file cannot be written"), "{problem}");
    }
}
