//! Passes the session of EKS Pod Identity on to the application, so that the sidecar can verify its signatures.

use std::{env, sync::Arc};

use crds::names::aws;
use parking_lot::Mutex;
use subtle::ConstantTimeEq;

use super::{RefreshingCredentials, keys, pod};

#[derive(derive_more::Debug)]
#[debug("PodIdentityRelay")]
pub(super) struct PodIdentityRelay {
    pub(super) credentials: Arc<RefreshingCredentials>,
    /// The token that was last accepted. A client may have read it just before the kubelet replaced it.
    accepted_token: Mutex<Option<Vec<u8>>>,
}

impl PodIdentityRelay {
    /// Returns `None` if the sidecar's environment names no agent.
    pub(super) fn start(default_region: &str) -> Option<Self> {
        let credentials =
            RefreshingCredentials::start("Pod Identity".to_owned(), pod::agent_provider(default_region)?);
        Some(Self { credentials: Arc::new(credentials), accepted_token: Mutex::default() })
    }

    /// Returns `true` if `presented` is the token with which the sidecar itself calls the agent.
    pub(super) fn accepts(&self, presented: &[u8]) -> bool {
        let matches = |token: &Vec<u8>| bool::from(token.ct_eq(presented.trim_ascii()));
        let current = env::var(aws::AUTHORIZATION_ENV_VAR).ok().and_then(|path| keys::read_key(&path).ok());
        let mut accepted = self.accepted_token.lock();
        *accepted = current.filter(matches).or(accepted.take());
        accepted.as_ref().is_some_and(matches)
    }
}
