//! Loads kubeconfig files and applies the connection flags, with kubectl's rules.
//!
//! The loader in `kube` differs from kubectl: it fails on a missing file in `KUBECONFIG`, ignores an unknown
//! user, and matches `NO_PROXY` against the proxy instead of the API server.

use std::{
    env, io,
    path::{Path, PathBuf},
};

use crds::units::redact_url;
use hyper::Uri;
use kube::{
    Config,
    config::{AuthInfo, Cluster, Context, ExecAuthCluster, Kubeconfig, KubeconfigError},
};
use rustls::pki_types::{CertificateDer, pem::PemObject};

use super::{
    arguments::{ConnectionArgs, non_empty},
    error::ConnectionError,
    proxy::ProxyEnvironment,
};

type Result<T, E = ConnectionError> = std::result::Result<T, E>;

/// Reads `explicit_path`, or else merges the existing files in `KUBECONFIG`, or else reads `~/.kube/config`.
pub(super) fn load(explicit_path: Option<&str>) -> Result<Kubeconfig> {
    let paths = match (explicit_path, env::var_os("KUBECONFIG").filter(|list| !list.is_empty())) {
        (Some(path), _) => vec![PathBuf::from(path)],
        (None, Some(list)) => env::split_paths(&list).collect(),
        (None, None) => env::home_dir().map(|home| home.join(".kube").join("config")).into_iter().collect(),
    };
    let mut merged = Kubeconfig::default();
    for path in paths {
        match read(&path) {
            Err(KubeconfigError::ReadConfig(error, _))
                if error.kind() == io::ErrorKind::NotFound && explicit_path.is_none() => {}
            file => {
                let path = path.display().to_string();
                merged = file
                    .and_then(|file| merged.merge(file))
                    .map_err(|error| ConnectionError::from_kubeconfig(path, error))?;
            }
        }
    }
    Ok(merged)
}

fn read(path: &Path) -> Result<Kubeconfig, KubeconfigError> {
    let mut file = Kubeconfig::read_from(path)?;
    // kubectl writes `current-context: ""`, which must not hide the current context of a later file.
    file.current_context.take_if(|name| name.is_empty());
    Ok(file)
}

/// Builds the client configuration for the selected context. Inside a pod, falls back to its service account
/// if the kubeconfig and the flags name no server.
pub(super) fn resolve(
    kubeconfig: &Kubeconfig,
    flags: &ConnectionArgs,
    proxies: &ProxyEnvironment,
) -> Result<Config> {
    let (context, mut cluster, mut user) = select_entries(kubeconfig, flags)?;
    let mut namespace = non_empty(&context.namespace).map(str::to_owned);
    if non_empty(&cluster.server).or(non_empty(&flags.server)).is_none() {
        if env::var_os("KUBERNETES_SERVICE_HOST").is_none() {
            return Err(missing_server_error(kubeconfig, flags));
        }
        let in_cluster = Config::incluster()?;
        cluster.server = Some(in_cluster.cluster_url.to_string());
        cluster.certificate_authority = in_cluster.root_cert_file.map(|path| path.display().to_string());
        user = in_cluster.auth_info;
        namespace.get_or_insert(in_cluster.default_namespace);
    }
    override_cluster(&mut cluster, flags);
    override_user(&mut user, flags)?;
    let mut config = Config::new(parse_server_url(&cluster, &user)?);
    // Like kubectl, never send the kubeconfig's credentials to a plain HTTP address from the command line.
    if non_empty(&flags.server).is_some() && config.cluster_url.scheme_str() == Some("http") {
        let AuthInfo { impersonate, impersonate_groups, impersonate_uid, .. } = user;
        user = AuthInfo { impersonate, impersonate_groups, impersonate_uid, ..AuthInfo::default() };
    }
    // This conversion also loads the CA certificates, from their file or from inline data.
    let cluster_info = ExecAuthCluster::try_from(&cluster)
        .map_err(|error| ConnectionError::CertificateAuthority(error.into()))?;
    config.root_cert =
        cluster_info.certificate_authority_data.as_deref().map(parse_certificates).transpose()?;
    if let Some(exec) = user.exec.as_mut().filter(|exec| exec.provide_cluster_info) {
        exec.cluster = Some(cluster_info);
    }
    config.proxy_url = proxies.select(non_empty(&cluster.proxy_url), &config.cluster_url)?;
    config.accept_invalid_certs = cluster.insecure_skip_tls_verify.unwrap_or_default();
    config.tls_server_name = non_empty(&cluster.tls_server_name).map(str::to_owned);
    config.auth_info = user;
    if let Some(namespace) = namespace {
        config.default_namespace = namespace;
    }
    Ok(config)
}

/// Returns the selected context, cluster and user. Each is empty if nothing selects one.
fn select_entries(kubeconfig: &Kubeconfig, flags: &ConnectionArgs) -> Result<(Context, Cluster, AuthInfo)> {
    let contexts = kubeconfig.contexts.iter().map(|entry| (entry.name.as_str(), &entry.context));
    let context =
        find_entry("context", non_empty(&flags.context).or(kubeconfig.current_context.as_deref()), contexts)?;
    let clusters = kubeconfig.clusters.iter().map(|entry| (entry.name.as_str(), &entry.cluster));
    let cluster = match find_entry("cluster", non_empty(&flags.cluster).or(Some(&context.cluster)), clusters)
    {
        Err(_) if non_empty(&flags.cluster).is_none() && non_empty(&flags.server).is_some() => {
            Cluster::default()
        }
        cluster => cluster?,
    };
    let users = kubeconfig.auth_infos.iter().map(|entry| (entry.name.as_str(), &entry.auth_info));
    let user = match find_entry("user", non_empty(&flags.user).or(context.user.as_deref()), users) {
        // kubectl connects without credentials if the context names a user that does not exist.
        Err(_) if non_empty(&flags.user).is_none() => AuthInfo::default(),
        user => user?,
    };
    Ok((context, cluster, user))
}

