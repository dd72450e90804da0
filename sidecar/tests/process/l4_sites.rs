//! Tests ordered failover between the sites of TCP and UDP listeners.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use serde_json::{Value, json};
use testkit::{STEP_TIMEOUT, Sidecar, free_port, get, retry};

/// A server that replies with its one-byte name over TCP and UDP, and whose HTTP health check can be failed.
struct Server {
    tcp: SocketAddr,
    udp: SocketAddr,
    is_healthy: Arc<AtomicBool>,
}

impl Server {
    fn start(name: u8) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let is_healthy = Arc::new(AtomicBool::new(true));
        let server =
            Self { tcp: listener.local_addr().unwrap(), udp: socket.local_addr().unwrap(), is_healthy };
        let is_healthy = Arc::clone(&server.is_healthy);
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut request = [0; 1024];
                let _ = match stream.read(&mut request) {
                    Ok(1) => stream.write_all(&[name]),
                    _ if is_healthy.load(Ordering::Relaxed) => {
                        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
                    }
                    _ => stream.write_all(b"HTTP/1.1 503 Unavailable\r\nContent-Length: 0\r\n\r\n"),
                };
            }
        });
        let is_healthy = Arc::clone(&server.is_healthy);
        thread::spawn(move || {
            while let Ok((_, client)) = socket.recv_from(&mut [0; 16]) {
                let status = if is_healthy.load(Ordering::Relaxed) { b'+' } else { b'-' };
                let _ = socket.send_to(&[status, name], client);
            }
        });
        server
    }
}

fn ask_over_tcp(port: u16) -> u8 {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
    stream.write_all(b"?").unwrap();
    let mut name = [0];
    stream.read_exact(&mut name).unwrap();
    name[0]
}

fn ask_over_udp(socket: &UdpSocket) -> u8 {
    socket.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
    socket.send(b"?").unwrap();
    let mut reply = [0; 2];
    socket.recv(&mut reply).unwrap();
    reply[1]
}

#[test]
fn traffic_follows_first_healthy_site() {
    let main = Server::start(b'a');
    let standby = Server::start(b'b');
    let sites = |main: SocketAddr, standby: SocketAddr| -> Value {
        json!([{"name": "main", "backends": [{"addresses": [main]}]}, {"name": "standby", "backends": [{"addresses": [standby]}]}])
    };
    let port = free_port();
    let sidecar = Sidecar::start(&[]);
    let tcp_health = json!({"interval": "100ms", "timeout": "20s", "http": {"path": "/"}});
    let udp_health = json!({"interval": "100ms", "timeout": "20s", "udp": {"send": "?", "expect": "+"}});
    let config = json!({
        "tcp": [{"name": "db", "port": port, "sites": sites(main.tcp, standby.tcp), "health": tcp_health}],
        "udp": [{"name": "dns", "port": port, "sites": sites(main.udp, standby.udp), "health": udp_health}],
    });
    sidecar.write_config(&config.to_string());
    sidecar.wait_ready();
    // Keep the clients open, so that no later client reuses a port and continues its session.
    let mut udp_clients = Vec::new();
    for (is_healthy, site, expected) in [(true, "main", b'a'), (false, "standby", b'b'), (true, "main", b'a')]
    {
        main.is_healthy.store(is_healthy, Ordering::Relaxed);
        for (protocol, listener) in [("tcp", "db"), ("udp", "dns")] {
            let series =
                format!("sidecar_{protocol}_serving_site{{listener=\"{listener}\",site=\"{site}\"}}");
            retry(&series, || get(sidecar.admin_address, "/metrics")?.1.contains(&series).then_some(()));
        }
        retry("ten clients in a row to reach the site", || {
            let mut reaches_site = || {
                let client = crate::udp::client(port);
                let names = [ask_over_tcp(port), ask_over_udp(&client)];
                udp_clients.push(client);
                names == [expected; 2]
            };
            (0..10).all(|_| reaches_site()).then_some(())
        });
    }
    let metrics = get(sidecar.admin_address, "/metrics").unwrap().1;
    let backend =
        format!("sidecar_tcp_backend_up{{listener=\"db\",backend=\"{}\",site=\"standby\"}} 1", standby.tcp);
    assert!(metrics.contains(&backend), "{metrics}");
    assert_eq!(sidecar.metric("sidecar_udp_failovers_total"), 2.0);
}

/// Starts a server that reports itself as a Redis master after `delay`, and replies to `?` with its name.
fn redis_master(name: u8, delay: Duration) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut request = [0; 1024];
            while let Ok(length @ 1..) = stream.read(&mut request) {
                let _ = match &request[..length] {
                    b"?" => stream.write_all(&[name]),
                    command if command.ends_with(b"PING\r\n") => stream.write_all(b"+PONG\r\n"),
                    _ => {
                        thread::sleep(delay);
                        stream.write_all(b"*3\r\n$6\r\nmaster\r\n:0\r\n*0\r\n")
                    }
                };
            }
        }
    });
    address
}

#[test]
fn connection_waits_for_role_check_of_first_site() {
    let main = redis_master(b'a', Duration::from_secs(3));
    let standby = redis_master(b'b', Duration::ZERO);
    let sites = json!([{"name": "main", "backends": [{"addresses": [main]}]}, {"name": "standby", "backends": [{"addresses": [standby]}]}]);
    let health = json!({"interval": "1h", "timeout": "20s", "redis": {"role": "Master"}});
    let sidecar = Sidecar::with_config(|port| {
        json!({"tcp": [{"name": "db", "port": port, "sites": sites, "health": health}]}).to_string()
    });
    assert_eq!(ask_over_tcp(sidecar.address.port()), b'a');
}
