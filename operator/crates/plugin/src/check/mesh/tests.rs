use std::convert::Infallible;

use crds::policy::SidecarPolicy;
use hyper::{Request, Response, StatusCode};
use kube::{Client, client::Body};
use operator_diagnosis::traffic::{
    MeshSurvey, SurveyedPod,
    testing::{self, anonymous, inbound, outbound},
};
use serde_json::{Value, json};

use super::{
    api_server::ApiServerCalls, calls, coverage::check_coverage, exposure::check_exposed_ports,
    network_policy::check_network_policies, suggestion::NetworkPolicySuggestion,
};
use crate::finding::Finding;

/// Returns a namespace whose only pod belongs to the Deployment `web`.
fn survey(capture: &str, mesh: &Value, edges: &[Value]) -> MeshSurvey {
    let mut survey = MeshSurvey::default();
    survey.add_pod(testing::pod("web", 1, capture), Some(edges));
    survey.set_mesh(mesh);
    survey
}

fn add_service(survey: &mut MeshSurvey, name: &str, mut spec: Value) {
    spec["selector"] = json!({"app": "web"});
    survey.add_service(&format!("shop/{name}"), serde_json::from_value(json!({"spec": spec})).unwrap());
}

#[track_caller]
fn assert_findings(findings: &[Finding], expected: &[&str]) {
    let is_expected = findings.iter().zip(expected).all(|(finding, text)| finding.to_string().contains(text));
    assert!(is_expected && findings.len() == expected.len(), "{findings:#?} is not {expected:#?}");
}

fn pod(app: &str, account: &str) -> SurveyedPod {
    let labels = json!({"app": app, "pod-template-hash": account});
    let spec = json!({"serviceAccountName": account, "containers": []});
    SurveyedPod::new(
        serde_json::from_value(json!({"metadata": {"name": app, "labels": labels}, "spec": spec})).unwrap(),
    )
}

#[tokio::test]
async fn network_policies_are_judged_by_rule_and_peer() {
    let pay = json!([{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "pay"}}}]);
    let local = json!([{"podSelector": {}}]);
    let injected = json!([{"podSelector": {"matchExpressions": [{"key": "sidecar.io/kv-group", "operator": "Exists"}]}}]);
    let app = json!([{"port": 8080}]);
    let tunnel = json!([{"port": 15000, "endPort": 16000}]);
    let blocking = json!({"ingress": [{"from": pay, "ports": app}, {"from": local}]});
    let opening = json!({"ingress": [{"from": pay, "ports": tunnel}, {"from": local}]});
    let restored = json!({"ingress": [{"from": local, "ports": app}, {"from": injected, "ports": tunnel}]});
    let udp = json!({"ingress": [{"ports": [{"port": 15472, "protocol": "UDP"}, {"port": "http"}]}]});
    let allow =
        json!([{"to": ["web"], "from": ["pay/*"], "ports": [8080]}, {"to": ["web"], "from": ["./*"]}]);
    let blocks = "lock blocks port 15472 in the ingress of deploy/web (rule 1, all pods of namespace pay)";
    for (capture, mode, spec, expected) in [
        ("HostsFile", "Strict", &blocking, Some(blocks)),
        ("HostsFile", "Permissive", &blocking, Some("fail between running pods")),
        ("Transparent", "Strict", &blocking, None),
        ("Transparent", "Permissive", &opening, Some("admits port 15472")),
        ("Transparent", "Strict", &opening, None),
        ("HostsFile", "Strict", &restored, Some("admits port 15472 in the ingress of deploy/web (rule 2")),
        ("HostsFile", "Strict", &udp, Some("blocks port 15472")),
        ("HostsFile", "Strict", &json!({"ingress": [{"ports": [{"protocol": "TCP"}]}]}), None),
        (
            "HostsFile",
            "Strict",
            &json!({"podSelector": {"matchLabels": {"app": "other"}}, "ingress": [{"ports": app}]}),
            None,
        ),
        ("Transparent", "Strict", &json!({"policyTypes": ["Egress"]}), Some("operator's port 8443")),
        ("Transparent", "Strict", &json!({"egress": [{"to": local}]}), Some("operator's port 8443")),
        ("Transparent", "Strict", &json!({"egress": [{"ports": [{"port": 8443}, {"port": 80}]}]}), None),
        (
            "HostsFile",
            "Strict",
            &json!({"egress": [{"ports": [{"port": 8443}, {"port": 80}]}]}),
            Some("blocks port 15472 in the egress"),
        ),
    ] {
        let survey = survey(capture, &json!({"mode": mode, "allow": allow}), &[]);
        let policy = serde_json::from_value(json!({"metadata": {"name": "lock"}, "spec": spec})).unwrap();
        assert_findings(
            &check_network_policies(None, "shop", vec![policy], &[&survey.pods[0]]).await,
            expected.as_slice(),
        );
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
    let edges = [
        inbound("shop/front", "web", json!({})),
        inbound("shop/batch", "web", json!({})),
        anonymous("10.0.0.7", 9090, "Plaintext"),
        anonymous("10.0.0.7", 8080, "Plaintext"),
        outbound("db", json!({"peer": "", "transport": "Blocked"})),
        outbound("legacy", json!({"peer": "", "transport": "Refused"})),
    ];
    let mesh = json!({"mode": "Strict", "allow": [{"to": ["web"], "from": ["./front"]}], "open": [{"ports": [9090]}], "exclude": ["legacy"]});
    let mut survey = survey("Transparent", &mesh, &edges);
    survey.add_pod(testing::pod("legacy", 2, ""), None);
    assert_findings(
        &calls::check_proposed_calls(&survey, "shop", &[&survey.pods[0]]),
        &[
            "BAD   not ready for Strict mode: the calls from 10.0.0.7 to deploy/web:8080 are plaintext",
            "shop/db:8080 are plain (blocked)",
            "mesh.allow denies the calls from sa/batch",
        ],
    );
}

