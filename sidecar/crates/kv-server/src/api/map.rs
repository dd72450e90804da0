//! The `/map`, `/value` and `/increment` endpoints, which read, write and delete values.

use std::{borrow::Cow, time::Duration};

use gossip::{Generation, Node, Replicas, VersionedValue, WriteCondition, WriteError, WriteWait};
use http::StatusCode;
use sidecar_http_types::message::RequestHead;
use tokio::time::Instant;

use super::{
    ApiServer, HandlerOutcome, HandlerResult,
    conditional_write::ConditionalWrite,
    conditions::{Precondition, client_version, evaluate_preconditions, is_conditional},
    deferred::DeferredResponse,
    encoded_keys::{parse_database, parse_key},
    redis::import_part,
    reply::{ApiError, OCTET_STREAM, ResponseWriter},
    target::{ParameterError, RequestTarget, parse_timeout},
};
use crate::local::LocalStore;

const MAX_RESPONSE_BYTES: usize = 16 << 20;

/// How long a write waits for replication if the request does not specify a timeout.
const DEFAULT_REPLICATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Minimum `ttl` of a value. It leaves clients enough time to write the value again before it expires.
const MIN_TTL: Duration = Duration::from_secs(1);

/// Maximum number of peers that a write can wait for.
const MAX_REPLICAS_TO_WAIT_FOR: usize = 1000;

const MISSING_KEY_MESSAGE: &str = "no key specified; add ?k=KEY to the path";

/// The query parameters of a `/map` or `/value` request.
#[derive(Default)]
struct KeyParams<'a> {
    keys: Vec<Cow<'a, str>>,
    replicas: Option<Replicas>,
    timeout: Option<Duration>,
    ttl: Option<Duration>,
    database: Option<u8>,
}

/// Responds with one `key=value` line per existing key, in request order.
pub(super) fn handle_get(
    api: &ApiServer,
    target: RequestTarget<'_>,
    head: &RequestHead,
    reply: &mut ResponseWriter<'_>,
) {
    let mut keys = Vec::new();
    for parameter in target.parameters() {
        match parameter {
            Ok((name, key)) if name == "k" => keys.push(key),
            Ok(_) => {}
            Err(error) => return reply.write_text(StatusCode::UNPROCESSABLE_ENTITY, error),
        }
    }
    if keys.is_empty() {
        return reply.write_text(StatusCode::UNPROCESSABLE_ENTITY, MISSING_KEY_MESSAGE);
    }
    let node = api.local_store.node();
    let entries = keys.iter().filter_map(|key| Some((key, node.get(key.as_bytes())?)));
    let entries: Vec<(&Cow<'_, str>, VersionedValue<'_>)> = entries.collect();
    if let ([_], [(_, value)]) = (keys.as_slice(), entries.as_slice()) {
        reply.etag_version = Some(value.version);
        match evaluate_preconditions(head, reply.etag_version) {
            Precondition::Passed => {}
            Precondition::NotModified => return reply.write_empty(StatusCode::NOT_MODIFIED),
            Precondition::Failed => return reply.write_empty(StatusCode::PRECONDITION_FAILED),
        }
    }
    if entries.is_empty() {
        return reply.write_text(StatusCode::NOT_FOUND, "none of the keys exist; create one with PUT");
    }
    let length = entries.iter().map(|(key, value)| key.len() + value.bytes.len() + 2).sum();
    if length > MAX_RESPONSE_BYTES {
        let text = format!(
            "the values total {length} bytes, but a response is limited to {MAX_RESPONSE_BYTES}; request fewer keys"
        );
        return reply.write_text(StatusCode::PAYLOAD_TOO_LARGE, text);
    }
    reply.write_head(StatusCode::OK, OCTET_STREAM, length);
    if !reply.omit_body {
        for (key, value) in entries {
            reply.out.bytes.extend_from_slice(key.as_bytes());
            reply.out.bytes.push(b'=');
            reply.out.push_value(&node, key.as_bytes(), value.bytes);
            reply.out.bytes.push(b'\n');
        }
    }
}

