//! Finds the settings of a policy that have no effect or cannot work. The rules for everything that a
//! configuration file has too are in the validation crate; only those that concern the pod are here. The mesh's
//! are in [`crate::inject::mesh_warnings`].

use std::path::Path;

use crds::{
    config::{
        BackendSource, HttpListener, KvStore, L4BalanceAlgorithm, SidecarConfig, UnresolvedBackend,
        WeightedSource,
    },
    listener::ListenerView,
    policy::{BackendReference, CapturedName, InjectionMode, SidecarPolicySpec},
    units::Address,
};
use validation::{Problem, find_ineffective_settings, find_latent_template_errors, find_missing_allow};

use super::files::resolve_files;
use crate::{
    inject::{
        cache,
        template::{STARTUP_PROBE_FAILURES, STARTUP_PROBE_PERIOD_SECONDS},
    },
    listeners::ListenerConverter,
};

/// Returns the warnings for `spec`. `is_combined` says whether other policies add to the same sidecar.
pub fn policy_warnings(spec: &SidecarPolicySpec, is_combined: bool) -> Vec<Problem> {
    let config = unresolved_config(&spec.with_default_backends());
    let mut warnings = find_ineffective_settings(&config);
    for warning in &mut warnings {
        warning.path = warning.path.replace("caFile", "caSecret");
        for (index, _) in spec.http.iter().enumerate().filter(|(_, listener)| listener.sites.is_empty()) {
            let listener = format!("http[{index}]");
            warning.path = warning
                .path
                .replace(&format!("{listener}.sites[0].backends"), &format!("{listener}.backends"));
        }
    }
    check_injection(spec, &mut warnings);
    check_caches(spec, &mut warnings);
    check_loopback_listeners(spec, &mut warnings);
    if !is_combined && !spec.combine {
        check_unix_sockets(spec, &mut warnings);
        check_pod_settings(spec, &config, &mut warnings);
    }
    if let Some(index) = spec.s3_listener_index() {
        for warning in &mut warnings {
            warning.path = warning.path.replace(&format!("http[{index}]"), "s3");
        }
    }
    warnings.into_iter().map(|warning| warning.with_path_prefix("spec")).chain(setting_errors(spec)).collect()
}

/// Returns the mistakes that leave the configuration valid: templates that fail for some values, and listeners
/// that admit no client.
pub fn setting_errors(spec: &SidecarPolicySpec) -> Vec<Problem> {
    let templates = spec.files.iter().flat_map(|files| find_latent_template_errors(&resolve_files(files)));
    let listeners = spec.http.iter().enumerate().filter_map(|(index, listener)| {
        let error = find_missing_allow(listener.authentication.as_ref()?)?;
        Some(error.with_path_prefix(&format!("http[{index}].authentication")))
    });
    templates.chain(listeners).map(|error| error.with_path_prefix("spec")).collect()
}

/// Converts `spec` without looking up its Services, so that every list keeps its indices.
fn unresolved_config(spec: &SidecarPolicySpec) -> SidecarConfig {
    let mut converter = ListenerConverter::new("", "");
    let mut config = SidecarConfig {
        kv: spec.kv.as_ref().map(|_| KvStore::default()),
        files: spec.files.as_ref().map(resolve_files),
        aws_credentials: spec.aws_credentials.as_ref().map(|spec| converter.convert_aws_credentials(spec)),
        ..SidecarConfig::default()
    };
    for http in &spec.http {
        let mut listener = converter.convert_http(http);
        copy_backends(&http.view(0), listener.sites.iter_mut().map(|site| &mut site.backends));
        config.http.push(listener);
    }
    // The view of a listener with sites omits the listener's own list of backends.
    for tcp in &spec.tcp {
        let mut listener = converter.convert_tcp(tcp);
        copy_backends(&tcp.view(0), listener.backend_sets_mut().skip(usize::from(!tcp.sites.is_empty())));
        config.tcp.push(listener);
    }
    for udp in &spec.udp {
        let mut listener = converter.convert_udp(udp);
        copy_backends(&udp.view(0), listener.backend_sets_mut().skip(usize::from(!udp.sites.is_empty())));
        config.udp.push(listener);
    }
    config
}

