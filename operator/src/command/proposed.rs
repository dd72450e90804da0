//! `kubectl sidecar check -f FILE`: what manifests would do, before they are applied. Where a cluster is there, with what it has.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
};

use crds::{
    listener::Listener,
    names,
    policy::{BackendReference, SidecarPolicy},
};
use k8s_openapi::api::core::v1::{Namespace, Service};
use kube::{Api, Client, ResourceExt};
use serde_json::Value;

use super::{
    documents::{Document, DocumentError, all_objects},
    finding::{Finding, Mark},
    labels, limits,
    offline::Offline,
    policies::{self, Read},
    services::ServiceLookup,
    templates,
};
use crate::{
    controller::enforced::unprotected_ports,
    index::{Guarded, Key, NamespaceFact, Policies, PolicyFact},
    inject::{self, Decision, captured::BYPASSES_TLS, cluster::Cluster, select, services::Services},
    webhook::PolicySource,
};

/// A namespace as the cluster has it.
#[derive(Default)]
struct NamespaceState {
    policies: Vec<SidecarPolicy>,
    asks: bool,
}

/// Checks the files. `namespace` is that of documents that name none.
pub(super) async fn findings(
    files: &[PathBuf],
    client: Option<&Client>,
    namespace: &str,
) -> Result<Vec<Finding>, DocumentError> {
    let Read { documents: manifests, policies, mistakes } = policies::read_all(files)?;
    let mut findings: Vec<Finding> =
        mistakes.iter().map(|mistake| Finding::new(Mark::Bad, mistake.to_string())).collect();
    let mut services = ServiceLookup::default();
    services.add(&manifests, namespace);
    for policy in &policies {
        let owner = policy.namespace().unwrap_or_else(|| namespace.to_owned());
        let title = match names::is_cluster_policy(&policy.name_any()) {
            Some(name) => format!("ClusterSidecarPolicy {name}"),
            None => format!("SidecarPolicy {owner}/{}", policy.name_any()),
        };
        let mut problems = missing_services(policy, &owner, &services, client).await;
        problems.extend(unusable_addresses(policy).into_iter().map(|text| (Mark::Bad, text)));
        problems.extend(unprotected_ports(&policy.spec).into_iter().map(|text| (Mark::Note, text)));
        if problems.iter().all(|(mark, _)| *mark != Mark::Bad) {
            findings.push(Finding::new(Mark::Good, format!("{title} is valid")));
        }
        let named = |(mark, text)| Finding::new(mark, format!("{title}: {text}"));
        findings.extend(problems.into_iter().map(named));
    }
    let (mut states, mut cluster) = (BTreeMap::new(), Cluster::default());
    limits::add(&mut cluster, &manifests, namespace);
    for place in places(&manifests, namespace) {
        let (found, finding) = look(client, &place).await;
        findings.extend(finding);
        states.insert(place, found);
    }
    if let Some(client) = client {
        let places: Vec<&str> = states.keys().map(String::as_str).collect();
        for place in &places {
            findings.extend(limits::add_live(&mut cluster, client, place).await);
        }
        let of_cluster = states.values().flat_map(|state| &state.policies);
        findings.extend(services.add_cluster(client, &places, policies.iter().chain(of_cluster)).await);
    }
    findings.extend(pods(&manifests, policies, states, (services, cluster), namespace));
    if findings.is_empty() {
        let text = "no policy is in these files, and no pod that asks for a sidecar";
        findings.push(Finding::new(Mark::Note, text));
    }
    Ok(findings)
}

/// The namespaces of the manifests' pods and templates.
fn places(manifests: &[Document], namespace: &str) -> BTreeSet<String> {
    let with_pods = all_objects(manifests).filter(|object| !templates::pods(object).is_empty());
    let own = |object: &Value| {
        let own = object.pointer("/metadata/namespace").and_then(Value::as_str);
        own.unwrap_or(namespace).to_owned()
    };
    with_pods.map(own).collect()
}

