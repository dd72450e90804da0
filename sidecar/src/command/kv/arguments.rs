//! The flags of `sidecar kv` and their conversion to a configuration.

use std::{
    net::{IpAddr, SocketAddr},
    str::FromStr,
};

use clap::Args;
use crds::{
    config::{
        BackendSource, DEFAULT_KV_PORT, DnsBackend, KvCertificate, KvPeers, KvRedisSettings, KvSettings,
        KvSnapshotSettings, KvStore, SidecarConfig, SnapshotDirectory, WeightedSource,
    },
    names::KV_PEERS_PORT,
    units::{AddressPattern, ByteSize, DnsName, Duration, ListenAddress},
};

use crate::command::{LogArgs, inline_config::address_sources};

const CLIENT_PORT_ENV: &str = "CLIENT_PORT";
const PEER_PORT_ENV: &str = "PEER_PORT";
const SERVICE_DNS_NAME_ENV: &str = "SERVICE_DNS_NAME";

#[derive(Debug, Args)]
pub(super) struct KvServeArgs {
    /// Address to listen on for clients: an IP address, or unix:PATH
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1")]
    address: ListenAddress,

    /// Port for clients [default: CLIENT_PORT, or 7070]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,

    /// Also serve Redis clients on loopback, on this port or 6379
    #[arg(long, value_name = "PORT", num_args = 0..=1, default_missing_value = "6379", value_parser = clap::value_parser!(u16).range(1..))]
    redis: Option<u16>,

    /// Acknowledge the writes of Redis clients without waiting for the peers
    #[arg(long, requires = "redis")]
    redis_no_wait: bool,

    /// Evict the oldest keys of this Redis database when the store is full (repeatable)
    #[arg(long, value_name = "NUMBER", requires = "redis", value_parser = clap::value_parser!(u8).range(..16))]
    redis_cache_database: Vec<u8>,

    /// Size of the store, of which keys and values can use 80%; must be the same on all peers
    #[arg(long, value_name = "SIZE", default_value = "64Mi")]
    max_size: ByteSize,

    /// Replication group; only stores in the same group share data
    #[arg(long, value_name = "NAME", default_value = "default")]
    group: String,

    /// Peer address, with an optional port. Can be repeated, and may include this store
    #[arg(long = "peer", value_name = "IP[:PORT]")]
    peers: Vec<String>,

    /// DNS name that resolves to the peers, such as a headless Service [default: SERVICE_DNS_NAME]
    #[arg(long, value_name = "NAME")]
    service_dns_name: Option<String>,

    /// Port for peers [default: PEER_PORT, or 15471]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    peer_port: Option<u16>,

    /// Address to listen on for peers [default: all addresses]
    #[arg(long, value_name = "IP")]
    peer_address: Option<IpAddr>,

    /// File with the shared key that peers use to authenticate each other; generate one with openssl rand
    /// -hex 32
    #[arg(long, value_name = "FILE", conflicts_with_all = ["certificate", "plain_text"])]
    shared_key: Option<String>,

    /// PEM certificate that authenticates this store to its peers
    #[arg(long, value_name = "FILE", requires = "key", requires = "ca", conflicts_with = "plain_text")]
    certificate: Option<String>,

    /// Private key for --certificate
    #[arg(long, value_name = "FILE", requires = "certificate")]
    key: Option<String>,

    /// CA certificates that verify peers; use CAs that issue certificates only to peers
    #[arg(long, value_name = "FILE", requires = "certificate")]
    ca: Option<String>,

    /// Replicate without authentication or encryption. Anyone who can reach the peer port can read and write
    /// all data
    #[arg(long)]
    plain_text: bool,

    /// Become ready after this time, though silent peers may have keys that the store lacks [default: wait for them]
    #[arg(long, value_name = "DURATION")]
    sync_timeout: Option<Duration>,

    /// Directory in which to persist the data across restarts
    #[arg(long, value_name = "DIR")]
    snapshot: Option<String>,

