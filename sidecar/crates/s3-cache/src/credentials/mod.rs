//! Obtains and refreshes credentials for AWS and compatible services.
//!
//! [`RefreshingCredentials`] caches them, so that requests wait only for the first fetch.
//! [`CredentialsEndpoint`] serves them to the application.

mod clock;
mod command_key;
mod endpoint;
mod env_from;
mod environment;
pub(crate) mod http;
mod keyring;
pub(crate) mod keys;
mod pod;
mod principal;
mod refresh;
mod relay;
mod signing;
mod sts_endpoint;
mod web_identity;

pub(crate) use self::environment::EnvironmentCredentials;
pub use self::{
    command_key::{load_command_key, load_site_key},
    env_from::EnvFrom,
    environment::has_expired,
    keyring::Keyring,
    principal::Principal,
    refresh::RefreshingCredentials,
    signing::SigningCredentials,
    sts_endpoint::{partition_for_region, regional_domain},
};
pub use endpoint::{CredentialsDenied, CredentialsEndpoint};

use aws_credential_types::provider;
use crds::config::AwsCredentials;
use sidecar_base::problem::Problem;

/// Validates the files needed to obtain the application's credentials.
pub fn validate(settings: &AwsCredentials) -> Result<(), Problem> {
    keys::read_key_string(&settings.token_file).map_err(|problem| problem.with_path_prefix("tokenFile"))?;
    web_identity::WebIdentityProvider::new(settings).map(drop)
}

/// Implements the SDK's provider trait with the type's `async fn credentials`.
macro_rules! impl_provide_credentials {
    ($($provider:ty),+) => {$(
        impl provider::ProvideCredentials for $provider {
            fn provide_credentials<'a>(&'a self) -> provider::future::ProvideCredentials<'a>
            where
                Self: 'a,
            {
                provider::future::ProvideCredentials::new(self.credentials())
            }
        }
    )+};
}

impl_provide_credentials!(
    EnvironmentCredentials,
    keys::FileCredentials,
    pod::AgentCredentials,
    signing::DefaultChainSessions,
    web_identity::WebIdentityProvider
);
