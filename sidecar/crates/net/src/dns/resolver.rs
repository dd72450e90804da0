//! A DNS stub resolver that behaves like getaddrinfo. It queries the servers in `resolv.conf` in order, for
//! the name itself and within each search domain, and moves on to the next server or domain after a failure.

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

use futures::{StreamExt, stream::FuturesOrdered};
use hickory_resolver::{
    TokioResolver,
    config::{NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts},
    lookup::Lookup as Found,
    net::{NetError, runtime::TokioRuntimeProvider},
    proto::rr::{IntoName, Name, RData, RecordType},
    system_conf::parse_resolv_conf,
};
use tokio::time::{self, sleep_until, timeout};

use super::{DnsAnswer, LookupError, Result, SrvRecord};

/// Timeout for one query to one server.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for one query across all servers, long enough to try three of them.
const TOTAL_QUERY_TIMEOUT: Duration = Duration::from_secs(6);

/// How long to wait for an answer before also querying the name in the next search domain.
const NEXT_SEARCH_DOMAIN_DELAY: Duration = Duration::from_secs(1);

/// TTL of answers from the hosts file, which stay valid until the file changes. Also caps the TTL of address
/// records.
pub(super) const HOSTS_FILE_TTL: Duration = Duration::from_secs(300);

/// The default server if `resolv.conf` lists none, as specified by resolv.conf(5).
const DEFAULT_NAMESERVER: &[u8] = b"\nnameserver 127.0.0.1\n";

/// Queries the name servers listed in a `resolv.conf`.
pub(super) struct StubResolver {
    /// One resolver per name server, in the order listed.
    servers: Vec<TokioResolver>,
    search_domains: Vec<Name>,
    /// Names with fewer dots than this are tried in the search domains first.
    ndots: usize,
    /// Number of passes over the list of servers.
    attempts: usize,
}

impl StubResolver {
    /// Creates a resolver from the contents of a `resolv.conf`. Its servers are queried on `port`.
    pub(super) fn parse(text: &[u8], port: u16) -> Result<Self> {
        let config_error = |error: &dyn ToString| LookupError::Config(error.to_string());
        let (config, options) = parse_resolv_conf(text)
            .or_else(|_| parse_resolv_conf([text, DEFAULT_NAMESERVER].concat()))
            .map_err(|error| config_error(&error))?;
        let servers = config
            .name_servers()
            .iter()
            .map(|server| self::build_server_resolver(server.clone(), port, &options));
        let servers = servers.collect::<Result<_, _>>().map_err(|error| config_error(&error))?;
        // Fall back to the local domain if the file has no search list.
        let search_domains = match config.search() {
            [] => config.domain().into_iter().cloned().collect(),
            domains => domains.to_vec(),
        };
        Ok(Self { servers, search_domains, ndots: options.ndots, attempts: options.attempts.max(1) })
    }

    pub(super) async fn lookup_ip(&self, host: &str, previous: &[IpAddr]) -> Result<DnsAnswer> {
        resolve_first_with_records(self.candidate_names(host)?, |name| self.query_ip(name, previous)).await
    }

    async fn query_ip(&self, name: Name, previous: &[IpAddr]) -> Result<DnsAnswer> {
        let (v4, v6) = tokio::join!(self.query(&name, RecordType::A), self.query(&name, RecordType::AAAA));
        let mut addresses = Vec::new();
        let mut ttl = HOSTS_FILE_TTL;
        let in_family: [fn(&IpAddr) -> bool; 2] = [IpAddr::is_ipv4, IpAddr::is_ipv6];
        let mut retained = Vec::new();
        let mut failure = None;
        for (response, in_family) in [v4, v6].into_iter().zip(in_family) {
            match response {
                Ok(response) => {
                    addresses.extend(response.answers().iter().filter_map(|record| record.data.ip_addr()));
                    ttl = ttl.min(remaining_ttl(&response));
                }
                Err(error) => {
                    // A server failure does not prove that the name has no addresses of this family, so keep
                    // the previous ones.
                    if !error.is_no_records_found() {
                        retained.extend(previous.iter().copied().filter(in_family));
                    }
                    failure = most_severe_error(failure, to_lookup_error(&error));
                }
            }
        }
        if addresses.is_empty() {
            return Err(failure.unwrap_or(LookupError::NoAddresses));
        }
        addresses.extend(retained);
        Ok(DnsAnswer { addresses, ttl })
    }

