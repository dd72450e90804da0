//! A listener as the HTTP proxy of boto3 and DuckDB, which keep their signatures. The Spark suite covers S3A.

use std::process::Command;

use anyhow::Result;
use testkit::{built_binary_path, checked_stdout, prebuilt_tool_path, python_interpreter, repo_root};

#[test]
fn boto3_reads_are_cached_and_authorized() -> Result<()> {
    run_check("boto3")
}

#[test]
fn duckdb_reads_are_cached_and_authorized() -> Result<()> {
    run_check("duckdb")
}

#[test]
fn fill_key_fetches_gap_from_virtual_host() -> Result<()> {
    run_check("fill")
}

fn run_check(check: &str) -> Result<()> {
    let mut script = Command::new(python_interpreter()?);
    script.arg("-B").arg(repo_root().join("e2e/suites/s3/as_proxy.py")).arg(check);
    script.args([prebuilt_tool_path("minio")?, built_binary_path("sidecar")?]);
    checked_stdout(&mut script).map(drop)
}
