//! RabbitMQ: one listener for all nodes of a cluster.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::Path,
};

use anyhow::{Context, Result, ensure};
use testkit::{Process, Sidecar, free_port};

use crate::{broker_python, script_path, wait_for};

const SERVER_BINARY: &str = "/usr/lib/rabbitmq/bin/rabbitmq-server";
const NODES: [&str; 2] = ["one", "two"];

/// Starts a node with its own directory and ports. Nodes discover each other through the Erlang port mapper
/// on `epmd_port`.
fn start_node(name: &str, port: u16, epmd_port: u16, dir: &Path) -> Result<Process> {
    let node_dir = dir.join(name);
    fs::create_dir(&node_dir)?;
    let path = |file: &str| node_dir.join(file).display().to_string();
    let settings = format!(
        "cluster_formation.peer_discovery_backend = classic_config\n\
         cluster_formation.classic_config.nodes.1 = one@localhost\n\
         cluster_formation.classic_config.nodes.2 = two@localhost\n\
         loopback_users = none\nlisteners.tcp.default = 127.0.0.1:{port}\n"
    );
    fs::write(node_dir.join("rabbitmq.conf"), settings)?;
    fs::write(node_dir.join("plugins"), "[].")?;
    let variables = [
        ("HOME", dir.display().to_string()),
        ("ERL_EPMD_PORT", epmd_port.to_string()),
        // Makes the startup script exec the server instead of running it as a child.
        ("RUNNING_UNDER_SYSTEMD", "true".to_owned()),
        ("RABBITMQ_NODENAME", format!("{name}@localhost")),
        ("RABBITMQ_DIST_PORT", free_port().to_string()),
        ("RABBITMQ_CONF_ENV_FILE", "/dev/null".to_owned()),
        ("RABBITMQ_CONFIG_FILE", path("rabbitmq.conf")),
        ("RABBITMQ_ENABLED_PLUGINS_FILE", path("plugins")),
        ("RABBITMQ_MNESIA_BASE", path("data")),
        ("RABBITMQ_LOG_BASE", path("logs")),
        ("RABBITMQ_PID_FILE", path("pid")),
    ];
    Process::start("TERM", &node_dir.join("log"), |command| command.arg(SERVER_BINARY).envs(variables))
}

#[test]
fn clients_fail_over_to_surviving_node() -> Result<()> {
    let python = broker_python()?;
    let dir = tempfile::tempdir()?;
    let cookie = dir.path().join(".erlang.cookie");
    fs::write(&cookie, "of-these-tests")?;
    fs::set_permissions(&cookie, Permissions::from_mode(0o600))?;
    let epmd_port = free_port();
    let _epmd = Process::start("KILL", &dir.path().join("names"), |command| {
        command.args(["epmd", "-address", "127.0.0.1", "-port", &epmd_port.to_string()])
    })?;
    let ports = [free_port(), free_port()];
    let node_logs = || {
        let logs = NODES.map(|name| fs::read_to_string(dir.path().join(name).join("log")));
        logs.into_iter().flatten().collect::<String>()
    };
    let mut nodes = Vec::new();
    // The second node joins the first.
    for (name, port) in NODES.into_iter().zip(ports) {
        nodes.push(Some(start_node(name, port, epmd_port, dir.path())?));
        wait_for("the node has started", || {
            let log = fs::read_to_string(dir.path().join(name).join("log"))?;
            Ok(log.contains("completed with").then_some(()))
        })
        .with_context(node_logs)?;
    }
    let sidecar = Sidecar::with_config(|port| {
        let [one, two] = ports;
        format!(
            "tcp:\n- name: rabbitmq\n  port: {port}\n  backends: [{{addresses: ['127.0.0.1:{one}', '127.0.0.1:{two}']}}]\n"
        )
    });
    let log = dir.path().join("client");
    let mut client = Process::start("KILL", &log, |command| {
        command.arg(python).arg(script_path("rabbitmq_client.py")).arg(sidecar.address.to_string())
    })?;
    let connections = || fs::read_to_string(&log).map(|text| text.matches("connected").count());
    wait_for("messages are delivered", || {
        ensure!(client.is_alive(), "the client exited: {}", fs::read_to_string(&log)?);
        Ok((connections()? == 1).then_some(()))
    })?;
    for port in ports {
        let series =
            format!("sidecar_tcp_backend_connections{{listener=\"rabbitmq\",backend=\"127.0.0.1:{port}\"");
        ensure!(sidecar.metric(&series) == 1.0, "each node should have one of the two connections");
    }
    nodes[1].take().context("the node is already stopped")?.signal("KILL")?;
    let exit_status = wait_for("the client finishes on the other node", || Ok(client.exit_status()))?;
    ensure!(exit_status.success() && connections()? == 2, "{}", fs::read_to_string(&log)?);
    Ok(())
}
