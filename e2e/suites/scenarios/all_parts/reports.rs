//! Compares the conditions, Events, logs, plugin output and operator's page with what the clients saw.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use crds::{
    names::SIDECAR_CONTAINER,
    policy::{SidecarPolicy, conditions},
    settings::MeshMode,
};
use e2e::{
    Namespace, Operator,
    mesh::{PROPAGATION_TIMEOUT, ensure_all, matches},
};
use k8s_openapi::api::core::v1::Event;
use kube::{ResourceExt, api::ListParams};
use serde_json::{Value, json};
use testkit::eventually;

use super::{CALLS, TIMEOUT};

/// Each Service, and the field that counts its calls.
const SERVICES: [(&str, &str); 3] = [("db", "connections"), ("minio", "requests"), ("web", "requests")];
const OPERATOR_PAGE_PORT: u16 = 8080;

pub(super) async fn ensure_only_client_is_counted(ns: &Namespace) -> Result<()> {
    let edge = json!({
        "from": {"name": "pod/client"}, "security": "mTLS", "successRate": 1.0, "denied": 0, "failsInStrict": false,
    });
    wait_for_rows(ns, "edges", &json!({}), &edge).await?;
    wait_for_rows(ns, "stat", &json!({}), &json!({"successRate": 1.0, "denied": 0})).await?;
    let patch: Value = serde_yaml::from_str(&ns.plugin("edges -o allow").await?)?;
    let rule =
        json!({"to": ["server"], "from": [format!("{}/client", ns.name)], "ports": [6379, 8080, 9000]});
    ensure!(patch["spec"]["mesh"]["allow"] == json!([rule]), "{patch}");
    Ok(())
}

pub(super) async fn ensure_denials_are_counted(ns: &Namespace, mode: MeshMode) -> Result<()> {
    let mut row = json!({"denied": CALLS, "successRate": if mode == MeshMode::Strict { 0.0 } else { 1.0 }});
    wait_for_rows(ns, "stat other", &json!({}), &row).await?;
    row["failsInStrict"] = json!(true);
    wait_for_rows(ns, "edges other", &json!({}), &row).await?;
    wait_for_rows(ns, "edges", &json!({"from": {"name": "pod/other"}}), &row).await
}

/// Waits until the rows that match `filter` are one for each Service, with all calls and the fields of `expected`.
async fn wait_for_rows(ns: &Namespace, command: &str, filter: &Value, expected: &Value) -> Result<()> {
    eventually(PROPAGATION_TIMEOUT, &format!("`{command}` lists {expected} for each Service"), async || {
        let output: Value = serde_json::from_str(&ns.plugin(&format!("{command} -o json")).await?)?;
        let rows = output["items"].as_array().into_iter().flatten();
        let rows: Vec<_> = rows.filter(|row| matches(row, filter)).collect();
        ensure!(rows.len() == SERVICES.len(), "{output}");
        for (row, (service, calls)) in rows.into_iter().zip(SERVICES) {
            let is_service = row["service"].as_str().is_some_and(|name| name.ends_with(service));
            ensure!(is_service && row[calls] == CALLS && matches(row, expected), "{row}");
        }
        Ok(Some(()))
    })
    .await
}

pub(super) async fn ensure_no_warnings(ns: &Namespace, mode: Option<MeshMode>) -> Result<()> {
    wait_for_conditions(ns, mode).await?;
    ensure_all([
        ("check", ensure_check_finds(ns, None, true).await),
        ("operator's page", ensure_page_has_no_problem(ns).await),
        ("Events", ensure_no_warning_events(ns).await),
        ("logs", ensure_no_logged_warnings(ns).await),
    ])
}

