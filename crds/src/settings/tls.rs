//! TLS settings for listeners and backends.

use crate::units::{AccountPattern, DnsName};

/// Maximum number of names in a self-signed certificate.
pub(crate) const MAX_SELF_SIGNED_HOSTS: u32 = 16;

/// Listener TLS settings common to policies and configurations. `C` is the source of the client CAs.
#[apply(api_object)]
#[derive(Eq, Hash, educe::Educe)]
#[educe(Default)]
pub struct ListenerTlsSettings<C> {
    /// Uses a self-signed certificate that each sidecar generates at startup.
    pub self_signed: Option<SelfSigned>,

    /// Uses the sidecar's operator-issued identity as the certificate. Only clients whose sidecar runs as one
    /// of these ServiceAccounts may connect.
    pub identity: Option<TrustedAccounts>,

    /// Requests client certificates (mutual TLS).
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde_with(skip_apply)]
    pub client_ca: Option<ClientCa<C>>,

    /// Minimum TLS version. Defaults to `TLSv1.2`.
    #[serde(default = "TlsVersion::oldest", skip_serializing_if = "TlsVersion::is_oldest")]
    #[educe(Default = TlsVersion::V12)]
    pub min_version: TlsVersion,
}

/// Verification of client certificates (mutual TLS).
#[apply(api_object)]
#[derive(Eq, Hash)]
pub struct ClientCa<C> {
    #[serde(flatten)]
    pub source: C,

    /// Required rejects clients without a certificate; Optional accepts them. Untrusted certificates are
    /// always rejected.
    #[serde(default)]
    pub mode: ClientCaMode,
}

/// Certificate verification and TLS versions for upstream connections.
#[apply(api_object_with_defaults)]
#[derive(Eq, Hash)]
pub struct BackendTlsSettings {
    /// Name to verify in the server's certificate and send as SNI. Defaults to the server's DNS name,
    /// `NAME.NAMESPACE.svc` for a Service, or the IP of a static address.
    pub server_name: Option<DnsName>,

    /// Disables server verification, so anyone on the path can read and modify traffic. For testing only.
    pub insecure_skip_verify: bool,

    /// Minimum TLS version. Defaults to `TLSv1.2`.
    #[serde(skip_serializing_if = "TlsVersion::is_oldest")]
    #[educe(Default = TlsVersion::V12)]
    pub min_version: TlsVersion,

    /// Maximum TLS version. Defaults to `TLSv1.3`.
    #[serde(skip_serializing_if = "crate::settings::is_default")]
    pub max_version: TlsVersion,
}

/// TLS termination for a TCP listener, including STARTTLS.
#[apply(api_object)]
#[derive(Eq, Hash)]
pub struct TcpListenerTlsSettings<T> {
    #[serde(flatten)]
    pub settings: T,

    /// Lets clients negotiate TLS within their protocol. Postgres uses SSLRequest, which all clients support
    /// (`sslmode=require` or stricter), and also accepts direct TLS (`sslnegotiation=direct`). If unset, TLS
    /// starts with the first byte.
    pub start_tls: Option<TcpProtocol>,

    /// How to handle clients that do not request TLS. Refuse returns an error that asks for TLS. Allow serves
    /// them in plaintext without a certificate, regardless of `clientCa`. Defaults to `Refuse`.
    #[serde(default, skip_serializing_if = "crate::settings::is_default")]
    pub plain_text: PlainTextPolicy,
}

/// TLS settings for connections from a TCP listener to its backends, including STARTTLS.
#[apply(api_object)]
#[derive(Eq, Hash)]
pub struct TcpBackendTlsSettings<T> {
    #[serde(flatten)]
    pub settings: T,

    /// Negotiates TLS within the backends' protocol. Postgres uses SSLRequest, which all PostgreSQL and
    /// CockroachDB versions support. If unset, TLS starts immediately. PostgreSQL accepts that only from
    /// version 17, and only with `protocol: Postgres`.
    pub start_tls: Option<TcpProtocol>,
}

/// The application protocol of a TCP listener.
#[apply(api_enum)]
pub enum TcpProtocol {
    Postgres,
}

/// How a STARTTLS listener handles clients that do not request TLS.
#[apply(api_enum_with_default)]
pub enum PlainTextPolicy {
    #[default]
    Refuse,
    Allow,
}

/// A TLS version. Versions before 1.2 are insecure and not supported.
#[apply(api_enum_with_default)]
#[derive(PartialOrd, Ord)]
pub enum TlsVersion {
    #[serde(rename = "TLSv1.2")]
    V12,
    #[default]
    #[serde(rename = "TLSv1.3")]
    V13,
}

impl TlsVersion {
    pub(crate) fn oldest() -> Self {
        Self::V12
    }

    pub(crate) fn is_oldest(&self) -> bool {
        *self == Self::V12
    }
}

/// A self-signed certificate that each sidecar generates at startup.
#[apply(api_object)]
#[derive(Eq, Hash)]
pub struct SelfSigned {
    /// Host names and IP addresses to include in the certificate.
    #[schemars(length(min = 1, max = MAX_SELF_SIGNED_HOSTS))]
    #[serde_with(skip_apply)]
    pub hosts: Vec<DnsName>,
}

/// Whether clients must present a certificate.
#[apply(api_enum_with_default)]
pub enum ClientCaMode {
    #[default]
    Required,
    Optional,
}

impl<C> ListenerTlsSettings<C> {
    /// Returns a copy with the client CA source converted by `source`.
    pub fn map_client_ca<'a, D>(&'a self, source: impl FnOnce(&'a C) -> D) -> ListenerTlsSettings<D> {
        let client_ca = self.client_ca.as_ref();
        ListenerTlsSettings {
            self_signed: self.self_signed.clone(),
            identity: self.identity.clone(),
            client_ca: client_ca.map(|ca| ClientCa { source: source(&ca.source), mode: ca.mode }),
            min_version: self.min_version,
        }
    }
}

/// Maximum number of entries in an `accounts` list.
pub(crate) const MAX_ACCOUNTS: u32 = 64;

/// The ServiceAccounts whose identities are trusted.
#[apply(api_object)]
#[derive(Eq, Hash)]
pub struct TrustedAccounts {
    /// ServiceAccounts to trust: `NAMESPACE/NAME`, or `NAMESPACE/*` for a whole namespace.
    #[schemars(length(min = 1, max = MAX_ACCOUNTS))]
    #[serde_with(skip_apply)]
    pub accounts: Vec<AccountPattern>,
}
