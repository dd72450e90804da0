//! A TCP echo backend, and a load generator whose clients connect in a loop and count the outcomes.

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::wait_until;

/// Longer than any connection can take.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay between a client's connections, so that sockets in `TIME_WAIT` do not exhaust the ephemeral ports.
const CONNECT_INTERVAL: Duration = Duration::from_millis(2);

/// A server that sends a one-byte greeting and then echoes its input. Dropping it closes the listener and all
/// connections.
pub(crate) struct EchoBackend {
    pub(crate) address: SocketAddr,
    echoed: Arc<AtomicUsize>,
    _task: AbortOnDropHandle<()>,
}

impl EchoBackend {
    pub(crate) async fn start() -> Self {
        Self::start_on(([127, 0, 0, 1], testkit::free_port()).into()).await
    }

    pub(crate) async fn start_on(address: SocketAddr) -> Self {
        let socket = TcpListener::bind(address).await.unwrap();
        let address = socket.local_addr().unwrap();
        let echoed = Arc::<AtomicUsize>::default();
        let count = Arc::clone(&echoed);
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((mut stream, _)) = socket.accept().await {
                let count = Arc::clone(&count);
                connections.spawn(async move {
                    let mut byte = [0];
                    let _ = stream.write_all(b"k").await;
                    while stream.read(&mut byte).await.is_ok_and(|count| count > 0) {
                        count.fetch_add(1, Relaxed);
                        if stream.write_all(&byte).await.is_err() {
                            break;
                        }
                    }
                });
                while connections.try_join_next().is_some() {}
            }
        });
        Self { address, echoed, _task: AbortOnDropHandle::new(task) }
    }

    pub(crate) fn echoed_bytes(&self) -> usize {
        self.echoed.load(Relaxed)
    }
}

/// A set of clients that repeatedly connect, read the greeting, echo one byte, and disconnect.
pub(crate) struct TcpLoad {
    counts: Arc<LoadCounters>,
    clients: JoinSet<()>,
}

#[derive(Default)]
struct LoadCounters {
    succeeded: AtomicUsize,
    failed: AtomicUsize,
    /// Failed connections that had already received the greeting.
    interrupted: AtomicUsize,
    /// Duration of the slowest connection, in microseconds.
    max_duration_us: AtomicUsize,
    errors: Mutex<Vec<String>>,
    stop: AtomicBool,
}

impl TcpLoad {
    pub(crate) fn start(address: SocketAddr, clients: usize) -> Self {
        let counts = Arc::<LoadCounters>::default();
        let mut set = JoinSet::new();
        for _ in 0..clients {
            let counts = Arc::clone(&counts);
            set.spawn(async move {
                while !counts.stop.load(Relaxed) {
                    let start = Instant::now();
                    let mut greeted = false;
                    let result = timeout(CONNECTION_TIMEOUT, connect_and_echo(address, &mut greeted)).await;
                    let result = result.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()));
                    counts.max_duration_us.fetch_max(start.elapsed().as_micros() as usize, Relaxed);
                    match result {
                        Ok(()) => drop(counts.succeeded.fetch_add(1, Relaxed)),
                        Err(error) => {
                            counts.failed.fetch_add(1, Relaxed);
                            counts.interrupted.fetch_add(usize::from(greeted), Relaxed);
                            counts.errors.lock().unwrap().push(error.to_string());
                        }
                    }
                    sleep(CONNECT_INTERVAL).await;
                }
            });
        }
        Self { counts, clients: set }
    }

    /// Waits until `count` more connections have succeeded.
    pub(crate) async fn wait_for_successes(&self, count: usize) {
        let target = self.counts.succeeded.load(Relaxed) + count;
        wait_until(&format!("{count} connections"), || self.counts.succeeded.load(Relaxed) >= target).await;
    }

    /// Waits until `count` more connections have finished, successfully or not.
    pub(crate) async fn wait_for_connections(&self, count: usize) {
        let total = || self.counts.succeeded.load(Relaxed) + self.counts.failed.load(Relaxed);
        let target = total() + count;
        wait_until(&format!("{count} finished connections"), || total() >= target).await;
    }

    /// Returns the number of connections that failed after receiving the greeting.
    pub(crate) fn interrupted_count(&self) -> usize {
        self.counts.interrupted.load(Relaxed)
    }

    /// Stops the clients, prints a summary under `name`, and returns the number of failed connections.
    pub(crate) async fn stop(self, name: &str) -> usize {
        let Self { counts, clients } = self;
        counts.stop.store(true, Relaxed);
        clients.join_all().await;
        let failed = counts.failed.load(Relaxed);
        let slowest = Duration::from_micros(counts.max_duration_us.load(Relaxed) as u64);
        eprintln!(
            "{name}: {failed} of {} connections failed, the longest took {slowest:.1?}",
            failed + counts.succeeded.load(Relaxed)
        );
        for error in counts.errors.lock().unwrap().iter().take(5) {
            eprintln!("  {error}");
        }
        failed
    }
}

async fn connect_and_echo(address: SocketAddr, greeted: &mut bool) -> std::io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    let mut bytes = [0; 2];
    stream.read_exact(&mut bytes[..1]).await?;
    *greeted = true;
    stream.write_all(b"v").await?;
    stream.read_exact(&mut bytes[1..]).await?;
    if &bytes == b"kv" { Ok(()) } else { Err(std::io::ErrorKind::InvalidData.into()) }
}
