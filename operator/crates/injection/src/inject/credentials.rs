//! Provides AWS credentials to a pod's containers: the environment variables that point SDKs to the sidecar,
//! and the volume with the token that authorizes them.

use crds::{
    names::{ADMIN_PORT, aws, volumes},
    policy::SidecarPolicy,
};
use serde_json::{Value, json};

use super::{
    InjectError, aws_region,
    patch::{PatchOperation, append_to_container_list},
    pod::{PodView, name},
};

/// Variables that SDKs prefer over the credentials served by the sidecar.
const CREDENTIAL_OVERRIDE_ENV_VARS: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_WEB_IDENTITY_TOKEN_FILE"];

/// The prefix of the variables that select a credentials endpoint.
const ENDPOINT_VARIABLE_PREFIX: &str = "AWS_CONTAINER_";

/// Environment variables for the AWS region. The Go and JavaScript SDKs read only `AWS_REGION`, and boto3
/// reads only `AWS_DEFAULT_REGION`.
pub(super) const REGION_VARIABLES: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];

/// Environment variables that select an AWS configuration file. Setting [`REGION_VARIABLES`] would override
/// the region in that file.
const PROFILE_VARIABLES: [&str; 2] = ["AWS_PROFILE", "AWS_CONFIG_FILE"];

pub(super) fn credentials_volume() -> Value {
    json!({"name": volumes::CREDENTIALS, "emptyDir": {"medium": "Memory", "sizeLimit": volumes::CREDENTIALS_SIZE}})
}

pub(super) fn env_vars() -> [Value; 2] {
    let url = format!("http://127.0.0.1:{ADMIN_PORT}{}", aws::CREDENTIALS_ENDPOINT_PATH);
    let file = format!("{}/{}", volumes::CREDENTIALS_PATH, aws::AUTHORIZATION_FILE);
    [
        json!({"name": aws::URL_ENV_VAR, "value": url}),
        json!({"name": aws::AUTHORIZATION_ENV_VAR, "value": file}),
    ]
}

/// Fails if the pod has a user volume with the name of the credentials volume.
pub(super) fn check_volume_name(pod: &PodView<'_>, policy: &SidecarPolicy) -> Result<(), InjectError> {
    let name_in_use = pod.recorded_policy().is_none() && pod.volume(volumes::CREDENTIALS).is_some();
    match policy.spec.aws_credentials.is_some() && name_in_use {
        true => Err(InjectError::ReservedName { what: "volume", name: volumes::CREDENTIALS }),
        false => Ok(()),
    }
}

/// Adds the AWS environment variables to each application container that has no credentials endpoint yet. The
/// patch uses the current container indices, so apply it before inserting a container.
pub(super) fn aws_env_patch(pod: &PodView<'_>, policy: &SidecarPolicy) -> Vec<PatchOperation> {
    let region = aws_region::for_policy(&policy.spec);
    let patch_container = |(path, container): (String, &Value)| {
        let region =
            region.filter(|_| !sets_region(container) && !may_set_via_env_from(container, &REGION_VARIABLES));
        let region = region.map(|region| REGION_VARIABLES.map(|name| json!({"name": name, "value": region})));
        // Keep this order: `injected_env_indices` recognizes the region variables by their position between
        // `url` and `authorization`.
        let [url, authorization] = env_vars();
        let added = [url].into_iter().chain(region.into_iter().flatten()).chain([authorization]);
        append_to_container_list(&path, container, "env", added.collect())
    };
    pod.user_containers()
        .filter(|(_, container)| !has_credentials_endpoint(container))
        .flat_map(patch_container)
        .collect()
}

/// Returns warnings for containers that will use other credentials or will not get the region.
pub(super) fn credential_warnings(pod: &PodView<'_>, policy: &SidecarPolicy) -> Vec<String> {
    let region = aws_region::for_policy(&policy.spec);
    let warning = |(_, container): (String, &Value)| {
        let name = name(container);
        let other = CREDENTIAL_OVERRIDE_ENV_VARS
            .into_iter()
            .find(|other| variable_names(container).any(|name| name == *other));
        if let Some(other) = other {
            return Some(format!(
                "container {name} has {other}, which AWS SDKs prefer over the policy's awsCredentials"
            ));
        }
        if let Some(other) = foreign_endpoint_variable(container) {
            return Some(format!(
                "container {name} ignores awsCredentials: it has {other}, as with EKS Pod Identity"
            ));
        }
        let is_skipped = may_set_via_env_from(container, &REGION_VARIABLES)
            && !sets_region(container)
            && !has_credentials_endpoint(container);
        region.filter(|_| is_skipped).map(|region| {
            format!("container {name} does not get AWS_REGION={region}, which could override its envFrom; set it in env")
        })
    };
    pod.user_containers().filter_map(warning).collect()
}

/// Returns the indices of the variables that [`patch`] added to a container's `env`.
pub(super) fn injected_env_indices(env: &[Value]) -> Vec<usize> {
    let [url, authorization] = env_vars();
    let mut indices = Vec::new();
    for (index, variable) in env.iter().enumerate() {
        if *variable == url || *variable == authorization {
            indices.push(index);
        }
        if let [first, region, default_region, last, ..] = &env[index..]
            && (first, last) == (&url, &authorization)
            && [name(region), name(default_region)] == REGION_VARIABLES
        {
            indices.extend([index + 1, index + 2]);
        }
    }
    indices
}

fn has_credentials_endpoint(container: &Value) -> bool {
    variable_names(container).any(|name| name.starts_with(ENDPOINT_VARIABLE_PREFIX))
}

/// Returns the name of a variable that points the container at another credentials endpoint than the sidecar.
fn foreign_endpoint_variable(container: &Value) -> Option<&str> {
    let own = env_vars();
    let variables = container.get("env")?.as_array()?.iter();
    variables
        .filter(|variable| !own.contains(variable))
        .map(name)
        .find(|name| name.starts_with(ENDPOINT_VARIABLE_PREFIX))
}

fn sets_region(container: &Value) -> bool {
    variable_names(container)
        .any(|name| REGION_VARIABLES.contains(&name) || PROFILE_VARIABLES.contains(&name))
}

/// Returns `true` if the container's `envFrom` might set one of these variables. The webhook cannot read those
/// sources, and an injected `env` entry would override them.
fn may_set_via_env_from(container: &Value, names: &[&str]) -> bool {
    let mut sources = container.get("envFrom").and_then(Value::as_array).into_iter().flatten();
    sources.any(|source| {
        let prefix = source.get("prefix").and_then(Value::as_str).unwrap_or_default();
        names.iter().any(|name| name.starts_with(prefix))
    })
}

fn variable_names(container: &Value) -> impl Iterator<Item = &str> {
    container.get("env").and_then(Value::as_array).into_iter().flatten().map(name)
}
