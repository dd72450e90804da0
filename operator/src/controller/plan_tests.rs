use std::sync::Arc;

use crds::{
    config::{AddressFamily, BackendSource, SidecarConfig},
    policy::KvSpec,
};
use k8s_openapi::api::{core::v1::ConfigMap, rbac::v1::Role};

use super::*;
use crate::{
    controller::testing::{self, context},
    index::{NamespaceFact, OwnedFact, ServiceFact, SidecarReports, State},
    sidecars::Remark,
};

fn names(plan: &Plan) -> Vec<String> {
    plan.apply.iter().map(|object| format!("{} {}", object.kind(), object.key())).collect()
}

fn config_map(plan: &Plan) -> &ConfigMap {
    let Desired::ConfigMap(object) = &plan.apply[0] else { panic!("the ConfigMap comes first") };
    object
}

fn role<'a>(plan: &'a Plan, namespace: &str) -> &'a Role {
    plan.apply
        .iter()
        .find_map(|object| match object {
            Desired::Role(role) if object.key().namespace == namespace => Some(&**role),
            _ => None,
        })
        .unwrap()
}

fn resources(role: &Role) -> Vec<String> {
    let rules = role.rules.as_ref().unwrap();
    rules.iter().flat_map(|rule| rule.resources.clone().unwrap()).collect()
}

#[test]
fn configuration_and_role_come_before_any_pod() {
    let index = Index::default();
    let fact = testing::policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.{1...2}:80']}]");
    let plan = plan(&fact, &index, &context(), None);
    assert_eq!(names(&plan), ["ConfigMap a/sidecar-data", "Role a/sidecar-data"]);
    assert_eq!(plan.updates.ready.status, ConditionStatus::True, "{:?}", plan.updates);

    let text = &config_map(&plan).data.as_ref().unwrap()["sidecar.v1.yaml"];
    let config: SidecarConfig = serde_yaml::from_str(text).unwrap();
    assert_eq!(config.policy.unwrap().generation, 1);
    let issuer = config.identity.unwrap().issuer.unwrap().as_str().to_owned();
    assert_eq!(issuer, "https://identity.sidecar-system.svc:8443");
    assert_eq!(resources(role(&plan, "a")), ["configmaps"]);
    let rules = role(&plan, "a").rules.clone().unwrap();
    assert_eq!(rules[0].resource_names, Some(vec!["sidecar-data".to_owned()]));
}

#[test]
fn a_policy_whose_sidecars_have_no_identity_is_not_ready() {
    let index = Index::default();
    let fact = testing::policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    for (lacks_identity, status) in [(false, ConditionStatus::True), (true, ConditionStatus::False)] {
        let mut reports = SidecarReports::of(DesiredConfig::default(), &[("one", State::Current)], true);
        let remark = Remark { text: "there is no issuer".to_owned(), lacks_identity };
        reports.by_pod.get_mut("one").unwrap().remark = Some(remark);
        index.reports.set(fact.key.clone(), Some(reports));
        let ready = plan(&fact, &index, &context(), None).updates.ready;
        assert_eq!(ready.status, status, "{}", ready.message);
    }
}

#[test]
fn listeners_with_captured_names_are_in_a_version_that_older_sidecars_do_not_read() {
    let index = Index::default();
    let fact = testing::policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    let mut policy = (**fact.policy.as_ref().unwrap()).clone();
    let capturing = serde_json::json!({"name": "db", "hostnames": ["db.example.com"], "port": 5432});
    policy.spec.tcp = vec![serde_json::from_value(capturing).unwrap()];
    let plan = plan(&fact.having(Arc::new(policy)), &index, &context(), None);
    let listeners = |text: &String| -> Vec<String> {
        let config: SidecarConfig = serde_yaml::from_str(text).unwrap();
        config.listeners().map(|listener| listener.name.to_owned()).collect()
    };
    let versions: Vec<_> =
        config_map(&plan).data.iter().flatten().map(|(key, text)| (key.as_str(), listeners(text))).collect();
    let [web, db] = ["web", "db"].map(str::to_owned);
    assert_eq!(versions, [("sidecar.v1.yaml", vec![web.clone()]), ("sidecar.v3.yaml", vec![web, db])]);
}

