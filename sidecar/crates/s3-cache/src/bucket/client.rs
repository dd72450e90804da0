//! The S3 operations used by the cache. Each is a single request, and its errors suggest a remedy.

use std::{ops::Range, sync::OnceLock, time::Duration};

use aws_sdk_s3::{
    Client,
    config::http::HttpResponse,
    error::ProvideErrorMetadata,
    operation::put_object::builders::PutObjectFluentBuilder,
    primitives::{ByteStream, SdkBody},
    types::Object as ListedObject,
};
use bytes::Bytes;
use crds::config::Cache;
use http_body_util::Limited;
use tokio::time::timeout;

use super::{
    connect::{self, ResponseInterceptor},
    extents::PieceName,
    format::MasterEncryptionKey,
    index::{self, ObjectIndex},
    keys::StoreSecrets,
};
use crate::{CacheKey, Result, StoreError, error::root_cause};

/// Timeout for requests that no client is waiting for.
const BACKGROUND_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Size limit for list and error responses. A page of 1,000 keys fits.
const MAX_RESPONSE_BYTES: usize = 4 << 20;
/// The idle timeout of a response body is four times the first-byte timeout, clamped to these bounds.
const BODY_IDLE_TIMEOUT_BOUNDS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(5));

const PRECONDITION_FAILED: &str = "PreconditionFailed";
const WRITE_CONFLICT: &str = "ConditionalRequestConflict";

/// A bucket client that uses the current credentials.
pub(super) struct Bucket {
    client: Client,
    name: String,
    pub(super) encryption_key: MasterEncryptionKey,
    /// Key prefix of all cached data in the bucket.
    pub(super) data_prefix: String,
    /// Key prefix used by earlier releases, which had a different format.
    pub(super) legacy_prefix: String,
    /// Key prefix of the metadata objects through which sidecars coordinate.
    metadata_prefix: String,
    /// Set once a conditional write has shown which form the store accepts.
    if_match_form: OnceLock<IfMatchForm>,
}

/// The form in which a store accepts an ETag in the `If-Match` header of a write.
#[derive(Debug, Clone, Copy)]
enum IfMatchForm {
    Quoted,
    /// Without quotes, as some versions of Ceph's gateway require.
    Bare,
    /// The store rejects both forms, so writes are unconditional.
    Unsupported,
}

/// The last path segment of the S3 key under which an object's index is stored. The object's data is stored
/// under hex names, so the index is always listed after it.
pub(super) const INDEX_SUFFIX: &str = "index";

/// A `GetObject` response whose body is still streaming.
pub(super) struct Download {
    revision: ObjectRevision,
    body: ByteStream,
    unread_chunk: Bytes,
    idle_timeout: Duration,
}

/// Identifies the revision of an object that was read.
pub(super) struct ObjectRevision {
    pub(super) etag: String,
    /// Last-modified time in Unix seconds.
    pub(super) modified: i64,
}

/// One entry of a bucket listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ListEntry {
    pub(super) name: String,
    pub(super) size: u64,
    /// Last-modified time in Unix seconds.
    pub(super) modified: i64,
}

/// One page of a bucket listing.
pub(super) struct ListPage {
    pub(super) objects: Vec<ListEntry>,
    pub(super) continuation_token: Option<String>,
}

/// Precondition of a write.
#[derive(Debug, Clone, Copy)]
pub(super) enum PutCondition<'a> {
    Always,
    IfAbsent,
    /// The object must still have this ETag.
    IfMatch(&'a str),
}

impl Bucket {
    pub(super) fn new(settings: &Cache, keys: &StoreSecrets) -> Self {
        let encryption_key = keys.master_encryption_key();
        let prefix = format!("{}/v2/{}", settings.name, encryption_key.id);
        let legacy_prefix = format!("{}/v1/{}", settings.name, encryption_key.id);
        Self {
            client: connect::store_client(settings, keys),
            name: settings.settings.bucket_name().to_owned(),
            encryption_key,
            data_prefix: format!("{prefix}/"),
            legacy_prefix,
            metadata_prefix: format!("{prefix}-janitor/"),
            if_match_form: OnceLock::new(),
        }
    }

    pub(super) fn index_path(&self, key: CacheKey) -> String {
        format!("{}{key}/{INDEX_SUFFIX}", self.data_prefix)
    }

    pub(super) fn piece_path(&self, key: CacheKey, piece: &PieceName) -> String {
        format!("{}{key}/{}", self.data_prefix, hex::encode(piece))
    }

    pub(super) fn metadata_path(&self, name: &str) -> String {
        format!("{}{name}", self.metadata_prefix)
    }

