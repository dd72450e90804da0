//! A Unix socket for commands and health checks, at a path that the previous sidecar may still be using.

use std::{io, path::Path, time::Duration};

use crds::units::Address;
use sidecar_net::{BoundSocket, SocketFile, bind};
use tokio::{
    net::{UnixListener, UnixStream},
    time::sleep,
};

/// Interval between bind attempts while another process holds the path.
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Delay after a failed accept, for example when file descriptors are exhausted.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

pub(super) struct CommandSocket {
    /// Removes the socket file on drop. This field must be dropped before `socket`: once the socket is
    /// closed, another process may create its own file at the same path.
    _file: SocketFile,
    socket: UnixListener,
}

impl CommandSocket {
    /// Binds the socket, waiting while another process holds the path. On any other error, such as missing
    /// permissions, logs a warning and returns `None`. The warning includes `failure_hint`, which says what
    /// will not work without the socket.
    pub(super) async fn open(path: &Path, failure_hint: &str) -> Option<Self> {
        let mut is_logged = false;
        loop {
            let error = match bind(&Address::Unix(path.into())) {
                Ok(BoundSocket::Unix(socket)) => {
                    let (socket, file) = socket.into_parts();
                    return Some(Self { _file: file, socket: UnixListener::from_std(socket).ok()? });
                }
                Ok(BoundSocket::Tcp(_)) => return None,
                Err(error) => error,
            };
            if !std::mem::replace(&mut is_logged, true) {
                tracing::warn!(path = %path.display(), %error, "failed to create socket; {failure_hint}");
            }
            if error.kind() != io::ErrorKind::AddrInUse {
                return None;
            }
            sleep(BIND_RETRY_INTERVAL).await;
        }
    }

    pub(super) async fn accept(&self) -> UnixStream {
        accept(&self.socket).await
    }
}

pub(super) async fn accept(socket: &UnixListener) -> UnixStream {
    loop {
        match socket.accept().await {
            Ok((stream, _)) => return stream,
            Err(error) => {
                tracing::debug!(%error, "failed to accept connection on command socket");
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}
