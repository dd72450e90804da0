//! Generates edits from the CRD's schema, and compares each prediction with what the API server, the webhook and
//! the controller then do. `PREDICTION_EDITS` sets the number of edits, and `PREDICTION_SEED` the first seed.

use std::env;

use anyhow::{Context, Result, bail, ensure};
use crds::{captured::CapturedPort, config::SidecarConfig, policy::SidecarPolicy};
use e2e::Namespace;
use fastrand::Rng;
use k8s_openapi::api::core::v1::ConfigMap;
use operator_injection::resolve::deleted::LastAppliedConfig;
use serde_json::{Value, json};
use testkit::eventually;

use super::{
    REJECTED, apply, capture, check_file, deploy, policy, replica, schema_edits::mutate, wait_for_warning,
};
use crate::support::{WAIT_TIMEOUT, find_condition};

const DEFAULT_EDITS: u64 = 4;
const FIELDS_PER_EDIT: usize = 3;
const MAX_ATTEMPTS_PER_EDIT: usize = 100;

fn base_spec() -> Value {
    json!({
        "podSelector": {"matchLabels": {"app": "web"}},
        "injection": {},
        "http": [capture("backend")],
        "tcp": [{"name": "db", "port": 5432, "backends": [{"addresses": ["10.9.0.1:5432"]}]}],
        "kv": {},
    })
}

/// The cluster's behavior under one version of the policy.
struct Observed {
    is_accepted: bool,
    /// A new pod, or the reason for rejecting it.
    pod: Result<Value, String>,
    config: SidecarConfig,
}

#[tokio::test]
async fn predictions_match_the_cluster() -> Result<()> {
    let read = |name, default| env::var(name).map_or(Ok(default), |text: String| text.parse::<u64>());
    let first_seed = read("PREDICTION_SEED", 1)?;
    let ns = &deploy("generated", base_spec()).await?;
    let base = policy("web", base_spec());
    let before = apply_and_observe(ns, &base).await?;
    // The webhook predicts nothing for a pod that its watch has not seen yet.
    wait_for_warning(ns, "delete", &base, REJECTED).await?;
    for seed in (first_seed..).take(usize::try_from(read("PREDICTION_EDITS", DEFAULT_EDITS)?)?) {
        let edited = generate_edit(ns, &base, seed).await?;
        let report: Value = serde_json::from_str(&check_file(ns, &edited, &["-o", "json"]).await?.stdout)?;
        let warnings = fetch_warnings(ns, &edited).await?;
        let after = apply_and_observe(ns, &edited).await?;
        println!("PREDICTION_SEED={seed}: {}", report["workloads"][0]["findings"]);
        compare(&report, &warnings, &before, &after)
            .with_context(|| format!("PREDICTION_SEED={seed}: {}\n{report:#}\n{warnings}", edited["spec"]))?;
        apply(ns, &base).await?;
    }
    Ok(())
}

/// Changes a few fields, in ways that the API server accepts. The first is outside the listeners, which have most
/// of the fields.
async fn generate_edit(ns: &Namespace, base: &Value, seed: u64) -> Result<Value> {
    let mut rng = Rng::with_seed(seed);
    let mut edited = base.clone();
    let mut changed_fields = 0;
    for _ in 0..MAX_ATTEMPTS_PER_EDIT {
        let mut next = edited.clone();
        next["spec"] = mutate(&edited["spec"], rng.u64(..));
        let is_in_listener = ["http", "tcp"].iter().any(|list| next["spec"][list] != edited["spec"][list]);
        let is_wanted = next != edited && (changed_fields > 0 || !is_in_listener);
        if is_wanted && dry_run(ns, "apply", &next).await?.exit_code == Some(0) {
            edited = next;
            changed_fields += 1;
        }
        if changed_fields == FIELDS_PER_EDIT {
            return Ok(edited);
        }
    }
    bail!("the API server accepts too few edits of seed {seed}")
}

async fn dry_run(ns: &Namespace, verb: &str, object: &Value) -> Result<e2e::CommandOutput> {
    ns.kubectl(&[verb, "--dry-run=server", "-o", "json", "-f", "-"], &object.to_string()).await
}

/// Returns the webhook's warnings. A busy machine can make it run out of time, also while it fetches the pod. The API
/// server can also give up on it, without telling the client.
async fn fetch_warnings(ns: &Namespace, edited: &Value) -> Result<String> {
    eventually(WAIT_TIMEOUT, "the webhook finishes its prediction", async || {
        let failed_calls = failed_calls_metric(ns).await?;
        let warnings = dry_run(ns, "apply", edited).await?.require_success()?.stderr;
        let is_incomplete = warnings.contains("could not predict")
            || warnings.contains("workloads were checked")
            || failed_calls_metric(ns).await? != failed_calls;
        Ok((!is_incomplete).then_some(warnings))
    })
    .await
}

