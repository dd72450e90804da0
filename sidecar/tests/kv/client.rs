//! A blocking HTTP client that can pause at any point.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
};

use socket2::{Domain, Socket, Type};
use testkit::STEP_TIMEOUT;

pub(crate) struct Client(pub(crate) BufReader<TcpStream>);

impl Client {
    pub(crate) fn connect(address: SocketAddr) -> Self {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        // With loopback's large segments, the kernel would buffer whole responses for a paused client.
        socket.set_tcp_mss(1400).unwrap();
        socket.set_tcp_nodelay(true).unwrap();
        socket.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
        socket.connect(&address.into()).unwrap();
        Self(BufReader::new(socket.into()))
    }

    /// Sends a request and returns its status. `line` is the method and the target.
    pub(crate) fn request(&mut self, line: &str, body: &[u8]) -> u16 {
        self.send_head(line, body.len());
        self.send(body);
        self.receive().0
    }

    pub(crate) fn get_json(&mut self, target: &str) -> serde_json::Value {
        self.send_head(&format!("GET {target}"), 0);
        serde_json::from_slice(&self.receive().1).unwrap()
    }

    pub(crate) fn send_head(&mut self, line: &str, length: usize) {
        self.send(
            format!("{line} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n").as_bytes(),
        );
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) {
        self.0.get_mut().write_all(bytes).unwrap();
    }

    pub(crate) fn receive(&mut self) -> (u16, Vec<u8>) {
        let head: Vec<_> =
            std::iter::repeat_with(|| self.read_line()).take_while(|line| !line.is_empty()).collect();
        let mut body = Vec::new();
        if let Some(length) = head.iter().find_map(|line| line.strip_prefix("Content-Length: ")) {
            self.0.by_ref().take(length.parse().unwrap()).read_to_end(&mut body).unwrap();
        }
        let mut has_more_chunks = head.iter().any(|line| line == "Transfer-Encoding: chunked");
        while has_more_chunks {
            let length = u64::from_str_radix(&self.read_line(), 16).unwrap();
            has_more_chunks = self.0.by_ref().take(length).read_to_end(&mut body).unwrap() > 0;
            assert_eq!(self.read_line(), "");
        }
        (head[0][9..12].parse().unwrap(), body)
    }

    fn read_line(&mut self) -> String {
        self.0.by_ref().lines().next().unwrap().unwrap()
    }
}
