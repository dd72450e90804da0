//! Redirects the application's outbound connections to the sidecar.

use std::net::Ipv4Addr;

use crds::{
    captured::RedirectRule, mesh::kernel::TRANSPARENT_MARKER_ADDRESS, names::MESH_REDIRECT_PORT,
    units::IpNetwork,
};

use super::{MARKER_ADDRESS, TableSpec, caller, destinations};
use crate::redirect::nftables::{IpFamily, Meta, Rule};

/// The metadata and credential endpoints of Alibaba Cloud and AWS that lie inside the default cluster networks.
const METADATA_NETWORKS: [&str; 2] = ["100.100.100.200/32", "fd00:ec2::/32"];
const METADATA_PORT: u16 = 80;

pub(super) fn redirect(spec: &TableSpec<'_>) -> Vec<Rule> {
    let mut rules = markers(spec);
    rules.extend(caller::timeouts(spec).map(|policy| spec.rule().tcp().set_timeouts(policy)));
    if spec.args.inbound {
        rules.extend(caller::translate_destination(spec));
    }
    let redirections = [explicit_redirections(spec), mesh_redirections(spec)].concat();
    if !redirections.is_empty() {
        rules.push(spec.sidecar_rule().accept());
        rules.extend(redirections);
    }
    rules
}

fn markers(spec: &TableSpec<'_>) -> Vec<Rule> {
    let localhost = Some(Ipv4Addr::LOCALHOST.into());
    let missing_features = spec.missing_features.iter().chain(spec.missing_for_ipv6);
    [(MARKER_ADDRESS, spec.args.wait), (TRANSPARENT_MARKER_ADDRESS, spec.args.inbound)]
        .into_iter()
        .chain(missing_features.map(|feature| (feature.marker_address(), true)))
        .filter(|(_, is_needed)| *is_needed && spec.family == IpFamily::V4)
        .map(|(address, _)| spec.rule().destination_address(address.into()).dnat(localhost, None))
        .collect()
}

fn explicit_redirections(spec: &TableSpec<'_>) -> Vec<Rule> {
    let to_rule = |RedirectRule { from, to, transport }: &RedirectRule| {
        spec.rule()
            .destination_address(from.ip())
            .transport(*transport)
            .destination_port(from.port())
            .dnat(Some(to.ip()), Some(to.port()))
    };
    let redirections = spec.args.redirections.iter();
    redirections.filter(|rule| IpFamily::from_address(rule.from.ip()) == spec.family).map(to_rule).collect()
}

fn mesh_redirections(spec: &TableSpec<'_>) -> Vec<Rule> {
    if !spec.args.all_tcp {
        return Vec::new();
    }
    let match_network = |network: &IpNetwork| {
        let is_in_family = IpFamily::from_address(network.address()) == spec.family;
        is_in_family.then(|| spec.rule().destination_network(*network))
    };
    let to_sidecar = |rule: Rule| rule.tcp().dnat(Some(spec.family.loopback()), Some(MESH_REDIRECT_PORT));
    let mut rules = vec![spec.rule().when(Meta::ToLoopback).accept()];
    rules.extend(spec.args.skip_ports.iter().map(|port| spec.accept_port(*port)));
    rules.extend(spec.args.skip_networks.iter().filter_map(match_network).map(Rule::accept));
    let metadata =
        METADATA_NETWORKS.iter().filter_map(|text| match_network(&text.parse::<IpNetwork>().ok()?));
    rules.extend(metadata.map(|rule| rule.tcp().destination_port(METADATA_PORT).accept()));
    if spec.args.inbound {
        rules.extend(destinations::apply(spec));
    }
    rules.extend(spec.args.redirected_networks().iter().filter_map(match_network).map(to_sidecar));
    rules
}
