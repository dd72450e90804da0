//! Checks that the examples in the TCP, UDP and database docs are valid and work as described.

use std::{collections::BTreeSet, fs, net::SocketAddr, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use crds::policy::SidecarPolicySpec;
use serde_yaml::Value;
use testkit::{Sidecar, built_binary_path, free_port};

use crate::support::{
    HyperResolver, Postgres, Redis, TestCa, add_loopback_addresses, dig, psql, redis_cli, reexec_in_netns,
    run,
};

const PAGES: [&str; 2] =
    [include_str!("../../../docs/guides/tcp-and-udp.md"), include_str!("../../../docs/guides/databases.md")];
const PLACEHOLDER_ADDRESS: &str = "10.0.0.1:9";

/// Returns the fenced code blocks in the given language.
fn code_blocks(language: &str) -> Vec<&'static str> {
    let blocks = PAGES.into_iter().flat_map(|page| page.split("```").skip(1).step_by(2));
    blocks.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}

/// Returns each example with its equivalent policy `spec`. A top-level list is taken as the TCP listeners. A
/// listener fragment is merged into the first listener of the last complete example.
fn examples() -> Result<Vec<(String, Value)>> {
    let mut examples = Vec::new();
    let mut last_complete = Value::Null;
    for text in code_blocks("yaml").into_iter().flat_map(split_alternatives) {
        let value: Value = serde_yaml::from_str(&text).with_context(|| text.clone())?;
        let is_complete =
            value.is_sequence() || ["spec", "tcp", "udp"].iter().any(|key| value.get(key).is_some());
        let spec = match value {
            Value::Sequence(_) => Value::Mapping([("tcp".into(), value)].into_iter().collect()),
            value if is_complete => value.get("spec").unwrap_or(&value).clone(),
            fragment => {
                let mut spec = last_complete.clone();
                let kind = if spec.get("tcp").is_some() { "tcp" } else { "udp" };
                let listener =
                    spec[kind][0].as_mapping_mut().context("the fragment has no preceding listener")?;
                listener.extend(fragment.as_mapping().context("the fragment is not a mapping")?.clone());
                spec
            }
        };
        if is_complete {
            last_complete = spec.clone();
        }
        examples.push((text, spec));
    }
    Ok(examples)
}

/// Splits a block whose lines all set the same field into one example per line.
fn split_alternatives(block: &str) -> Vec<String> {
    let fields: BTreeSet<_> =
        block.lines().filter_map(|line| line.split_once(':')).map(|(field, _)| field).collect();
    if fields.len() == 1 && block.lines().count() > 1 {
        return block.lines().map(str::to_owned).collect();
    }
    vec![block.to_owned()]
}

/// Converts a policy spec into a standalone config, replacing Services with `server` and Secrets with files
/// in `dir`.
fn make_standalone(value: &mut Value, server: &str, dir: &Path) {
    match value {
        Value::Sequence(list) => list.iter_mut().for_each(|item| make_standalone(item, server, dir)),
        Value::Mapping(fields) => {
            fields.remove("injection");
            if fields.remove("service").is_some() {
                fields.insert("addresses".into(), Value::Sequence(vec![server.into()]));
            }
            for (secret, files) in [
                ("caSecret", &[("caFile", "ca.pem")][..]),
                ("certificateSecret", &[("certificateFile", "server.crt"), ("keyFile", "server.key")]),
                ("passwordSecret", &[("passwordFile", "password")]),
            ] {
                if fields.remove(secret).is_some() {
                    let path = |name| dir.join(name).display().to_string().into();
                    fields.extend(files.iter().map(|&(field, name)| (field.into(), path(name))));
                }
            }
            fields.iter_mut().for_each(|(_, value)| make_standalone(value, server, dir));
        }
        _ => {}
    }
}

