use std::time::{Duration, Instant};

use testkit::mesh::{TestMesh, TestService, mesh_config};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpSocket,
    sync::mpsc,
    task::JoinSet,
};

use super::{super::*, cgroup::MemoryCgroup};

const REQUEST: &[u8] = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n";
/// The number of calls that are neither admitted nor rejected yet.
const CONCURRENCY: usize = 100;

#[derive(Clone, Copy, PartialEq)]
enum Side {
    Client,
    Server,
}

/// Two sidecars, of which one has a memory limit.
struct LimitedPair {
    mesh: TestMesh,
    limited: Sidecar,
    _other: Sidecar,
    _cgroup: MemoryCgroup,
    /// Leads to the application under test.
    address: SocketAddr,
    /// Leads to an HTTP server in the same pod.
    bystander: SocketAddr,
}

enum Outcome {
    /// Holds the application's end of a call that it never answers.
    Admitted(tokio::net::TcpStream),
    Rejected(String),
}

impl LimitedPair {
    fn start(side: Side, protocol: &str) -> (Self, tokio::net::TcpListener) {
        Self::with_memory(
            side,
            protocol,
            setting("OVERLOAD_LIMIT_MIB", 40),
            setting("OVERLOAD_STORED_MIB", 0),
        )
    }

    /// Starts a pair whose limited sidecar holds `stored_mib` in its key-value store.
    fn with_memory(
        side: Side,
        protocol: &str,
        limit_mib: usize,
        stored_mib: usize,
    ) -> (Self, tokio::net::TcpListener) {
        sidecar_net::raise_descriptor_limit();
        let cgroup = MemoryCgroup::new((limit_mib as u64) << 20);
        let application = TcpSocket::new_v4().unwrap();
        application.bind((pod_ip(1), free_port()).into()).unwrap();
        let mut service = TestService::new("cart", &[application.local_addr().unwrap()]);
        service.entry["ports"][0]["protocol"] = json!(protocol);
        let mut bystander = TestService::new("other", &[start_server(pod_ip(1), serve_client_id)]);
        // Pooled HTTP requests would reach the server's sidecar on too few connections to be rejected.
        bystander.entry["ports"][0]["protocol"] = json!("Opaque");
        let mut mesh = TestMesh::new();
        let start = |mesh: &TestMesh, is_client| match is_client {
            true => mesh.start_client(&strict(), &[&service, &bystander]),
            false => mesh.start_pod("shop/cart", pod_ip(1), &mesh_config(&strict(), &[]), &[]),
        };
        let other = start(&mesh, side == Side::Server);
        mesh.wrapper = cgroup.wrapper();
        let limited = start(&mesh, side == Side::Client);
        if stored_mib > 0 {
            fill_store(&limited, stored_mib);
        }
        let pair = Self {
            mesh,
            limited,
            _other: other,
            _cgroup: cgroup,
            address: service.address,
            bystander: bystander.address,
        };
        (pair, application.listen(4096).unwrap())
    }

    /// Waits until the sidecar serves more connections at once than it guarantees during an overload.
    fn wait_for_recovery(&mut self) {
        assert!(self.limited.is_alive(), "the sidecar was killed");
        retry("the sidecar has recovered", || {
            let serve = |_| {
                let mut stream = BufReader::new(TcpStream::connect(self.bystander).ok()?);
                stream.get_mut().write_all(REQUEST).ok()?;
                read_head(&mut stream)?.starts_with("HTTP/1.1 200").then_some(stream)
            };
            let before = self.limited.metric("sidecar_overload_rejections_total");
            (0..100).map(serve).collect::<Option<Vec<_>>>()?;
            (self.limited.metric("sidecar_overload_rejections_total") == before).then_some(())
        });
    }
}

fn fill_store(sidecar: &Sidecar, mebibytes: usize) {
    const VALUE_BYTES: usize = 64_000;
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let mut config: Value = serde_json::from_slice(&std::fs::read(sidecar.config_path()).unwrap()).unwrap();
    config["kv"] = json!({"port": address.port(), "maxSize": "1Gi"});
    sidecar.write_config(&config.to_string());
    retry("the store listens", || TcpStream::connect(address).ok());
    let mut stream = connect(address);
    let value = "v".repeat(VALUE_BYTES);
    for key in 0..(mebibytes << 20) / VALUE_BYTES {
        let request = format!(
            "PUT /map?k={key} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {VALUE_BYTES}\r\n\r\n{value}"
        );
        assert_eq!(send(&mut stream, &request).0, 201);
    }
}

