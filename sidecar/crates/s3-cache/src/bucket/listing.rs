//! Lists the bucket and groups each cached object's index with its pieces.

use futures::{Stream, stream};

use super::{
    client::{Bucket, INDEX_SUFFIX, ListEntry},
    extents::PieceName,
};
use crate::{CacheKey, Result};

/// The index and pieces of one cached object, as found in a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ListedObject {
    pub(super) key: CacheKey,
    pub(super) has_index: bool,
    pub(super) pieces: Vec<ListedPiece>,
    /// Total stored size of the index and pieces.
    pub(super) bytes: u64,
    /// Time of the most recent write, in Unix seconds.
    pub(super) modified: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ListedPiece {
    pub(super) name: PieceName,
    pub(super) size: u64,
    /// Last-modified time in Unix seconds.
    pub(super) modified: i64,
}

impl ListedObject {
    fn new(key: CacheKey) -> Self {
        Self { key, has_index: false, pieces: Vec::new(), bytes: 0, modified: 0 }
    }

    /// Returns `true` if the object has an index but no pieces.
    pub(super) fn is_index_only(&self) -> bool {
        self.has_index && self.pieces.is_empty()
    }

    fn add_entry(&mut self, piece: Option<PieceName>, object: &ListEntry) {
        self.bytes += object.size;
        self.modified = self.modified.max(object.modified);
        match piece {
            Some(name) => {
                self.pieces.push(ListedPiece { name, size: object.size, modified: object.modified });
            }
            None => self.has_index = true,
        }
    }
}

/// Lists all cached objects, page by page. Skips unrelated objects in the bucket.
pub(super) fn list_objects(bucket: &Bucket) -> impl Stream<Item = Result<Vec<ListedObject>>> {
    stream::try_unfold((Some(None), None::<ListedObject>), async |(token, mut last)| {
        let Some(token) = token else { return Ok(last.map(|last| (vec![last], (None, None)))) };
        let page = bucket.list(&bucket.data_prefix, token).await?;
        let mut completed = Vec::new();
        for object in &page.objects {
            let Some((key, piece)) = parse_path(bucket, &object.name) else { continue };
            if last.as_ref().is_none_or(|last| last.key != key) {
                completed.extend(last.replace(ListedObject::new(key)));
            }
            if let Some(last) = &mut last {
                last.add_entry(piece, object);
            }
        }
        Ok(Some((completed, (page.continuation_token.map(Some), last))))
    })
}

/// Parses a path into a cache key and a piece name. The piece name is `None` for the index.
fn parse_path(bucket: &Bucket, name: &str) -> Option<(CacheKey, Option<PieceName>)> {
    let (key, part) = name.strip_prefix(&bucket.data_prefix)?.split_once('/')?;
    let piece = if part == INDEX_SUFFIX { None } else { Some(hex::decode(part).ok()?.try_into().ok()?) };
    Some((CacheKey::from_hex(key)?, piece))
}
