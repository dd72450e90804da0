//! `kubectl sidecar check`: checks cluster prerequisites, the installed operator, and policies. It makes no
//! changes, and reports anything that the user cannot read as unknown.

mod addresses;
mod aws_identity;
mod capacity;
mod denials;
mod mesh;
mod proposed;
mod references;
pub(super) mod running;
mod s3_calls;
mod s3_settings;
mod selector;

use std::io::{self, Write};

use crds::names::{
    annotations,
    labels::{ENFORCEMENT, ENFORCEMENT_WARN},
};
use hyper::{
    Request,
    header::{CONTENT_TYPE, WARNING},
};
use jiff::Timestamp;
use k8s_openapi::api::{
    admissionregistration::v1::{MutatingWebhookConfiguration, ValidatingAdmissionPolicyBinding},
    authorization::v1::{ResourceAttributes, SelfSubjectAccessReview, SelfSubjectAccessReviewSpec},
    core::v1::{Namespace, Node, Pod},
};
use kube::{
    Api, Client, ResourceExt,
    api::{ListParams, PostParams},
    client::Body,
};
use operator_diagnosis::{
    diagnosis::{PastProblem, Problem},
    errors::format_error_chain,
    listing::visit_all,
};
use operator_injection::index::NodeInfo;
use serde::Serialize;

use self::proposed::{FileCheck, WorkloadReport};
use super::{
    CheckArgs, DocumentError,
    cluster::{
        connection::{self, Connection, ConnectionArgs, ConnectionError},
        error::ClusterError,
    },
    finding::{Finding, Severity},
    manifests::policies,
    output::Printable,
    prediction::{limits, names as captured_names},
    problems::write_problems,
};

/// Minimum supported Kubernetes 1.x minor version. The chart requires the same.
const MIN_MINOR_VERSION: u32 = 30;
const NODES_PER_PAGE: u32 = 100;
/// An invalid value for the inject annotation. It is used to test the webhook, which responds by denying the
/// pod or returning a warning.
const INVALID_INJECT_VALUE: &str = "asked-by-check";
/// Name of the operator's webhook, which does not depend on the Helm release name.
const WEBHOOK_NAME: &str = "inject.sidecar.io";

/// An error that prevents any check from running.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Document(#[from] DocumentError),
    #[error(
        "no valid policy for namespace {namespace} has a mesh: pass --namespace, or the policy with --filename"
    )]
    NoMesh { namespace: String },
}

/// Substrings that identify the webhooks of other pod injectors.
const OTHER_INJECTORS: [&str; 4] = ["istio", "linkerd", "dapr", "vault"];

/// The result of `kubectl sidecar check`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct CheckReport {
    passed: bool,
    /// Ends with one finding per problem.
    findings: Vec<Finding>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    problems: Vec<Problem>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    past_problems: Vec<PastProblem>,
    /// The predicted effects of manifests. `findings` has them too, as text.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    workloads: Vec<WorkloadReport>,
    #[serde(skip)]
    context_flags: String,
}

impl Printable for CheckReport {
    fn write_text(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut checks = self.findings.iter().take(self.findings.len() - self.problems.len());
        checks.try_for_each(|finding| writeln!(out, "{finding}"))?;
        for PastProblem { namespace, time, message } in &self.past_problems {
            let minutes = Timestamp::now().duration_since(*time).as_mins();
            writeln!(out, "{}", Finding::note(format!("[{namespace}] {minutes} min ago: {message}")))?;
        }
        write_problems(out, &self.problems, &self.context_flags)
    }
}

/// Checks the cluster, or manifest files, using the caller's credentials. Returns `true` if no finding is an
/// error.
pub async fn check(args: &CheckArgs, flags: &ConnectionArgs, out: impl Write) -> Result<bool, CheckError> {
    let connection = match connection::connect(flags) {
        Err(error) if args.files.is_empty() || flags.selects_cluster() => {
            return Err(ClusterError::from(error).into());
        }
        connection => connection,
    };
    // Without a usable cluster, check the files on their own.
    let (client, namespace) = match &connection {
        Ok(Connection { client, namespace }) => (Some(client), namespace.as_str()),
        Err(_) => (None, flags.namespace().unwrap_or("default")),
    };
    if args.network_policy {
        let files = policies::load_files(&args.files)?;
        let suggestion = mesh::suggest_network_policies(client, namespace, &files).await?;
        let suggestion = suggestion.ok_or_else(|| CheckError::NoMesh { namespace: namespace.to_owned() })?;
        args.output.print(&suggestion, out).map_err(ClusterError::Write)?;
        return Ok(true);
    }
    let context_flags = flags.context_flags();
    let mut problems = Vec::new();
    let mut past_problems = Vec::new();
    let CheckArgs { files, previous, allow: allowed, node_agent, .. } = args;
    let files = FileCheck { files, previous, allowed, has_node_agent: *node_agent };
    let (mut findings, workloads) = match client.filter(|_| args.files.is_empty()) {
        Some(client) => {
            let only_namespace = flags.namespace().filter(|_| !args.all_namespaces);
            let mut findings = check_cluster(client, namespace).await?;
            let checked;
            (checked, problems, past_problems) =
                running::check_running(client, only_namespace, namespace, &context_flags).await;
            findings.extend(checked);
            (findings, Vec::new())
        }
        None => files.run(client, namespace).await?,
    };
    if let Err(error) = &connection
        && !matches!(error, ConnectionError::NotConfigured)
    {
        let text = format!("the files were checked without the cluster: {}", format_error_chain(error));
        findings.push(Finding::note(text));
    }
    findings.extend(problems.iter().map(Finding::from_problem));
    let passed = findings.iter().all(|finding| finding.severity != Severity::Error);
    args.output
        .print(&CheckReport { passed, findings, problems, past_problems, workloads, context_flags }, out)
        .map_err(ClusterError::Write)?;
    Ok(passed)
}

