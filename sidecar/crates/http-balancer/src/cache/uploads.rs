//! Keeps uploads on the disk, for a pod that has been seen to read its own.
//!
//! An upload's response does not say which headers a read will have, so its bytes are not a cached version. They are
//! stored under random keys, and stand in for the origin's body once the origin has confirmed their ETag to a reader.

use std::sync::Arc;

use crds::config::KmsObjectPolicy;
use quick_cache::sync::Cache as Map;
use sidecar_http_types::message::{ChunkParser, ChunkSegment, Framing, HeaderFields, RequestHead};
use sidecar_s3_cache::{CacheKey, DiskFill};

use super::{HttpCacheLayer, body::BodyPrefix, control::CacheControl, stripes::parse_header, xml};
use crate::{sign::hash_bucket, stream::BodyTap};

const MAX_UPLOADS: usize = 4096;
const MAX_PARTS: usize = 10_000;
const MAX_BUCKETS: usize = 256;
/// After a read of an upload, further ones may take this share of the disk's capacity before the next is read.
const CAPACITY_SHARE: u64 = 8;
/// This is enough for the list of 10,000 parts with their checksums.
pub(super) const MAX_COMPLETION_BYTES: usize = 2 << 20;

#[derive(derive_ctor::ctor)]
pub(super) struct Uploads {
    /// The objects that were uploaded recently. One that was not kept has no parts.
    #[ctor(expr(Map::new(MAX_UPLOADS)))]
    objects: Map<CacheKey, Arc<Upload>>,
    /// The objects of multipart uploads that may be stored.
    #[ctor(expr(Map::new(MAX_UPLOADS)))]
    started: Map<CacheKey, ()>,
    #[ctor(expr(Map::new(MAX_PARTS)))]
    parts: Map<(CacheKey, String), StoredPart>,
    /// The bytes that may still be kept for each bucket.
    #[ctor(expr(Map::new(MAX_BUCKETS)))]
    credits: Map<u64, u64>,
}

pub(super) struct Upload {
    pub(super) etag: String,
    pub(super) parts: Vec<StoredPart>,
}

/// The key of a request's body on the disk, and its length.
pub(super) type StoredPart = (CacheKey, u64);

/// Stores a request's body, without the framing of `aws-chunked`. It never slows the upload.
pub(super) struct UploadTap {
    fill: DiskFill,
    chunks: Option<ChunkParser>,
}

/// Joins the parts of a multipart upload once the response has named the object's ETag.
pub(super) struct CompletionTap {
    pub(super) cache: Arc<HttpCacheLayer>,
    pub(super) key: CacheKey,
    pub(super) request: BodyPrefix,
    pub(super) response: BodyPrefix,
}

impl Uploads {
    pub(super) fn forget(&self, key: &CacheKey) {
        self.objects.remove(key);
    }

    /// Records a `CreateMultipartUpload` whose parts may be stored.
    pub(super) fn record_start(&self, key: CacheKey) {
        self.started.insert(key, ());
    }

    pub(super) fn is_started(&self, key: &CacheKey) -> bool {
        self.started.get(key).is_some()
    }

    pub(super) fn record_part(&self, key: CacheKey, response: &HeaderFields, part: StoredPart) {
        parse_header(response, "etag")
            .into_iter()
            .for_each(|etag: String| self.parts.insert((key, unquote(&etag)), part));
    }

    /// Records a `PutObject`, with its body if that was stored.
    pub(super) fn record_object(&self, key: CacheKey, response: &HeaderFields, part: Option<StoredPart>) {
        let etag = parse_header(response, "etag").unwrap_or_default();
        self.insert(key, Upload { etag, parts: part.into_iter().collect() });
    }

    /// Ignores an upload unless its ETag is a hash or random. One that is made of the time and the size would not show
    /// another writer's overwrite within the same second.
    fn insert(&self, key: CacheKey, upload: Upload) {
        let etag = unquote(&upload.etag);
        if etag.bytes().take_while(u8::is_ascii_hexdigit).count() >= 32
            && etag.bytes().all(|byte| byte.is_ascii_graphic())
        {
            self.objects.insert(key, Arc::new(upload));
        }
    }
}

