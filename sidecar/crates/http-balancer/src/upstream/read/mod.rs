//! Reads an object whose bytes come from several sources: a cache, responses of the origin, and other sidecars.
//!
//! The [planner] makes the decisions, a [plan] holds the sources and carries them out, and only [origin] sends requests
//! to a backend. Any request can fail after the client has its response headers, because a token expires, the object
//! changes or the origin throttles. So the missing bytes are on an accepted response from the start, and that response
//! is closed only once others have taken its place.

mod origin;
mod origin_pace;
mod plan;
mod planner;
mod response;
mod resume;

pub(crate) use self::{
    origin::{BackgroundClient, FetchMode, PartError, Transfer, fetch, request_part},
    origin_pace::{MIN_SPLIT_BYTES, OriginPace},
    plan::{BodyPlan, Handover, NextStripes, OpenFuture, Pause, SpanSource},
    planner::{CacheScope, Event, MIN_SPAN_BYTES, ResponseId, SpanKind, Spans, Step},
    response::OpenResponse,
    resume::{
        AMZ_CONTENT_RANGE, AMZ_TRANSFER_ENCODING, PartRequest, ResumePlan, body_range, can_use_if_match,
        has_amz_encoding,
    },
};
