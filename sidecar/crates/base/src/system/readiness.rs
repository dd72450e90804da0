//! Registers sockets with the runtime for readiness events only.
//!
//! Safety invariant: an `OwnedFd` or `TcpStream` stays open until it is dropped, and is deregistered before
//! that.

use std::{io, net::TcpStream, os::fd::OwnedFd, sync::Arc};

use tokio::io::{Interest, unix::AsyncFd};

/// Registers a socket with the current runtime for read or accept readiness.
pub fn register_readable(socket: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: the returned `AsyncFd` owns the descriptor, and neither closes nor replaces it while it is
    // registered.
    Ok(unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) }?)
}

/// Registers a connection with the current runtime for read, write and urgent data readiness.
pub fn register_connection(socket: TcpStream) -> io::Result<AsyncFd<Arc<TcpStream>>> {
    let interest = Interest::READABLE | Interest::WRITABLE | Interest::PRIORITY;
    // SAFETY: the returned `AsyncFd` owns the descriptor, and neither closes nor replaces it while it is
    // registered.
    Ok(unsafe { AsyncFd::register_with_interest(Arc::new(socket), interest) }?)
}
