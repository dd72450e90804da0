//! The JSON endpoints `/keys`, `/changes` and `/status`.

use std::{borrow::Cow, time::Duration};

use gossip::Node;
use http::StatusCode;
use serde::Serialize;
use tokio::time::Instant;

use super::{
    ApiServer, HandlerOutcome,
    deferred::DeferredResponse,
    reply::{APPLICATION_JSON, ResponseWriter},
    target::{ParameterError, RequestTarget, parse_timeout},
};

/// Number of entries per response if the request does not specify a limit.
const DEFAULT_PAGE_SIZE: usize = 1_000;
const MAX_PAGE_SIZE: usize = 10_000;

/// Long-poll timeout if the request does not specify one.
const DEFAULT_WATCH_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Serialize)]
struct KeysResponse<'a> {
    keys: Vec<KeyJson<'a>>,
    /// The value to pass as `after` to get the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<Cow<'a, str>>,
}

#[derive(Debug, Serialize)]
struct KeyJson<'a> {
    key: Cow<'a, str>,
    size: usize,
    version: String,
    /// Seconds until the key expires, rounded up.
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<u64>,
}

#[derive(Debug, Serialize)]
struct ChangesResponse<'a> {
    revision: u64,
    changes: Vec<ChangeJson<'a>>,
}

#[derive(Debug, Serialize)]
struct ChangeJson<'a> {
    key: Cow<'a, str>,
    /// `None` if the key was deleted.
    version: Option<String>,
}

pub(super) fn handle_keys(api: &ApiServer, target: RequestTarget<'_>, reply: &mut ResponseWriter<'_>) {
    let mut prefix = Cow::default();
    let mut after = None;
    let mut limit = DEFAULT_PAGE_SIZE;
    for parameter in target.parameters() {
        let parsed = parameter.map_err(ParameterError::from).and_then(|(name, value)| {
            match &*name {
                "prefix" => prefix = value,
                "after" => after = Some(value),
                "limit" => limit = self::parse_limit(&value)?,
                _ => return Err(ParameterError::Unknown(name.into_owned())),
            }
            Ok(())
        });
        if let Err(error) = parsed {
            return reply.write_text(StatusCode::UNPROCESSABLE_ENTITY, error);
        }
    }
    let node = api.local_store.node();
    let now = api.local_store.now();
    let page = node.list_keys(prefix.as_bytes(), after.as_ref().map(|after| after.as_bytes()), limit);
    let keys = page.keys.iter().map(|key| KeyJson {
        key: String::from_utf8_lossy(&key.key),
        size: key.size,
        version: key.version.to_string(),
        ttl: node.remaining_ttl(now, &key.key).map(|ttl| ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0)),
    });
    let next = page.next_cursor.as_deref().map(String::from_utf8_lossy);
    write_json(&KeysResponse { keys: keys.collect(), next }, reply);
}

/// Handles `/changes`. With an `after` parameter, waits until a key changes after that revision and responds
/// with the changes. Without one, responds immediately with the current revision.
pub(super) fn handle_changes(
    api: &ApiServer,
    target: RequestTarget<'_>,
    reply: &mut ResponseWriter<'_>,
) -> HandlerOutcome {
    let mut prefix = Cow::default();
    let mut since = None;
    let mut wait_timeout = DEFAULT_WATCH_TIMEOUT;
    for parameter in target.parameters() {
        let parsed = parameter.map_err(ParameterError::from).and_then(|(name, value)| {
            match &*name {
                "prefix" => prefix = value,
                "after" => since = Some(parse_revision(&value)?),
                "timeout" => wait_timeout = parse_timeout(&value)?,
                _ => return Err(ParameterError::Unknown(name.into_owned())),
            }
            Ok(())
        });
        if let Err(error) = parsed {
            reply.write_text(StatusCode::UNPROCESSABLE_ENTITY, error);
            return HandlerOutcome::Complete;
        }
    }
    api.local_store.node().watch_prefix(api.local_store.now(), prefix.as_bytes());
    let Some(since) = since else {
        write_json(
            &ChangesResponse { revision: api.local_store.node().revision(), changes: Vec::new() },
            reply,
        );
        return HandlerOutcome::Complete;
    };
    HandlerOutcome::Deferred(DeferredResponse::Changes {
        since,
        prefix: prefix.into_owned(),
        deadline: Instant::now() + wait_timeout,
    })
}

pub(super) fn handle_status(api: &ApiServer, reply: &mut ResponseWriter<'_>) {
    // Refresh the status, because the last periodic update may predate the latest write.
    api.local_store.publish_status();
    write_json(&*api.local_store.stats.status(), reply);
}

pub(super) fn write_changes(node: &Node, since: u64, prefix: &str, reply: &mut ResponseWriter<'_>) {
    let changes = match node.changes(since, prefix.as_bytes(), DEFAULT_PAGE_SIZE) {
        Ok(changes) => changes,
        Err(error) => return reply.write_text(StatusCode::GONE, error),
    };
    let entries = changes.changes.iter().map(|change| ChangeJson {
        key: String::from_utf8_lossy(&change.key),
        version: change.version.map(|version| version.to_string()),
    });
    write_json(&ChangesResponse { revision: changes.revision, changes: entries.collect() }, reply);
}

pub(super) fn write_json(value: &impl Serialize, reply: &mut ResponseWriter<'_>) {
    match serde_json::to_vec(value) {
        Ok(mut body) => {
            body.push(b'\n');
            reply.write_response(StatusCode::OK, APPLICATION_JSON, &body);
        }
        Err(error) => reply.write_text(StatusCode::INTERNAL_SERVER_ERROR, error),
    }
}

fn parse_limit(value: &str) -> Result<usize, ParameterError> {
    value.parse().ok().filter(|limit| (1..=MAX_PAGE_SIZE).contains(limit)).ok_or_else(|| {
        ParameterError::InvalidValue {
            name: "limit",
            value: value.to_owned(),
            expected: "a number from 1 to 10000",
        }
    })
}

fn parse_revision(value: &str) -> Result<u64, ParameterError> {
    value.parse().map_err(|_| ParameterError::InvalidValue {
        name: "after",
        value: value.to_owned(),
        expected: "the revision of the previous response",
    })
}
