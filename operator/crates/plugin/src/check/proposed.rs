//! `kubectl sidecar check -f FILE`: predicts the effect of applying manifests, using the cluster's state if
//! one is reachable.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use clap::ValueEnum;
use crds::{names, policy::SidecarPolicy};
use kube::{Client, ResourceExt};
use operator_injection::prediction::{self, Effect, Forecast, Workload};
use serde::Serialize;

use super::{
    addresses::check_addresses,
    aws_identity::add_account_role,
    capacity::check_capacity,
    mesh::{self, Manifests},
    references::load_service_references,
    s3_settings::check_clients,
    selector::describe_unmatched_selector,
};
use crate::{
    finding::{Finding, Severity},
    manifests::{
        documents::{Document, DocumentError},
        policies,
    },
    offline::misplaced_inject_findings,
    plugin::AllowedEffect,
    prediction::inputs::PredictionInputs,
};

#[derive(Default)]
pub(super) struct FileCheck<'a> {
    pub(super) files: &'a [PathBuf],
    pub(super) previous: &'a [PathBuf],
    pub(super) allowed: &'a [AllowedEffect],
    pub(super) has_node_agent: bool,
}

#[derive(Serialize)]
pub(super) struct WorkloadReport {
    namespace: String,
    kind: String,
    name: String,
    findings: Vec<prediction::Finding>,
}

