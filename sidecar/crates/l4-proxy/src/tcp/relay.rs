//! Forwards bytes between two connections, and passes the end of either on to the other.
//!
//! If one connection fails, the data that it has already sent is delivered, and then both are reset. They are also
//! reset if the relay is dropped early or the process is killed, so that a truncated stream never looks complete.

use std::{
    future::poll_fn,
    task::{Context, Poll},
    time::Duration,
};

use crds::{diagnosis::Outcome, mesh::EdgeProtocol};
use sidecar_net::{DeadlockWatch, Stream, mesh::TunnelPeer};
use tokio::time::Instant;

use super::{
    flow::{Flow, FlowError},
    half_closed::HalfCloseWatch,
    replies::{Aborter, ReplyWatch, Sent},
};

/// After a failure, how long a peer that has stopped reading may delay the reset.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Relay<'a> {
    pub(super) client: &'a mut Stream,
    pub(super) server: Stream,
    pub(super) to_server: Flow,
    pub(super) to_client: Flow,
    /// A failed write, which is reported once the opposite direction has ended.
    write_failure: Option<(RelayError, Box<DeadlockWatch>)>,
    half_close: HalfCloseWatch,
    is_closed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    ToServer,
    ToClient,
}

/// The first failure of a relay.
#[derive(Debug)]
pub(super) struct RelayError {
    pub(super) direction: Direction,
    pub(super) error: FlowError,
    /// Whether the opposite direction had already reached EOF.
    pub(super) was_half_closed: bool,
}

/// Relays two connections that belong to no listener, with no retries or idle timeout. Counts the outcome on the
/// edge to `peer`.
pub async fn relay(mut client: Stream, server: Stream, peer: Option<&TunnelPeer>) {
    let mut relay = Relay::new(&mut client, server, Flow::default(), Flow::default());
    let mut watched = peer.map(|peer| (peer, ReplyWatch::new(Instant::now())));
    let forwarding = poll_fn(|context| {
        let result = relay.poll(context);
        if let Some((peer, replies)) = &mut watched {
            let record = |outcome: Outcome| peer.record(EdgeProtocol::Tcp, &outcome.into());
            replies.poll(context, relay.sent(), &peer.replies, Instant::now()).into_iter().for_each(record);
            if let Poll::Ready(result) = &result {
                let aborter = result.as_ref().err().and_then(RelayError::aborter);
                replies.finish(aborter, &peer.replies).into_iter().for_each(record);
            }
        }
        result
    });
    match forwarding.await {
        Ok(()) => relay.close(),
        Err(_) => Box::pin(relay.reset(DELIVERY_TIMEOUT)).await,
    }
}

impl RelayError {
    /// Returns `None` for a server that only did not read the last bytes after either side had closed.
    pub(super) fn aborter(&self) -> Option<Aborter> {
        match (self.direction, &self.error) {
            (Direction::ToServer, FlowError::Source(_)) | (Direction::ToClient, FlowError::Sink(_)) => {
                Some(Aborter::Client)
            }
            (_, FlowError::Source(_) | FlowError::Sink(_)) if !self.was_half_closed => Some(Aborter::Server),
            _ => None,
        }
    }
}

impl<'a> Relay<'a> {
    pub(super) fn new(client: &'a mut Stream, server: Stream, to_server: Flow, to_client: Flow) -> Self {
        client.socket().reset_if_killed();
        server.socket().reset_if_killed();
        let half_close = HalfCloseWatch::default();
        Self { client, server, to_server, to_client, write_failure: None, half_close, is_closed: false }
    }

    /// Completes when nothing more can be delivered. After [`FlowError::EofWithoutData`], it may be polled again.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), RelayError>> {
        self.poll_direction(context, Direction::ToServer)?;
        self.poll_direction(context, Direction::ToClient)?;
        if let Some((failure, deadlock)) = &mut self.write_failure {
            let (remaining, survivor) = match failure.direction {
                Direction::ToServer => (&self.to_client, self.client.socket()),
                Direction::ToClient => (&self.to_server, self.server.socket()),
            };
            let is_over = remaining.has_ended()
                || deadlock.poll(context, Some(survivor), remaining.bytes_written()).is_ready();
            return self
                .write_failure
                .take_if(|_| is_over)
                .map_or(Poll::Pending, |(failure, _)| Poll::Ready(Err(failure)));
        }
        match (self.to_server.has_ended(), self.to_client.has_ended()) {
            (true, true) => Poll::Ready(Ok(())),
            (true, false) => self.half_close.poll_abandoned(context, self.client, &self.server).map(Ok),
            (false, true) => self.half_close.poll_abandoned(context, &self.server, self.client).map(Ok),
            (false, false) => Poll::Pending,
        }
    }

    fn poll_direction(&mut self, context: &mut Context<'_>, direction: Direction) -> Result<(), RelayError> {
        let Self { client, server, to_server, to_client, write_failure, .. } = self;
        let (flow, opposite, source, sink) = match direction {
            Direction::ToServer => (to_server, to_client, &mut **client, server),
            Direction::ToClient => (to_client, to_server, server, &mut **client),
        };
        if flow.has_ended() || matches!(write_failure, Some((failure, _)) if failure.direction == direction) {
            return Ok(());
        }
        match flow.poll(context, source, sink) {
            Poll::Pending => {}
            Poll::Ready(Ok(())) => opposite.close_on_eof(),
            Poll::Ready(Err(error)) => {
                if let Some((first, _)) = write_failure.take() {
                    return Err(first);
                }
                let failure = RelayError { direction, error, was_half_closed: opposite.has_ended() };
                if !matches!(failure.error, FlowError::Sink(_)) {
                    return Err(failure);
                }
                // The write has consumed the socket's error, so a read would report an orderly end.
                opposite.reset_on_eof();
                *write_failure =
                    Some((failure, DeadlockWatch::new(Some(source.socket()), opposite.bytes_written())));
            }
        }
        Ok(())
    }

    /// Returns what the client and the server have sent.
    pub(super) fn sent(&self) -> [Sent; 2] {
        [self.to_server.sent(), self.to_client.sent()]
    }

    /// Ends the relay without a reset.
    pub(super) fn close(mut self) {
        self.is_closed = true;
    }

    /// Resets both connections, once each peer has received its pending data or has made no progress for `idle`.
    pub(super) async fn reset(mut self, idle: Duration) {
        tokio::join!(self.client.deliver_before_reset(idle), self.server.deliver_before_reset(idle));
    }
}

impl Drop for Relay<'_> {
    fn drop(&mut self) {
        if !self.is_closed {
            self.client.reset_on_drop();
            self.server.reset_on_drop();
        }
    }
}
