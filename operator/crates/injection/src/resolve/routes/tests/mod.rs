//! Tests for translating a captured Service's routes into listener rules.

use crds::{
    config::{BackendSource, HttpRoute, SidecarConfig},
    policy::SidecarPolicy,
};
use serde_json::{Value, json};

use super::*;
use crate::{
    index::{Index, NamespaceInfo, testing},
    resolve::{ResolvedPolicy, resolve},
};

const WEB_PARENT_REFS: &str = "parentRefs: [{group: '', kind: Service, name: web}]";

fn index() -> Index {
    let index = Index::default();
    index.namespaces.set(ObjectKey::new("", "shop"), Some(NamespaceInfo::from_export_annotation("team")));
    index.namespaces.set(ObjectKey::new("", "team"), Some(NamespaceInfo::from_export_annotation("")));
    index.namespaces.set(ObjectKey::new("", "private"), Some(NamespaceInfo::from_export_annotation("")));
    for name in ["web", "next"] {
        testing::add_service(&index, "shop", name, &[("http", 80), ("grpc", 7070)]);
    }
    testing::add_service(&index, "private", "web", &[("http", 80)]);
    index
}

/// Resolves a policy in `namespace` that captures `web.shop` on `port`.
fn resolve_in(index: &Index, namespace: &str, port: u16, extra_fields: Value) -> ResolvedPolicy {
    let mut listener = json!({"name": "web", "service": {"name": "web", "namespace": "shop", "port": port}});
    listener.as_object_mut().unwrap().extend(extra_fields.as_object().unwrap().clone());
    let policy = SidecarPolicy::new("data", serde_json::from_value(json!({"http": [listener]})).unwrap());
    resolve(&ObjectKey::new(namespace, "data"), &policy, index, "cluster.local")
}

fn resolve_default(index: &Index) -> ResolvedPolicy {
    resolve_in(index, "shop", 80, json!({}))
}

/// Returns each rule's name and weighted sites.
fn rule_backends(config: &SidecarConfig) -> Vec<(String, Vec<(String, u32)>)> {
    let backends = |route: &HttpRoute| {
        route.backend_refs.iter().map(|backend| (backend.name.clone(), backend.weight)).collect()
    };
    config.http[0].routes.iter().map(|route| (route.name.clone(), backends(route))).collect()
}

fn rule_names(resolution: &ResolvedPolicy) -> Vec<String> {
    resolution.config.http[0].routes.iter().map(|route| route.name.clone()).collect()
}

fn rule_to(name: &str, sites: &[(&str, u32)]) -> (String, Vec<(String, u32)>) {
    (name.to_owned(), sites.iter().map(|(site, weight)| ((*site).to_owned(), *weight)).collect())
}

/// Returns the error message of a placeholder site.
fn placeholder_message(config: &SidecarConfig, site: &str) -> String {
    let site = config.http[0].sites.iter().find(|other| other.name == site).unwrap();
    match &site.backends[0].source {
        BackendSource::Unresolved(unresolved) if unresolved.invalid => unresolved.message.clone(),
        source => panic!("{source:?}"),
    }
}

#[test]
fn listener_follows_service_routes() {
    let index = index();
    let ResolvedPolicy { config, routes, .. } = resolve_default(&index);
    assert!(config.http[0].routes.is_empty() && routes.is_empty());
    assert_eq!(config.http[0].sites[0].name, "main");

    testing::add_http_route(
        &index,
        "shop",
        "split",
        &format!(
            "{{{WEB_PARENT_REFS}, rules: [{{backendRefs: [{{name: web, port: 80, weight: 90}}, {{name: next, port: 80, weight: 10}}, {{name: next, port: 80, weight: 5}}]}}]}}"
        ),
    );
    let ResolvedPolicy { config, routes, problems, endpoint_slice_namespaces: slice_namespaces, .. } =
        resolve_default(&index);
    assert_eq!(rule_backends(&config), [rule_to("split#1", &[("main", 90), ("next:80", 15)])]);
    assert_eq!((problems, slice_namespaces), (Vec::new(), ["shop".to_owned()].into()));
    let [(parent, report)] = &routes[..] else { panic!("{routes:?}") };
    assert_eq!((parent.name.as_str(), &report.accepted, report.has_usable_rule), ("web", &Ok(()), true));
}

