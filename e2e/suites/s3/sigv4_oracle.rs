//! Compares the sidecar's signatures with botocore's, over generated requests.

use std::path::Path;

use anyhow::{Result, ensure};
use serde_json::json;
use testkit::{PythonServer, Sidecar, run_python};

const SERVICES: [&str; 14] = [
    "aoss",
    "aps",
    "bedrock",
    "es",
    "execute-api",
    "glacier",
    "lambda",
    "s3",
    "s3-object-lambda",
    "s3-outposts",
    "s3express",
    "s3tables",
    "s3vectors",
    "vpc-lattice-svcs",
];

/// These credentials must match the ones in `sigv4_oracle.py`.
const CREDENTIALS: [(&str, &str); 4] = [
    ("AWS_ACCESS_KEY_ID", "AKIDEXAMPLE"),
    ("AWS_SECRET_ACCESS_KEY", "secret"),
    ("AWS_SESSION_TOKEN", "session/token+="),
    ("AWS_EC2_METADATA_DISABLED", "true"),
];

#[test]
fn signatures_match_botocore() -> Result<()> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("suites/s3/sigv4_oracle.py");
    let verifier = PythonServer::start(&script)?;
    // Route filters change the signed content, so some requests use a route that has filters.
    let filters = json!([
        {"type": "URLRewrite", "urlRewrite": {"hostname": "rewritten.test"}},
        {"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [
            {"name": "X-Amz-Content-Sha256", "value": "UNSIGNED-PAYLOAD"}, {"name": "X-Amz-Meta-A", "value": "set"},
        ]}},
    ]);
    let listeners = SERVICES.map(|service| (service, testkit::free_port()));
    let http = listeners.map(|(service, port)| {
        json!({
            "name": service,
            "port": port,
            "sites": [{
                "name": "main",
                "backends": [{"addresses": [verifier.address]}],
                "awsSigv4": {"region": "eu-west-1", "service": service},
            }],
            "routes": [
                {"name": "edited", "matches": [{"headers": [{"name": "X-Edit", "value": "yes"}]}], "filters": filters},
                {"name": "unchanged"},
            ],
        })
    });
    let sidecar = Sidecar::with_env(&CREDENTIALS, |_| json!({"http": http}).to_string());
    let arguments = listeners.map(|(service, port)| format!("{service}={port}"));
    let output = run_python(&script, &arguments.each_ref().map(String::as_str))?;
    ensure!(output.status.success(), "{}\n{}", String::from_utf8_lossy(&output.stderr), sidecar.log());
    Ok(())
}
