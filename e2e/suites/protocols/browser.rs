//! A browser that trusts one additional CA and stays open until it is dropped.

use std::{
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use base64::{Engine, engine::general_purpose::STANDARD};
use rustls::pki_types::CertificateDer;
use testkit::python_interpreter;

pub(crate) struct Browser {
    process: Child,
    /// The browser exits when this is closed.
    input: Option<ChildStdin>,
    output: BufReader<ChildStdout>,
}

impl Browser {
    /// Opens `url`, resolving its host to this machine. `root` is the CA certificate to trust.
    pub(crate) fn start(url: &str, root: &Path) -> Result<Self> {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("suites/protocols/browser.py");
        let mut command = Command::new(python_interpreter()?);
        command.env("PYTHONDONTWRITEBYTECODE", "1").arg(script).arg(url).arg(root);
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let output = process.stdout.take().context("stdout is not piped")?;
        Ok(Self { input: process.stdin.take(), output: BufReader::new(output), process })
    }

    /// Reconnects, and also opens the page in a new browser. Read the result with
    /// [`certificate`](Self::certificate).
    pub(crate) fn reconnect(&mut self) -> Result<()> {
        Ok(self.input.as_mut().context("stdin is not piped")?.write_all(b"\n")?)
    }

    /// Returns the certificate that the browser accepted, or an error if it rejected the page.
    pub(crate) fn certificate(&mut self) -> Result<CertificateDer<'static>> {
        let mut line = String::new();
        self.output.read_line(&mut line)?;
        ensure!(!line.is_empty(), "the browser reported an error; see the output above");
        Ok(STANDARD.decode(line.trim())?.into())
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        self.input.take();
        let _ = self.process.wait();
    }
}