/// What the cluster has for the pods of a namespace, which may not be there yet.
async fn look(client: Option<&Client>, namespace: &str) -> (NamespaceState, Option<Finding>) {
    let Some(client) = client else { return (NamespaceState::default(), None) };
    let asks = match Api::<Namespace>::all(client.clone()).get_metadata_opt(namespace).await {
        Ok(None) => return (NamespaceState::default(), None),
        Ok(Some(found)) => NamespaceFact::parse(found).is_some_and(|namespace| namespace.opts_in()),
        Err(_) => false,
    };
    let policies = Policies { client: client.clone(), index: Arc::default() }.live(namespace).await;
    match policies {
        Ok(policies) => (
            NamespaceState {
                policies: policies.iter().map(|policy| SidecarPolicy::clone(policy)).collect(),
                asks,
            },
            None,
        ),
        Err(error) => {
            let finding = Finding::unknown(&format!("policies of namespace {namespace}"), &error.source);
            (NamespaceState { policies: Vec::new(), asks }, Some(finding))
        }
    }
}

/// The addresses that a listener can send nothing to, and where they are.
fn unusable_addresses(policy: &SidecarPolicy) -> Vec<String> {
    let of_listener = |listener: Listener<'_, BackendReference>| {
        let mut unusable = Vec::new();
        for (set, backends) in listener.backends.iter().enumerate() {
            let patterns = backends.iter().flat_map(|backend| &backend.addresses).flatten();
            let found = patterns.filter_map(|pattern| listener.unusable(pattern));
            unusable.extend(found.map(|error| format!("spec.{}: {error}", listener.path_of(set))));
        }
        unusable
    };
    policy.spec.listeners().flat_map(of_listener).collect()
}

/// The Services that a policy names and that are neither in the manifests nor in the cluster. Without one, there may be all of them.
async fn missing_services(
    policy: &SidecarPolicy,
    namespace: &str,
    services: &ServiceLookup,
    client: Option<&Client>,
) -> Vec<(Mark, String)> {
    let group = names::kv_service(&policy.name_any());
    let mut own = policy.clone();
    own.metadata.namespace = Some(namespace.to_owned());
    let Some(fact) = PolicyFact::parse(Guarded(Ok(own))) else { return Vec::new() };
    let mut missing = Vec::new();
    for Key { namespace: owner, name } in fact.services.iter().filter(|service| service.name != group) {
        if services.find(namespace, owner, name).is_some() {
            continue;
        }
        let Some(client) = client else {
            missing.push((Mark::Note, format!("Service {owner}/{name} is not in these files")));
            continue;
        };
        // What its user may not see is not said to be missing.
        if let Ok(None) = Api::<Service>::namespaced(client.clone(), owner).get_metadata_opt(name).await {
            let text = format!("Service {owner}/{name} does not exist: apply it too, or correct its name");
            missing.push((Mark::Bad, text));
        }
    }
    missing
}