fn copy_backends<'a>(
    listener: &ListenerView<'_, BackendReference>,
    targets: impl Iterator<Item = &'a mut Vec<WeightedSource>>,
) {
    let convert = |backend: &BackendReference| {
        let source = match (&backend.addresses, &backend.dns) {
            (Some(addresses), _) => BackendSource::Addresses(addresses.clone()),
            (_, Some(dns)) => BackendSource::Dns(dns.clone()),
            _ => BackendSource::Unresolved(UnresolvedBackend::default()),
        };
        WeightedSource { source, weight: backend.weight }
    };
    for (target, backends) in targets.zip(&listener.backends) {
        target.extend(backends.iter().map(convert));
    }
}

fn check_injection(spec: &SidecarPolicySpec, warnings: &mut Vec<Problem>) {
    let injection = &spec.injection;
    if injection.mode == InjectionMode::Container && spec.capturing_listeners().next().is_some() {
        let message = "a regular container cannot capture a listener's service or hostnames";
        warnings.push(Problem::for_field("injection.mode", message, "use Auto or Native"));
    }
    if injection.watch_own_pod && injection.mode == InjectionMode::Native {
        let message = "has no effect with mode: Native, but lets the pod read all pods in its namespace";
        warnings.push(Problem::for_field("injection.watchOwnPod", message, "remove it"));
    }
    if let (Some(probe), Some(files)) = (&injection.startup_probe, &spec.files) {
        let period = u64::from(probe.period_seconds.unwrap_or(STARTUP_PROBE_PERIOD_SECONDS));
        let failures = u64::from(probe.failure_threshold.unwrap_or(STARTUP_PROBE_FAILURES));
        let seconds = u64::from(probe.initial_delay_seconds.unwrap_or(0)) + period * failures;
        if seconds <= files.settings.start_timeout.as_std().as_secs() {
            let message =
                format!("never expires, because the startup probe restarts the sidecar after {seconds}s");
            let remedy = "lower it, or raise injection.startupProbe.failureThreshold";
            warnings.push(Problem::for_field("files.startTimeout", message, remedy));
        }
    }
}

fn check_caches(spec: &SidecarPolicySpec, warnings: &mut Vec<Problem>) {
    let memory_limit = spec.injection.resources.limits.memory.as_ref();
    for (index, listener) in spec.http.iter().enumerate() {
        let Some(settings) = listener.cache.as_ref().map(|cache| &cache.settings) else { continue };
        let mut warn = |field: &str, message: &str, remedy: &str| {
            warnings.push(Problem::for_field(format!("http[{index}].cache.{field}"), message, remedy));
        };
        if cache::unwritable_directory(spec, listener).is_some() {
            warn("local.directory", "is not in a writable volume", "add one to injection.volumeMounts");
        }
        if memory_limit
            .is_some_and(|limit| limit.thousandths() / 1000 <= u128::from(settings.fill_memory.bytes()))
        {
            let remedy = "lower it, or raise injection.resources.limits.memory";
            warn("fillMemory", "does not fit in the sidecar's memory limit", remedy);
        }
        if listener.view(index).is_captured
            && settings.public_prefixes.iter().any(|prefix| prefix.host().is_none())
        {
            let message = "a prefix without a host does not match requests for the captured name";
            warn("publicPrefixes", message, "write it as HOST/PATH");
        }
    }
}

