//! An ACME account key shared between machines, which lets any of their sidecars answer challenges for the
//! others.

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use instant_acme::Key;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::pki_types::PrivatePkcs8KeyDer;
use sidecar_base::{
    problem::Problem,
    watched_file::{read, sha256_digest},
};

const KEY_FILE_FIELD: &str = "accountKeyFile";
const MAX_KEY_FILE_BYTES: u64 = 16 * 1024;

pub(super) struct AccountKey(KeyPair);

impl AccountKey {
    pub(super) fn read(path: &str) -> Result<Self, Problem> {
        let pem =
            read(path, MAX_KEY_FILE_BYTES).map_err(|problem| problem.with_path_prefix(KEY_FILE_FIELD))?;
        let key = std::str::from_utf8(&pem).ok().and_then(|pem| KeyPair::from_pem(pem).ok());
        key.filter(|key| key.is_compatible(&PKCS_ECDSA_P256_SHA256)).map(Self).ok_or_else(|| {
            let remedy = "generate one with `openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256`";
            Problem::for_field(
                KEY_FILE_FIELD,
                format!("{path} does not contain a PEM-encoded ECDSA P-256 key"),
                remedy,
            )
        })
    }

    pub(super) fn der(&self) -> PrivatePkcs8KeyDer<'static> {
        PrivatePkcs8KeyDer::from(self.0.serialize_der())
    }

    pub(super) fn signer(&self) -> Result<Key, instant_acme::Error> {
        Key::from_pkcs8_der(self.der())
    }

    /// Returns the JWK thumbprint of the key (RFC 7638).
    pub(super) fn thumbprint(&self) -> String {
        // Skip the first byte, which marks the point as uncompressed.
        let (x, y) = self.0.public_key_raw()[1..].split_at(32);
        thumbprint(x, y)
    }
}

fn thumbprint(x: &[u8], y: &[u8]) -> String {
    let x = BASE64_URL_SAFE_NO_PAD.encode(x);
    let y = BASE64_URL_SAFE_NO_PAD.encode(y);
    let key = format!(r#"{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}"#);
    BASE64_URL_SAFE_NO_PAD.encode(sha256_digest(key.as_bytes()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn thumbprint_matches_known_value() {
        // The key from RFC 7515, appendix A.3.
        let [x, y] =
            ["f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU", "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0"]
                .map(|coordinate| BASE64_URL_SAFE_NO_PAD.decode(coordinate).unwrap());
        assert_eq!(thumbprint(&x, &y), "oKIywvGUpTVTyxMQ3bwIIeQUudfr_CkLMjCE19ECD-U");
    }

    #[test]
    fn accepts_only_p256_keys() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap();
        for (pem, is_valid) in [
            (KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem(), true),
            (KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap().serialize_pem(), false),
            ("no key".to_owned(), false),
        ] {
            fs::write(path, pem).unwrap();
            let result = AccountKey::read(path).map(|key| key.thumbprint().len());
            assert_eq!(result.is_ok_and(|length| length == 43), is_valid);
        }
    }
}