/// The defaults take seconds. `make test-overload` uses a pod's default limit, and ten times the load that fits.
fn setting(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

/// Makes calls that the application never answers, a multiple of what the sidecar admits. Returns the responses
/// to the others, which are empty for a reset.
#[allow(clippy::print_stdout, reason = "`make test-overload` shows the counts")]
async fn flood(side: Side, protocol: &str, message: &'static [u8]) -> Vec<String> {
    let (mut pair, application) = LimitedPair::start(side, protocol);
    let (sender, mut outcomes) = mpsc::channel(CONCURRENCY);
    let address = pair.address;
    let call = |sender: mpsc::Sender<_>| async move {
        let mut response = String::new();
        if let Ok(mut stream) = tokio::net::TcpStream::connect(address).await {
            let _ = stream.write_all(message).await;
            let mut bytes = [0; 1024];
            let count = stream.read(&mut bytes).await.unwrap_or(0);
            response = String::from_utf8_lossy(&bytes[..count]).into_owned();
            // A reset frees the local port at once.
            let _ = socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO));
        }
        let _ = sender.send(Outcome::Rejected(response)).await;
    };
    let mut calls: JoinSet<()> = (0..CONCURRENCY).map(|_| call(sender.clone())).collect();
    let mut admitted = Vec::new();
    let mut rejected = Vec::new();
    let factor = setting("OVERLOAD_FACTOR", 2);
    while admitted.len() + rejected.len() <= factor * admitted.len() {
        let next = async {
            tokio::select! {
                accepted = application.accept() => Outcome::Admitted(accepted.unwrap().0),
                outcome = outcomes.recv() => outcome.unwrap(),
            }
        };
        match testkit::with_step_timeout("an admission or a rejection", next).await {
            Outcome::Admitted(stream) => admitted.push(stream),
            Outcome::Rejected(response) => rejected.push(response),
        }
        calls.try_join_next();
        calls.spawn(call(sender.clone()));
    }
    assert!(pair.limited.is_alive(), "the sidecar was killed after {} calls", admitted.len());
    assert!(admitted.len() > 300, "only {} calls were admitted: {:?}", admitted.len(), rejected.first());
    assert!(pair.limited.log().contains("rejecting traffic"));
    let rejections = pair.limited.metric("sidecar_overload_rejections_total") as usize;
    assert!(rejections > admitted.len());
    assert!(rejections < rejected.len() * 3 / 2, "retries turned {} calls into {rejections}", rejected.len());
    retry("the status reports the overload", || {
        let (_, status) = testkit::get(pair.limited.admin_address, crds::admin::STATUS_PATH)?;
        let status: crds::admin::SidecarStatus = serde_json::from_str(&status).unwrap();
        let mut problems = status.problems.into_iter();
        problems.find(|problem| problem.message.contains("rejecting traffic") && problem.failed_calls > 0)
    });
    let counts = format!("admitted {}, rejected {}", admitted.len(), rejected.len());
    calls.shutdown().await;
    drop((admitted, application));
    let ended = Instant::now();
    pair.wait_for_recovery();
    println!("{counts}, recovered in {:.1?}", ended.elapsed());
    rejected
}

#[tokio::test]
async fn large_store_is_no_overload() {
    LimitedPair::with_memory(Side::Server, "Http", 320, 256).0.wait_for_recovery();
}

#[tokio::test]
async fn server_rejects_excess_requests() {
    for response in flood(Side::Server, "Http", REQUEST).await {
        assert!(response.starts_with("HTTP/1.1 503"), "{response}");
    }
}

#[tokio::test]
async fn client_rejects_excess_requests() {
    let responses = flood(Side::Client, "Http", REQUEST).await;
    assert!(responses.iter().any(|response| response.contains("raise its memory limit")));
    assert!(responses.iter().all(|response| response.is_empty() || response.starts_with("HTTP/1.1 503")));
}

#[tokio::test]
async fn server_rejects_excess_connections() {
    assert!(flood(Side::Server, "Opaque", b"\0").await.iter().all(String::is_empty));
}

#[tokio::test]
async fn server_survives_streams_that_arrive_together() {
    let (mut pair, application) = LimitedPair::start(Side::Server, "Opaque");
    let tunnel = tunnel::handshake(&pair.mesh, b"sidecar-mesh/3").await;
    let (client, connection) = h2::client::handshake(tunnel).await.unwrap();
    let open = |_| {
        let request = http::Request::connect(application.local_addr().unwrap().to_string());
        client.clone().send_request(request.body(()).unwrap(), false).unwrap()
    };
    let mut streams: Vec<_> = (0..6000).map(open).collect();
    let connection = tokio::spawn(connection);
    for (response, _) in &mut streams {
        let status = testkit::with_step_timeout("the reply", response).await.unwrap().status();
        assert!(matches!(status.as_u16(), 200 | 502 | 503), "{status}");
    }
    connection.abort();
    drop(application);
    pair.wait_for_recovery();
}

#[tokio::test]
async fn server_survives_uploads_that_nobody_reads() {
    let (mut pair, application) = LimitedPair::start(Side::Server, "Opaque");
    let address = pair.address;
    let upload = |_| async move {
        let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
        while let Ok(Ok(_)) = tokio::time::timeout(Duration::from_secs(3), stream.write(&[0; 65_536])).await {
        }
        stream
    };
    let stalled = (0..100).map(upload).collect::<JoinSet<_>>().join_all().await;
    assert!(pair.limited.is_alive(), "the sidecar was killed");
    drop((stalled, application));
    pair.wait_for_recovery();
}

#[tokio::test]
async fn client_survives_idle_connections_that_stall_together() {
    let (mut pair, application) = LimitedPair::start(Side::Client, "Opaque");
    let mut clients = Vec::new();
    let mut servers = Vec::new();
    for _ in 0..1000 {
        let client = TcpSocket::new_v4().unwrap();
        client.set_recv_buffer_size(4096).unwrap();
        clients.push(client.connect(pair.address).await.unwrap());
        servers.push(testkit::with_step_timeout("a connection", application.accept()).await.unwrap().0);
    }
    let send = |mut server: tokio::net::TcpStream| async move {
        socket2::SockRef::from(&server).set_send_buffer_size(16_384).unwrap();
        while let Ok(Ok(_)) = tokio::time::timeout(Duration::from_secs(3), server.write(&[0; 16_384])).await {
        }
        server
    };
    let stalled = servers.into_iter().map(send).collect::<JoinSet<_>>().join_all().await;
    retry("the sidecar sheds transfers", || {
        assert!(pair.limited.is_alive(), "the sidecar was killed");
        pair.limited.log().contains("rejecting traffic").then_some(())
    });
    drop((stalled, clients, application));
    pair.wait_for_recovery();
}
