//! A setting that has no effect gets the same warning from the sidecar, the plugin and the policy's status.

use std::{collections::BTreeSet, fs, os::unix::process::CommandExt, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use crds::policy::{SidecarPolicy, conditions::EFFECTIVE};
use e2e::Cluster;
use kube::Api;
use regex::Regex;
use serde_json::{Value, json};
use testkit::eventually;
use validation::Validator;

use crate::support::{WAIT_TIMEOUT, cluster_with_controller};

const CRATE_DIR: &str = env!("CARGO_MANIFEST_DIR");
const NO_CLUSTER: &str = "/dev/null";

struct Case {
    spec: Value,
    /// The paths of the fields with a warning.
    expected: BTreeSet<String>,
}

/// Returns the cases of these groups in the table.
fn load_cases(groups: &[&str]) -> Result<Vec<Case>> {
    let text = fs::read_to_string(format!("{CRATE_DIR}/tests/apiserver/ineffective_settings/cases.yaml"))?;
    let table: Value = serde_yaml::from_str(&text)?;
    let mut cases = Vec::new();
    for group in groups {
        for (part, rows) in table[group].as_object().context("no such group")? {
            for (fields, settings) in serde_json::from_value::<Vec<(String, Value)>>(rows.clone())? {
                let (prefix, spec) = complete(part, settings);
                let expected = fields.split_whitespace().map(|field| format!("{prefix}{field}")).collect();
                cases.push(Case { spec, expected });
            }
        }
    }
    Ok(cases)
}

/// Returns the path of `part`, and a spec that has `settings` there.
fn complete(part: &str, settings: Value) -> (String, Value) {
    let backends = json!([{"addresses": ["10.0.0.1:80"]}]);
    let site = json!({"name": "main", "backends": backends});
    let with_required = |mut required: Value| {
        for (name, value) in settings.as_object().into_iter().flatten() {
            required[name] = value.clone();
        }
        required
    };
    let in_http = |path, listener| (format!("http[0].{path}."), complete("http", listener).1);
    let listener = match part {
        "spec" => return (String::new(), settings),
        "site" => return in_http("sites[0]", json!({"sites": [with_required(site)]})),
        "route" => return in_http("routes[0]", json!({"routes": [with_required(json!({"name": "r"}))]})),
        "auth" => return in_http("authentication", json!({"authentication": settings})),
        "tcp" | "udp" if settings["sites"].is_null() => {
            json!({"name": "a", "port": 9000, "backends": backends})
        }
        _ => json!({"name": "a", "port": 9000, "sites": [site]}),
    };
    (format!("{part}[0]."), json!({part: [with_required(listener)]}))
}

fn policy(name: &str, spec: &Value) -> String {
    json!({"apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy", "metadata": {"name": name}, "spec": spec}).to_string()
}

fn warned_fields(text: &str) -> Result<BTreeSet<String>> {
    Ok(Regex::new(r"spec\.(\S+): ")?.captures_iter(text).map(|found| found[1].to_owned()).collect())
}

/// Runs `kubectl sidecar check` and returns its output.
fn check(kubeconfig: impl AsRef<Path>, arguments: &[&str]) -> Result<String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_operator"));
    command.arg0("kubectl-sidecar").arg("check").args(arguments).env("KUBECONFIG", kubeconfig.as_ref());
    let output = command.env_remove("KUBERNETES_SERVICE_HOST").output()?;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

fn check_manifest(kubeconfig: impl AsRef<Path>, namespace: &str, manifest: &str) -> Result<String> {
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, manifest)?;
    check(kubeconfig, &["-n", namespace, "-f", &file.path().to_string_lossy()])
}

async fn wait_for_warnings(
    policies: &Api<SidecarPolicy>,
    name: &str,
    expected: &BTreeSet<String>,
) -> Result<()> {
    eventually(WAIT_TIMEOUT, "the status has the warnings", async || {
        let conditions = policies.get(name).await?.status.context("no status")?.conditions;
        let effective = conditions.iter().find(|condition| condition.type_ == EFFECTIVE);
        let fields = warned_fields(effective.map_or("", |condition| &condition.message))?;
        ensure!(fields == *expected, "{name}: expected {expected:?} in {conditions:?}");
        Ok(Some(()))
    })
    .await
}

#[test]
fn configuration_file_is_accepted_with_warnings() -> Result<()> {
    let validator = Validator::new(([127, 0, 0, 1], 15470).into());
    for Case { spec, expected } in load_cases(&["both", "file"])? {
        let loaded = validator.validate(spec.to_string().as_bytes());
        let warnings = loaded.unwrap_or_else(|error| panic!("{spec}: {error:?}")).warnings;
        assert_eq!(BTreeSet::from_iter(warnings.into_iter().map(|warning| warning.path)), expected, "{spec}");
    }
    Ok(())
}

