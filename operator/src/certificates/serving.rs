//! The certificate that this replica serves, hot-reloaded from the Secret or from files.
//!
//! If a new certificate fails to load, the error is logged and the previous one stays in use.

use std::{path::Path, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use k8s_openapi::api::core::v1::Secret;
use operator_diagnosis::errors::format_error_chain;
use prometheus_client::metrics::gauge::Gauge;
use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::{ResolvesServerCertUsingSni, WebPkiClientVerifier, danger::ClientCertVerifier},
};
use tokio::sync::watch;
use tracing::{info, warn};
use x509_parser::parse_x509_certificate;

use super::webhook_certs::{LEAF_CERT, LEAF_KEY};
use crate::server::server_config;

/// Interval for reloading certificate files. They are polled because mounted Secrets are updated by swapping
/// symlinks, which file watches handle poorly.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

crds::metrics! {
    pub(crate) SERVING_CERT_EXPIRY: Gauge = "sidecar_operator_serving_certificate_expiry_timestamp_seconds", &[],
        "Expiry time of this replica's serving certificate, in seconds since the epoch",
        "Always: alert if less than a quarter of its lifetime remains; it is normally renewed well before that";
}

/// An error loading a serving certificate.
#[derive(Debug, thiserror::Error)]
pub enum ServingCertError {
    #[error("{0} is missing")]
    Missing(&'static str),
    #[error("failed to read {name}")]
    File { name: &'static str, source: std::io::Error },
    #[error("{0} is not valid PEM")]
    NotPem(&'static str),
    #[error("failed to configure TLS with this certificate")]
    Tls(#[from] rustls::Error),
}

/// The current serving certificate and its TLS configuration. Cheap to share, and updated by a single task.
pub struct ServingCert {
    tls_config: Arc<ArcSwap<ServerConfig>>,
    /// The current leaf certificate, or `None` until one is loaded.
    leaf: watch::Sender<Option<CertificateDer<'static>>>,
    /// Expiry time in Unix seconds, or 0 until a certificate is loaded.
    pub(crate) expiry_gauge: Gauge,
}

impl ServingCert {
    /// Creates an instance without a certificate. Handshakes fail until one is loaded.
    pub fn new() -> Result<Self, ServingCertError> {
        let empty_config = ServerConfig::builder_with_provider(crate::crypto::provider())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));
        Ok(Self {
            tls_config: Arc::new(ArcSwap::from_pointee(empty_config)),
            leaf: watch::Sender::new(None),
            expiry_gauge: Gauge::default(),
        })
    }

    /// Returns the TLS configuration for the listener. Each new connection uses the latest value.
    pub fn tls_config(&self) -> Arc<ArcSwap<ServerConfig>> {
        Arc::clone(&self.tls_config)
    }

    /// Subscribes to changes of the leaf certificate.
    pub fn subscribe_leaf(&self) -> watch::Receiver<Option<CertificateDer<'static>>> {
        self.leaf.subscribe()
    }

    /// Starts serving this certificate, without client authentication.
    pub fn load(&self, certificate: &[u8], key: &[u8]) -> Result<(), ServingCertError> {
        self.load_with_client_auth(WebPkiClientVerifier::no_client_auth(), certificate, key)
    }

    /// Like [`Self::load`], but verifies client certificates with `client_verifier`.
    pub(crate) fn load_with_client_auth(
        &self,
        client_verifier: Arc<dyn ClientCertVerifier>,
        certificate: &[u8],
        key: &[u8],
    ) -> Result<(), ServingCertError> {
        let chain = CertificateDer::pem_slice_iter(certificate)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|_| ServingCertError::NotPem(LEAF_CERT))?;
        let leaf = chain.first().cloned().ok_or(ServingCertError::NotPem(LEAF_CERT))?;
        if self.leaf.borrow().as_ref() == Some(&leaf) {
            return Ok(());
        }
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| ServingCertError::NotPem(LEAF_KEY))?;
        let expiry =
            parse_x509_certificate(&leaf).map_or(0, |(_, leaf)| leaf.validity().not_after.timestamp());
        self.tls_config.store(Arc::new(server_config(chain, key, client_verifier)?));
        self.expiry_gauge.set(expiry);
        self.leaf.send_replace(Some(leaf));
        info!("loaded a new serving certificate");
        Ok(())
    }
}

