//! Names, labels and help text of the UDP listener metrics.

use sidecar_core::{health_metrics, telemetry::backends::HealthMetrics};

const LISTENER_LABELS: &[&str] = &["listener"];
const BACKEND_LABELS: &[&str] = &["listener", "backend"];

crds::metrics! {
    pub(super) const LISTENER_METRICS;

    pub(super) OPEN_SESSIONS: Gauge = "sidecar_udp_sessions", LISTENER_LABELS,
        "Open client sessions",
        "Compare with the listener's `maxSessions`: each session holds one file descriptor until it has \
         been idle for `sessionTimeout`";

    pub(super) EVICTED_SESSIONS: Counter = "sidecar_udp_evicted", LISTENER_LABELS,
        "Sessions evicted to admit a new one, because `maxSessions` or the file descriptor limit was reached",
        "When clients lose responses: a high rate means that `maxSessions` or the file descriptor limit \
         is too low, or that a client is spoofing source addresses";

    pub(super) OUTCOMES: Counter = "sidecar_udp_outcomes", &["listener", "outcome"],
        "Clients' datagrams by outcome: `Success` (sent), `Abandoned` (no reply from a server that used to \
         reply) or `Refused` (dropped, or the port is closed)",
        "Always: the last two are failures";

    pub(super) DROPPED_DATAGRAMS: Counter = "sidecar_udp_dropped", &["listener", "cause"],
        "Dropped datagrams, by cause",
        "When clients get no responses: `NoBackend` and `Unreachable` point to the backends, \
         `SendBuffer` to the network, and `NoRoom`, `NoSocket` and `ReceiveBuffer` to limits of this process";

    pub(super) SERVING_SITE: Gauge = "sidecar_udp_serving_site", &["listener", "site"],
        "Zero-based failover position of the site that receives new traffic, for a listener with `sites`",
        "A value above 0 means that the first site is down and traffic has failed over";

    pub(super) FAILOVERS: Counter = "sidecar_udp_failovers", &["listener"],
        "Number of times traffic moved to another site, including failbacks to the first one",
        "To detect past failovers and flapping sites";
}

crds::metrics! {
    pub(super) BACKEND_SESSIONS_OPENED: Counter = "sidecar_udp_backend_opened", BACKEND_LABELS,
        "Sessions opened to the backend, including those that moved from another backend",
        "For the rate of new clients and their distribution across backends";

    pub(super) BACKEND_SESSIONS: Gauge = "sidecar_udp_backend_sessions", BACKEND_LABELS,
        "Sessions currently assigned to the backend",
        "To spot uneven load";

    pub(super) SENT_DATAGRAMS: Counter = "sidecar_udp_sent_datagrams", BACKEND_LABELS,
        "Datagrams forwarded from clients to the backend",
        "For the request rate; compare with received datagrams to find backends that do not respond";

    pub(super) SENT_BYTES: Counter = "sidecar_udp_sent_bytes", BACKEND_LABELS,
        "Payload bytes forwarded from clients to the backend",
        "For throughput to the backend";

    pub(super) RECEIVED_DATAGRAMS: Counter = "sidecar_udp_received_datagrams", BACKEND_LABELS,
        "Datagrams received from the backend for clients",
        "For the response rate";

    pub(super) RECEIVED_BYTES: Counter = "sidecar_udp_received_bytes", BACKEND_LABELS,
        "Payload bytes received from the backend for clients",
        "For throughput to clients";

    pub(super) BACKEND_UNREACHABLE_ERRORS: Counter = "sidecar_udp_backend_refused", BACKEND_LABELS,
        "Times a session found the backend's port closed or its host unreachable; the session then moves to another backend",
        "When a backend is down: each increment means at least one lost datagram";
}

pub(super) static HEALTH: HealthMetrics =
    health_metrics!("sidecar_udp_backend", BACKEND_LABELS, "sessions", "it refused datagrams");
