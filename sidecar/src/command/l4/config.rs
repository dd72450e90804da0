//! Converts the `sidecar l4` arguments to a sidecar configuration. Performs no I/O.

use crds::{
    config::{
        BackendSource, DnsBackend, DnsGrouping, SidecarConfig, TcpListener, TcpSettings, UdpListener,
        UdpSettings, WeightedSource,
    },
    units::ListenAddress,
};

use super::arguments::{GroupBy, L4Options, L4Protocol};
use crate::command::inline_config::address_sources;

/// The listener name in logs and metrics.
const LISTENER_NAME: &str = "sidelb";

pub(super) fn build_config(options: &L4Options, group_by: GroupBy) -> SidecarConfig {
    let address = ListenAddress::Ip(options.listen.ip());
    let port = options.listen.port();
    let backends = backend_sources(options, group_by);
    let balance = options.balance;
    match options.transport {
        L4Protocol::Tcp => {
            let settings = TcpSettings { balance, ..TcpSettings::default() };
            let listener =
                TcpListener { address, settings, ..TcpListener::new(LISTENER_NAME, port, backends) };
            SidecarConfig { tcp: vec![listener], ..SidecarConfig::default() }
        }
        // UDP backends get no health checks. A generic probe, such as the one that the SideLB proxy uses,
        // would send unexpected bytes to the application.
        L4Protocol::Udp => {
            let settings = UdpSettings { balance, ..UdpSettings::default() };
            let listener =
                UdpListener { address, settings, ..UdpListener::new(LISTENER_NAME, port, backends) };
            SidecarConfig { udp: vec![listener], ..SidecarConfig::default() }
        }
    }
}

fn backend_sources(options: &L4Options, group_by: GroupBy) -> Vec<WeightedSource> {
    let group_by = match group_by {
        GroupBy::Address => DnsGrouping::Address,
        GroupBy::ReverseName => DnsGrouping::ReverseName,
    };
    let names = options.dns_backends.iter().map(|(host, port)| {
        BackendSource::Dns(DnsBackend { group_by, ..DnsBackend::new(host.clone(), *port) })
    });
    address_sources(&options.backends).chain(names).map(WeightedSource::from).collect()
}
