//! Loads the identity CA from its Secret into this replica's signer. The leader also rotates the CA as
//! [`plan`](super::plan) decides, and distributes the trust bundle to ConfigMaps.
//!
//! Every replica rereads the Secret on each sync. Only the leader writes it, conditional on the resource
//! version it read.

use std::{path::PathBuf, sync::Arc, time::Duration};

use jiff::Timestamp;
use kube::Client;
use operator_diagnosis::errors::format_error_chain;
use operator_injection::index::Index;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tracing::{info, warn};

use super::{
    bundles::BundlePublisher,
    external_ca,
    plan::{CaRotationStep, IdentityLifetimes, plan, poll_interval_secs},
    signer::{IdentitySigner, LoadCaError},
};
use crate::certificates::{CaSet, CertError, SecretStore};

/// Common name prefix of the identity CAs.
const CA_NAME_PREFIX: &str = "sidecar-operator identity CA";

const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Poll interval while waiting for the leader to create the first CA.
const FIRST_CA_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for one sync, which involves a few API requests and up to 256 ConfigMap writes.
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);

/// Delay after a ConfigMap change, so that a burst of changes is handled in one batch.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(100);

/// An error from one CA sync. All of them are retried.
#[derive(Debug, thiserror::Error)]
enum CaSyncError {
    #[error("API request failed")]
    Api(#[from] kube::Error),
    #[error(transparent)]
    Cert(#[from] CertError),
    #[error("failed to load the signing CA from the Secret")]
    Load(#[from] LoadCaError),
    #[error("timed out after {SYNC_TIMEOUT:?}")]
    TimedOut,
}

/// Keeps the identity CAs up to date in the Secret, the ConfigMaps and this replica's signer.
pub struct IdentityCaManager {
    secret: SecretStore,
    index: Arc<Index>,
    signer: Arc<IdentitySigner>,
    lifetimes: IdentityLifetimes,
    publisher: BundlePublisher,
    /// Directory of the user-supplied CA, if any.
    external_ca_dir: Option<PathBuf>,
}

impl IdentityCaManager {
    /// Creates a manager. The Secret has no owner, because pods outlive an uninstalled operator and must
    /// still trust its CA after a reinstall. The CA in `external_ca_dir`, if given, replaces a generated one.
    pub fn new(
        client: Client,
        index: Arc<Index>,
        signer: Arc<IdentitySigner>,
        (namespace, secret): (&str, &str),
        external_ca_dir: Option<PathBuf>,
    ) -> Self {
        let secret = SecretStore::new(client.clone(), namespace, secret, None);
        let publisher = BundlePublisher::new(client, Arc::clone(&index));
        Self { secret, index, lifetimes: signer.lifetimes, signer, publisher, external_ca_dir }
    }

    /// Runs the sync loop. Never returns.
    pub async fn run(mut self, mut leadership: watch::Receiver<bool>) {
        let index = Arc::clone(&self.index);
        loop {
            let is_leader = *leadership.borrow_and_update();
            let result =
                timeout(SYNC_TIMEOUT, self.sync_once(is_leader)).await.unwrap_or(Err(CaSyncError::TimedOut));
            let wait = result.unwrap_or_else(|error| {
                warn!(
                    secret = self.secret.name,
                    error = format_error_chain(&error),
                    "failed to renew the identity CA; retrying"
                );
                RETRY_DELAY
            });
            tokio::select! {
                () = sleep(wait) => {}
                Ok(()) = leadership.changed() => self.publisher.reset(),
                () = index.config_maps_changed.notified(), if is_leader => sleep(DEBOUNCE_DELAY).await,
            }
        }
    }

    /// Syncs the Secret, the signer and the ConfigMaps, and returns the delay before the next sync.
    async fn sync_once(&mut self, is_leader: bool) -> Result<Duration, CaSyncError> {
        let secret = self.secret.read().await?;
        let mut cas = self.secret.parse(secret.as_ref(), CaSet::from_secret_data);
        if is_leader && let Some(updated) = self.advance_rotation(cas.as_ref()).await? {
            self.secret.write(secret, updated.to_secret_data()).await?;
            cas = Some(updated);
        }
        let Some(cas) = cas else { return Ok(FIRST_CA_POLL_INTERVAL) };
        self.signer.load(&cas, Timestamp::now().as_second())?;
        if is_leader && self.publisher.publish(&cas.trust_bundle()).await {
            return Ok(Duration::ZERO);
        }
        Ok(Duration::from_secs(u64::try_from(poll_interval_secs(self.lifetimes)).unwrap_or(1)))
    }

    /// Returns the updated CA set if a rotation step is due.
    async fn advance_rotation(&mut self, cas: Option<&CaSet>) -> Result<Option<CaSet>, CertError> {
        let now = Timestamp::now().as_second();
        let converged_secs = cas.and_then(|cas| self.publisher.secs_since_converged(&cas.trust_bundle()));
        if let Some(directory) = &self.external_ca_dir {
            let external = match external_ca::read_ca(directory, now).await {
                Ok(external) => external,
                Err(error) => {
                    warn!(
                        error = format_error_chain(&error),
                        "failed to load the user-supplied identity CA; keeping the previous one"
                    );
                    return Ok(None);
                }
            };
            let updated = external_ca::advance_rotation(cas, &external, converged_secs, self.lifetimes, now);
            if updated.is_some() {
                info!(secret = self.secret.name, "updating the identity CAs to follow the user-supplied CA");
            }
            return Ok(updated);
        }
        let step = plan(cas, converged_secs, self.lifetimes, now);
        let updated = apply_step(step, cas, self.lifetimes, now)?;
        if updated.is_some() {
            info!(secret = self.secret.name, ?step, "updating the identity CAs");
        }
        Ok(updated)
    }
}

/// Applies `step` and returns the new CA set, or `None` if nothing changes.
pub(super) fn apply_step(
    step: CaRotationStep,
    cas: Option<&CaSet>,
    lifetimes: IdentityLifetimes,
    now: i64,
) -> Result<Option<CaSet>, CertError> {
    let updated = match (step, cas) {
        (CaRotationStep::Wait, _) => return Ok(None),
        (CaRotationStep::CreateInitialCa, _) | (_, None) => {
            CaSet::generate(CA_NAME_PREFIX, lifetimes.ca_secs, now)?
        }
        (CaRotationStep::BeginRotation, Some(cas)) => {
            cas.with_next(CA_NAME_PREFIX, lifetimes.ca_secs, now)?
        }
        (CaRotationStep::PromoteNextCa, Some(cas)) => cas.promote_next(now),
        (CaRotationStep::DropOldCa, Some(cas)) => cas.without_old(),
    };
    Ok(Some(updated))
}
