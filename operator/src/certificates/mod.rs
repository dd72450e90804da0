//! Manages the webhook's CA, serving certificate and caBundle.
//!
//! The certificates are stored in one Secret. Only the leader writes it, conditional on the resource version
//! it read, and every replica serves the certificate in it. The caBundle always contains the CA of every
//! certificate that a replica may be serving: a new CA is published before any certificate it signed is
//! served, and an old CA is removed only after its last certificate is out of use.
//!
//! If certificates come from files (cert-manager), this module only serves them and leaves renewal to the
//! tool that writes them.
//!
//! The [identity](crate::identity) module has its own CA, but reuses the rotation and storage code.

mod bundle;
mod ca_set;
mod cert_watcher;
mod manager;
mod names;
mod pair;
mod plan;
mod replicas;
mod secret;
mod serving;
mod webhook_certs;

pub(crate) use ca_set::CaSet;
pub use cert_watcher::WebhookCertWatcher;
pub use manager::WebhookCertManager;
pub use names::WebhookObjectNames;
pub(crate) use names::service_dns_names;
pub(crate) use pair::{CertError, CertKeyPair, ExternalCaError, ValidityPeriod, base_cert_params};
pub(crate) use secret::SecretStore;
pub use serving::ServingCert;
pub(crate) use serving::{SERVING_CERT_EXPIRY, ServingCertError, watch_cert_directory};
pub use webhook_certs::WebhookCertLifetimes;
