//! Names, labels and help texts of the HTTP listener metrics.

use sidecar_core::{health_metrics, telemetry::backends::HealthMetrics};

const LISTENER_LABELS: &[&str] = &["listener"];
const BACKEND_LABELS: &[&str] = &["listener", "site", "backend"];

crds::metrics! {
    pub(crate) const LISTENER_METRICS;

    pub(crate) OUTCOMES: Counter = "sidecar_http_outcomes", &["listener", "outcome"],
        "Requests other than health checks, by how they ended for the client: `Success`, `ClientError`, \
         `ServerError`, `Abandoned` (the client left before the response headers), `Refused` (the response \
         broke off, or the handshake failed) or `Denied` (by the mesh)",
        "Always: the last four are failures";

    pub(crate) LOCAL_REPLIES: Counter = "sidecar_http_own_answers", &["listener", "code"],
        "Requests that the sidecar answered itself, because they were rejected or no backend could \
         serve them, by status class",
        "When the application sees errors that no backend sent: `5xx` means unavailable backends, `4xx` \
         invalid or rejected requests";

    pub(crate) REJECTIONS: Counter = "sidecar_http_refused", &["listener", "cause"],
        "Requests that the sidecar answered itself, by the cause shown in the access log: `BadRequest`, \
         `BodyTooLarge`, `RateLimited`, `Unauthorized`, `Forbidden`, `NoKeys`, `NoBackend`, \
         `BackendsFull`, `BackendsFailed`, `TimedOut`, `NotCached`, `NoRoute`, `InvalidRoute`, \
         `Undecided`, `Overloaded`",
        "With `sidecar_http_own_answers_total`, to see whether clients, authentication or backends are the cause";

    pub(crate) FAILED_HANDSHAKES: Counter = "sidecar_http_failed_handshakes", &["listener", "cause"],
        "Connections closed before their first request: `ProxyProtocol` if the header that \
         `proxyProtocol.accept` requires was missing or invalid, `Tls` if the TLS handshake failed",
        "When clients see resets but no requests are counted. The first failure of each cause is logged as a warning";

    pub(crate) PROTECTIVE_LIMIT_HITS: Counter = "sidecar_http_guards", &["listener", "cause"],
        "Number of times a protective limit was hit: `MaxStreams`, `ControlFrames`, `Resets`, \
         `HeaderSize`, `ChunkMetadata`, `HeaderTimeout`, `InterimResponses`, `UnsentBytes`, \
         `BufferedBytes`, `SlowReaders`, `PingTimeout`, `ProtocolError`, `RetryBudget`, `RetryBuffer`",
        "When connections close or requests fail without a backend error. A log warning names the peer, \
         at most once every 10 s per cause";

    pub(crate) RATE_LIMITED: Counter = "sidecar_http_rate_limited", &["listener", "limit"],
        "Requests rejected by one of the listener's rate limits",
        "When clients get 429: a high count means that the limit is too low or that a client sends too many requests";

    pub(crate) ROUTE_REQUESTS: Counter = "sidecar_http_route_requests", &["listener", "route", "site", "code"],
        "Requests that matched the route, by status class and by the site that its traffic split \
         selected (empty for a route without a split)",
        "While shifting traffic to a new version: its site should not have a larger share of `5xx` than the others";

    pub(crate) ROUTE_DURATION: Histogram = "sidecar_http_route_request_duration_seconds", &["listener", "route", "site"],
        "Time from receiving the headers of a forwarded request to the last byte of its response, by route \
         and by the site that its traffic split selected. A series appears with its first request",
        "While shifting traffic to a new version: to compare its latency with that of the other sites";

    pub(crate) CANARY_WITHDRAWN: Gauge = "sidecar_http_route_withdrawn", &["listener", "route", "site"],
        "Whether a canary is currently withdrawn from the route, because its error rate is \
         significantly higher than that of the other sites",
        "During a canary rollout: 1 means that the new version fails more often than the old one";

    pub(crate) MIRRORED_REQUESTS: Counter = "sidecar_http_mirrored_requests", &["listener", "result"],
        "Requests mirrored by routes with `RequestMirror`: `Sent`, `Failed` (no backend received the \
         whole request and responded) or `LeftOut` (too many mirrored requests were in flight)",
        "While mirroring traffic to a new version: only `Sent` requests have tested it";

    pub(crate) SERVING_SITE: Gauge = "sidecar_http_serving_site", &["listener", "site"],
        "Zero-based failover position of the site that is serving requests; absent while no site has a live backend",
        "When responses are slow or stale: a value above 0 means that the first site is down and traffic has failed over";

    pub(crate) FAILOVERS: Counter = "sidecar_http_failovers", &["listener"],
        "Number of times traffic moved to another site, including failbacks to the first one",
        "To detect past failovers and flapping sites";

    pub(crate) CONNECTIONS: Gauge = "sidecar_http_connections", LISTENER_LABELS,
        "Open client connections",
        "When file descriptor or memory usage grows: it should track the size of the clients' connection pools";

    pub(crate) IN_FLIGHT: Gauge = "sidecar_http_requests_in_flight", LISTENER_LABELS,
        "Requests currently in flight",
        "When latency rises: if this rises too, the backends are not keeping up";

    pub(crate) REQUEST_DURATION: Histogram = "sidecar_http_request_duration_seconds", LISTENER_LABELS,
        "Time from receiving the request headers to the last byte of the response",
        "For latency quantiles as the application sees them, including retries and resumed responses";

    pub(crate) CACHE_REQUESTS: Counter = "sidecar_http_cache_requests", &["listener", "result"],
        "Requests to listeners with a cache, by result: `Hit` (served from the cache after \
         revalidation), `Fresh` (served from the cache without contacting a backend), `Miss` (not \
         cached), `Bypass` (not cacheable) or `Busy` (served by a backend because too many clients were \
         reading from the cache)",
        "To see how effective the cache is: `Hit` and `Fresh` bodies were not transferred from a backend";

    pub(crate) CACHE_MISSES: Counter = "sidecar_http_cache_misses", &["listener", "reason"],
        "Requests that the cache did not serve, by reason, such as `FirstRead`, `Changed`, `NoStore` or `Denied`",
        "When the hit rate is low: the S3 cache reference explains each reason";

    pub(crate) CACHE_BYTES: Counter = "sidecar_http_cache_bytes", LISTENER_LABELS,
        "Body bytes served from the cache instead of a backend",
        "To see how much backend traffic the cache saves";

    pub(crate) CACHE_ADDED_REQUESTS: Counter = "sidecar_http_cache_added_requests", &["listener", "cause"],
        "Requests that the cache sent on its own, by cause: `Piece` (a part of a response, downloaded in parallel), \
         `Prefetch` (a predicted read) or `Checksums` (a HEAD for a kept upload)",
        "To see what faster first reads cost: S3 bills each request, and each `Fresh` result saves one";

    pub(crate) CACHE_PREFETCHED_BYTES: Counter = "sidecar_http_cache_prefetched_bytes", LISTENER_LABELS,
        "Body bytes that prefetches downloaded",
        "To find the net saving: subtract this from `sidecar_http_cache_bytes_total`";

    pub(crate) CACHE_UNUSED_PREFETCHES: Gauge = "sidecar_http_cache_unused_prefetches", LISTENER_LABELS,
        "Prefetches since the start that no client has read",
        "To see the requests that predictions waste";

    pub(crate) CACHE_UNUSED_BYTES: Gauge = "sidecar_http_cache_unused_prefetched_bytes", LISTENER_LABELS,
        "Prefetched bytes since the start that no client has read",
        "To see the traffic that predictions waste";

    pub(crate) CACHE_ABORTED_BODIES: Counter = "sidecar_http_cache_aborted_bodies", &["listener", "cause"],
        "Responses through the cache that were cut off after their headers, by cause, such as `Changed` or `Denied`",
        "When downloads break off: the S3 cache reference explains each cause";

    pub(crate) GROUP_READS: Counter = "sidecar_http_cache_group_reads", LISTENER_LABELS,
        "Reads that another member of the cache group answered. That member counts them as hits or misses",
        "To see that the group is in use: with N members, all but 1/N of the reads count here";

    pub(crate) GROUP_BYTES: Counter = "sidecar_http_cache_group_received_bytes", LISTENER_LABELS,
        "Body bytes received from other members of the cache group",
        "For the traffic between the pods, which costs money across zones";

    pub(crate) GROUP_FAILURES: Counter = "sidecar_http_cache_group_failures", LISTENER_LABELS,
        "Number of times a member of the cache group was skipped for a while, because it failed or did not answer",
        "When it keeps increasing: the group's port is blocked, or members lack CPU. The log has the cause";

    pub(crate) GROUP_MEMBERS: Gauge = "sidecar_http_cache_group_members", LISTENER_LABELS,
        "Members of the cache group that this sidecar reads from, including itself, except those whose last request failed",
        "When the hit rate is low: it should equal the number of pods, or of those in the zone";

    pub(crate) FILL_KEY_REJECTIONS: Counter = "sidecar_http_cache_fill_key_rejections", LISTENER_LABELS,
        "Requests signed with the key in `cache.fill` that a backend rejected",
        "When it increases: the key has the wrong region or may not read a bucket, so partial hits save less";
}

