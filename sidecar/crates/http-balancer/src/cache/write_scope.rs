//! Determines which reads a write may affect. Performs no I/O.
//!
//! A host name shows neither the addressing style nor, with aliases, the bucket. Two paths may therefore name
//! the same object if they are equal, or if one is the other without its first segment. A write also covers
//! the paths below its own, which may be a bucket, a directory or an archive.

use memchr::{memchr, memchr_iter};
use percent_encoding::percent_decode;
use sidecar_core::balance::stable_hash;
use sidecar_http_types::message::RequestHead;

use super::{
    control::is_one_of,
    key::{self, query_params, split_target},
};

/// The query parameters of the POST operations that name their objects, in the path or in the body.
const POST_OPERATIONS: [&str; 6] = ["delete", "restore", "select", "select-type", "uploadid", "uploads"];
/// Subresources of objects. Buckets have some of the same name.
const SUBRESOURCES: [&str; 4] = ["acl", "legal-hold", "retention", "tagging"];
/// Headers with which a request changes more than its target.
const WIDENING_HEADERS: [&str; 5] = [
    "x-amz-account-id",
    "x-amz-meta-snowball-auto-extract",
    "x-amz-rename-source",
    "x-minio-force-delete",
    "x-ms-rename-source",
];

pub(super) enum WriteScope {
    Everything,
    Paths(Vec<PathId>),
}

/// The hash of a normalized path. A write affects a read if they have one in common.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum PathId {
    FromRoot(u64),
    InAnyBucket(u64),
}

impl WriteScope {
    /// Returns the scope of a request that writes to `paths`.
    pub(super) fn for_paths(request: &RequestHead, paths: impl Iterator<Item = impl AsRef<[u8]>>) -> Self {
        let mut ids = Vec::new();
        for raw in paths {
            let Some(path) = normalize(raw.as_ref()) else { return Self::Everything };
            let key = without_bucket(&path);
            // Hadoop creates and batch-deletes directory markers, which leaves the objects below them alone.
            if key.is_some() && raw.as_ref().ends_with(b"/") && request.method() != b"DELETE" {
                continue;
            }
            ids.extend([PathId::FromRoot, PathId::InAnyBucket].map(|id| id(stable_hash(&path))));
            ids.extend(key.map(stable_hash).map(PathId::FromRoot));
        }
        Self::Paths(ids)
    }
}

/// Returns `true` if a write to `target` is known to change only the objects that it names. Any other write
/// may change permissions.
pub(super) fn is_object_write(request: &RequestHead, target: &[u8], is_form_upload: bool) -> bool {
    let (path, query) = split_target(target);
    let path = normalize(path).unwrap_or_default();
    let is_known_method = match request.method() {
        b"POST" => is_form_upload || query_params(query).any(|(name, _)| is_one_of(name, &POST_OPERATIONS)),
        method => method == b"PUT" || method == b"DELETE",
    };
    let is_known_param = |name| {
        key::is_object_param(name)
            || is_one_of(name, &POST_OPERATIONS)
            || is_one_of(name, &SUBRESOURCES) && without_bucket(&path).is_some()
    };
    is_known_method
        && query_params(query).all(|(name, _)| is_known_param(name))
        && !request.fields.end_to_end().any(|(name, _)| is_one_of(name, &WIDENING_HEADERS))
        && !path.starts_with(b"minio/admin/")
}

/// Returns the paths whose writes affect a read, or `None` if any write may, as for a listing or an index page.
pub(super) fn read_dependencies(request: &RequestHead) -> Option<Vec<PathId>> {
    let (path, query) = split_target(request.path());
    if path.ends_with(b"/") || !query_params(query).all(|(name, _)| key::is_object_param(name)) {
        return None;
    }
    let path = normalize(path)?;
    // The start of the host may be the name of the bucket.
    let host = request.host().to_ascii_lowercase();
    let from_root = hash_prefixes(&path, b'/').chain(hash_prefixes(&host, b'.')).map(PathId::FromRoot);
    let in_bucket = without_bucket(&path).into_iter().flat_map(|key| hash_prefixes(key, b'/'));
    Some(from_root.chain(in_bucket.map(PathId::InAnyBucket)).collect())
}

fn hash_prefixes(name: &[u8], separator: u8) -> impl Iterator<Item = u64> {
    memchr_iter(separator, name).chain([name.len()]).map(|end| stable_hash(&name[..end]))
}

fn without_bucket(path: &[u8]) -> Option<&[u8]> {
    Some(&path[memchr(b'/', path)? + 1..])
}

/// Removes the differences that some servers ignore. Returns `None` for the root, and for a path that a server
/// may resolve to another one.
fn normalize(path: &[u8]) -> Option<Vec<u8>> {
    let fold = |byte: u8| if byte == b'+' { b' ' } else { byte.to_ascii_lowercase() };
    let decoded: Vec<_> = percent_decode(path).map(fold).collect();
    let segments = decoded.split(|byte| b"/\\".contains(byte)).map(<[u8]>::trim_ascii);
    let segments: Vec<_> = segments.filter(|segment| !segment.is_empty()).collect();
    // An access point's alias and Ceph's `tenant:bucket` are second names of a bucket.
    if segments.len() > 1 && (segments[0].ends_with(b"-s3alias") || segments[0].contains(&b':')) {
        return None;
    }
    let is_ambiguous =
        path.contains(&b'#') || segments.iter().any(|segment| matches!(*segment, b"." | b".."));
    (!is_ambiguous && !segments.is_empty()).then(|| segments.join(&b'/'))
}
