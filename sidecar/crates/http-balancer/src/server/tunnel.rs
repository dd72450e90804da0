//! Tunnels bytes in both directions after `101 Switching Protocols`, until both sides have closed or one
//! fails.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
};

use sidecar_http_types::message::Framing;
use tokio::io::AsyncWrite;

use super::connection::NextAction;
use crate::{
    context::RequestContext,
    downstream::Downstream,
    stream::{BodyPump, BufferedStream, PumpError},
    upstream::UpstreamExchange,
};

/// The backend side of a tunnel. If it is dropped early, for example by a drain, it resets the connection to
/// signal that data is missing.
struct BackendResetGuard {
    exchange: UpstreamExchange,
    closed_cleanly: bool,
}

/// Both directions of a tunnel. Records their byte counts on drop, so that they are also known for an aborted
/// tunnel.
struct TunnelPipes {
    to_backend: TunnelPipe,
    to_client: TunnelPipe,
    context: Rc<RequestContext>,
}

/// One direction of a tunnel.
struct TunnelPipe {
    pump: BodyPump,
    /// Whether the source has reached EOF. The sink may not be shut down yet.
    source_eof: bool,
    is_done: bool,
}

pub(super) async fn run_tunnel(client: &mut Downstream, exchange: UpstreamExchange) -> NextAction {
    // Reset the client connection too if the tunnel is dropped early.
    client.set_response_in_progress(true);
    let mut guard = BackendResetGuard { exchange, closed_cleanly: false };
    let backend = &mut guard.exchange.connection.stream;
    let mut pipes = TunnelPipes {
        to_backend: TunnelPipe::new(&client.stream),
        to_client: TunnelPipe::new(backend),
        context: Rc::clone(&client.context),
    };
    let TunnelPipes { to_backend, to_client, .. } = &mut pipes;
    let mut write_error = None;
    let result = poll_fn(|context| {
        let polled = [
            to_backend.poll(context, &mut client.stream, backend),
            to_client.poll(context, backend, &mut client.stream),
        ];
        for polled in polled {
            match polled {
                // Keep going: data that this peer sent before closing can still be read.
                Poll::Ready(Err(error @ PumpError::Sink(_))) => drop(write_error.get_or_insert(error)),
                Poll::Ready(Err(error)) => return Poll::Ready(Err(write_error.take().unwrap_or(error))),
                Poll::Ready(Ok(())) | Poll::Pending => {}
            }
        }
        match to_backend.is_done && to_client.is_done {
            true => Poll::Ready(write_error.take().map_or(Ok(()), Err)),
            false => Poll::Pending,
        }
    });
    let result = result.await;
    drop(pipes);
    let Err(error) = result else {
        guard.closed_cleanly = true;
        client.set_response_in_progress(false);
        return NextAction::Disconnected;
    };
    tracing::debug!(%error, "upgraded connection failed");
    backend.transport.wait_until_acked(client.deadlines.timeouts.idle).await;
    NextAction::Abort
}

impl Drop for BackendResetGuard {
    fn drop(&mut self) {
        if !self.closed_cleanly {
            self.exchange.connection.stream.transport.set_reset_on_close();
        }
    }
}

impl Drop for TunnelPipes {
    fn drop(&mut self) {
        self.context.record_body_bytes(self.to_backend.pump.bytes_sent(), self.to_client.pump.bytes_sent());
    }
}

impl TunnelPipe {
    fn new(source: &BufferedStream) -> Self {
        Self { pump: BodyPump::new(Framing::UntilClose, source), source_eof: false, is_done: false }
    }

    /// Ready once EOF has been propagated from the source to the sink, or when either fails.
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        source: &mut BufferedStream,
        sink: &mut BufferedStream,
    ) -> Poll<Result<(), PumpError>> {
        if self.is_done {
            return Poll::Ready(Ok(()));
        }
        if !self.source_eof {
            match ready!(self.pump.poll(context, source, sink)) {
                // A missing TLS `close_notify` is harmless in a protocol that has its own framing.
                Ok(()) | Err(PumpError::MissingCloseNotify) => self.source_eof = true,
                Err(error) => {
                    self.is_done = true;
                    return Poll::Ready(Err(error));
                }
            }
        }
        let closed = ready!(Pin::new(&mut sink.transport).poll_shutdown(context));
        self.is_done = true;
        match closed {
            Err(error) if error.kind() != io::ErrorKind::NotConnected => {
                Poll::Ready(Err(PumpError::Sink(error)))
            }
            _ => Poll::Ready(Ok(())),
        }
    }
}
