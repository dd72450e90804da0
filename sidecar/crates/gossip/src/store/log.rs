//! Log-structured memory for keys and values.
//!
//! An allocator cannot move what it has handed out, so a few surviving values would keep the pages of their
//! size class from being used for other sizes. Here, records of all sizes are appended to large segments. When
//! there is too much garbage, the live records of a segment are appended again and the segment is freed.

use std::ops::Range;

/// The head is sealed at this size. It is large enough for the allocator to give each segment its own pages,
/// and leaves room for a last small record below a round size.
const SEGMENT_BYTES: usize = (1024 - 8) * 1024;

/// One byte of garbage is tolerated for this many live bytes. Reclaiming a byte moves at most as many.
const LIVE_BYTES_PER_GARBAGE_BYTE: usize = 8;

/// A record starts with its owner and its length.
const HEADER_BYTES: usize = 2 * size_of::<u32>();

/// The owner of a record that has been removed.
const NO_OWNER: u32 = u32::MAX;

/// The location of a record's data. The default is an empty record.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Record {
    segment: u32,
    offset: u32,
    length: u32,
}

impl Record {
    pub(super) fn len(self) -> usize {
        self.length as usize
    }

    fn range(self) -> Range<usize> {
        self.offset as usize..self.offset as usize + self.len()
    }
}

#[derive(Debug, Default)]
struct Segment {
    bytes: Vec<u8>,
    garbage_bytes: usize,
}

#[derive(Debug, educe::Educe)]
#[educe(Default)]
pub(super) struct RecordLog {
    #[educe(Default = vec![Segment::default()])]
    segments: Vec<Segment>,
    free_segments: Vec<usize>,
    /// The segment that takes new records.
    head: usize,
    live_bytes: usize,
    garbage_bytes: usize,
}

impl RecordLog {
    pub(super) fn get(&self, record: Record) -> &[u8] {
        &self.segments[record.segment as usize].bytes[record.range()]
    }

    pub(super) fn get_mut(&mut self, record: Record) -> &mut [u8] {
        &mut self.segments[record.segment as usize].bytes[record.range()]
    }

    /// Appends the concatenation of `parts` as one record.
    pub(super) fn append(&mut self, owner: u32, parts: &[&[u8]]) -> Record {
        let length = parts.iter().map(|part| part.len() as u32).sum::<u32>();
        let bytes = &mut self.segments[self.head].bytes;
        bytes.extend_from_slice(&owner.to_ne_bytes());
        bytes.extend_from_slice(&length.to_ne_bytes());
        let record = Record { segment: self.head as u32, offset: bytes.len() as u32, length };
        parts.iter().for_each(|part| bytes.extend_from_slice(part));
        self.live_bytes += HEADER_BYTES + record.len();
        if bytes.len() >= SEGMENT_BYTES {
            self.seal_head();
        }
        record
    }

    /// Copies the head into an allocation of its exact size, and reuses its buffer for the next head.
    fn seal_head(&mut self) {
        let sealed = self.segments[self.head].bytes.clone();
        let mut buffer = std::mem::replace(&mut self.segments[self.head].bytes, sealed);
        buffer.clear();
        self.head = self.free_segments.pop().unwrap_or_else(|| {
            self.segments.push(Segment::default());
            self.segments.len() - 1
        });
        self.segments[self.head].bytes = buffer;
    }

    /// Removes a record. Other records may move; `on_move` receives the owner and new location of each.
    pub(super) fn remove(&mut self, record: Record, mut on_move: impl FnMut(u32, Record)) {
        let segment = &mut self.segments[record.segment as usize];
        let header = &mut segment.bytes[record.offset as usize - HEADER_BYTES..];
        header[..size_of::<u32>()].copy_from_slice(&NO_OWNER.to_ne_bytes());
        let size = HEADER_BYTES + record.len();
        segment.garbage_bytes += size;
        self.garbage_bytes += size;
        self.live_bytes -= size;
        // The head cannot be compacted, so allow for a segment's worth of garbage in it.
        while self.garbage_bytes > self.live_bytes / LIVE_BYTES_PER_GARBAGE_BYTE + SEGMENT_BYTES
            && let Some(index) = self.sparsest_segment()
        {
            self.compact(index, &mut on_move);
        }
    }

    fn sparsest_segment(&self) -> Option<usize> {
        let segments = self.segments.iter().enumerate();
        segments
            .filter(|(index, segment)| *index != self.head && segment.garbage_bytes > 0)
            .max_by_key(|(_, segment)| segment.garbage_bytes * 1000 / segment.bytes.len())
            .map(|(index, _)| index)
    }

    fn compact(&mut self, index: usize, on_move: &mut impl FnMut(u32, Record)) {
        let segment = std::mem::take(&mut self.segments[index]);
        self.free_segments.push(index);
        self.garbage_bytes -= segment.garbage_bytes;
        self.live_bytes -= segment.bytes.len() - segment.garbage_bytes;
        let mut rest = segment.bytes.as_slice();
        while let Some((owner, tail)) = rest.split_first_chunk()
            && let Some((length, tail)) = tail.split_first_chunk()
        {
            let (data, tail) = tail.split_at(u32::from_ne_bytes(*length) as usize);
            let owner = u32::from_ne_bytes(*owner);
            if owner != NO_OWNER {
                on_move(owner, self.append(owner, &[data]));
            }
            rest = tail;
        }
    }
}
