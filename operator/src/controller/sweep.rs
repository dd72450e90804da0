//! Garbage collection. Finds unused objects of deleted policies, and RBAC objects in namespaces that have
//! revoked cross-namespace access.
//!
//! Finalizers and owner references are deliberately not used. A policy can always be deleted, and its
//! injected pods keep their configuration and permissions for as long as they run.

use std::{collections::HashMap, time::Duration};

use operator_injection::index::{Index, ObjectKey, OwnedKind};
use tokio::time::Instant;

use super::plan::StaleObject;

/// How long an object must be stale before it is deleted. This gives a newly admitted pod that needs the
/// object time to appear in the watch cache.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Maximum delay before retrying a failed deletion.
const MAX_BACKOFF: Duration = Duration::from_secs(600);

/// Tracks the grace period of each stale object.
#[derive(Default)]
pub(super) struct GarbageCollector {
    pending: HashMap<StaleObject, PendingDeletion>,
}

#[derive(Clone, Copy)]
struct PendingDeletion {
    waiting_since: Instant,
    grace_period: Duration,
}

impl GarbageCollector {
    /// Returns the objects whose grace period has expired, and the time until the next one expires.
    pub(super) fn collect_expired(
        &mut self,
        index: &Index,
        now: Instant,
    ) -> (Vec<StaleObject>, Option<Duration>) {
        let stale = find_stale_objects(index);
        self.pending.retain(|object, _| stale.contains(object));
        let mut expired = Vec::new();
        let mut next: Option<Duration> = None;
        for object in stale {
            let PendingDeletion { waiting_since: since, grace_period: grace } = *self
                .pending
                .entry(object.clone())
                .or_insert(PendingDeletion { waiting_since: now, grace_period: GRACE_PERIOD });
            match grace.checked_sub(now.duration_since(since)).filter(|remaining| !remaining.is_zero()) {
                None => expired.push(object),
                Some(remaining) => next = Some(next.map_or(remaining, |next| next.min(remaining))),
            }
        }
        (expired, next)
    }

    /// Doubles the delay for an object that could not be deleted, so that it does not starve the others.
    pub(super) fn record_failure(&mut self, object: &StaleObject, now: Instant) {
        if let Some(deletion) = self.pending.get_mut(object) {
            *deletion = PendingDeletion {
                waiting_since: now,
                grace_period: (deletion.grace_period * 2).min(MAX_BACKOFF),
            };
        }
    }
}

/// Returns all stale objects. RBAC objects come first, so that unneeded permissions are revoked first.
fn find_stale_objects(index: &Index) -> Vec<StaleObject> {
    OwnedKind::ALL
        .into_iter()
        .rev()
        .flat_map(|kind| {
            index.owned_objects(kind).entries().into_iter().map(move |(key, info)| (kind, key, info))
        })
        .filter(|(kind, key, info)| {
            let is_unused = || {
                index.policy(&info.policy).is_none()
                    && !index.is_policy_in_use(&info.policy)
                    && (*kind != OwnedKind::Service || !index.is_group_shared(&info.policy))
            };
            is_access_revoked(index, key, &info.policy) || is_unused()
        })
        .map(|(kind, key, info)| StaleObject { kind, key, uid: info.uid.clone() })
        .collect()
}

/// Returns `true` if the object's namespace no longer permits access from the policy's namespace. Garbage
/// collection must check this, because reconciling a deleted or unparsable policy removes no objects.
pub(super) fn is_access_revoked(index: &Index, object: &ObjectKey, policy: &ObjectKey) -> bool {
    !index.allows_service_access(&object.namespace, &policy.namespace)
}

#[cfg(test)]
mod tests {
    use operator_injection::index::{NamespaceInfo, OwnedObjectInfo};

    use super::*;
    use crate::controller::testing;

    fn add_owned_object(index: &Index, kind: OwnedKind, namespace: &str, name: &str) {
        let info = OwnedObjectInfo {
            policy: ObjectKey::new("a", "data"),
            uid: "u".to_owned(),
            digest: Default::default(),
            identity_bundle_digest: None,
            config_hash: None,
            mesh: None,
            store: None,
        };
        index.owned_objects(kind).set(ObjectKey::new(namespace, name), Some(info));
    }