/// Reports settings that need remote clients on listeners that only the pod can reach.
fn check_loopback_listeners(spec: &SidecarPolicySpec, warnings: &mut Vec<Problem>) {
    let is_private = |listener: &ListenerView<'_, BackendReference>| {
        let mut backends = spec.listeners().flat_map(|other| other.backends).flat_map(static_addresses);
        !listener.is_captured
            && listener.address.ip().is_some_and(|address| address.is_loopback())
            && backends.all(|backend| *backend != listener.socket_address())
    };
    let http = spec.http.iter().map(|http| (http.tls.as_ref(), None));
    let tcp = spec.tcp.iter().map(|tcp| {
        let balance = (!tcp.settings.proxy_protocol.accept).then_some(tcp.settings.balance);
        (tcp.tls.as_ref().map(|tls| &tls.settings), balance)
    });
    let udp = spec.udp.iter().map(|udp| (None, Some(udp.settings.balance)));
    for (listener, (tls, balance)) in spec.listeners().zip(http.chain(tcp).chain(udp)) {
        let path = listener.field_path();
        if tls.is_some_and(|tls| tls.settings.identity.is_some()) && is_private(&listener) {
            let message = "other sidecars cannot reach a loopback address";
            warnings.push(Problem::for_field(
                format!("{path}.tls.identity"),
                message,
                "set address: 0.0.0.0",
            ));
        }
        if balance == Some(L4BalanceAlgorithm::SourceHash) && is_private(&listener) {
            let message =
                "all clients have the loopback address, so SourceHash sends every pod to the same backend";
            warnings.push(Problem::for_field(format!("{path}.balance"), message, "use another algorithm"));
        }
    }
}

fn check_unix_sockets(spec: &SidecarPolicySpec, warnings: &mut Vec<Problem>) {
    let find_mount = |path: &Path| {
        let mounts = spec.injection.volume_mounts.iter().filter(|mount| path.starts_with(&mount.mount_path));
        mounts.max_by_key(|mount| mount.mount_path.len())
    };
    for listener in spec.listeners() {
        if let Address::Unix(path) = listener.socket_address()
            && find_mount(&path).is_some_and(|mount| mount.read_only)
        {
            warnings.push(Problem::for_field(
                format!("{}.address", listener.field_path()),
                "the socket cannot be created in a read-only volume",
                "remove readOnly in injection.volumeMounts",
            ));
        }
        for (set, backends) in listener.backends.iter().enumerate() {
            let is_unmounted =
                |address: &&Address| matches!(address, Address::Unix(path) if find_mount(path).is_none());
            if let Some(address) = static_addresses(backends).find(is_unmounted) {
                warnings.push(Problem::for_field(
                    listener.backends_field_path(set),
                    format!("{address} is not in a volume of the sidecar"),
                    "add its volume to injection.volumeMounts",
                ));
            }
        }
    }
}

fn static_addresses(backends: &[BackendReference]) -> impl Iterator<Item = &Address> {
    backends.iter().flat_map(|backend| &backend.addresses).flatten().flat_map(|pattern| pattern.addresses())
}

/// Reports settings of the whole pod that none of the policy's features uses.
fn check_pod_settings(spec: &SidecarPolicySpec, config: &SidecarConfig, warnings: &mut Vec<Problem>) {
    // A policy without features is a base for other policies.
    if spec.listeners().next().is_none() && spec.kv.is_none() && spec.files.is_none() && spec.mesh.is_none() {
        return;
    }
    let captures_service =
        spec.capturing_listeners().any(|listener| matches!(listener.name, CapturedName::Service(_)));
    if spec.redirects() && spec.mesh.is_none() && !captures_service {
        let remedy = "add mesh: {} or a listener with service, or remove the field";
        warnings.push(Problem::for_field("capture", "has no effect, because no Service is captured", remedy));
    }
    if spec.injection.proxy.is_some() && spec.aws_credentials.is_none() && !config.http.iter().any(uses_proxy)
    {
        let message = "has no effect, because only requests to STS, cache stores and token issuers use it";
        warnings.push(Problem::for_field("injection.proxy", message, "remove it"));
    }
}

fn uses_proxy(listener: &HttpListener) -> bool {
    listener.cache.as_ref().is_some_and(|cache| cache.settings.has_bucket())
        || listener.sites.iter().any(|site| site.aws_sigv4.is_some())
        || listener.authentication.as_ref().is_some_and(|settings| {
            settings.oidc.is_some() || settings.jwt.as_ref().is_some_and(|jwt| jwt.jwks.url.is_some())
        })
}
