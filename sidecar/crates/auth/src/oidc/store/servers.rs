//! Connects to a single Redis server, a cluster, or the master that Sentinel names.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use crds::config::RedisSessions;
use futures::future::select_ok;
use redis::{
    AsyncConnectionConfig, Client, ConnectionAddr, ConnectionInfo, IntoConnectionInfo, RedisConnectionInfo,
    RedisFuture, RedisResult, Role, TlsCertificates,
    aio::MultiplexedConnection,
    cluster::ClusterClient,
    cluster_async::ClusterConnection,
    cmd,
    io::{
        AsyncDNSResolver,
        tcp::{TcpSettings, socket2::TcpKeepalive},
    },
};
use sidecar_base::{problem::Problem, watched_file};
use sidecar_net::{
    Keepalive,
    dns::{DnsResolver, SystemDns},
    tls::system_ca_bundle,
};
use tokio::time::sleep;
use url::Url;

/// Limits each connection attempt and each response.
const SERVER_TIMEOUT: Duration = Duration::from_secs(2);
const SENTINEL_POLL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_CLUSTER_RETRIES: u32 = 3;
const MAX_FILE_BYTES: u64 = 1 << 20;

pub(super) struct Servers {
    topology: Topology,
    config: AsyncConnectionConfig,
}

enum Topology {
    Single(Box<Client>),
    Cluster(Box<ClusterClient>),
    Sentinels(Vec<Sentinel>),
}

/// The library's own Sentinel client cannot be used, because it always resolves names with `getaddrinfo`.
struct Sentinel {
    client: Client,
    master_name: String,
    /// The master's credentials and TLS settings, with the Sentinel's address.
    master_template: ConnectionInfo,
}

#[derive(Clone)]
pub(super) enum Connection {
    Server(MultiplexedConnection),
    Cluster(ClusterConnection),
}

/// The Sentinel that named the current master.
pub(super) struct MasterWatch {
    sentinel: MultiplexedConnection,
    name: String,
    address: (String, u16),
}

/// Adapts the sidecar's resolver, because a static binary has no `getaddrinfo`.
#[derive(Clone)]
struct Resolver(Arc<dyn DnsResolver>);

/// Connects to one server for a command that copies its data, whose replies may be large.
pub async fn connect_to_redis(url: &str) -> RedisResult<MultiplexedConnection> {
    let client = if url.starts_with("rediss:") || url.starts_with("valkeys:") {
        let root_cert = Some(system_ca_bundle().into());
        Client::build_with_tls(url, TlsCertificates { client_tls: None, root_cert })?
    } else {
        Client::open(url)?
    };
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(5 * SERVER_TIMEOUT))
        .set_response_timeout(Some(15 * SERVER_TIMEOUT))
        .set_dns_resolver(Resolver(Arc::new(SystemDns::default())));
    client.get_multiplexed_async_connection_with_config(&config).await
}

impl Servers {
    pub(super) fn new(settings: &RedisSessions, dns: Arc<dyn DnsResolver>) -> Result<Self, Problem> {
        let resolver = Resolver(dns);
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(SERVER_TIMEOUT))
            .set_response_timeout(Some(SERVER_TIMEOUT))
            .set_dns_resolver(resolver.clone());
        Ok(Self { topology: Topology::new(settings, resolver)?, config })
    }

    pub(super) async fn connect(&self) -> RedisResult<(Connection, Option<MasterWatch>)> {
        let config = &self.config;
        Ok(match &self.topology {
            Topology::Single(client) => {
                (Connection::Server(client.get_multiplexed_async_connection_with_config(config).await?), None)
            }
            Topology::Cluster(client) => (Connection::Cluster(client.get_async_connection().await?), None),
            Topology::Sentinels(sentinels) => {
                let attempts: Vec<_> =
                    sentinels.iter().map(|sentinel| Box::pin(sentinel.connect_to_master(config))).collect();
                let ((master, watch), _) = select_ok(attempts).await?;
                (Connection::Server(master), Some(watch))
            }
        })
    }
}

