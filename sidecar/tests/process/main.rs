//! Tests the sidecar as a process: its files, sockets, signals and exit codes, as a user or the kubelet sees
//! them.

#![allow(clippy::expect_used, clippy::unwrap_used, reason = "test helpers fail by panicking")]

mod admin;
mod aging;
mod any_failure;
mod app_probes;
mod at_rest;
mod balance;
mod config_file;
mod exit_flush;
mod forwarded_ports;
mod guards;
mod half_closed;
mod help;
mod kubernetes;
mod kv_shutdown;
mod l4;
mod l4_sites;
mod listener_changes;
mod listener_problems;
mod loops;
mod mesh_lookups;
mod metrics;
mod platform;
mod pod_identity;
mod pod_sessions;
mod problems;
mod redirect;
mod redirect_transparent;
mod rejections;
mod reload;
mod reload_l4;
mod restart;
mod service;
mod shutdown;
mod sidekick_flags;
mod socket_buffers;
mod stored;
mod tap;
mod terminal_output;
mod top;
mod udp;
mod unknown_fields;
mod wildcard;

use std::{
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    time::{Duration, Instant},
};

use testkit::{
    Sidecar, free_port, get,
    program::{Backend, config_with_http_listeners, http_listener_yaml, run},
    retry, tls_fixture,
};

#[test]
fn waits_for_config_before_serving() {
    let backend = Backend::start("one");
    let mut sidecar = Sidecar::start(&[]);
    retry("the reason for not being ready", || {
        let (status, body) = get(sidecar.admin_address, "/ready")?;
        (status == 503 && body.contains("sidecar.yaml")).then_some(())
    });
    assert_eq!(get(sidecar.admin_address, "/live").map(|(status, _)| status), Some(200));

    let port = free_port();
    sidecar.write_config(&config_with_http_listeners(&[http_listener_yaml("web", port, &[backend.address])]));
    sidecar.wait_ready();
    assert_eq!(get(([127, 0, 0, 1], port).into(), "/"), Some((200, "one".to_owned())));
    assert_eq!(sidecar.terminate(), Some(0));
}