#[test]
fn proposed_policy_is_accepted_with_warnings() -> Result<()> {
    // Evaluating the CEL rules is slow, so the shared cases are left to the test of the status.
    let cases = load_cases(&["policy"])?;
    let mut manifests = String::new();
    for (index, case) in cases.iter().enumerate() {
        // Separate namespaces keep the policies from affecting each other's warnings.
        let mut manifest: Value = serde_json::from_str(&policy("a", &case.spec))?;
        manifest["metadata"]["namespace"] = format!("case-{index}").into();
        manifests.push_str(&manifest.to_string());
    }
    let output = check_manifest(NO_CLUSTER, "shop", &manifests)?;
    for (index, Case { spec, expected }) in cases.iter().enumerate() {
        let title = format!("SidecarPolicy case-{index}/a");
        let findings = output.split_inclusive('\n').filter(|line| line.contains(&title)).collect::<String>();
        ensure!(
            findings.contains("is valid") && warned_fields(&findings)? == *expected,
            "{title}: {spec}: {output}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn template_error_in_loop_fails_check_but_keeps_policy_valid() -> Result<()> {
    let text = "{% for name in members %}{{ typo }}{% endfor %}";
    let item =
        json!({"path": "a", "template": {"text": text, "values": [{"name": "members", "prefix": "/m/"}]}});
    let manifest = policy("a", &json!({"kv": {}, "files": {"mountPath": "/config", "items": [item]}}));
    let output = check_manifest(NO_CLUSTER, "shop", &manifest)?;
    ensure!(output.contains("typo is undefined") && !output.contains("is valid"), "{output}");

    let (server, client) = cluster_with_controller().await?;
    let namespace = server.create_namespace("template-loop").await?;
    let policies: Api<SidecarPolicy> = Api::namespaced(client, &namespace);
    policies.create(&Default::default(), &serde_json::from_str(&manifest)?).await?;
    wait_for_warnings(&policies, "a", &["files.items[0].template.text".to_owned()].into()).await?;
    let conditions = policies.get("a").await?.status.context("no status")?.conditions;
    let mentions = conditions.iter().filter(|condition| condition.message.contains("typo"));
    ensure!(mentions.count() == 1, "{conditions:?}");
    Ok(())
}

#[test]
fn examples_have_no_warnings() -> Result<()> {
    let mut valid = 0;
    for entry in fs::read_dir(format!("{CRATE_DIR}/../deploy/examples"))? {
        let path = entry?.path().display().to_string();
        if path.ends_with(".yaml") {
            let output = check(NO_CLUSTER, &["-f", &path])?;
            ensure!(warned_fields(&output)?.is_empty(), "{path}: {output}");
            valid += output.matches("is valid").count();
        }
    }
    ensure!(valid > 10, "{valid}");
    Ok(())
}

#[tokio::test]
async fn status_and_live_check_report_warnings() -> Result<()> {
    // A mesh gets the hosts file only if the namespace's other meshes ask for it too.
    let (alone, others): (Vec<_>, Vec<_>) =
        load_cases(&["both", "policy"])?.into_iter().partition(|case| case.spec["capture"] == "HostsFile");
    for cases in alone.chunks(1).chain([&others[..]]) {
        check_warnings_in_one_namespace(cases).await?;
    }
    Ok(())
}

async fn check_warnings_in_one_namespace(cases: &[Case]) -> Result<()> {
    let (server, client) = cluster_with_controller().await?;
    let cluster = Cluster::for_api_server(server).await?;
    let namespace = server.create_namespace("ineffective").await?;
    let policies = Api::namespaced(client, &namespace);
    let named = || cases.iter().enumerate().map(|(index, case)| (format!("case-{index}"), case));
    let manifests: Vec<String> = named().map(|(name, case)| policy(&name, &case.spec)).collect();
    cluster
        .kubectl(&["-n", &namespace, "create", "-f", "-"], &manifests.join("\n"))
        .await?
        .require_success()?;
    for (name, case) in named() {
        wait_for_warnings(&policies, &name, &case.expected).await?;
    }
    let output = check(server.kubeconfig(), &["-n", &namespace])?;
    for (name, case) in named() {
        let line = output
            .lines()
            .find(|line| line.contains(&format!("/{name} needs")) && line.contains("IneffectiveSetting"));
        assert_eq!(warned_fields(line.unwrap_or_default())?, case.expected, "{name}: {output}");
    }
    policies.delete_collection(&Default::default(), &Default::default()).await?;
    Ok(())
}

#[tokio::test]
async fn empty_key_and_unmatched_selector_are_reported_until_fixed() -> Result<()> {
    let (server, client) = cluster_with_controller().await?;
    let cluster = Cluster::for_api_server(server).await?;
    let namespace = server.create_namespace("unmatched").await?;
    let policies = Api::namespaced(client, &namespace);
    let apply = async |manifest: &str| {
        cluster.kubectl(&["-n", &namespace, "apply", "-f", "-"], manifest).await?.require_success()
    };
    let metadata =
        json!({"name": "web", "labels": {"app": "web"}, "annotations": {"sidecar.io/inject": "true"}});
    let containers = json!([{"name": "app", "image": "app"}]);
    apply(
        &json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"containers": containers}})
            .to_string(),
    )
    .await?;
    for (app, kv, fields) in
        [("wbe", Value::Null, "kv podSelector"), ("wbe", json!({}), "podSelector"), ("web", json!({}), "")]
    {
        let expected = fields.split_whitespace().map(str::to_owned).collect();
        let manifest = policy("web", &json!({"podSelector": {"matchLabels": {"app": app}}, "kv": kv}));
        assert_eq!(warned_fields(&check_manifest(server.kubeconfig(), &namespace, &manifest)?)?, expected);
        apply(&manifest).await?;
        wait_for_warnings(&policies, "web", &expected).await?;
        let output = check(server.kubeconfig(), &["-n", &namespace])?;
        assert_eq!(warned_fields(&output)?, expected, "{output}");
        assert!(expected.is_empty() || !output.contains("are healthy"), "{output}");
    }
    Ok(())
}
