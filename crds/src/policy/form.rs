//! Listener types as users write them in policies. The operator resolves them into [`config`](crate::config)
//! types.

use schemars::Schema;

use super::{
    AuthenticationSpec, AwsKeysSecret, CacheSpec, CapturedNames, ListenerTlsSpec, ServerCheckSpec,
    ServiceReference, SiteTlsSpec, TracingSpec,
};
use crate::{
    schema,
    settings::{
        BackendSettings, HttpListener, L4Site, SettingsTypes, Site, TcpListener, TcpRoute, UdpListener,
    },
};

pub(super) const NAME_PATTERN: &str = "^[a-z0-9]+(-+[a-z0-9]+)*$";

/// Matches a bindable IP address. For IPv6, only the wildcard and loopback addresses are allowed.
const IP_PATTERN: &str = r"(22[0-3]|2[01][0-9]|1[0-9]{2}|[1-9][0-9]?)(\.(25[0-5]|(2[0-4]|1[0-9]|[1-9])?[0-9])){3}|0\.0\.0\.0|::|::1";

/// Marker for settings in a policy: certificates, keys and passwords are Secret references, and backends may
/// be Service references.
#[derive(Debug, Clone, PartialEq)]
pub enum PolicyTypes {}

pub type HttpListenerSpec = HttpListener<PolicyTypes>;
pub type L4SiteSpec = L4Site<PolicyTypes>;
pub type SiteSpec = Site<PolicyTypes>;
pub type TcpListenerSpec = TcpListener<PolicyTypes>;
pub type TcpRouteSpec = TcpRoute<PolicyTypes>;
pub type UdpListenerSpec = UdpListener<PolicyTypes>;
pub type BackendReference = BackendSettings<ServiceReference>;

/// The short form of an HTTP listener's only site.
#[apply(api_object)]
#[derive(Default)]
pub struct HttpBackends {
    /// Sources of backends, short for one site named `main`. Use `sites` for more sources, TLS or failover.
    #[schemars(
        length(min = 1, max = PolicyTypes::MAX_BACKEND_SOURCES_PER_L4_GROUP),
        transform = schema::atomic_list
    )]
    pub backends: Vec<BackendReference>,
}

impl SettingsTypes for PolicyTypes {
    type HttpShorthand = HttpBackends;
    type Names = CapturedNames;
    type Backend = BackendReference;
    type ListenerTls = ListenerTlsSpec;
    type BackendTls = SiteTlsSpec;
    type ServerCheck = ServerCheckSpec;
    type Tracing = TracingSpec;
    type Authentication = AuthenticationSpec;
    type Cache = CacheSpec;
    type AwsKeys = AwsKeysSecret;

    const MIN_SITES_AND_ROUTES: u32 = 1;
    const MAX_BACKEND_SOURCES: u32 = 16;
    const MAX_BACKEND_SOURCES_PER_L4_GROUP: u32 = 4;
    const MAX_HTTP_ROUTES: u32 = 16;

    fn shorthand_backends(shorthand: &HttpBackends) -> &[BackendReference] {
        &shorthand.backends
    }

    fn require_fields(_: &mut Schema, _: &[&str]) {}

    fn constrain_name_schema(schema: &mut Schema) {
        schema.insert("pattern".to_owned(), NAME_PATTERN.into());
    }

    fn constrain_listen_address_schema(schema: &mut Schema) {
        const SOCKET_PATTERN: &str = "unix:/[-A-Za-z0-9._/@%+=]*[-A-Za-z0-9._@%+=]";
        schema.insert("pattern".to_owned(), format!("^({IP_PATTERN}|{SOCKET_PATTERN})$").into());
    }

    fn constrain_ip_address_schema(schema: &mut Schema) {
        schema.insert("pattern".to_owned(), format!("^({IP_PATTERN})$").into());
        schema.insert("maxLength".to_owned(), 15.into());
    }
}