    /// Starts downloading an object or a range of it. Returns `None` if the object or the range does not
    /// exist.
    pub(super) async fn get(
        &self,
        object: &str,
        range: Option<Range<u64>>,
        first_byte_timeout: Duration,
    ) -> Result<Option<Download>> {
        let range = range.map(|range| format!("bytes={}-{}", range.start, range.end.saturating_sub(1)));
        let request = self.client.get_object().bucket(&self.name).key(object).set_range(range);
        let request = request.customize().interceptor(ResponseInterceptor(limit_error_body)).send();
        let output = match timeout(first_byte_timeout, request)
            .await
            .map_err(|_| StoreError::TimedOut(first_byte_timeout))?
        {
            Ok(output) => output,
            Err(error) if matches!(error.code(), Some("NoSuchKey" | "InvalidRange")) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let Some(etag) = output.e_tag else { return Err(missing_etag_error()) };
        let modified = output.last_modified.map_or(0, |time| time.secs());
        let idle_timeout =
            (first_byte_timeout * 4).clamp(BODY_IDLE_TIMEOUT_BOUNDS.0, BODY_IDLE_TIMEOUT_BOUNDS.1);
        let revision = ObjectRevision { etag, modified };
        Ok(Some(Download { revision, body: output.body, unread_chunk: Bytes::new(), idle_timeout }))
    }

    /// Uploads an object of known length. There is no timeout: the body is copied from a response that a
    /// client is downloading, so a slow client makes the upload slow too.
    pub(super) async fn put(&self, object: &str, body: ByteStream, length: u64) -> Result<()> {
        let put = self.client.put_object().bucket(&self.name).key(object).body(body);
        put_unsigned_payload(put.content_length(length.try_into().unwrap_or(i64::MAX))).await
    }

    /// Writes a small object. Returns `false` if the precondition fails.
    pub(super) async fn put_small_object(
        &self,
        object: &str,
        content: Vec<u8>,
        condition: PutCondition<'_>,
    ) -> Result<bool> {
        let PutCondition::IfMatch(etag) = condition else {
            return self.put_once(object, content, condition).await;
        };
        match self.if_match_form.get() {
            Some(form) => self.put_once(object, content, form.condition(etag)).await,
            None => self.put_and_detect_if_match_form(object, content, etag).await,
        }
    }

    /// Tries each form of `If-Match` for as long as the object keeps its ETag, and remembers the one that works.
    async fn put_and_detect_if_match_form(&self, object: &str, content: Vec<u8>, etag: &str) -> Result<bool> {
        for form in [IfMatchForm::Quoted, IfMatchForm::Bare, IfMatchForm::Unsupported] {
            if self.put_once(object, content.clone(), form.condition(etag)).await? {
                if self.if_match_form.set(form).is_ok() && matches!(form, IfMatchForm::Unsupported) {
                    tracing::warn!(
                        bucket = self.name,
                        "the cache store rejects If-Match for unchanged objects, so writes are unconditional and \
                         concurrent ones can cost cache hits; upgrade the store"
                    );
                }
                return Ok(true);
            }
            let current = self.get(object, None, BACKGROUND_REQUEST_TIMEOUT).await?;
            if current.is_none_or(|current| current.revision.etag != etag) {
                break;
            }
        }
        Ok(false)
    }

    async fn put_once(&self, object: &str, content: Vec<u8>, condition: PutCondition<'_>) -> Result<bool> {
        let put = self.client.put_object().bucket(&self.name).key(object).body(content.into());
        let put = match condition {
            PutCondition::Always => put,
            PutCondition::IfAbsent => put.if_none_match("*"),
            PutCondition::IfMatch(etag) => put.if_match(etag),
        };
        // Detection must fail on a conflict: the other write has not finished, so the ETag would not show it yet.
        let is_detecting =
            || matches!(condition, PutCondition::IfMatch(_)) && self.if_match_form.get().is_none();
        match with_background_timeout(put_unsigned_payload(put)).await? {
            Err(StoreError::Failed { code, .. }) if code == PRECONDITION_FAILED => Ok(false),
            Err(StoreError::Failed { code, .. }) if code == WRITE_CONFLICT && !is_detecting() => Ok(false),
            written => written.map(|()| true),
        }
    }

    /// Reads a small object, truncated to `max_bytes`, and returns it with its ETag.
    pub(super) async fn get_small_object(
        &self,
        object: &str,
        max_bytes: usize,
    ) -> Result<Option<(Vec<u8>, String)>> {
        let Some(mut download) = self.get(object, None, BACKGROUND_REQUEST_TIMEOUT).await? else {
            return Ok(None);
        };
        Ok(Some((download.read_up_to(max_bytes).await?, download.revision.etag)))
    }

    /// Reads an object's index and its revision. The outer `None` means that there is no index, the inner one
    /// that it is corrupt.
    pub(super) async fn read_index(
        &self,
        key: CacheKey,
    ) -> Result<Option<(Option<ObjectIndex>, ObjectRevision)>> {
        match self.get(&self.index_path(key), None, BACKGROUND_REQUEST_TIMEOUT).await? {
            Some(object) => self.decode_index(key, object).await.map(Some),
            None => Ok(None),
        }
    }

    pub(super) async fn decode_index(
        &self,
        key: CacheKey,
        mut download: Download,
    ) -> Result<(Option<ObjectIndex>, ObjectRevision)> {
        // Ask for one byte more than the maximum to reach EOF, so that the connection can be reused.
        let bytes = download.read_up_to(index::MAX_INDEX_BYTES + 1).await?;
        Ok((ObjectIndex::decode(&bytes, &self.encryption_key, key), download.revision))
    }

    pub(super) async fn delete(&self, object: &str) -> Result<()> {
        with_background_timeout(
            self.client
                .delete_object()
                .bucket(&self.name)
                .key(object)
                .customize()
                .interceptor(ResponseInterceptor(limit_body))
                .send(),
        )
        .await??;
        Ok(())
    }

    /// Lists up to 1,000 objects under `prefix`.
    pub(super) async fn list(&self, prefix: &str, continuation_token: Option<String>) -> Result<ListPage> {
        let list = self.client.list_objects_v2().bucket(&self.name).prefix(prefix);
        let page = with_background_timeout(
            list.set_continuation_token(continuation_token)
                .customize()
                .interceptor(ResponseInterceptor(limit_body))
                .send(),
        )
        .await??;
        let objects = page.contents.unwrap_or_default().into_iter().filter_map(to_list_entry).collect();
        Ok(ListPage { objects, continuation_token: page.next_continuation_token })
    }
}

impl IfMatchForm {
    fn condition(self, etag: &str) -> PutCondition<'_> {
        match self {
            Self::Quoted => PutCondition::IfMatch(etag),
            Self::Bare => PutCondition::IfMatch(etag.trim_matches('"')),
            Self::Unsupported => PutCondition::Always,
        }
    }
}

