//! `kubectl sidecar check -f`, mostly without a cluster.

use std::{fs, os::unix::process::CommandExt, process::Command};

use anyhow::{Result, ensure};
use serde_json::json;

use super::{Workstation, pod};

const OPT_IN: &str = "sidecar.io/inject: 'true'";
const CAPTURE_API: &str = "http: [{name: api, service: {name: api, port: 80}}]";

fn deployment(annotations: &str) -> String {
    format!(
        "---\nkind: Deployment\nmetadata: {{name: web}}\nspec: {{template: {{metadata: {{labels: {{app: web}}, \
         annotations: {{{annotations}}}}}, spec: {{containers: [{{name: app, ports: [{{containerPort: 8080}}]}}]}}}}}}\n"
    )
}

fn service(name: &str, port: &str) -> String {
    format!(
        "---\napiVersion: v1\nkind: Service\nmetadata: {{name: {name}}}\n\
         spec: {{selector: {{app: {name}}}, ports: [{{{port}}}]}}\n"
    )
}

fn policy(name: &str, fields: &str) -> String {
    format!(
        "---\napiVersion: sidecar.io/v1alpha1\nkind: SidecarPolicy\nmetadata: {{name: {name}}}\n\
         spec: {{podSelector: {{matchLabels: {{app: web}}}}, {fields}}}\n"
    )
}

/// Returns whether the check passes, and its output.
fn check(files: &str, previous: &str, flags: &[&str]) -> Result<(bool, String)> {
    let directory = tempfile::tempdir()?;
    fs::write(directory.path().join("new.yaml"), files)?;
    fs::write(directory.path().join("old.yaml"), previous)?;
    let output = Command::new(env!("CARGO_BIN_EXE_operator"))
        .arg0("kubectl-sidecar")
        .args(["check", "-f", "new.yaml", "--previous", "old.yaml"])
        .args(flags)
        .env_clear()
        .env("KUBECONFIG", "none")
        .current_dir(&directory)
        .output()?;
    Ok((output.status.success(), String::from_utf8([output.stdout, output.stderr].concat())?))
}

/// The files, those of the previous release, and the start and a part of each line that must be printed.
type Case = (String, String, Vec<(&'static str, &'static str)>);

/// Checks independent cases in one run, because loading the schema takes most of the time.
fn assert_findings(cases: &[Case]) -> Result<()> {
    let place =
        |text: &String, index| text.replace("\nmetadata: {", &format!("\nmetadata: {{namespace: n{index}, "));
    let files: String = cases.iter().enumerate().map(|(index, case)| place(&case.0, index)).collect();
    let previous: String = cases.iter().enumerate().map(|(index, case)| place(&case.1, index)).collect();
    let (_, output) = check(&files, &previous, &[])?;
    for (index, (.., expected)) in cases.iter().enumerate() {
        let lines: Vec<&str> = output.lines().filter(|line| line.contains(&format!(" n{index}/"))).collect();
        for (mark, text) in expected {
            let is_found = lines.iter().any(|line| line.starts_with(mark) && line.contains(text));
            ensure!(is_found, "case {index} lacks {mark} {text:?}:\n{output}");
        }
        let should_fail = expected.iter().any(|(mark, _)| *mark == "BAD");
        ensure!(lines.iter().any(|line| line.starts_with("BAD")) == should_fail, "case {index}:\n{output}");
    }
    Ok(())
}

