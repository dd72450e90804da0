//! Tests the store under a memory limit.

use std::{
    io::{BufRead, Write},
    net::{SocketAddr, TcpStream},
};

use testkit::{Process, built_binary_path, free_port, retry};

use crate::{MIB, cgroup::MemoryCgroup, client::Client};

/// Returns the address of a store, its log, and what keeps it running.
fn start(max_size: &str, limit_mib: u64) -> (SocketAddr, tempfile::NamedTempFile, impl Sized) {
    let mut limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    limit.current = limit.maximum;
    rustix::process::setrlimit(rustix::process::Resource::Nofile, limit).unwrap();
    let cgroup = MemoryCgroup::new(limit_mib << 20);
    let log = tempfile::NamedTempFile::new().unwrap();
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let sidecar = Process::start("KILL", log.path(), |command| {
        command
            .args(cgroup.wrapper())
            .arg(built_binary_path("sidecar").unwrap())
            .args(["kv", "--max-size", max_size, "--port", &address.port().to_string()])
            .args(["--admin-address", &format!("127.0.0.1:{}", free_port())])
    })
    .unwrap();
    retry("the store to start", || TcpStream::connect(address).ok());
    (address, log, (sidecar, cgroup))
}

#[test]
fn few_clients_cannot_push_full_store_past_limit() {
    let (address, log, _running) = start("96Mi", 103);
    let value = vec![1; 1_000_000];
    let mut client = Client::connect(address);
    for number in 0..80 {
        retry("the value to be stored", || {
            (Client::connect(address).request(&format!("PUT /map?k={number}"), &value) == 201).then_some(())
        });
    }
    let open = |line: &str, length| {
        let mut client = Client::connect(address);
        client.send_head(line, length);
        client
    };
    // These are fewer connections than the sidecar always admits.
    let mut paused = Vec::new();
    for key in 0..14 {
        let mut reader = open(&format!("GET /value?k={key}"), 0);
        reader.0.fill_buf().unwrap();
        let mut unfinished = open("PUT /map?k=20", value.len() + 1);
        // A rejected upload may fail before it is sent.
        let _ = unfinished.0.get_mut().write_all(&value);
        let mut writer = open(&format!("PUT /map?k={key}"), value.len());
        if writer.0.get_mut().write_all(&value).is_ok() {
            assert!(matches!(writer.receive().0, 204 | 503));
        }
        paused.push((reader, unfinished));
        // Usage is measured only every few milliseconds.
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    retry("a rejection", || std::fs::read_to_string(&log).unwrap().contains("memory is short").then_some(()));
    assert_eq!(client.request("GET /status", b""), 200);
}

#[test]
fn full_store_rejects_excess_readers_and_recovers() {
    let (address, _log, _running) = start("64Mi", 128);
    let mut client = Client::connect(address);
    assert_eq!(client.request("PUT /map?k=small", &[1; 30_000]), 201);
    for number in 0..50 {
        assert_eq!(client.request(&format!("PUT /map?k={number}"), &vec![1; MIB]), 201);
    }

    let mut readers = Vec::new();
    let mut rejected = 0;
    for _ in 0..2000 {
        let mut reader = Client::connect(address);
        reader.send(&b"GET /map?k=small&k=0 HTTP/1.1\r\nHost: localhost\r\n\r\n".repeat(2));
        if reader.0.fill_buf().unwrap().starts_with(b"HTTP/1.1 200") {
            readers.push(reader);
        } else {
            assert_eq!(reader.receive().0, 503);
            rejected += 1;
        }
    }
    assert!(readers.len() >= 200 && rejected > 0, "{rejected} were rejected");
    assert_eq!(client.request("GET /value?k=small", b""), 200);
    drop(readers);
    retry("the store to recover", || {
        (Client::connect(address).request("GET /status", b"") == 200).then_some(())
    });
}
