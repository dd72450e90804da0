//! Converts the `sidecar balance` arguments to a sidecar configuration. Performs no I/O.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::Path,
};

use crds::{
    config::{
        AccessLog, AccessLogFormat, AccessLogScope, AwsKeyFiles, AwsSigv4, BackendDownResponse,
        BackendSource, BackendTls, BackendTlsSettings, BalanceAlgorithm, Cache, CacheSettings, CheckSchedule,
        DnsBackend, HealthCheck, HttpListener, HttpSettings, InitialHealth, KeyPairFiles, ListenerTls,
        ListenerTlsSettings, LocalCache, MinioCompatEndpoints, RetrySettings, SelfSigned, SidecarConfig,
        Site, TlsVersion, WeightedSource,
    },
    units::{self, ListenAddress, StatusRange, ValueError},
};

use super::{
    arguments::{BalanceAlgorithmArg, BalanceArgs, TraceMode},
    secret::SecretPaths,
    site::{SiteArgument, SiteEndpoint, SiteParseError},
};
use crate::command::inline_config::address_sources;

/// The listener name in logs and metrics.
const LISTENER_NAME: &str = "sidekick";

/// Number of failed health checks after which a server is marked down. With two checks, a failure is still
/// detected as quickly as in MinIO's sidekick.
const UNHEALTHY_THRESHOLD: u32 = 2;

/// Inputs to the configuration that come from the host rather than the arguments.
#[derive(Debug, Clone, Default)]
pub(super) struct HostEnvironment {
    /// Whether this machine can bind IPv6 sockets.
    pub(super) supports_ipv6: bool,
    pub(super) secret_paths: SecretPaths,
}

/// An error converting the arguments to a configuration.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum BalanceArgsError {
    #[error("SITE {number}: {cause}")]
    Site { number: usize, cause: SiteParseError },
    #[error("--auto-tls-host: {0}")]
    AutoTlsHost(ValueError),
    #[error("{flag}: the path is not valid UTF-8; rename the file")]
    NonUtf8Path { flag: &'static str },
    #[error(
        "--address: needs a host with --sign-region, because every client can use the AWS credentials; use \
         127.0.0.1:{0}, or 0.0.0.0:{0} to sign for anyone who can reach this machine"
    )]
    SigningWithoutHost(u16),
}

type Result<T, E = BalanceArgsError> = std::result::Result<T, E>;

pub(super) fn build_config(arguments: &BalanceArgs, host_info: &HostEnvironment) -> Result<SidecarConfig> {
    if arguments.sign_region.is_some() && arguments.address.ip.is_none() {
        return Err(BalanceArgsError::SigningWithoutHost(arguments.address.port));
    }
    let mut sites = Vec::new();
    for (text, number) in arguments.sites.iter().zip(1..) {
        let site = SiteArgument::parse(text).map_err(|cause| BalanceArgsError::Site { number, cause })?;
        sites.push(self::build_site(&site, number, arguments)?);
    }
    let settings = HttpSettings {
        health: health_check_config(arguments),
        balance: match arguments.host_balance {
            BalanceAlgorithmArg::Adaptive => BalanceAlgorithm::Adaptive,
            BalanceAlgorithmArg::Least => BalanceAlgorithm::LeastRequest,
            BalanceAlgorithmArg::Random => BalanceAlgorithm::Random,
        },
        // An object store normally starts responding quickly, so retry a request whose response is slow to
        // start.
        retries: RetrySettings { slow: true, ..RetrySettings::default() },
        forwarded_headers: true,
        down_answer: BackendDownResponse::BackendDown,
        sidekick: MinioCompatEndpoints { health: true, certificates: true, metrics: true },
        access_log: access_log(arguments),
        ..HttpSettings::default()
    };
    let listener = HttpListener {
        address: ListenAddress::Ip(arguments.address.ip.unwrap_or_else(|| wildcard_address(host_info))),
        tls: listener_tls(arguments, host_info)?,
        settings,
        cache: cache_config(arguments, host_info)?,
        ..HttpListener::new(LISTENER_NAME, arguments.address.port, sites)
    };
    Ok(SidecarConfig { http: vec![listener], ..SidecarConfig::default() })
}

/// Builds the cache configuration. clap ensures that an endpoint comes with a bucket and credentials.
fn cache_config(arguments: &BalanceArgs, host_info: &HostEnvironment) -> Result<Option<Cache>> {
    let mut settings = CacheSettings {
        revalidate_after: arguments.cache_revalidate_after,
        public_prefixes: arguments.cache_public_prefix.clone(),
        ..CacheSettings::default()
    };
    let bucket_keys =
        host_info.secret_paths.cache_key_paths.clone().filter(|_| arguments.cache_endpoint.is_some());
    if let Some(directory) = &arguments.cache {
        let total = arguments.cache_capacity.clone().filter(|_| bucket_keys.is_none());
        let capacity = arguments.cache_disk_capacity.clone().or(total);
        settings.local = Some(LocalCache {
            capacity: capacity.unwrap_or(LocalCache::default().capacity),
            directory: Some(path_to_string(directory, "--cache")?),
        });
    }
    let Some(keys) = bucket_keys else {
        return Ok(settings.local.is_some().then(|| Cache::new(settings, String::new())));
    };
    settings.endpoint.clone_from(&arguments.cache_endpoint);
    settings.bucket.clone_from(&arguments.cache_bucket);
    settings.min_size = arguments.cache_min_size.clone();
    settings.capacity.clone_from(&arguments.cache_capacity);
    Ok(Some(Cache {
        access_key_file: Some(keys.access_key),
        secret_key_file: Some(keys.secret_key),
        ..Cache::new(settings, keys.encryption_key)
    }))
}

