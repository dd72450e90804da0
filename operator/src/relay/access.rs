//! Authorizes relay requests. A sidecar's identity certificate names its namespace and policy, and the policy
//! determines what it may read.

use crds::names;
use operator_injection::index::{Index, ObjectKey};

use super::mirror::{RelayCache, RelayedKind, WatchTarget};
use crate::identity::PresentedIdentity;

impl PresentedIdentity {
    /// Returns `true` if the sidecar may read the requested objects, because a configuration that it may be
    /// running needs them. To read from another namespace, that namespace must also allow it.
    pub(super) fn may_read(
        &self,
        selection: &WatchTarget,
        index: &Index,
        mirror: &RelayCache,
        now: i64,
    ) -> bool {
        if now >= self.expires_at {
            return false;
        }
        let namespace = &self.policy.namespace;
        let WatchTarget { kind, key: target } = selection;
        let main = ObjectKey::new(namespace, names::first_policy_name(&self.policy.name));
        let mut policies = index.policies_based_on(&main).into_iter();
        match kind {
            RelayedKind::ConfigMap => {
                target.namespace == *namespace
                    && policies.any(|policy| names::policy_object_name(&policy.name) == target.name)
            }
            RelayedKind::EndpointSlice => {
                let is_used = |policy: ObjectKey| {
                    let info = index.policy(&policy);
                    let is_complete = info.as_ref().is_some_and(|info| info.has_all_source_policies());
                    // If the policy was deleted, check its ConfigMap instead. That is the only remaining
                    // record of the Services that its pods use.
                    let config_map = || ObjectKey::new(namespace, names::policy_object_name(&policy.name));
                    info.is_some_and(|info| index.uses_service(&info, target))
                        || (!is_complete && mirror.config_references_service(config_map(), target))
                };
                index.allows_access_to(target, namespace) && policies.any(is_used)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use operator_injection::index::testing;

    use super::*;

    #[test]
    fn mesh_grants_access_to_consenting_namespaces() {
        let index = Index::default();
        testing::add_policy_with_spec(&index, "shop", "mesh", "{mesh: {namespaces: [pay, vault]}}");
        for (namespace, export_to) in [("pay", "shop"), ("vault", ""), ("unlisted", "*")] {
            testing::add_namespace(&index, namespace, export_to);
        }
        let client = PresentedIdentity { policy: ObjectKey::new("shop", "mesh"), expires_at: 100 };
        let may_read = |namespace: &str| {
            let target =
                WatchTarget { kind: RelayedKind::EndpointSlice, key: ObjectKey::new(namespace, "web") };
            client.may_read(&target, &index, &RelayCache::default(), 0)
        };
        assert_eq!(["shop", "pay", "vault", "unlisted"].map(may_read), [true, true, false, false]);
    }

    #[test]
    fn access_requires_unexpired_cert_and_same_namespace() {
        let index = Index::default();
        testing::add_policy(&index, "shop", "front", "backends: [{addresses: ['10.0.0.1:80']}]");
        let client = PresentedIdentity { policy: ObjectKey::new("shop", "front"), expires_at: 100 };
        let may_read = |namespace: &str, now: i64| {
            let selection =
                WatchTarget { kind: RelayedKind::ConfigMap, key: ObjectKey::new(namespace, "sidecar-front") };
            client.may_read(&selection, &index, &RelayCache::default(), now)
        };
        assert!(may_read("shop", 99) && !may_read("shop", 100));
        assert!(!may_read("data", 99), "same policy name in another namespace");
    }
}