#[test]
fn unresolved_backend_fails_only_its_share() {
    let index = index();
    let backends = "[{name: next, port: 80}, {name: gone, port: 80}, {name: next}, {name: next, port: 81}, \
                    {name: web, namespace: private, port: 80}, {group: a, kind: Bucket, name: b, port: 80}]";
    testing::add_http_route(
        &index,
        "shop",
        "r",
        &format!("{{{WEB_PARENT_REFS}, rules: [{{backendRefs: {backends}}}]}}"),
    );
    let ResolvedPolicy { config, routes, problems, .. } = resolve_default(&index);
    let sites = ["next:80", "gone:80", "shop/next:", "next:81", "web.private:80", "Bucket:b"];
    assert_eq!(rule_backends(&config), [rule_to("r#1", &sites.map(|site| (site, 1)))]);
    for (site, expected) in [
        ("gone:80", "Service shop/gone does not exist"),
        ("shop/next:", "has no port"),
        ("next:81", "has no TCP port 81"),
        ("web.private:80", "does not export its Services"),
        ("Bucket:b", "is not a Service"),
    ] {
        assert!(placeholder_message(&config, site).contains(expected), "{site}");
    }
    assert_eq!(problems, [], "should be reported on the route, not the policy");
    let reasons: Vec<&str> = routes[0].1.unresolved_refs.iter().map(|problem| problem.reason).collect();
    let missing = "BackendNotFound";
    assert_eq!(reasons, [missing, missing, missing, "RefNotPermitted", "InvalidKind"]);
}

#[test]
fn unsupported_rule_never_reaches_service() {
    let index = index();
    let extension = "{type: ExtensionRef, extensionRef: {group: a, kind: b, name: c}}";
    let backend = "backendRefs: [{name: web, port: 80}]";
    testing::add_http_route(
        &index,
        "shop",
        "a",
        &format!("{{{WEB_PARENT_REFS}, rules: [{{filters: [{extension}], {backend}}}, {{}}]}}"),
    );
    let ResolvedPolicy { config, routes, .. } = resolve_default(&index);
    assert_eq!(rule_backends(&config), [rule_to("a#1", &[("(a#1)", 1)]), rule_to("a#2", &[("(a#2)", 1)])]);
    assert!(
        placeholder_message(&config, "(a#1)").contains("ExtensionRef")
            && placeholder_message(&config, "(a#2)").contains("no backendRefs")
    );
    assert!(routes[0].1.dropped_rules[0].contains("rule 1 get 500") && routes[0].1.has_usable_rule);

    let unknown = "matches: [{path: {type: Glob, value: /*}}]";
    testing::add_http_route(
        &index,
        "shop",
        "a",
        &format!("{{{WEB_PARENT_REFS}, rules: [{{{unknown}, {backend}}}]}}"),
    );
    let ResolvedPolicy { config, routes, .. } = resolve_default(&index);
    assert_eq!(rule_backends(&config), [rule_to("none", &[("(none)", 1)])]);
    assert!(!routes[0].1.has_usable_rule && routes[0].1.dropped_rules.len() == 1);
}

#[test]
fn backend_filters_stay_with_their_backend() {
    let index = index();
    let mirror = "{type: RequestMirror, requestMirror: {backendRef: {name: next, port: 7070}}}";
    let extension = "{type: ExtensionRef, extensionRef: {group: a, kind: b, name: c}}";
    let backends = format!(
        "[{{name: web, port: 80, filters: [{extension}]}}, {{name: next, port: 80}}, {{name: next, port: 80, filters: [{mirror}]}}]"
    );
    testing::add_http_route(
        &index,
        "shop",
        "r",
        &format!("{{{WEB_PARENT_REFS}, rules: [{{backendRefs: {backends}}}]}}"),
    );
    let ResolvedPolicy { config, routes, .. } = resolve_default(&index);
    assert_eq!(rule_backends(&config), [rule_to("r#1", &[("(r#1:web)", 1), ("next:80", 1), ("next:80", 1)])]);
    let mirror = config.http[0].routes[0].backend_refs[2].filters[0].request_mirror.as_ref().unwrap();
    assert_eq!(mirror.backend_ref.name, "next:7070");
    assert!(placeholder_message(&config, "(r#1:web)").contains("ExtensionRef"));
    assert!(routes[0].1.dropped_rules[0].contains("rule 1 for web get 500") && routes[0].1.has_usable_rule);
}

