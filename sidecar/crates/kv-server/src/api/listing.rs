//! The JSON endpoints `/keys`, `/changes` and `/status`.

use std::{borrow::Cow, io, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use gossip::{Generation, KeyInfo, Node, Now, PinnedValue};
use http::StatusCode;
use serde::Serialize;
use tokio::time::Instant;

use super::{
    ApiServer, HandlerOutcome, HandlerResult,
    deferred::DeferredResponse,
    encoded_keys::{format_key, parse_bound, parse_database},
    output::{MAX_BATCH_BYTES, read_pinned},
    redis::export_part,
    reply::{APPLICATION_JSON, ResponseWriter},
    target::{ParameterError, RequestTarget, parse_timeout},
};

/// Number of entries per response if the request does not specify a limit.
const DEFAULT_PAGE_SIZE: usize = 1_000;
const MAX_PAGE_SIZE: usize = 10_000;

/// Maximum size of the entries in a `/changes` response.
const MAX_CHANGES_BYTES: usize = 60 * 1024;

/// Long-poll timeout if the request does not specify one.
const DEFAULT_WATCH_TIMEOUT: Duration = Duration::from_secs(30);

/// Number of keys that a listing takes from the store at a time.
const KEYS_PER_LOOKUP: usize = 32;

/// A page with values ends once it has reached this size.
const MAX_VALUES_PAGE_BYTES: usize = 6 << 20;

/// Bytes of a value that are encoded at a time. A multiple of three needs no padding.
const VALUE_SLICE_BYTES: usize = 3 * 4096;

/// In a listing's cursor, this separates the key of a large hash from the cursor of its next part.
const PART_SEPARATOR: &[u8] = b"\0part\0";

/// A `/keys` response, which is serialized in parts as the client reads it.
#[derive(Default)]
pub(super) struct KeyStream {
    prefix: Vec<u8>,
    after: Option<Vec<u8>>,
    limit: usize,
    listed_count: usize,
    includes_values: bool,
    /// A value that is partly written, and the offset at which it continues.
    unfinished_value: Option<(PinnedValue, usize)>,
    sent_bytes: usize,
    pub(super) is_complete: bool,
}

impl KeyStream {
    pub(super) fn next_part(&mut self, api: &ApiServer) -> io::Result<Vec<u8>> {
        self.serialize_part(api).inspect(|part| self.sent_bytes += part.len())
    }

    fn serialize_part(&mut self, api: &ApiServer) -> io::Result<Vec<u8>> {
        let node = api.local_store.node();
        let now = api.local_store.now();
        let mut part = if self.sent_bytes == 0 { br#"{"keys":["#.to_vec() } else { Vec::new() };
        'pages: loop {
            if !self.finish_value(&node, &mut part)? {
                return Ok(part);
            }
            if self.includes_values && self.sent_bytes >= MAX_VALUES_PAGE_BYTES {
                self.limit = self.listed_count;
            }
            let hash_part = self.next_hash_part(&node);
            let is_inside_hash = hash_part.is_some();
            if let Some((key, value, next)) = hash_part.filter(|_| self.listed_count < self.limit) {
                if part.len() >= MAX_BATCH_BYTES {
                    return Ok(part);
                }
                self.begin_entry(&node, now, &key, &mut part)?;
                part.extend([BASE64_STANDARD.encode(value).as_bytes(), b"\"}"].concat());
                self.after = Some(if next == 0 { key.key } else { part_cursor(&key.key, next) });
                continue;
            }
            let count = KEYS_PER_LOOKUP.min(self.limit - self.listed_count);
            let mut page = node.list_keys(&self.prefix, self.after.as_deref(), count);
            if is_inside_hash {
                page.next_cursor.clone_from(&self.after);
            }
            for key in page.keys {
                if part.len() >= MAX_BATCH_BYTES {
                    return Ok(part);
                }
                if self.includes_values
                    && node.get(&key.key).is_some_and(|value| Generation::from_head(value.bytes).is_some())
                {
                    self.after = Some(part_cursor(&key.key, 0));
                    continue 'pages;
                }
                self.begin_entry(&node, now, &key, &mut part)?;
                let key = self.after.insert(key.key);
                if self.includes_values {
                    self.unfinished_value = node.pin(key).map(|pin| (pin, 0));
                    if !self.finish_value(&node, &mut part)? {
                        return Ok(part);
                    }
                }
            }
            self.is_complete = page.next_cursor.is_none() || self.listed_count == self.limit;
            if self.is_complete {
                part.push(b']');
                if let Some(next) = page.next_cursor {
                    part.extend_from_slice(br#","next":"#);
                    serde_json::to_writer(&mut part, &format_key(&next))?;
                }
                part.extend_from_slice(b"}\n");
                return Ok(part);
            }
        }
    }

    /// Writes an entry. If it includes a value, that is left open.
    fn begin_entry(&mut self, node: &Node, now: Now, key: &KeyInfo, part: &mut Vec<u8>) -> io::Result<()> {
        if self.listed_count > 0 {
            part.push(b',');
        }
        let ttl = node.remaining_ttl(now, &key.key);
        let entry = KeyJson {
            key: format_key(&key.key),
            size: key.size,
            version: key.version.to_string(),
            ttl: ttl.map(|ttl| ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0)),
        };
        serde_json::to_writer(&mut *part, &entry)?;
        self.listed_count += 1;
        if self.includes_values {
            // Reopen the entry's object.
            part.pop();
            part.extend_from_slice(br#","value":""#);
        }
        Ok(())
    }

    /// Returns the next part of the large hash that is being listed, if any, and the cursor of the part after that.
    fn next_hash_part(&self, node: &Node) -> Option<(KeyInfo, Vec<u8>, u64)> {
        let after =
            self.after.as_deref().filter(|after| self.includes_values && after.starts_with(&self.prefix))?;
        let (key, cursor) = after.split_at(memchr::memmem::rfind(after, PART_SEPARATOR)?);
        let cursor = str::from_utf8(&cursor[PART_SEPARATOR.len()..]).ok()?.parse().ok()?;
        let (value, next) = export_part(node, key, cursor)?;
        Some((KeyInfo { key: key.to_vec(), version: node.get(key)?.version, size: value.len() }, value, next))
    }

    /// Continues the unfinished value, if any. Returns `false` if the part fills up first.
    fn finish_value(&mut self, node: &Node, part: &mut Vec<u8>) -> io::Result<bool> {
        let Some((pin, offset)) = &mut self.unfinished_value else { return Ok(true) };
        for slice in read_pinned(node, pin)?[*offset..].chunks(VALUE_SLICE_BYTES) {
            if part.len() >= MAX_BATCH_BYTES {
                return Ok(false);
            }
            part.extend_from_slice(BASE64_STANDARD.encode(slice).as_bytes());
            *offset += slice.len();
        }
        part.extend_from_slice(b"\"}");
        self.unfinished_value = None;
        Ok(true)
    }
}

fn part_cursor(key: &[u8], cursor: u64) -> Vec<u8> {
    [key, PART_SEPARATOR, cursor.to_string().as_bytes()].concat()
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

pub(super) fn handle_keys(target: RequestTarget<'_>) -> HandlerResult {
    let mut prefix = Cow::default();
    let mut after = None;
    let mut database = None;
    let mut includes_values = false;
    let mut limit = DEFAULT_PAGE_SIZE;
    for parameter in target.parameters() {
        let (name, value) = parameter?;
        match &*name {
            "prefix" => prefix = value,
            "after" => after = Some(value),
            "database" => database = Some(parse_database(&value)?),
            "values" => {
                includes_values =
                    value.parse().map_err(|_| ParameterError::invalid("values", &value, "true or false"))?;
            }
            "limit" => limit = parse_limit(&value)?,
            _ => return Err(ParameterError::Unknown(name.into_owned()).into()),
        }
    }
    let prefix = parse_bound(database, &prefix)?;
    let after = after.map(|after| parse_bound(database, &after)).transpose()?;
    Ok(HandlerOutcome::Keys(KeyStream { prefix, after, limit, includes_values, ..KeyStream::default() }))
}

/// Handles `/changes`. With an `after` parameter, waits until a key changes after that revision and responds
/// with the changes. Without one, responds immediately with the current revision.
pub(super) fn handle_changes(
    api: &ApiServer,
    target: RequestTarget<'_>,
    reply: &mut ResponseWriter<'_>,
) -> HandlerResult {
    let mut prefix = Cow::default();
    let mut since = None;
    let mut wait_timeout = DEFAULT_WATCH_TIMEOUT;
    for parameter in target.parameters() {
        let (name, value) = parameter?;
        match &*name {
            "prefix" => prefix = value,
            "after" => since = Some(parse_revision(&value)?),
            "timeout" => wait_timeout = parse_timeout(&value)?,
            _ => return Err(ParameterError::Unknown(name.into_owned()).into()),
        }
    }
    api.local_store.node().watch_prefix(api.local_store.now(), prefix.as_bytes());
    let Some(since) = since else {
        let revision = api.local_store.node().revision();
        write_json(&ChangesResponse { revision, changes: Vec::new() }, reply);
        return Ok(HandlerOutcome::Complete);
    };
    let deadline = Instant::now() + wait_timeout;
    Ok(DeferredResponse::Changes { since, prefix: prefix.into_owned(), deadline }.into())
}

pub(super) fn handle_status(api: &ApiServer, reply: &mut ResponseWriter<'_>) {
    // Refresh the status, because the last periodic update may predate the latest write.
    api.local_store.publish_status();
    write_json(&*api.local_store.stats.status(), reply);
}

/// Writes as many changes as fit into [`MAX_CHANGES_BYTES`]. The client's next request returns the rest.
pub(super) fn write_changes(node: &Node, since: u64, prefix: &str, reply: &mut ResponseWriter<'_>) {
    let mut limit = DEFAULT_PAGE_SIZE;
    loop {
        let changes = match node.changes(since, prefix.as_bytes(), limit) {
            Ok(changes) => changes,
            Err(error) => return reply.write_text(StatusCode::GONE, error),
        };
        let entries = changes.changes.iter().map(|change| ChangeJson {
            key: String::from_utf8_lossy(&change.key),
            version: change.version.map(|version| version.to_string()),
        });
        let mut size = 0;
        let entries = entries.take_while(|entry| {
            size += serde_json::to_vec(entry).map_or(0, |json| json.len());
            size <= MAX_CHANGES_BYTES
        });
        let entries: Vec<_> = entries.collect();
        if entries.len() == changes.changes.len() {
            return write_json(&ChangesResponse { revision: changes.revision, changes: entries }, reply);
        }
        limit = entries.len();
    }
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
    let limit = value.parse().ok().filter(|limit| (1..=MAX_PAGE_SIZE).contains(limit));
    limit.ok_or_else(|| ParameterError::invalid("limit", value, "a number from 1 to 10000"))
}

fn parse_revision(value: &str) -> Result<u64, ParameterError> {
    value
        .parse()
        .map_err(|_| ParameterError::invalid("after", value, "the revision of the previous response"))
}
