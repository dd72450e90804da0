//! The client ID, client secret and cookie secrets, each reloaded from its file when it changes.

use std::sync::Arc;

use arc_swap::ArcSwap;
use crds::config::{CodeChallengeMethod, Oidc, ProviderKind};
use sidecar_base::{
    problem::{Problem, ok_or_record},
    watched_file::{self, FileContent, WatchedFile},
};

use super::{
    cipher::CookieCipher,
    signing::{PEM_PREFIX, parse_rsa_key},
};

pub(super) struct OidcSecrets {
    client_id: WatchedFile<Credential>,
    /// `None` for a public client.
    client_secret: Option<WatchedFile<Credential>>,
    cookie_secrets: WatchedFile<CookieCipher>,
    /// The cipher built from `cookie_secrets`, including the state of a rotation in progress.
    cipher: ArcSwap<CookieCipher>,
}

/// The OAuth client ID and secret.
#[derive(Clone)]
pub(super) struct ClientCredentials {
    pub(super) id: String,
    /// Empty for a public client.
    pub(super) secret: String,
}

/// The trimmed contents of a single-line file, or of a PEM file.
struct Credential(String);

impl FileContent for Credential {
    const MAX_BYTES: u64 = 16 << 10;

    fn parse(path: &str, bytes: &[u8]) -> Result<Self, Problem> {
        let value = std::str::from_utf8(bytes).map(str::trim).unwrap_or_default();
        if value.is_empty() || value.contains(char::is_control) && !value.starts_with(PEM_PREFIX) {
            return Err(Problem::new(
                format!("{path} must contain exactly one line of text"),
                "use the value that the issuer assigned to this client",
            ));
        }
        Ok(Self(value.to_owned()))
    }

    fn salvage(_: &[u8]) -> Option<Self> {
        None
    }
}

impl OidcSecrets {
    pub(super) fn load(settings: &Oidc) -> Result<Self, Vec<Problem>> {
        let files = &settings.client;
        let mut problems = Vec::new();
        let id = ok_or_record(&mut problems, "clientIdFile", WatchedFile::load(&files.client_id_file));
        let secret = ok_or_record(&mut problems, "clientSecretFile", load_client_secret(settings));
        let cipher =
            ok_or_record(&mut problems, "cookieSecretFile", WatchedFile::load(&files.cookie_secret_file));
        let lacks_key = |secret: &WatchedFile<Credential>| {
            settings.provider().kind == ProviderKind::LoginGov && parse_rsa_key(&secret.current().0).is_none()
        };
        match (id, secret, cipher) {
            (_, Some(Some(secret)), _) if lacks_key(&secret) => {
                let message = "login.gov requires an RSA private key of at least 2048 bits";
                problems.push(Problem::for_field("clientSecretFile", message, "provide one in PEM format"));
                Err(problems)
            }
            (Some(id), Some(secret), Some(cookie_secrets)) => {
                let cipher = ArcSwap::new(Arc::clone(&cookie_secrets.current()));
                Ok(Self { client_id: id, client_secret: secret, cookie_secrets, cipher })
            }
            _ => Err(problems),
        }
    }

    /// Checks the files for changes now.
    pub(super) fn refresh(&self) {
        reload_and_log(&self.client_id);
        if let Some(secret) = &self.client_secret {
            reload_and_log(secret);
        }
        if reload_and_log(&self.cookie_secrets) {
            self.cipher.store(Arc::new(self.cookie_secrets.current().rotated_from(&self.cipher.load())));
        }
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = &str> {
        let client_secret = self.client_secret.as_ref().map(WatchedFile::path);
        [self.client_id.path(), self.cookie_secrets.path()].into_iter().chain(client_secret)
    }

    pub(super) fn client_credentials(&self) -> ClientCredentials {
        ClientCredentials {
            id: self.client_id.current().0.clone(),
            secret: self.client_secret.as_ref().map(|secret| secret.current().0.clone()).unwrap_or_default(),
        }
    }

    pub(super) fn cipher(&self) -> Arc<CookieCipher> {
        self.cipher.load_full()
    }
}

/// Returns `None` for an empty file, which is how users of oauth2-proxy configure a public client.
fn load_client_secret(settings: &Oidc) -> Result<Option<WatchedFile<Credential>>, Problem> {
    let path = &settings.client.client_secret_file;
    let provider = settings.provider();
    let may_be_public = settings.oauth2_proxy().is_some()
        && provider.code_challenge != CodeChallengeMethod::Disabled
        && provider.kind != ProviderKind::LoginGov
        && !provider.federated_token;
    let is_empty =
        || watched_file::read(path, Credential::MAX_BYTES).is_ok_and(|bytes| bytes.trim_ascii().is_empty());
    match WatchedFile::load(path) {
        Err(_) if may_be_public && is_empty() => {
            tracing::warn!(file = path.as_str(), "the client secret is empty; logging in as a public client");
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// Reloads a file and logs the result. Returns `true` if the file has changed.
fn reload_and_log<T: FileContent>(file: &WatchedFile<T>) -> bool {
    match file.refresh() {
        None => return false,
        Some(Ok(_)) => tracing::info!(file = file.path(), "reloaded OIDC secret"),
        Some(Err(error)) => tracing::error!(%error, "failed to reload OIDC secret"),
    }
    true
}
