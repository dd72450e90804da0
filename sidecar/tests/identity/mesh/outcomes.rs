//! Both sidecars count a call as its client saw it.

use crds::{
    admin::{STATUS_PATH, SidecarStatus},
    diagnosis::{Code, OutcomeCounts},
};
use testkit::{get, mesh::TestMesh};

use super::*;

/// Answers the first request with an interim response, and then waits for the caller to leave.
fn serve_no_response(stream: TcpStream) {
    let mut stream = BufReader::new(stream);
    if read_head(&mut stream).is_some() {
        let _ = stream.get_mut().write_all(b"HTTP/1.1 102 Processing\r\n\r\n");
        let _ = stream.read_to_end(&mut Vec::new());
    }
}

#[test]
fn call_that_times_out_is_abandoned_on_both_sides() {
    let (address, sidecars) = TestMesh::start_pair(start_server(pod_ip(1), serve_no_response));
    let mut stream = connect(address);
    stream.get_mut().write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
    assert!(read_head(&mut stream).unwrap().starts_with("HTTP/1.1 102"));
    drop(stream);
    for sidecar in &sidecars {
        let stats = wait_for_edge(sidecar, "server", EdgeProtocol::Http, EdgeTransport::Tls).stats;
        assert_eq!(stats.outcomes, OutcomeCounts { abandoned: 1, ..OutcomeCounts::default() });
        assert_eq!((stats.requests, stats.failures), (1, 1));
        assert_eq!(sidecar.metric("sidecar_mesh_outcomes_total"), 1.0);
    }
}

/// MinIO does this after a 403.
#[test]
fn silent_close_of_reused_connection_is_no_problem() {
    let serve = |stream: TcpStream| {
        let mut stream = BufReader::new(stream);
        if read_head(&mut stream).is_some() {
            let _ = stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
            read_head(&mut stream);
        }
    };
    let (address, [_client, server]) = TestMesh::start_pair(start_server(pod_ip(1), serve));
    let mut stream = connect(address);
    for _ in 0..2 {
        stream.get_mut().write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
        assert!(read_head(&mut stream).unwrap().starts_with("HTTP/1.1 200"));
    }
    let outcomes = retry("all attempts are counted", || {
        let stats = wait_for_edge(&server, "server", EdgeProtocol::Http, EdgeTransport::Tls).stats;
        (stats.requests == 3).then_some(stats.outcomes)
    });
    assert_eq!(
        outcomes,
        OutcomeCounts { success: 2, refused: 1, interrupted: 1, ..OutcomeCounts::default() }
    );
    assert_eq!(outcomes.problems(), []);
}

#[test]
fn wrong_target_port_is_reported_with_its_cause() {
    let closed = SocketAddr::new(pod_ip(1), free_port());
    let (address, [client, _server]) = TestMesh::start_pair(closed);
    assert_eq!(post(&mut connect(address)).0, 503);
    let stats = wait_for_edge(&client, "server", EdgeProtocol::Http, EdgeTransport::Tls).stats;
    assert_eq!(stats.outcomes.generated_server_error, 1);
    let problem = retry("the problem", || {
        let status: SidecarStatus = serde_json::from_str(&get(client.admin_address, STATUS_PATH)?.1).unwrap();
        status.problems.into_iter().find(|problem| problem.code == Code::CallsNotDelivered)
    });
    assert!(
        problem.message.contains("does not listen on port") && problem.fix.contains("targetPort"),
        "{problem}"
    );
    assert_eq!(
        (problem.service.as_deref(), problem.backend),
        (Some("shop/server"), Some(closed.to_string()))
    );
}
