//! Tests the sidecar's own outbound requests through tinyproxy.
//!
//! Each test has its own network namespace, in which only the proxy can resolve [`PROXIED_HOSTS`].

use std::{
    fs,
    io::{self, BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

use anyhow::Result;
use rustls::{ServerConfig, ServerConnection, StreamOwned, pki_types::PrivatePkcs8KeyDer};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{Process, Sidecar, get, reexec_in_netns, retry, run};

const PROXIED_HOSTS: [&str; 7] = [
    "acme.example.test",
    "keys.example.test",
    "login.example.test",
    "store.example.test",
    "sts.example.test",
    "sts.cn-north-1.amazonaws.com.cn",
    "sts.eu-west-1.amazonaws.com",
];
/// The sidecar can resolve this host, and the proxy cannot.
const DIRECT_HOST: &str = "direct.example.test";

const PASSWORD: &str = "hush-hush";
/// `user:hush-hush` in Base64.
const ENCODED_CREDENTIALS: &str = "dXNlcjpodXNoLWh1c2g";
const PROXY_URL: &str = "http://user:hush-hush@127.0.0.1:3128";

const STS_RESPONSE: &str = "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
    <AccessKeyId>a</AccessKeyId><SecretAccessKey>b</SecretAccessKey><SessionToken>c</SessionToken>\
    <Expiration>2999-01-01T00:00:00Z</Expiration>\
    </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>";

/// The heads of the requests that the mock server received, in lower case.
type Requests = Arc<Mutex<Vec<String>>>;

/// tinyproxy, and a mock of all servers on ports 80 and 443.
struct Network {
    directory: TempDir,
    requests: Requests,
    tls: Arc<ServerConfig>,
    _proxy: Process,
}

impl Network {
    fn start() -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let write = |name: &str, text: &str| {
            let path = directory.path().join(name);
            fs::write(&path, text).map(|()| path.display().to_string())
        };
        let names = PROXIED_HOSTS.into_iter().chain([DIRECT_HOST]).map(str::to_owned);
        let certified = rcgen::generate_simple_self_signed(names.collect::<Vec<_>>())?;
        write("ca.pem", &certified.cert.pem())?;
        write("secret", "0123456789abcdef0123456789abcdef")?;
        let key = PrivatePkcs8KeyDer::from(certified.signing_key.serialize_der()).into();
        let tls = testkit::tls::server()
            .with_no_client_auth()
            .with_single_cert(vec![certified.cert.der().clone()], key)?;

        let hosts = write("hosts", &format!("127.0.0.1 localhost {DIRECT_HOST}\n"))?;
        run("mount", &["--bind", &hosts, "/etc/hosts"])?;
        let hosts = write("proxy-hosts", &format!("127.0.0.1 {}\n", PROXIED_HOSTS.join(" ")))?;
        let config = format!("Listen 127.0.0.1\nPort 3128\nConnectPort 443\nBasicAuth user {PASSWORD}\n");
        let config = write("tinyproxy.conf", &config)?;
        let script = r#"mount --bind "$0" /etc/hosts && exec tinyproxy -d -c "$1""#;
        let proxy = Process::start("KILL", &directory.path().join("proxy.log"), |command| {
            command.args(["unshare", "--mount", "sh", "-c", script, &hosts, &config])
        })?;
        retry("tinyproxy listens", || TcpStream::connect("127.0.0.1:3128").ok());

        let network = Self { directory, requests: Requests::default(), tls: Arc::new(tls), _proxy: proxy };
        let requests = Arc::clone(&network.requests);
        listen(80, move |stream| respond(stream, &requests))?;
        let requests = Arc::clone(&network.requests);
        let tls = Arc::clone(&network.tls);
        listen(443, move |stream| respond(accept_tls(&tls, stream), &requests))?;
        Ok(network)
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    /// Starts a sidecar that trusts the mock's certificate.
    fn start_sidecar(&self, variables: &[(&str, &str)], config: &Value) -> Sidecar {
        let ca = self.path("ca.pem");
        // Empty values hide the settings of the machine that runs the tests.
        let inherited = ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy", "NO_PROXY", "no_proxy"];
        let mut all = inherited.map(|name| (name, "")).to_vec();
        all.extend([("SSL_CERT_FILE", ca.as_str()), ("AWS_EC2_METADATA_DISABLED", "true")]);
        all.extend(variables);
        Sidecar::with_env(&all, |_| config.to_string())
    }

    /// Returns a configuration with `awsCredentials` and these additional settings.
    fn credentials_config(&self, mut settings: Value) -> Value {
        settings["tokenFile"] = self.path("secret").into();
        settings["authorizationFile"] = self.path("authorization").into();
        json!({"awsCredentials": settings})
    }

    /// Returns a configuration that uses STS, a cache store, a JWKS URL and an OIDC issuer.
    fn full_config(&self, scheme: &str) -> Value {
        let secret = self.path("secret");
        let url = |host: &str| format!("{scheme}://{host}.example.test");
        let mut config = self.credentials_config(json!({"sts": url("sts")}));
        let cache = json!({
            "endpoint": url("store"), "bucket": "cache",
            "accessKeyFile": secret, "secretKeyFile": secret, "sealKeyFile": secret,
        });
        let jwt = json!({"issuer": "a", "audiences": ["a"], "jwks": {"url": url("keys")}});
        let oidc = json!({
            "issuer": url("login"), "clientIdFile": secret, "clientSecretFile": secret, "cookieSecretFile": secret,
        });
        config["http"] = json!([
            listener(9001, "cache", &cache),
            listener(9002, "authentication", &json!({"jwt": jwt})),
            listener(9003, "authentication", &json!({"oidc": oidc})),
        ]);
        config
    }

    /// Waits for a request to `host`, and returns its head.
    fn wait_for_request(&self, host: &str) -> String {
        let line = format!("\r\nhost: {host}\r\n");
        retry(&format!("a request to {host}"), || {
            self.requests.lock().unwrap().iter().find(|head| head.contains(&line)).cloned()
        })
    }

    /// Waits for the requests that [`Self::full_config`] causes.
    fn wait_for_all_clients(&self, sidecar: &Sidecar) {
        for host in ["sts", "store", "keys", "login"] {
            let head = self.wait_for_request(&format!("{host}.example.test"));
            assert!(!head.contains("proxy-authorization"), "{head}");
        }
        wait_for_credentials(sidecar);
        assert_no_password(&sidecar.log());
    }
}

fn listener(port: u16, field: &str, value: &Value) -> Value {
    let sites = json!([{"name": "main", "backends": [{"dns": {"host": DIRECT_HOST, "port": 80}}]}]);
    json!({"name": format!("port-{port}"), "port": port, "sites": sites, field: value})
}

fn wait_for_credentials(sidecar: &Sidecar) {
    retry("credentials", || sidecar.log().contains("obtained AWS credentials").then_some(()));
}

fn assert_no_password(text: &str) {
    assert!(!text.contains(PASSWORD) && !text.contains(ENCODED_CREDENTIALS), "{text}");
}

fn listen(port: u16, serve: impl Fn(TcpStream) -> io::Result<()> + Clone + Send + 'static) -> Result<()> {
    let listener = TcpListener::bind(("127.0.0.1", port))?;
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(stream));
        }
    });
    Ok(())
}