impl Topology {
    fn new(settings: &RedisSessions, resolver: Resolver) -> Result<Self, Problem> {
        let password = read_optional("passwordFile", settings.password_file.as_deref())?;
        let certificates = read_certificates(settings)?;
        let urls = read_text("urlsFile", &settings.urls_file)?;
        let clients = urls.lines().filter(|url| !url.trim().is_empty()).map(|url| {
            let info = parse_url(url, settings, password.as_deref())
                .ok_or_else(|| invalid_urls("a Redis URL is invalid"))?;
            match &certificates {
                Some(certificates) => Client::build_with_tls(info, certificates.clone()).map_err(|error| {
                    Problem::for_field("caFile", error.to_string(), "use rediss:// URLs and a PEM file")
                }),
                None => Client::open(info).map_err(invalid_urls),
            }
        });
        let clients = clients.collect::<Result<Vec<_>, _>>()?;
        let nodes = clients.iter().map(|client| client.get_connection_info().clone());
        match (&clients[..], &settings.sentinel_master, settings.cluster) {
            ([], ..) => Err(invalid_urls("there is no Redis URL")),
            (_, Some(_), true) => Err(Problem::for_field(
                "cluster",
                "a cluster does not use Sentinel",
                "enable only one of them",
            )),
            (_, Some(name), false) => {
                let password =
                    read_optional("sentinelPasswordFile", settings.sentinel_password_file.as_deref())?;
                let sentinels = nodes.map(|node| Sentinel::new(node, name, password.as_deref()));
                sentinels.collect::<RedisResult<_>>().map(Self::Sentinels).map_err(invalid_urls)
            }
            (_, None, true) => {
                let mut builder = ClusterClient::builder(nodes)
                    .connection_timeout(SERVER_TIMEOUT)
                    .response_timeout(SERVER_TIMEOUT)
                    .tcp_settings(tcp_settings())
                    .retries(MAX_CLUSTER_RETRIES)
                    .async_dns_resolver(resolver);
                if let Some(certificates) = certificates {
                    builder = builder.certs(certificates);
                }
                Ok(Self::Cluster(Box::new(builder.build().map_err(invalid_urls)?)))
            }
            ([client], None, false) => Ok(Self::Single(Box::new(client.clone()))),
            (_, None, false) => Err(invalid_urls("only Sentinel and clusters have several URLs")),
        }
    }
}

impl Sentinel {
    fn new(node: ConnectionInfo, master_name: &str, password: Option<&str>) -> RedisResult<Self> {
        let mut credentials = RedisConnectionInfo::default();
        if let Some(password) = password {
            credentials = credentials.set_password(password);
        }
        let client = Client::open(node.clone().set_redis_settings(credentials))?;
        Ok(Self { client, master_name: master_name.to_owned(), master_template: node })
    }

    async fn connect_to_master(
        &self,
        config: &AsyncConnectionConfig,
    ) -> RedisResult<(MultiplexedConnection, MasterWatch)> {
        let mut sentinel = self.client.get_multiplexed_async_connection_with_config(config).await?;
        let address = query_master(&mut sentinel, &self.master_name).await?;
        let (host, port) = address.clone();
        let master_address = match self.master_template.addr().clone() {
            ConnectionAddr::TcpTls { insecure, tls_params, .. } => {
                ConnectionAddr::TcpTls { host, port, insecure, tls_params }
            }
            _ => ConnectionAddr::Tcp(host, port),
        };
        let client = Client::open(self.master_template.clone().set_addr(master_address))?;
        let mut master = client.get_multiplexed_async_connection_with_config(config).await?;
        // An ACL may forbid this command, so only a definite answer counts.
        if let Ok(Role::Replica { .. }) = cmd("ROLE").query_async(&mut master).await {
            return Err(io::Error::other("the server that Sentinel names is not the master").into());
        }
        Ok((master, MasterWatch { sentinel, name: self.master_name.clone(), address }))
    }
}

impl MasterWatch {
    /// Waits for the next poll. Returns `false` if the Sentinel has failed or names another master.
    pub(super) async fn is_unchanged(&mut self) -> bool {
        sleep(SENTINEL_POLL_INTERVAL).await;
        query_master(&mut self.sentinel, &self.name).await.is_ok_and(|address| address == self.address)
    }
}

