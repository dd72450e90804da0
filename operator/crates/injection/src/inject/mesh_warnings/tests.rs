use serde_json::json;

use super::*;

fn policy(name: &str, spec: &str) -> SidecarPolicy {
    let mut policy = SidecarPolicy::new(name, serde_yaml::from_str(spec).unwrap());
    policy.metadata.namespace = Some("shop".to_owned());
    policy
}

/// Returns a namespace with the workload `srv`, whose Service maps 80 to 8080 and 5432 to itself, and the
/// workload `bare`, which has no known port.
fn namespace() -> MeshNamespace {
    let ports = json!([
        {"name": "web", "port": 80, "targetPort": "http"}, {"name": "db", "port": 5432, "appProtocol": "postgresql"},
    ]);
    let service =
        serde_json::from_value(json!({"spec": {"selector": {"app": "srv"}, "ports": ports}})).unwrap();
    let workload = |account: &str, ports, host| MeshWorkload {
        account: account.to_owned(),
        labels: [("app".to_owned(), account.to_owned())].into(),
        ports,
        ips: vec![[10, 244, host, 1].into()],
    };
    MeshNamespace {
        name: "shop".to_owned(),
        policies: Vec::new(),
        services: vec![("srv".to_owned(), Arc::new(ServiceInfo::parse(service).unwrap()))],
        workloads: vec![workload("srv", vec![("http".to_owned(), 8080)], 1), workload("bare", Vec::new(), 2)],
    }
}

#[track_caller]
fn assert_warning(spec: &str, namespace: MeshNamespace, expected: &str) {
    let warnings = mesh_warnings(&policy("team", spec), &[namespace]);
    let is_expected = match &warnings[..] {
        [] => expected.is_empty(),
        [only] => !expected.is_empty() && only.to_string().contains(expected),
        _ => false,
    };
    assert!(is_expected, "{spec}: {warnings:#?} is not {expected:?}");
}

#[track_caller]
fn assert_strict_warning(rules: &str, expected: &str) {
    assert_warning(&format!("{{capture: Redirect, mesh: {{mode: Strict, {rules}}}}}"), namespace(), expected);
}

#[test]
fn ports_are_compared_with_pods_and_services() {
    for (to, fields, expected) in [
        ("srv", "ports: [80]", "spec.mesh.allow[0].ports: 80 is the port of Service srv; write 8080"),
        ("shop/*", "ports: [80]", "80 is the port of Service srv; write 8080"),
        ("srv", "ports: [web]", "web is the port of Service srv; write 8080"),
        ("srv", "ports: [htp]", "admits nobody to port htp"),
        ("srv", "ports: [8008]", "declares port 8008"),
        ("srv", "ports: [5432], requests: [{method: GET}]", "another protocol for port 5432"),
        ("srv", "requests: [{method: GET}]", ""),
        ("srv", "ports: [http, 5432, 9090]", ""),
        ("srv", "ports: [80, http]", ""),
        ("srv", "ports: [15470]", ""),
        ("bare", "ports: [80]", ""),
        ("other/srv", "ports: [80, htp]", ""),
    ] {
        assert_strict_warning(&format!("allow: [{{to: ['{to}'], from: [cli], {fields}}}]"), expected);
    }
    assert_strict_warning(
        "open: [{ports: [80]}]",
        "open[0].ports: 80 is the port of Service srv; write 8080",
    );
    assert_strict_warning("open: [{ports: [9090]}, {to: [bare], ports: [80]}]", "");
}

#[test]
fn wide_networks_say_whom_they_admit() {
    for (fields, expected) in [
        (
            "from: [cli], networks: [10.244.0.0/16]",
            "./cli from any address, and also every caller in 10.244.0.0/16",
        ),
        ("networks: [10.244.0.0/16]", "admits any pod there in plaintext"),
        ("networks: [0.0.0.0/0]", "admits every caller"),
        ("networks: [0.0.0.0/0], requests: [{method: GET}]", ""),
        ("networks: [10.244.1.0/24, 10.8.0.0/16, 'fd00::/8']", ""),
    ] {
        assert_strict_warning(&format!("allow: [{{to: [srv], {fields}}}]"), expected);
    }
}

#[test]
fn rule_inside_another_has_no_effect() {
    for (rule, expected) in [
        ("to: [srv], from: [cli], requests: [{method: GET}]", "allow[0] already admits"),
        ("to: ['*'], from: ['./*']", "spec.mesh.allow[1]: has no effect"),
        ("to: [srv], from: []", "allow[0] still admits"),
        ("to: ['*'], from: ['*/*']", "spec.mesh.allow[0]: has no effect"),
        ("to: [srv], from: [edge/cli]", ""),
        ("to: [srv], networks: [10.8.0.0/16]", ""),
    ] {
        assert_strict_warning(&format!("allow: [{{to: ['*'], from: ['./*']}}, {{{rule}}}]"), expected);
    }
}

#[test]
fn mode_and_capture_may_come_from_combined_policy() {
    for (other, expected) in [
        ("{capture: HostsFile, mesh: {}}", ""),
        ("{mesh: {mode: Strict}}", ""),
        ("{capture: HostsFile, mesh: {mode: Strict}}", "any pod can bypass the rules"),
        ("{capture: HostsFile, podSelector: {matchLabels: {app: other}}, mesh: {mode: Strict}}", ""),
    ] {
        for workloads in [namespace().workloads, Vec::new()] {
            let policies = vec![Arc::new(policy("platform", other))];
            assert_warning(
                "{capture: HostsFile, mesh: {mode: Permissive, default: Deny}}",
                MeshNamespace { policies, workloads, ..namespace() },
                expected,
            );
        }
    }
}
