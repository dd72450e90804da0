//! ACME certificate settings, for hosts without cert-manager.

use crate::units::{DnsName, HttpUrl};

/// Maximum number of ACME host names per listener. Each gets its own certificate.
pub(crate) const MAX_ACME_HOSTS: u32 = 100;

const LETS_ENCRYPT_DIRECTORY: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// Obtains certificates from an ACME (RFC 8555) CA such as Let's Encrypt. Enabling this accepts the CA's
/// terms of service.
#[apply(api_object)]
#[derive(Eq, Hash)]
pub struct Acme {
    /// Host names to obtain certificates for, one certificate each. No certificate is requested for any other
    /// name.
    #[schemars(length(min = 1, max = MAX_ACME_HOSTS))]
    #[serde_with(skip_apply)]
    pub hosts: Vec<DnsName>,

    /// Contact email address for notices from the CA.
    #[schemars(length(min = 1, max = 254))]
    pub email: Option<String>,

    /// ACME directory URL of the CA. Defaults to Let's Encrypt.
    pub directory: Option<HttpUrl>,

    /// Directory URL of a second CA, used if the first fails to issue a certificate.
    pub fallback_directory: Option<HttpUrl>,

    /// External account binding, for a CA that requires one. If two CAs are set, the binding is used with the
    /// CA that asks for it.
    pub external_account: Option<ExternalAccount>,

    /// PEM file with the account key (ECDSA P-256). Sidecars behind the same host name that share this key
    /// can answer each other's challenges. Defaults to a key that each sidecar generates.
    #[schemars(length(min = 1, max = 1024))]
    pub account_key_file: Option<String>,

    /// Challenge used to prove control of a host name. Http01 requires a listener without TLS on port 80.
    /// TlsAlpn01 uses a TLS connection to port 443.
    #[serde(default)]
    pub challenge: AcmeChallenge,

    /// Directory that persists accounts, keys and certificates across restarts. Only the sidecar's user can
    /// read them.
    #[serde_inline_default("/var/lib/sidecar/acme".to_owned())]
    #[schemars(length(min = 1, max = 1024))]
    pub state_directory: String,

    /// PEM file with the CA certificates used to verify the ACME servers. Defaults to the system trust store.
    #[schemars(length(min = 1, max = 1024))]
    pub ca_file: Option<String>,
}

/// Binds the sidecar's ACME account to an existing account with the CA.
#[apply(api_object)]
#[derive(Eq, Hash)]
pub struct ExternalAccount {
    /// Key ID issued by the CA.
    #[schemars(length(min = 1, max = 1024))]
    pub key_id: String,

    /// File with the base64-encoded key issued by the CA.
    #[schemars(length(min = 1, max = 1024))]
    pub key_file: String,
}

/// The ACME challenge type used to prove control of a host name.
#[apply(api_enum_with_default)]
pub enum AcmeChallenge {
    #[default]
    Http01,
    TlsAlpn01,
}

impl Acme {
    /// Returns the ACME directory URLs in the order they are tried.
    pub fn directories(&self) -> impl Iterator<Item = HttpUrl> {
        let first = self.directory.clone().or_else(|| LETS_ENCRYPT_DIRECTORY.parse().ok());
        first.into_iter().chain(self.fallback_directory.clone())
    }

    /// Returns the path of the file that holds the certificate and key for `host`.
    pub fn certificate_file(&self, host: &DnsName) -> String {
        let host = host.as_str().trim_end_matches('.').to_ascii_lowercase();
        format!("{}/certificates/{host}.pem", self.state_directory.trim_end_matches('/'))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn directory_defaults_to_lets_encrypt() {
        for (settings, expected) in [
            (json!({"hosts": ["a.test"]}), vec![LETS_ENCRYPT_DIRECTORY]),
            (
                json!({"hosts": ["a.test"], "fallbackDirectory": "https://b/"}),
                vec![LETS_ENCRYPT_DIRECTORY, "https://b/"],
            ),
            (json!({"hosts": ["a.test"], "directory": "https://a/"}), vec!["https://a/"]),
        ] {
            let settings: Acme = serde_json::from_value(settings).unwrap();
            let directories: Vec<String> =
                settings.directories().map(|url| url.as_str().to_owned()).collect();
            assert_eq!(directories, expected);
        }
    }

    #[test]
    fn certificate_path_normalizes_host() {
        let settings: Acme =
            serde_json::from_value(json!({"hosts": ["a.test"], "stateDirectory": "/s/"})).unwrap();
        for host in ["a.test", "A.test", "a.test."] {
            assert_eq!(settings.certificate_file(&host.parse().unwrap()), "/s/certificates/a.test.pem");
        }
    }
}
