//! Tests `sidecar tap` against a running sidecar.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    process::{Child, Command, Stdio},
};

use serde_json::Value;
use tempfile::TempDir;
use testkit::{
    Process, Sidecar, free_port, get,
    program::{Backend, config_with_http_listeners, http_listener_yaml, run, sidecar_path},
    retry,
};

/// A sidecar with the listeners `quiet`, which has no access log, and `logged`.
struct TappedSidecar {
    sidecar: Sidecar,
    state: TempDir,
    quiet: SocketAddr,
    logged: SocketAddr,
    _backend: Backend,
}

impl TappedSidecar {
    fn start() -> Self {
        let state = tempfile::tempdir().unwrap();
        let backend = Backend::start("one");
        let [quiet, logged] = [(); 2].map(|()| SocketAddr::from(([127, 0, 0, 1], free_port())));
        let sidecar = Sidecar::start(&["--state-dir", state.path().to_str().unwrap()]);
        sidecar.write_config(&config_with_http_listeners(&[
            http_listener_yaml("quiet", quiet.port(), &[backend.address]),
            http_listener_yaml("logged", logged.port(), &[backend.address])
                + "  accessLog: {errorsOnly: true, redact: [seat]}\n",
        ]));
        sidecar.wait_ready();
        Self { sidecar, state, quiet, logged, _backend: backend }
    }

    /// Starts a tap and returns its first notice. The tap exits with the sidecar at the latest.
    fn try_tap(&self, flags: &[&str]) -> (Child, String) {
        start_tap(
            Command::new(sidecar_path()).arg("tap").arg("--state-dir").arg(self.state.path()).args(flags),
        )
    }

    fn tap(&self, flags: &[&str]) -> Child {
        let (tap, notice) = self.try_tap(flags);
        assert_eq!(notice, "tap started\n");
        tap
    }
}

fn start_tap(command: &mut Command) -> (Child, String) {
    let mut tap =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut notice = String::new();
    BufReader::with_capacity(1, tap.stderr.as_mut().unwrap()).read_line(&mut notice).unwrap();
    (tap, notice)
}

fn wait_for_exit(mut tap: Child) -> (Option<i32>, String) {
    let status = retry("the tap to exit", || tap.try_wait().unwrap());
    let mut stderr = String::new();
    tap.stderr.unwrap().read_to_string(&mut stderr).unwrap();
    (status.code(), stderr)
}

#[test]
fn prints_redacted_requests_of_every_listener() {
    let mut fixture = TappedSidecar::start();
    let mut tap = fixture.tap(&["--path", "/api", "--status", "200-299"]);
    let mut lines = BufReader::new(tap.stdout.take().unwrap()).lines();
    for (address, listener, expected) in [
        (fixture.quiet, "quiet", "/api?token=REDACTED&seat=2"),
        (fixture.logged, "logged", "/api?token=REDACTED&seat=REDACTED"),
    ] {
        get(address, "/other").unwrap();
        get(address, "/api?token=1&seat=2").unwrap();
        let line: Value = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
        assert_eq!((&line["listener"], &line["path"]), (&listener.into(), &expected.into()));
        line["time"].as_str().unwrap().parse::<jiff::Timestamp>().unwrap();
    }
    assert_eq!(fixture.sidecar.terminate(), Some(0));
    let (code, stderr) = wait_for_exit(tap);
    assert!(code == Some(1) && stderr.contains("the sidecar ended the tap"), "{stderr}");
}

