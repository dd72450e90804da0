//! kubectl's connection flags. kubectl passes them to a plugin without interpreting them.

use std::time::Duration;

use clap::{ArgAction, Args};
use crds::units::{self, ValueError};

const HEADING: &str = "Connection options";
const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Flags that select the cluster, the credentials and the namespace. As in kubectl, an empty value is the
/// same as an omitted flag.
#[derive(Clone, Default, Args)]
pub struct ConnectionArgs {
    /// Namespace to use; defaults to the context's namespace
    #[arg(short, long, global = true, help_heading = HEADING, value_name = "NAMESPACE")]
    namespace: Option<String>,

    /// Kubeconfig context to use; defaults to the current context
    #[arg(long, global = true, help_heading = HEADING, value_name = "NAME")]
    pub(super) context: Option<String>,

    /// Kubeconfig file to use; defaults to the files in KUBECONFIG, or ~/.kube/config
    #[arg(long, global = true, help_heading = HEADING, value_name = "FILE")]
    kubeconfig: Option<String>,

    /// Kubeconfig cluster to use instead of the context's
    #[arg(long, global = true, help_heading = HEADING, value_name = "NAME")]
    pub(super) cluster: Option<String>,

    /// Kubeconfig user to use instead of the context's
    #[arg(long, global = true, help_heading = HEADING, value_name = "NAME")]
    pub(super) user: Option<String>,

    /// Address of the API server
    #[arg(short, long, global = true, help_heading = HEADING, value_name = "URL")]
    pub(super) server: Option<String>,

    /// Bearer token for the API server
    #[arg(long, global = true, help_heading = HEADING, value_name = "TOKEN")]
    pub(super) token: Option<String>,

    /// User or service account to impersonate
    #[arg(long = "as", global = true, help_heading = HEADING, value_name = "USER")]
    pub(super) as_user: Option<String>,

    /// Group to impersonate; can be repeated
    #[arg(long = "as-group", global = true, help_heading = HEADING, value_name = "GROUP")]
    pub(super) as_groups: Vec<String>,

    /// UID to impersonate
    #[arg(long, global = true, help_heading = HEADING, value_name = "UID")]
    pub(super) as_uid: Option<String>,

    /// CA certificates for verifying the API server
    #[arg(long, global = true, help_heading = HEADING, value_name = "FILE")]
    pub(super) certificate_authority: Option<String>,

    /// Client certificate for TLS
    #[arg(long, global = true, help_heading = HEADING, value_name = "FILE")]
    pub(super) client_certificate: Option<String>,

    /// Client key for TLS
    #[arg(long, global = true, help_heading = HEADING, value_name = "FILE")]
    pub(super) client_key: Option<String>,

    /// Name to expect in the API server's certificate; defaults to its host name
    #[arg(long, global = true, help_heading = HEADING, value_name = "NAME")]
    pub(super) tls_server_name: Option<String>,

    /// Do not verify the API server's certificate
    #[arg(
        long, global = true, help_heading = HEADING, value_name = "BOOL", hide_possible_values = true,
        action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true",
    )]
    pub(super) insecure_skip_tls_verify: Option<bool>,

    /// Timeout for each API request, or 0 for none; defaults to 30s
    #[arg(long, global = true, help_heading = HEADING, value_name = "DURATION", value_parser = parse_timeout)]
    request_timeout: Option<Duration>,

    /// Accepted for compatibility with kubectl; the plugin has no cache
    #[arg(long, global = true, hide = true, value_name = "DIRECTORY")]
    cache_dir: Option<String>,

    /// Accepted for compatibility with kubectl; the plugin never requests compression
    #[arg(
        long, global = true, hide = true, value_name = "BOOL",
        action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true",
    )]
    disable_compression: Option<bool>,
}

impl ConnectionArgs {
    /// Returns the namespace if the command line names one.
    pub(crate) fn namespace(&self) -> Option<&str> {
        non_empty(&self.namespace)
    }

    /// Returns `true` if the command line asks for a particular cluster or user.
    pub(crate) fn selects_cluster(&self) -> bool {
        let selectors = [&self.kubeconfig, &self.context, &self.cluster, &self.user, &self.server];
        selectors.into_iter().any(|value| non_empty(value).is_some())
    }

    pub(super) fn kubeconfig(&self) -> Option<&str> {
        non_empty(&self.kubeconfig)
    }

    pub(crate) fn with_default_timeout(&self, timeout: Duration) -> Self {
        Self { request_timeout: self.request_timeout.or(Some(timeout)), ..self.clone() }
    }

    pub(super) fn request_timeout(&self) -> Option<Duration> {
        Some(self.request_timeout.unwrap_or(DEFAULT_REQUEST_TIMEOUT)).filter(|timeout| !timeout.is_zero())
    }

    /// Returns the flags that make kubectl use the same cluster and credentials.
    pub(crate) fn to_kubectl_flags(&self) -> Vec<String> {
        let options = [
            ("kubeconfig", &self.kubeconfig),
            ("context", &self.context),
            ("cluster", &self.cluster),
            ("user", &self.user),
            ("server", &self.server),
            ("token", &self.token),
            ("as", &self.as_user),
            ("as-uid", &self.as_uid),
            ("certificate-authority", &self.certificate_authority),
            ("client-certificate", &self.client_certificate),
            ("client-key", &self.client_key),
            ("tls-server-name", &self.tls_server_name),
            ("cache-dir", &self.cache_dir),
        ];
        let mut flags: Vec<String> = options
            .iter()
            .filter_map(|(name, value)| Some(format!("--{name}={}", non_empty(value)?)))
            .collect();
        flags.extend(self.as_groups.iter().map(|group| format!("--as-group={group}")));
        flags.extend(self.insecure_skip_tls_verify.map(|skip| format!("--insecure-skip-tls-verify={skip}")));
        flags.extend(self.disable_compression.map(|disable| format!("--disable-compression={disable}")));
        flags.extend(
            self.request_timeout.map(|timeout| format!("--request-timeout={}ms", timeout.as_millis())),
        );
        flags
    }

    /// Returns the `--kubeconfig` and `--context` flags, each after a space, for a suggested command.
    pub(crate) fn context_flags(&self) -> String {
        let options = [("kubeconfig", &self.kubeconfig), ("context", &self.context)];
        options.iter().filter_map(|(name, value)| Some(format!(" --{name} {}", non_empty(value)?))).collect()
    }
}

pub(super) fn non_empty(value: &Option<String>) -> Option<&str> {
    value.as_deref().filter(|value| !value.is_empty())
}

/// Parses a timeout. As in kubectl, a number without a unit is in seconds.
fn parse_timeout(text: &str) -> Result<Duration, ValueError> {
    match text.parse::<u32>() {
        Ok(seconds) => Ok(Duration::from_secs(seconds.into())),
        Err(_) => text.parse::<units::Duration>().map(|timeout| timeout.as_std()),
    }
}
