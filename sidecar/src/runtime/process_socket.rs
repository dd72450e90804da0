//! The tap socket of a sidecar that has no state directory, such as `sidecar balance` or `sidecar login`.
//!
//! The socket is abstract, so it needs no writable directory and disappears with its process. Such a socket has
//! no permissions, so the sidecar checks the user of each client.

use std::{
    collections::BTreeSet,
    fs, io,
    os::{
        linux::net::SocketAddrExt,
        unix::{fs::MetadataExt, net},
    },
    process,
};

use rustix::process::geteuid;
use sidecar_core::telemetry::tap::Tap;
use tokio::net::UnixListener;

use super::{
    command_socket::accept,
    tap::{self, TapReaders},
};

/// Serves taps until the future is dropped. If the socket cannot be created, the sidecar keeps running.
pub(super) async fn serve(tap: Tap) {
    let socket = match bind() {
        Ok(socket) => socket,
        Err(error) => {
            tracing::warn!(%error, "failed to create socket; `sidecar tap` will not work");
            return;
        }
    };
    let mut readers = TapReaders::new(tap);
    loop {
        let stream = accept(&socket).await;
        if stream.peer_cred().is_ok_and(|peer| [0, geteuid().as_raw()].contains(&peer.uid())) {
            readers.add(stream).await;
        } else {
            tap::reject(stream, "permission denied; run this command as the sidecar's user or as root").await;
        }
    }
}

fn bind() -> io::Result<UnixListener> {
    let socket = net::UnixListener::bind_addr(&address(process::id())?)?;
    socket.set_nonblocking(true)?;
    UnixListener::from_std(socket)
}

pub(crate) fn connect(pid: u32) -> io::Result<net::UnixStream> {
    net::UnixStream::connect_addr(&address(pid)?)
}

/// Returns the IDs of the processes that have a socket.
pub(crate) fn list_processes() -> io::Result<BTreeSet<u32>> {
    let table = fs::read("/proc/net/unix")?;
    let prefix = format!(" @{}", name_prefix());
    let parse = |line: &str| line.split_once(&prefix)?.1.parse().ok();
    Ok(String::from_utf8_lossy(&table).lines().filter_map(parse).collect())
}

fn address(pid: u32) -> io::Result<net::SocketAddr> {
    net::SocketAddr::from_abstract_name(format!("{}{pid}", name_prefix()))
}

/// Includes the PID namespace, because the containers of a pod share abstract sockets and each has a process 1.
fn name_prefix() -> String {
    format!("sidecar-tap/{}/", fs::metadata("/proc/self/ns/pid").map_or(0, |namespace| namespace.ino()))
}
