//! Backends discovered through DNS.

use serde_json::json;

use super::is_default;
use crate::units::{DnsName, Duration};

/// A DNS name and the port to use with its addresses.
#[apply(api_object)]
#[derive(Eq, Hash)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "has(self.port) != (has(self.record) && self.record == 'Srv')",
    "message": "port is required for address records, and must be left out with record: Srv",
    "refusedIf": "`port` is missing for address records, or set with `record: Srv`",
})]))]
pub struct DnsBackend {
    /// DNS name to resolve.
    pub host: DnsName,
    /// Port to use with each address. Required for address records; omit it for SRV records, which include a
    /// port.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(min = 1, max = 65535))]
    pub port: u16,
    /// Record type. With Addresses, each A and AAAA record is a backend. With Srv, each SRV record is a
    /// backend with its own port and weight. Only the most preferred SRV priority that resolves is used. SRV
    /// names look like `_postgresql._tcp.db.example.com`. Defaults to `Addresses`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub record: DnsRecordType,
    /// How addresses are grouped into backends. Address makes each address a backend. ReverseName groups
    /// addresses with the same PTR name and tries them in order, so that a server with several addresses
    /// counts once. If there is only one PTR name, only a pair of an IPv4 and an IPv6 address is grouped.
    /// Defaults to `Address`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub group_by: DnsGrouping,
    /// Maximum time between lookups, regardless of the TTL. Lookups happen at most once per second. Defaults
    /// to `5m`.
    pub refresh: Option<Duration>,
}

/// The DNS record type to query.
#[apply(api_enum_with_default)]
pub enum DnsRecordType {
    #[default]
    Addresses,
    Srv,
}

/// How resolved addresses are grouped into backends.
#[apply(api_enum_with_default)]
pub enum DnsGrouping {
    #[default]
    Address,
    ReverseName,
}

impl DnsBackend {
    /// Creates a source with one backend per address of `host`, on `port`.
    pub fn new(host: DnsName, port: u16) -> Self {
        Self { host, port, record: DnsRecordType::Addresses, group_by: DnsGrouping::Address, refresh: None }
    }
}
