//! Tests how mutual TLS verifies client and server certificates.

use std::{sync::Arc, time::Duration};

use crds::names::dns_san_for_policy;
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, KeyPair};
use rustls::{
    ClientConfig, HandshakeKind, RootCertStore, ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
};
use sidecar_net::tls::{MutualTls, TrustedPeers, WorkloadIdentity};
use tempfile::TempDir;
use testkit::{
    ca::{TestCa, make_expired},
    with_step_timeout,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::directory::{IdentityDir, cert_params, set_validity, uri_san};

fn trusted_accounts(accounts: &[&str]) -> TrustedPeers {
    TrustedPeers::Accounts(accounts.iter().map(|account| account.parse().unwrap()).collect())
}

fn create_identity_dir(authority: &TestCa, account: &str) -> (TempDir, IdentityDir) {
    let temp_dir = tempfile::tempdir().unwrap();
    let directory = IdentityDir::new(temp_dir.path(), authority, account);
    (temp_dir, directory)
}

fn mutual_tls(identity: &WorkloadIdentity, trusted: TrustedPeers) -> MutualTls {
    MutualTls::new(identity.clone(), trusted, &[])
}

/// Performs a TLS handshake over loopback. Returns the kind of handshake, or the results of both sides if
/// either fails.
async fn handshake(server: Arc<ServerConfig>, client: Arc<ClientConfig>) -> Result<HandshakeKind, String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let serve = async {
        let socket = listener.accept().await.unwrap().0;
        let mut stream = TlsAcceptor::from(server).accept(socket).await?;
        stream.write_all(b"!").await?;
        stream.shutdown().await
    };
    let connect = async {
        let name = ServerName::try_from(dns_san_for_policy("shop", "web")).unwrap();
        let socket = TcpStream::connect(address).await.unwrap();
        let mut stream = TlsConnector::from(client).connect(name, socket).await?;
        // In TLS 1.3, the client only learns after the handshake that its certificate was rejected.
        stream.read_u8().await?;
        Ok::<_, std::io::Error>(stream.get_ref().1.handshake_kind().unwrap())
    };
    match with_step_timeout("a handshake", async { tokio::join!(serve, connect) }).await {
        (Ok(()), Ok(kind)) => Ok(kind),
        (served, connected) => Err(format!("server: {served:?}, client: {connected:?}")),
    }
}

#[tokio::test]
async fn tls_accepts_only_listed_accounts() {
    let authority = TestCa::named("ca");
    let (_a, web) = create_identity_dir(&authority, "shop/web");
    let (_b, other) = create_identity_dir(&authority, "shop/other");
    let web = web.load_identity();
    let other = other.load_identity();
    for (clients, servers, should_succeed) in [
        (trusted_accounts(&["shop/web"]), trusted_accounts(&["shop/other"]), true),
        (trusted_accounts(&["bank/web", "shop/*"]), trusted_accounts(&["shop/*"]), true),
        (trusted_accounts(&["shop/other", "bank/web"]), trusted_accounts(&["shop/other"]), false),
        (trusted_accounts(&["shop/web"]), trusted_accounts(&["shop/web"]), false),
        (
            TrustedPeers::Group(dns_san_for_policy("shop", "web")),
            TrustedPeers::Group(dns_san_for_policy("shop", "web")),
            true,
        ),
        (TrustedPeers::Group(dns_san_for_policy("shop", "other")), trusted_accounts(&["shop/*"]), false),
        (trusted_accounts(&["shop/*"]), TrustedPeers::Group(dns_san_for_policy("bank", "web")), false),
    ] {
        let case = format!("{clients:?} {servers:?}");
        let result = handshake(
            mutual_tls(&other, clients).server_config().unwrap(),
            mutual_tls(&web, servers).client_config().unwrap(),
        )
        .await;
        assert_eq!(result.is_ok(), should_succeed, "{case}: {result:?}");
    }
}

/// A certificate chain and key for use with plain rustls, bypassing the sidecar's checks.
type CertAndKey = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

fn issue_cert(authority: &TestCa, params: &CertificateParams) -> CertAndKey {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let certificate = authority.sign(&key, params);
    let certificate = CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap();
    (vec![certificate], PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes()).unwrap())
}

fn plain_client_config(authority: &TestCa, pair: Option<CertAndKey>) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.pem.as_bytes()).unwrap()).unwrap();
    let builder = testkit::tls::client();
    let builder = builder.with_root_certificates(roots);
    Arc::new(match pair {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key).unwrap(),
        None => builder.with_no_client_auth(),
    })
}

fn plain_server_config((chain, key): CertAndKey) -> Arc<ServerConfig> {
    let builder = testkit::tls::server();
    let builder = builder.with_no_client_auth();
    Arc::new(builder.with_single_cert(chain, key).unwrap())
}