#[test]
fn policies_that_cannot_work_fail() -> Result<()> {
    let case = |annotations: &str, service: String, fields: &str, mark, text| {
        (deployment(annotations) + &service + &policy("web", fields), String::new(), vec![(mark, text)])
    };
    let guard = "http: [{name: in, service: {name: web, port: 80}, authentication: {apiKeys: {secret: {name: keys}}}}]";
    let same_port = CAPTURE_API.replace("80", "8080");
    let redirected = format!("capture: Redirect, {same_port}");
    let api = |port| service("api", port);
    assert_findings(&[
        case(OPT_IN, api("port: 80"), CAPTURE_API, "ok", "captures api:80"),
        case(
            OPT_IN,
            service("web", "port: 80, targetPort: 8080"),
            guard,
            "BAD",
            "does not protect Service web",
        ),
        case(OPT_IN, api("port: 80, appProtocol: https"), CAPTURE_API, "BAD", "declared as https"),
        case(OPT_IN, api("port: 80, name: tcp-postgresql"), CAPTURE_API, "BAD", "move the listener to tcp"),
        case(OPT_IN, api("port: 80, name: redis-metrics"), CAPTURE_API, "ok", "is valid"),
        case(
            OPT_IN,
            api("port: 80, name: https"),
            &CAPTURE_API.replace("http", "tcp"),
            "ok",
            "captures api:80",
        ),
        case("", api("port: 80"), CAPTURE_API, "BAD", "annotate the pod template"),
        case("sidecar.io/inject: 'false'", api("port: 80"), CAPTURE_API, "note", "not injected"),
        case(OPT_IN, api("port: 8080"), &same_port, "BAD", "capture: Redirect"),
        case(OPT_IN, api("port: 8080"), &redirected, "ok", "captures api:8080"),
        case(
            OPT_IN,
            service("web", "port: 8080"),
            &same_port.replace("api", "web"),
            "note",
            "called directly",
        ),
    ])
}

#[test]
fn errors_hide_passwords_in_urls() -> Result<()> {
    let url = "'http://user:hunter2@api:80'";
    let backends = [
        url.to_owned(),
        format!("[{url}]"),
        format!("{{service: {{name: {url}}}}}"),
        format!("{{addresses: [{url}]}}"),
    ];
    let to_policy = |(index, backend)| {
        policy(&format!("p{index}"), &format!("http: [{{name: a, port: 9000, backends: [{backend}]}}]"))
    };
    let files: String = backends.iter().enumerate().map(to_policy).collect();
    let (_, output) = check(&files, "", &[])?;
    ensure!(output.matches("REDACTED@api").count() >= 4 && !output.contains("hunter2"), "{output}");
    Ok(())
}

#[test]
fn invalid_policy_gets_all_schema_errors_and_no_prediction() -> Result<()> {
    let invalid = policy("web", "priorty: 1, kv: {maxSize: lots}, injection: {drainTimeout: soon}");
    let pinned = deployment(&format!("{OPT_IN}, sidecar.io/policy: web"));
    let (passed, output) = check(&(pinned + &invalid + &policy("other", "kv: {}")), "", &[])?;
    for text in
        ["spec.priorty", "spec.kv.maxSize", "spec.injection.drainTimeout", "workloads are not checked"]
    {
        ensure!(output.matches(text).count() == 1, "{text}: {output}");
    }
    ensure!(!passed && !output.contains("Deployment web") && !output.contains("--allow"), "{output}");
    Ok(())
}

#[test]
fn misspelled_kind_fails() -> Result<()> {
    for kind in ["SidecarPolicies", "sidecarpolicy"] {
        let (passed, output) = check(&policy("web", "kv: {}").replace("SidecarPolicy", kind), "", &[])?;
        ensure!(!passed && output.contains("did you mean SidecarPolicy?"), "{output}");
    }
    Ok(())
}

#[test]
fn mesh_is_checked_for_pods_that_would_get_it() -> Result<()> {
    let release = |pinned: &str| {
        deployment(&format!("{OPT_IN}, sidecar.io/policy: {pinned}"))
            + &service("web", "port: 8080").replace("{selector", "{type: LoadBalancer, selector")
            + &policy("v1", "kv: {}, mesh: {}").replace("app: web", "pinned: only")
            + &policy("v2", "kv: {}, mesh: {mode: Strict}").replace("app: web", "pinned: only")
    };
    assert_findings(&[
        (release("v1"), String::new(), vec![("ok", "v2 is valid")]),
        (release("v2"), String::new(), vec![("BAD", "add 8080 to mesh.open")]),
    ])
}

