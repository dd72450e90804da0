//! A site with `asPod` and no credentials tells its clients and the status why.

use std::net::TcpListener;

use serde_json::json;
use testkit::{Sidecar, free_port, get, program::Backend, retry};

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
        ];
        let port = free_port();
        let signing = json!({"region": "eu-west-1", "asPod": true});
        let site = json!({"name": "a", "backends": [{"addresses": [origin.address]}], "awsSigv4": signing});
        let config = json!({"http": [{"name": "s3", "port": port, "sites": [site]}]});
        let sidecar = Sidecar::with_env(&variables, |_| config.to_string());
        sidecar.wait_ready();
        let (actual, body) = get(([127, 0, 0, 1], port).into(), "/lake/a").unwrap();
        assert_eq!(actual, status, "{body}");
        assert!(body.contains(&format!("<Code>{code}</Code>")) && body.contains(fix), "{body}");
        retry("the problem", || {
            let (_, report) = get(sidecar.admin_address, "/status")?;
            (report.contains("CredentialsUnavailable") && report.contains(fix)).then_some(())
        });
    }
    assert!(metadata.accept().is_err(), "the node's role should not be asked for");
}