    /// Interval between snapshots
    #[arg(long, value_name = "DURATION", default_value = "5m", requires = "snapshot")]
    snapshot_interval: Duration,

    /// Address for /live, /ready and /metrics; port 0 picks a free port
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:0")]
    pub(super) admin_address: SocketAddr,

    #[command(flatten)]
    pub(super) log: LogArgs,
}

/// An invalid `sidecar kv` flag. The message includes a remedy.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum KvArgsError {
    #[error(
        "--peer {0:?} is not an IP address; use one such as 10.0.0.1 or [fd00::1]:15471, or pass a name \
         with --service-dns-name"
    )]
    InvalidPeer(String),
    #[error(
        "{name:?} is not a valid DNS name ({cause}); set --service-dns-name or {SERVICE_DNS_NAME_ENV} to a \
         name such as peers.shop.svc"
    )]
    InvalidDnsName { name: String, cause: String },
    #[error(
        "the store cannot replicate without authenticating its peers; set --shared-key or --certificate (or \
         --plain-text, without protection), or remove --peer, --service-dns-name and {SERVICE_DNS_NAME_ENV}"
    )]
    MissingPeerAuthentication,
}

impl KvServeArgs {
    /// Builds the configuration. `get_env` looks up an environment variable.
    pub(super) fn build_config(
        &self,
        get_env: impl Fn(&str) -> Option<String>,
    ) -> Result<SidecarConfig, KvArgsError> {
        // Ignore values that are not ports: Kubernetes sets these variables to URLs if a Service is named
        // `client` or `peer`.
        let port = |name: &str| get_env(name)?.parse().ok().filter(|port: &u16| *port != 0);
        let peers_port = self.peer_port.or_else(|| port(PEER_PORT_ENV)).unwrap_or(KV_PEERS_PORT);
        let name = self.service_dns_name.clone().or_else(|| get_env(SERVICE_DNS_NAME_ENV));
        let mut backends = self.static_peer_sources(peers_port)?;
        if let Some(name) = name.filter(|name| !name.is_empty()) {
            let host = DnsName::from_str(&name)
                .map_err(|error| KvArgsError::InvalidDnsName { name, cause: error.to_string() })?;
            backends.push(BackendSource::Dns(DnsBackend::new(host, peers_port)).into());
        }
        let snapshot = self.snapshot.clone().map(|directory| KvSnapshotSettings {
            location: SnapshotDirectory { directory },
            interval: self.snapshot_interval,
        });
        let settings = KvSettings {
            port: self.port.or_else(|| port(CLIENT_PORT_ENV)).unwrap_or(DEFAULT_KV_PORT),
            max_size: self.max_size.clone(),
            snapshot,
            redis: self.redis.map(|port| KvRedisSettings {
                port,
                wait_for_peers: !self.redis_no_wait,
                cache_databases: self.redis_cache_database.clone(),
            }),
        };
        let has_peer_auth_mode = self.shared_key.is_some() || self.certificate.is_some() || self.plain_text;
        let peers = match (backends.is_empty(), has_peer_auth_mode) {
            (true, _) => None,
            (false, false) => return Err(KvArgsError::MissingPeerAuthentication),
            (false, true) => Some(self.peers_config(peers_port, backends)),
        };
        let kv = KvStore {
            address: self.address.clone(),
            settings,
            group: self.group.clone(),
            digest_key: None,
            peers,
            snapshot_bucket: None,
        };
        Ok(SidecarConfig { kv: Some(kv), ..SidecarConfig::default() })
    }

    fn peers_config(&self, port: u16, backends: Vec<WeightedSource>) -> KvPeers {
        let files = (self.certificate.clone(), self.key.clone(), self.ca.clone());
        let certificate = match files {
            (Some(certificate_file), Some(key_file), Some(ca_file)) => {
                Some(KvCertificate { certificate_file, key_file, ca_file })
            }
            _ => None,
        };
        KvPeers {
            address: self.peer_address.map(ListenAddress::Ip),
            port,
            backends,
            identity: None,
            certificate,
            shared_key_file: self.shared_key.clone(),
            plain_text: self.plain_text,
            sync_timeout: self.sync_timeout,
        }
    }