#[test]
fn edits_are_compared_with_previous_release() -> Result<()> {
    const BUCKET: &str = "kv: {snapshotBucket: {name: backups, credentialsSecret: {name: store}}}";
    let scaled_to_zero = |fields: &str| {
        deployment(OPT_IN).replace("spec: {template", "spec: {replicas: 0, template") + &policy("web", fields)
    };
    let release =
        |name: &str, fields: &str| deployment(OPT_IN) + &service("api", "port: 80") + &policy(name, fields);
    let edit = |old: &str, new: &str, expected| (release("web", new), release("web", old), expected);
    let pinned =
        |name: &str| deployment(&format!("{OPT_IN}, sidecar.io/policy: {name}")) + &policy(name, "kv: {}");
    let routes = |routes: &str| CAPTURE_API.replace("}}]", &format!("}}, routes: [{routes}]}}]"));
    let route = |path: &str| routes(&format!("{{name: a, matches: [{{path: {{value: {path}}}}}]}}"));
    let local = |port: u16, tls: &str| {
        format!(
            "http: [{{name: a, port: {port}, sites: [{{name: a, {tls} backends: [{{addresses: ['10.0.0.1:80']}}]}}]}}]"
        )
    };
    assert_findings(&[
        edit(CAPTURE_API, &route("/a"), vec![("BAD", "loses its catch-all route")]),
        edit(CAPTURE_API, &routes("{name: a}"), vec![("ok", "applies at once: http listener api (routes)")]),
        edit(&route("/a/b"), &route("/a"), vec![("ok", "applies at once")]),
        edit(&route("/ab"), &route("/a"), vec![("BAD", "no longer routes all requests for /ab")]),
        edit(&local(9000, ""), &local(9001, ""), vec![("BAD", "stops serving 127.0.0.1 port 9000")]),
        edit(&local(9000, ""), &local(9000, "tls: {},"), vec![("BAD", "turns TLS on")]),
        edit(
            "kv: {}",
            &format!("kv: {{}}, {CAPTURE_API}"),
            vec![("note", "needs a restart: what is captured"), ("ok", "keeps the data")],
        ),
        (
            release("web", &format!("kv: {{}}, {CAPTURE_API}"))
                .replace("spec: {template", "spec: {strategy: {type: Recreate}, template"),
            release("web", "kv: {}"),
            vec![("BAD", "an update stops all pods first")],
        ),
        (scaled_to_zero("kv: {}"), release("web", "kv: {}"), vec![("BAD", "all its pods would stop")]),
        (scaled_to_zero(BUCKET), release("web", "kv: {}"), vec![("BAD", "first roll out kv.snapshotBucket")]),
        (scaled_to_zero(BUCKET), release("web", BUCKET), vec![("ok", "injected by policy web")]),
        (scaled_to_zero("kv: {}"), scaled_to_zero("kv: {}"), vec![("ok", "injected by policy web")]),
        (
            deployment("").replace("name: web", "name: other"),
            release("web", "kv: {}"),
            vec![("BAD", "all its pods would stop")],
        ),
        edit("kv: {}", "kv: {maxSize: 8Mi}", vec![("BAD", "kv.maxSize falls from 64Mi to 8Mi")]),
        edit("kv: {}", CAPTURE_API, vec![("BAD", "would lose the data of store web")]),
        (release("shop", "kv: {}"), release("web", "kv: {}"), vec![("BAD", "`kv.name: web`")]),
        (release("shop", "kv: {name: web}"), release("web", "kv: {}"), vec![("ok", "keeps the data")]),
        (
            pinned("v2") + &policy("v1", "kv: {}"),
            pinned("v1"),
            vec![
                ("note", "rolls out with the pod template: policy v2 replaces v1"),
                ("BAD", "`kv.name: v1`"),
            ],
        ),
        (pinned("v1") + &policy("v2", "priority: 9"), pinned("v1"), vec![("ok", "injected by policy v1")]),
        (policy("web", "priority: 1"), policy("web", "kv: {}"), vec![("BAD", "would lose the data")]),
    ])
}

