//! Decides where each byte of a read comes from. It takes [events](Event) and a view of the cache, and says what to
//! send, request, read ahead or close. Performs no I/O.
//!
//! - A read starts with [accepted responses](ReadPlanner::gaps) for all its missing bytes.
//! - A response [is closed](ReadPlanner::redundant_response) once its rest is stored or on accepted responses.
//! - Every other request is a [`Shortcut`], whose failure only costs time.
//! - A response that is ahead of the client [is read](ReadPlanner::read_limit) at least as fast as the client reads,
//!   because an origin closes one that is not read.
//!
//! All offsets are within the object.

mod event;
mod pace;
#[cfg(test)]
mod simulation;

use std::{ops::Range, time::Instant};

pub(crate) use self::event::Event;
use self::pace::PaceMeter;

/// A shorter span is downloaded again if using it would cost another request or a connection.
pub(crate) const MIN_SPAN_BYTES: u64 = 1 << 20;
/// About what the socket buffers take of a response, whether or not it is read. Replacing a response must skip this
/// many cached bytes. A response up to this length is read at once, which frees its connection.
const SOCKET_BUFFER_BYTES: u64 = 4 << 20;
/// The total length of the gaps between the first and the last that get their own requests. It limits the
/// connections that a read holds, and the cost of a client that hangs up.
const MAX_MIDDLE_GAP_BYTES: u64 = 8 << 20;
/// The limit on a read's gaps and blocks that are open at a time.
const MAX_RESPONSES: usize = 8;
/// Downloads may be ahead of the client by this multiple of what it has read, and at most by the limit.
const WINDOW_FACTOR: u64 = 3;
const MAX_WINDOW_BYTES: u64 = 128 << 20;
/// A shorter read gets no blocks.
const MIN_READ_AHEAD_BYTES: u64 = 16 << 20;
const BLOCKS_PER_OBJECT: u64 = 16;
const MAX_BLOCK_BYTES: u64 = 16 << 20;

/// The cached bytes of one object version.
pub(crate) trait Spans {
    /// Returns the first span of `range`.
    fn find_span(&self, range: Range<u64>, kind: SpanKind) -> Option<Range<u64>>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SpanKind {
    Stored,
    /// Stored, or being downloaded for another reader.
    Shared,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ResponseId(u32);

/// The source of the client's next bytes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// A response is at the client's position. Send it up to `end`.
    Response {
        id: ResponseId,
        end: u64,
    },
    /// With `is_own`, this read has downloaded the span.
    Cached {
        span: Range<u64>,
        is_own: bool,
    },
    /// No source has the next byte, so the read depends on a request for this range.
    Request(Range<u64>),
    /// The client has reached the [boundary](Event::Boundary).
    Boundary,
    Done,
}

/// A request that only saves time or bytes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Shortcut {
    /// Takes the place of a response that has reached bytes which are not needed.
    Replacement(Range<u64>),
    /// Downloads bytes in parallel, ahead of the client.
    Block(Range<u64>),
}

/// The part of a read that this sidecar's cache takes part in.
pub(crate) struct CacheScope {
    /// The cache is neither read nor filled from this offset on.
    pub(crate) end: u64,
    /// The bytes that the client has received from other sidecars.
    pub(crate) earlier_bytes: u64,
    /// The size of the object, if it can be stored in blocks.
    pub(crate) block_object_size: Option<u64>,
}

#[derive(Default, getset::CopyGetters)]
pub(crate) struct ReadPlanner {
    end: u64,
    /// The offset of the next byte for the client.
    #[getset(get_copy = "pub(crate)")]
    position: u64,
    /// Where the client's read began, which may be in a stripe of another sidecar.
    read_start: u64,
    /// The bytes that were sent to the client but are still in buffers.
    unread_bytes: u64,
    /// No step crosses this offset.
    #[getset(get_copy = "pub(crate)")]
    boundary: u64,
    /// The cache is neither read nor filled from this offset on.
    local_end: u64,
    /// The cache has failed to deliver the bytes before this offset.
    unreadable_end: u64,
    failed_follows: u32,
    /// Oldest first.
    responses: Vec<Response>,
    next_id: u32,
    /// The ranges that this read has stored and not sent yet.
    downloaded: Vec<Range<u64>>,
    shortcuts: Shortcuts,
    block_bytes: Option<u64>,
    pace: PaceMeter,
    /// Whether the client is expected to read to the end, so that no window limits the downloads.
    is_split: bool,
}

