use crds::diagnosis::{Code, Severity};
use operator_injection::sidecar_report::SidecarReport;
use serde_json::{Value, json};

use super::*;
use crate::traffic::{
    Peer, UnreachablePod, merge_edges,
    testing::{anonymous, inbound, outbound, pod},
};

const NOW: &str = "2026-01-01T12:00:00Z";

/// Returns a shop in which `web` has made `calls`, and whose two `cart` pods are idle.
fn shop(calls: &[Value]) -> MeshSurvey {
    let mut survey = MeshSurvey::default();
    survey.add_pod(pod("web", 1, "Transparent"), Some(calls));
    (2..4).for_each(|host| survey.add_pod(pod("cart", host, "Transparent"), Some(&[])));
    (0..3).for_each(|index| report(&mut survey, index, json!([])));
    survey
}

fn report(survey: &mut MeshSurvey, pod: usize, problems: Value) {
    let status = SidecarReport(serde_json::from_value(json!({"problems": problems})).unwrap());
    survey.pods[pod].problems = status.problems();
    survey.pods[pod].status = Some(Ok(status));
}

fn calls(outcomes: Value) -> Value {
    let total: u64 = outcomes.as_object().unwrap().iter().map(|(_, count)| count.as_u64().unwrap()).sum();
    outbound("cart", json!({"requests": total, "outcomes": outcomes}))
}

fn listener_problem(code: &str, subject: &str, failed: u64) -> Value {
    json!({
        "code": code, "severity": if code.contains("Errors") { "warning" } else { "error" }, "subject": subject,
        "message": "the cause", "fix": "the fix", "failedCalls": failed, "calls": 40, "backend": "10.0.0.3:8080",
        "service": "shop/cart",
    })
}

fn with_status(app: &str, status: Value) -> Value {
    let mut pod = pod(app, 9, "Transparent");
    json_patch::merge(&mut pod["status"], &status);
    pod
}

fn policy(status: Value) -> ClusterObjects {
    let policy = PolicyState {
        namespace: "shop".to_owned(),
        name: "mesh".to_owned(),
        generation: Some(2),
        status: serde_json::from_value(status).unwrap(),
        ..PolicyState::default()
    };
    ClusterObjects { policies: vec![policy], ..ClusterObjects::default() }
}

fn conditions(all: &[(&str, &str, &str)]) -> ClusterObjects {
    let all = all.iter().map(|(kind, status, reason)| {
        json!({"type": kind, "status": status, "reason": reason, "message": format!("fix {kind}"), "lastTransitionTime": NOW})
    });
    policy(json!({"observedGeneration": 2, "conditions": all.collect::<Vec<_>>()}))
}

fn run(survey: &MeshSurvey, objects: &ClusterObjects) -> Vec<Problem> {
    diagnose(survey, &merge_edges(survey), Some(objects), NOW.parse().unwrap())
}

#[track_caller]
fn only(survey: &MeshSurvey, objects: &ClusterObjects, code: Code, severity: Severity) -> Problem {
    let problems = run(survey, objects);
    let [problem] = &problems[..] else { panic!("{problems:#?}") };
    assert_eq!((problem.code, problem.severity), (code, severity), "{problem:#?}");
    problem.clone()
}

#[test]
fn healthy_shop_has_no_problem_during_rolling_update() {
    let lookups = json!({"requests": 50, "outcomes": {"success": 9, "clientError": 40, "routineClientError": 40, "abandoned": 1}});
    let mut survey = shop(&[outbound("cart", lookups)]);
    let unready = json!([{"type": "Ready", "status": "False", "lastTransitionTime": "2026-01-01T11:59:40Z"}]);
    survey.add_pod(with_status("cart", json!({"conditions": unready})), None);
    let mut leaving = pod("cart", 8, "Transparent");
    leaving["metadata"]["deletionTimestamp"] = json!(NOW);
    survey.add_pod(leaving, None);
    survey.pods[3..].iter_mut().for_each(|pod| pod.status = Some(Err("no response".to_owned())));
    let objects = conditions(&[("Programmed", "Unknown", "Pending"), ("MutualTLS", "False", "Permissive")]);
    assert!(run(&survey, &objects).is_empty(), "{:#?}", run(&survey, &objects));
    survey.pods[0].status = None;
    assert!(run(&survey, &objects).is_empty(), "{:#?}", run(&survey, &objects));
}

