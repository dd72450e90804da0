//! Tests certificate ordering and renewal against a fake CA.

use std::{convert::Infallible, fs, path::PathBuf, time::SystemTime};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use rcgen::{
    CertificateParams, CertificateSigningRequestParams, Issuer, KeyPair, generate_simple_self_signed,
};
use rustls::pki_types::PrivatePkcs8KeyDer;
use serde_json::{Value, json};
use sidecar_net::dns::SystemDns;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;

const DAY: i64 = 24 * 3600;

/// An in-process ACME server.
struct FakeCa {
    url: String,
    issuer: Issuer<'static, KeyPair>,
    state: Mutex<FakeCaState>,
    /// The HTTP-01 responder that the CA inspects during validation.
    http: HttpChallenge,
}

#[derive(Default)]
struct FakeCaState {
    directory_requests: usize,
    accounts: usize,
    orders: usize,
    /// The `replaces` field of the last order.
    replaced: Value,
    /// The most recently issued certificate.
    issued: String,
    /// If set, certificates are issued for this name instead of the ordered one.
    name_override: Option<&'static str>,
    /// Whether authorizations start out pending, so that a challenge is required.
    requires_challenge: bool,
    /// Debug output of the HTTP-01 responder at validation time.
    observed_challenge: String,
    /// Orders for this name never get a response.
    stalled_name: Option<&'static str>,
    /// Fails the next request for this path with the given status and ACME error type.
    injected_error: Option<(&'static str, u16, &'static str)>,
    /// Answers one request for this path with a 504, either after issuance (`true`) or before it.
    gateway_timeout: Option<(&'static str, bool)>,
    finalizations: usize,
}

impl FakeCaState {
    fn take_gateway_timeout(&mut self, path: &str) -> Option<Response<Full<Bytes>>> {
        let is_issued = !self.issued.is_empty();
        self.gateway_timeout.take_if(|fault| fault.0 == path && fault.1 == is_issued)?;
        Some(Response::builder().status(504).body(Full::default()).unwrap())
    }
}

impl FakeCa {
    async fn respond(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> Result<Response<Full<Bytes>>, Infallible> {
        let path = request.uri().path().to_owned();
        let body = request.into_body().collect().await.unwrap().to_bytes();
        let stalled_name = self.state.lock().stalled_name;
        if path == "/order"
            && stalled_name.is_some_and(|name| payload(&body)["identifiers"][0]["value"] == name)
        {
            std::future::pending::<()>().await;
        }
        let response =
            Response::builder().header("Replay-Nonce", "bm9uY2U").header("Content-Type", "application/json");
        let mut state = self.state.lock();
        if let Some((_, status, kind)) = state.injected_error.take_if(|(error_path, ..)| *error_path == path)
        {
            let problem = json!({"type": format!("urn:ietf:params:acme:error:{kind}"), "detail": "no"});
            return Ok(response
                .status(status)
                .header("Retry-After", "7200")
                .body(problem.to_string().into())
                .unwrap());
        }
        if let Some(response) = state.take_gateway_timeout(&path) {
            return Ok(response);
        }
        let url_for = |path: &str| format!("{}{path}", self.url);
        let (status, location, text): (u16, &str, String) = match &*path {
            "/directory" => {
                state.directory_requests += 1;
                let urls = json!({"newNonce": url_for("/nonce"), "newAccount": url_for("/account"), "newOrder": url_for("/order"), "renewalInfo": url_for("/renewal")});
                (200, "", urls.to_string())
            }
            "/nonce" => (200, "", String::new()),
            "/account" => {
                state.accounts += 1;
                (201, "/accounts/1", json!({"status": "valid"}).to_string())
            }
            "/order" => {
                (state.orders, state.issued) = (state.orders + 1, String::new());
                state.replaced = payload(&body)["replaces"].clone();
                (201, "/orders/1", self.order_json(&state))
            }
            "/names/1" => {
                let name = json!({"type": "dns", "value": "a.test"});
                let status = if state.requires_challenge { "pending" } else { "valid" };
                let challenges = json!([self.challenge()]);
                (200, "", json!({"identifier": name, "status": status, "challenges": challenges}).to_string())
            }
            "/look" => {
                state.observed_challenge = format!("{:?}", self.http);
                (200, "", self.challenge().to_string())
            }
            "/finalize" => {
                state.finalizations += 1;
                state.issued = self.issue(&body, state.name_override);
                (200, "", self.order_json(&state))
            }
            "/certificate" => (200, "", state.issued.clone()),
            _ => (200, "", self.order_json(&state)),
        };
        if let Some(response) = state.take_gateway_timeout(&path) {
            return Ok(response);
        }
        Ok(response.status(status).header("Location", url_for(location)).body(text.into()).unwrap())
    }

    fn challenge(&self) -> Value {
        json!({"type": "http-01", "url": format!("{}/look", self.url), "token": "of-the-name", "status": "pending"})
    }

    /// Returns the last order as JSON.
    fn order_json(&self, state: &FakeCaState) -> String {
        let status = if state.issued.is_empty() { "ready" } else { "valid" };
        let url_for = |path: &str| format!("{}{path}", self.url);
        let names = [url_for("/names/1")];
        let certificate = url_for("/certificate");
        let finalize = url_for("/finalize");
        let replaced = &state.replaced;
        json!({"status": status, "authorizations": names, "finalize": finalize, "certificate": certificate, "replaces": replaced}).to_string()
    }

    fn issue(&self, body: &[u8], name: Option<&str>) -> String {
        let request = decode(&payload(body)["csr"]).into();
        let mut request = CertificateSigningRequestParams::from_der(&request).unwrap();
        if let Some(name) = name {
            request.params = CertificateParams::new([name.to_owned()]).unwrap();
        }
        request.params.use_authority_key_identifier_extension = true;
        request.signed_by(&self.issuer).unwrap().pem()
    }
}

fn decode(value: &Value) -> Vec<u8> {
    BASE64_URL_SAFE_NO_PAD.decode(value.as_str().unwrap()).unwrap()
}

/// Decodes the JWS payload of a request.
fn payload(body: &[u8]) -> Value {
    let message: Value = serde_json::from_slice(body).unwrap();
    serde_json::from_slice(&decode(&message["payload"])).unwrap()
}

/// A certificate manager with one host, pointed at a [`FakeCa`].
struct AcmeFixture {
    ca: Arc<FakeCa>,
    manager: CertificateManager,
    host: ManagedHost,
    _directory: TempDir,
}

impl AcmeFixture {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let self_signed = generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let key = PrivatePkcs8KeyDer::from(self_signed.signing_key.serialize_der()).into();
        let config = testkit::tls::server()
            .with_no_client_auth()
            .with_single_cert(vec![self_signed.cert.der().clone()], key)
            .unwrap();
        let http = HttpChallenge::default();
        let authority = Arc::new(FakeCa {
            http: http.clone(),
            url: format!("https://{}", listener.local_addr().unwrap()),
            issuer: Issuer::new(
                CertificateParams::default(),
                KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
            ),
            state: Mutex::default(),
        });
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let shared = Arc::clone(&authority);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let stream = acceptor.accept(stream).await.unwrap();
                let authority = Arc::clone(&shared);
                let service = service_fn(move |request| Arc::clone(&authority).respond(request));
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
        let directory = tempfile::tempdir().unwrap();
        let ca = directory.path().join("ca");
        fs::write(&ca, self_signed.cert.pem()).unwrap();
        let settings = json!({
            "hosts": ["a.test"], "stateDirectory": directory.path(), "directory": format!("{}/directory", authority.url), "caFile": ca,
        });
        let settings: Arc<Acme> = Arc::new(serde_json::from_value(settings).unwrap());
        let host =
            ManagedHost { name: "a.test".parse().unwrap(), settings, public_addresses: Arc::default() };
        Self { ca: authority, manager: manager(http), host, _directory: directory }
    }