#[test]
fn intended_effect_can_be_allowed() -> Result<()> {
    let [old, new] =
        ["kv: {}", "kv: {maxSize: 8Mi}"].map(|fields| deployment(OPT_IN) + &policy("web", fields));
    let (passed, output) = check(&new, &old, &["--allow", "outage"])?;
    ensure!(!passed && output.contains("pass --allow data-loss"), "{output}");
    let (passed, output) = check(&new, &old, &["--allow", "outage,data-loss"])?;
    ensure!(passed && output.contains("warn  Deployment web: kv.maxSize falls"), "{output}");
    Ok(())
}

#[test]
fn omitted_replicas_are_one_unless_autoscaled() -> Result<()> {
    let case = |target: &str, expected| {
        let workload = deployment(OPT_IN).replace("Deployment", "StatefulSet");
        let objects = format!(
            "{workload}---\nkind: HorizontalPodAutoscaler\nmetadata: {{name: a}}\n\
             spec: {{minReplicas: 2, scaleTargetRef: {{kind: StatefulSet, name: {target}}}}}\n"
        );
        let release = |fields| objects.clone() + &policy("web", fields);
        (release("kv: {}, injection: {image: other}"), release("kv: {}"), vec![expected])
    };
    assert_findings(&[case("web", ("ok", "keeps the data")), case("api", ("BAD", "stops all pods first"))])
}

#[tokio::test]
async fn omitted_replicas_are_those_in_cluster() -> Result<()> {
    let workstation = Workstation::new().await?;
    let labels = json!({"app": "web"});
    workstation.create(&[
        serde_yaml::from_str(&policy("web", "kv: {}"))?,
        json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "web"},
            "spec": {"replicas": 3, "selector": {"matchLabels": labels}, "template": pod(&json!({"labels": labels}))},
        }),
        pod(&json!({
            "name": "web-0", "labels": labels, "annotations": {"sidecar.io/injected-policy": "web"},
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "web", "uid": "a", "controller": true}],
        })),
    ])?;
    let workload = deployment(OPT_IN).replace("Deployment", "StatefulSet");
    fs::write(workstation.path("new.yaml"), workload + &policy("web", "kv: {}, injection: {image: other}"))?;
    let output = workstation.kubectl("sidecar check -n $NS -f new.yaml")?;
    ensure!(output.succeeded && output.stdout.contains("keeps the data"), "{output:?}");
    Ok(())
}

fn job(annotations: &str, account: &str, variables: &str) -> String {
    format!(
        "---\nkind: ConfigMap\nmetadata: {{name: settings}}\ndata: {{{variables}}}\n---\nkind: Job\nmetadata: {{name: migrate}}\n\
         spec: {{template: {{metadata: {{annotations: {{{annotations}}}}}, spec: {{serviceAccountName: {account}, \
         containers: [{{name: app, envFrom: [{{configMapRef: {{name: settings}}}}]}}]}}}}}}\n"
    )
}

#[test]
fn calls_to_loopback_need_their_server() -> Result<()> {
    let local = "tcp: [{name: db, port: 5432, backends: [{addresses: ['10.0.0.1:5432']}]}]";
    let case = |pinned: &str, variables: &str, expected| {
        let annotations =
            if pinned.is_empty() { String::new() } else { format!("{OPT_IN}, sidecar.io/policy: {pinned}") };
        let policies = policy("web", &format!("kv: {{redis: {{}}}}, {local}"))
            + &policy("setup", local).replace("app: web", "a: b");
        (
            deployment(OPT_IN) + &policies + &job(&annotations, "default", variables),
            String::new(),
            vec![expected],
        )
    };
    let store = "REDIS_URL: 'redis://127.0.0.1:6379/0'";
    assert_findings(&[
        case("web", store, ("ok", "migrate: injected")),
        case(
            "",
            store,
            ("BAD", "REDIS_URL names the store of policy web at port 6379, but these pods get no sidecar"),
        ),
        case("setup", store, ("BAD", "a policy without it")),
        case("setup", "CACHE: 'redis://localhost'", ("BAD", "CACHE names the store")),
        case("setup", "KV_HOST: localhost, KV_PORT: '7070'", ("BAD", "KV_HOST names the store")),
        case("", "DB: 'postgres://127.0.0.1/a'", ("BAD", "DB names listener db")),
        case(
            "setup",
            "DB: 'postgres://127.0.0.1/a', LISTEN: '127.0.0.1:7070', A: 'http://localhost:81'",
            ("ok", "migrate: injected"),
        ),
    ])
}

