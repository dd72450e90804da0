//! Request rate limits. A limit keeps its counters across reloads as long as its settings are unchanged.

use std::{net::IpAddr, sync::Arc, time::Instant};

use crds::config::{self, RateLimitScope};
use sidecar_http_types::{
    message::{CLIENT_ID_HEADER, is_equivalent_header_name},
    reply::Rejection,
};
use sidecar_net::limits::{RateLimit, RateLimitExceeded};

use super::{FilterAction, FilterContext};

/// All rate limits of one listener.
#[derive(Debug, Default)]
pub(super) struct RateLimits(Vec<ConfiguredLimit>);

/// One rate limit's settings and counters.
#[derive(Debug, Clone)]
struct ConfiguredLimit {
    settings: Arc<config::RateLimit>,
    limiter: Arc<RateLimit>,
}

impl RateLimits {
    /// Builds the limits, reusing the counters of unchanged ones from `previous`.
    pub(super) fn new(settings: &[config::RateLimit], previous: Option<&Self>) -> Self {
        let limit = |settings: &config::RateLimit| {
            let existing =
                previous.and_then(|previous| previous.0.iter().find(|limit| *limit.settings == *settings));
            existing.cloned().unwrap_or_else(|| ConfiguredLimit::new(settings))
        };
        Self(settings.iter().map(limit).collect())
    }

    /// Returns the name of each limit and the number of requests it has rejected.
    pub(super) fn rejection_counts(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|limit| (limit.settings.name.as_str(), limit.limiter.rejected_count()))
    }

    /// Applies the limits that run before authentication. Built-in endpoints are exempt, so that monitoring
    /// works under load.
    pub(super) fn on_request(&self, context: &FilterContext<'_>) -> FilterAction<'_> {
        self.enforce(context, false)
    }

    /// Applies the per-user limits, which run after authentication. Anonymous requests to public paths are
    /// exempt.
    pub(super) fn on_authenticated_request(&self, context: &FilterContext<'_>) -> FilterAction<'_> {
        if context.user.is_none() { FilterAction::Continue } else { self.enforce(context, true) }
    }

    fn enforce(&self, context: &FilterContext<'_>, per_user: bool) -> FilterAction<'_> {
        if context.local_endpoint.is_some() {
            return FilterAction::Continue;
        }
        let limits = || self.0.iter().filter(|limit| limit.is_per_user() == per_user);
        // Check all limits before consuming from any, so that a client over its own limit does not use up a
        // shared one.
        let precheck = match self.0.len() {
            0 | 1 => Ok(()),
            _ => limits().try_for_each(|limit| limit.check(RateLimit::check_without_consuming, context)),
        };
        let acquire = |()| limits().try_for_each(|limit| limit.check(RateLimit::try_acquire, context));
        precheck.and_then(acquire).map_or_else(FilterAction::reject, |()| FilterAction::Continue)
    }
}

impl ConfiguredLimit {
    fn new(settings: &config::RateLimit) -> Self {
        let keyed = settings.scope != RateLimitScope::Listener;
        let burst = settings.burst.unwrap_or(settings.requests);
        let rate = RateLimit::new(settings.requests, settings.per.as_std(), burst, keyed, Instant::now());
        Self { settings: Arc::new(settings.clone()), limiter: Arc::new(rate) }
    }

    fn is_per_user(&self) -> bool {
        self.settings.scope == RateLimitScope::User
    }

    fn check(
        &self,
        operation: fn(&RateLimit, &[u8], Instant) -> Result<(), RateLimitExceeded>,
        context: &FilterContext<'_>,
    ) -> Result<(), Rejection> {
        let address;
        let key = match (self.settings.scope, &self.settings.header) {
            (RateLimitScope::Client, _) => {
                address = context.original_client.address.map_or(([0; 16], 0), client_key);
                &address.0[..address.1]
            }
            (RateLimitScope::Header, Some(name))
                if is_equivalent_header_name(name.as_bytes(), CLIENT_ID_HEADER) =>
            {
                context.peer.client_id().unwrap_or_default().as_bytes()
            }
            (RateLimitScope::Header, Some(name)) => context.request.fields.get(name).unwrap_or_default(),
            (RateLimitScope::User, _) => context.user.as_deref().unwrap_or_default().as_bytes(),
            (RateLimitScope::Listener | RateLimitScope::Header, _) => &[],
        };
        operation(&self.limiter, key, context.started_at).map_err(|exceeded| Rejection::RateLimited {
            limit: Arc::clone(&self.settings),
            wait: exceeded.retry_after,
        })
    }
}

/// Returns a client's rate limit key and the key's length. The key is the IPv4 address or the IPv6 /64
/// prefix, because an IPv6 client can pick any address in its prefix.
fn client_key(ip: IpAddr) -> ([u8; 16], usize) {
    let mut bytes = [0; 16];
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            bytes[..4].copy_from_slice(&ip.octets());
            (bytes, 4)
        }
        IpAddr::V6(ip) => {
            bytes[..8].copy_from_slice(&ip.octets()[..8]);
            (bytes, 8)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limit_key_groups_ipv6_by_prefix() {
        let same = |a: &str, b: &str| client_key(a.parse().unwrap()) == client_key(b.parse().unwrap());
        assert!(same("10.0.0.1", "10.0.0.1") && same("10.0.0.1", "::ffff:10.0.0.1"));
        assert!(!same("10.0.0.1", "10.0.0.2"));
        assert!(same("fd00:0:0:1::1", "fd00:0:0:1:ffff::2") && !same("fd00:0:0:1::1", "fd00:0:0:2::1"));
    }
}
