//! Spark without credentials of its own.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Result, ensure};
use aws_sdk_s3::{
    Client,
    config::{Credentials, Region},
};
use aws_smithy_http_client::Builder;
use crds::names::aws;
use testkit::{Minio, WebIdentityFixture, checked_stdout, tool_path_from_script};

const S3_FULL_ACCESS_POLICY: &str = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"s3:*","Resource":"arn:aws:s3:::*"}]}"#;

/// Creates a bucket with one text file, using MinIO's root credentials.
async fn upload_text(minio: &Minio, text: &str) -> Result<()> {
    let config = aws_sdk_s3::Config::builder()
        .region(Region::new("us-east-1"))
        .credentials_provider(Credentials::new(Minio::USER, Minio::PASSWORD, None, None, "tests"))
        .endpoint_url(format!("http://{}", minio.address))
        .force_path_style(true)
        .http_client(Builder::new().build_http())
        .build();
    let client = Client::from_conf(config);
    client.create_bucket().bucket("texts").send().await?;
    let body = text.as_bytes().to_vec().into();
    client.put_object().bucket("texts").key("in/a.txt").body(body).send().await?;
    Ok(())
}

#[test]
fn job_gets_credentials_from_sidecar() -> Result<()> {
    let home: PathBuf = tool_path_from_script("e2e/suites/spark/build", &[])?.join("home");
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("spark-keys");
    let fixture = WebIdentityFixture::start(&dir, S3_FULL_ACCESS_POLICY)?;
    tokio::runtime::Runtime::new()?.block_on(upload_text(&fixture.minio, "one two three\nfour five\n"))?;

    let url = format!("http://{}{}", fixture.sidecar.admin_address, aws::CREDENTIALS_ENDPOINT_PATH);
    let settings = [
        format!("spark.hadoop.fs.s3a.endpoint=http://{}", fixture.sidecar.address),
        "spark.hadoop.fs.s3a.endpoint.region=us-east-1".to_owned(),
        "spark.hadoop.fs.s3a.path.style.access=true".to_owned(),
        "spark.ui.enabled=false".to_owned(),
        "spark.driver.bindAddress=127.0.0.1".to_owned(),
        "spark.driver.host=127.0.0.1".to_owned(),
    ];
    let mut job = Command::new("timeout");
    job.arg("300").arg(home.join("bin/spark-submit")).args(["--master", "local[1]", "--class", "WordCount"]);
    job.args(settings.iter().flat_map(|setting| ["--conf", setting]));
    job.arg(home.join("wordcount.jar")).args(["s3a://texts/in", "s3a://texts/out", "1"]);
    job.envs(WebIdentityFixture::sdk_env_vars(&url, &fixture.authorization_file)).env("SPARK_HOME", &home);
    let output = checked_stdout(&mut job)?;
    ensure!(output.contains("RESULT round=1 words=5 "), "{output}");
    Ok(())
}
