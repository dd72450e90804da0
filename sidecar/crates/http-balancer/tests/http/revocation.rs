//! Revoking access affects open connections and in-flight requests.

use std::{
    fs,
    sync::Arc,
    time::{Duration, SystemTime},
};

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use crds::config::{BackendProtocol, ClientCaMode};
use rustls::{ClientConfig, HandshakeKind, pki_types::ServerName};
use serde_json::{Value, json};
use sidecar_http_balancer::ALPN;
use sidecar_net::tls::TlsStore;
use tempfile::{NamedTempFile, TempPath};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy},
    net::TcpStream,
    sync::Notify,
    time::sleep,
};
use tokio_rustls::TlsConnector;

use crate::{
    jwt,
    oidc::OidcFixture,
    support::{
        MockBackend, RawClient, ReadMessageError, TestSidecar, TestSite, grpc,
        h2::{H2Backend, H2Client, collect_body},
        issuer::{JwtSigningKey, claims, jwks_document},
        listener_config,
        tls::{CertKeyPair, SecretVolume, TestCa, TlsTestClient},
        wait_until, with_step_timeout,
    },
};

const ADA_KEY_ENTRY: &str = "ada 0123456789abcdef\n";
const BOB_KEY_ENTRY: &str = "bob fedcba9876543210\n";
const ADA_KEY_HEADER: &str = "X-Api-Key: 0123456789abcdef\r\n";
const BOB_KEY_HEADER: &str = "X-Api-Key: fedcba9876543210\r\n";