#[test]
fn invalid_update_is_rejected_and_reported() {
    let one = Backend::start("one");
    let two = Backend::start("two");
    let port = free_port();
    let address = ([127, 0, 0, 1], port).into();
    let sidecar = Sidecar::start(&[]);
    sidecar.write_config(&config_with_http_listeners(&[http_listener_yaml("web", port, &[one.address])]));
    sidecar.wait_ready();
    // Ignoring the misspelled field would leave the listener unauthenticated.
    let misspelled = config_with_http_listeners(&[
        http_listener_yaml("web", port, &[two.address]) + "  auth: {apiKeys: {file: /keys}}\n"
    ]);
    for (bad, rejected) in [("http: [{port: x}]", 1), ("http: [", 2), ("", 3), (&misspelled, 4)] {
        sidecar.write_config(bad);
        retry("the rejection in the metrics", || {
            let (_, metrics) = get(sidecar.admin_address, "/metrics")?;
            let is_rejected = metrics.contains("sidecar_config_last_reload_success 0\n")
                && metrics.contains(&format!("sidecar_config_rejected_total {rejected}\n"));
            is_rejected.then_some(())
        });
        let (_, status) = get(sidecar.admin_address, "/status").unwrap();
        assert!(
            status.contains(r#""refused":[{"hash":""#) && status.contains(r#""problems":[""#),
            "{status}"
        );
        assert_eq!(get(address, "/"), Some((200, "one".to_owned())));
        assert_eq!(get(sidecar.admin_address, "/ready").map(|(status, _)| status), Some(200));
    }
    std::fs::remove_file(sidecar.config_path()).unwrap();
    sidecar.write_config(&config_with_http_listeners(&[http_listener_yaml("web", port, &[two.address])]));
    retry("the valid update", || (get(address, "/")?.1 == "two").then_some(()));
    assert!(
        get(sidecar.admin_address, "/metrics").unwrap().1.contains("sidecar_config_last_reload_success 1\n")
    );
    assert!(get(sidecar.admin_address, "/status").unwrap().1.contains(r#""refused":[]"#));
}

#[test]
fn port_change_keeps_old_listener_on_conflict() {
    let backend = Backend::start("one");
    let first = free_port();
    let second = free_port();
    let localhost = |port: u16| ([127, 0, 0, 1], port).into();
    let sidecar = Sidecar::start(&[]);
    sidecar.write_config(&config_with_http_listeners(&[http_listener_yaml(
        "web",
        first,
        &[backend.address],
    )]));
    sidecar.wait_ready();

    let occupied_port = free_port();
    let occupied = TcpListener::bind(localhost(occupied_port)).unwrap();
    sidecar.write_config(&config_with_http_listeners(&[http_listener_yaml(
        "web",
        occupied_port,
        &[backend.address],
    )]));
    retry("the rejection", || {
        get(sidecar.admin_address, "/metrics")?
            .1
            .contains("sidecar_config_last_reload_success 0\n")
            .then_some(())
    });
    assert_eq!(get(localhost(first), "/"), Some((200, "one".to_owned())));

    sidecar.write_config(&config_with_http_listeners(&[http_listener_yaml(
        "web",
        second,
        &[backend.address],
    )]));
    retry("the new port", || get(localhost(second), "/"));
    retry("the old port to close", || get(localhost(first), "/").is_none().then_some(()));

    // Once the port is free, the listener binds without another configuration change.
    sidecar.write_config(&config_with_http_listeners(&[http_listener_yaml(
        "web",
        occupied_port,
        &[backend.address],
    )]));
    retry("the rejection", || {
        get(sidecar.admin_address, "/metrics")?.1.contains("sidecar_config_rejected_total 2\n").then_some(())
    });
    drop(occupied);
    retry("the freed port", || get(localhost(occupied_port), "/"));
    sidecar.write_config(&config_with_http_listeners(&[http_listener_yaml(
        "web",
        second,
        &[backend.address],
    )]));
    retry("the second port again", || get(localhost(second), "/"));

    // Switch to the wildcard address, which conflicts with the listener's own old socket.
    let wildcard = http_listener_yaml("web", second, &[backend.address])
        .replace("address: 127.0.0.1", "address: 0.0.0.0");
    sidecar.write_config(&config_with_http_listeners(&[wildcard]));
    retry("the port on all addresses", || get(([127, 0, 0, 2], second).into(), "/"));
}

#[test]
fn drain_finishes_inflight_request_after_sigterm() {
    let backend = Backend::start("slow");
    backend.hold_responses();
    let port = free_port();
    let mut sidecar = Sidecar::start(&[]);
    sidecar.write_config(&config_with_http_listeners(&[http_listener_yaml("web", port, &[backend.address])]));
    sidecar.wait_ready();
    let request = std::thread::spawn(move || get(([127, 0, 0, 1], port).into(), "/"));
    backend.wait_for_request();
    sidecar.signal("TERM");
    retry("the drain", || get(sidecar.admin_address, "/ready").filter(|(_, body)| body == "draining\n"));
    // Only connect here. A request accepted before the listener closes would block on the backend like the
    // first one.
    retry("the listener to close", || TcpStream::connect(("127.0.0.1", port)).is_err().then_some(()));
    backend.release_responses();
    assert_eq!(request.join().unwrap(), Some((200, "slow".to_owned())));
    assert_eq!(sidecar.wait(), Some(0));
}

/// Sends a request, reads the full response, and returns `true` if it has `Connection: close`.
fn responds_with_connection_close(port: u16) -> bool {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\nHost: test\r\n\r\n").unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n\r\none") {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        response.push(byte[0]);
    }
    String::from_utf8(response).unwrap().to_ascii_lowercase().contains("connection: close")
}

/// Returns `true` if a new HTTP/2 client is served after first waiting for the sidecar's initial frames.
fn serves_http2(port: u16) -> bool {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let stream = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let (sender, mut connection) = h2::client::handshake(stream).await.unwrap();
        let mut pings = connection.ping_pong().unwrap();
        tokio::spawn(connection);
        pings.ping(h2::Ping::opaque()).await.unwrap();
        let Ok(mut sender) = sender.ready().await else { return false };
        let request = http::Request::get("http://test/").body(()).unwrap();
        let (response, _) = sender.send_request(request, true).unwrap();
        response.await.is_ok_and(|response| response.status() == 200)
    })
}

