//! MinIO fronted by the sidecar. Tests share one plain instance, and one whose sidecar caches in a second
//! MinIO.

use std::{fs, net::SocketAddr, path::Path, sync::OnceLock};

use anyhow::{Context, Result, ensure};
use aws_sdk_s3::{
    Client,
    config::{Credentials, Region},
};
use aws_smithy_http_client::Builder;
use testkit::{Minio, Sidecar, run_python};

const CACHE_BUCKET: &str = "cache01";

pub(crate) struct OriginFixture {
    pub(crate) sidecar: Sidecar,
    /// Address of the sidecar's listener.
    address: SocketAddr,
    /// The listener's config, without the port.
    listener_config: String,
    minio: Minio,
}

impl OriginFixture {
    /// Returns the instance shared by this test binary, starting it on first use.
    pub(crate) fn shared() -> &'static Self {
        static SHARED: OnceLock<Result<OriginFixture>> = OnceLock::new();
        expect_started(SHARED.get_or_init(|| Self::start("shared")))
    }

    /// Like [`shared`](Self::shared), with a cache that stores every cacheable object.
    pub(crate) fn shared_cached() -> &'static Self {
        static CACHED: OnceLock<Result<OriginFixture>> = OnceLock::new();
        expect_started(CACHED.get_or_init(|| Self::start_cached("cached")))
    }

    /// Starts a dedicated instance. `name` selects its data directory.
    pub(crate) fn start(name: &str) -> Result<Self> {
        let minio = start_minio(name)?;
        let sidecar = Sidecar::for_backend(minio.address, Some(Minio::HEALTH_PATH));
        Ok(Self { address: sidecar.address, sidecar, listener_config: String::new(), minio })
    }

    /// Like [`start`](Self::start), with a cache.
    pub(crate) fn start_cached(name: &str) -> Result<Self> {
        Self::with_bucket(start_minio(name)?, name)
    }

    /// Puts a cache with a bucket in front of `minio`.
    pub(crate) fn with_bucket(minio: Minio, name: &str) -> Result<Self> {
        let store = start_minio(&format!("{name}-store"))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let bucket =
            s3_client(&format!("http://{}", store.address)).create_bucket().bucket(CACHE_BUCKET).send();
        runtime.block_on(bucket).context("failed to create the cache bucket")?;
        let keys = data_dir(&format!("{name}-keys"));
        fs::create_dir_all(&keys)?;
        let key = |file: &str, content: &str| {
            let path = keys.join(file);
            fs::write(&path, content).map(|()| path.display().to_string())
        };
        let user = key("access", Minio::USER)?;
        let password = key("secret", Minio::PASSWORD)?;
        let seal = key("seal", "a text that is hard to guess")?;
        let configuration = format!(
            "health: {{path: {}}}\n  \
                 cache: {{endpoint: 'http://{}', bucket: {CACHE_BUCKET}, accessKeyFile: '{user}', secretKeyFile: '{password}', sealKeyFile: '{seal}', minSize: 1, timeout: 5s}}\n  \
                 sites: [{{name: only, backends: [{{addresses: ['{}']}}]}}]\n",
            Minio::HEALTH_PATH,
            store.address,
            minio.address,
        );
        let sidecar = Sidecar::with_config(|port| with_port(&configuration, port));
        Ok(Self { address: sidecar.address, sidecar, listener_config: configuration, minio })
    }

    /// Like [`start`](Self::start), with a cache on disk that has the additional YAML fields `cache_fields`.
    pub(crate) fn start_cached_on_disk(name: &str, cache_fields: &str) -> Result<Self> {
        Self::with_disk(start_minio(name)?, name, cache_fields)
    }

    /// Puts a cache on disk in front of `minio`.
    pub(crate) fn with_disk(minio: Minio, name: &str, cache_fields: &str) -> Result<Self> {
        let directory = data_dir(&format!("{name}-cache"));
        if directory.exists() {
            fs::remove_dir_all(&directory)?;
        }
        let configuration = format!(
            "cache: {{local: {{directory: '{}'}}, timeout: 5s, {cache_fields}}}\n  \
             sites: [{{name: only, backends: [{{addresses: ['{}']}}]}}]\n",
            directory.display(),
            minio.address,
        );
        let sidecar = Sidecar::with_config(|port| with_port(&configuration, port));
        Ok(Self { address: sidecar.address, sidecar, listener_config: configuration, minio })
    }

    /// Starts a pod's sidecar, which uses this fixture's sidecar as its cache Deployment.
    pub(crate) fn start_client_sidecar(&self) -> Sidecar {
        let configuration = format!(
            "balance: PathHash\n  sites: [{{name: only, backends: [{{addresses: ['{}']}}]}}]\n",
            self.address
        );
        Sidecar::with_config(|port| with_port(&configuration, port))
    }

    /// Replaces the sidecar with a fresh one, to simulate another pod. It uses the same port, as all pods of
    /// a policy do.
    pub(crate) fn with_fresh_sidecar(self) -> Self {
        let Self { sidecar, address, listener_config: configuration, minio } = self;
        drop(sidecar);
        let sidecar = Sidecar::with_config(|_| with_port(&configuration, address.port()));
        Self { sidecar, address, listener_config: configuration, minio }
    }

    pub(crate) fn sidecar_url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub(crate) fn minio_url(&self) -> String {
        format!("http://{}", self.minio.address)
    }

    /// Runs the named check of a Python script in this directory.
    pub(crate) fn run_check(&self, script: &str, check: &str) -> Result<()> {
        self.run_check_through(&self.sidecar_url(), script, check)
    }

    /// Like [`run_check`](Self::run_check), with clients that connect to `sidecar_url`.
    pub(crate) fn run_check_through(&self, sidecar_url: &str, script: &str, check: &str) -> Result<()> {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("suites/s3").join(script);
        let minio_url = self.minio_url();
        let admin = format!("http://{}", self.sidecar.admin_address);
        let output =
            run_python(&script, &[check, sidecar_url, &minio_url, Minio::USER, Minio::PASSWORD, &admin])?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{check}: {stderr}\nthe sidecar's log:\n{}", self.sidecar.log());
        Ok(())
    }
}

fn with_port(configuration: &str, port: u16) -> String {
    format!("http:\n- name: test\n  port: {port}\n  {configuration}")
}

/// Returns an AWS SDK client with MinIO's root credentials.
pub(crate) fn s3_client(endpoint: &str) -> Client {
    let config = aws_sdk_s3::Config::builder()
        .region(Region::new("us-east-1"))
        .credentials_provider(Credentials::new(Minio::USER, Minio::PASSWORD, None, None, "tests"))
        .endpoint_url(endpoint)
        .force_path_style(true)
        .http_client(Builder::new().build_http())
        .build();
    Client::from_conf(config)
}

fn expect_started(origin: &'static Result<OriginFixture>) -> &'static OriginFixture {
    match origin {
        Ok(origin) => origin,
        Err(error) => panic!("failed to start the test origin: {error:#}"),
    }
}

fn start_minio(name: &str) -> Result<Minio> {
    Minio::start(&data_dir(name))
}

pub(crate) fn data_dir(name: &str) -> std::path::PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join("minio").join(name)
}