    pub(super) async fn lookup_srv(&self, host: &str) -> Result<(Vec<SrvRecord>, Duration)> {
        resolve_first_with_records(self.candidate_names(host)?, |name| self.query_srv(name)).await
    }

    async fn query_srv(&self, name: Name) -> Result<(Vec<SrvRecord>, Duration)> {
        let response = self.query(&name, RecordType::SRV).await.map_err(|error| to_lookup_error(&error))?;
        let services = response.answers().iter().filter_map(|record| match &record.data {
            RData::SRV(srv) => Some(SrvRecord {
                host: srv.target.to_ascii(),
                port: srv.port,
                priority: srv.priority,
                weight: srv.weight,
            }),
            _ => None,
        });
        Ok((services.collect(), remaining_ttl(&response)))
    }

    pub(super) async fn lookup_ptr(&self, address: IpAddr) -> Result<String> {
        let name = address.into_name().map_err(|error| LookupError::Server(error.to_string()))?;
        let response = self.query(&name, RecordType::PTR).await.map_err(|error| to_lookup_error(&error))?;
        let names = response.answers().iter().filter_map(|record| match &record.data {
            RData::PTR(name) => Some(name.0.to_ascii().to_ascii_lowercase()),
            _ => None,
        });
        names.min().ok_or(LookupError::NoAddresses)
    }

    /// Queries the servers in order until one gives a positive or negative answer.
    async fn query(&self, name: &Name, record_type: RecordType) -> Result<Found, NetError> {
        let answer = timeout(TOTAL_QUERY_TIMEOUT, async {
            let mut last_error = NetError::NoConnections;
            for server in (0..self.attempts).flat_map(|_| &self.servers) {
                match server.lookup(name.clone(), record_type).await {
                    Err(error) if !error.is_no_records_found() => last_error = error,
                    result => return result,
                }
            }
            Err(last_error)
        });
        answer.await.unwrap_or(Err(NetError::Timeout))
    }

    /// Returns the fully qualified names to try for `host`, in order.
    fn candidate_names(&self, host: &str) -> Result<Vec<Name>> {
        let mut name = Name::from_ascii(host).map_err(|_| LookupError::NoSuchName)?;
        if name.is_fqdn() {
            return Ok(vec![name]);
        }
        let qualified =
            self.search_domains.iter().filter_map(|domain| name.clone().append_domain(domain).ok());
        let mut names: Vec<Name> = qualified.collect();
        name.set_fqdn(true);
        let index = if host.matches('.').count() >= self.ndots { 0 } else { names.len() };
        names.insert(index, name);
        for candidate in &mut names {
            candidate.set_fqdn(true);
        }
        Ok(names)
    }
}

fn build_server_resolver(
    mut server: NameServerConfig,
    port: u16,
    options: &ResolverOpts,
) -> Result<TokioResolver, NetError> {
    for connection in &mut server.connections {
        connection.port = port;
    }
    let config = ResolverConfig::from_parts(None, Vec::new(), vec![server]);
    let mut builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
    let server_options = builder.options_mut();
    *server_options = options.clone();
    server_options.timeout = options.timeout.min(QUERY_TIMEOUT);
    // Try the next server instead of retrying this one.
    server_options.attempts = 0;
    server_options.use_hosts_file = ResolveHosts::Never;
    // Names are only queried again once their TTL has expired, so a cache would just waste memory.
    server_options.cache_size = 0;
    builder.build()
}

fn remaining_ttl(response: &Found) -> Duration {
    response.valid_until().saturating_duration_since(Instant::now())
}

/// Returns the result for the first of `names` that has records. If a lookup is slow, the next one starts
/// concurrently, but earlier names still take precedence.
async fn resolve_first_with_records<T, F: Future<Output = Result<T>>>(
    names: Vec<Name>,
    lookup: impl Fn(Name) -> F,
) -> Result<T> {
    let mut names = names.into_iter();
    let mut in_flight = FuturesOrdered::new();
    let mut failure = None;
    let mut next_query_at = time::Instant::now();
    loop {
        if in_flight.is_empty() || next_query_at <= time::Instant::now() {
            in_flight.extend(names.next().map(&lookup));
            next_query_at = time::Instant::now() + NEXT_SEARCH_DOMAIN_DELAY;
        }
        tokio::select! {
            biased;
            result = in_flight.next() => match result {
                Some(Ok(result)) => return Ok(result),
                Some(Err(error)) => failure = most_severe_error(failure, error),
                None => return Err(failure.unwrap_or(LookupError::NoAddresses)),
            },
            () = sleep_until(next_query_at), if names.len() > 0 => {}
        }
    }
}

