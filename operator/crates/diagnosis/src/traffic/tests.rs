use std::time::Duration;

use serde_json::json;

use super::{testing::*, *};

fn describe(survey: &MeshSurvey) -> Vec<String> {
    let describe = |edge: &MeshEdge| {
        let to: Vec<_> = edge.to.iter().map(|peer| peer.display_name(Some("shop"))).collect();
        format!(
            "{} > {}:{} {}, {} requests, {} denied, {}",
            edge.from.display_name(Some("shop")),
            to.join(","),
            edge.format_port(),
            edge.security,
            edge.traffic.counters.requests,
            edge.traffic.counters.denied,
            edge.format_strict_outcome()
        )
    };
    fold_edges(&merge_edges(survey)).iter().map(describe).collect()
}

#[test]
fn counts_each_call_once() {
    let mut survey = MeshSurvey::default();
    for host in [1, 2] {
        survey.add_pod(pod("web", host, "HostsFile"), Some(&[outbound("cart", json!({"requests": 30}))]));
    }
    let received = [
        inbound("shop/web", "cart", json!({"requests": 61})),
        inbound("bank/teller", "cart", json!({"requests": 30, "denied": 30})),
    ];
    survey.add_pod(pod("cart", 3, "HostsFile"), Some(&received));
    assert_eq!(
        describe(&survey),
        [
            "bank/sa/teller > deploy/cart:8080 mTLS, 30 requests, 30 denied, fails",
            "deploy/web > deploy/cart:8080 mTLS, 60 requests, 0 denied, works",
        ]
    );
    assert_eq!(summarize_services(&merge_edges(&survey))["shop/cart"].format_rate(), "1.5");

    survey.pods[0].report = None;
    assert_eq!(describe(&survey)[1], "deploy/web > deploy/cart:8080 mTLS, 61 requests, 0 denied, works");
}

#[test]
fn callee_does_not_stand_in_for_pods_that_start_or_stop() {
    let now = k8s_openapi::jiff::Timestamp::now();
    let starting =
        json!({"status": {"conditions": [{"type": "Ready", "status": "False", "lastTransitionTime": now}]}});
    for (state, requests) in
        [(json!({}), 33), (starting, 30), (json!({"metadata": {"deletionTimestamp": now}}), 30)]
    {
        let mut survey = MeshSurvey::default();
        survey.add_pod(pod("web", 1, "HostsFile"), Some(&[outbound("cart", json!({"requests": 30}))]));
        let mut silent = pod("web", 2, "HostsFile");
        json_patch::merge(&mut silent, &state);
        survey.add_pod(silent, None);
        survey.add_pod(
            pod("cart", 3, "HostsFile"),
            Some(&[inbound("shop/web", "cart", json!({"requests": 33}))]),
        );
        assert_eq!(merge_edges(&survey)[0].traffic.counters.requests, requests, "{state}");
    }
}

#[test]
fn splits_denials_of_shared_account() {
    let mut survey = MeshSurvey::default();
    for (app, host, requests) in [("batch", 1, 10), ("web", 2, 30)] {
        let mut pod = pod(app, host, "HostsFile");
        pod["spec"]["serviceAccountName"] = json!("default");
        survey.add_pod(pod, Some(&[outbound("cart", json!({"requests": requests}))]));
    }
    let received = inbound("shop/default", "cart", json!({"requests": 41, "denied": 41}));
    survey.add_pod(pod("cart", 3, "HostsFile"), Some(&[received]));
    survey.set_mesh(&json!({"allow": [{"to": ["cart"], "from": ["shop/other"]}]}));
    assert_eq!(
        describe(&survey),
        [
            "deploy/batch > deploy/cart:8080 mTLS, 10 requests, 10 denied, fails",
            "deploy/web > deploy/cart:8080 mTLS, 30 requests, 30 denied, fails",
        ]
    );
    survey.set_mesh(&json!({"allow": [{"to": ["cart"], "from": ["shop/default"]}]}));
    assert!(describe(&survey).iter().all(|edge| edge.ends_with("works")));
}

