//! Plans policies with a mesh, and checks their directory, permissions and conditions.

use std::collections::BTreeMap;

use crds::{
    config::{BackendProtocol, Mesh, MeshProtocol, SidecarConfig},
    mesh::MeshReport,
    settings::{MeshCall, MeshDecision, MeshMode},
};
use k8s_openapi::api::core::v1::ConfigMap;
use operator_diagnosis::diagnosis::PERMISSIVE_MESSAGE;
use operator_injection::{
    index::{
        ConfigSyncState, Index, ObjectKey, OwnedKind, OwnedObjectInfo, ServiceInfo, SidecarReports,
        parse_config,
    },
    resolve::deleted::LastAppliedConfig,
    sidecar_report::MeshSummary,
};
use serde_json::{Value, json};

use crate::controller::{
    conditions::{ConditionStatus, ConditionUpdate},
    objects::DesiredObject,
    plan::{
        ReconcilePlan,
        fallback::{AppliedPart, plan_mesh_only},
        plan,
    },
    reports::{self, PolicyReport},
    route_status,
    testing::*,
};

const STRICT: &str = "{capture: Redirect, mesh: {mode: Strict, open: [{ports: [9090]}]}}";
const TRANSPARENT: &str = r#"{"capture":"Transparent"}"#;
const HOSTS_FILE: &str = r#"{"capture":"HostsFile"}"#;

fn key(name: &str) -> ObjectKey {
    ObjectKey::new("shop", name)
}

fn service_spec(name: &str, ports: &Value) -> Value {
    json!({"selector": {"app": name}, "clusterIPs": ["10.96.0.9"], "ports": ports})
}

fn add_web_service(index: &Index, namespace: &str, name: &str) {
    add_service_with_spec(index, namespace, name, &service_spec(name, &json!([{"port": 80}])));
}

fn add_meshed_pod(index: &Index, name: &str, policy: &str, mesh: &str) {
    let annotations = [
        ("sidecar.io/injected-policy", policy),
        ("sidecar.io/service-account", name),
        ("sidecar.io/mesh", mesh),
    ];
    add_pod(index, "shop", name, &annotations);
}

/// Plans a policy and caches its ConfigMap, as applying it would.
fn reconcile_with(index: &Index, name: &str, applied: Option<&LastAppliedConfig>) -> ReconcilePlan {
    let plan = plan(&index.policy(&key(name)).unwrap(), index, &context(), applied);
    if let Some(DesiredObject::ConfigMap(object)) = plan.objects_to_apply.first() {
        let info = OwnedObjectInfo::from_config_map(ConfigMap::clone(object));
        index.owned_objects(OwnedKind::ConfigMap).set(ObjectKey::from_object(&**object), info);
    }
    plan
}

fn reconcile(index: &Index, spec: &str) -> ReconcilePlan {
    add_policy_with_spec(index, "shop", "mesh", spec);
    reconcile_with(index, "mesh", None)
}

fn config_map(plan: &ReconcilePlan) -> &ConfigMap {
    let Some(DesiredObject::ConfigMap(object)) = plan.objects_to_apply.first() else {
        panic!("{:?}", plan.conditions.accepted)
    };
    object
}

fn config(plan: &ReconcilePlan) -> SidecarConfig {
    parse_config(config_map(plan).data.as_ref().unwrap().values().last().unwrap()).unwrap()
}

fn directory(plan: &ReconcilePlan) -> Mesh {
    config(plan).mesh.unwrap()
}

fn service_names(plan: &ReconcilePlan) -> Vec<String> {
    directory(plan).services.iter().map(|service| format!("{}/{}", service.namespace, service.name)).collect()
}

/// Records that the sidecar of the pod `web` runs the current configuration and serves this mesh report.
fn record_report(index: &Index, policy: &str, report: Option<Value>) {
    let desired = index.desired_config(&key(policy)).unwrap();
    let mut reports = SidecarReports::from_states(desired, &[("web", ConfigSyncState::Current)], true);
    let report: Option<MeshReport> = report.map(|report| serde_json::from_value(report).unwrap());
    let access = serde_json::from_value(json!({"open": [{"ports": [9090]}]})).unwrap();
    reports.by_pod.get_mut("web").unwrap().mesh = report.map(|report| MeshSummary::new(&report, &access));
    index.record_reports(&key(policy), Some(reports));
}

