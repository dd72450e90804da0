//! Wraps the secrets from the `sidecar balance` arguments in files, because the configuration refers to
//! secrets by path.

use std::io;

use sidecar_core::flags::secret_file::SecretFile;
use sidecar_s3_cache::derive_encryption_key;

use super::arguments::BalanceArgs;

/// The files that hold the secrets from the arguments.
pub(super) struct SecretFiles {
    key_password: Option<SecretFile>,
    /// The cache's access key, secret key and encryption key, in that order.
    cache_key_files: Option<[SecretFile; 3]>,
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
        let cache_key_files =
            match (&arguments.cache_endpoint, &arguments.cache_access_key, &arguments.cache_secret_key) {
                (Some(_), Some(access_key), Some(secret_key)) => Some([
                    SecretFile::new(access_key)?,
                    SecretFile::new(&secret_key.0)?,
                    match &arguments.cache_seal_key {
                        Some(seal_key) => SecretFile::new(&seal_key.0)?,
                        None => SecretFile::new(&derive_encryption_key(&secret_key.0))?,
                    },
                ]),
                _ => None,
            };
        let key_password = arguments.key_password.as_ref();
        let key_password = key_password.map(|password| SecretFile::new(&password.0)).transpose()?;
        Ok(Self { key_password, cache_key_files })
    }

    pub(super) fn paths(&self) -> SecretPaths {
        SecretPaths {
            key_password: self.key_password.as_ref().map(SecretFile::path),
            cache_key_paths: self.cache_key_files.as_ref().map(|[access_key, secret_key, encryption_key]| {
                CacheKeyPaths {
                    access_key: access_key.path(),
                    secret_key: secret_key.path(),
                    encryption_key: encryption_key.path(),
                }
            }),
        }
    }
}