#[test]
fn denials_agree_with_and_without_callee_reports() {
    let rejected = json!({"requests": 30, "failures": 30, "denied": 30, "outcomes": {"denied": 30}});
    for (mode, sent, received, success) in [
        ("Strict", &rejected, &rejected, "0.00%"),
        ("Permissive", &json!({"requests": 30}), &json!({"requests": 15, "denied": 15}), "100.00%"),
    ] {
        for report in [Some(&[inbound("shop/web", "cart", received.clone())][..]), None] {
            let mut survey = MeshSurvey::default();
            survey.add_pod(pod("web", 1, "HostsFile"), Some(&[outbound("cart", sent.clone())]));
            (2..4).for_each(|host| survey.add_pod(pod("cart", host, "HostsFile"), report));
            survey.set_mesh(&json!({"mode": mode, "allow": [{"to": ["cart"], "from": []}]}));
            assert_eq!(
                describe(&survey),
                ["deploy/web > deploy/cart:8080 mTLS, 30 requests, 30 denied, fails"]
            );
            assert_eq!(merge_edges(&survey)[0].traffic.format_success(), success);
        }
    }
}

#[test]
fn plaintext_seen_by_both_sides_is_one_edge() {
    let mut survey = MeshSurvey::default();
    let sent = [
        outbound("cart", json!({"peer": "", "transport": "Blocked", "requests": 5})),
        outbound("db", json!({"peer": "", "transport": "Refused", "requests": 7})),
        outbound("mail", json!({"peer": "", "transport": "Bypassed", "protocol": "Tcp", "port": 80})),
    ];
    survey.add_pod(pod("web", 1, "HostsFile"), Some(&sent));
    survey.add_pod(pod("cart", 2, "HostsFile"), Some(&[bypassing("10.0.0.1", 8080)]));
    survey.add_pod(pod("mail", 3, "HostsFile"), Some(&[bypassing("::ffff:10.0.0.1", 8080)]));
    survey.add_pod(pod("db", 4, ""), None);
    assert_eq!(
        describe(&survey),
        [
            "deploy/web > deploy/cart:8080 plain (blocked), 5 requests, 0 denied, fails",
            "deploy/web > deploy/db:8080 plain (refused), 7 requests, 0 denied, fails",
            "deploy/web > deploy/mail:8080 plain (bypassed), 0 requests, 0 denied, works",
        ]
    );
}

#[test]
fn plaintext_callers_fail_only_on_closed_ports() {
    let mut survey = MeshSurvey::default();
    let received = [
        bypassing("10.0.0.2", 8080),
        bypassing("10.0.0.2", 9090),
        bypassing("192.168.0.1", 8081),
        bypassing("203.0.113.9", 8080),
    ];
    survey.add_pod(pod("cart", 1, "Transparent"), Some(&received));
    survey.add_pod(pod("legacy", 2, ""), None);
    assert!(describe(&survey).iter().all(|edge| edge.ends_with("unknown")), "the policy is unknown");
    survey.set_mesh(&json!({"open": [{"ports": [9090]}]}));
    assert_eq!(
        describe(&survey),
        [
            "203.0.113.9 > deploy/cart:8080 plain (bypassed), 0 requests, 0 denied, fails",
            "node/one > deploy/cart:8081 plain (bypassed), 0 requests, 0 denied, unknown",
            "deploy/legacy > deploy/cart:9090 plain (bypassed), 0 requests, 0 denied, works",
            "deploy/legacy > deploy/cart:8080 plain (bypassed), 0 requests, 0 denied, fails",
        ]
    );
}