fn accept_tls(config: &Arc<ServerConfig>, stream: TcpStream) -> StreamOwned<ServerConnection, TcpStream> {
    StreamOwned::new(ServerConnection::new(Arc::clone(config)).unwrap(), stream)
}

/// Records one request, and responds as STS would.
fn respond(stream: impl Read + Write, requests: &Requests) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while stream.read_line(&mut head)? > 2 {}
    let head = head.to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    stream.read_exact(&mut vec![0; length.unwrap_or(0)])?;
    requests.lock().unwrap().push(head);
    let stream = stream.get_mut();
    let length = STS_RESPONSE.len();
    write!(stream, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{STS_RESPONSE}")?;
    stream.flush()
}

/// Terminates TLS in front of tinyproxy, which has none.
fn relay_to_proxy(config: &Arc<ServerConfig>, stream: TcpStream) -> io::Result<()> {
    stream.set_nonblocking(true)?;
    tokio::runtime::Builder::new_current_thread().enable_io().build()?.block_on(async {
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::clone(config));
        let mut client = acceptor.accept(tokio::net::TcpStream::from_std(stream)?).await?;
        let mut proxy = tokio::net::TcpStream::connect("127.0.0.1:3128").await?;
        tokio::io::copy_bidirectional(&mut client, &mut proxy).await.map(drop)
    })
}

