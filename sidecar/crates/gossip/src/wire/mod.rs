//! The wire protocol between peers: a stream of frames, each starting with its length, its kind and the
//! sender's clock.
//!
//! Every length is validated before memory is allocated for it. For forward compatibility, unknown frame
//! kinds and any bytes after the known fields of a frame are skipped.

pub(crate) mod bytes;
pub(crate) mod encode;
mod entries;
mod frame;
mod handover;
mod order;
mod stream;
#[cfg(test)]
mod tests;

pub(crate) use self::{
    entries::{EntryBatch, Ttl, WireEntry},
    frame::{
        DigestQuery, DigestReply, FIRST_VERSION_WITH_ORDER, Frame, Hello, LowWatermark, NodeInfo,
        SUPPORTED_VERSIONS,
    },
    handover::ShareOffer,
    order::{EffectsPart, Lead, OrderMessage, Position, Report, Term},
    stream::FrameReader,
};

/// Approximate size limit for the entries in one frame. A larger entry is sent on its own.
pub(crate) const MAX_BATCH_BYTES: usize = 64 * 1024;

/// Maximum frame size: a full batch, the largest possible entry, and headroom for fields that newer releases
/// may add.
pub(crate) const MAX_FRAME_LEN: usize = crate::MAX_VALUE_LEN + crate::MAX_KEY_LEN + 2 * MAX_BATCH_BYTES;

/// Maximum elements in any list within a frame.
pub(crate) const MAX_LIST_LEN: usize = 4096;
