//! Looks up routes and ReferenceGrants in the index, and requeues the policies that their changes affect.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use crds::names;
use itertools::Itertools;

use super::{
    cache::{CacheChange, ObjectKey, WatchCache},
    routes::{ReferenceGrantInfo, RouteInfo, RouteKind},
    store::Index,
};

impl Index {
    /// Returns the cache for routes of this kind.
    pub fn routes(&self, kind: RouteKind) -> &WatchCache<RouteInfo> {
        match kind {
            RouteKind::Http => &self.http_routes,
            RouteKind::Grpc => &self.grpc_routes,
        }
    }

    /// Returns all routes in a namespace, in arbitrary order.
    pub(crate) fn routes_in(&self, namespace: &str) -> impl Iterator<Item = Arc<RouteInfo>> {
        RouteKind::ALL.into_iter().flat_map(|kind| self.routes(kind).values_in(namespace))
    }

    /// Returns the routes in a namespace, grouped by the Services that they attach to.
    pub(crate) fn routes_by_service(&self, namespace: &str) -> HashMap<ObjectKey, Vec<Arc<RouteInfo>>> {
        let pairs = self.routes_in(namespace).flat_map(|route| {
            route.parent_services().unique().map(|key| (key, Arc::clone(&route))).collect_vec()
        });
        pairs.into_group_map()
    }

    /// Returns all routes, in arbitrary order.
    pub fn all_routes(&self) -> Vec<Arc<RouteInfo>> {
        RouteKind::ALL
            .into_iter()
            .flat_map(|kind| self.routes(kind).entries())
            .map(|(_, route)| route)
            .collect()
    }

    /// Requeues the policies that use a Service to which a changed route attaches.
    pub fn on_routes_changed(&self, changes: &[CacheChange<RouteInfo>]) {
        let is_same = |change: &&CacheChange<RouteInfo>| {
            change.before.iter().zip(&change.after).any(|(before, after)| before.has_same_spec(after))
        };
        let edited = changes.iter().filter(|change| !is_same(change));
        let routes = edited.flat_map(|change| change.before.iter().chain(&change.after));
        routes.clone().for_each(|route| self.announce_route(route));
        let services: BTreeSet<ObjectKey> = routes.flat_map(|route| route.parent_services()).collect();
        self.requeue_policies_using_services(&services);
        self.work_queue.request_route_sync_if(!changes.is_empty());
    }

    /// Returns the sorted keys of the policies that use a Service with attached routes. Keys for several
    /// policies merged into one sidecar are excluded.
    pub fn policies_with_routes(&self) -> Vec<ObjectKey> {
        let routes = self.all_routes();
        let services: BTreeSet<ObjectKey> = routes.iter().flat_map(|route| route.parent_services()).collect();
        if services.is_empty() {
            return Vec::new();
        }
        let mut policies = self.policies_where(|policy| self.uses_any_service(policy, &services));
        policies.retain(|policy| names::first_policy_name(&policy.name) == policy.name);
        policies.sort();
        policies
    }

    /// Returns the Services that have an attached route with a backend that satisfies `predicate`.
    pub(super) fn services_routing_to(&self, predicate: impl Fn(&ObjectKey) -> bool) -> BTreeSet<ObjectKey> {
        let mut routes = self.all_routes();
        routes.retain(|route| route.backend_services().any(|service| predicate(&service)));
        routes.iter().flat_map(|route| route.parent_services()).collect()
    }

    /// Requeues every policy that uses one of these Services.
    pub(super) fn requeue_policies_using_services(&self, services: &BTreeSet<ObjectKey>) {
        if !services.is_empty() {
            self.work_queue.enqueue(self.policies_where(|policy| self.uses_any_service(policy, services)));
        }
    }

    /// Returns `true` if a ReferenceGrant allows routes in `route_namespace` to use the named Service in
    /// `service_namespace`, or all of its Services if `service` is `None`.
    pub(super) fn has_grant(
        &self,
        service_namespace: &str,
        service: Option<&str>,
        route_namespace: &str,
    ) -> bool {
        self.reference_grants
            .values_in(service_namespace)
            .iter()
            .any(|grant| grant.allows(route_namespace, service))
    }