#[test]
fn bypassed_s3_is_error_unless_another_pod_uses_it() {
    let mut bypassing = pod("job", 7, "Transparent");
    bypassing["spec"]["containers"][1]["env"] =
        json!([{"name": "SIDECAR_S3_BYPASSED", "value": "the reason"}]);
    let mut client = pod("reader", 8, "Transparent");
    client["spec"]["containers"][0]["env"] =
        json!([{"name": "SIDECAR_ADDED_ENV", "value": "AWS_ENDPOINT_URL_S3"}]);
    let mut survey = shop(&[]);
    for (pod, severity) in [(bypassing, Severity::Error), (client, Severity::Warning)] {
        survey.add_pod(pod, Some(&[]));
        let problem = only(&survey, &ClusterObjects::default(), Code::S3CacheUnused, severity);
        assert!(problem.subject == "deploy/job" && problem.detail.contains("the reason"), "{problem:?}");
    }
}

#[test]
fn starting_sidecar_has_problem_only_once_stuck() {
    for (since, is_reported) in [("2026-01-01T11:59:55Z", false), ("2026-01-01T11:50:00Z", true)] {
        let mut survey = shop(&[]);
        let unready = json!([{"type": "Ready", "status": "False", "lastTransitionTime": since}]);
        survey.add_pod(with_status("cart", json!({"conditions": unready})), None);
        let waiting = json!({
            "code": Code::MeshDegraded, "severity": "error", "subject": "mesh", "message": "waiting", "fix": "wait",
        });
        let status = json!({"starting": true, "problems": [waiting]});
        let status = SidecarReport(serde_json::from_value(status).unwrap());
        survey.pods[3].problems = status.problems();
        survey.pods[3].status = Some(Ok(status));
        let problems = run(&survey, &ClusterObjects::default());
        assert_eq!(
            problems.iter().any(|found| found.code == Code::MeshDegraded),
            is_reported,
            "{problems:#?}"
        );
    }
}

#[test]
fn calls_without_listener_are_judged_from_edges() {
    for (outcome, code) in [
        ("abandoned", Code::CallsAbandoned),
        ("clientError", Code::ClientErrors),
        ("refused", Code::ConnectionsRefused),
    ] {
        let mut survey = shop(&[calls(json!({outcome: 30, "success": 10}))]);
        survey.pods[0].status = None;
        let problem = only(&survey, &ClusterObjects::default(), code, Severity::Warning);
        assert_eq!((problem.subject.as_str(), problem.failed_calls), ("svc/cart", 30));
        assert!(problem.detail.starts_with("30 of 40 calls from web "), "{}", problem.detail);
    }
}

#[test]
fn server_errors_name_failing_pod() {
    let mut survey = shop(&[calls(json!({"serverError": 20, "success": 20}))]);
    report(&mut survey, 0, json!([listener_problem("ServerErrors", "listener cart", 20)]));
    let problem = only(&survey, &ClusterObjects::default(), Code::ServerErrors, Severity::Warning);
    assert_eq!(problem.command.unwrap(), "kubectl logs cart-3 --all-containers --tail 50");
    assert_eq!(problem.failed_calls, 20);
}

#[test]
fn listeners_cause_replaces_generic_advice() {
    let refused = outbound("cart", json!({"protocol": "Tcp", "requests": 40, "outcomes": {"refused": 40}}));
    let mut survey = shop(&[refused]);
    report(&mut survey, 0, json!([listener_problem("NoBackends", "listener cart", 40)]));
    let problem = only(&survey, &ClusterObjects::default(), Code::NoBackends, Severity::Error);
    assert_eq!(
        (problem.title.as_str(), problem.fix.as_str()),
        ("Listener cart has no healthy backend", "The fix.")
    );
}