#[tokio::test]
async fn tls_rejects_invalid_certificates_on_both_sides() {
    let authority = TestCa::named("ca");
    let other_ca = TestCa::named("ca");
    let (_temp_dir, web) = create_identity_dir(&authority, "shop/web");
    let web = mutual_tls(&web.load_identity(), trusted_accounts(&["shop/*"]));
    let params_with = |change: fn(&mut CertificateParams)| {
        let mut params = cert_params("shop/other");
        change(&mut params);
        params
    };
    for (case, signer, params, should_succeed) in [
        ("valid", &authority, params_with(|_| ()), true),
        ("issued by another CA with the same name", &other_ca, params_with(|_| ()), false),
        ("expired", &authority, params_with(make_expired), false),
        ("not valid yet", &authority, params_with(|params| params.not_before = params.not_after), false),
        (
            "two SPIFFE IDs",
            &authority,
            params_with(|params| {
                params.subject_alt_names.push(uri_san("spiffe://cluster.local/ns/shop/sa/web"))
            }),
            false,
        ),
        ("no SPIFFE ID", &authority, params_with(|params| params.subject_alt_names.truncate(1)), false),
        (
            "wrong trust domain",
            &authority,
            params_with(|params| params.subject_alt_names[1] = uri_san("spiffe://other/ns/shop/sa/web")),
            false,
        ),
        (
            "SPIFFE ID with an extra path segment",
            &authority,
            params_with(|params| {
                params.subject_alt_names[1] = uri_san("spiffe://cluster.local/ns/shop/sa/web/x")
            }),
            false,
        ),
        (
            "email protection EKU only",
            &authority,
            params_with(|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::EmailProtection]),
            false,
        ),
    ] {
        let pair = issue_cert(signer, &params);
        let client = plain_client_config(&authority, Some((pair.0.clone(), pair.1.clone_key())));
        let result = handshake(web.server_config().unwrap(), client).await;
        assert_eq!(result.is_ok(), should_succeed, "client certificate, {case}: {result:?}");
        let result = handshake(plain_server_config(pair), web.client_config().unwrap()).await;
        assert_eq!(result.is_ok(), should_succeed, "server certificate, {case}: {result:?}");
    }
    let result = handshake(web.server_config().unwrap(), plain_client_config(&authority, None)).await;
    assert!(result.is_err(), "a client without a certificate: {result:?}");
}

#[tokio::test]
async fn trust_changes_apply_to_new_connections() {
    let old = TestCa::named("old");
    let new = TestCa::named("new");
    let (_a, server) = create_identity_dir(&old, "shop/server");
    let (_b, client) = create_identity_dir(&old, "shop/client");
    let server_identity = server.load_identity();
    let client_identity = client.load_identity();
    let listener = mutual_tls(&server_identity, trusted_accounts(&["shop/client"]));
    let site = mutual_tls(&client_identity, trusted_accounts(&["shop/server"]));
    let connect = async || handshake(listener.server_config().unwrap(), site.client_config().unwrap()).await;
    for _ in 0..3 {
        assert_eq!(connect().await, Ok(HandshakeKind::Full), "a resumed session would skip verification");
    }

    server.write_ca_bundle(&[&new]);
    assert!(server_identity.refresh(&server.files()).unwrap());
    assert!(connect().await.is_err(), "the client's CA is no longer trusted");
    client.issue_certificate(&new, &cert_params("shop/client"));
    assert!(client_identity.refresh(&client.files()).unwrap());
    assert_eq!(connect().await, Ok(HandshakeKind::Full));
    assert!(!client_identity.refresh(&client.files()).unwrap(), "nothing has changed");
}

#[tokio::test]
async fn expired_ca_is_not_trusted() {
    let current = TestCa::named("ca");
    let old = TestCa::with_params("old", make_expired);
    let (_temp_dir, web) = create_identity_dir(&current, "shop/web");
    web.write_ca_bundle(&[&old, &current]);
    let web = mutual_tls(&web.load_identity(), trusted_accounts(&["shop/*"]));
    for (signer, should_succeed) in [(&current, true), (&old, false)] {
        let (chain, key) = issue_cert(signer, &cert_params("shop/other"));
        let client = plain_client_config(&current, Some((chain.clone(), key.clone_key())));
        assert_eq!(handshake(web.server_config().unwrap(), client).await.is_ok(), should_succeed);
        assert_eq!(
            handshake(plain_server_config((chain, key)), web.client_config().unwrap()).await.is_ok(),
            should_succeed
        );
    }

    // This CA expires while in use, without any file changing.
    let short_lived_ca =
        TestCa::with_params("soon", |params| set_validity(params, Duration::ZERO, Duration::from_secs(2)));
    let (_temp_dir, other) = create_identity_dir(&short_lived_ca, "shop/other");
    let identity = other.load_identity();
    let expired = async {
        while !identity.current().unwrap().roots.is_empty() {
            identity.refresh(&other.files()).unwrap();
            tokio::task::yield_now().await;
        }
    };
    with_step_timeout("the CA to expire", expired).await;
    assert!(mutual_tls(&identity, trusted_accounts(&["shop/*"])).client_config().is_err());
}

#[test]
fn tls_config_requires_valid_certificate() {
    let authority = TestCa::named("ca");
    let (_temp_dir, web) = create_identity_dir(&authority, "shop/web");
    let identity = WorkloadIdentity::default();
    let tls = mutual_tls(&identity, trusted_accounts(&["shop/*"]));
    let is_unavailable = || tls.server_config().is_err() && tls.client_config().is_err();
    assert!(is_unavailable(), "no certificate is loaded yet");
    identity.refresh(&web.files()).unwrap();
    assert!(!is_unavailable());
    let mut expired = cert_params("shop/web");
    make_expired(&mut expired);
    web.issue_certificate(&authority, &expired);
    identity.refresh(&web.files()).unwrap();
    assert!(is_unavailable(), "the certificate has expired");

    web.issue_certificate(&authority, &cert_params("shop/web"));
    identity.refresh(&web.files()).unwrap();
    std::fs::write(&web.files().certificate, "half of a certific").unwrap();
    identity.refresh(&web.files()).unwrap_err();
    assert!(!is_unavailable(), "an unreadable file should not replace the current certificate");
}
