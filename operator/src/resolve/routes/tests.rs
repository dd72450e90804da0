//! What a listener gets of the routes for the Service that it captures.

use crds::{
    config::{BackendSource, HttpRoute, SidecarConfig},
    policy::SidecarPolicy,
};
use serde_json::{Value, json};

use super::*;
use crate::{
    index::{Index, NamespaceFact, testing},
    resolve::{Resolution, resolve},
};

const WEB: &str = "parentRefs: [{group: '', kind: Service, name: web}]";

pub(super) fn index() -> Index {
    let index = Index::default();
    index.namespaces.set(Key::new("", "shop"), Some(NamespaceFact::exporting_to("team")));
    index.namespaces.set(Key::new("", "team"), Some(NamespaceFact::exporting_to("")));
    index.namespaces.set(Key::new("", "private"), Some(NamespaceFact::exporting_to("")));
    for name in ["web", "next"] {
        testing::service(&index, "shop", name, &[("http", 80), ("grpc", 7070)]);
    }
    testing::service(&index, "private", "web", &[("http", 80)]);
    index
}

/// For clients of a namespace that call `web.shop` at this port.
fn resolved_by(index: &Index, namespace: &str, port: u16, more: Value) -> Resolution {
    let mut listener = json!({"name": "web", "service": {"name": "web", "namespace": "shop", "port": port}});
    listener.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let policy = SidecarPolicy::new("data", serde_json::from_value(json!({"http": [listener]})).unwrap());
    resolve(&Key::new(namespace, "data"), &policy, index, "cluster.local")
}

pub(super) fn resolved(index: &Index) -> Resolution {
    resolved_by(index, "shop", 80, json!({}))
}

/// Each rule by its name, with the sites that it leads to.
fn rules(config: &SidecarConfig) -> Vec<(String, Vec<(String, u32)>)> {
    let shares = |route: &HttpRoute| {
        route.backend_refs.iter().map(|backend| (backend.name.clone(), backend.weight)).collect()
    };
    config.http[0].routes.iter().map(|route| (route.name.clone(), shares(route))).collect()
}

fn rules_of(resolution: &Resolution) -> Vec<String> {
    resolution.config.http[0].routes.iter().map(|route| route.name.clone()).collect()
}

fn rule_to(name: &str, sites: &[(&str, u32)]) -> (String, Vec<(String, u32)>) {
    (name.to_owned(), sites.iter().map(|(site, weight)| ((*site).to_owned(), *weight)).collect())
}

/// Why a site is none.
fn invalid(config: &SidecarConfig, site: &str) -> String {
    let site = config.http[0].sites.iter().find(|other| other.name == site).unwrap();
    match &site.backends[0].source {
        BackendSource::Unresolved(unresolved) if unresolved.invalid => unresolved.message.clone(),
        source => panic!("{source:?}"),
    }
}

#[test]
fn a_listener_goes_by_the_routes_of_its_service_and_without_any_straight_there() {
    let index = index();
    let Resolution { config, routes, .. } = resolved(&index);
    assert!(config.http[0].routes.is_empty() && routes.is_empty());
    assert_eq!(config.http[0].sites[0].name, "main");

    testing::route(
        &index,
        "shop",
        "split",
        &format!(
            "{{{WEB}, rules: [{{backendRefs: [{{name: web, port: 80, weight: 90}}, {{name: next, port: 80, weight: 10}}, {{name: next, port: 80, weight: 5}}]}}]}}"
        ),
    );
    let Resolution { config, routes, problems, slices_of, .. } = resolved(&index);
    assert_eq!(rules(&config), [rule_to("split#1", &[("main", 90), ("next:80", 15)])]);
    assert_eq!((problems, slices_of), (Vec::new(), ["shop".to_owned()].into()));
    let [(parent, report)] = &routes[..] else { panic!("{routes:?}") };
    assert_eq!((parent.name.as_str(), &report.accepted, report.serves), ("web", &Ok(()), true));
}

