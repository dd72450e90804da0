//! Stores the identity's key, certificate and CA bundle in a directory. The key is generated only once per
//! pod. A renewal therefore replaces just the certificate file, which always matches the key.

use std::{
    fs,
    io::Write,
    path::{Path, PathBuf},
};

use crds::{
    names::IDENTITY_BUNDLE,
    policy::{TLS_CERTIFICATE_FIELD, TLS_KEY_FIELD},
};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use sidecar_base::{disk, problem::Problem};
use sidecar_net::tls::{IdentityCertificate, IdentityFiles};

use super::{IdentityPaths, issuer::generation_problem};

/// Makes the identity files readable only by the sidecar's user.
const FILE_MODE: u32 = 0o600;

pub(super) struct IdentityStorage {
    directory: Option<PathBuf>,
    pub(super) paths: IdentityFiles,
}

impl IdentityStorage {
    pub(super) fn new(identity_paths: IdentityPaths) -> Self {
        let IdentityPaths { directory, mounted_ca_bundle: mounted_bundle, .. } = identity_paths;
        // Without a directory, use paths that can never exist.
        let path_to = |name: &str| directory.as_deref().unwrap_or(Path::new("/dev/null")).join(name);
        let bundles = [Some(path_to(IDENTITY_BUNDLE)), mounted_bundle].into_iter().flatten().collect();
        let paths = IdentityFiles {
            certificate: path_to(TLS_CERTIFICATE_FIELD),
            key: path_to(TLS_KEY_FIELD),
            ca_bundles: bundles,
        };
        Self { directory, paths }
    }

    /// Returns `true` if `path` is in the directory that the sidecar writes to.
    pub(super) fn is_in_identity_directory(&self, path: &Path) -> bool {
        self.directory.as_deref().is_some_and(|directory| path.parent() == Some(directory))
    }

    /// Loads the private key, or generates and stores one if it cannot be read.
    pub(super) fn load_or_generate_key(&self) -> Result<KeyPair, Problem> {
        let stored = fs::read_to_string(&self.paths.key).ok();
        if let Some(key) = stored.and_then(|pem| KeyPair::from_pem(&pem).ok()) {
            return Ok(key);
        }
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(generation_problem)?;
        self.replace_file(&self.paths.key, key.serialize_pem().as_bytes())?;
        Ok(key)
    }

    /// Verifies that `chain` matches `key` and stores it.
    pub(super) fn save_chain(&self, chain: &[u8], key: &KeyPair) -> Result<(), Problem> {
        IdentityCertificate::validate("the new certificate", chain, key.serialize_pem().as_bytes())?;
        self.replace_file(&self.paths.certificate, chain)
    }

    pub(super) fn save_ca_bundle(&self, pem: &str) -> Result<(), Problem> {
        let Some(directory) = &self.directory else { return Ok(()) };
        self.replace_file(&directory.join(IDENTITY_BUNDLE), pem.as_bytes())
    }

    pub(super) fn no_issuer_error(&self) -> Problem {
        let Some(directory) = &self.directory else { return no_state_directory() };
        let message = format!("{} has no certificate and identity.issuer is not set", directory.display());
        Problem::new(message, "set it, or check the program that populates the directory")
    }

    fn replace_file(&self, path: &Path, bytes: &[u8]) -> Result<(), Problem> {
        let directory = self.directory.as_ref().ok_or_else(no_state_directory)?;
        let replaced = fs::create_dir_all(directory)
            .and_then(|()| disk::replace(path, FILE_MODE, |file| file.write_all(bytes)));
        replaced.map_err(|error| {
            let message = format!("failed to store the key and certificate in {} ({error})", path.display());
            Problem::new(message, "check the permissions and size of the volume")
        })
    }
}

fn no_state_directory() -> Problem {
    Problem::new("no directory to store the key and certificate in", "start the sidecar with --state-dir")
}
