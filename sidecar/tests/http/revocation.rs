//! Changes of who is allowed apply to open connections and to requests in progress.

use std::{
    fs,
    sync::Arc,
    time::{Duration, SystemTime},
};

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use crds::config::{ClientCaMode, Protocol};
use rustls::{ClientConfig, HandshakeKind, pki_types::ServerName};
use serde_json::json;
use sidecar::{http::ALPN, net::tls::Store};
use tempfile::NamedTempFile;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy},
    net::TcpStream,
};
use tokio_rustls::TlsConnector;

use crate::{
    jwt,
    oidc::Guarded,
    support::{
        Backend, Client, Sidecar, Site, grpc,
        h2::{H2Backend, H2Client, read},
        in_time,
        issuer::{Key, claims, set},
        listener,
        tls::{Authority, Pair, Visitor, Volume},
        until,
    },
};

const ADA: &str = "ada 0123456789abcdef\n";
const BOB: &str = "bob fedcba9876543210\n";
const ADA_KEY: &str = "X-Api-Key: 0123456789abcdef\r\n";
const BOB_KEY: &str = "X-Api-Key: fedcba9876543210\r\n";

/// Starts a backend that echoes after an upgrade, never answers `/poll`, and answers 200 to the rest.
async fn echo_backend() -> Backend {
    Backend::start(|mut visit| async move {
        while let Some(request) = visit.request().await {
            if request.header("upgrade").is_some() {
                visit.send("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n").await;
                let _ = copy(&mut visit.reader, &mut visit.writer).await;
            } else if !request.start.contains("/poll") {
                visit.send("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await;
            }
        }
    })
    .await
}

async fn upgrade(mut client: Client, fields: &str) -> Client {
    client
        .send(format!(
            "GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n{fields}\r\n"
        ))
        .await;
    assert_eq!(client.receive_head().await.status(), 101);
    client
}

/// Asserts that a tunnel still works. A close that raced with the first round trip would fail the second.
async fn assert_echoes(tunnel: &mut Client) {
    for byte in 0..2 {
        tunnel.send([byte]).await;
        assert_eq!(in_time("an echo", tunnel.reader.read_u8()).await.unwrap(), byte);
    }
}

fn file(text: &str) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    fs::write(file.path(), text).unwrap();
    file
}

/// A listener that requires a client certificate of either of two CAs.
struct MutualListener {
    sidecar: Sidecar,
    kept_ca: Authority,
    removed_ca: Authority,
    volume: Volume,
    store: Store,
    _backend: Backend,
}

impl MutualListener {
    async fn start() -> Self {
        let kept_ca = Authority::named("kept");
        let removed_ca = Authority::named("removed");
        let Pair { certificate, key } = kept_ca.issue(&["app.test"]);
        let both = format!("{}{}", kept_ca.pem, removed_ca.pem);
        let volume = Volume::new(&[("tls.crt", &certificate), ("tls.key", &key), ("ca.crt", &both)]);
        let store = Store::default();
        let server = store.server(&volume.listener_with_clients(ClientCaMode::Required), ALPN).unwrap();
        let backend = echo_backend().await;
        let sites = vec![Site::new("primary", &[backend.address])];
        let sidecar = Sidecar::start_with(listener("test", 0, json!({"accessLog": {}})), Some(server), sites);
        sidecar.ready().await;
        Self { sidecar, kept_ca, removed_ca, volume, store, _backend: backend }
    }

    fn visitor(&self, certificate: Pair) -> Visitor {
        Visitor { certificate: Some(certificate), ..Visitor::trusting(&self.kept_ca.pem) }
    }

    async fn client(&self, certificate: Pair) -> Client {
        self.visitor(certificate).connect(self.sidecar.address(), "app.test").await.unwrap().client
    }

    /// Removes one CA, and renews the server's certificate at the same time.
    fn remove_ca(&self) {
        self.volume.rotate(&self.kept_ca.issue(&["app.test"]), &self.kept_ca);
        self.store.refresh();
        self.store.refresh();
    }
}

#[tokio::test]
async fn removed_ca_drains_busy_connection() {
    let listener = MutualListener::start().await;
    let mut client = listener.client(listener.removed_ca.issue(&["bob"])).await;
    assert_eq!(client.get("/").await.status(), 200);
    listener.remove_ca();
    in_time("Connection: close", async {
        while client.get("/").await.header("connection") != Some("close") {}
    })
    .await;
    assert!(client.is_closed().await);
}