impl FileCheck<'_> {
    /// Checks the policies and workloads in the files. `namespace` is the default for documents without one.
    pub(super) async fn run(
        &self,
        client: Option<&Client>,
        namespace: &str,
    ) -> Result<(Vec<Finding>, Vec<WorkloadReport>), DocumentError> {
        let files = policies::load_files(self.files)?;
        if !files.unreadable.is_empty() {
            return Ok((
                files.unreadable.iter().map(|error| Finding::error(error.to_string())).collect(),
                Vec::new(),
            ));
        }
        let previous = policies::load_files(self.previous)?;
        let errors = files.errors.iter().map(ToString::to_string).chain(files.misspelled_kinds());
        let mut findings: Vec<Finding> = errors.map(Finding::error).collect();
        let has_invalid_policy = !findings.is_empty();
        let unreadable = previous.errors.iter().map(|error| format!("not compared with {error}"));
        findings.extend(unreadable.map(|text| Finding::new(Severity::Warning, text)));

        let mut inputs = PredictionInputs::for_files(&files, &previous, client, namespace).await;
        inputs.has_node_agent |= self.has_node_agent;
        let manifests = Manifests { documents: &files.documents, default_namespace: namespace };
        let mut problems = Vec::new();
        let mut effects = BTreeSet::new();
        let mut pods = BTreeMap::new();
        for (policy, proposed) in files.policies.iter().zip(&inputs.change.proposed) {
            let owner = proposed.namespace().unwrap_or_default();
            let sources = (&inputs.services, &inputs.index);
            let mut found = load_service_references(policy, &owner, sources, &files.documents, client).await;
            found.extend(
                mesh::check_proposed_policy(policy, &inputs, &owner, manifests, client, &mut pods).await,
            );
            for outage in found.iter_mut().filter(|found| found.is_outage) {
                outage.severity = self.severity(Effect::Outage);
                effects.insert(Effect::Outage);
            }
            problems.push(found);
        }
        let mut forecast = predict_with_aws_roles(&mut inputs, &files.documents, client).await;
        check_addresses(&inputs, &mut forecast, manifests, client).await;
        if let Some(client) = client {
            check_capacity(client, &mut forecast).await;
        }
        // The forecast lacks the invalid policy, which may be meant for any workload.
        if has_invalid_policy && forecast.workloads.iter().any(|found| !found.is_empty()) {
            forecast.workloads.clear();
            findings.push(Finding::note("workloads are not checked while a policy is invalid"));
        }
        effects
            .extend(forecast.policies.iter().chain(&forecast.workloads).flatten().map(|found| found.effect));
        let hint = self.describe_override(effects);
        for ((policy, mut found), predicted) in
            inputs.change.proposed.iter().zip(problems).zip(forecast.policies)
        {
            // The lookup has already said why a reference is missing.
            let predicted = predicted.iter().filter(|finding| finding.effect != Effect::MissingReference);
            found.extend(predicted.map(|next| Finding::new(self.severity(next.effect), next.to_string())));
            findings.extend(describe_policy(policy, found, &inputs.workloads, client).await);
        }
        findings.extend(inputs.unread);
        if let Some(client) = client {
            findings.extend(mesh::check_proposed_webhooks(&files.policies, manifests, client).await);
        }
        let mut reports: Vec<_> =
            inputs.workloads.into_iter().zip(forecast.workloads).map(WorkloadReport::new).collect();
        reports.retain(|report| !report.findings.is_empty());
        findings.extend(self.describe_workloads(&reports));
        findings
            .extend(files.documents.iter().flat_map(|document| misplaced_inject_findings(&document.value)));
        findings.extend(hint);
        if findings.is_empty() {
            let text = "these files contain no policies and no opted-in pods";
            findings.push(Finding::note(text));
        }
        Ok((findings, reports))
    }

    fn describe_workloads(&self, reports: &[WorkloadReport]) -> Vec<Finding> {
        let namespaces: BTreeSet<_> = reports.iter().map(|report| &report.namespace).collect();
        let mut lines = Vec::new();
        for WorkloadReport { namespace, kind, name, findings } in reports {
            let place = if namespaces.len() > 1 { format!("{namespace}/") } else { String::new() };
            lines.extend(findings.iter().map(|finding| {
                Finding::new(self.severity(finding.effect), format!("{kind} {place}{name}: {finding}"))
            }));
        }
        lines
    }

    fn severity(&self, effect: Effect) -> Severity {
        match effect {
            _ if as_allowed(effect).is_some_and(|effect| self.allowed.contains(&effect)) => Severity::Warning,
            Effect::Invalid | Effect::Rejection | Effect::Outage | Effect::DataLoss | Effect::NoEffect => {
                Severity::Error
            }
            Effect::MissingReference | Effect::Warning => Severity::Warning,
            Effect::IneffectiveSetting | Effect::Restart | Effect::Note => Severity::Note,
            Effect::Injection | Effect::Capture | Effect::LiveUpdate | Effect::DataKept => Severity::Ok,
        }
    }

    /// Names the flag that lets the check pass despite the predicted errors.
    fn describe_override(&self, effects: BTreeSet<Effect>) -> Option<Finding> {
        let failing =
            effects.into_iter().filter_map(as_allowed).filter(|effect| !self.allowed.contains(effect));
        let names: Vec<String> =
            failing.filter_map(|effect| Some(effect.to_possible_value()?.get_name().to_owned())).collect();
        let text = format!("if this is intended, pass --allow {}", names.join(","));
        (!names.is_empty()).then(|| Finding::note(text))
    }
}

impl WorkloadReport {
    fn new((workload, findings): (Workload, Vec<prediction::Finding>)) -> Self {
        Self { namespace: workload.namespace, kind: workload.kind, name: workload.name, findings }
    }
}

/// Predicts again if a workload has `spec.s3`, which depends on its role and on the sources of its `envFrom`.
async fn predict_with_aws_roles(
    inputs: &mut PredictionInputs,
    manifests: &[Document],
    client: Option<&Client>,
) -> Forecast {
    let forecast = inputs.predict();
    let mut about_accounts = Vec::new();
    for (index, pod) in forecast.pods.iter().enumerate() {
        let Some(usage) = pod.as_ref().and_then(|pod| pod.s3.as_ref()) else { continue };
        about_accounts
            .push((index, add_account_role(&mut inputs.workloads[index], usage, manifests, client).await));
    }
    let mut forecast = if about_accounts.is_empty() { forecast } else { inputs.predict() };
    for (index, about_account) in about_accounts {
        let found = &mut forecast.workloads[index];
        found.splice(..0, about_account);
        let usage = forecast.pods[index].iter().flat_map(|pod| &pod.s3);
        found.extend(usage.flat_map(|usage| check_clients(&inputs.workloads[index], usage, manifests)));
    }
    forecast
}

