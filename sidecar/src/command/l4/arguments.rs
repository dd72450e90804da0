//! The arguments of `sidecar l4`. It accepts the `name=value` arguments of the SideLB proxy, plus flags for
//! additional features.

use std::{net::SocketAddr, num::NonZeroUsize, str::FromStr};

use clap::{Args, ValueEnum};
use crds::{
    config::L4BalanceAlgorithm,
    units::{AddressPattern, DnsName},
};

use crate::command::LogArgs;

/// A drop-in replacement for the SideLB TCP and UDP load balancer.
#[derive(Debug, Clone, Args)]
pub(in crate::command) struct L4Args {
    /// Address to listen on, such as 127.0.0.1:5432 or [::1]:5432, followed by backend addresses and any of
    /// backends=IP:PORT,..., ring_domain=HOST:PORT, mode=HOW and proto=tcp|udp
    #[arg(value_name = "ARGUMENT", required_unless_present = "health_check_uds", num_args = 1.., env = BIND_ADDR_ENV, hide_env_values = true)]
    pub(super) arguments: Vec<String>,

    /// Check whether the instance running on this machine has a healthy backend, then exit with 0 if it does
    /// and 1 if not
    #[arg(long)]
    pub(super) health_check_uds: bool,

    /// Key that groups the addresses of ring_domain into servers. Use `address` if a reverse DNS name
    /// belongs to a whole pool
    #[arg(long, value_enum, ignore_case = true, value_name = "KEY", default_value = "reverse-name")]
    pub(super) group_by: GroupBy,

    /// Number of worker threads [default: one per CPU]
    #[arg(long, value_name = "N", value_parser = sidecar_core::flags::parse_thread_count)]
    pub(super) threads: Option<NonZeroUsize>,

    /// Address for /live, /ready and /metrics; port 0 picks a free port
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:0")]
    pub(super) admin_address: SocketAddr,

    #[command(flatten)]
    pub(super) log: LogArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum GroupBy {
    Address,
    #[value(alias = "ReverseName")]
    ReverseName,
}

pub(in crate::command) const EXAMPLES: &str = "Examples:
  sidecar l4 127.0.0.1:5432 ring_domain=db.example.com:5432
  sidecar l4 127.0.0.1:6379 backends=10.0.0.1:6379,10.0.0.2:6379 \\
    mode=least-connections
  sidecar l4 '[::1]:53' '[fd00::1]:53' '[fd00::2]:53' proto=udp

The mode is round-robin, least-connections, two-choices, random or source-hash. SideLB's environment \
variables SIDELB_BIND_ADDR, SIDELB_BACKENDS, SIDELB_RING_DOMAIN, SIDELB_MODE and SIDELB_PROTO apply if the \
corresponding argument is not given.";

/// The environment variable that holds the listen address.
const BIND_ADDR_ENV: &str = "SIDELB_BIND_ADDR";

/// The supported environment variables, each with the `name=value` argument that it sets. The names come from
/// the SideLB proxy's container image.
const ENV_ARGUMENTS: [(&str, &str); 4] = [
    ("SIDELB_BACKENDS", "backends"),
    ("SIDELB_RING_DOMAIN", "ring_domain"),
    ("SIDELB_MODE", "mode"),
    ("SIDELB_PROTO", "proto"),
];

/// Appends the arguments that are set only in the environment. Any backend on the command line overrides all
/// backends from the environment.
pub(super) fn merge_env_arguments(
    mut arguments: Vec<String>,
    get_env: impl Fn(&str) -> Option<String>,
) -> Vec<String> {
    let names: Vec<String> = arguments
        .iter()
        .skip(1)
        .map(|argument| argument.split('=').next().unwrap_or_default().to_owned())
        .collect();
    let has_argument = |name: &str| names.iter().any(|argument| argument == name);
    let has_backends = names.iter().any(|name| !["mode", "proto"].contains(&name.as_str()));
    for (variable_name, name) in ENV_ARGUMENTS {
        let argument = if ["mode", "proto"].contains(&name) { has_argument(name) } else { has_backends };
        if let Some(value) = get_env(variable_name).filter(|value| !argument && !value.is_empty()) {
            arguments.push(format!("{name}={value}"));
        }
    }
    arguments
}

/// The parsed arguments of `sidecar l4`.
#[derive(Debug, PartialEq)]
pub(super) struct L4Options {
    pub(super) listen: SocketAddr,
    pub(super) backends: Vec<AddressPattern>,
    /// The backends that are given by DNS name, as host name and port. The SideLB proxy calls this argument
    /// `ring_domain=`.
    pub(super) dns_backends: Vec<(DnsName, u16)>,
    pub(super) balance: L4BalanceAlgorithm,
    pub(super) transport: L4Protocol,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum L4Protocol {
    Tcp,
    Udp,
}

/// An invalid `sidecar l4` argument. The message includes a remedy.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum L4ArgsError {
    #[error(
        "{0:?} is not a valid listen address; the first argument must be an address such as 127.0.0.1:5432 or [::1]:5432"
    )]
    InvalidListenAddress(String),
    #[error(
        "unknown argument {0:?}; expected backends=, ring_domain=, mode=, proto=, or addresses such as 10.0.0.1:5432"
    )]
    UnknownArgument(String),
    #[error("{argument}: {cause}")]
    InvalidBackend { argument: String, cause: String },
    #[error("{0:?} is not HOST:PORT; use the form ring_domain=db.example.com:5432")]
    InvalidDnsBackend(String),
    #[error("ring_domain: {0}")]
    InvalidDnsHost(String),
    #[error(
        "unknown mode {0:?}; use mode=round-robin, least-connections, two-choices, random or source-hash"
    )]
    UnknownMode(String),
    #[error("unknown proto {0:?}; use proto=tcp or proto=udp")]
    UnknownProtocol(String),
    #[error("duplicate argument {0}=; specify it only once")]
    Duplicate(&'static str),
    #[error("no backends specified; add ring_domain=HOST:PORT, or addresses such as 10.0.0.1:5432")]
    NoBackends,
}