    /// Orders a certificate if one is due, and returns the failure reason, if any.
    async fn ensure_certificate(&self) -> Option<String> {
        self.ensure_certificate_for(&self.host).await
    }

    async fn ensure_certificate_for(&self, host: &ManagedHost) -> Option<String> {
        let problem = self.manager.ensure_certificate(host).await;
        problem.unwrap_or_else(|error| Some(Problem::from(&error))).map(|problem| problem.to_string())
    }

    fn certificate_path(&self) -> PathBuf {
        PathBuf::from(self.host.settings.certificate_file(&self.host.name))
    }

    /// Stores a certificate whose validity period is given in days relative to now.
    fn install_certificate(&self, [from, until]: [i64; 2]) -> String {
        let days_from_now =
            |days: i64| SystemTime::UNIX_EPOCH + Duration::from_secs((now() + days * DAY) as u64);
        let mut params = CertificateParams::new(["a.test".to_owned()]).unwrap();
        (params.not_before, params.not_after) = (days_from_now(from).into(), days_from_now(until).into());
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let pem = key.serialize_pem() + &params.self_signed(&key).unwrap().pem();
        fs::create_dir_all(self.certificate_path().parent().unwrap()).unwrap();
        fs::write(self.certificate_path(), &pem).unwrap();
        pem
    }