fn find_entry<'a, T: Clone + Default + 'a>(
    kind: &'static str,
    name: Option<&str>,
    entries: impl Iterator<Item = (&'a str, &'a Option<T>)> + Clone,
) -> Result<T> {
    let Some(name) = name.filter(|name| !name.is_empty()) else { return Ok(T::default()) };
    match entries.clone().find(|(candidate, _)| *candidate == name) {
        Some((_, entry)) => Ok(entry.clone().unwrap_or_default()),
        None => {
            let available = list_names(entries.map(|(name, _)| name));
            Err(ConnectionError::UnknownEntry { kind, name: name.to_owned(), available })
        }
    }
}

fn list_names<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<&str> = names.collect();
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

fn missing_server_error(kubeconfig: &Kubeconfig, flags: &ConnectionArgs) -> ConnectionError {
    let has_context = non_empty(&flags.context).is_some() || kubeconfig.current_context.is_some();
    if has_context || non_empty(&flags.cluster).is_some() {
        ConnectionError::ServerUrl { url: String::new() }
    } else if kubeconfig.contexts.is_empty() {
        ConnectionError::NotConfigured
    } else {
        let available = list_names(kubeconfig.contexts.iter().map(|entry| entry.name.as_str()));
        ConnectionError::NoCurrentContext { available }
    }
}

fn override_cluster(cluster: &mut Cluster, flags: &ConnectionArgs) {
    let skips_verification = flags.insecure_skip_tls_verify.unwrap_or_default();
    // Either flag replaces all of the kubeconfig's verification settings.
    if skips_verification || non_empty(&flags.certificate_authority).is_some() {
        cluster.insecure_skip_tls_verify = Some(skips_verification);
        cluster.certificate_authority = non_empty(&flags.certificate_authority).map(str::to_owned);
        cluster.certificate_authority_data = None;
    }
    if non_empty(&flags.server).is_some() || non_empty(&flags.tls_server_name).is_some() {
        cluster.tls_server_name = non_empty(&flags.tls_server_name).map(str::to_owned);
    }
    if let Some(server) = non_empty(&flags.server) {
        cluster.server = Some(server.to_owned());
    }
}

fn override_user(user: &mut AuthInfo, flags: &ConnectionArgs) -> Result<()> {
    if let Some(token) = non_empty(&flags.token) {
        user.token = Some(token.into());
        user.token_file = None;
        user.exec = None;
        user.auth_provider = None;
        user.password = None;
    }
    if let Some(path) = non_empty(&flags.client_certificate) {
        user.client_certificate = Some(path.to_owned());
        user.client_certificate_data = None;
    }
    if let Some(path) = non_empty(&flags.client_key) {
        user.client_key = Some(path.to_owned());
        user.client_key_data = None;
    }
    if let Some(name) = non_empty(&flags.as_user) {
        user.impersonate = Some(name.to_owned());
    }
    if let Some(uid) = non_empty(&flags.as_uid) {
        user.impersonate_uid = Some(uid.to_owned());
    }
    if !flags.as_groups.is_empty() {
        user.impersonate_groups = Some(flags.as_groups.clone());
    }
    let needs_user = non_empty(&flags.as_uid).is_some() || !flags.as_groups.is_empty();
    if needs_user && user.impersonate.is_none() {
        Err(ConnectionError::ImpersonationWithoutUser)
    } else {
        Ok(())
    }
}

/// Parses the server's address. An address without a scheme uses TLS if any TLS setting is present.
fn parse_server_url(cluster: &Cluster, user: &AuthInfo) -> Result<Uri> {
    let address = cluster.server.as_deref().unwrap_or_default();
    let tls_settings = [
        &cluster.certificate_authority,
        &cluster.certificate_authority_data,
        &user.client_certificate,
        &user.client_certificate_data,
    ];
    let uses_tls =
        cluster.insecure_skip_tls_verify == Some(true) || tls_settings.iter().any(|value| value.is_some());
    let url = match (address.contains("://"), uses_tls) {
        (true, _) => address.to_owned(),
        (false, true) => format!("https://{address}"),
        (false, false) => format!("http://{address}"),
    };
    let url = url.parse().ok().filter(|url: &Uri| matches!(url.scheme_str(), Some("http" | "https")));
    url.ok_or_else(|| ConnectionError::ServerUrl { url: redact_url(address) })
}

fn parse_certificates(pem: &[u8]) -> Result<Vec<Vec<u8>>> {
    let certificates: Result<Vec<Vec<u8>>, _> =
        CertificateDer::pem_slice_iter(pem).map(|certificate| certificate.map(|der| der.to_vec())).collect();
    match certificates {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        _ => Err(ConnectionError::CertificateAuthority("they are not in PEM format".into())),
    }
}
