//! The tiers in which a listener's cache stores objects.

pub(super) mod fill;
pub(super) mod latency;
pub(super) mod origin;
pub(super) mod registry;