struct Response {
    id: ResponseId,
    start: u64,
    /// The bytes that have not been read from it yet.
    rest: Range<u64>,
    state: ResponseState,
    /// The client's position when it was requested.
    requested_at: u64,
}

#[derive(PartialEq, Eq)]
enum ResponseState {
    Requested,
    /// Reading it to its end saves its connection if it `is_reusable`.
    Accepted {
        is_reusable: bool,
    },
}

#[derive(Clone, Copy, Default)]
enum Shortcuts {
    #[default]
    Allowed,
    PausedUntil(Instant),
    Impossible,
}

impl ReadPlanner {
    /// Plans the bytes in `range`. Without `can_choose_range`, a request repeats the client's whole response.
    pub(crate) fn new(range: Range<u64>, can_choose_range: bool, cache: Option<CacheScope>) -> Self {
        let cache =
            cache.unwrap_or(CacheScope { end: range.start, earlier_bytes: 0, block_object_size: None });
        let object_size = cache.block_object_size.filter(|_| cache.end - range.start >= MIN_READ_AHEAD_BYTES);
        Self {
            end: range.end,
            position: range.start,
            read_start: range.start.saturating_sub(cache.earlier_bytes),
            boundary: range.end,
            local_end: cache.end,
            shortcuts: if can_choose_range { Shortcuts::Allowed } else { Shortcuts::Impossible },
            block_bytes: object_size
                .map(|size| (size / BLOCKS_PER_OBJECT).next_power_of_two().min(MAX_BLOCK_BYTES)),
            ..Self::default()
        }
    }

    /// Returns the start of `range`, as far as it may be stored.
    pub(crate) fn storable_part(&self, range: &Range<u64>) -> Range<u64> {
        range.start..range.end.min(self.local_end)
    }

    /// Returns the ranges to request before the response begins. There are none if the cache has all bytes, or if it
    /// would save nothing.
    pub(crate) fn gaps(&self, spans: &dyn Spans) -> Vec<Range<u64>> {
        let mut gaps = self.missing_ranges(spans);
        let middle_totals = gaps.iter().skip(1).scan(0, |total, gap| {
            *total += gap.end - gap.start;
            Some(*total)
        });
        let last = 1 + middle_totals
            .take(MAX_RESPONSES - 2)
            .take_while(|total| *total <= MAX_MIDDLE_GAP_BYTES)
            .count();
        if let Some(end) = gaps.get(last + 1..).and_then(<[_]>::last).map(|gap| gap.end) {
            gaps.truncate(last + 1);
            gaps[last].end = end;
        }
        gaps.retain(|gap| *gap != (self.position..self.local_end));
        gaps
    }

    /// Returns `true` if the cache has enough of the end for a response to be closed early.
    pub(crate) fn has_stored_tail(&self, spans: &dyn Spans) -> bool {
        let tail = self.end.saturating_sub(MIN_SPAN_BYTES)..self.end;
        self.end - self.position >= MIN_SPAN_BYTES
            && self.find_span(spans, tail.clone(), SpanKind::Stored) == Some(tail)
    }

    pub(crate) fn next_step(&self, spans: &dyn Spans) -> Step {
        let position = self.position;
        if position == self.end {
            return Step::Done;
        }
        if position >= self.boundary {
            return Step::Boundary;
        }
        if let Some(response) = self.accepted().find(|response| response.rest.start == position) {
            // Stop where the response may become redundant.
            let missing = self.covered_end(spans, position, |other| other.can_replace(response));
            let span = self.find_span(spans, missing..self.end, SpanKind::Stored);
            let end = span.map_or(self.end, |span| span.start).min(self.next_response_after(missing));
            return Step::Response { id: response.id, end: end.min(response.rest.end).min(self.boundary) };
        }
        let end = self.next_response_after(position).min(self.boundary);
        match self.find_span(spans, position..end, SpanKind::Shared).filter(|span| span.start == position) {
            Some(span) => self.cached_step(span),
            None => Step::Request(position..self.last_missing_end(spans)),
        }
    }