/// Loads the certificate from an updated Secret, and logs any error.
pub(super) fn reload_from_secret(serving: &ServingCert, secret: &Secret) {
    if let Err(error) = load_secret(serving, secret) {
        warn!(
            error = format_error_chain(&error),
            "failed to load certificate from the Secret; keeping the previous one"
        );
    }
}

fn load_secret(serving: &ServingCert, secret: &Secret) -> Result<(), ServingCertError> {
    let value = |name: &'static str| {
        let value = secret.data.as_ref().and_then(|data| data.get(name));
        value.map(|value| value.0.as_slice()).ok_or(ServingCertError::Missing(name))
    };
    serving.load(value(LEAF_CERT)?, value(LEAF_KEY)?)
}

/// Periodically reloads `tls.crt` and `tls.key` from `directory`. Never returns.
pub(crate) async fn watch_cert_directory(directory: &Path, serving: &ServingCert) {
    loop {
        if let Err(error) = load_directory(directory, serving).await {
            warn!(
                directory = %directory.display(), error = format_error_chain(&error),
                "failed to load certificate; keeping the previous one"
            );
        }
        tokio::time::sleep(RELOAD_INTERVAL).await;
    }
}

/// Loads the certificate and key files. If the files are replaced between the two reads, loading fails with a
/// key mismatch and succeeds on the next reload.
async fn load_directory(directory: &Path, serving: &ServingCert) -> Result<(), ServingCertError> {
    let read = async |name: &'static str| {
        tokio::fs::read(directory.join(name)).await.map_err(|source| ServingCertError::File { name, source })
    };
    serving.load(&read(LEAF_CERT).await?, &read(LEAF_KEY).await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificates::{WebhookCertLifetimes, webhook_certs::WebhookCerts};

    fn generate_cert_and_key() -> (Vec<u8>, Vec<u8>) {
        let lifetimes = WebhookCertLifetimes { ca_secs: 3_000, leaf_secs: 300 };
        let data = WebhookCerts::generate(&["webhook.ns.svc".to_owned()], lifetimes, 1_790_000_000)
            .unwrap()
            .to_secret_data();
        (data[LEAF_CERT].0.clone(), data[LEAF_KEY].0.clone())
    }

    #[tokio::test(start_paused = true)]
    async fn reloads_files_and_ignores_invalid_ones() {
        let directory = tempfile::tempdir().unwrap();
        let write = |(certificate, key): &(Vec<u8>, Vec<u8>)| {
            std::fs::write(directory.path().join(LEAF_CERT), certificate).unwrap();
            std::fs::write(directory.path().join(LEAF_KEY), key).unwrap();
        };
        let serving = Arc::new(ServingCert::new().unwrap());
        let mut leaf = serving.subscribe_leaf();
        let first = generate_cert_and_key();
        let second = generate_cert_and_key();
        write(&first);
        let path = directory.path().to_owned();
        let served = Arc::clone(&serving);
        let task = tokio::spawn(async move { watch_cert_directory(&path, &served).await });
        leaf.changed().await.unwrap();
        let before = leaf.borrow_and_update().clone();
        assert_eq!(serving.expiry_gauge.get(), 1_790_000_300);

        write(&(second.0.clone(), b"broken".to_vec()));
        assert!(load_directory(directory.path(), &serving).await.is_err());
        assert_eq!(*leaf.borrow_and_update(), before);
        write(&(second.0.clone(), first.1.clone()));
        assert!(load_directory(directory.path(), &serving).await.is_err(), "mismatched key must be rejected");
        write(&second);
        leaf.changed().await.unwrap();
        assert_ne!(*leaf.borrow(), before);
        task.abort();
    }
}
