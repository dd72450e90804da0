//! Obtains and renews certificates over ACME for the configured hosts. Each certificate is written to a file
//! that the listeners watch.
//!
//! All state is stored in the state directory, so a restarted sidecar, or another sidecar on the same
//! machine, can resume from it. The previous certificate is served until a new one is issued. Each host has
//! its own task, so that a slow or failing order does not delay the others.

mod account_key;
mod authority;
mod check;
mod error;
mod fingerprint;
mod history;
mod order;
mod storage;
mod transport;

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use account_key::AccountKey;
use authority::AcmeClient;
pub use check::check;
use crds::{
    config::{Acme, BackendTls},
    diagnosis::{Code, Severity, SidecarProblem},
    units::{DnsName, HttpUrl},
};
use error::Result;
use fingerprint::fingerprint;
use history::OrderHistory;
use order::{CertificateOrder, ChallengeResponders};
use parking_lot::Mutex;
use prometheus_client::{metrics::counter::Counter, registry::Registry};
use rustls::{client::verify_server_name, pki_types::ServerName, server::ParsedCertificate};
use sidecar_base::{
    clock::now,
    problem::Problem,
    watched_file::{self, sha256_digest},
};
use sidecar_core::config::{RuntimeConfig, ValidatedListener};
use sidecar_http_balancer::HttpChallenge;
use sidecar_net::{
    dns::DnsResolver,
    tls::{IssuedCertificate, TlsStore},
};
use storage::{AcmeStorage, LockedHostState};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Instant, MissedTickBehavior, interval, sleep_until},
};
use tokio_util::task::AbortOnDropHandle;
use transport::AcmeTransport;

/// How often the stored certificate and history of each host are checked.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum time between the starts of two orders or renewal queries, which limits the request rate to the CA.
const CA_REQUEST_SPACING: Duration = Duration::from_millis(250);
/// The fix for an error that names none.
const DEFAULT_REMEDY: &str = "check the acme settings, and that the sidecar can reach the CA";

crds::metrics! {
    /// Metrics for ACME orders. Certificate expiry is not included, because it is already reported for every
    /// certificate file.
    pub(crate) const DESCRIPTORS;

    ORDER_FAILURES: Counter = "sidecar_acme_order_failures", &[],
        "Failed certificate orders",
        "If it increases, `/ready` on the same port names the host and the remedy. The previous \
         certificate is served until it expires";
}

/// Obtains and renews a certificate for each configured host. Clones share the same state.
#[derive(Clone)]
pub(crate) struct CertificateManager(Arc<ManagerState>);

struct ManagerState {
    tls: TlsStore,
    dns: Arc<dyn DnsResolver>,
    challenges: ChallengeResponders,
    hosts: watch::Sender<Vec<ManagedHost>>,
    status_by_host: Mutex<BTreeMap<String, HostStatus>>,
    order_failures: Counter,
    /// The earliest time at which the next order or renewal query may start.
    next_ca_slot: Mutex<Instant>,
}

#[derive(Default)]
struct HostStatus {
    /// Why no new certificate could be obtained.
    problem: Option<Problem>,
    /// When the stored certificate expires, or 0 if there is none.
    expires_at: i64,
}

/// A host name that needs a certificate, with its ACME settings.
#[derive(Debug, Clone, PartialEq)]
struct ManagedHost {
    name: DnsName,
    /// The settings without `hosts`, so that adding another host does not affect this one.
    settings: Arc<Acme>,
    /// The addresses of the listeners that a CA may be able to reach.
    public_addresses: Arc<[String]>,
}

impl CertificateManager {
    /// Creates the manager and registers its metrics. `http` holds the HTTP-01 challenge response that the
    /// HTTP listeners serve.
    pub(crate) fn register(
        registry: &mut Registry,
        tls: TlsStore,
        dns: Arc<dyn DnsResolver>,
        http: HttpChallenge,
    ) -> Self {
        let challenges = ChallengeResponders { http, alpn: tls.acme_challenge.clone() };
        let hosts = watch::Sender::default();
        let failures = Counter::default();
        ORDER_FAILURES.register(registry, failures.clone());
        Self(Arc::new(ManagerState {
            tls,
            dns,
            challenges,
            hosts,
            status_by_host: Mutex::default(),
            order_failures: failures,
            next_ca_slot: Mutex::new(Instant::now()),
        }))
    }

