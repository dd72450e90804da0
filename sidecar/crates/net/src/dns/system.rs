//! The system resolver. An entry in `/etc/hosts` is authoritative; other names are sent to the servers in
//! `/etc/resolv.conf`. Both files are reloaded when they change.
//!
//! Entries in `/etc/hosts` that redirect a name to the sidecar are skipped, because the sidecar needs the
//! real server's address.

use std::{
    fs, io,
    net::IpAddr,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use sidecar_base::watched_file::read_limited;
use tokio::time::sleep;

use super::{
    DnsAnswer, DnsResolver, LookupError, Result, SrvRecord,
    hosts::HostsFile,
    resolver::{HOSTS_FILE_TTL, StubResolver},
};
use crate::captured;

/// How often the files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of bytes read from each file.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Resolves names using `/etc/hosts` and `/etc/resolv.conf`.
pub struct SystemDns {
    hosts: PathBuf,
    resolv_conf: PathBuf,
    /// The port on which name servers are queried.
    port: u16,
    /// The sidecar's own addresses. Entries for them in `/etc/hosts` are ignored.
    excluded_addresses: Vec<IpAddr>,
    current: Mutex<Option<Arc<DnsSnapshot>>>,
}

/// The parsed files, valid until either of them changes.
struct DnsSnapshot {
    fingerprints: [FileFingerprint; 2],
    hosts: HostsFile,
    resolver: StubResolver,
}

/// Identifies a version of a file, even if its mtime was preserved. `None` if the file is missing.
type FileFingerprint = Option<(u64, u64, u64, i64, i64)>;

impl Default for SystemDns {
    fn default() -> Self {
        let excluded = captured::pod_ports().iter().map(|port| port.listen_addr.ip());
        // A redirected name may have an entry too, but never with `::1`, which is also `localhost`.
        let excluded_addresses = excluded.filter(IpAddr::is_ipv4).collect();
        Self { excluded_addresses, ..Self::from_files("/etc/hosts".into(), "/etc/resolv.conf".into(), 53) }
    }
}

impl SystemDns {
    /// Creates a resolver that uses the given files and name server port.
    pub fn from_files(hosts: PathBuf, resolv_conf: PathBuf, port: u16) -> Self {
        Self { hosts, resolv_conf, port, excluded_addresses: Vec::new(), current: Mutex::default() }
    }

    /// Resolves an IP literal or a hosts file entry without querying DNS.
    pub fn resolve_locally(&self, host: &str) -> Vec<IpAddr> {
        let listed = || self.current_snapshot().ok()?.hosts.find(host);
        host.parse().map_or_else(|_| listed().unwrap_or_default(), |address| vec![address])
    }

    fn current_snapshot(&self) -> Result<Arc<DnsSnapshot>> {
        let fingerprints = self.fingerprints();
        let mut current = self.current.lock();
        if let Some(cached) = current.as_ref().filter(|current| current.fingerprints == fingerprints) {
            return Ok(Arc::clone(cached));
        }
        let hosts = HostsFile::parse(&read_or_empty(&self.hosts)?, &self.excluded_addresses);
        let new = Arc::new(DnsSnapshot {
            fingerprints,
            hosts,
            resolver: StubResolver::parse(&read_or_empty(&self.resolv_conf)?, self.port)?,
        });
        *current = Some(Arc::clone(&new));
        Ok(new)
    }

    fn fingerprints(&self) -> [FileFingerprint; 2] {
        [&self.hosts, &self.resolv_conf].map(|path| {
            let file = fs::metadata(path).ok()?;
            Some((file.dev(), file.ino(), file.size(), file.ctime(), file.ctime_nsec()))
        })
    }

    async fn resolve(&self, host: &str, previous: &[IpAddr]) -> Result<DnsAnswer> {
        if let Ok(address) = host.parse() {
            return Ok(DnsAnswer { addresses: vec![address], ttl: HOSTS_FILE_TTL });
        }
        let current = self.current_snapshot()?;
        match current.hosts.find(host) {
            Some(addresses) => Ok(DnsAnswer { addresses, ttl: HOSTS_FILE_TTL }),
            None => current.resolver.lookup_ip(host, previous).await,
        }
    }
}

impl DnsResolver for SystemDns {
    fn lookup<'a>(&'a self, host: &'a str, previous: &'a [IpAddr]) -> BoxFuture<'a, Result<DnsAnswer>> {
        Box::pin(self.resolve(host, previous))
    }

    fn lookup_srv<'a>(&'a self, host: &'a str) -> BoxFuture<'a, Result<(Vec<SrvRecord>, Duration)>> {
        Box::pin(async move { self.current_snapshot()?.resolver.lookup_srv(host).await })
    }

    fn reverse_lookup(&self, address: IpAddr) -> BoxFuture<'_, Result<String>> {
        Box::pin(async move {
            let current = self.current_snapshot()?;
            match current.hosts.names.get(&address) {
                Some(name) => Ok(name.clone()),
                None => current.resolver.lookup_ptr(address).await,
            }
        })
    }

    fn changed(&self) -> BoxFuture<'_, ()> {
        let before = self.fingerprints();
        Box::pin(async move {
            while self.fingerprints() == before {
                sleep(POLL_INTERVAL).await;
            }
        })
    }
}

/// Reads a file, treating a missing one as empty.
fn read_or_empty(path: &Path) -> Result<Vec<u8>> {
    match read_limited(path, MAX_FILE_BYTES) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        read => read.map_err(|error| LookupError::Config(error.to_string())),
    }
}
