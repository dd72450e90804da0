//! Where the webhook and the plugin get policies: the watch cache first, then the API server, since a policy
//! may be applied just before its pods.

mod cluster;

use std::{future::ready, sync::Arc};

use futures::future::BoxFuture;
use operator_injection::{
    index::{Index, ObjectKey, PolicyList},
    inject::{
        openshift::IdRanges,
        services::{NoServices, ServiceInfo, ServiceInfoSource},
    },
};
use serde_json::Value;

pub use self::cluster::{KubePolicySource, fetch_policies};

/// A failure to list policies from the API server. The client can only retry.
#[derive(Debug, thiserror::Error)]
#[error("failed to read the policies in namespace {namespace} from the API server")]
pub struct FetchPoliciesError {
    pub namespace: String,
    pub source: kube::Error,
}

/// A source of the policies of one namespace.
pub trait PolicySource: Send + Sync + 'static {
    /// Returns the policies in the watch cache. Never blocks.
    fn cached_policies(&self, namespace: &str) -> PolicyList;

    /// Returns whether the cache is believed to be up to date.
    fn is_cache_current(&self) -> bool;

    /// Returns the sorted names of the cached policies that this operator version cannot parse.
    fn unparsable_policies(&self, namespace: &str) -> Vec<String>;

    /// Returns the cached Services, which injection needs in order to route their traffic through the
    /// sidecar.
    fn services(&self) -> &dyn ServiceInfoSource {
        &NoServices
    }

    /// Returns the index that holds the cache, if there is one.
    fn index(&self) -> Option<&Arc<Index>> {
        None
    }

    /// Fetches a whole pod, of which the cache has only the metadata. Returns `None` if it does not exist or
    /// the request fails. The caller must apply a timeout.
    fn fetch_pod<'a>(&'a self, _pod: &'a ObjectKey) -> BoxFuture<'a, Option<Value>> {
        Box::pin(ready(None))
    }

    /// Fetches a Service that is not in the cache from the API server. Returns `None` if it does not exist or
    /// the request fails. The caller must apply a timeout.
    fn fetch_service<'a>(
        &'a self,
        _namespace: &'a str,
        _name: &'a str,
    ) -> BoxFuture<'a, Option<ServiceInfo>> {
        Box::pin(ready(None))
    }

    /// Fetches a namespace's ID ranges from the API server. Returns `None` if it has none or the request fails.
    /// The caller must apply a timeout.
    fn fetch_id_ranges<'a>(&'a self, _namespace: &'a str) -> BoxFuture<'a, Option<IdRanges>> {
        Box::pin(ready(None))
    }

    /// Lists the policies from the API server. The caller must apply a timeout.
    fn fetch_policies<'a>(
        &'a self,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<PolicyList, FetchPoliciesError>>;
}
