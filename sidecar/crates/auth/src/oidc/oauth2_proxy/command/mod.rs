//! `sidecar login`, a drop-in replacement for oauth2-proxy. Converts flags, environment variables and a
//! settings file to a configuration (see [`config`]).

mod arguments;
mod authentication;
mod config;
mod file_server;
mod flag_table;
mod normalize;
mod provider;
mod secrets;
mod session_store;
mod settings;
mod unsupported;

#[cfg(test)]
mod tests;

use std::{
    ffi::OsString,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use anyhow::{Context, anyhow};
use clap::{Command, error::ErrorKind};
use serde_json::Value;
use sidecar_base::{problem::Problem, watched_file::read_limited};

pub use self::arguments::{EXAMPLES, LoginArgs};
pub use self::flag_table::render_flag_table;
use self::{file_server::FileServer, secrets::SecretFiles};

const MAX_CONFIG_BYTES: u64 = 1 << 20;

/// Merges settings from the environment and the `--config` file into the arguments that follow the command
/// name.
pub fn merge_settings(arguments: Vec<OsString>, command: &Command) -> Result<Vec<OsString>, clap::Error> {
    let invalid_value = |message: String| clap::Error::raw(ErrorKind::InvalidValue, message);
    let file =
        find_config_path(&arguments).or_else(|| std::env::var_os("OAUTH2_PROXY_CONFIG").map(PathBuf::from));
    let file = file.filter(|file| !file.as_os_str().is_empty());
    let text = file.map(|file| {
        read_config(&file).map_err(|error| invalid_value(format!("--config: {} {error}", file.display())))
    });
    settings::merge_into_flags(arguments, command, std::env::vars_os(), text.transpose()?.as_deref())
        .map_err(invalid_value)
}

fn read_config(path: &Path) -> Result<String, String> {
    let bytes = read_limited(path, MAX_CONFIG_BYTES).map_err(|error| format!("cannot be read: {error}"))?;
    if bytes.len() as u64 > MAX_CONFIG_BYTES {
        return Err(format!("has more than {MAX_CONFIG_BYTES} bytes; check that it is the settings file"));
    }
    String::from_utf8(bytes).map_err(|_| "is not UTF-8; check that it is the settings file".to_owned())
}

/// Returns the value of the last `--config`, if present.
fn find_config_path(arguments: &[OsString]) -> Option<PathBuf> {
    arguments.iter().enumerate().rev().find_map(|(index, argument)| {
        let flag = argument.to_str()?.strip_prefix('-')?.trim_start_matches('-');
        match flag.strip_prefix("config")? {
            "" => arguments.get(index + 1).map(PathBuf::from),
            rest => rest.strip_prefix('=').map(PathBuf::from),
        }
    })
}

/// Returns one warning for each setting that has no effect.
pub fn collect_warnings(arguments: &LoginArgs) -> Vec<String> {
    let mut warnings = arguments.warnings.clone();
    warnings.extend(provider::provider_warnings(arguments));
    warnings.extend(config::upstream_warnings(arguments));
    warnings.extend(authentication::exemption_warning(arguments, config::has_application(arguments)));
    warnings.extend(session_store::store_warnings(arguments));
    warnings
}

/// The configuration for a command line. The secret files and sockets that it names exist only as long as
/// this value lives.
pub struct LoginSetup {
    pub config: Value,
    pub admin_address: SocketAddr,
    _file_server: Option<FileServer>,
    secrets: SecretFiles,
}

impl LoginSetup {
    pub fn new(arguments: &LoginArgs) -> anyhow::Result<Self> {
        let secrets = SecretFiles::from_args(arguments)?;
        session_store::validate(arguments, &secrets.paths).map_err(|error| anyhow!(error))?;
        let admin_address = config::admin_address(arguments).map_err(|error| anyhow!(error))?;
        let file_server = FileServer::start(&arguments.upstreams)?;
        let config = config::build_config(arguments, &secrets.paths, file_server.as_ref())
            .map_err(|error| anyhow!(error))?;
        let mut config =
            serde_json::to_value(&config).context("failed to serialize the arguments as a configuration")?;
        if let Some(Value::Object(listener)) = config.pointer_mut("/http/0") {
            // A configuration file must include `sites` even if it is empty.
            listener.entry("sites").or_insert_with(|| Value::Array(Vec::new()));
        }
        Ok(Self { config, admin_address, _file_server: file_server, secrets })
    }

    pub fn describe_problem_with_flag_name(&self, arguments: &LoginArgs, problem: &Problem) -> String {
        let secrets = &self.secrets.paths;
        let field = problem.path.trim_start_matches("http[0].");
        let flag = flag_for_field(arguments, field).unwrap_or(field);
        // Secrets passed as flags are stored in temporary files, whose paths mean nothing to the user. Show
        // the flag name instead.
        let paths = [&secrets.client_id, &secrets.client_secret, &secrets.cookie_secret];
        let internal_paths = paths
            .into_iter()
            .chain(&secrets.provider_ca_bundle)
            .filter(|path| path.starts_with("/proc/self/"));
        let message =
            internal_paths.fold(problem.message.clone(), |message, path| message.replace(path, flag));
        format!("{flag}: {message}; {}", problem.remedy)
    }
}

/// Returns the flag through which the user set a configuration field.
fn flag_for_field(arguments: &LoginArgs, field: &str) -> Option<&'static str> {
    let field = field.trim_start_matches("authentication.oidc.").trim_start_matches("oauth2Proxy.");
    Some(match field.split('[').next()? {
        "clientSecretFile" if arguments.jwt_key.is_some() => "--jwt-key",
        "clientSecretFile" if arguments.jwt_key_file.is_some() => "--jwt-key-file",
        "clientSecretFile" if arguments.entra_id_federated_token_auth => "AZURE_FEDERATED_TOKEN_FILE",
        "pathPrefix" => "--proxy-prefix",
        "scopes" => "--scope",
        "redirectHosts" => "--whitelist-domain",
        "cookies.path" => "--cookie-path",
        "skipRoutes" => "--skip-auth-route, --skip-auth-regex",
        "apiPatterns" => "--api-route",
        "allowedEmails.file" => "--authenticated-emails-file",
        "provider.apiCredentialsFile" if arguments.google_use_application_default_credentials => {
            "--google-use-application-default-credentials"
        }
        "provider.apiCredentialsFile" => "--google-service-account-json",
        "clientIdFile" => "--client-id",
        "clientSecretFile" if arguments.client_secret.is_some() => "--client-secret",
        "clientSecretFile" => "--client-secret-file",
        "cookieSecretFile" if arguments.cookie_secret.is_some() => "--cookie-secret",
        "cookieSecretFile" => "--cookie-secret-file",
        "tls.caFile" => "--provider-ca-file",
        "redirectUrl" => "--redirect-url",
        "authentication.oidc" => "--cookie-expire, --cookie-refresh",
        "authentication.basic.file" => "--htpasswd-file",
        "tls.certificateFile" => "--tls-cert-file",
        "tls.keyFile" => "--tls-key-file",
        _ => return None,
    })
}
