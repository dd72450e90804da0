//! Loads a cache's secrets from files: the store credentials, the master encryption key (`sealKeyFile`) and
//! the trusted CAs.

use crds::config::{Cache, InlineCacheKeys};
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, pem::PemObject},
};
use sidecar_base::{problem::Problem, watched_file};
use sidecar_net::tls::normalize_certificates;

use super::format::MasterEncryptionKey;
use crate::credentials::keys::{read_key, read_key_pair};

const MAX_CA_BUNDLE_BYTES: u64 = 1 << 20;
/// Minimum length of a cache's master encryption key, in bytes. A shorter key could be guessed.
const MIN_ENCRYPTION_KEY_LEN: usize = 16;

/// The current contents of a cache's credential, encryption key and CA files.
#[derive(PartialEq, Eq)]
pub(super) struct StoreSecrets {
    /// `None` if the credentials come from the AWS environment.
    pub(super) credentials: Option<InlineCacheKeys>,
    /// Validated CA certificates in PEM format.
    pub(super) ca_bundle: Option<Vec<u8>>,
    pub(super) encryption_secret: Vec<u8>,
}

impl StoreSecrets {
    /// Returns the paths of the files named in `settings`.
    pub(super) fn paths(settings: &Cache) -> Vec<&str> {
        let Cache { access_key_file, secret_key_file, ca_file, seal_key_file, .. } = settings;
        let optional = [access_key_file, secret_key_file, ca_file].into_iter().flatten();
        optional.chain([seal_key_file]).map(String::as_str).collect()
    }

    pub(super) fn load(settings: &Cache) -> Result<Self, Problem> {
        let ca_bundle = settings.ca_file.as_deref().map(load_ca_bundle).transpose();
        let ca_bundle = ca_bundle.map_err(|problem| problem.with_path_prefix("caFile"))?;
        if let Some(given) = &settings.inline_keys {
            let derive = || derive_encryption_key(&given.secret_key);
            let encryption_secret = given.seal_key.clone().unwrap_or_else(derive).into_bytes();
            return Ok(Self { credentials: Some(given.clone()), ca_bundle, encryption_secret });
        }
        let path = &settings.seal_key_file;
        let encryption_secret = read_key(path).map_err(|problem| problem.with_path_prefix("sealKeyFile"))?;
        if !is_valid_encryption_key(&encryption_secret) {
            let message = format!("the seal key in {path} is shorter than {MIN_ENCRYPTION_KEY_LEN} bytes");
            return Err(Problem::for_field(
                "sealKeyFile",
                message,
                "generate one with `openssl rand -hex 32`",
            ));
        }
        let credentials =
            read_key_pair(settings.access_key_file.as_deref(), settings.secret_key_file.as_deref())?;
        Ok(Self { credentials, ca_bundle, encryption_secret })
    }

    pub(super) fn master_encryption_key(&self) -> MasterEncryptionKey {
        MasterEncryptionKey::new(&self.encryption_secret)
    }
}

pub fn is_valid_encryption_key(key: &[u8]) -> bool {
    key.len() >= MIN_ENCRYPTION_KEY_LEN
}

/// Derives a cache encryption key from the user's secret access key, for when none is configured. The secret
/// is hashed because it may be too short to use directly.
pub fn derive_encryption_key(secret_key: &str) -> String {
    hex::encode(watched_file::sha256_digest(secret_key.as_bytes()))
}

/// Loads and validates the CA bundle up front, so that errors are reported before any client connects.
fn load_ca_bundle(path: &str) -> Result<Vec<u8>, Problem> {
    let bytes = watched_file::read(path, MAX_CA_BUNDLE_BYTES)?;
    let invalid = |reason: String| {
        let message = format!("{path} contains no usable certificate ({reason})");
        Problem::new(message, "put the store's CA certificates there, in PEM format")
    };
    let certificates = normalize_certificates(&bytes).map_err(invalid)?;
    let mut roots = RootCertStore::empty();
    for certificate in &certificates {
        let parsed = CertificateDer::from_pem_slice(certificate.as_bytes());
        let certificate = parsed.map_err(|error| invalid(error.to_string()))?;
        roots.add(certificate).map_err(|error| invalid(error.to_string()))?;
    }
    if roots.is_empty() {
        Err(invalid("none found".to_owned()))
    } else {
        Ok(certificates.concat().into_bytes())
    }
}
