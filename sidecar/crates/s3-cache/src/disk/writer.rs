//! The thread that owns a disk tier's files: it recovers them, appends to them, indexes and evicts them.

use std::{
    collections::HashMap,
    io, iter, mem,
    ops::Range,
    sync::{
        Arc, Weak,
        atomic::Ordering::Relaxed,
        mpsc::{self, Receiver, RecvTimeoutError, Sender, SyncSender},
    },
    thread,
    time::{Duration, Instant},
};

use tokio::sync::oneshot;

use super::{
    eviction::{EvictionPolicy, OwnedSegment},
    free_space::FreeSpaceLimit,
    index_file::{self, EntryLocation},
    loading,
    object::{DiskObject, EXTENT_METADATA_BYTES, metadata_bytes},
    segment::{Extent, ExtentSpan, Segment, Verification},
    slot::{LockedSlot, SlotFiles},
    store::{DiskStore, FillRegistration},
};
use crate::{
    Result, StoreError,
    metrics::{AbandonReason, EvictionReason},
};

/// A segment is sealed once it holds this fraction of the capacity.
const SEGMENTS_PER_CAPACITY: u64 = 64;
/// Maximum number of processes that can share a directory.
const MAX_SLOTS: u32 = 1024;

/// A segment is also sealed once its objects take this much memory, because only then can they be unloaded.
const MAX_SEGMENT_METADATA_BYTES: u64 = 6 << 20;
/// Each save rewrites the whole index file, so a large one is saved less often.
const SAVED_METADATA_BYTES_PER_SECOND: u64 = 1 << 20;
/// Memory that a queued chunk needs besides its bytes.
const CHUNK_OVERHEAD_BYTES: u64 = 1024;

/// Dirty pages count against the memory limit and cannot be reclaimed, so they are flushed in batches of this
/// size. The writer waits if more than `MAX_QUEUED_SYNCS` batches are queued.
const SYNC_BATCH_BYTES: u64 = 8 << 20;
const MAX_QUEUED_SYNCS: usize = 4;

/// How often the index of the active segment is saved and the limits are checked.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval once nothing has been written for `IDLE_PERIOD`. It still frees space before the kubelet, which
/// checks the disk every 10 s, would evict a pod.
const IDLE_MAINTENANCE_INTERVAL: Duration = Duration::from_secs(5);
const IDLE_PERIOD: Duration = Duration::from_secs(30);

pub(super) enum Command {
    Write(Chunk),
    /// Checks that the directory is writable.
    Probe(oneshot::Sender<Result<()>>),
    Flush(oneshot::Sender<()>),
}

/// Consecutive bytes of a response. They count against `fillMemory` until the chunk is dropped.
pub(super) struct Chunk {
    registration: Arc<FillRegistration>,
    /// Offset within the object.
    pub(super) start: u64,
    pub(super) bytes: Vec<u8>,
    pub(super) max_len: usize,
}

pub(super) struct Writer {
    store: Arc<DiskStore>,
    slot: Option<LockedSlot>,
    sealed: Vec<OwnedSegment>,
    policy: EvictionPolicy,
    free_space: FreeSpaceLimit,
    has_logged_lack_of_space: bool,
    /// The segment that is being appended to.
    active: Option<OwnedSegment>,
    /// The active segment's objects, by address.
    active_objects: HashMap<usize, Arc<DiskObject>>,
    is_index_outdated: bool,
    index_saved_at: Instant,
    next_number: u64,
    unsynced_segments: Vec<Weak<Segment>>,
    unsynced_bytes: u64,
    sync_requests: SyncSender<Vec<Weak<Segment>>>,
}

impl Chunk {
    /// Returns `None` if the memory for fills is exhausted.
    pub(super) fn try_new(registration: &Arc<FillRegistration>, start: u64, max_len: usize) -> Option<Self> {
        let store = &registration.store;
        let budget = store.settings.load().fill_memory;
        let reserve = |used| (used < budget).then_some(used + max_len as u64 + CHUNK_OVERHEAD_BYTES);
        store.fill_memory_in_use.try_update(Relaxed, Relaxed, reserve).ok()?;
        Some(Self {
            registration: Arc::clone(registration),
            start,
            bytes: Vec::with_capacity(max_len),
            max_len,
        })
    }

    pub(super) fn range(&self) -> Range<u64> {
        self.start..self.start + self.bytes.len() as u64
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        self.registration
            .store
            .fill_memory_in_use
            .fetch_sub(self.max_len as u64 + CHUNK_OVERHEAD_BYTES, Relaxed);
    }
}

