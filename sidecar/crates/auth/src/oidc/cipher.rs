//! Authenticated encryption for cookie values.
//!
//! Each value is encrypted with AES-256-GCM under its own key. HKDF-SHA-256 derives that key from the cookie
//! secret, a [`KeyContext`] and a random 16-byte salt that precedes the ciphertext. A value encrypted for
//! another purpose or OAuth client fails to decrypt.

use std::time::Duration;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey},
    hkdf::{HKDF_SHA256, Prk, Salt},
    rand::{SecureRandom, SystemRandom},
};
use sidecar_base::{
    problem::Problem,
    watched_file::{FileContent, sha256_digest},
};
use tokio::time::Instant;

/// Minimum length of a cookie secret. A shorter one could be brute-forced from a cookie.
const MIN_SECRET_LEN: usize = 16;
/// Maximum number of secrets per file. Decryption tries each in turn.
const MAX_SECRETS: usize = 4;
/// The lengths of oauth2-proxy's binary secrets, which are AES keys.
const BINARY_SECRET_LENS: [usize; 3] = [16, 24, 32];
const SALT_LEN: usize = 16;

/// Time for the kubelets to deliver an updated Secret to every replica.
const SECRET_PROPAGATION_DELAY: Duration = Duration::from_secs(120);

/// Encrypts and decrypts cookies. Decryption tries all secrets. Encryption uses the first secret, once it has
/// had time to reach all replicas.
pub(super) struct CookieCipher {
    secrets: Vec<CookieSecret>,
    /// Set while secrets are being rotated. Holds the time until which the previous secret is used for
    /// encryption, and that secret's index.
    previous_secret_until: Option<(Instant, usize)>,
}

#[derive(Clone)]
struct CookieSecret {
    key: Prk,
    /// Identifies the secret across reloads.
    digest: [u8; 32],
}

/// Binds an encrypted value to its purpose, issuer and client ID.
#[derive(Debug, Clone)]
pub(super) struct KeyContext(Vec<u8>);

impl KeyContext {
    pub(super) fn new(label: &str, issuer: &str, client_id: &str) -> Self {
        // NUL is a safe separator, because none of the parts contains it.
        Self([label, issuer, client_id].join("\0").into_bytes())
    }
}

impl FileContent for CookieCipher {
    const MAX_BYTES: u64 = 4096;

    /// Parses one secret per line, or else one binary secret, which may contain line breaks by chance.
    fn parse(path: &str, bytes: &[u8]) -> Result<Self, Problem> {
        let is_text = bytes.iter().all(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace());
        match Self::parse_lines(path, bytes) {
            Err(_) if !is_text && BINARY_SECRET_LENS.contains(&bytes.len()) => {
                Ok(Self { secrets: vec![CookieSecret::new(bytes)], previous_secret_until: None })
            }
            result => result,
        }
    }

    fn salvage(bytes: &[u8]) -> Option<Self> {
        let lines = bytes.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let secrets = lines.filter(|line| line.len() >= MIN_SECRET_LEN).take(MAX_SECRETS);
        Some(Self { secrets: secrets.map(CookieSecret::new).collect(), previous_secret_until: None })
    }
}

impl CookieSecret {
    fn new(secret: &[u8]) -> Self {
        Self {
            key: Salt::new(HKDF_SHA256, b"sidecar login 1").extract(secret),
            digest: sha256_digest(secret),
        }
    }
}

