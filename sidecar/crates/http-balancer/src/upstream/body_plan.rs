//! Splits a response body into spans that a cache has and gaps that a backend must send.
//!
//! The plan looks only one span ahead, so it also uses bytes that other requests store in the meantime.

use std::{collections::VecDeque, ops::Range};

use futures::future::LocalBoxFuture;
use sidecar_http_types::message::ResponseHead;

use super::resume::ResumePlan;
use crate::stream::BodyTap;

/// A shorter span is downloaded again if using it would cost another request or a connection.
const MIN_SPAN_BYTES: u64 = 1 << 20;

/// The cached bytes of one object version. `E` is an exchange that delivers them.
pub(crate) trait SpanSource<E> {
    /// Reserves the first span of `range` that `is_wanted`.
    fn find_span(&self, range: Range<u64>, is_wanted: &dyn Fn(&Range<u64>) -> bool) -> Option<BodyPart<E>>;

    /// Starts storing a gap that a backend sends in `response`.
    fn start_fill(&self, gap: Range<u64>, response: &ResponseHead) -> Option<Box<dyn BodyTap>>;
}

pub(crate) struct BodyPart<E> {
    /// The part's bytes within the object.
    pub(crate) range: Range<u64>,
    pub(crate) source: PartSource<E>,
}

pub(crate) enum PartSource<E> {
    /// A response whose next byte is the part's first. Its connection `is_reusable` after the part's last.
    Open {
        exchange: Box<E>,
        is_reusable: bool,
    },
    /// Opens a cached span, or fails to.
    Cached(LocalBoxFuture<'static, Option<E>>),
    Gap,
}

pub(crate) struct BodyPlan<E> {
    pub(crate) resume: ResumePlan,
    pub(crate) cache: Option<Box<dyn SpanSource<E>>>,
    /// Consecutive parts, which end at `planned_end`.
    pub(crate) parts: VecDeque<BodyPart<E>>,
    planned_end: u64,
}

impl<E> BodyPlan<E> {
    /// Plans the bytes from `offset` on.
    pub(crate) fn new(resume: ResumePlan, offset: u64, cache: Option<Box<dyn SpanSource<E>>>) -> Self {
        Self { resume, cache, parts: VecDeque::new(), planned_end: offset }
    }

    pub(crate) fn next_part(&mut self) -> Option<BodyPart<E>> {
        if self.parts.is_empty() {
            self.extend();
        }
        self.parts.pop_front()
    }

    /// Plans up to the first gap and returns it, unless that is all or nothing of the body.
    pub(crate) fn first_gap(&mut self) -> Option<Range<u64>> {
        loop {
            if let Some(gap) = self.parts.iter().find(|part| matches!(part.source, PartSource::Gap)) {
                return (gap.range != self.resume.range).then(|| gap.range.clone());
            }
            if !self.extend() {
                return None;
            }
        }
    }

    /// Supplies the response for the [first gap](Self::first_gap).
    pub(crate) fn open_first_gap(&mut self, exchange: E, is_reusable: bool) {
        if let Some(gap) = self.parts.iter_mut().find(|part| matches!(part.source, PartSource::Gap)) {
            gap.source = PartSource::Open { exchange: Box::new(exchange), is_reusable };
        }
    }

    /// Turns the `rest` of a failed part into a gap. Drops the later parts, because they may hold the only
    /// connection that the backend allows.
    pub(crate) fn retry(&mut self, rest: Range<u64>) {
        self.planned_end = rest.end;
        self.parts = [BodyPart { range: rest, source: PartSource::Gap }].into();
    }

    /// Adds the next useful span and the gap before it. Returns `false` at the end of the body.
    fn extend(&mut self) -> bool {
        let rest = self.planned_end..self.resume.range.end;
        if rest.is_empty() {
            return false;
        }
        let is_wanted = |span: &Range<u64>| {
            let is_long = span.end - span.start >= MIN_SPAN_BYTES;
            match self.resume.is_range_signed {
                // The backend always starts at the first byte, so only hanging up early saves anything.
                true => span.end == rest.end && is_long || *span == rest,
                false => span.start == rest.start || span.end == rest.end || is_long,
            }
        };
        let span = self.cache.as_ref().and_then(|cache| cache.find_span(rest.clone(), &is_wanted));
        let gap = rest.start..span.as_ref().map_or(rest.end, |span| span.range.start);
        self.planned_end = span.as_ref().map_or(rest.end, |span| span.range.end);
        if !gap.is_empty() {
            self.parts.push_back(BodyPart { range: gap, source: PartSource::Gap });
        }
        self.parts.extend(span);
        true
    }
}