#[test]
fn what_needs_an_identity_is_only_in_the_newest_version() {
    let index = Index::default();
    let fact = testing::policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    let mut policy = (**fact.policy.as_ref().unwrap()).clone();
    let mut inbound = policy.spec.http[0].clone();
    inbound.name = "inbound".to_owned();
    inbound.port = Some(8443);
    inbound.tls =
        Some(serde_json::from_value(serde_json::json!({"identity": {"accounts": ["b/web"]}})).unwrap());
    policy.spec.http.push(inbound);
    let listeners = |policy: &SidecarPolicy| {
        let fact = PolicyFact { policy: Ok(Arc::new(policy.clone())), ..(*fact).clone() };
        let plan = plan(&fact, &index, &context(), None);
        let data = config_map(&plan).data.clone().unwrap().into_iter();
        let names = |config: &SidecarConfig| -> Vec<String> {
            config.http.iter().map(|listener| listener.name.clone()).collect()
        };
        data.map(|(key, text)| (key, names(&serde_yaml::from_str(&text).unwrap()))).collect::<Vec<_>>()
    };
    let version = |number: u32, names: &[&str]| {
        (format!("sidecar.v{number}.yaml"), names.iter().map(|name| (*name).to_owned()).collect())
    };
    assert_eq!(listeners(&policy), [version(1, &["web"]), version(2, &["web", "inbound"])]);
    policy.spec.http.pop();
    assert_eq!(listeners(&policy), [version(1, &["web"])], "the newest goes when nothing needs it");
}

