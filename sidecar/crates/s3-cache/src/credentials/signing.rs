//! Chooses the credentials with which a site's requests are signed.

use std::{sync::Arc, time::Duration};

use aws_credential_types::{
    Credentials,
    provider::{self, ProvideCredentials, SharedCredentialsProvider},
};
use aws_sdk_s3::config::Region;
use crds::config::AwsSigv4;
use sidecar_base::problem::Problem;

use super::{
    CredentialsEndpoint, EnvFrom, EnvironmentCredentials, Principal, RefreshingCredentials,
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
            SharedCredentialsProvider::new(DefaultChainSessions {
                chain: EnvironmentCredentials::new(Region::new(region.clone()), http),
                endpoint: Arc::clone(endpoint),
                id: fastrand::u128(..),
            })
        } else {
            return Ok(Self::start_for_pod(label, settings, endpoint));
        };
        Ok(Self::Own(Arc::new(RefreshingCredentials::start(label, provider))))
    }

    fn start_for_pod(label: String, settings: &AwsSigv4, endpoint: &Arc<CredentialsEndpoint>) -> Self {
        let start = |provider| Arc::new(RefreshingCredentials::start(label.clone(), provider));
        let own = pod::key_provider().or_else(|| pod::role_provider(&settings.region)).map(start);
        // A container's keys come last, so that no other caller acts with them while the pod has a role.
        let container_keys = || EnvFrom::from_process().keys().next().filter(|_| endpoint.source().is_none());
        own.or_else(|| endpoint.relay_source(&settings.region))
            .or_else(|| Some(start(SharedCredentialsProvider::new(container_keys()?))))
            .map_or_else(|| Self::Served(Arc::clone(endpoint)), Self::Own)
    }

    /// Returns the current and earlier credentials with this access key and session token.
    pub fn find(&self, access_key: &str, token: Option<&str>) -> Vec<Arc<Credentials>> {
        self.source().map(|source| source.fetched.find(access_key, token)).unwrap_or_default()
    }

    /// See [`RefreshingCredentials::reload_keys`].
    pub fn reload_keys(&self) {
        self.source().inspect(|source| source.reload_keys());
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

/// Gives the sessions of the SDK's default chain a [`Principal`] that outlasts their renewal.
#[derive(Debug)]
pub(super) struct DefaultChainSessions {
    chain: EnvironmentCredentials,
    endpoint: Arc<CredentialsEndpoint>,
    /// The chain does not name its role, so this random value keeps other sidecars from sharing the principal.
    id: u128,
}

impl DefaultChainSessions {
    pub(super) async fn credentials(&self) -> provider::Result {
        let mut credentials = self.chain.provide_credentials().await?;
        let served = self.endpoint.source().and_then(|source| source.current());
        // An edit of `awsCredentials` can change the role of a running pod.
        if let Some(served) = served.filter(|served| served.access_key_id() == credentials.access_key_id()) {
            credentials.set_property(Principal::for_credentials(&served));
        } else if credentials.session_token().is_some() {
            let account = credentials.account_id().map_or("", |account| account.as_str());
            let principal = Principal::for_provider(self.id, account);
            credentials.set_property(principal);
        }
        Ok(credentials)
    }
}