fn as_allowed(effect: Effect) -> Option<AllowedEffect> {
    match effect {
        Effect::Rejection => Some(AllowedEffect::Rejection),
        Effect::Outage => Some(AllowedEffect::Outage),
        Effect::DataLoss => Some(AllowedEffect::DataLoss),
        Effect::NoEffect => Some(AllowedEffect::NoEffect),
        _ => None,
    }
}

/// Puts the policy's name in front of its problems, and says that it is valid if none is an error.
async fn describe_policy(
    policy: &SidecarPolicy,
    mut problems: Vec<Finding>,
    workloads: &[Workload],
    client: Option<&Client>,
) -> Vec<Finding> {
    let name = policy.name_any();
    let owner = policy.namespace().unwrap_or_default();
    let title = match names::strip_cluster_prefix(&name) {
        Some(name) => format!("ClusterSidecarPolicy {name}"),
        None => format!("SidecarPolicy {owner}/{name}"),
    };
    let mut findings = Vec::new();
    if problems.iter().all(|problem| problem.severity != Severity::Error) {
        findings.push(Finding::ok(format!("{title} is valid")));
        if let Some(client) = client {
            problems.extend(
                describe_unmatched_selector(policy, &owner, workloads, client).await.map(Finding::note),
            );
        }
    }
    findings.extend(problems.iter().map(|problem| problem.prefixed(&format!("{title}: "))));
    findings
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, io::Write};

    use hyper::{Request, Response, StatusCode};
    use kube::client::Body;
    use serde_json::json;

    use super::*;

    const SERVICE: &str =
        "kind: Service\napiVersion: v1\nmetadata: {name: web}\nspec: {ports: [{port: 80}]}\n---\n";
    const POLICY: &str = "
apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata: {name: data}
spec:
  podSelector: {matchLabels: {app: client}}
  http: [{name: web, port: 9000, sites: [{name: main, backends: [{service: {name: web, port: 80}}]}]}]
