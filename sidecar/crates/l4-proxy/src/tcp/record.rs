//! Collects the access log fields of a connection while it is open, and writes the entry on drop. Does
//! nothing if the access log is disabled.

use std::{cell::RefCell, net::SocketAddr, sync::Arc, time::Instant};

use crds::diagnosis::Outcome;
use sidecar_core::balance::Backend;
use sidecar_net::Stream;

use super::{
    counters::{BackendCounters, FailureCause},
    worker::TcpWorker,
};
use crate::access::{ConnectionLogger, LogRecord};

/// The cause shown in the access log if a connection's task was aborted, for example at the end of a drain.
const TASK_ABORTED_CAUSE: &str = "CutOff";

pub(super) struct AccessLogRecorder<'a> {
    worker: &'a TcpWorker,
    context: Option<Box<(Arc<ConnectionLogger>, RefCell<AccessLogFields>)>>,
}

/// The access log fields collected so far.
#[derive(educe::Educe)]
#[educe(Default)]
struct AccessLogFields {
    #[educe(Default = Instant::now())]
    started_at: Instant,
    client: Option<SocketAddr>,
    server_name: Option<Box<str>>,
    client_id: Option<Box<str>>,
    /// When the most recent backend connection was established.
    connected_at: Option<Instant>,
    backend: Option<Arc<Backend<BackendCounters>>>,
    attempts: u32,
    /// Bytes sent by the client and by the backend.
    transferred_bytes: (u64, u64),
    /// `None` while the connection is open, `Some(None)` after a clean close.
    end: Option<Option<FailureCause>>,
    outcome: Option<Outcome>,
}

impl<'a> AccessLogRecorder<'a> {
    pub(super) fn new(worker: &'a TcpWorker, access_log: Option<&Arc<ConnectionLogger>>) -> Self {
        Self {
            worker,
            context: access_log.map(|access_log| Box::new((Arc::clone(access_log), RefCell::default()))),
        }
    }

    fn update(&self, update: impl FnOnce(&mut AccessLogFields)) {
        if let Some((_, context)) = self.context.as_deref() {
            update(&mut context.borrow_mut());
        }
    }

    /// Sets the client address. `get_address` is only called if the access log is enabled.
    pub(super) fn set_client_address(&self, get_address: impl FnOnce() -> Option<SocketAddr>) {
        self.update(|context| context.client = get_address());
    }

    /// Records the server name and client identity from the completed handshake.
    pub(super) fn set_tls_info(&self, client: &Stream) {
        self.update(|context| {
            context.server_name = client.server_name().map(Into::into);
            context.client_id = client.client_id();
        });
    }

    /// Records the last backend tried and the total number of attempts.
    pub(super) fn set_backend(&self, backend: Option<&Arc<Backend<BackendCounters>>>, attempts: u32) {
        self.update(|context| (context.backend, context.attempts) = (backend.cloned(), attempts));
    }

    /// Records that a backend connection was just established.
    pub(super) fn mark_connected(&self) {
        self.update(|context| context.connected_at = Some(Instant::now()));
    }

    /// Sets the total bytes sent by the client and by the backend.
    pub(super) fn set_transferred_bytes(&self, totals: (u64, u64)) {
        self.update(|context| context.transferred_bytes = totals);
    }

    pub(super) fn set_outcome(&self, outcome: Outcome) {
        self.update(|context| context.outcome = Some(outcome));
    }

    /// Records how the connection has ended. `None` means a clean close.
    pub(super) fn finish(&self, cause: Option<FailureCause>) {
        self.update(|context| context.end = Some(cause));
    }
}

impl Drop for AccessLogRecorder<'_> {
    fn drop(&mut self) {
        let Some((access_log, context)) = self.context.as_deref_mut() else { return };
        let context = context.get_mut();
        let cause = match context.end {
            Some(cause) => cause.map(FailureCause::name),
            None => Some(TASK_ABORTED_CAUSE),
        };
        if !access_log.should_log(cause.is_some(), |bound| self.worker.random_below(bound)) {
            return;
        }
        self.worker.log(
            access_log,
            &LogRecord {
                kind: "Connection",
                listener: &self.worker.listener_name,
                client: context.client,
                host: context.server_name.as_deref(),
                client_id: context.client_id.as_deref(),
                received_bytes: context.transferred_bytes.0,
                sent_bytes: context.transferred_bytes.1,
                duration: context.started_at.elapsed(),
                connect_duration: context.connected_at.map(|connected| connected - context.started_at),
                site: context.backend.as_ref().map(|backend| &*backend.site),
                backend: context.backend.as_ref().map(|backend| &*backend.address_label),
                attempts: context.attempts,
                cause,
                outcome: context.outcome,
            },
        );
    }
}
