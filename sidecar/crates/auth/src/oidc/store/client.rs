//! Sends commands over one shared Redis connection, and replaces it when it fails.

use std::{
    io,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use arc_swap::{ArcSwap, ArcSwapOption};
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;
use redis::{Cmd, FromRedisValue, RedisError, RedisResult};
use tokio::{
    runtime::Handle,
    time::{Instant, timeout},
};

use super::servers::{Connection, MasterWatch, Servers};

/// Limits a command, including a reconnection and a retry.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
const MIN_RECONNECT_INTERVAL: Duration = Duration::from_millis(250);

/// A connection that a failover replaces in place.
type SharedConnection = Arc<ArcSwap<Connection>>;
type ConnectAttempt = Shared<BoxFuture<'static, RedisResult<SharedConnection>>>;

pub(super) struct RedisClient {
    servers: Arc<Servers>,
    runtime: Handle,
    current: ArcSwapOption<ArcSwap<Connection>>,
    /// The latest connection attempt and its start time. Concurrent requests share it.
    attempt: Mutex<Option<(Instant, ConnectAttempt)>>,
    is_failing: AtomicBool,
}

/// The cause is only logged, because clients must not see the servers' addresses.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("the session store is unavailable; see the sidecar's log for the cause")]
pub(in crate::oidc) struct StoreUnavailable;

impl RedisClient {
    pub(super) fn new(servers: Servers, runtime: Handle) -> Self {
        Self {
            servers: Arc::new(servers),
            runtime,
            current: ArcSwapOption::empty(),
            attempt: Mutex::default(),
            is_failing: AtomicBool::default(),
        }
    }

    /// Runs a command, which must be safe to repeat. Logs the start and the end of an outage.
    pub(super) async fn query<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, StoreUnavailable> {
        let attempts = async {
            if let Some(connection) = self.current.load_full()
                && let Ok(value) = self.send(&connection, command).await
            {
                return Ok(value);
            }
            // The server may only have closed an idle connection, or handed over to another master.
            let connection = self.connect().await?;
            self.send(&connection, command).await
        };
        let result = timeout(COMMAND_TIMEOUT, attempts).await.unwrap_or_else(|_| Err(timed_out()));
        match (&result, self.is_failing.swap(result.is_err(), Relaxed)) {
            (Err(error), false) => tracing::error!(
                %error,
                "Redis is unavailable, so sessions cannot be used; check the server, its URL and its credentials"
            ),
            (Ok(_), true) => tracing::info!("Redis is available again"),
            _ => {}
        }
        result.map_err(|_| StoreUnavailable)
    }

    async fn send<T: FromRedisValue>(&self, shared: &SharedConnection, command: &Cmd) -> RedisResult<T> {
        let connection = Connection::clone(&shared.load());
        let result = match connection {
            Connection::Server(mut server) => command.query_async(&mut server).await,
            Connection::Cluster(mut cluster) => command.query_async(&mut cluster).await,
        };
        if result.is_err() {
            self.current.compare_and_swap(&Some(Arc::clone(shared)), None);
        }
        result
    }

    /// Returns the current connection, or else the result of a running, recently failed or new attempt.
    async fn connect(&self) -> RedisResult<SharedConnection> {
        let attempt = {
            let mut latest = self.attempt.lock();
            if let Some(connection) = self.current.load_full() {
                return Ok(connection);
            }
            latest.take_if(|(started_at, attempt)| {
                started_at.elapsed() >= MIN_RECONNECT_INTERVAL
                    && matches!(attempt.clone().now_or_never(), Some(Err(_)))
            });
            latest.get_or_insert_with(|| (Instant::now(), self.spawn_connect())).1.clone()
        };
        let connection = attempt.clone().await?;
        let mut latest = self.attempt.lock();
        if latest.take_if(|(_, other)| other.ptr_eq(&attempt)).is_some() {
            self.current.store(Some(Arc::clone(&connection)));
        }
        Ok(connection)
    }

    /// Connects on the control runtime, so that the connection outlives the request that needed it.
    fn spawn_connect(&self) -> ConnectAttempt {
        let servers = Arc::clone(&self.servers);
        let task = self.runtime.spawn(async move {
            let (connection, watch) =
                timeout(COMMAND_TIMEOUT, servers.connect()).await.map_err(|_| timed_out())??;
            let connection = Arc::new(ArcSwap::from_pointee(connection));
            if let Some(watch) = watch {
                tokio::spawn(follow_master(servers, watch, Arc::downgrade(&connection)));
            }
            RedisResult::Ok(connection)
        });
        task.map(|result| result.unwrap_or_else(|error| Err(io::Error::from(error).into()))).boxed().shared()
    }
}

/// Follows failovers, because a replaced master keeps accepting writes for a while and then discards them.
/// While no Sentinel responds, the connection stays in use.
async fn follow_master(servers: Arc<Servers>, mut watch: MasterWatch, shared: Weak<ArcSwap<Connection>>) {
    while shared.strong_count() > 0 {
        if !watch.is_unchanged().await
            && let Ok((connection, Some(next))) = servers.connect().await
            && let Some(shared) = shared.upgrade()
        {
            shared.store(Arc::new(connection));
            watch = next;
        }
    }
}

fn timed_out() -> RedisError {
    io::Error::from(io::ErrorKind::TimedOut).into()
}
