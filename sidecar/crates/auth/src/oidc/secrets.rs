//! The client ID, client secret and cookie secrets, each reloaded from its file when it changes.

use std::sync::Arc;

use arc_swap::ArcSwap;
use crds::config::{Oidc, ProviderKind};
use sidecar_base::{
    problem::{Problem, ok_or_record},
    watched_file::{FileContent, WatchedFile},
};

use super::{
    cipher::CookieCipher,
    signing::{PEM_PREFIX, parse_rsa_key},
};

pub(super) struct OidcSecrets {
    client_id: WatchedFile<Credential>,
    client_secret: WatchedFile<Credential>,
    cookie_secrets: WatchedFile<CookieCipher>,
    /// The cipher built from `cookie_secrets`, including the state of a rotation in progress.
    cipher: ArcSwap<CookieCipher>,
}

/// The OAuth client ID and secret.
#[derive(Clone)]
pub(super) struct ClientCredentials {
    pub(super) id: String,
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
}

impl OidcSecrets {
    pub(super) fn load(settings: &Oidc) -> Result<Self, Vec<Problem>> {
        let files = &settings.client;
        let mut problems = Vec::new();
        let id = ok_or_record(&mut problems, "clientIdFile", WatchedFile::load(&files.client_id_file));
        let secret =
            ok_or_record(&mut problems, "clientSecretFile", WatchedFile::load(&files.client_secret_file));
        let cipher =
            ok_or_record(&mut problems, "cookieSecretFile", WatchedFile::load(&files.cookie_secret_file));
        let lacks_key = |secret: &WatchedFile<Credential>| {
            settings.provider().kind == ProviderKind::LoginGov && parse_rsa_key(&secret.current().0).is_none()
        };
        match (id, secret, cipher) {
            (_, Some(secret), _) if lacks_key(&secret) => {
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
        reload_and_log(&self.client_secret);
        if let Some(new) = reload_and_log(&self.cookie_secrets) {
            self.cipher.store(Arc::new(new.rotated_from(&self.cipher.load())));
        }
    }

    pub(super) fn client_credentials(&self) -> ClientCredentials {
        ClientCredentials {
            id: self.client_id.current().0.clone(),
            secret: self.client_secret.current().0.clone(),
        }
    }

    pub(super) fn cipher(&self) -> Arc<CookieCipher> {
        self.cipher.load_full()
    }
}

/// Reloads a file and logs the result. Returns the new contents if they changed and are valid.
fn reload_and_log<T: FileContent>(file: &WatchedFile<T>) -> Option<Arc<T>> {
    let refreshed = file.refresh()?;
    match &refreshed {
        Ok(_) => tracing::info!(file = file.path(), "reloaded OIDC secret"),
        Err(error) => {
            tracing::error!(%error, "failed to reload OIDC secret; keeping the previous one");
        }
    }
    refreshed.ok()
}
