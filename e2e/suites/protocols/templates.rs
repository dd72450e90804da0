//! The output of template filters in the parsers of Python, Go and Java.

use anyhow::{Result, ensure};
use testkit::{Sidecar, prebuilt_tool_path, repo_root, run_python};

#[test]
fn filter_output_reads_back_unchanged() -> Result<()> {
    let run = |arguments: &[&str]| {
        let output = run_python(&repo_root().join("e2e/suites/protocols/templates.py"), arguments)?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    };
    let directory = tempfile::tempdir()?;
    let directory = directory.path().to_string_lossy();
    let config = run(&["configure", &directory])?;
    let _sidecar = Sidecar::with_config(|_| config);
    run(&["check", &directory, &prebuilt_tool_path("format-parsers")?.to_string_lossy()]).map(drop)
}
