//! A random key with which `sidecar cache warm` acts as the pod. Only those who can read the state directory have it.

use std::{io::Write as _, path::Path};

use aws_credential_types::Credentials;
use crds::config::AwsSigv4;
use ring::rand::{SystemRandom, generate};
use sidecar_base::disk;

use super::keys;

const FILE: &str = "s3-command-key";
const FILE_MODE: u32 = 0o600;
const ACCESS_KEY: &str = "sidecar-command";

/// Keeps the key of an earlier process, so that a running command survives a restart of the sidecar.
pub(super) fn load_or_create(state_dir: &Path) -> Option<Credentials> {
    load_command_key(state_dir).or_else(|| {
        let secret = hex::encode(generate::<[u8; 32]>(&SystemRandom::new()).ok()?.expose());
        disk::replace(&state_dir.join(FILE), FILE_MODE, |file| file.write_all(secret.as_bytes())).ok()?;
        load_command_key(state_dir)
    })
}

/// Returns `None` unless a sidecar with an `asPod` site has used this directory.
pub fn load_command_key(state_dir: &Path) -> Option<Credentials> {
    let secret = keys::read_key_string(state_dir.join(FILE).to_str()?).ok()?;
    Some(Credentials::new(ACCESS_KEY, secret, None, None, "sidecar"))
}

/// Returns the key in a site's files, which a command can use if the sidecar has no state directory.
pub fn load_site_key(settings: &AwsSigv4) -> Option<Credentials> {
    let files = &settings.keys;
    let pair =
        keys::read_key_pair(files.access_key_file.as_deref(), files.secret_key_file.as_deref()).ok()??;
    Some(Credentials::new(pair.access_key, pair.secret_key, None, None, "sidecar"))
}