/// Checks the prerequisites and the operator.
async fn check_cluster(client: &Client, namespace: &str) -> Result<Vec<Finding>, ClusterError> {
    let api_error = |error| ClusterError::api("get the Kubernetes version", error);
    let mut findings = vec![check_version(client).await.map_err(api_error)?];
    findings.push(check_nodes(client).await);
    findings.extend(check_operator(client, namespace).await);
    findings.extend(denials::check_selective_policies(client, namespace).await);
    findings.push(check_permissions(client, namespace).await);
    findings.extend(limits::check_resource_limits(client, namespace).await);
    findings.extend(check_captured_names(client, namespace).await);
    Ok(findings)
}

async fn check_version(client: &Client) -> Result<Finding, kube::Error> {
    let version = client.apiserver_version().await?;
    let digits: String = version.minor.chars().take_while(char::is_ascii_digit).collect();
    let is_supported =
        version.major != "1" || digits.parse().is_ok_and(|minor: u32| minor >= MIN_MINOR_VERSION);
    let text = format!("Kubernetes {}", version.git_version);
    Ok(match is_supported {
        true => Finding::ok(text),
        false => Finding::error(format!("{text}: 1.{MIN_MINOR_VERSION} or newer is required")),
    })
}

async fn check_nodes(client: &Client) -> Finding {
    let api = Api::<Node>::all(client.clone());
    let params = ListParams::default().limit(NODES_PER_PAGE);
    let mut nodes = Vec::new();
    if let Err(error) = visit_all(&api, params, |node| nodes.extend(NodeInfo::parse(node))).await {
        return Finding::unknown("nodes", &error);
    }
    let total = nodes.len();
    let legacy_nodes = nodes.iter().filter(|node| matches!(node, NodeInfo::LegacyKubelet(_))).count();
    match legacy_nodes {
        0 => Finding::ok(format!(
            "{} native sidecars",
            crds::pluralize(total, "node supports", "nodes support")
        )),
        _ => {
            let text = format!(
                "{legacy_nodes} of {total} nodes are older than 1.29: pods that can be scheduled there get a \
                 regular container (mode Container)"
            );
            Finding::note(text)
        }
    }
}

/// Checks which operator components are installed, and whether the API server can reach the webhook.
async fn check_operator(client: &Client, namespace: &str) -> Vec<Finding> {
    let configurations =
        Api::<MutatingWebhookConfiguration>::all(client.clone()).list(&ListParams::default()).await;
    let configurations = match configurations {
        Ok(configurations) => configurations.items,
        Err(error) => {
            return vec![
                Finding::unknown("admission webhooks", &error),
                check_webhook(client, namespace).await,
            ];
        }
    };
    let is_ours = |configuration: &MutatingWebhookConfiguration| {
        configuration.webhooks.iter().flatten().any(|webhook| webhook.name == WEBHOOK_NAME)
    };
    let (operator_configurations, other_configurations): (Vec<_>, Vec<_>) =
        configurations.into_iter().partition(is_ours);
    let mut findings = Vec::new();
    let mut mutating: Vec<String> = other_configurations.iter().map(ResourceExt::name_any).collect();
    mutating.retain(|name| OTHER_INJECTORS.iter().any(|other| name.contains(other)));
    if !mutating.is_empty() {
        let text = format!("other webhooks also mutate pods: {}", mutating.join(", "));
        findings.push(Finding::note(text));
    }
    let Some(operator_configurations) = operator_configurations.first() else {
        findings.push(Finding::note("the operator is not installed: helm install sidecar-operator"));
        return findings;
    };
    if operator_configurations
        .webhooks
        .iter()
        .flatten()
        .any(|webhook| webhook.client_config.ca_bundle.is_none())
    {
        let text = "the webhook has no caBundle yet: see the operator's log (if cert-manager manages the \
            certificate, it sets the caBundle)";
        findings.push(Finding::error(text));
    }
    findings.push(check_webhook(client, namespace).await);
    let bindings = Api::<ValidatingAdmissionPolicyBinding>::all(client.clone());
    // The chart names the admission policy after the webhook configuration.
    let binds_our_policy = |binding: &ValidatingAdmissionPolicyBinding| {
        binding.spec.as_ref().is_some_and(|spec| spec.policy_name == operator_configurations.metadata.name)
    };
    findings.push(match bindings.list(&ListParams::default()).await {
        Err(error) => Finding::unknown("admission policy that enforces injection", &error),
        Ok(bindings) if bindings.items.iter().any(binds_our_policy) => {
            Finding::ok("a ValidatingAdmissionPolicy enforces sidecar injection")
        }
        Ok(_) => Finding::note("sidecar injection is not enforced: admissionPolicy.enabled is off"),
    });
    findings
}

