//! The listener of a policy's `s3` verifies the credentials that the pod's containers have, and signs with the same.

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    thread,
    time::Duration,
};

use crds::names::aws::{CREDENTIALS_ENDPOINT_PATH, RELAY_ENDPOINT_PATH};
use jiff::Timestamp;
use serde_json::{Value, json};
use testkit::{STEP_TIMEOUT, Sidecar, get, raw_http::StoreResponse, retry, sigv4::S3Client};

use crate::pod_identity::s3_config;

const NO_IDENTITY: [(&str, &str); 4] = [
    ("AWS_ACCESS_KEY_ID", ""),
    ("AWS_ROLE_ARN", ""),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", ""),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", ""),
];

/// Sends a request head that lacks its empty line.
pub(super) fn request(address: SocketAddr, head: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
    write!(stream, "{head}Connection: close\r\n\r\n").unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    let response = StoreResponse::parse(&text);
    (response.status, response.body)
}

/// Imitates STS, the Pod Identity agent and S3. S3 answers with the access key that has signed the request.
fn start_cloud(session_lifetime: Duration) -> SocketAddr {
    static SESSIONS: AtomicU64 = AtomicU64::new(0);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let respond = move |stream: TcpStream| {
        let mut reader = BufReader::new(&stream);
        let lines: Vec<_> =
            reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let key = format!("ASIA{}", SESSIONS.fetch_add(1, Relaxed));
        let expiry = (Timestamp::now() + session_lifetime).strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        let body = match lines.first()?.split(' ').nth(1)? {
            "/" => format!(
                "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>{key}\
                 </AccessKeyId><SecretAccessKey>s{key}</SecretAccessKey><SessionToken>t{key}</SessionToken><Expiration>\
                 {expiry}</Expiration></Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
            ),
            "/v1/credentials" => json!({
                "AccessKeyId": key, "SecretAccessKey": format!("s{key}"), "Token": format!("t{key}"),
                "Expiration": expiry, "AccountId": "123456789012",
            })
            .to_string(),
            _ => {
                let signer =
                    lines.iter().find_map(|line| line.split_once("Credential=")?.1.split('/').next());
                signer.unwrap_or("anonymous").to_owned()
            }
        };
        let head = format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", body.len());
        (&stream).write_all((head + &body).as_bytes()).ok()?;
        reader.read_to_end(&mut Vec::new()).ok()
    };
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || respond(stream));
        }
    });
    address
}

fn signing() -> Value {
    json!({"region": "us-east-1", "asPod": true})
}

fn fetch_session(sidecar: &Sidecar, path: &str, token: &str) -> Result<Value, u16> {
    let head = format!("GET {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: {token}\r\n");
    match request(sidecar.admin_address, &head) {
        (200, body) => Ok(serde_json::from_str(&body).unwrap()),
        (status, _) => Err(status),
    }
}

/// Reads an object with a session. `secret` replaces the session's own.
fn read_with(sidecar: &Sidecar, session: &Value, secret: Option<&str>) -> (u16, String) {
    let field = |name: &str| session[name].as_str().unwrap();
    let client =
        S3Client::new(field("AccessKeyId"), secret.unwrap_or(field("SecretAccessKey")), Some(field("Token")));
    request(sidecar.address, &client.head("GET", "/lake/a", ""))
}

