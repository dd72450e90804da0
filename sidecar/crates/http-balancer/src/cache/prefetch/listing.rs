//! Tells the predictor about the files in a listing, as it passes to the client.

use std::{borrow::Cow, sync::Arc, time::Instant};

use percent_encoding::percent_decode_str;
use sidecar_http_types::message::{Method, RequestHead};
use tokio::sync::OwnedSemaphorePermit;

use super::{Event, Limits, object_name};
use crate::{
    cache::{
        HttpCacheLayer,
        body::BodyPrefix,
        key::{query_params, split_target},
        path::object_path,
        xml,
    },
    stream::BodyTap,
};

/// This is enough for a page of 1,000 names of 700 bytes each.
const MAX_BODY_BYTES: usize = 1 << 20;
/// At least one of these is in each client's `ListObjects` or `ListObjectsV2`.
const LISTING_PARAMS: [&[u8]; 4] = [b"list-type", b"prefix", b"marker", b"encoding-type"];

pub(in crate::cache) struct ListingTap {
    cache: Arc<HttpCacheLayer>,
    host: Vec<u8>,
    target: Vec<u8>,
    body: BodyPrefix,
    /// Limits the memory of concurrent listings.
    _permit: OwnedSemaphorePermit,
}

pub(in crate::cache) fn is_listing(request: &RequestHead) -> bool {
    let mut parameters = query_params(split_target(request.path()).1);
    request.method == Method::Get && parameters.any(|(name, _)| LISTING_PARAMS.contains(&name))
}

impl ListingTap {
    pub(in crate::cache) fn new(cache: &Arc<HttpCacheLayer>, request: &RequestHead) -> Option<Self> {
        Some(Self {
            _permit: Arc::clone(&cache.added_requests).try_acquire_owned().ok()?,
            cache: Arc::clone(cache),
            host: request.host().to_vec(),
            target: request.path().to_vec(),
            body: BodyPrefix::with_limit(MAX_BODY_BYTES),
        })
    }
}

impl BodyTap for ListingTap {
    fn is_active(&self) -> bool {
        self.body.is_active()
    }

    fn push(&mut self, bytes: &[u8]) {
        self.body.push(bytes);
    }

    fn finish(self: Box<Self>) {
        let (bucket, query) = split_target(&self.target);
        let prefix = form_urlencoded::parse(query).find(|(name, _)| name == "prefix").unwrap_or_default().1;
        let paths =
            parse(&self.body.bytes()).into_iter().map(|(key, size)| (object_path(bucket, &key), size));
        let files = paths.filter(|(path, size)| *size > 0 && self.cache.immutable_paths.matches(path));
        let event = Event::Listed {
            prefix: object_name(&self.host, &object_path(bucket, &prefix)).to_vec(),
            files: files.map(|(path, size)| (object_name(&self.host, &path), size)).collect(),
        };
        self.cache.prefetcher.predictor.lock().apply(event, Limits::default(), Instant::now());
    }
}

/// Returns the key and the size of each object.
fn parse(body: &[u8]) -> Vec<(String, u64)> {
    let mut objects: Vec<(String, u64)> = Vec::new();
    let mut is_encoded = false;
    for (element, text) in xml::element_texts(body, &["Key", "Size", "EncodingType"]) {
        match (element, objects.last_mut()) {
            ("Key", _) => objects.push((text, 0)),
            ("Size", Some((_, size))) => *size = text.parse().unwrap_or(0),
            _ => is_encoded |= text == "url",
        }
    }
    for (key, _) in objects.iter_mut().filter(|_| is_encoded) {
        *key = Cow::into_owned(percent_decode_str(&key.replace('+', " ")).decode_utf8_lossy());
    }
    objects
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_decoded_only_if_the_listing_says_so() {
        let objects =
            "<Contents><Key>a+b%2B&amp;</Key><Size>7</Size></Contents><Contents><Key>c</Key></Contents>";
        let plain = format!("<ListBucketResult>{objects}</ListBucketResult>");
        assert_eq!(parse(plain.as_bytes()), [("a+b%2B&".to_owned(), 7), ("c".to_owned(), 0)]);
        let encoded =
            format!("<ListBucketResult>{objects}<EncodingType>url</EncodingType></ListBucketResult>");
        assert_eq!(parse(encoded.as_bytes())[0], ("a b+&".to_owned(), 7));
    }
}
