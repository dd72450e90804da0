//! A sidecar without traffic sleeps, but still reacts to changes.

use std::{
    collections::BTreeMap,
    fs,
    net::TcpStream,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use serde_json::json;
use sidecar_base::housekeeping::REST_INTERVAL;
use testkit::{
    Sidecar, free_port, get,
    program::{Backend, config_with_http_listeners, http_listener_yaml},
    retry, retry_with_timeout,
};

/// Longer than the interval of each poll and sweep of a busy sidecar.
const QUIET_PERIOD: Duration = Duration::from_secs(3);

#[test]
fn workers_and_file_polls_stop_at_rest_and_resume() {
    let first = Backend::start("first");
    let second = Backend::start("second");
    let tcp = format!(
        "tcp: [{{name: db, port: {}, backends: [{{addresses: ['{}']}}], health: {{interval: 5m}}}}]",
        free_port(),
        first.address
    );
    let config = |port, backend: &Backend| {
        let listener = listener(port, backend) + "  timeouts: {keepAlive: 2s}\n";
        config_with_http_listeners(&[listener]) + &tcp
    };
    let sidecar = Sidecar::with_config(|port| config(port, &first));
    wait_until_at_rest(&sidecar);

    sidecar.write_config(&config(sidecar.address.port(), &second));
    retry("the new backend", || get(sidecar.address, "/").filter(|(_, body)| body == "second"));
    retry("the pooled connection to expire", || (!has_connection_to(&second)).then_some(()));
    wait_until_at_rest(&sidecar);
}

#[test]
fn changed_file_ends_rest() {
    let backend = Backend::start("web");
    let config = |port| config_with_http_listeners(&[listener(port, &backend)]);
    let sidecar = Sidecar::with_config(config);
    let started = Instant::now();
    wait_until_at_rest(&sidecar);
    // Write just after a tick, so that the next one would be too late.
    let period = REST_INTERVAL.as_secs();
    thread::sleep(Duration::from_secs(period - started.elapsed().as_secs() % period));
    let port = free_port();
    sidecar.write_config(&config(port));
    let connect = || Ok(TcpStream::connect(("127.0.0.1", port)).ok());
    retry_with_timeout(REST_INTERVAL * 4 / 5, "the new port is open", connect).unwrap();
}

#[test]
fn unchanged_managed_files_need_no_blocking_thread() {
    let directory = tempfile::tempdir().unwrap();
    let [source, target] = ["source", "target"].map(|name| directory.path().join(name));
    fs::write(&source, "one").unwrap();
    let files = json!({"directory": directory.path(), "items": [{"file": source, "path": "target"}]});
    let sidecar = Sidecar::with_config(|_| json!({"files": files}).to_string());
    for changed in [&source, &target] {
        wait_for_active_threads(&sidecar, 1);
        fs::write(changed, if changed == &source { "two" } else { "edited" }).unwrap();
        retry("the source's content", || fs::read(&target).ok().filter(|content| content == b"two"));
    }
}

/// Health checks continue at rest, so they are made rare.
fn listener(port: u16, backend: &Backend) -> String {
    http_listener_yaml("web", port, &[backend.address]) + "  health: {interval: 5m}\n"
}

fn wait_until_at_rest(sidecar: &Sidecar) {
    wait_for_active_threads(sidecar, 0);
}

fn wait_for_active_threads(sidecar: &Sidecar, max: usize) {
    let is_quiet = || {
        let before = context_switches(sidecar);
        assert!(!before.is_empty());
        thread::sleep(QUIET_PERIOD);
        let after = context_switches(sidecar);
        let active = after.iter().filter(|&(thread, count)| before.get(thread) != Some(count));
        Ok((after.len() == before.len() && active.count() <= max).then_some(()))
    };
    retry_with_timeout(Duration::from_secs(60), "the threads sleep", is_quiet).unwrap();
}

/// Returns the counter of each thread.
fn context_switches(sidecar: &Sidecar) -> BTreeMap<PathBuf, String> {
    let id = sidecar.id();
    let threads = fs::read_dir(format!("/proc/{id}/task")).unwrap().flatten().map(|entry| entry.path());
    let counter = |thread: PathBuf| {
        let status = fs::read_to_string(thread.join("status")).ok()?;
        Some((thread, status.lines().find(|line| line.starts_with("voluntary_ctxt_switches"))?.to_owned()))
    };
    threads.filter_map(counter).collect()
}

fn has_connection_to(backend: &Backend) -> bool {
    let established = format!(":{:04X} 01 ", backend.address.port());
    fs::read_to_string("/proc/net/tcp").unwrap().contains(&established)
}