#[test]
fn percentiles_merge_histograms() {
    let mut survey = MeshSurvey::default();
    let fast = json!({"requests": 100_000, "fineLatency": [0, 100_000]});
    let slow = json!({"requests": 2_000, "failures": 1, "outcomes": {"serverError": 1}, "fineLatency": ([vec![0; 31], vec![2_000]].concat())});
    survey.add_pod(pod("web", 1, "HostsFile"), Some(&[outbound("cart", fast)]));
    survey.add_pod(pod("web", 2, "HostsFile"), Some(&[outbound("cart", slow)]));
    let traffic = &merge_edges(&survey)[0].traffic;
    assert!((traffic.p50_seconds.unwrap() - 0.000_602).abs() < 1e-9, "{traffic:?}");
    assert_eq!(traffic.p99_seconds, Some(60.0));
    assert_eq!(traffic.format_success(), "99.99%");
}

#[test]
fn tolerates_absurd_reports() {
    let mut survey = MeshSurvey::default();
    let max = u64::MAX;
    let fields = json!({"requests": max, "failures": max, "denied": max, "outcomes": {"denied": max}, "fineLatency": vec![max; 40], "failedMethods": {"/\u{1b}[2J": max}});
    let edges =
        [outbound("web", fields.clone()), inbound("shop/web", "web", fields), outbound("\u{1b}", json!({}))];
    for host in [1, 2] {
        survey.add_pod(pod("web", host, "HostsFile"), Some(&edges));
    }
    let edges = merge_edges(&survey);
    assert_eq!(summarize_services(&edges)["shop/web"].format_success(), "0.00%");
    assert!(!serde_json::to_string(&edges).unwrap().contains("\\u001b"));
}

#[tokio::test(start_paused = true)]
async fn silent_sidecars_are_named_within_time_limit() {
    let mut survey = MeshSurvey::default();
    (1..=100).for_each(|host| survey.add_pod(pod("web", host, "HostsFile"), None));
    let started_at = tokio::time::Instant::now();
    survey.query_sidecars(|_| true, Duration::from_secs(8), |_| std::future::pending()).await;
    assert_eq!(started_at.elapsed().as_secs(), 10);
    let timed_out = survey.unreachable.iter().filter(|pod| pod.reason == "no response within 5 s");
    assert_eq!((timed_out.count(), survey.unreachable.len()), (32, 100));
}

#[test]
fn counted_plaintext_replaces_callers_sample() {
    for (transport, security) in [("Plaintext", "plain"), ("Rejected", "rejected")] {
        let mut survey = MeshSurvey::default();
        let sample =
            outbound("cart", json!({"peer": "", "transport": "Bypassed", "protocol": "Tcp", "port": 80}));
        survey.add_pod(pod("web", 1, "HostsFile"), Some(&[sample]));
        survey.add_pod(pod("cart", 2, "Transparent"), Some(&[anonymous("10.0.0.1", 8080, transport)]));
        survey.set_mesh(&json!({}));
        assert_eq!(
            describe(&survey),
            [format!("deploy/web > deploy/cart:8080 {security}, 10 requests, 0 denied, fails")]
        );
        assert_eq!(summarize_services(&merge_edges(&survey))["shop/cart"].format_rate(), "0.2");
    }
}

#[test]
fn relayed_connections_show_callees_requests() {
    for (balanced, success) in [(0, "0.00%"), (60, "75.00%")] {
        let mut survey = MeshSurvey::default();
        let sent = [
            outbound("cart", json!({"protocol": "Tcp", "requests": 1})),
            outbound("cart", json!({"requests": balanced})),
        ];
        survey.add_pod(pod("web", 1, "Transparent"), Some(&sent));
        let received = inbound(
            "shop/web",
            "cart",
            json!({"requests": balanced + 20, "failures": 20, "outcomes": {"serverError": 20}}),
        );
        survey.add_pod(pod("cart", 2, "Transparent"), Some(&[received]));
        let [edge] = &merge_edges(&survey)[..] else { panic!("{:?}", describe(&survey)) };
        assert_eq!(
            (edge.traffic.format_success().as_str(), edge.traffic.counters.requests),
            (success, balanced + 20)
        );
        survey.pods[1].report = None;
        assert!(merge_edges(&survey)[0].lacks_request_counts && !edge.lacks_request_counts);
    }
}

