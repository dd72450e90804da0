//! Converts the `sidecar login` arguments to a sidecar configuration. Performs no I/O.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crds::{
    config::{
        AccessLog, BackendRef, BackendSource, BackendTls, DnsBackend, HttpListener, HttpRoute, HttpSettings,
        HttpTimeouts, ListenerTls, PathMatch, PathMatchType, RouteMatch, RouteTimeouts, SidecarConfig, Site,
    },
    units::{Address, Duration, HttpUrl, IpNetwork, ListenAddress, ValueError, redact_url},
};

use super::{
    arguments::LoginArgs,
    authentication::build_authentication,
    file_server::{FileServer, FileUpstream},
    secrets::SecretPaths,
};

/// The listener name in logs and metrics.
const LISTENER_NAME: &str = "login";

/// The proxies trusted if none are specified: loopback and private networks.
const PRIVATE_NETWORKS: [&str; 7] =
    ["127.0.0.0/8", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "::1/128", "fc00::/7"];

/// Builds the configuration. An error names the offending flag.
pub(super) fn build_config(
    arguments: &LoginArgs,
    secrets: &SecretPaths,
    file_server: Option<&FileServer>,
) -> Result<SidecarConfig, String> {
    let tls = arguments.tls_cert_file.as_ref().map(|certificate| ListenerTls {
        certificate_file: Some(certificate.clone()),
        key_file: arguments.tls_key_file.clone(),
        ..ListenerTls::default()
    });
    let tls = tls.map(|mut tls| {
        tls.settings.min_version = arguments.tls_min_version.unwrap_or(tls.settings.min_version);
        tls
    });
    let (flag, address) = match tls {
        Some(_) => ("--https-address", &arguments.https_address),
        None => ("--http-address", &arguments.http_address),
    };
    let (address, port) = match address.strip_prefix("unix://") {
        Some(path) => {
            (format!("unix:{path}").parse().map_err(|error: ValueError| format!("{flag}: {error}"))?, None)
        }
        None => {
            let address = parse_listen_address(flag, address)?;
            (ListenAddress::Ip(address.ip()), Some(address.port()))
        }
    };
    let (sites, routes) = build_sites_and_routes(arguments, file_server)?;
    let listener = HttpListener {
        address,
        port,
        tls,
        routes,
        settings: HttpSettings {
            forwarded_headers: true,
            trusted_proxies: trusted_proxies(arguments)?,
            timeouts: upstream_timeouts(arguments),
            access_log: arguments.request_logging.then(AccessLog::default),
            ..HttpSettings::default()
        },
        authentication: Some(
            build_authentication(arguments, secrets, static_response_status(arguments)?)?.into(),
        ),
        ..HttpListener::new(LISTENER_NAME, 0, sites)
    };
    Ok(SidecarConfig { http: vec![listener], ..SidecarConfig::default() })
}

/// Returns the address that serves `/metrics`.
pub(super) fn admin_address(arguments: &LoginArgs) -> Result<SocketAddr, String> {
    let address = arguments.metrics_address.as_deref().filter(|address| *address != "-");
    address.map_or(Ok(arguments.admin_address), |address| parse_listen_address("--metrics-address", address))
}

/// Returns `false` if the sidecar only answers another proxy's auth subrequests.
pub(super) fn has_application(arguments: &LoginArgs) -> bool {
    arguments.upstreams.iter().any(|upstream| static_upstream_status(upstream).is_none())
}

/// Returns a warning for each upstream setting that has no effect.
pub(super) fn upstream_warnings(arguments: &LoginArgs) -> Vec<String> {
    let is_static = |upstream: &String| static_upstream_status(upstream).is_some();
    let is_mixed = arguments.upstreams.iter().any(is_static) && has_application(arguments);
    let is_short =
        arguments.upstream_timeout.is_some_and(|timeout| timeout < HttpTimeouts::default().idle.as_std());
    let warnings = [
        (is_mixed, "ignoring the static --upstream: paths without an application get 404"),
        (is_short, "ignoring --upstream-timeout: the sidecar waits at least 5m for a response"),
    ];
    warnings.into_iter().filter(|(applies, _)| *applies).map(|(_, warning)| warning.to_owned()).collect()
}

fn parse_listen_address(flag: &str, text: &str) -> Result<SocketAddr, String> {
    let parse = || {
        let (host, port) = text.strip_prefix("http://").unwrap_or(text).rsplit_once(':')?;
        let ip = match host.trim_matches(['[', ']']) {
            "" => Ipv4Addr::UNSPECIFIED.into(),
            "localhost" => Ipv4Addr::LOCALHOST.into(),
            host => host.parse().ok()?,
        };
        Some(SocketAddr::new(ip, port.parse().ok().filter(|port| *port != 0)?))
    };
    parse().ok_or_else(|| format!("{flag}: expected [HOST]:PORT, such as :4180"))
}

fn upstream_timeouts(arguments: &LoginArgs) -> HttpTimeouts {
    let defaults = HttpTimeouts::default();
    let requested = Duration::from_secs(arguments.upstream_timeout.unwrap_or_default().as_secs());
    HttpTimeouts {
        idle: defaults.idle.max(requested),
        keep_alive: if arguments.disable_keep_alives { Duration::from_secs(0) } else { defaults.keep_alive },
        ..defaults
    }
}