#[test]
fn a_reference_that_leads_nowhere_fails_its_share_and_no_other() {
    let index = index();
    let backends = "[{name: next, port: 80}, {name: gone, port: 80}, {name: next}, {name: next, port: 81}, \
                    {name: web, namespace: private, port: 80}, {group: a, kind: Bucket, name: b, port: 80}]";
    testing::route(&index, "shop", "r", &format!("{{{WEB}, rules: [{{backendRefs: {backends}}}]}}"));
    let Resolution { config, routes, problems, .. } = resolved(&index);
    let sites = ["next:80", "gone:80", "shop/next:", "next:81", "web.private:80", "Bucket:b"];
    assert_eq!(rules(&config), [rule_to("r#1", &sites.map(|site| (site, 1)))]);
    for (site, expected) in [
        ("gone:80", "Service shop/gone does not exist"),
        ("shop/next:", "has no port"),
        ("next:81", "has no TCP port 81"),
        ("web.private:80", "does not export its Services"),
        ("Bucket:b", "is no Service"),
    ] {
        assert!(invalid(&config, site).contains(expected), "{site}");
    }
    assert_eq!(problems, [], "the route says so, and not the policy");
    let reasons: Vec<&str> = routes[0].1.problems.iter().map(|problem| problem.reason).collect();
    let missing = "BackendNotFound";
    assert_eq!(reasons, [missing, missing, missing, "RefNotPermitted", "InvalidKind"]);
}

#[test]
fn nothing_that_cannot_be_served_as_it_is_written_reaches_a_service() {
    let index = index();
    let extension = "{type: ExtensionRef, extensionRef: {group: a, kind: b, name: c}}";
    let backend = "backendRefs: [{name: web, port: 80}]";
    testing::route(
        &index,
        "shop",
        "a",
        &format!("{{{WEB}, rules: [{{filters: [{extension}], {backend}}}, {{}}]}}"),
    );
    let Resolution { config, routes, .. } = resolved(&index);
    assert_eq!(rules(&config), [rule_to("a#1", &[("(a#1)", 1)]), rule_to("a#2", &[("(a#2)", 1)])]);
    assert!(
        invalid(&config, "(a#1)").contains("ExtensionRef")
            && invalid(&config, "(a#2)").contains("no backendRefs")
    );
    assert!(routes[0].1.dropped[0].contains("rule 1 get 500") && routes[0].1.serves);

    let unknown = "matches: [{path: {type: Glob, value: /*}}]";
    testing::route(&index, "shop", "a", &format!("{{{WEB}, rules: [{{{unknown}, {backend}}}]}}"));
    let Resolution { config, routes, .. } = resolved(&index);
    assert_eq!(rules(&config), [rule_to("none", &[("(none)", 1)])]);
    assert!(!routes[0].1.serves && routes[0].1.dropped.len() == 1);
}

#[test]
fn rules_of_one_name_get_distinct_names() {
    let index = index();
    let rule = |path: &str| {
        format!(
            "{{name: api, matches: [{{path: {{value: {path}}}}}], backendRefs: [{{name: next, port: 80}}]}}"
        )
    };
    testing::route(
        &index,
        "shop",
        "orders",
        &format!("{{{WEB}, rules: [{}, {}, {}]}}", rule("/a"), rule("/b"), rule("/c")),
    );
    let Resolution { config, routes, .. } = resolved(&index);
    let names: Vec<&str> = config.http[0].routes.iter().map(|route| &*route.name).collect();
    assert_eq!(names, ["orders/api", "orders/api#2", "orders/api#3"]);
    let notes = &routes[0].1.notes;
    assert_eq!(notes[0], "rule 2 has the name of another one, and is called orders/api#2");
}

