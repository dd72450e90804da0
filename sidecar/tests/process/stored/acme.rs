//! The ACME state directory.

use std::{
    fs,
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex},
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::{Request, Response};
use rustls::{
    RootCertStore, SignatureScheme,
    pki_types::{CertificateDer, pem::PemObject},
};
use serde_json::{Value, json};
use sidecar_base::watched_file::sha256_digest;
use testkit::{Sidecar, ca::TestCa, program::Backend, retry, with_step_timeout};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{copy_fixture, fixture_path, read_fixture, read_tree, serve_connection, write_file};

/// The CA that the stored state names. The test replaces it, because its own CA has another port.
const STORED_CA: &str = "https://127.0.0.1:37919";
const STORED_HOST: &str = "shop.test";
const NEW_HOST: &str = "new.test";

#[tokio::test(flavor = "multi_thread")]
async fn certificate_and_account_are_reused() {
    let ca = MockCa::start().await;
    let state = copy_fixture("fe2a9d1/acme");
    replace_ca(state.path(), &ca.url);
    let ca_file = write_file(state.path(), "mock-ca.crt", &ca.root);
    let backend = Backend::start("shop");
    let config = |port: u16, hosts: &[&str]| {
        let acme = json!({
            "hosts": hosts, "email": "ann@example.com", "directory": format!("{}/directory", ca.url),
            "challenge": "TlsAlpn01", "stateDirectory": state.path(), "caFile": ca_file,
        });
        let sites = json!([{"name": "main", "backends": [{"addresses": [backend.address]}]}]);
        json!({"http": [{"name": "shop", "port": port, "tls": {"acme": acme}, "sites": sites}]}).to_string()
    };
    let sidecar = Sidecar::with_config(|port| config(port, &[STORED_HOST]));
    let stored =
        CertificateDer::pem_file_iter(fixture_path("fe2a9d1/acme/certificates/shop.test.pem")).unwrap();
    let stored: Vec<_> = stored.map(Result::unwrap).collect();
    let served = with_step_timeout("the handshake", fetch_chain(sidecar.address, &stored[1])).await;
    assert_eq!(served, stored);
    // The sidecar saves the history before it asks. If another CA had issued the certificate, it would order one.
    retry("the query for the renewal time", || ca.requests_to("/renewal-info/").pop());
    let history = fs::read(state.path().join("certificates/shop.test.json")).unwrap();
    let history: Value = serde_json::from_slice(&history).unwrap();
    let directory = format!("{}/directory", ca.url);
    assert_eq!(history["issuer"], directory);
    assert_eq!(history["authorities"][&directory]["issued"], 1_577_836_804);
    assert_eq!(history["renewal"]["earliest"], 1_577_858_404);
    assert_eq!(history["renewal"]["window"], json!([5_364_662_400_i64, 5_364_748_800_i64]));

    // Only an order uses the account.
    sidecar.write_config(&config(sidecar.address.port(), &[STORED_HOST, NEW_HOST]));
    retry("the order", || ca.requests_to("/new-order").pop());
    assert_eq!(ca.requests_to("/new-account"), Vec::<Bytes>::new());
    for order in ca.requests_to("/new-order") {
        let (header, payload) = verify_signature(&order);
        assert_eq!(header["kid"], format!("{}/account/1", ca.url));
        assert_eq!(payload["identifiers"], json!([{"type": "dns", "value": NEW_HOST}]));
    }
}

/// Replaces the CA's URL in the files, and in the name of the account's file.
fn replace_ca(state: &Path, url: &str) {
    for (name, content) in read_tree(state) {
        write_file(state, &name, &String::from_utf8(content).unwrap().replace(STORED_CA, url));
    }
    let account_file = |url: &str| {
        let hash = hex::encode(&sha256_digest(format!("{url}/directory").as_bytes())[..4]);
        state.join(format!("accounts/127.0.0.1-{hash}.json"))
    };
    fs::rename(account_file(STORED_CA), account_file(url)).unwrap();
}

