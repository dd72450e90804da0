//! Executes the ordered requests of all pods while this store is their primary.

use std::{rc::Rc, time::Duration};

use gossip::Node;
use tokio::task::yield_now;

use super::{
    conditional_write,
    redis::{self, ServerState},
    words::Words,
};
use crate::local::LocalStore;

/// Requests share a batch of effects until they have taken this long.
const MAX_BATCH_DURATION: Duration = Duration::from_millis(5);

/// Never returns. `send_output` performs the node's I/O.
pub(crate) async fn execute_requests(local: Rc<LocalStore>, server: Rc<ServerState>, send_output: impl Fn()) {
    let keep_alive = &server.keep_alive;
    loop {
        local.wait_for_request().await;
        let now = local.now();
        let execute = |node: &mut Node, request: &[u8]| {
            let mut words = Words(request);
            let reply = match words.next() {
                Some(redis::REQUEST_KIND) => redis::execute(node, now, &local.stats, &server, words),
                Some(conditional_write::REQUEST_KIND) => conditional_write::execute(node, now, words),
                _ => None,
            };
            (reply.unwrap_or_default(), keep_alive.busy_time() < MAX_BATCH_DURATION)
        };
        keep_alive
            .during(|| local.node().execute_requests(now, execute, &|| keep_alive.pulse(), || local.now()));
        send_output();
        yield_now().await;
    }
}
