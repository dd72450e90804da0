//! Keeps a Service reachable while its endpoints cannot be read: traffic goes to its cluster IP, or to the
//! DNS records of a headless Service.
//!
//! This traffic does not loop back to the sidecar. The redirect rules exempt the sidecar's group ID, and its
//! resolver ignores hosts file entries that point to the sidecar.

use std::{future::pending, net::SocketAddr, time::Duration};

use crds::{
    config::ServiceBackend,
    diagnosis::{Code, Severity, SidecarProblem},
};
use sidecar_net::dns::DnsResolver;
use tokio::{sync::watch, time::sleep};

use super::{display_name, unavailable_service};
use crate::{
    balance::Endpoint,
    discovery::{BackendSetPublisher, dns},
};

/// How long to wait for the API to list the endpoints before falling back to the cluster IP or DNS. A
/// RoleBinding created together with the pod needs a moment to take effect. The value must stay below the
/// sidecar's 10 s startup timeout.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// Describes a Service that has no usable endpoints because the Kubernetes API cannot be read.
#[derive(Debug, Clone)]
pub(in crate::discovery) struct ApiOutage {
    pub(in crate::discovery) problem: SidecarProblem,
    pub(in crate::discovery) has_fallback: bool,
}

/// The reason why a Service's endpoints cannot be read.
#[derive(Clone, Copy)]
pub(super) enum FallbackCause {
    Outage,
    /// The pod may use the Service, but is not meant to read the EndpointSlices of its namespace.
    NotGranted,
}

/// Sends a Service port's traffic to its cluster IP or DNS name while its endpoints cannot be read from the
/// API.
pub(in crate::discovery) struct ServiceFallback<'a> {
    service: &'a ServiceBackend,
    resolver: &'a dyn DnsResolver,
    publisher: BackendSetPublisher,
    outage: watch::Sender<Option<ApiOutage>>,
    last_error: watch::Sender<Option<String>>,
}

impl<'a> ServiceFallback<'a> {
    pub(in crate::discovery) fn new(
        service: &'a ServiceBackend,
        resolver: &'a dyn DnsResolver,
        publisher: &BackendSetPublisher,
        outage: watch::Sender<Option<ApiOutage>>,
    ) -> Self {
        // Do not persist the fallback address. After a restart, it would be mistaken for a real endpoint and
        // the outage would not be reported.
        let publisher = publisher.without_persistence();
        Self { service, resolver, publisher, outage, last_error: watch::Sender::new(None) }
    }

    /// Waits until the Service has no reachable endpoint.
    pub(super) async fn wait_until_no_reachable_endpoint(&self) {
        if !self.publisher.endpoints().is_empty() {
            self.publisher.source.wait_until_backends_unreachable().await;
        }
    }

    /// Publishes the Service's cluster IP or DNS records as its backends. In an outage, it first waits for
    /// [`LIST_TIMEOUT`]. Never returns, so drop the future as soon as the API lists the endpoints.
    pub(super) async fn run(&self, cause: FallbackCause) {
        if matches!(cause, FallbackCause::Outage) {
            sleep(LIST_TIMEOUT).await;
        }
        let service = self.service;
        let report = |target: String| match cause {
            FallbackCause::Outage => self.report_outage(Some(target)),
            FallbackCause::NotGranted => {
                self.outage.send_replace(None);
                tracing::info!(
                    service = display_name(service),
                    "using {target}, because a ReferenceGrant covers only this Service"
                );
            }
        };
        match (service.cluster_address, &service.headless_dns) {
            (Some(address), _) => {
                report(format!("its cluster IP {address}"));
                self.publish_cluster_ip(address);
            }
            (None, Some(records)) => {
                report(format!("DNS name {}", records.host));
                dns::watch_dns_name(self.resolver, records, &self.publisher).await;
            }
            (None, None) => self.report_outage(None),
        }
        pending().await
    }

    /// Reports an outage and publishes the cluster IP at once.
    pub(super) fn use_cluster_ip(&self, address: SocketAddr) {
        self.record_error("the operator does not answer either");
        self.report_outage(Some(format!("its cluster IP {address}")));
        self.publish_cluster_ip(address);
    }

    fn publish_cluster_ip(&self, address: SocketAddr) {
        let endpoint = Endpoint { is_cluster_ip: true, ..Endpoint::new(address) };
        self.publisher.publish(vec![endpoint], || unavailable_service(self.service, String::new()));
    }

    /// Waits until the endpoints are next listed.
    pub(super) async fn wait_for_recovery(&self) {
        let mut error = self.last_error.subscribe();
        while error.changed().await.is_ok() && error.borrow().is_some() {}
    }

    pub(super) fn record_error(&self, message: &str) {
        self.last_error.send_replace(Some(message.to_owned()));
    }

    /// Clears the reported outage once the API has listed the endpoints.
    pub(super) fn record_recovery(&self) {
        self.last_error.send_replace(None);
        if self.outage.send_replace(None).is_some_and(|outage| outage.has_fallback) {
            tracing::info!(service = display_name(self.service), "endpoints are available; fallback ended");
        }
    }

    fn report_outage(&self, target: Option<String>) {
        let service = display_name(self.service);
        let error = self.last_error.borrow().clone();
        let error = error.unwrap_or_else(|| format!("no response within {LIST_TIMEOUT:?}"));
        let effect = match &target {
            Some(target) => format!("falls back to {target}"),
            None => "has no usable backends".to_owned(),
        };
        let message = format!("{service} {effect}, because its EndpointSlices cannot be read ({error})");
        let fix = "check the pod's egress to the API server and its RoleBinding";
        let has_fallback = target.is_some();
        let problem = SidecarProblem {
            severity: if has_fallback { Severity::Warning } else { Severity::Error },
            ..SidecarProblem::new(Code::DiscoveryFailing, service, message, fix)
        };
        tracing::warn!("{problem}");
        self.outage.send_replace(Some(ApiOutage { problem, has_fallback }));
    }
}
