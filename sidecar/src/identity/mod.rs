//! Manages the sidecar's workload identity. It generates a key, requests a certificate with the pod's token
//! and writes both to the files that TLS uses.
//!
//! The files are loaded regardless of who wrote them, so another program can provide them instead of the
//! operator. A certificate is requested only while the configuration needs one. It is renewed at two thirds
//! of its lifetime. If the issuer is unavailable, the old certificate stays in use.

mod files;
mod issuer;
mod schedule;

use std::{path::PathBuf, sync::Arc, time::Duration};

use crds::{
    config,
    diagnosis::{Code, SidecarProblem},
};
use files::IdentityStorage;
use issuer::{CertificateIssuanceError, IssuerClient};
use parking_lot::Mutex;
use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};
use schedule::RenewalSchedule;
use sidecar_base::{
    clock::now,
    housekeeping::record_activity,
    problem::Problem,
    watched_file::{FileMonitor, POLLS_UNTIL_BROKEN, StableReader},
};
use sidecar_net::{
    dns::DnsResolver,
    tls::{IdentityFiles, WorkloadIdentity},
};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Instant, timeout_at},
};

/// How long startup waits for a required identity. Afterwards the sidecar starts without it, so that
/// listeners that need none can serve.
const IDENTITY_WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long to wait for the CA bundle, which the API server delivers shortly after startup.
const CA_BUNDLE_WAIT_TIMEOUT: Duration = Duration::from_secs(5);

crds::metrics! {
    /// Workload identity metrics.
    pub(crate) const DESCRIPTORS;

    CERTIFICATE_EXPIRY: Gauge = "sidecar_identity_expiry_timestamp_seconds", &[],
        "Expiry of the sidecar's identity certificate as a Unix timestamp, or 0 if there is none",
        "If it is less than 6 hours away, the operator has failed to renew the certificate, which is due after 16 hours";

    REQUEST_FAILURES: Counter = "sidecar_identity_request_failures", &[],
        "Failed requests for an identity certificate",
        "If it increases, see the sidecar's log for the cause and the remedy";
}

/// The locations of the identity files.
#[derive(Debug, Clone)]
pub struct IdentityPaths {
    /// Directory that stores the key, the certificate chain and the CA bundle received from the API server.
    /// If `None`, no certificate can be requested.
    pub directory: Option<PathBuf>,
    /// The CA bundle mounted by the kubelet.
    pub mounted_ca_bundle: Option<PathBuf>,
    /// The token that authenticates the pod to the operator.
    pub token: PathBuf,
}

/// Obtains and renews the sidecar's identity while the configuration needs one. Clones share the same state.
#[derive(Clone)]
pub struct IdentityManager(Arc<ManagerState>);

struct ManagerState {
    files: IdentityStorage,
    file_reader: Mutex<StableReader>,
    issuer: IssuerClient,
    identity: WorkloadIdentity,
    requirement: watch::Sender<IdentityRequirement>,
    /// The error of the last failed certificate request.
    last_request_error: Mutex<Option<Problem>>,
    expiry_timestamp: Gauge,
    request_failures: Counter,
}

/// Whether and how the active configuration uses an identity.
#[derive(Debug, Clone, Default)]
struct IdentityRequirement {
    /// When an identity was first needed, or `None` if nothing uses one.
    needed_since: Option<Instant>,
    /// Whether some listener, site or store cannot work without an identity.
    required: bool,
    settings: Option<config::Identity>,
}

impl IdentityManager {
    /// Creates the manager and registers its metrics. Certificates are loaded into `identity`.
    pub fn register(
        registry: &mut Registry,
        identity: WorkloadIdentity,
        paths: IdentityPaths,
        dns: Arc<dyn DnsResolver>,
    ) -> Self {
        let shared = ManagerState {
            issuer: IssuerClient { token_path: paths.token.clone(), dns },
            files: IdentityStorage::new(paths),
            file_reader: Mutex::default(),
            identity,
            requirement: watch::Sender::default(),
            last_request_error: Mutex::default(),
            expiry_timestamp: Gauge::default(),
            request_failures: Counter::default(),
        };
        CERTIFICATE_EXPIRY.register(registry, shared.expiry_timestamp.clone());
        REQUEST_FAILURES.register(registry, shared.request_failures.clone());
        Self(Arc::new(shared))
    }

