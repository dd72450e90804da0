//! TLS settings of a policy. Certificates, keys and CAs come from Secrets in the policy's namespace, which
//! are mounted only in the sidecar.

use serde_json::json;

use super::secret::{SecretReference, secret_key};
use crate::{
    schema,
    settings::{
        BackendTlsSettings, ListenerTlsSettings, MAX_ACCOUNTS, TcpBackendTlsSettings, TcpListenerTlsSettings,
    },
    units::AccountPattern,
};

/// Key of the certificate in a Secret of type `kubernetes.io/tls`.
pub const TLS_CERTIFICATE_FIELD: &str = "tls.crt";
pub const TLS_KEY_FIELD: &str = "tls.key";

/// TLS termination for a listener (TLS 1.2 and 1.3).
#[apply(api_object)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "[has(self.certificateSecret), has(self.selfSigned), has(self.identity)].exists_one(set, set)",
    "message": "exactly one of certificateSecret, selfSigned and identity is required",
    "refusedIf": "not exactly one of `certificateSecret`, `selfSigned` and `identity` is set",
}), json!({
    "rule": "!has(self.identity) || !has(self.clientCa)",
    "message": "clientCa cannot be used with identity, whose accounts define the allowed clients: remove clientCa",
    "refusedIf": "both `clientCa` and `identity` are set",
})]))]
pub struct ListenerTlsSpec {
    /// Secret of type `kubernetes.io/tls`, such as one from cert-manager. Renewed certificates are loaded
    /// without a restart.
    pub certificate_secret: Option<SecretReference>,

    #[serde(flatten)]
    pub settings: ListenerTlsSettings<ClientCaSecret>,
}

/// Downstream TLS settings of a TCP listener.
pub type TcpListenerTlsSpec = TcpListenerTlsSettings<ListenerTlsSpec>;

/// Upstream TLS settings of a TCP listener.
pub type TcpBackendTlsSpec = TcpBackendTlsSettings<SiteTlsSpec>;

/// The CAs used to verify client certificates.
#[apply(api_object)]
pub struct ClientCaSecret {
    /// Secret with the CA certificates used to verify clients.
    pub secret: SecretKeyReference,
}

/// TLS settings for connections that the sidecar opens, to a backend or to a service such as a token issuer:
/// trusted CAs, client certificate and protocol versions.
#[apply(api_object_with_defaults)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "!self.insecureSkipVerify || !has(self.caSecret)",
    "message": "caSecret cannot be used with insecureSkipVerify, which disables verification: remove one of them",
    "refusedIf": "both `caSecret` and `insecureSkipVerify` are set",
}), json!({
    "rule": "!has(self.minVersion) || !has(self.maxVersion) || self.minVersion <= self.maxVersion",
    "message": "minVersion must not be newer than maxVersion",
    "refusedIf": "`minVersion` is newer than `maxVersion`",
}), json!({
    "rule": "!has(self.identity) || !(has(self.caSecret) || has(self.clientCertificateSecret) || self.insecureSkipVerify)",
    "message": "identity cannot be used with caSecret, clientCertificateSecret or insecureSkipVerify: remove them",
    "refusedIf": "`identity` is set with `caSecret`, `clientCertificateSecret` or `insecureSkipVerify`",
})]))]
#[schemars(rename = "BackendTls")]
pub struct SiteTlsSpec {
    /// Mutual TLS with operator-issued identities. The backend pods need a listener with tls.identity. Valid
    /// only in a site's `tls` and a TCP listener's backendTls.
    pub identity: Option<ServerAccountsSpec>,

    /// Secret with the CA certificates used to verify the server. Defaults to the Mozilla root CAs.
    pub ca_secret: Option<SecretKeyReference>,

    /// Secret of type `kubernetes.io/tls` with a client certificate, for servers that require one.
    pub client_certificate_secret: Option<SecretReference>,

    #[serde(flatten)]
    pub settings: BackendTlsSettings,
}

/// The ServiceAccounts that backends may run as.
#[apply(api_object)]
#[schemars(rename = "BackendIdentity")]
pub struct ServerAccountsSpec {
    /// ServiceAccounts that backends may run as: `NAMESPACE/NAME` or `NAMESPACE/*`. Defaults to all accounts
    /// in the Services' namespaces. Required for `addresses` and `dns` backends.
    #[schemars(length(min = 1, max = MAX_ACCOUNTS), transform = schema::atomic_list)]
    pub accounts: Option<Vec<AccountPattern>>,
}

secret_key! {
    /// Key in the Secret that holds the PEM certificates.
    SecretKeyReference, "ca.crt", name = "CaSecretReference"
}
