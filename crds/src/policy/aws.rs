//! AWS settings of a policy. Static credentials come from a Secret, and tokens from the pod.

use super::{SecretKeyReference, SecretReference};
use crate::settings::{AwsCredentialsSettings, AwsSigv4Settings};

pub type AwsSigv4Spec = AwsSigv4Settings<AwsKeysSecret>;

/// The credentials used to sign requests.
#[apply(api_object)]
#[derive(Default)]
pub struct AwsKeysSecret {
    /// Secret with the signing credentials in the keys `accessKey` and `secretKey`. Defaults to the policy's
    /// `awsCredentials` or the pod's cloud identity.
    pub credentials_secret: Option<SecretReference>,
}

/// Provides temporary AWS or MinIO credentials to the pod's containers without static secrets. The sidecar
/// obtains them by exchanging the pod's token. Current AWS SDKs discover the credentials automatically.
#[apply(api_object)]
pub struct AwsCredentialsSpec {
    #[serde(flatten)]
    pub settings: AwsCredentialsSettings,

    /// Audience of the pod's ServiceAccount token. The IAM role must trust this audience.
    #[serde_inline_default("sts.amazonaws.com".to_owned())]
    #[schemars(length(min = 1, max = 253))]
    pub audience: String,

    /// Secret with the CA certificates used to verify `sts`. Defaults to the Mozilla root CAs.
    pub ca_secret: Option<SecretKeyReference>,
}
