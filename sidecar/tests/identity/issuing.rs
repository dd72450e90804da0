//! Tests how a sidecar obtains its certificate, against a mock of the operator's issuer endpoint.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr},
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use crds::{config::Identity, names::IDENTITY_BUNDLE};
use http::{Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::{
    body::{Bytes, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use prometheus_client::registry::Registry;
use rcgen::{CertificateParams, CertificateSigningRequestParams, KeyPair, PublicKeyData, SanType};
use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use sidecar::identity::{IdentityManager, IdentityPaths};
use sidecar_net::{dns::SystemDns, tls::WorkloadIdentity};
use testkit::{ca::TestCa, wait_until, with_step_timeout};
use tokio::{net::TcpListener, time::interval};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::AbortOnDropHandle;

use crate::directory::{DAY, IdentityDir, TRUST_DOMAIN, cert_params, set_validity};

const TOKEN: &str = "header.payload.signature";

type CsrHandler = dyn Fn(&CertificateSigningRequestParams) -> Response<Full<Bytes>> + Send + Sync;

/// A mock of the operator's certificate endpoint.
struct MockIssuer {
    settings: Identity,
    /// The public key from each certificate request.
    requested_keys: Arc<Mutex<Vec<Vec<u8>>>>,
    _task: AbortOnDropHandle<()>,
}

impl MockIssuer {
    async fn start(authority: &TestCa, handler: Arc<CsrHandler>) -> Self {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", socket.local_addr().unwrap());
        let acceptor = TlsAcceptor::from(server_tls_config(authority));
        let requested_keys = Arc::<Mutex<Vec<_>>>::default();
        let task_keys = Arc::clone(&requested_keys);
        let task = tokio::spawn(async move {
            loop {
                let Ok(stream) = acceptor.accept(socket.accept().await.unwrap().0).await else { continue };
                let serve = service_fn(|request| serve(request, &task_keys, &handler));
                let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), serve).await;
            }
        });
        let settings = Identity {
            issuer: Some(url.parse().unwrap()),
            trust_domain: TRUST_DOMAIN.to_owned(),
            relay: None,
        };
        Self { settings, requested_keys, _task: AbortOnDropHandle::new(task) }
    }

    fn request_count(&self) -> usize {
        self.requested_keys.lock().unwrap().len()
    }
}

fn server_tls_config(authority: &TestCa) -> Arc<ServerConfig> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = CertificateParams::default();
    params.subject_alt_names.push(SanType::IpAddress(IpAddr::V4(Ipv4Addr::LOCALHOST)));
    let chain = vec![CertificateDer::from_pem_slice(authority.sign(&key, &params).as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes()).unwrap();
    let builder = testkit::tls::server();
    let builder = builder.with_no_client_auth();
    Arc::new(builder.with_single_cert(chain, key).unwrap())
}

async fn serve(
    request: Request<Incoming>,
    requested_keys: &Mutex<Vec<Vec<u8>>>,
    handler: &Arc<CsrHandler>,
) -> Result<Response<Full<Bytes>>, hyper::Error> {
    let (head, body) = request.into_parts();
    assert_eq!((head.method.as_str(), head.uri.path()), ("POST", "/v1/certificate"));
    assert_eq!(head.headers[header::AUTHORIZATION], format!("Bearer {TOKEN}"));
    assert_eq!(head.headers[header::CONTENT_TYPE], "application/x-pem-file");
    let body = body.collect().await?.to_bytes();
    let request = CertificateSigningRequestParams::from_pem(std::str::from_utf8(&body).unwrap()).unwrap();
    requested_keys.lock().unwrap().push(request.public_key.der_bytes().to_vec());
    Ok(handler(&request))
}

/// Returns a handler that issues certificates signed by `authority`.
fn signing_handler(authority: &Arc<TestCa>) -> Arc<CsrHandler> {
    let authority = Arc::clone(authority);
    Arc::new(move |request| {
        Response::new(authority.sign(&request.public_key, &cert_params("shop/web")).into_bytes().into())
    })
}

/// The identity subsystem of a sidecar.
struct IdentityFixture {
    identity: WorkloadIdentity,
    registry: Registry,
    manager: IdentityManager,
    _task: AbortOnDropHandle<()>,
}

impl IdentityFixture {
    /// Starts the identity manager, with its directory and token under `root`.
    fn start(root: &Path) -> Self {
        fs::write(root.join("token"), format!("{TOKEN}\n")).unwrap();
        let paths = IdentityPaths {
            directory: Some(root.join("identity")),
            mounted_ca_bundle: Some(root.join(IDENTITY_BUNDLE)),
            token: root.join("token"),
        };
        let identity = WorkloadIdentity::default();
        let mut registry = Registry::default();
        let dns = Arc::new(SystemDns::default());
        let manager = IdentityManager::register(&mut registry, identity.clone(), paths, dns);
        let task = AbortOnDropHandle::new(tokio::spawn(manager.clone().run()));
        Self { identity, registry, manager, _task: task }
    }

    /// Waits for a certificate whose expiry time satisfies `condition`, and returns that time.
    async fn wait_for_certificate(&self, condition: impl Fn(i64) -> bool) -> i64 {
        let mut changes = self.identity.subscribe();
        let expires = async {
            loop {
                let current = changes.borrow_and_update().clone();
                let expires = current.as_ref().and_then(|current| Some(current.certificate()?.validity().1));
                if let Some(expires) = expires.filter(|expires| condition(*expires)) {
                    return expires;
                }
                changes.changed().await.unwrap();
            }
        };
        with_step_timeout("an identity", expires).await
    }

    fn metric(&self, name: &str) -> i64 {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registry).unwrap();
        testkit::metric_values(&text, name)[0] as i64
    }
}

