//! An append-only file with the bodies of cached responses, and the extents that point into it.
//!
//! Zero-copy reads cannot compute a checksum. An extent is therefore verified whenever there is a reason to
//! doubt it: another process wrote it or has modified the file, it has left the page cache, or its last
//! verification is old.

use std::{
    fs::{File, Metadata},
    io::{self, IoSliceMut},
    os::unix::fs::{FileExt, MetadataExt},
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicU32, AtomicU64,
            Ordering::{Relaxed, SeqCst},
        },
    },
};

use parking_lot::Mutex;
use rustix::io::{ReadWriteFlags, preadv2};

/// Maximum length of an extent, which is the unit of verification.
pub(super) const MAX_EXTENT_BYTES: u32 = 1 << 20;
const VERIFY_BUFFER_BYTES: usize = 128 << 10;
/// A segment is renewed once this fraction of its size has been read.
const RENEWAL_DIVISOR: u64 = 4;
/// The pin count of a segment that is being evicted.
const EVICTED: u32 = u32::MAX;

pub(super) struct Segment {
    pub(super) number: u64,
    pub(super) file: File,
    length: AtomicU64,
    /// When the segment was last written or [renewed](Self::record_read).
    pub(super) last_used_ms: AtomicU64,
    bytes_since_renewal: AtomicU64,
    /// The bytes that were read since the eviction policy last reset this count.
    pub(super) read_bytes: AtomicU64,
    /// The bytes that prefetches have stored, less all bytes that were read since.
    pub(super) unread_prefetched_bytes: AtomicU64,
    /// Number of reads that need this segment, or [`EVICTED`].
    pin_count: AtomicU32,
    /// The file's [`stamp`] after the last known modification.
    known_stamp: AtomicU64,
    /// Incremented whenever the file may have been damaged, which voids all earlier verifications.
    epoch: AtomicU32,
    /// Held while the file is appended to or `known_stamp` is updated.
    stamp_lock: Mutex<()>,
    /// Set while this process changes the file, but only once it has checked for changes by others.
    is_changing: AtomicBool,
}

/// Protects a segment from eviction.
pub(super) struct SegmentPin(Arc<Segment>);

/// A byte range of an object, and its place in a segment.
#[derive(Clone)]
pub(super) struct Extent {
    pub(super) span: ExtentSpan,
    pub(super) segment: Arc<Segment>,
    pub(super) verification: Option<Verification>,
}

/// The part of an extent that is stored in the index file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ExtentSpan {
    /// Offset within the object.
    pub(super) start: u64,
    /// Offset within the segment.
    pub(super) position: u64,
    pub(super) length: u32,
    pub(super) crc: u32,
}

/// When an extent was last known to be intact.
#[derive(Debug, Clone, Copy)]
pub(super) struct Verification {
    pub(super) epoch: u32,
    pub(super) at_ms: u64,
}

impl Segment {
    pub(super) fn new(number: u64, file: File, last_used_ms: u64) -> io::Result<Arc<Self>> {
        let metadata = file.metadata()?;
        Ok(Arc::new(Self {
            number,
            known_stamp: AtomicU64::new(stamp(&metadata)),
            file,
            length: AtomicU64::new(metadata.len()),
            bytes_since_renewal: AtomicU64::new(0),
            last_used_ms: AtomicU64::new(last_used_ms),
            read_bytes: AtomicU64::new(0),
            unread_prefetched_bytes: AtomicU64::new(0),
            pin_count: AtomicU32::new(0),
            epoch: AtomicU32::new(0),
            stamp_lock: Mutex::new(()),
            is_changing: AtomicBool::new(false),
        }))
    }

    /// Writes `bytes` at `position`, and returns the epoch in which they are known to be intact.
    pub(super) fn append(&self, position: u64, bytes: &[u8]) -> io::Result<u32> {
        self.change(|| {
            self.file.write_all_at(bytes, position)?;
            self.length.store(position + bytes.len() as u64, Relaxed);
            Ok(())
        })
    }

    /// Frees the blocks that XFS preallocates past the end of the file, because the kubelet counts them.
    pub(super) fn trim(&self) -> io::Result<()> {
        self.change(|| self.file.set_len(self.file.metadata()?.len())).map(drop)
    }

    /// Calls `change`, which modifies the file without voiding its verifications. Returns the current epoch.
    fn change(&self, change: impl FnOnce() -> io::Result<()>) -> io::Result<u32> {
        let _guard = self.stamp_lock.lock();
        let epoch = self.refresh_epoch_while_locked()?;
        self.is_changing.store(true, SeqCst);
        let changed = change().and_then(|()| self.file.metadata());
        let result = changed.map(|metadata| self.known_stamp.store(stamp(&metadata), SeqCst));
        self.is_changing.store(false, SeqCst);
        result.map(|()| epoch)
    }

    /// Starts a new epoch if another process has modified the file, and returns the current one. Fails with
    /// `NotFound` if the file was deleted.
    pub(super) fn refresh_epoch(&self) -> io::Result<u32> {
        let _guard = self.stamp_lock.lock();
        self.refresh_epoch_while_locked()
    }

