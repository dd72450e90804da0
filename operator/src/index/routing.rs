//! Routes and ReferenceGrants in the index, and which policies a change of one concerns. No client required.

use std::{collections::BTreeSet, sync::Arc};

use crds::names;

use super::{
    cache::{Cache, Change, Key},
    routes::{GrantFact, RouteFact, RouteKind},
    watched::Index,
};

impl Index {
    /// The routes of a kind.
    pub fn routes(&self, kind: RouteKind) -> &Cache<RouteFact> {
        match kind {
            RouteKind::Http => &self.http_routes,
            RouteKind::Grpc => &self.grpc_routes,
        }
    }

    /// All routes of a namespace, in no order.
    pub fn routes_in(&self, namespace: &str) -> impl Iterator<Item = Arc<RouteFact>> {
        let kinds = [RouteKind::Http, RouteKind::Grpc];
        kinds.into_iter().flat_map(|kind| self.routes(kind).in_namespace(namespace))
    }

    /// All routes, in no order.
    pub fn all_routes(&self) -> Vec<Arc<RouteFact>> {
        let kinds = [RouteKind::Http, RouteKind::Grpc];
        kinds.into_iter().flat_map(|kind| self.routes(kind).all()).map(|(_, route)| route).collect()
    }

    /// Concerns the policies that capture the Services which the routes are for.
    pub fn routes_changed(&self, changes: &[Change<RouteFact>]) {
        let is_same = |change: &&Change<RouteFact>| {
            change.before.iter().zip(&change.after).any(|(before, after)| before.says_the_same(after))
        };
        let edited = changes.iter().filter(|change| !is_same(change));
        let routes = edited.flat_map(|change| change.before.iter().chain(&change.after));
        let services: BTreeSet<Key> = routes.flat_map(|route| route.services()).collect();
        self.add_users(&services);
        self.work.routes(!changes.is_empty());
    }

    /// The policies that use a Service with routes, each as its own pods have it, in order.
    pub(crate) fn policies_with_routes(&self) -> Vec<Key> {
        let routes = self.all_routes();
        let services: BTreeSet<Key> = routes.iter().flat_map(|route| route.services()).collect();
        if services.is_empty() {
            return Vec::new();
        }
        let mut policies = self.policies_where(|policy| !policy.services.is_disjoint(&services));
        policies.retain(|policy| names::main_policy(&policy.name) == policy.name);
        policies.sort();
        policies
    }

    /// The Services whose routes lead to such a Service.
    pub(super) fn routed_to(&self, is_such: impl Fn(&Key) -> bool) -> BTreeSet<Key> {
        let routes = self.all_routes().into_iter().filter(|route| route.leads_to(&is_such));
        routes.flat_map(|route| route.services().collect::<Vec<_>>()).collect()
    }

    /// Whether routes of one of these Services lead to another.
    pub(crate) fn is_routed(&self, services: &BTreeSet<Key>, to: &Key) -> bool {
        let leads_there = |route: &Arc<RouteFact>| {
            route.leads_to(|service| service == to) && route.services().any(|from| services.contains(&from))
        };
        self.all_routes().iter().any(leads_there)
    }

    /// Has the policies looked at again that use one of these Services.
    pub(super) fn add_users(&self, services: &BTreeSet<Key>) {
        if !services.is_empty() {
            self.work.add(self.policies_where(|policy| !policy.services.is_disjoint(services)));
        }
    }

    /// Whether a namespace lets routes of another one lead to all of its Services.
    pub(super) fn grants(&self, owner: &str, user: &str) -> bool {
        self.grants.in_namespace(owner).iter().any(|grant| grant.is_for(user))
    }