    /// Ends a step where this read's own downloads begin or end.
    fn cached_step(&self, span: Range<u64>) -> Step {
        let edges = self.downloaded.iter().flat_map(|own| [own.start, own.end]);
        let end = edges.filter(|edge| *edge > span.start).fold(span.end, u64::min);
        Step::Cached {
            span: span.start..end,
            is_own: self.downloaded.iter().any(|own| own.contains(&span.start)),
        }
    }

    /// Returns a response that should be closed.
    pub(crate) fn redundant_response(&self, spans: &dyn Spans) -> Option<ResponseId> {
        let is_redundant = |response: &&Response| {
            let Range { start, end } = response.rest;
            let is_worth_finishing = response.state == ResponseState::Accepted { is_reusable: true }
                && end - start < MIN_SPAN_BYTES;
            start < self.position
                || !is_worth_finishing
                    && self.covered_end(spans, start, |other| other.can_replace(response)) >= end
        };
        self.accepted().find(is_redundant).map(|response| response.id)
    }

    pub(crate) fn next_shortcut(&self, spans: &dyn Spans, now: Instant) -> Option<Shortcut> {
        let is_allowed = match self.shortcuts {
            Shortcuts::Allowed => true,
            Shortcuts::PausedUntil(time) => time <= now,
            Shortcuts::Impossible => false,
        };
        if !is_allowed || self.position >= self.local_end {
            return None;
        }
        let replacement = self.accepted().find_map(|response| self.replacement_for(response, spans));
        replacement.map(Shortcut::Replacement).or_else(|| self.next_block(spans).map(Shortcut::Block))
    }

    fn replacement_for(&self, response: &Response, spans: &dyn Spans) -> Option<Range<u64>> {
        let Range { start, end } = response.rest;
        let missing =
            self.covered_end(spans, start, |other| other.id != response.id && other.start > response.start);
        let is_own = |offset| self.downloaded.iter().any(|own| own.contains(&offset));
        let has_reached_block = is_own(start)
            || self.responses.iter().any(|other| other.start > response.start && other.rest.contains(&start));
        let is_worthwhile = has_reached_block || missing - start >= SOCKET_BUFFER_BYTES;
        (start < missing && missing < end && start < self.local_end && is_worthwhile).then_some(missing..end)
    }

    fn next_block(&self, spans: &dyn Spans) -> Option<Range<u64>> {
        let block_bytes = self.block_bytes.filter(|_| self.pace.is_origin_slow)?;
        if self.responses.len() >= MAX_RESPONSES || self.position < self.unreadable_end {
            return None;
        }
        // A response keeps a block's worth of bytes for itself.
        let share_end = |response: &Response| {
            (response.start + block_bytes).max(response.rest.start + block_bytes / 2).min(response.rest.end)
        };
        let mut start = self.position;
        while start < self.window_end().min(self.local_end) {
            let shares = self.responses.iter().map(|response| response.rest.start..share_end(response));
            let taken = shares.chain(self.find_span(spans, start..self.end, SpanKind::Stored));
            let next = taken.filter(|taken| taken.end > start).min_by_key(|taken| taken.start);
            let free_end = next.as_ref().map_or(self.end, |next| next.start).min(self.local_end);
            let source = self.accepted().find(|response| response.rest.contains(&start));
            if let Some(source) = source.filter(|_| free_end >= start + block_bytes / 2) {
                let end = if free_end < start + block_bytes * 3 / 2 { free_end } else { start + block_bytes };
                let end = end.min(source.rest.end);
                // A stripe's last block also takes over the later stripes, which saves a replacement.
                let request_end = if end == self.local_end { source.rest.end } else { end };
                return (end <= self.window_end()).then_some(start..request_end);
            }
            start = next?.end;
        }
        None
    }

    /// Returns how far a response may be stored before the client gets there.
    pub(crate) fn read_limit(&self, id: ResponseId) -> u64 {
        let response = self.accepted().find(|response| response.id == id);
        response.filter(|response| response.rest.start >= self.unreadable_end).map_or(0, |response| {
            match response.rest.end - response.start <= SOCKET_BUFFER_BYTES {
                true => response.rest.end,
                false => self.window_end().max(response.start + (self.position - response.requested_at)),
            }
        })
    }

    fn window_end(&self) -> u64 {
        if self.is_split {
            return self.end;
        }
        let read_bytes = (self.position - self.read_start).saturating_sub(self.unread_bytes);
        self.read_start + read_bytes + (read_bytes * WINDOW_FACTOR).min(MAX_WINDOW_BYTES)
    }

