//! API key files. Each line holds a client name and a key. Only key digests are kept, and a file is reloaded
//! when it changes.

use std::sync::Arc;

use sidecar_base::{
    problem::Problem,
    watched_file::{self, FileContent, WatchedFile, entry_lines, sha256_digest},
    weak_map::WeakMap,
};
use subtle::ConstantTimeEq;

/// Maximum number of keys per file. Each request is compared against all of them.
const MAX_KEYS: usize = 1024;

/// Minimum length of an API key. Shorter keys could be guessed.
const MIN_KEY_LEN: usize = 16;

/// All API key files in use. Each is loaded once, however many listeners use it. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub struct ApiKeyFiles(Arc<WeakMap<String, ApiKeyFile>>);

/// An API key file and its current contents.
pub(super) type ApiKeyFile = WatchedFile<ApiKeyTable>;

/// The client names and key digests from one file.
#[derive(Debug)]
pub(super) struct ApiKeyTable(Vec<(String, [u8; 32])>);

impl ApiKeyFiles {
    /// Loads a key file. See [`ApiKeys`](crds::config::ApiKeys) for the format.
    pub(super) fn load(&self, path: &str) -> Result<Arc<ApiKeyFile>, Problem> {
        self.0.get_or_try_insert_with(path.to_owned(), || ApiKeyFile::load(path))
    }

    /// Reloads files as they change, until the future is dropped.
    pub(crate) async fn watch(self) {
        let files = Arc::clone(&self.0);
        let paths = || files.live_values().iter().map(|file| file.path().into()).collect();
        watched_file::poll_on_change(paths, move || self.refresh()).await;
    }

    /// Checks all files for changes now.
    pub fn refresh(&self) {
        for file in self.0.live_values() {
            match file.refresh() {
                None => {}
                Some(Ok(keys)) => {
                    tracing::info!(file = file.path(), keys = keys.0.len(), "reloaded API keys");
                }
                Some(Err(error)) => {
                    tracing::error!(%error, "the API key file is broken; only its valid lines count");
                }
            }
        }
    }
}

impl FileContent for ApiKeyTable {
    const MAX_BYTES: u64 = 1 << 20;

    /// Parses a key file. Errors never contain a key.
    fn parse(path: &str, bytes: &[u8]) -> Result<Self, Problem> {
        let keys = parse_lines(path, bytes).collect::<Result<Vec<_>, _>>()?;
        if keys.len() > MAX_KEYS {
            let message = format!("{path} has more than {MAX_KEYS} keys");
            return Err(Problem::new(message, "split it across several listeners"));
        }
        if keys.is_empty() {
            let message = format!("{path} has no keys, so it admits nobody");
            return Err(Problem::new(message, "add a line with a name, a space and a key"));
        }
        Ok(Self(keys))
    }

    fn salvage(bytes: &[u8]) -> Option<Self> {
        Some(Self(parse_lines("", bytes).flatten().take(MAX_KEYS).collect()))
    }
}

/// Returns the name and key digest on each line that is neither empty nor a comment.
fn parse_lines(path: &str, bytes: &[u8]) -> impl Iterator<Item = Result<(String, [u8; 32]), Problem>> {
    const FORMAT_HINT: &str = "write a name, a space and a key";
    entry_lines(path, bytes).map(move |line| {
        let (line_number, line) = line?;
        let mut words = line.split_ascii_whitespace();
        let (Some(name), Some(key), None) = (words.next(), words.next(), words.next()) else {
            let message = format!("line {line_number} of {path} is not a name and a key");
            return Err(Problem::new(message, FORMAT_HINT));
        };
        if key.len() < MIN_KEY_LEN {
            let message = format!("the key on line {line_number} of {path} is too short");
            return Err(Problem::new(message, format!("use at least {MIN_KEY_LEN} characters")));
        }
        Ok((name.to_owned(), sha256_digest(key.as_bytes())))
    })
}

impl ApiKeyTable {
    /// Returns the name of the client that owns `key`. Runs in constant time.
    pub(super) fn client_name(&self, key: &[u8]) -> Option<&str> {
        let digest = sha256_digest(key);
        let mut matched = None;
        for (name, stored) in &self.0 {
            if bool::from(stored.ct_eq(&digest)) {
                matched = Some(name.as_str());
            }
        }
        matched
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn errors_give_remedy_without_leaking_keys() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap();
        for (text, expected) in [
            ("", "has no keys"),
            ("# nothing\n", "has no keys"),
            ("spark 0123456789abcdef\nonly-secret-0123456789\n", "line 2 of"),
            ("spark secret-0123456789 more\n", "line 1 of"),
            ("spark short-secret\n", "at least 16 characters"),
            (&"spark 0123456789abcdef\n".repeat(MAX_KEYS + 1), "1024 keys"),
            (&"#".repeat(1 << 21), "bytes"),
        ] {
            fs::write(path, text).unwrap();
            let error = ApiKeyFile::load(path).unwrap_err().to_string();
            assert!(error.contains(expected) && error.contains(path), "{error}");
            assert!(error.contains("; ") && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn broken_file_admits_only_its_valid_lines() {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let files = ApiKeyFiles::default();
        fs::write(&path, "spark 0123456789abcdef\nci fedcba9876543210\n").unwrap();
        let loaded = files.load(path.to_str().unwrap()).unwrap();
        let admitted = || {
            [b"0123456789abcdef", b"fedcba9876543210"].map(|key| loaded.current().client_name(key).is_some())
        };
        for (text, expected) in [
            (&b"new short\n\xff\nci fedcba9876543210\n"[..], [false, true]),
            (b"# ci fedcba9876543210\n", [false, false]),
        ] {
            let before = admitted();
            fs::write(&path, text).unwrap();
            for _ in 0..watched_file::POLLS_UNTIL_BROKEN {
                files.refresh();
                assert_eq!(admitted(), before, "the file may still be incomplete");
            }
            files.refresh();
            assert_eq!(admitted(), expected);
        }
    }
}
