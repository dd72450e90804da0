//! Tests the `sidecar cache` command line.

use std::{
    fs,
    path::Path,
    process::{Command, Output},
};

use testkit::{
    ca::TestCa,
    program::sidecar_path,
    s3::{BUCKET, Fault, MockS3},
};
use tokio::task::spawn_blocking;

use crate::{
    support::{CacheFixture, key, read_object, test_data, with_step_timeout},
    tls,
};

/// Runs the sidecar binary with only the given environment variables.
pub(crate) async fn run_cli(arguments: &str, env_vars: &[(&str, &str)]) -> Output {
    let mut command = Command::new(sidecar_path());
    command.args(arguments.split_whitespace()).env_clear().envs(env_vars.iter().copied());
    with_step_timeout(arguments, spawn_blocking(move || command.output())).await.unwrap().unwrap()
}

/// Returns whether the command succeeded, along with its stdout on success or its stderr on failure.
pub(crate) fn status_and_output(output: &Output) -> (bool, String) {
    let text = if output.status.success() { &output.stdout } else { &output.stderr };
    (output.status.success(), String::from_utf8_lossy(text).trim().to_owned())
}

#[tokio::test]
async fn status_verify_and_purge_use_environment() {
    let fixture = CacheFixture::new().await;
    for key_byte in 1..=5 {
        fixture.store(key(key_byte), b"head", &test_data(1000)).await;
    }
    let endpoint = format!("http://{}", fixture.s3.address);
    let env_vars = [
        ("SIDEKICK_CACHE_ENDPOINT", endpoint.as_str()),
        ("SIDEKICK_CACHE_BUCKET", BUCKET),
        ("SIDEKICK_CACHE_ACCESS_KEY", "user"),
        ("SIDEKICK_CACHE_SECRET_KEY", "a secret that is long"),
    ];
    let expected = format!("balance: 5 responses (1 MiB) in bucket {BUCKET} at {endpoint}, capacity 100Gi");
    assert_eq!(status_and_output(&run_cli("cache status", &env_vars).await), (true, expected));
    let name = fixture.piece_keys(key(3)).remove(0);
    fixture.s3.state().put(&name, "damaged".into(), 0);
    let verified = "balance: 4 responses are intact, 1 was corrupt and deleted".to_owned();
    assert_eq!(status_and_output(&run_cli("cache verify", &env_vars).await), (true, verified));
    assert_eq!(
        status_and_output(&run_cli("cache purge", &env_vars).await),
        (true, "balance: 4 responses deleted".to_owned())
    );
    assert_eq!(read_object(&fixture.cache, key(1)).await.unwrap(), None);

    fixture.s3.set_fault(Fault::Reject(403, "InvalidAccessKeyId"));
    let (success, error) = status_and_output(&run_cli("cache status", &env_vars).await);
    assert!(
        !success
            && error.contains(
                "the object store rejected the credentials (InvalidAccessKeyId); check that they are valid"
            ),
        "{error}"
    );
    let (success, error) = status_and_output(&run_cli("cache status", &env_vars[..2]).await);
    assert!(!success && error.contains("SIDEKICK_CACHE_ACCESS_KEY; set it"), "{error}");
}

#[tokio::test]
async fn check_reports_key_errors_and_online_store_errors() {
    let s3 = MockS3::start().await;
    let directory = tempfile::tempdir().unwrap();
    let config = write_config(&s3, directory.path());
    let env_vars = [
        ("AWS_ACCESS_KEY_ID", "user"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("HOME", directory.path().to_str().unwrap()),
    ];
    let check = async |extra_args: &str| {
        status_and_output(&run_cli(&format!("check --config {config} {extra_args}"), &env_vars).await)
    };
    s3.set_fault(Fault::Reject(404, "NoSuchBucket"));
    assert!(check("").await.0 && s3.state().requests.is_empty());
    let expected = format!(
        "{config}:2: http[0].cache: bucket {BUCKET} at http://{}: the bucket does not exist; create it, or correct the name",
        s3.address
    );
    assert_eq!(check("--online").await, (false, expected));
    s3.set_fault(None);
    assert!(check("--online").await.0);
    fs::write(directory.path().join("seal"), "short").unwrap();
    let (success, error) = check("").await;
    assert!(!success && error.contains(":2: http[0].cache.sealKeyFile: the seal key in"), "{error}");
}

/// Credential providers such as STS and SSO are verified against the system roots, regardless of the CA
/// configured for the store.
#[tokio::test]
async fn credential_provider_tls_uses_system_roots() {
    let s3 = MockS3::start().await;
    let directory = tempfile::tempdir().unwrap();
    let service_ca = TestCa::named("ours");
    let other_ca = TestCa::named("others");
    let service = tls::start_store(&service_ca).await;
    let credentials = r#"{"AccessKeyId": "fetched", "SecretAccessKey": "b", "Token": "c", "Expiration": "2100-01-01T00:00:00Z"}"#;
    service.state().put("credentials", credentials.into(), 0);
    let config = write_config(&s3, directory.path());
    let url = format!("https://localhost:{}/{BUCKET}/credentials", service.address.port());
    let system_roots = directory.path().join("system.pem");
    let env_vars = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", url.as_str()),
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("HOME", directory.path().to_str().unwrap()),
        ("SSL_CERT_FILE", system_roots.to_str().unwrap()),
    ];
    for (root_ca, should_succeed) in [(&service_ca, true), (&other_ca, false)] {
        fs::write(&system_roots, &root_ca.pem).unwrap();
        s3.state().last_access_key.clear();
        let (success, error) =
            status_and_output(&run_cli(&format!("check --online --config {config}"), &env_vars).await);
        assert_eq!(
            (success, s3.state().last_access_key == "fetched"),
            (should_succeed, should_succeed),
            "{error}"
        );
    }
}

/// Writes a configuration with two listeners, one of which has a cache without explicit credentials. Returns
/// its path.
fn write_config(s3: &MockS3, directory: &Path) -> String {
    let seal_key_file = directory.join("seal");
    fs::write(&seal_key_file, "0123456789abcdef").unwrap();
    let path = directory.join("sidecar.yaml");
    let seal_key_file = seal_key_file.display();
    let site = "sites: [{name: main, backends: [{addresses: [\"10.0.0.1:80\"]}]}]";
    let cache = format!(
        "cache: {{endpoint: \"http://{}\", bucket: {BUCKET}, sealKeyFile: {seal_key_file}}}",
        s3.address
    );
    let text = format!(
        "http:\n- {{name: minio, port: 9000, {cache}, {site}}}\n- {{name: web, port: 9001, {site}}}\n"
    );
    fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

#[tokio::test]
async fn status_uses_config_file_and_aws_environment() {
    let s3 = MockS3::start().await;
    let directory = tempfile::tempdir().unwrap();
    let config = write_config(&s3, directory.path());
    let home = directory.path().to_str().unwrap();
    let env_vars = [
        ("AWS_ACCESS_KEY_ID", "from-the-environment"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("HOME", home),
    ];
    let (success, text) =
        status_and_output(&run_cli(&format!("cache status --config {config}"), &env_vars).await);
    assert!(success && text.starts_with("minio: 0 responses (0 MiB)"), "{text}");
    assert_eq!(s3.state().last_access_key, "from-the-environment");
    let (success, text) = status_and_output(
        &run_cli(&format!("cache status --config {config} --listener web"), &env_vars).await,
    );
    assert!(!success && text.ends_with("has no HTTP listener web with a cache; correct the name"), "{text}");
}
