//! Tests that `/status` has the problems of the listeners.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    path::Path,
    thread,
};

use crds::{
    admin::{STATUS_PATH, SidecarStatus},
    diagnosis::{Code, Severity, SidecarProblem},
};
use serde_json::json;
use testkit::{Sidecar, free_port, get, retry, tls_fixture};

/// Starts a server that has no `/healthz`.
fn start_server() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let status = if head.starts_with("GET /healthz") { "404 Not Found" } else { "200 OK" };
            let _ = write!(stream, "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
        }
    });
    address
}

fn problems(sidecar: &Sidecar) -> Vec<SidecarProblem> {
    let status: SidecarStatus =
        serde_json::from_str(&get(sidecar.admin_address, STATUS_PATH).unwrap().1).unwrap();
    status.problems
}

#[test]
fn wrong_health_path_is_warning_and_dead_backend_is_error() {
    let port = free_port();
    let dead = json!([{"addresses": [format!("127.0.0.1:{}", free_port())]}]);
    let sites = json!([{"name": "main", "backends": [{"addresses": [start_server()]}]}]);
    let config = json!({
        "http": [{"name": "web", "port": port, "sites": sites, "health": {"path": "/healthz"}}],
        "tcp": [{"name": "db", "port": free_port(), "backends": dead}],
        "udp": [{"name": "names", "port": free_port(), "backends": dead, "health": {}}],
    });
    let sidecar = Sidecar::start(&[]);
    sidecar.write_config(&config.to_string());
    sidecar.wait_ready();
    let mut found = retry("a problem per listener", || {
        assert_eq!(get(([127, 0, 0, 1], port).into(), "/").unwrap().0, 200);
        Some(problems(&sidecar)).filter(|found| {
            found.len() == 3 && found.iter().any(|problem| problem.message.ends_with("succeed"))
        })
    });
    found.sort_by(|a, b| a.subject.cmp(&b.subject));
    let summary: Vec<_> =
        found.iter().map(|problem| (&*problem.subject, problem.code, problem.severity)).collect();
    let expected = [
        ("listener db", Code::NoBackends, Severity::Error),
        ("listener names", Code::HealthCheckRejected, Severity::Warning),
        ("listener web", Code::HealthCheckRejected, Severity::Warning),
    ];
    assert_eq!(summary, expected);
    assert_eq!(
        found[2].to_string(),
        "the health check GET /healthz returned 404 Not Found, but requests are still sent and succeed; \
         correct health.path"
    );
}

#[test]
fn failed_reload_is_reported_until_file_is_fixed_or_unused() {
    let directory = tempfile::tempdir().unwrap();
    let [certificate, keys] = ["certificate", "keys"].map(|name| directory.path().join(name));
    fs::copy(tls_fixture("p256.crt"), &certificate).unwrap();
    fs::write(&keys, "robot 0123456789abcdef0123456789abcdef\n").unwrap();
    let mut listener = json!({
        "name": "web", "port": free_port(),
        "sites": [{"name": "main", "backends": [{"addresses": [start_server()]}]}],
        "tls": {"certificateFile": certificate, "keyFile": tls_fixture("p256.key")},
        "authentication": {"apiKeys": {"file": keys}},
    });
    let sidecar = Sidecar::with_config(|_| json!({"http": [listener]}).to_string());
    let wait_for_reports = |paths: &[&Path]| {
        let expected = paths.iter().map(|path| format!("file {}", path.display()));
        retry("a problem per invalid file", || {
            let found = problems(&sidecar);
            found.iter().map(|problem| problem.subject.clone()).eq(expected.clone()).then_some(found)
        })
    };
    fs::write(&certificate, "garbage").unwrap();
    fs::write(&keys, "# nobody\n").unwrap();
    let problem = wait_for_reports(&[&certificate, &keys]).remove(1);
    assert_eq!((problem.code, problem.severity), (Code::FileOutdated, Severity::Warning));
    assert!(problem.message.contains("has no keys") && problem.fix.starts_with("add a line"), "{problem}");

    fs::copy(tls_fixture("p256.crt"), &certificate).unwrap();
    wait_for_reports(&[&keys]);
    listener.as_object_mut().unwrap().remove("authentication");
    sidecar.write_config(&json!({"http": [listener]}).to_string());
    wait_for_reports(&[]);
}

#[test]
fn stalled_bodies_are_reported_while_another_port_is_taken() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = server.local_addr().unwrap();
    let port = free_port();
    let sites = json!([{"name": "main", "backends": [{"addresses": [address]}]}]);
    let listener =
        |name, port| json!({"name": name, "port": port, "sites": sites, "health": {"enabled": false}});
    let occupied = TcpListener::bind("127.0.0.1:0").unwrap();
    let sidecar = Sidecar::start(&[]);
    sidecar.write_config(
        &json!({"http": [listener("web", port), listener("other", occupied.local_addr().unwrap().port())]})
            .to_string(),
    );
    let _stalled = [(); 3].map(|()| {
        let mut client = retry("the listener", || TcpStream::connect(("127.0.0.1", port)).ok());
        client.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
        let (mut backend, _) = server.accept().unwrap();
        BufReader::new(&backend).read_line(&mut String::new()).unwrap();
        backend.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf\n").unwrap();
        assert!(BufReader::new(client).lines().any(|line| line.unwrap() == "half"));
        backend
    });
    retry("both problems", || {
        problems(&sidecar)
            .iter()
            .map(|problem| problem.code)
            .eq([Code::CallsAbandoned, Code::ListenerRejected])
            .then_some(())
    });
}

mod privileged {
    use crds::{names::S3_LISTENER, s3_clients::BYPASSED_VARIABLE};
    use testkit::reexec_in_netns;

    use super::*;

    #[test]
    fn bypassed_s3_listener_needs_no_backends_until_it_is_called() {
        if !reexec_in_netns() {
            return;
        }
        // The namespace has no name server.
        let backends = json!([{"dns": {"host": "s3.us-east-1.amazonaws.com", "port": 443}}]);
        let sites = json!([{"name": "main", "backends": backends}]);
        let sidecar = Sidecar::with_env(&[(BYPASSED_VARIABLE, "true")], |port| {
            let listener = |name, port| json!({"name": name, "port": port, "sites": sites});
            json!({"http": [listener(S3_LISTENER, port), listener("web", free_port())]}).to_string()
        });
        let wait_for_subjects = |count| {
            let found =
                retry("the problems", || Some(problems(&sidecar)).filter(|found| found.len() >= count));
            let mut subjects: Vec<_> = found.into_iter().map(|problem| problem.subject).collect();
            subjects.sort();
            subjects
        };
        assert_eq!(wait_for_subjects(1), ["listener web"]);
        assert_eq!(get(sidecar.address, "/lake/a").unwrap().0, 503);
        assert_eq!(wait_for_subjects(2), ["listener s3", "listener web"]);
    }
}