    /// Updates the set of managed hosts from `config`. The listeners of that configuration must already be
    /// open.
    pub(crate) fn configure(&self, config: &RuntimeConfig) {
        let mut hosts = Vec::new();
        let mut files = HashSet::new();
        let addresses = config.listeners().iter().map(ValidatedListener::socket_address);
        let public =
            addresses.filter(|address| address.ip().is_some_and(|address| !address.ip().is_loopback()));
        let public_addresses: Arc<[String]> = public.map(|address| address.to_string()).collect();
        for acme in config.acme() {
            let settings = Arc::new(Acme { hosts: Vec::new(), ..acme.clone() });
            for name in acme.hosts.iter().filter(|name| files.insert(settings.certificate_file(name))) {
                hosts.push(ManagedHost {
                    name: name.clone(),
                    settings: Arc::clone(&settings),
                    public_addresses: Arc::clone(&public_addresses),
                });
            }
        }
        self.0.status_by_host.lock().retain(|name, _| hosts.iter().any(|host| host.name.as_str() == *name));
        self.0.hosts.send_if_modified(|current| {
            *current != hosts && {
                *current = hosts;
                true
            }
        });
    }

    /// Returns one problem per host that failed to get a new certificate.
    pub(crate) fn problems(&self) -> Vec<SidecarProblem> {
        let describe = |(name, status): (&String, &HostStatus)| {
            let problem = status.problem.clone()?.or_remedy(DEFAULT_REMEDY);
            let problem = problem.with_context(format!("certificate of {name}"));
            Some(SidecarProblem {
                severity: if now() < status.expires_at { Severity::Warning } else { Severity::Error },
                ..problem.into_status(Code::CertificateUnavailable, format!("host {name}"))
            })
        };
        self.0.status_by_host.lock().iter().filter_map(describe).collect()
    }

    /// Orders and renews certificates until the future is dropped.
    pub(crate) async fn run(self) {
        let shared = Arc::clone(&self.0);
        let hosts = self.0.hosts.subscribe();
        let key_file = |host: &ManagedHost| host.settings.account_key_file.as_ref().map(Into::into);
        let paths = || hosts.borrow().iter().filter_map(key_file).collect();
        tokio::join!(
            watched_file::poll_on_change(paths, move || shared.reload_shared_account_key()),
            self.supervise_hosts()
        );
    }

    /// Keeps one task running for each host name. A change of settings restarts the task, which cancels its
    /// order.
    async fn supervise_hosts(self) {
        let mut changes = self.0.hosts.subscribe();
        let mut tasks: HashMap<String, (Vec<ManagedHost>, AbortOnDropHandle<()>)> = HashMap::new();
        loop {
            // Reload the shared account key right away. A sidecar on another machine may place an order with
            // that key at any time, and the CA may send the challenge to this sidecar.
            let hosts = changes.borrow_and_update().clone();
            let shared = Arc::clone(&self.0);
            let _ = spawn_blocking(move || shared.reload_shared_account_key()).await;
            // A name can be in several state directories. Its orders take turns, because it can only have one
            // TLS-ALPN-01 challenge at a time.
            let mut by_name: HashMap<String, Vec<ManagedHost>> = HashMap::new();
            for host in hosts {
                let name = host.name.as_str().trim_end_matches('.').to_ascii_lowercase();
                by_name.entry(name).or_default().push(host);
            }
            let outdated: Vec<_> =
                tasks.extract_if(|name, (hosts, _)| by_name.get(name) != Some(hosts)).collect();
            for (_, (_, task)) in outdated {
                // Wait for the task to release its locks.
                task.abort();
                let _ = task.await;
            }
            for (name, hosts) in by_name {
                tasks.entry(name).or_insert_with(|| {
                    let task = tokio::spawn(self.clone().keep_renewed(hosts.clone()));
                    (hosts, AbortOnDropHandle::new(task))
                });
            }
            // `changed()` cannot fail, because `self` owns the channel's sender.
            let _ = changes.changed().await;
        }
    }