#[test]
fn fault_outside_mesh_is_one_problem_with_sidecars_fix() {
    for protocol in ["Http", "Tcp"] {
        let edge = json!({
            "service": "", "peer": "192.0.2.1", "transport": "Plaintext", "protocol": protocol, "requests": 40,
            "encrypted": 40, "outcomes": {"serverError": 40, "generatedServerError": 40},
        });
        let mut survey = shop(&[outbound("cart", edge)]);
        let mut reported = listener_problem("ConnectionsRefused", "listener api", 40);
        json_patch::merge(
            &mut reported,
            &json!({"service": null, "backend": "192.0.2.1:8080", "listener": "api"}),
        );
        report(&mut survey, 0, json!([reported]));
        let problem = only(&survey, &ClusterObjects::default(), Code::ConnectionsRefused, Severity::Warning);
        assert_eq!((problem.fix.as_str(), problem.failed_calls), ("The fix.", 40));
        assert!(
            problem.detail.contains("listener api") && problem.detail.contains("the cause"),
            "{problem:#?}"
        );
        assert_eq!(merge_edges(&survey)[0].format_security(), "TLS");
    }
}

#[test]
fn throttled_sidecar_of_server_explains_timeouts() {
    let mut survey = shop(&[calls(json!({"abandoned": 40}))]);
    report(&mut survey, 0, json!([listener_problem("CallsAbandoned", "Service shop/cart:80", 40)]));
    report(&mut survey, 1, json!([{"code": "Overloaded", "subject": "the sidecar"}]));
    assert_eq!(
        only(&survey, &ClusterObjects::default(), Code::Overloaded, Severity::Warning).failed_calls,
        40
    );
}

#[test]
fn denial_is_not_blamed_on_credentials() {
    let mut survey = shop(&[calls(json!({"clientError": 40}))]);
    let denied = json!({"requests": 40, "failures": 40, "denied": 40, "outcomes": {"denied": 40}});
    let received = crate::traffic::testing::report(&[inbound("shop/web", "cart", denied)]);
    survey.pods[1].report =
        Some(crds::mesh::MeshReport { mode: crds::settings::MeshMode::Strict, ..received });
    report(&mut survey, 0, json!([listener_problem("ClientErrors", "Service shop/cart:80", 40)]));
    let problem = only(&survey, &ClusterObjects::default(), Code::CallsDenied, Severity::Error);
    assert!(problem.fix.contains("{to: [cart], from: [shop/web]}"), "{}", problem.fix);
    let anonymous = diagnose(&survey, &merge_edges(&survey), None, NOW.parse().unwrap());
    assert!(!anonymous[0].fix.contains("shop/web"), "{anonymous:#?}");
}

#[test]
fn rejected_plaintext_is_error() {
    let mut survey = MeshSurvey::default();
    survey.add_pod(pod("cart", 1, "Transparent"), Some(&[anonymous("10.0.0.2", 8080, "Rejected")]));
    survey.add_pod(pod("legacy", 2, ""), None);
    let problem = only(&survey, &ClusterObjects::default(), Code::PlaintextRejected, Severity::Error);
    assert_eq!((problem.title.as_str(), problem.failed_calls), ("legacy is denied by cart", 10));
}

#[test]
fn only_unmeshed_caller_is_told_to_get_sidecar() {
    for capture in ["", "HostsFile", "Transparent"] {
        let mut survey = MeshSurvey::default();
        survey.add_pod(pod("cart", 1, "Transparent"), Some(&[anonymous("10.0.0.2", 8080, "Rejected")]));
        survey.add_pod(pod("web", 2, capture), None);
        let problem = only(&survey, &ClusterObjects::default(), Code::PlaintextRejected, Severity::Error);
        assert_eq!(problem.fix.contains("a sidecar"), capture != "Transparent", "{}", problem.fix);
    }
}

#[test]
fn kubelet_is_not_told_to_get_sidecar() {
    let mut survey = MeshSurvey::default();
    survey.add_pod(pod("cart", 1, "Transparent"), Some(&[anonymous("10.0.0.254", 8081, "Rejected")]));
    let problem = only(&survey, &ClusterObjects::default(), Code::PlaintextRejected, Severity::Error);
    assert!(problem.fix.contains("sidecar.io/rewrite-probes"), "{}", problem.fix);
}

