//! NATS through a TCP listener, as described in docs/guides/databases.md. Health checks use the
//! monitoring port.

use std::{
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use testkit::{Process, Sidecar, free_port};

use crate::support::wait_for;

/// A client that subscribes to the subject it publishes on.
struct NatsClient {
    stream: BufReader<TcpStream>,
    /// Name of the connected server.
    server: String,
}

impl NatsClient {
    fn connect(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(Duration::from_secs(20)))?;
        let mut client = Self { stream: BufReader::new(stream), server: String::new() };
        let info = client.read_line()?;
        let name = info.split("\"server_name\":\"").nth(1).and_then(|rest| rest.split('"').next());
        client.server = name.with_context(|| format!("INFO has no server name: {info}"))?.to_owned();
        client.send("CONNECT {\"verbose\":false}\r\nSUB orders 1\r\nPING\r\n")?;
        ensure!(client.read_line()? == "PONG", "expected PONG");
        Ok(client)
    }

    fn send(&mut self, text: &str) -> Result<()> {
        Ok(self.stream.get_mut().write_all(text.as_bytes())?)
    }

    fn read_line(&mut self) -> Result<String> {
        let mut line = String::new();
        ensure!(self.stream.read_line(&mut line)? > 0, "the connection was closed");
        Ok(line.trim_end().to_owned())
    }
}

fn start_nats(name: &str, ip: &str, [port, monitor]: [u16; 2], log: &std::path::Path) -> Result<Process> {
    Process::start("TERM", log, |command| {
        let port = port.to_string();
        let monitor = monitor.to_string();
        command.arg("nats-server").args(["--name", name, "-a", ip, "-p", &port, "-m", &monitor])
    })
}

#[test]
fn client_exchanges_messages_with_live_server() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let ports = [free_port(), free_port()];
    let [one, two] = [("one", "127.0.0.1"), ("two", "127.0.0.2")]
        .map(|(name, ip)| start_nats(name, ip, ports, &dir.path().join(name)));
    let one = one?;
    let _two = two?;
    let [port, monitor] = ports;
    let sidecar = Sidecar::with_config(|listener_port| {
        format!(
            "tcp:\n- name: nats\n  port: {listener_port}\n  backends: [{{addresses: [\"127.0.0.{{1...2}}:{port}\"]}}]\n  health: {{port: {monitor}, interval: 1s, http: {{path: /healthz}}}}\n"
        )
    });
    let mut seen = Vec::new();
    wait_for("both servers have clients", || {
        let mut client = NatsClient::connect(sidecar.address)?;
        client.send("PUB orders 5\r\nhello\r\n")?;
        ensure!(
            client.read_line()? == "MSG orders 1 5" && client.read_line()? == "hello",
            "unexpected message"
        );
        seen.push(client.server);
        Ok(["one", "two"].iter().all(|name| seen.iter().any(|seen| seen == name)).then_some(()))
    })?;
    drop(one);
    wait_for("the remaining server gets all connections", || {
        let servers: Result<Vec<_>> =
            (0..6).map(|_| Ok(NatsClient::connect(sidecar.address)?.server)).collect();
        Ok(servers?.iter().all(|name| name == "two").then_some(()))
    })
}