    /// Applies a new configuration. If `required` is true, a certificate is requested and startup waits for
    /// it. A configuration that connects to the operator's relay also needs a certificate, but that alone
    /// does not delay startup.
    pub fn configure(&self, settings: Option<&config::Identity>, required: bool) {
        let is_used = required || settings.is_some_and(|settings| settings.relay.is_some());
        self.0.requirement.send_modify(|requirement| {
            requirement.required = required;
            requirement.needed_since = is_used.then(|| requirement.needed_since.unwrap_or_else(Instant::now));
            requirement.settings = settings.cloned();
        });
    }

    /// Stores the CA bundle received from the API server. The kubelet also mounts this bundle, but the
    /// mounted file can be a minute out of date, or missing in a new pod.
    pub fn save_ca_bundle(&self, pem: &str) {
        if let Err(error) = self.0.files.save_ca_bundle(pem) {
            tracing::warn!(%error, "failed to store the identity CA bundle; using only the mounted one");
        }
        // Wake the task in `run`, so that it loads the new CA bundle immediately.
        self.0.requirement.send_modify(|_| ());
    }

    /// Returns `true` if an identity is required but not available.
    pub fn is_required_but_missing(&self) -> bool {
        self.0.requirement.borrow().required && !has_certificate(&self.0.identity)
    }

    /// Describes the impact and cause of a missing or expired identity. Returns `None` if there is no
    /// problem, or if startup is still waiting for the first certificate.
    pub(crate) fn problem(&self) -> Option<SidecarProblem> {
        let since =
            Some(&*self.0.requirement.borrow()).filter(|requirement| requirement.required)?.needed_since?;
        let current = self.0.identity.current();
        let certificate = current.as_ref().and_then(|current| current.certificate());
        if since.elapsed() < IDENTITY_WAIT_TIMEOUT
            || certificate.is_some_and(|certificate| now() < certificate.validity().1)
        {
            return None;
        }
        let last_error = self.0.last_request_error.lock().clone();
        let cause = last_error.unwrap_or_else(|| Problem::new("no certificate has been issued yet", ""));
        let impact = "no valid identity, so listeners and sites with tls.identity reject connections and the \
                      key-value store has no peers";
        let problem = cause.or_remedy("check the operator's log, and that the pod can reach the operator");
        Some(problem.with_context(impact).into_status(Code::NoIdentity, "the sidecar"))
    }

    /// Waits for a required identity to become available, for at most [`IDENTITY_WAIT_TIMEOUT`].
    pub async fn wait_for_identity(&self) {
        let IdentityRequirement { needed_since: Some(since), required: true, .. } =
            *self.0.requirement.borrow()
        else {
            return;
        };
        // A timeout is ignored here, because the components that need the identity report its absence.
        let _ = timeout_at(since + IDENTITY_WAIT_TIMEOUT, self.wait_for_certificate()).await;
    }

    /// Waits until the sidecar has a certificate.
    pub async fn wait_for_certificate(&self) {
        let mut changes = self.0.identity.subscribe();
        // This cannot fail, because `self` holds the sender.
        let _ = changes
            .wait_for(|current| current.as_ref().is_some_and(|current| current.certificate().is_some()))
            .await;
    }

