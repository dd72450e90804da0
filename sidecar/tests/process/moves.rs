//! Listeners that get another name, kind or address, while new clients keep coming.

use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    os::unix::net::UnixStream,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use crate::{
    reload::Subject,
    support::{Backend, free_port, retry},
};

const CLIENTS: usize = 4;
/// Of each change.
const REQUESTS: usize = 50;

/// Clients that make a new connection for each request.
struct Newcomers {
    clients: Vec<JoinHandle<()>>,
    served: Arc<AtomicUsize>,
    failures: Arc<Mutex<Vec<String>>>,
    stop: Arc<AtomicBool>,
}

impl Newcomers {
    fn start(address: SocketAddr) -> Self {
        let (served, failures, stop) = (
            Arc::<AtomicUsize>::default(),
            Arc::<Mutex<Vec<String>>>::default(),
            Arc::<AtomicBool>::default(),
        );
        let client = |_| {
            let (served, failures, stop) = (Arc::clone(&served), Arc::clone(&failures), Arc::clone(&stop));
            thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    if let Err(error) = request(|| TcpStream::connect(address)) {
                        failures.lock().unwrap().push(error.to_string());
                    }
                    served.fetch_add(1, Ordering::Relaxed);
                }
            })
        };
        Self { clients: (0..CLIENTS).map(client).collect(), served, failures, stop }
    }

    fn go_on(&self) {
        let goal = self.served.load(Ordering::Relaxed) + REQUESTS;
        retry("more requests", || (self.served.load(Ordering::Relaxed) > goal).then_some(()));
    }

    fn failures(self) -> Vec<String> {
        self.stop.store(true, Ordering::Relaxed);
        self.clients.into_iter().for_each(|client| client.join().unwrap());
        self.failures.lock().unwrap().clone()
    }
}

/// A request whose response is that of the backend called "one", whatever kind of listener passes it on.
fn request<S: Read + Write>(connect: impl FnOnce() -> io::Result<S>) -> io::Result<()> {
    let mut stream = connect()?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: test\r\n\r\n")?;
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n\r\none") {
        let mut bytes = [0; 1024];
        match stream.read(&mut bytes)? {
            0 => return Err(io::Error::other(String::from_utf8_lossy(&response))),
            count => response.extend_from_slice(&bytes[..count]),
        }
    }
    Ok(())
}

fn http(name: &str, address: &str, port: u16, backend: &Backend) -> Value {
    let sites = json!([{"name": "s", "backends": [{"addresses": [backend.address]}]}]);
    json!({"name": name, "address": address, "port": port, "sites": sites})
}

fn tcp(name: &str, port: u16, backend: &Backend) -> Value {
    json!({"name": name, "port": port, "backends": [{"addresses": [backend.address]}]})
}

#[test]
fn a_listener_with_another_name_or_kind_at_its_address_refuses_no_client() {
    let (backend, port) = (Backend::start("one"), free_port());
    let mut subject = Subject::with(json!({"http": [http("first", "127.0.0.1", port, &backend)]}));
    let newcomers = Newcomers::start(([127, 0, 0, 1], port).into());
    for round in 0..4 {
        let name = format!("renamed-{round}");
        for (of_http, of_tcp) in [
            (json!([http(&name, "127.0.0.1", port, &backend)]), json!([])),
            (json!([]), json!([tcp(&name, port, &backend)])),
            (json!([]), json!([tcp("again", port, &backend)])),
        ] {
            (subject.config["http"], subject.config["tcp"]) = (of_http, of_tcp);
            subject.write();
            newcomers.go_on();
        }
    }
    assert_eq!(newcomers.failures(), Vec::<String>::new());
}

#[test]
fn a_listener_that_cannot_move_goes_on_and_disturbs_no_other() {
    let backend = Backend::start("one");
    let [stuck, moving] = [(); 2].map(|()| free_port());
    let at = |address: &str| {
        json!([http("stuck", address, stuck, &backend), http("moving", address, moving, &backend)])
    };
    let mut subject = Subject::with(json!({"http": at("127.0.0.1")}));
    let _taken = TcpListener::bind(("127.0.0.9", stuck)).unwrap();
    let newcomers = [stuck, moving].map(|port| Newcomers::start(([127, 0, 0, 1], port).into()));
    subject.config["http"] = at("0.0.0.0");
    subject.write();
    request(|| TcpStream::connect(("127.0.0.2", moving))).unwrap();
    // It is tried again after one second, and after two.
    let start = Instant::now();
    retry("two more tries", || (start.elapsed() > Duration::from_secs(4)).then_some(()));
    assert!(TcpStream::connect(("127.0.0.2", stuck)).is_err());
    let [stuck, moving] = newcomers.map(Newcomers::failures);
    assert_eq!(stuck, Vec::<String>::new());
    // A client may come between the last connection of one socket and the first of the next.
    assert!(moving.len() <= 1, "{moving:?}");
}

#[test]
fn a_unix_socket_is_there_whatever_its_listener_is_called() {
    let backend = Backend::start("one");
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("http.sock");
    let listener = |name: &str| {
        let sites = json!([{"name": "s", "backends": [{"addresses": [backend.address]}]}]);
        json!([{"name": name, "address": format!("unix:{}", path.display()), "sites": sites}])
    };
    let mut subject = Subject::with(json!({"http": listener("first")}));
    for round in 0..8 {
        subject.config["http"] = listener(&format!("renamed-{round}"));
        subject.write();
        for _ in 0..REQUESTS {
            request(|| UnixStream::connect(&path)).unwrap();
        }
    }
    subject.config["http"] = json!([]);
    subject.config["tcp"] = json!([tcp("other", free_port(), &backend)]);
    subject.write();
    retry("the file is gone", || (!path.exists()).then_some(()));
}