/// Starts a backend that echoes data after an upgrade, never responds to `/poll`, and returns 200 otherwise.
async fn echo_backend() -> MockBackend {
    MockBackend::start(|mut conn| async move {
        while let Some(request) = conn.read_request().await {
            if request.header("upgrade").is_some() {
                conn.send(
                    "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
                )
                .await;
                let _ = copy(&mut conn.reader, &mut conn.writer).await;
            } else if !request.start_line.contains("/poll") {
                conn.send("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await;
            }
        }
    })
    .await
}

async fn try_upgrade(mut client: RawClient, headers: &str) -> Option<RawClient> {
    let request =
        format!("GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n{headers}\r\n");
    let is_upgraded = client.try_send(request.as_bytes()).await
        && client.try_receive_head().await.is_ok_and(|head| head.status() == 101);
    is_upgraded.then_some(client)
}

async fn upgrade(client: RawClient, headers: &str) -> RawClient {
    try_upgrade(client, headers).await.unwrap()
}

/// Calls `open` with the expiry time (Unix seconds) of a short-lived credential, then waits until it has
/// expired. Retries with a longer lifetime if the credential expires before it is used.
async fn open_and_wait_for_expiry<T>(open: impl AsyncFn(i64) -> Option<T>) -> T {
    for lifetime in [2, 8, 32] {
        let expiry = jwt::unix_now() + lifetime;
        if let Some(opened) = open(expiry).await {
            while jwt::unix_now() <= expiry {
                sleep(Duration::from_millis(100)).await;
            }
            return opened;
        }
        assert!(jwt::unix_now() >= expiry, "a valid credential was rejected");
    }
    panic!("every credential expired before it was used");
}

fn bearer_header(key: &JwtSigningKey, key_id: &str, extra_claims: Value) -> String {
    format!("Authorization: Bearer {}\r\n", key.token(key_id, &claims(extra_claims)))
}

/// Asserts that a tunnel still works. A close that raced with the first round trip would fail the second.
async fn assert_echoes(tunnel: &mut RawClient) {
    for byte in 0..2 {
        tunnel.send([byte]).await;
        assert_eq!(with_step_timeout("an echo", tunnel.reader.read_u8()).await.unwrap(), byte);
    }
}

fn temp_file(text: &str) -> TempPath {
    let file = NamedTempFile::new().unwrap().into_temp_path();
    fs::write(&file, text).unwrap();
    file
}

/// A listener that requires a client certificate issued by one of two CAs.
struct MtlsListener {
    sidecar: TestSidecar,
    retained_ca: TestCa,
    removed_ca: TestCa,
    volume: SecretVolume,
    store: TlsStore,
    _backend: MockBackend,
}

impl MtlsListener {
    async fn start() -> Self {
        let retained_ca = TestCa::named("kept");
        let removed_ca = TestCa::named("removed");
        let CertKeyPair { certificate, key } = retained_ca.issue(&["app.test"]);
        let ca_bundle = format!("{}{}", retained_ca.pem, removed_ca.pem);
        let volume =
            SecretVolume::new(&[("tls.crt", &certificate), ("tls.key", &key), ("ca.crt", &ca_bundle)]);
        let store = TlsStore::default();
        let server = store.server(&volume.listener_mtls(ClientCaMode::Required), ALPN).unwrap();
        let backend = echo_backend().await;
        let sites = vec![TestSite::new("primary", &[backend.address])];
        let sidecar = TestSidecar::start_with(
            listener_config("test", 0, json!({"accessLog": {}})),
            Some(server),
            sites,
        );
        sidecar.wait_ready().await;
        Self { sidecar, retained_ca, removed_ca, volume, store, _backend: backend }
    }

    fn tls_client(&self, certificate: CertKeyPair) -> TlsTestClient {
        TlsTestClient { certificate: Some(certificate), ..TlsTestClient::trusting(&self.retained_ca.pem) }
    }

    async fn client(&self, certificate: CertKeyPair) -> RawClient {
        self.tls_client(certificate).connect(self.sidecar.address(), "app.test").await.unwrap().client
    }

    /// Removes one CA, and renews the server's certificate at the same time.
    fn remove_ca(&self) {
        self.volume.rotate(&self.retained_ca.issue(&["app.test"]), &self.retained_ca);
        self.store.refresh();
        self.store.refresh();
    }
}

#[tokio::test]
async fn removed_ca_drains_busy_connection() {
    let listener = MtlsListener::start().await;
    let mut client = listener.client(listener.removed_ca.issue(&["bob"])).await;
    assert_eq!(client.get("/").await.status(), 200);
    listener.remove_ca();
    with_step_timeout("Connection: close", async {
        loop {
            client.try_send(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
            match client.receive().await {
                Ok(response) if response.header("connection") == Some("close") => break,
                Ok(response) => assert_eq!(response.status(), 200),
                // The connection is closed as idle if this test pauses between two requests.
                Err(error) => break assert!(matches!(error, ReadMessageError::Closed), "{error:?}"),
            }
        }
    })
    .await;
    assert!(client.is_closed().await);
}

#[tokio::test]
async fn removed_ca_sends_goaway() {
    let listener = MtlsListener::start().await;
    let tls_client = listener.tls_client(listener.removed_ca.issue(&["bob"]));
    let client =
        H2Client::from_stream(tls_client.handshake(listener.sidecar.address(), "app.test").await.unwrap())
            .await;
    assert_eq!(client.get("/").await.status(), 200);
    listener.remove_ca();
    client.wait_closed().await.unwrap();
}

#[tokio::test]
async fn removed_ca_closes_only_its_tunnels() {
    let listener = MtlsListener::start().await;
    let mut revoked = upgrade(listener.client(listener.removed_ca.issue(&["bob"])).await, "").await;
    // This certificate is expired by the time the connection is verified again.
    let mut allowed = open_and_wait_for_expiry(async |expiry| {
        let expiry = SystemTime::UNIX_EPOCH + Duration::from_secs(expiry.unsigned_abs());
        let tls_client = listener
            .tls_client(listener.retained_ca.issue_with(&["ada"], |params| params.not_after = expiry.into()));
        try_upgrade(tls_client.connect(listener.sidecar.address(), "app.test").await.ok()?.client, "").await
    })
    .await;
    listener.remove_ca();
    assert!(revoked.is_closed().await);
    let lines = listener.sidecar.output.wait_for_json_lines(1).await;
    assert_eq!((lines.len(), &lines[0]["cause"]), (1, &json!("Revoked")));
    assert_echoes(&mut allowed).await;
}

#[tokio::test]
async fn removed_ca_cannot_resume_session() {
    let listener = MtlsListener::start().await;
    let config = Arc::new(listener.tls_client(listener.removed_ca.issue(&["bob"])).config());
    let request = async |config: &Arc<ClientConfig>| {
        let socket = TcpStream::connect(listener.sidecar.address()).await?;
        let name = ServerName::try_from("app.test").unwrap();
        let mut stream = TlsConnector::from(Arc::clone(config)).connect(name, socket).await?;
        stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await?;
        stream.read_u8().await.map(|_| stream.get_ref().1.handshake_kind())
    };
    with_step_timeout("a response", request(&config)).await.unwrap();
    assert_eq!(
        with_step_timeout("a response", request(&config)).await.unwrap(),
        Some(HandshakeKind::Resumed)
    );
    listener.remove_ca();
    with_step_timeout("a rejection", request(&config)).await.unwrap_err();
}

#[tokio::test]
async fn requiring_certificates_closes_anonymous_tunnels() {
    let ca = TestCa::new();
    let volume = SecretVolume::from_cert(&ca.issue(&["app.test"]), &ca);
    let server = |mode| Some(TlsStore::default().server(&volume.listener_mtls(mode), ALPN).unwrap());
    let backend = echo_backend().await;
    let mut sidecar = TestSidecar::start(&[backend.address]).await;
    let mut plain = upgrade(sidecar.client().await, "").await;
    sidecar.update_tls(server(ClientCaMode::Optional));
    let tls_conn = TlsTestClient::trusting(&ca.pem).connect(sidecar.address(), "app.test").await.unwrap();
    let mut anonymous = upgrade(tls_conn.client, "").await;
    sidecar.update_tls(server(ClientCaMode::Required));
    assert!(plain.is_closed().await && anonymous.is_closed().await);
}

#[tokio::test]
async fn removed_api_key_aborts_only_its_requests() {
    let keys = temp_file(&format!("{ADA_KEY_ENTRY}{BOB_KEY_ENTRY}"));
    let backend = echo_backend().await;
    let config = json!({"authentication": {"apiKeys": {"file": keys.to_str()}}, "accessLog": {}});
    let sidecar = TestSidecar::start_configured(config, BackendProtocol::Http1, &[backend.address]).await;
    let mut ada = upgrade(sidecar.client().await, ADA_KEY_HEADER).await;
    let mut bob = upgrade(sidecar.client().await, BOB_KEY_HEADER).await;
    let mut polling = sidecar.client().await;
    polling.send(format!("GET /poll HTTP/1.1\r\nHost: a\r\n{BOB_KEY_HEADER}\r\n")).await;
    wait_until("the long poll", || backend.requests().len() == 3).await;
    fs::write(&keys, ADA_KEY_ENTRY).unwrap();
    assert!(bob.is_closed().await);
    assert_eq!(polling.receive().await.unwrap().status(), 403);
    assert!(sidecar.output.wait_for_json_lines(2).await.iter().all(|line| line["cause"] == "Revoked"));
    assert_echoes(&mut ada).await;
}

#[tokio::test]
async fn enabling_authentication_resets_only_anonymous_stream() {
    let backend = H2Backend::start(|mut incoming| async move {
        let mut response = incoming.respond.send_response(grpc::response(), false).unwrap();
        if collect_body(incoming.body).await.is_ok() {
            response.send_trailers(grpc::trailers(0)).unwrap();
        }
    })
    .await;
    let mut sidecar =
        TestSidecar::start_configured(json!({}), BackendProtocol::Http2, &[backend.address]).await;
    let client = H2Client::connect(sidecar.address()).await;
    let open = async |key: Option<&str>| {
        let mut request = grpc::request("/Watch");
        if let Some(key) = key {
            request.headers_mut().insert("x-api-key", key.parse().unwrap());
        }
        let (response, upload) = client.open_stream(request).await;
        (with_step_timeout("a response", response).await.unwrap().into_body(), upload)
    };
    let (anonymous, _upload) = open(None).await;
    let (allowed, mut upload) = open(Some("0123456789abcdef")).await;
    let keys = temp_file(ADA_KEY_ENTRY);
    sidecar.replace_config(json!({"authentication": {"apiKeys": {"file": keys.to_str()}}}));
    assert_eq!(
        with_step_timeout("a reset", collect_body(anonymous)).await.unwrap_err().reason(),
        Some(h2::Reason::CANCEL)
    );
    upload.send_data("".into(), true).unwrap();
    assert_eq!(
        with_step_timeout("the trailers", collect_body(allowed)).await.unwrap().1,
        Some(grpc::trailers(0))
    );
}

#[tokio::test]
async fn changed_password_closes_only_its_tunnel() {
    let line = |name: &str, password: &str| format!("{name}:{}\n", bcrypt::hash(password, 4).unwrap());
    let basic = |pair: &str| format!("Authorization: Basic {}\r\n", BASE64.encode(pair));
    let passwords = temp_file(&(line("ada", "one") + &line("bob", "two")));
    let backend = echo_backend().await;
    let config = json!({"authentication": {"basic": {"file": passwords.to_str()}}});
    let sidecar = TestSidecar::start_configured(config, BackendProtocol::Http1, &[backend.address]).await;
    let mut ada = upgrade(sidecar.client().await, &basic("ada:one")).await;
    let mut bob = upgrade(sidecar.client().await, &basic("bob:two")).await;
    // The unchanged password gets a new salt.
    fs::write(&passwords, line("ada", "one") + &line("bob", "three")).unwrap();
    assert!(bob.is_closed().await);
    assert_echoes(&mut ada).await;
}

#[tokio::test]
async fn removed_signing_key_spares_expired_token() {
    let retained = JwtSigningKey::es256();
    let removed = JwtSigningKey::es256();
    let keys = jwt::jwks_file(&[retained.jwk("kept"), removed.jwk("removed")]).into_temp_path();
    let backend = echo_backend().await;
    let sidecar =
        jwt::start_with_jwt(json!({"file": keys.to_str()}), json!({"leeway": "0s"}), &backend).await;
    let mut allowed = upgrade(sidecar.client().await, &bearer_header(&retained, "kept", json!({}))).await;
    let mut expired = open_and_wait_for_expiry(async |expiry| {
        try_upgrade(sidecar.client().await, &bearer_header(&removed, "removed", json!({"exp": expiry}))).await
    })
    .await;
    let mut revoked = upgrade(sidecar.client().await, &bearer_header(&removed, "removed", json!({}))).await;
    fs::write(&keys, jwks_document(&[retained.jwk("kept")])).unwrap();
    assert!(revoked.is_closed().await);
    assert_echoes(&mut allowed).await;
    assert_echoes(&mut expired).await;
}

#[tokio::test]
async fn new_settings_apply_to_expired_tokens() {
    let key = JwtSigningKey::es256();
    let keys = jwt::jwks_file(&[key.jwk("a")]).into_temp_path();
    let backend = echo_backend().await;
    let mut sidecar =
        jwt::start_with_jwt(json!({"file": keys.to_str()}), json!({"leeway": "0s"}), &backend).await;
    let (mut allowed, mut wrong_audience, mut wrong_name) = open_and_wait_for_expiry(async |expiry| {
        let open = async |name: &str, audience: &str| {
            let token = bearer_header(&key, "a", json!({"exp": expiry, "sub": name, "aud": audience}));
            try_upgrade(sidecar.client().await, &token).await
        };
        Some((open("ada", "app").await?, open("ada", "other").await?, open("bob", "app").await?))
    })
    .await;
    let settings = |issuer: &str| {
        let jwt = json!({"issuer": issuer, "audiences": ["app"], "jwks": {"file": keys.to_str()}});
        json!({"authentication": {"jwt": jwt, "allow": [{"names": ["ada"]}]}})
    };
    sidecar.replace_config(settings("https://issuer.test"));
    assert!(wrong_audience.is_closed().await && wrong_name.is_closed().await);
    assert_echoes(&mut allowed).await;
    sidecar.replace_config(settings("https://other.test"));
    assert!(allowed.is_closed().await);
}

#[tokio::test]
async fn revoked_inflight_request_can_finish() {
    let release = Arc::new(Notify::new());
    let released = Arc::clone(&release);
    let backend = MockBackend::start(move |mut conn| {
        let released = Arc::clone(&released);
        async move {
            while let Some(request) = conn.read_request().await {
                if request.start_line.contains("/slow") {
                    released.notified().await;
                }
                conn.send("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await;
            }
        }
    })
    .await;
    let keys = temp_file(&format!("{ADA_KEY_ENTRY}{BOB_KEY_ENTRY}"));
    let config_allowing = |name: &str| json!({"authentication": {"apiKeys": {"file": keys.to_str()}, "allow": [{"names": [name]}]}});
    let mut sidecar =
        TestSidecar::start_configured(config_allowing("bob"), BackendProtocol::Http1, &[backend.address])
            .await;
    let mut client = sidecar.client().await;
    let mut probe = sidecar.client().await;
    client.send(format!("GET /slow HTTP/1.1\r\nHost: a\r\n{BOB_KEY_HEADER}\r\n")).await;
    wait_until("the request", || backend.requests().len() == 1).await;
    sidecar.replace_config(config_allowing("ada"));
    with_step_timeout("the new rule", async {
        while jwt::status_with_headers(&mut probe, ADA_KEY_HEADER).await != 200 {}
    })
    .await;
    release.notify_one();
    assert_eq!(client.receive().await.unwrap().status(), 200);
    with_step_timeout("a rejection", async {
        while jwt::status_with_headers(&mut client, BOB_KEY_HEADER).await != 403 {}
    })
    .await;
}

#[tokio::test]
async fn logs_bytes_of_revoked_requests() {
    let backend = MockBackend::start(|mut conn| async move {
        let Some(request) = conn.read_request().await else { return };
        if request.header("upgrade").is_some() {
            conn.send(
                "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
            )
            .await;
        } else {
            conn.send("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nab").await;
        }
        let _ = copy(&mut conn.reader, &mut conn.writer).await;
    })
    .await;
    let keys = temp_file(BOB_KEY_ENTRY);
    let config = json!({"authentication": {"apiKeys": {"file": keys.to_str()}}, "accessLog": {}});
    let sidecar = TestSidecar::start_configured(config, BackendProtocol::Http1, &[backend.address]).await;
    let mut tunnel = upgrade(sidecar.client().await, BOB_KEY_HEADER).await;
    assert_echoes(&mut tunnel).await;
    let mut download = sidecar.client().await;
    download.send(format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n{BOB_KEY_HEADER}\r\nab")).await;
    assert_eq!(download.receive_head().await.status(), 200);
    with_step_timeout("the start of the body", download.reader.read_u16()).await.unwrap();
    fs::write(&keys, ADA_KEY_ENTRY).unwrap();
    for line in sidecar.output.wait_for_json_lines(2).await {
        assert_eq!(
            [&line["cause"], &line["receivedBytes"], &line["sentBytes"]],
            [&json!("Revoked"), &json!(2), &json!(2)]
        );
    }
}

#[tokio::test]
async fn external_auth_rechecked_only_on_config_change() {
    let service = MockBackend::named("yes").await;
    let denying_service = MockBackend::returning("HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n").await;
    let keys = temp_file(BOB_KEY_ENTRY);
    let config_for = |service: &MockBackend| {
        let external = json!({"url": format!("http://{}/", service.address)});
        json!({"authentication": {"apiKeys": {"file": keys.to_str()}, "external": external}})
    };
    let backend = echo_backend().await;
    let mut sidecar =
        TestSidecar::start_configured(config_for(&service), BackendProtocol::Http1, &[backend.address]).await;
    let mut tunnel = upgrade(sidecar.client().await, "").await;
    let mut probe = upgrade(sidecar.client().await, BOB_KEY_HEADER).await;
    fs::write(&keys, ADA_KEY_ENTRY).unwrap();
    assert!(probe.is_closed().await);
    assert_echoes(&mut tunnel).await;
    assert_eq!(service.requests().len(), 1);
    sidecar.replace_config(config_for(&denying_service));
    assert!(tunnel.is_closed().await);
}

#[tokio::test]
async fn rechecks_refreshed_session() {
    let allow = |groups: &[&str]| json!([{"claims": [{"claim": "groups", "values": groups}]}]);
    let mut fixture =
        OidcFixture::start(json!({"refresh": "0s"}), json!({"allow": allow(&["math", "art"])})).await;
    let backend = echo_backend().await;
    fixture.sidecar.sites[0].set_backends(&[backend.address]);
    fixture.sidecar.wait_ready().await;
    let open = async |at_login: &str, at_refresh: &str| {
        fixture.provider.update_state(|state| state.claims["groups"] = json!([at_login]));
        let cookie = format!(
            "Cookie: _oauth2_proxy={}\r\n",
            fixture.logged_in_browser().await.cookies["_oauth2_proxy"]
        );
        fixture.provider.update_state(|state| state.claims["groups"] = json!([at_refresh]));
        upgrade(fixture.sidecar.client().await, &cookie).await
    };
    let mut allowed = open("art", "math").await;
    let mut revoked = open("math", "art").await;
    fixture.sidecar.reconfigure(|config| {
        config.authentication.as_mut().unwrap().allow = serde_json::from_value(allow(&["math"])).unwrap();
    });
    assert!(revoked.is_closed().await);
    assert_echoes(&mut allowed).await;
}

#[tokio::test]
async fn recheck_ignores_cookie_unused_for_authentication() {
    let service = MockBackend::named("yes").await;
    let keys = temp_file(BOB_KEY_ENTRY);
    let mut fixture =
        OidcFixture::start(json!({"refresh": "0s"}), json!({"apiKeys": {"file": keys.to_str()}})).await;
    let backend = echo_backend().await;
    fixture.sidecar.sites[0].set_backends(&[backend.address]);
    fixture.sidecar.wait_ready().await;
    let cookie =
        format!("Cookie: _oauth2_proxy={}\r\n", fixture.logged_in_browser().await.cookies["_oauth2_proxy"]);
    // The issuer ends the session, so the external service decides.
    fixture.provider.update_state(|state| state.allow_refresh = false);
    let external = json!({"url": format!("http://{}/", service.address)});
    fixture.sidecar.reconfigure(|config| {
        let settings = config.authentication.as_mut().unwrap();
        settings.external = serde_json::from_value(external).unwrap();
        settings.allow = serde_json::from_value(json!([{"names": ["bob"]}])).unwrap();
    });
    let mut tunnel = with_step_timeout("the external service", async {
        loop {
            if let Some(tunnel) = try_upgrade(fixture.sidecar.client().await, &cookie).await {
                break tunnel;
            }
        }
    })
    .await;
    let mut probe = upgrade(fixture.sidecar.client().await, BOB_KEY_HEADER).await;
    fs::write(&keys, ADA_KEY_ENTRY).unwrap();
    assert!(probe.is_closed().await);
    assert_echoes(&mut tunnel).await;
}

#[tokio::test]
async fn removed_group_closes_only_its_tunnel() {
    let allow = |groups: &[&str]| json!([{"claims": [{"claim": "groups", "values": groups}]}]);
    let mut fixture = OidcFixture::start(json!({}), json!({"allow": allow(&["math", "art"])})).await;
    let backend = echo_backend().await;
    fixture.sidecar.sites[0].set_backends(&[backend.address]);
    fixture.sidecar.wait_ready().await;
    let open = async |group: &str| {
        fixture.provider.update_state(|state| state.claims["groups"] = json!([group]));
        let cookie = format!(
            "Cookie: _oauth2_proxy={}\r\n",
            fixture.logged_in_browser().await.cookies["_oauth2_proxy"]
        );
        upgrade(fixture.sidecar.client().await, &cookie).await
    };
    let mut allowed = open("math").await;
    let mut revoked = open("art").await;
    fixture.sidecar.reconfigure(|config| {
        config.authentication.as_mut().unwrap().allow = serde_json::from_value(allow(&["math"])).unwrap();
    });
    assert!(revoked.is_closed().await);
    assert_echoes(&mut allowed).await;
}
