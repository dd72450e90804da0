//! Finds the webhooks and API services that Strict mode cuts off, because the API server has no sidecar.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, stream};
use k8s_openapi::{
    api::admissionregistration::v1::{MutatingWebhookConfiguration, ValidatingWebhookConfiguration},
    apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition,
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
    kube_aggregator::pkg::apis::apiregistration::v1::APIService,
};
use kube::{
    Api, Client, ResourceExt,
    api::{ApiResource, DynamicObject, ListParams},
};
use operator_diagnosis::traffic::{MeshSurvey, SurveyedPod};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::OnceCell;

use super::{exposure::is_closed, pods::group_by_problem};
use crate::{
    finding::Finding,
    manifests::documents::{Document, all_objects},
    output::format_names,
};

const CRD_KIND: &str = "CustomResourceDefinition";
/// Kubernetes' default for the port of a Service reference.
const DEFAULT_PORT: u16 = 443;
/// The page is small, because a CRD's metadata can hold a copy of its schema.
const CRDS_PER_PAGE: u32 = 50;
const MAX_CONCURRENT_CRD_READS: usize = 8;

/// The Services that each object, given as `KIND NAME`, makes the API server call.
type References = BTreeMap<String, Vec<ServiceReference>>;

#[derive(Deserialize)]
struct ServiceReference {
    namespace: String,
    name: String,
    port: Option<u16>,
}

/// The API server's calls to Services. The cluster's are read once, and only if a pod is Strict.
pub(super) struct ApiServerCalls<'a> {
    client: Option<&'a Client>,
    proposed: References,
    /// The cluster's references, and a note for each kind that could not be read.
    stored: OnceCell<(References, Vec<Finding>)>,
}

impl<'a> ApiServerCalls<'a> {
    /// Objects in `documents` replace those of the same name in the cluster.
    pub(super) fn new(client: Option<&'a Client>, documents: &[Document]) -> Self {
        let proposed = all_objects(documents).filter_map(|object| {
            parse_references(object["kind"].as_str()?, object["metadata"]["name"].as_str()?, object)
        });
        Self { client, proposed: proposed.collect(), stored: OnceCell::new() }
    }

    /// Returns the namespaces of the Services that the documents refer to.
    pub(super) fn proposed_namespaces(&self) -> BTreeSet<&str> {
        self.proposed.values().flatten().map(|service| service.namespace.as_str()).collect()
    }

    /// Reports the called ports that the meshed `pods` of a namespace close.
    pub(super) async fn check(&self, survey: &MeshSurvey, pods: &[&SurveyedPod]) -> Vec<Finding> {
        if !pods.iter().any(|pod| pod.is_strict()) {
            return Vec::new();
        }
        let (stored, unknown) = self.stored.get_or_init(|| fetch_references(self.client)).await;
        let kept = stored.iter().filter(|(object, _)| !self.proposed.contains_key(*object));
        let mut callers: BTreeMap<(String, u16), Vec<&str>> = BTreeMap::new();
        for (object, services) in kept.chain(&self.proposed) {
            for ServiceReference { namespace, name, port } in services {
                let key = (format!("{namespace}/{name}"), port.unwrap_or(DEFAULT_PORT));
                callers.entry(key).or_default().push(object);
            }
        }
        let problems = group_by_problem(pods, |pod| {
            let mut closed = Vec::new();
            for (service, info) in survey.pod_services(pod) {
                for port in &info.ports {
                    if let Some(objects) = callers.get(&(service.to_owned(), port.number))
                        && let Some(objects) = format_names(objects.iter().copied())
                        && let Some(target) = pod.target_port(port).filter(|target| is_closed(pod, *target))
                    {
                        closed.push((service.to_owned(), target, pod.account_name().to_owned(), objects));
                    }
                }
            }
            closed
        });
        let errors = problems.map(|((service, port, account, objects), pods)| {
            let text = format!(
                "Strict mode rejects the API server's calls for {objects} to Service {service} at port {port} of \
                 {pods}: add {{to: [{account}], ports: [{port}]}} to mesh.open"
            );
            Finding::error(text)
        });
        errors.chain(unknown.iter().cloned()).collect()
    }
}

/// Returns `None` for a kind of object that never refers to a Service.
fn parse_references(kind: &str, name: &str, object: &Value) -> Option<(String, Vec<ServiceReference>)> {
    let services: Vec<&Value> = match kind {
        "MutatingWebhookConfiguration" | "ValidatingWebhookConfiguration" => {
            let webhooks = object["webhooks"].as_array().into_iter().flatten();
            webhooks.map(|webhook| &webhook["clientConfig"]["service"]).collect()
        }
        "APIService" => vec![&object["spec"]["service"]],
        CRD_KIND => vec![&object["spec"]["conversion"]["webhook"]["clientConfig"]["service"]],
        _ => return None,
    };
    let services = services.into_iter().filter_map(|service| ServiceReference::deserialize(service).ok());
    Some((format!("{kind} {name}"), services.collect()))
}

async fn fetch_references(client: Option<&Client>) -> (References, Vec<Finding>) {
    let mut references = References::new();
    let mut unknown = Vec::new();
    let Some(client) = client else { return (references, unknown) };
    for resource in [
        ApiResource::erase::<MutatingWebhookConfiguration>(&()),
        ApiResource::erase::<ValidatingWebhookConfiguration>(&()),
        ApiResource::erase::<APIService>(&()),
        ApiResource::erase::<CustomResourceDefinition>(&()),
    ] {
        let api = Api::<DynamicObject>::all_with(client.clone(), &resource);
        let kind = resource.kind.as_str();
        let add = |object: DynamicObject| {
            references.extend(parse_references(kind, &object.name_any(), &object.data))
        };
        let result = match kind {
            CRD_KIND => visit_converted_crds(&api, add).await,
            _ => api.list(&ListParams::default()).await.map(|list| list.into_iter().for_each(add)),
        };
        if let Err(error) = result {
            unknown.push(Finding::unknown(&format!("{kind}s that Strict mode may cut off"), &error));
        }
    }
    (references, unknown)
}

/// Reads the CRDs that may have a conversion webhook. All of them together can be tens of megabytes.
async fn visit_converted_crds(
    api: &Api<DynamicObject>,
    mut visit: impl FnMut(DynamicObject),
) -> Result<(), kube::Error> {
    let mut params = ListParams::default().limit(CRDS_PER_PAGE);
    loop {
        let page = api.list_metadata(&params).await?;
        let mut requests = Vec::new();
        for crd in page.items.iter().filter(|crd| may_have_conversion_webhook(&crd.metadata)) {
            let name = crd.metadata.name.clone().unwrap_or_default();
            requests.push(async move { api.get_opt(&name).await });
        }
        let mut responses = stream::iter(requests).buffer_unordered(MAX_CONCURRENT_CRD_READS);
        while let Some(response) = responses.next().await {
            if let Some(crd) = response? {
                visit(crd);
            }
        }
        params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if params.continue_token.is_none() {
            return Ok(());
        }
    }
}

/// Uses the managed fields, which name every field that is set, unless they have been cleared.
fn may_have_conversion_webhook(crd: &ObjectMeta) -> bool {
    let entries = crd.managed_fields.iter().flatten();
    let specs: Vec<&Value> = entries.filter_map(|entry| entry.fields_v1.as_ref()?.0.get("f:spec")).collect();
    specs.is_empty() || specs.iter().any(|spec| spec.pointer("/f:conversion/f:webhook").is_some())
}
