//! Kafka: each broker has its own sidecar listener and advertises that listener's address.

use std::{fs, path::Path};

use anyhow::{Context, Result, ensure};
use testkit::{Process, Sidecar, checked_stdout, free_port, tool_path_from_script};

use crate::{broker_python, run_client, wait_for};

const CLUSTER_ID: &str = "bTp0Z2U2S3RhdGljSWRzMQ";

/// A Kafka broker. Broker 1 is also the controller.
struct Broker {
    process: Process,
    port: u16,
}

impl Broker {
    /// Starts a broker. `advertised_port` is the port of its sidecar listener.
    fn start(jars: &Path, dir: &Path, id: u16, controller_port: u16, advertised_port: u16) -> Result<Self> {
        let [port, inter_broker_port] = [free_port(), free_port()];
        let is_controller = id == 1;
        let (roles, controller_listener) = if is_controller {
            ("broker,controller", format!(",CONTROLLER://127.0.0.1:{controller_port}"))
        } else {
            ("broker", String::new())
        };
        let settings = format!(
            "process.roles={roles}\nnode.id={id}\ncontroller.quorum.voters=1@127.0.0.1:{controller_port}\n\
             listeners=BROKERS://127.0.0.1:{inter_broker_port},SIDECAR://127.0.0.1:{port}{controller_listener}\n\
             advertised.listeners=BROKERS://127.0.0.1:{inter_broker_port},SIDECAR://127.0.0.1:{advertised_port}\n\
             listener.security.protocol.map=CONTROLLER:PLAINTEXT,BROKERS:PLAINTEXT,SIDECAR:PLAINTEXT\n\
             inter.broker.listener.name=BROKERS\ncontroller.listener.names=CONTROLLER\n\
             log.dirs={}\noffsets.topic.replication.factor=2\noffsets.topic.num.partitions=4\n\
             broker.session.timeout.ms=3000\nbroker.heartbeat.interval.ms=500\ngroup.initial.rebalance.delay.ms=0\n",
            dir.join(format!("data{id}")).display()
        );
        let file = dir.join(format!("server{id}.properties"));
        fs::write(&file, settings)?;
        let classpath = format!("{}/*", jars.display());
        let java = |class: &str| {
            ["java", "-Xmx256m", "-XX:+UseSerialGC", "-cp", &classpath, class].map(ToOwned::to_owned)
        };
        let format = java("kafka.tools.StorageTool");
        checked_stdout(
            std::process::Command::new(&format[0])
                .args(&format[1..])
                .args(["format", "-t", CLUSTER_ID, "-c"])
                .arg(&file),
        )?;
        let process = Process::start("KILL", &dir.join(format!("log{id}")), |command| {
            command.args(java("kafka.Kafka")).arg(&file)
        })?;
        Ok(Self { process, port })
    }
}

#[test]
fn reaches_each_broker_through_its_listener() -> Result<()> {
    let python = broker_python()?;
    let jars = tool_path_from_script("hack/tool", &["kafka"])?;
    let dir = tempfile::tempdir()?;
    let [controller, first, second] = [free_port(), free_port(), free_port()];
    let mut one = Broker::start(&jars, dir.path(), 1, controller, first)?;
    let two = Broker::start(&jars, dir.path(), 2, controller, second)?;
    let sidecar = Sidecar::with_config(|_| {
        let listener = |name: &str, port: u16, broker: &Broker| {
            format!(
                "- {{name: {name}, port: {port}, backends: [{{addresses: ['127.0.0.1:{}']}}]}}\n",
                broker.port
            )
        };
        format!("tcp:\n{}{}", listener("kafka-1", first, &one), listener("kafka-2", second, &two))
    });
    let bootstrap = format!("127.0.0.1:{first},127.0.0.1:{second}");
    wait_for("both brokers are up", || {
        ensure!(one.process.is_alive(), fs::read_to_string(dir.path().join("log1"))?);
        let up = |name| sidecar.metric(&format!("sidecar_tcp_backend_up{{listener=\"{name}\"")) > 0.0;
        Ok((up("kafka-1") && up("kafka-2")).then_some(()))
    })?;
    // A replicated topic can only be created once both brokers have joined.
    let mut attempt = 0;
    let result = wait_for("messages are delivered", || {
        attempt += 1;
        run_client(&python, "kafka_client.py", &[&bootstrap, &format!("orders-{attempt}")]).map(Some)
    });
    let count = result.with_context(|| fs::read_to_string(dir.path().join("log1")).unwrap_or_default())?;
    ensure!(count == "200", "{count} messages");
    for name in ["kafka-1", "kafka-2"] {
        let connected = sidecar.metric(&format!("sidecar_tcp_backend_connected_total{{listener=\"{name}\""));
        ensure!(connected > 1.0, "{name} had {connected} connections");
    }
    Ok(())
}