fn bypassed_edge(port: u16) -> Value {
    json!({
        "direction": "Inbound", "peer": "10.0.0.7", "service": "", "port": port, "protocol": "Tcp", "transport": "Bypassed",
    })
}

#[track_caller]
fn assert_condition(update: Option<&ConditionUpdate>, status: ConditionStatus, reason: &str, text: &str) {
    let update = update.unwrap();
    assert_eq!((update.status, update.reason), (status, reason), "{}", update.message);
    assert!(update.message.contains(text), "{}", update.message);
}

#[test]
fn directory_lists_selected_services_in_order() {
    let index = Index::default();
    add_namespace(&index, "pay", "shop");
    for (namespace, name) in
        [("shop", "web"), ("shop", "cart"), ("shop", "legacy"), ("pay", "card"), ("ops", "x")]
    {
        add_web_service(&index, namespace, name);
    }
    add_service(&index, "shop", "no-selector", &[("", 80)]);
    let plan = reconcile(&index, "{mesh: {namespaces: [pay], exclude: [legacy]}}");
    assert_eq!(service_names(&plan), ["shop/cart", "shop/web", "pay/card"]);
    assert!(config(&plan).identity.is_some());
    assert_eq!(plan.conditions.ready.status, ConditionStatus::True);
    let grants_slices = |object: &&DesiredObject| matches!(object, DesiredObject::Role(role) if format!("{:?}", role.rules).contains("endpointslices"));
    let namespaces: Vec<String> =
        plan.objects_to_apply.iter().filter(grants_slices).map(|role| role.key().namespace).collect();
    assert_eq!(namespaces, ["shop", "pay"]);
}

#[test]
fn ports_carry_protocol_and_affinity() {
    let index = Index::default();
    let ports = json!([
        {"name": "a", "port": 80, "appProtocol": "http"}, {"name": "b", "port": 5432, "appProtocol": "postgresql"},
        {"name": "c", "port": 81}, {"name": "d", "port": 53, "protocol": "UDP"},
    ]);
    let mut spec = service_spec("web", &ports);
    spec["sessionAffinity"] = json!("ClientIP");
    add_service_with_spec(&index, "shop", "web", &spec);
    let mut ports = directory(&reconcile(&index, "{mesh: {}}")).services.remove(0).ports;
    let protocols: Vec<_> = ports.iter().map(|port| (port.port, port.protocol)).collect();
    assert_eq!(
        protocols,
        [(80, MeshProtocol::Http), (5432, MeshProtocol::Opaque), (81, MeshProtocol::Detect)]
    );
    let backend = ports[0].backends[0].service_mut().unwrap();
    assert_eq!(backend.cluster_address, "10.96.0.9:80".parse().ok());
    assert!(backend.session_affinity_timeout.is_some());
}

#[test]
fn headless_service_lists_target_ports() {
    let index = Index::default();
    let ports = json!([{"name": "web", "port": 80, "targetPort": "http", "appProtocol": "http"}]);
    add_service_with_spec(
        &index,
        "shop",
        "db",
        &json!({"selector": {"a": "b"}, "clusterIP": "None", "ports": ports}),
    );
    add_slice(&index, &key("db"), "db-1", &json!([{"name": "web", "port": 8080}]));
    let service = directory(&reconcile(&index, "{mesh: {}}")).services.remove(0);
    let ports: Vec<_> =
        service.ports.iter().map(|port| (port.port, port.protocol, port.backends.len())).collect();
    assert!(service.headless);
    assert_eq!(ports, [(80, MeshProtocol::Http, 0), (8080, MeshProtocol::Http, 0)]);
}

