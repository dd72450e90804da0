//! Service lookups for the webhook.

use std::sync::Arc;

use super::{ObjectKey, ServiceInfo, store::Index};
use crate::inject::{ClusterNetworks, captured::allows_net_admin, services::ServiceInfoSource};

impl Index {
    /// Returns `true` if policies in `client_namespace` may use the Services in `service_namespace`. Access
    /// is granted by that namespace's export annotation or by a ReferenceGrant.
    pub(crate) fn allows_service_access(&self, service_namespace: &str, client_namespace: &str) -> bool {
        let exports = || {
            self.namespaces
                .get(&ObjectKey::new("", service_namespace))
                .is_some_and(|service_namespace| service_namespace.exports_to(client_namespace))
        };
        service_namespace == client_namespace
            || exports()
            || self.has_grant(service_namespace, None, client_namespace)
    }

    /// Returns `true` if policies in `client_namespace` may use this Service, even if they may use no other
    /// Service in its namespace.
    pub(crate) fn allows_access_to(&self, service: &ObjectKey, client_namespace: &str) -> bool {
        self.allows_service_access(&service.namespace, client_namespace)
            || self.has_grant(&service.namespace, Some(&service.name), client_namespace)
    }
}

impl ServiceInfoSource for Index {
    fn find(&self, user: &str, owner: &str, name: &str) -> Option<Arc<ServiceInfo>> {
        let key = ObjectKey::new(owner, name);
        self.allows_access_to(&key, user).then(|| self.services.get(&key))?
    }

    fn may_use(&self, user: &str, owner: &str) -> bool {
        self.allows_service_access(owner, user)
    }

    fn endpoint_ports(&self, owner: &str, name: &str) -> Vec<(String, u16)> {
        let slices = self.endpoint_slices.values_in(owner);
        slices.iter().filter(|slice| slice.service == name).flat_map(|slice| slice.ports.clone()).collect()
    }

    fn list_in_namespace(&self, namespace: &str) -> Vec<(String, Arc<ServiceInfo>)> {
        self.services.entries_in(namespace)
    }

    fn needs_older_capture(&self, namespace: &str, image: &str) -> bool {
        self.older_images.contains(namespace, image)
    }

    fn networks(&self) -> Arc<ClusterNetworks> {
        self.cluster_networks()
    }

    /// Returns `false` if the namespace is not cached yet. The pod then uses the hosts file instead of
    /// redirect rules, so it cannot be rejected for requesting `NET_ADMIN`.
    fn allows_net_admin(&self, namespace: &str) -> bool {
        let cached = self.namespaces.get(&ObjectKey::new("", namespace));
        cached.is_some_and(|namespace| allows_net_admin(&namespace.labels))
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use kube::runtime::watcher::Event;

    use super::*;
    use crate::index::testing;

    #[test]
    fn older_image_is_remembered_for_its_namespace() {
        let index = Index::default();
        for (capture, expected) in [("Transparent", false), ("HostsFile", false), ("Filtered", true)] {
            let mut pod = testing::meshed_pod_json("shop", "web", "10.0.0.1");
            let sidecar = &mut pod["spec"]["initContainers"][1];
            sidecar["image"] = "own:1".into();
            sidecar["env"][0]["value"] = capture.into();
            let pod: Pod = serde_json::from_value(pod).unwrap();
            index.apply_pod_addresses(Event::Apply(pod.clone()));
            index.apply_pod_addresses(Event::Delete(pod));
            assert_eq!(index.needs_older_capture("shop", "own:1"), expected, "{capture}");
        }
        assert!(!index.needs_older_capture("pay", "own:1") && !index.needs_older_capture("shop", "own:2"));
    }
}
