//! Finds the AWS role that EKS's webhook will give to a workload's pods, which decides whether they use `spec.s3`.

use crds::names::{annotations::POD_IDENTITY, aws};
use k8s_openapi::api::core::v1::{Pod, ServiceAccount};
use kube::{Api, Client, api::ListParams};
use operator_diagnosis::listing::visit_all;
use operator_injection::{
    inject::{
        s3::{ROLE_ARN_VARIABLE, S3Usage},
        uninject::without_sidecar,
    },
    prediction::{Effect, Finding, Workload},
};
use serde_json::{Value, json};

use super::s3_settings::may_inherit_identity;
use crate::manifests::{
    documents::{Document, find_object},
    templates::containers,
};

/// EKS's webhook prefers the greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Irsa,
    PodIdentity,
}

/// Adds the role of the workload's ServiceAccount to its template. Reports an account whose role is needed, but
/// missing or unknown.
pub(super) async fn add_account_role(
    workload: &mut Workload,
    usage: &S3Usage,
    manifests: &[Document],
    client: Option<&Client>,
) -> Option<Finding> {
    let name = &usage.account;
    let proposed = find_object(manifests, "ServiceAccount", &workload.namespace, name);
    let declared = proposed.and_then(declared_role);
    let role = match client {
        Some(client) => match role_in_cluster(client, &workload.namespace, name).await {
            Ok(role) => Ok(role.max(declared)),
            Err(_) => declared.map(Some).ok_or("it or its pods cannot be read"),
        },
        None if proposed.is_some() || name == "default" => Ok(declared),
        None => Err("it is not in these files"),
    };
    let needs_role = usage.lacks_identity && !may_inherit_identity(workload, usage, manifests);
    let (role, finding) = match role {
        Ok(Some(role)) => (role, None),
        _ if !needs_role => return None,
        Ok(None) => {
            let effect = if usage.clients.is_empty() { Effect::NoEffect } else { Effect::Outage };
            let message =
                format!("spec.s3 cannot serve its calls, because ServiceAccount {name} shows no AWS role");
            return Some(Finding::new(effect, message).with_fix(format!(
                "annotate it with eks.amazonaws.com/role-arn and set s3.anySessionActsAsPod, or with {POD_IDENTITY}: \
                 \"true\" if it has an EKS Pod Identity association, or give the containers keys, or set \
                 awsCredentials or s3.credentialsSecret"
            )));
        }
        Err(cause) => {
            let message =
                format!("spec.s3 needs an AWS role for ServiceAccount {name}, which is not checked: {cause}");
            (Role::PodIdentity, Some(Finding::new(Effect::Note, message)))
        }
    };
    add_role(workload, role);
    finding
}

/// Adds the variables that amazon-eks-pod-identity-webhook adds, unless a container has or declines them.
fn add_role(workload: &mut Workload, role: Role) {
    let role_variables = match role {
        Role::Irsa => &[ROLE_ARN_VARIABLE][..],
        Role::PodIdentity => &[aws::URL_ENV_VAR, aws::AUTHORIZATION_ENV_VAR],
    };
    let annotations = workload.annotations();
    let lists = annotations.iter().filter(|(key, _)| key.ends_with("/skip-containers"));
    let skipped: Vec<&str> = lists.flat_map(|(_, names)| names.split(',')).collect();
    for list in ["/spec/initContainers", "/spec/containers"] {
        let containers =
            workload.template.pointer_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
        for container in containers.filter(|container| container.is_object()) {
            let is_skipped = skipped.iter().any(|name| container["name"] == *name);
            let names = role_variables.iter().chain(&["AWS_REGION"]).filter(|_| !is_skipped);
            let added = names.map(|name| json!({"name": name, "value": "from-eks"}));
            // The container's own entries come last, so they take precedence.
            container["env"] =
                added.chain(container["env"].as_array().into_iter().flatten().cloned()).collect();
        }
    }
}

async fn role_in_cluster(client: &Client, namespace: &str, name: &str) -> Result<Option<Role>, kube::Error> {
    let account = Api::<ServiceAccount>::namespaced(client.clone(), namespace).get_opt(name).await?;
    let mut role = declared_role(&json!(account));
    // An association is stored in AWS, so only the pods show it.
    let pods = Api::<Pod>::namespaced(client.clone(), namespace);
    let params = ListParams::default().fields(&format!("spec.serviceAccountName={name}"));
    visit_all(&pods, params, |pod| role = role.max(role_of_pod(&without_sidecar(&json!(pod))))).await?;
    Ok(role)
}

fn role_of_pod(pod: &Value) -> Option<Role> {
    let variables = containers(pod).filter_map(|container| container["env"].as_array()).flatten();
    let roles = variables.filter_map(|variable| match variable["name"].as_str()? {
        ROLE_ARN_VARIABLE => Some(Role::Irsa),
        name => (name == aws::URL_ENV_VAR).then_some(Role::PodIdentity),
    });
    roles.max()
}

/// Accepts any prefix of the role's annotation, which is an option of EKS's webhook.
fn declared_role(account: &Value) -> Option<Role> {
    let annotations = account["metadata"]["annotations"].as_object().into_iter().flatten();
    let roles = annotations.filter_map(|(key, value)| match value.as_str()? {
        "true" if key == POD_IDENTITY => Some(Role::PodIdentity),
        value => (key.ends_with("/role-arn") && !value.is_empty()).then_some(Role::Irsa),
    });
    roles.max()
}
