//! DNS discovery: resolves a name, publishes the result, and resolves it again when the TTL expires.
//!
//! After an error, the previous backends are kept and the lookup is retried. After a negative answer they are
//! kept only briefly: a name may vanish for a moment, but its addresses may later be reassigned.
//!
//! [`servers`] turns address and SRV records into endpoints.

use std::{future::pending, time::Duration};

use crds::config::{DnsBackend, DnsGrouping};
use sidecar_base::backoff::Backoff;
use sidecar_net::dns::{DnsResolver, LookupError};
use tokio::time::{self, Instant, sleep_until};

use super::{BackendSetPublisher, servers::EndpointResolver};
use crate::balance::{Endpoint, UnavailableSource};

/// Lower bound on TTLs, so that a tiny TTL does not cause constant queries.
const MIN_TTL: Duration = Duration::from_secs(1);
/// Upper bound on TTLs, unless the source configures its own refresh interval.
const DEFAULT_MAX_TTL: Duration = Duration::from_secs(300);
/// Timeout for a complete lookup, across all search domains, servers and attempts.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the previous addresses are kept after a negative answer.
const NEGATIVE_ANSWER_GRACE_PERIOD: Duration = Duration::from_secs(30);
/// Maximum backoff between lookups while none of a name's addresses can be reached.
const MAX_UNREACHABLE_BACKOFF: Duration = Duration::from_secs(30);

/// Resolves a name repeatedly and publishes its endpoints until the future is dropped.
pub(super) async fn watch_dns_name(
    resolver: &dyn DnsResolver,
    dns: &DnsBackend,
    publisher: &BackendSetPublisher,
) {
    let what = format!("DNS name {}", dns.host);
    let reason = |error: &LookupError| {
        let (message, fix) = error.explain();
        UnavailableSource { name: what.clone(), message, fix }
    };
    let mut backoff = Backoff::default();
    let mut last_error: Option<LookupError> = None;
    // When the current run of negative answers began.
    let mut negative_since: Option<Instant> = None;
    let mut servers = EndpointResolver::default();
    let mut unreachable_backoff = MIN_TTL;
    loop {
        let queried_at = Instant::now();
        let previous = publisher.endpoints();
        let changed = resolver.changed();
        let answer = time::timeout(LOOKUP_TIMEOUT, servers.resolve(resolver, dns, &previous)).await;
        let mut ungrouped: Option<Vec<Endpoint>> = None;
        let delay = match answer.unwrap_or(Err(LookupError::Timeout)) {
            Ok((mut endpoints, ttl)) => {
                negative_since = None;
                if last_error.take().is_some() {
                    tracing::info!(what, "DNS resolution recovered");
                }
                backoff = Backoff::default();
                if dns.group_by == DnsGrouping::ReverseName {
                    ungrouped = Some(endpoints.clone());
                    endpoints = servers.group(endpoints);
                }
                publisher.publish(endpoints, || reason(&LookupError::NoAddresses));
                let max_ttl = dns.refresh.map_or(DEFAULT_MAX_TTL, crds::units::Duration::as_std);
                ttl.min(max_ttl).max(MIN_TTL)
            }
            Err(error) => {
                negative_since = error.is_negative_answer().then(|| negative_since.unwrap_or(queried_at));
                let grace_left = negative_since.map(|since| {
                    (since + NEGATIVE_ANSWER_GRACE_PERIOD).saturating_duration_since(Instant::now())
                });
                if last_error.as_ref() != Some(&error) {
                    let stay = if grace_left.is_some() { "for 30 s" } else { "until it resolves" };
                    tracing::warn!(what, %error, "DNS resolution failed; keeping the last good backends {stay}");
                }
                match grace_left {
                    Some(grace_left) if grace_left.is_zero() || previous.is_empty() => {
                        publisher.publish(Vec::new(), || reason(&error));
                    }
                    _ => publisher.publish_error(reason(&error)),
                }
                last_error = Some(error);
                let delay = backoff.next_delay();
                grace_left
                    .filter(|grace_left| !grace_left.is_zero())
                    .map_or(delay, |grace_left| delay.min(grace_left))
            }
        };
        // While no address is reachable, the name is looked up again before its TTL expires, with backoff.
        // Reset that backoff when the addresses change.
        if publisher.endpoints() != previous {
            unreachable_backoff = MIN_TTL;
        }
        // Reverse lookups run only while waiting for the next lookup, so that they never delay an answer.
        let regroup = async {
            if let Some(endpoints) = ungrouped {
                servers.refresh_reverse_names(resolver, &endpoints).await;
                publisher.publish(servers.group(endpoints), || reason(&LookupError::NoAddresses));
            }
            pending::<()>().await;
        };
        tokio::select! {
            () = regroup => {}
            () = time::sleep(delay) => unreachable_backoff = MIN_TTL,
            () = changed => {}
            () = async {
                publisher.source.wait_until_backends_unreachable().await;
                sleep_until(queried_at + unreachable_backoff).await;
            } => unreachable_backoff = (unreachable_backoff * 2).min(MAX_UNREACHABLE_BACKOFF),
        }
    }
}
