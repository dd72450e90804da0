mod mesh;
mod routes;
mod schema_edits;
mod validation;

use std::sync::Arc;

use crds::{
    config::{AddressFamily, BackendSource, SidecarConfig},
    policy::KvSpec,
};
use k8s_openapi::api::{core::v1::ConfigMap, rbac::v1::Role};
use operator_injection::{
    index::{ConfigSyncState, NamespaceInfo, OwnedObjectInfo, ServiceInfo, SidecarReports, parse_config},
    sidecar_report::Impairment,
};

use super::*;
use crate::controller::testing::{self, context};

fn object_names(plan: &ReconcilePlan) -> Vec<String> {
    plan.objects_to_apply.iter().map(|object| format!("{} {}", object.kind(), object.key())).collect()
}

fn config_map(plan: &ReconcilePlan) -> &ConfigMap {
    let DesiredObject::ConfigMap(object) = &plan.objects_to_apply[0] else {
        panic!("the ConfigMap comes first")
    };
    object
}

fn role<'a>(plan: &'a ReconcilePlan, namespace: &str) -> &'a Role {
    plan.objects_to_apply
        .iter()
        .find_map(|object| match object {
            DesiredObject::Role(role) if object.key().namespace == namespace => Some(&**role),
            _ => None,
        })
        .unwrap()
}

fn resources(role: &Role) -> Vec<String> {
    let rules = role.rules.as_ref().unwrap();
    rules.iter().flat_map(|rule| rule.resources.clone().unwrap()).collect()
}

#[test]
fn plans_config_map_and_role_without_pods() {
    let index = Index::default();
    let info = testing::add_policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.{1...2}:80']}]");
    let plan = plan(&info, &index, &context(), None);
    assert_eq!(object_names(&plan), ["ConfigMap a/sidecar-data", "Role a/sidecar-data"]);
    assert_eq!(plan.conditions.ready.status, ConditionStatus::True, "{:?}", plan.conditions);

    let text = &config_map(&plan).data.as_ref().unwrap()["sidecar.v8.yaml"];
    let config = parse_config(text).unwrap();
    assert_eq!(config.policy.unwrap().generation, 1);
    let issuer = config.identity.unwrap().issuer.unwrap().as_str().to_owned();
    assert_eq!(issuer, "https://identity.sidecar-system.svc:8443");
    assert_eq!(resources(role(&plan, "a")), ["configmaps"]);
    let rules = role(&plan, "a").rules.clone().unwrap();
    assert_eq!(rules[0].resource_names, Some(vec!["sidecar-data".to_owned()]));
}

#[test]
fn missing_identity_makes_policy_not_ready() {
    let index = Index::default();
    let info = testing::add_policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    for (lacks_identity, status) in [(false, ConditionStatus::True), (true, ConditionStatus::False)] {
        let mut reports =
            SidecarReports::from_states(DesiredConfig::default(), &[("one", ConfigSyncState::Current)], true);
        let problem = Impairment { text: "there is no issuer".to_owned(), lacks_identity };
        reports.by_pod.get_mut("one").unwrap().problem = Some(problem);
        index.sidecar_reports.set(info.key.clone(), Some(reports));
        let ready = plan(&info, &index, &context(), None).conditions.ready;
        assert_eq!(ready.status, status, "{}", ready.message);
    }
}

