use crds::policy::SidecarPolicy;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use serde_json::{Value, json};

use super::{blocking, pods::CheckedPod, proposed::unready_calls, suggestion::NetworkPolicySuggestion};

fn pod(app: &str, account: &str) -> CheckedPod {
    let labels = json!({"app": app, "pod-template-hash": account});
    let annotations = json!({"sidecar.io/service-account": account});
    let metadata = json!({"name": app, "labels": labels, "annotations": annotations});
    CheckedPod::from_metadata(serde_json::from_value(metadata).unwrap())
}

#[test]
fn finds_network_policies_that_block_tunnel() {
    let ingress = |ports: Value| json!({"podSelector": {}, "ingress": [{"ports": ports}]});
    let app_only = ingress(json!([{"port": 8080}]));
    for (specs, expected) in [
        (vec![app_only.clone()], Some("ingress")),
        (vec![json!({"podSelector": {}})], Some("ingress")),
        (vec![ingress(json!([{"port": 15472, "protocol": "UDP"}, {"port": "http"}]))], Some("ingress")),
        (vec![json!({"podSelector": {}, "policyTypes": ["Egress"]})], Some("egress")),
        (vec![app_only, ingress(json!([{"port": 15000, "endPort": 16000}]))], None),
        (vec![ingress(json!([{"protocol": "TCP"}]))], None),
        (vec![json!({"podSelector": {}, "ingress": [{"from": [{"podSelector": {}}]}]})], None),
        (vec![json!({"podSelector": {"matchLabels": {"app": "other"}}})], None),
    ] {
        let parse =
            |spec| serde_json::from_value(json!({"metadata": {"name": "lock"}, "spec": spec})).unwrap();
        let policies: Vec<NetworkPolicy> = specs.iter().map(parse).collect();
        let found = blocking::describe_blocking(&policies, &[&pod("web", "web")]);
        let prefix =
            expected.map(|side| format!("NetworkPolicy lock blocks port 15472 in the {side} of web"));
        assert_eq!(found.first().and_then(|text| text.split(',').next()), prefix.as_deref(), "{specs:?}");
    }
}

#[test]
fn suggestion_opens_ports_only_for_their_account() {
    let open = json!([{"ports": [9090]}, {"to": ["front", "shared"], "ports": [8080]}]);
    let policy = SidecarPolicy::new("mesh", serde_json::from_value(json!({"mesh": {"open": open}})).unwrap());
    let pods = [pod("web", "front"), pod("cart", "shared"), pod("cart", "other")];
    let NetworkPolicySuggestion { items, warnings, .. } =
        NetworkPolicySuggestion::new("shop", &[policy], &pods);
    let ports = |item: &Value| -> Vec<u64> {
        item["spec"]["ingress"][0]["ports"]
            .as_array()
            .unwrap()
            .iter()
            .filter_map(|port| port["port"].as_u64())
            .collect()
    };
    assert_eq!(items.iter().map(ports).collect::<Vec<_>>(), [vec![9090, 15470, 15472], vec![8080]]);
    assert_eq!(
        items[1]["spec"]["podSelector"]["matchLabels"],
        json!({"app": "web", "sidecar.io/kv-group": "mesh"})
    );
    assert!(warnings[0].contains("ServiceAccount shared"), "{warnings:?}");
}

#[test]
fn predicts_calls_that_strict_would_break() {
    let edge = |direction: &str, peer: &str, service: &str, port: u16, transport: &str| {
        json!({
            "direction": direction, "peer": peer, "service": service, "port": port, "protocol": "Http", "transport": transport,
        })
    };
    let edges = [
        edge("Inbound", "shop/web", "shop/cart", 80, "Tls"),
        edge("Inbound", "shop/batch", "shop/cart", 80, "Tls"),
        edge("Inbound", "10.0.0.7", "", 9090, "Bypassed"),
        edge("Outbound", "", "shop/db", 5432, "Blocked"),
        edge("Outbound", "", "shop/legacy", 80, "Refused"),
    ];
    let report = serde_json::from_value(json!({"account": "shop/cart", "edges": edges})).unwrap();
    let mesh = json!({"allow": [{"to": ["cart"], "from": ["shop/web"]}], "open": [{"ports": [9090]}], "exclude": ["legacy"]});
    assert_eq!(
        Vec::from_iter(unready_calls(report, &serde_json::from_value(mesh).unwrap(), "shop")),
        [
            "mesh.allow denies the calls from shop/batch to port 80",
            "plaintext call to shop/db:5432 (port 15472 is blocked)"
        ]
    );
}
