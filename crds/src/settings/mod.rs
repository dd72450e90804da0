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

pub use access_log::{AccessLog, AccessLogFormat, AccessLogScope, ConnectionLog};
pub use authentication::{AllowRule, ApiKeysSettings, AuthenticationSettings, PublicRequest};
pub use aws::{AWS_NAME_PATTERN, AwsCredentialsSettings, AwsSigv4Settings, ROLE_ARN_PATTERN};
pub use backend::BackendSettings;
pub(crate) use backend::default_weight;
pub use balance::{
    BackendLimits, BalanceAlgorithm, L4BalanceAlgorithm, OutlierDetection, TrafficDistribution,
};
pub use cache::{
    AddressingStyle, CacheFill, CacheSettings, FillKeySettings, KmsObjectPolicy, LocalCache,
    MAX_IMMUTABLE_REVALIDATE_AFTER, MAX_REVALIDATE_AFTER,
};
pub use check_types::{TCP_CHECK_TYPES, UDP_CHECK_TYPES, join_with_or};
pub use dns::{DnsBackend, DnsGrouping, DnsRecordType};
pub use expression::AnchoredRegex;
pub use external::{ExternalAuthSettings, MAX_EXTERNAL_AUTH_TIMEOUT};
pub use files::{
    FileFormat, FileItemSettings, FileTemplate, FilesSettings, MAX_FILE_KEY_LEN, MAX_FILES, ReloadMethod,
    ReloadSettings, ReloadSignal, TEMPLATE_VARIABLE_PATTERN, TemplateValue,
};
pub use form::{CaptureFields, SettingsTypes, SettingsValue};
pub use health::{GrpcCheck, HealthCheck, InitialHealth};
pub(crate) use hedging::GRPC_METHOD_PATTERN;
pub use hedging::Hedging;
pub(crate) use http::MAX_SITES;
pub use http::{BackendProtocol, HttpListener, HttpProxyProtocol, HttpSettings, Site, SiteSettings};
pub use http2::{HTTP2_WINDOW_RANGE, Http2Settings, MIN_PING_INTERVAL};
pub use jwt::{
    ClaimHeader, ClaimRule, DEFAULT_JWKS_REFRESH_INTERVAL, JwksSettings, JwtAlgorithm, JwtSettings,
    MAX_JWKS_REFRESH_INTERVAL, MAX_JWT_LEEWAY, MIN_JWKS_REFRESH_INTERVAL,
};
pub(crate) use jwt::{MAX_CLAIM_HEADERS, MAX_CLAIMS};
pub use kv::{
    DEFAULT_KV_PORT, KvBucketSettings, KvRedisSettings, KvSettings, KvSnapshotSettings, MAX_KV_SIZE,
    MIN_KV_SIZE,
};
pub use l4_site::L4Site;
pub(crate) use limits::MAX_RATE_LIMITS;
pub use limits::{MAX_RATE_LIMIT_PERIOD, RateLimit, RateLimitScope};
pub use mesh::{
    ACCOUNT_NAME_PATTERN, GRPC_NAME_PATTERN, MAX_ITEMS_PER_MESH_RULE, MAX_MESH_RULES, MeshAccess,
    MeshAllowRule, MeshCall, MeshDecision, MeshDefault, MeshGrpcMethod, MeshMode, MeshOpenRule,
    MeshRequestMatch, MeshRulePort, PORT_NAME_PATTERN, names_account,
};
pub use oidc::{
    AuthorizationParameter, BearerIssuer, BearerTokens, MAX_SESSION_DURATION, MIN_SESSION_DURATION,
    OidcEndpoints, OidcSettings, RESERVED_AUTHORIZATION_PARAMETERS,
};
pub use patterns::{HEADER_PATTERN, HOST_PATTERN, PRINTABLE_PATTERN};
pub use retries::{
    GrpcCode, MAX_RETRY_ATTEMPTS, METHOD_PATTERN, OnClientClose, RETRY_CODE_RANGE, RetryPolicy, RetrySettings,
};
pub(crate) use route::MAX_BACKEND_REF_WEIGHT;
pub use route::{BackendRef, HttpRoute, OnSiteDown, RouteTimeouts, SplitBy};
pub use route_cors::{CORS_ORIGIN_PATTERN, Cors, CorsOrigin};
pub use route_filter::{
    Fraction, HeaderModifier, HeaderValue, MirrorRef, PathModifier, PathModifierType, ROUTE_PATH_PATTERN,
    RedirectScheme, RequestMirror, RequestRedirect, RouteFilter, RouteFilterType, UrlRewrite,
};
pub use route_match::{FieldMatch, FieldMatchType, HttpMethod, PathMatch, PathMatchType, RouteMatch};
pub use route_session::{CookieLifetimeType, SessionCookie, SessionPersistence, SessionPersistenceType};
pub use route_validation::ShadowedMatchDetector;
pub use schedule::CheckSchedule;
pub use server_check::*;
pub use sidekick::{BackendDownResponse, MinioCompatEndpoints};
pub use tcp::{
    OnBackendDown, ProxyProtocol, ProxyProtocolVersion, Rebalance, TcpListener, TcpRoute, TcpSettings,
};
pub use tcp_limits::{TcpBackendLimits, TcpKeepAlive, TcpTimeouts};
pub use timeouts::HttpTimeouts;
pub(crate) use tls::MAX_ACCOUNTS;
pub use tls::{
    BackendTlsSettings, ClientCa, ClientCaMode, ListenerTlsSettings, PlainTextPolicy, SelfSigned,
    TcpBackendTlsSettings, TcpListenerTlsSettings, TcpProtocol, TlsVersion, TrustedAccounts,
};
pub use tracing::{TraceExportSettings, TracingSettings};
pub use udp::{UdpListener, UdpSettings};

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
