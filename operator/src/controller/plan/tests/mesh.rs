//! Checks that a large directory neither rejects a redirecting mesh nor delays its rules.

use serde_json::json;

use super::{super::fallback::plan_mesh_only, *};

fn index_with_services(count: usize) -> Index {
    let index = Index::default();
    let spec = json!({"selector": {"a": "b"}, "clusterIPs": ["10.96.0.9"], "ports": [{"port": 80}]});
    for number in 0..count {
        testing::add_service_with_spec(&index, "shop", &format!("service-{number}"), &spec);
    }
    index
}

fn add_policy(index: &Index, spec: &str) -> Arc<PolicyInfo> {
    testing::add_policy_with_spec(index, "shop", "mesh", spec);
    index.policy(&ObjectKey::new("shop", "mesh")).unwrap()
}

#[test]
fn truncation_is_reported_only_for_pods_without_lookups() {
    let index = index_with_services(6000);
    let info = add_policy(&index, "{capture: Redirect, mesh: {default: Deny}}");
    for (capture, reason) in [("Transparent", "Resolved"), ("HostsFile", "DirectoryTruncated")] {
        let record = json!({"capture": capture}).to_string();
        testing::add_pod(
            &index,
            "shop",
            "web",
            &[("sidecar.io/injected-policy", "mesh"), ("sidecar.io/mesh", &record)],
        );
        let plan = plan(&info, &index, &context(), None);
        assert_eq!(plan.conditions.resolved_refs.reason, reason);
        let size: usize = config_map(&plan).data.iter().flatten().map(|(_, text)| text.len()).sum();
        assert!((MAX_CONFIG_BYTES / 2..MAX_CONFIG_BYTES).contains(&size), "{size}");
    }
}

#[test]
fn default_deny_applies_to_stored_configuration_of_any_version() {
    let index = index_with_services(2500);
    let mut applied = plan(&add_policy(&index, "{mesh: {}}"), &index, &context(), None);
    let mut stored = config_map(&applied).clone();
    let text = stored.data.take().unwrap().remove(names::CONFIG_KEY).unwrap();
    stored.data = Some(
        [("sidecar.v1.yaml".to_owned(), "http: []".to_owned()), ("sidecar.v5.yaml".to_owned(), text)].into(),
    );
    let info = add_policy(&index, "{mesh: {default: Deny}}");
    applied.objects_to_apply = plan_mesh_only(&info, &index, &context(), &stored).unwrap().objects;
    let data = config_map(&applied).data.as_ref().unwrap();
    assert_eq!(Vec::from_iter(data.keys()), [names::CONFIG_KEY]);
    let mesh = parse_config(&data[names::CONFIG_KEY]).unwrap().mesh.unwrap();
    assert_eq!(
        (json!(mesh.access), mesh.services.len()),
        (json!({"mode": "Strict", "default": "Deny"}), 2500)
    );
}
