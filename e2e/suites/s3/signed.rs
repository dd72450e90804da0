//! SigV4 signing by the sidecar, and the credentials that it obtains for the application by token exchange.

use std::{fs, path::Path};

use anyhow::{Result, ensure};
use crds::names::aws;
use testkit::{Minio, Sidecar, WebIdentityFixture, run_python};

use crate::origin::data_dir;

/// Runs the named check of `signed.py` against the given sidecar and MinIO.
fn run_check(check: &str, sidecar: &Sidecar, minio: &Minio, extra_args: &[&str]) -> Result<()> {
    let [sidecar_url, minio_url, admin] =
        [sidecar.address, minio.address, sidecar.admin_address].map(|address| format!("http://{address}"));
    let arguments =
        [&[check, &sidecar_url, &minio_url, Minio::USER, Minio::PASSWORD, &admin], extra_args].concat();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("suites/s3/signed.py");
    let output = run_python(&script, &arguments)?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{check}: {stderr}\nthe sidecar's log:\n{}", sidecar.log());
    Ok(())
}

#[test]
fn signs_for_clients_without_credentials() -> Result<()> {
    let minio = Minio::start(&data_dir("signed"))?;
    let keys = data_dir("signed-keys");
    fs::create_dir_all(&keys)?;
    let files = [("access", Minio::USER), ("secret", Minio::PASSWORD)].map(|(name, key)| {
        let path = keys.join(name);
        fs::write(&path, key).map(|()| path.display().to_string())
    });
    let [access, secret] = files;
    let access = access?;
    let secret = secret?;
    let start_sidecar = |unsigned: bool| {
        Sidecar::with_config(|port| {
            format!(
                "http:\n- name: test\n  port: {port}\n  sites:\n  - name: only\n    backends: [{{addresses: ['{}']}}]\n    \
                 awsSigv4: {{region: us-east-1, accessKeyFile: '{access}', secretKeyFile: '{secret}', unsignedPayload: {unsigned}}}\n",
                minio.address
            )
        })
    };
    let signing = start_sidecar(false);
    run_check("clients_without_keys_do_all_that_the_site_may", &signing, &minio, &[])?;
    run_check("keys_of_the_client_do_not_matter", &signing, &minio, &[])?;
    run_check("a_large_body_is_refused_unless_it_may_go_unsigned", &signing, &minio, &[])?;
    run_check("large_bodies_stay_streams", &start_sidecar(true), &minio, &[])
}

#[test]
fn virtual_hosted_requests_keep_their_bucket() -> Result<()> {
    let minio = Minio::start(&data_dir("virtual-hosts"))?;
    let keys = [("AWS_ACCESS_KEY_ID", Minio::USER), ("AWS_SECRET_ACCESS_KEY", Minio::PASSWORD)];
    let sidecar = Sidecar::with_env(&keys, |port| {
        format!(
            "http:\n- name: test\n  port: {port}\n  sites:\n  - name: only\n    backends: [{{dns: {{host: localhost, port: {}}}}}]\n    \
             awsSigv4: {{region: us-east-1, clientEndpoints: [known.test]}}\n",
            minio.address.port()
        )
    });
    run_check("virtual_hosted_requests_keep_their_bucket", &sidecar, &minio, &[])
}

#[test]
fn serves_credentials_from_token_exchange() -> Result<()> {
    // The policy matches any bucket, because each check uses a bucket named after itself.
    let policy = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"s3:*","Resource":"arn:aws:s3:::*/allowed/*"}]}"#;
    let WebIdentityFixture { minio, sidecar, authorization_file: authorization } =
        WebIdentityFixture::start(&data_dir("credentials"), policy)?;
    run_check("sdks_find_the_keys_of_the_pod", &sidecar, &minio, &[&authorization])?;

    // The webhook sets the same variables on the sidecar container.
    let url = format!("http://{}{}", sidecar.admin_address, aws::CREDENTIALS_ENDPOINT_PATH);
    let signing = Sidecar::with_env(&WebIdentityFixture::sdk_env_vars(&url, &authorization), |port| {
        format!(
            "http:\n- name: test\n  port: {port}\n  sites: [{{name: only, backends: [{{addresses: ['{}']}}], awsSigv4: {{region: us-east-1}}}}]\n",
            minio.address
        )
    });
    run_check("requests_are_signed_with_the_keys_of_the_pod", &signing, &minio, &[])
}