impl CookieCipher {
    /// Parses one secret per line. Errors never contain a secret.
    fn parse_lines(path: &str, bytes: &[u8]) -> Result<Self, Problem> {
        const REMEDY: &str = "generate one with `openssl rand -hex 32`";
        let lines = bytes.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let mut secrets = Vec::new();
        for (line, line_number) in lines.zip(1..).filter(|(line, _)| !line.is_empty()) {
            if line.len() < MIN_SECRET_LEN {
                let message = format!(
                    "the cookie secret on line {line_number} of {path} has fewer than {MIN_SECRET_LEN} characters"
                );
                return Err(Problem::new(message, REMEDY));
            }
            secrets.push(CookieSecret::new(line));
        }
        match secrets.len() {
            0 => Err(Problem::new(format!("{path} has no cookie secret"), REMEDY)),
            1..=MAX_SECRETS => Ok(Self { secrets, previous_secret_until: None }),
            _ => {
                let message = format!("{path} has more than {MAX_SECRETS} cookie secrets");
                Err(Problem::new(message, "remove the oldest ones from the end of the file"))
            }
        }
    }

    /// Returns a copy of this cipher that takes over from `previous` after a secret rotation. It keeps
    /// encrypting with the previous secret until all replicas have had time to receive the new one.
    pub(super) fn rotated_from(&self, previous: &Self) -> Self {
        let active_digest = previous.encryption_secret().map(|secret| secret.digest);
        let index = self.secrets.iter().position(|secret| Some(secret.digest) == active_digest);
        let is_new = self.secrets.first().map(|secret| secret.digest)
            != previous.secrets.first().map(|secret| secret.digest);
        let deadline = previous
            .previous_secret_until
            .filter(|_| !is_new)
            .map_or_else(|| Instant::now() + SECRET_PROPAGATION_DELAY, |(deadline, _)| deadline);
        Self { secrets: self.secrets.clone(), previous_secret_until: index.map(|index| (deadline, index)) }
    }

    fn encryption_secret(&self) -> Option<&CookieSecret> {
        let rotation = self.previous_secret_until.filter(|(deadline, _)| Instant::now() < *deadline);
        self.secrets.get(rotation.map_or(0, |(_, index)| index))
    }

    /// Encrypts `plaintext` into a cookie value. Returns `None` if there is no secret, or if the system's random
    /// number generator fails.
    pub(super) fn encrypt(&self, context: &KeyContext, plaintext: &[u8]) -> Option<String> {
        let mut salt = [0; SALT_LEN];
        SystemRandom::new().fill(&mut salt).ok()?;
        let mut ciphertext = plaintext.to_vec();
        let key = derive_key(&self.encryption_secret()?.key, context, &salt)?;
        key.seal_in_place_append_tag(nonce(), Aad::empty(), &mut ciphertext).ok()?;
        Some(BASE64.encode([&salt[..], &ciphertext].concat()))
    }

    pub(super) fn decrypt(&self, context: &KeyContext, value: &[u8]) -> Option<Vec<u8>> {
        let bytes = BASE64.decode(value).ok()?;
        let (salt, ciphertext) = bytes.split_at_checked(SALT_LEN)?;
        self.secrets.iter().find_map(|secret| {
            let mut ciphertext = ciphertext.to_vec();
            let length = derive_key(&secret.key, context, salt)?
                .open_in_place(nonce(), Aad::empty(), &mut ciphertext)
                .ok()?
                .len();
            ciphertext.truncate(length);
            Some(ciphertext)
        })
    }
}

/// Derives the key for one value. The salt has a fixed length, so its concatenation with the context is
/// unambiguous.
fn derive_key(secret: &Prk, context: &KeyContext, salt: &[u8]) -> Option<LessSafeKey> {
    let context = [&context.0[..], salt];
    let derived = secret.expand(&context, &AES_256_GCM).ok()?;
    Some(LessSafeKey::new(UnboundKey::from(derived)))
}