#[test]
fn routes_attach_to_http_ports() {
    let index = Index::default();
    let ports = json!([
        {"name": "a", "port": 80}, {"name": "b", "port": 81}, {"name": "c", "port": 82, "appProtocol": "tcp"},
        {"name": "d", "port": 83},
    ]);
    add_service_with_spec(&index, "shop", "web", &service_spec("web", &ports));
    add_web_service(&index, "shop", "next");
    let route = |port: &str| {
        format!(
            "{{parentRefs: [{{group: '', kind: Service, name: web{port}}}], rules: [{{backendRefs: [{{name: next, port: 80}}]}}]}}"
        )
    };
    add_http_route(&index, "shop", "all", &route(""));
    add_route::<true>(&index, "shop", "grpc", &route(", port: 83"));
    add_http_route(&index, "shop", "opaque", &route(", port: 82"));
    let plan = reconcile(&index, "{mesh: {}, http: [{name: web, service: {name: web, port: 81}}]}");
    let ports = directory(&plan).services.remove(1).ports;
    let routed: Vec<_> =
        ports.iter().map(|port| (port.protocol, port.routes.len(), port.sites.len())).collect();
    let http = (MeshProtocol::Http, 1, 1);
    assert_eq!(routed, [http, http, (MeshProtocol::Opaque, 0, 0), http]);
    assert_eq!(ports[3].sites[0].settings.protocol, Some(BackendProtocol::Http2));
    assert_eq!(config(&plan).http[0].routes.len(), 1);

    reconcile(&index, "{mesh: {}}");
    let statuses = route_status::changed_statuses(&index, &context().settings, Default::default());
    let accepted: BTreeMap<&str, &str> = statuses
        .iter()
        .map(|status| (status.route.key.name.as_str(), status.parents[0].conditions[0].reason.as_str()))
        .collect();
    assert_eq!(accepted, [("all", "Accepted"), ("grpc", "Accepted"), ("opaque", "NoMatchingParent")].into());
}

#[test]
fn service_change_requeues_only_covering_mesh() {
    let index = Index::default();
    reconcile(&index, "{mesh: {namespaces: [pay]}}");
    for (namespace, is_requeued) in [("shop", true), ("pay", true), ("other", false)] {
        index.work_queue.take_now();
        let change = index.services.set(ObjectKey::new(namespace, "new"), Some(ServiceInfo::default()));
        index.on_services_changed(&Vec::from_iter(change));
        assert_eq!(index.work_queue.take_now().policies.contains(&key("mesh")), is_requeued, "{namespace}");
    }
    add_namespace(&index, "pay", "shop");
    assert!(index.work_queue.take_now().policies.contains(&key("mesh")));
}

#[test]
fn hedging_of_combined_policies_reaches_the_sidecar() {
    let methods = |name| json!({"grpcMethods": [name]});
    for (own, expected) in [
        (json!(null), json!({"enabled": true, "grpcMethods": ["a.B/Get"]})),
        (methods("a.C/*"), json!({"enabled": true, "grpcMethods": ["a.B/Get", "a.C/*"]})),
        (json!({"enabled": false}), json!({"enabled": false, "grpcMethods": ["a.B/Get"]})),
    ] {
        let index = Index::default();
        let shared = json!({"combine": true, "mesh": {"hedging": methods("a.B/Get")}});
        add_policy_with_spec(&index, "shop", "mesh", &shared.to_string());
        add_policy_with_spec(&index, "shop", "team", &json!({"mesh": {"hedging": own}}).to_string());
        add_meshed_pod(&index, "db", "team+mesh", HOSTS_FILE);
        let mut hedging = directory(&reconcile_with(&index, "team+mesh", None)).hedging.unwrap();
        hedging.grpc_methods.sort();
        assert_eq!(json!(hedging), expected);
    }
}

#[test]
fn oversized_directory_is_rejected_with_remedy() {
    let index = Index::default();
    (0..5000).for_each(|number| add_web_service(&index, "shop", &format!("service-{number}")));
    let conditions = reconcile(&index, "{capture: HostsFile, mesh: {}}").conditions;
    assert_condition(
        Some(&conditions.accepted),
        ConditionStatus::False,
        "TooLarge",
        "the mesh has 5000 Services",
    );
    assert_condition(conditions.mutual_tls.as_ref(), ConditionStatus::Unknown, "NotAccepted", "");
}