#[test]
fn copies_of_requests_go_to_services_too_and_one_that_is_gone_harms_no_other() {
    let index = index();
    let mirrors = ["next", "gone"].map(|name| {
        format!(
            "{{type: RequestMirror, requestMirror: {{backendRef: {{name: {name}, port: 80}}, percent: 5}}}}"
        )
    });
    let filters = format!("filters: [{}], backendRefs: [{{name: web, port: 80}}]", mirrors.join(", "));
    testing::route(&index, "shop", "r", &format!("{{{WEB}, rules: [{{{filters}}}]}}"));
    let Resolution { config, routes, .. } = resolved(&index);
    let mirrored = |config: &SidecarConfig| {
        let mirrors = config.http[0].routes[0].mirrors().map(|mirror| mirror.backend_ref.name.clone());
        mirrors.collect::<Vec<_>>()
    };
    assert_eq!(mirrored(&config), ["next:80", "gone:80"]);
    assert_eq!(rules(&config), [rule_to("r#1", &[])], "its own requests go where they went before");
    let next = config.http[0].sites.iter().find(|site| site.name == "next:80").unwrap();
    assert!(next.settings.only_by_route && invalid(&config, "gone:80").contains("does not exist"));
    assert_eq!((routes[0].1.serves, routes[0].1.problems[0].reason), (true, "BackendNotFound"));

    let own = json!([{"name": "all", "filters": [{
        "type": "RequestMirror", "requestMirror": {"backendRef": {"name": "next", "port": 80}},
    }]}]);
    let Resolution { config, .. } = resolved_by(&index, "shop", 80, json!({"routes": own}));
    assert_eq!(mirrored(&config), ["next:80"], "a policy says the same");

    let typo = json!([{"name": "all", "filters": [{
        "type": "RequestMirror", "requestMirror": {"backendRef": {"name": "nxet"}},
    }]}]);
    let Resolution { config, problems, .. } = resolved_by(&index, "shop", 80, json!({"routes": typo}));
    assert_eq!(problems[0].reason, "SiteNotFound");
    assert!(invalid(&config, "nxet").contains("none of the listener's sites"));
}

#[test]
fn routes_of_the_clients_namespace_replace_those_of_the_service() {
    let index = index();
    let to = |parent: &str| {
        format!(
            "{{parentRefs: [{parent}], rules: [{{backendRefs: [{{name: next, namespace: shop, port: 80}}]}}]}}"
        )
    };
    testing::route(&index, "shop", "producer", &to("{group: '', kind: Service, name: web}"));
    testing::route(&index, "private", "other", &to("{group: '', kind: Service, name: web, namespace: shop}"));
    let names = |namespace: &str| rules(&resolved_by(&index, namespace, 80, json!({})).config)[0].0.clone();
    assert_eq!(names("team"), "producer#1");
    testing::route(&index, "team", "consumer", &to("{group: '', kind: Service, name: web, namespace: shop}"));
    assert_eq!((names("team"), names("shop")), ("consumer#1".to_owned(), "producer#1".to_owned()));
    testing::route(
        &index,
        "team",
        "consumer",
        &to("{group: '', kind: Service, name: web, namespace: shop, port: 81}"),
    );
    assert_eq!(names("team"), "producer#1", "a refused route catches nothing");
}

#[test]
fn a_route_is_only_for_the_port_that_it_names() {
    let index = index();
    for (parent, port, is_for) in [
        ("port: 80", 80, true),
        ("port: 80", 7070, false),
        ("sectionName: grpc", 7070, true),
        ("sectionName: grpc", 80, false),
        ("sectionName: http, port: 7070", 7070, false),
    ] {
        let parent = format!("{{group: '', kind: Service, name: web, {parent}}}");
        let rules = "rules: [{backendRefs: [{name: next, port: 80}]}]";
        testing::route(&index, "shop", "a", &format!("{{parentRefs: [{parent}], {rules}}}"));
        let Resolution { config, routes, .. } = resolved_by(&index, "shop", port, json!({}));
        assert_eq!(!config.http[0].routes.is_empty(), is_for, "{parent} {port}");
        let reason = routes[0].1.accepted.as_ref().err().map(|refusal| refusal.reason);
        assert_eq!(reason, (!is_for).then_some("NoMatchingParent"), "{parent} {port}");
    }
}

#[test]
fn a_listener_with_its_own_routes_keeps_them_and_calls_of_grpc_come_before_others() {
    let index = index();
    let to = format!("{{{WEB}, rules: [{{backendRefs: [{{name: next, port: 7070}}]}}]}}");
    testing::route(&index, "shop", "a", &to);
    let own = resolved_by(&index, "shop", 80, json!({"routes": [{"name": "own"}]}));
    assert_eq!(rules(&own.config), [rule_to("own", &[])]);
    assert_eq!(own.routes[0].1.accepted.as_ref().unwrap_err().reason, "NotAllowedByListeners");

    testing::route_object::<true>(&index, "shop", "b", &to);
    let Resolution { config, routes, .. } = resolved(&index);
    assert_eq!(rules(&config), [rule_to("b#1", &[("next:7070", 1)])]);
    assert_eq!(config.http[0].sites[0].settings.protocol, Some(crds::config::Protocol::Http2));
    let refused = routes.iter().find(|(_, report)| report.route.key.name == "a").unwrap();
    assert_eq!(refused.1.accepted.as_ref().unwrap_err().reason, "Conflicted");
}

