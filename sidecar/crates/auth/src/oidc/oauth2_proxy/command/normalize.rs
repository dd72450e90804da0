//! Rewrites values that oauth2-proxy or an earlier release ignores, in whole or in part. Performs no I/O.

use crds::units::{DnsName, RedirectHost, redact_url};

/// A value with the effect that the original has in oauth2-proxy. An empty one leaves the flag unset.
pub(super) struct Normalized {
    pub(super) value: String,
    pub(super) warning: Option<String>,
}

/// Returns `None` if the value needs no change.
pub(super) fn normalize(flag: &str, value: &str) -> Option<Normalized> {
    let ignore = |reason: &str| {
        let warning = format!("ignoring --{flag} {}: {reason}", redact_url(value));
        Some(Normalized { value: String::new(), warning: Some(warning) })
    };
    let replace = |value: String| Some(Normalized { value, warning: None });
    match flag {
        _ if value.is_empty() => None,
        "whitelist-domain" if !is_redirect_host(value) => {
            ignore("it matches no host; use a name such as app.example.com, or .example.com for subdomains")
        }
        "cookie-domain" if value.contains(':') => ignore("a cookie's domain cannot have a port or scheme"),
        "cookie-domain" if value.trim_start_matches('.').parse::<DnsName>().is_err() => {
            ignore("it is not a domain; use a name such as example.com, which includes its subdomains")
        }
        "cookie-path" if !value.starts_with('/') => ignore("a cookie's path must start with a slash"),
        "cookie-csrf-per-request-limit" => {
            replace(value.parse::<i64>().ok()?.clamp(0, u8::MAX.into()).to_string())
        }
        "http-address" => replace(value.strip_prefix("tcp://")?.to_owned()),
        "upstream" => normalize_upstream(value),
        _ => None,
    }
}

fn is_redirect_host(text: &str) -> bool {
    let host = text.trim_start_matches('*').strip_prefix('.').unwrap_or(text);
    host.to_lowercase().parse::<RedirectHost>().is_ok()
}

fn normalize_upstream(url: &str) -> Option<Normalized> {
    let (scheme, rest) = url.split_once("://")?;
    let scheme = scheme.to_ascii_lowercase();
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let (target, warning) = match &*scheme {
        "static" if authority.parse::<i64>().is_ok() => (authority.to_owned(), None),
        "static" => ("200".to_owned(), Some("the static --upstream has no status code; using 200")),
        "http" | "https" => {
            let target = [authority.rsplit('@').next()?, path.split('#').next()?].concat();
            let warning = "ignoring the credentials or fragment in --upstream: they are never sent";
            let warning = (target != rest).then_some(warning);
            (target, warning)
        }
        _ => return None,
    };
    Some(Normalized { value: format!("{scheme}://{target}"), warning: warning.map(str::to_owned) })
}
