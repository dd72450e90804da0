//! Opt-in features for applications that were written for MinIO's sidekick load balancer.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Built-in endpoints compatible with MinIO's sidekick load balancer.
#[apply(api_object_with_defaults)]
#[derive(Copy, Eq)]
pub struct MinioCompatEndpoints {
    /// GET `/v1/health` returns 200 if any site has a healthy backend, and 502 otherwise. Exempt from
    /// `authentication`.
    pub health: bool,

    /// GET `/v1/certificates` returns the listener's self-signed certificate in PEM, or 404 if it has none.
    /// Exempt from `authentication`.
    pub certificates: bool,

    /// GET `/.prometheus/metrics` returns requests, errors and bytes per backend, with the metric names of
    /// MinIO's sidekick. Subject to `authentication`.
    pub metrics: bool,
}

/// The response sent when no backend can serve a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum BackendDownResponse {
    /// Responds with 503, 502 or 504, and gives the reasons in plain text.
    #[default]
    Text,
    /// 502 with the S3 XML error `BackendDown` and `Retry-After: 120`, like MinIO's sidekick.
    BackendDown,
}
