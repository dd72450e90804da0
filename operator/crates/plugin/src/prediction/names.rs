//! Lists the hostnames whose traffic is captured (redirected to the sidecar), for `kubectl sidecar explain`
//! and `check`.

use std::{collections::BTreeSet, sync::Arc};

use crds::policy::CapturedName;
use k8s_openapi::api::core::v1::Namespace;
use kube::{Api, Client, Result};
use operator_diagnosis::policy_source::{KubePolicySource, PolicySource};
use operator_injection::inject::captured::{allows_net_admin, net_admin_denied_message};

use crate::cluster::node_agent;

/// The hostnames whose traffic the policies of a namespace redirect to sidecars.
#[derive(Debug, Default)]
pub(crate) struct NamespaceCapturedHosts {
    pub(crate) names: BTreeSet<String>,
    /// The reason why `capture: Redirect` has no effect in this namespace, if any.
    pub(crate) redirect_error: Option<String>,
}

pub(crate) async fn fetch_captured_hosts(client: &Client, namespace: &str) -> Result<NamespaceCapturedHosts> {
    let source = KubePolicySource { client: client.clone(), index: Arc::default() };
    let policies = source.fetch_policies(namespace).await.map_err(|error| error.source)?;
    let mut captures = NamespaceCapturedHosts::default();
    if policies.iter().any(|policy| policy.spec.redirects()) {
        let labels = Api::<Namespace>::all(client.clone()).get_metadata(namespace).await?.metadata.labels;
        let is_available =
            allows_net_admin(&labels.unwrap_or_default()) || node_agent::is_installed(client).await;
        captures.redirect_error = (!is_available).then(|| net_admin_denied_message(namespace));
    }
    for policy in &*policies {
        let redirects = policy.spec.redirects() && captures.redirect_error.is_none();
        for listener in policy.spec.capturing_listeners() {
            let name = match listener.name {
                CapturedName::Hostname(name, port) => format!("{name}:{port}"),
                CapturedName::Service(service) => {
                    let owner = service.namespace.as_deref().unwrap_or(namespace);
                    let is_redirected = redirects
                        && source
                            .fetch_service(owner, &service.name)
                            .await
                            .is_some_and(|service| !service.cluster_ips.is_empty());
                    let namespace_suffix =
                        if owner == namespace { String::new() } else { format!(".{owner}") };
                    let method_suffix = if is_redirected { " (redirected)" } else { "" };
                    format!("{}{namespace_suffix}:{}{method_suffix}", service.name, service.port)
                }
            };
            captures.names.insert(name);
        }
    }
    Ok(captures)
}
