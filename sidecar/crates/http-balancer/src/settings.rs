//! Listener settings that requests use and that can change while the listener is running.

use std::{net::IpAddr, time::Duration};

use crds::{
    config::{
        self, BackendDownResponse, Http2Settings, HttpListener, MinioCompatEndpoints, OnClientClose,
        RetrySettings,
    },
    diagnosis::{Code, OwnFault},
    units::ByteSize,
};
use sidecar_core::balance::Cause;
use sidecar_net::{
    self as net,
    memory::MAX_INITIAL_SIZE,
    mesh::{MAX_STREAM_WINDOW, Tunnel},
};

/// A snapshot of a listener's settings. A request uses the same snapshot from start to finish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ListenerSettings {
    pub(super) backend_down_response: BackendDownResponse,
    pub(super) minio_sidekick_paths: MinioCompatEndpoints,
    /// The settings for passing the client address to backends in forwarding headers, or `None` if that is
    /// disabled.
    pub(super) forwarded: Option<ForwardedSettings>,
    /// Whether connections must start with a PROXY protocol header.
    pub(super) accepts_proxy_protocol: bool,
    pub(super) timeouts: Timeouts,
    pub(super) max_body_bytes: u64,
    /// Whether a request is canceled when its client half-closes the connection.
    pub(super) cancel_on_half_close: bool,
    client_http2: http2::Settings,
    backend_http2: http2::Settings,
    has_configured_windows: bool,
}

/// See [`config::Timeouts`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Timeouts {
    pub(super) connect: Duration,
    /// See [`net::ConnectTarget::awaits_late_accept`].
    pub(super) awaits_late_accept: bool,
    pub(super) first_byte: Duration,
    /// Whether to retry as soon as `first_byte` expires, even without evidence that the backend is at fault.
    pub(super) always_retry_slow_responses: bool,
    /// Whether a request that cannot be retried fails when `first_byte` expires, instead of continuing to
    /// wait.
    pub(super) fail_on_first_byte_timeout: bool,
    pub(super) idle: Duration,
    /// Whether a gRPC call is exempt from the idle timeout while both the client and the backend answer
    /// HTTP/2 pings.
    pub(super) pings_extend_idle_timeout: bool,
    pub(super) total: Option<Duration>,
    pub(super) total_setting: TotalTimeoutSetting,
    pub(super) keep_alive: Duration,
}

/// The setting that a request's total timeout comes from, which error messages name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TotalTimeoutSetting {
    Listener,
    RouteRequest,
    RouteBackendRequest,
}

/// An expired timeout, with the name of the setting that controls it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[display("{limit:?} ({setting_name})")]
pub(super) struct ExpiredTimeout {
    pub(super) limit: Duration,
    setting_name: &'static str,
}

impl ExpiredTimeout {
    pub(super) fn cause(self) -> Cause {
        let fix = format!("find out why the backend is slow, or raise {}", self.setting_name);
        Cause::new(Code::CallsNotDelivered, format!("no response within {self}"), fix)
            .unless(OwnFault::CpuThrottled)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ForwardedSettings {
    /// The external IP address of this host or pod, or `None` if it has only loopback.
    pub(super) local_ip: Option<IpAddr>,
}

impl From<&HttpListener> for ListenerSettings {
    fn from(HttpListener { settings: config, .. }: &HttpListener) -> Self {
        let backend_http2 = backend_http2(&config.http2);
        let client_http2 = http2::Settings {
            max_streams: config.http2.max_concurrent_streams(),
            keepalive: None,
            ..backend_http2
        };
        Self {
            client_http2,
            backend_http2,
            has_configured_windows: config.http2.stream_window.is_some()
                || config.http2.connection_window.is_some(),
            backend_down_response: config.down_answer,
            minio_sidekick_paths: config.sidekick,
            forwarded: config
                .forwarded_headers
                .then(|| ForwardedSettings { local_ip: net::primary_address() }),
            accepts_proxy_protocol: config.proxy_protocol.accept,
            timeouts: Timeouts::new(&config.timeouts, &config.retries),
            max_body_bytes: config.max_body_size.as_ref().map_or(u64::MAX, ByteSize::bytes),
            cancel_on_half_close: config.on_client_close == OnClientClose::Cancel,
        }
    }
}

impl ListenerSettings {
    pub(super) fn client_http2(&self, tunnel: Option<&Tunnel>) -> http2::Settings {
        self.fit_windows(self.client_http2, tunnel)
    }

    pub(super) fn backend_http2(&self, tunnel: Option<&Tunnel>) -> http2::Settings {
        self.fit_windows(self.backend_http2, tunnel)
    }

    /// Lets the default windows grow as far as that of the tunnel which carries the connection.
    fn fit_windows(&self, settings: http2::Settings, tunnel: Option<&Tunnel>) -> http2::Settings {
        if tunnel.is_none() || self.has_configured_windows {
            return settings;
        }
        http2::Settings {
            max_stream_window: MAX_STREAM_WINDOW,
            connection_window: 2 * MAX_STREAM_WINDOW,
            ..settings
        }
    }
}

fn backend_http2(config: &Http2Settings) -> http2::Settings {
    http2::Settings {
        max_streams: config.backend_max_concurrent_streams(),
        extended_connect: false,
        initial_stream_window: config.stream_window().min(MAX_INITIAL_SIZE as u32),
        max_stream_window: config.stream_window(),
        connection_window: config.connection_window(),
        keepalive: config
            .ping_interval()
            .map(|interval| http2::Keepalive { interval, timeout: config.ping_timeout() }),
    }
}

impl Timeouts {
    pub(super) fn first_byte_timeout(&self) -> ExpiredTimeout {
        let setting = if self.fail_on_first_byte_timeout {
            "the route's timeouts.backendRequest"
        } else {
            "timeouts.firstByte"
        };
        ExpiredTimeout { limit: self.first_byte, setting_name: setting }
    }

    pub(super) fn idle_timeout(&self) -> ExpiredTimeout {
        ExpiredTimeout { limit: self.idle, setting_name: "timeouts.idle" }
    }

    pub(super) fn total_timeout(&self) -> Option<ExpiredTimeout> {
        let setting = match self.total_setting {
            TotalTimeoutSetting::Listener => "timeouts.total",
            TotalTimeoutSetting::RouteRequest => "the route's timeouts.request",
            TotalTimeoutSetting::RouteBackendRequest => "the route's timeouts.backendRequest",
        };
        self.total.map(|limit| ExpiredTimeout { limit, setting_name: setting })
    }

    fn new(config: &config::HttpTimeouts, retries: &RetrySettings) -> Self {
        Self {
            // Setting `firstByte` explicitly also enables retries of slow responses. The API server fills in
            // the default when a policy omits it, so only a value that differs from the default counts as
            // explicit.
            always_retry_slow_responses: retries.slow
                || config.first_byte != config::HttpTimeouts::default().first_byte,
            fail_on_first_byte_timeout: false,
            connect: config.connect.as_std(),
            awaits_late_accept: false,
            first_byte: config.first_byte.as_std(),
            idle: config.idle.as_std(),
            pings_extend_idle_timeout: config.idle.as_std() == config::HttpTimeouts::default().idle.as_std(),
            total_setting: TotalTimeoutSetting::Listener,
            total: config.total.map(|total| total.as_std()),
            keep_alive: config.keep_alive.as_std(),
        }
    }
}
