use std::convert::Infallible;

use clap::Parser;
use crds::policy::MeshSpec;
use hyper::{Request, Response, StatusCode};
use kube::{Client, client::Body};
use operator_diagnosis::traffic::testing::*;
use serde_json::{Value, json};

use super::*;
use crate::{PluginCli, PluginCommand};

/// A cluster in which `web` calls `voting` and the unmeshed `db`, and an ingress controller calls `web`.
fn mock_response(path: &str, query: &str) -> (StatusCode, Value) {
    let list = |items: &[Value]| json!({"metadata": {}, "items": items});
    let mut web = pod("web", 1, "HostsFile");
    web["metadata"]["annotations"]["sidecar.io/not-captured"] =
        json!(r#"[{"name":"mail:8080","reason":"PortInUse","why":"container app uses port 8080 too"}]"#);
    let votes = json!({
        "requests": 60, "failures": 9, "openConnections": 1, "outcomes": {"serverError": 9}, "fineLatency": [0, 0, 0, 24, 36], "failedMethods": {"/Voting/VoteDoughnut": 9},
    });
    let body = match path.rsplit("/namespaces/shop/").next().unwrap() {
        "/api/v1/pods" if query.contains("10.0.0.9") => {
            let mut ingress = pod("nginx", 9, "");
            ingress["metadata"]["namespace"] = json!("ingress");
            list(&[ingress])
        }
        "pods" if query.contains("app%3Dvoting") => list(&[pod("voting", 2, "HostsFile")]),
        "pods" | "/api/v1/pods" => {
            list(&[web, pod("voting", 2, "HostsFile"), pod("db", 3, ""), pod("hidden", 4, "HostsFile")])
        }
        "services" | "/api/v1/services" => list(&["db", "hidden", "voting", "web"].map(service)),
        "endpointslices" => list(&["db", "hidden", "voting", "web"].map(|name| {
            json!({
                "metadata": {"namespace": "shop", "labels": {"kubernetes.io/service-name": name}},
                "endpoints": [{"addresses": [], "conditions": {"ready": name != "hidden"}}],
            })
        })),
        "services/db" => service("db"),
        "deployments/voting" => {
            json!({"metadata": {}, "spec": {"selector": {"matchLabels": {"app": "voting"}}}})
        }
        "sidecarpolicies" => list(&[policy(&json!({"allow": [{"to": ["voting"], "from": []}]}))]),
        "pods/web-1:15470/proxy/mesh" => json!(report(&[
            outbound("voting", votes),
            outbound("db", json!({"peer": "", "transport": "Refused", "protocol": "Tcp", "requests": 2})),
            bypassing("10.0.0.9", 8080),
        ])),
        "pods/voting-2:15470/proxy/mesh" => {
            json!(report(&[inbound("shop/web", "voting", json!({"requests": 58, "denied": 58}))]))
        }
        "pods/hidden-4:15470/proxy/mesh" => return (StatusCode::FORBIDDEN, Value::Null),
        path if path.contains("/namespaces/empty/") => list(&[]),
        _ => return (StatusCode::NOT_FOUND, json!({"kind": "Status", "code": 404, "reason": "NotFound"})),
    };
    (StatusCode::OK, body)
}

/// Runs a command and returns its output and its notes.
async fn run(line: &str) -> Result<(String, String), TrafficError> {
    let server = tower::service_fn(async |request: Request<Body>| {
        let (status, body) = mock_response(request.uri().path(), request.uri().query().unwrap_or_default());
        let response = Response::builder().status(status).body(Body::from(body.to_string().into_bytes()));
        Ok::<_, Infallible>(response.unwrap())
    });
    let cli = PluginCli::parse_from(["kubectl-sidecar"].into_iter().chain(line.split(' ')));
    let namespace = cli.connection.namespace().unwrap_or("shop").to_owned();
    let connection = Connection { client: Client::new(server, "shop"), namespace };
    let mut out = Vec::new();
    let mut notes = Vec::new();
    match cli.command {
        PluginCommand::Stat(args) => {
            stat::print_stat(&args, &connection, "", None, &mut out, &mut notes).await?
        }
        PluginCommand::Edges(args) => {
            edges::print_edges(&args, &connection, "", None, &mut out, &mut notes).await?
        }
        command => panic!("{command:?}"),
    }
    Ok((String::from_utf8(out).unwrap(), String::from_utf8(notes).unwrap()))
}

async fn run_json(line: &str) -> Value {
    serde_json::from_str(&run(&format!("{line} -o json")).await.unwrap().0).unwrap()
}

#[tokio::test]
async fn stat_shows_failing_method() {
    let (out, notes) = run("stat").await.unwrap();
    let expected = "\
SERVICE  MESHED  SUCCESS       ERRORS  RPS  P50    P95    P99    TCP  DENIED  FAILING METHODS
db       0/1     opened        -       -    -      -      -      0    0       -
hidden   1/1     no endpoints  -       -    -      -      -      0    0       -
voting   1/1     85.00%        5xx=9   1.0  1.9ms  2.0ms  2.0ms  1    (58)    /Voting/VoteDoughnut (9)
web      1/1     -             -       -    -      -      -      1    0       -
";
    assert_eq!(out, expected);
    assert!(
        notes.starts_with("warning: no report from shop/hidden-4: ") && notes.contains("localMetrics"),
        "{notes}"
    );
    assert!(
        notes.contains("plaintext is only sampled in deploy/hidden, deploy/voting, deploy/web"),
        "{notes}"
    );
    assert!(notes.contains("warn  [shop] voting is failing. 9 of 60 calls from web failed"), "{notes}");
    assert!(run("stat -A").await.unwrap().0.contains("\nshop/voting  1/1"));
    let stat = run_json("stat").await;
    assert_eq!(stat["items"][2]["successRate"], 0.85, "{stat}");
    assert_eq!(stat["unreachable"][0]["pod"], "hidden-4");
}

#[tokio::test]
async fn edges_name_plaintext_and_uncaptured_calls() {
    let expected = "\
FROM                  TO             SERVICE  PORT  SECURITY                   RPS  SUCCESS  ERRORS  DENIED  IN STRICT
ingress/deploy/nginx  deploy/web     web      8080  plain (bypassed)           -    -        -       0       works
deploy/web            deploy/db      db       8080  plain (server not meshed)  -    opened   -       0       fails
deploy/web            deploy/voting  voting   8080  mTLS                       1.0  85.00%   5xx=9   (58)    fails

These calls bypass the sidecar whenever they are made:
FROM        NAME       REASON
deploy/web  mail:8080  container app uses port 8080 too
";
    assert_eq!(run("edges").await.unwrap().0, expected);
    let edges = run_json("edges").await;
    assert_eq!(edges["items"][0]["fromPods"], json!(["nginx-9"]), "{edges}");
    assert_eq!(edges["notCaptured"][0]["reason"], "PortInUse");
}

#[tokio::test]
async fn target_narrows_traffic() {
    for (target, service, requests) in [("deploy/voting", "voting", 58), ("svc/db", "db", 0)] {
        let edges = run_json(&format!("edges {target}")).await;
        assert_eq!(edges["items"].as_array().unwrap().len(), 1, "{edges}");
        assert_eq!(edges["items"][0]["from"]["name"], "deploy/web");
        assert_eq!(edges["items"][0]["requests"], requests);
        assert_eq!(edges["notCaptured"], json!([]));
        let stat = run_json(&format!("stat {target}")).await;
        assert_eq!((&stat["items"][0]["service"], &stat["items"][1]), (&json!(service), &Value::Null));
    }
}

#[tokio::test]
async fn errors_name_cause() {
    for (line, expected) in [
        ("stat -n empty", "namespace empty has no meshed pod"),
        ("edges svc/absent", "Service \"absent\" not found"),
        ("edges svc/db -A", "svc/db is in a single namespace"),
        ("edges svc/db -o allow", "no calls to meshed pods"),
    ] {
        let error = run(line).await.unwrap_err().to_string();
        assert!(error.starts_with(expected), "{line}: {error}");
    }
    assert_eq!(run_json("edges -n empty").await["items"], json!([]));
}

fn parse_patch(text: &str) -> MeshSpec {
    serde_json::from_value(serde_yaml::from_str::<Value>(text).unwrap()["spec"]["mesh"].take()).unwrap()
}

#[tokio::test]
async fn allow_rules_admit_only_calls_seen() {
    let (out, _) = run("edges -o allow").await.unwrap();
    let expected = json!([
        {"to": ["voting"], "from": ["shop/web"], "ports": [8080]},
        {"to": ["web"], "from": ["ingress/nginx"], "ports": [8080]},
    ]);
    assert_eq!(json!(parse_patch(&out).access.allow), expected, "{out}");
    assert!(
        out.contains("# The call from deploy/web to deploy/voting:8080 is denied by the current"),
        "{out}"
    );
}

#[test]
fn allow_rules_respect_schema_limits() {
    let callers =
        (0..100).map(|number| format!("bank/teller-{number}")).chain(["bank/*".into(), "a b".into()]);
    let received: Vec<Value> = callers.map(|caller| inbound(&caller, "no", json!({"requests": 1}))).collect();
    let mut survey = MeshSurvey::default();
    survey.add_pod(pod("no", 1, "HostsFile"), Some(&received));
    let edges = merge_edges(&survey);
    let view = TrafficView {
        home: None,
        scope: String::new(),
        selection: Selection::Everything,
        survey,
        edges,
        problems: Vec::new(),
    };
    let mut out = Vec::new();
    allow::print_rules(&view, &mut out).unwrap();
    let out = String::from_utf8(out).unwrap();
    let sizes: Vec<usize> = parse_patch(&out).access.allow.iter().map(|rule| rule.from.len()).collect();
    assert_eq!(sizes, [64, 36]);
    assert!(parse_patch(&out).access.allows_downgrade(), "the patch must be a dry run: {out}");
    assert!(out.contains("to: [\"no\"]"), "{out}");
}

#[test]
fn allow_rules_admit_health_port_only_for_callers() {
    let mut survey = MeshSurvey::default();
    survey.add_pod(pod("cart", 1, "HostsFile"), Some(&[inbound("shop/web", "cart", json!({"requests": 1}))]));
    let checks = ["shop/web", "shop/idle"].map(|caller| inbound(caller, "cart", json!({"port": 8081})));
    survey.pods[0].report.as_mut().unwrap().health_checks = serde_json::from_value(json!(checks)).unwrap();
    let edges = merge_edges(&survey);
    let view = TrafficView {
        home: None,
        scope: String::new(),
        selection: Selection::Everything,
        survey,
        edges,
        problems: Vec::new(),
    };
    let mut out = Vec::new();
    allow::print_rules(&view, &mut out).unwrap();
    let rules = parse_patch(&String::from_utf8(out).unwrap()).access.allow;
    assert_eq!(json!(rules), json!([{"to": ["cart"], "from": ["shop/web"], "ports": [8080, 8081]}]));
}

#[test]
fn allow_rules_do_not_widen_existing_ones() {
    let mut survey = MeshSurvey::default();
    let received = [
        inbound("shop/web", "cart", json!({"requests": 2, "denied": 1})),
        anonymous("10.0.0.2", 8080, "Rejected"),
    ];
    survey.add_pod(pod("cart", 1, "Transparent"), Some(&received));
    survey.add_pod(pod("stranger", 2, ""), None);
    let requests = json!({"to": ["cart"], "from": ["./web"], "requests": [{"method": "GET"}]});
    let networks = json!({"to": ["web"], "from": [], "networks": ["10.8.0.0/16"], "ports": ["http"]});
    survey.set_mesh(&json!({"allow": [requests, networks, {"to": ["idle"], "from": ["./*"]}]}));
    let edges = merge_edges(&survey);
    let view = TrafficView {
        home: None,
        scope: String::new(),
        selection: Selection::Everything,
        survey,
        edges,
        problems: Vec::new(),
    };
    let mut out = Vec::new();
    allow::print_rules(&view, &mut out).unwrap();
    let out = String::from_utf8(out).unwrap();
    assert_eq!(
        json!(parse_patch(&out).access.allow),
        json!([requests, networks, {"to": ["idle"], "from": []}])
    );
    assert_eq!(parse_patch(&out).access.written_mode, None, "enforced rules must stay enforced");
    assert!(out.contains("does not always match `requests`") && out.contains("# Replaces the rule"), "{out}");
}
