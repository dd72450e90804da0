//! Health check scheduling.

use crate::units::Duration;

/// The schedule of health checks.
#[apply(api_object_with_defaults)]
#[derive(Copy)]
pub struct CheckSchedule {
    /// Port to send checks to. Defaults to the backend's port.
    #[schemars(range(min = 1, max = 65535))]
    pub port: Option<u16>,

    /// Interval between checks of a backend.
    #[educe(Default = Duration::from_secs(5))]
    pub interval: Duration,

    /// Random jitter as a percentage of the interval, to spread out checks from many sidecars.
    #[schemars(range(max = 100))]
    #[educe(Default = 10)]
    pub jitter_percent: u32,

    /// Timeout for each check.
    #[educe(Default = Duration::from_secs(2))]
    pub timeout: Duration,

    /// Number of consecutive successful checks that mark a backend up.
    #[schemars(range(min = 1, max = 100))]
    #[educe(Default = 1)]
    pub healthy_threshold: u32,
}