    async fn keep_renewed(self, hosts: Vec<ManagedHost>) {
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            for host in &hosts {
                let problem =
                    self.ensure_certificate(host).await.unwrap_or_else(|error| Some(Problem::from(&error)));
                // The host may have just been removed from the configuration.
                if self.0.hosts.borrow().contains(host) {
                    self.record_host_problem(host.name.as_str(), problem);
                }
            }
        }
    }

    /// Waits until this host may contact the CA.
    async fn wait_for_ca_slot(&self) {
        let slot = {
            let mut next = self.0.next_ca_slot.lock();
            let slot = Instant::now().max(*next);
            *next = slot + CA_REQUEST_SPACING;
            slot
        };
        sleep_until(slot).await;
    }

    /// Orders a certificate if one is due. Returns the reason if none could be obtained.
    async fn ensure_certificate(&self, host: &ManagedHost) -> Result<Option<Problem>> {
        let storage = AcmeStorage::for_host(&host.settings, &host.name);
        // If another sidecar on this machine holds the lock, keep reporting the last known problem.
        let Some(LockedHostState { certificate, mut history, lock: _lock }) = storage.lock_and_load().await?
        else {
            let statuses = self.0.status_by_host.lock();
            return Ok(statuses.get(host.name.as_str()).and_then(|status| status.problem.clone()));
        };
        let directories = || host.settings.directories();
        let has_other_issuer =
            certificate.is_some() && !directories().any(|url| history.is_current_issuer(&url));
        let failure = |history: &OrderHistory| {
            history
                .last_error_and_retry_time(directories())
                .map(|(error, next)| storage.append_retry_hints(error, next, has_other_issuer))
        };
        let validity = certificate.as_ref().map(|certificate| certificate.validity);
        self.0.status_by_host.lock().entry(host.name.as_str().to_owned()).or_default().expires_at =
            validity.map_or(0, |(_, not_after)| not_after);
        if failure(&history).is_some() {
            let stored = history.clone();
            record_settings(host, &mut history).await;
            validity.into_iter().for_each(|validity| history.limit_backoff_to_validity(validity, now()));
            if history != stored {
                storage.save_history(&history).await?;
            }
        }
        let allowed: Vec<_> = directories().filter(|url| history.is_backoff_over(url, now())).collect();
        if allowed.is_empty() {
            return Ok(failure(&history));
        }
        if let Some(certificate) = &certificate {
            if !self.is_renewal_due(host, certificate, &storage, &mut history).await? {
                return Ok(None);
            }
            let renewal = history.renewal_time(certificate.validity, renewal_jitter(certificate));
            // Sidecars that share a state directory but use different CAs keep replacing each other's certificate.
            let reorder_time = |url| history.reorder_time_after_replacement(&url, renewal, now());
            if has_other_issuer && let Some(next) = directories().find_map(reorder_time) {
                let remedy = "configure the same directory on all sidecars that share the stateDirectory";
                let error = Problem::new("another CA has replaced the certificate", remedy);
                return Ok(Some(storage.append_retry_hints(error, next, has_other_issuer)));
            }
        }
        let is_ordered =
            self.order_with_fallback(host, &allowed, certificate.as_ref(), &storage, &mut history).await?;
        Ok(if is_ordered { None } else { failure(&history) })
    }

    /// Returns `true` if the certificate is due for renewal or its issuer is no longer configured.
    async fn is_renewal_due(
        &self,
        host: &ManagedHost,
        certificate: &IssuedCertificate,
        storage: &AcmeStorage,
        history: &mut OrderHistory,
    ) -> Result<bool> {
        let issuer = host.settings.directories().find(|url| history.is_current_issuer(url));
        let Some(issuer) = issuer else { return Ok(true) };
        if history.should_poll_renewal_info(now()) {
            history.record_renewal_info(None, None, now());
            storage.save_history(history).await?;
            let query = async {
                self.wait_for_ca_slot().await;
                let client =
                    AcmeClient::connect(issuer, self.build_transport(&host.settings)?, &host.settings)
                        .await?;
                client.fetch_renewal_window(certificate).await
            };
            match query.await {
                Ok(None) => {}
                Ok(Some((window, retry_after))) => {
                    history.record_renewal_info(Some(window), retry_after, now());
                    storage.save_history(history).await?;
                }
                Err(error) => {
                    tracing::debug!(host = %host.name, %error, "failed to fetch certificate renewal information from the CA");
                }
            }
        }
        Ok(now() >= history.renewal_time(certificate.validity, renewal_jitter(certificate)))
    }

    /// Tries each CA in turn until one issues a certificate. Returns `true` on success.
    async fn order_with_fallback(
        &self,
        host: &ManagedHost,
        directories: &[HttpUrl],
        previous: Option<&IssuedCertificate>,
        storage: &AcmeStorage,
        history: &mut OrderHistory,
    ) -> Result<bool> {
        let mut failed = Vec::new();
        let mut issued = None;
        record_settings(host, history).await;
        for url in directories {
            self.wait_for_ca_slot().await;
            let replaced = previous.filter(|_| history.is_current_issuer(url));
            // Save the attempt before ordering. If the directory is not writable, this fails before the CA
            // issues a certificate that could not be stored.
            history.record_attempt(url, now());
            storage.save_history(history).await?;
            match self.order_from_ca(url, host, replaced, storage).await {
                Ok(validity) => {
                    issued = Some((url, validity));
                    break;
                }
                Err(error) => failed.push((url, error)),
            }
        }
        // Record all failures with the same timestamp, so that the backoffs start together and the CAs are
        // retried together.
        let now = now();
        for (url, error) in failed {
            if issued.is_some() {
                tracing::warn!(host = %host.name, %error, "the primary CA failed to issue a certificate");
            }
            let retry_after = error.retry_after().and_then(|after| i64::try_from(after.as_secs()).ok());
            history.record_failure(url, Problem::from(&error), retry_after, now);
        }
        match issued {
            Some((url, validity)) => history.record_success(url, validity, now),
            None => {
                self.0.order_failures.inc();
                previous
                    .into_iter()
                    .for_each(|previous| history.limit_backoff_to_validity(previous.validity, now));
            }
        }
        storage.save_history(history).await?;
        Ok(issued.is_some())
    }

    /// Orders a certificate from one CA and stores it. Returns its validity period.
    async fn order_from_ca(
        &self,
        url: &HttpUrl,
        ManagedHost { name, settings, .. }: &ManagedHost,
        replaced: Option<&IssuedCertificate>,
        storage: &AcmeStorage,
    ) -> Result<(i64, i64)> {
        let client = AcmeClient::connect(url.clone(), self.build_transport(settings)?, settings).await?;
        let challenges = &self.0.challenges;
        let order = CertificateOrder {
            client: &client,
            host: name,
            previous_certificate: replaced,
            storage,
            challenges,
        };
        let pem = order.run().await?;
        let url = url.without_query();
        let certificate = IssuedCertificate::from_pem(&format!("the response from {url}"), pem.as_bytes())?;
        if !is_valid_for_host(&certificate, name) {
            let message = format!("the certificate issued by {url} is not valid for {name}");
            return Err(Problem::new(message, "use a different directory").into());
        }
        storage.save_certificate(pem).await?;
        tracing::info!(host = %name, authority = url, expires = certificate.validity.1, "obtained a new certificate");
        Ok(certificate.validity)
    }

    fn build_transport(&self, settings: &Acme) -> Result<AcmeTransport> {
        let tls = self
            .0
            .tls
            .client(&ca_tls_settings(settings))
            .map_err(|problem| problem.with_path_prefix("tls.acme"))?;
        Ok(AcmeTransport::new(tls, Arc::clone(&self.0.dns)))
    }

    /// Records the problem of a host, or clears it. A problem is logged only when it changes.
    fn record_host_problem(&self, host: &str, problem: Option<Problem>) {
        let mut statuses = self.0.status_by_host.lock();
        let status = statuses.entry(host.to_owned()).or_default();
        if let Some(problem) = problem.as_ref().filter(|_| status.problem != problem) {
            tracing::error!(host, "failed to obtain certificate: {problem}");
        }
        status.problem = problem;
    }
}