/// Tests the webhook by creating a pod in dry-run mode.
async fn check_webhook(client: &Client, namespace: &str) -> Finding {
    let pod = serde_json::from_value::<Pod>(test_pod("true"));
    let Ok(pod) = pod else { return Finding::error("failed to build the test pod") };
    let dry_run = PostParams { dry_run: true, ..PostParams::default() };
    match Api::<Pod>::namespaced(client.clone(), namespace).create(&dry_run, &pod).await {
        Ok(pod) if pod.annotations().contains_key(annotations::INJECTED_POLICY) => {
            Finding::ok(format!("the webhook responds and injects pods in namespace {namespace}"))
        }
        Ok(_) if is_namespace_warn_only(client, namespace).await => {
            check_webhook_in_warn_only_namespace(client, namespace).await
        }
        Ok(_) => Finding::note(format!("pods in namespace {namespace} never get a sidecar")),
        Err(kube::Error::Api(status)) if status.message.contains("denied the request") => {
            denials::describe_denial(namespace, &status.message)
        }
        Err(kube::Error::Api(status)) if status.message.contains("failed calling webhook") => {
            let text = format!(
                "the API server cannot reach the webhook: see \"Private clusters\" in \
                 docs/operations/cluster.md ({})",
                status.message
            );
            Finding::error(text)
        }
        Err(error) => Finding::unknown("whether the webhook responds", &error),
    }
}

/// Returns a pod that meets the restricted Pod Security Standard, which the namespace may enforce.
fn test_pod(inject_value: &str) -> serde_json::Value {
    serde_json::json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"generateName": "sidecar-check-", "annotations": {annotations::INJECT: inject_value}},
        "spec": {"containers": [{"name": "check", "image": "none", "securityContext": {
            "runAsNonRoot": true, "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]},
            "seccompProfile": {"type": "RuntimeDefault"},
        }}]},
    })
}

async fn is_namespace_warn_only(client: &Client, namespace: &str) -> bool {
    let response = Api::<Namespace>::all(client.clone()).get_metadata(namespace).await;
    let labels = response.ok().and_then(|namespace| namespace.metadata.labels).unwrap_or_default();
    labels.get(ENFORCEMENT).is_some_and(|value| value == ENFORCEMENT_WARN)
}

/// Tests the webhook in a namespace where denials are downgraded to warnings. Dry-runs an invalid pod and
/// expects a warning.
async fn check_webhook_in_warn_only_namespace(client: &Client, namespace: &str) -> Finding {
    let pod = test_pod(INVALID_INJECT_VALUE);
    let request = Request::post(format!("/api/v1/namespaces/{namespace}/pods?dryRun=All"))
        .header(CONTENT_TYPE, "application/json")
        .body(Body::from(pod.to_string().into_bytes()));
    let subject = "whether the webhook responds";
    let response = match request {
        Ok(request) => client.send(request).await,
        Err(error) => return Finding::unknown(subject, &kube::Error::HttpError(error)),
    };
    match response {
        Err(error) => Finding::unknown(subject, &error),
        Ok(response) if !response.status().is_success() => {
            Finding::note(format!("{subject}: unknown (the API server returned {})", response.status()))
        }
        Ok(response) => {
            let warnings = response.headers().get_all(WARNING).into_iter();
            let mut warnings = warnings.map(|warning| String::from_utf8_lossy(warning.as_bytes()));
            match warnings.any(|warning| warning.contains(INVALID_INJECT_VALUE)) {
                true => Finding::ok(format!(
                    "the webhook responds; in namespace {namespace}, pods that it would deny start with a warning"
                )),
                false => Finding::error(format!(
                    "the webhook does not respond, so pods in namespace {namespace} start without a \
                         sidecar: check that the operator is running"
                )),
            }
        }
    }
}