#[test]
fn grpc_method_without_service_stays_a_method_match() {
    let index = index();
    let rule = "{matches: [{method: {method: Get}}], backendRefs: [{name: next, port: 7070}]}";
    testing::add_route::<true>(&index, "shop", "r", &format!("{{{WEB_PARENT_REFS}, rules: [{rule}]}}"));
    assert_eq!(
        resolve_default(&index).config.http[0].routes[0].matches[0].grpc_method.as_deref(),
        Some("Get")
    );
}

#[test]
fn named_grant_allows_one_service_without_role() {
    let index = index();
    testing::add_service(&index, "private", "other", &[("http", 80)]);
    let from = json!({"group": "gateway.networking.k8s.io", "kind": "HTTPRoute", "namespace": "shop"});
    testing::add_grant(&index, "private", &from, &json!({"group": "", "kind": "Service", "name": "web"}));
    let backends = "[{name: web, namespace: private, port: 80}, {name: other, namespace: private, port: 80}]";
    testing::add_http_route(
        &index,
        "shop",
        "r",
        &format!("{{{WEB_PARENT_REFS}, rules: [{{backendRefs: {backends}}}]}}"),
    );
    let ResolvedPolicy { config, routes, endpoint_slice_namespaces, .. } = resolve_default(&index);
    let services: Vec<_> =
        config.services().map(|service| (&*service.name, service.endpoints_optional)).collect();
    assert_eq!(services, [("web", true)]);
    assert!(!endpoint_slice_namespaces.contains("private"));
    let [denied] = &routes[0].1.unresolved_refs[..] else { panic!("{routes:?}") };
    assert_eq!(denied.reason, "RefNotPermitted");
}

#[test]
fn renames_duplicate_rule_names() {
    let index = index();
    let rule = |path: &str| {
        format!(
            "{{name: api, matches: [{{path: {{value: {path}}}}}], backendRefs: [{{name: next, port: 80}}]}}"
        )
    };
    testing::add_http_route(
        &index,
        "shop",
        "orders",
        &format!("{{{WEB_PARENT_REFS}, rules: [{}, {}, {}]}}", rule("/a"), rule("/b"), rule("/c")),
    );
    let ResolvedPolicy { config, routes, .. } = resolve_default(&index);
    let names: Vec<&str> = config.http[0].routes.iter().map(|route| &*route.name).collect();
    assert_eq!(names, ["orders/api", "orders/api#2", "orders/api#3"]);
    let notes = &routes[0].1.warnings;
    assert_eq!(notes[0], "rule 2 has a duplicate name and is renamed to orders/api#2");
}

#[test]
fn missing_mirror_service_does_not_affect_others() {
    let index = index();
    let mirrors = ["next", "gone"].map(|name| {
        format!(
            "{{type: RequestMirror, requestMirror: {{backendRef: {{name: {name}, port: 80}}, percent: 5}}}}"
        )
    });
    let filters = format!("filters: [{}], backendRefs: [{{name: web, port: 80}}]", mirrors.join(", "));
    testing::add_http_route(&index, "shop", "r", &format!("{{{WEB_PARENT_REFS}, rules: [{{{filters}}}]}}"));
    let ResolvedPolicy { config, routes, .. } = resolve_default(&index);
    let mirrored = |config: &SidecarConfig| {
        let mirrors = config.http[0].routes[0].mirrors().map(|mirror| mirror.backend_ref.name.clone());
        mirrors.collect::<Vec<_>>()
    };
    assert_eq!(mirrored(&config), ["next:80", "gone:80"]);
    assert_eq!(
        rule_backends(&config),
        [rule_to("r#1", &[])],
        "mirroring should not change the rule's backends"
    );
    let next = config.http[0].sites.iter().find(|site| site.name == "next:80").unwrap();
    assert!(
        next.settings.only_by_route && placeholder_message(&config, "gone:80").contains("does not exist")
    );
    assert_eq!(
        (routes[0].1.has_usable_rule, routes[0].1.unresolved_refs[0].reason),
        (true, "BackendNotFound")
    );

    let inline = json!([{"name": "all", "filters": [{
        "type": "RequestMirror", "requestMirror": {"backendRef": {"name": "next", "port": 80}},
    }]}]);
    let ResolvedPolicy { config, .. } = resolve_in(&index, "shop", 80, json!({"routes": inline}));
    assert_eq!(mirrored(&config), ["next:80"], "inline routes should behave the same");

    let typo = json!([{"name": "all", "filters": [{
        "type": "RequestMirror", "requestMirror": {"backendRef": {"name": "nxet"}},
    }]}]);
    let ResolvedPolicy { config, problems, .. } = resolve_in(&index, "shop", 80, json!({"routes": typo}));
    assert_eq!(problems[0].reason, "SiteNotFound");
    assert!(placeholder_message(&config, "nxet").contains("not a site of the listener"));
}

