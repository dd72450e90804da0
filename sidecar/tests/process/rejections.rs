//! Tests that parts of a configuration that cannot be applied are reported and do not block the rest.

use std::net::{SocketAddr, TcpListener};

use serde_json::{Value, json};
use testkit::{
    Sidecar, free_port, get,
    program::{Backend, config_with_http_listeners, http_listener_yaml, run},
    retry,
};

fn localhost(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

/// Binds a free port, to simulate another program using it.
fn occupy_port() -> (TcpListener, u16) {
    let port = free_port();
    (TcpListener::bind(localhost(port)).unwrap(), port)
}

fn wait_for_metric_line(sidecar: &Sidecar, line: &str) {
    retry(line, || get(sidecar.admin_address, "/metrics")?.1.contains(&format!("{line}\n")).then_some(()));
}

#[test]
fn bind_failure_does_not_block_other_listeners() {
    let one = Backend::start("one");
    let two = Backend::start("two");
    let web = free_port();
    let (socket, occupied_port) = occupy_port();
    let sidecar = Sidecar::start(&[]);
    sidecar.write_config(&config_with_http_listeners(&[http_listener_yaml("web", web, &[one.address])]));
    sidecar.wait_ready();

    let new = http_listener_yaml("new", occupied_port, &[one.address]);
    sidecar.write_config(&config_with_http_listeners(&[
        http_listener_yaml("web", web, &[two.address]),
        new.clone(),
    ]));
    retry("the other listener to be updated", || (get(localhost(web), "/")?.1 == "two").then_some(()));
    wait_for_metric_line(&sidecar, "sidecar_listeners_refused 1");
    wait_for_metric_line(&sidecar, "sidecar_config_last_reload_success 0");
    let readiness =
        retry("the reason", || get(sidecar.admin_address, "/ready").filter(|(_, body)| body.contains("new")));
    assert!(readiness.0 == 200 && readiness.1.contains(&occupied_port.to_string()), "{readiness:?}");
    let status: Value = serde_json::from_str(&get(sidecar.admin_address, "/status").unwrap().1).unwrap();
    assert!(status["refused"][0]["problems"][0].as_str().unwrap().contains("listener new"), "{status}");
    let problem = &status["problems"][0];
    assert_eq!((&problem["code"], &problem["subject"]), (&"ListenerRejected".into(), &"listener new".into()));
    assert_eq!(problem["fix"], "choose another port, or stop the process that uses it");
    assert!(
        status["hash"].is_null(),
        "with a hash, the operator would consider the configuration current: {status}"
    );
    // Later updates are applied too.
    sidecar.write_config(&config_with_http_listeners(&[new, http_listener_yaml("web", web, &[one.address])]));
    retry("a later change", || (get(localhost(web), "/")?.1 == "one").then_some(()));

    drop(socket);
    retry("the freed port", || get(localhost(occupied_port), "/"));
    wait_for_metric_line(&sidecar, "sidecar_listeners_refused 0");
    wait_for_metric_line(&sidecar, "sidecar_config_last_reload_success 1");
    retry("the warning to clear", || (get(sidecar.admin_address, "/ready")?.1 == "ready\n").then_some(()));
}

#[test]
fn invalid_or_deleted_file_fails_reload_until_restored() {
    let backend = Backend::start("one");
    let config = |port| config_with_http_listeners(&[http_listener_yaml("web", port, &[backend.address])]);
    let sidecar = Sidecar::with_config(config);
    let ready = || get(sidecar.admin_address, "/ready").filter(|(status, _)| *status == 200);
    for (content, reason) in [(Some("{x"), "rejected configuration: "), (None, "No such file")] {
        match content {
            Some(content) => sidecar.write_config(content),
            None => std::fs::remove_file(sidecar.config_path()).unwrap(),
        }
        wait_for_metric_line(&sidecar, "sidecar_config_last_reload_success 0");
        retry(reason, || ready().filter(|(_, body)| body.contains(reason)));
        assert_eq!(get(sidecar.address, "/"), Some((200, "one".to_owned())));

        sidecar.write_config(&config(sidecar.address.port()));
        wait_for_metric_line(&sidecar, "sidecar_config_last_reload_success 1");
        retry("the warning to clear", || ready().filter(|(_, body)| body == "ready\n"));
    }
}

#[test]
fn only_first_start_waits_for_all_listeners() {
    let backend = Backend::start("one");
    let web = free_port();
    let (socket, occupied_port) = occupy_port();
    let state = tempfile::tempdir().unwrap();
    let arguments = ["--state-dir", state.path().to_str().unwrap()];
    let both = config_with_http_listeners(&[
        http_listener_yaml("web", web, &[backend.address]),
        http_listener_yaml("new", occupied_port, &[backend.address]),
    ]);
    let sidecar = Sidecar::start(&arguments);
    sidecar.write_config(&both);
    retry("the reason", || {
        let (status, body) = get(sidecar.admin_address, "/ready")?;
        (status == 503 && body.contains(&occupied_port.to_string())).then_some(())
    });
    drop(socket);
    sidecar.wait_ready();
    drop(sidecar);

    // The application keeps running while its sidecar restarts.
    let _socket = retry("the port", || TcpListener::bind(localhost(occupied_port)).ok());
    let sidecar = Sidecar::start(&arguments);
    sidecar.write_config(&both);
    sidecar.wait_ready();
    assert_eq!(get(localhost(web), "/"), Some((200, "one".to_owned())));
    assert!(get(sidecar.admin_address, "/ready").unwrap().1.contains(&occupied_port.to_string()));
}

#[test]
fn unknown_protective_field_keeps_previous_listener() {
    let one = Backend::start("one");
    let two = Backend::start("two");
    let web = free_port();
    let guarded = free_port();
    let new = free_port();
    let http = |name: &str, port: u16, backend: &Backend, extra_fields: Value| {
        let sites = json!([{"name": "s", "backends": [{"addresses": [backend.address]}]}]);
        let mut listener = json!({"name": name, "port": port, "sites": sites});
        listener.as_object_mut().unwrap().extend(extra_fields.as_object().unwrap().clone());
        listener
    };
    let write = |sidecar: &Sidecar, generation: u64, listeners: Value| {
        let policy = json!({"namespace": "a", "name": "b", "generation": generation});
        sidecar.write_config(&json!({"policy": policy, "http": listeners}).to_string());
        wait_for_metric_line(sidecar, &format!("sidecar_config_generation {generation}"));
    };
    let none = || json!({});
    let sidecar = Sidecar::start(&[]);
    write(&sidecar, 1, json!([http("web", web, &one, none()), http("guarded", guarded, &one, none())]));
    sidecar.wait_ready();
    let unknown = json!({"backendLimits": {"maxRequests": 10, "maxOfNextYear": 5}});
    let listeners = json!([
        http("web", web, &two, none()),
        http("guarded", guarded, &two, unknown.clone()),
        http("new", new, &two, unknown),
    ]);
    write(&sidecar, 2, listeners);
    wait_for_metric_line(&sidecar, "sidecar_listeners_refused 2");
    assert_eq!(get(localhost(web), "/"), Some((200, "two".to_owned())));
    assert_eq!(get(localhost(guarded), "/"), Some((200, "one".to_owned())));
    assert_eq!(get(localhost(new), "/"), None);
    let warnings = get(sidecar.admin_address, "/ready").unwrap().1;
    assert!(warnings.contains("http[1].backendLimits.maxOfNextYear"), "{warnings}");
}

#[test]
fn require_config_exits_on_unusable_config() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("sidecar.yaml");
    let path = file.to_str().unwrap();
    let admin = localhost(free_port()).to_string();
    let required = ["run", "--config", path, "--admin-address", &admin, "--require-config"];
    let (_socket, occupied_port) = occupy_port();
    let conflicting_listener = http_listener_yaml("web", occupied_port, &[localhost(1)]);
    for (text, reason) in [
        (None, "no configuration: ".to_owned()),
        (Some("http: [{port: x}]".to_owned()), format!("{path}: line 1: http[0].port")),
        (Some(config_with_http_listeners(&[conflicting_listener])), "listener web cannot listen".to_owned()),
    ] {
        if let Some(text) = text {
            std::fs::write(&file, text).unwrap();
        }
        let (code, _, errors) = run(&required);
        assert_eq!(code, Some(1), "{errors}");
        assert!(errors.contains(&format!("sidecar: {reason}")), "{errors}");
    }
    // Once the sidecar is serving, an invalid update does not make it exit.
    let backend = Backend::start("one");
    let port = free_port();
    std::fs::write(&file, config_with_http_listeners(&[http_listener_yaml("web", port, &[backend.address])]))
        .unwrap();
    let mut sidecar = Sidecar::start_subcommand(&["run", "--config", path, "--require-config"]);
    sidecar.wait_ready();
    std::fs::write(&file, "http: [{port: x}]").unwrap();
    retry("the refusal", || sidecar.log().contains("configuration rejected").then_some(()));
    assert!(sidecar.is_alive());
    assert_eq!(get(localhost(port), "/"), Some((200, "one".to_owned())));

    // The flag conflicts with `--config-map`, because pods always wait for their configuration.
    assert_eq!(run(&[&required[..], &["--config-map", "a"]].concat()).0, Some(2));

    let waiting = Sidecar::start(&[]);
    let warns = |line: &str| line.contains("WARN") && line.contains("not serving until one is available");
    retry("the warning", || waiting.log().lines().any(warns).then_some(()));
}
