//! Tests the mesh between sidecar processes. The cluster scenarios cover redirection and discovery.

mod access;
mod client_id;
mod connect_streams;
mod fallback;
mod grpc;
mod hedging;
mod http10;
mod inbound;
mod lifecycle;
mod listeners;
mod outcomes;
mod overload;
mod pairing;
mod pass_through;
mod protocols;
mod requests;
mod rule_changes;
mod sharing;
mod tunnel;
mod updates;

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream},
    thread,
};

use crds::mesh::{EdgeProtocol, EdgeTransport};
use serde_json::{Value, json};
use testkit::{STEP_TIMEOUT, Sidecar, free_port, mesh::service_edges, retry};

const WEB_ID: &str = "spiffe://cluster.local/ns/shop/sa/web";
/// A POST is never retried once a backend may have seen it. This one has a forged identity header.
const POST: &str = "POST / HTTP/1.1\r\nHost: a\r\nsidecar-client-id: forged\r\nContent-Length: 0\r\n\r\n";

fn permissive() -> Value {
    json!({"mode": "Permissive"})
}

fn strict() -> Value {
    json!({"mode": "Strict"})
}

fn pod_ip(index: u8) -> IpAddr {
    [127, 0, 1, index].into()
}

/// Starts a server that runs `serve` for each connection.
fn start_server(ip: IpAddr, serve: fn(TcpStream)) -> SocketAddr {
    let listener = TcpListener::bind((ip, free_port())).unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        listener.incoming().flatten().for_each(|stream| drop(thread::spawn(move || serve(stream))))
    });
    address
}

/// Responds to each request with the value of its identity header, or `anonymous`.
fn serve_client_id(stream: TcpStream) {
    let mut stream = BufReader::new(stream);
    while let Some(head) = read_head(&mut stream) {
        let ids: Vec<_> = head.lines().filter_map(|line| line.strip_prefix("sidecar-client-id: ")).collect();
        let body = if ids.is_empty() { "anonymous".to_owned() } else { ids.join(",") };
        let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let _ = stream.get_mut().write_all(response.as_bytes());
    }
}

/// Speaks first, as MySQL and SMTP servers do, and then echoes.
fn serve_greeting(mut stream: TcpStream) {
    let _ = stream.write_all(b"hello\n");
    let _ = std::io::copy(&mut &stream, &mut &stream);
}

fn serve_echo(stream: TcpStream) {
    let _ = std::io::copy(&mut &stream, &mut &stream);
}

fn read_head(stream: &mut impl BufRead) -> Option<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        stream.read_line(&mut head).ok().filter(|count| *count > 0)?;
    }
    Some(head)
}

fn connect(address: SocketAddr) -> BufReader<TcpStream> {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
    BufReader::new(stream)
}

fn post(stream: &mut BufReader<TcpStream>) -> (u16, String) {
    send(stream, POST)
}

/// Returns the status and the body of the response.
fn send(stream: &mut BufReader<TcpStream>, request: &str) -> (u16, String) {
    try_send(stream, request).expect("the connection ended without a response")
}

fn try_send(stream: &mut BufReader<TcpStream>, request: &str) -> Option<(u16, String)> {
    stream.get_mut().write_all(request.as_bytes()).ok()?;
    let head = read_head(stream)?.to_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
    let mut body = vec![0; length.parse().unwrap()];
    stream.read_exact(&mut body).unwrap();
    Some((head[9..12].parse().unwrap(), String::from_utf8(body).unwrap()))
}

fn read_line(stream: &mut BufReader<TcpStream>) -> std::io::Result<String> {
    let mut line = String::new();
    stream.read_line(&mut line).map(|_| line)
}

/// Waits until a sidecar has counted traffic of this kind for a Service.
fn wait_for_edge(
    sidecar: &Sidecar,
    service: &str,
    protocol: EdgeProtocol,
    transport: EdgeTransport,
) -> crds::mesh::Edge {
    retry(&format!("a {protocol:?} edge with {transport:?}"), || {
        let mut edges = service_edges(sidecar, service).into_iter();
        edges.find(|edge| {
            (edge.key.protocol, edge.key.transport) == (protocol, transport) && edge.stats.requests > 0
        })
    })
}

/// Waits until a connection is open whose protocol is not known yet, so that it does not count as a call.
fn wait_for_silent_connection(sidecar: &Sidecar, service: &str) {
    retry("an open connection", || {
        let mut edges = service_edges(sidecar, service).into_iter();
        edges.find(|edge| edge.key.protocol == EdgeProtocol::Tcp && edge.stats.open_connections > 0)
    });
}
