//! TLS of a policy -> TLS of a SidecarConfig. Where a policy names no accounts, backends of a Service may have any account of the Service's namespace.

use std::collections::BTreeSet;

use crds::{
    config::{
        BackendTls, ClientCaFile, KeyPairFiles, ListenerTls, TcpBackendTls, TcpListenerTls, TrustedAccounts,
    },
    policy::{
        BackendReference, ListenerTlsSpec, SecretReference, ServerAccountsSpec, SiteTlsSpec, TLS_CERTIFICATE,
        TLS_KEY, TcpBackendTlsSpec, TcpListenerTlsSpec,
    },
    units::AccountPattern,
};

use super::Secrets;

pub(super) fn listener<'a>(tls: &'a ListenerTlsSpec, secrets: &mut Secrets<'a>) -> ListenerTls {
    let pair = tls.certificate_secret.as_ref().map(|secret| pair(secret, secrets));
    ListenerTls {
        certificate_file: pair.as_ref().map(|pair| pair.certificate_file.clone()),
        key_file: pair.map(|pair| pair.key_file),
        settings: tls.settings.with(|ca| ClientCaFile { file: secrets.ca(&ca.secret) }),
        ..ListenerTls::default()
    }
}

/// TLS with these backends of a policy, which is of this namespace.
pub(super) fn backends<'a>(
    tls: &'a SiteTlsSpec,
    backends: &[BackendReference],
    namespace: &str,
    secrets: &mut Secrets<'a>,
) -> BackendTls {
    let identity = tls.identity.as_ref().map(|identity| trusted(identity, backends, namespace));
    BackendTls { identity, ..server(tls, secrets) }
}

/// TLS with a server that is no backend: the schema lets no identity through there.
pub(super) fn server<'a>(tls: &'a SiteTlsSpec, secrets: &mut Secrets<'a>) -> BackendTls {
    BackendTls {
        identity: None,
        ca_file: tls.ca_secret.as_ref().map(|secret| secrets.ca(secret)),
        client_certificate: tls.client_certificate_secret.as_ref().map(|secret| pair(secret, secrets)),
        settings: tls.settings.clone(),
    }
}

pub(super) fn tcp_listener<'a>(tls: &'a TcpListenerTlsSpec, secrets: &mut Secrets<'a>) -> TcpListenerTls {
    let TcpListenerTlsSpec { settings, start_tls, plain_text } = tls;
    TcpListenerTls { settings: listener(settings, secrets), start_tls: *start_tls, plain_text: *plain_text }
}

pub(super) fn tcp_backends<'a>(
    tls: &'a TcpBackendTlsSpec,
    backends: &[BackendReference],
    namespace: &str,
    secrets: &mut Secrets<'a>,
) -> TcpBackendTls {
    let settings = self::backends(&tls.settings, backends, namespace, secrets);
    TcpBackendTls { settings, start_tls: tls.start_tls }
}

/// The schema lets none of the accounts be missing unless all backends are Services.
fn trusted(identity: &ServerAccountsSpec, backends: &[BackendReference], namespace: &str) -> TrustedAccounts {
    let of_services = || {
        let services = backends.iter().filter_map(|backend| backend.service.as_ref());
        let namespaces = services.map(|service| service.namespace.as_deref().unwrap_or(namespace));
        let namespaces: BTreeSet<&str> = namespaces.collect();
        namespaces.into_iter().map(AccountPattern::all_of).collect()
    };
    TrustedAccounts { accounts: identity.accounts.clone().unwrap_or_else(of_services) }
}

fn pair<'a>(secret: &'a SecretReference, secrets: &mut Secrets<'a>) -> KeyPairFiles {
    KeyPairFiles {
        certificate_file: secrets.file(&secret.name, TLS_CERTIFICATE),
        key_file: secrets.file(&secret.name, TLS_KEY),
        key_password_file: None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_secret_becomes_the_files_that_the_webhook_mounts() {
        let of_listener = serde_json::from_value(json!({
            "certificateSecret": {"name": "web-tls"},
            "clientCa": {"secret": {"name": "clients"}, "mode": "Optional"},
            "minVersion": "TLSv1.3",
        }));
        let expected = json!({
            "certificateFile": "/var/run/sidecar-secrets/web-tls/tls.crt",
            "keyFile": "/var/run/sidecar-secrets/web-tls/tls.key",
            "clientCa": {"file": "/var/run/sidecar-secrets/clients/ca.crt", "mode": "Optional"},
            "minVersion": "TLSv1.3",
        });
        assert_eq!(
            serde_json::to_value(listener(&of_listener.unwrap(), &mut Secrets::default())).unwrap(),
            expected
        );
        let of_site = serde_json::from_value(json!({
            "caSecret": {"name": "dr-ca", "key": "root.pem"},
            "serverName": "s3.example.com",
            "clientCertificateSecret": {"name": "spark"},
            "minVersion": "TLSv1.3",
            "maxVersion": "TLSv1.2",
        }));
        let expected = json!({
            "caFile": "/var/run/sidecar-secrets/dr-ca/root.pem",
            "serverName": "s3.example.com",
            "insecureSkipVerify": false,
            "clientCertificate": {
                "certificateFile": "/var/run/sidecar-secrets/spark/tls.crt",
                "keyFile": "/var/run/sidecar-secrets/spark/tls.key",
            },
            "minVersion": "TLSv1.3",
            "maxVersion": "TLSv1.2",
        });
        assert_eq!(
            serde_json::to_value(server(&of_site.unwrap(), &mut Secrets::default())).unwrap(),
            expected
        );
    }

    #[test]
    fn behind_services_their_namespaces_are_trusted_unless_accounts_are_named() {
        let references: Vec<BackendReference> = serde_json::from_value(json!([
            {"service": {"name": "minio", "namespace": "storage", "port": 9000}},
            {"service": {"name": "minio", "port": 9000}},
            {"service": {"name": "other", "namespace": "storage", "port": 9000}},
        ]))
        .unwrap();
        for (identity, trusted) in [
            (json!({}), json!(["shop/*", "storage/*"])),
            (json!({"accounts": ["storage/minio"]}), json!(["storage/minio"])),
        ] {
            let spec = serde_json::from_value(json!({"identity": identity})).unwrap();
            let tls = backends(&spec, &references, "shop", &mut Secrets::default());
            assert_eq!(serde_json::to_value(&tls).unwrap()["identity"]["accounts"], trusted);
        }
    }
}
