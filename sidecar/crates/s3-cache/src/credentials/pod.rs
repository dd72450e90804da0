//! Credentials of the identity that the platform gives the pod. The SDK's default chain would go on to the node's
//! role, and so could an AWS profile.

use std::{env, time::Duration};

use aws_config::{
    ecs::EcsCredentialsProvider, environment::EnvironmentVariableCredentialsProvider,
    provider_config::ProviderConfig,
};
use aws_credential_types::{
    Credentials,
    provider::{self, ProvideCredentials, SharedCredentialsProvider},
};
use aws_sdk_sts::{
    Client,
    config::{BehaviorVersion, Config, Region, SharedHttpClient, timeout::TimeoutConfig},
};
use crds::{format_error_chain, names::aws};

use super::{
    EnvFrom, Principal,
    clock::ClockSkewTracker,
    http::{self, TrustRoots},
    sts_endpoint,
    web_identity::WebIdentityProvider,
};

/// The first requests wait this long in a cluster that cannot reach STS.
const ROLE_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the provider for keys in the sidecar's own variables.
pub(super) fn key_provider() -> Option<SharedCredentialsProvider> {
    own_variable("AWS_ACCESS_KEY_ID")?;
    Some(SharedCredentialsProvider::new(EnvironmentVariableCredentialsProvider::new()))
}

/// Returns the provider for the variables of IRSA.
pub(super) fn role_provider(default_region: &str) -> Option<SharedCredentialsProvider> {
    let (role, token_file) = variable("AWS_ROLE_ARN").zip(variable("AWS_WEB_IDENTITY_TOKEN_FILE"))?;
    let (_, sts_url) = locate_sts(default_region);
    Some(SharedCredentialsProvider::new(WebIdentityProvider::for_role(role, token_file, sts_url)))
}

/// Returns `None` if the environment names no container endpoint, or one of the sidecar's own.
pub(super) fn agent_provider(default_region: &str) -> Option<SharedCredentialsProvider> {
    let agent_url =
        own_variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI").or(own_variable(aws::URL_ENV_VAR))?;
    if [aws::CREDENTIALS_ENDPOINT_PATH, aws::RELAY_ENDPOINT_PATH].iter().any(|path| agent_url.ends_with(path))
    {
        return None;
    }
    let (region, sts_url) = locate_sts(default_region);
    let clock_skew = ClockSkewTracker::default();
    let http = clock_skew.wrap_client(http::proxy_aware_client(TrustRoots::SystemAndBundle(None)));
    Some(SharedCredentialsProvider::new(AgentCredentials {
        region: Region::new(region),
        sts_url,
        http,
        clock_skew,
    }))
}

/// Returns the region and the URL of STS.
fn locate_sts(default_region: &str) -> (String, String) {
    let region = variable("AWS_REGION").unwrap_or_else(|| default_region.to_owned());
    let url = variable("AWS_ENDPOINT_URL_STS").or(variable("AWS_ENDPOINT_URL"));
    let url = url.unwrap_or_else(|| format!("https://sts.{}", sts_endpoint::regional_domain(&region)));
    (region, url)
}

fn variable(name: &str) -> Option<String> {
    EnvFrom::from_process().identity_variable(name).map(str::to_owned).or_else(|| own_variable(name))
}

fn own_variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

/// Provides credentials from a container endpoint, such as the agent of EKS Pod Identity.
#[derive(Debug)]
pub(super) struct AgentCredentials {
    region: Region,
    sts_url: String,
    http: SharedHttpClient,
    clock_skew: ClockSkewTracker,
}

impl AgentCredentials {
    pub(super) async fn credentials(&self) -> provider::Result {
        let config = ProviderConfig::default().with_http_client(self.http.clone());
        let agent = EcsCredentialsProvider::builder().configure(&config).build();
        let mut credentials = self.clock_skew.adjust_expiry(agent.provide_credentials().await?);
        // Credentials without an account may be for another store, and must not be shown to AWS.
        if credentials.account_id().is_some()
            && let Some(role) = self.look_up_role(&credentials).await
        {
            credentials.set_property(Principal::for_role(&self.sts_url, &role, ""));
        }
        Ok(credentials)
    }

    /// Asks STS for the role, which the Pod Identity agent does not tell. This needs no permission.
    async fn look_up_role(&self, credentials: &Credentials) -> Option<String> {
        let config = Config::builder()
            .behavior_version(BehaviorVersion::latest())
            .endpoint_url(&self.sts_url)
            .region(self.region.clone())
            .http_client(self.http.clone())
            .credentials_provider(credentials.clone())
            .timeout_config(TimeoutConfig::builder().operation_timeout(ROLE_LOOKUP_TIMEOUT).build())
            .build();
        let caller = Client::from_conf(config).get_caller_identity().send().await.inspect_err(|error| {
            tracing::warn!(
                error = format_error_chain(error),
                "failed to look up the pod's role, so cached permissions end with this session; let the pod reach STS"
            );
        });
        let arn = caller.ok()?.arn?;
        let (role, _session) = arn.rsplit_once('/')?;
        role.contains(":assumed-role/").then(|| role.to_owned())
    }
}
