//! The flags of `sidecar balance`, which match the flags and defaults of MinIO's sidekick.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    num::NonZeroUsize,
    path::PathBuf,
    time::Duration,
};

use clap::{ArgGroup, Args, builder::ArgPredicate};
use crds::units::{BucketName, ByteSize, HttpUrl, PathPrefix, ValueError};
use sidecar_core::flags::{self, duration};

/// A replacement for MinIO's sidekick that accepts the same flags.
#[derive(Debug, Clone, Args)]
#[command(group = ArgGroup::new("cache_tier").multiple(true), mut_args = flags::prefix_env("SIDEKICK_"))]
pub(in crate::command) struct BalanceArgs {
    /// Sites in failover order: comma-separated pools of URLs, with ranges such as http://minio{1...4}:9000
    #[arg(value_name = "SITE", required = true, num_args = 1..)]
    pub(super) sites: Vec<String>,

    /// Address to listen on; omit the host to listen on all interfaces. With --sign-region, the default is
    /// 127.0.0.1:8080, and the host cannot be omitted
    #[arg(
        short,
        long,
        value_name = "[HOST]:PORT",
        env,
        default_value = ":8080",
        default_value_if("sign_region", ArgPredicate::IsPresent, "127.0.0.1:8080")
    )]
    pub(super) address: ListenAddress,

    /// Health check path, which must return 200
    #[arg(short = 'p', long, value_name = "PATH", env, default_value = "/")]
    pub(super) health_path: HealthCheckPath,

    /// Health check path for the last site, which may be read-only [default: same as --health-path]
    #[arg(short, long, value_name = "PATH", env)]
    pub(super) read_health_path: Option<HealthCheckPath>,

    /// Health check port; 0 uses the server's port
    #[arg(long, value_name = "PORT", env, default_value = "0")]
    pub(super) health_port: u16,

    /// Interval between health checks; a number without a unit means seconds
    #[arg(short = 'd', long, value_name = "DURATION", env, default_value = "5s", value_parser = parse_interval)]
    pub(super) health_duration: Duration,

    /// Health check timeout
    #[arg(long, value_name = "DURATION", env, default_value = "10s", value_parser = parse_interval)]
    pub(super) health_timeout: Duration,

    /// Run health checks only while a server is down, and rely on request failures while it is up
    #[arg(long, env)]
    pub(super) health_optimistic: bool,

    /// Load balancing algorithm within a site
    #[arg(long, value_name = "HOW", env, value_enum, default_value = "adaptive")]
    pub(super) host_balance: BalanceAlgorithmArg,

    /// Treat each address of a DNS name as a separate server. The sidecar always does this, so the flag has
    /// no effect
    #[arg(long, env)]
    pub(super) rr_dns_mode: bool,

    /// Maximum time to cache DNS records, regardless of their TTL
    #[arg(long, value_name = "DURATION", env, default_value = "10m", value_parser = parse_interval)]
    pub(super) dns_ttl: Duration,

    /// Skip verification of server certificates. This lets an on-path attacker read and modify all traffic
    #[arg(short, long, env)]
    pub(super) insecure: bool,

    /// PEM file with the CAs that verify server certificates [default: the system's CAs]
    #[arg(long, value_name = "FILE", env)]
    pub(super) cacert: Option<PathBuf>,

    /// PEM file with the client certificate to present to servers
    #[arg(long, value_name = "FILE", env, requires = "client_key")]
    pub(super) client_cert: Option<PathBuf>,

    /// PEM file with the private key for --client-cert
    #[arg(long, value_name = "FILE", env, requires = "client_cert")]
    pub(super) client_key: Option<PathBuf>,

    /// PEM file with the certificate to present to clients; reloaded when it changes
    #[arg(long, value_name = "FILE", env, requires = "key")]
    pub(super) cert: Option<PathBuf>,

    /// PEM file with the private key for --cert
    #[arg(long, value_name = "FILE", env, requires = "cert")]
    pub(super) key: Option<PathBuf>,

    /// Password for --key. Prefer SIDEKICK_KEY_PASSWORD, because other users can read command-line arguments
    #[arg(long, value_name = "PASSWORD", env, hide_env_values = true, requires = "key")]
    pub(super) key_password: Option<Password>,

    /// Serve TLS with a self-signed certificate for these hosts, generated at each start; clients can fetch
    /// it from /v1/certificates
    #[arg(long, value_name = "HOST", env, value_delimiter = ',', conflicts_with = "cert")]
    pub(super) auto_tls_host: Vec<String>,

    /// Maximum TLS version, for both clients and servers
    #[arg(long, value_name = "VERSION", env, value_parser = ["1.2", "1.3"], default_value = "1.3")]
    pub(super) tls_max: String,

    /// Cache responses in this directory, and revalidate them with the servers on every request
    #[arg(long, value_name = "DIR", group = "cache_tier")]
    pub(super) cache: Option<PathBuf>,

    /// Maximum disk space for --cache [default: --cache-capacity if there is no bucket, or else 1GiB]
    #[arg(long, value_name = "SIZE", requires = "cache", value_parser = parse_size)]
    pub(super) cache_disk_capacity: Option<ByteSize>,

    /// Serve cached responses to a client for this long before revalidating again, at most 1h. Requires a
    /// loopback --address or --sign-region, because signatures are not verified during that time
    #[arg(long, value_name = "DURATION", requires = "cache_tier")]
    pub(super) cache_revalidate_after: Option<crds::units::Duration>,

    /// Serve fresh cached responses under these prefixes (comma-separated) to any client, without asking a
    /// server or verifying signatures. Use HOST/PATH, or /PATH if clients use an IP address or localhost
    #[arg(long, value_name = "PREFIX", env, value_delimiter = ',', requires = "cache_tier")]
    pub(super) cache_public_prefix: Vec<PathPrefix>,

    /// Cache responses in a bucket of this S3 service, and revalidate them with the servers on every request
    #[arg(
        long,
        value_name = "URL",
        env,
        group = "cache_tier",
        requires_all = ["cache_bucket", "cache_access_key", "cache_secret_key"]
    )]
    pub(super) cache_endpoint: Option<HttpUrl>,

    /// Existing bucket to use as the cache
    #[arg(long, value_name = "BUCKET", env)]
    pub(super) cache_bucket: Option<BucketName>,

    /// Access key for the cache service
    #[arg(long, value_name = "KEY", env)]
    pub(super) cache_access_key: Option<String>,

    /// Secret key for the cache service, from which the encryption key for cached responses is derived.
    /// Prefer SIDEKICK_CACHE_SECRET_KEY, because other users can read command-line arguments
    #[arg(long, value_name = "KEY", env, hide_env_values = true)]
    pub(super) cache_secret_key: Option<Password>,

    /// Encryption key for cached responses, instead of one derived from the secret key: at least 16 bytes,
    /// and the same on all instances that share the bucket
    #[arg(long, value_name = "KEY", env, hide_env_values = true, value_parser = parse_cache_encryption_key)]
    pub(super) cache_seal_key: Option<Password>,

    /// Maximum total size of cached responses. The least recently read ones are evicted first [default:
    /// 100GiB in a bucket, 1GiB on disk]
    #[arg(long, value_name = "SIZE", env, value_parser = parse_size)]
    pub(super) cache_capacity: Option<ByteSize>,

    /// Minimum size of a response to cache in the bucket
    #[arg(long, value_name = "SIZE", env, default_value = "1MiB", value_parser = parse_size)]
    pub(super) cache_min_size: ByteSize,

    /// Ignored, and accepted for compatibility. A failing cache store is always probed until it recovers
    #[arg(long, value_name = "DURATION", env, hide = true)]
    pub(super) cache_health_duration: Option<String>,

    /// Sign requests for this region (AWS Signature Version 4) with credentials from the AWS environment, so
    /// that clients need no credentials of their own
    #[arg(long, value_name = "REGION", env, value_parser = parse_region)]
    pub(super) sign_region: Option<String>,

    /// Do not sign request bodies, even over plain HTTP. This allows bodies larger than 4 MiB
    #[arg(long, env, requires = "sign_region")]
    pub(super) sign_unsigned_payload: bool,

    /// Host name that S3 clients use as their endpoint, so that BUCKET.NAME keeps its bucket. Can be repeated
    #[arg(long, env, value_name = "NAME", value_delimiter = ',', requires = "sign_region")]
    pub(super) sign_client_endpoint: Vec<String>,

    /// Log when servers go down or recover
    #[arg(short, long, env)]
    pub(super) log: bool,

    /// Print a line on standard output for each request (application), each health check (minio), or both
    /// (all)
    #[arg(short, long, value_name = "WHAT", env, value_enum)]
    pub(super) trace: Option<TraceMode>,

    /// Print only errors, without the table or --trace output
    #[arg(short, long, env)]
    pub(super) quiet: bool,

    /// Write logs and traces as JSON, one object per line
    #[arg(long, env)]
    pub(super) json: bool,

    /// Enable debug logging
    #[arg(long, env)]
    pub(super) debug: bool,

    /// Trace only failures: requests with a status of 400 or above or a truncated response, and failed health
    /// checks
    #[arg(short, long, env)]
    pub(super) errors: bool,

    /// Trace only requests with these statuses (comma-separated). With --errors, a request must match both
    #[arg(long, value_name = "STATUS", env, value_delimiter = ',', value_parser = clap::value_parser!(u16).range(100..=599))]
    pub(super) status_code: Vec<u16>,

    /// Has no effect: there is no Go program to profile
    #[arg(long, value_name = "ADDRESS", env, hide = true)]
    pub(super) pprof: Option<String>,

    /// Number of worker threads [default: one per CPU]
    #[arg(long, value_name = "N", env, value_parser = sidecar_core::flags::parse_thread_count)]
    pub(super) threads: Option<NonZeroUsize>,

    /// Address for /live, /ready and /metrics, which `sidecar top` reads [default: a free port on 127.0.0.1]
    #[arg(long, value_name = "ADDRESS", env, default_value = "127.0.0.1:0", hide_default_value = true)]
    pub(super) admin_address: SocketAddr,
}

