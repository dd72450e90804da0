//! Finds misspelled ServiceAccounts in a mesh's rules.

use std::collections::{BTreeMap, BTreeSet};

use crds::{names, policy::SidecarPolicy, settings::MeshAccess};
use k8s_openapi::{
    api::core::v1::{Namespace, ServiceAccount},
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};
use kube::{Api, Client, ResourceExt, api::ListParams};
use operator_injection::inject::select::selector_matches;

use super::pods::{Labels, Manifests};
use crate::{finding::Finding, manifests::documents::all_objects};

/// Names that need no ServiceAccount object. Kubernetes creates `default` in every namespace.
const IMPLICIT_ACCOUNTS: [&str; 2] = ["*", "default"];

/// Reports the accounts in a proposed policy's rules that are neither in the cluster nor in the manifests.
pub(super) async fn check_proposed_accounts(
    policy: &SidecarPolicy,
    access: &MeshAccess,
    namespace: &str,
    manifests: Manifests<'_>,
    client: &Client,
) -> Vec<Finding> {
    let servers = access.allow.iter().map(|rule| &rule.to).chain(access.open.iter().map(|rule| &rule.to));
    let callers = access.allow.iter().flat_map(|rule| &rule.from).map(ToString::to_string);
    let callers: Vec<String> = callers.collect();
    let callers = callers.iter().map(|caller| caller.trim_start_matches("./"));
    let all = servers.flatten().map(String::as_str).chain(callers);
    let mut accounts: Vec<(&str, &str)> = all.clone().filter_map(|account| account.split_once('/')).collect();
    let local = all.filter(|name| !name.contains('/') && !IMPLICIT_ACCOUNTS.contains(name));
    let mut findings = Vec::new();
    match names::strip_cluster_prefix(&policy.name_any()) {
        Some(name) => match check_cluster_servers(name, local.collect(), manifests, client).await {
            Ok(found) => findings = found,
            Err(error) => {
                findings.push(Finding::unknown("ServiceAccounts of the selected namespaces", &error))
            }
        },
        None => accounts.extend(local.map(|name| (namespace, name))),
    }
    let mut names_by_namespace: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (namespace, name) in accounts.into_iter().filter(|(_, name)| !IMPLICIT_ACCOUNTS.contains(name)) {
        names_by_namespace.entry(namespace).or_default().insert(name);
    }
    for (namespace, mut missing) in names_by_namespace {
        match remove_existing(&mut missing, namespace, manifests, client).await {
            Ok(()) => findings.extend(missing.iter().map(|name| {
                let text = format!(
                    "mesh: ServiceAccount {namespace}/{name} does not exist: create it, or correct its name"
                );
                Finding::error(text)
            })),
            Err(error) => {
                findings.push(Finding::unknown(&format!("ServiceAccounts of namespace {namespace}"), &error))
            }
        }
    }
    findings
}

/// Reports the accounts that exist in none of the namespaces that a proposed ClusterSidecarPolicy selects.
async fn check_cluster_servers(
    policy: &str,
    mut missing: BTreeSet<&str>,
    manifests: Manifests<'_>,
    client: &Client,
) -> Result<Vec<Finding>, kube::Error> {
    if missing.is_empty() {
        return Ok(Vec::new());
    }
    for namespace in list_selected_namespaces(policy, manifests, client).await? {
        remove_existing(&mut missing, &namespace, manifests, client).await?;
        if missing.is_empty() {
            break;
        }
    }
    let describe = |name| {
        format!(
            "mesh: ServiceAccount {name} does not exist in any selected namespace: create it, or correct its name"
        )
    };
    Ok(missing.into_iter().map(|name| Finding::error(describe(name))).collect())
}

async fn list_selected_namespaces(
    policy: &str,
    manifests: Manifests<'_>,
    client: &Client,
) -> Result<Vec<String>, kube::Error> {
    let stored = Api::<Namespace>::all(client.clone()).list_metadata(&ListParams::default()).await?;
    let mut namespaces: BTreeMap<String, Labels> =
        stored.iter().map(|namespace| (namespace.name_any(), namespace.labels().clone())).collect();
    let mut selector = LabelSelector::default();
    for object in all_objects(manifests.documents) {
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        if object["kind"] == "Namespace" {
            let labels = namespaces.entry(name.to_owned()).or_default();
            labels.extend(
                serde_json::from_value::<Labels>(object["metadata"]["labels"].clone()).unwrap_or_default(),
            );
            labels.insert("kubernetes.io/metadata.name".to_owned(), name.to_owned());
        } else if object["kind"] == "ClusterSidecarPolicy" && name == policy {
            selector =
                serde_json::from_value(object["spec"]["namespaceSelector"].clone()).unwrap_or_default();
        }
    }
    namespaces.retain(|_, labels| selector_matches(&selector, labels));
    Ok(namespaces.into_keys().collect())
}

async fn remove_existing(
    accounts: &mut BTreeSet<&str>,
    namespace: &str,
    manifests: Manifests<'_>,
    client: &Client,
) -> Result<(), kube::Error> {
    let api = Api::<ServiceAccount>::namespaced(client.clone(), namespace);
    let stored = api.list_metadata(&ListParams::default()).await?;
    let proposed = manifests.parse::<ServiceAccount>(namespace);
    for name in stored.iter().map(ResourceExt::name_any).chain(proposed.iter().map(ResourceExt::name_any)) {
        accounts.remove(name.as_str());
    }
    Ok(())
}