#[test]
fn grants_rbac_only_in_permitted_namespaces() {
    let index = Index::default();
    index.namespaces.set(ObjectKey::new("", "b"), Some(NamespaceInfo::from_export_annotation("a")));
    index.namespaces.set(ObjectKey::new("", "c"), Some(NamespaceInfo::from_export_annotation("z")));
    for namespace in ["a", "b", "c"] {
        testing::add_service(&index, namespace, "web", &[("", 80)]);
    }
    let backends = "backends: [{service: {name: web, port: 80}}, {service: {name: web, namespace: b, port: 80}}, \
                    {service: {name: web, namespace: c, port: 80}}]";
    let info = testing::add_policy(&index, "a", "data", backends);
    testing::add_pod(
        &index,
        "a",
        "pod",
        &[("sidecar.io/injected-policy", "data"), ("sidecar.io/service-account", "runner")],
    );
    let plan = plan(&info, &index, &context(), None);
    assert_eq!(
        object_names(&plan),
        [
            "ConfigMap a/sidecar-data",
            "Role a/sidecar-data",
            "Role b/sidecar.a.data",
            "RoleBinding a/sidecar-data",
            "RoleBinding b/sidecar.a.data"
        ]
    );
    assert_eq!(resources(role(&plan, "a")), ["configmaps", "endpointslices"]);
    assert_eq!(resources(role(&plan, "b")), ["endpointslices"]);
    assert_eq!(plan.conditions.resolved_refs.reason, "RefNotPermitted");
    let statuses = (plan.conditions.accepted.status, plan.conditions.ready.status);
    assert_eq!(statuses, (ConditionStatus::True, ConditionStatus::False));
    let DesiredObject::RoleBinding(binding) = &plan.objects_to_apply[4] else {
        panic!("expected a RoleBinding")
    };
    let subject = &binding.subjects.as_ref().unwrap()[0];
    assert_eq!((subject.name.as_str(), subject.namespace.as_deref()), ("runner", Some("a")));
}

#[test]
fn kv_group_gets_peer_discovery_service() {
    let index = Index::default();
    let info = testing::add_policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    let mut policy = (**info.policy.as_ref().unwrap()).clone();
    policy.spec.kv = Some(KvSpec::default());
    let info = PolicyInfo::parse(operator_injection::index::MaybeParsed(Ok(policy))).unwrap();
    let service = ObjectKey::new("a", "sidecar-kv-data");
    assert!(
        info.referenced_services.contains(&service),
        "the configuration depends on the Service's address family"
    );
    for (ipv6, family) in [(false, AddressFamily::IPv4), (true, AddressFamily::IPv6)] {
        index
            .services
            .set(service.clone(), Some(ServiceInfo { is_ipv6_primary: ipv6, ..ServiceInfo::default() }));
        let plan = plan(&info, &index, &context(), None);
        assert_eq!(
            object_names(&plan),
            ["ConfigMap a/sidecar-data", "Service a/sidecar-kv-data", "Role a/sidecar-data"]
        );
        assert_eq!(resources(role(&plan, "a")), ["configmaps", "endpointslices"]);
        let text = &config_map(&plan).data.as_ref().unwrap()["sidecar.v8.yaml"];
        let store = parse_config(text).unwrap().kv.unwrap();
        assert_eq!((store.group.as_str(), store.digest_key.as_deref()), ("a/data", Some("u-data")));
        let source = store.peers.unwrap().backends[0].source.clone();
        let BackendSource::Service(peers) = source else { panic!("{source:?}") };
        assert_eq!(
            (peers.name.as_str(), peers.port_name.as_str(), peers.family),
            ("sidecar-kv-data", "kv", family)
        );
    }
}

#[test]
fn cache_reader_discovers_members_of_other_policy() {
    let index = Index::default();
    let info = testing::add_policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    let mut policy = (**info.policy.as_ref().unwrap()).clone();
    let cache = "{local: {capacity: 0}, group: {members: {policy: disks, account: a/cache}}}";
    policy.spec.http[0].cache = serde_yaml::from_str(cache).unwrap();
    let info = PolicyInfo::parse(operator_injection::index::MaybeParsed(Ok(policy))).unwrap();
    assert!(info.referenced_services.contains(&ObjectKey::new("a", "sidecar-kv-disks")));
    let plan = plan(&info, &index, &context(), None);
    assert_eq!(object_names(&plan), ["ConfigMap a/sidecar-data", "Role a/sidecar-data"]);
    let text = &config_map(&plan).data.as_ref().unwrap()["sidecar.v8.yaml"];
    assert!(text.contains("sidecar-kv-disks") && text.contains("a/cache"), "{text}");
}

#[test]
fn cache_service_names_are_valid_and_distinct() {
    let policies = ["data", "data+mesh", "data+cluster/mesh", "cluster/data", "cluster/data+a.b"];
    let names = std::collections::BTreeSet::from(
        policies.map(operator_injection::inject::kv_group::cache_service_name),
    );
    assert!(names.len() == policies.len() && names.contains("sidecar-kv-data"), "{names:?}");
    assert!(names.iter().all(|name| name.len() <= 63 && !name.contains(['.', '/', '+'])), "{names:?}");
}

