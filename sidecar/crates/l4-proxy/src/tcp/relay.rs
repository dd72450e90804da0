//! Forwards bytes between two connections that belong to no listener, with no balancing, retries or idle
//! timeout.

use std::{future::poll_fn, task::Poll, time::Duration};

use sidecar_net::Stream;

use super::{
    flow::{Flow, FlowError},
    session::flush_and_reset,
};

/// After a failure, how long a peer that has stopped reading may delay the reset.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Forwards data until both directions have finished. If one connection fails, the data that it has already
/// sent is delivered, and then both are reset.
pub async fn relay(mut client: Stream, mut server: Stream) {
    let mut flows = [Some(Flow::new()), Some(Flow::new())];
    let mut has_failed = false;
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
        if flows.iter().all(Option::is_none) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    if has_failed {
        Box::pin(flush_and_reset(client, server, DELIVERY_TIMEOUT)).await;
    }
}