    /// Watches the identity files and requests certificates until the future is dropped.
    pub async fn run(self) {
        let mut requirement = self.0.requirement.subscribe();
        let mut schedule = RenewalSchedule::default();
        let mut monitor = FileMonitor::for_injected_files();
        let mut last_error = LastLoggedError::default();
        let mut failed_polls: u8 = 0;
        loop {
            let is_tick = tokio::select! {
                () = monitor.tick() => true,
                // `changed()` cannot fail, because `self` owns the channel's sender.
                _ = requirement.changed() => false,
            };
            if !is_tick
                || monitor.needs_poll(self.0.paths().cloned().collect()).await
                || self.0.identity.current().is_some_and(|current| current.has_expired_root())
            {
                let has_failed = self.reload_files(&mut last_error).await;
                failed_polls = if has_failed { failed_polls.saturating_add(1) } else { 0 };
                if failed_polls >= POLLS_UNTIL_BROKEN {
                    let shared = Arc::clone(&self.0);
                    let _ = spawn_blocking(move || shared.identity.revoke_unlisted_cas(&shared.files.paths))
                        .await;
                } else if has_failed {
                    monitor.poll_again();
                }
            }
            let IdentityRequirement { needed_since: Some(since), settings, .. } =
                requirement.borrow_and_update().clone()
            else {
                continue;
            };
            let current = self.0.identity.current();
            let certificate = current.as_ref().and_then(|current| current.certificate());
            let issuer = settings.as_ref().filter(|settings| settings.issuer.is_some());
            let is_externally_managed = issuer.is_none() && certificate.is_some();
            let needs_bundle = current.as_ref().is_none_or(|current| current.roots.is_empty())
                && since.elapsed() < CA_BUNDLE_WAIT_TIMEOUT;
            let trust_domain = issuer.map(|settings| settings.trust_domain.as_str());
            if !is_externally_managed && schedule.is_due_soon(certificate) {
                record_activity();
            }
            if is_externally_managed || needs_bundle || !schedule.is_due(certificate, trust_domain) {
                continue;
            }
            match self.renew(settings.as_ref()).await {
                Ok(()) => {
                    schedule.record_success();
                    self.reload_files(&mut last_error).await;
                }
                Err(CertificateIssuanceError { problem: error, retry_after }) => {
                    self.0.request_failures.inc();
                    *self.0.last_request_error.lock() = Some(error.clone());
                    let time_left = certificate
                        .and_then(|certificate| u64::try_from(certificate.validity().1 - now()).ok());
                    schedule.record_failure(time_left.map(Duration::from_secs), retry_after);
                    last_error.log(&error, certificate.is_some());
                }
            }
        }
    }

    /// Loads any changes to the identity files, without blocking other tasks. Returns `true` if they are invalid.
    async fn reload_files(&self, last_error: &mut LastLoggedError) -> bool {
        let shared = Arc::clone(&self.0);
        let Ok(Some(refreshed)) = spawn_blocking(move || shared.reload_unless_being_written()).await else {
            return false;
        };
        let has_failed = refreshed.is_err();
        match refreshed {
            Ok(false) => {}
            Ok(true) => {
                let current = self.0.identity.current();
                let certificate = current.as_ref().and_then(|current| current.certificate());
                let expires = certificate.map_or(0, |certificate| certificate.validity().1);
                self.0.expiry_timestamp.set(expires);
                if certificate.is_some() {
                    *last_error = LastLoggedError::default();
                    tracing::info!(expires, "identity certificate loaded");
                }
            }
            Err(error) => last_error.log(&error, has_certificate(&self.0.identity)),
        }
        has_failed
    }

    async fn renew(&self, settings: Option<&config::Identity>) -> Result<(), CertificateIssuanceError> {
        let url = settings.and_then(|settings| settings.issuer.as_ref());
        let url = url.ok_or_else(|| self.0.files.no_issuer_error())?;
        let key = self.0.files.load_or_generate_key()?;
        let current = self.0.identity.current();
        let roots = current.map(|current| Arc::clone(&current.roots)).filter(|roots| !roots.is_empty());
        let remedy =
            "check that the operator is running, since it writes the bundle to the policy's ConfigMap";
        let roots =
            roots.ok_or_else(|| Problem::new("the identity CA bundle is not available yet", remedy))?;
        let chain = self.0.issuer.request_certificate(url, roots, &key).await?;
        Ok(self.0.files.save_chain(&chain, &key)?)
    }
}

impl ManagerState {
    fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        let IdentityFiles { certificate, key, ca_bundles } = &self.files.paths;
        [certificate, key].into_iter().chain(ca_bundles)
    }

    /// Reloads the identity files and returns whether they changed. Returns `None` while another program is
    /// still writing one of them. A partly written CA bundle could otherwise load without an error.
    fn reload_unless_being_written(&self) -> Option<Result<bool, Problem>> {
        // The sidecar replaces its own files atomically, so they can be read at once. Skip the check for
        // writes in progress on those files, because on tmpfs it could mistake the rename for such a write.
        let is_sole_writer =
            self.requirement.borrow().settings.as_ref().is_some_and(|settings| settings.issuer.is_some());
        let paths: Vec<_> = self
            .paths()
            .filter(|path| !(is_sole_writer && self.files.is_in_identity_directory(path)))
            .collect();
        let mut reader = self.file_reader.lock();
        reader.read(&paths, || self.identity.refresh(&self.files.paths))
    }
}

