//! Chooses the host and path of a signed request. Performs no I/O.
//!
//! A virtual-hosted S3 request names its bucket in `Host`. When that header is replaced, the bucket moves into
//! the path, which every S3 service understands. A request is rejected if its bucket is uncertain, because a
//! wrong guess either way would read or write another bucket.

use std::net::Ipv4Addr;

use crds::{
    config::{AwsSigv4, BackendSource, HttpListener},
    names::aws,
};
use sidecar_core::balance::Backend;
use sidecar_http_types::message::{BadRequest, RequestEdits, RequestHead};

/// Common top-level domains, which are not endpoints by themselves.
const TOP_LEVEL_DOMAINS: [&str; 10] =
    ["com", "net", "org", "io", "local", "localdomain", "internal", "lan", "corp", "test"];

/// Replacements for the host and the path of a request.
#[derive(Debug, Default, Clone, PartialEq, Eq, Hash)]
pub(crate) struct SignedAddress {
    pub(super) host: Option<String>,
    pub(super) path: Option<Vec<u8>>,
}

/// The names under which clients reach S3 through a listener.
#[derive(Debug, Default)]
pub(super) struct S3Endpoints {
    /// The names in `clientEndpoints`.
    declared: Vec<String>,
    /// The host names of all sites, because a request for one may fail over to another.
    sites: Vec<String>,
    captured: Option<String>,
    /// The captured name and the backends' Services, as `SERVICE.NAMESPACE`.
    services: Vec<String>,
    /// The namespace of the Services that can lead to this pod.
    pod_namespace: Option<String>,
}

impl SignedAddress {
    pub(super) fn new<D>(
        backend: &Backend<D>,
        endpoints: Option<&S3Endpoints>,
        request: &RequestHead,
        edits: &RequestEdits<'_>,
    ) -> Result<Self, BadRequest> {
        let requested = host_name(&String::from_utf8_lossy(request.host()));
        let configured = edits.host.or(backend.host_override.as_deref()).map(str::to_owned);
        let Some(host) = configured.or_else(|| backend_host(backend, &requested)) else {
            return Ok(Self::default());
        };
        // A route that rewrites both the host and the path chooses the bucket itself.
        let bucket = match endpoints.filter(|_| edits.host.is_none() || edits.path.is_none()) {
            Some(endpoints) => endpoints.bucket_for_path(&requested, &host_name(&host))?,
            None => None,
        };
        let path =
            bucket.map(|bucket| [b"/", bucket.as_bytes(), edits.path.unwrap_or(request.path())].concat());
        Ok(Self { host: Some(host), path })
    }

    /// Keeps the client's host, even if the site has its own.
    pub(super) fn unchanged(request: &RequestHead) -> Self {
        Self { host: Some(String::from_utf8_lossy(request.host()).into_owned()), path: None }
    }

    pub(crate) fn apply<'a>(&'a self, edits: RequestEdits<'a>) -> RequestEdits<'a> {
        RequestEdits {
            host: self.host.as_deref().or(edits.host),
            path: self.path.as_deref().or(edits.path),
            ..edits
        }
    }
}

impl S3Endpoints {
    pub(super) fn new(listener: &HttpListener, settings: &AwsSigv4) -> Self {
        let backends = listener.sites.iter().flat_map(|site| &site.backends);
        let services = backends.clone().filter_map(|backend| match &backend.source {
            BackendSource::Service(service) => Some(format!("{}.{}", service.name, service.namespace)),
            _ => None,
        });
        let captured_service = listener
            .names
            .captured
            .as_ref()
            .and_then(|name| name.split_once(".svc."))
            .map(|(service, _)| service.to_owned());
        let dns_names = backends.filter_map(|backend| match &backend.source {
            BackendSource::Dns(dns) => Some(dns.host.to_string()),
            _ => None,
        });
        let overrides = listener.sites.iter().filter_map(|site| site.settings.host.clone());
        Self {
            declared: settings.client_endpoints.iter().map(|name| host_name(name)).collect(),
            sites: dns_names.chain(overrides).map(|name| host_name(&name)).collect(),
            captured: listener.names.captured.clone(),
            services: services.chain(captured_service).collect(),
            pod_namespace: std::env::var("POD_NAMESPACE").ok(),
        }
    }