#[tokio::test]
async fn issued_certificate_survives_restart_without_issuer() {
    let authority = Arc::new(TestCa::named("ca"));
    let temp_dir = tempfile::tempdir().unwrap();
    let issuer = MockIssuer::start(&authority, signing_handler(&authority)).await;
    let fixture = IdentityFixture::start(temp_dir.path());
    fixture.manager.configure(Some(&issuer.settings), true);
    assert!(fixture.manager.is_required_but_missing());
    // The CA bundle arrives from the API server before the kubelet has mounted it.
    fixture.manager.save_ca_bundle(&authority.pem);
    let expires = fixture.wait_for_certificate(|_| true).await;
    fixture.manager.wait_for_identity().await;
    assert!(!fixture.manager.is_required_but_missing());
    let metric_updated = async {
        let mut ticks = interval(Duration::from_millis(5));
        while fixture.metric("sidecar_identity_expiry_timestamp_seconds") != expires {
            ticks.tick().await;
        }
    };
    with_step_timeout("the metric", metric_updated).await;
    assert_eq!(fixture.metric("sidecar_identity_request_failures_total"), 0);

    let settings = issuer.settings.clone();
    assert_eq!(issuer.request_count(), 1);
    drop((fixture, issuer));
    let fixture = IdentityFixture::start(temp_dir.path());
    fixture.manager.configure(Some(&settings), true);
    assert_eq!(fixture.wait_for_certificate(|_| true).await, expires);
    assert_eq!(
        fixture.metric("sidecar_identity_request_failures_total"),
        0,
        "the issuer should not be contacted"
    );
}

#[tokio::test]
async fn broken_bundle_revokes_only_unlisted_cas() {
    let [kept, revoked] = ["kept", "revoked"].map(TestCa::named);
    let temp_dir = tempfile::tempdir().unwrap();
    let bundle = temp_dir.path().join(IDENTITY_BUNDLE);
    fs::write(&bundle, format!("{}{}", kept.pem, revoked.pem)).unwrap();
    let fixture = IdentityFixture::start(temp_dir.path());
    let trusts = |count| fixture.identity.current().is_some_and(|current| current.roots.len() == count);
    wait_until("both CAs are trusted", || trusts(2)).await;
    fs::write(&bundle, format!("-----BEGIN CERTIFICATE-----\n{}", kept.pem)).unwrap();
    wait_until("one CA is revoked", || trusts(1)).await;
    fs::write(&bundle, "").unwrap();
    wait_until("the last CA is revoked", || trusts(0)).await;
}

