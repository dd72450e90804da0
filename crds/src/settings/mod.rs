//! Settings shared by policies and sidecar configurations. Type parameters stand for the parts that differ,
//! such as Secret references in a policy and file paths in a configuration.

mod access_log;
mod authentication;
mod aws;
mod backend;
mod balance;
mod cache;
mod check_types;
mod dns;
mod expression;
mod external;
mod files;
mod form;
mod health;
mod hedging;
mod http;
mod http2;
mod jwt;
mod kv;
mod l4_site;
mod limits;
mod mesh;
mod oidc;
mod patterns;
mod retries;
mod route;
mod route_cors;
mod route_filter;
mod route_match;
mod route_session;
mod route_validation;
mod schedule;
mod server_check;
mod sidekick;
mod tcp;
mod tcp_limits;
mod timeouts;
mod tls;
mod tracing;
mod udp;

pub use access_log::*;
pub use authentication::*;
pub use aws::*;
pub use backend::*;
pub use balance::*;
pub use cache::*;
pub use check_types::*;
pub use dns::*;
pub use expression::*;
pub use external::*;
pub use files::*;
pub use form::*;
pub use health::*;
pub use hedging::*;
pub use http::*;
pub use http2::*;
pub use jwt::*;
pub use kv::*;
pub use l4_site::*;
pub use limits::*;
pub use mesh::*;
pub use oidc::*;
pub use patterns::*;
pub use retries::*;
pub use route::*;
pub use route_cors::*;
pub use route_filter::*;
pub use route_match::*;
pub use route_session::*;
pub use route_validation::*;
pub use schedule::*;
pub use server_check::*;
pub use sidekick::*;
pub use tcp::*;
pub use tcp_limits::*;
pub use timeouts::*;
pub use tls::*;
pub use tracing::*;
pub use udp::*;

use crate::units::ListenAddress;

/// Returns the default listen address, which is reachable only from inside the pod.
pub(crate) fn loopback() -> ListenAddress {
    ListenAddress::LOOPBACK
}

/// Returns `true` if `value` is the default. Default values are not serialized, so that a new field affects
/// a sidecar that does not know it only where a policy sets it.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Returns views of all listeners in order: HTTP first, then TCP, then UDP.
pub(crate) fn all_listeners<'a, F: SettingsTypes>(
    http: &'a [HttpListener<F>],
    tcp: &'a [TcpListener<F>],
    udp: &'a [UdpListener<F>],
) -> impl Iterator<Item = crate::listener::ListenerView<'a, F::Backend>> {
    let http = http.iter().enumerate().map(|(index, listener)| listener.view(index));
    let tcp = tcp.iter().enumerate().map(|(index, listener)| listener.view(index));
    let udp = udp.iter().enumerate().map(|(index, listener)| listener.view(index));
    http.chain(tcp).chain(udp)
}
