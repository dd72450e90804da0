//! File-based AWS settings: signing keys for a site, and temporary credentials for the application.

use super::{AwsCredentialsSettings, AwsSigv4Settings};
use crate::units::FileMode;

pub type AwsSigv4 = AwsSigv4Settings<AwsKeyFiles>;

/// The signing credentials. If no files are set, they come from the AWS environment: variables, a web
/// identity, or the instance profile.
#[apply(api_object)]
#[derive(Default)]
pub struct AwsKeyFiles {
    /// File with the access key ID, reloaded when it is replaced. If this and secretKeyFile are unset,
    /// credentials come from the AWS environment: variables, a web identity, or the instance profile.
    #[schemars(length(min = 1, max = 1024))]
    pub access_key_file: Option<String>,

    /// File with the secret access key.
    #[schemars(length(min = 1, max = 1024))]
    pub secret_key_file: Option<String>,
}

/// Exchanges a token for temporary AWS credentials and serves them to the application.
#[apply(api_object)]
pub struct AwsCredentials {
    #[serde(flatten)]
    pub settings: AwsCredentialsSettings,

    /// File with the JWT that identifies the application. Read on every exchange.
    #[schemars(length(min = 1, max = 1024))]
    pub token_file: String,

    /// File to which the sidecar writes the token required to fetch credentials. Point the application's
    /// `AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE` at it.
    #[schemars(length(min = 1, max = 1024))]
    pub authorization_file: String,

    /// Permissions of the authorization file, as a quoted string. Defaults to `"0600"`. Whoever can read the
    /// file can fetch credentials. In the volume that the operator adds to a pod, all containers can.
    pub authorization_mode: Option<FileMode>,

    /// PEM file with the CA certificates used to verify `sts`. Defaults to the Mozilla root CAs.
    #[schemars(length(min = 1, max = 1024))]
    pub ca_file: Option<String>,
}