    fn refresh_epoch_while_locked(&self) -> io::Result<u32> {
        let metadata = self.file.metadata()?;
        (metadata.nlink() != 0).ok_or(io::ErrorKind::NotFound)?;
        if stamp(&metadata) != self.known_stamp.load(SeqCst) {
            self.void_verifications();
            self.known_stamp.store(stamp(&metadata), SeqCst);
        }
        Ok(self.epoch.load(SeqCst))
    }

    pub(super) fn void_verifications(&self) {
        self.epoch.fetch_add(1, SeqCst);
    }

    /// Returns `true` if no other process has modified the file since `epoch`.
    pub(super) fn is_unmodified_since(&self, epoch: u32) -> bool {
        let Ok(metadata) = self.file.metadata() else { return false };
        let is_known = self.is_changing.load(SeqCst) || stamp(&metadata) == self.known_stamp.load(SeqCst);
        is_known && self.epoch.load(SeqCst) == epoch
    }

    /// Reads from the page cache. Fails with `WouldBlock` instead of waiting for the disk, and with
    /// `Unsupported` if the file system cannot tell the difference.
    pub(super) fn read_cached(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(preadv2(&self.file, &mut [IoSliceMut::new(buffer)], position, ReadWriteFlags::NOWAIT)?)
    }

    /// Counts the segment as used each time that a share of its size has been read. A few small reads, such as those
    /// of Parquet footers, must not keep all of it.
    pub(super) fn record_read(&self, count: u64, now_ms: u64) {
        self.read_bytes.fetch_add(count, Relaxed);
        if self.bytes_since_renewal.fetch_add(count, Relaxed) + count
            >= self.length.load(Relaxed) / RENEWAL_DIVISOR
        {
            self.bytes_since_renewal.store(0, Relaxed);
            self.last_used_ms.fetch_max(now_ms, Relaxed);
        }
    }

    pub(super) fn claim_prefetched(&self, count: u64) {
        let subtract = |unread: u64| (unread > 0).then(|| unread.saturating_sub(count));
        let _ = self.unread_prefetched_bytes.try_update(Relaxed, Relaxed, subtract);
    }

    /// Protects the segment from eviction. Returns `None` if it is too late for that.
    pub(super) fn pin(self: &Arc<Self>) -> Option<SegmentPin> {
        self.pin_count.try_update(SeqCst, SeqCst, |count| count.checked_add(1)).ok()?;
        Some(SegmentPin(Arc::clone(self)))
    }

    pub(super) fn is_evicted(&self) -> bool {
        self.pin_count.load(SeqCst) == EVICTED
    }

    /// Prevents further pins. Returns `false` if a read needs the segment.
    pub(super) fn try_begin_eviction(&self) -> bool {
        self.pin_count.compare_exchange(0, EVICTED, SeqCst, SeqCst).is_ok()
    }
}

impl SegmentPin {
    pub(super) fn protects(&self, segment: &Arc<Segment>) -> bool {
        Arc::ptr_eq(&self.0, segment)
    }
}

impl Drop for SegmentPin {
    fn drop(&mut self) {
        self.0.pin_count.fetch_sub(1, SeqCst);
    }
}

impl ExtentSpan {
    /// Returns the end offset within the object.
    pub(super) fn end(&self) -> u64 {
        self.start + u64::from(self.length)
    }

    /// Reads the extent from `file`. Returns `false` if it is truncated or its checksum is wrong.
    pub(super) fn is_intact(&self, file: &File) -> io::Result<bool> {
        let length = self.length as usize;
        let mut buffer = vec![0; length.min(VERIFY_BUFFER_BYTES)];
        let mut hasher = crc32fast::Hasher::new();
        for offset in (0..length).step_by(VERIFY_BUFFER_BYTES) {
            let part = &mut buffer[..(length - offset).min(VERIFY_BUFFER_BYTES)];
            match file.read_exact_at(part, self.position + offset as u64) {
                Ok(()) => hasher.update(part),
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(hasher.finalize() == self.crc)
    }
}

/// Returns a value that changes whenever the file is written, truncated or deleted. It uses the change time,
/// which programs cannot set.
fn stamp(metadata: &Metadata) -> u64 {
    let changed_at = metadata.ctime().wrapping_mul(1_000_000_000).wrapping_add(metadata.ctime_nsec());
    changed_at.cast_unsigned() ^ metadata.size().rotate_left(24) ^ metadata.nlink().rotate_right(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_is_seen_while_a_writer_has_yet_to_check_for_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let segment = Segment::new(0, file.reopen().unwrap(), 0).unwrap();
        let epoch = segment.append(0, b"intact").unwrap();
        assert!(segment.is_unmodified_since(epoch));
        segment.file.set_len(1).unwrap();
        let _writer = segment.stamp_lock.lock();
        assert!(!segment.is_unmodified_since(epoch));
    }
}