fn max_tls_version(arguments: &BalanceArgs) -> TlsVersion {
    if arguments.tls_max == "1.2" { TlsVersion::V12 } else { TlsVersion::V13 }
}

/// Returns the wildcard address. `::` also accepts IPv4 connections.
fn wildcard_address(host_info: &HostEnvironment) -> IpAddr {
    if host_info.supports_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() }
}

fn listener_tls(arguments: &BalanceArgs, host_info: &HostEnvironment) -> Result<Option<ListenerTls>> {
    if !arguments.auto_tls_host.is_empty() {
        let hosts = arguments.auto_tls_host.iter().map(|host| host.parse());
        let hosts = hosts.collect::<Result<_, _>>().map_err(BalanceArgsError::AutoTlsHost)?;
        return Ok(Some(ListenerTls {
            max_version: max_tls_version(arguments),
            settings: ListenerTlsSettings {
                self_signed: Some(SelfSigned { hosts }),
                ..ListenerTlsSettings::default()
            },
            ..ListenerTls::default()
        }));
    }
    let (Some(certificate), Some(key)) = (&arguments.cert, &arguments.key) else { return Ok(None) };
    Ok(Some(ListenerTls {
        certificate_file: Some(path_to_string(certificate, "--cert")?),
        key_file: Some(path_to_string(key, "--key")?),
        key_password_file: host_info.secret_paths.key_password.clone(),
        max_version: max_tls_version(arguments),
        ..ListenerTls::default()
    }))
}

fn backend_tls(arguments: &BalanceArgs) -> Result<BackendTls> {
    let client_certificate = match (&arguments.client_cert, &arguments.client_key) {
        (Some(certificate), Some(key)) => Some(KeyPairFiles {
            certificate_file: path_to_string(certificate, "--client-cert")?,
            key_file: path_to_string(key, "--client-key")?,
            key_password_file: None,
        }),
        _ => None,
    };
    Ok(BackendTls {
        ca_file: arguments.cacert.as_ref().map(|file| path_to_string(file, "--cacert")).transpose()?,
        client_certificate,
        settings: BackendTlsSettings {
            insecure_skip_verify: arguments.insecure,
            max_version: max_tls_version(arguments),
            ..BackendTlsSettings::default()
        },
        ..BackendTls::default()
    })
}

fn path_to_string(path: &Path, flag: &'static str) -> Result<String> {
    path.to_str().map(str::to_owned).ok_or(BalanceArgsError::NonUtf8Path { flag })
}

fn build_site(site: &SiteArgument, number: usize, arguments: &BalanceArgs) -> Result<Site> {
    let mut addresses = Vec::new();
    let mut sources = Vec::new();
    for endpoint in &site.endpoints {
        match endpoint {
            SiteEndpoint::Address(address) => addresses.push(address.clone()),
            SiteEndpoint::Name(host, port) => sources.push(BackendSource::Dns(DnsBackend {
                refresh: Some(to_config_duration(arguments.dns_ttl)),
                ..DnsBackend::new(host.clone(), *port)
            })),
        }
    }
    sources.extend(address_sources(&addresses));
    let backends = sources.into_iter().map(WeightedSource::from).collect();
    let tls = site.uses_tls.then(|| backend_tls(arguments)).transpose()?;
    let aws_sigv4 = arguments.sign_region.as_ref().map(|region| AwsSigv4 {
        unsigned_payload: arguments.sign_unsigned_payload,
        client_endpoints: arguments.sign_client_endpoint.clone(),
        ..AwsSigv4::new(region, AwsKeyFiles::default())
    });
    Ok(Site { tls, aws_sigv4, ..Site::new(format!("site{number}"), backends) })
}

fn health_check_config(arguments: &BalanceArgs) -> HealthCheck {
    HealthCheck {
        path: Some(arguments.health_path.0.clone()),
        last_site_path: arguments.read_health_path.as_ref().map(|path| path.0.clone()),
        // MinIO's sidekick uses Go's HTTP client, which sends the host name and follows redirects.
        host_by_name: true,
        follow_redirects: true,
        initial: InitialHealth::Down,
        schedule: CheckSchedule {
            port: Some(arguments.health_port).filter(|port| *port != 0),
            // MinIO's sidekick waits a random time of 1 to 2 times the configured duration. An interval of
            // 1.5 times that duration with 33% jitter covers the same range.
            interval: to_config_duration(arguments.health_duration * 3 / 2),
            jitter_percent: 33,
            timeout: to_config_duration(arguments.health_timeout),
            ..CheckSchedule::default()
        },
        unhealthy_threshold: UNHEALTHY_THRESHOLD,
        optimistic: arguments.health_optimistic,
        // Panic mode would send traffic to unhealthy servers when all servers are down. Disable it, because
        // users of MinIO's sidekick expect a 502 `BackendDown` response.
        panic: false,
        ..HealthCheck::default()
    }
}

fn access_log(arguments: &BalanceArgs) -> Option<AccessLog> {
    let trace_mode = arguments.trace_mode()?;
    Some(AccessLog {
        format: if arguments.json { AccessLogFormat::Json } else { AccessLogFormat::Text },
        of: match trace_mode {
            TraceMode::All => AccessLogScope::All,
            TraceMode::Application => AccessLogScope::Requests,
            TraceMode::Minio => AccessLogScope::Checks,
        },
        statuses: arguments.status_code.iter().map(|status| StatusRange::single(*status)).collect(),
        errors_only: arguments.errors,
        ..AccessLog::default()
    })
}

/// Truncates to whole milliseconds. Values below 1 ms are rejected during argument parsing.
fn to_config_duration(duration: std::time::Duration) -> units::Duration {
    units::Duration::from_millis(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}
