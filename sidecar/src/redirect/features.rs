//! The optional kernel features that the rules use, and the search for those that a node has.

use rustix::io::Errno;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum KernelFeature {
    SocketLookup,
    SetDeletion,
    RouteLookup,
    TimeoutPolicies,
}

impl KernelFeature {
    pub(super) const ALL: [Self; 4] =
        [Self::SocketLookup, Self::SetDeletion, Self::RouteLookup, Self::TimeoutPolicies];

    /// Returns the warning for a kernel without this feature.
    pub(super) fn warning(self) -> &'static str {
        match self {
            Self::SocketLookup => {
                "connections to this pod's closed ports will be accepted and then reset, instead of refused: load \
                 the node's kernel module nft_socket"
            }
            Self::SetDeletion => {
                "this pod's connections to unavailable cluster addresses will be accepted and then reset, instead \
                 of refused: upgrade the node to Linux 5.4 or later"
            }
            Self::TimeoutPolicies => {
                "a connection that reuses the ports of a failed one can be delayed by two minutes: use a kernel \
                 with CONFIG_NF_CONNTRACK_TIMEOUT"
            }
            Self::RouteLookup => {
                "this pod cannot route TCP for other hosts: load the node's kernel modules nft_fib_ipv4 and \
                 nft_fib_ipv6"
            }
        }
    }
}

/// Calls `commit` with lists of features to leave out until the kernel accepts one, and returns that list. Each
/// list is tried before its supersets. The kernel's error does not say which feature it lacks.
pub(super) fn commit_with_fallback(
    commit: impl Fn(&[KernelFeature]) -> Result<(), Errno>,
) -> Result<Vec<KernelFeature>, Errno> {
    let mut result = Ok(Vec::new());
    for subset in 0..1_u32 << KernelFeature::ALL.len() {
        let is_missing = |feature: &KernelFeature| subset & (1 << *feature as u32) != 0;
        let missing: Vec<KernelFeature> = KernelFeature::ALL.into_iter().filter(is_missing).collect();
        result = commit(&missing).map(|()| missing);
        if !matches!(result, Err(Errno::NOENT | Errno::OPNOTSUPP | Errno::INVAL)) {
            break;
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::{KernelFeature::*, *};

    #[test]
    fn leaves_out_only_missing_features() {
        for lacking in [&[][..], &[SetDeletion], &[SocketLookup, RouteLookup], &KernelFeature::ALL] {
            let kernel = |missing: &[KernelFeature]| {
                lacking.iter().all(|feature| missing.contains(feature)).then_some(()).ok_or(Errno::NOENT)
            };
            assert_eq!(commit_with_fallback(kernel).unwrap(), lacking);
        }
        assert_eq!(commit_with_fallback(|_| Err(Errno::NOENT)), Err(Errno::NOENT));
    }
}