/// Starts a sidecar from the first example with a `kind` listener, on a free port and with `server` as its
/// backend.
fn start_example(kind: &str, server: SocketAddr) -> Result<Sidecar> {
    let example = examples()?.into_iter().find(|(_, spec)| spec.get(kind).is_some());
    let (_, mut config) = example.context("no example")?;
    make_standalone(&mut config, &server.to_string(), Path::new("/nowhere"));
    Ok(Sidecar::with_config(|port| {
        config[kind][0]["port"] = port.into();
        serde_yaml::to_string(&config).unwrap()
    }))
}

#[test]
fn examples_validate_without_warnings() -> Result<()> {
    let examples = examples()?;
    ensure!(examples.len() >= 10, "found only {} examples", examples.len());
    let dir = tempfile::tempdir()?;
    let authority = TestCa::new()?;
    authority.issue(dir.path(), &["db.example.com"])?;
    fs::copy(authority.cert_path(), dir.path().join("ca.pem"))?;
    fs::write(dir.path().join("password"), "word")?;
    let file = dir.path().join("sidecar.yaml");
    for (text, mut spec) in examples {
        serde_yaml::from_value::<SidecarPolicySpec>(spec.clone()).with_context(|| text.clone())?;
        make_standalone(&mut spec, PLACEHOLDER_ADDRESS, dir.path());
        fs::write(&file, serde_yaml::to_string(&spec)?)?;
        let output =
            Command::new(built_binary_path("sidecar")?).arg("check").arg("--config").arg(&file).output()?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success() && stderr.is_empty(), "{text}\n{stderr}");
    }
    Ok(())
}

#[test]
fn tcp_example_proxies_psql() -> Result<()> {
    let server = Postgres::start_primary()?;
    let sidecar = start_example("tcp", server.address)?;
    ensure!(psql(sidecar.address, "select inet_server_port()")? == server.address.port().to_string());
    Ok(())
}

#[test]
fn udp_example_proxies_dig() -> Result<()> {
    let port = free_port();
    let server = HyperResolver::start(([127, 0, 0, 1], port).into(), &["who.test. 0 IN TXT one"])?;
    let sidecar = start_example("udp", server.address)?;
    ensure!(dig(sidecar.address, &["who.test", "TXT", "+short"])? == "\"one\"");
    Ok(())
}

#[test]
fn command_line_examples_work() -> Result<()> {
    if !reexec_in_netns() {
        return Ok(());
    }
    add_loopback_addresses(&["10.0.0.1/32", "10.0.0.2/32"])?;
    let _dns = HyperResolver::start("127.0.0.1:53".parse()?, &["db.example.com. 1 IN A 10.0.0.1"])?;
    let _udp_servers = ["10.0.0.1:53", "10.0.0.2:53"]
        .map(|address| HyperResolver::start(address.parse().unwrap(), &["a.test. 1 IN A 10.0.0.9"]).unwrap());
    // The protocol does not matter, so Redis stands in for every TCP server.
    let _servers = ["10.0.0.1:5432", "10.0.0.1:6379", "10.0.0.2:6379"]
        .map(|address| Redis::start_at(address.parse().unwrap(), &[]).unwrap());
    let lines = code_blocks("console").into_iter().flat_map(str::lines);
    let commands: Vec<Vec<&str>> = lines
        .filter_map(|line| line.strip_prefix("$ sidecar l4 ")?.split('#').next())
        .map(|arguments| arguments.split_whitespace().collect())
        .collect();
    let (last, servers) = commands.split_last().context("no command lines")?;
    ensure!(servers.len() == 3 && last == &["--health-check-uds"], "{commands:?}");
    for arguments in servers {
        let sidecar = Sidecar::start_l4_at(arguments[0].parse()?, &arguments[1..]);
        if arguments.contains(&"proto=udp") {
            ensure!(dig(sidecar.address, &["a.test", "+short"])? == "10.0.0.9");
        } else {
            ensure!(redis_cli(sidecar.address, &["ping"])? == "PONG");
        }
        let program = built_binary_path("sidecar")?;
        run(program.to_str().context("the path is not UTF-8")?, &["l4", last[0]])?;
    }
    Ok(())
}
