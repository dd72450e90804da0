//! An unprivileged account, because PostgreSQL refuses to run as root.

use std::{
    fs::Permissions,
    os::unix::fs::{PermissionsExt, chown},
    path::Path,
    process::Command,
};

use anyhow::Result;
use tempfile::TempDir;
use testkit::is_root;

const NOBODY: u32 = 65534;

/// Adds setpriv options that switch to `nobody` when running as root. Does nothing for other users.
pub(super) fn drop_privileges(setpriv: &mut Command) -> &mut Command {
    if is_root() {
        setpriv.args(["--reuid=65534", "--regid=65534", "--clear-groups", "--no-new-privs"]);
    }
    setpriv
}

/// Creates a temporary directory owned by the unprivileged account.
pub(super) fn unprivileged_tempdir() -> Result<TempDir> {
    let dir = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir()?;
    chown_to_nobody(dir.path())?;
    Ok(dir)
}

/// Transfers ownership of a file or directory to the unprivileged account.
pub(super) fn chown_to_nobody(path: &Path) -> Result<()> {
    if is_root() {
        chown(path, Some(NOBODY), Some(NOBODY))?;
    }
    Ok(())
}