    /// Returns the bucket that the path must start with if `target` replaces the host name `requested`.
    fn bucket_for_path<'a>(&self, requested: &'a str, target: &str) -> Result<Option<&'a str>, BadRequest> {
        if requested == target {
            return Ok(None);
        }
        let bucket = self.bucket_in(requested);
        if let Some(target_bucket) = aws_bucket(target).filter(|bucket| !bucket.is_empty()) {
            // The site serves a single bucket, which may be the replica of another site's.
            let is_other = bucket.is_ok_and(|bucket| bucket.is_some_and(|bucket| bucket != target_bucket));
            let is_conflict = is_other && !self.sites.iter().any(|site| site == requested);
            return if is_conflict { Err(BadRequest::ConflictingBuckets) } else { Ok(None) };
        }
        let Some(bucket) = bucket? else { return Ok(None) };
        let may_include_bucket = target.strip_prefix(bucket).is_some_and(|rest| rest.starts_with('.'));
        if may_include_bucket && subdomain(requested, target).is_none() {
            return Err(BadRequest::ConflictingBuckets);
        }
        let is_valid = bucket.starts_with(|first: char| first.is_ascii_alphanumeric())
            && bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        if is_valid { Ok(Some(bucket)) } else { Err(BadRequest::InvalidHost) }
    }

    /// Returns the bucket in a host name, or `None` for a path-style request.
    fn bucket_in<'a>(&self, name: &'a str) -> Result<Option<&'a str>, BadRequest> {
        let bucket_under = |endpoints: &[String]| {
            endpoints
                .iter()
                .filter_map(|endpoint| subdomain(name, endpoint))
                .min_by_key(|bucket| bucket.len())
        };
        match bucket_under(&self.declared).or_else(|| aws_bucket(name)).or_else(|| bucket_under(&self.sites))
        {
            Some(bucket) => Ok((!bucket.is_empty()).then_some(bucket)),
            None if self.is_plain_endpoint(name) => Ok(None),
            None => Err(BadRequest::UnknownS3Endpoint),
        }
    }

    /// Returns `true` if an unlisted name is taken to include no bucket.
    fn is_plain_endpoint(&self, name: &str) -> bool {
        if name.starts_with('[') || name.parse::<Ipv4Addr>().is_ok() {
            return true;
        }
        match name.split('.').collect::<Vec<_>>()[..] {
            [_] => true,
            _ if !self.declared.is_empty() => false,
            _ if self.captured.as_deref() == Some(name) => true,
            // `s3` is too short for a bucket's name.
            ["s3", ..] | [_, _, "svc", ..] | ["host", "docker" | "containers", "internal"] => true,
            [_, parent] => {
                TOP_LEVEL_DOMAINS.contains(&parent)
                    || self.pod_namespace.as_deref() == Some(parent)
                    || self.services.iter().any(|service| service == name)
            }
            _ => false,
        }
    }
}

/// Returns the `Host` header for a backend that was resolved by name, or `None` if the client already used
/// that name or a bucket subdomain of it.
fn backend_host<D>(backend: &Backend<D>, requested: &str) -> Option<String> {
    let name = backend.host.as_deref()?.trim_end_matches('.');
    if subdomain(requested, name).is_some() {
        return None;
    }
    let default_port = if backend.tls.is_some() { 443 } else { 80 };
    let port = backend.address.ip().map(|address| address.port()).filter(|port| *port != default_port);
    Some(port.map_or_else(|| name.to_owned(), |port| format!("{name}:{port}")))
}

/// Returns the lowercase name in a `Host` header, without a port or a trailing dot.
pub(super) fn host_name(host: &str) -> String {
    let name = host.rsplit_once(':').filter(|_| !host.ends_with(']')).map_or(host, |(name, _)| name);
    name.trim_end_matches('.').to_ascii_lowercase()
}

/// Returns the labels of `name` that precede `domain`, which are empty if the two are equal.
pub(super) fn subdomain<'a>(name: &'a str, domain: &str) -> Option<&'a str> {
    let prefix = name.strip_suffix(domain)?;
    if prefix.is_empty() { Some(prefix) } else { prefix.strip_suffix('.') }
}

/// Returns the bucket in the name of a public AWS S3 endpoint, which is empty for the endpoint itself. Access
/// points and VPC endpoints are not recognized, because their first label is not a bucket.
fn aws_bucket(name: &str) -> Option<&str> {
    let mut rest = aws::strip_domain(name)?;
    loop {
        let (prefix, label) = rest.rsplit_once('.').unwrap_or(("", rest));
        let ends_with_region = label.ends_with(|last: char| last.is_ascii_digit());
        match label {
            "s3" | "s3-fips" | "s3-accelerate" => return Some(prefix),
            _ if ends_with_region && label.starts_with("s3-") => return Some(prefix),
            _ if ends_with_region || label == "dualstack" => rest = prefix,
            _ => return None,
        }
    }
}
