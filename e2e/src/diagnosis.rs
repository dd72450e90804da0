//! Collects diagnostics for a failed scenario: pods, policies, events, logs and mesh reports.

use std::fmt::Write;

use crds::{
    mesh::MESH_PATH,
    names::{ADMIN_PORT, annotations},
};
use k8s_openapi::api::core::v1::Pod;
use kube::{ResourceExt, api::ListParams};

use crate::{Namespace, operator};

const LOG_TAIL_FLAG: &str = "--tail=15";
const MAX_EVENTS: usize = 25;

/// Builds a best-effort report, omitting anything that cannot be fetched.
pub(crate) async fn collect_diagnostics(namespace: &Namespace) -> String {
    let mut text = format!("state of namespace {}:\n", namespace.name);
    let namespace_queries: &[&[&str]] = &[
        &["get", "pods,deployments,jobs", "-o", "wide"],
        &[
            "get",
            "sidecarpolicies",
            "-o",
            r#"jsonpath={range .items[*]}{.metadata.name} {.status}{"\n"}{end}"#,
        ],
        &[
            "get",
            "configmaps",
            "-l",
            "sidecar.io/policy",
            "-o",
            r#"jsonpath={range .items[*]}{.data}{"\n"}{end}"#,
        ],
    ];
    // The operator's state comes first, because long reports are truncated and a broken webhook fails every
    // scenario.
    let operator_state = ["get", "-n", operator::NAMESPACE, "pods,endpointslices", "-o", "wide"];
    append_kubectl_output(&mut text, namespace, &operator_state, usize::MAX).await;
    for arguments in namespace_queries {
        append_kubectl_output(&mut text, namespace, arguments, usize::MAX).await;
    }
    append_kubectl_output(&mut text, namespace, &["get", "events", "--sort-by=.lastTimestamp"], MAX_EVENTS)
        .await;
    let pods =
        namespace.api::<Pod>().list(&ListParams::default()).await.map(|list| list.items).unwrap_or_default();
    for pod in pods {
        append_kubectl_output(
            &mut text,
            namespace,
            &["logs", &pod.name_any(), "--all-containers", "--prefix", LOG_TAIL_FLAG],
            usize::MAX,
        )
        .await;
        if let Some(settings) = pod.annotations().get(annotations::MESH) {
            let path = format!(
                "/api/v1/namespaces/{}/pods/{}:{ADMIN_PORT}/proxy{MESH_PATH}",
                namespace.name,
                pod.name_any()
            );
            append_kubectl_output(&mut text, namespace, &["get", "--raw", &path], usize::MAX).await;
            let _ = writeln!(text, "{}: {settings}", annotations::MESH);
        }
    }
    let log = ["logs", "-n", operator::NAMESPACE, "-l", operator::SELECTOR, "--prefix", LOG_TAIL_FLAG];
    append_kubectl_output(&mut text, namespace, &log, usize::MAX).await;
    text
}

/// Runs kubectl and appends the last `max_lines` lines of its output to `text`.
async fn append_kubectl_output(
    text: &mut String,
    namespace: &Namespace,
    arguments: &[&str],
    max_lines: usize,
) {
    if let Ok(output) = namespace.kubectl(arguments, "").await {
        let all: Vec<&str> = output.stdout.lines().chain(output.stderr.lines()).collect();
        let last = &all[all.len().saturating_sub(max_lines)..];
        // Writing to a String does not fail.
        let _ = writeln!(text, "--- kubectl {}\n{}", arguments.join(" "), last.join("\n"));
    }
}
