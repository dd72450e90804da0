//! The per-site input of a balancer, and helpers that wait for the first backend set.

use std::{future::pending, sync::Arc};

use crds::config::BackendProtocol;
use sidecar_net::tls::TlsClient;
use tokio::{
    sync::watch,
    time::{Duration, Instant, timeout_at},
};

use super::BackendSet;

/// Maximum time to wait for the initial discovery of a new site's backends. A discovery source may never
/// respond.
pub(super) const INITIAL_DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// One site as passed to a balancer: its name, its discovered backends and its connection settings.
#[derive(Debug, Clone)]
pub struct SiteInput {
    pub name: String,
    pub backends: watch::Receiver<Arc<BackendSet>>,
    /// TLS configuration for requests and health checks, or `None` for plaintext.
    pub tls: Option<Arc<TlsClient>>,
    /// The upstream HTTP protocol. `None` for a non-HTTP site, or to keep the version that each client uses.
    pub protocol: Option<BackendProtocol>,
}

impl SiteInput {
    /// Returns the deadline for an initial backend discovery that starts now.
    pub fn initial_discovery_deadline() -> Instant {
        Instant::now() + INITIAL_DISCOVERY_TIMEOUT
    }

    /// Waits until initial discovery has completed for all sites, or until `deadline`.
    pub async fn wait_until_synced<'a>(sites: impl Iterator<Item = &'a Self>, deadline: Instant) {
        let _ = timeout_at(deadline, Self::wait_for_backend_sets(sites)).await;
    }

    async fn wait_for_backend_sets<'a>(sites: impl Iterator<Item = &'a Self>) {
        for site in sites {
            if site.backends.clone().wait_for(|set| set.synced).await.is_err() {
                pending::<()>().await;
            }
        }
    }
}