#[test]
fn consumer_routes_override_producer_routes() {
    let index = index();
    let route_for = |parent: &str| {
        format!(
            "{{parentRefs: [{parent}], rules: [{{backendRefs: [{{name: next, namespace: shop, port: 80}}]}}]}}"
        )
    };
    testing::add_http_route(&index, "shop", "producer", &route_for("{group: '', kind: Service, name: web}"));
    testing::add_http_route(
        &index,
        "private",
        "other",
        &route_for("{group: '', kind: Service, name: web, namespace: shop}"),
    );
    let names =
        |namespace: &str| rule_backends(&resolve_in(&index, namespace, 80, json!({})).config)[0].0.clone();
    assert_eq!(names("team"), "producer#1");
    testing::add_http_route(
        &index,
        "team",
        "consumer",
        &route_for("{group: '', kind: Service, name: web, namespace: shop}"),
    );
    assert_eq!((names("team"), names("shop")), ("consumer#1".to_owned(), "producer#1".to_owned()));
    testing::add_http_route(
        &index,
        "team",
        "consumer",
        &route_for("{group: '', kind: Service, name: web, namespace: shop, port: 81}"),
    );
    assert_eq!(names("team"), "producer#1", "a rejected route should have no effect");
}

#[test]
fn route_attaches_only_to_named_port() {
    let index = index();
    for (parent, port, attaches) in [
        ("port: 80", 80, true),
        ("port: 80", 7070, false),
        ("sectionName: grpc", 7070, true),
        ("sectionName: grpc", 80, false),
        ("sectionName: http, port: 7070", 7070, false),
    ] {
        let parent = format!("{{group: '', kind: Service, name: web, {parent}}}");
        let rules = "rules: [{backendRefs: [{name: next, port: 80}]}]";
        testing::add_http_route(&index, "shop", "a", &format!("{{parentRefs: [{parent}], {rules}}}"));
        let ResolvedPolicy { config, routes, .. } = resolve_in(&index, "shop", port, json!({}));
        assert_eq!(!config.http[0].routes.is_empty(), attaches, "{parent} {port}");
        let reason = routes[0].1.accepted.as_ref().err().map(|error| error.reason);
        assert_eq!(reason, (!attaches).then_some("NoMatchingParent"), "{parent} {port}");
    }
}

#[test]
fn inline_and_grpc_routes_take_precedence() {
    let index = index();
    let spec = format!("{{{WEB_PARENT_REFS}, rules: [{{backendRefs: [{{name: next, port: 7070}}]}}]}}");
    testing::add_http_route(&index, "shop", "a", &spec);
    let inline = resolve_in(&index, "shop", 80, json!({"routes": [{"name": "own"}]}));
    assert_eq!(rule_backends(&inline.config), [rule_to("own", &[])]);
    assert_eq!(inline.routes[0].1.accepted.as_ref().unwrap_err().reason, "NotAllowedByListeners");

    testing::add_route::<true>(&index, "shop", "b", &spec);
    let ResolvedPolicy { config, routes, .. } = resolve_default(&index);
    assert_eq!(rule_backends(&config), [rule_to("b#1", &[("next:7070", 1)])]);
    assert_eq!(config.http[0].sites[0].settings.protocol, Some(crds::config::BackendProtocol::Http2));
    let rejected = routes.iter().find(|(_, report)| report.route.key.name == "a").unwrap();
    assert_eq!(rejected.1.accepted.as_ref().unwrap_err().reason, "Conflicted");
}

