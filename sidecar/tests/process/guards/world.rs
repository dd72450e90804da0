//! The callers, their credentials, and the server behind every listener.

use std::{
    collections::HashSet,
    io::{self, BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    sync::{Arc, LazyLock, Mutex},
    thread,
};

use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use rcgen::{KeyPair, PKCS_ED25519, SigningKey};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, StreamOwned,
    pki_types::{CertificateDer, pem::PemObject},
};
use serde_json::{Value, json};
use testkit::{
    STEP_TIMEOUT,
    ca::{CertKeyPair, TestCa},
};

const PASSWORD: &str = "secret-0123456";
const PASSWORD_HASH: &str = "$2y$04$abcdefghijklmnopqrstuu8iSlB33SCJwuxaY5NaKtBEoOxZz0wMW";
const PRIVATE_BODY: &str = "private";

pub(super) static WORLD: LazyLock<World> = LazyLock::new(World::start);

pub(super) struct World {
    /// The application, the issuer and the authorization service. It speaks both TLS and plaintext.
    pub(super) server: SocketAddr,
    /// The certificate of the server and of all listeners, from the CA of `former`.
    pub(super) certificate: CertKeyPair,
    pub(super) admin: User,
    /// Is allowed until a test revokes its credentials.
    pub(super) former: User,
    /// Has valid credentials, but no rule allows it.
    pub(super) guest: User,
    /// The ports of the listeners whose calls have reached the server in plaintext.
    plaintext_ports: Mutex<HashSet<u16>>,
}

/// A user with a CA and a signing key of its own, so that each kind of file has one entry for it.
pub(super) struct User {
    name: &'static str,
    ca: TestCa,
    certificate: CertKeyPair,
    signing_key: KeyPair,
}

/// A credential that a file lists and a caller presents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Credential {
    ApiKey,
    Password,
    Token,
    Email,
    Certificate,
    /// The server's certificate, whoever calls.
    ServerCertificate,
}

#[derive(Clone, Copy)]
pub(super) struct Call {
    pub(super) user: Option<&'static User>,
    pub(super) method_and_path: &'static str,
    pub(super) body: &'static str,
    pub(super) uses_tls: bool,
}

impl World {
    fn start() -> Self {
        let [admin, former, guest] = ["admin", "former", "guest"].map(User::new);
        let certificate = former.ca.issue(&["127.0.0.1"]);
        let builder = testkit::tls::server();
        let builder = builder.with_no_client_auth();
        let tls = Arc::new(builder.with_single_cert(certificate.chain(), certificate.private_key()).unwrap());
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let server = listener.local_addr().unwrap();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let tls = Arc::clone(&tls);
                thread::spawn(move || WORLD.accept(stream, tls));
            }
        });
        Self { server, certificate, admin, former, guest, plaintext_ports: Mutex::default() }
    }

    pub(super) fn issuer(&self) -> String {
        format!("http://{}", self.server)
    }

    pub(super) fn everyone(&self) -> [&User; 3] {
        [&self.admin, &self.former, &self.guest]
    }

    pub(super) fn saw_plaintext(&self, port: u16) -> bool {
        self.plaintext_ports.lock().unwrap().contains(&port)
    }

    fn accept(&self, stream: TcpStream, tls: Arc<ServerConfig>) -> io::Result<()> {
        const HANDSHAKE_RECORD: u8 = 0x16;
        let mut first = [0];
        stream.peek(&mut first)?;
        if first == [HANDSHAKE_RECORD] {
            self.serve(StreamOwned::new(ServerConnection::new(tls).unwrap(), stream), false)
        } else {
            self.serve(stream, true)
        }
    }

    fn serve(&self, stream: impl Read + Write, is_plaintext: bool) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        let head: Vec<String> =
            (&mut stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let header = |name: &str| {
            head.iter().find_map(|line| Some(line.to_lowercase().strip_prefix(name)?.to_owned()))
        };
        if let Some(port) = header("x-listener: ").filter(|_| is_plaintext) {
            self.plaintext_ports.lock().unwrap().insert(port.parse().unwrap());
        }
        let length = header("content-length: ").map_or(0, |length| length.parse().unwrap());
        stream.read_exact(&mut vec![0; length])?;
        let issuer = self.issuer();
        let (status, body) = match head.first().and_then(|line| line.split(' ').nth(1)).unwrap_or_default() {
            "/authorize" if header("x-api-key: ") == Some(self.admin.api_key()) => (200, String::new()),
            "/authorize" => (403, String::new()),
            "/keys" => (200, Credential::Token.file(&self.everyone())),
            "/.well-known/openid-configuration" => {
                let document = json!({
                    "issuer": issuer, "jwks_uri": format!("{issuer}/keys"),
                    "authorization_endpoint": format!("{issuer}/login"), "token_endpoint": format!("{issuer}/token"),
                });
                (200, document.to_string())
            }
            _ => (200, PRIVATE_BODY.to_owned()),
        };
        let head =
            format!("HTTP/1.1 {status} -\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", body.len());
        stream.get_mut().write_all((head + &body).as_bytes())?;
        stream.get_mut().flush()
    }
}

