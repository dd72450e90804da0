//! Certificates for test servers.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::Result;
use tempfile::TempDir;

/// A throwaway CA for one test.
pub(crate) struct TestCa {
    ca: testkit::ca::TestCa,
    directory: TempDir,
}

impl TestCa {
    pub(crate) fn new() -> Result<Self> {
        // The CA's name must differ from that of its leaves, or clients would treat them as self-signed.
        let ca = testkit::ca::TestCa::named("tests");
        let directory = tempfile::tempdir()?;
        fs::write(directory.path().join("ca.pem"), &ca.pem)?;
        Ok(Self { ca, directory })
    }

    /// Returns the path of the CA certificate.
    pub(crate) fn cert_path(&self) -> PathBuf {
        self.directory.path().join("ca.pem")
    }

    /// Writes `server.crt` and `server.key` to `dir`, valid for the given DNS names and IP addresses.
    pub(crate) fn issue(&self, dir: &Path, names: &[&str]) -> Result<()> {
        let pair = self.ca.issue(names);
        fs::write(dir.join("server.crt"), pair.certificate)?;
        fs::write(dir.join("server.key"), pair.key)?;
        Ok(())
    }
}