impl BalanceArgs {
    /// Returns what to trace. A trace filter implies `--trace all`, and `--quiet` disables tracing.
    pub(super) fn trace_mode(&self) -> Option<TraceMode> {
        let has_filter = self.errors || !self.status_code.is_empty();
        self.trace.or(has_filter.then_some(TraceMode::All)).filter(|_| !self.quiet)
    }
}

pub(in crate::command) const EXAMPLES: &str = "Examples:
  sidecar balance --health-path /minio/health/ready 'http://minio{1...4}:9000'
  sidecar balance --health-path /minio/health/cluster --address :8000 \\
    'http://site1-minio{1...4}:9000,http://site1-minio{5...8}:9000' \\
    'http://site2-minio{1...8}:9000'
  sidecar balance --cacert ca.crt --cert public.crt --key private.key \\
    'https://minio{1...4}:9000'
  ln -s \"$(command -v sidecar)\" sidekick
  ./sidekick 'http://minio{1...4}:9000'

All requests go to the first site that has a live server. If there is none, the response is 502 BackendDown. \
/v1/health, /v1/certificates and /.prometheus/metrics are served locally.

Each flag has an environment variable, such as SIDEKICK_HEALTH_PATH for --health-path; the flag takes \
precedence. On a terminal, a live table is shown unless --log, --trace, --errors or --status-code is set.";

