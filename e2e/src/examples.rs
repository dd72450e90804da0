//! Helpers for running the examples in `deploy/examples` as a reader would.

use std::fs;

use anyhow::{Context, Result};
use testkit::repo_root;

use crate::Cluster;

/// Returns the commands in the header of an example, which are its indented comment lines.
pub fn header_commands(example: &str) -> Result<String> {
    let path = repo_root().join("deploy/examples").join(example);
    let text = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let header = text.lines().take_while(|line| line.starts_with('#'));
    Ok(header.filter_map(|line| line.strip_prefix("#   ")).collect::<Vec<_>>().join("\n"))
}

/// Builds the image with MinIO, Valkey and curl, and loads it into the cluster. An external cluster must
/// already have it.
pub async fn load_demo_image(cluster: &Cluster) -> Result<()> {
    if cluster.run_cluster_script(&["provider"]).await? == "given" {
        return Ok(());
    }
    let script = "archive=$(e2e/demo-image/build)\ne2e/cluster/control load-images \"$archive\"";
    cluster.shell(script).await?.require_success().map(drop)
}