    pub(super) fn grants_changed(&self, changes: &[Change<GrantFact>]) {
        changes.iter().for_each(|change| self.consent_changed(&change.key.namespace));
        self.work.sweep(!changes.is_empty());
        self.work.routes(!changes.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::index::testing;

    const GROUP: &str = "gateway.networking.k8s.io";

    fn concerned(index: &Index) -> Vec<String> {
        index.work.take_now().policies.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_route_concerns_the_policies_that_use_the_service_it_is_for() {
        let index = Index::default();
        for (namespace, name, service) in
            [("shop", "one", "web"), ("shop", "two", "other"), ("team", "three", "web")]
        {
            let backends = format!("backends: [{{service: {{name: {service}, namespace: shop, port: 80}}}}]");
            testing::policy(&index, namespace, name, &backends);
        }
        let to = |backend: &str| {
            format!(
                "{{parentRefs: [{{group: '', kind: Service, name: web}}], rules: [{{backendRefs: [{{name: {backend}, port: 80}}]}}]}}"
            )
        };
        testing::route(&index, "shop", "split", &to("next"));
        assert_eq!(concerned(&index), ["shop/one", "team/three"]);
        testing::route(&index, "shop", "split", &to("next"));
        assert_eq!(concerned(&index), [""; 0]);

        let change = index.services.set(Key::new("shop", "next"), Some(Default::default()));
        index.services_changed(&Vec::from_iter(change));
        assert_eq!(concerned(&index), ["shop/one", "team/three"], "the route leads there");

        let mirror = "{type: RequestMirror, requestMirror: {backendRef: {name: copies, port: 80}}}";
        let parents = "parentRefs: [{group: '', kind: Service, name: web}]";
        testing::route(
            &index,
            "shop",
            "split",
            &format!(
                "{{{parents}, rules: [{{filters: [{mirror}], backendRefs: [{{name: next, port: 80}}]}}]}}"
            ),
        );
        concerned(&index);
        let change = index.services.set(Key::new("shop", "copies"), Some(Default::default()));
        index.services_changed(&Vec::from_iter(change));
        assert_eq!(concerned(&index), ["shop/one", "team/three"], "the route sends copies there");
    }

    #[test]
    fn only_routes_for_services_are_kept() {
        let index = Index::default();
        for (parent, is_kept) in [
            ("{name: web}", false),
            ("{kind: Service, name: web}", false),
            ("{group: '', kind: Service, name: web}", true),
            ("{group: core, kind: Service, name: web}", true),
        ] {
            testing::route(&index, "shop", "a", &format!("{{parentRefs: [{parent}]}}"));
            assert_eq!(index.http_routes.any(|_| true), is_kept, "{parent}");
        }
    }

    fn grant(index: &Index, from: &Value, to: &Value) {
        let object =
            json!({"metadata": {"namespace": "storage", "name": "a"}, "spec": {"from": [from], "to": [to]}});
        let fact = GrantFact::parse(serde_json::from_value(object).unwrap());
        let change = index.grants.set(Key::new("storage", "a"), fact);
        index.grants_changed(&Vec::from_iter(change));
    }

    #[test]
    fn a_grant_for_all_services_is_consent_and_one_for_a_single_service_is_none() {
        let index = Index::default();
        let from = |kind: &str| json!({"group": GROUP, "kind": kind, "namespace": "shop"});
        let services = json!({"group": "", "kind": "Service"});
        for (from, to, consents) in [
            (from("HTTPRoute"), services.clone(), true),
            (from("GRPCRoute"), services.clone(), true),
            (from("TCPRoute"), services.clone(), false),
            (json!({"group": "", "kind": "HTTPRoute", "namespace": "shop"}), services.clone(), false),
            (from("HTTPRoute"), json!({"group": "", "kind": "Secret"}), false),
            (from("HTTPRoute"), json!({"group": "", "kind": "Service", "name": "minio"}), false),
        ] {
            grant(&index, &from, &to);
            assert_eq!(index.consents("storage", "shop"), consents, "{from} {to}");
            assert!(!index.consents("storage", "team") && !index.consents("shop", "storage"));
        }
    }

    #[test]
    fn a_grant_concerns_the_policies_that_lead_to_its_namespace() {
        let index = Index::default();
        testing::policy(
            &index,
            "shop",
            "direct",
            "backends: [{service: {name: minio, namespace: storage, port: 80}}]",
        );
        testing::policy(&index, "shop", "routed", "backends: [{service: {name: web, port: 80}}]");
        testing::policy(&index, "shop", "other", "backends: [{addresses: ['10.0.0.1:80']}]");
        let parents = "parentRefs: [{group: '', kind: Service, name: web}]";
        let backends = "backendRefs: [{name: minio, namespace: storage, port: 80}]";
        testing::route(&index, "shop", "a", &format!("{{{parents}, rules: [{{{backends}}}]}}"));
        index.work.take_now();
        let from = json!({"group": GROUP, "kind": "HTTPRoute", "namespace": "shop"});
        grant(&index, &from, &json!({"group": "", "kind": "Service"}));
        let pending = index.work.take_now();
        let names: Vec<&str> = pending.policies.iter().map(|policy| &*policy.name).collect();
        assert_eq!((names, pending.sweep), (vec!["direct", "routed"], true));
    }
}
