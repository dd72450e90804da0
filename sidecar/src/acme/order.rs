//! Runs one ACME order: loads the account, completes the challenge, submits a CSR with a new key and
//! downloads the certificate.

use std::time::Duration;

use crds::{config::AcmeChallenge, units::DnsName};
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeType, Error, Identifier, NewOrder, Order,
    OrderStatus, RetryPolicy,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256};
use sidecar_http_balancer::HttpChallenge;
use sidecar_net::tls::{AlpnChallenge, IssuedCertificate, certificate_error};
use tokio::time::{sleep, timeout};

use super::{
    authority::AcmeClient,
    error::{AcmeError, Result, describe_api_error, is_transient, validation_failure_reason},
    storage::AcmeStorage,
};

/// Timeout for a complete order. It is long because CAs validate from several network locations in sequence.
const ORDER_TIMEOUT: Duration = Duration::from_secs(180);

/// The schedule for polling an order's status. The delay starts at 1 s and grows by a factor of 1.5, for at
/// most 90 s in total.
const ORDER_POLL_POLICY: RetryPolicy =
    RetryPolicy::new().initial_delay(Duration::from_secs(1)).backoff(1.5).timeout(Duration::from_secs(90));

/// Maximum number of immediate attempts at one order. An order is retried if the CA rejects a nonce or no
/// longer knows the account.
const MAX_ORDER_ATTEMPTS: usize = 3;

/// The delays before resuming a validated order after a transient error.
const RESUME_DELAYS_SECS: [u64; 5] = [1, 2, 4, 8, 16];
/// An order fails instead of being resumed if the CA asks for a longer delay than this.
const MAX_RESUME_DELAY: Duration = Duration::from_secs(60);

/// The challenge responses that the listeners serve to the CA.
#[derive(Clone, Default)]
pub(super) struct ChallengeResponders {
    pub(super) http: HttpChallenge,
    pub(super) alpn: AlpnChallenge,
}

/// A challenge response that the listeners serve until this value is dropped.
enum PublishedChallenge<'a> {
    Http(&'a HttpChallenge, String),
    Alpn(&'a AlpnChallenge, &'a str),
}

impl Drop for PublishedChallenge<'_> {
    fn drop(&mut self) {
        match self {
            Self::Http(responder, token) => responder.remove(token),
            Self::Alpn(responder, host) => responder.remove(host),
        }
    }
}

/// A certificate order for one host.
pub(super) struct CertificateOrder<'a> {
    pub(super) client: &'a AcmeClient<'a>,
    pub(super) host: &'a DnsName,
    /// The certificate being renewed, if the same CA issued it.
    pub(super) previous_certificate: Option<&'a IssuedCertificate>,
    pub(super) storage: &'a AcmeStorage,
    pub(super) challenges: &'a ChallengeResponders,
}