#[test]
fn only_served_calls_are_an_outage_in_strict_mode() {
    let mesh = |from: &str| json!({"mode": "Strict", "allow": [{"to": ["web"], "from": [from]}]});
    for (applied, counts, expected) in [
        ("./front", json!({"requests": 5}), "BAD   calls in use would fail"),
        ("./front", json!({"openConnections": 1}), "BAD   calls in use would fail"),
        ("./a", json!({"requests": 5, "denied": 5, "outcomes": {"denied": 5}}), "note  already failing"),
        ("./b", json!({"requests": 9, "denied": 5, "outcomes": {"denied": 5}}), "note  already failing"),
    ] {
        let mut survey = survey("Transparent", &mesh(applied), &[inbound("shop/front", "web", counts)]);
        survey.pods[0].report.as_mut().unwrap().mode = crds::settings::MeshMode::Strict;
        survey.set_mesh(&mesh("./b"));
        assert_findings(&calls::check_proposed_calls(&survey, "shop", &[&survey.pods[0]]), &[expected]);
    }
}

#[test]
fn unapplied_request_rules_are_not_confirmed() {
    let mut survey =
        survey("Transparent", &json!({}), &[inbound("shop/front", "web", json!({"requests": 1}))]);
    let mesh = json!({"mode": "Strict", "allow": [{"to": ["web"], "from": ["./*"], "requests": [{"method": "GET"}]}]});
    for expected in [Some("possibly not ready"), None] {
        survey.set_mesh(&mesh);
        assert_findings(
            &calls::check_proposed_calls(&survey, "shop", &[&survey.pods[0]]),
            expected.as_slice(),
        );
    }
}

#[test]
fn says_where_rejections_are_unknown() {
    for (capture, is_sampled) in [("Transparent", false), ("HostsFile", true)] {
        let survey = survey(capture, &json!({"mode": "Strict"}), &[]);
        assert_eq!(calls::describe_sampling(&[&survey.pods[0]]).is_some(), is_sampled);
    }
}

