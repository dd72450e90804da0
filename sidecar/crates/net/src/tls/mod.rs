//! TLS based on rustls with ring. Builds rustls configurations from settings and certificate files.
//!
//! [`TlsServer`] serves listeners and [`TlsClient`] connects to a site's backends. Both reload their files,
//! and new connections use the new contents once they are valid. [`ClientAuthRegistry`] closes open
//! connections whose client is no longer allowed. If the settings specify `identity` instead of files, both
//! sides use [`MutualTls`].

mod account;
mod admission;
mod alpn_challenge;
mod anchors;
mod certificates;
mod client;
mod client_policy;
mod error;
mod expiry;
mod explain;
mod hello;
mod hybrid_key_exchange;
mod identity;
mod issued;
mod legacy_encryption;
mod loopback;
mod material;
mod mutual;
mod peers;
mod pem;
mod reloadable;
mod self_signed;
mod server;
mod store;
mod trust;
mod version;
mod workload;

use std::sync::{Arc, LazyLock};

pub use account::Account;
pub use admission::{ClientAuthRegistry, ClientAuthorization};
pub use alpn_challenge::AlpnChallenge;
pub use client::{TlsClient, TlsPeer, TlsStartMode};
pub(super) use client_policy::PresentedCredentials;
pub use client_policy::{ClientPolicy, ClientPolicyId};
pub use error::{certificate_error, tls_error};
pub(super) use explain::{explain_handshake_error, explain_session_error};
pub use hello::BufferedHello;
pub use identity::CertificateNames;
pub use issued::IssuedCertificate;
pub use mutual::{PeerTlsConfig, ReloadablePeerTls, accept_peer, connect_peer};
pub use peers::TrustedPeers;
pub use pem::normalize_certificates;
use rustls::{CipherSuite, SupportedCipherSuite, crypto::CryptoProvider};
pub use server::TlsServer;
pub use store::DESCRIPTORS;
pub use store::TlsStore;
pub use trust::system_ca_bundle;
pub use workload::{IdentityCertificate, IdentityCredentials, IdentityFiles, MutualTls, WorkloadIdentity};

/// The default crypto provider.
pub static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    #[expect(deprecated, reason = "ring lacks post-quantum key exchange, which `POST_QUANTUM_PROVIDER` adds")]
    let mut provider = rustls::crypto::ring::default_provider();
    let rank = |suite: &SupportedCipherSuite| {
        (suite.tls13().is_none(), !PREFERRED_CIPHER_SUITES.contains(&suite.suite()))
    };
    provider.cipher_suites.sort_by_key(rank);
    Arc::new(provider)
});

/// Like [`PROVIDER`], but prefers a post-quantum key exchange.
static POST_QUANTUM_PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let mut provider = CryptoProvider::clone(&PROVIDER);
    provider.kx_groups.insert(0, &hybrid_key_exchange::X25519MlKem768);
    Arc::new(provider)
});

/// The preferred cipher suites within each TLS version. AES-128 is faster than AES-256 and still secure.
/// Listeners apply this order regardless of the client's preference.
const PREFERRED_CIPHER_SUITES: [CipherSuite; 3] = [
    CipherSuite::TLS13_AES_128_GCM_SHA256,
    CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
];