impl CertificateOrder<'_> {
    /// Runs the order and returns the private key and certificate chain as PEM.
    pub(super) async fn run(&self) -> Result<String> {
        let url = &self.client.url;
        let outcome = async {
            let mut attempts = 1;
            let mut account_id = None;
            let mut unknown_account_id = None;
            loop {
                let attempt = async {
                    let account = self
                        .client
                        .load_or_create_account(self.storage, unknown_account_id.as_deref())
                        .await?;
                    account_id = Some(account.id().to_owned());
                    self.client.update_contact(&account, self.storage).await?;
                    self.attempt_order(&account).await
                };
                match attempt.await {
                    Err(error)
                        if attempts < MAX_ORDER_ATTEMPTS && error.has_error_type("accountDoesNotExist") =>
                    {
                        unknown_account_id.clone_from(&account_id);
                    }
                    Err(error) if attempts < MAX_ORDER_ATTEMPTS && error.has_error_type("badNonce") => {}
                    result => return result,
                }
                attempts += 1;
            }
        };
        let outcome = timeout(ORDER_TIMEOUT, outcome).await;
        outcome.unwrap_or_else(|_| Err(AcmeError::TimedOut { url: url.clone(), limit: ORDER_TIMEOUT }))
    }

    async fn attempt_order(&self, account: &Account) -> Result<String> {
        let name = self.host.as_str().trim_end_matches('.').to_ascii_lowercase();
        let mut order = self.create_order(account, &name).await?;
        self.authorize(&mut order, &name).await?;
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(certificate_error)?;
        let mut request = CertificateParams::new([name]).map_err(certificate_error)?;
        request.distinguished_name = DistinguishedName::new();
        let request = request.serialize_request(&key).map_err(certificate_error)?;
        let chain = self.finalize_and_download(&mut order, request.der()).await?;
        Ok(key.serialize_pem() + &chain)
    }

    /// Returns the certificate chain. Transient errors do not end the order, because its certificate counts
    /// against the CA's rate limits even if it is never downloaded.
    async fn finalize_and_download(&self, order: &mut Order, csr: &[u8]) -> Result<String> {
        let mut failures = 0;
        loop {
            let attempt = async {
                // The CA may have accepted the CSR although its response was lost.
                if failures == 0 || order.refresh().await?.status == OrderStatus::Ready {
                    order.finalize_csr(csr).await?;
                }
                order.poll_certificate(&ORDER_POLL_POLICY).await
            };
            let error = match attempt.await {
                Ok(chain) => return Ok(chain),
                Err(error) => error,
            };
            let requested = self.client.retry_after().unwrap_or_default();
            let can_resume = is_transient(&error)
                && order.state().status != OrderStatus::Invalid
                && requested <= MAX_RESUME_DELAY;
            let error = self.client.to_acme_error(error);
            let Some(&delay) = RESUME_DELAYS_SECS.get(failures).filter(|_| can_resume) else {
                return Err(error);
            };
            tracing::info!(name = self.host.as_str(), %error, "resuming the order after a delay");
            sleep(requested.max(Duration::from_secs(delay))).await;
            failures += 1;
        }
    }

    /// Creates the order. A renewal names the certificate that it replaces, which exempts it from Let's
    /// Encrypt's rate limits. If the CA does not know that certificate, a regular order is created instead.
    async fn create_order(&self, account: &Account, name: &str) -> Result<Order> {
        let names = [Identifier::Dns(name.to_owned())];
        let id = self
            .previous_certificate
            .and_then(|replaced| CertificateIdentifier::try_from(&replaced.leaf_der).ok());
        if let Some(id) = id {
            match self.submit_order(account, NewOrder::new(&names).replaces(id)).await {
                Err(error) if !(error.has_error_type("badNonce") || error.has_error_type("rateLimited")) => {
                    tracing::info!(name, %error, "retrying the renewal as a new order");
                }
                result => return result,
            }
        }
        self.submit_order(account, NewOrder::new(&names)).await
    }

    async fn submit_order(&self, account: &Account, order: NewOrder<'_>) -> Result<Order> {
        account.new_order(&order).await.map_err(|error| self.client.to_acme_error(error))
    }

    /// Serves the challenge response until the CA has validated it. Authorizations still valid from a
    /// previous order are skipped.
    async fn authorize(&self, order: &mut Order, name: &str) -> Result<()> {
        let url = &self.client.url;
        let challenge = self.client.challenge_type();
        let wrap_error = |error| self.client.to_acme_error(error);
        let mut authorizations = order.authorizations();
        let mut set_ready_result = Ok(());
        let mut published = Vec::new();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization.map_err(wrap_error)?;
            if authorization.status == AuthorizationStatus::Valid {
                continue;
            }
            let offered = authorization.challenge(challenge_type(challenge));
            let mut offered =
                offered.ok_or_else(|| AcmeError::ChallengeNotOffered { url: url.clone(), challenge })?;
            let key_authorization = offered.key_authorization();
            let ChallengeResponders { http, alpn } = self.challenges;
            published.push(match challenge {
                AcmeChallenge::Http01 => {
                    http.publish(&offered.token, key_authorization.as_str());
                    PublishedChallenge::Http(http, offered.token.clone())
                }
                AcmeChallenge::TlsAlpn01 => {
                    alpn.publish(name, key_authorization.digest().as_ref())?;
                    PublishedChallenge::Alpn(alpn, name)
                }
            });
            // The CA may validate the challenge before it answers this request, so the result can already be
            // a validation error.
            set_ready_result = set_ready_result.and(offered.set_ready().await);
        }
        let status = match set_ready_result {
            Ok(()) => order.poll_ready(&ORDER_POLL_POLICY).await,
            Err(error) => Err(error),
        };
        match status {
            Ok(OrderStatus::Ready) => Ok(()),
            result => {
                let error = result.err().unwrap_or(Error::Str("the order ended without a reason"));
                // Fall back to the order's error if the CA reports none for the individual challenges.
                match fetch_challenge_error(order, challenge)
                    .await
                    .or_else(|| validation_failure_reason(&error))
                {
                    Some(reason) => Err(AcmeError::ValidationFailed { url: url.clone(), challenge, reason }),
                    None => Err(wrap_error(error)),
                }
            }
        }
    }
}

/// Returns the error that the CA recorded for the failed challenge, if any.
async fn fetch_challenge_error(order: &mut Order, challenge: AcmeChallenge) -> Option<String> {
    let mut authorizations = order.authorizations();
    while let Some(Ok(mut authorization)) = authorizations.next().await {
        let state = authorization.refresh().await.ok()?;
        let mut candidate =
            state.challenges.iter().filter(|candidate| candidate.r#type == challenge_type(challenge));
        if let Some(error) = candidate.find_map(|candidate| candidate.error.as_ref()) {
            return Some(describe_api_error(error));
        }
    }
    None
}

fn challenge_type(challenge: AcmeChallenge) -> ChallengeType {
    match challenge {
        AcmeChallenge::Http01 => ChallengeType::Http01,
        AcmeChallenge::TlsAlpn01 => ChallengeType::TlsAlpn01,
    }
}