crds::metrics! {
    pub(crate) REQUESTS: Counter = "sidecar_http_requests", &["listener", "site", "backend", "code"],
        "Requests served by the backend, by status class. A gRPC call is counted when it ends, under \
         the HTTP equivalent of its `grpc-status`",
        "Start here: the request rate, its distribution across backends, and the share of `5xx`";

    pub(crate) GRPC_CALLS: Counter = "sidecar_http_grpc_calls", &["listener", "site", "backend", "status"],
        "gRPC calls that the backend responded to, by final status, such as `OK` or `NOT_FOUND`. A \
         series appears with its first call",
        "To see which errors are behind the `4xx` and `5xx` of a gRPC backend";

    pub(crate) BACKEND_DURATION: Histogram = "sidecar_http_backend_request_duration_seconds", BACKEND_LABELS,
        "Time from sending a request to the backend to the last byte of its response, or to a timeout \
         before the response headers. A series appears with its first request. Listeners with more than \
         100 backends export only the sum and the count",
        "When latency rises: to find the slow backend";

    pub(crate) RETRIES: Counter = "sidecar_http_retries", BACKEND_LABELS,
        "Requests retried after failing on this backend",
        "For early warning before errors reach the application: a backend with many retries fails more \
         often than its `5xx` count shows";

    pub(crate) CONNECT_FAILURES: Counter = "sidecar_http_connect_failures", BACKEND_LABELS,
        "Connection attempts to the backend that failed or timed out",
        "When a backend is down: a high count means that it is unreachable, zero that it is reachable but returns errors";

    pub(crate) RESUMED_RESPONSES: Counter = "sidecar_http_resumed", BACKEND_LABELS,
        "Interrupted responses from another backend that this backend resumed",
        "When backends restart: each one is a download that would otherwise have failed";

    pub(crate) HEDGES: Counter = "sidecar_http_hedges", BACKEND_LABELS,
        "Requests that were also sent to another backend because this one was late",
        "For the cost of hedging, and to find the backend that stalls";

    pub(crate) HEDGE_WINS: Counter = "sidecar_http_hedge_wins", BACKEND_LABELS,
        "Hedges that were answered before this backend, whose request was then canceled",
        "For the gain of hedging: each one is a call that ended sooner";

    pub(crate) BACKEND_ACCEPTANCE: Gauge = "sidecar_http_backend_acceptance", BACKEND_LABELS,
        "The share of picks for which the backend is a candidate, from 0.01 to 1",
        "When a healthy backend gets few requests: below 1, it is slower than the others or returns more errors";

    pub(crate) SENT_BYTES: Counter = "sidecar_http_sent_bytes", BACKEND_LABELS,
        "Request body bytes sent to the backend",
        "For upload throughput";

    pub(crate) RECEIVED_BYTES: Counter = "sidecar_http_received_bytes", BACKEND_LABELS,
        "Response body bytes received from the backend",
        "For download throughput";

    pub(crate) BACKEND_IN_FLIGHT: Gauge = "sidecar_http_backend_requests_in_flight", BACKEND_LABELS,
        "Requests currently in flight to the backend",
        "When one backend is slower than the others: with LeastRequest it has as many requests in \
         flight as they do, but fewer responses";

    pub(crate) BACKEND_CONNECTIONS: Gauge = "sidecar_http_backend_connections", BACKEND_LABELS,
        "Connections to the backend that are open or being opened",
        "When a backend runs out of connections, or requests get 503 because its limit is reached. \
         Subtract the requests in flight to get the number of idle connections";
}

pub(crate) static HEALTH: HealthMetrics =
    health_metrics!("sidecar_http_backend", BACKEND_LABELS, "requests", "requests to it failed");