#[test]
fn grants_endpoints_without_endpoint_slice_api() {
    let index = Index::default();
    testing::add_service(&index, "a", "web", &[("", 80)]);
    let info = testing::add_policy(&index, "a", "data", "backends: [{service: {name: web, port: 80}}]");
    let without = PlanContext { has_endpoint_slices: false, ..context() };
    assert_eq!(resources(role(&plan(&info, &index, &without, None), "a")), ["configmaps", "endpoints"]);
}

#[test]
fn removes_stale_role_binding_before_role() {
    let index = Index::default();
    let info = testing::add_policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    let owned = |policy: &str| {
        Some(OwnedObjectInfo {
            policy: ObjectKey::new("a", policy),
            uid: "u".to_owned(),
            digest: Default::default(),
            identity_bundle_digest: None,
            config_hash: None,
            mesh: None,
            store: None,
        })
    };
    for kind in [OwnedKind::Role, OwnedKind::RoleBinding] {
        index.owned_objects(kind).set(ObjectKey::new("b", "sidecar.a.data"), owned("data"));
        index.owned_objects(kind).set(ObjectKey::new("b", "sidecar.a.other"), owned("other"));
    }
    index.owned_objects(OwnedKind::ConfigMap).set(ObjectKey::new("a", "sidecar-data"), owned("data"));
    let removed: Vec<String> = plan(&info, &index, &context(), None)
        .objects_to_delete
        .iter()
        .map(|stale| format!("{} {}", stale.kind, stale.key))
        .collect();
    assert_eq!(removed, ["RoleBinding b/sidecar.a.data", "Role b/sidecar.a.data"]);
}

#[test]
fn rejected_policy_changes_nothing() {
    let index = Index::default();
    let valid = testing::add_policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    index.owned_objects(OwnedKind::Role).set(
        ObjectKey::new("b", "sidecar.a.data"),
        Some(OwnedObjectInfo {
            policy: valid.key.clone(),
            uid: "u".to_owned(),
            digest: Default::default(),
            identity_bundle_digest: None,
            config_hash: None,
            mesh: None,
            store: None,
        }),
    );
    let unreadable = PolicyInfo { policy: Err("missing field `port`".to_owned()), ..(*valid).clone() };
    let long_name = PolicyInfo { key: ObjectKey::new("a", "x".repeat(64)), ..(*valid).clone() };
    let mut policy = (**valid.policy.as_ref().unwrap()).clone();
    let address = format!("[{}]:80", "0:".repeat(7) + "1");
    let addresses = vec![address.parse().unwrap(); 50_000];
    policy.spec.http[0].sites[0].backends[0].addresses = Some(addresses);
    let large = PolicyInfo { policy: Ok(Arc::new(policy)), ..(*valid).clone() };
    for (info, reason) in [(unreadable, "Unreadable"), (long_name, "NameTooLong"), (large, "TooLarge")] {
        let plan = plan(&info, &index, &context(), None);
        assert_eq!(plan.conditions.accepted.reason, reason);
        let statuses = (plan.conditions.accepted.status, plan.conditions.ready.status);
        assert_eq!(statuses, (ConditionStatus::False, ConditionStatus::False));
        assert!(plan.objects_to_apply.is_empty() && plan.objects_to_delete.is_empty(), "{reason}");
    }
}

#[test]
fn keeps_previous_backend_unless_permission_revoked() {
    let index = Index::default();
    index.namespaces.set(ObjectKey::new("", "b"), Some(NamespaceInfo::from_export_annotation("a")));
    testing::add_service(&index, "b", "web", &[("http", 80)]);
    let config = |plan: &ReconcilePlan| -> SidecarConfig {
        parse_config(&config_map(plan).data.as_ref().unwrap()["sidecar.v8.yaml"]).unwrap()
    };
    let to_applied = |plan: &ReconcilePlan| LastAppliedConfig { config: config(plan), ..Default::default() };
    let valid = testing::add_policy(
        &index,
        "a",
        "data",
        "backends: [{service: {name: web, namespace: b, port: http}}]",
    );
    let before = to_applied(&plan(&valid, &index, &context(), None));

    let typo = testing::add_policy(
        &index,
        "a",
        "data",
        "backends: [{service: {name: web, namespace: b, port: htttp}}]",
    );
    let retained = plan(&typo, &index, &context(), Some(&before));
    assert_eq!(config(&retained).http[0].sites, before.config.http[0].sites);
    assert_eq!(resources(role(&retained, "b")), ["endpointslices"]);
    assert_eq!(retained.conditions.resolved_refs.reason, "PortNotFound");
    let message = &retained.conditions.resolved_refs.message;
    assert!(message.contains("stay in use: site main of listener web"), "{message}");

    let removed = testing::add_policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    let removed = config(&plan(&removed, &index, &context(), Some(&before)));
    assert!(matches!(removed.http[0].sites[0].backends[0].source, BackendSource::Addresses(_)));

    index.namespaces.set(ObjectKey::new("", "b"), Some(NamespaceInfo::from_export_annotation("")));
    let revoked = config(&plan(&typo, &index, &context(), Some(&before)));
    let source = &revoked.http[0].sites[0].backends[0].source;
    assert!(matches!(source, BackendSource::Unresolved(_)), "{revoked:?}");
}

