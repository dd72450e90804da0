//! Pebble, the Let's Encrypt ACME test server, and a DNS server that resolves every name to this machine.

use std::{
    fs,
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
};

use anyhow::{Context, Result, ensure};
use rustls::{
    ClientConnection, RootCertStore, ServerConnection, StreamOwned,
    pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, pem::PemObject},
};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{Process, STEP_TIMEOUT, free_port, retry_with_timeout, tool_path_from_script};

pub(crate) struct Pebble {
    /// Port on which Pebble validates HTTP-01 challenges.
    pub(crate) http_port: u16,
    pub(crate) tls_port: u16,
    acme_port: u16,
    management_address: SocketAddr,
    dns_management_address: SocketAddr,
    /// The certificate of Pebble's own HTTPS endpoints.
    certificate: CertificateDer<'static>,
    directory: TempDir,
    _processes: [Process; 2],
}

impl Pebble {
    /// Starts Pebble, configured to reject some valid nonces at random and to reuse only half of the
    /// authorizations. `settings` is merged into its config.
    pub(crate) fn start(settings: &Value) -> Result<Self> {
        let programs = tool_path_from_script("hack/tool", &["pebble"])?;
        let directory = tempfile::tempdir()?;
        let path = |name: &str| directory.path().join(name);
        let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
        fs::write(path("ca.pem"), certified.cert.pem())?;
        fs::write(path("key.pem"), certified.signing_key.serialize_pem())?;
        let [http_port, tls_port, port, management, dns, dns_management] =
            std::array::from_fn(|_| free_port());
        let local = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let mut pebble = json!({
            "listenAddress": local(port), "managementListenAddress": local(management),
            "certificate": path("ca.pem"), "privateKey": path("key.pem"),
            "httpPort": http_port, "tlsPort": tls_port,
            "retryAfter": {"authz": 1, "order": 1}, "keyAlgorithm": "ecdsa",
        });
        for (name, value) in settings.as_object().into_iter().flatten() {
            pebble[name] = value.clone();
        }
        fs::write(path("pebble.json"), json!({"pebble": pebble}).to_string())?;
        let resolver = Process::start("KILL", &path("dns.log"), |command| {
            let disable_flags =
                ["-http01", "", "-https01", "", "-tlsalpn01", "", "-doh", "", "-defaultIPv6", ""];
            command.arg(programs.join("pebble-challtestsrv")).args(disable_flags).args([
                "-dnsserver",
                &local(dns).to_string(),
                "-management",
                &local(dns_management).to_string(),
            ])
        })?;
        let server = Process::start("KILL", &path("log"), |command| {
            command
                .arg(programs.join("pebble"))
                .args(["-strict", "-dnsserver", &local(dns).to_string(), "-config"])
                .arg(path("pebble.json"))
                .envs([
                    ("PEBBLE_WFE_NONCEREJECT", "15"),
                    ("PEBBLE_AUTHZREUSE", "50"),
                    ("PEBBLE_VA_NOSLEEP", "1"),
                ])
        })?;
        let instance = Self {
            http_port,
            tls_port,
            acme_port: port,
            management_address: local(management),
            dns_management_address: local(dns_management),
            certificate: certified.cert.der().clone(),
            directory,
            _processes: [resolver, server],
        };
        retry_with_timeout(STEP_TIMEOUT, "Pebble and its DNS server are ready", || {
            for port in [port, dns, dns_management] {
                TcpStream::connect(local(port))?;
            }
            instance.root_certificate().map(Some)
        })?;
        Ok(instance)
    }

    /// Returns the listener's ACME settings that point `field` at this server.
    pub(crate) fn acme_settings(&self, field: &str) -> String {
        format!(
            "{field}: \"https://localhost:{}/dir\", caFile: {}",
            self.acme_port,
            self.path("ca.pem").display()
        )
    }

    /// Makes `host` resolve to `address`.
    pub(crate) fn add_a_record(&self, host: &str, address: &str) -> Result<()> {
        let mut stream = TcpStream::connect(self.dns_management_address)?;
        let body = json!({"host": host, "addresses": [address]}).to_string();
        let response = exchange(&mut stream, "POST /add-a", &body)?;
        ensure!(response.starts_with("HTTP/1.1 200"), "{response}");
        Ok(())
    }

    /// Requests immediate renewal by moving the certificate's ARI renewal window into the past.
    pub(crate) fn request_renewal(&self, certificate: &CertificateDer<'_>) -> Result<()> {
        let pem = pem(certificate);
        let window = json!({"start": "2026-01-01T00:00:00Z", "end": "2026-01-02T00:00:00Z"});
        let renewal_info = json!({"suggestedWindow": window}).to_string();
        let body = json!({"Certificate": pem, "ARIResponse": renewal_info}).to_string();
        let response = self.management_request("POST /set-renewal-info/", &body)?;
        ensure!(response.starts_with("HTTP/1.1 200"), "{response}");
        Ok(())
    }