#[tokio::test]
async fn retry_and_count_failed_certificate_requests() {
    let authority = Arc::new(TestCa::named("ca"));
    let temp_dir = tempfile::tempdir().unwrap();
    fs::write(temp_dir.path().join(IDENTITY_BUNDLE), &authority.pem).unwrap();
    let attempts = Mutex::new(0);
    let sign = signing_handler(&authority);
    let signer = Arc::clone(&authority);
    let handler = move |request: &CertificateSigningRequestParams| {
        let mut attempts = attempts.lock().unwrap();
        *attempts += 1;
        match *attempts {
            1 => {
                let response = Response::builder().status(StatusCode::FORBIDDEN);
                response.body("the pod is not injected: annotate it\n".into()).unwrap()
            }
            // Return a certificate for the wrong key.
            2 => {
                let other = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
                Response::new(signer.sign(&other, &cert_params("shop/web")).into_bytes().into())
            }
            _ => sign(request),
        }
    };
    let issuer = MockIssuer::start(&authority, Arc::new(handler)).await;
    let fixture = IdentityFixture::start(temp_dir.path());
    fixture.manager.configure(Some(&issuer.settings), true);
    fixture.wait_for_certificate(|_| true).await;
    assert_eq!(fixture.metric("sidecar_identity_request_failures_total"), 2);
    let requested_keys = issuer.requested_keys.lock().unwrap();
    assert!(
        requested_keys.len() == 3 && requested_keys.iter().all(|key| *key == requested_keys[0]),
        "every attempt should use the same key"
    );
}

#[tokio::test]
async fn certificate_stays_in_use_during_renewal() {
    let authority = Arc::new(TestCa::named("ca"));
    let temp_dir = tempfile::tempdir().unwrap();
    let directory = IdentityDir::new(&temp_dir.path().join("identity"), &authority, "shop/web");
    let mut old = cert_params("shop/web");
    set_validity(&mut old, DAY * 3 / 4, DAY / 4);
    directory.issue_certificate(&authority, &old);
    let fixture = IdentityFixture::start(temp_dir.path());
    let sign = signing_handler(&authority);
    // Record for each request whether the sidecar was missing an identity at that time.
    let manager = fixture.manager.clone();
    let missing = Arc::<Mutex<Vec<bool>>>::default();
    let recorded = Arc::clone(&missing);
    let handler = move |request: &CertificateSigningRequestParams| {
        let mut recorded = recorded.lock().unwrap();
        recorded.push(manager.is_required_but_missing());
        if recorded.len() > 1 {
            return sign(request);
        }
        Response::builder().status(StatusCode::SERVICE_UNAVAILABLE).body("later\n".into()).unwrap()
    };
    let issuer = MockIssuer::start(&authority, Arc::new(handler)).await;
    fixture.manager.configure(Some(&issuer.settings), true);
    let expires = fixture.wait_for_certificate(|_| true).await;
    fixture.wait_for_certificate(|new| new > expires).await;
    assert_eq!(
        *missing.lock().unwrap(),
        [false, false],
        "the old certificate should stay in use after a failed renewal"
    );
    assert_eq!(fixture.metric("sidecar_identity_request_failures_total"), 1);
}

#[tokio::test]
async fn no_certificate_requested_unless_needed() {
    let authority = Arc::new(TestCa::named("ca"));
    let temp_dir = tempfile::tempdir().unwrap();
    fs::write(temp_dir.path().join(IDENTITY_BUNDLE), &authority.pem).unwrap();
    let issuer = MockIssuer::start(&authority, signing_handler(&authority)).await;
    let fixture = IdentityFixture::start(temp_dir.path());
    fixture.manager.configure(Some(&issuer.settings), false);
    fixture.manager.wait_for_identity().await;
    assert!(!fixture.manager.is_required_but_missing());
    // Once the files have been loaded, any request would already have been sent.
    let mut changes = fixture.identity.subscribe();
    with_step_timeout("the identity files to be loaded", changes.wait_for(Option::is_some)).await.unwrap();
    assert_eq!(issuer.request_count(), 0);

    fixture.manager.configure(Some(&issuer.settings), true);
    fixture.wait_for_certificate(|_| true).await;
    assert_eq!(issuer.request_count(), 1);
}