/// Returns the more severe of two errors. A server failure outranks a negative answer, because the name may
/// still exist.
fn most_severe_error(previous: Option<LookupError>, error: LookupError) -> Option<LookupError> {
    let rank = |error: &LookupError| match error {
        LookupError::NoSuchName => 0,
        LookupError::NoAddresses => 1,
        LookupError::Server(_) | LookupError::Config(_) => 2,
        LookupError::Timeout => 3,
    };
    previous.into_iter().chain([error]).max_by_key(rank)
}

fn to_lookup_error(error: &NetError) -> LookupError {
    if error.is_nx_domain() {
        LookupError::NoSuchName
    } else if error.is_no_records_found() {
        LookupError::NoAddresses
    } else if matches!(error, NetError::Timeout) {
        LookupError::Timeout
    } else {
        LookupError::Server(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    fn test_names(count: u32) -> Vec<Name> {
        (0..count).map(|number| Name::from_ascii(format!("{number}.test.")).unwrap()).collect()
    }

    /// Simulates a search in which each name gets its answer after the given delay in milliseconds. Returns
    /// the result, the elapsed time and the start time of each query.
    async fn run_search(
        answers: &[(u64, Result<&str, LookupError>)],
    ) -> (Result<String, LookupError>, u64, Vec<u64>) {
        let start = time::Instant::now();
        let query_times = RefCell::new(Vec::new());
        let elapsed_ms = || u64::try_from(start.elapsed().as_millis()).unwrap();
        let lookup = |_| {
            let (delay, answer) = answers[query_times.borrow().len()].clone();
            query_times.borrow_mut().push(elapsed_ms());
            async move {
                time::sleep(Duration::from_millis(delay)).await;
                answer.map(str::to_owned)
            }
        };
        let result = resolve_first_with_records(test_names(answers.len() as u32), lookup).await;
        (result, elapsed_ms(), query_times.into_inner())
    }

    #[tokio::test(start_paused = true)]
    async fn unresponsive_search_domains_do_not_block_lookup() {
        let timed_out = (6_000, Err(LookupError::Timeout));
        let nxdomain = (10, Err(LookupError::NoSuchName));
        let success = (10, Ok("found"));
        let found = |text: &str| Ok(text.to_owned());
        let normal = run_search(&[nxdomain.clone(), nxdomain.clone(), success.clone()]).await;
        assert_eq!(normal, (found("found"), 30, vec![0, 10, 20]), "queries should be sequential");
        let one = run_search(&[nxdomain.clone(), timed_out.clone(), success.clone()]).await;
        assert_eq!(one, (found("found"), 6_010, vec![0, 10, 1_010]));
        let all = run_search(&[&vec![timed_out.clone(); 6][..], &[success]].concat()).await;
        assert_eq!((all.0, all.1), (found("found"), 11_000));
        let slow = run_search(&[(1_500, Ok("first")), (10, Ok("second"))]).await;
        assert_eq!(slow, (found("first"), 1_500, vec![0, 1_000]), "the earlier name should take precedence");
        assert_eq!(
            run_search(&[timed_out, nxdomain]).await.0,
            Err(LookupError::Timeout),
            "a timeout should outrank NXDOMAIN"
        );
    }

    #[tokio::test]
    async fn applies_search_domains_and_ndots() {
        for (text, host, expected) in [
            ("search a.test b.test\noptions ndots:2", "x", "x.a.test. x.b.test. x."),
            ("search a.test b.test\noptions ndots:2", "x.y", "x.y.a.test. x.y.b.test. x.y."),
            ("search a.test b.test\noptions ndots:2", "x.y.z", "x.y.z. x.y.z.a.test. x.y.z.b.test."),
            ("search a.test", "x.y.", "x.y."),
            ("search a.test", "my_db", "my_db.a.test. my_db."),
            ("search a.test", "_pg._tcp.db", "_pg._tcp.db. _pg._tcp.db.a.test."),
            ("domain c.test", "x", "x.c.test. x."),
            ("domain c.test\nsearch a.test", "x", "x.a.test. x."),
        ] {
            let names = StubResolver::parse(text.as_bytes(), 53).unwrap().candidate_names(host).unwrap();
            let names: Vec<_> = names.iter().map(Name::to_ascii).collect();
            assert_eq!(names.join(" "), expected, "{text}");
        }
    }
}