async fn check_permissions(client: &Client, namespace: &str) -> Finding {
    let attributes = ResourceAttributes {
        group: Some("sidecar.io".to_owned()),
        resource: Some("sidecarpolicies".to_owned()),
        verb: Some("create".to_owned()),
        namespace: Some(namespace.to_owned()),
        ..ResourceAttributes::default()
    };
    let spec = SelfSubjectAccessReviewSpec { resource_attributes: Some(attributes), ..Default::default() };
    let review = SelfSubjectAccessReview { spec, ..SelfSubjectAccessReview::default() };
    match Api::all(client.clone()).create(&PostParams::default(), &review).await {
        Err(error) => Finding::unknown("your permissions", &error),
        Ok(response) if response.status.as_ref().is_some_and(|status| status.allowed) => {
            Finding::ok(format!("you can create policies in namespace {namespace}"))
        }
        Ok(_) => Finding::note(format!("you cannot create policies in namespace {namespace}")),
    }
}

/// Reports which hostnames are redirected to sidecars, if any.
async fn check_captured_names(client: &Client, namespace: &str) -> Vec<Finding> {
    let (captured, redirect_error) = match captured_names::fetch_captured_hosts(client, namespace).await {
        Ok(captures) if captures.names.is_empty() => return Vec::new(),
        Ok(captures) => (captures.names.into_iter().collect::<Vec<_>>().join(", "), captures.redirect_error),
        Err(error) => return vec![Finding::unknown("captured names", &error)],
    };
    let text = format!("sidecars in namespace {namespace} capture these names: {captured}");
    let has_no_effect = |why| Finding::note(format!("capture: Redirect has no effect: {why}"));
    [Finding::ok(text)].into_iter().chain(redirect_error.map(has_no_effect)).collect()
}

#[cfg(test)]
mod tests {
    use std::{
        convert::Infallible,
        sync::{Arc, Mutex},
    };

    use hyper::Response;
    use serde_json::json;

    use super::*;

    /// Returns a client for a mock API server that admits every pod with `warning`. The namespace has the
    /// given `enforcement` label.
    fn mock_client(enforcement: &'static str, warning: &'static str) -> Client {
        let server = tower::service_fn(move |request: Request<Body>| {
            let mut response = Response::builder();
            if request.uri().query().is_some_and(|query| query.contains("dryRun=All")) {
                response = response.header(WARNING, format!("299 - \"{warning}\""));
            }
            let body = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "labels": {ENFORCEMENT: enforcement}}});
            let response = response.body(Body::from(body.to_string().into_bytes())).unwrap();
            std::future::ready(Ok::<_, Infallible>(response))
        });
        Client::new(server, "default")
    }

    #[tokio::test]
    async fn detects_missing_webhook_in_warn_only_namespace() {
        for (enforcement, warning, mark) in [
            ("warn", "annotation sidecar.io/inject is \\\"asked-by-check\\\"", Severity::Ok),
            ("warn", "would violate PodSecurity", Severity::Error),
            ("", "would violate PodSecurity", Severity::Note),
        ] {
            let finding = check_webhook(&mock_client(enforcement, warning), "shop").await;
            assert_eq!(finding.severity, mark, "{enforcement} {warning}: {finding}");
        }
    }

    #[tokio::test]
    async fn finds_operator_under_any_release_name() {
        let ca_bundle = Arc::new(Mutex::new(json!("")));
        let current = Arc::clone(&ca_bundle);
        let server = tower::service_fn(move |request: Request<Body>| {
            let webhook = json!({
                "name": WEBHOOK_NAME, "clientConfig": {"caBundle": *current.lock().unwrap()}, "sideEffects": "None", "admissionReviewVersions": ["v1"],
            });
            let metadata = json!({"name": "mesh", "labels": {"app.kubernetes.io/name": "mesh"}});
            let item = match request.uri().path().rsplit('/').next() {
                Some("mutatingwebhookconfigurations") => json!({"metadata": metadata, "webhooks": [webhook]}),
                _ => json!({"metadata": metadata, "spec": {"policyName": "mesh"}}),
            };
            let list = json!({"metadata": {}, "items": [item]});
            let response = Response::new(Body::from(list.to_string().into_bytes()));
            std::future::ready(Ok::<_, Infallible>(response))
        });
        let client = Client::new(server, "default");
        let findings = check_operator(&client, "shop").await;
        let texts: Vec<String> = findings.iter().map(ToString::to_string).collect();
        assert!(texts.last().unwrap().contains("a ValidatingAdmissionPolicy enforces"), "{texts:?}");
        assert!(findings.iter().all(|finding| finding.severity != Severity::Error), "{texts:?}");
        *ca_bundle.lock().unwrap() = json!(null);
        let first = &check_operator(&client, "shop").await[0];
        assert!(first.severity == Severity::Error && first.text.contains("no caBundle yet"), "{first}");
    }
}