async fn fetch_chain(address: SocketAddr, root: &CertificateDer<'static>) -> Vec<CertificateDer<'static>> {
    let mut roots = RootCertStore::empty();
    roots.add(root.clone()).unwrap();
    let config = testkit::tls::client().with_root_certificates(roots).with_no_client_auth();
    let stream = TcpStream::connect(address).await.unwrap();
    let stream =
        TlsConnector::from(Arc::new(config)).connect(STORED_HOST.try_into().unwrap(), stream).await.unwrap();
    stream.get_ref().1.peer_certificates().unwrap().to_vec()
}

/// Checks a JWS against the public key that the account was registered with, and returns its header and payload.
fn verify_signature(jws: &[u8]) -> (Value, Value) {
    let jws: Value = serde_json::from_slice(jws).unwrap();
    let text = |part: &str| jws[part].as_str().unwrap();
    let decode = |part: &str| BASE64_URL_SAFE_NO_PAD.decode(text(part)).unwrap();
    let key = hex::decode(read_fixture("fe2a9d1/acme-account-key.hex").trim()).unwrap();
    let message = format!("{}.{}", text("protected"), text("payload"));
    let mut schemes = testkit::tls::provider().signature_verification_algorithms.mapping.iter();
    let (_, algorithms) =
        schemes.find(|(scheme, _)| *scheme == SignatureScheme::ECDSA_NISTP256_SHA256).unwrap();
    let result = algorithms[0].verify_signature(&key, message.as_bytes(), &to_der(&decode("signature")));
    assert!(result.is_ok(), "the order is signed with another key");
    let parse = |part: &str| serde_json::from_slice(&decode(part)).unwrap();
    (parse("protected"), parse("payload"))
}

/// Converts an ECDSA signature from the form in a JWS to the one in TLS, which is a sequence of two integers.
fn to_der(signature: &[u8]) -> Vec<u8> {
    let element = |tag: u8, content: &[u8]| [&[tag, content.len() as u8], content].concat();
    let integers = signature.chunks(32).flat_map(|number| {
        let digits = &number[number.iter().position(|byte| *byte != 0).unwrap()..];
        let sign: &[u8] = if digits[0] >= 0x80 { &[0] } else { &[] };
        element(0x02, &[sign, digits].concat())
    });
    element(0x30, &integers.collect::<Vec<_>>())
}

/// A CA that records all requests, and issues nothing.
struct MockCa {
    url: String,
    root: String,
    requests: Arc<Mutex<Vec<Request<Bytes>>>>,
}

impl MockCa {
    async fn start() -> Self {
        let ca = TestCa::new();
        let pair = ca.issue(&["127.0.0.1"]);
        let config = testkit::tls::server()
            .with_no_client_auth()
            .with_single_cert(pair.chain(), pair.private_key())
            .unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let mock = Self { url: url.clone(), root: ca.pem, requests: Arc::default() };
        let requests = Arc::clone(&mock.requests);
        let respond = move |request: Request<Bytes>| {
            let response = Self::respond(&url, request.uri().path());
            requests.lock().unwrap().push(request);
            response
        };
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                if let Ok(stream) = acceptor.accept(stream).await {
                    tokio::spawn(serve_connection(stream, respond.clone()));
                }
            }
        });
        mock
    }

    fn respond(url: &str, path: &str) -> Response<String> {
        let directory = json!({
            "newNonce": format!("{url}/nonce"), "newAccount": format!("{url}/new-account"),
            "newOrder": format!("{url}/new-order"), "renewalInfo": format!("{url}/renewal-info"),
        });
        let (status, body) = match path {
            "/directory" => (200, directory),
            "/nonce" => (200, json!({})),
            _ => (403, json!({"type": "urn:ietf:params:acme:error:unauthorized", "status": 403})),
        };
        let response = Response::builder().status(status).header("Replay-Nonce", "nonce");
        response.header("Content-Type", "application/json").body(body.to_string()).unwrap()
    }

    /// Returns the bodies of the requests whose path starts with `prefix`.
    fn requests_to(&self, prefix: &str) -> Vec<Bytes> {
        let requests = self.requests.lock().unwrap();
        let matching = requests.iter().filter(|request| request.uri().path().starts_with(prefix));
        matching.map(|request| request.body().clone()).collect()
    }
}