#[tokio::test]
async fn removed_ca_sends_goaway() {
    let listener = MutualListener::start().await;
    let visitor = listener.visitor(listener.removed_ca.issue(&["bob"]));
    let client =
        H2Client::over(visitor.handshake(listener.sidecar.address(), "app.test").await.unwrap()).await;
    assert_eq!(client.get("/").await.status(), 200);
    listener.remove_ca();
    client.ended().await.unwrap();
}

#[tokio::test]
async fn removed_ca_closes_only_its_tunnels() {
    let listener = MutualListener::start().await;
    let mut revoked = upgrade(listener.client(listener.removed_ca.issue(&["bob"])).await, "").await;
    // This certificate is expired by the time the connection is verified again.
    let expiry = SystemTime::now() + Duration::from_secs(5);
    let short_lived = listener.kept_ca.issue_as(&["ada"], |params| params.not_after = expiry.into());
    let mut allowed = upgrade(listener.client(short_lived).await, "").await;
    until("the expiry", || SystemTime::now() > expiry + Duration::from_secs(1)).await;
    listener.remove_ca();
    assert!(revoked.is_closed().await);
    let lines = listener.sidecar.output.objects(1).await;
    assert_eq!((lines.len(), &lines[0]["cause"]), (1, &json!("Revoked")));
    assert_echoes(&mut allowed).await;
}

#[tokio::test]
async fn removed_ca_cannot_resume_session() {
    let listener = MutualListener::start().await;
    let config = Arc::new(listener.visitor(listener.removed_ca.issue(&["bob"])).config());
    let request = async |config: &Arc<ClientConfig>| {
        let socket = TcpStream::connect(listener.sidecar.address()).await?;
        let name = ServerName::try_from("app.test").unwrap();
        let mut stream = TlsConnector::from(Arc::clone(config)).connect(name, socket).await?;
        stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await?;
        stream.read_u8().await.map(|_| stream.get_ref().1.handshake_kind())
    };
    in_time("a response", request(&config)).await.unwrap();
    assert_eq!(in_time("a response", request(&config)).await.unwrap(), Some(HandshakeKind::Resumed));
    listener.remove_ca();
    in_time("a rejection", request(&config)).await.unwrap_err();
}

#[tokio::test]
async fn requiring_certificates_closes_anonymous_tunnels() {
    let authority = Authority::new();
    let volume = Volume::of(&authority.issue(&["app.test"]), &authority);
    let server = |mode| Some(Store::default().server(&volume.listener_with_clients(mode), ALPN).unwrap());
    let backend = echo_backend().await;
    let mut sidecar = Sidecar::start(&[backend.address]).await;
    let mut plain = upgrade(sidecar.client().await, "").await;
    sidecar.update_tls(server(ClientCaMode::Optional));
    let secure = Visitor::trusting(&authority.pem).connect(sidecar.address(), "app.test").await.unwrap();
    let mut anonymous = upgrade(secure.client, "").await;
    sidecar.update_tls(server(ClientCaMode::Required));
    assert!(plain.is_closed().await && anonymous.is_closed().await);
}

#[tokio::test]
async fn removed_key_ends_only_its_requests() {
    let keys = file(&format!("{ADA}{BOB}"));
    let backend = echo_backend().await;
    let fields = json!({"authentication": {"apiKeys": {"file": keys.path()}}, "accessLog": {}});
    let sidecar = Sidecar::configured(fields, Protocol::Http1, &[backend.address]).await;
    let mut ada = upgrade(sidecar.client().await, ADA_KEY).await;
    let mut bob = upgrade(sidecar.client().await, BOB_KEY).await;
    let mut polling = sidecar.client().await;
    polling.send(format!("GET /poll HTTP/1.1\r\nHost: a\r\n{BOB_KEY}\r\n")).await;
    until("the long poll", || backend.requests().len() == 3).await;
    fs::write(keys.path(), ADA).unwrap();
    assert!(bob.is_closed().await);
    assert_eq!(polling.receive().await.unwrap().status(), 403);
    assert!(sidecar.output.objects(2).await.iter().all(|line| line["cause"] == "Revoked"));
    assert_echoes(&mut ada).await;
}

