//! Obtains and refreshes credentials for AWS and compatible services.
//!
//! [`RefreshingCredentials`] caches them, so that requests wait only for the first fetch.
//! [`CredentialsEndpoint`] serves them to the application.

mod clock;
mod endpoint;
mod environment;
pub(crate) mod http;
pub(crate) mod keys;
mod refresh;
mod sts_endpoint;
mod web_identity;

pub(crate) use self::environment::EnvironmentCredentials;
pub use self::refresh::RefreshingCredentials;
pub use endpoint::{CredentialsDenied, CredentialsEndpoint};

use aws_credential_types::provider::SharedCredentialsProvider;
use aws_sdk_s3::config::Region;
use crds::config::{AwsCredentials, AwsKeyFiles};
use sidecar_base::problem::Problem;

use self::{http::TrustRoots, keys::FileCredentials};

/// Returns the credentials provider for signing requests to a site (a group of backends). It uses the key
/// files if they are configured, and otherwise the AWS environment.
pub fn provider_for_request_signing(
    files: &AwsKeyFiles,
    region: &str,
) -> Result<SharedCredentialsProvider, Problem> {
    if files.access_key_file.is_none() && files.secret_key_file.is_none() {
        let http = http::proxy_aware_client(TrustRoots::SystemAndBundle(None));
        return Ok(SharedCredentialsProvider::new(EnvironmentCredentials::new(
            Region::new(region.to_owned()),
            http,
        )));
    }
    FileCredentials::new(files).map(SharedCredentialsProvider::new)
}

/// Validates the files needed to obtain the application's credentials.
pub fn validate(settings: &AwsCredentials) -> Result<(), Problem> {
    keys::read_key_string(&settings.token_file).map_err(|problem| problem.with_path_prefix("tokenFile"))?;
    web_identity::WebIdentityProvider::new(settings).map(drop)
}
