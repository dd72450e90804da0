//! Parses password files in the format of `htpasswd -B`.

use std::{collections::HashMap, str::FromStr};

use bcrypt::HashParts;
use sidecar_base::{
    problem::Problem,
    watched_file::{FileContent, entry_lines},
};

/// Maximum bcrypt cost. Verifying a password takes about a second at this cost, and each increment doubles
/// the time.
const MAX_BCRYPT_COST: u32 = 14;

/// Prefixes and names of the hash formats that are rejected as too weak against brute force.
const REJECTED_HASH_FORMATS: [(&str, &str); 6] = [
    ("{SHA}", "SHA-1"),
    ("$apr1$", "MD5"),
    ("$1$", "MD5"),
    ("$2x$", "a bcrypt variant with a known bug"),
    ("$5$", "SHA-256"),
    ("$6$", "SHA-512"),
];

const REMEDY: &str = "create it with `htpasswd -B`";

/// Password hashes by username.
#[derive(Debug)]
pub(crate) struct PasswordTable(HashMap<String, String>);

impl FileContent for PasswordTable {
    const MAX_BYTES: u64 = 1 << 20;

    /// Parses a password file. Errors never contain a username or hash.
    fn parse(path: &str, bytes: &[u8]) -> Result<Self, Problem> {
        let mut passwords = HashMap::new();
        for line in entry_lines(path, bytes) {
            let (line_number, line) = line?;
            add_password(&mut passwords, line)
                .map_err(|detail| Problem::new(format!("line {line_number} of {path} {detail}"), REMEDY))?;
        }
        if passwords.is_empty() {
            return Err(Problem::new(format!("{path} has no passwords, so it admits nobody"), REMEDY));
        }
        Ok(Self(passwords))
    }

    fn salvage(bytes: &[u8]) -> Option<Self> {
        let mut passwords = HashMap::new();
        for (_, line) in entry_lines("", bytes).flatten() {
            let _ = add_password(&mut passwords, line);
        }
        Some(Self(passwords))
    }
}

/// Adds the user on `line`. The error completes a sentence that starts with "line N".
fn add_password(passwords: &mut HashMap<String, String>, line: &str) -> Result<(), String> {
    let (name, hash) = line
        .split_once(':')
        .filter(|(name, _)| !name.is_empty() && !name.contains(char::is_control))
        .ok_or("is not in the form name:hash")?;
    if let Some((_, format)) = REJECTED_HASH_FORMATS.iter().find(|(prefix, _)| hash.starts_with(prefix)) {
        return Err(format!("has a password hashed with {format}; only bcrypt is accepted"));
    }
    let parts = HashParts::from_str(hash)
        .map_err(|_| "has a password in plain text, crypt or an unknown format; only bcrypt is accepted")?;
    if parts.get_cost() > MAX_BCRYPT_COST {
        return Err(format!(
            "has a password that would take seconds to verify; the bcrypt cost must be at most {MAX_BCRYPT_COST}"
        ));
    }
    if passwords.contains_key(name) {
        return Err("has a duplicate username".to_owned());
    }
    passwords.insert(name.to_owned(), hash.to_owned());
    Ok(())
}

impl PasswordTable {
    /// Returns `true` if `password` is correct for `name`. Takes just as long for an unknown user. Blocks, so
    /// do not call it on an async worker thread.
    pub(super) fn verify(&self, name: &str, password: &[u8]) -> bool {
        let user_hash = self.0.get(name);
        let Some(hash) = user_hash.or_else(|| self.0.values().next()) else { return false };
        bcrypt::verify(password, hash).unwrap_or(false) && user_hash.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `htpasswd -nbB -C 4 spark secret-0123456`
    const SPARK: &str = "spark:$2y$04$abcdefghijklmnopqrstuuTjUdLEnLYkeyhwCHPS8Q7EeOlALhYfK";

    #[test]
    fn rejects_invalid_files_with_reason() {
        for (text, expected) in [
            ("", "has no passwords"),
            ("# nothing\n", "has no passwords"),
            ("only-secret-0123456\n", "line 1 of file is not in the form"),
            (":secret-0123456\n", "line 1 of file is not in the form"),
            ("a\tb:secret-0123456\n", "line 1 of file is not in the form"),
            ("a:secret-0123456", "plain text"),
            ("a:{SHA}secret-0123456", "SHA-1"),
            ("a:$apr1$secret-0123456", "MD5"),
            ("a:$5$secret-0123456", "SHA-256"),
            ("a:$6$secret-0123456", "SHA-512"),
            ("a:$2x$04$abcdefghijklmnopqrstuuTjUdLEnLYkeyhwCHPS8Q7EeOlALhYfK", "known bug"),
            (&SPARK.replace("$04$", "$15$"), "at most 14"),
            (&format!("{SPARK}\n\n{SPARK}\n"), "line 3 of file has a duplicate username"),
        ] {
            let error = PasswordTable::parse("file", text.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(expected) && error.contains("; "), "{error}");
            assert!(!error.contains("secret") && !error.contains("abcdef"), "{error}");
        }
    }

    #[test]
    fn password_must_match_its_user() {
        let hash = |password: &str| bcrypt::hash(password, 4).unwrap();
        let text =
            format!("# people\nspark:{}\nci:{}\n", hash("one:word"), hash("another").replace("$2b$", "$2y$"));
        let passwords = PasswordTable::parse("file", text.as_bytes()).unwrap();
        for (name, password, expected) in [
            ("spark", "one:word", true),
            ("ci", "another", true),
            ("spark", "another", false),
            ("ci", "", false),
            ("nobody", "one:word", false),
            ("nobody", "another", false),
        ] {
            assert_eq!(passwords.verify(name, password.as_bytes()), expected, "{name} {password}");
        }
    }
}