#[test]
fn killed_sidecar_is_not_blamed_on_firewall() {
    let killed =
        json!({"terminated": {"reason": "OOMKilled", "exitCode": 137, "finishedAt": "2026-01-01T11:59:00Z"}});
    for state in [json!({"waiting": {"reason": "CrashLoopBackOff"}}), json!({"running": {}})] {
        let container = json!({"name": "sidecar", "restartCount": 3, "state": state, "lastState": killed});
        let mut survey = shop(&[]);
        survey.add_pod(with_status("cart", json!({"initContainerStatuses": [container]})), None);
        let reason = "open that port in your firewall".to_owned();
        survey.unreachable.push(UnreachablePod {
            namespace: "shop".to_owned(),
            pod: "cart-9".to_owned(),
            reason,
        });
        survey.explain_silence(NOW.parse().unwrap());
        assert!(survey.unreachable[0].reason.contains("OOMKilled"));
        report(&mut survey, 0, json!([listener_problem("CallsNotDelivered", "listener cart", 7)]));
        let problem = only(
            &survey,
            &conditions(&[("Programmed", "Unknown", "Unreachable")]),
            Code::OutOfMemory,
            Severity::Error,
        );
        assert!(problem.fix.contains("sidecar.io/memory-limit") && problem.failed_calls == 7, "{problem:#?}");
    }
}

#[test]
fn problems_are_ranked_by_failed_calls() {
    let mut survey = shop(&[]);
    let full =
        json!({"code": "StoreFull", "severity": "error", "subject": "the key-value store", "failedCalls": 2});
    report(&mut survey, 0, json!([full, listener_problem("ServerErrors", "listener cart", 5)]));
    report(&mut survey, 1, json!([full]));
    let problems = run(&survey, &conditions(&[("ResolvedRefs", "False", "ServiceNotFound")]));
    let ranked: Vec<_> =
        problems.iter().map(|problem| (problem.title.as_str(), problem.failed_calls)).collect();
    let expected = [
        ("cart is failing", 5),
        ("The key-value store of cart, web is full", 4),
        ("SidecarPolicy shop/mesh is not ready", 0),
    ];
    assert_eq!(ranked, expected);
}

#[test]
fn conditions_give_only_root_cause() {
    let survey = shop(&[]);
    let unresolved =
        conditions(&[("ResolvedRefs", "False", "PortNotFound"), ("Ready", "False", "UnresolvedRefs")]);
    assert!(
        only(&survey, &unresolved, Code::PolicyNotReady, Severity::Error).detail.contains("fix ResolvedRefs")
    );
    only(
        &survey,
        &conditions(&[("Enforced", "False", "TLSBypassed")]),
        Code::PolicyNotReady,
        Severity::Error,
    );
    for condition in
        [("Enforced", "Unknown", "Why"), ("Conflicted", "True", "Shadowed"), ("Effective", "False", "Why")]
    {
        only(&survey, &conditions(&[condition]), Code::PolicyWarning, Severity::Warning);
    }
    only(&survey, &policy(Value::Null), Code::PolicyNotReady, Severity::Error);
}

#[test]
fn lagging_health_condition_yields_to_sidecars() {
    let mut survey = shop(&[]);
    let impaired = conditions(&[("Healthy", "False", "Impaired")]);
    assert!(run(&survey, &impaired).is_empty());
    survey.pods.iter_mut().for_each(|pod| pod.status = None);
    only(&survey, &impaired, Code::PolicyNotReady, Severity::Error);
}

#[test]
fn pods_without_sidecar_are_named() {
    let mut survey = shop(&[]);
    survey.add_pod(pod("old", 7, ""), None);
    let mut objects = conditions(&[("Ready", "True", "Ready")]);
    objects.policies[0].status.as_mut().unwrap().pods.missed = 1;
    let problem = only(&survey, &objects, Code::PodsMissed, Severity::Warning);
    assert_eq!(problem.command.unwrap(), "kubectl rollout restart deploy/old");
    let workload = Peer::clone(&survey.pods[3].workload);
    let objects =
        ClusterObjects { workloads: vec![WorkloadFault::Annotated(workload)], ..Default::default() };
    only(&survey, &objects, Code::MisplacedOptIn, Severity::Error);
}

#[test]
fn restricted_namespace_is_not_told_to_set_redirect() {
    let bypassed =
        json!({"peer": "", "transport": "Bypassed", "protocol": "Tcp", "port": 80, "openConnections": 1});
    let mut survey = shop(&[outbound("cart", bypassed)]);
    survey.pods[0].mesh.why = Some("Pod Security forbids NET_ADMIN".to_owned());
    let problem = only(&survey, &ClusterObjects::default(), Code::RedirectUnavailable, Severity::Warning);
    assert!(problem.fix.contains("node agent"), "{}", problem.fix);
}

