//! Leader election using a Lease.
//!
//! A replica that fails to renew the Lease steps down before retrying. Every request times out within
//! [`RENEW_MARGIN_SECS`], so it steps down before another replica can acquire the Lease. The Lease is
//! released on shutdown, so that the next leader need not wait for it to expire.

use std::time::Duration;

use k8s_openapi::{
    api::coordination::v1::Lease,
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use kube::{Api, Client, Config, api::PostParams};
use kube_lease_manager::{LeaseManagerBuilder, LeaseManagerError};
use operator_diagnosis::errors::format_error_chain;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::warn;

/// How long the other replicas wait for an unresponsive leader.
const LEASE_DURATION_SECS: u64 = 12;

/// How long before its expiry the Lease is renewed.
const RENEW_MARGIN_SECS: u64 = 6;

/// Connect timeout for Lease requests. Together with [`RESPONSE_TIMEOUT`], it must be less than
/// [`RENEW_MARGIN_SECS`].
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Delay before the next attempt after an error.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Timeout for releasing the Lease at shutdown.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
enum LeaseError {
    #[error("failed to create the Lease")]
    Create(#[source] kube::Error),
    #[error("failed to acquire or renew the Lease")]
    AcquireOrRenew(#[from] LeaseManagerError),
}

/// Adapts a client configuration for Lease requests: short timeouts and no retries.
pub(crate) fn with_lease_timeouts(mut config: Config) -> Config {
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    config.read_timeout = Some(RESPONSE_TIMEOUT);
    config.write_timeout = Some(RESPONSE_TIMEOUT);
    // Restart the read timeout on each write. Otherwise the idle time between renewals would count toward it.
    config.reset_reader_on_write = true;
    // Disable retries, so that the leader learns of a failed renewal in time to step down.
    config.default_retry = false;
    config
}

/// This replica's participation in the leader election.
#[derive(Debug, Clone)]
pub struct LeaderElector {
    pub namespace: String,
    pub lease_name: String,
    /// Holder identity, unique to this replica: the pod name.
    pub identity: String,
    /// The operator's Deployment, so that the Lease is garbage-collected with it.
    pub owner: Option<OwnerReference>,
}

impl LeaderElector {
    /// Runs the election until `shutdown`, publishing the leadership state to `leading`. `client` must be
    /// configured by [`with_lease_timeouts`].
    pub async fn run(self, client: Client, leading: watch::Sender<bool>, shutdown: CancellationToken) {
        while !shutdown.is_cancelled() {
            if let Err(error) = self.campaign(&client, &leading, &shutdown).await {
                warn!(error = format_error_chain(&error), "leader election failed; retrying");
            }
            leading.send_replace(false);
            let _ = tokio::time::timeout(RETRY_DELAY, shutdown.cancelled()).await;
        }
    }

    async fn campaign(
        &self,
        client: &Client,
        leading: &watch::Sender<bool>,
        shutdown: &CancellationToken,
    ) -> Result<(), LeaseError> {
        self.ensure_lease_exists(client).await.map_err(LeaseError::Create)?;
        let manager = LeaseManagerBuilder::new(client.clone(), &self.lease_name)
            .with_namespace(&self.namespace)
            .with_identity(&self.identity)
            .with_duration(LEASE_DURATION_SECS)
            .with_grace(RENEW_MARGIN_SECS)
            .build()
            .await?;
        loop {
            tokio::select! {
                changed = manager.changed() => {
                    leading.send_replace(changed?);
                }
                () = shutdown.cancelled() => {
                    leading.send_replace(false);
                    // If this times out, the Lease will expire on its own.
                    let released = tokio::time::timeout(RELEASE_TIMEOUT, manager.release()).await;
                    return Ok(released.unwrap_or(Ok(()))?);
                }
            }
        }
    }

    async fn ensure_lease_exists(&self, client: &Client) -> kube::Result<()> {
        let lease = Lease {
            metadata: ObjectMeta {
                name: Some(self.lease_name.clone()),
                owner_references: self.owner.clone().map(|owner| vec![owner]),
                ..ObjectMeta::default()
            },
            spec: None,
        };
        let api = Api::<Lease>::namespaced(client.clone(), &self.namespace);
        match api.create(&PostParams::default(), &lease).await {
            Err(kube::Error::Api(status)) if status.is_already_exists() => Ok(()),
            created => created.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn renewal_timeout_precedes_lease_expiry() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let config = with_lease_timeouts(Config::new(address.parse().unwrap()));
        let leases = Api::<Lease>::namespaced(Client::try_from(config).unwrap(), "ns");
        let result = tokio::time::timeout(Duration::from_secs(RENEW_MARGIN_SECS), leases.get("lease")).await;
        assert!(result.expect("the request must time out within the renew margin").is_err());
        drop(listener);
    }
}
