//! Wraps the secrets from the `sidecar balance` arguments in files, because the configuration refers to
//! secrets by path.

use std::io;

use sidecar_core::flags::secret_file::SecretFile;
use sidecar_s3_cache::derive_encryption_key;

use super::arguments::BalanceArgs;

/// The files that hold the secrets from the arguments.
pub(super) struct SecretFiles {
    pub(super) paths: SecretPaths,
    _files: Vec<SecretFile>,
}

/// The paths at which the secrets can be read.
#[derive(Debug, Clone, Default)]
pub(super) struct SecretPaths {
    pub(super) key_password: Option<String>,
    pub(super) cache_key_paths: Option<CacheKeyPaths>,
}

/// The paths of the cache store's credentials and encryption key.
#[derive(Debug, Clone)]
pub(super) struct CacheKeyPaths {
    pub(super) access_key: String,
    pub(super) secret_key: String,
    pub(super) encryption_key: String,
}

impl SecretFiles {
    pub(super) fn from_args(arguments: &BalanceArgs) -> io::Result<Self> {
        let mut files = Vec::new();
        let mut store = |secret: &str| SecretFile::new(secret).map(|file| files.push_mut(file).path());
        let cache_key_paths =
            match (&arguments.cache_endpoint, &arguments.cache_access_key, &arguments.cache_secret_key) {
                (Some(_), Some(access_key), Some(secret_key)) => Some(CacheKeyPaths {
                    access_key: store(access_key)?,
                    secret_key: store(&secret_key.0)?,
                    encryption_key: match &arguments.cache_seal_key {
                        Some(seal_key) => store(&seal_key.0)?,
                        None => store(&derive_encryption_key(&secret_key.0))?,
                    },
                }),
                _ => None,
            };
        let key_password = arguments.key_password.as_ref().map(|password| store(&password.0)).transpose()?;
        Ok(Self { paths: SecretPaths { key_password, cache_key_paths }, _files: files })
    }
}