impl Upload {
    pub(super) fn size(&self) -> u64 {
        self.parts.iter().map(|(_, length)| length).sum()
    }
}

impl HttpCacheLayer {
    /// Returns `true` if nothing in a request or its response forbids storing the object.
    pub(super) fn may_keep_upload(&self, fields: &HeaderFields) -> bool {
        let is_kms =
            fields.get("x-amz-server-side-encryption").is_some_and(|kind| kind.starts_with(b"aws:kms"));
        (self.signed_sites.is_some() || self.fill_key.is_some())
            && (!is_kms || self.settings.settings.kms_objects == KmsObjectPolicy::Allow)
            && !CacheControl::from_headers(fields).forbids_shared_caching()
            && [
                "x-amz-copy-source",
                "x-amz-server-side-encryption-customer-algorithm",
                "x-amz-write-offset-bytes",
            ]
            .iter()
            .all(|name| fields.get(name).is_none())
    }

    /// Starts storing a request's body, if its bucket has credit.
    pub(super) fn start_upload(&self, request: &RequestHead) -> Option<(StoredPart, UploadTap)> {
        let decoded_length = parse_header(&request.fields, "x-amz-decoded-content-length");
        let length = match request.framing {
            Framing::Length(length) => decoded_length.unwrap_or(length),
            _ => decoded_length?,
        };
        let bucket = hash_bucket(request);
        self.uploads.credits.insert(bucket, self.uploads.credits.get(&bucket)?.checked_sub(length)?);
        let (key, fill) = self.storage.start_upload(length)?;
        Some(((key, length), UploadTap { fill, chunks: decoded_length.map(|_| ChunkParser::default()) }))
    }

    /// Stops keeping the uploads to a bucket that encrypts them with KMS, and drops the one that has shown it.
    pub(super) fn reject_upload(&self, request: &RequestHead, part: Option<StoredPart>) {
        self.uploads.credits.remove(&hash_bucket(request));
        part.into_iter().for_each(|(key, _)| self.storage.evict_upload(&key));
    }

    /// Returns the upload that a GET reads, if it was kept. Either way, its bucket's next uploads are kept.
    pub(super) fn read_upload(&self, key: &CacheKey, request: &RequestHead) -> Option<Arc<Upload>> {
        let upload = self.uploads.objects.get(key)?;
        self.uploads.credits.insert(hash_bucket(request), self.storage.disk()?.capacity() / CAPACITY_SHARE);
        Some(upload).filter(|upload| !upload.parts.is_empty())
    }
}

impl BodyTap for UploadTap {
    fn is_active(&self) -> bool {
        self.fill.needs_more_bytes()
    }

    fn push(&mut self, mut bytes: &[u8]) {
        let Some(chunks) = &mut self.chunks else { return self.fill.push(bytes) };
        while !bytes.is_empty() {
            bytes = match chunks.parse_segment(bytes) {
                Ok(ChunkSegment::Data(length)) => {
                    self.fill.push(&bytes[..length]);
                    &bytes[length..]
                }
                Ok(ChunkSegment::Framing(length)) => &bytes[length..],
                Ok(ChunkSegment::End(_)) | Err(_) => return,
            };
        }
    }
}

impl BodyTap for CompletionTap {
    fn is_active(&self) -> bool {
        self.response.is_active()
    }

    fn push(&mut self, bytes: &[u8]) {
        self.response.push(bytes);
    }

    fn finish(self: Box<Self>) {
        let uploads = &self.cache.uploads;
        let (request, response) = (self.request.bytes(), self.response.bytes());
        let parts = xml::element_texts(&request, &["ETag"])
            .map(|(_, etag)| uploads.parts.get(&(self.key, unquote(&etag))));
        if let Some((_, etag)) = xml::element_texts(&response, &["ETag"]).next() {
            let parts = parts.collect::<Option<_>>().unwrap_or_default();
            uploads.insert(self.key, Upload { etag: format!("\"{}\"", unquote(&etag)), parts });
        }
    }
}

fn unquote(etag: &str) -> String {
    etag.trim_matches('"').to_owned()
}