#[test]
fn restart_precedes_only_problems_that_it_may_solve() {
    let mut objects = conditions(&[("Ready", "True", "Ready")]);
    objects.policies[0].status.as_mut().unwrap().pods.outdated = 1;
    for (code, expected) in [
        ("CredentialsUnavailable", [Code::PodsOutdated, Code::CredentialsUnavailable]),
        ("NoBackends", [Code::NoBackends, Code::PodsOutdated]),
    ] {
        let mut survey = shop(&[]);
        report(&mut survey, 0, json!([listener_problem(code, "listener s3", 40)]));
        assert_eq!(run(&survey, &objects).iter().map(|problem| problem.code).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn error_in_pod_makes_only_its_policy_unhealthy() {
    let objects = conditions(&[("Ready", "True", "Ready")]);
    let mut survey = shop(&[]);
    report(&mut survey, 0, json!([listener_problem("CredentialsUnavailable", "listener s3", 40)]));
    let problems = run(&survey, &objects);
    assert!(!objects.policies[0].is_healthy(&survey, &problems));
    let other =
        PolicyState { namespace: "shop".to_owned(), name: "other".to_owned(), ..PolicyState::default() };
    assert!(other.is_healthy(&survey, &problems));
}

#[test]
fn past_problems_are_listed_once_and_only_for_an_hour() {
    let now: Timestamp = NOW.parse().unwrap();
    let problem = |name: &str| {
        let subject = Peer { namespace: "shop".to_owned(), name: format!("svc/{name}"), account: None };
        Problem::new(Code::ServerErrors, &subject, "the cause", "the fix")
    };
    let minutes = k8s_openapi::jiff::SignedDuration::from_mins;
    let history = [
        ("old", 70, Some(1)),
        ("twice", 50, None),
        ("twice", 48, Some(2)),
        ("twice", 48, Some(2)),
        ("lost", 30, None),
        ("twice", 13, None),
        ("twice", 10, Some(3)),
        ("current", 5, None),
    ];
    let events = history.map(|(name, age, lasted)| {
        let event = problem(name).to_event(lasted.map(minutes));
        let time = (now - minutes(age)).to_string();
        let event = json!({"metadata": {"namespace": "shop"}, "reason": event.reason, "message": event.note, "eventTime": time});
        serde_json::from_value(event).unwrap()
    });
    let past = past_problems(events.into(), &[problem("current")], now);
    let starts: Vec<_> = past.iter().map(|past| past.message.split(" The cause").next().unwrap()).collect();
    assert_eq!(
        starts,
        ["twice is failing. Ended after 2m.", "lost is failing.", "twice is failing. Ended after 3m."]
    );
}

#[test]
fn past_problem_names_its_workloads() {
    let events = [("Job", "migrate"), ("Deployment", "db")].map(|(kind, name)| {
        let event = json!({
            "metadata": {"namespace": "shop"}, "involvedObject": {"kind": kind, "name": name},
            "reason": "CallsDenied", "message": "default is denied by db.", "eventTime": NOW,
        });
        serde_json::from_value(event).unwrap()
    });
    let past = past_problems(events.into(), &[], NOW.parse().unwrap());
    let messages: Vec<_> = past.iter().map(|past| &past.message).collect();
    assert_eq!(messages, ["default is denied by db. Affected: Deployment db, Job migrate."]);
}

#[test]
fn denied_cache_member_explains_only_missing_members() {
    let no_members = "its group has no members, or none that answers";
    for (denied, cause, expected) in [
        (0, no_members, &[Code::CacheMisses][..]),
        (9, no_members, &[Code::CallsDenied]),
        (9, "each object is read for the first time", &[Code::CallsDenied, Code::CacheMisses]),
    ] {
        let mut survey = shop(&[outbound("cart", json!({"denied": denied, "outcomes": {"denied": denied}}))]);
        let mut policy = crate::traffic::testing::policy(&json!({}));
        policy["spec"]["s3"] = json!({"region": "a"});
        survey.set_policies("shop", &[std::sync::Arc::new(serde_json::from_value(policy).unwrap())]);
        report(&mut survey, 1, json!([{"code": "CacheMisses", "subject": "cache s3", "message": cause}]));
        let problems = diagnose(&survey, &merge_edges(&survey), None, NOW.parse().unwrap());
        assert_eq!(problems.iter().map(|problem| problem.code).collect::<Vec<_>>(), expected);
    }
}