#[tokio::test]
async fn enabling_authentication_resets_only_anonymous_stream() {
    let backend = H2Backend::start(|mut visit| async move {
        let mut response = visit.respond.send_response(grpc::response(), false).unwrap();
        if read(visit.body).await.is_ok() {
            response.send_trailers(grpc::trailers(0)).unwrap();
        }
    })
    .await;
    let mut sidecar = Sidecar::configured(json!({}), Protocol::Http2, &[backend.address]).await;
    let client = H2Client::connect(sidecar.address()).await;
    let open = async |key: Option<&str>| {
        let mut request = grpc::request("/Watch");
        if let Some(key) = key {
            request.headers_mut().insert("x-api-key", key.parse().unwrap());
        }
        let (response, upload) = client.open(request).await;
        (in_time("a response", response).await.unwrap().into_body(), upload)
    };
    let (anonymous, _upload) = open(None).await;
    let (allowed, mut upload) = open(Some("0123456789abcdef")).await;
    let keys = file(ADA);
    sidecar.take(json!({"authentication": {"apiKeys": {"file": keys.path()}}}));
    assert_eq!(in_time("a reset", read(anonymous)).await.unwrap_err().reason(), Some(h2::Reason::CANCEL));
    upload.send_data("".into(), true).unwrap();
    assert_eq!(in_time("the trailers", read(allowed)).await.unwrap().1, Some(grpc::trailers(0)));
}

#[tokio::test]
async fn changed_password_closes_only_its_tunnel() {
    let line = |name: &str, password: &str| format!("{name}:{}\n", bcrypt::hash(password, 4).unwrap());
    let basic = |pair: &str| format!("Authorization: Basic {}\r\n", BASE64.encode(pair));
    let passwords = file(&(line("ada", "one") + &line("bob", "two")));
    let backend = echo_backend().await;
    let fields = json!({"authentication": {"basic": {"file": passwords.path()}}});
    let sidecar = Sidecar::configured(fields, Protocol::Http1, &[backend.address]).await;
    let mut ada = upgrade(sidecar.client().await, &basic("ada:one")).await;
    let mut bob = upgrade(sidecar.client().await, &basic("bob:two")).await;
    // The unchanged password gets a new salt.
    fs::write(passwords.path(), line("ada", "one") + &line("bob", "three")).unwrap();
    assert!(bob.is_closed().await);
    assert_echoes(&mut ada).await;
}

#[tokio::test]
async fn removed_signing_key_spares_expired_token() {
    let kept = Key::es256();
    let removed = Key::es256();
    let keys = jwt::file(&[kept.jwk("kept"), removed.jwk("removed")]);
    let backend = echo_backend().await;
    let sidecar = jwt::guarded(json!({"file": keys.path()}), json!({"leeway": "0s"}), &backend).await;
    let expiry = jwt::now() + 5;
    let bearer = |key: &Key, id: &str| {
        format!("Authorization: Bearer {}\r\n", key.token(id, &claims(json!({"exp": expiry}))))
    };
    let mut allowed = upgrade(sidecar.client().await, &bearer(&kept, "kept")).await;
    let mut revoked = upgrade(sidecar.client().await, &bearer(&removed, "removed")).await;
    until("the expiry", || jwt::now() > expiry).await;
    fs::write(keys.path(), set(&[kept.jwk("kept")])).unwrap();
    assert!(revoked.is_closed().await);
    assert_echoes(&mut allowed).await;
}

#[tokio::test]
async fn removed_group_closes_only_its_tunnel() {
    let allow = |groups: &[&str]| json!([{"claims": [{"claim": "groups", "values": groups}]}]);
    let mut guarded = Guarded::start(json!({}), json!({"allow": allow(&["math", "art"])})).await;
    let backend = echo_backend().await;
    guarded.sidecar.sites[0].set(&[backend.address]);
    guarded.sidecar.ready().await;
    let open = async |group: &str| {
        guarded.provider.change(|books| books.claims["groups"] = json!([group]));
        let cookie =
            format!("Cookie: _oauth2_proxy={}\r\n", guarded.logged_in().await.cookies["_oauth2_proxy"]);
        upgrade(guarded.sidecar.client().await, &cookie).await
    };
    let mut allowed = open("math").await;
    let mut revoked = open("art").await;
    guarded.sidecar.reconfigure(|config| {
        config.authentication.as_mut().unwrap().allow = serde_json::from_value(allow(&["math"])).unwrap();
    });
    assert!(revoked.is_closed().await);
    assert_echoes(&mut allowed).await;
}
