//! Login cookies, and sessions in Redis.

use std::{net::SocketAddr, path::Path};

use http::Response;
use serde::Deserialize;
use serde_json::json;
use testkit::{Process, Sidecar, free_port, get, program::sidecar_path, raw_http::RawClient, retry};
use tokio::net::TcpListener;

use super::{kv::Store, read_fixture, serve_connection, write_file};

const COOKIE_SECRET: &str = "a-dummy-secret-for-login-cookies";
const FEW_GROUPS: usize = 2;
/// So many groups do not fit into one cookie without compression.
const MANY_GROUPS: usize = 110;

#[tokio::test(flavor = "multi_thread")]
async fn listener_keeps_users_signed_in() {
    for (name, groups) in [
        ("fe2a9d1/session.json", FEW_GROUPS),
        ("fe2a9d1/split-session.json", MANY_GROUPS),
        ("988ba52/compressed-session.json", MANY_GROUPS),
    ] {
        let login = StoredLogin::read(name);
        let directory = tempfile::tempdir().unwrap();
        let file = |name, content| write_file(directory.path(), name, content);
        let server = start_server().await;
        let oidc = json!({
            "issuer": login.issuer,
            "endpoints": {
                "authorization": format!("http://{server}/authorize"),
                "token": format!("http://{server}/token"),
                "jwks": format!("http://{server}/keys"),
            },
            "clientIdFile": file("client-id", "app"),
            "clientSecretFile": file("client-secret", "dummy"),
            "cookieSecretFile": file("cookie-secret", COOKIE_SECRET),
            "forwardAccessToken": true,
            "forwardIdToken": true,
        });
        let sites = json!([{"name": "main", "backends": [{"addresses": [server]}]}]);
        let sidecar = Sidecar::with_config(|port| {
            json!({"http": [{"name": "app", "port": port, "authentication": {"oidc": oidc}, "sites": sites}]})
                .to_string()
        });
        login.assert_signed_in(sidecar.address, groups).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn login_command_keeps_user_signed_in() {
    let login = StoredLogin::read("fe2a9d1/login-session.json");
    let directory = tempfile::tempdir().unwrap();
    let (_sidecar, address) = login.start_login_command(directory.path(), &[]).await;
    login.assert_signed_in(address, FEW_GROUPS).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_session_keeps_user_signed_in() {
    let login = StoredLogin::read("988ba52/redis-session.json");
    let RedisEntry { key, value } = login.redis.as_ref().unwrap();
    let mut redis = Store::empty();
    assert_eq!(redis.call(&format!("SET {key} {value}")), ["OK"]);
    let url = format!("--redis-connection-url=redis://127.0.0.1:{}", redis.redis_port);
    let directory = tempfile::tempdir().unwrap();
    let (_sidecar, address) =
        login.start_login_command(directory.path(), &["--session-store-type=redis", &url]).await;
    login.assert_signed_in(address, FEW_GROUPS).await;
}

/// The stored state of a signed-in user.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredLogin {
    /// The cookie's key depends on this URL. Nothing connects to it, because the tests set all endpoints.
    issuer: String,
    /// The browser's `Cookie` header.
    cookie: String,
    /// The token that the issuer returned.
    id_token: String,
    redis: Option<RedisEntry>,
}

#[derive(Deserialize)]
struct RedisEntry {
    key: String,
    value: String,
}

impl StoredLogin {
    fn read(name: &str) -> Self {
        serde_json::from_str(&read_fixture(name)).unwrap()
    }

    async fn start_login_command(&self, directory: &Path, flags: &[&str]) -> (Process, SocketAddr) {
        let server = start_server().await;
        let [address, admin] = [(); 2].map(|()| SocketAddr::from(([127, 0, 0, 1], free_port())));
        let common_flags = format!(
            "--http-address={address} --admin-address={admin} --upstream=http://{server} \
             --provider=oidc --oidc-issuer-url={} --skip-oidc-discovery --login-url=http://{server}/authorize \
             --redeem-url=http://{server}/token --oidc-jwks-url=http://{server}/keys \
             --client-id=app --client-secret=dummy --cookie-secure=false --email-domain=* \
             --pass-access-token --pass-authorization-header",
            self.issuer
        );
        let secret = write_file(directory, "cookie-secret", COOKIE_SECRET);
        let process = Process::start("KILL", &directory.join("log"), |command| {
            command.args([sidecar_path(), "login", "--cookie-secret-file", &secret]);
            command.args(common_flags.split(' ')).args(flags)
        });
        retry("the sidecar is ready", || get(admin, "/ready").filter(|(status, _)| *status == 200));
        (process.unwrap(), address)
    }

    /// Asserts that the cookie admits its user, and that the application gets all claims and tokens.
    async fn assert_signed_in(&self, address: SocketAddr, group_count: usize) {
        let stranger = RawClient::connect(address).await.request("GET /", "", "").await;
        assert!([302, 401, 403].contains(&stranger.status), "{stranger:?}");

        let cookie = format!("Cookie: {}\r\n", self.cookie);
        let response = RawClient::connect(address).await.request("GET /", &cookie, "").await;
        assert_eq!(response.status, 200, "{response:?}");
        let groups: Vec<_> = (0..group_count).map(|index| format!("department-{index}")).collect();
        for expected in [
            "x-forwarded-user: u1",
            "x-forwarded-email: ann@example.com",
            "x-forwarded-preferred-username: ann",
            "x-forwarded-access-token: dummy-access-token",
            &format!("x-forwarded-groups: {}", groups.join(",")),
            &format!("authorization: Bearer {}", self.id_token),
        ] {
            assert!(response.body.lines().any(|line| line == expected), "no {expected} in {}", response.body);
        }
    }
}

/// Starts the application, which responds with the request's headers. It also stands in for the issuer, from which
/// a valid session needs nothing.
async fn start_server() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve_connection(stream, |request| {
                let headers = request.headers().iter();
                let lines = headers.map(|(name, value)| format!("{name}: {}\n", value.to_str().unwrap()));
                Response::new(lines.collect())
            }));
        }
    });
    address
}