    pub fn on_grants_changed(&self, changes: &[CacheChange<ReferenceGrantInfo>]) {
        changes.iter().for_each(|change| self.on_service_access_changed(&change.key.namespace));
        self.work_queue.request_garbage_collection_if(!changes.is_empty());
        self.work_queue.request_route_sync_if(!changes.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::index::testing;

    const GROUP: &str = "gateway.networking.k8s.io";

    fn take_requeued(index: &Index) -> Vec<String> {
        index.work_queue.take_now().policies.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn route_change_requeues_parent_service_users() {
        let index = Index::default();
        for (namespace, name, service) in
            [("shop", "one", "web"), ("shop", "two", "other"), ("team", "three", "web")]
        {
            let backends = format!("backends: [{{service: {{name: {service}, namespace: shop, port: 80}}}}]");
            testing::add_policy(&index, namespace, name, &backends);
        }
        let route_to = |backend: &str| {
            format!(
                "{{parentRefs: [{{group: '', kind: Service, name: web}}], rules: [{{backendRefs: [{{name: {backend}, port: 80}}]}}]}}"
            )
        };
        testing::add_http_route(&index, "shop", "split", &route_to("next"));
        assert_eq!(take_requeued(&index), ["shop/one", "team/three"]);
        testing::add_http_route(&index, "shop", "split", &route_to("next"));
        assert_eq!(take_requeued(&index), [""; 0]);

        let change = index.services.set(ObjectKey::new("shop", "next"), Some(Default::default()));
        index.on_services_changed(&Vec::from_iter(change));
        assert_eq!(take_requeued(&index), ["shop/one", "team/three"], "the Service is a route backend");

        let mirror = "{type: RequestMirror, requestMirror: {backendRef: {name: copies, port: 80}}}";
        let parents = "parentRefs: [{group: '', kind: Service, name: web}]";
        testing::add_http_route(
            &index,
            "shop",
            "split",
            &format!(
                "{{{parents}, rules: [{{filters: [{mirror}], backendRefs: [{{name: next, port: 80}}]}}]}}"
            ),
        );
        take_requeued(&index);
        let change = index.services.set(ObjectKey::new("shop", "copies"), Some(Default::default()));
        index.on_services_changed(&Vec::from_iter(change));
        assert_eq!(take_requeued(&index), ["shop/one", "team/three"], "the Service is a mirror target");
    }

    #[test]
    fn caches_only_routes_attached_to_services() {
        let index = Index::default();
        for (parent, is_cached) in [
            ("{name: web}", false),
            ("{kind: Service, name: web}", false),
            ("{group: '', kind: Service, name: web}", true),
            ("{group: core, kind: Service, name: web}", true),
        ] {
            testing::add_http_route(&index, "shop", "a", &format!("{{parentRefs: [{parent}]}}"));
            assert_eq!(index.http_routes.any(|_| true), is_cached, "{parent}");
        }
    }

    #[test]
    fn only_namespace_wide_grant_allows_access() {
        let index = Index::default();
        let from = |kind: &str| json!({"group": GROUP, "kind": kind, "namespace": "shop"});
        let services = json!({"group": "", "kind": "Service"});
        for (from, to, allowed) in [
            (from("HTTPRoute"), services.clone(), true),
            (from("GRPCRoute"), services.clone(), true),
            (from("TCPRoute"), services.clone(), false),
            (json!({"group": "", "kind": "HTTPRoute", "namespace": "shop"}), services.clone(), false),
            (from("HTTPRoute"), json!({"group": "", "kind": "Secret"}), false),
            (from("HTTPRoute"), json!({"group": "", "kind": "Service", "name": "minio"}), false),
        ] {
            testing::add_grant(&index, "storage", &from, &to);
            assert_eq!(index.allows_service_access("storage", "shop"), allowed, "{from} {to}");
            assert!(
                !index.allows_service_access("storage", "team")
                    && !index.allows_service_access("shop", "storage")
            );
        }
    }

    #[test]
    fn grant_change_requeues_referencing_policies() {
        let index = Index::default();
        testing::add_policy(
            &index,
            "shop",
            "direct",
            "backends: [{service: {name: minio, namespace: storage, port: 80}}]",
        );
        testing::add_policy(&index, "shop", "routed", "backends: [{service: {name: web, port: 80}}]");
        testing::add_policy(&index, "shop", "other", "backends: [{addresses: ['10.0.0.1:80']}]");
        let parents = "parentRefs: [{group: '', kind: Service, name: web}]";
        let backends = "backendRefs: [{name: minio, namespace: storage, port: 80}]";
        testing::add_http_route(&index, "shop", "a", &format!("{{{parents}, rules: [{{{backends}}}]}}"));
        index.work_queue.take_now();
        let from = json!({"group": GROUP, "kind": "HTTPRoute", "namespace": "shop"});
        testing::add_grant(&index, "storage", &from, &json!({"group": "", "kind": "Service"}));
        let pending = index.work_queue.take_now();
        let names: Vec<&str> = pending.policies.iter().map(|policy| &*policy.name).collect();
        assert_eq!((names, pending.needs_garbage_collection), (vec!["direct", "routed"], true));
    }
}
