//! Health-check passwords. The file is read for every check, so a rotated password applies to the next one.
//! Passwords are never displayed.

use sidecar_base::{problem::Problem, watched_file};

const MAX_PASSWORD_FILE_BYTES: u64 = 4 << 10;

/// The password with which a health check logs in. Its `Debug` output is redacted.
#[derive(derive_more::Debug)]
#[debug("Password(***)")]
pub struct Password(pub(super) Vec<u8>);

impl Password {
    /// Reads a password file, ignoring a trailing line break. Errors never contain the password.
    pub fn from_file(path: &str) -> Result<Self, Problem> {
        let mut bytes = watched_file::read(path, MAX_PASSWORD_FILE_BYTES)?;
        if bytes.ends_with(b"\n") {
            bytes.pop();
        }
        if bytes.ends_with(b"\r") {
            bytes.pop();
        }
        if bytes.is_empty() {
            return Err(Problem::new(format!("{path} has no password"), "write it on the first line"));
        }
        // No server accepts a password that contains a line break or a NUL byte.
        if bytes.iter().any(|byte| b"\r\n\0".contains(byte)) {
            return Err(Problem::new(format!("{path} has more than one line"), "write only the password"));
        }
        Ok(Self(bytes))
    }

    /// Creates a password from a string, for tests and fuzzing.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(super) fn new(text: &str) -> Self {
        Self(text.as_bytes().to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_one_line_without_line_break() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap();
        for (text, password) in
            [("secret", Ok("secret")), ("secret\n", Ok("secret")), (" se cret \r\n", Ok(" se cret "))]
                .into_iter()
                .chain(["", "\n", "\r\n"].map(|text| (text, Err("no password"))))
                .chain(["a\nb", "a\n\n", "a\0b"].map(|text| (text, Err("more than one line"))))
        {
            std::fs::write(path, text).unwrap();
            match (Password::from_file(path), password) {
                (Ok(read), Ok(expected)) => assert_eq!(read.0, expected.as_bytes()),
                (Err(error), Err(expected)) => {
                    assert!(
                        error.to_string().contains(expected) && error.to_string().contains("; "),
                        "{error}"
                    );
                }
                (read, expected) => panic!("{text:?}: {read:?}, not {expected:?}"),
            }
        }
        assert_eq!(format!("{:?}", Password::new("secret")), "Password(***)");
    }
}
