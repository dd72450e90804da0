//! Routes each PostgreSQL CancelRequest to the server that is running the query. Cancel keys are captured as
//! servers send them to clients, and are kept until the connection closes.
//!
//! A key is recorded before the client receives it, so a request cannot arrive too early. The map is locked
//! only on connection setup and teardown and for a cancel request, never on the data path.

use std::{
    collections::HashMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use crds::mesh::EdgeProtocol;
use parking_lot::Mutex;
use sidecar_core::balance::Backend;
use sidecar_net as net;
use sidecar_net::postgres::{CancelKey, CancelKeyScanner, SSL_REJECTED};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, timeout_at},
};

use super::counters::BackendCounters;

/// Maximum number of cancel keys per listener. Queries on further connections cannot be canceled.
const MAX_CANCEL_KEYS: usize = 1 << 17;

/// Maps the cancel keys of one listener's connections to their backends. Shared by all workers.
#[derive(Default)]
pub(super) struct CancelKeys {
    table: Mutex<CancelKeyTable>,
    /// Whether the most recent SSLRequest sent to a server was declined.
    last_tls_request_declined: AtomicBool,
}

#[derive(Default)]
struct CancelKeyTable {
    owners: HashMap<CancelKey, CancelKeyOwner>,
    /// Next registration ID. IDs distinguish servers that issued the same key.
    next_registration_id: u64,
}

struct CancelKeyOwner {
    backend: Arc<Backend<BackendCounters>>,
    registration_id: u64,
}

/// Removes a cancel key from the table when dropped.
struct CancelKeyGuard {
    keys: Arc<CancelKeys>,
    key: CancelKey,
    registration_id: u64,
}

/// Scans a server's startup messages for its cancel key (BackendKeyData).
pub(super) struct BackendKeyObserver {
    scanner: CancelKeyScanner,
    keys: Arc<CancelKeys>,
    backend: Arc<Backend<BackendCounters>>,
    guard: Option<CancelKeyGuard>,
}

impl CancelKeys {
    /// Returns the backend that issued `key`.
    pub(super) fn backend_for_key(&self, key: &CancelKey) -> Option<Arc<Backend<BackendCounters>>> {
        self.table.lock().owners.get(key).map(|issuer| Arc::clone(&issuer.backend))
    }

    /// Records a server's response to an SSLRequest.
    pub(super) fn record_tls_response(&self, response: u8) {
        self.last_tls_request_declined.store(response == SSL_REJECTED, Ordering::Relaxed);
    }

    /// Predicts, from the last response, whether the next server will decline TLS.
    pub(super) fn servers_likely_decline_tls(&self) -> bool {
        self.last_tls_request_declined.load(Ordering::Relaxed)
    }

    fn register(
        self: &Arc<Self>,
        key: CancelKey,
        backend: Arc<Backend<BackendCounters>>,
    ) -> Option<CancelKeyGuard> {
        let mut table = self.table.lock();
        if table.owners.len() >= MAX_CANCEL_KEYS {
            return None;
        }
        let id = table.next_registration_id;
        table.next_registration_id += 1;
        table.owners.insert(key.clone(), CancelKeyOwner { backend, registration_id: id });
        drop(table);
        Some(CancelKeyGuard { keys: Arc::clone(self), key, registration_id: id })
    }
}

impl Drop for CancelKeyGuard {
    fn drop(&mut self) {
        let mut table = self.keys.table.lock();
        if table.owners.get(&self.key).is_some_and(|issuer| issuer.registration_id == self.registration_id) {
            table.owners.remove(&self.key);
        }
    }
}

impl BackendKeyObserver {
    pub(super) fn new(keys: &Arc<CancelKeys>, backend: &Arc<Backend<BackendCounters>>) -> Self {
        Self {
            scanner: CancelKeyScanner::default(),
            keys: Arc::clone(keys),
            backend: Arc::clone(backend),
            guard: None,
        }
    }

    /// Inspects the next bytes from the server and registers the cancel key if they complete it.
    pub(super) fn observe(&mut self, bytes: &[u8]) {
        if self.scanner.is_scanning()
            && let Some(key) = self.scanner.scan(bytes)
        {
            self.guard = self.keys.register(key, Arc::clone(&self.backend));
            if self.guard.is_none() {
                tracing::debug!(backend = %self.backend.address, "cancel key table is full; queries on this connection cannot be canceled");
            }
        }
    }
}

/// Forwards a CancelRequest to `backend`, preceded by `preface`. Then waits up to `timeout` for the server to
/// close the connection, which shows that it has read the request.
pub(super) async fn forward_cancel_request(
    backend: &Arc<Backend<BackendCounters>>,
    key: &CancelKey,
    preface: &[u8],
    timeout: Duration,
) -> io::Result<()> {
    // Ignore the backend's connection limit, because canceling a query may free a connection.
    let in_flight = backend.start_request();
    let mut server = net::connect(backend.target(EdgeProtocol::Tcp), &[], preface, timeout).await?;
    in_flight.backend().metrics.record_connect();
    let deadline = Instant::now() + timeout;
    timeout_at(deadline, async {
        server.write_all(&key.encode_request()).await?;
        server.flush().await
    })
    .await??;
    // Wait for the server to close the connection. The request has been sent, so an error or a timeout here
    // is not a failure.
    let _ = timeout_at(deadline, server.read(&mut [0])).await;
    Ok(())
}