#[test]
fn other_services_are_spoken_to_as_the_listener_speaks_to_its_own() {
    let index = index();
    testing::route(
        &index,
        "shop",
        "a",
        &format!("{{{WEB}, rules: [{{backendRefs: [{{name: next, port: 80}}]}}]}}"),
    );
    let sites = json!([{
        "name": "own", "protocol": "Http2", "tls": {"identity": {}},
        "backends": [{"service": {"name": "web", "namespace": "shop", "port": 80}}],
    }]);
    let Resolution { config, .. } = resolved_by(&index, "shop", 80, json!({"sites": sites}));
    let site = serde_json::to_value(&config.http[0].sites[0]).unwrap();
    assert_eq!(site["name"], "next:80");
    assert_eq!(
        (&site["protocol"], &site["tls"]["identity"]["accounts"]),
        (&json!("Http2"), &json!(["shop/*"]))
    );
}

#[test]
fn routes_that_are_too_many_are_refused_and_never_the_policy() {
    let index = index();
    for number in 0..30 {
        let header = "x".repeat(4_000);
        let filter = format!(
            "{{type: RequestHeaderModifier, requestHeaderModifier: {{set: [{{name: a, value: {header}}}]}}}}"
        );
        let rule = format!("{{filters: [{filter}], backendRefs: [{{name: next, port: 80}}]}}");
        let rules = vec![rule; 10].join(", ");
        testing::route(&index, "shop", &format!("r{number:02}"), &format!("{{{WEB}, rules: [{rules}]}}"));
    }
    let Resolution { config, routes, .. } = resolved(&index);
    let refused = routes.iter().filter(|(_, report)| report.accepted.is_err()).count();
    let rules = rules(&config);
    assert_eq!((rules.len() / 10 + refused, rules[0].0.as_str()), (30, "r00#1"));
    assert!(refused > 20 && serde_json::to_vec(&config).unwrap().len() < 2 * LARGEST_ROUTES);
}

#[test]
fn routes_of_the_clients_that_are_refused_leave_those_of_the_service_in_force() {
    let index = index();
    let next = "backendRefs: [{name: next, namespace: shop, port: 80}]";
    let rules = |number: usize| vec![format!("{{{next}}}"); number].join(", ");
    let parent = "parentRefs: [{group: '', kind: Service, name: web, namespace: shop}]";
    testing::route(&index, "team", "consumer", &format!("{{{parent}, rules: [{}]}}", rules(MOST_RULES + 1)));
    let names = |index: &Index| rules_of(&resolved_by(index, "team", 80, json!({})));
    assert_eq!(names(&index), ["none"], "the Service gets nothing that a route keeps away from it");
    testing::route(&index, "shop", "producer", &format!("{{{parent}, rules: [{}]}}", rules(1)));
    assert_eq!(names(&index), ["producer#1"]);
    testing::route(&index, "team", "small", &format!("{{{parent}, rules: [{}]}}", rules(1)));
    assert_eq!(names(&index), ["small#1"]);
}

#[test]
fn a_rule_for_only_the_service_keeps_the_listeners_order_of_failover() {
    let index = index();
    let rules = "{matches: [{path: {value: /v2}}], backendRefs: [{name: next, port: 80}]}, {backendRefs: [{name: web, port: 80}]}";
    testing::route(&index, "shop", "a", &format!("{{{WEB}, rules: [{rules}]}}"));
    let sites = json!([
        {"name": "own", "backends": [{"service": {"name": "web", "namespace": "shop", "port": 80}}]},
        {"name": "far", "backends": [{"addresses": ["192.0.2.1:80"]}]},
    ]);
    let Resolution { config, .. } = resolved_by(&index, "shop", 80, json!({"sites": sites}));
    assert_eq!(self::rules(&config), [rule_to("a#1", &[("next:80", 1)]), rule_to("a#2", &[])]);
    let sites = config.http[0].sites.iter().map(|site| (site.name.as_str(), site.settings.only_by_route));
    assert_eq!(sites.collect::<Vec<_>>(), [("own", false), ("far", false), ("next:80", true)]);
}