impl Writer {
    /// Starts the writer and the thread that flushes its files. Both exit when all senders are dropped.
    pub(super) fn spawn(store: &Arc<DiskStore>) -> io::Result<Sender<Command>> {
        let (commands, queue) = mpsc::channel();
        let (sync_requests, sync_queue) = mpsc::sync_channel(MAX_QUEUED_SYNCS);
        let writer = Self {
            store: Arc::clone(store),
            slot: None,
            sealed: Vec::new(),
            policy: EvictionPolicy::default(),
            free_space: FreeSpaceLimit::new(store.settings.load().is_injected_volume),
            has_logged_lack_of_space: false,
            active: None,
            active_objects: HashMap::new(),
            is_index_outdated: false,
            index_saved_at: Instant::now(),
            next_number: 0,
            unsynced_segments: Vec::new(),
            unsynced_bytes: 0,
            sync_requests,
        };
        let store = Arc::clone(store);
        thread::Builder::new().name("cache-sync".to_owned()).spawn(move || run_syncs(&store, &sync_queue))?;
        thread::Builder::new().name("cache-write".to_owned()).spawn(move || writer.run(&queue))?;
        Ok(commands)
    }

    fn run(mut self, queue: &Receiver<Command>) {
        // The first probe repeats this step and reports its error.
        let _ = self.open_slot();
        self.store.is_loaded.send_replace(true);
        let mut maintenance_at = Instant::now();
        let mut last_write = Instant::now();
        loop {
            if maintenance_at <= Instant::now() {
                self.run_maintenance();
                let is_idle = last_write.elapsed() >= IDLE_PERIOD;
                maintenance_at =
                    Instant::now() + if is_idle { IDLE_MAINTENANCE_INTERVAL } else { MAINTENANCE_INTERVAL };
            }
            self.record_heartbeat();
            let command = queue.recv_timeout(maintenance_at.saturating_duration_since(Instant::now()));
            self.record_heartbeat();
            // Replies fail only if nobody waits for them any more.
            match command {
                Ok(Command::Write(chunk)) => {
                    last_write = Instant::now();
                    maintenance_at = maintenance_at.min(last_write + MAINTENANCE_INTERVAL);
                    self.store_chunk(&chunk);
                }
                Ok(Command::Probe(reply)) => drop(reply.send(self.probe().map_err(|error| (&error).into()))),
                Ok(Command::Flush(reply)) => {
                    self.save_index();
                    let _ = reply.send(());
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return self.save_index(),
            }
        }
    }

    fn record_heartbeat(&self) {
        self.store.writer_heartbeat_ms.store(self.store.now_ms(), Relaxed);
    }

    fn slot(&self) -> io::Result<&LockedSlot> {
        self.slot.as_ref().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Locks a slot and recovers its segments, unless that is already done.
    fn open_slot(&mut self) -> io::Result<()> {
        if self.slot.is_some() {
            return Ok(());
        }
        let settings = self.store.settings.load_full();
        // The injected volume has room for only one slot.
        let slot = LockedSlot::acquire(
            &settings.directory,
            if settings.is_injected_volume { 1 } else { MAX_SLOTS },
        )?;
        if !settings.is_injected_volume {
            // A full disk must still serve its entries.
            self.store.id.store(slot.load_id().unwrap_or_default(), Relaxed);
        }
        let numbers = slot.files.segment_numbers()?;
        self.next_number = numbers.last().map_or(0, |last| last + 1);
        // The newest segments go first, so that their versions and extents take precedence.
        for number in numbers.into_iter().rev() {
            match self.recover_segment(&slot.files, number) {
                Ok(Some(segment)) => self.sealed.push(segment),
                result => {
                    if let Err(error) = result {
                        tracing::debug!(
                            number,
                            "discarding a cache segment that cannot be recovered: {error}"
                        );
                    }
                    self.delete_files(&slot.files, number);
                }
            }
            self.record_heartbeat();
        }
        self.slot = Some(slot);
        Ok(())
    }

    /// Loads a segment's index. Returns `None` if the segment is of no use or exceeds the limits.
    fn recover_segment(&self, files: &SlotFiles, number: u64) -> io::Result<Option<OwnedSegment>> {
        let entries = files.read_index(number)?;
        if let Some(reason) = self.exceeded_limit(0) {
            self.store.record_evictions(reason, entries.len() as u64);
            return Ok(None);
        }
        if entries.is_empty() {
            return Ok(None);
        }
        let segment = Segment::new(number, files.open_data_file(number)?, 0)?;
        let data_bytes = segment.file.metadata()?.len();
        let mut owned = OwnedSegment::new(segment, data_bytes);
        self.store.index.write().add_segment(&owned.segment, files.index_path(number));
        for (entry, location) in entries {
            owned.metadata_bytes += metadata_bytes(&entry.version, entry.spans.len());
            let mut index = self.store.index.write();
            // Requests are already being served, so the object may be loaded.
            if entry.spans.iter().any(|span| span.position + u64::from(span.length) <= data_bytes)
                && index.get(&entry.key).is_none_or(|object| object.add_entry(&owned.segment, &entry))
            {
                index.add_listing(&entry.key, &owned.segment, location);
            }
        }
        Ok(Some(owned))
    }

    fn probe(&mut self) -> io::Result<()> {
        self.forget_deleted_files();
        self.open_slot()?;
        self.make_room(0)?;
        self.slot()?.check_writable()
    }

    /// Writes the bytes of a chunk that are not stored yet, and wakes the reads that wait for them.
    fn store_chunk(&mut self, chunk: &Chunk) {
        let FillRegistration { object, progress, .. } = &*chunk.registration;
        let end = chunk.range().end;
        let mut offset = chunk.start;
        while let Some(gap) = object.first_gap(offset..end) {
            let bytes = &chunk.bytes[(gap.start - chunk.start) as usize..(gap.end - chunk.start) as usize];
            if let Err(reason) = self.append_with_retry(&chunk.registration, gap.start, bytes) {
                if progress.is_shareable.swap(false, Relaxed) {
                    self.store.record_abandoned_fill(reason);
                }
                break;
            }
            offset = gap.end;
        }
        self.publish_room();
        self.store.queued_bytes.fetch_sub(chunk.bytes.len() as u64, Relaxed);
        progress.written.store(end, Relaxed);
        object.fill_progressed.notify_waiters();
    }

    fn append_with_retry(
        &mut self,
        fill: &FillRegistration,
        start: u64,
        bytes: &[u8],
    ) -> Result<(), AbandonReason> {
        self.store.write_breaker.is_closed().ok_or(AbandonReason::StoreDown)?;
        let mut result = self.append(fill, start, bytes);
        if let Err(error) = &result {
            // The free space says nothing about quotas, so a write can fail despite `make_room`.
            let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
            self.seal();
            self.forget_deleted_files();
            if is_full {
                self.evict_segment(EvictionReason::Unused);
            }
            result = self.append(fill, start, bytes);
        }
        match result {
            Ok(true) => {
                self.store.write_breaker.record_success();
                Ok(())
            }
            Ok(false) => Err(AbandonReason::StoreTooSlow),
            Err(error) => {
                self.store.record_write_failure(&error);
                Err(AbandonReason::UploadFailed)
            }
        }
    }

    /// Appends bytes to the active segment. Returns `false` if reads in progress prevent making room.
    fn append(&mut self, fill: &FillRegistration, start: u64, bytes: &[u8]) -> io::Result<bool> {
        self.open_slot()?;
        let object = &fill.object;
        let length = bytes.len() as u64;
        let object_bytes = metadata_bytes(&object.version(), 0);
        if !self.make_room(length + object_bytes + EXTENT_METADATA_BYTES)? {
            return Ok(false);
        }
        let now_ms = self.store.now_ms();
        let active = match &mut self.active {
            Some(active) => active,
            None => {
                let number = self.next_number;
                self.next_number += 1;
                let segment = Segment::new(number, self.slot()?.create_data_file(number)?, now_ms)?;
                self.active.insert(OwnedSegment::new(segment, 0))
            }
        };
        let position = active.data_bytes;
        // A failed write may have used the space too.
        active.data_bytes += length;
        let epoch = active.segment.append(position, bytes)?;
        active.segment.last_used_ms.store(now_ms, Relaxed);
        self.policy.record_write(active, fill, start..start + length);
        let previous_metadata_bytes = active.metadata_bytes;
        if self.active_objects.insert(Arc::as_ptr(object).addr(), Arc::clone(object)).is_none() {
            active.metadata_bytes += object_bytes;
        }
        let span = ExtentSpan { start, position, length: length as u32, crc: crc32fast::hash(bytes) };
        let verification = Some(Verification { epoch, at_ms: now_ms });
        if object.insert(Extent { span, segment: Arc::clone(&active.segment), verification }) {
            active.metadata_bytes += EXTENT_METADATA_BYTES;
        }
        loading::record_growth(&self.store, active.metadata_bytes - previous_metadata_bytes);
        self.is_index_outdated = true;
        self.store.stats.record_written_bytes(length);
        let is_full = active.disk_bytes() >= self.store.settings.load().capacity / SEGMENTS_PER_CAPACITY
            || active.metadata_bytes >= MAX_SEGMENT_METADATA_BYTES;
        let segment = Arc::downgrade(&active.segment);
        self.schedule_sync(segment, length);
        if is_full {
            self.seal();
        }
        Ok(true)
    }

    fn schedule_sync(&mut self, segment: Weak<Segment>, length: u64) {
        if !self.unsynced_segments.last().is_some_and(|last| last.ptr_eq(&segment)) {
            self.unsynced_segments.retain(|segment| segment.strong_count() > 0);
            self.unsynced_segments.push(segment);
        }
        self.unsynced_bytes += length;
        if self.unsynced_bytes >= SYNC_BATCH_BYTES {
            self.unsynced_bytes = 0;
            // Sending fails only if the other thread has panicked.
            let _ = self.sync_requests.send(mem::take(&mut self.unsynced_segments));
        }
    }

    /// Stops appending to the active segment, which makes it eligible for eviction.
    fn seal(&mut self) {
        let entries = self.write_index();
        self.is_index_outdated = false;
        let Some(active) = self.active.take() else { return };
        if mem::take(&mut self.active_objects).is_empty() {
            return self.discard(&active, EvictionReason::Unused);
        }
        if let Err(error) = active.segment.trim() {
            tracing::debug!(%error, "failed to trim a cache segment");
        }
        if let Some(slot) = &self.slot {
            self.store
                .index
                .write()
                .add_segment(&active.segment, slot.files.index_path(active.segment.number));
        }
        for (object, location) in entries {
            let mut index = self.store.index.write();
            if index.is_current(&object) {
                index.add_listing(&object.key, &active.segment, location);
            }
        }
        self.sealed.push(active);
    }

    fn save_index(&mut self) {
        if self.is_index_outdated {
            self.write_index();
        }
    }

    /// Writes the index file of the active segment, and returns the objects that it lists.
    fn write_index(&mut self) -> Vec<(Arc<DiskObject>, EntryLocation)> {
        let (Some(active), Some(slot)) = (&self.active, &self.slot) else { return Vec::new() };
        let mut objects: Vec<_> = self.active_objects.values().cloned().collect();
        objects.retain(|object| object.is_persistent && self.store.index.read().is_current(object));
        let (content, locations) =
            index_file::encode(objects.iter().map(|object| object.entry_for(&active.segment)));
        if let Err(error) = slot.write_index(active.segment.number, &content) {
            self.store.record_write_failure(&error);
            return Vec::new();
        }
        self.is_index_outdated = false;
        self.index_saved_at = Instant::now();
        objects.into_iter().zip(locations).collect()
    }

    /// Evicts segments until `needed` more bytes fit. Returns `false` if reads in progress prevent that, and
    /// fails if the file system stays too full.
    fn make_room(&mut self, needed: u64) -> io::Result<bool> {
        while let Some(shortage) = self.lack_of_space(needed)? {
            if self.evict_abandoned_segment() {
                continue;
            }
            if !self.evict_segment(EvictionReason::Unused) {
                return Err(shortage);
            }
            if !mem::replace(&mut self.has_logged_lack_of_space, true) {
                tracing::warn!(
                    store = %self.store.settings.load().directory.display(),
                    "the cache evicts objects before it reaches its capacity: {}",
                    StoreError::from(&shortage)
                );
            }
        }
        while let Some(reason) = self.exceeded_limit(needed) {
            if !self.evict_segment(reason) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Tells prefetches how much they may store. Where the file system is the limit, that is at least half of its room.
    fn publish_room(&mut self) {
        let unused = self.store.settings.load().capacity.saturating_sub(self.disk_bytes());
        let room = self.slot().and_then(LockedSlot::disk_space).ok().and_then(|space| {
            let stored = self.disk_bytes();
            iter::successors(Some(unused), |bytes| (*bytes > 0).then_some(bytes / 2))
                .find(|bytes| self.free_space.has_room(space, stored, *bytes))
        });
        self.store.room.free_bytes.store(room.unwrap_or(0), Relaxed);
    }

    /// Returns why the file system has no room for `needed` more bytes, if it has none.
    fn lack_of_space(&mut self, needed: u64) -> io::Result<Option<io::Error>> {
        let space = self.slot()?.disk_space()?;
        let has_room = self.free_space.has_room(space, self.disk_bytes(), needed);
        Ok((!has_room).then(|| io::Error::new(io::ErrorKind::StorageFull, self.free_space.describe(space))))
    }

    /// Returns why a segment must be evicted before `needed` more bytes are stored, if one must.
    fn exceeded_limit(&self, needed: u64) -> Option<EvictionReason> {
        if self.disk_bytes() + needed > self.store.settings.load().capacity {
            return Some(EvictionReason::Unused);
        }
        let limits = self.store.index_limits();
        let is_index_full = self.store.index.read().listing_bytes() > limits.listing_bytes()
            || self.sealed.len() as u64 >= limits.segments();
        is_index_full.then_some(EvictionReason::IndexFull)
    }

    fn segments(&self) -> impl Iterator<Item = &OwnedSegment> {
        self.sealed.iter().chain(&self.active)
    }

    fn disk_bytes(&self) -> u64 {
        self.segments().map(OwnedSegment::disk_bytes).sum()
    }

    /// Evicts one segment. Returns `false` if reads in progress need all of them.
    fn evict_segment(&mut self, reason: EvictionReason) -> bool {
        if self.sealed.is_empty() {
            self.seal();
        }
        let Some(evicted) = self.policy.take_victim(&mut self.sealed) else { return false };
        self.discard(&evicted, reason);
        true
    }

    /// Deletes the oldest segment of a slot that no process uses. Returns `false` if there is none.
    fn evict_abandoned_segment(&self) -> bool {
        let slots = SlotFiles::find_all(&self.store.settings.load().directory, 1).unwrap_or_default();
        slots.into_iter().filter_map(|slot| slot.try_lock().ok()?).any(|slot| {
            let oldest = slot.files.segment_numbers().ok().and_then(|numbers| numbers.first().copied());
            oldest.is_some_and(|number| slot.files.remove_segment(number).is_ok())
        })
    }

    /// Removes a segment from its objects and from the disk.
    fn discard(&self, owned: &OwnedSegment, reason: EvictionReason) {
        self.store.remove_segment(&owned.segment, reason);
        if let Some(slot) = &self.slot {
            self.delete_files(&slot.files, owned.segment.number);
        }
    }

    fn delete_files(&self, files: &SlotFiles, number: u64) {
        if let Err(error) = files.remove_segment(number) {
            self.store.record_write_failure(&error);
        }
    }

    /// Closes the files that another process, such as `sidecar cache purge`, has deleted.
    fn forget_deleted_files(&mut self) {
        let is_slot_deleted = self.slot.take_if(|slot| slot.is_deleted()).is_some();
        let is_deleted = |owned: &OwnedSegment| is_slot_deleted || owned.segment.refresh_epoch().is_err();
        if let Some(active) = self.active.take_if(|active| is_deleted(active)) {
            self.active_objects.clear();
            self.discard(&active, EvictionReason::Unused);
        }
        let deleted: Vec<_> = self.sealed.extract_if(.., |owned| is_deleted(owned)).collect();
        deleted.iter().for_each(|owned| self.discard(owned, EvictionReason::Unused));
    }

    fn run_maintenance(&mut self) {
        self.forget_deleted_files();
        // Give space back if other programs have filled the disk or the capacity was lowered. A lack of space
        // is reported by the next write.
        let _ = self.make_room(0);
        self.publish_room();
        let metadata_bytes = self.active.as_ref().map_or(0, |active| active.metadata_bytes);
        if self.index_saved_at.elapsed().as_secs() >= metadata_bytes / SAVED_METADATA_BYTES_PER_SECOND {
            self.save_index();
        }
        let objects = self.store.index.read().object_count();
        self.store.stats.record_cleanup(
            self.disk_bytes(),
            objects,
            sidecar_base::clock::now().unsigned_abs(),
        );
    }
}

/// Flushes the dirty pages of each queued segment that still exists.
fn run_syncs(store: &DiskStore, queue: &Receiver<Vec<Weak<Segment>>>) {
    for segment in queue.iter().flatten().filter_map(|segment| segment.upgrade()) {
        if let Err(error) = segment.file.sync_data() {
            segment.void_verifications();
            store.record_write_failure(&error);
        }
    }
}