    /// Returns `true` if the client's progress can change anything before its step ends.
    pub(crate) fn is_reading_ahead(&self) -> bool {
        self.responses.iter().any(|response| response.rest.start != self.position)
            || self.responses.len() > 1
            || self.block_bytes.is_some() && self.pace.is_origin_slow
    }

    /// Returns the number of bytes that this read has stored and not sent yet.
    pub(crate) fn downloaded_bytes(&self) -> u64 {
        self.downloaded.iter().map(|own| own.end - own.start.max(self.position)).sum()
    }

    pub(crate) fn has_response(&self, id: ResponseId) -> bool {
        self.responses.iter().any(|response| response.id == id)
    }

    /// Returns `true` if an accepted response has the last byte.
    pub(crate) fn has_tail(&self) -> bool {
        self.accepted().any(|response| response.rest.end == self.end)
    }

    /// Adds a request, whose answer an [`Event`] must report.
    pub(crate) fn add_request(&mut self, range: Range<u64>) -> ResponseId {
        let id = ResponseId(self.next_id);
        self.next_id += 1;
        let state = ResponseState::Requested;
        self.responses.push(Response {
            id,
            start: range.start,
            rest: range,
            state,
            requested_at: self.position,
        });
        id
    }

    fn accepted(&self) -> impl Iterator<Item = &Response> {
        self.responses.iter().filter(|response| response.state != ResponseState::Requested)
    }

    /// Returns the first offset after `offset` at which an accepted response stands.
    fn next_response_after(&self, offset: u64) -> u64 {
        self.accepted()
            .map(|response| response.rest.start)
            .filter(|start| *start > offset)
            .fold(self.end, u64::min)
    }

    fn find_span(&self, spans: &dyn Spans, range: Range<u64>, kind: SpanKind) -> Option<Range<u64>> {
        let range = range.start.max(self.unreadable_end)..range.end.min(self.local_end);
        (!range.is_empty()).then(|| spans.find_span(range, kind))?
    }

    /// Returns the first offset from `offset` on that is neither stored nor on a response that `counts`.
    fn covered_end(&self, spans: &dyn Spans, mut offset: u64, counts: impl Fn(&Response) -> bool) -> u64 {
        loop {
            let on_responses =
                self.responses.iter().filter(|other| other.rest.contains(&offset) && counts(other));
            let stored = || {
                self.find_span(spans, offset..self.end, SpanKind::Stored).filter(|span| span.start == offset)
            };
            match on_responses.map(|other| other.rest.end).max().or_else(|| Some(stored()?.end)) {
                Some(end) => offset = end,
                None => return offset,
            }
        }
    }

    /// Returns the gaps before `local_end`, including the spans between them that are too short to use.
    fn missing_ranges(&self, spans: &dyn Spans) -> Vec<Range<u64>> {
        let mut gaps: Vec<Range<u64>> = Vec::new();
        let mut offset = self.position;
        while offset < self.local_end {
            let span = self.find_span(spans, offset..self.end, SpanKind::Shared);
            let span = span.unwrap_or(self.local_end..self.local_end);
            match gaps.last_mut() {
                _ if span.start == offset => {}
                Some(last) if offset - last.end < MIN_SPAN_BYTES => last.end = span.start,
                _ => gaps.push(offset..span.start),
            }
            offset = span.end;
        }
        gaps
    }

    /// Returns the end of the last byte that is neither stored nor on an accepted response.
    fn last_missing_end(&self, spans: &dyn Spans) -> u64 {
        let mut missing = self.position;
        loop {
            let span = self.find_span(spans, missing + 1..self.end, SpanKind::Stored);
            let missing_end = span.map_or(self.end, |span| span.start).min(self.next_response_after(missing));
            missing = self.covered_end(spans, missing_end, |other| other.state != ResponseState::Requested);
            if missing >= self.end {
                return missing_end;
            }
        }
    }
}

impl Response {
    /// Returns `true` if this response counts toward making `other` redundant. Of two responses, only one does.
    fn can_replace(&self, other: &Self) -> bool {
        self.state != ResponseState::Requested
            && (self.rest.start, self.id.0) > (other.rest.start, other.id.0)
    }
}