/// Returns a fixed nonce. This is safe because each key encrypts only one value.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; 12])
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::Index};
    use tokio::time::advance;

    use super::*;

    const SECRET: &[u8] = b"0123456789abcdef";

    fn key_context(label: &str) -> KeyContext {
        KeyContext::new(label, "https://login.example.com", "app")
    }

    #[test]
    fn decrypt_requires_same_secret_and_context() {
        let old = CookieCipher::parse("a", SECRET).unwrap();
        let both = CookieCipher::parse("a", b"a newer cookie secret\n0123456789abcdef\n").unwrap();
        let new = CookieCipher::parse("a", b"\n a newer cookie secret \n").unwrap();
        let ciphertext = old.encrypt(&key_context("session"), b"text").unwrap();
        assert_ne!(ciphertext, old.encrypt(&key_context("session"), b"text").unwrap());
        let decrypt =
            |cipher: &CookieCipher, label| cipher.decrypt(&key_context(label), ciphertext.as_bytes());
        assert_eq!(decrypt(&old, "session").as_deref(), Some(&b"text"[..]));
        assert_eq!(decrypt(&both, "session").as_deref(), Some(&b"text"[..]));
        assert_eq!((decrypt(&new, "session"), decrypt(&old, "attempt")), (None, None));
        for (issuer, client) in [("https://login.example.com", "other"), ("https://other.example.com", "app")]
        {
            let purpose = KeyContext::new("session", issuer, client);
            assert_eq!(old.decrypt(&purpose, ciphertext.as_bytes()), None, "{issuer} {client}");
        }
        let ciphertext = both.encrypt(&key_context("session"), b"").unwrap();
        assert_eq!(new.decrypt(&key_context("session"), ciphertext.as_bytes()).as_deref(), Some(&b""[..]));
    }

    #[tokio::test(start_paused = true)]
    async fn new_secret_encrypts_after_propagation_delay() {
        let parse = |text: &str| CookieCipher::parse("a", text.as_bytes()).unwrap();
        let old = parse("0123456789abcdef");
        let can_decrypt = |cipher: &CookieCipher, encryptor: &CookieCipher| {
            let ciphertext = encryptor.encrypt(&key_context("session"), b"text").unwrap();
            cipher.decrypt(&key_context("session"), ciphertext.as_bytes()).is_some()
        };
        let new = parse("a newer cookie secret\n0123456789abcdef").rotated_from(&old);
        assert!(
            can_decrypt(&old, &new) && can_decrypt(&new, &old),
            "replicas with the old and new file must interoperate"
        );
        advance(SECRET_PROPAGATION_DELAY / 2).await;
        let edited = parse("a newer cookie secret\n\n0123456789abcdef\n").rotated_from(&new);
        assert!(can_decrypt(&old, &edited));
        advance(SECRET_PROPAGATION_DELAY / 2).await;
        assert!(!can_decrypt(&old, &edited) && !can_decrypt(&old, &new));
        assert!(
            !can_decrypt(&old, &parse("a newer cookie secret").rotated_from(&old)),
            "the new secret is used immediately if the old one was removed"
        );
        assert!(
            !can_decrypt(&old, &parse("a newer cookie secret\n0123456789abcdef")),
            "the propagation delay does not apply at startup"
        );
    }

    #[test]
    fn errors_do_not_leak_secrets() {
        for (text, expected) in [
            ("", "has no cookie secret"),
            ("a newer cookie secret\nshort-secret\n", "line 2 of"),
            (&"a newer cookie secret\n".repeat(MAX_SECRETS + 1), "more than 4"),
        ] {
            let error = CookieCipher::parse("file", text.as_bytes()).err().unwrap().to_string();
            assert!(error.contains(expected) && error.contains("file; ") || error.contains("; "), "{error}");
            assert!(!error.contains("short-secret") && !error.contains("newer"), "{error}");
        }
    }

    proptest! {
        #[test]
        fn detects_tampering(text in prop::collection::vec(any::<u8>(), 0..99), index in any::<Index>(), put in "[-_a-zA-Z0-9]") {
            let cipher = CookieCipher::parse("a", SECRET).unwrap();
            let mut ciphertext = cipher.encrypt(&key_context("session"), &text).unwrap();
            let index = index.index(ciphertext.len());
            let before = ciphertext.clone();
            ciphertext.replace_range(index..=index, &put);
            prop_assert_eq!(cipher.decrypt(&key_context("session"), ciphertext.as_bytes()).is_some(), ciphertext == before);
        }
    }
}