#[test]
fn oversized_configuration_still_revokes() {
    let rule = json!({"to": ["db"], "from": vec![format!("shop/{}", "a".repeat(250)); 64]});
    for (service_count, rule_count, expected) in
        [(5000, 0, AppliedPart::AccessRules), (0, 66, AppliedPart::Revocations)]
    {
        let index = Index::default();
        let admit = |caller: &str| {
            let spec = json!({"combine": true, "mesh": {"allow": [{"to": ["*"], "from": [caller]}]}});
            add_policy_with_spec(&index, "shop", "mesh", &spec.to_string());
        };
        admit("shop/web");
        add_policy_with_spec(&index, "shop", "team", "{}");
        add_meshed_pod(&index, "db", "team+mesh", HOSTS_FILE);
        let mut plan = reconcile_with(&index, "team+mesh", None);

        (0..service_count).for_each(|number| add_web_service(&index, "shop", &format!("service-{number}")));
        add_policy_with_spec(
            &index,
            "shop",
            "team",
            &json!({"mesh": {"allow": vec![&rule; rule_count]}}).to_string(),
        );
        admit("shop/ops");
        let info = index.policy(&key("team+mesh")).unwrap();
        let fallback = plan_mesh_only(&info, &index, &context(), config_map(&plan)).unwrap();
        assert_eq!(fallback.part, expected);
        plan.objects_to_apply = fallback.objects;
        let Mesh { access, services, .. } = directory(&plan);
        assert_eq!(
            ["web", "ops"].map(|caller| access.decide(&MeshCall {
                caller: Some(("shop", caller)),
                callee: ("shop", "db"),
                port: 80,
                ..MeshCall::default()
            }) == MeshDecision::Allow),
            [false, true]
        );
        assert!(services.is_empty() && access.allow.len() <= 2);
    }
}

#[test]
fn unknown_references_are_reported() {
    use ConditionStatus::{False, True, Unknown};
    let index = Index::default();
    add_namespace(&index, "pay", "");
    add_meshed_pod(&index, "web", "mesh", HOSTS_FILE);
    for (mesh, status, reason, text) in [
        (
            "{namespaces: [typo]}",
            False,
            "NamespaceNotFound",
            "mesh.namespaces: Namespace typo does not exist",
        ),
        ("{namespaces: [pay]}", False, "RefNotPermitted", "does not export"),
        ("{exclude: [typo]}", False, "ServiceNotFound", "mesh.exclude: Service shop/typo does not exist"),
        ("{exclude: [pay/card]}", False, "ServiceNotFound", "not in a namespace of the mesh"),
        (
            "{allow: [{to: [wbe], from: [shop/web, 'pay/*']}]}",
            Unknown,
            "AccountNotInUse",
            ": pay/*, shop/wbe.",
        ),
        ("{open: [{to: [wbe], ports: [80]}]}", Unknown, "AccountNotInUse", ": shop/wbe."),
        ("{default: Deny, allow: [{to: [web], from: [./wbe]}]}", Unknown, "AccountNotInUse", ": shop/wbe."),
        ("{allow: [{to: [web], from: ['./*', '*/*', ./web]}]}", True, "Resolved", ""),
        ("{allow: [{to: ['*', web], from: ['shop/*']}]}", True, "Resolved", ""),
    ] {
        let conditions = reconcile(&index, &format!("{{mesh: {mesh}}}")).conditions;
        assert_condition(Some(&conditions.resolved_refs), status, reason, text);
        assert_eq!(conditions.ready.status == False, status == False, "{mesh}");
    }
}

#[test]
fn removed_mesh_stays_while_pods_run() {
    let index = Index::default();
    add_web_service(&index, "shop", "legacy");
    add_meshed_pod(&index, "web", "mesh", HOSTS_FILE);
    reconcile(&index, "{mesh: {mode: Strict, exclude: [legacy], allow: [{to: [web], from: []}]}}");
    reconcile(&index, "{}");
    add_web_service(&index, "shop", "later");
    let plan = reconcile(&index, "{}");
    assert_eq!(service_names(&plan), ["shop/later"]);
    assert_eq!(json!(directory(&plan).access), json!({"mode": "Permissive"}));
    assert_condition(
        plan.conditions.mutual_tls.as_ref(),
        ConditionStatus::False,
        "MeshRemoved",
        "1 pod is still meshed",
    );

    remove_pod(&index, "shop", "web");
    let plan = reconcile(&index, "{}");
    assert_eq!((config(&plan).mesh, plan.conditions.mutual_tls), (None, None));
}