#[test]
fn combined_policies_get_separate_config_map() {
    let index = Index::default();
    testing::add_policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    let info = testing::add_policy(&index, "a", "extra", "backends: [{addresses: ['10.0.0.2:80']}]");
    let mut policy = SidecarPolicy::clone(info.policy.as_ref().unwrap());
    policy.spec.combine = true;
    let mut second_listener = policy.spec.http[0].clone();
    (second_listener.name, second_listener.port) = ("s3".to_owned(), Some(9000));
    policy.spec.http.push(second_listener);
    index
        .policies
        .set(info.key.clone(), Some(PolicyInfo { policy: Ok(Arc::new(policy)), ..(*info).clone() }));

    let key = |name: &str| ObjectKey::new("a", name);
    let plan_for = |name: &str| plan(&index.policy(&key(name)).unwrap(), &index, &context(), None);
    assert!(index.policy(&key("data+extra")).is_none(), "no pod combines these policies");
    testing::add_pod(
        &index,
        "a",
        "web",
        &[("sidecar.io/injected-policy", "data+extra"), ("sidecar.io/service-account", "default")],
    );

    let combined = plan_for("data+extra");
    let kinds: Vec<OwnedKind> = combined.objects_to_apply.iter().map(DesiredObject::kind).collect();
    assert_eq!(kinds, [OwnedKind::ConfigMap, OwnedKind::Role, OwnedKind::RoleBinding]);
    let text = &config_map(&combined).data.as_ref().unwrap()["sidecar.v8.yaml"];
    let config = parse_config(text).unwrap();
    let listeners: Vec<_> = config.listeners().map(|listener| (listener.name, listener.port)).collect();
    assert_eq!(listeners, [("web", 8000), ("s3", 9000)]);
    assert_eq!(config.policy.as_ref().unwrap().name, "data");
    let owned = OwnedObjectInfo::from_config_map(config_map(&combined).clone()).unwrap();
    assert_eq!(owned.policy, key("data+extra"), "the ConfigMap maps back to the combination");

    let data = plan_for("data");
    let extra = plan_for("extra");
    assert_eq!((data.pod_counts.matched, extra.pod_counts.matched), (1, 1), "the pod belongs to both");
    assert_eq!(data.conditions.conflicted, None);
    let conflicted = extra.conditions.conflicted.unwrap();
    assert!(
        conflicted.message.starts_with("listener web is omitted from the pods of policy data"),
        "{}",
        conflicted.message
    );

    index.policies.set(info.key.clone(), None);
    assert!(index.is_policy_in_use(&key("data+extra")) && index.is_policy_in_use(&key("data")));
    let applied = LastAppliedConfig::from_config_map(config_map(&combined)).unwrap();
    testing::add_policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.3:80']}]");
    let after_deletion = plan(&index.policy(&key("data+extra")).unwrap(), &index, &context(), Some(&applied));
    let text = &config_map(&after_deletion).data.as_ref().unwrap()["sidecar.v8.yaml"];
    assert!(text.contains("10.0.0.3:80") && text.contains("10.0.0.2:80"), "{text}");
    index.policies.set(key("data"), None);
    assert!(index.policy(&key("data+extra")).is_none(), "both policies are deleted");
}

