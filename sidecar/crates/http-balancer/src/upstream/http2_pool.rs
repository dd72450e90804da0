//! The HTTP/2 connections of one pool. A request uses the first connection that has a free stream. Requests
//! that find none all wait for the same new connection.

use std::{
    cell::{Cell, RefCell},
    io,
    rc::{Rc, Weak},
    time::{Duration, Instant},
};

use futures::future::{FutureExt, LocalBoxFuture, Shared, WeakShared};
use sidecar_net::Stream;

use crate::stream::http2::{Http2ClientConnection, UpstreamStream};

/// A connection attempt whose result is shared by all requests waiting for it.
type PendingConnection<O> = Shared<ConnectFuture<O>>;
type ConnectFuture<O> = LocalBoxFuture<'static, Result<Rc<NewConnection<O>>, PoolError>>;

/// A newly opened connection. `O` is the guard that counts it toward the backend's open connections.
pub(crate) enum NewConnection<O> {
    /// An HTTP/2 connection, shared by all waiting requests.
    Http2(Rc<Http2ClientConnection>),
    /// An HTTP/1.1 connection, which goes to the first request that takes it.
    Http1(Cell<Option<(Stream, O)>>),
}

/// Why a connection to a backend could not be opened.
pub(crate) enum PoolError {
    /// The backend is at its connection limit.
    LimitReached,
    /// The backend accepted the connection but did not send its SETTINGS within the idle timeout.
    SettingsTimeout,
    Failed(io::Error),
}

#[derive(educe::Educe)]
#[educe(Default(bound(false)))]
pub(crate) struct Http2Pool<O> {
    connections: RefCell<Vec<PooledHttp2Connection<O>>>,
    pending: RefCell<Option<WeakShared<ConnectFuture<O>>>>,
    /// Counts the connections that are waiting for the backend's SETTINGS frame. Each of them holds a clone
    /// of this `Rc`.
    pending_handshakes: Rc<()>,
}

struct PooledHttp2Connection<O> {
    connection: Rc<Http2ClientConnection>,
    _open_guard: O,
}

impl Clone for PoolError {
    /// Returns the error as every request that waited for the connection sees it, with only its kind and message.
    fn clone(&self) -> Self {
        match self {
            Self::LimitReached => Self::LimitReached,
            Self::SettingsTimeout => Self::SettingsTimeout,
            Self::Failed(error) => Self::Failed(io::Error::new(error.kind(), error.to_string())),
        }
    }
}

impl<O: 'static> Http2Pool<O> {
    /// Opens a stream on a connection that has capacity and is not in `excluded`. Also returns whether that
    /// connection has served requests before. Closes connections that have been idle for `keep_alive`.
    pub(crate) fn acquire_stream(
        &self,
        now: Instant,
        keep_alive: Duration,
        excluded: &[Weak<Http2ClientConnection>],
    ) -> Option<(UpstreamStream, bool)> {
        let mut connections = self.connections.borrow_mut();
        if connections.is_empty() {
            return None;
        }
        connections.retain(|entry| entry.connection.is_reusable(now, keep_alive));
        let is_excluded = |connection| {
            excluded.iter().any(|excluded| std::ptr::eq(excluded.as_ptr(), Rc::as_ptr(connection)))
        };
        connections
            .iter()
            .map(|entry| &entry.connection)
            .filter(|connection| !connection.is_stalled(now) && !is_excluded(connection))
            .find_map(|connection| {
                Some((UpstreamStream::try_new(connection)?, connection.has_received_response()))
            })
    }

    /// Like [`Self::acquire_stream`], but also uses connections that would normally be avoided. Called when
    /// no new connection can be opened.
    pub(crate) fn acquire_any_stream(&self) -> Option<(UpstreamStream, bool)> {
        self.connections.borrow().iter().find_map(|entry| {
            Some((UpstreamStream::try_new(&entry.connection)?, entry.connection.has_received_response()))
        })
    }

    /// Returns `true` while a connection is open and waits for the backend's SETTINGS.
    pub(crate) fn is_awaiting_settings_frame(&self) -> bool {
        Rc::strong_count(&self.pending_handshakes) > 1
    }

    /// Adds a connection once its handshake has completed.
    pub(crate) async fn add(
        &self,
        handshake: impl Future<Output = io::Result<Rc<Http2ClientConnection>>>,
        open_guard: O,
    ) -> io::Result<Rc<Http2ClientConnection>> {
        let _waiting = Rc::clone(&self.pending_handshakes);
        let connection = handshake.await?;
        self.connections
            .borrow_mut()
            .push(PooledHttp2Connection { connection: Rc::clone(&connection), _open_guard: open_guard });
        Ok(connection)
    }

    /// Joins the connection attempt in progress, or starts one by calling `connect`.
    pub(crate) fn join_or_connect(&self, connect: impl FnOnce() -> ConnectFuture<O>) -> PendingConnection<O> {
        let mut pending = self.pending.borrow_mut();
        // An attempt cannot be joined if all of its waiters have dropped it, or if it has already completed.
        let in_progress =
            pending.as_ref().and_then(WeakShared::upgrade).filter(|shared| shared.peek().is_none());
        in_progress.unwrap_or_else(|| {
            let shared = connect().shared();
            *pending = shared.downgrade();
            shared
        })
    }

    pub(crate) fn connections(&self) -> Vec<Weak<Http2ClientConnection>> {
        self.connections.borrow().iter().map(|entry| Rc::downgrade(&entry.connection)).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.connections.borrow().is_empty()
    }

    /// Drops connections that have closed or have been idle for `keep_alive`.
    pub(crate) fn evict_idle(&self, now: Instant, keep_alive: Duration) {
        self.connections.borrow_mut().retain(|entry| entry.connection.is_reusable(now, keep_alive));
    }

    /// Closes one connection that has no streams. Returns `false` if there is none.
    pub(crate) fn close_one_idle(&self) -> bool {
        let mut connections = self.connections.borrow_mut();
        let idle = connections.iter().position(|entry| entry.connection.is_idle());
        idle.map(|index| connections.remove(index)).is_some()
    }

    /// Releases all connections. Each closes when its last stream ends.
    pub(crate) fn close(&self) {
        self.connections.borrow_mut().clear();
    }
}

impl<O> NewConnection<O> {
    pub(crate) fn http1(stream: Stream, open_guard: O) -> Rc<Self> {
        Rc::new(Self::Http1(Cell::new(Some((stream, open_guard)))))
    }
}
