//! TLS settings for listeners and sites. Certificates come from the sidecar's identity or from files, which
//! are reloaded when replaced.

use super::{
    Acme, BackendTlsSettings, ListenerTlsSettings, SelfSigned, TcpBackendTlsSettings, TcpListenerTlsSettings,
    TlsVersion, TrustedAccounts,
};

/// Maximum number of SNI certificates per listener.
const MAX_CERTIFICATES: u32 = 100;

/// Serves TLS 1.2 and 1.3 with exactly one certificate source: files, ACME, a self-signed certificate, or the
/// sidecar's identity.
#[apply(api_object)]
#[derive(Default, Eq, Hash)]
pub struct ListenerTls {
    /// PEM file with the listener's certificate, followed by any intermediates.
    #[schemars(length(min = 1, max = 1024))]
    pub certificate_file: Option<String>,

    /// PEM file with the certificate's private key.
    #[schemars(length(min = 1, max = 1024))]
    pub key_file: Option<String>,

    /// File with the password for an encrypted (PKCS #8) key. A trailing newline is ignored.
    #[schemars(length(min = 1, max = 1024))]
    pub key_password_file: Option<String>,

    /// Additional certificates, selected by SNI. The first that matches the server name is used. If none
    /// matches, the listener's main certificate is used.
    #[schemars(length(max = MAX_CERTIFICATES))]
    pub certificates: Vec<KeyPairFiles>,

    /// Obtains and renews certificates from an ACME CA such as Let's Encrypt, instead of using files.
    pub acme: Option<Acme>,

    /// Maximum TLS version. Defaults to `TLSv1.3`.
    #[serde(default, skip_serializing_if = "crate::settings::is_default")]
    pub max_version: TlsVersion,

    #[serde(flatten)]
    pub settings: ListenerTlsSettings<ClientCaFile>,
}

/// Downstream TLS settings of a TCP listener.
pub type TcpListenerTls = TcpListenerTlsSettings<ListenerTls>;

/// Upstream TLS settings of a TCP listener.
pub type TcpBackendTls = TcpBackendTlsSettings<BackendTls>;

/// The CAs used to verify client certificates.
#[apply(api_object)]
#[derive(Eq, Hash)]
pub struct ClientCaFile {
    /// PEM file with the CA certificates used to verify clients.
    #[schemars(length(min = 1, max = 1024))]
    pub file: String,
}

/// TLS settings for connections that the sidecar opens, to a backend or to a service such as a token issuer:
/// trusted CAs, client certificate and protocol versions.
#[apply(api_object_with_defaults)]
#[derive(Eq, Hash)]
pub struct BackendTls {
    /// Uses mutual TLS with the sidecar's identity, and trusts backends running as one of these accounts.
    pub identity: Option<TrustedAccounts>,

    /// PEM file with the CA certificates used to verify the server. Defaults to the system trust store, which
    /// is the Mozilla root CAs in the sidecar image.
    #[schemars(length(min = 1, max = 1024))]
    pub ca_file: Option<String>,

    /// Client certificate for servers that request one.
    pub client_certificate: Option<KeyPairFiles>,

    #[serde(flatten)]
    pub settings: BackendTlsSettings,
}

/// A certificate and its key.
#[apply(api_object)]
#[derive(Eq, Hash)]
pub struct KeyPairFiles {
    /// PEM file with the certificate, followed by any intermediates.
    #[schemars(length(min = 1, max = 1024))]
    pub certificate_file: String,

    /// PEM file with the certificate's private key.
    #[schemars(length(min = 1, max = 1024))]
    pub key_file: String,

    /// File with the password for an encrypted (PKCS #8) key. A trailing newline is ignored.
    #[schemars(length(min = 1, max = 1024))]
    pub key_password_file: Option<String>,
}

/// The source of a listener's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListenerCertificate {
    Files(KeyPairFiles),
    SelfSigned(SelfSigned),
    /// Certificates from an ACME CA, one per host. Some may not have been issued yet.
    Acme(Box<Acme>),
    /// The sidecar's identity certificate, with the accounts allowed to connect.
    Identity(TrustedAccounts),
}

impl ListenerTls {
    /// Returns the certificate source, or `None` unless exactly one is fully specified.
    pub fn certificate(&self) -> Option<ListenerCertificate> {
        let ListenerTlsSettings { self_signed, identity, client_ca, .. } = &self.settings;
        let has_files =
            self.certificate_file.is_some() || self.key_file.is_some() || self.key_password_file.is_some();
        let has_no_files = !has_files && self.certificates.is_empty();
        match (self_signed, identity, &self.acme) {
            (None, None, None) => Some(ListenerCertificate::Files(KeyPairFiles {
                certificate_file: self.certificate_file.clone()?,
                key_file: self.key_file.clone()?,
                key_password_file: self.key_password_file.clone(),
            })),
            (Some(self_signed_settings), None, None) if has_no_files => {
                Some(ListenerCertificate::SelfSigned(self_signed_settings.clone()))
            }
            (None, Some(trusted), None) if has_no_files && client_ca.is_none() => {
                Some(ListenerCertificate::Identity(trusted.clone()))
            }
            (None, None, Some(acme)) if !has_files => Some(ListenerCertificate::Acme(acme.clone().into())),
            _ => None,
        }
    }
}