#[test]
fn rights_reach_exactly_the_namespaces_in_use() {
    let index = Index::default();
    index.namespaces.set(Key::new("", "b"), Some(NamespaceFact::exporting_to("a")));
    index.namespaces.set(Key::new("", "c"), Some(NamespaceFact::exporting_to("z")));
    for namespace in ["a", "b", "c"] {
        testing::service(&index, namespace, "web", &[("", 80)]);
    }
    let backends = "backends: [{service: {name: web, port: 80}}, {service: {name: web, namespace: b, port: 80}}, \
                    {service: {name: web, namespace: c, port: 80}}]";
    let fact = testing::policy(&index, "a", "data", backends);
    testing::pod(
        &index,
        "a",
        "pod",
        &[("sidecar.io/injected-policy", "data"), ("sidecar.io/service-account", "runner")],
    );
    let plan = plan(&fact, &index, &context(), None);
    assert_eq!(
        names(&plan),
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
    assert_eq!(plan.updates.resolved.reason, "RefNotPermitted");
    let statuses = (plan.updates.accepted.status, plan.updates.ready.status);
    assert_eq!(statuses, (ConditionStatus::True, ConditionStatus::False));
    let Desired::RoleBinding(binding) = &plan.apply[4] else { panic!("a RoleBinding") };
    let subject = &binding.subjects.as_ref().unwrap()[0];
    assert_eq!((subject.name.as_str(), subject.namespace.as_deref()), ("runner", Some("a")));
}

#[test]
fn the_pods_of_a_key_value_group_find_each_other_by_their_own_service() {
    let index = Index::default();
    let fact = testing::policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    let mut policy = (**fact.policy.as_ref().unwrap()).clone();
    policy.spec.kv = Some(KvSpec::default());
    let fact = PolicyFact::parse(crate::index::Guarded(Ok(policy))).unwrap();
    let service = Key::new("a", "sidecar-kv-data");
    assert!(fact.services.contains(&service), "its address family decides about the configuration");
    for (ipv6, family) in [(false, AddressFamily::IPv4), (true, AddressFamily::IPv6)] {
        index.services.set(service.clone(), Some(ServiceFact { ipv6, ..ServiceFact::default() }));
        let plan = plan(&fact, &index, &context(), None);
        assert_eq!(
            names(&plan),
            ["ConfigMap a/sidecar-data", "Service a/sidecar-kv-data", "Role a/sidecar-data"]
        );
        assert_eq!(resources(role(&plan, "a")), ["configmaps", "endpointslices"]);
        let text = &config_map(&plan).data.as_ref().unwrap()["sidecar.v1.yaml"];
        let store = serde_yaml::from_str::<SidecarConfig>(text).unwrap().kv.unwrap();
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
fn core_endpoints_are_granted_only_where_slices_are_absent() {
    let index = Index::default();
    testing::service(&index, "a", "web", &[("", 80)]);
    let fact = testing::policy(&index, "a", "data", "backends: [{service: {name: web, port: 80}}]");
    let without = PlanContext { endpoint_slices: false, ..context() };
    assert_eq!(resources(role(&plan(&fact, &index, &without, None), "a")), ["configmaps", "endpoints"]);
}

#[test]
fn what_the_policy_stops_using_is_removed_rights_first() {
    let index = Index::default();
    let fact = testing::policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    let owned = |policy: &str| {
        Some(OwnedFact {
            policy: Key::new("a", policy),
            uid: "u".to_owned(),
            digest: Default::default(),
            identity_bundle: None,
            configurations: Default::default(),
        })
    };
    for kind in [Kind::Role, Kind::RoleBinding] {
        index.owned(kind).set(Key::new("b", "sidecar.a.data"), owned("data"));
        index.owned(kind).set(Key::new("b", "sidecar.a.other"), owned("other"));
    }
    index.owned(Kind::ConfigMap).set(Key::new("a", "sidecar-data"), owned("data"));
    let removed: Vec<String> = plan(&fact, &index, &context(), None)
        .remove
        .iter()
        .map(|stale| format!("{} {}", stale.kind, stale.key))
        .collect();
    assert_eq!(removed, ["RoleBinding b/sidecar.a.data", "Role b/sidecar.a.data"]);
}

#[test]
fn a_policy_that_is_not_accepted_changes_nothing() {
    let index = Index::default();
    let good = testing::policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    index.owned(Kind::Role).set(
        Key::new("b", "sidecar.a.data"),
        Some(OwnedFact {
            policy: good.key.clone(),
            uid: "u".to_owned(),
            digest: Default::default(),
            identity_bundle: None,
            configurations: Default::default(),
        }),
    );
    let unreadable = PolicyFact { policy: Err("missing field `port`".to_owned()), ..(*good).clone() };
    let named = PolicyFact { key: Key::new("a", "x".repeat(64)), ..(*good).clone() };
    let mut policy = (**good.policy.as_ref().unwrap()).clone();
    let address = format!("[{}]:80", "0:".repeat(7) + "1");
    let addresses = vec![address.parse().unwrap(); 50_000];
    policy.spec.http[0].sites[0].backends[0].addresses = Some(addresses);
    let large = PolicyFact { policy: Ok(Arc::new(policy)), ..(*good).clone() };
    for (fact, reason) in [(unreadable, "Unreadable"), (named, "NameTooLong"), (large, "TooLarge")] {
        let plan = plan(&fact, &index, &context(), None);
        assert_eq!(plan.updates.accepted.reason, reason);
        let statuses = (plan.updates.accepted.status, plan.updates.ready.status);
        assert_eq!(statuses, (ConditionStatus::False, ConditionStatus::False));
        assert!(plan.apply.is_empty() && plan.remove.is_empty(), "{reason}");
    }
}

#[test]
fn a_typo_keeps_what_resolved_before_and_withdrawn_consent_does_not() {
    let index = Index::default();
    index.namespaces.set(Key::new("", "b"), Some(NamespaceFact::exporting_to("a")));
    testing::service(&index, "b", "web", &[("http", 80)]);
    let config = |plan: &Plan| -> SidecarConfig {
        serde_yaml::from_str(&config_map(plan).data.as_ref().unwrap()["sidecar.v1.yaml"]).unwrap()
    };
    let former = |plan: &Plan| Former { config: config(plan), origins: None };
    let good =
        testing::policy(&index, "a", "data", "backends: [{service: {name: web, namespace: b, port: http}}]");
    let before = former(&plan(&good, &index, &context(), None));

    let typo =
        testing::policy(&index, "a", "data", "backends: [{service: {name: web, namespace: b, port: htttp}}]");
    let kept = plan(&typo, &index, &context(), Some(&before));
    assert_eq!(config(&kept).http[0].sites, before.config.http[0].sites);
    assert_eq!(resources(role(&kept, "b")), ["endpointslices"]);
    assert_eq!(kept.updates.resolved.reason, "PortNotFound");
    let message = &kept.updates.resolved.message;
    assert!(message.contains("stays in use: site main of listener web"), "{message}");

    let removed = testing::policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    let removed = config(&plan(&removed, &index, &context(), Some(&before)));
    assert!(matches!(removed.http[0].sites[0].backends[0].source, BackendSource::Addresses(_)));

    index.namespaces.set(Key::new("", "b"), Some(NamespaceFact::exporting_to("")));
    let cut = config(&plan(&typo, &index, &context(), Some(&before)));
    let source = &cut.http[0].sites[0].backends[0].source;
    assert!(matches!(source, BackendSource::Unresolved(_)), "{cut:?}");
}

#[test]
fn policies_in_one_sidecar_have_a_separate_configuration() {
    let index = Index::default();
    testing::policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    let fact = testing::policy(&index, "a", "extra", "backends: [{addresses: ['10.0.0.2:80']}]");
    let mut policy = SidecarPolicy::clone(fact.policy.as_ref().unwrap());
    policy.spec.combine = true;
    let mut further = policy.spec.http[0].clone();
    (further.name, further.port) = ("s3".to_owned(), Some(9000));
    policy.spec.http.push(further);
    index
        .policies
        .set(fact.key.clone(), Some(PolicyFact { policy: Ok(Arc::new(policy)), ..(*fact).clone() }));

    let key = |name: &str| Key::new("a", name);
    let plan_of = |name: &str| plan(&index.policy(&key(name)).unwrap(), &index, &context(), None);
    assert!(index.policy(&key("data+extra")).is_none(), "no pod has them together");
    testing::pod(
        &index,
        "a",
        "web",
        &[("sidecar.io/injected-policy", "data+extra"), ("sidecar.io/service-account", "default")],
    );

    let both = plan_of("data+extra");
    let kinds: Vec<Kind> = both.apply.iter().map(Desired::kind).collect();
    assert_eq!(kinds, [Kind::ConfigMap, Kind::Role, Kind::RoleBinding]);
    let text = &config_map(&both).data.as_ref().unwrap()["sidecar.v1.yaml"];
    let config: SidecarConfig = serde_yaml::from_str(text).unwrap();
    let listeners: Vec<_> = config.listeners().map(|listener| (listener.name, listener.port)).collect();
    assert_eq!(listeners, [("web", 8000), ("s3", 9000)]);
    assert_eq!(config.policy.as_ref().unwrap().name, "data");
    let owned = OwnedFact::config_map(config_map(&both).clone()).unwrap();
    assert_eq!(owned.policy, key("data+extra"), "it is found again by what it says");

    let (data, extra) = (plan_of("data"), plan_of("extra"));
    assert_eq!((data.pods.matched, extra.pods.matched), (1, 1), "the pod belongs to both");
    assert_eq!(data.updates.conflicted, None);
    let conflicted = extra.updates.conflicted.unwrap();
    assert!(
        conflicted.message.starts_with("listener web is left out of the pods of policy data"),
        "{}",
        conflicted.message
    );

    index.policies.set(fact.key.clone(), None);
    assert!(index.is_used(&key("data+extra")) && index.is_used(&key("data")));
    let origins = config_map(&both).metadata.annotations.as_ref().unwrap().get("sidecar.io/origins").unwrap();
    let former = Former { config, origins: serde_json::from_str(origins).unwrap() };
    testing::policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.3:80']}]");
    let left = plan(&index.policy(&key("data+extra")).unwrap(), &index, &context(), Some(&former));
    let text = &config_map(&left).data.as_ref().unwrap()["sidecar.v1.yaml"];
    assert!(text.contains("10.0.0.3:80") && text.contains("10.0.0.2:80"), "{text}");
    index.policies.set(key("data"), None);
    assert!(index.policy(&key("data+extra")).is_none(), "nothing is left that could be edited");
}

#[test]
fn names_that_are_long_together_are_no_obstacle() {
    let index = Index::default();
    let (main, extra) = ("checkout-frontend-production", "platform-object-storage-listeners-eu");
    for name in [main, extra] {
        testing::policy(&index, "a", name, "backends: [{addresses: ['10.0.0.1:80']}]");
    }
    let both = format!("{main}+{extra}");
    testing::pod(&index, "a", "web", &[("sidecar.io/injected-policy", &both)]);
    let plan = plan(&index.policy(&Key::new("a", &both)).unwrap(), &index, &context(), None);
    let metadata = &config_map(&plan).metadata;
    assert!(metadata.name.as_ref().unwrap().len() <= 63);
    assert_eq!(metadata.annotations.as_ref().unwrap()["sidecar.io/policies"], both);
}

#[test]
fn a_pod_keeps_its_policies_whomever_they_are_for_now_and_gets_their_edits() {
    let index = Index::default();
    let key = |name: &str| Key::new("a", name);
    let edit = |name: &str, port: u16, spec: serde_json::Value| {
        let fact = testing::policy(&index, "a", name, "backends: [{addresses: ['10.0.0.1:80']}]");
        let mut policy = SidecarPolicy::clone(fact.policy.as_ref().unwrap());
        let (listener, spec) = (&mut policy.spec.http[0], spec.as_object().unwrap());
        (listener.name, listener.port) = (format!("of-{name}"), Some(port));
        policy.spec.combine = spec.contains_key("combine");
        policy.spec.priority = i32::from(spec.contains_key("first"));
        if spec.contains_key("elsewhere") {
            policy.spec.pod_selector.match_labels = Some([("app".to_owned(), "other".to_owned())].into());
        }
        let edited = PolicyFact { policy: Ok(Arc::new(policy)), ..(*fact).clone() };
        index.policies.set(fact.key.clone(), Some(edited));
    };
    let ports = || -> Vec<u16> {
        let plan = plan(&index.policy(&key("data+one+two")).unwrap(), &index, &context(), None);
        let text = &config_map(&plan).data.as_ref().unwrap()["sidecar.v1.yaml"];
        let config: SidecarConfig = serde_yaml::from_str(text).unwrap();
        config.listeners().map(|listener| listener.port).collect()
    };
    edit("data", 8000, serde_json::json!({}));
    edit("one", 8001, serde_json::json!({"combine": true}));
    edit("two", 8002, serde_json::json!({"combine": true}));
    testing::pod(&index, "a", "web", &[("sidecar.io/injected-policy", "data+one+two")]);
    assert_eq!(ports(), [8000, 8001, 8002]);
    edit("one", 9001, serde_json::json!({"combine": true, "elsewhere": true}));
    edit("two", 9002, serde_json::json!({"first": true}));
    assert_eq!(ports(), [8000, 9001, 9002]);
    index.policies.set(key("data"), None);
    edit("data", 9000, serde_json::json!({"elsewhere": true}));
    assert_eq!(ports(), [9000, 9001, 9002], "one that was created again is the same by its name");
}

#[test]
fn rights_for_what_a_deleted_policy_named_end_with_consent() {
    let index = Index::default();
    testing::policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    let both = [("sidecar.io/injected-policy", "data+extra"), ("sidecar.io/service-account", "default")];
    testing::pod(&index, "a", "web", &both);
    let backend = serde_json::json!({"service": {"namespace": "b", "name": "minio"}});
    let listener =
        serde_json::json!({"name": "s3", "port": 9000, "sites": [{"name": "main", "backends": [backend]}]});
    let former = Former {
        config: serde_json::from_value(serde_json::json!({"http": [listener]})).unwrap(),
        origins: serde_json::from_value(serde_json::json!({"added": {"extra": ["s3"]}})).unwrap(),
    };
    for (user, is_granted) in [("a", true), ("z", false)] {
        index.namespaces.set(Key::new("", "b"), Some(NamespaceFact::exporting_to(user)));
        let fact = index.policy(&Key::new("a", "data+extra")).unwrap();
        let plan = plan(&fact, &index, &context(), Some(&former));
        let has_role = names(&plan).iter().any(|object| object.starts_with("Role b/"));
        assert_eq!(has_role, is_granted, "namespace b exports to {user}");
    }
}