impl Download {
    /// Reads the next `length` bytes of the body, or fewer at EOF.
    pub(super) async fn read_up_to(&mut self, length: usize) -> Result<Vec<u8>> {
        let mut buffer = Vec::with_capacity(length);
        while buffer.len() < length {
            if self.unread_chunk.is_empty() {
                let next = timeout(self.idle_timeout, self.body.next()).await;
                match next.map_err(|_| StoreError::TimedOut(self.idle_timeout))? {
                    Some(Ok(chunk)) => self.unread_chunk = chunk,
                    Some(Err(error)) => return Err(StoreError::Interrupted(root_cause(&error))),
                    None => break,
                }
            }
            let part = self.unread_chunk.split_to(self.unread_chunk.len().min(length - buffer.len()));
            buffer.extend_from_slice(&part);
        }
        Ok(buffer)
    }
}

/// Sends a `PutObject` without payload signing, which saves hashing the body. The cache's own encryption
/// already protects its integrity.
async fn put_unsigned_payload(put: PutObjectFluentBuilder) -> Result<()> {
    match put.customize().disable_payload_signing().interceptor(ResponseInterceptor(limit_body)).send().await
    {
        Ok(output) if output.e_tag.is_some() => Ok(()),
        Ok(_) => Err(missing_etag_error()),
        Err(error) => Err(match error.code() {
            Some(code @ PRECONDITION_FAILED) => StoreError::Failed { status: 412, code: code.to_owned() },
            Some(code @ WRITE_CONFLICT) => StoreError::Failed { status: 409, code: code.to_owned() },
            _ => error.into(),
        }),
    }
}

/// Limits the size of a response that the SDK buffers in memory.
fn limit_body(response: &mut HttpResponse) {
    let body = Limited::new(response.take_body(), MAX_RESPONSE_BYTES);
    *response.body_mut() = SdkBody::from_body_1_x(body);
}

fn limit_error_body(response: &mut HttpResponse) {
    if !response.status().is_success() {
        limit_body(response);
    }
}

fn missing_etag_error() -> StoreError {
    StoreError::InvalidResponse("missing ETag".to_owned())
}

fn to_list_entry(object: ListedObject) -> Option<ListEntry> {
    let size = object.size.and_then(|size| size.try_into().ok()).unwrap_or(0);
    Some(ListEntry { name: object.key?, size, modified: object.last_modified.map_or(0, |time| time.secs()) })
}

async fn with_background_timeout<T>(request: impl Future<Output = T>) -> Result<T> {
    timeout(BACKGROUND_REQUEST_TIMEOUT, request)
        .await
        .map_err(|_| StoreError::TimedOut(BACKGROUND_REQUEST_TIMEOUT))
}
