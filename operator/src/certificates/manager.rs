//! Executes the steps chosen by [`plan`](super::plan). This is the only writer of the Secret and the
//! caBundle.
//!
//! Runs only on the leader. Each step rereads the Secret and the webhook configuration, and writes to the
//! Secret are conditional on the resource version, so a replica that has unknowingly lost the lease cannot
//! overwrite a newer version.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::{
    api::admissionregistration::v1::MutatingWebhookConfiguration,
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};
use kube::{Api, Client};
use operator_diagnosis::errors::format_error_chain;
use rustls::pki_types::CertificateDer;
use tokio::{sync::watch, time::Instant};
use tracing::{info, warn};

use super::{
    WebhookCertWatcher, bundle,
    names::WebhookObjectNames,
    pair::CertError,
    plan::{BundleState, ObservedState, WebhookCertStep, plan},
    replicas,
    secret::SecretStore,
    webhook_certs::{WebhookCertLifetimes, WebhookCerts},
};

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Poll interval while waiting for the watch to deliver the first certificate to this replica.
const FIRST_CERT_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Timeout for one step, which involves a few API requests and TLS handshakes.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

/// An error from one renewal step. All of them are retried.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error("API request failed")]
    Api(#[from] kube::Error),
    #[error(transparent)]
    Certificate(#[from] CertError),
    #[error("step timed out after {STEP_TIMEOUT:?}")]
    TimedOut,
}

/// Renews the webhook's certificates and keeps the caBundle up to date.
pub struct WebhookCertManager {
    client: Client,
    names: WebhookObjectNames,
    secret: SecretStore,
    lifetimes: WebhookCertLifetimes,
    /// The leaf certificate that this replica currently serves.
    served_leaf: watch::Receiver<Option<CertificateDer<'static>>>,
    /// The bundle last observed in the webhook configuration, and when it was first observed.
    published_bundle: Option<(String, Instant)>,
}

impl WebhookCertManager {
    /// Creates a manager. The Secret is garbage-collected with `owner`, the operator's Deployment.
    pub fn new(
        client: Client,
        names: WebhookObjectNames,
        lifetimes: WebhookCertLifetimes,
        owner: Option<OwnerReference>,
        served_leaf: watch::Receiver<Option<CertificateDer<'static>>>,
    ) -> Self {
        let secret = SecretStore::new(client.clone(), &names.namespace, &names.secret_name, owner);
        Self { client, names, secret, lifetimes, served_leaf, published_bundle: None }
    }

    /// Runs renewal steps while `is_leader` is true. Wakes early if the Secret or the webhook configuration
    /// changes.
    pub async fn run(mut self, mut is_leader: watch::Receiver<bool>, watcher: &WebhookCertWatcher) {
        let mut secret = watcher.secret.subscribe();
        let mut configuration = watcher.configuration.subscribe();
        let mut policy_configuration = watcher.policy_configuration.subscribe();
        loop {
            if is_leader.wait_for(|is_leader| *is_leader).await.is_err() {
                return;
            }
            secret.mark_unchanged();
            configuration.mark_unchanged();
            let result = tokio::time::timeout(STEP_TIMEOUT, self.run_step()).await;
            let wait = result.unwrap_or(Err(StepError::TimedOut)).unwrap_or_else(|error| {
                warn!(
                    error = format_error_chain(&error),
                    "failed to renew the webhook's certificates; retrying"
                );
                RETRY_DELAY
            });
            policy_configuration.mark_unchanged();
            let wait = match self.publish_for_policies(watcher).await {
                Ok(()) => wait,
                Err(error) => {
                    warn!(
                        error = format_error_chain(&error),
                        "failed to update the caBundle for policies; retrying"
                    );
                    wait.min(RETRY_DELAY)
                }
            };
            tokio::select! {
                () = tokio::time::sleep(wait) => {}
                // `changed()` cannot fail, because `watcher` owns the senders.
                _ = secret.changed() => {}
                _ = configuration.changed() => {}
                _ = policy_configuration.changed() => {}
                // The bundle may have changed while another replica was the leader.
                _ = is_leader.changed() => self.published_bundle = None,
            }
        }
    }

    /// Executes one step and returns the delay before the next one.
    async fn run_step(&mut self) -> Result<Duration, StepError> {
        let secret = self.secret.read().await?;
        let configurations = Api::<MutatingWebhookConfiguration>::all(self.client.clone());
        let configuration = configurations.get_opt(&self.names.configuration_name).await?;
        let certs = self.secret.parse(secret.as_ref(), WebhookCerts::from_secret_data);
        let bundle_state = self.observe_bundle_state(configuration.as_ref(), certs.as_ref());
        let names = self.names.dns_names();
        let now = Timestamp::now().as_second();
        let step =
            plan(certs.as_ref(), ObservedState { dns_names: &names, bundle_state }, self.lifetimes, now);
        let no_delay = Duration::ZERO;
        let updated = match (step, &certs) {
            (WebhookCertStep::Wait(seconds), _) => {
                return Ok(Duration::from_secs(u64::try_from(seconds).unwrap_or(1)));
            }
            (WebhookCertStep::Create, _) | (_, None) => WebhookCerts::generate(&names, self.lifetimes, now)?,
            // Delay publishing the caBundle until this replica has loaded the serving certificate, so that it
            // can complete handshakes with the API server.
            (WebhookCertStep::PublishBundle, Some(_)) if self.served_leaf.borrow().is_none() => {
                return Ok(FIRST_CERT_POLL_INTERVAL);
            }
            (WebhookCertStep::PublishBundle, Some(certs)) => {
                if let Some(configuration) = &configuration {
                    bundle::publish(&self.client, configuration, &certs.cas.trust_bundle()).await?;
                    info!(configuration = self.names.configuration_name, "updated the caBundle");
                }
                return Ok(no_delay);
            }
            (WebhookCertStep::RenewLeaf, Some(certs)) => certs.with_new_leaf(&names, self.lifetimes, now)?,
            (WebhookCertStep::BeginRotation, Some(certs)) => certs.with_next_ca(self.lifetimes, now)?,
            (WebhookCertStep::PromoteNextCa, Some(certs)) => {
                certs.promote_next_ca(&names, self.lifetimes, now)?
            }
            (WebhookCertStep::DropOldCaAfterRollout, Some(certs)) => {
                let ca_pem = &certs.cas.current.certificate;
                if !replicas::all_replicas_serve_cert_signed_by(&self.client, &self.names, ca_pem).await? {
                    return Ok(RETRY_DELAY);
                }
                certs.without_old_ca()
            }
            (WebhookCertStep::DropOldCa, Some(certs)) => certs.without_old_ca(),
        };
        self.secret.write(secret, updated.to_secret_data()).await?;
        info!(secret = self.names.secret_name, step = ?step, "updated the webhook's certificates");
        Ok(no_delay)
    }

    /// Copies the published bundle to the webhook that warns about policies. No renewal waits for this, because
    /// that webhook is optional and fails open.
    async fn publish_for_policies(&self, watcher: &WebhookCertWatcher) -> Result<(), StepError> {
        let configuration = watcher.policy_configuration.borrow().clone();
        let (Some(configuration), Some((published, _))) = (configuration, &self.published_bundle) else {
            return Ok(());
        };
        let request = bundle::publish_for_policies(&self.client, &configuration, published);
        Ok(tokio::time::timeout(STEP_TIMEOUT, request).await.map_err(|_| StepError::TimedOut)??)
    }

    fn observe_bundle_state(
        &mut self,
        configuration: Option<&MutatingWebhookConfiguration>,
        certs: Option<&WebhookCerts>,
    ) -> BundleState {
        let (Some(configuration), Some(certs)) = (configuration, certs) else {
            self.published_bundle = None;
            return BundleState::Unavailable;
        };
        let desired = certs.cas.trust_bundle();
        if !bundle::is_published(configuration, &desired) {
            self.published_bundle = None;
            return BundleState::Outdated;
        }
        let since = match &self.published_bundle {
            Some((bundle, since)) if *bundle == desired => *since,
            _ => Instant::now(),
        };
        self.published_bundle = Some((desired, since));
        BundleState::Current(i64::try_from(since.elapsed().as_secs()).unwrap_or(i64::MAX))
    }
}