/// What the webhook would do with the pods, with the policies of the cluster and those of the files, which take the place of others of their name.
fn pods(
    manifests: &[Document],
    policies: Vec<SidecarPolicy>,
    states: BTreeMap<String, NamespaceState>,
    (services, cluster): (ServiceLookup, Cluster),
    namespace: &str,
) -> Vec<Finding> {
    let of = |policy: &SidecarPolicy| {
        let namespace = policy.namespace().unwrap_or_else(|| namespace.to_owned());
        (if select::is_of_cluster(policy) { String::new() } else { namespace }, policy.name_any())
    };
    let (mut all, mut asking) = (policies, Vec::new());
    for (place, NamespaceState { policies, asks }) in states {
        for policy in policies {
            if !all.iter().any(|own| of(own) == of(&policy)) {
                all.push(policy);
            }
        }
        asking.extend(asks.then_some(place));
    }
    labels::add_asking(&mut asking, manifests);
    let has_cluster = services.has_cluster();
    let offline = Offline::with(namespace, all, (services, cluster), asking);
    let mut findings = Vec::new();
    for document in manifests {
        for (title, decision) in offline.decisions(&document.value) {
            let (mark, text, warnings) = match decision {
                Decision::Inject { policy, generation, warnings, .. } => {
                    (Mark::Good, inject::in_words(&policy, generation), warnings)
                }
                Decision::Skip { reason, warnings, .. } => {
                    (Mark::Note, format!("without a sidecar: {reason}"), warnings)
                }
                Decision::Deny { error } if !has_cluster && error.without_policies().is_some() => {
                    let text = "it asks for a sidecar, and no policy of its namespace is in these files";
                    (Mark::Note, text.to_owned(), Vec::new())
                }
                Decision::Deny { error } => (Mark::Bad, format!("refused: {error}"), Vec::new()),
            };
            findings.push(Finding::new(mark, format!("{title}: {text}")));
            findings.extend(warnings.into_iter().map(|text| {
                let mark = if text.ends_with(BYPASSES_TLS) { Mark::Bad } else { Mark::Note };
                Finding::new(mark, format!("{title}: {text}"))
            }));
        }
        findings.extend(
            super::offline::remarks(&document.value).into_iter().map(|remark| {
                Finding::new(if remark.is_mistake { Mark::Bad } else { Mark::Note }, remark.text)
            }),
        );
    }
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

    async fn found(text: &str) -> Vec<(Mark, String)> {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        let findings = findings(&[file.path().to_owned()], None, "shop").await.unwrap();
        findings.into_iter().map(|finding| (finding.mark, finding.text)).collect()
    }

    #[tokio::test]
    async fn an_address_that_no_sidecar_would_take_is_found() {
        for (listens, address) in [("0.0.0.0", "127.0.0.1:9000"), ("127.0.0.1", "0.0.0.0:80")] {
            let port = format!("port: 9000, address: '{listens}'");
            let backend = format!("{{addresses: ['{address}']}}");
            let policy =
                POLICY.replace("port: 9000", &port).replace("{service: {name: web, port: 80}}", &backend);
            let found = found(&policy).await;
            let [(Mark::Bad, text)] = &found[..] else { panic!("{found:?}") };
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
        let redirecting = policy.replace("spec:\n", "spec:\n  capture: Redirect\n");
        let redirected = found(&[SERVICE, &redirecting, &client].concat()).await;
        assert!(redirected.iter().all(|(mark, _)| *mark != Mark::Bad), "{redirected:?}");
        let found = found(&[SERVICE, &policy, &client].concat()).await;
        for (mark, part) in
            [(Mark::Note, "own port 80 bypasses the mutual TLS"), (Mark::Bad, "web:80 is called directly")]
        {
            assert!(found.iter().any(|(other, text)| *other == mark && text.contains(part)), "{found:?}");
        }
    }

    #[tokio::test]
    async fn files_are_checked_with_each_other_before_they_are_applied() {
        let asks = "sidecar.io/inject: 'true'";
        let good = found(&[SERVICE, POLICY, &deployment("app: client", asks)].concat()).await;
        assert!(good.len() == 2 && good.iter().all(|(mark, _)| *mark == Mark::Good), "{good:?}");
        let store = POLICY.replace("spec:\n", "spec:\n  kv: {}\n");
        let own = found(&[SERVICE, &store].concat()).await;
        assert!(
            own.iter().all(|(mark, _)| *mark == Mark::Good),
            "the operator makes the store's Service: {own:?}"
        );
        let without_service = found(&[POLICY, &deployment("app: client", asks)].concat()).await;
        let note = "SidecarPolicy shop/data: Service shop/web is not in these files".to_owned();
        assert!(
            without_service.contains(&(Mark::Note, note)),
            "the cluster may have it: {without_service:?}"
        );
        for (text, expected) in [
            ([SERVICE, POLICY, &deployment("app: other", asks)].concat(), "it wants label app=client"),
            ([SERVICE, &POLICY.replace("port: 9000", "prt: 9000")].concat(), "unknown field: write port"),
            (
                deployment("app: client", "")
                    .replace("{name: client}", &format!("{{name: client, annotations: {{{asks}}}}}")),
                "no effect in metadata.annotations",
            ),
        ] {
            let found = found(&text).await;
            let is_reported = |(mark, text): &(Mark, String)| *mark == Mark::Bad && text.contains(expected);
            assert!(found.iter().any(is_reported), "{expected}: {found:?}");
        }
    }

    #[tokio::test]
    async fn without_a_cluster_a_policy_may_be_there_already() {
        let found = found(&deployment("app: client", "sidecar.io/inject: 'true'")).await;
        let [(Mark::Note, text)] = &found[..] else { panic!("{found:?}") };
        assert!(text.contains("no policy of its namespace is in these files"), "{text}");
    }

    #[tokio::test]
    async fn a_namespace_of_the_files_decides_about_its_pods() {
        let namespace = |label: &str| {
            format!(
                "kind: Namespace\nmetadata: {{name: shop, labels: {{sidecar.io/inject: {label}}}}}\n---\n"
            )
        };
        let pods = [SERVICE, POLICY, &deployment("app: client", "")].concat();
        let good = found(&(namespace("enabled") + &pods)).await;
        let injected = "Deployment client: injected by policy data";
        assert!(
            good.iter().any(|(mark, text)| *mark == Mark::Good && text.starts_with(injected)),
            "{good:?}"
        );
        assert!(good.iter().all(|(mark, _)| *mark != Mark::Bad), "{good:?}");
        let bad = found(&(namespace("'true'") + &pods)).await;
        let remedy = "has no effect: write sidecar.io/inject=enabled";
        assert!(bad.iter().any(|(mark, text)| *mark == Mark::Bad && text.contains(remedy)), "{bad:?}");
    }

    #[tokio::test]
    async fn pods_that_a_controller_makes_by_itself_are_noted_and_no_mistake() {
        let example = include_str!("../../../deploy/examples/spark-application.yaml");
        let found = found(example).await;
        assert!(found.len() == 2 && found.iter().all(|(mark, _)| *mark == Mark::Note), "{found:?}");
    }

    /// The cluster of its user: with the Service `web`, or without the right to see it.
    fn cluster(shows_services: bool) -> Client {
        let server = tower::service_fn(move |request: Request<Body>| {
            let service =
                json!({"metadata": {"name": "web", "namespace": "shop"}, "spec": {"ports": [{"port": 80}]}});
            let path = request.uri().path();
            let (status, body) = match path.rsplit_once('/').unwrap() {
                _ if path.contains("/services") && !shows_services => {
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
    async fn a_captured_name_is_looked_up_where_a_cluster_is_there() {
        let captures = POLICY.replace(
            "port: 9000, sites: [{name: main, backends: [{service: {name: web, port: 80}}]}]",
            "service: {name: web, port: 80}",
        );
        let text = captures + &deployment("app: client", "sidecar.io/inject: 'true'");
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        let unknown = "whether web leads to the sidecar is not known: Service shop/web is not";
        for (client, expected) in [
            (
                None,
                vec![
                    "SidecarPolicy shop/data: Service shop/web is not in these files".to_owned(),
                    format!("{unknown} in these files"),
                ],
            ),
            (Some(cluster(true)), Vec::new()),
            (
                Some(cluster(false)),
                vec![
                    "Services of namespace shop: unknown (no right)".to_owned(),
                    format!("{unknown} shown to you"),
                ],
            ),
        ] {
            let found = findings(&[file.path().to_owned()], client.as_ref(), "shop").await.unwrap();
            let notes = found.iter().filter(|finding| finding.mark == Mark::Note);
            let notes: Vec<&str> =
                notes.map(|finding| finding.text.trim_start_matches("Deployment client: ")).collect();
            assert_eq!(notes, expected);
        }
    }
}
