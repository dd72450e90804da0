//! Fuzz targets for credential parsing. Each panics if an invariant is violated.

pub use super::{
    jwt::fuzzing::{key_set, token},
    oidc::fuzzing::{cookie_secrets, login_cookies, login_query, login_session},
};
use sidecar_base::watched_file::FileContent;
use sidecar_core::fuzzing::assert_no_secret_leak;

use super::{keys::ApiKeyTable, passwords::PasswordTable};

/// Checks that every key maps to the name on its line, or that the parse error does not leak the file's
/// contents.
pub fn api_keys(bytes: &[u8]) {
    let keys = match ApiKeyTable::parse("keys", bytes) {
        Ok(keys) => keys,
        Err(error) => return assert_no_secret_leak(&error, bytes),
    };
    let text = String::from_utf8_lossy(bytes);
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let entries: Vec<Vec<&str>> = lines.map(|line| line.split_ascii_whitespace().collect()).collect();
    for line in &entries {
        let name = keys.client_name(line[1].as_bytes());
        assert!(
            entries.iter().any(|other| Some(other[0]) == name && other[1] == line[1]),
            "{line:?} is {name:?}"
        );
    }
    for candidate in [&b""[..], b"key", bytes] {
        let is_listed = entries.iter().any(|line| line[1].as_bytes() == candidate);
        assert!(is_listed || keys.client_name(candidate).is_none());
    }
}

/// Checks that a password file either parses or fails without leaking its contents.
pub fn password_file(bytes: &[u8]) {
    if let Err(error) = PasswordTable::parse("file", bytes) {
        assert_no_secret_leak(&error, bytes);
    }
}
