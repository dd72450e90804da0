//! Long polling: waits for the event that a deferred response depends on, then writes the response.

use std::rc::Rc;

use gossip::{WaitProgress, WriteWait};
use http::StatusCode;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout_at};

use super::{
    ApiServer,
    backends::{BACKENDS_POLL_INTERVAL, cached_backends, write_backends},
    deferred::DeferredResponse,
    listing::write_changes,
    map::{write_outcome, write_value},
    reply::ResponseWriter,
    sync_gate,
};

pub(super) async fn respond(deferred: DeferredResponse, api: &Rc<ApiServer>, mut reply: ResponseWriter<'_>) {
    let local = &api.local_store;
    match deferred {
        DeferredResponse::Replication { waits, etag, status, deadline } => {
            reply.etag_version = etag;
            respond_once_replicated(api, waits, status, deadline, reply).await;
        }
        DeferredResponse::Primary { mut write, replicas, deadline } => {
            let outcome = write.submit(local).await;
            reply.etag_version = outcome.etag;
            if let Some(text) = outcome.error {
                return reply.write_text(outcome.status, text);
            }
            let Some(replicas) = replicas else { return write_outcome(outcome.status, &mut reply) };
            // This store passes the write on, so it must have it first.
            let _ = timeout_at(deadline, local.wait_for(|node| node.has_known_effects().then_some(()))).await;
            let waits = write.keys.iter().map(|key| local.node().wait_for_key(local.now(), key, replicas));
            respond_once_replicated(api, waits.collect(), outcome.status, deadline, reply).await;
        }
        DeferredResponse::Value { key, client_version: known_version, deadline } => {
            let updated = local.wait_for_prefix(&key, |node| {
                let version = node.get(key.as_bytes()).map(|value| value.version);
                let is_current = known_version.is_none() || node.readiness().is_ready();
                (version != known_version && is_current && node.can_answer_for(key.as_bytes())).then_some(())
            });
            if wait_with_deadline(api, deadline, updated).await || known_version.is_none() {
                let node = local.node();
                if !node.can_answer_for(key.as_bytes()) {
                    return reply.write_text(StatusCode::SERVICE_UNAVAILABLE, sync_gate::explain(&node));
                }
                return write_value(&node, &key, node.get(key.as_bytes()), &mut reply);
            }
            reply.etag_version = known_version;
            reply.write_empty(StatusCode::NOT_MODIFIED);
        }
        DeferredResponse::Backends { listener, client_etag: known_version, deadline } => {
            let updated = async {
                let mut poll_timer = interval(BACKENDS_POLL_INTERVAL);
                poll_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
                while cached_backends(api, &listener)
                    .is_some_and(|response| response.content_hash == known_version)
                {
                    poll_timer.tick().await;
                }
            };
            wait_with_deadline(api, deadline, updated).await;
            write_backends(cached_backends(api, &listener).as_deref(), &mut reply);
        }
        DeferredResponse::Changes { since, prefix, deadline } => {
            let changed = local.wait_for_prefix(&prefix, |node| {
                let changes = node.changes(since, prefix.as_bytes(), 1);
                changes.map_or(true, |changes| !changes.changes.is_empty()).then_some(())
            });
            // Respond even on timeout, because the response gives the client a newer revision to continue
            // from.
            wait_with_deadline(api, deadline, changed).await;
            // Keep the change log for this prefix alive, because the client will poll it again.
            local.node().watch_prefix(local.now(), prefix.as_bytes());
            write_changes(&local.node(), since, &prefix, &mut reply);
        }
    }
}

async fn respond_once_replicated(
    api: &ApiServer,
    waits: Vec<WriteWait>,
    status: StatusCode,
    deadline: Instant,
    mut reply: ResponseWriter<'_>,
) {
    let mut progress = WaitProgress::default();
    let replicated = async {
        for wait in waits {
            api.local_store.replicate(wait, &mut progress).await;
        }
    };
    // Draining does not end this wait, because a pod's last writes matter as much as the others.
    if timeout_at(deadline, replicated).await.is_ok() && progress.unreachable == 0 {
        return write_outcome(status, &mut reply);
    }
    let replicas = progress.confirmed;
    let required_replicas = progress.required();
    let text = format!(
        "written, but only {replicas} of {required_replicas} peers have it so far; the others will receive \
         it once they are reachable"
    );
    reply.write_text(StatusCode::ACCEPTED, text);
}

/// Runs `future` to completion. Returns `false` if the deadline passes or the listener starts draining first.
async fn wait_with_deadline(api: &ApiServer, deadline: Instant, future: impl Future<Output = ()>) -> bool {
    tokio::select! {
        result = timeout_at(deadline, future) => result.is_ok(),
        () = api.wait_for_drain() => false,
    }
}
