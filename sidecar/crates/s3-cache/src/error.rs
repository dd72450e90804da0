//! Errors from the cache's store, with suggested remedies.

use std::{error::Error, io, time::Duration};

use aws_sdk_s3::error::{ProvideErrorMetadata, SdkError};
use sidecar_base::problem::Problem;

/// The reason a store operation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", Problem::from(self))]
pub enum StoreError {
    Down,
    TimedOut(Duration),
    Unreachable(String),
    NoSuchBucket,
    AccessDenied(String),
    /// The store's clock differs too much from the local one.
    ClockSkew(String),
    WrongRegion(String),
    /// The store requires virtual-hosted-style addressing.
    VirtualHostRequired(String),
    Full(String),
    Failed {
        status: u16,
        code: String,
    },
    InvalidResponse(String),
    Interrupted(String),
    /// An operation on the cache directory failed.
    Disk(String),
    DiskFull(String),
    Corrupt,
    Missing,
    Closed,
}

pub(crate) type Result<T, E = StoreError> = std::result::Result<T, E>;

impl StoreError {
    /// Returns `true` if a retry a few seconds later may succeed.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::TimedOut(_) | Self::Unreachable(_) | Self::Interrupted(_) => true,
            Self::Failed { status, .. } => matches!(status, 409 | 429 | 500 | 502..=599),
            _ => false,
        }
    }

    /// Returns `true` if other writers are updating the same object. Some services allow only one write per
    /// second per object.
    pub(super) fn is_write_conflict(&self) -> bool {
        matches!(self, Self::Failed { status: 409 | 429, .. })
    }
}

impl From<&StoreError> for Problem {
    fn from(error: &StoreError) -> Self {
        let (message, remedy) = match error {
            StoreError::Down => ("the store failed earlier and is bypassed until it recovers".to_owned(), ""),
            StoreError::TimedOut(timeout) => (
                format!("the object store did not respond within {} ms", timeout.as_millis()),
                "check its load; for a cache, you can also raise `timeout`",
            ),
            StoreError::Unreachable(reason) => (
                format!("the object store is unreachable ({reason})"),
                "check the endpoint and that the pod can reach it",
            ),
            StoreError::NoSuchBucket => {
                ("the bucket does not exist".to_owned(), "create it, or correct the name")
            }
            StoreError::AccessDenied(reason) => (
                format!("the object store rejected the credentials ({reason})"),
                "check that they are valid and allow read, write, delete and list",
            ),
            StoreError::ClockSkew(reason) => (
                format!("the object store's clock differs from the local clock ({reason})"),
                "correct the clock of the store or of the node",
            ),
            StoreError::WrongRegion(reason) => {
                (format!("the bucket is in another region ({reason})"), "set `region` to match")
            }
            StoreError::VirtualHostRequired(reason) => (
                format!("the object store requires virtual-hosted-style addressing ({reason})"),
                "set the cache's addressing to VirtualHost",
            ),
            StoreError::Full(reason) => {
                (format!("the object store is full ({reason})"), "add storage, or lower the cache's capacity")
            }
            StoreError::Failed { status, code } => (
                format!("the object store returned {status} {code}"),
                "check the endpoint, and see that server's log",
            ),
            StoreError::InvalidResponse(reason) => {
                (format!("the response is not a valid S3 response ({reason})"), "check the endpoint")
            }
            StoreError::Interrupted(reason) => (format!("the response was interrupted ({reason})"), ""),
            StoreError::Disk(reason) => (
                format!("the cache directory is unusable ({reason})"),
                "check the disk and the permissions, or recreate a pod that predates its cache",
            ),
            StoreError::DiskFull(reason) => (
                format!("the disk is nearly full ({reason})"),
                "free some space, or set cache.local.directory to a directory on another volume",
            ),
            StoreError::Corrupt => ("the stored object is corrupt".to_owned(), ""),
            StoreError::Missing => ("the stored object is missing".to_owned(), ""),
            StoreError::Closed => ("the cache was closed".to_owned(), ""),
        };
        Self::new(message, remedy)
    }
}

impl From<&io::Error> for StoreError {
    fn from(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::DiskFull(error.to_string()),
            _ => Self::Disk(error.to_string()),
        }
    }
}

impl<E: ProvideErrorMetadata + Error + 'static> From<SdkError<E>> for StoreError {
    fn from(error: SdkError<E>) -> Self {
        let status = error.raw_response().map_or(0, |response| response.status().as_u16());
        match &error {
            SdkError::ServiceError(service_error) => {
                Self::from_response(status, service_error.err().code().unwrap_or_default())
            }
            SdkError::ResponseError(_) => Self::InvalidResponse(root_cause(&error)),
            _ => Self::Unreachable(root_cause(&error)),
        }
    }
}

impl StoreError {
    /// Classifies an error by its S3 error code. A response without a code is not from S3, or had no body to
    /// carry one.
    fn from_response(status: u16, code: &str) -> Self {
        let detail = || if code.is_empty() { format!("status {status}") } else { code.to_owned() };
        match (status, code) {
            (_, "NoSuchBucket") => Self::NoSuchBucket,
            (507, _) | (_, "QuotaExceeded" | "XMinioStorageFull" | "XMinioAdminBucketQuotaExceeded") => {
                Self::Full(detail())
            }
            (_, "RequestTimeTooSkewed" | "RequestExpired") => Self::ClockSkew(detail()),
            (301 | 307, _)
            | (
                _,
                "AuthorizationHeaderMalformed"
                | "PermanentRedirect"
                | "IllegalLocationConstraintException"
                | "InvalidRegion",
            ) => Self::WrongRegion(detail()),
            // Alibaba, Tencent, Huawei and Volcano use these error codes to reject path-style requests.
            (
                _,
                "SecondLevelDomainForbidden"
                | "PathStyleDomainForbidden"
                | "VirtualHostDomainRequired"
                | "InvalidPathAccess",
            ) => Self::VirtualHostRequired(detail()),
            (401 | 403, _) => Self::AccessDenied(detail()),
            (_, "") => Self::InvalidResponse(detail()),
            _ => Self::Failed { status, code: code.to_owned() },
        }
    }
}

/// Returns the message of the innermost error in the source chain.
pub fn root_cause(error: &(dyn Error + 'static)) -> String {
    let mut cause = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedy_matches_error_code() {
        for (status, code, expected) in [
            (403, "AccessDenied", "check that they are valid and allow"),
            (403, "RequestTimeTooSkewed", "correct the clock of the store"),
            (400, "AuthorizationHeaderMalformed", "set `region`"),
            (301, "PermanentRedirect", "set `region`"),
            (403, "SecondLevelDomainForbidden", "set the cache's addressing to VirtualHost"),
            (507, "", "lower the cache's capacity"),
            (403, "QuotaExceeded", "lower the cache's capacity"),
        ] {
            let message = StoreError::from_response(status, code).to_string();
            assert!(message.contains(expected), "{status} {code}: {message}");
        }
    }
}