#[test]
fn long_combined_name_is_shortened() {
    let index = Index::default();
    let main = "checkout-frontend-production";
    let extra = "platform-object-storage-listeners-eu";
    for name in [main, extra] {
        testing::add_policy(&index, "a", name, "backends: [{addresses: ['10.0.0.1:80']}]");
    }
    let both = format!("{main}+{extra}");
    testing::add_pod(&index, "a", "web", &[("sidecar.io/injected-policy", &both)]);
    let plan = plan(&index.policy(&ObjectKey::new("a", &both)).unwrap(), &index, &context(), None);
    let metadata = &config_map(&plan).metadata;
    assert!(metadata.name.as_ref().unwrap().len() <= 63);
    assert_eq!(metadata.annotations.as_ref().unwrap()["sidecar.io/policies"], both);
}

#[test]
fn injected_pod_follows_edits_despite_selector_change() {
    let index = Index::default();
    let key = |name: &str| ObjectKey::new("a", name);
    let edit = |name: &str, port: u16, spec: serde_json::Value| {
        let info = testing::add_policy(&index, "a", name, "backends: [{addresses: ['10.0.0.1:80']}]");
        let mut policy = SidecarPolicy::clone(info.policy.as_ref().unwrap());
        let listener = &mut policy.spec.http[0];
        let spec = spec.as_object().unwrap();
        (listener.name, listener.port) = (format!("of-{name}"), Some(port));
        policy.spec.combine = spec.contains_key("combine");
        policy.spec.priority = i32::from(spec.contains_key("first"));
        if spec.contains_key("elsewhere") {
            policy.spec.pod_selector.match_labels = Some([("app".to_owned(), "other".to_owned())].into());
        }
        let edited = PolicyInfo { policy: Ok(Arc::new(policy)), ..(*info).clone() };
        index.policies.set(info.key.clone(), Some(edited));
    };
    let ports = || -> Vec<u16> {
        let plan = plan(&index.policy(&key("data+one+two")).unwrap(), &index, &context(), None);
        let text = &config_map(&plan).data.as_ref().unwrap()["sidecar.v8.yaml"];
        let config = parse_config(text).unwrap();
        config.listeners().map(|listener| listener.port).collect()
    };
    edit("data", 8000, serde_json::json!({}));
    edit("one", 8001, serde_json::json!({"combine": true}));
    edit("two", 8002, serde_json::json!({"combine": true}));
    testing::add_pod(&index, "a", "web", &[("sidecar.io/injected-policy", "data+one+two")]);
    assert_eq!(ports(), [8000, 8001, 8002]);
    edit("one", 9001, serde_json::json!({"combine": true, "elsewhere": true}));
    edit("two", 9002, serde_json::json!({"first": true}));
    assert_eq!(ports(), [8000, 9001, 9002]);
    index.policies.set(key("data"), None);
    edit("data", 9000, serde_json::json!({"elsewhere": true}));
    assert_eq!(ports(), [9000, 9001, 9002], "a recreated policy is matched by name");
}

#[test]
fn deleted_policy_loses_rbac_when_export_revoked() {
    let index = Index::default();
    testing::add_policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    let both = [("sidecar.io/injected-policy", "data+extra"), ("sidecar.io/service-account", "default")];
    testing::add_pod(&index, "a", "web", &both);
    let backend = serde_json::json!({"service": {"namespace": "b", "name": "minio"}});
    let listener =
        serde_json::json!({"name": "s3", "port": 9000, "sites": [{"name": "main", "backends": [backend]}]});
    let applied = LastAppliedConfig {
        config: serde_json::from_value(serde_json::json!({"http": [listener]})).unwrap(),
        provenance: serde_json::from_value(serde_json::json!({"added": {"extra": ["s3"]}})).unwrap(),
        mesh_blocks: Vec::new(),
    };
    for (consumer, is_granted) in [("a", true), ("z", false)] {
        index.namespaces.set(ObjectKey::new("", "b"), Some(NamespaceInfo::from_export_annotation(consumer)));
        let info = index.policy(&ObjectKey::new("a", "data+extra")).unwrap();
        let plan = plan(&info, &index, &context(), Some(&applied));
        let has_role = object_names(&plan).iter().any(|object| object.starts_with("Role b/"));
        assert_eq!(has_role, is_granted, "namespace b exports to {consumer}");
    }
}
