//! Batched datagram receives, used for both clients and backends.

use std::{cell::RefCell, io};

use sidecar_net::datagrams::{BATCH_SIZE, RecvBatch};
use tokio::{io::Interest, net::UdpSocket};

thread_local! {
    /// Receive buffers shared by all sockets on this thread. No data is kept between calls.
    static RECEIVE_BUFFERS: RefCell<Option<RecvBatch>> = const { RefCell::new(None) };
}

pub(super) fn with_receive_buffers<R>(f: impl FnOnce(&mut RecvBatch) -> R) -> R {
    RECEIVE_BUFFERS.with_borrow_mut(|buffers| f(buffers.get_or_insert_with(RecvBatch::default)))
}

/// Receives one batch and returns `true` if there may be more. A partial batch means that the socket is
/// empty, so readiness is cleared until the next datagram arrives.
pub(super) fn receive(socket: &UdpSocket, interest: Interest, batch: &mut RecvBatch) -> io::Result<bool> {
    batch.clear();
    let mut count = 0;
    let result = socket.try_io(interest, || {
        count = batch.receive(socket)?;
        if count < BATCH_SIZE { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
    });
    match result {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
        Err(error) => Err(error),
    }
}

/// Like [`receive`], but ignores the runtime's readiness state, so it also gets datagrams that the runtime
/// has not noticed yet.
pub(super) fn receive_ignoring_readiness(socket: &UdpSocket, batch: &mut RecvBatch) -> io::Result<bool> {
    match batch.receive(socket) {
        Ok(count) => Ok(count == BATCH_SIZE),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
        Err(error) => Err(error),
    }
}
