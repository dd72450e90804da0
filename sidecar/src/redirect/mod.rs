//! Installs nftables rules in the pod's network namespace that redirect connections to the sidecar. [`rules`]
//! builds them and [`nftables`] commits them in one transaction.
//!
//! The rules live in a dedicated table, so other programs' rules are unaffected. Either the pod's init
//! container installs them, or the node [`agent`] does while the init container [`wait`]s.

pub(crate) mod agent;
mod features;
mod nftables;
pub(crate) mod platform;
mod rules;
mod wait;

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write},
    time::Duration,
};

use clap::Parser;
use crds::{captured::RedirectRule, mesh::kernel::DEFAULT_CLUSTER_NETWORKS, units::IpNetwork};
use rustix::io::Errno;

use self::{
    features::{KernelFeature, commit_with_fallback},
    nftables::IpFamily,
    rules::TableSpec,
};

/// The rules of one pod, as the arguments of its init container.
#[derive(Debug, Parser)]
pub(crate) struct RedirectArgs {
    /// Group ID of the sidecar, whose own connections are not redirected
    #[arg(long, value_name = "GID")]
    except_group: u32,
    /// Redirect all other TCP connections to the cluster's networks to port 15473
    #[arg(long)]
    all_tcp: bool,
    /// Redirect inbound TCP connections to port 15472, and let the sidecar keep their source address
    #[arg(long)]
    inbound: bool,
    /// Network of the cluster [default: the private networks and 100.64.0.0/10]
    #[arg(long = "network", value_name = "CIDR", requires = "all_tcp")]
    networks: Vec<IpNetwork>,
    /// TCP port that bypasses the sidecar in both directions
    #[arg(long = "skip-port", value_name = "PORT")]
    skip_ports: Vec<u16>,
    /// Network that the application calls directly
    #[arg(long = "skip-network", value_name = "CIDR")]
    skip_networks: Vec<IpNetwork>,
    /// Wait until the node agent has installed the rules, which needs no privileges
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait for the node agent
    #[arg(long, value_name = "SECONDS", default_value = "60", requires = "wait")]
    timeout: u64,
    /// Redirections, such as 10.96.0.10:80=127.80.0.1:15480, or 10.96.0.10:53/UDP=127.80.0.1:15481 for UDP
    #[arg(value_name = "FROM=TO")]
    redirections: Vec<RedirectRule>,
}

/// An error installing the redirect rules. It stops the init container, so the application does not start and
/// the error appears in the pod's status.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RedirectError {
    #[error(
        "this node's kernel cannot redirect connections ({0}): load its modules nf_tables, \
         nft_chain_nat and nft_nat (for a mesh also nft_ct, nft_reject_ipv4 and nft_reject_ipv6), or set capture: HostsFile in the policy"
    )]
    KernelUnsupported(io::Error),
    #[error(
        "not permitted to redirect connections ({0}): run as root with the NET_ADMIN capability, or set \
         capture: HostsFile in the policy"
    )]
    PermissionDenied(io::Error),
    #[error("failed to redirect connections ({0}): set capture: HostsFile in the policy")]
    Other(io::Error),
    #[error(
        "the node agent has not installed this pod's redirect rules within {} s: check that the operator's \
         node-agent DaemonSet has a running pod on this node, and read its log",
        .0.as_secs()
    )]
    AgentTimedOut(Duration),
}

impl From<Errno> for RedirectError {
    fn from(errno: Errno) -> Self {
        match errno {
            // A kernel module is missing. The errno depends on which one.
            Errno::NOENT | Errno::OPNOTSUPP | Errno::PROTONOSUPPORT | Errno::AFNOSUPPORT => {
                Self::KernelUnsupported(errno.into())
            }
            Errno::PERM | Errno::ACCESS => Self::PermissionDenied(errno.into()),
            _ => Self::Other(errno.into()),
        }
    }
}

