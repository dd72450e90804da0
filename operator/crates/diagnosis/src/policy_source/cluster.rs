//! Provides policies to the webhook, from the cache or directly from the API server.
//!
//! If this release cannot parse a policy, the pods that it selects are denied instead of being matched to
//! another policy. The denial names the policy, and the policy's status conditions give the reason.

use std::sync::Arc;

use crds::policy::{ClusterSidecarPolicy, SidecarPolicy};
use futures::{FutureExt, future::BoxFuture};
use k8s_openapi::api::core::v1::{Namespace, Pod, Service};
use kube::{
    Api, Client, Resource, ResourceExt,
    api::{GetParams, ListParams},
    core::Request,
};
use operator_injection::{
    index::{ClusterPolicyInfo, Index, MaybeParsed, ObjectKey, PolicyInfo, PolicyList, merge_policies},
    inject::{
        openshift::IdRanges,
        services::{ServiceInfo, ServiceInfoSource},
    },
};
use serde_json::Value;

use super::{FetchPoliciesError, PolicySource};

/// A [`PolicySource`] backed by the index and the API server.
#[derive(Clone)]
pub struct KubePolicySource {
    pub client: Client,
    pub index: Arc<Index>,
}

/// Asks the API server for the policies of a namespace, including the cluster policies that select it.
pub async fn fetch_policies(client: &Client, namespace: &str) -> Result<PolicyList, kube::Error> {
    let source = KubePolicySource { client: client.clone(), index: Arc::default() };
    source.fetch_policies(namespace).await.map_err(|error| error.source)
}

impl PolicySource for KubePolicySource {
    fn cached_policies(&self, namespace: &str) -> PolicyList {
        self.index.effective_policies(namespace)
    }

    fn is_cache_current(&self) -> bool {
        !self.index.api_health.outage().affects(&["sidecarpolicies", "clustersidecarpolicies"])
    }

    fn unparsable_policies(&self, namespace: &str) -> Vec<String> {
        self.index.unparsable_policies(namespace)
    }

    fn services(&self) -> &dyn ServiceInfoSource {
        &*self.index
    }

    fn index(&self) -> Option<&Arc<Index>> {
        Some(&self.index)
    }

    fn fetch_pod<'a>(&'a self, pod: &'a ObjectKey) -> BoxFuture<'a, Option<Value>> {
        async move {
            let pods = Request::new(Pod::url_path(&(), Some(&pod.namespace)));
            self.client.request(pods.get(&pod.name, &GetParams::default()).ok()?).await.ok()
        }
        .boxed()
    }

    fn fetch_service<'a>(&'a self, namespace: &'a str, name: &'a str) -> BoxFuture<'a, Option<ServiceInfo>> {
        async move {
            let api = Api::<Service>::namespaced(self.client.clone(), namespace);
            ServiceInfo::parse(api.get_opt(name).await.ok()??)
        }
        .boxed()
    }

    fn fetch_id_ranges<'a>(&'a self, namespace: &'a str) -> BoxFuture<'a, Option<IdRanges>> {
        async move {
            let object = Api::<Namespace>::all(self.client.clone()).get_metadata(namespace).await.ok()?;
            IdRanges::from_annotations(object.annotations())
        }
        .boxed()
    }

    fn fetch_policies<'a>(
        &'a self,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<PolicyList, FetchPoliciesError>> {
        async move {
            let failed = |source| FetchPoliciesError { namespace: namespace.to_owned(), source };
            let api = Api::<MaybeParsed<SidecarPolicy>>::namespaced(self.client.clone(), namespace);
            let parameters = ListParams::default();
            let (namespaced, cluster_scoped) =
                futures::join!(api.list(&parameters), self.fetch_cluster_policies(namespace));
            let namespaced = namespaced.map_err(failed)?.items.into_iter().filter_map(PolicyInfo::parse);
            let namespaced = namespaced.filter_map(|info| info.policy_or_placeholder().cloned());
            Ok(merge_policies(&namespaced.collect::<Vec<_>>(), cluster_scoped.map_err(failed)?.iter()))
        }
        .boxed()
    }
}

impl KubePolicySource {
    /// Fetches the cluster policies that select this namespace. The Namespace object is fetched too, because
    /// it may be too new to be cached.
    async fn fetch_cluster_policies(&self, namespace: &str) -> Result<Vec<ClusterPolicyInfo>, kube::Error> {
        let api = Api::<MaybeParsed<ClusterSidecarPolicy>>::all(self.client.clone());
        let all = match api.list(&ListParams::default()).await {
            // Match on the status code: the 404 for an unknown kind is plain text and has no `reason`.
            Err(kube::Error::Api(status)) if status.code == 404 => return Ok(Vec::new()),
            listed => listed?.items,
        };
        if all.is_empty() {
            return Ok(Vec::new());
        }
        let object = Api::<Namespace>::all(self.client.clone()).get_metadata(namespace).await?;
        let labels = object.metadata.labels.unwrap_or_default();
        let with_fallback = |info: ClusterPolicyInfo, name: &str| {
            info.keep_previous_defaults_if_invalid(
                self.index.cluster_policies.get(&ObjectKey::new("", name)).as_deref(),
            )
        };
        let infos = all.into_iter().filter_map(|policy| {
            let name = policy.name_any();
            Some(with_fallback(ClusterPolicyInfo::parse(policy)?, &name))
        });
        Ok(infos.filter(|info| info.selects_namespace(&labels)).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use hyper::{Request, Response, StatusCode};
    use kube::client::Body;

    use super::*;

    #[tokio::test]
    async fn live_read_tolerates_missing_cluster_crd() {
        let server = tower::service_fn(async |request: Request<Body>| {
            let is_known = request.uri().path().ends_with("/sidecarpolicies");
            let (status, body) = match is_known {
                true => (StatusCode::OK, r#"{"metadata": {}, "items": []}"#),
                false => (StatusCode::NOT_FOUND, "404 page not found\n"),
            };
            let mut response = Response::new(Body::from(body.as_bytes().to_vec()));
            *response.status_mut() = status;
            Ok::<_, Infallible>(response)
        });
        let policies = KubePolicySource { client: Client::new(server, "default"), index: Arc::default() };
        assert!(policies.fetch_policies("a").await.unwrap().is_empty());
    }
}