    fn update_ca(&self, change: impl FnOnce(&mut FakeCaState)) {
        change(&mut self.ca.state.lock());
    }

    /// Returns the number of accounts and orders created.
    fn account_and_order_counts(&self) -> [usize; 2] {
        let state = self.ca.state.lock();
        [state.accounts, state.orders]
    }
}

fn manager(http: HttpChallenge) -> CertificateManager {
    let tls = TlsStore::default();
    let dns = Arc::new(SystemDns::default());
    CertificateManager::register(&mut Registry::default(), tls, dns, http)
}

#[tokio::test]
async fn renews_with_one_third_of_lifetime_left() {
    let fixture = AcmeFixture::start().await;
    let previous = fixture.install_certificate([-50, 40]);
    for _ in 0..2 {
        assert_eq!((fixture.ensure_certificate().await, fixture.account_and_order_counts()), (None, [0, 0]));
    }
    assert_eq!(fixture.ca.state.lock().directory_requests, 1, "it is asked once in a while");
    assert_eq!(fs::read_to_string(fixture.certificate_path()).unwrap(), previous);
    let previous = fixture.install_certificate([-70, 20]);
    assert_eq!((fixture.ensure_certificate().await, fixture.account_and_order_counts()), (None, [1, 1]));
    assert!(fixture.ca.state.lock().replaced.is_string(), "it would count for limits");
    assert_ne!(fs::read_to_string(fixture.certificate_path()).unwrap(), previous);
    assert_eq!((fixture.ensure_certificate().await, fixture.account_and_order_counts()), (None, [1, 1]));
}

#[tokio::test]
async fn rejects_certificate_issued_for_other_name() {
    let fixture = AcmeFixture::start().await;
    let previous = fixture.install_certificate([-89, 1]);
    fixture.update_ca(|state| state.name_override = Some("b.test"));
    let problem = fixture.ensure_certificate().await.unwrap();
    assert!(problem.contains("is not valid for a.test"), "{problem}");
    assert_eq!(fs::read_to_string(fixture.certificate_path()).unwrap(), previous);
}

#[tokio::test]
async fn failed_order_keeps_certificate_during_backoff() {
    let fixture = AcmeFixture::start().await;
    let previous = fixture.install_certificate([-89, 1]);
    fixture.update_ca(|state| state.injected_error = Some(("/finalize", 500, "serverInternal")));
    let problem = fixture.ensure_certificate().await;
    assert!(problem.as_ref().is_some_and(|problem| problem.contains("serverInternal")), "{problem:?}");
    assert_eq!((fixture.ensure_certificate().await, fixture.account_and_order_counts()), (problem, [1, 1]));
    assert_eq!(fs::read_to_string(fixture.certificate_path()).unwrap(), previous);
    fs::remove_file(fixture.certificate_path().with_extension("json")).unwrap();
    assert_eq!(
        (fixture.ensure_certificate().await, fixture.account_and_order_counts()),
        (None, [1, 2]),
        "the account should be reused"
    );
    assert_ne!(fs::read_to_string(fixture.certificate_path()).unwrap(), previous);
}

#[tokio::test]
async fn order_survives_gateway_timeout() {
    let faults = [("/finalize", false), ("/finalize", true), ("/orders/1", true), ("/certificate", true)];
    let cases = faults.map(|fault| async move {
        let fixture = AcmeFixture::start().await;
        fixture.update_ca(|state| state.gateway_timeout = Some(fault));
        assert_eq!(fixture.ensure_certificate().await, None, "{fault:?}");
        let state = fixture.ca.state.lock();
        assert_eq!((state.orders, state.finalizations, state.gateway_timeout), (1, 1, None), "{fault:?}");
    });
    futures::future::join_all(cases).await;
}

#[tokio::test]
async fn stalled_order_does_not_delay_other_hosts() {
    let fixture = AcmeFixture::start().await;
    fixture.update_ca(|state| state.stalled_name = Some("gone.test"));
    let stalled = ManagedHost { name: "gone.test".parse().unwrap(), ..fixture.host.clone() };
    fixture.manager.0.hosts.send_replace(vec![stalled, fixture.host.clone()]);
    let _manager = AbortOnDropHandle::new(tokio::spawn(fixture.manager.clone().run()));
    testkit::wait_until("the certificate", || fixture.certificate_path().exists()).await;
    assert_eq!(fixture.manager.problems(), [], "the stalled order should still be waiting");
    assert_eq!(fixture.account_and_order_counts(), [1, 1]);
}

#[tokio::test]
async fn corrected_settings_end_backoff() {
    let fixture = AcmeFixture::start().await;
    let key = tempfile::NamedTempFile::new().unwrap();
    let account_key_file = key.path().to_str().map(str::to_owned);
    let settings = Arc::new(Acme { account_key_file, ..Acme::clone(&fixture.host.settings) });
    let host = ManagedHost { settings, ..fixture.host.clone() };
    for _ in 0..2 {
        assert!(fixture.ensure_certificate_for(&host).await.unwrap().contains("does not contain a PEM"));
    }
    assert_eq!(fixture.ca.state.lock().directory_requests, 1, "the same settings should wait");
    fs::write(key.path(), KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem())
        .unwrap();
    assert_eq!(
        (fixture.ensure_certificate_for(&host).await, fixture.account_and_order_counts()),
        (None, [1, 1])
    );
}

#[tokio::test]
async fn interrupted_order_triggers_backoff() {
    let fixture = AcmeFixture::start().await;
    let mut ticks = interval(Duration::from_millis(5));
    let order_created = async {
        while fixture.account_and_order_counts() != [1, 1] {
            ticks.tick().await;
        }
    };
    tokio::select! {
        () = order_created => {}
        problem = fixture.ensure_certificate() => panic!("{problem:?}"),
    }
    let problem = fixture.ensure_certificate().await.unwrap();
    assert!(problem.starts_with("the sidecar exited during the order"), "{problem}");
    assert_eq!(fixture.account_and_order_counts(), [1, 1]);
}

#[tokio::test]
async fn conflicting_cas_do_not_alternate_orders() {
    let fixture = AcmeFixture::start().await;
    let directory = format!("{}/directory?other", fixture.ca.url).parse().ok();
    let settings = Acme { directory, ..Acme::clone(&fixture.host.settings) };
    let other = ManagedHost { settings: Arc::new(settings), ..fixture.host.clone() };
    assert_eq!((fixture.ensure_certificate().await, fixture.account_and_order_counts()), (None, [1, 1]));
    assert_eq!(
        (fixture.ensure_certificate_for(&other).await, fixture.account_and_order_counts()),
        (None, [2, 2]),
        "changing the CA should trigger an order"
    );
    assert!(fixture.ca.state.lock().replaced.is_null(), "it knows nothing of that certificate");
    let problem = fixture.ensure_certificate().await.unwrap();
    assert!(problem.starts_with("another CA has replaced the certificate"), "{problem}");
    assert_eq!(fixture.account_and_order_counts(), [2, 2]);
}

#[tokio::test]
async fn serves_challenge_only_during_validation() {
    let fixture = AcmeFixture::start().await;
    fixture.update_ca(|state| state.requires_challenge = true);
    assert_eq!(fixture.ensure_certificate().await, None);
    let observed = fixture.ca.state.lock().observed_challenge.clone();
    assert!(observed.contains("of-the-name"), "{observed}");
    assert!(!format!("{:?}", fixture.ca.http).contains("of-the-name"));
}

#[tokio::test]
async fn ca_rate_limit_delays_next_order() {
    let fixture = AcmeFixture::start().await;
    fixture.install_certificate([-89, 1]);
    fixture.update_ca(|state| state.injected_error = Some(("/order", 429, "rateLimited")));
    let started_at = now();
    assert!(fixture.ensure_certificate().await.unwrap().contains("the order will be retried later"));
    let stored = AcmeStorage::for_host(&fixture.host.settings, &fixture.host.name)
        .lock_and_load()
        .await
        .unwrap()
        .unwrap();
    let directory = fixture.host.settings.directories().next().unwrap();
    let allows = |after: i64| stored.history.is_backoff_over(&directory, started_at + after);
    assert!(!allows(7199) && allows(7230));
    assert_eq!(
        fixture.account_and_order_counts(),
        [1, 0],
        "a rate-limited renewal should not fall back to a new order"
    );
}

#[tokio::test]
async fn recreates_account_unknown_to_ca() {
    let fixture = AcmeFixture::start().await;
    fixture.update_ca(|state| state.injected_error = Some(("/order", 400, "accountDoesNotExist")));
    assert_eq!((fixture.ensure_certificate().await, fixture.account_and_order_counts()), (None, [2, 1]));
}

#[tokio::test]
async fn new_account_key_creates_new_account() {
    let fixture = AcmeFixture::start().await;
    assert_eq!((fixture.ensure_certificate().await, fixture.account_and_order_counts()), (None, [1, 1]));
    let key = tempfile::NamedTempFile::new().unwrap();
    fs::write(key.path(), KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem())
        .unwrap();
    let account_key_file = key.path().to_str().map(str::to_owned);
    let settings = Acme { account_key_file, ..Acme::clone(&fixture.host.settings) };
    fs::remove_file(fixture.certificate_path()).unwrap();
    let host = ManagedHost { settings: Arc::new(settings), ..fixture.host.clone() };
    assert_eq!(
        (fixture.ensure_certificate_for(&host).await, fixture.account_and_order_counts()),
        (None, [2, 2])
    );
}

#[tokio::test]
async fn removing_host_clears_its_problem() {
    let manager = manager(HttpChallenge::default());
    manager.record_host_problem("a.test", Some(Problem::new("no", "fix it")));
    manager.record_host_problem("b.test", Some(Problem::new("no", "fix it")));
    let config = "http: [{name: web, port: 443, sites: [], tls: {acme: {hosts: [b.test], challenge: TlsAlpn01, stateDirectory: /nowhere}}}]";
    let loaded = sidecar_core::config::load(config.as_bytes(), "127.0.0.1:1".parse().unwrap()).unwrap();
    manager.configure(&loaded.config);
    let expected = SidecarProblem::new(
        Code::CertificateUnavailable,
        "host b.test",
        "certificate of b.test: no",
        "fix it",
    );
    assert_eq!(manager.problems(), [expected]);
    manager.0.status_by_host.lock().get_mut("b.test").unwrap().expires_at = i64::MAX;
    assert_eq!(manager.problems()[0].severity, Severity::Warning, "the previous certificate is still valid");
}

#[tokio::test]
async fn reloads_shared_account_key() {
    let http = HttpChallenge::default();
    let manager = manager(http.clone());
    let file = tempfile::NamedTempFile::new().unwrap();
    let settings = json!({"hosts": ["a.test"], "stateDirectory": "/nowhere", "accountKeyFile": file.path()});
    let settings: Arc<Acme> = Arc::new(serde_json::from_value(settings).unwrap());
    manager.0.hosts.send_replace(vec![ManagedHost {
        name: "a.test".parse().unwrap(),
        settings,
        public_addresses: Arc::default(),
    }]);
    for _ in 0..2 {
        fs::write(
            file.path(),
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem(),
        )
        .unwrap();
        let thumbprint = AccountKey::read(file.path().to_str().unwrap()).unwrap().thumbprint();
        manager.0.reload_shared_account_key();
        assert!(format!("{http:?}").contains(&thumbprint));
    }
    let before = format!("{http:?}");
    fs::write(file.path(), "").unwrap();
    manager.0.reload_shared_account_key();
    assert_eq!(format!("{http:?}"), before, "an invalid key should not replace the previous one");
    manager.0.hosts.send_replace(Vec::new());
    manager.0.reload_shared_account_key();
    assert_ne!(format!("{http:?}"), before);
}