#[test]
fn routed_services_inherit_first_site_settings() {
    let index = index();
    testing::add_http_route(
        &index,
        "shop",
        "a",
        &format!("{{{WEB_PARENT_REFS}, rules: [{{backendRefs: [{{name: next, port: 80}}]}}]}}"),
    );
    let sites = json!([{
        "name": "own", "protocol": "Http2", "tls": {"identity": {}},
        "backends": [{"service": {"name": "web", "namespace": "shop", "port": 80}}],
    }]);
    let ResolvedPolicy { config, .. } = resolve_in(&index, "shop", 80, json!({"sites": sites}));
    let site = serde_json::to_value(&config.http[0].sites[0]).unwrap();
    assert_eq!(site["name"], "next:80");
    assert_eq!(
        (&site["protocol"], &site["tls"]["identity"]["accounts"]),
        (&json!("Http2"), &json!(["shop/*"]))
    );
}

#[test]
fn size_limit_rejects_routes_not_policy() {
    let index = index();
    for number in 0..30 {
        let header = "x".repeat(4_000);
        let filter = format!(
            "{{type: RequestHeaderModifier, requestHeaderModifier: {{set: [{{name: a, value: {header}}}]}}}}"
        );
        let rule = format!("{{filters: [{filter}], backendRefs: [{{name: next, port: 80}}]}}");
        let rules = vec![rule; 10].join(", ");
        testing::add_http_route(
            &index,
            "shop",
            &format!("r{number:02}"),
            &format!("{{{WEB_PARENT_REFS}, rules: [{rules}]}}"),
        );
    }
    let ResolvedPolicy { config, routes, .. } = resolve_default(&index);
    let rejected = routes.iter().filter(|(_, report)| report.accepted.is_err()).count();
    let rules = rule_backends(&config);
    assert_eq!((rules.len() / 10 + rejected, rules[0].0.as_str()), (30, "r00#1"));
    assert!(rejected > 20 && serde_json::to_vec(&config).unwrap().len() < 2 * MAX_ROUTES_BYTES);
}

#[test]
fn rejected_consumer_routes_fall_back_to_producer() {
    let index = index();
    let next = "backendRefs: [{name: next, namespace: shop, port: 80}]";
    let rules = |number: usize| vec![format!("{{{next}}}"); number].join(", ");
    let parent = "parentRefs: [{group: '', kind: Service, name: web, namespace: shop}]";
    testing::add_http_route(
        &index,
        "team",
        "consumer",
        &format!("{{{parent}, rules: [{}]}}", rules(MAX_RULES_PER_LISTENER + 1)),
    );
    let names = |index: &Index| rule_names(&resolve_in(index, "team", 80, json!({})));
    assert_eq!(names(&index), ["none"], "requests should not fall through to the Service");
    testing::add_http_route(&index, "shop", "producer", &format!("{{{parent}, rules: [{}]}}", rules(1)));
    assert_eq!(names(&index), ["producer#1"]);
    testing::add_http_route(&index, "team", "small", &format!("{{{parent}, rules: [{}]}}", rules(1)));
    assert_eq!(names(&index), ["small#1"]);
}

#[test]
fn passthrough_rule_keeps_failover_order() {
    let index = index();
    let rules = "{matches: [{path: {value: /v2}}], backendRefs: [{name: next, port: 80}]}, {backendRefs: [{name: web, port: 80}]}";
    testing::add_http_route(&index, "shop", "a", &format!("{{{WEB_PARENT_REFS}, rules: [{rules}]}}"));
    let sites = json!([
        {"name": "own", "backends": [{"service": {"name": "web", "namespace": "shop", "port": 80}}]},
        {"name": "far", "backends": [{"addresses": ["192.0.2.1:80"]}]},
    ]);
    let ResolvedPolicy { config, .. } = resolve_in(&index, "shop", 80, json!({"sites": sites}));
    assert_eq!(self::rule_backends(&config), [rule_to("a#1", &[("next:80", 1)]), rule_to("a#2", &[])]);
    let sites = config.http[0].sites.iter().map(|site| (site.name.as_str(), site.settings.only_by_route));
    assert_eq!(sites.collect::<Vec<_>>(), [("own", false), ("far", false), ("next:80", true)]);
}

