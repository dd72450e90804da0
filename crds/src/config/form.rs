//! Listener types as the sidecar reads them, after the operator has resolved all references.

use schemars::Schema;
use serde_json::Value;

use super::{
    Authentication, AwsKeyFiles, BackendTls, Cache, CapturedName, ListenerTls, ServerCheck, Tracing,
    WeightedSource,
};
use crate::settings;

/// Maximum number of backend sources in one list. It is higher than in a policy, because each backend given
/// on the command line is a separate source.
pub(super) const MAX_BACKEND_SOURCES: u32 = 1024;

/// Marker for settings resolved by the operator: certificates, keys and passwords are file paths, and Service
/// ports are identified by name.
#[derive(Debug, Clone, PartialEq)]
pub enum ResolvedTypes {}

pub type HttpListener = settings::HttpListener<ResolvedTypes>;
pub type L4Site = settings::L4Site<ResolvedTypes>;
pub type Site = settings::Site<ResolvedTypes>;
pub type TcpListener = settings::TcpListener<ResolvedTypes>;
pub type TcpRoute = settings::TcpRoute<ResolvedTypes>;
pub type UdpListener = settings::UdpListener<ResolvedTypes>;

/// A configuration has no shorthands, because the operator expands them.
#[apply(api_object)]
#[derive(Default)]
pub struct NoShorthand {}

/// A configuration file may be handwritten, so its schema does not restrict names or addresses.
impl settings::SettingsTypes for ResolvedTypes {
    type Names = CapturedName;
    type HttpShorthand = NoShorthand;
    type Backend = WeightedSource;
    type ListenerTls = ListenerTls;
    type BackendTls = BackendTls;
    type ServerCheck = ServerCheck;
    type Tracing = Tracing;
    // Boxed, because it is larger than the rest of a listener and most listeners have none.
    type Authentication = Box<Authentication>;
    type Cache = Cache;
    type AwsKeys = AwsKeyFiles;

    const MIN_SITES_AND_ROUTES: u32 = 0;
    const MAX_BACKEND_SOURCES: u32 = MAX_BACKEND_SOURCES;
    const MAX_BACKEND_SOURCES_PER_L4_GROUP: u32 = MAX_BACKEND_SOURCES;
    const MAX_HTTP_ROUTES: u32 = 256;

    fn shorthand_backends(_: &NoShorthand) -> &[WeightedSource] {
        &[]
    }

    fn require_fields(schema: &mut Schema, fields: &[&str]) {
        if let Some(required) = schema.get_mut("required").and_then(Value::as_array_mut) {
            required.extend(fields.iter().map(|field| Value::from(*field)));
        }
    }

    fn constrain_name_schema(_: &mut Schema) {}

    fn constrain_listen_address_schema(_: &mut Schema) {}

    fn constrain_ip_address_schema(_: &mut Schema) {}
}

#[cfg(test)]
mod tests {
    use crate::config::HttpListener;

    #[test]
    fn unused_features_keep_listener_small() {
        assert!(size_of::<HttpListener>() <= 2560, "{} bytes", size_of::<HttpListener>());
    }
}
