//! Limits, flow control and keepalive of HTTP/2 connections.

use std::{ops::RangeInclusive, time};

use serde_json::{Value, json};

use crate::units::{ByteSize, Duration};

/// Valid sizes of a receive window, in bytes.
pub const HTTP2_WINDOW_RANGE: RangeInclusive<u32> = 64 << 10..=1 << 30;
pub const MIN_PING_INTERVAL: Duration = Duration::from_secs(1);

const MAX_CONCURRENT_STREAMS_LIMIT: u32 = 65_536;

const DEFAULT_MAX_STREAMS: u32 = 4096;
const DEFAULT_BACKEND_MAX_STREAMS: u32 = 100;
const DEFAULT_STREAM_WINDOW: u32 = 4 << 20;
const DEFAULT_CONNECTION_WINDOW: u32 = 8 << 20;
const DEFAULT_PING_TIMEOUT: Duration = Duration::from_secs(20);

/// Settings of a listener's HTTP/2 connections, from clients and to backends. Changes apply to new
/// connections.
#[apply(api_object_with_defaults)]
#[schemars(extend("x-kubernetes-validations" = [window_size_range_rule("streamWindow"), window_size_range_rule("connectionWindow"), json!({
    "rule": "!has(self.pingInterval) || duration(self.pingInterval) >= duration('1s')",
    "message": "pingInterval must be at least 1s",
    "refusedIf": "`pingInterval` is less than 1s",
}), json!({
    "rule": "!has(self.pingTimeout) || duration(self.pingTimeout) > duration('0s')",
    "message": "pingTimeout must be greater than zero",
    "refusedIf": "`pingTimeout` is zero",
})]))]
pub struct Http2Settings {
    /// Maximum concurrent streams per client connection. Defaults to `4096`.
    #[schemars(range(min = 1, max = MAX_CONCURRENT_STREAMS_LIMIT))]
    pub max_concurrent_streams: Option<u32>,

    /// Maximum concurrent streams per backend connection before another is opened. A lower limit announced by
    /// the backend takes precedence. Defaults to `100`.
    #[schemars(range(min = 1, max = MAX_CONCURRENT_STREAMS_LIMIT))]
    pub backend_max_concurrent_streams: Option<u32>,

    /// Max stream receive window on client and backend connections, from 64Ki to 1Gi. A window starts with at
    /// most 128Ki, and grows within the memory budget as its data is read. Defaults to `4Mi`.
    pub stream_window: Option<ByteSize>,

    /// Receive window of a client or backend connection, from 64Ki to 1Gi. Defaults to `8Mi`.
    pub connection_window: Option<ByteSize>,

    /// Sends a keepalive PING on a backend connection that has calls in flight and has been silent for this
    /// long; at least 1s. gRPC servers reject intervals below 5m unless they are configured to allow them.
    /// Disabled by default.
    pub ping_interval: Option<Duration>,

    /// Closes the connection if a keepalive PING is not answered within this time. Defaults to `20s`.
    pub ping_timeout: Option<Duration>,
}

/// Each accessor returns the configured value, or the default if it is unset.
impl Http2Settings {
    pub fn max_concurrent_streams(&self) -> u32 {
        self.max_concurrent_streams.unwrap_or(DEFAULT_MAX_STREAMS)
    }

    pub fn backend_max_concurrent_streams(&self) -> u32 {
        self.backend_max_concurrent_streams.unwrap_or(DEFAULT_BACKEND_MAX_STREAMS)
    }

    pub fn stream_window(&self) -> u32 {
        self.stream_window.as_ref().map_or(DEFAULT_STREAM_WINDOW, saturating_u32_bytes)
    }

    pub fn connection_window(&self) -> u32 {
        self.connection_window.as_ref().map_or(DEFAULT_CONNECTION_WINDOW, saturating_u32_bytes)
    }

    pub fn ping_interval(&self) -> Option<time::Duration> {
        self.ping_interval.map(Duration::as_std)
    }

    pub fn ping_timeout(&self) -> time::Duration {
        self.ping_timeout.unwrap_or(DEFAULT_PING_TIMEOUT).as_std()
    }
}

fn saturating_u32_bytes(size: &ByteSize) -> u32 {
    u32::try_from(size.bytes()).unwrap_or(u32::MAX)
}

/// Returns the CEL rule that keeps `field` within [`HTTP2_WINDOW_RANGE`].
///
/// The rule binds the field to a variable to lower its estimated cost. API servers before Kubernetes 1.34
/// assume 3 MiB for each read of an int-or-string field.
fn window_size_range_rule(field: &str) -> Value {
    json!({
        "rule": format!(
            "!has(self.{field}) || [self.{field}].all(window, quantity(string(window)).compareTo(quantity('64Ki')) >= 0 \
             && quantity(string(window)).compareTo(quantity('1Gi')) <= 0)"
        ),
        "message": format!("{field} must be from 64Ki to 1Gi"),
        "refusedIf": format!("`{field}` is less than 64Ki or more than 1Gi"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::HttpSettings;

    fn effective(settings: &Http2Settings) -> ([u32; 4], Option<u64>, u64) {
        let limits = [
            settings.max_concurrent_streams(),
            settings.backend_max_concurrent_streams(),
            settings.stream_window(),
            settings.connection_window(),
        ];
        (limits, settings.ping_interval().map(|time| time.as_secs()), settings.ping_timeout().as_secs())
    }

    #[test]
    fn unset_fields_use_defaults() {
        assert_eq!(effective(&Http2Settings::default()), ([4096, 100, 4 << 20, 8 << 20], None, 20));
    }

    #[test]
    fn set_fields_override_defaults() {
        let text = "{maxConcurrentStreams: 1, backendMaxConcurrentStreams: 2, streamWindow: 65536, \
                    connectionWindow: 1Gi, pingInterval: 5m, pingTimeout: 3s}";
        let settings = serde_yaml::from_str(text).unwrap();
        assert_eq!(effective(&settings), ([1, 2, 65_536, 1 << 30], Some(300), 3));
    }

    #[test]
    fn unset_fields_are_not_serialized() {
        assert_eq!(serde_json::to_value(HttpSettings::default()).unwrap().get("http2"), None);
        assert_eq!(serde_json::to_value(Http2Settings::default()).unwrap(), json!({}));
    }
}