impl AsyncDNSResolver for Resolver {
    fn resolve<'a, 'b: 'a>(
        &'a self,
        host: &'b str,
        port: u16,
    ) -> RedisFuture<'a, Box<dyn Iterator<Item = SocketAddr> + Send + 'a>> {
        Box::pin(async move {
            let addresses = match host.parse() {
                Ok(address) => vec![address],
                Err(_) => {
                    let answer = self.0.lookup(host, &[]).await;
                    answer
                        .map_err(|error| io::Error::other(format!("failed to resolve {host}: {error}")))?
                        .addresses
                }
            };
            let addresses = addresses.into_iter().map(move |address| SocketAddr::new(address, port));
            Ok(Box::new(addresses) as Box<dyn Iterator<Item = SocketAddr> + Send>)
        })
    }
}

async fn query_master(sentinel: &mut MultiplexedConnection, name: &str) -> RedisResult<(String, u16)> {
    let address: Option<(String, u16)> =
        cmd("SENTINEL").arg("get-master-addr-by-name").arg(name).query_async(sentinel).await?;
    address.ok_or_else(|| io::Error::other(format!("Sentinel has no master named {name:?}")).into())
}

/// Parses a URL, including the `db` and `skip_verify` parameters of oauth2-proxy's client.
fn parse_url(text: &str, settings: &RedisSessions, password: Option<&str>) -> Option<ConnectionInfo> {
    let mut url = Url::parse(text).ok()?;
    let parameter =
        |name: &str| url.query_pairs().find(|(key, _)| key == name).map(|(_, value)| value.into_owned());
    let database = parameter("db");
    if settings.insecure_skip_verify || parameter("skip_verify").is_some_and(|value| value == "true") {
        url.set_fragment(Some("insecure"));
    }
    let info = url.into_connection_info().ok()?;
    let mut redis = info.redis_settings().clone();
    if let Some(database) = database {
        redis = redis.set_db(database.parse().ok()?);
    }
    if let Some(username) = &settings.username {
        redis = redis.set_username(username);
    }
    if let Some(password) = password {
        redis = redis.set_password(password);
    }
    Some(info.set_redis_settings(redis).set_tcp_settings(tcp_settings()))
}

/// Sends commands without delay, and keeps a NAT gateway from dropping the idle connection.
fn tcp_settings() -> TcpSettings {
    let Keepalive { idle, interval, .. } = Keepalive::default();
    let keepalive = TcpKeepalive::new().with_time(idle).with_interval(interval);
    TcpSettings::default().set_nodelay(true).set_keepalive(keepalive)
}

fn read_certificates(settings: &RedisSessions) -> Result<Option<TlsCertificates>, Problem> {
    let bundle =
        read_optional("caFile", settings.ca_file.as_deref().filter(|_| !settings.insecure_skip_verify))?;
    Ok(bundle.map(|bundle| TlsCertificates {
        client_tls: None,
        root_cert: Some(format!("{bundle}\n{}", system_ca_bundle()).into_bytes()),
    }))
}

fn read_optional(field: &str, path: Option<&str>) -> Result<Option<String>, Problem> {
    path.map(|path| read_text(field, path)).transpose()
}

fn read_text(field: &str, path: &str) -> Result<String, Problem> {
    let bytes =
        watched_file::read(path, MAX_FILE_BYTES).map_err(|problem| problem.with_path_prefix(field))?;
    Ok(String::from_utf8_lossy(&bytes).trim_end_matches(['\r', '\n']).to_owned())
}

/// Builds an error that does not quote the URLs, which may contain a password.
fn invalid_urls(message: impl ToString) -> Problem {
    Problem::for_field(
        "urlsFile",
        message.to_string(),
        "use a URL such as redis://HOST:6379/0, or rediss:// for TLS",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_use_nodelay_and_keepalive() {
        let settings: RedisSessions = serde_json::from_str(r#"{"urlsFile": "urls"}"#).unwrap();
        let info = parse_url("redis://localhost", &settings, None).unwrap();
        assert!(info.tcp_settings().nodelay() && info.tcp_settings().keepalive().is_some());
    }
}
