//! Name resolution. [`DnsResolver`] is the interface, and [`SystemDns`] gives the same answers as other
//! programs in the pod get.

mod hosts;
mod resolver;
mod system;

use std::{future::pending, net::IpAddr, time::Duration};

use futures::future::BoxFuture;

pub use self::system::SystemDns;

/// A DNS SRV record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SrvRecord {
    pub host: String,
    pub port: u16,
    /// Lower values are preferred.
    pub priority: u16,
    pub weight: u16,
}

/// The addresses that a name resolves to, with their TTL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsAnswer {
    pub addresses: Vec<IpAddr>,
    pub ttl: Duration,
}

/// The reason why a DNS lookup failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LookupError {
    NoSuchName,
    NoAddresses,
    Timeout,
    Server(String),
    Config(String),
}

type Result<T, E = LookupError> = std::result::Result<T, E>;

impl std::error::Error for LookupError {}

impl std::fmt::Display for LookupError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (reason, fix) = self.explain();
        f.write_str(&reason)?;
        fix.map_or(Ok(()), |fix| write!(f, "; {fix}"))
    }
}

impl LookupError {
    /// Returns the reason, and the remedy if one is known.
    pub fn explain(&self) -> (String, Option<&'static str>) {
        let with_fix = |reason: &str, fix| (reason.to_owned(), Some(fix));
        match self {
            Self::NoSuchName => {
                with_fix("the name does not exist", "check its spelling and the pod's search domains")
            }
            Self::NoAddresses => with_fix("the name has no A or AAAA records", "check its spelling"),
            Self::Timeout => {
                with_fix("the DNS query timed out", "check that this pod can reach its DNS servers")
            }
            Self::Server(error) => (format!("the DNS servers returned an error ({error})"), None),
            Self::Config(error) => (format!("failed to load /etc/resolv.conf ({error})"), None),
        }
    }

    /// Returns `true` for a negative answer (NXDOMAIN or NODATA), as opposed to a failure to get an answer.
    pub fn is_negative_answer(&self) -> bool {
        matches!(self, Self::NoSuchName | Self::NoAddresses)
    }
}

/// An asynchronous DNS resolver.
pub trait DnsResolver: Send + Sync {
    /// Resolves `host` to its addresses. `previous` is the last answer: if the query for one address family
    /// fails, its previous addresses are kept.
    fn lookup<'a>(&'a self, host: &'a str, previous: &'a [IpAddr]) -> BoxFuture<'a, Result<DnsAnswer>>;

    /// Returns the SRV records of a name, with their TTL.
    fn lookup_srv<'a>(&'a self, host: &'a str) -> BoxFuture<'a, Result<(Vec<SrvRecord>, Duration)>>;

    /// Returns the reverse DNS name of an address, or the first one if it has several.
    fn reverse_lookup(&self, address: IpAddr) -> BoxFuture<'_, Result<String>>;

    /// Completes when the resolver's configuration changes, so that lookups may give different answers.
    fn changed(&self) -> BoxFuture<'_, ()> {
        Box::pin(pending())
    }
}