/// Responds with the raw bytes of one value. With `timeout`, waits for the key to exist, or for a version
/// other than the one in `If-None-Match`.
pub(super) fn handle_value(
    api: &ApiServer,
    target: RequestTarget<'_>,
    head: &RequestHead,
    reply: &mut ResponseWriter<'_>,
) -> HandlerResult {
    let (key, timeout) = match KeyParams::parse(target)? {
        KeyParams { replicas: Some(_), .. } => return Err(ParameterError::Unknown("wait".to_owned()).into()),
        KeyParams { ttl: Some(_), .. } => return Err(ParameterError::Unknown("ttl".to_owned()).into()),
        KeyParams { mut keys, timeout, .. } if keys.len() == 1 => (keys.swap_remove(0), timeout),
        _ => return Err(ApiError::invalid("exactly one key is required; specify ?k=KEY once")),
    };
    let wait_for_change = |client_version, timeout| {
        let deadline = Instant::now() + timeout;
        Ok(DeferredResponse::Value { key: key.to_string(), client_version, deadline }.into())
    };
    let node = api.local_store.node();
    let value = node.get(key.as_bytes());
    let version = value.map(|value| value.version);
    if let Some(timeout) = timeout
        && !(node.readiness().is_ready() && node.can_answer_for(key.as_bytes()))
    {
        return wait_for_change(client_version(head), timeout);
    }
    match (evaluate_preconditions(head, version), timeout) {
        (Precondition::Passed, Some(timeout)) if version.is_none() && client_version(head).is_none() => {
            return wait_for_change(None, timeout);
        }
        (Precondition::Passed, _) => write_value(&node, &key, value, reply),
        (Precondition::NotModified, Some(timeout)) => return wait_for_change(version, timeout),
        (Precondition::NotModified, None) => {
            reply.etag_version = version;
            reply.write_empty(StatusCode::NOT_MODIFIED);
        }
        (Precondition::Failed, _) => reply.write_empty(StatusCode::PRECONDITION_FAILED),
    }
    Ok(HandlerOutcome::Complete)
}

pub(super) fn handle_put(
    api: &ApiServer,
    target: RequestTarget<'_>,
    head: &RequestHead,
    value: &[u8],
    reply: &mut ResponseWriter<'_>,
) -> HandlerResult {
    // RFC 9110 requires rejecting a partial PUT, because the client would expect the rest of the value to be
    // preserved.
    if head.fields.get("content-range").is_some() {
        let text = "partial writes are not supported; send the whole value without Content-Range";
        return Err(ApiError::new(StatusCode::BAD_REQUEST, text));
    }
    let KeyParams { keys, replicas, timeout, ttl, database } = KeyParams::parse_for_put(target)?;
    // If the request has several keys, use the first, as the k8s-gossipcar API that `/map` emulates does.
    let key = parse_key(database, keys.first().ok_or_else(|| ApiError::invalid(MISSING_KEY_MESSAGE))?)?;
    Generation::from_head(value).is_none().ok_or(WriteError::ReservedValue)?;
    let mut node = api.local_store.node();
    if is_conditional(head) && node.may_have_peers() {
        let write = ConditionalWrite::new(head, vec![key.into_owned()], value, ttl);
        return Ok(DeferredResponse::Primary { write, replicas, deadline: write_deadline(timeout) }.into());
    }
    check_preconditions(&node, head, &key)?;
    if let Some(imported) = import_part(&mut node, api.local_store.now(), &key, value) {
        drop(node);
        api.local_store.on_node_changed();
        imported?;
        reply.write_empty(StatusCode::NO_CONTENT);
        return Ok(HandlerOutcome::Complete);
    }
    let written = node.put_with_ttl(api.local_store.now(), &key, value, WriteCondition::Always, ttl);
    drop(node);
    api.local_store.on_node_changed();
    let written = written?;
    let status = if written.created { StatusCode::CREATED } else { StatusCode::NO_CONTENT };
    let etag = Some(written.client_visible_version);
    reply.etag_version = etag;
    if let Some(replicas) = replicas {
        let deadline = write_deadline(timeout);
        let waits = vec![WriteWait::new(api.local_store.now(), &key, written, replicas)];
        return Ok(DeferredResponse::Replication { waits, etag, status, deadline }.into());
    }
    reply.write_empty(status);
    Ok(HandlerOutcome::Complete)
}

