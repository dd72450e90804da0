//! The sidecar's workload identity: its certificate, its key and the CAs of its peers. One task loads them
//! from files and publishes them as a snapshot.
//!
//! Any process may write the files. If they are broken, the certificate stays in use, and only the CAs that are
//! still listed are trusted.

mod mutual;
mod rotation;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use crds::config::KeyPairFiles;
pub use mutual::MutualTls;
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, TrustAnchor, UnixTime},
    sign::SingleCertAndKey,
};
use sidecar_base::{clock::now, housekeeping::record_activity, problem::Problem};
use tokio::sync::watch;
use x509_parser::parse_x509_certificate;

use self::rotation::CaRotation;
use super::{
    Account, PROVIDER,
    anchors::verify_server_chain,
    material::{ConfiguredPath, KeyPair, KeyPairPaths, TlsFileContents, TlsPaths},
};
use crate::tls::error::tls_error;

/// The sidecar's current certificate and the CAs that authenticate its peers. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub struct WorkloadIdentity(Arc<watch::Sender<Option<Arc<IdentityCredentials>>>>);

/// The paths of an identity's files. Any of them may be missing temporarily.
#[derive(Debug, Clone)]
pub struct IdentityFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// The CA bundles for verifying peers. A CA in any bundle is trusted, because the bundles may be updated
    /// at different times.
    pub ca_bundles: Vec<PathBuf>,
}

/// A snapshot of the parsed identity files.
#[derive(Debug)]
pub struct IdentityCredentials {
    certificate: Option<IdentityCertificate>,
    /// The CAs that had not expired at load time. There may be none yet.
    pub roots: Arc<RootCertStore>,
    /// The earliest expiry among `roots`, as a Unix timestamp.
    roots_expiry: i64,
    fingerprint: Vec<u64>,
    rotation: CaRotation,
}

/// The sidecar's own certificate and key.
#[derive(Debug, Clone)]
pub struct IdentityCertificate {
    certified_key: Arc<SingleCertAndKey>,
    chain: Vec<CertificateDer<'static>>,
    /// The account in the certificate's SPIFFE ID. Peers must be in the same trust domain.
    account: Account,
    /// The start of the validity period, as a Unix timestamp.
    not_before: i64,
    not_after: i64,
}

impl WorkloadIdentity {
    pub fn current(&self) -> Option<Arc<IdentityCredentials>> {
        self.0.borrow().clone()
    }

    /// Returns the ServiceAccount that the certificate names, even if it has expired.
    pub fn account(&self) -> Option<Account> {
        self.current()?.certificate.as_ref().map(|certificate| certificate.account.clone())
    }

    /// Returns a receiver that is notified of each new snapshot.
    pub fn subscribe(&self) -> watch::Receiver<Option<Arc<IdentityCredentials>>> {
        self.0.subscribe()
    }

    /// Reloads the files. Returns `true` if a new snapshot was published.
    pub fn refresh(&self, files: &IdentityFiles) -> Result<bool, Problem> {
        let contents = IdentityFileContents::read(files)?;
        let fingerprint = contents.fingerprint();
        let is_unchanged = |current: &Arc<IdentityCredentials>| {
            current.fingerprint == fingerprint && !current.has_expired_root()
        };
        if self.0.borrow().as_ref().is_some_and(is_unchanged) {
            return Ok(false);
        }
        let rotation = self.current().map(|previous| previous.rotation.clone()).unwrap_or_default();
        self.0.send_replace(Some(Arc::new(contents.parse(fingerprint, rotation)?)));
        record_activity();
        Ok(true)
    }

    /// Revokes the CAs that are no longer in any of the bundles, for when [`Self::refresh`] keeps failing.
    pub fn revoke_unlisted_cas(&self, files: &IdentityFiles) {
        let Some(current) = self.current() else { return };
        let mut roots = RootCertStore::empty();
        for path in &files.ca_bundles {
            let bundle = ConfiguredPath::new("identity", &path.display().to_string());
            roots.add_parsable_certificates(bundle.salvage_certificates());
        }
        roots.roots.retain(|ca| current.roots.roots.contains(ca));
        if current.roots.roots.iter().all(|ca| roots.roots.contains(ca)) {
            return;
        }
        self.0.send_replace(Some(Arc::new(IdentityCredentials {
            certificate: current.certificate.clone(),
            roots: Arc::new(roots),
            roots_expiry: current.roots_expiry,
            fingerprint: Vec::new(),
            rotation: current.rotation.clone(),
        })));
        record_activity();
    }
}

impl IdentityCredentials {
    /// Returns the certificate, or `None` if it has expired or there is no CA to verify peers with.
    pub fn certificate(&self) -> Option<&IdentityCertificate> {
        self.certificate_ignoring_expiry().filter(|certificate| certificate.not_after > now())
    }

    fn certificate_ignoring_expiry(&self) -> Option<&IdentityCertificate> {
        self.certificate.as_ref().filter(|_| !self.roots.is_empty())
    }

    /// Returns a client configuration for connecting to the operator. It presents this identity and verifies
    /// the server by host name. Returns `None` without a valid certificate.
    pub fn client_config(&self) -> Result<Option<ClientConfig>, Problem> {
        let Some(certificate) = self.certificate() else { return Ok(None) };
        let config = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_safe_default_protocol_versions()
            .map_err(tls_error)?
            .with_root_certificates(Arc::clone(&self.roots))
            .with_client_cert_resolver(certificate.certified_key.clone());
        Ok(Some(config))
    }

