//! The listener of a policy's `s3` takes its identity from the pod's variables, and explains what is wrong with them.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::Arc,
};

use rustls::{
    ClientConnection, RootCertStore, StreamOwned,
    pki_types::{CertificateDer, pem::PemObject},
};
use serde_json::json;
use testkit::{Sidecar, free_port, get, program::Backend, retry, sigv4::S3Client};

use crate::pod_sessions::request;

pub(super) fn s3_config(port: u16, origin: SocketAddr, signing: Option<serde_json::Value>) -> String {
    let mut site = json!({"name": "a", "backends": [{"addresses": [origin]}]});
    if let Some(signing) = signing {
        site["awsSigv4"] = signing;
    }
    json!({"http": [{"name": "s3", "port": port, "sites": [site]}]}).to_string()
}

#[test]
fn missing_pod_identity_is_explained_and_never_replaced_by_the_node() {
    let origin = Backend::start("object");
    let metadata = TcpListener::bind("127.0.0.1:0").unwrap();
    metadata.set_nonblocking(true).unwrap();
    let metadata_url = format!("http://{}", metadata.local_addr().unwrap());
    for (token_file, status, code, fix) in
        [("", 403, "AccessDenied", "IRSA"), ("/nowhere/token", 503, "ServiceUnavailable", "trust policy")]
    {
        let variables = [
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &*metadata_url),
            ("AWS_EC2_METADATA_DISABLED", "false"),
            ("AWS_ENDPOINT_URL_STS", &*metadata_url),
            ("AWS_ACCESS_KEY_ID", ""),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", ""),
            ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", ""),
            ("AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/jobs"),
            ("AWS_WEB_IDENTITY_TOKEN_FILE", token_file),
            ("SIDECAR_S3_ACCESS_KEY_ID", "pod"),
            ("SIDECAR_S3_SECRET_ACCESS_KEY", "secret"),
        ];
        let port = free_port();
        let signing = json!({"region": "eu-west-1", "asPod": true});
        let sidecar = Sidecar::with_env(&variables, |_| s3_config(port, origin.address, Some(signing)));
        sidecar.wait_ready();
        let (actual, body) = request(
            ([127, 0, 0, 1], port).into(),
            &S3Client::new("pod", "secret", None).head("GET", "/lake/a", ""),
        );
        assert_eq!(actual, status, "{body}");
        assert!(body.contains(&format!("<Code>{code}</Code>")) && body.contains(fix), "{body}");
        retry("the problem", || {
            let (_, report) = get(sidecar.admin_address, "/status")?;
            (report.contains("CredentialsUnavailable") && report.contains(fix)).then_some(())
        });
    }
    assert!(metadata.accept().is_err(), "the node's role should not be asked for");
}

#[test]
fn pod_that_bypasses_listener_needs_no_identity() {
    let origin = Backend::start("object");
    let variables = [
        ("SIDECAR_S3_BYPASSED", "true"),
        ("AWS_ACCESS_KEY_ID", ""),
        ("AWS_ROLE_ARN", ""),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", ""),
        ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", ""),
    ];
    let signing = json!({"region": "eu-west-1", "asPod": true});
    let sidecar = Sidecar::with_env(&variables, |port| s3_config(port, origin.address, Some(signing)));
    let (_, report) = get(sidecar.admin_address, "/status").unwrap();
    assert!(!report.contains("CredentialsUnavailable"), "{report}");
    assert_eq!(get(sidecar.address, "/lake/a"), Some((200, "object".to_owned())));
}

#[test]
fn env_from_provides_role_and_its_conflicts_are_reported() {
    let origin = Backend::start("object");
    let sts = TcpListener::bind("127.0.0.1:0").unwrap();
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token, "token").unwrap();
    let variables = [
        ("AWS_ACCESS_KEY_ID", ""),
        ("SIDECAR_APP_app_0_AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/replaced"),
        ("SIDECAR_APP_app_1_AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/imported"),
        ("SIDECAR_APP_app_0_AWS_WEB_IDENTITY_TOKEN_FILE", token.path().to_str().unwrap()),
        ("SIDECAR_APP_app_0_AWS_ENDPOINT_URL_STS", &format!("http://{}", sts.local_addr().unwrap())),
        ("SIDECAR_APP_worker_0_HTTP_PROXY", "http://user:password@proxy.invalid"),
    ];
    let signing = json!({"region": "eu-west-1", "asPod": true});
    let sidecar = Sidecar::with_env(&variables, |port| s3_config(port, origin.address, Some(signing)));

    sts.set_nonblocking(true).unwrap();
    let (mut call, _) = retry("a call to STS", || sts.accept().ok());
    call.set_nonblocking(true).unwrap();
    let mut request = Vec::new();
    retry("a request for the role", || {
        let _ = call.read_to_end(&mut request);
        String::from_utf8_lossy(&request).contains("role%2Fimported").then_some(())
    });
    let report = retry("the problem", || {
        get(sidecar.admin_address, "/status")
            .map(|(_, report)| report)
            .filter(|report| report.contains("S3ClientConflict"))
    });
    assert!(report.contains("HTTP_PROXY of container worker") && !report.contains("password"), "{report}");
}

#[test]
fn s3_listener_accepts_both_schemes_and_keeps_its_certificate_across_restarts() {
    let origin = Backend::start("object");
    let [state, shared] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let arguments =
        ["--state-dir", state.path().to_str().unwrap(), "--s3-cert-dir", shared.path().to_str().unwrap()];
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let mut client_config = None;
    for _ in 0..2 {
        let sidecar = Sidecar::start(&arguments);
        sidecar.write_config(&s3_config(address.port(), origin.address, None));
        sidecar.wait_ready();
        let files: Vec<_> = shared.path().read_dir().unwrap().map(|file| file.unwrap().file_name()).collect();
        assert_eq!(files, ["sidecar.crt"]);
        let config = client_config.get_or_insert_with(|| {
            let mut roots = RootCertStore::empty();
            roots.add(CertificateDer::from_pem_file(shared.path().join("sidecar.crt")).unwrap()).unwrap();
            let builder = testkit::tls::client();
            Arc::new(builder.with_root_certificates(roots).with_no_client_auth())
        });
        let session = ClientConnection::new(Arc::clone(config), address.ip().into()).unwrap();
        let mut client = StreamOwned::new(session, TcpStream::connect(address).unwrap());
        client.write_all(b"GET /lake/a HTTP/1.1\r\nHost: s3\r\nConnection: close\r\n\r\n").unwrap();
        let mut response = String::new();
        client.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 200") && response.ends_with("object"), "{response}");
        assert_eq!(get(address, "/lake/a"), Some((200, "object".to_owned())));
    }
}