/// Drops the cached value that a PUT would have replaced, if its body were not too large to read.
pub(super) fn invalidate_oversized(local: &LocalStore, head: &RequestHead) {
    let target = RequestTarget::parse(head.path());
    if (head.method(), target.path) == (b"PUT", b"/map")
        && let Ok(KeyParams { keys, database, .. }) = KeyParams::parse_for_put(target)
        && let Some(Ok(key)) = keys.first().map(|key| parse_key(database, key))
    {
        local.node().invalidate_cached_value(local.now(), &key);
        local.on_node_changed();
    }
}

/// Adds the body, or 1, to a counter, and responds with the total. `ttl` applies unless the key has one.
pub(super) fn handle_increment(
    api: &ApiServer,
    target: RequestTarget<'_>,
    body: &[u8],
    reply: &mut ResponseWriter<'_>,
) -> HandlerResult {
    let amount = if body.is_empty() { Some(1) } else { gossip::parse_integer(body.trim_ascii()) };
    let KeyParams { keys, replicas, timeout, ttl, .. } = KeyParams::parse(target)?;
    let ([key], None, None, Some(amount)) = (keys.as_slice(), replicas, timeout, amount) else {
        let text = "specify ?k=KEY once, optionally with a ttl, and send an integer or an empty body";
        return Err(ApiError::invalid(text));
    };
    let key = key.as_bytes();
    let now = api.local_store.now();
    let mut node = api.local_store.node();
    let total =
        node.increment(now, key, amount).and_then(|total| match (ttl, node.remaining_ttl(now, key)) {
            (Some(_), None) => node.set_ttl(now, key, ttl).map(|()| total),
            _ => Ok(total),
        });
    drop(node);
    api.local_store.on_node_changed();
    reply.write_text(StatusCode::OK, total?);
    Ok(HandlerOutcome::Complete)
}

/// Deletes the keys, and responds with 204 if at least one existed.
pub(super) fn handle_delete(
    api: &ApiServer,
    target: RequestTarget<'_>,
    head: &RequestHead,
    reply: &mut ResponseWriter<'_>,
) -> HandlerResult {
    let KeyParams { keys, replicas, timeout, ttl, .. } = KeyParams::parse(target)?;
    ttl.is_none().ok_or_else(|| ApiError::invalid("DELETE does not support ttl; remove it"))?;
    if keys.is_empty() {
        return Err(ApiError::invalid(MISSING_KEY_MESSAGE));
    }
    let mut node = api.local_store.node();
    if is_conditional(head) && node.may_have_peers() {
        let keys = keys.into_iter().map(|key| key.into_owned().into_bytes()).collect();
        let write = ConditionalWrite::new(head, keys, &[], None);
        return Ok(DeferredResponse::Primary { write, replicas, deadline: write_deadline(timeout) }.into());
    }
    keys.iter().try_for_each(|key| check_preconditions(&node, head, key.as_bytes()))?;
    let now = api.local_store.now();
    let existed = keys.iter().any(|key| node.get(key.as_bytes()).is_some());
    let status = if existed { StatusCode::NO_CONTENT } else { StatusCode::NOT_FOUND };
    let mut waits = Vec::new();
    let deleted = keys.iter().try_for_each(|key| {
        let receipt = node.delete(now, key.as_bytes(), WriteCondition::Always)?;
        if let Some((receipt, replicas)) = receipt.zip(replicas) {
            waits.push(WriteWait::new(now, key.as_bytes(), receipt, replicas));
        }
        Ok::<_, WriteError>(())
    });
    drop(node);
    api.local_store.on_node_changed();
    deleted?;
    if !waits.is_empty() {
        let deadline = write_deadline(timeout);
        return Ok(DeferredResponse::Replication { waits, etag: None, status, deadline }.into());
    }
    write_outcome(status, reply);
    Ok(HandlerOutcome::Complete)
}

