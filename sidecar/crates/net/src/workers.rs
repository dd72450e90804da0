//! The data plane's worker threads. Each has its own current-thread runtime without work stealing, so that a
//! connection's state stays on one thread and needs no locks.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use tokio::{
    runtime::{Builder, Handle, LocalOptions},
    sync::{Semaphore, mpsc, oneshot},
    time::{Instant, sleep, timeout_at},
};

/// How often [`Workers::shutdown`] checks for remaining connections.
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(20);

use super::fd_limit::{self, FdQuota};

type Job = Box<dyn FnOnce() + Send>;

/// The threads that serve connections. They stop gracefully on [`Workers::shutdown`], or immediately on drop.
pub struct Workers {
    threads: Vec<WorkerThread>,
    /// Enforces the connection limit across all listeners.
    pub(super) connection_limit: Arc<Semaphore>,
    /// The descriptor quota shared by the UDP sessions of all listeners.
    pub fd_quota: FdQuota,
    /// Number of listeners opened so far, used to assign their accept loops to threads round-robin.
    listener_count: AtomicUsize,
}

struct WorkerThread {
    worker: Worker,
    stop: oneshot::Sender<()>,
    handle: thread::JoinHandle<()>,
}

/// A handle to one worker thread.
#[derive(Clone)]
pub struct Worker {
    /// The worker's position in [`Workers::worker_handles`].
    pub(super) index: usize,
    jobs: mpsc::UnboundedSender<Job>,
    connections: Arc<AtomicUsize>,
    /// The runtime handle, for registering sockets and spawning tasks on this worker.
    pub(super) runtime: Handle,
}

impl Workers {
    /// Starts `threads` worker threads, but at least one.
    pub fn start(threads: usize) -> io::Result<Self> {
        Self::start_named("data", threads)
    }

    /// Like [`Self::start`], with a custom thread name prefix.
    pub fn start_named(name: &str, threads: usize) -> io::Result<Self> {
        let start = |index| WorkerThread::start(name, index);
        let threads = (0..threads.max(1)).map(start).collect::<io::Result<_>>()?;
        let connection_limit = Arc::new(Semaphore::new(fd_limit::max_connections()));
        Ok(Self { threads, connection_limit, fd_quota: FdQuota::new(), listener_count: AtomicUsize::new(0) })
    }

    pub fn worker_handles(&self) -> Vec<Worker> {
        self.threads.iter().map(|thread| thread.worker.clone()).collect()
    }

    /// Returns the index of the thread that should run the next listener's accept loop.
    pub(super) fn next_acceptor_index(&self) -> usize {
        self.listener_count.fetch_add(1, Ordering::Relaxed) % self.threads.len()
    }

    /// Returns the number of open connections across all threads.
    pub fn connections(&self) -> usize {
        self.threads.iter().map(|thread| thread.worker.connections()).sum()
    }

    /// Waits up to `grace_period` for all connections to close, then stops the threads and their remaining
    /// tasks.
    pub async fn shutdown(self, grace_period: Duration) {
        let deadline = Instant::now() + grace_period;
        while self.connections() > 0 && Instant::now() < deadline {
            sleep(SHUTDOWN_POLL_INTERVAL).await;
        }
        let (stops, handles): (Vec<_>, Vec<_>) =
            self.threads.into_iter().map(|thread| (thread.stop, thread.handle)).unzip();
        drop(stops);
        let joined = tokio::task::spawn_blocking(move || {
            for handle in handles {
                if handle.join().is_err() {
                    tracing::error!("a worker thread panicked");
                }
            }
        });
        if timeout_at(deadline + Duration::from_secs(1), joined).await.is_err() {
            tracing::warn!("a worker thread did not stop in time");
        }
    }
}

impl WorkerThread {
    fn start(name: &str, index: usize) -> io::Result<Self> {
        let (started, runtime) = std::sync::mpsc::sync_channel(1);
        let (jobs, mut queue) = mpsc::unbounded_channel::<Job>();
        let (stop, mut stopped) = oneshot::channel();
        let handle = thread::Builder::new().name(format!("{name}-{index}")).spawn(move || {
            // A local runtime never leaves its thread, so tasks need not be `Send` and waking them takes no
            // lock.
            let runtime =
                match Builder::new_current_thread().enable_all().build_local(LocalOptions::default()) {
                    Ok(runtime) => runtime,
                    Err(error) => return drop(started.send(Err(error))),
                };
            drop(started.send(Ok(runtime.handle().clone())));
            runtime.block_on(async {
                loop {
                    tokio::select! {
                        _ = &mut stopped => return,
                        job = queue.recv() => match job {
                            Some(job) => job(),
                            None => return,
                        },
                    }
                }
            });
        })?;
        let runtime = runtime.recv().map_err(io::Error::other)??;
        Ok(Self { worker: Worker { index, jobs, connections: Arc::default(), runtime }, stop, handle })
    }
}

impl Worker {
    /// Runs a closure on this worker's thread, where it can call `spawn_local`. The closure is dropped if the
    /// thread has stopped.
    pub fn run(&self, job: impl FnOnce() + Send + 'static) {
        if self.jobs.send(Box::new(job)).is_err() {
            tracing::debug!("dropping job because its worker thread has stopped");
        }
    }

    pub fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }

    /// Counts one connection until the returned guard is dropped.
    pub(super) fn track_connection(&self) -> ConnectionCountGuard {
        self.connections.fetch_add(1, Ordering::Relaxed);
        ConnectionCountGuard(Arc::clone(&self.connections))
    }
}

/// Decrements a worker's connection count when dropped.
pub(super) struct ConnectionCountGuard(Arc<AtomicUsize>);

impl ConnectionCountGuard {
    pub(super) fn count(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

impl Clone for ConnectionCountGuard {
    fn clone(&self) -> Self {
        self.0.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(&self.0))
    }
}

impl Drop for ConnectionCountGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn job_runs_and_spawns_on_worker_thread() {
        let workers = Workers::start(2).unwrap();
        for (index, worker) in workers.worker_handles().into_iter().enumerate() {
            let (sender, receiver) = oneshot::channel();
            worker.run(move || {
                tokio::task::spawn_local(async move {
                    sender.send(thread::current().name().map(str::to_owned)).ok();
                });
            });
            assert_eq!(receiver.await.unwrap(), Some(format!("data-{index}")));
        }
        workers.shutdown(Duration::from_secs(5)).await;
    }

    #[tokio::test]
    async fn shutdown_waits_for_last_connection() {
        let workers = Workers::start(1).unwrap();
        let guard = workers.worker_handles()[0].track_connection();
        let shutdown = tokio::spawn(workers.shutdown(Duration::from_secs(60)));
        tokio::task::yield_now().await;
        assert!(!shutdown.is_finished());
        drop(guard);
        tokio::time::timeout(Duration::from_secs(5), shutdown).await.unwrap().unwrap();
    }
}