/// A listen address. An `ip` of `None` means all interfaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ListenAddress {
    pub(super) ip: Option<IpAddr>,
    pub(super) port: u16,
}

impl std::str::FromStr for ListenAddress {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED_FORMAT_MESSAGE: &str =
            "expected [HOST]:PORT, such as :8080 or 127.0.0.1:8080, with a port from 1 to 65535";
        let (host, port) = text.rsplit_once(':').ok_or(EXPECTED_FORMAT_MESSAGE)?;
        let is_numeric = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
        let port =
            port.parse().ok().filter(|port| is_numeric && *port != 0).ok_or(EXPECTED_FORMAT_MESSAGE)?;
        let ip = match host {
            "" => None,
            "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
            _ => {
                let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
                let ip: IpAddr = bracketed.unwrap_or(host).parse().map_err(|_| EXPECTED_FORMAT_MESSAGE)?;
                (bracketed.is_some() == ip.is_ipv6()).ok_or(EXPECTED_FORMAT_MESSAGE)?;
                Some(ip)
            }
        };
        Ok(Self { ip, port })
    }
}

/// A health check path, normalized to start with a slash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HealthCheckPath(pub(super) String);

impl std::str::FromStr for HealthCheckPath {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let path = if text.starts_with('/') { text.to_owned() } else { format!("/{text}") };
        if path.len() > 1024 || !path.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(
                "expected a path such as /minio/health/ready, with spaces and non-ASCII characters percent-encoded (%20)",
            );
        }
        Ok(Self(path))
    }
}