#[test]
fn inline_routes_reference_services_and_sites() {
    let index = index();
    let refs = json!([
        {"name": "web", "port": 80, "weight": 8}, {"name": "next", "port": 80, "canary": true}, {"name": "gone", "port": 80},
        {"name": "main"},
    ]);
    let routes = json!({"routes": [{"name": "split", "backendRefs": refs}, {"name": "rest"}]});
    let ResolvedPolicy { config, problems, .. } = resolve_in(&index, "team", 80, routes);
    let backends = [("main", 9), ("next.shop:80", 1), ("gone.shop:80", 1)];
    assert_eq!(rule_backends(&config), [rule_to("split", &backends), rule_to("rest", &[])]);
    let [split, _] = &config.http[0].routes[..] else { panic!("two routes") };
    assert!(split.backend_refs[1].canary && split.backend_refs.iter().all(|backend| backend.port.is_none()));
    assert!(config.http[0].sites[1].settings.only_by_route, "a routed site should not be a failover target");
    assert!(placeholder_message(&config, "gone.shop:80").contains("does not exist"));
    assert_eq!(problems[0].reason, "ServiceNotFound");
}

#[test]
fn reports_shadowed_match() {
    let index = index();
    let rule = |path: &str| {
        format!("{{matches: [{{path: {{value: {path}}}}}], backendRefs: [{{name: next, port: 80}}]}}")
    };
    let route = |rules: &[String]| format!("{{{WEB_PARENT_REFS}, rules: [{}]}}", rules.join(", "));
    testing::add_http_route(&index, "shop", "a", &route(&[rule("/v1"), rule("/v2")]));
    testing::add_http_route(&index, "shop", "b", &route(&[rule("/v3"), rule("/v2/")]));
    let ResolvedPolicy { routes, warnings: notes, .. } = resolve_default(&index);
    let route_notes: Vec<&[String]> = routes.iter().map(|(_, report)| &report.warnings[..]).collect();
    let expected = "match 1 of b#2 is unreachable, because a#2 has the same match and takes precedence";
    assert_eq!(route_notes, [&[][..], &[expected.to_owned()]]);
    assert_eq!(notes, [""; 0], "should be reported on the routes, not the policy");

    let inline =
        json!([{"name": "one"}, {"name": "two", "matches": [{"method": "GET"}, {"path": {"value": "/"}}]}]);
    let ResolvedPolicy { warnings: notes, .. } = resolve_in(&index, "shop", 80, json!({"routes": inline}));
    assert_eq!(
        notes,
        [
            "in listener web, match 2 of two is unreachable, because one has the same match and takes precedence"
        ]
    );
}

#[test]
fn redirect_only_listener_keeps_its_sites() {
    let index = index();
    let redirect = "{type: RequestRedirect, requestRedirect: {hostname: example.org}}";
    testing::add_http_route(
        &index,
        "shop",
        "moved",
        &format!("{{{WEB_PARENT_REFS}, rules: [{{filters: [{redirect}]}}]}}"),
    );
    let ResolvedPolicy { config, routes, .. } = resolve_default(&index);
    assert_eq!(rule_backends(&config), [rule_to("moved#1", &[])]);
    assert!(config.http[0].routes[0].filters[0].request_redirect.is_some() && routes[0].1.has_usable_rule);
    assert_eq!(config.http[0].sites[0].name, "main");
}

#[test]
fn http_route_retry_reaches_listener_with_warnings_in_report() {
    let index = index();
    let retry = "retry: {attempts: 20, codes: [500], backoff: 1s}";
    let rule = format!("{{matches: [{{method: PUT}}], {retry}, backendRefs: [{{name: web, port: 80}}]}}");
    testing::add_http_route(&index, "shop", "a", &format!("{{{WEB_PARENT_REFS}, rules: [{rule}]}}"));
    let ResolvedPolicy { config, routes, .. } = resolve_default(&index);
    let expected = json!({"attempts": 10, "codes": [500], "methods": ["PUT"], "backoff": "1s"});
    assert_eq!(serde_json::to_value(&config.http[0].routes[0].retry).unwrap(), expected);
    assert_eq!(routes[0].1.warnings, ["in rule 1, retry.attempts: 20 is lowered to the max of 10"]);
}
