//! Tests that a half-closed connection holds the sidecar only while somebody can read its reply.

use std::{
    io::{Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    thread,
    time::Duration,
};

use serde_json::json;
use socket2::SockRef;
use testkit::{STEP_TIMEOUT, Sidecar, retry};

/// Longer than the sidecar takes to notice an abandoned connection.
const SILENCE: Duration = Duration::from_secs(2);

/// Accepts `client`'s connection and greets it.
fn greet(listener: &TcpListener, mut client: &TcpStream) -> TcpStream {
    SockRef::from(listener).set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
    client.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
    let (mut server, _) = listener.accept().unwrap();
    server.write_all(b"\n").unwrap();
    client.read_exact(&mut [0]).unwrap();
    server
}

/// Returns a sidecar with a TCP listener, and the client and server of a connection through it.
fn connect_through_listener() -> (Sidecar, TcpStream, TcpStream) {
    let backend = TcpListener::bind("127.0.0.1:0").unwrap();
    let sidecar = Sidecar::with_config(|port| {
        let backends = json!([{"addresses": [backend.local_addr().unwrap()]}]);
        let listener =
            json!({"name": "db", "port": port, "health": {"enabled": false}, "backends": backends});
        json!({"drainTimeout": "5m", "tcp": [listener]}).to_string()
    });
    let client = TcpStream::connect(sidecar.address).unwrap();
    let server = greet(&backend, &client);
    (sidecar, client, server)
}

fn read_all(stream: &TcpStream) -> String {
    std::io::read_to_string(stream).unwrap()
}

#[test]
fn closed_peer_does_not_delay_exit() {
    for is_client in [true, false] {
        let (mut sidecar, client, server) = connect_through_listener();
        let (mut closing, silent) = if is_client { (client, server) } else { (server, client) };
        closing.write_all(b"last words").unwrap();
        drop(closing);
        assert_eq!(sidecar.terminate(), Some(0));
        assert_eq!(read_all(&silent), "last words");
    }
}

#[test]
fn drain_waits_for_delivery() {
    let (mut sidecar, mut client, server) = connect_through_listener();
    let upload = "a".repeat(1 << 20);
    thread::scope(|scope| {
        let upload = &upload;
        scope.spawn(move || client.write_all(upload.as_bytes()).unwrap());
        sidecar.signal("TERM");
        thread::sleep(SILENCE);
        let was_alive = sidecar.is_alive();
        assert_eq!(read_all(&server).len(), upload.len());
        assert!(was_alive);
    });
    assert_eq!(sidecar.wait(), Some(0));
}

#[test]
fn drain_waits_for_reply_to_half_closed_client() {
    let (mut sidecar, client, mut server) = connect_through_listener();
    client.shutdown(Shutdown::Write).unwrap();
    sidecar.signal("TERM");
    thread::sleep(SILENCE);
    server.write_all(b"reply").unwrap();
    drop(server);
    assert_eq!(read_all(&client), "reply");
    assert_eq!(sidecar.wait(), Some(0));
}

#[test]
fn reset_after_eof_ends_connection() {
    let (sidecar, client, server) = connect_through_listener();
    client.shutdown(Shutdown::Write).unwrap();
    assert_eq!(read_all(&server), "");
    SockRef::from(&client).set_linger(Some(Duration::ZERO)).unwrap();
    drop(client);
    retry("the connection ends", || (sidecar.metric("sidecar_tcp_connections") < 0.5).then_some(()));
}

mod privileged {
    use std::net::{Ipv6Addr, SocketAddr};

    use testkit::{mesh_pods::PodNetwork, reexec_in_netns, retry_with_timeout};

    use super::*;

    #[test]
    fn exited_application_releases_both_sidecars() {
        if !reexec_in_netns() {
            return;
        }
        let network = PodNetwork::create();
        let ports = json!([{"port": 80, "backends": [{"addresses": ["10.0.0.3:80"]}]}]);
        let service =
            json!({"namespace": "shop", "name": "web", "clusterIPs": ["10.96.0.10"], "ports": ports});
        let config = json!({"drainTimeout": "5m", "mesh": {"services": [service]}});
        let (job, mut job_sidecar) = network.add_meshed_pod(2, "shop/job", &config, &[]);
        let (web, mut web_sidecar) = network.add_meshed_pod(3, "shop/web", &config, &[]);
        let listen = || TcpListener::bind((Ipv6Addr::UNSPECIFIED, 80)).unwrap();
        let listener = web.enter(listen);
        let mut silent_peers = Vec::new();
        for ip in [[10, 96, 0, 10].into(), web.ipv4, web.ipv6] {
            let client = job.enter(|| TcpStream::connect(SocketAddr::new(ip, 80))).unwrap();
            silent_peers.push(greet(&listener, &client));
        }
        let listener = job.enter(listen);
        for ip in job.ips() {
            let client = TcpStream::connect((ip, 80)).unwrap();
            drop(greet(&listener, &client));
            silent_peers.push(client);
        }
        // The Job's kernel then forgets the closed tunnels, and answers their first keepalive probe with a reset.
        job.shell("echo 1 > /proc/sys/net/ipv4/tcp_fin_timeout");
        assert_eq!(job_sidecar.terminate(), Some(0));
        silent_peers.iter().for_each(|peer| assert_eq!(read_all(peer), ""));
        web_sidecar.signal("TERM");
        let has_exited = || Ok((!web_sidecar.is_alive()).then_some(()));
        retry_with_timeout(Duration::from_secs(90), "the server's sidecar exits", has_exited).unwrap();
    }
}