    /// Returns `true` if a CA has expired since the files were loaded, so that they must be loaded again.
    pub fn has_expired_root(&self) -> bool {
        self.roots_expiry <= now()
    }
}

impl IdentityCertificate {
    pub fn trust_domain(&self) -> &str {
        &self.account.trust_domain
    }

    /// Returns the start and end of the validity period, as Unix timestamps.
    pub fn validity(&self) -> (i64, i64) {
        (self.not_before, self.not_after)
    }

    /// Checks that a PEM chain and key form a valid identity. `name` is used in error messages.
    pub fn validate(name: &str, chain: &[u8], key: &[u8]) -> Result<(), Problem> {
        let pair = TlsFileContents::from_key_pair(name, chain, key).key_pair()?;
        pair.map(|pair| Self::new(pair, name)).transpose().map(drop)
    }

    fn new(pair: KeyPair, path: &str) -> Result<Self, Problem> {
        let leaf = pair.certified_key.cert.first();
        let parsed = leaf.and_then(|leaf| Some((Account::from_certificate(leaf)?, parse_not_before(leaf)?)));
        let Some((account, not_before)) = parsed else {
            let remedy =
                "it must have exactly one URI, of the form spiffe://cluster.local/ns/NAMESPACE/sa/ACCOUNT";
            return Err(Problem::new(format!("{path} does not identify a ServiceAccount"), remedy));
        };
        let chain = pair.certified_key.cert.clone();
        let certified = Arc::new(SingleCertAndKey::from(pair.certified_key));
        Ok(Self { certified_key: certified, chain, account, not_before, not_after: pair.expires_at })
    }

    /// Returns the trusted CA that has signed this certificate.
    fn issuer<'a>(&self, roots: &'a RootCertStore) -> Option<&'a TrustAnchor<'static>> {
        let (leaf, intermediates) = self.chain.split_first()?;
        // Verify no earlier than the certificate's `notBefore` time, because the issuer's clock may be ahead
        // of the local clock.
        let time = UnixTime::since_unix_epoch(Duration::from_secs(now().max(self.not_before).unsigned_abs()));
        roots.roots.iter().find(|ca| {
            verify_server_chain(&RootCertStore { roots: vec![(*ca).clone()] }, leaf, intermediates, time)
                .is_ok()
        })
    }
}

fn parse_not_before(certificate: &CertificateDer<'_>) -> Option<i64> {
    let (_, certificate) = parse_x509_certificate(certificate).ok()?;
    Some(certificate.validity().not_before.timestamp())
}

/// The contents of the identity files that currently exist.
struct IdentityFileContents<'a> {
    files: &'a IdentityFiles,
    key_pair: Option<TlsFileContents>,
    ca_bundles: Vec<TlsFileContents>,
}

impl<'a> IdentityFileContents<'a> {
    fn read(files: &'a IdentityFiles) -> Result<Self, Problem> {
        let path_string = |path: &Path| path.display().to_string();
        let pair = KeyPairFiles {
            certificate_file: path_string(&files.certificate),
            key_file: path_string(&files.key),
            key_password_file: None,
        };
        let pair = TlsPaths { key_pair: Some(KeyPairPaths::for_top_level_fields(&pair)), ca: None };
        let pair = files.certificate.exists().then(|| TlsFileContents::read(&pair)).transpose()?;
        let bundles = files.ca_bundles.iter().filter(|path| path.exists());
        let bundles = bundles.map(|path| {
            TlsFileContents::read(&TlsPaths {
                key_pair: None,
                ca: Some(ConfiguredPath::new("identity", &path_string(path))),
            })
        });
        Ok(Self { files, key_pair: pair, ca_bundles: bundles.collect::<Result<_, _>>()? })
    }

    fn fingerprint(&self) -> Vec<u64> {
        // Use 0 as the fingerprint of a missing key pair, so that removing the certificate counts as a
        // change.
        let pair = self.key_pair.as_ref().map_or(0, TlsFileContents::fingerprint);
        std::iter::once(pair).chain(self.ca_bundles.iter().map(TlsFileContents::fingerprint)).collect()
    }

    fn parse(&self, fingerprint: Vec<u64>, mut rotation: CaRotation) -> Result<IdentityCredentials, Problem> {
        let pair = self.key_pair.as_ref().map(TlsFileContents::key_pair).transpose()?.flatten();
        let path = self.files.certificate.display().to_string();
        let certificate = pair.map(|pair| IdentityCertificate::new(pair, &path)).transpose()?;
        let mut roots = RootCertStore::empty();
        let mut roots_expiry = i64::MAX;
        for bundle in &self.ca_bundles {
            roots_expiry = roots_expiry.min(bundle.add_valid_roots(&mut roots, now())?);
        }
        if let Some(certificate) = &certificate
            && let Some(issuer) = certificate.issuer(&roots)
        {
            rotation.update_from_trusted_cas(
                issuer,
                &roots.roots,
                certificate.not_after - certificate.not_before,
                now(),
            );
        }
        Ok(IdentityCredentials { certificate, roots: Arc::new(roots), roots_expiry, fingerprint, rotation })
    }
}