    fn static_peer_sources(&self, port: u16) -> Result<Vec<WeightedSource>, KvArgsError> {
        let parse_peer = |peer: &String| -> Result<AddressPattern, KvArgsError> {
            let with_port =
                peer.parse().map_or_else(|_| peer.clone(), |ip| SocketAddr::new(ip, port).to_string());
            let socket_addr: SocketAddr =
                with_port.parse().map_err(|_| KvArgsError::InvalidPeer(peer.clone()))?;
            socket_addr.to_string().parse().map_err(|_| KvArgsError::InvalidPeer(peer.clone()))
        };
        let addresses = self.peers.iter().map(parse_peer).collect::<Result<Vec<_>, _>>()?;
        Ok(address_sources(&addresses).map(Into::into).collect())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        arguments: KvServeArgs,
    }

    fn config(line: &str, variables: &[(&str, &str)]) -> Result<KvStore, KvArgsError> {
        let line = TestCli::try_parse_from(std::iter::once("kv").chain(line.split_whitespace())).unwrap();
        let get_env =
            |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        line.arguments.build_config(get_env).map(|config| config.kv.unwrap())
    }

    #[test]
    fn builds_config_from_flags_and_env() {
        let gossipcar_env =
            [(CLIENT_PORT_ENV, "8080"), (PEER_PORT_ENV, "46747"), (SERVICE_DNS_NAME_ENV, "gossip.shop")];
        for (line, variables, expected) in [
            ("", &[][..], "{}"),
            ("--port 80 --max-size 1Gi --group a", &[], "{port: 80, maxSize: 1Gi, group: a}"),
            ("", &gossipcar_env[..2], "{port: 8080}"),
            ("--port 90 --peer-port 9", &gossipcar_env[..1], "{port: 90}"),
            (
                "--shared-key k",
                &gossipcar_env,
                "{port: 8080, peers: {port: 46747, sharedKeyFile: k, \
                 backends: [{dns: {host: gossip.shop, port: 46747}}]}}",
            ),
            ("", &[(CLIENT_PORT_ENV, "tcp://10.0.0.1:80"), (SERVICE_DNS_NAME_ENV, "")], "{}"),
            (
                "--plain-text --peer 10.0.0.1 --peer [fd00::1]:9 --snapshot /d",
                &[],
                "{peers: {port: 15471, plainText: true, \
                 backends: [{addresses: ['10.0.0.1:15471', '[fd00::1]:9']}]}, snapshot: {directory: /d}}",
            ),
            (
                "--certificate a --key b --ca c --peer fd00::1 --peer-address ::1",
                &[],
                "{peers: {address: '::1', port: 15471, backends: [{addresses: ['[fd00::1]:15471']}], \
                 certificate: {certificateFile: a, keyFile: b, caFile: c}}}",
            ),
        ] {
            let expected: KvStore = serde_yaml::from_str(expected).unwrap();
            assert_eq!(config(line, variables), Ok(expected), "{line} {variables:?}");
        }
    }

    #[test]
    fn invalid_peer_error_includes_remedy() {
        for (line, hint) in
            [("--peer db", "--service-dns-name"), ("--service-dns-name a/b", "peers.shop.svc")]
        {
            let error = config(&format!("{line} --plain-text"), &[]).unwrap_err().to_string();
            assert!(error.contains(hint), "{error}");
        }
    }

    #[test]
    fn peers_need_authentication_but_not_the_reverse() {
        let from_env = config("", &[(SERVICE_DNS_NAME_ENV, "gossip.shop")]);
        for result in [config("--peer 10.0.0.1", &[]), config("--service-dns-name a", &[]), from_env] {
            assert_eq!(result, Err(KvArgsError::MissingPeerAuthentication));
        }
        for line in ["--shared-key k", "--plain-text", "--certificate a --key b --ca c"] {
            assert_eq!(config(line, &[]), config("", &[]), "{line}");
        }
    }
}