#[test]
fn pre_stop_closes_inbound_keepalive_connections() {
    let backend = Backend::start("one");
    let inbound = free_port();
    let local = free_port();
    let added = free_port();
    let state = tempfile::tempdir().unwrap();
    let state = state.path().to_str().unwrap();
    for (mode, use_leave_command) in [("native", true), ("container", false)] {
        let sidecar = Sidecar::start(&["--state-dir", state, "--mode", mode]);
        let wildcard_listener = |name: &str, port: u16| {
            http_listener_yaml(name, port, &[backend.address])
                .replace("address: 127.0.0.1", "address: 0.0.0.0")
        };
        let local_listener = http_listener_yaml("own", local, &[backend.address]);
        sidecar.write_config(&config_with_http_listeners(&[
            wildcard_listener("inbound", inbound),
            local_listener.clone(),
        ]));
        sidecar.wait_ready();
        assert!(!responds_with_connection_close(inbound) && !responds_with_connection_close(local), "{mode}");
        if use_leave_command {
            assert_eq!(run(&["leave", "--state-dir", state]), (Some(0), String::new(), String::new()));
        } else {
            sidecar.signal("TERM");
        }
        retry("inbound responses to close the connection", || {
            responds_with_connection_close(inbound).then_some(())
        });
        assert!(serves_http2(inbound), "late requests should still be served");
        assert!(
            !responds_with_connection_close(local),
            "the loopback listener should keep the application's connections"
        );
        if use_leave_command {
            sidecar.write_config(&config_with_http_listeners(&[
                wildcard_listener("inbound", inbound),
                local_listener,
                wildcard_listener("late", added),
            ]));
            retry("the added listener", || TcpStream::connect(("127.0.0.1", added)).ok());
            retry("the added listener to close connections", || {
                responds_with_connection_close(added).then_some(())
            });
        }
        drop(sidecar);
    }
    let (code, _, error) = run(&["leave", "--state-dir", state]);
    assert_eq!(code, Some(1));
    assert!(error.contains("--state-dir"), "{error}");
}

#[test]
fn container_mode_serves_until_application_is_idle() {
    let backend = Backend::start("one");
    let port = free_port();
    let mut sidecar = Sidecar::start(&["--mode", "container"]);
    sidecar.write_config(&config_with_http_listeners(&[http_listener_yaml("web", port, &[backend.address])]));
    sidecar.wait_ready();
    let start = Instant::now();
    sidecar.signal("TERM");
    retry("the drain", || get(sidecar.admin_address, "/ready").filter(|(_, body)| body == "draining\n"));
    assert_eq!(get(([127, 0, 0, 1], port).into(), "/"), Some((200, "one".to_owned())));
    assert_eq!(sidecar.wait(), Some(0));
    assert!(start.elapsed() >= Duration::from_secs(10), "{:?}", start.elapsed());
}

#[test]
fn second_signal_aborts_drain() {
    let backend = Backend::start("slow");
    backend.hold_responses();
    let port = free_port();
    let mut sidecar = Sidecar::start(&[]);
    sidecar.write_config(&config_with_http_listeners(&[http_listener_yaml("web", port, &[backend.address])]));
    sidecar.wait_ready();
    std::thread::spawn(move || get(([127, 0, 0, 1], port).into(), "/"));
    backend.wait_for_request();
    sidecar.signal("TERM");
    retry("the drain", || get(sidecar.admin_address, "/ready").filter(|(_, body)| body == "draining\n"));
    let start = Instant::now();
    sidecar.signal("INT");
    assert!(sidecar.wait().is_some());
    assert!(
        start.elapsed() < Duration::from_secs(10),
        "should exit without waiting for the 30 s drain: {:?}",
        start.elapsed()
    );
}

#[test]
fn commands_work_with_new_state_directory() {
    let directory = tempfile::tempdir().unwrap();
    let state = directory.path().join("new/state");
    let state = state.to_str().unwrap();
    let sidecar = Sidecar::start(&["--state-dir", state]);
    let backend = Backend::start("one");
    sidecar.write_config(&config_with_http_listeners(&[http_listener_yaml(
        "web",
        free_port(),
        &[backend.address],
    )]));
    sidecar.wait_ready();
    assert_eq!(
        run(&["log", "--state-dir", state, "--level", "debug"]),
        (Some(0), String::new(), String::new())
    );
}