    #[tokio::test(start_paused = true)]
    async fn deletes_unused_objects_after_grace_period() {
        let index = Index::default();
        let mut sweeper = GarbageCollector::default();
        add_owned_object(&index, OwnedKind::ConfigMap, "a", "sidecar-data");
        add_owned_object(&index, OwnedKind::Role, "b", "sidecar.a.data");
        index.namespaces.set(ObjectKey::new("", "b"), Some(NamespaceInfo::from_export_annotation("a")));
        testing::add_policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
        let start = Instant::now();
        assert_eq!(sweeper.collect_expired(&index, start), (Vec::new(), None), "the policy still exists");

        index.policies.set(ObjectKey::new("a", "data"), None);
        testing::add_pod(&index, "a", "pod", &[("sidecar.io/injected-policy", "data")]);
        assert_eq!(
            sweeper.collect_expired(&index, start + 2 * GRACE_PERIOD),
            (Vec::new(), None),
            "a pod uses them"
        );

        testing::remove_pod(&index, "a", "pod");
        let deleted_at = start + 3 * GRACE_PERIOD;
        assert_eq!(sweeper.collect_expired(&index, deleted_at), (Vec::new(), Some(GRACE_PERIOD)));
        let (expired, next) = sweeper.collect_expired(&index, deleted_at + GRACE_PERIOD);
        let kinds: Vec<OwnedKind> = expired.iter().map(|stale| stale.kind).collect();
        assert_eq!((kinds, next), (vec![OwnedKind::Role, OwnedKind::ConfigMap], None));
    }

    #[tokio::test(start_paused = true)]
    async fn failed_deletion_backoff_spares_other_objects() {
        let index = Index::default();
        let mut sweeper = GarbageCollector::default();
        add_owned_object(&index, OwnedKind::ConfigMap, "a", "sidecar-data");
        add_owned_object(&index, OwnedKind::Role, "a", "sidecar-data");
        let start = Instant::now();
        sweeper.collect_expired(&index, start);
        let (expired, _) = sweeper.collect_expired(&index, start + GRACE_PERIOD);
        assert_eq!(expired.len(), 2);
        sweeper.record_failure(&expired[0], start + GRACE_PERIOD);
        let (left, next) = sweeper.collect_expired(&index, start + 2 * GRACE_PERIOD);
        assert_eq!((left.as_slice(), next), (&expired[1..], Some(GRACE_PERIOD)));
        let (again, _) = sweeper.collect_expired(&index, start + 3 * GRACE_PERIOD);
        assert_eq!(again, expired);
    }

    #[tokio::test(start_paused = true)]
    async fn new_pod_resets_grace_period() {
        let index = Index::default();
        let mut sweeper = GarbageCollector::default();
        add_owned_object(&index, OwnedKind::ConfigMap, "a", "sidecar-data");
        let start = Instant::now();
        assert_eq!(sweeper.collect_expired(&index, start).1, Some(GRACE_PERIOD));
        testing::add_pod(&index, "a", "pod", &[("sidecar.io/injected-policy", "data")]);
        assert_eq!(sweeper.collect_expired(&index, start + GRACE_PERIOD), (Vec::new(), None));
        testing::remove_pod(&index, "a", "pod");
        assert_eq!(
            sweeper.collect_expired(&index, start + GRACE_PERIOD),
            (Vec::new(), Some(GRACE_PERIOD)),
            "the grace period restarts"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn revoked_export_deletes_rbac_in_use() {
        let index = Index::default();
        let mut sweeper = GarbageCollector::default();
        add_owned_object(&index, OwnedKind::ConfigMap, "a", "sidecar-data");
        for kind in [OwnedKind::Role, OwnedKind::RoleBinding] {
            add_owned_object(&index, kind, "a", "sidecar-data");
            add_owned_object(&index, kind, "b", "sidecar.a.data");
        }
        testing::add_pod(&index, "a", "pod", &[("sidecar.io/injected-policy", "data")]);
        index.namespaces.set(ObjectKey::new("", "b"), Some(NamespaceInfo::from_export_annotation("a")));
        let start = Instant::now();
        assert_eq!(sweeper.collect_expired(&index, start), (Vec::new(), None));

        index.namespaces.set(ObjectKey::new("", "b"), Some(NamespaceInfo::from_export_annotation("z")));
        assert_eq!(sweeper.collect_expired(&index, start), (Vec::new(), Some(GRACE_PERIOD)));
        let (expired, _) = sweeper.collect_expired(&index, start + GRACE_PERIOD);
        let expired: Vec<String> =
            expired.iter().map(|stale| format!("{} {}", stale.kind, stale.key)).collect();
        assert_eq!(expired, ["RoleBinding b/sidecar.a.data", "Role b/sidecar.a.data"]);
    }
}
