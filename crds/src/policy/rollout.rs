//! Canary rollout of a new sidecar image to new pods: the policy settings and the reported status.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::injection::{IMAGE_PATTERN, MAX_IMAGE_LEN};
use crate::units::{Duration, Percent};

/// How a new image is rolled out to new pods. Running pods keep their image.
#[apply(api_object_with_defaults)]
pub struct Rollout {
    /// Percentage of new pods that get the new image first. The rest get the previous image.
    #[educe(Default = Percent::TEN)]
    pub canary: Percent,

    /// How long the first canary pod must run before all new pods get the image. A canary pod that has
    /// completed still counts. The rollout halts if a sidecar crashes or does not start within 5 minutes.
    #[educe(Default = Duration::from_secs(600))]
    pub window: Duration,

    /// Automatic promotes the image to all new pods once `window` has elapsed. Manual waits until
    /// approvedImage names the image.
    pub proceed: PromotionMode,

    /// Promotes this image to all new pods immediately, even after a halted rollout.
    #[schemars(length(min = 1, max = MAX_IMAGE_LEN), regex(pattern = IMAGE_PATTERN))]
    pub approved_image: Option<String>,
}

/// How a canary image is promoted to all new pods.
#[apply(api_enum_with_default)]
pub enum PromotionMode {
    #[default]
    Automatic,
    Manual,
}

/// The status of a sidecar image rollout.
#[apply(api_object_with_defaults)]
pub struct RolloutStatus {
    /// Image for all new pods other than canaries.
    pub stable_image: String,

    /// Image being rolled out, or whose rollout was halted.
    pub next_image: Option<String>,

    /// Stable: no rollout is in progress. Canary: some new pods get the next image. Approving: the canary
    /// period is over, and the rollout waits for approvedImage. Halted: a canary sidecar failed, and no more
    /// pods get the image.
    pub phase: RolloutPhase,

    /// Start time of a running canary sidecar.
    pub since: Option<Time>,

    /// Start time of a canary sidecar whose pod has completed. It still counts toward `rollout.window`, even
    /// after the pod is deleted.
    pub completed_since: Option<Time>,

    /// The pod whose sidecar failed, and the reason.
    pub failed: Option<String>,
}

/// The phase of an image rollout.
#[apply(api_enum_with_default)]
pub enum RolloutPhase {
    #[default]
    Stable,
    Canary,
    Approving,
    Halted,
}