#[test]
fn restart_falls_back_to_last_good_config() {
    let backend = Backend::start("one");
    let port = free_port();
    let state = tempfile::tempdir().unwrap();
    let state_dir = ["--state-dir", state.path().to_str().unwrap()];
    {
        let mut sidecar = Sidecar::start(&state_dir);
        sidecar.write_config(&config_with_http_listeners(&[http_listener_yaml(
            "web",
            port,
            &[backend.address],
        )]));
        sidecar.wait_ready();
        assert_eq!(sidecar.terminate(), Some(0));
    }
    let sidecar = Sidecar::start(&state_dir);
    sidecar.wait_ready();
    assert_eq!(get(([127, 0, 0, 1], port).into(), "/"), Some((200, "one".to_owned())));
}

#[test]
fn check_and_usage_errors_set_exit_codes() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("sidecar.v1.yaml");
    let check = || testkit::program::run(&["check", "--config", directory.path().to_str().unwrap()]);
    std::fs::write(
        &path,
        config_with_http_listeners(&[http_listener_yaml("web", 8080, &["10.0.0.1:80".parse().unwrap()])]),
    )
    .unwrap();
    let (code, out, err) = check();
    assert_eq!((code, err.as_str()), (Some(0), ""));
    assert!(out.starts_with("OK: ") && out.contains("http listener web on 127.0.0.1:8080"), "{out}");

    std::fs::write(&path, "http:\n- {name: a}\n").unwrap();
    let (code, out, err) = check();
    assert_eq!((code, out.as_str()), (Some(1), ""));
    assert_eq!(err.lines().count(), 2, "{err}");
    assert!(err.contains("sidecar.v1.yaml:2: http[0].port: required field is missing; add port"), "{err}");

    assert_eq!(testkit::program::run(&["run"]).0, Some(2));
    assert_eq!(testkit::program::run(&["completions", "bash"]).0, Some(0));
}

#[test]
fn check_reports_all_unusable_tls_files() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("sidecar.yaml");
    let text = "http:
- name: web
  port: 8443
  tls:
    certificateFile: /nowhere/tls.crt
    keyFile: /nowhere/tls.key
  sites:
  - name: main
    backends: [{addresses: [\"10.0.0.1:443\"]}]
    tls: {}
";
    std::fs::write(&path, text).unwrap();
    let check = |ca_file: &str| {
        testkit::program::run_with_env(
            &["check", "--config", path.to_str().unwrap()],
            &[("SSL_CERT_FILE", ca_file), ("SSL_CERT_DIR", "/nowhere")],
        )
    };
    let (code, out, err) = check("/nowhere/cas.pem");
    assert_eq!((code, out.as_str()), (Some(1), ""));
    assert_eq!(err.lines().count(), 2, "{err}");
    assert!(
        err.contains("sidecar.yaml:5: http[0].tls.certificateFile: /nowhere/tls.crt cannot be read: "),
        "{err}"
    );
    assert!(
        err.contains("http[0].sites[0].tls.caFile: no system CA certificates found; set caFile"),
        "{err}"
    );
    let (code, _, err) = check(&tls_fixture("encrypted.crt"));
    assert_eq!((code, err.lines().count()), (Some(1), 1), "{err}");

    let acme = "acme: {hosts: [a.test], challenge: TlsAlpn01, stateDirectory: /dev/null/a, externalAccount: {keyId: a, keyFile: /nowhere/key}}";
    let files = "certificateFile: /nowhere/tls.crt\n    keyFile: /nowhere/tls.key";
    std::fs::write(&path, text.replace(files, acme)).unwrap();
    let (code, _, err) = check(&tls_fixture("encrypted.crt"));
    assert_eq!((code, err.lines().count()), (Some(1), 2), "{err}");
    assert!(
        err.contains("tls.acme.stateDirectory: cannot store certificates: /dev/null is not a directory; "),
        "{err}"
    );
    assert!(err.contains("tls.acme.externalAccount.keyFile: /nowhere/key cannot be read: "), "{err}");

    let valid = text.replace("/nowhere/tls", &tls_fixture("p256"));
    std::fs::write(&path, valid).unwrap();
    let (code, out, err) = check(&tls_fixture("encrypted.crt"));
    assert_eq!((code, err.as_str()), (Some(0), ""));
    assert!(out.contains("https listener web on 127.0.0.1:8443"), "{out}");
}