/// Writes the response to a PUT or DELETE that the store has accepted.
pub(super) fn write_outcome(status: StatusCode, reply: &mut ResponseWriter<'_>) {
    match status {
        StatusCode::NOT_FOUND => reply.write_text(status, "none of the keys exist; nothing to delete"),
        _ => reply.write_empty(status),
    }
}

fn check_preconditions(node: &Node, head: &RequestHead, key: &[u8]) -> Result<(), ApiError> {
    let text = "the key's current version does not satisfy the precondition; read it again before retrying";
    match evaluate_preconditions(head, node.get(key).map(|value| value.version)) {
        Precondition::Passed => Ok(()),
        _ => Err(ApiError::new(StatusCode::PRECONDITION_FAILED, text)),
    }
}

fn write_deadline(timeout: Option<Duration>) -> Instant {
    Instant::now() + timeout.unwrap_or(DEFAULT_REPLICATION_TIMEOUT)
}

pub(super) fn write_value(
    node: &Node,
    key: &str,
    value: Option<VersionedValue<'_>>,
    reply: &mut ResponseWriter<'_>,
) {
    match value {
        Some(value) => {
            reply.etag_version = Some(value.version);
            reply.write_head(StatusCode::OK, OCTET_STREAM, value.bytes.len());
            if !reply.omit_body {
                reply.out.push_value(node, key.as_bytes(), value.bytes);
            }
        }
        None => reply.write_text(StatusCode::NOT_FOUND, "key not found; create it with PUT"),
    }
}

impl<'a> KeyParams<'a> {
    fn parse(target: RequestTarget<'a>) -> Result<Self, ParameterError> {
        match Self::parse_for_put(target) {
            Ok(Self { database: Some(_), .. }) => Err(ParameterError::Unknown("database".to_owned())),
            other => other,
        }
    }

    fn parse_for_put(target: RequestTarget<'a>) -> Result<Self, ParameterError> {
        let mut params = Self::default();
        for parameter in target.parameters() {
            let (name, value) = parameter?;
            match &*name {
                "k" => params.keys.push(value),
                "wait" if value == "all" => params.replicas = Some(Replicas::All),
                "wait" => {
                    let count =
                        value.parse().ok().filter(|count| (1..=MAX_REPLICAS_TO_WAIT_FOR).contains(count));
                    let expected = "a number of peers, from 1 to 1000, or all";
                    let invalid = || ParameterError::invalid("wait", &value, expected);
                    params.replicas = Some(Replicas::AtLeast(count.ok_or_else(invalid)?));
                }
                "timeout" => params.timeout = Some(parse_timeout(&value)?),
                "database" => params.database = Some(parse_database(&value)?),
                "ttl" => params.ttl = Some(parse_ttl(&value)?),
                _ => return Err(ParameterError::Unknown(name.into_owned())),
            }
        }
        Ok(params)
    }
}

/// Parses the `ttl` parameter: the time until a value expires unless it is written again.
fn parse_ttl(value: &str) -> Result<Duration, ParameterError> {
    let duration = value.parse().ok().map(crds::units::Duration::as_std);
    let duration = duration.filter(|duration| *duration >= MIN_TTL);
    duration.ok_or_else(|| ParameterError::invalid("ttl", value, "a duration of at least 1s, such as 30s"))
}