/// Returns the line that counts the policies that the API server admitted without the webhook's response.
async fn failed_calls_metric(ns: &Namespace) -> Result<Option<String>> {
    let metrics = ns.cluster.kubectl(&["get", "--raw", "/metrics"], "").await?.require_success()?.stdout;
    let series = "apiserver_admission_webhook_fail_open_count{name=\"policies.sidecar.io\"";
    Ok(metrics.lines().find(|line| line.starts_with(series)).map(str::to_owned))
}

async fn apply_and_observe(ns: &Namespace, manifest: &Value) -> Result<Observed> {
    let policy: SidecarPolicy = apply(ns, manifest).await?;
    let is_accepted = find_condition(&policy, "Accepted").is_some_and(|condition| condition.status == "True");
    let config_map = ns.api::<ConfigMap>().get("sidecar-web").await?;
    let config = LastAppliedConfig::from_config_map(&config_map).context("no configuration")?.config;
    let pod = match dry_run(ns, "create", &replica("next")).await? {
        output if output.exit_code == Some(0) => Ok(serde_json::from_str(&output.stdout)?),
        output => Err(output.stderr),
    };
    Ok(Observed { is_accepted, pod, config: SidecarConfig { policy: None, ..config } })
}

fn compare(report: &Value, warnings: &str, before: &Observed, after: &Observed) -> Result<()> {
    let findings = report["workloads"][0]["findings"].as_array().map_or(&[][..], Vec::as_slice);
    let find = |effect: &str| findings.iter().find(|finding| finding["effect"] == effect);
    let message = |effect: &str| find(effect).and_then(|finding| finding["message"].as_str());
    if !after.is_accepted {
        ensure!(report["passed"] == false && !warnings.is_empty(), "the operator does not accept the policy");
        return Ok(());
    }
    for effect in ["Rejection", "Outage", "DataLoss", "Restart"] {
        ensure!(
            message(effect).is_none_or(|text| warnings.contains(text)),
            "kubectl apply omits the {effect}"
        );
    }
    let is_rejected = after.pod.is_err();
    ensure!(find("Rejection").is_some() == is_rejected, "a new pod: {:?}", after.pod.as_ref().err());
    ensure!(warnings.contains("would be rejected") == is_rejected, "the webhook contradicts itself");
    let is_reconfigured = after.config != before.config;
    ensure!(find("LiveUpdate").is_none() || is_reconfigured, "the configuration has not changed");
    let capacity = |observed: &Observed| {
        observed.config.kv.as_ref().map(|kv| (kv.group.clone(), kv.settings.max_size.bytes()))
    };
    let keeps_data =
        capacity(before).zip(capacity(after)).is_some_and(|(old, new)| old.0 == new.0 && old.1 <= new.1);
    ensure!(find("DataLoss").is_none() == keeps_data, "the store: {:?}", after.config.kv);

    let (Ok(old), Ok(new)) = (&before.pod, &after.pod) else { return Ok(()) };
    let is_replaced = comparable(old) != comparable(new);
    ensure!(find("Restart").is_some() == is_replaced, "a new pod: {new}");
    ensure!(warnings.contains("needs a restart") == is_replaced, "the webhook contradicts itself");
    ensure!(find("LiveUpdate").is_some() || is_replaced || !is_reconfigured, "the configuration has changed");
    let captured = new["metadata"]["annotations"]["sidecar.io/captured"].as_str().unwrap_or_default();
    let is_captured = CapturedPort::parse_list(captured).iter().any(|port| port.name.starts_with("backend."));
    ensure!(
        message("Capture").is_some_and(|text| text.contains("backend:80")) == is_captured,
        "captured: {captured}"
    );
    Ok(())
}

/// Returns a pod's spec and template hash, without the random name of its token volume.
fn comparable(pod: &Value) -> (String, &Value) {
    let mut volumes =
        pod["spec"]["volumes"].as_array().into_iter().flatten().filter_map(|volume| volume["name"].as_str());
    let token = volumes.find(|name| name.starts_with("kube-api-access-")).unwrap_or("kube-api-access-");
    // Every edit of a Strict mesh changes this variable, which is no reason to replace a pod.
    let mut spec = pod["spec"].clone();
    if let Some(variables) = spec.pointer_mut("/initContainers/0/env").and_then(Value::as_array_mut) {
        variables.retain(|variable| variable["name"] != crds::mesh::STRICT_GENERATION_ENV_VAR);
    }
    (spec.to_string().replace(token, ""), &pod["metadata"]["annotations"]["sidecar.io/shape-hash"])
}
