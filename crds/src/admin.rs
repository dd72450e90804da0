//! The response of the sidecar's `/status` admin endpoint, which the operator polls. It reports the active
//! configuration, rejected configurations and degraded features.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::diagnosis::SidecarProblem;

pub const STATUS_PATH: &str = "/status";

/// Maximum number of errors that a sidecar reports per configuration.
pub const MAX_REPORTED_ERRORS: usize = 20;
/// Maximum length of a reported error, in characters.
pub const MAX_REPORTED_ERROR_CHARS: usize = 500;

/// The status of one sidecar.
#[serde_with::skip_serializing_none]
#[serde_with::apply(bool => #[serde(skip_serializing_if = "std::ops::Not::not")])]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SidecarStatus {
    /// Version of the sidecar binary.
    pub version: String,
    /// The configuration version that the sidecar reads.
    pub config_version: Option<u32>,
    /// Policy generation of the active configuration. `None` for a hand-written configuration.
    pub generation: Option<i64>,
    /// [`configuration_hash`] of the active configuration, if any.
    pub hash: Option<String>,
    /// The most recent configurations that the sidecar tried to load but rejected.
    pub refused: Vec<RejectedConfiguration>,
    /// Current problems, ordered by failed calls.
    pub problems: Vec<SidecarProblem>,
    /// The text of the problems that degrade the sidecar itself, such as a failing cache store.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub remarks: Vec<String>,
    /// Whether the sidecar lacks the identity certificate that its configuration requires. Some features are
    /// then unavailable, and `remarks` gives the reason.
    pub lacks_identity: bool,
    /// Whether the sidecar is still starting. `remarks` is empty until startup completes.
    pub starting: bool,
}

/// A configuration that the sidecar rejected, with its errors.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RejectedConfiguration {
    pub hash: String,
    pub problems: Vec<String>,
}

/// Returns the first 64 bits of a configuration's SHA-256 digest. Configurations with equal fingerprints are
/// treated as identical.
pub fn config_fingerprint(configuration: &[u8]) -> u64 {
    let [a, b, c, d, e, f, g, h, ..]: [u8; 32] = Sha256::digest(configuration).into();
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

/// Formats a fingerprint as the hex string reported by `/status`.
pub fn format_fingerprint(fingerprint: u64) -> String {
    format!("{fingerprint:016x}")
}

/// Returns the hash of a configuration as stored in the ConfigMap.
pub fn configuration_hash(configuration: &str) -> String {
    format_fingerprint(config_fingerprint(configuration.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_status_from_other_release() {
        let status: SidecarStatus =
            serde_json::from_str(r#"{"hash": "0a", "later": [1], "refused": [{"hash": "0b"}]}"#).unwrap();
        assert_eq!(status.hash.as_deref(), Some("0a"));
        assert_eq!(status.refused[0].hash, "0b");
    }

    #[test]
    fn hash_is_sha256_prefix() {
        assert_eq!(configuration_hash("http: []\n").len(), 16);
        assert_eq!(configuration_hash(""), "e3b0c44298fc1c14");
    }
}
