//! A listener as the HTTP proxy of S3A, with Spark in local mode. It needs no cluster.

use std::process::Command;

use anyhow::Result;
use testkit::{
    built_binary_path, checked_stdout, prebuilt_tool_path, python_interpreter, repo_root,
    tool_path_from_script,
};

#[test]
fn s3a_uploads_signed_chunks_and_hits_cache() -> Result<()> {
    let home = tool_path_from_script("e2e/suites/spark/build", &[])?.join("home");
    let mut script = Command::new(python_interpreter()?);
    script.arg("-B").arg(repo_root().join("e2e/suites/s3/as_proxy.py")).arg("s3a");
    script.args([prebuilt_tool_path("minio")?, built_binary_path("sidecar")?, home]);
    checked_stdout(&mut script).map(drop)
}