#[test]
fn deleted_policy_keeps_rules_in_combination() {
    for (name, combines) in [("data+mesh", true), ("mesh+data", false)] {
        let index = Index::default();
        add_policy_with_spec(&index, "shop", "data", &format!("{{combine: {}}}", !combines));
        add_policy_with_spec(
            &index,
            "shop",
            "mesh",
            &format!("{{combine: {combines}, mesh: {{mode: Strict}}}}"),
        );
        add_meshed_pod(&index, "web", name, HOSTS_FILE);
        let applied =
            LastAppliedConfig::from_config_map(config_map(&reconcile_with(&index, name, None))).unwrap();
        index.policies.set(key("mesh"), None);
        add_web_service(&index, "shop", "later");
        let plan = reconcile_with(&index, name, Some(&applied));
        assert_eq!(directory(&plan).access.mode(), MeshMode::Strict, "{name}");
        assert_eq!(service_names(&plan), ["shop/later"], "{name}");
    }
}

#[test]
fn mutual_tls_needs_confirmation_from_sidecars() {
    use ConditionStatus::{False, True, Unknown};
    let index = Index::default();
    let check = |status, reason, text| {
        let conditions = reconcile(&index, STRICT).conditions;
        assert_condition(conditions.mutual_tls.as_ref(), status, reason, text);
        assert_eq!((conditions.ready.status, conditions.enforced.is_some()), (True, status == False));
    };
    check(Unknown, "NoPods", "");
    add_meshed_pod(&index, "web", "mesh", TRANSPARENT);
    check(Unknown, "Pending", "1 sidecar has not yet confirmed");
    for (report, status, reason, text) in [
        (Some(json!({"mode": "Permissive"})), Unknown, "Pending", ""),
        (None, Unknown, "Unreachable", "pod web"),
        (
            Some(json!({"mode": "Strict", "edges": [bypassed_edge(80)]})),
            False,
            "PlaintextSeen",
            "10.0.0.7 to port 80",
        ),
        (
            Some(json!({"mode": "Strict", "edges": [bypassed_edge(9090)]})),
            True,
            "Strict",
            "9090 of all accounts",
        ),
    ] {
        record_report(&index, "mesh", report);
        check(status, reason, text);
    }
    for (annotation, reason) in [(HOSTS_FILE, "FilterOutdated"), ("", "PodsNotMeshed")] {
        add_meshed_pod(&index, "old", "mesh", annotation);
        check(False, reason, "pod old");
    }
    add_pod(&index, "shop", "old", &[]);
    check(False, "PodsNotMeshed", "pod old");
}

