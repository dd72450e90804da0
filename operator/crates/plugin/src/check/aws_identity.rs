//! Checks that a ServiceAccount gives its pods the AWS role with which `spec.s3` signs.

use crds::names::annotations::POD_IDENTITY;
use k8s_openapi::api::core::v1::{Pod, ServiceAccount};
use kube::{Api, Client, api::ListParams};
use operator_injection::{
    inject::{s3::has_cloud_identity, uninject::without_sidecar},
    prediction::{Effect, Finding},
};
use serde_json::{Value, json};

use crate::{
    cluster::listing::visit_all,
    manifests::documents::{Document, all_objects},
};

/// Reports an account that has no role, or that cannot be looked up.
pub(super) async fn check_account(
    namespace: &str,
    name: &str,
    manifests: &[Document],
    client: Option<&Client>,
) -> Option<Finding> {
    let is_account = |object: &&Value| {
        object["kind"] == "ServiceAccount"
            && object["metadata"]["name"] == name
            && object["metadata"]["namespace"].as_str().is_none_or(|owner| owner == namespace)
    };
    let proposed = all_objects(manifests).find(is_account);
    let has_role = match client {
        _ if proposed.is_some_and(declares_role) => Ok(true),
        Some(client) => {
            has_role_in_cluster(client, namespace, name).await.map_err(|_| "it or its pods cannot be read")
        }
        None if proposed.is_some() || name == "default" => Ok(false),
        None => Err("it is not in these files"),
    };
    match has_role {
        Ok(true) => None,
        Ok(false) => Some(Finding {
            effect: Effect::Outage,
            message: format!(
                "spec.s3 would deny every call, because ServiceAccount {name} shows no AWS role"
            ),
            fix: Some(format!(
                "annotate it with eks.amazonaws.com/role-arn, or with {POD_IDENTITY}: \"true\" if it has an EKS Pod \
                 Identity association, or set awsCredentials or s3.credentialsSecret"
            )),
        }),
        Err(cause) => Some(Finding {
            effect: Effect::Note,
            message: format!(
                "spec.s3 needs an AWS role for ServiceAccount {name}, which is not checked: {cause}"
            ),
            fix: None,
        }),
    }
}

async fn has_role_in_cluster(client: &Client, namespace: &str, name: &str) -> Result<bool, kube::Error> {
    let account = Api::<ServiceAccount>::namespaced(client.clone(), namespace).get_opt(name).await?;
    if declares_role(&json!(account)) {
        return Ok(true);
    }
    // An association is stored in AWS, so only the pods show it.
    let pods = Api::<Pod>::namespaced(client.clone(), namespace);
    let params = ListParams::default().fields(&format!("spec.serviceAccountName={name}"));
    let mut has_role = false;
    visit_all(&pods, params, |pod| has_role |= has_cloud_identity(&without_sidecar(&json!(pod)))).await?;
    Ok(has_role)
}

/// Accepts any prefix of the role's annotation, which is an option of EKS's webhook.
fn declares_role(account: &Value) -> bool {
    let mut annotations = account["metadata"]["annotations"].as_object().into_iter().flatten();
    annotations.any(|(key, value)| {
        let value = value.as_str().unwrap_or_default();
        key.ends_with("/role-arn") && !value.is_empty() || key == POD_IDENTITY && value == "true"
    })
}
