//! Chooses the credentials with which a site's requests are signed.

use std::{sync::Arc, time::Duration};

use aws_credential_types::{Credentials, provider::SharedCredentialsProvider};
use aws_sdk_s3::config::Region;
use crds::config::AwsSigv4;
use sidecar_base::problem::Problem;

use super::{
    CredentialsEndpoint, EnvironmentCredentials, RefreshingCredentials,
    http::{self, TrustRoots},
    keys::FileCredentials,
    pod,
};

const NO_IDENTITY: &str = "the pod has no AWS identity, and the node's role is never used";

#[derive(Debug)]
pub enum SigningCredentials {
    Own(Arc<RefreshingCredentials>),
    /// The credentials of `awsCredentials`, which may be set or changed at any time.
    Served(Arc<CredentialsEndpoint>),
}

impl SigningCredentials {
    /// Starts to fetch credentials. `label` identifies them in logs.
    pub fn start(
        label: String,
        settings: &AwsSigv4,
        endpoint: &Arc<CredentialsEndpoint>,
    ) -> Result<Self, Problem> {
        let AwsSigv4 { keys, region, .. } = settings;
        let provider = if keys.access_key_file.is_some() || keys.secret_key_file.is_some() {
            SharedCredentialsProvider::new(FileCredentials::new(keys)?)
        } else if !settings.as_pod {
            let http = http::proxy_aware_client(TrustRoots::SystemAndBundle(None));
            SharedCredentialsProvider::new(EnvironmentCredentials::new(Region::new(region.clone()), http))
        } else if let Some(provider) = pod::provider_from_environment(region) {
            provider
        } else {
            return Ok(Self::Served(Arc::clone(endpoint)));
        };
        Ok(Self::Own(Arc::new(RefreshingCredentials::start(label, provider))))
    }

    pub fn has_identity(&self) -> bool {
        self.source().is_some()
    }

    pub fn current(&self) -> Option<Arc<Credentials>> {
        self.source()?.current()
    }

    /// See [`RefreshingCredentials::get`].
    pub async fn get(&self, max_wait: Duration) -> Result<Arc<Credentials>, String> {
        self.source().ok_or(NO_IDENTITY)?.get(max_wait).await
    }

    /// Returns the reason why there are no credentials, once the first fetch has ended.
    pub fn failure(&self) -> Option<String> {
        let Some(source) = self.source() else { return Some(NO_IDENTITY.to_owned()) };
        source.last_error().filter(|_| source.current().is_none())
    }

    fn source(&self) -> Option<Arc<RefreshingCredentials>> {
        match self {
            Self::Own(credentials) => Some(Arc::clone(credentials)),
            Self::Served(endpoint) => endpoint.source(),
        }
    }
}