#[test]
fn mutual_tls_names_pods_that_can_change_their_rules() {
    let index = Index::default();
    add_meshed_pod(&index, "web", "mesh", r#"{"capture":"Transparent","networkAdmins":["docker"]}"#);
    reconcile(&index, STRICT);
    record_report(&index, "mesh", Some(json!({"mode": "Strict"})));
    let conditions = reconcile_with(&index, "mesh", None).conditions;
    assert_condition(
        conditions.mutual_tls.as_ref(),
        ConditionStatus::True,
        "Strict",
        "NET_ADMIN: docker in web",
    );
}

#[test]
fn hosts_file_clash_is_named_but_stays_ready() {
    let index = Index::default();
    let clash = r#"[{"name":"cart:8080","reason":"PortInUse","why":"the pod uses that port"}]"#;
    let annotations = [
        ("sidecar.io/injected-policy", "mesh"),
        ("sidecar.io/mesh", HOSTS_FILE),
        ("sidecar.io/not-captured", clash),
    ];
    add_pod(&index, "shop", "web", &annotations);
    for (mode, status, reason) in [
        ("Permissive", ConditionStatus::False, "Permissive"),
        ("Strict", ConditionStatus::Unknown, "HostsFile"),
    ] {
        reconcile(&index, &format!("{{capture: HostsFile, mesh: {{mode: {mode}}}}}"));
        record_report(&index, "mesh", Some(json!({"mode": mode})));
        let conditions = reconcile_with(&index, "mesh", None).conditions;
        assert_condition(conditions.mutual_tls.as_ref(), status, reason, "cart:8080 (PortInUse) in web");
        assert_eq!(
            (conditions.ready.status, conditions.enforced.is_some()),
            (ConditionStatus::True, mode == "Strict")
        );
    }
}

#[test]
fn combining_policy_reports_its_mesh() {
    let index = Index::default();
    add_policy_with_spec(&index, "shop", "data", "{}");
    add_policy_with_spec(&index, "shop", "mesh", &STRICT.replacen('{', "{combine: true, ", 1));
    add_meshed_pod(&index, "web", "data+mesh", TRANSPARENT);
    assert_eq!(reconcile_with(&index, "data+mesh", None).conditions.mutual_tls, None);
    index.work_queue.take_now();
    record_report(&index, "data+mesh", Some(json!({"mode": "Strict"})));
    assert!(index.work_queue.take_now().policies.contains(&key("mesh")));
    assert_eq!(reconcile_with(&index, "data", None).conditions.mutual_tls, None);
    let conditions = reconcile_with(&index, "mesh", None).conditions;
    assert_condition(conditions.mutual_tls.as_ref(), ConditionStatus::True, "Strict", "");

    add_policy_with_spec(&index, "shop", "data", "{mesh: {}}");
    reconcile_with(&index, "data+mesh", None);
    for name in ["data", "mesh"] {
        let conditions = reconcile_with(&index, name, None).conditions;
        assert_condition(conditions.mutual_tls.as_ref(), ConditionStatus::True, "Strict", "9090");
    }

    add_policy_with_spec(&index, "shop", "data", "{mesh: {mode: Strict, open: [{ports: [80]}]}}");
    let conditions = reconcile_with(&index, "mesh", None).conditions;
    assert_condition(
        conditions.mutual_tls.as_ref(),
        ConditionStatus::False,
        "Overridden",
        "mesh.open of policy data",
    );

    add_meshed_pod(&index, "web", "data", TRANSPARENT);
    let conditions = reconcile_with(&index, "mesh", None).conditions;
    assert_condition(
        conditions.mutual_tls.as_ref(),
        ConditionStatus::False,
        "Overridden",
        "pod web started without",
    );
}

#[test]
fn rules_are_pending_until_combined_sidecars_confirm() {
    let index = Index::default();
    add_policy_with_spec(&index, "shop", "data", "{}");
    add_meshed_pod(&index, "web", "data+mesh", TRANSPARENT);
    for allow in ["[]", "[{to: [web], from: []}]"] {
        let spec = format!("{{combine: true, capture: Redirect, mesh: {{mode: Strict, allow: {allow}}}}}");
        let check = |expected| {
            let conditions = reconcile(&index, &spec).conditions;
            assert_eq!([conditions.programmed.status, conditions.mutual_tls.unwrap().status], [expected; 2]);
        };
        check(ConditionStatus::Unknown);
        reconcile_with(&index, "data+mesh", None);
        check(ConditionStatus::Unknown);
        record_report(&index, "data+mesh", Some(json!({"mode": "Strict"})));
        check(ConditionStatus::True);
    }
}

#[test]
fn unexported_namespace_is_plaintext() {
    let index = Index::default();
    add_namespace(&index, "pay", "");
    let conditions = reconcile(&index, "{mesh: {mode: Strict, namespaces: [pay]}}").conditions;
    assert_condition(
        conditions.mutual_tls.as_ref(),
        ConditionStatus::False,
        "RefNotPermitted",
        "namespace pay",
    );
}

#[test]
fn namespace_without_pods_does_not_hide_others() {
    let index = Index::default();
    let report = || {
        let ReconcilePlan { conditions, pod_counts, .. } = reconcile(&index, STRICT);
        PolicyReport { conditions, pod_counts, awaiting_first_poll: false }
    };
    let empty = report();
    add_meshed_pod(&index, "web", "mesh", TRANSPARENT);
    record_report(&index, "mesh", Some(json!({"mode": "Strict"})));
    let merged = reports::merge(&[("a".to_owned(), empty), ("b".to_owned(), report())].into()).unwrap();
    assert_condition(merged.conditions.mutual_tls.as_ref(), ConditionStatus::True, "Strict", "");
}

#[test]
fn mutual_tls_names_each_exception() {
    use ConditionStatus::{False, True};
    let skipping = r#"{"capture":"Transparent","skipPorts":[25]}"#;
    let listener =
        "{tcp: [{name: db, service: {name: db, port: 80}, backends: [{dns: {host: db-h, port: 80}}]}], ";
    let with_listener = STRICT.replacen('{', listener, 1);
    for (spec, annotation, status, reason, text) in [
        (STRICT, TRANSPARENT, True, "Strict", "Open ports: 9090"),
        (STRICT, skipping, False, "FilterOutdated", "pod web"),
        (
            "{capture: Redirect, mesh: {mode: Strict, skipPorts: [25]}}",
            skipping,
            True,
            "Strict",
            "Skipped ports: 25",
        ),
        (STRICT, r#"{"capture":"Transparent","exempt":["app"]}"#, False, "SidecarBypassed", "app in pod web"),
        (STRICT, r#"{"capture":"Filtered"}"#, False, "FilterOutdated", "pod web"),
        (&with_listener, TRANSPARENT, True, "Strict", "a meshed pod: db"),
        ("{mesh: {}}", HOSTS_FILE, False, "Permissive", "only sampled in 1 pod"),
    ] {
        let index = Index::default();
        add_web_service(&index, "shop", "db");
        add_meshed_pod(&index, "web", "mesh", annotation);
        reconcile(&index, spec);
        record_report(&index, "mesh", Some(json!({"mode": "Strict"})));
        assert_condition(reconcile(&index, spec).conditions.mutual_tls.as_ref(), status, reason, text);
    }
}

#[test]
fn mutual_tls_tells_served_plaintext_from_rejected() {
    use ConditionStatus::{False, True};
    let index = Index::default();
    add_meshed_pod(&index, "web", "mesh", TRANSPARENT);
    reconcile(&index, STRICT);
    for (mode, transport, status, reason, is_listed) in [
        ("Permissive", "Plaintext", False, "PlaintextSeen", true),
        ("Strict", "Plaintext", True, "Strict", false),
        ("Strict", "Rejected", True, "Strict", true),
    ] {
        let mut edge = bypassed_edge(80);
        edge["transport"] = json!(transport);
        record_report(&index, "mesh", Some(json!({"mode": mode, "edges": [edge]})));
        let update = reconcile(&index, STRICT).conditions.mutual_tls.unwrap();
        assert_eq!(
            (update.status, update.reason, update.message.contains("10.0.0.7 to port 80")),
            (status, reason, is_listed)
        );
    }
    let permissive = reconcile(&index, "{capture: Redirect, mesh: {}}").conditions.mutual_tls;
    assert_eq!(permissive.unwrap().message, PERMISSIVE_MESSAGE);
}

#[test]
fn mutual_tls_names_service_with_unmeshed_pods() {
    let index = Index::default();
    add_meshed_pod(&index, "web", "mesh", TRANSPARENT);
    add_web_service(&index, "shop", "own");
    add_endpoints(&index, &key("own"), &[("own-0", "10.0.0.2")]);
    let update = reconcile(&index, STRICT).conditions.mutual_tls;
    assert_condition(
        update.as_ref(),
        ConditionStatus::False,
        "PodsNotMeshed",
        "shop/own. Mesh them, or use mesh.exclude",
    );
    let update =
        reconcile(&index, "{capture: Redirect, mesh: {mode: Strict, exclude: [own]}}").conditions.mutual_tls;
    assert_condition(update.as_ref(), ConditionStatus::Unknown, "Pending", "");
}

#[test]
fn services_that_disagree_on_protocol_conflict() {
    let index = Index::default();
    let mut pod =
        pod_info("web", &[("sidecar.io/injected-policy", "mesh"), ("sidecar.io/mesh", TRANSPARENT)]);
    pod.labels = BTreeMap::from([("app".to_owned(), "web".to_owned())]).into();
    index.pods.set(key("web"), Some(pod));
    for (name, app, protocol, expected) in
        [("a", "web", "http", None), ("b", "db", "tcp", None), ("c", "web", "tcp", Some("ProtocolConflict"))]
    {
        add_service_with_spec(
            &index,
            "shop",
            name,
            &service_spec(app, &json!([{"port": 80, "appProtocol": protocol}])),
        );
        assert_eq!(reconcile(&index, STRICT).conditions.conflicted.map(|update| update.reason), expected);
    }
}