#[test]
fn health_checks_appear_only_on_request() {
    let fixture = TappedSidecar::start();
    for (flags, expected) in
        [(&["--path=/a"][..], "/a/call"), (&["--path=/a", "--health-checks"], "/a/probe")]
    {
        let mut tap = fixture.tap(flags);
        let mut probe = TcpStream::connect(fixture.quiet).unwrap();
        let request =
            "GET /a/probe HTTP/1.1\r\nHost: a\r\nUser-Agent: kube-probe/1.37\r\nConnection: close\r\n\r\n";
        probe.write_all(request.as_bytes()).unwrap();
        probe.read_to_end(&mut Vec::new()).unwrap();
        get(fixture.quiet, "/a/call").unwrap();
        let first = BufReader::new(tap.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let line: Value = serde_json::from_str(&first).unwrap();
        assert_eq!((&line["path"], &line["outcome"]), (&expected.into(), &"Success".into()));
        wait_for_exit(tap);
    }
}

#[test]
fn idle_tap_exits_when_reader_is_gone() {
    let fixture = TappedSidecar::start();
    let mut tap = fixture.tap(&[]);
    drop(tap.stdout.take());
    assert_eq!(wait_for_exit(tap), (Some(0), String::new()));

    let mut tap = fixture.tap(&["--heartbeat-timeout", "1h"]);
    drop(tap.stdin.take());
    assert_eq!(wait_for_exit(tap), (Some(0), String::new()));

    let (tap, notice) = fixture.try_tap(&["--heartbeat-timeout", "100ms"]);
    let (code, stderr) = wait_for_exit(tap);
    assert!(code == Some(1) && (notice + &stderr).contains("stopped sending heartbeats"), "{stderr}");
}

#[test]
fn limits_concurrent_taps() {
    let fixture = TappedSidecar::start();
    let mut taps: Vec<Child> = (0..4).map(|_| fixture.tap(&[])).collect();
    let (rejected, notice) = fixture.try_tap(&[]);
    assert!(notice.contains("4 taps are already running"), "{notice}");
    assert_eq!(wait_for_exit(rejected).0, Some(1));
    let state = fixture.state.path().to_str().unwrap();
    assert_eq!(
        run(&["log", "--state-dir", state, "--level", "info"]).0,
        Some(0),
        "taps must not block hooks"
    );

    taps[0].kill().unwrap();
    retry("a free slot", || {
        let (tap, notice) = fixture.try_tap(&[]);
        taps.push(tap);
        (notice == "tap started\n").then_some(())
    });
    drop(fixture);
    taps.into_iter().for_each(|tap| drop(wait_for_exit(tap)));
}

#[test]
fn redacts_any_spelling_of_secret_names() {
    let fixture = TappedSidecar::start();
    let mut tap = fixture.tap(&[]);
    let mut lines = BufReader::new(tap.stdout.take().unwrap()).lines();
    for query in [
        "accessToken=$&private_token=$&id_token_hint=$&ID-Token=$&clientSecret=$&X-Api-Key=$",
        "user%5Bpassword%5D=$&token[]=$&code_verifier=$&SAMLResponse=$&AWSAccessKeyId=$",
        "rd=/a?token=$&rd=%2Fa%3Fb%3D1%26accessToken%3D$&rd=%252Fa%2523id_token%253D$&b=1",
        &format!("{}_token=$", "a".repeat(100)),
        "continuation-token=1&pageToken=2&token_type=3&max-keys=4&sort_key=5&zipcode=6&prefix=code%3D7",
    ] {
        get(fixture.quiet, &format!("/?{}", query.replace('$', "hush"))).unwrap();
        let line: Value = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
        assert_eq!(line["path"], format!("/?{}", query.replace('$', "REDACTED")));
    }
    drop(fixture);
    wait_for_exit(tap);
}

#[test]
fn taps_balance_and_login() {
    let backend = Backend::start("one");
    let logs = tempfile::tempdir().unwrap();
    let servers = [
        "balance --health-path=/ --address=ADDRESS URL",
        "login --http-address=ADDRESS --upstream=URL --client-id=a --client-secret=b --email-domain=* \
         --cookie-secret=0123456789abcdef --provider=oidc --oidc-issuer-url=URL",
    ]
    .map(|line| {
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let line = line
            .replace("ADDRESS", &address.to_string())
            .replace("URL", &format!("http://{}", backend.address));
        let log = logs.path().join(address.to_string());
        let server =
            Process::start("KILL", &log, |command| command.arg(sidecar_path()).args(line.split(' ')))
                .unwrap();
        retry("the listener", || get(address, "/"));
        (server, address)
    });
    let (_, _, error) = run(&["tap"]);
    for (server, address) in servers {
        let pid = server.id().to_string();
        assert!(error.contains("several sidecars are running") && error.contains(&pid), "{error}");
        let (mut tap, notice) =
            start_tap(Command::new(sidecar_path()).args(["tap", "--path=/a", "--pid", &pid]));
        assert_eq!(notice, "tap started\n");
        get(address, "/a?code=1").unwrap();
        let line = BufReader::new(tap.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        assert!(line.contains(r#""path":"/a?code=REDACTED""#), "{line}");
        assert_eq!(wait_for_exit(tap).0, Some(0));
    }
}

mod privileged {
    use std::os::unix::process::CommandExt;

    use super::*;

    #[test]
    fn another_user_cannot_tap() {
        let backend = Backend::start("one");
        let sidecar = Sidecar::for_backend(backend.address, None);
        // The other user may lack access to the build directory, so the program is passed as standard input.
        let mut command = Command::new("/proc/self/fd/0");
        command.stdin(std::fs::File::open(sidecar_path()).unwrap()).uid(65534).stderr(Stdio::piped());
        let (code, error) =
            wait_for_exit(command.args(["tap", "--pid", &sidecar.id().to_string()]).spawn().unwrap());
        assert!(code == Some(1) && error.contains("as the sidecar's user"), "{error}");
    }
}
