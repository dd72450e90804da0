//! Services as the webhook asks for them. No client required.

use std::sync::Arc;

use super::{Key, ServiceFact, watched::Index};
use crate::inject::{captured::allows_net_admin, services::Services};

impl Index {
    /// Whether policies of namespace `user` may use the Services of `owner`: by the annotation of that namespace, or by a ReferenceGrant.
    pub fn consents(&self, owner: &str, user: &str) -> bool {
        let exports =
            || self.namespaces.get(&Key::new("", owner)).is_some_and(|owner| owner.exports_to(user));
        owner == user || exports() || self.grants(owner, user)
    }
}

impl Services for Index {
    fn find(&self, user: &str, owner: &str, name: &str) -> Option<Arc<ServiceFact>> {
        self.consents(owner, user).then(|| self.services.get(&Key::new(owner, name)))?
    }

    fn may_use(&self, user: &str, owner: &str) -> bool {
        self.consents(owner, user)
    }

    fn endpoint_ports(&self, owner: &str, name: &str) -> Vec<(String, u16)> {
        let slices = self.slices.in_namespace(owner);
        slices.iter().filter(|slice| slice.service == name).flat_map(|slice| slice.ports.clone()).collect()
    }

    fn of_namespace(&self, namespace: &str) -> Vec<(String, Arc<ServiceFact>)> {
        self.services.named_in_namespace(namespace)
    }

    /// Not where the namespace is younger than the watch: a pod that is refused is worse than one that is captured the other way.
    fn allow_net_admin(&self, namespace: &str) -> bool {
        let found = self.namespaces.get(&Key::new("", namespace));
        found.is_some_and(|namespace| allows_net_admin(&namespace.labels))
    }
}