impl User {
    fn new(name: &'static str) -> Self {
        let ca = TestCa::named(name);
        let signing_key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        Self { name, certificate: ca.issue(&[name]), ca, signing_key }
    }

    fn api_key(&self) -> String {
        format!("{}-0123456789abcdef", self.name)
    }

    fn token(&self) -> String {
        let header = json!({"alg": "EdDSA", "kid": self.name});
        let claims = json!({
            "iss": WORLD.issuer(), "aud": "app", "exp": u32::MAX, "sub": self.name,
            "email": format!("{}@example.com", self.name), "email_verified": true,
        });
        let message = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(self.signing_key.sign(message.as_bytes()).unwrap()))
    }
}

impl Credential {
    /// Returns the contents of a file that lists `users`.
    pub(super) fn file(self, users: &[&User]) -> String {
        let entries = users.iter().map(|user| match self {
            Self::ApiKey => format!("{} {}\n", user.name, user.api_key()),
            Self::Password => format!("{}:{PASSWORD_HASH}\n", user.name),
            Self::Token => {
                let key = URL_SAFE_NO_PAD.encode(user.signing_key.public_key_raw());
                json!({"kty": "OKP", "crv": "Ed25519", "kid": user.name, "x": key}).to_string()
            }
            Self::Email => format!("{}@example.com\n", user.name),
            Self::Certificate | Self::ServerCertificate => user.ca.pem.clone(),
        });
        match self {
            Self::Token => format!("{{\"keys\": [{}]}}", entries.collect::<Vec<_>>().join(",")),
            _ => entries.collect(),
        }
    }

    fn header(self, user: &User) -> String {
        match self {
            Self::Password => {
                format!("Authorization: Basic {}\r\n", STANDARD.encode(format!("{}:{PASSWORD}", user.name)))
            }
            Self::Token | Self::Email => format!("Authorization: Bearer {}\r\n", user.token()),
            _ => format!("X-Api-Key: {}\r\n", user.api_key()),
        }
    }
}

impl Call {
    /// Returns `true` if the application answers.
    pub(super) fn gets_in(&self, port: u16, credential: Credential) -> bool {
        let Ok(socket) = TcpStream::connect((Ipv4Addr::LOCALHOST, port)) else { return false };
        socket.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
        let header = self.user.map(|user| credential.header(user)).unwrap_or_default();
        let request = format!(
            "{} HTTP/1.1\r\nHost: app\r\nConnection: close\r\nX-Listener: {port}\r\n{header}Content-Length: {}\r\n\r\n{}",
            self.method_and_path,
            self.body.len(),
            self.body
        );
        if self.uses_tls {
            let connection = ClientConnection::new(self.tls_config().into(), "127.0.0.1".try_into().unwrap());
            is_answered(StreamOwned::new(connection.unwrap(), socket), &request)
        } else {
            is_answered(socket, &request)
        }
    }

    fn tls_config(&self) -> ClientConfig {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(WORLD.former.ca.pem.as_bytes()).unwrap()).unwrap();
        let builder = testkit::tls::client();
        let builder = builder.with_root_certificates(roots);
        match self.user.map(|user| &user.certificate) {
            Some(pair) => builder.with_client_auth_cert(pair.chain(), pair.private_key()).unwrap(),
            None => builder.with_no_client_auth(),
        }
    }
}

fn is_answered(mut stream: impl Read + Write, request: &str) -> bool {
    let mut response = Vec::new();
    let _ = stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_end(&mut response));
    response.ends_with(PRIVATE_BODY.as_bytes())
}

/// Returns the settings of a listener that forwards to the server.
pub(super) fn open_listener(kind: &str, port: u16) -> Value {
    let backends = json!([{"addresses": [WORLD.server]}]);
    match kind {
        "http" => {
            json!({"name": format!("l{port}"), "port": port, "sites": [{"name": "app", "backends": backends}]})
        }
        _ => json!({"name": format!("l{port}"), "port": port, "backends": backends}),
    }
}
