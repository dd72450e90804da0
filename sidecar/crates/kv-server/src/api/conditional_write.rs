//! A PUT or DELETE with a precondition, in a store with peers. The primary checks and applies it.

use std::time::Duration;

use gossip::{Node, Now, OrderError, Version, WriteCondition, WriteError};
use http::StatusCode;
use sidecar_http_types::message::RequestHead;

use super::{
    conditions::{CONDITION_HEADERS, Precondition, evaluate_preconditions},
    reply::status_for_error,
    words::{self, Words},
};
use crate::local::LocalStore;

pub(super) const REQUEST_KIND: &[u8] = b"http";

pub(super) struct ConditionalWrite {
    pub(super) keys: Vec<Vec<u8>>,
    request: Vec<u8>,
}

pub(super) struct Outcome {
    pub(super) status: StatusCode,
    pub(super) etag: Option<Version>,
    pub(super) error: Option<String>,
}

impl ConditionalWrite {
    /// Prepares a DELETE or a PUT, depending on the method in `head`.
    pub(super) fn new(head: &RequestHead, keys: Vec<Vec<u8>>, value: &[u8], ttl: Option<Duration>) -> Self {
        let mut conditions = [head.method(), b" / HTTP/1.0\r\n"].concat();
        for name in CONDITION_HEADERS {
            for value in head.fields.get_all(name) {
                conditions.extend([name.as_bytes(), b": ", value, b"\r\n"].concat());
            }
        }
        conditions.extend(b"Content-Length: 0\r\n\r\n");
        let ttl_millis = ttl.map_or(0, |ttl| ttl.as_millis() as u64).to_le_bytes();
        let request = words::encode([REQUEST_KIND, &conditions, &words::encode(&keys), value, &ttl_millis]);
        Self { keys, request }
    }

    pub(super) async fn submit(&mut self, local: &LocalStore) -> Outcome {
        let reply = local.submit(std::mem::take(&mut self.request), true).await;
        let outcome =
            reply.and_then(|reply| Outcome::decode(&reply).ok_or(OrderError::NotRun { primary: None }));
        outcome.unwrap_or_else(|error| {
            let (status, remedy) = match error {
                OrderError::NotRun { .. } => (StatusCode::SERVICE_UNAVAILABLE, "retry"),
                OrderError::Unknown { .. } => (StatusCode::GATEWAY_TIMEOUT, "read the key before retrying"),
            };
            Outcome {
                status,
                etag: None,
                error: Some(format!("{error}; {remedy}, and check `sidecar kv status`")),
            }
        })
    }
}

impl Outcome {
    fn decode(reply: &[u8]) -> Option<Self> {
        let mut words = Words(reply);
        let status = StatusCode::from_u16(u16::from_le_bytes(words.next_array()?)).ok()?;
        let etag = str::from_utf8(words.next()?).ok()?.parse().ok();
        let error = words.next().filter(|text| !text.is_empty());
        Some(Self { status, etag, error: error.map(|text| String::from_utf8_lossy(text).into_owned()) })
    }
}

/// Runs a request on the primary. Returns `None` if it is malformed.
pub(super) fn execute(node: &mut Node, now: Now, mut request: Words<'_>) -> Option<Vec<u8>> {
    let mut head = RequestHead::default();
    head.parse(request.next()?).ok()??;
    let mut keys = request.next_list()?;
    let value = request.next()?;
    let ttl =
        Some(Duration::from_millis(u64::from_le_bytes(request.next_array()?))).filter(|ttl| !ttl.is_zero());
    let mut versions = keys.map(|key| node.get(key).map(|value| value.version));
    let written = if versions.any(|version| evaluate_preconditions(&head, version) != Precondition::Passed) {
        Err(WriteError::ConditionFailed { current: None })
    } else if head.method() == b"PUT" {
        node.put_with_ttl(now, keys.next()?, value, WriteCondition::Always, ttl).map(|written| {
            let status = if written.created { StatusCode::CREATED } else { StatusCode::NO_CONTENT };
            (status, written.client_visible_version.to_string())
        })
    } else {
        let existed = { keys }.any(|key| node.get(key).is_some());
        let status = if existed { StatusCode::NO_CONTENT } else { StatusCode::NOT_FOUND };
        let deleted = keys.try_for_each(|key| node.delete(now, key, WriteCondition::Always).map(drop));
        deleted.map(|()| (status, String::new()))
    };
    let (status, etag, error) = match written {
        Ok((status, etag)) => (status, etag, String::new()),
        Err(error) => (status_for_error(&error), String::new(), error.to_string()),
    };
    Some(words::encode([&status.as_u16().to_le_bytes()[..], etag.as_bytes(), error.as_bytes()]))
}