async fn wait_for_conditions(ns: &Namespace, mode: Option<MeshMode>) -> Result<()> {
    eventually(TIMEOUT, "every policy is healthy", async || {
        for policy in ns.api::<SidecarPolicy>().list(&ListParams::default()).await? {
            let status = policy.status.as_ref().context("a policy has no status")?;
            let always =
                [conditions::ACCEPTED, conditions::RESOLVED_REFS, conditions::PROGRAMMED, conditions::READY];
            let mut expected = BTreeMap::from(always.map(|kind| (kind, "True")));
            if policy.spec.mesh.is_some() {
                expected.insert(
                    conditions::MUTUAL_TLS,
                    if mode == Some(MeshMode::Strict) { "True" } else { "False" },
                );
            }
            let actual: BTreeMap<&str, &str> =
                status.conditions.iter().map(|condition| (&*condition.type_, &*condition.status)).collect();
            ensure!(status.conditions.iter().all(|condition| condition.reason != "NoSidecars"), "{status:?}");
            let is_current = status.observed_generation == policy.metadata.generation;
            ensure!(is_current && actual == expected, "{}: {status:?}", policy.name_any());
        }
        Ok(Some(()))
    })
    .await
}

/// Waits until `check` finds nothing but problems with this code, if any.
pub(super) async fn ensure_check_finds(ns: &Namespace, code: Option<&str>, passes: bool) -> Result<()> {
    eventually(PROPAGATION_TIMEOUT, &format!("`check` finds {code:?}"), async || {
        let command = format!("kubectl sidecar check -n {} -o json", ns.name);
        let report: Value = serde_json::from_str(&ns.cluster.shell_with_plugin(&command).await?.stdout)?;
        let list = |key: &str| report[key].as_array().cloned().unwrap_or_default();
        let problems = list("problems");
        let not_ok = list("findings").iter().filter(|finding| finding["severity"] != "ok").count();
        let codes: BTreeSet<_> = problems.iter().filter_map(|problem| problem["code"].as_str()).collect();
        ensure!(
            codes.into_iter().eq(code) && not_ok == problems.len() && report["passed"] == passes,
            "{report:#}"
        );
        Ok(Some(()))
    })
    .await
}

/// Looks only at this namespace's rows, because the page also lists the policies of other scenarios.
async fn ensure_page_has_no_problem(ns: &Namespace) -> Result<()> {
    let system = Namespace { cluster: ns.cluster.clone(), name: Operator::NAMESPACE.to_owned() };
    let replica = Operator::new(&ns.cluster).pods().await?.first().context("no operator pod")?.name_any();
    let (status, _) = system.http_get(&replica, OPERATOR_PAGE_PORT, "/").await?;
    ensure!(status == 403, "a request from outside the pod got {status}");
    let row_start = format!(r#"<tr class="top"><th scope="row">{}/"#, ns.name);
    eventually(PROPAGATION_TIMEOUT, "the page lists the policies without problems", async || {
        let page = system.forwarded_get(&replica, OPERATOR_PAGE_PORT, "/").await?;
        let rows: Vec<_> =
            page.split(&row_start).skip(1).filter_map(|rest| rest.split("</tr>").next()).collect();
        // A problem has a message in the last cell, or a link to its remedy.
        let is_healthy = |row: &&str| row.ends_with(r#"<td class="wide"></td>"#) && !row.contains("href");
        ensure!(!rows.is_empty() && rows.iter().all(is_healthy), "{rows:?}");
        Ok(Some(()))
    })
    .await
}

async fn ensure_no_warning_events(ns: &Namespace) -> Result<()> {
    let params = ListParams::default().fields("involvedObject.kind=SidecarPolicy");
    let events = ns.api::<Event>().list(&params).await?.items;
    let warnings = events.iter().filter(|event| event.type_.as_deref() != Some("Normal"));
    let warnings: Vec<_> =
        warnings.map(|event| (&event.involved_object.name, &event.reason, &event.message)).collect();
    ensure!(!events.is_empty() && warnings.is_empty(), "{warnings:?}");
    Ok(())
}

async fn ensure_no_logged_warnings(ns: &Namespace) -> Result<()> {
    let mut warnings = Vec::new();
    for pod in ns.pods("").await?.iter().map(ResourceExt::name_any) {
        let log = ns.logs(&pod, SIDECAR_CONTAINER).await?;
        warnings
            .extend(log.lines().filter(|line| !line.contains("INFO")).map(|line| format!("{pod}: {line}")));
    }
    ensure!(warnings.is_empty(), "{}", warnings.join("\n"));
    Ok(())
}