impl RedirectArgs {
    /// Installs the rules, or waits for the node agent to do so.
    pub(crate) fn execute(&self) -> Result<(), RedirectError> {
        if self.wait {
            return wait::wait_for_rules(Duration::from_secs(self.timeout));
        }
        for feature in self.install()? {
            let _ = writeln!(terminal_output::stderr(), "warning: {}", feature.problem());
        }
        Ok(())
    }

    /// Installs the rules in the calling thread's network namespace, replacing those of an earlier run. Returns
    /// the optional features that the kernel lacks.
    fn install(&self) -> Result<BTreeSet<KernelFeature>, RedirectError> {
        let commit = |family: IpFamily, missing_for_ipv6: &[KernelFeature]| {
            commit_with_fallback(|missing_features| {
                TableSpec { args: self, family, missing_features, missing_for_ipv6 }.build().commit()
            })
        };
        let mut missing_for_ipv6 = match commit(IpFamily::V6, &[]) {
            Err(errno) if self.needs_ipv6(&read_ipv6_addresses()?) => return Err(errno.into()),
            result => result.unwrap_or_default(),
        };
        if !missing_for_ipv6.is_empty() && !has_routable_address(&read_ipv6_addresses()?) {
            missing_for_ipv6.clear();
        }
        // IPv4 comes last, because its table has the marker that ends the init container's wait.
        let missing_for_ipv4 = commit(IpFamily::V4, &missing_for_ipv6)?;
        Ok(missing_for_ipv4.into_iter().chain(missing_for_ipv6).collect())
    }

    /// Returns the networks that `--all-tcp` covers.
    fn redirected_networks(&self) -> Vec<IpNetwork> {
        if !self.networks.is_empty() {
            return self.networks.clone();
        }
        DEFAULT_CLUSTER_NETWORKS.iter().filter_map(|text| text.parse().ok()).collect()
    }

    /// Returns `true` if traffic could bypass the rules over IPv6. A link-local address matters only to inbound
    /// rules, because other pods on the node can reach it.
    fn needs_ipv6(&self, addresses: &str) -> bool {
        let is_reachable = |line: &str| !line.ends_with(" lo") && (self.inbound || !line.starts_with("fe80"));
        addresses.lines().any(is_reachable) || self.redirections.iter().any(|rule| rule.from.is_ipv6())
    }
}

/// Returns `true` if the pod uses IPv6 beyond its own link.
fn has_routable_address(ipv6_addresses: &str) -> bool {
    ipv6_addresses.lines().any(|line| !line.ends_with(" lo") && !line.starts_with("fe80"))
}

/// Returns one line for each IPv6 address in the calling thread's network namespace.
fn read_ipv6_addresses() -> Result<String, RedirectError> {
    match fs::read_to_string("/proc/thread-self/net/if_inet6") {
        // The kernel has no IPv6.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        result => result.map_err(RedirectError::Other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn needs_ipv6_only_with_reachable_address() {
        let loopback = "00000000000000000000000000000001 01 80 10 80       lo\n";
        let link_local = "fe800000000000000000000000000001 02 40 20 80     eth0\n";
        let global = "fd000000000000000000000000000001 02 40 00 80     eth0\n";
        for (flag, addresses, expected) in [
            ("--inbound", "", false),
            ("--inbound", loopback, false),
            ("--inbound", link_local, true),
            ("--all-tcp", link_local, false),
            ("--all-tcp", global, true),
            ("[fd96::1]:80=[::1]:15480", "", true),
        ] {
            let rules = RedirectArgs::parse_from(["redirect", "--except-group", "1", flag]);
            assert_eq!(rules.needs_ipv6(addresses), expected, "{flag} {addresses}");
        }
    }

    #[test]
    fn distinguishes_missing_module_from_missing_capability() {
        for (errno, remedy) in [
            (Errno::OPNOTSUPP, "load its modules"),
            (Errno::PROTONOSUPPORT, "load its modules"),
            (Errno::PERM, "NET_ADMIN"),
            (Errno::NOBUFS, "capture: HostsFile"),
        ] {
            let line = RedirectError::from(errno).to_string();
            assert!(line.contains(remedy), "{line}");
        }
    }
}