#[test]
fn exposed_service_needs_plaintext_rule() {
    let ingress = json!({"metadata": {"name": "site"}, "spec": {"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}}});
    let ingresses = [serde_json::from_value(ingress).unwrap()];
    let balancer = json!({"type": "LoadBalancer"});
    for (mut spec, mut mesh, expected) in [
        (
            balancer.clone(),
            json!({"open": [{"ports": [80]}]}),
            Some("Service web (type LoadBalancer) at port 8081"),
        ),
        (balancer.clone(), json!({"open": [{"ports": [8081]}]}), None),
        (
            balancer,
            json!({"allow": [{"to": ["web"], "networks": ["10.8.0.0/16"], "ports": ["health"]}]}),
            None,
        ),
        (json!({"type": "NodePort"}), json!({}), Some("BAD")),
        (json!({"externalIPs": ["203.0.113.1"]}), json!({}), Some("BAD")),
        (json!({}), json!({"exclude": ["web"]}), Some("in mesh.exclude")),
        (json!({}), json!({}), Some("behind Ingress site")),
    ] {
        mesh["mode"] = json!("Strict");
        spec["ports"] = json!([{"port": 80, "targetPort": "health"}]);
        let mut survey = survey("Transparent", &mesh, &[]);
        add_service(&mut survey, "web", spec);
        assert_findings(&check_exposed_ports(&survey, &[&survey.pods[0]], &ingresses), expected.as_slice());
    }
}

#[test]
fn reports_gaps_in_coverage() {
    let check = |survey: &MeshSurvey| check_coverage(survey, "shop", &[&survey.pods[0]]);
    assert_findings(&check(&survey("HostsFile", &json!({}), &[])), &["the pod's own address"]);
    let unrestricted = survey("Transparent", &json!({"mode": "Strict"}), &[]);
    assert_findings(&check(&unrestricted), &["no rule names ServiceAccount web"]);
    let mut survey = survey("Transparent", &json!({"mode": "Strict", "default": "Deny"}), &[]);
    add_service(
        &mut survey,
        "a",
        json!({"clusterIPs": ["10.96.0.9"], "ports": [{"port": 8081, "appProtocol": "http"}]}),
    );
    assert_findings(&check(&survey), &[]);
    let ports = json!([{"port": 80, "targetPort": "health", "appProtocol": "tcp"}]);
    add_service(&mut survey, "b", json!({"clusterIPs": ["203.0.113.1"], "ports": ports}));
    assert_findings(
        &check(&survey),
        &["port 8081 as HTTP, but Service shop/b", "BAD   calls to Service shop/b (203.0.113.1)"],
    );
}

#[tokio::test]
async fn unreadable_webhooks_are_unknown_in_strict_mode() {
    let server = tower::service_fn(async |_: Request<Body>| {
        let status = json!({"kind": "Status", "code": 403, "message": "no right"});
        let mut response = Response::new(Body::from(status.to_string().into_bytes()));
        *response.status_mut() = StatusCode::FORBIDDEN;
        Ok::<_, Infallible>(response)
    });
    let client = Client::new(server, "default");
    let api_server = ApiServerCalls::new(Some(&client), &[]);
    let notes =
        ["note  Mutating", "note  Validating", "note  APIServices", "note  CustomResourceDefinitions"];
    for (mode, expected) in [("Permissive", &notes[..0]), ("Strict", &notes[..])] {
        let survey = survey("Transparent", &json!({"mode": mode}), &[]);
        assert_findings(&api_server.check(&survey, &[&survey.pods[0]]).await, expected);
    }
}

#[test]
fn names_a_workload_once_if_it_runs_and_is_in_the_manifests() {
    let mut survey = survey("HostsFile", &json!({}), &[]);
    for name in ["Deployment web", "StatefulSet web", "Deployment api"] {
        let mut proposed = pod("web", "default");
        proposed.workload.name = name.to_owned();
        survey.pods.push(proposed);
    }
    let pods: Vec<_> = survey.pods.iter().collect();
    let expected = "in Deployment api, StatefulSet web, deploy/web, meshed calls seem";
    assert_findings(&check_coverage(&survey, "shop", &pods), &[expected]);
}
