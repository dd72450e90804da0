//! Tests the probes and hooks that the sidecar performs for the kubelet.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    sync::mpsc::{self, Receiver},
    thread,
    time::Duration,
};

use bytes::Bytes;
use serde_json::{Value, json};
use testkit::{STEP_TIMEOUT, Sidecar, free_port, get, program::Backend, tls_fixture};

/// Starts an application whose response depends on the path. Returns its port and the requests that it receives.
fn start_app() -> (u16, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let (sender, requests) = mpsc::channel();
    let serve = move |mut client: TcpStream| {
        let lines = BufReader::new(&client).lines().map_while(Result::ok);
        let head = lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n");
        let _ = sender.send(head.clone());
        let response = match head.split(' ').nth(1).unwrap_or_default() {
            "/broken" => "500 X",
            "/to-ok" => "302 X\r\nLocation: ok",
            "/to-broken" => "307 X\r\nLocation: /broken",
            "/to-other-host" => "302 X\r\nLocation: http://other.test/broken",
            "/loop" => "302 X\r\nLocation: /loop",
            "/silent" => return drop(client.read(&mut [0])),
            "/slow" => {
                // This is longer than other admin connections may last.
                thread::sleep(Duration::from_secs(6));
                "200 X"
            }
            _ => "200 X",
        };
        let _ = write!(client, "HTTP/1.1 {response}\r\nContent-Length: 6\r\n\r\nsecret");
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(client));
        }
    });
    (port, requests)
}

fn probe(name: &str, port: u16, handler: Value) -> Value {
    json!({"path": format!("/probe/{name}"), "port": port, "timeoutSeconds": 30, "handler": handler})
}

fn http_probe(path: &str, port: u16) -> Value {
    probe(path, port, json!({"httpGet": {"path": path, "port": "web"}}))
}

fn start_sidecar(probes: &[Value]) -> Sidecar {
    let probes = json!(probes).to_string();
    Sidecar::with_env(&[("POD_IP", "127.0.0.1"), ("SIDECAR_PROBES", &probes)], |_| "http: []".to_owned())
}

fn status(sidecar: &Sidecar, name: &str) -> Option<u16> {
    let (status, body) = get(sidecar.admin_address, &format!("/probe/{name}"))?;
    assert!(!body.contains("secret"), "{body}");
    Some(status)
}

#[test]
fn http_probe_reports_application_outcome() {
    let (port, _) = start_app();
    let cases = [
        ("ok", 200),
        ("broken", 500),
        ("to-ok", 200),
        ("to-broken", 500),
        ("to-other-host", 200),
        ("loop", 503),
    ];
    let mut probes = cases.map(|(path, _)| http_probe(path, port)).to_vec();
    probes.push(http_probe("down", free_port()));
    let sidecar = start_sidecar(&probes);
    for (name, expected) in cases.into_iter().chain([("down", 503), ("undeclared", 404)]) {
        assert_eq!(status(&sidecar, name), Some(expected), "{name}");
    }
}

#[test]
fn http_probe_sends_only_declared_request() {
    let (port, requests) = start_app();
    let headers = [("Host", "shop.test"), ("X-A", "1"), ("X-A", "2"), ("Accept", "")];
    let headers = headers.map(|(name, value)| json!({"name": name, "value": value}));
    let handler = json!({"httpGet": {"path": "/ok?full=1", "port": port, "httpHeaders": headers}});
    let sidecar = start_sidecar(&[probe("a", port, handler)]);
    let mut kubelet = TcpStream::connect(sidecar.admin_address).unwrap();
    let request = "GET /probe/a?b HTTP/1.1\r\nHost: a\r\nUser-Agent: kube-probe/1.37\r\nX-B: 1\r\n\r\n";
    kubelet.write_all(request.as_bytes()).unwrap();
    let head = requests.recv_timeout(STEP_TIMEOUT).unwrap();
    let mut lines: Vec<&str> = head.lines().collect();
    lines.sort_unstable();
    let expected = [
        "GET /ok?full=1 HTTP/1.1",
        "connection: close",
        "host: shop.test",
        "user-agent: kube-probe/1.37",
        "x-a: 1",
        "x-a: 2",
    ];
    assert_eq!(lines, expected);
}

#[test]
fn probe_uses_its_own_timeout() {
    let (port, _) = start_app();
    let mut silent = http_probe("silent", port);
    silent["timeoutSeconds"] = 1.into();
    let sidecar = start_sidecar(&[silent, http_probe("slow", port)]);
    assert_eq!(status(&sidecar, "silent"), Some(503));
    assert_eq!(status(&sidecar, "slow"), Some(200));
}

#[test]
fn hook_gets_no_response_if_application_is_down() {
    let (port, _) = start_app();
    let mut hooks = [http_probe("ok", port), http_probe("down", free_port())];
    hooks.iter_mut().for_each(|hook| hook["timeoutSeconds"] = Value::Null);
    let sidecar = start_sidecar(&hooks);
    assert_eq!(status(&sidecar, "ok"), Some(200));
    assert_eq!(status(&sidecar, "down"), None);
}

#[test]
fn https_probe_accepts_any_certificate() {
    let backend = Backend::start("secret");
    let server = Sidecar::with_config(|port| {
        let tls = json!({"certificateFile": tls_fixture("p256.crt"), "keyFile": tls_fixture("p256.key")});
        let sites = json!([{"name": "main", "backends": [{"addresses": [backend.address]}]}]);
        json!({"http": [{"name": "web", "port": port, "tls": tls, "sites": sites}]}).to_string()
    });
    let handler = json!({"httpGet": {"port": 1, "scheme": "HTTPS"}});
    let sidecar = start_sidecar(&[probe("tls", server.address.port(), handler)]);
    assert_eq!(status(&sidecar, "tls"), Some(200));
}

#[test]
fn tcp_probe_requires_listener() {
    let (port, _) = start_app();
    let handler = json!({"tcpSocket": {"port": 1}});
    let sidecar = start_sidecar(&[probe("up", port, handler.clone()), probe("down", free_port(), handler)]);
    assert_eq!([status(&sidecar, "up"), status(&sidecar, "down")], [Some(200), Some(503)]);
}

/// Answers gRPC health checks. Only the service `cart` is serving.
async fn serve_grpc_health(stream: tokio::net::TcpStream) {
    let mut connection = h2::server::handshake(stream).await.unwrap();
    while let Some(Ok((mut request, mut respond))) = connection.accept().await {
        tokio::spawn(async move {
            let message = request.body_mut().data().await.unwrap().unwrap();
            let status = if message.ends_with(b"cart") { 1 } else { 2 };
            let mut body = respond.send_response(http::Response::new(()), false).unwrap();
            body.send_data(Bytes::from(vec![0, 0, 0, 0, 2, 8, status]), true).unwrap();
        });
    }
}

#[test]
fn grpc_probe_checks_declared_service() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let port = listener.local_addr().unwrap().port();
    runtime.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve_grpc_health(stream));
        }
    });
    let probes =
        ["cart", "db"].map(|name| probe(name, port, json!({"grpc": {"port": port, "service": name}})));
    let sidecar = start_sidecar(&probes);
    assert_eq!([status(&sidecar, "cart"), status(&sidecar, "db")], [Some(200), Some(503)]);
}
