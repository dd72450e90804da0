//! The probes and lifecycle hooks that the sidecar performs for the kubelet, whose own connections the pod's
//! inbound filter would reset.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Holds the pod's [`RewrittenProbe`]s as a JSON array.
pub const PROBES_ENV_VAR: &str = "SIDECAR_PROBES";

/// The header in which the kubelet sends [`RewrittenProbe::token`].
pub const PROBE_TOKEN_HEADER: &str = "sidecar-probe-token";

/// A probe or lifecycle hook that the webhook has pointed at the sidecar's admin port.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RewrittenProbe {
    /// The path that the kubelet requests on the admin port.
    pub path: String,
    /// Tells the kubelet from other callers, if the path is predictable.
    pub token: Option<String>,
    /// The application's port, with any name resolved.
    pub port: u16,
    /// The probe's timeout. A lifecycle hook has none.
    pub timeout_seconds: Option<u64>,
    /// The original handler, exactly as written: an object with the key `httpGet`, `tcpSocket` or `grpc`.
    pub handler: Value,
}
