//! How the sidecar runs in a pod: as which kind of container, and as which user.

use crds::policy::{Mode, SidecarPolicy};

use super::{Platform, overrides::Overrides};

/// User and group of the sidecar, those of the image.
pub(super) const USER: u32 = 65532;

/// Where the container goes, which decides how it starts and stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Placement {
    /// First of the init containers, with `restartPolicy: Always`: the others can use it, and Jobs finish.
    Native,
    /// First of the ordinary containers: the kubelet starts it before the application's, but waits for none.
    Container,
}

/// The author of a policy with Native knows on which nodes the pod runs; Auto goes by the oldest of those that its selector allows.
pub(super) fn placement(policy: &SidecarPolicy, overrides: &Overrides, platform: Platform) -> Placement {
    match overrides.mode.unwrap_or(policy.spec.injection.mode) {
        Mode::Native => Placement::Native,
        Mode::Auto if platform.native_sidecars => Placement::Native,
        Mode::Auto | Mode::Container => Placement::Container,
    }
}

/// The user that the sidecar runs as.
pub(super) fn user(policy: &SidecarPolicy) -> u32 {
    policy.spec.injection.run_as_user.unwrap_or(USER)
}