---
";

    fn deployment(labels: &str, annotations: &str) -> String {
        format!(
            "kind: Deployment\nmetadata: {{name: client}}\nspec: {{template: {{metadata: {{labels: {{{labels}}}, annotations: {{{annotations}}}}}, spec: {{containers: [{{name: app}}]}}}}}}\n"
        )
    }

    async fn check_files(
        files: &[PathBuf],
        client: Option<&Client>,
        namespace: &str,
    ) -> Result<Vec<Finding>, DocumentError> {
        Ok(FileCheck { files, ..FileCheck::default() }.run(client, namespace).await?.0)
    }

    async fn check_text(text: &str) -> Vec<(Severity, String)> {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        let findings = check_files(&[file.path().to_owned()], None, "shop").await.unwrap();
        findings.into_iter().map(|finding| (finding.severity, finding.text)).collect()
    }

    #[tokio::test]
    async fn pod_security_level_in_the_files_decides_about_redirection() {
        let workload = deployment("app: client", "sidecar.io/inject: 'true'");
        for (name, level, spec, has_node_agent, is_rejected) in [
            ("shop", "restricted", "mesh: {}", false, true),
            ("shop", "baseline", "mesh: {}", false, true),
            ("shop", "privileged", "mesh: {}", false, false),
            ("other", "restricted", "mesh: {}", false, false),
            ("shop", "restricted", "mesh: {}, capture: HostsFile", false, false),
            ("shop", "restricted", "mesh: {}", true, false),
        ] {
            let labels = format!("{}: {level}", names::labels::POD_SECURITY);
            let namespace = format!(
                "apiVersion: v1\nkind: Namespace\nmetadata: {{name: {name}, labels: {{{labels}}}}}\n---\n"
            );
            let mut file = tempfile::NamedTempFile::new().unwrap();
            file.write_all((namespace + &s3_policy(spec) + &workload).as_bytes()).unwrap();
            let check =
                FileCheck { files: &[file.path().to_owned()], has_node_agent, ..FileCheck::default() };
            let (findings, _) = check.run(None, "shop").await.unwrap();
            let error = findings.iter().find(|found| found.severity == Severity::Error);
            let names_cause = error.map(|found| found.text.contains("forbids NET_ADMIN"));
            assert_eq!(names_cause, is_rejected.then_some(true), "{name}, {level}, {spec}: {findings:?}");
        }
    }

    #[tokio::test]
    async fn s3_needs_an_identity() {
        let workload = deployment("app: client", "sidecar.io/inject: 'true'");
        for (spec, annotation, fails) in [
            ("s3: {region: a}", "", true),
            ("s3: {region: a}", "eks.amazonaws.com/role-arn: ''", true),
            ("s3: {region: a, anySessionActsAsPod: true}", "eks.amazonaws.com/role-arn: a", false),
            ("s3: {region: a}", "sidecar.io/pod-identity: 'true'", false),
            ("s3: {region: a}, awsCredentials: {sts: 'https://sts.invalid'}", "", false),
            ("s3: {region: a, credentialsSecret: {name: a}, injectRegionAndKeys: true}", "", false),
            ("s3: {region: a, cache: {group: {readers: [shop/job]}}}", "", false),
        ] {
            let results = check_text(&format!(
                "apiVersion: sidecar.io/v1alpha1\nkind: SidecarPolicy\nmetadata: {{name: s3}}\nspec: {{{spec}}}\n---\n\
                 kind: ServiceAccount\nmetadata: {{name: default, annotations: {{{annotation}}}}}\n---\n{workload}"
            ))
            .await;
            let error = results.iter().find(|(severity, _)| *severity == Severity::Error);
            assert_eq!(
                error.map(|(_, text)| text.contains("no AWS role")),
                fails.then_some(true),
                "{results:?}"
            );
        }
    }

    fn s3_policy(fields: &str) -> String {
        format!(
            "apiVersion: sidecar.io/v1alpha1\nkind: SidecarPolicy\nmetadata: {{name: s3}}\nspec: {{{fields}}}\n---\n"
        )
    }

    #[tokio::test]
    async fn reports_s3_that_would_do_nothing() {
        let irsa = "eks.amazonaws.com/role-arn: a";
        let secret = "credentialsSecret: {name: a}";
        let minio = "credentialsSecret: {name: a}, endpoint: 'http://minio.invalid:9000'";
        let env_from = ", envFrom: [{configMapRef: {name: settings}}]";
        for (s3, annotation, container, data, expected) in [
            ("", irsa, "", "", Some((Severity::Error, "s3.anySessionActsAsPod"))),
            (secret, irsa, "", "", Some((Severity::Error, "it has a role"))),
            (secret, "", "", "", Some((Severity::Error, "s3.injectRegionAndKeys"))),
            (minio, "", "", "", Some((Severity::Note, "s3.injectRegionAndKeys"))),
            ("", "", env_from, "LOG: warn", Some((Severity::Error, "no AWS role"))),
            ("", "", env_from, "AWS_ACCESS_KEY_ID: a", None),
            ("", "", ", envFrom: [{secretRef: {name: elsewhere}}]", "", None),
            (minio, "", env_from, "NO_PROXY: minio.invalid", None),
            (
                minio,
                "",
                env_from,
                "S3_HOST: 'minio.invalid:9000'",
                Some((Severity::Warning, "endpoint in S3_HOST")),
            ),
            (
                minio,
                "",
                env_from,
                "AWS_ENDPOINT_URL: 'http://b'",
                Some((Severity::Warning, "AWS_ENDPOINT_URL")),
            ),
            (secret, "", env_from, "AWS_USE_FIPS_ENDPOINT: 'true'", Some((Severity::Warning, "FIPS"))),
        ] {
            let workload = deployment("app: client", "sidecar.io/inject: 'true'");
            let results = check_text(&format!(
                "{}kind: ServiceAccount\nmetadata: {{name: default, annotations: {{{annotation}}}}}\n---\n\
                 kind: ConfigMap\nmetadata: {{name: settings}}\ndata: {{{data}}}\n---\n{}",
                s3_policy(&format!("s3: {{region: a, {s3}}}")),
                workload.replace("{name: app}", &format!("{{name: app{container}}}")),
            ))
            .await;
            let (severity, text) = results.iter().max_by_key(|(severity, _)| *severity).unwrap();
            let (expected, part) = expected.unwrap_or((Severity::Ok, ""));
            assert!(*severity == expected && text.contains(part), "{s3} {container} {data}: {results:?}");
        }
    }

    #[tokio::test]
    async fn reports_s3_edits_that_break_running_pods() {
        let workload = deployment("app: client", "sidecar.io/inject: 'true'");
        let before = s3_policy("s3: {region: a, anySessionActsAsPod: true}") + &workload;
        for (after, expected) in
            [("kv: {}", "stops serving"), ("s3: {region: a}", "loses anySessionActsAsPod")]
        {
            let files = [&before, &(s3_policy(after) + &workload)].map(|text| {
                let mut file = tempfile::NamedTempFile::new().unwrap();
                file.write_all(text.as_bytes()).unwrap();
                file
            });
            let [previous, files] = files.each_ref().map(|file| [file.path().to_owned()]);
            let check = FileCheck { files: &files, previous: &previous, ..FileCheck::default() };
            let (findings, _) = check.run(None, "shop").await.unwrap();
            let is_reported = |found: &Finding| {
                found.severity == Severity::Error
                    && [expected, "first roll out"].iter().all(|part| found.text.contains(part))
            };
            assert!(findings.iter().any(is_reported), "{findings:?}");
        }
    }

    #[tokio::test]
    async fn reports_unusable_backend_address() {
        for (listen_address, address) in [("0.0.0.0", "127.0.0.1:9000"), ("127.0.0.1", "0.0.0.0:80")] {
            let port = format!("port: 9000, address: '{listen_address}'");
            let backend = format!("{{addresses: ['{address}']}}");
            let policy =
                POLICY.replace("port: 9000", &port).replace("{service: {name: web, port: 80}}", &backend);
            let results = check_text(&policy).await;
            let [(Severity::Error, text)] = &results[..] else { panic!("{results:?}") };
            assert!(text.contains("spec.http[0].sites[0].backends: "), "{text}");
        }
    }

    #[tokio::test]
    async fn reports_tls_bypasses() {
        let listeners = "http: [{name: web, service: {name: web, port: 80}, \
                         sites: [{name: main, backends: [{service: {name: web, port: 80}}], tls: {identity: {}}}]}]\n  \
                         tcp: [{name: in, address: 0.0.0.0, port: 8443, tls: {identity: {accounts: [shop/a]}}, \
                         backends: [{addresses: ['127.0.0.1:80']}]}]\n---\n";
        let policy = format!("{}{listeners}", POLICY.split_once("http:").unwrap().0);
        let client = deployment("app: client", "sidecar.io/inject: 'true'")
            .replace("{name: app}", "{name: app, ports: [{containerPort: 80}]}");
        let redirected = check_text(&[SERVICE, &policy, &client].concat()).await;
        assert!(redirected.iter().all(|(severity, _)| *severity != Severity::Error), "{redirected:?}");
        let policy = policy.replace("spec:\n", "spec:\n  capture: HostsFile\n");
        let results = check_text(&[SERVICE, &policy, &client].concat()).await;
        for (severity, part) in [
            (Severity::Note, "own port 80 bypasses the mutual TLS"),
            (Severity::Error, "to web, but this pod would send them in plaintext"),
        ] {
            assert!(
                results.iter().any(|(other, text)| *other == severity && text.contains(part)),
                "{results:?}"
            );
        }
    }

    #[tokio::test]
    async fn resolves_references_between_manifests() {
        let opt_in = "sidecar.io/inject: 'true'";
        let valid = check_text(&[SERVICE, POLICY, &deployment("app: client", opt_in)].concat()).await;
        assert!(valid.len() == 2 && valid.iter().all(|(severity, _)| *severity == Severity::Ok), "{valid:?}");
        let store = POLICY.replace("spec:\n", "spec:\n  kv: {}\n");
        let with_kv = check_text(&[SERVICE, &store].concat()).await;
        assert!(
            with_kv.iter().all(|(severity, _)| *severity == Severity::Ok),
            "the operator creates the key-value store's Service: {with_kv:?}"
        );
        let without_service = check_text(&[POLICY, &deployment("app: client", opt_in)].concat()).await;
        let note = "SidecarPolicy shop/data: Service shop/web is not in these files".to_owned();
        assert!(
            without_service.contains(&(Severity::Note, note)),
            "the Service may exist in the cluster: {without_service:?}"
        );
        for (text, expected) in [
            ([SERVICE, POLICY, &deployment("app: other", opt_in)].concat(), "it requires label app=client"),
            (
                [SERVICE, &POLICY.replace("port: 9000", "prt: 9000")].concat(),
                "unknown field: did you mean port?",
            ),
            (
                deployment("app: client", "")
                    .replace("{name: client}", &format!("{{name: client, annotations: {{{opt_in}}}}}")),
                "no effect in metadata.annotations",
            ),
        ] {
            let results = check_text(&text).await;
            let is_reported = |(severity, text): &(Severity, String)| {
                *severity == Severity::Error && text.contains(expected)
            };
            assert!(results.iter().any(is_reported), "{expected}: {results:?}");
        }
    }

    #[tokio::test]
    async fn reports_port_that_service_lacks() {
        let backend = "sites: [{name: main, backends: [{service: {name: web, port: 80}}]}]";
        for policy in [
            POLICY.replace("port: 80}", "port: 8080}"),
            POLICY.replace("port: 80}", "port: http}"),
            POLICY.replace(&format!("port: 9000, {backend}"), "service: {name: web, port: 8080}"),
            POLICY.replace("http:", "udp:").replace(backend, "backends: [{service: {name: web, port: 80}}]"),
        ] {
            let results = check_text(&[SERVICE, &policy].concat()).await;
            let [(Severity::Error, text)] = &results[..] else { panic!("{policy}: {results:?}") };
            assert!(text.contains("Service shop/web has no "), "{text}");
            let mut file = tempfile::NamedTempFile::new().unwrap();
            file.write_all(policy.as_bytes()).unwrap();
            let in_cluster = check_files(&[file.path().to_owned()], Some(&mock_cluster(true)), "shop").await;
            assert_eq!(in_cluster.unwrap(), [Finding::error(text)]);
        }
    }

    #[tokio::test]
    async fn notes_service_that_is_not_exported() {
        let service = SERVICE.replace("{name: web}", "{name: web, namespace: storage}");
        let policy = POLICY.replace("{name: web, port: 80}", "{name: web, namespace: storage, port: 80}");
        for (annotations, notes) in [("", 1), ("sidecar.io/export-to: shop", 0)] {
            let namespace = format!(
                "kind: Namespace\nmetadata: {{name: storage, annotations: {{{annotations}}}}}\n---\n"
            );
            let results = check_text(&format!("{namespace}{service}{policy}")).await;
            assert_eq!(
                results.iter().filter(|(_, text)| text.contains("export-to")).count(),
                notes,
                "{results:?}"
            );
        }
    }

    #[tokio::test]
    async fn says_where_misplaced_field_belongs() {
        for (selector, expected) in [
            ("podSelector: {app: client}", "spec.podSelector.app: unknown field: move it under matchLabels"),
            ("podSelector: {matchLabel: {app: client}}", "did you mean matchLabels?"),
            ("matchLabels: {app: client}", "spec.matchLabels: unknown field: move it under podSelector"),
        ] {
            let results =
                check_text(&POLICY.replace("podSelector: {matchLabels: {app: client}}", selector)).await;
            assert!(results[0].1.ends_with(expected), "{results:?}");
        }
    }

    #[tokio::test]
    async fn reports_misspelled_opt_in() {
        let results = check_text(&deployment("app: client", "sidecar.io/injection: 'true'")).await;
        let [(Severity::Error, text)] = &results[..] else { panic!("{results:?}") };
        assert!(text.contains("annotation sidecar.io/injection has no effect"), "{text}");
    }

    #[tokio::test]
    async fn missing_policy_is_note_without_cluster() {
        let results = check_text(&deployment("app: client", "sidecar.io/inject: 'true'")).await;
        let [(Severity::Note, text)] = &results[..] else { panic!("{results:?}") };
        assert!(text.contains("these files have no policy for its namespace"), "{text}");
    }

    #[tokio::test]
    async fn namespace_label_in_files_opts_pods_in() {
        let namespace = |label: &str| {
            format!(
                "kind: Namespace\nmetadata: {{name: shop, labels: {{sidecar.io/inject: {label}}}}}\n---\n"
            )
        };
        let pods = [SERVICE, POLICY, &deployment("app: client", "")].concat();
        let valid = check_text(&(namespace("enabled") + &pods)).await;
        let injected = "Deployment client: injected by policy data";
        assert!(
            valid.iter().any(|(severity, text)| *severity == Severity::Ok && text.starts_with(injected)),
            "{valid:?}"
        );
        assert!(valid.iter().all(|(severity, _)| *severity != Severity::Error), "{valid:?}");
        let invalid = check_text(&(namespace("'true'") + &pods)).await;
        let remedy = "has no effect: use sidecar.io/inject=enabled";
        assert!(
            invalid.iter().any(|(severity, text)| *severity == Severity::Error && text.contains(remedy)),
            "{invalid:?}"
        );
    }

    #[tokio::test]
    async fn controller_pod_annotations_are_only_notes() {
        let example = include_str!("../../../../../deploy/examples/spark-application.yaml");
        let results = check_text(example).await;
        assert!(
            results.len() == 2 && results.iter().all(|(severity, _)| *severity == Severity::Note),
            "{results:?}"
        );
    }

    /// Returns a client for a mock cluster with the Service `web`. Reading Services is forbidden unless
    /// `can_read_services` is set.
    fn mock_cluster(can_read_services: bool) -> Client {
        let server = tower::service_fn(move |request: Request<Body>| {
            let service =
                json!({"metadata": {"name": "web", "namespace": "shop"}, "spec": {"ports": [{"port": 80}]}});
            let path = request.uri().path();
            let (status, body) = match path.rsplit_once('/').unwrap() {
                _ if path.contains("/services") && !can_read_services => {
                    (StatusCode::FORBIDDEN, json!({"kind": "Status", "code": 403, "message": "no right"}))
                }
                (_, "services") => (StatusCode::OK, json!({"metadata": {}, "items": [service]})),
                (_, "web") => (StatusCode::OK, service),
                (_, "shop") => (StatusCode::OK, json!({"metadata": {"name": "shop"}})),
                _ => (StatusCode::OK, json!({"metadata": {}, "items": []})),
            };
            let mut response = Response::new(Body::from(body.to_string().into_bytes()));
            *response.status_mut() = status;
            std::future::ready(Ok::<_, Infallible>(response))
        });
        Client::new(server, "default")
    }

    #[tokio::test]
    async fn looks_up_captured_service_in_cluster() {
        let captures = POLICY.replace(
            "port: 9000, sites: [{name: main, backends: [{service: {name: web, port: 80}}]}]",
            "service: {name: web, port: 80}",
        );
        let text = captures + &deployment("app: client", "sidecar.io/inject: 'true'");
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        let unknown = "cannot determine whether web is captured: Service shop/web is not";
        for (client, expected) in [
            (
                None,
                vec![
                    "SidecarPolicy shop/data: Service shop/web is not in these files".to_owned(),
                    format!("{unknown} in these files"),
                ],
            ),
            (Some(mock_cluster(true)), Vec::new()),
            (
                Some(mock_cluster(false)),
                vec![
                    "SidecarPolicy shop/data: Service shop/web: unknown (no right)".to_owned(),
                    "Services of namespace shop: unknown (no right)".to_owned(),
                    format!("{unknown} visible to you"),
                ],
            ),
        ] {
            let results = check_files(&[file.path().to_owned()], client.as_ref(), "shop").await.unwrap();
            let notes = results.iter().filter(|finding| finding.severity == Severity::Note);
            let notes: Vec<&str> =
                notes.map(|finding| finding.text.trim_start_matches("Deployment client: ")).collect();
            assert_eq!(notes, expected);
        }
    }
}
