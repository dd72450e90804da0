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
    let index = index_with_services(3000);
    let info = add_policy(&index, "{capture: Redirect, mesh: {default: Deny}}");
    for (capture, reason) in [("Transparent", "Resolved"), ("Filtered", "DirectoryTruncated")] {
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
fn default_deny_applies_without_room_for_version_6() {
    let index = index_with_services(2500);
    let mut applied = plan(&add_policy(&index, "{mesh: {}}"), &index, &context(), None);
    let info = add_policy(&index, "{mesh: {default: Deny}}");
    applied.objects_to_apply =
        plan_mesh_only(&info, &index, &context(), config_map(&applied)).unwrap().objects;
    let (key, text) = config_map(&applied).data.as_ref().unwrap().last_key_value().unwrap();
    let config = parse_config(text).unwrap();
    assert_eq!(key, "sidecar.v5.yaml");
    assert_eq!(json!(config.mesh.unwrap().access), json!({"allow": [{"to": ["*"], "from": []}]}));
}
