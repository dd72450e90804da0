//! Settings for AWS and compatible services: request signing for sites, and temporary credentials for the
//! application.

use serde_json::json;

use super::HOST_PATTERN;
use crate::{
    schema,
    units::{Duration, HttpUrl},
};

/// Matches AWS region and service names.
pub const AWS_NAME_PATTERN: &str = "^[a-z0-9]+(-+[a-z0-9]+)*$";
pub const ROLE_ARN_PATTERN: &str = "^arn:[-a-z0-9]+:[a-z0-9]+:[-a-z0-9]*:[0-9]*:role/[-A-Za-z0-9+=,.@_/]+$";

// `K` is the source of the credentials.
/// Signs requests to a site's backends with AWS Signature Version 4, so that the application needs no
/// credentials.
#[apply(api_object)]
pub struct AwsSigv4Settings<K> {
    /// Signing region, such as `eu-central-1`. MinIO uses us-east-1 unless configured otherwise.
    #[schemars(length(min = 1, max = 64), regex(pattern = AWS_NAME_PATTERN))]
    pub region: String,

    /// Signing name of the AWS service, such as `execute-api` or `es`.
    #[serde(default = "default_service", skip_serializing_if = "is_default_service")]
    #[schemars(!skip_serializing_if, length(min = 1, max = 64), regex(pattern = AWS_NAME_PATTERN))]
    pub service: String,

    #[serde(flatten)]
    pub keys: K,

    /// Leaves S3 request bodies unsigned on plaintext connections too; over TLS they are never signed. If
    /// false, a plaintext body is buffered for signing and limited to 4 MiB.
    pub unsigned_payload: bool,

    /// Host names that S3 clients use as their endpoint. A request for `BUCKET.NAME` keeps its bucket when
    /// `Host` is replaced. Unknown names that may include a bucket get 400.
    #[schemars(
        length(max = 16),
        inner(length(min = 1, max = 259), regex(pattern = HOST_PATTERN)),
        transform = schema::set_list
    )]
    pub client_endpoints: Vec<String>,

    /// Makes the site the pod's own S3 endpoint. A request is signed only if its own signature verifies against
    /// credentials that the sidecar holds. Buckets in other AWS regions are found.
    pub as_pod: bool,

    /// With `asPod`, signs the requests of any session as the pod, without verifying them. IRSA needs this.
    pub any_session_acts_as_pod: bool,
}

impl<K> AwsSigv4Settings<K> {
    /// Creates settings that sign for S3 with `keys`.
    pub fn new(region: impl Into<String>, keys: K) -> Self {
        Self {
            region: region.into(),
            service: default_service(),
            keys,
            unsigned_payload: false,
            client_endpoints: Vec::new(),
            as_pod: false,
            any_session_acts_as_pod: false,
        }
    }

    /// Returns `true` if the service follows the signing rules of S3. `s3tables` and `s3vectors` do not,
    /// despite their names.
    pub fn is_s3(&self) -> bool {
        ["s3", "s3-object-lambda", "s3-outposts", "s3express"].contains(&self.service.as_str())
    }

    /// Returns a copy with a different credential source.
    pub fn with_keys<T>(&self, keys: T) -> AwsSigv4Settings<T> {
        AwsSigv4Settings {
            region: self.region.clone(),
            service: self.service.clone(),
            keys,
            unsigned_payload: self.unsigned_payload,
            client_endpoints: self.client_endpoints.clone(),
            as_pod: self.as_pod,
            any_session_acts_as_pod: self.any_session_acts_as_pod,
        }
    }
}

/// The role that the application assumes, and the STS endpoint that issues its credentials.
#[apply(api_object)]
#[derive(educe::Educe)]
#[educe(Default)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "duration(self.duration) >= duration('15m') && duration(self.duration) <= duration('12h')",
    "message": "duration must be from 15m to 12h",
    "refusedIf": "`duration` is less than 15m or more than 12h",
})]))]
pub struct AwsCredentialsSettings {
    /// Role to assume, such as `arn:aws:iam::123456789012:role/orders`. Required by AWS, and by MinIO only if
    /// it uses a role policy.
    #[schemars(length(min = 20, max = 2048), regex(pattern = ROLE_ARN_PATTERN))]
    pub role_arn: Option<String>,

    /// Region of the application, such as `eu-central-1`, which selects the STS endpoint. In a pod,
    /// containers that set no region receive it as `AWS_REGION` and `AWS_DEFAULT_REGION`.
    #[schemars(length(min = 1, max = 64), regex(pattern = AWS_NAME_PATTERN))]
    pub region: Option<String>,

    /// URL of the STS that exchanges the pod's token for credentials, such as a VPC endpoint or MinIO.
    /// Defaults to the endpoint for `region` in the role's partition.
    pub sts: Option<HttpUrl>,

    /// JSON session policy that further restricts the role. The application gets only the permissions that
    /// both allow.
    #[schemars(length(min = 1, max = 2048))]
    pub session_policy: Option<String>,

    /// Lifetime of the credentials, from 15m to 12h. They are renewed when three quarters of this time have
    /// passed.
    #[serde(default = "default_duration", skip_serializing_if = "is_default_duration")]
    #[schemars(!skip_serializing_if)]
    #[educe(Default = default_duration())]
    pub duration: Duration,
}

fn default_service() -> String {
    "s3".to_owned()
}

fn is_default_service(service: &str) -> bool {
    service == "s3"
}

fn default_duration() -> Duration {
    Duration::from_secs(3600)
}

fn is_default_duration(duration: &Duration) -> bool {
    *duration == default_duration()
}