impl L4Options {
    pub(super) fn parse(arguments: &[String]) -> Result<Self, L4ArgsError> {
        let (listen, rest) = arguments.split_first().ok_or(L4ArgsError::NoBackends)?;
        let listen = listen.parse().map_err(|_| L4ArgsError::InvalidListenAddress(listen.clone()))?;
        let mut backends = Vec::new();
        let mut dns_backends = Vec::new();
        let mut mode = None;
        let mut proto = None;
        for argument in rest {
            match argument.split_once('=') {
                None => backends.push(parse_backend(argument, argument)?),
                Some(("backends", list)) => {
                    for address in list.split(',').map(str::trim).filter(|address| !address.is_empty()) {
                        backends.push(parse_backend(argument, address)?);
                    }
                }
                Some(("ring_domain", domain)) => dns_backends.push(parse_dns_backend(domain)?),
                Some(("mode", name)) => set_once(&mut mode, "mode", self::parse_mode(name)?)?,
                Some(("proto", name)) => set_once(&mut proto, "proto", self::parse_protocol(name)?)?,
                Some(_) => return Err(L4ArgsError::UnknownArgument(argument.clone())),
            }
        }
        (!backends.is_empty() || !dns_backends.is_empty()).ok_or(L4ArgsError::NoBackends)?;
        Ok(Self {
            listen,
            backends,
            dns_backends,
            balance: mode.unwrap_or(L4BalanceAlgorithm::RoundRobin),
            transport: proto.unwrap_or(L4Protocol::Tcp),
        })
    }
}

fn set_once<T>(slot: &mut Option<T>, name: &'static str, value: T) -> Result<(), L4ArgsError> {
    match slot.replace(value) {
        None => Ok(()),
        Some(_) => Err(L4ArgsError::Duplicate(name)),
    }
}

/// Parses a backend address. `argument` is the full argument that contains it, for error messages.
fn parse_backend(argument: &str, address: &str) -> Result<AddressPattern, L4ArgsError> {
    address.contains(':').ok_or_else(|| L4ArgsError::UnknownArgument(argument.to_owned()))?;
    address.parse().map_err(|error: crds::units::ValueError| {
        let is_dns_name = address.rsplit_once(':').is_some_and(|(host, _)| host.parse::<DnsName>().is_ok());
        let remedy = if is_dns_name { "; for a DNS name, use ring_domain=HOST:PORT" } else { "" };
        L4ArgsError::InvalidBackend { argument: argument.to_owned(), cause: format!("{error}{remedy}") }
    })
}

fn parse_dns_backend(domain: &str) -> Result<(DnsName, u16), L4ArgsError> {
    let invalid = || L4ArgsError::InvalidDnsBackend(domain.to_owned());
    let (host, port) = domain.rsplit_once(':').ok_or_else(invalid)?;
    let port = port.parse().ok().filter(|port| *port != 0).ok_or_else(invalid)?;
    let host = DnsName::from_str(host).map_err(|error| L4ArgsError::InvalidDnsHost(error.to_string()))?;
    Ok((host, port))
}

fn parse_mode(name: &str) -> Result<L4BalanceAlgorithm, L4ArgsError> {
    match name.to_ascii_lowercase().as_str() {
        "round-robin" => Ok(L4BalanceAlgorithm::RoundRobin),
        "least-connections" => Ok(L4BalanceAlgorithm::LeastConnections),
        "two-choices" => Ok(L4BalanceAlgorithm::TwoChoices),
        "random" => Ok(L4BalanceAlgorithm::Random),
        "source-hash" => Ok(L4BalanceAlgorithm::SourceHash),
        _ => Err(L4ArgsError::UnknownMode(name.to_owned())),
    }
}

fn parse_protocol(name: &str) -> Result<L4Protocol, L4ArgsError> {
    match name.to_ascii_lowercase().as_str() {
        "tcp" => Ok(L4Protocol::Tcp),
        "udp" => Ok(L4Protocol::Udp),
        _ => Err(L4ArgsError::UnknownProtocol(name.to_owned())),
    }
}