/// Returns one site per upstream URL and the routes that select them by path. A single upstream at `/` needs
/// no route.
fn build_sites_and_routes(
    arguments: &LoginArgs,
    file_server: Option<&FileServer>,
) -> Result<(Vec<Site>, Vec<HttpRoute>), String> {
    let mut sites = Vec::new();
    let mut routes = Vec::new();
    for (index, text) in arguments.upstreams.iter().enumerate() {
        if static_upstream_status(text).is_some() {
            continue;
        }
        let name = format!("upstream{}", index + 1);
        let site = match FileUpstream::parse(text).zip(file_server) {
            Some((upstream, server)) => {
                let socket = format!("unix://{}", server.socket_path(index).display());
                build_site(arguments, &name, &socket).map(|(site, _)| (site, upstream.route_prefix()))
            }
            None => build_site(arguments, &name, text),
        };
        let (site, path) = site.ok_or_else(|| {
            let remedy = match text.starts_with("file:") {
                true => "use one such as file:///var/www/#/static/",
                false => "use one such as http://127.0.0.1:8080/",
            };
            format!("--upstream: {:?} is not a valid application URL; {remedy}", redact_url(text))
        })?;
        sites.push(site);
        let path = PathMatch { kind: PathMatchType::PathPrefix, value: path };
        let backend = BackendRef::for_site(name.clone(), 1);
        routes.push(HttpRoute {
            name,
            matches: vec![RouteMatch { path, ..RouteMatch::default() }],
            filters: Vec::new(),
            backend_refs: vec![backend],
            on_site_down: None,
            split_by: None,
            session_persistence: None,
            timeouts: RouteTimeouts::default(),
            retry: None,
        });
    }
    let matches_all_paths =
        |route: &HttpRoute| route.matches.iter().all(|route_match| route_match.path == PathMatch::default());
    if routes.len() < 2 && routes.iter().all(matches_all_paths) {
        routes.clear();
    }
    Ok((sites, routes))
}

/// Returns the site for an upstream URL, and the path prefix that it serves.
fn build_site(arguments: &LoginArgs, name: &str, upstream: &str) -> Option<(Site, String)> {
    let static_source = |address: String| Some(BackendSource::Addresses(vec![address.parse().ok()?]));
    if let Some(path) = upstream.strip_prefix("unix://") {
        return Some((Site::new(name, vec![static_source(format!("unix:{path}"))?.into()]), "/".to_owned()));
    }
    let url: HttpUrl = upstream.parse().ok()?;
    let source = match url.host().parse::<IpAddr>() {
        Ok(ip) => {
            // Go connects to the local host for 0.0.0.0.
            let ip = if ip == Ipv4Addr::UNSPECIFIED { Ipv4Addr::LOCALHOST.into() } else { ip };
            static_source(Address::from((ip, url.port())).to_string())?
        }
        Err(_) => BackendSource::Dns(DnsBackend::new(url.host().parse().ok()?, url.port())),
    };
    let mut tls = BackendTls::default();
    tls.settings.insecure_skip_verify = arguments.ssl_upstream_insecure_skip_verify;
    let mut site = Site { tls: url.is_secure().then_some(tls), ..Site::new(name, vec![source.into()]) };
    site.settings.host = (!arguments.pass_host_header).then(|| url.authority().to_owned());
    Some((site, url.path().to_owned()))
}

/// Returns the status code of a placeholder upstream such as `static://202`, or `None` for a real upstream. A
/// placeholder is used when the sidecar only answers another proxy's auth subrequests.
fn static_upstream_status(upstream: &str) -> Option<&str> {
    if upstream == "file:///dev/null" { Some("404") } else { upstream.strip_prefix("static://") }
}

/// Returns the fixed response status if every upstream is a placeholder such as `static://202`, and `None`
/// otherwise.
fn static_response_status(arguments: &LoginArgs) -> Result<Option<u16>, String> {
    if arguments.upstreams.is_empty() {
        return Ok(Some(404));
    }
    let mut texts = arguments.upstreams.iter().map(|text| static_upstream_status(text));
    let (Some(Some(text)), true) = (texts.next(), texts.all(|text| text.is_some())) else { return Ok(None) };
    let status = text.parse().ok().filter(|status| (200..600).contains(status));
    status.map(Some).ok_or_else(|| {
        format!("--upstream: {text:?} is not a valid status code; use a value such as static://202")
    })
}

fn trusted_proxies(arguments: &LoginArgs) -> Result<Vec<IpNetwork>, String> {
    let configured: Vec<_> = arguments.trusted_proxy_ips.iter().map(String::as_str).collect();
    let networks = match (arguments.reverse_proxy, configured.is_empty()) {
        (false, _) => return Ok(Vec::new()),
        (true, true) => &PRIVATE_NETWORKS[..],
        (true, false) => &configured,
    };
    let network =
        |text: &&str| text.parse().map_err(|error: ValueError| format!("--trusted-proxy-ip: {error}"));
    networks.iter().map(network).collect()
}
