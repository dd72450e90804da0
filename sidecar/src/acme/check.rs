//! Validates the files and directories in the ACME settings for `sidecar check`. Creates no files and sends
//! no requests.

use std::path::Path;

use crds::config::Acme;
use rustix::{
    fs::{Access, access},
    io::Errno,
};
use sidecar_base::problem::Problem;
use sidecar_net::tls::TlsClient;

use super::{account_key::AccountKey, authority::read_external_account_key, ca_tls_settings};

/// Returns every problem found, each attributed to its settings field.
pub fn check(settings: &Acme) -> Vec<Problem> {
    let external = settings.external_account.as_ref().map(read_external_account_key);
    [
        check_state_directory(&settings.state_directory).err(),
        external.and_then(Result::err),
        settings.account_key_file.as_ref().and_then(|path| AccountKey::read(path).err()),
        TlsClient::load(&ca_tls_settings(settings)).err(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// Checks that the state directory is writable. A missing directory is accepted, because the sidecar creates
/// it at startup and may then run with more privileges than this check.
fn check_state_directory(path: &str) -> Result<(), Problem> {
    let existing_ancestor = Path::new(path).ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
    let reason = match access(path, Access::WRITE_OK | Access::EXEC_OK) {
        _ if !existing_ancestor.is_dir() => format!("{} is not a directory", existing_ancestor.display()),
        Ok(()) | Err(Errno::NOENT) => return Ok(()),
        Err(error) => format!("the directory is not writable by the current user ({error})"),
    };
    let remedy = "give the sidecar's user write access, or use a different directory";
    Err(Problem::for_field("stateDirectory", format!("cannot store certificates: {reason}"), remedy))
}