/// Parses a size with an optional `B` suffix: `1MiB` equals `1Mi`, and `64MB` equals `64M`.
fn parse_size(text: &str) -> Result<ByteSize, ValueError> {
    text.strip_suffix('B').unwrap_or(text).trim_end().parse()
}

fn parse_region(text: &str) -> Result<String, &'static str> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_valid = !text.is_empty() && text.bytes().all(is_allowed);
    if is_valid { Ok(text.to_owned()) } else { Err("not an AWS region; use a name such as eu-central-1") }
}

fn parse_cache_encryption_key(text: &str) -> Result<Password, &'static str> {
    let is_valid = sidecar_s3_cache::is_valid_encryption_key(text.as_bytes());
    if is_valid {
        Ok(Password(text.to_owned()))
    } else {
        Err("the key is shorter than 16 bytes; generate one with `openssl rand -hex 32`")
    }
}

/// A secret string that is redacted in logs and error messages.
#[derive(derive_more::Debug, Clone, derive_more::From)]
#[debug("Password")]
pub(super) struct Password(pub(super) String);

/// The load balancing algorithm within a site.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum BalanceAlgorithmArg {
    /// Like `least`, but avoid servers that answer more slowly than the others.
    Adaptive,
    /// Pick two servers at random and use the one with fewer active requests.
    Least,
    /// Pick a server at random.
    Random,
}

/// The traffic selected by `--trace`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum TraceMode {
    All,
    /// Requests.
    Application,
    /// Health checks.
    Minio,
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let time = duration::parse(text).map_err(|error| error.to_string())?;
    if time < Duration::from_millis(1) {
        return Err("must be at least 1ms; use a value such as 5s, or 5 for seconds".to_owned());
    }
    Ok(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_go_style_listen_addresses() {
        for (text, ip, port) in [
            (":8080", None, 8080),
            ("127.0.0.1:1", Some("127.0.0.1"), 1),
            ("[::1]:80", Some("::1"), 80),
            ("localhost:9", Some("127.0.0.1"), 9),
        ] {
            let ip = ip.map(|ip| ip.parse().unwrap());
            assert_eq!(text.parse(), Ok(ListenAddress { ip, port }), "{text}");
        }
        for text in ["", "8080", ":", ":0", ":+1", ":65536", "::1:80", "[10.0.0.1]:80", "name:80", ":80 "] {
            assert!(text.parse::<ListenAddress>().is_err(), "{text}");
        }
    }

    #[test]
    fn health_path_gets_leading_slash() {
        assert_eq!("ready".parse(), Ok(HealthCheckPath("/ready".to_owned())));
        assert_eq!("".parse(), Ok(HealthCheckPath("/".to_owned())));
        assert!("/a b".parse::<HealthCheckPath>().is_err());
    }

    #[test]
    fn password_is_redacted_in_debug_output() {
        assert_eq!(format!("{:?}", Password::from("secret".to_owned())), "Password");
    }
}