impl ManagerState {
    /// Reloads `accountKeyFile`, so that this sidecar can answer HTTP-01 challenges for every sidecar that
    /// shares the account. Read errors are ignored here, because the next order reports them.
    fn reload_shared_account_key(&self) {
        let hosts = self.hosts.borrow().clone();
        let mut files = hosts.iter().filter_map(|host| host.settings.account_key_file.as_ref()).peekable();
        let has_no_key_file = files.peek().is_none();
        let key = files.find_map(|path| AccountKey::read(path).ok());
        if has_no_key_file || key.is_some() {
            self.challenges.http.set_shared_thumbprint(key.map(|key| key.thumbprint()));
        }
    }
}

/// Records the host's current settings for each of its CAs, which ends a backoff if they are new.
async fn record_settings(host: &ManagedHost, history: &mut OrderHistory) {
    let ManagedHost { settings, public_addresses, .. } = host.clone();
    // A join error means that the runtime is shutting down.
    if let Ok(current) = spawn_blocking(move || fingerprint(&settings, &public_addresses)).await {
        host.settings.directories().for_each(|url| history.record_settings(&url, &current));
    }
}

fn is_valid_for_host(certificate: &IssuedCertificate, host: &DnsName) -> bool {
    let host = ServerName::try_from(host.as_str().trim_end_matches('.'));
    let certificate = ParsedCertificate::try_from(&certificate.leaf_der);
    host.is_ok_and(|host| {
        certificate.is_ok_and(|certificate| verify_server_name(&certificate, &host).is_ok())
    })
}

/// Returns the TLS settings used to verify the CA's servers.
fn ca_tls_settings(settings: &Acme) -> BackendTls {
    BackendTls { ca_file: settings.ca_file.clone(), ..BackendTls::default() }
}

/// Returns a value from 0 to 1 derived from the certificate, so that its renewal time is stable across
/// restarts.
fn renewal_jitter(certificate: &IssuedCertificate) -> f64 {
    let [a, b, ..] = sha256_digest(&certificate.leaf_der);
    f64::from(u16::from_be_bytes([a, b])) / f64::from(u16::MAX)
}