#[test]
fn tunnels_https() -> Result<()> {
    if !reexec_in_netns() {
        return Ok(());
    }
    let network = Network::start()?;
    let mut config = network.full_config("https");
    let acme = json!({
        "hosts": ["a.test"], "challenge": "TlsAlpn01", "directory": "https://acme.example.test/dir",
        "stateDirectory": network.path("acme"),
    });
    config["http"].as_array_mut().unwrap().push(listener(9004, "tls", &json!({"acme": acme})));
    let sidecar = network.start_sidecar(&[("HTTPS_PROXY", PROXY_URL)], &config);
    network.wait_for_request("acme.example.test");
    network.wait_for_all_clients(&sidecar);
    Ok(())
}

#[test]
fn forwards_plain_http() -> Result<()> {
    if !reexec_in_netns() {
        return Ok(());
    }
    let network = Network::start()?;
    let sidecar = network.start_sidecar(&[("http_proxy", PROXY_URL)], &network.full_config("http"));
    network.wait_for_all_clients(&sidecar);
    Ok(())
}

#[test]
fn connects_to_proxy_over_tls() -> Result<()> {
    if !reexec_in_netns() {
        return Ok(());
    }
    let network = Network::start()?;
    let tls = Arc::clone(&network.tls);
    listen(3129, move |stream| relay_to_proxy(&tls, stream))?;
    let url = format!("https://user:{PASSWORD}@{DIRECT_HOST}:3129");
    let sidecar = network.start_sidecar(&[("https_proxy", &url)], &network.full_config("https"));
    network.wait_for_all_clients(&sidecar);
    Ok(())
}

#[test]
fn uses_regional_sts_endpoint() -> Result<()> {
    if !reexec_in_netns() {
        return Ok(());
    }
    let network = Network::start()?;
    let variables = [("HTTPS_PROXY", PROXY_URL), ("AWS_REGION", "eu-west-1")];
    for (settings, host) in [
        (json!({"roleArn": "arn:aws:iam::123456789012:role/a"}), "sts.eu-west-1.amazonaws.com"),
        (
            json!({"roleArn": "arn:aws-cn:iam::123456789012:role/a", "region": "cn-north-1"}),
            "sts.cn-north-1.amazonaws.com.cn",
        ),
    ] {
        let _sidecar = network.start_sidecar(&variables, &network.credentials_config(settings));
        network.wait_for_request(host);
    }
    Ok(())
}

#[test]
fn connects_directly_if_excluded() -> Result<()> {
    if !reexec_in_netns() {
        return Ok(());
    }
    let network = Network::start()?;
    // Nothing listens on this port.
    let proxy = ("HTTP_PROXY", "http://127.0.0.1:1");
    for (variables, host) in [
        (&[proxy, ("no_proxy", "a.test, .example.test:80")][..], DIRECT_HOST),
        (&[proxy], "127.0.0.1"),
        (&[("HTTPS_PROXY", "http://127.0.0.1:1")], DIRECT_HOST),
        (&[("HTTP_PROXY", "socks5://user:hush-hush@127.0.0.1:1")], DIRECT_HOST),
    ] {
        let config = network.credentials_config(json!({"sts": format!("http://{host}")}));
        let sidecar = network.start_sidecar(variables, &config);
        wait_for_credentials(&sidecar);
        assert_no_password(&sidecar.log());
    }
    Ok(())
}

#[test]
fn does_not_proxy_backends_or_external_auth() -> Result<()> {
    if !reexec_in_netns() {
        return Ok(());
    }
    let network = Network::start()?;
    let external = json!({"external": {"url": format!("http://{DIRECT_HOST}/auth")}});
    let config = json!({"http": [listener(9001, "authentication", &external)]});
    let _sidecar = network.start_sidecar(&[("HTTP_PROXY", "http://127.0.0.1:1")], &config);
    retry("a response", || get(([127, 0, 0, 1], 9001).into(), "/").filter(|(status, _)| *status == 200));
    Ok(())
}

#[test]
fn reports_rejected_credentials() -> Result<()> {
    if !reexec_in_netns() {
        return Ok(());
    }
    let network = Network::start()?;
    let config = network.credentials_config(json!({"sts": "https://sts.example.test"}));
    let url = format!("http://other:{PASSWORD}@127.0.0.1:3128");
    let sidecar = network.start_sidecar(&[("HTTPS_PROXY", &url)], &config);
    let page = retry("the reason", || {
        get(sidecar.admin_address, "/ready").map(|(_, page)| page).filter(|page| page.contains("via proxy"))
    });
    assert!(page.contains("check the user and password"), "{page}");
    assert_no_password(&(page + &sidecar.log()));
    Ok(())
}