#[test]
fn visible_calls_need_a_rule() -> Result<()> {
    let mesh = policy(
        "mesh",
        "mesh: {mode: Strict, default: Deny, allow: [{to: [default], from: [./admitted], ports: [8080]}]}",
    )
    .replace("matchLabels: {app: web}", "");
    let setup =
        policy("setup", "tcp: [{name: db, service: {name: web, port: 80}}]").replace("app: web", "a: b");
    let servers = deployment(OPT_IN) + &service("web", "port: 80, targetPort: 8080") + &mesh + &setup;
    let case = |annotations: &str, account, variables, expected| {
        (servers.clone() + &job(annotations, account, variables), String::new(), vec![expected])
    };
    let pinned = format!("{OPT_IN}, sidecar.io/policy: setup");
    assert_findings(&[
        case(OPT_IN, "admitted", "URL: 'http://web/'", ("ok", "migrate: injected")),
        case(OPT_IN, "other", "URL: 'http://web/'", ("BAD", "/other]}` to mesh.allow")),
        case(OPT_IN, "other", "", ("ok", "migrate: injected")),
        case(&pinned, "other", "", ("BAD", "listener db names Service")),
        (
            servers.replace("a: b", "") + &job(OPT_IN, "other", ""),
            String::new(),
            vec![("warn", "listener db names Service")],
        ),
        case("", "admitted", "URL: 'http://web/'", ("BAD", "mesh these pods")),
    ])
}

#[test]
fn revoked_access_is_named() -> Result<()> {
    let edit = |old: &str, new: &str, expected| {
        let release =
            |rules| deployment(OPT_IN) + &policy("web", &format!("mesh: {{mode: Strict, {rules}}}"));
        (release(new), release(old), vec![expected])
    };
    let rule = |fields: &str| format!("allow: [{{to: [default], {fields}}}]");
    assert_findings(&[
        edit(&rule("from: [a/b, a/c]"), &rule("from: [a/c]"), ("warn", "such as from a/b")),
        edit(&rule("from: [a/b]"), &rule("from: [a/b], ports: [80]"), ("warn", "such as from a/b")),
        edit(&rule("networks: [10.0.0.0/8]"), &rule("from: [a/b]"), ("warn", "such as from 10.0.0.0/8")),
        edit("open: [{ports: [8080]}]", "default: Allow", ("warn", "unmeshed callers to port 8080")),
        edit("default: Allow", "default: Deny", ("warn", "the callers that no rule names")),
    ])?;
    let (files, previous, _) = edit(&rule("from: [a/b], ports: [80]"), &rule("from: [a/*]"), ("", ""));
    let (_, output) = check(&files, &previous, &[])?;
    ensure!(output.contains("applies at once") && !output.contains("would deny"), "{output}");
    Ok(())
}

#[test]
fn unreadable_object_is_named_without_its_value() -> Result<()> {
    let config_map = "---\nkind: ConfigMap\nmetadata: {name: keys}\ndata: {PIN: 271828, EMPTY: null}\n";
    let knative =
        "---\napiVersion: serving.knative.dev/v1\nkind: Service\nmetadata: {name: other}\nspec: {ports: 1}\n";
    let files = service("api", "port: '80'") + config_map + knative + &policy("web", CAPTURE_API);
    let (passed, output) = check(&files, "", &[])?;
    for text in ["new.yaml:5: Service api: spec.ports[0].port", "without quotes", "ConfigMap keys: data.PIN"]
    {
        ensure!(output.contains(text), "{text}: {output}");
    }
    ensure!(!passed && output.lines().count() == 2 && !output.contains("271828"), "{output}");
    Ok(())
}
