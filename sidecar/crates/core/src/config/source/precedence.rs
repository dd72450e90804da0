//! Decides which of two configurations is newer.
//!
//! The API server has the current version and reports versions in order. The mounted file is a delayed copy
//! of the same ConfigMap, so it only matters when the API server is unreachable. The configuration saved by a
//! previous run is used until either source is readable.

use std::collections::VecDeque;

use crds::config::PolicyReference;

use super::ConfigOrigin;

/// Maximum number of versions that [`FileLag`] remembers.
const MAX_AWAITED_VERSIONS: usize = 64;

/// The metadata used to order configurations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigVersion {
    pub origin: ConfigOrigin,
    pub policy: Option<PolicyReference>,
    pub fingerprint: u64,
}

/// Whether to apply a configuration that was just read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReloadDecision {
    Apply,
    /// The configuration is identical to the active one.
    Unchanged,
    /// The configuration is older than the active one.
    Stale,
}

/// Decides whether `new` should replace the active configuration.
pub fn decide_reload(current: Option<&ConfigVersion>, new: &ConfigVersion) -> ReloadDecision {
    let Some(current) = current else { return ReloadDecision::Apply };
    if current.fingerprint == new.fingerprint {
        return ReloadDecision::Unchanged;
    }
    let is_newer = match (current.origin, new.origin) {
        // The new configuration wins: the API server always has the latest version, and the mounted file
        // never goes back to an older one. Policy generations are not compared, because a recreated policy
        // restarts at generation 1.
        (_, ConfigOrigin::Api | ConfigOrigin::CommandLine) | (ConfigOrigin::File, ConfigOrigin::File) => true,
        (ConfigOrigin::Api, ConfigOrigin::File) => {
            generation(new) > generation(current) && is_same_policy(current, new)
        }
        (ConfigOrigin::LastGood, ConfigOrigin::File) => {
            !is_same_policy(current, new) || generation(new) > generation(current)
        }
        // Keep the current configuration. One from the API server is newer than one saved by a previous run,
        // and one from the command line is never replaced.
        (ConfigOrigin::Api, ConfigOrigin::LastGood) | (ConfigOrigin::CommandLine, _) => false,
        (_, ConfigOrigin::LastGood) => is_same_policy(current, new) && generation(new) > generation(current),
    };
    if is_newer { ReloadDecision::Apply } else { ReloadDecision::Stale }
}

/// Tracks whether the mounted file has caught up with the API server. After that, a change of the file is newer
/// even at the same policy generation, as when a combined policy revokes a caller while the watch is broken.
#[derive(Debug, Default)]
pub struct FileLag {
    file_fingerprint: Option<u64>,
    /// The fingerprints from the API server that the file has not had yet, oldest first.
    awaited: VecDeque<u64>,
}

impl FileLag {
    /// Records a configuration. Returns `true` if it is a file that is ahead of the API server's last version.
    pub fn record(&mut self, origin: ConfigOrigin, fingerprint: u64) -> bool {
        let latest = self.awaited.back().copied().or(self.file_fingerprint);
        if origin == ConfigOrigin::Api && latest != Some(fingerprint) {
            if self.awaited.len() == MAX_AWAITED_VERSIONS {
                self.awaited.pop_front();
            }
            self.awaited.push_back(fingerprint);
        }
        if origin != ConfigOrigin::File || self.file_fingerprint.replace(fingerprint) == Some(fingerprint) {
            return false;
        }
        let is_ahead = self.awaited.is_empty();
        if let Some(index) = self.awaited.iter().position(|awaited| *awaited == fingerprint) {
            self.awaited.drain(..=index);
        }
        is_ahead
    }
}

fn generation(version: &ConfigVersion) -> Option<i64> {
    version.policy.as_ref().map(|policy| policy.generation)
}

fn is_same_policy(a: &ConfigVersion, b: &ConfigVersion) -> bool {
    match (&a.policy, &b.policy) {
        (Some(a), Some(b)) => a.namespace == b.namespace && a.name == b.name,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::{ConfigOrigin::*, ReloadDecision::*, *};

    fn version(origin: ConfigOrigin, generation: Option<i64>, fingerprint: u64) -> ConfigVersion {
        let policy = generation.map(|generation| PolicyReference {
            namespace: "team".to_owned(),
            name: "data".to_owned(),
            generation,
        });
        ConfigVersion { origin, policy, fingerprint }
    }

    #[test]
    fn file_is_ahead_only_after_catching_up() {
        for (history, is_ahead) in [
            (&[(File, 1), (Api, 1), (File, 2)][..], true),
            (&[(File, 1), (Api, 2), (Api, 3), (File, 3), (File, 1)], true),
            (&[(File, 1), (Api, 3), (File, 2)], false),
            (&[(Api, 2), (File, 1)], false),
            // A grant that has been revoked again must not return.
            (&[(File, 1), (Api, 2), (Api, 1), (File, 2)], false),
            (&[(File, 0), (Api, 1), (Api, 2), (Api, 1), (File, 1), (File, 2)], false),
        ] {
            let mut lag = FileLag::default();
            let last =
                history.iter().fold(false, |_, (origin, fingerprint)| lag.record(*origin, *fingerprint));
            assert_eq!(last, is_ahead, "{history:?}");
        }
    }

    #[test]
    fn newest_configuration_wins() {
        for (current, new, decision) in [
            // The operator re-resolved a Service: same generation, different content.
            ((File, Some(3), 1), (Api, Some(3), 2), Apply),
            ((Api, Some(3), 1), (File, Some(3), 2), Stale),
            ((Api, Some(3), 1), (Api, Some(3), 2), Apply),
            // The file lags behind the API, or is ahead of a broken watch.
            ((Api, Some(3), 1), (File, Some(2), 2), Stale),
            ((Api, Some(3), 1), (File, Some(4), 2), Apply),
            ((File, Some(3), 1), (Api, Some(4), 2), Apply),
            // The policy was deleted and recreated.
            ((Api, Some(9), 1), (Api, Some(1), 2), Apply),
            ((File, Some(9), 1), (File, Some(1), 2), Apply),
            ((Api, Some(1), 1), (File, Some(1), 1), Unchanged),
            // At least one configuration has no generation.
            ((File, None, 1), (File, None, 2), Apply),
            ((Api, None, 1), (File, None, 2), Stale),
            ((Api, Some(1), 1), (File, None, 2), Stale),
            // After a restart, the file is read first, then the last good configuration.
            ((LastGood, Some(3), 1), (File, Some(2), 2), Stale),
            ((LastGood, Some(3), 1), (File, Some(3), 2), Stale),
            ((LastGood, Some(3), 1), (File, Some(4), 2), Apply),
            ((LastGood, None, 1), (File, None, 2), Apply),
            ((LastGood, Some(3), 1), (Api, Some(1), 2), Apply),
            ((Api, Some(1), 1), (LastGood, Some(9), 2), Stale),
            ((File, Some(3), 1), (LastGood, Some(4), 2), Apply),
            ((File, Some(3), 1), (LastGood, Some(2), 2), Stale),
        ] {
            let current = version(current.0, current.1, current.2);
            let new = version(new.0, new.1, new.2);
            assert_eq!(decide_reload(Some(&current), &new), decision, "{current:?} then {new:?}");
        }
        assert_eq!(decide_reload(None, &version(LastGood, None, 1)), Apply);
    }
}