    /// Counts the Pebble log lines that contain `text`.
    pub(crate) fn count_log_lines(&self, text: &str) -> usize {
        let log = fs::read_to_string(self.path("log")).unwrap_or_default();
        log.lines().filter(|line| line.contains(text)).count()
    }

    /// Returns the certificate that `listener` serves for `host`, verified against Pebble's root.
    pub(crate) fn served_certificate(
        &self,
        listener: SocketAddr,
        host: &str,
    ) -> Result<CertificateDer<'static>> {
        let mut stream = connect(listener, host, self.root_certificate()?)?;
        exchange(&mut stream, "GET /live", "")?;
        let leaf = stream.conn.peer_certificates().and_then(<[_]>::first);
        Ok(leaf.context("the listener presented no certificate")?.clone().into_owned())
    }

    /// Writes Pebble's root certificate to a file and returns its path.
    pub(crate) fn root_file(&self) -> Result<PathBuf> {
        let path = self.path("root.pem");
        fs::write(&path, pem(&self.root_certificate()?))?;
        Ok(path)
    }

    fn root_certificate(&self) -> Result<CertificateDer<'static>> {
        let response = self.management_request("GET /roots/0", "")?;
        Ok(CertificateDer::from_pem_slice(response.as_bytes())?)
    }

    fn management_request(&self, request: &str, body: &str) -> Result<String> {
        exchange(&mut connect(self.management_address, "localhost", self.certificate.clone())?, request, body)
    }

    fn path(&self, name: &str) -> PathBuf {
        Path::new(self.directory.path()).join(name)
    }
}

/// A fake ACME server whose `Date` header is years in the past. It runs until the test binary exits.
pub(crate) struct SkewedClockServer {
    /// The listener's ACME settings that point at this server.
    pub(crate) settings: String,
    _directory: TempDir,
}

impl SkewedClockServer {
    pub(crate) fn start() -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
        let ca = directory.path().join("ca.pem");
        fs::write(&ca, certified.cert.pem())?;
        let key = PrivatePkcs8KeyDer::from(certified.signing_key.serialize_der()).into();
        let config = testkit::tls::server()
            .with_no_client_auth()
            .with_single_cert(vec![certified.cert.der().clone()], key)?;
        let config = Arc::new(config);
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let settings = format!(
            "directory: \"https://localhost:{}/\", caFile: {}",
            listener.local_addr()?.port(),
            ca.display()
        );
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // Ignore errors, because the client retries.
                let _ = ServerConnection::new(Arc::clone(&config))
                    .map(|tls| respond(StreamOwned::new(tls, stream)));
            }
        });
        Ok(Self { settings, _directory: directory })
    }
}

fn respond(mut stream: StreamOwned<ServerConnection, TcpStream>) -> Result<()> {
    let mut head = [0; 4096];
    ensure!(stream.read(&mut head)? > 0, "the client sent no request");
    let directory = json!({"newNonce": "https://localhost/", "newAccount": "https://localhost/", "newOrder": "https://localhost/"});
    let body = directory.to_string();
    write!(
        stream,
        "HTTP/1.1 200 OK\r\nDate: Mon, 01 Jan 2024 00:00:00 GMT\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len(),
    )?;
    stream.conn.send_close_notify();
    Ok(stream.flush()?)
}

fn connect(
    address: SocketAddr,
    host: &str,
    root: CertificateDer<'static>,
) -> Result<StreamOwned<ClientConnection, TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots.add(root)?;
    let config = testkit::tls::client().with_root_certificates(roots).with_no_client_auth();
    let connection = ClientConnection::new(Arc::new(config), ServerName::try_from(host.to_owned())?)?;
    let stream = TcpStream::connect_timeout(&address, STEP_TIMEOUT)?;
    stream.set_read_timeout(Some(STEP_TIMEOUT))?;
    Ok(StreamOwned::new(connection, stream))
}

/// Sends a request such as `GET /` and returns the full response.
fn exchange(stream: &mut (impl Read + Write), request: &str, body: &str) -> Result<String> {
    let length = body.len();
    write!(
        stream,
        "{request} HTTP/1.1\r\nHost: localhost\r\nUser-Agent: tests\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
    )?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

fn pem(certificate: &CertificateDer<'_>) -> String {
    use base64::{Engine, engine::general_purpose::STANDARD};
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", STANDARD.encode(certificate))
}
