//! Maps byte ranges of a cached object to the pieces that hold them. Each piece is a separate S3 object in
//! the store. Performs no I/O.

use std::ops::Range;

/// Cached objects are stored in pieces of this many bytes. The first and last piece of a response may have
/// other sizes.
pub(super) const PIECE_SIZE: u64 = 4 << 20;

/// The random name under which one piece of a cached object is stored.
pub(super) type PieceName = [u8; 16];

/// A byte range of a cached object, and the stored piece that holds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Extent {
    pub(super) start: u64,
    pub(super) length: u32,
    pub(super) piece: PieceName,
}

/// A byte range within a piece.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PieceSlice {
    pub(super) extent: Extent,
    /// Relative to the start of the piece.
    pub(super) range_in_piece: Range<u32>,
}

/// An object's extents, sorted by start offset. They can overlap if sidecars stored the same bytes
/// concurrently.
#[derive(Debug, Clone, Default, PartialEq, Eq, derive_more::Deref)]
pub(super) struct Extents(Vec<Extent>);

impl Extent {
    pub(super) fn range(&self) -> Range<u64> {
        self.start..self.start + u64::from(self.length)
    }
}

impl PieceSlice {
    /// Returns the end offset within the object.
    pub(super) fn end(&self) -> u64 {
        self.extent.start + u64::from(self.range_in_piece.end)
    }
}

impl Extents {
    /// Returns the maximum number of pieces for an object of `size` bytes: one per 64 KiB plus 16, capped
    /// at 4,096 (16 GiB in 4 MiB pieces).
    pub(super) fn max_pieces(size: u64) -> usize {
        usize::try_from(size >> 16).map_or(4096, |pieces| (pieces + 16).min(4096))
    }

    /// Adds an extent unless its range is already covered. Returns the names of the stored pieces that are
    /// now redundant.
    pub(super) fn add(&mut self, new: Extent) -> Vec<PieceName> {
        let range = new.range();
        if self.slices(range.clone()).is_some() {
            return vec![new.piece];
        }
        let is_within = |extent: &mut Extent| range.start <= extent.start && extent.range().end <= range.end;
        let redundant = self.0.extract_if(.., is_within).map(|extent| extent.piece).collect();
        let position = self.0.partition_point(|extent| extent.start <= new.start);
        self.0.insert(position, new);
        redundant
    }

    /// Returns the shortest extent, which is the one that a full index gives up.
    pub(super) fn shortest(&self) -> Option<Extent> {
        self.0.iter().min_by_key(|extent| extent.length).copied()
    }

    pub(super) fn remove(&mut self, piece: &PieceName) {
        self.0.retain(|extent| extent.piece != *piece);
    }

    /// Returns the slices that cover `range`, in order, or `None` if any byte is missing.
    pub(super) fn slices(&self, range: Range<u64>) -> Option<Vec<PieceSlice>> {
        let slices = self.slices_until_first_gap(range.clone());
        (slices.last().map_or(range.start, PieceSlice::end) >= range.end).then_some(slices)
    }

    /// Like [`Self::slices`], but returns the slices up to the first missing byte.
    pub(super) fn slices_until_first_gap(&self, range: Range<u64>) -> Vec<PieceSlice> {
        let mut slices = Vec::new();
        let mut offset = range.start;
        let mut remaining = self.0.iter().peekable();
        let mut best: Option<&Extent> = None;
        while offset < range.end {
            // Among the extents that contain the next byte, pick the one that reaches furthest.
            while let Some(extent) = remaining.next_if(|extent| extent.start <= offset) {
                if best.is_none_or(|best| best.range().end < extent.range().end) {
                    best = Some(extent);
                }
            }
            let Some(extent) = best.filter(|extent| extent.range().end > offset) else { break };
            let end = extent.range().end.min(range.end);
            // Both offsets are within the piece, so they fit in a `u32`.
            let relative = |offset: u64| (offset - extent.start) as u32;
            slices.push(PieceSlice { extent: *extent, range_in_piece: relative(offset)..relative(end) });
            offset = end;
        }
        slices
    }

    /// Returns the span from the first to the last missing byte of `range`, or `None` if none is missing.
    /// `pending` ranges count as present.
    pub(super) fn missing_range(&self, range: Range<u64>, pending: &[Range<u64>]) -> Option<Range<u64>> {
        let mut present: Vec<_> = self.0.iter().map(Extent::range).chain(pending.iter().cloned()).collect();
        present.sort_unstable_by_key(|present| present.start);
        present.push(range.end..range.end);
        let mut offset = range.start;
        let mut missing_range = None::<Range<u64>>;
        for next in present {
            let end = next.start.min(range.end);
            if offset < end {
                let start = missing_range.map_or(offset, |missing_range| missing_range.start);
                missing_range = Some(start..end);
            }
            offset = offset.max(next.end);
        }
        missing_range
    }
}

impl FromIterator<Extent> for Extents {
    fn from_iter<I: IntoIterator<Item = Extent>>(extents: I) -> Self {
        let mut extents: Vec<_> = extents.into_iter().collect();
        extents.sort_by_key(|extent| extent.start);
        Self(extents)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SIZE: u64 = 64;

    fn extent(number: usize, (start, length): (u64, u32)) -> Extent {
        Extent { start, length, piece: [number as u8; 16] }
    }

    fn covers(extents: &[(u64, u32)], offset: u64) -> bool {
        extents.iter().any(|(start, length)| (*start..start + u64::from(*length)).contains(&offset))
    }

    proptest! {
        /// Compares against a naive byte-by-byte model.
        #[test]
        fn lookups_match_added_extents(
            added in proptest::collection::vec((0..SIZE, 1..20u32), 0..12),
            (start, end) in (0..SIZE, 0..SIZE + 20),
        ) {
            let mut extents = Extents::default();
            let mut redundant = Vec::new();
            for (number, span) in added.iter().enumerate() {
                redundant.extend(extents.add(extent(number, *span)));
            }
            prop_assert_eq!(extents.len() + redundant.len(), added.len());
            let range = start..end.max(start);
            let missing: Vec<u64> = range.clone().filter(|offset| !covers(&added, *offset)).collect();
            let slices = extents.slices(range.clone());
            prop_assert_eq!(slices.is_some(), missing.is_empty());
            let mut offset = range.start;
            for part in slices.iter().flatten() {
                prop_assert_eq!(part.extent.start + u64::from(part.range_in_piece.start), offset);
                prop_assert!(part.range_in_piece.start < part.range_in_piece.end && part.range_in_piece.end <= part.extent.length);
                offset += u64::from(part.range_in_piece.end - part.range_in_piece.start);
            }
            prop_assert!(slices.is_none() || offset == range.end);
            let missing_range = missing.first().zip(missing.last()).map(|(first, last)| *first..last + 1);
            prop_assert_eq!(extents.missing_range(range.clone(), &[]), missing_range);
            prop_assert_eq!(extents.missing_range(range.clone(), &[range]), None);
        }
    }
}