#[test]
fn strict_outcome_follows_every_kind_of_rule() {
    let tunnel = |fields| inbound("shop/web", "cart", fields);
    let only_get = json!({"to": ["cart"], "from": ["*/*"], "requests": [{"method": "GET"}]});
    let network = json!({"to": ["cart"], "networks": ["10.8.0.0/16"], "ports": ["health"]});
    let to_pay =
        |transport: &str| outbound("x", json!({"peer": "", "service": "pay/api", "transport": transport}));
    for (rule, edge, expected) in [
        (&json!({"to": ["other"], "from": ["*/*"]}), tunnel(json!({})), "fails"),
        (&json!({"to": ["shop/cart"], "from": ["./*"]}), tunnel(json!({})), "works"),
        (&json!({"to": ["cart"], "from": ["./*"]}), inbound("pay/web", "cart", json!({})), "fails"),
        (&only_get, tunnel(json!({"requests": 2})), "works"),
        (&only_get, tunnel(json!({"requests": 2, "denied": 1})), "fails"),
        (&only_get, tunnel(json!({"protocol": "Tcp"})), "fails"),
        (&network, anonymous("10.8.0.1", 8081, "Plaintext"), "works"),
        (&network, anonymous("10.9.0.1", 8081, "Plaintext"), "fails"),
        (&network, anonymous("10.8.0.1", 8080, "Plaintext"), "fails"),
        (&network, to_pay("Plaintext"), "works"),
        (&network, to_pay("Refused"), "works"),
        (&network, to_pay("HandshakeFailed"), "fails"),
    ] {
        let mut survey = MeshSurvey::default();
        survey.add_pod(pod("cart", 1, "Transparent"), Some(std::slice::from_ref(&edge)));
        survey.set_mesh(&json!({"default": "Deny", "allow": [rule]}));
        assert_eq!(merge_edges(&survey)[0].format_strict_outcome(), expected, "{rule} {edge}");
    }
}

#[test]
fn random_ports_and_outside_callers_are_folded() {
    let mut survey = MeshSurvey::default();
    let shuffle =
        (40_000..40_050).map(|port| outbound("spark", json!({"service": "", "port": port, "requests": 1})));
    let visitors = (1..=9).map(|host| anonymous(&format!("203.0.113.{host}"), 8080, "Plaintext"));
    let unknown = outbound("", json!({"service": "", "peer": "10.9.9.9", "transport": "Refused"}));
    survey.add_pod(
        pod("spark", 1, "Transparent"),
        Some(&Vec::from_iter(shuffle.chain(visitors).chain([unknown]))),
    );
    survey.set_mesh(&json!({}));
    assert_eq!(
        describe(&survey),
        [
            "9 addresses > deploy/spark:8080 plain, 90 requests, 0 denied, fails",
            "deploy/spark > deploy/spark:50 random mTLS, 50 requests, 0 denied, works",
            "deploy/spark > 10.9.9.9:8080 plain (refused), 0 requests, 0 denied, works",
        ]
    );
}

#[test]
fn requests_that_callee_rejects_count_as_failed() {
    let mut survey = MeshSurvey::default();
    survey.add_pod(
        pod("web", 1, "Transparent"),
        Some(&[outbound("cart", json!({"requests": 10, "failures": 1, "outcomes": {"serverError": 1}}))]),
    );
    let received = inbound(
        "shop/web",
        "cart",
        json!({"requests": 10, "failures": 5, "denied": 4, "outcomes": {"serverError": 1, "denied": 4}}),
    );
    survey.add_pod(pod("cart", 2, "Transparent"), Some(&[received]));
    survey.pods[1].report.as_mut().unwrap().mode = crds::settings::MeshMode::Strict;
    let traffic = &merge_edges(&survey)[0].traffic;
    assert_eq!((traffic.format_success().as_str(), traffic.counters.denied), ("50.00%", 4));
}
