//! Stores the secrets from the arguments in files, from which the configuration reads them.

use std::{env, path::Path};

use anyhow::{Context, anyhow, bail};
use sidecar_base::watched_file;
use sidecar_core::flags::secret_file::SecretFile;
use sidecar_net::tls::system_ca_bundle;

use super::arguments::{LoginArgs, ProviderName};

/// The variable in which Azure Workload Identity names the pod's token file.
const FEDERATED_TOKEN_VARIABLE: &str = "AZURE_FEDERATED_TOKEN_FILE";

const MAX_CA_FILE_BYTES: u64 = 16 << 20;

/// The paths of the files that hold the login secrets.
#[derive(Debug, Clone, Default)]
pub(super) struct SecretPaths {
    pub(super) client_id: String,
    /// The client secret, or the key or token that replaces it.
    pub(super) client_secret: String,
    pub(super) cookie_secret: String,
    pub(super) basic_auth_password: Option<String>,
    pub(super) github_token: Option<String>,
    pub(super) google_credentials: Option<String>,
    /// The server that has Google's default credentials if no file does, unless it is the usual one.
    pub(super) google_metadata_host: Option<String>,
    pub(super) provider_ca_bundle: Option<String>,
    pub(super) redis_urls: Option<String>,
    pub(super) redis_password: Option<String>,
    pub(super) redis_sentinel_password: Option<String>,
}

/// Keeps the in-memory files open that `paths` refers to.
#[derive(Default)]
pub(super) struct SecretFiles {
    pub(super) paths: SecretPaths,
    files: Vec<SecretFile>,
}

impl SecretFiles {
    pub(super) fn from_args(arguments: &LoginArgs) -> anyhow::Result<Self> {
        let mut secrets = Self::default();
        let (_, redis_urls) = arguments.redis_urls();
        secrets.paths = SecretPaths {
            client_id: secrets.store(&arguments.client_id)?,
            client_secret: secrets.client_secret_path(arguments)?,
            // clap requires one of the two flags.
            cookie_secret: secrets
                .resolve(&arguments.cookie_secret, &arguments.cookie_secret_file)?
                .unwrap_or_default(),
            basic_auth_password: secrets.resolve(&arguments.basic_auth_password, &None)?,
            github_token: secrets.resolve(&arguments.github_token, &None)?,
            google_credentials: google_credentials_path(arguments),
            google_metadata_host: non_empty_variable("GCE_METADATA_HOST"),
            provider_ca_bundle: secrets.ca_bundle_path(arguments)?,
            redis_urls: secrets.resolve(&(!redis_urls.is_empty()).then(|| redis_urls.join("\n")), &None)?,
            redis_password: secrets.resolve(&arguments.redis_password, &None)?,
            redis_sentinel_password: secrets.resolve(&arguments.redis_sentinel_password, &None)?,
        };
        Ok(secrets)
    }

    fn client_secret_path(&mut self, arguments: &LoginArgs) -> anyhow::Result<String> {
        match arguments.provider {
            ProviderName::LoginGov => self
                .resolve(&arguments.jwt_key, &arguments.jwt_key_file)?
                .context("--jwt-key-file: login.gov requires a private key; set this flag or --jwt-key"),
            ProviderName::EntraId if arguments.entra_id_federated_token_auth => {
                match env::var(FEDERATED_TOKEN_VARIABLE) {
                    Ok(path) => Ok(path),
                    Err(_) => bail!(
                        "--entra-id-federated-token-auth: {FEDERATED_TOKEN_VARIABLE} is not set; \
                     label the pod with azure.workload.identity/use: \"true\""
                    ),
                }
            }
            _ => self.resolve(&arguments.client_secret, &arguments.client_secret_file)?.context(
                "--client-secret: a client secret is required; set this flag or --client-secret-file",
            ),
        }
    }

    /// Returns the file with the provider's CAs. A single file is used directly, so that it is reloaded.
    fn ca_bundle_path(&mut self, arguments: &LoginArgs) -> anyhow::Result<Option<String>> {
        match &arguments.provider_ca_files[..] {
            [] => Ok(None),
            [path] if !arguments.use_system_trust_store => Ok(Some(path.clone())),
            paths => {
                let mut bundle =
                    if arguments.use_system_trust_store { system_ca_bundle() } else { String::new() };
                for path in paths {
                    let bytes = watched_file::read(path, MAX_CA_FILE_BYTES)
                        .map_err(|problem| anyhow!("--provider-ca-file: {problem}"))?;
                    bundle.extend([&*String::from_utf8_lossy(&bytes), "\n"]);
                }
                self.store(&bundle).map(Some)
            }
        }
    }

    /// Returns the path of a secret that is given inline or, failing that, as a file.
    fn resolve(&mut self, inline: &Option<String>, path: &Option<String>) -> anyhow::Result<Option<String>> {
        inline.as_ref().map_or_else(|| Ok(path.clone()), |secret| self.store(secret).map(Some))
    }

    fn store(&mut self, secret: &str) -> anyhow::Result<String> {
        let file = SecretFile::new(secret)?;
        let path = file.path();
        self.files.push(file);
        Ok(path)
    }
}

/// Returns the key file, or the file in which Google's libraries would find the default credentials.
fn google_credentials_path(arguments: &LoginArgs) -> Option<String> {
    if !arguments.google_use_application_default_credentials {
        return arguments.google_service_account_json.clone();
    }
    non_empty_variable("GOOGLE_APPLICATION_CREDENTIALS").or_else(|| {
        let home = non_empty_variable("HOME")?;
        let path = format!("{home}/.config/gcloud/application_default_credentials.json");
        Path::new(&path).exists().then_some(path)
    })
}

fn non_empty_variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}