fn has_certificate(identity: &WorkloadIdentity) -> bool {
    identity.current().is_some_and(|current| current.certificate().is_some())
}

/// Remembers the last logged error, so that the same error is not logged on every retry.
#[derive(Default)]
struct LastLoggedError(Option<(String, bool)>);

impl LastLoggedError {
    fn log(&mut self, error: &Problem, has_identity: bool) {
        let problem = Some((error.to_string(), has_identity));
        if self.0 == problem {
            return tracing::debug!(%error, "identity certificate request is still failing");
        }
        self.0 = problem;
        if has_identity {
            tracing::warn!(%error, "failed to renew the identity certificate; keeping the previous one");
        } else {
            tracing::error!(
                %error,
                "no identity certificate; listeners and sites with tls.identity reject connections, and so do \
                 cache groups without group.certificate"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sidecar_net::dns::SystemDns;

    #[test]
    fn ignores_partially_written_ca_bundle() {
        let certificate = || rcgen::generate_simple_self_signed(Vec::new()).unwrap().cert.pem();
        let first = certificate();
        let second = certificate();
        let bundle = tempfile::NamedTempFile::new().unwrap();
        let mounted_bundle = Some(bundle.path().to_owned());
        let paths =
            IdentityPaths { directory: None, mounted_ca_bundle: mounted_bundle, token: PathBuf::new() };
        let identity = WorkloadIdentity::default();
        let dns = Arc::new(SystemDns::default());
        let manager = IdentityManager::register(&mut Registry::default(), identity.clone(), paths, dns);
        let root_count = || identity.current().map_or(0, |current| current.roots.len());
        for (text, expected) in
            [(first.clone() + &second, [0, 2]), (first.clone(), [2, 1]), (first + &second, [1, 2])]
        {
            std::fs::write(bundle.path(), text).unwrap();
            let counts = [(); 2].map(|()| {
                manager.0.reload_unless_being_written();
                root_count()
            });
            assert_eq!(counts, expected);
        }
    }

    #[test]
    fn loads_self_written_files_immediately() {
        let directory = tempfile::tempdir().unwrap();
        let identity_dir = Some(directory.path().to_owned());
        let paths = IdentityPaths { directory: identity_dir, mounted_ca_bundle: None, token: PathBuf::new() };
        let identity = WorkloadIdentity::default();
        let dns = Arc::new(SystemDns::default());
        let manager = IdentityManager::register(&mut Registry::default(), identity.clone(), paths, dns);
        let issuer = "https://127.0.0.1:1".parse().ok();
        let settings = config::Identity { issuer, trust_domain: "a".to_owned(), relay: None };
        manager.configure(Some(&settings), true);
        // Simulates a rename whose timestamp is too coarse to distinguish it from the write.
        let pem = rcgen::generate_simple_self_signed(Vec::new()).unwrap().cert.pem();
        std::fs::write(directory.path().join(crds::names::IDENTITY_BUNDLE), pem).unwrap();
        manager.0.reload_unless_being_written();
        assert_eq!(identity.current().map(|current| current.roots.len()), Some(1));
    }

    #[tokio::test(start_paused = true)]
    async fn wait_for_identity_ends_at_timeout() {
        let paths = IdentityPaths { directory: None, mounted_ca_bundle: None, token: PathBuf::new() };
        let dns = Arc::new(SystemDns::default());
        let identity = WorkloadIdentity::default();
        let manager = IdentityManager::register(&mut Registry::default(), identity, paths, dns);
        let start = Instant::now();
        manager.configure(None, false);
        manager.wait_for_identity().await;
        assert_eq!(start.elapsed(), Duration::ZERO);
        manager.configure(None, true);
        // A new configuration does not restart the wait.
        let _ = timeout_at(start + IDENTITY_WAIT_TIMEOUT / 2, manager.wait_for_identity()).await;
        manager.configure(None, true);
        manager.wait_for_identity().await;
        assert_eq!(start.elapsed(), IDENTITY_WAIT_TIMEOUT);
        assert!(manager.is_required_but_missing());
        let problem = manager.problem().unwrap().message;
        assert!(problem.contains("the key-value store has no peers"), "{problem}");
        manager.configure(None, false);
        assert_eq!(
            manager.problem(),
            None,
            "an identity that is not required should not be reported as missing"
        );
    }
}
