//! Names, labels and help text of the TCP listener metrics.

use sidecar_core::{health_metrics, telemetry::backends::HealthMetrics};

const LISTENER_LABELS: &[&str] = &["listener"];
const BACKEND_LABELS: &[&str] = &["listener", "backend"];

crds::metrics! {
    pub(super) const LISTENER_METRICS;

    pub(super) CLIENT_CONNECTIONS: Gauge = "sidecar_tcp_connections", LISTENER_LABELS,
        "Open client connections, including those waiting for a backend",
        "When file descriptor or memory usage grows: it should track the size of the clients' connection pools";

    pub(super) QUEUED_CLIENTS: Gauge = "sidecar_tcp_queued", LISTENER_LABELS,
        "Clients queued because every backend has reached its connection limit in `backendLimits`",
        "When connecting is slow: it should be 0 most of the time";

    pub(super) OUTCOMES: Counter = "sidecar_tcp_outcomes", &["listener", "outcome"],
        "Client connections by outcome: `Success` (opened), `Abandoned` (the client gave up on a reply), \
         `Refused` (also if reset, or closed without a reply) or `Denied` (by the mesh)",
        "Always: the last three are failures";

    pub(super) FAILED_CONNECTIONS: Counter = "sidecar_tcp_failed", &["listener", "cause"],
        "Client connections that did not close cleanly, by cause",
        "Check this first: `NoBackend` and `Connect` count clients that got no backend, `BackendBroke` \
         connections aborted by a backend, and `ClientBroke` those aborted by the application";

    pub(super) CONNECTION_DURATION: Histogram = "sidecar_tcp_connection_duration_seconds", LISTENER_LABELS,
        "Duration of client connections, from accept to close",
        "To tell long-lived pooled connections from applications that connect for each query";

    pub(super) SERVING_SITE: Gauge = "sidecar_tcp_serving_site", &["listener", "site"],
        "Zero-based failover position of the site that receives new traffic, for a listener with `sites`",
        "A value above 0 means that the first site is down and traffic has failed over";

    pub(super) FAILOVERS: Counter = "sidecar_tcp_failovers", &["listener"],
        "Number of times traffic moved to another site, including failbacks to the first one",
        "To detect past failovers and flapping sites";
}

crds::metrics! {
    pub(super) BACKEND_CONNECTIONS_OPENED: Counter = "sidecar_tcp_backend_connected", BACKEND_LABELS,
        "Connections opened to the backend on behalf of a client",
        "For the rate of new connections and their distribution across backends";

    pub(super) CONNECT_FAILURES: Counter = "sidecar_tcp_connect_failures", BACKEND_LABELS,
        "Connection attempts to the backend that failed or timed out; the client was retried on another backend",
        "When a backend is down: a high rate means that it no longer exists or that the network is partitioned";

    pub(super) SENT_BYTES: Counter = "sidecar_tcp_sent_bytes", BACKEND_LABELS,
        "Bytes forwarded from clients to the backend",
        "For write throughput";

    pub(super) RECEIVED_BYTES: Counter = "sidecar_tcp_received_bytes", BACKEND_LABELS,
        "Bytes forwarded from the backend to clients",
        "For read throughput";

    pub(super) BACKEND_CONNECTIONS: Gauge = "sidecar_tcp_backend_connections", BACKEND_LABELS,
        "Connections to the backend that are open or being opened",
        "When a server runs out of connections, or to spot uneven load";
}

pub(super) static HEALTH: HealthMetrics =
    health_metrics!("sidecar_tcp_backend", BACKEND_LABELS, "connections", "connections to it failed");
