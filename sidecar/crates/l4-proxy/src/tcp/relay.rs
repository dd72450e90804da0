//! Forwards bytes between two connections that belong to no listener, with no balancing, retries or idle
//! timeout.

use std::{future::poll_fn, task::Poll, time::Duration};

use sidecar_net::Stream;

use super::{
    flow::{Flow, FlowError},
    half_closed::HalfCloseWatch,
    session::flush_and_reset,
};

/// After a failure, how long a peer that has stopped reading may delay the reset.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Forwards data until both directions have finished. If one connection fails, the data that it has already
/// sent is delivered, and then both are reset.
pub async fn relay(mut client: Stream, mut server: Stream) {
    let mut flows = [Some(Flow::new()), Some(Flow::new())];
    let mut has_failed = false;
    let mut half_close = HalfCloseWatch::default();
    poll_fn(|context| {
        for direction in [0, 1] {
            let (source, sink) =
                if direction == 0 { (&mut client, &mut server) } else { (&mut server, &mut client) };
            let Some(Poll::Ready(result)) =
                flows[direction].as_mut().map(|flow| flow.poll(context, source, sink))
            else {
                continue;
            };
            flows[direction] = None;
            has_failed |= result.is_err();
            match result {
                Ok(()) => {}
                Err(FlowError::Sink(_)) => flows.iter_mut().flatten().for_each(Flow::reset_on_eof),
                Err(_) => return Poll::Ready(()),
            }
        }
        match &flows {
            [None, None] => Poll::Ready(()),
            [None, _] if !has_failed => half_close.poll_abandoned(context, &client, &server),
            [_, None] if !has_failed => half_close.poll_abandoned(context, &server, &client),
            _ => Poll::Pending,
        }
    })
    .await;
    if has_failed {
        Box::pin(flush_and_reset(client, server, DELIVERY_TIMEOUT)).await;
    }
}