#[test]
fn routes_of_a_policy_name_services_as_well_as_sites() {
    let index = index();
    let refs = json!([
        {"name": "web", "port": 80, "weight": 8}, {"name": "next", "port": 80, "canary": true}, {"name": "gone", "port": 80},
        {"name": "main"},
    ]);
    let routes = json!({"routes": [{"name": "split", "backendRefs": refs}, {"name": "rest"}]});
    let Resolution { config, problems, .. } = resolved_by(&index, "team", 80, routes);
    let shares = [("main", 9), ("next.shop:80", 1), ("gone.shop:80", 1)];
    assert_eq!(rules(&config), [rule_to("split", &shares), rule_to("rest", &[])]);
    let [split, _] = &config.http[0].routes[..] else { panic!("two routes") };
    assert!(split.backend_refs[1].canary && split.backend_refs.iter().all(|backend| backend.port.is_none()));
    assert!(config.http[0].sites[1].settings.only_by_route, "it takes over for no other");
    assert!(invalid(&config, "gone.shop:80").contains("does not exist"));
    assert_eq!(problems[0].reason, "ServiceNotFound");
}

#[test]
fn a_rule_that_gets_no_request_since_another_has_its_match_is_reported() {
    let index = index();
    let rule = |path: &str| {
        format!("{{matches: [{{path: {{value: {path}}}}}], backendRefs: [{{name: next, port: 80}}]}}")
    };
    let route = |rules: &[String]| format!("{{{WEB}, rules: [{}]}}", rules.join(", "));
    testing::route(&index, "shop", "a", &route(&[rule("/v1"), rule("/v2")]));
    testing::route(&index, "shop", "b", &route(&[rule("/v3"), rule("/v2/")]));
    let Resolution { routes, notes, .. } = resolved(&index);
    let notes_of_routes: Vec<&[String]> = routes.iter().map(|(_, report)| &report.notes[..]).collect();
    let expected = "match 1 of b#2 gets no request, since a#2 has the same one and comes first";
    assert_eq!(notes_of_routes, [&[][..], &[expected.to_owned()]]);
    assert_eq!(notes, [""; 0], "the routes say so, and not the policy");

    let own =
        json!([{"name": "one"}, {"name": "two", "matches": [{"method": "GET"}, {"path": {"value": "/"}}]}]);
    let Resolution { notes, .. } = resolved_by(&index, "shop", 80, json!({"routes": own}));
    assert_eq!(
        notes,
        ["in listener web, match 2 of two gets no request, since one has the same one and comes first"]
    );
}

#[test]
fn a_listener_whose_rules_all_redirect_has_sites_as_sidecars_want_it() {
    let index = index();
    let redirect = "{type: RequestRedirect, requestRedirect: {hostname: example.org}}";
    testing::route(&index, "shop", "moved", &format!("{{{WEB}, rules: [{{filters: [{redirect}]}}]}}"));
    let Resolution { config, routes, .. } = resolved(&index);
    assert_eq!(rules(&config), [rule_to("moved#1", &[])]);
    assert!(config.http[0].routes[0].filters[0].request_redirect.is_some() && routes[0].1.serves);
    assert_eq!(config.http[0].sites[0].name, "main");
}

#[test]
fn http_route_retry_reaches_listener_with_warnings_in_report() {
    let index = index();
    let retry = "retry: {attempts: 20, codes: [500], backoff: 1s}";
    let rule = format!("{{matches: [{{method: PUT}}], {retry}, backendRefs: [{{name: web, port: 80}}]}}");
    testing::route(&index, "shop", "a", &format!("{{{WEB}, rules: [{rule}]}}"));
    let Resolution { config, routes, .. } = resolved(&index);
    let expected = json!({"attempts": 10, "codes": [500], "methods": ["PUT"], "backoff": "1s"});
    assert_eq!(serde_json::to_value(&config.http[0].routes[0].retry).unwrap(), expected);
    assert_eq!(routes[0].1.notes, ["in rule 1, retry.attempts: 20 is lowered to the max of 10"]);
}