#[test]
fn session_is_verified_until_it_expires_across_renewals_and_restarts() {
    let directory = tempfile::tempdir().unwrap();
    let [token, authorization] = ["token", "authorization"].map(|name| directory.path().join(name));
    fs::write(&token, "token").unwrap();
    let [lasting, brief] = [3600, 7].map(|seconds| start_cloud(Duration::from_secs(seconds)));
    let start = |cloud: SocketAddr| {
        Sidecar::with_env(&NO_IDENTITY, |port| {
            let mut config: Value = serde_json::from_str(&s3_config(port, cloud, Some(signing()))).unwrap();
            config["awsCredentials"] = json!({"sts": format!("http://{cloud}"), "tokenFile": token, "authorizationFile": authorization});
            config.to_string()
        })
    };
    let fetch = |sidecar: &Sidecar| {
        let token = fs::read_to_string(&authorization).unwrap();
        retry("a session", || fetch_session(sidecar, CREDENTIALS_ENDPOINT_PATH, &token).ok())
    };
    let first = fetch(&start(lasting));
    let sidecar = start(brief);
    let second = fetch(&sidecar);
    retry("a renewal", || (fetch(&sidecar) != second).then_some(()));
    assert_eq!(read_with(&sidecar, &first, None), (200, first["AccessKeyId"].as_str().unwrap().to_owned()));
    let (status, body) = read_with(&sidecar, &first, Some("wrong"));
    assert!(status == 403 && body.contains("SignatureDoesNotMatch"), "{body}");
    let (status, body) =
        retry("the expiry", || Some(read_with(&sidecar, &second, None)).filter(|(status, _)| *status != 200));
    assert!(status == 400 && body.contains("ExpiredToken"), "{body}");
    retry("the problem", || {
        get(sidecar.admin_address, "/status")?.1.contains("S3ClientConflict").then_some(())
    });
}

#[test]
fn pod_identity_is_relayed_to_holders_of_the_token_whatever_the_policy() {
    let cloud = start_cloud(Duration::from_secs(3600));
    let token = tempfile::NamedTempFile::new().unwrap();
    let [sts, agent] = ["", "/v1/credentials"].map(|path| format!("http://{cloud}{path}"));
    let variables = [
        ("AWS_ACCESS_KEY_ID", ""),
        ("AWS_ROLE_ARN", ""),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*agent),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token.path().to_str().unwrap()),
        ("AWS_ENDPOINT_URL_STS", &sts),
    ];
    for signing in [Some(signing()), None] {
        fs::write(&token, "first").unwrap();
        let sidecar = Sidecar::with_env(&variables, |port| s3_config(port, cloud, signing.clone()));
        let fetch = |token| fetch_session(&sidecar, RELAY_ENDPOINT_PATH, token);
        let session = retry("a session", || fetch("first").ok());
        assert_eq!(session["AccountId"], "123456789012");
        assert_eq!(
            read_with(&sidecar, &session, None),
            (200, session["AccessKeyId"].as_str().unwrap().to_owned())
        );
        assert_eq!(read_with(&sidecar, &session, Some("wrong")).0 == 403, signing.is_some());
        fs::write(&token, "second").unwrap();
        let outcomes = ["", "other", "first", "second", "first"].map(|token| fetch(token).is_ok());
        assert_eq!(outcomes, [false, false, true, true, false]);
    }
}

#[test]
fn each_container_keeps_its_own_key_and_the_random_key_acts_as_the_pod() {
    let cloud = start_cloud(Duration::ZERO);
    let variables = [
        ("AWS_ACCESS_KEY_ID", "pod"),
        ("AWS_SECRET_ACCESS_KEY", "pod-secret"),
        ("SIDECAR_S3_ACCESS_KEY_ID", "random"),
        ("SIDECAR_S3_SECRET_ACCESS_KEY", "random-secret"),
        ("SIDECAR_APP_web_0_AWS_ACCESS_KEY_ID", "web"),
        ("SIDECAR_APP_web_0_AWS_SECRET_ACCESS_KEY", "web-secret"),
        ("SIDECAR_APP_job_1_AWS_ACCESS_KEY_ID", "job"),
        ("SIDECAR_APP_job_1_AWS_SECRET_ACCESS_KEY", "job-secret"),
    ];
    let sidecar = Sidecar::with_env(&variables, |port| s3_config(port, cloud, Some(signing())));
    let read = |key: &str, secret: &str| {
        request(sidecar.address, &S3Client::new(key, secret, None).head("GET", "/lake/a", ""))
    };
    for (key, signer) in [("pod", "pod"), ("random", "pod"), ("web", "web"), ("job", "job")] {
        assert_eq!(read(key, &format!("{key}-secret")), (200, signer.to_owned()));
        assert_eq!(read(key, "wrong").0, 403, "{key}");
    }
    assert_eq!(get(sidecar.address, "/lake/a"), Some((200, "anonymous".to_owned())));
}
