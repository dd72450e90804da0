//! MongoDB: drivers connect to the hostnames in the replica set configuration, and each of them resolves to
//! the sidecar.

use std::{fs, path::Path};

use anyhow::{Context, Result, ensure};
use testkit::{Process, Sidecar, reexec_in_netns, run, tool_path_from_script};

use crate::{broker_python, run_client, wait_for};

const MEMBERS: [&str; 3] = ["mongo-0.test", "mongo-1.test", "mongo-2.test"];
const HOSTS: &str =
    "127.0.0.1 localhost\n127.80.0.1 mongo-0.test\n127.80.0.2 mongo-1.test\n127.80.0.3 mongo-2.test\n";
const CAPTURED: &str =
    "127.80.0.1:27017=mongo-0.test,127.80.0.2:27017=mongo-1.test,127.80.0.3:27017=mongo-2.test";
const REPLICA_SET_URI: &str = "mongodb://mongo-0.test,mongo-1.test/?replicaSet=rs";

fn start_mongod(program: &Path, dir: &Path, index: usize) -> Result<Process> {
    let data = dir.join(format!("data{index}"));
    fs::create_dir(&data)?;
    Process::start("TERM", &dir.join(format!("log{index}")), |command| {
        command
            .arg(program)
            .args(["--replSet", "rs", "--port", "27017", "--wiredTigerCacheSizeGB", "0.25"])
            .args(["--bind_ip", &format!("10.0.0.{}", index + 1), "--dbpath", &data.display().to_string()])
    })
}

#[test]
fn reaches_replica_set_by_member_names() -> Result<()> {
    // Install these first, because the namespace has no network access.
    let python = broker_python()?;
    let program = tool_path_from_script("hack/tool", &["mongodb"])?;
    if !reexec_in_netns() {
        return Ok(());
    }
    for index in 1..=MEMBERS.len() {
        run("ip", &["address", "add", &format!("10.0.0.{index}/32"), "dev", "lo"])?;
    }
    let hosts = tempfile::NamedTempFile::new()?;
    fs::write(&hosts, HOSTS)?;
    run("mount", &["--bind", &hosts.path().to_string_lossy(), "/etc/hosts"])?;
    let dir = tempfile::tempdir()?;
    let servers: Result<Vec<_>> =
        (0..MEMBERS.len()).map(|index| start_mongod(&program, dir.path(), index)).collect();
    let mut servers: Vec<Option<Process>> = servers?.into_iter().map(Some).collect();
    let listeners = MEMBERS.iter().enumerate().map(|(index, name)| {
        format!(
            "- {{name: mongo-{index}, captured: {name}, port: 27017, backends: [{{addresses: ['10.0.0.{}:27017']}}]}}\n",
            index + 1
        )
    });
    let sidecar =
        Sidecar::with_captured_services(CAPTURED, &format!("tcp:\n{}", listeners.collect::<String>()));

    let mongodb = |arguments: &[&str]| run_client(&python, "mongodb_client.py", arguments);
    let first = "mongodb://mongo-0.test/?directConnection=true";
    mongodb(&[&["initiate", first], &MEMBERS[..]].concat())
        .with_context(|| fs::read_to_string(dir.path().join("log0")).unwrap_or_default())?;
    for count in 1..=5 {
        ensure!(mongodb(&["count", REPLICA_SET_URI])? == count.to_string());
    }
    let primary = mongodb(&["primary", REPLICA_SET_URI])?;
    let index = MEMBERS.iter().position(|name| primary == format!("{name}:27017")).context(primary)?;
    let connected =
        sidecar.metric(&format!("sidecar_tcp_backend_connected_total{{listener=\"mongo-{index}\""));
    ensure!(connected > 0.0, "the primary was not reached through the sidecar");

    servers[index].take().context("the primary is already stopped")?.signal("KILL")?;
    let count =
        wait_for("the replica set elects a new primary", || mongodb(&["count", REPLICA_SET_URI]).map(Some))?;
    ensure!(count == "6", "{count} documents");
    Ok(())
}
