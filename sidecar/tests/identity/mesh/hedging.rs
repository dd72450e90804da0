//! `mesh.hedging` sends a late call to a second pod, in the client's protocol.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use http::{Request, Response};
use testkit::mesh::{TestMesh, TestService, mesh_config};

use super::*;

const WARM_UP_REQUESTS: usize = 100;

/// Starts two pods of a Service, and a client that hedges.
fn start(serve: fn(TcpStream)) -> (SocketAddr, [Sidecar; 3]) {
    let mesh = TestMesh::new();
    let servers = [1, 2].map(|pod| start_server(pod_ip(pod), serve));
    let service = TestService::new("server", &servers);
    let [first, second] =
        servers.map(|server| mesh.start_pod("shop/server", server.ip(), &mesh_config(&strict(), &[]), &[]));
    let client = mesh.start_client(&json!({"mode": "Strict", "hedging": {}}), &[&service]);
    (service.address, [client, first, second])
}

#[test]
fn stalled_http1_request_is_answered_by_the_other_pod() {
    static HAS_STALLED: AtomicBool = AtomicBool::new(false);
    let (address, [client, _first, _second]) = start(|stream| {
        let mut stream = BufReader::new(stream);
        while let Some(head) = read_head(&mut stream) {
            if !head.starts_with("GET /stall") || HAS_STALLED.swap(true, Relaxed) {
                let _ = stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok");
            }
        }
    });
    let mut stream = connect(address);
    for path in ["/"; WARM_UP_REQUESTS].into_iter().chain(["/stall", "/"]) {
        assert_eq!(
            send(&mut stream, &format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n")),
            (200, "ok".to_owned())
        );
    }
    retry("every call is counted once, as a success", || {
        let edges = service_edges(&client, "server");
        assert!(edges.iter().all(|edge| edge.stats.failures == 0));
        (edges.iter().map(|edge| edge.stats.requests).sum::<u64>() == WARM_UP_REQUESTS as u64 + 2)
            .then_some(())
    });
}

#[tokio::test]
async fn hedge_of_an_http2_request_uses_http2() {
    static HAS_STALLED: AtomicBool = AtomicBool::new(false);
    let (address, _sidecars) = start(|stream| {
        stream.set_nonblocking(true).unwrap();
        stream.set_nodelay(true).unwrap();
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let stream = tokio::net::TcpStream::from_std(stream).unwrap();
            let Ok(mut connection) = h2::server::Builder::new().handshake::<_, Bytes>(stream).await else {
                return;
            };
            let mut stalled = Vec::new();
            while let Some(Ok((request, mut respond))) = connection.accept().await {
                match request.uri().path() == "/stall" && !HAS_STALLED.swap(true, Relaxed) {
                    true => stalled.push((request, respond)),
                    false => drop(respond.send_response(Response::new(()), true)),
                }
            }
        });
    });
    let stream = TcpStream::connect(address).unwrap();
    stream.set_nodelay(true).unwrap();
    let (client, _connection) = grpc::handshake(stream).await;
    for path in ["/"; WARM_UP_REQUESTS].into_iter().chain(["/stall"]) {
        let request = Request::get(format!("http://a{path}")).body(()).unwrap();
        let (response, _) = client.clone().ready().await.unwrap().send_request(request, true).unwrap();
        assert_eq!(tokio::time::timeout(STEP_TIMEOUT, response).await.unwrap().unwrap().status(), 200);
    }
}
