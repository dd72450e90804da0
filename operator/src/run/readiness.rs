//! Tasks that track certificates, watch caches and leadership, and update the readiness checks and the leader
//! metric.

use std::{future::pending, sync::Arc, time::Duration};

use kube::Client;
use operator_injection::index::{AddressBook, Index};
use prometheus_client::metrics::gauge::Gauge;
use tokio::{sync::watch, time::timeout};

use super::{CA_BUNDLE_READINESS_CHECK, CACHES_READINESS_CHECK, CERTIFICATE_READINESS_CHECK};
use crate::{
    certificates::{ServingCert, WebhookCertWatcher, WebhookObjectNames},
    telemetry::Readiness,
};

/// How long readiness waits for the addresses of a mesh. Admission does not need them.
const ADDRESS_SYNC_TIMEOUT: Duration = Duration::from_secs(30);

/// Watches the webhook's Secret and configurations, and reports readiness once the API server trusts the CA.
pub(super) async fn watch_certificates(
    client: Client,
    names: WebhookObjectNames,
    watcher: Arc<WebhookCertWatcher>,
    serving_cert: Arc<ServingCert>,
    readiness: Readiness,
) {
    let report_trust = async {
        watcher.wait_until_trusted().await;
        // Stay ready from here on. If the caBundle is cleared later, the leader repairs it, and making the
        // webhook unready would not help.
        readiness.set(CA_BUNDLE_READINESS_CHECK, true);
        pending().await
    };
    tokio::select! {
        () = watcher.watch_secret(client.clone(), &names, &serving_cert) => {}
        () = watcher.watch_configuration(client, &names) => {}
        () = report_trust => {}
    }
}

pub(super) async fn track_readiness(readiness: Readiness, index: Arc<Index>, serving_cert: Arc<ServingCert>) {
    let mut leaf = serving_cert.subscribe_leaf();
    let certificate = async {
        let _ = leaf.wait_for(Option::is_some).await;
        readiness.set(CERTIFICATE_READINESS_CHECK, true);
    };
    let caches = async {
        index.wait_until_admission_ready().await;
        if index.addresses.is_active() {
            // A rolling update would otherwise stop the last replica that can answer lookups.
            let _ = timeout(ADDRESS_SYNC_TIMEOUT, index.addresses.wait_until(AddressBook::is_synced)).await;
        }
        // Stay ready from here on, because the webhook can answer from its caches. An API server outage affects
        // all replicas, and their Service would have no endpoints until well after it ends.
        readiness.set(CACHES_READINESS_CHECK, true);
    };
    futures::join!(certificate, caches);
    pending().await
}

pub(super) async fn track_leader_gauge(gauge: Gauge, mut leading: watch::Receiver<bool>) {
    loop {
        gauge.set(i64::from(*leading.borrow_and_update()));
        if leading.changed().await.is_err() {
            gauge.set(0);
            pending().await
        }
    }
}

#[cfg(test)]
mod tests {
    use operator_injection::index;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stays_ready_during_api_server_outage() {
        let index = Arc::new(index::testing::empty_synced_index());
        let readiness = Readiness::new(&[CACHES_READINESS_CHECK]);
        let serving_cert = Arc::new(ServingCert::new().unwrap());
        tokio::spawn(track_readiness(readiness.clone(), Arc::clone(&index), serving_cert));
        for lost in [false, true, false] {
            index.api_health.set_unreachable(lost);
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert!(readiness.not_ready().is_empty(), "unreachable: {lost}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stays_ready_if_one_kind_unavailable() {
        let index = Arc::new(index::testing::empty_synced_index());
        let readiness = Readiness::new(&[CACHES_READINESS_CHECK]);
        let serving_cert = Arc::new(ServingCert::new().unwrap());
        tokio::spawn(track_readiness(readiness.clone(), Arc::clone(&index), serving_cert));
        for kind in ["resourcequotas", "httproutes", "sidecarpolicies"] {
            index.api_health.mark_stale(kind);
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert!(readiness.not_ready().is_empty(), "{kind}");
        }
    }
}
