//! Parses a JSON Web Key Set and keeps the keys that can verify tokens.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::{
    Algorithm, DecodingKey,
    jwk::{AlgorithmParameters, EllipticCurve, Jwk, KeyOperations, PublicKeyUse},
};
use serde::Deserialize;
use serde_json::Value;
use sidecar_base::{problem::Problem, watched_file::FileContent};

/// Maximum number of keys in a set. Issuers typically publish two or three.
pub(super) const MAX_KEYS: usize = 64;

/// Maximum number of keys to try for a token without a `kid`.
pub(super) const MAX_CANDIDATE_KEYS: usize = 4;

/// The RFC 9864 algorithm name for EdDSA with the Ed25519 curve.
pub(super) const ED25519: &str = "Ed25519";

#[derive(Debug, thiserror::Error)]
pub(crate) enum KeySetError {
    #[error("not a JSON Web Key Set: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error("more than {MAX_KEYS} keys")]
    TooManyKeys,
    #[error("no keys usable for signature verification")]
    NoUsableKeys,
}

/// Public verification keys. Shared secrets (`oct`), encryption keys and unknown key types are skipped.
#[derive(Debug)]
pub(super) struct KeySet(Vec<VerificationKey>);

#[derive(Debug)]
struct VerificationKey {
    id: Option<String>,
    /// The only algorithm that this key may be used with. `None` allows any algorithm that suits the key
    /// type.
    algorithm: Option<Algorithm>,
    key: DecodingKey,
}

#[derive(Deserialize)]
struct JwksDocument {
    keys: Vec<Value>,
}

impl FileContent for KeySet {
    const MAX_BYTES: u64 = 1 << 20;

    /// Parses a key set. `source` names it in error messages, and is a file path or a URL without its query.
    fn parse(source: &str, bytes: &[u8]) -> Result<Self, Problem> {
        let to_problem = |error| {
            Problem::new(format!("invalid key set {source}: {error}"), "replace it with the issuer's key set")
        };
        Self::from_json(bytes).map_err(to_problem)
    }

    /// Keeps no key of malformed JSON, because it does not tell which of them were meant to be removed.
    fn salvage(bytes: &[u8]) -> Option<Self> {
        Some(Self::usable_keys(bytes).unwrap_or(Self(Vec::new())))
    }
}

impl KeySet {
    pub(super) fn from_json(bytes: &[u8]) -> Result<Self, KeySetError> {
        let JwksDocument { keys } = serde_json::from_slice(bytes)?;
        (keys.len() <= MAX_KEYS).ok_or(KeySetError::TooManyKeys)?;
        let keys: Vec<VerificationKey> = keys.iter().filter_map(VerificationKey::from_jwk).collect();
        if keys.is_empty() { Err(KeySetError::NoUsableKeys) } else { Ok(Self(keys)) }
    }

    /// Like [`Self::from_json`], but accepts a well-formed set with no usable keys, or too many.
    pub(super) fn usable_keys(bytes: &[u8]) -> Option<Self> {
        let JwksDocument { keys } = serde_json::from_slice(bytes).ok()?;
        Some(Self(keys.iter().filter_map(VerificationKey::from_jwk).take(MAX_KEYS).collect()))
    }

    /// Returns the keys that may have signed a token with this `kid` and algorithm. An unknown `kid` matches
    /// the keys that have no ID (RFC 7517, 4.5).
    pub(super) fn candidates(
        &self,
        id: Option<&str>,
        algorithm: Algorithm,
    ) -> impl Iterator<Item = &DecodingKey> {
        let is_known_id = id.is_some_and(|id| self.contains_id(id));
        let is_candidate = move |key: &&VerificationKey| {
            id.is_none_or(|id| if is_known_id { key.id.as_deref() == Some(id) } else { key.id.is_none() })
                && key.key.family() == algorithm.family()
                && key.algorithm.is_none_or(|is_known_id| is_known_id == algorithm)
        };
        self.0.iter().filter(is_candidate).take(MAX_CANDIDATE_KEYS).map(|key| &key.key)
    }

    pub(super) fn contains_id(&self, id: &str) -> bool {
        self.0.iter().any(|key| key.id.as_deref() == Some(id))
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

impl VerificationKey {
    fn from_jwk(value: &Value) -> Option<Self> {
        let mut value = value.clone();
        if let Some(name) = value.get_mut("alg").filter(|name| *name == ED25519) {
            *name = "EdDSA".into();
        }
        let mut jwk = Jwk::deserialize(&value).ok()?;
        match &mut jwk.algorithm {
            AlgorithmParameters::RSA(key) => {
                [&mut key.n, &mut key.e].into_iter().for_each(|n| normalize_leading_zeros(n, 0))
            }
            AlgorithmParameters::EllipticCurve(key) => {
                let length = if key.curve == EllipticCurve::P384 { 48 } else { 32 };
                [&mut key.x, &mut key.y].into_iter().for_each(|n| normalize_leading_zeros(n, length));
            }
            _ => {}
        }
        let common = &jwk.common;
        let can_verify =
            common.public_key_use.as_ref().is_none_or(|key_use| *key_use == PublicKeyUse::Signature)
                && common
                    .key_operations
                    .as_ref()
                    .is_none_or(|operations| operations.contains(&KeyOperations::Verify));
        let is_supported = match &jwk.algorithm {
            AlgorithmParameters::RSA(_) => true,
            AlgorithmParameters::EllipticCurve(key) => {
                matches!(key.curve, EllipticCurve::P256 | EllipticCurve::P384)
            }
            AlgorithmParameters::OctetKeyPair(key) => key.curve == EllipticCurve::Ed25519,
            _ => false,
        };
        if !(can_verify && is_supported) {
            return None;
        }
        // A key with an unknown algorithm is not usable.
        let algorithm = common.key_algorithm.map(Algorithm::try_from).transpose().ok()?;
        Some(Self { id: common.key_id.clone(), algorithm, key: DecodingKey::from_jwk(&jwk).ok()? })
    }
}

/// Strips leading zeros from a base64url integer, then pads it to `length` bytes. Some issuers add a sign
/// byte, as Java does, or omit the leading zeros of a curve coordinate (RFC 7518, 6.2.1.2 and 6.3.1.1).
fn normalize_leading_zeros(number: &mut String, length: usize) {
    let Ok(bytes) = URL_SAFE_NO_PAD.decode(&*number) else { return };
    let digits = &bytes[bytes.iter().position(|byte| *byte != 0).unwrap_or(bytes.len())..];
    let zeros = vec![0; length.saturating_sub(digits.len())];
    *number = URL_SAFE_NO_PAD.encode([&zeros, digits].concat());
}

#[cfg(test)]
mod tests {
    use jsonwebtoken::DecodingKeyKind;
    use serde_json::json;

    use super::*;

    fn count_usable_keys(keys: Value) -> Option<usize> {
        KeySet::from_json(json!({ "keys": keys }).to_string().as_bytes()).ok().map(|set| set.len())
    }

    #[test]
    fn keeps_only_public_signature_keys() {
        let p256 = json!({"kty": "EC", "crv": "P-256", "x": "AAAA", "y": "AAAA"});
        let with = |extra: Value| {
            let mut key = p256.clone();
            key.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
            key
        };
        assert_eq!(count_usable_keys(json!([p256])), Some(1));
        for other in [
            with(json!({"use": "enc"})),
            with(json!({"key_ops": ["deriveKey"]})),
            with(json!({"crv": "P-521"})),
            with(json!({"crv": "secp256k1"})),
            with(json!({"alg": "ECDH-ES"})),
            json!({"kty": "oct", "k": "c2VjcmV0"}),
            json!({"kty": "oct", "k": "c2VjcmV0", "alg": "HS256"}),
            json!({"kty": "AKP", "pub": "AAAA"}),
            json!({"kty": "RSA", "n": "!", "e": "AQAB"}),
            json!("key"),
        ] {
            assert_eq!(count_usable_keys(json!([other])), None, "{other}");
            assert_eq!(count_usable_keys(json!([other, p256])), Some(1), "{other}");
        }
    }

    #[test]
    fn normalizes_leading_zeros() {
        let encode =
            |zeros: usize, digits: usize| URL_SAFE_NO_PAD.encode([vec![0; zeros], vec![7; digits]].concat());
        let bytes = |key: Value| match VerificationKey::from_jwk(&key).unwrap().key.kind() {
            DecodingKeyKind::SecretOrDer(point) => point.clone(),
            DecodingKeyKind::RsaModulusExponent { n, e } => [&n[..], e].concat(),
        };
        let rsa = |zeros| bytes(json!({"kty": "RSA", "n": encode(zeros, 256), "e": encode(zeros, 1)}));
        assert_eq!([rsa(0), rsa(1)], [vec![7; 257], vec![7; 257]]);
        let point = |zeros, curve, length| {
            bytes(
                json!({"kty": "EC", "crv": curve, "x": encode(zeros, length - 1), "y": encode(1, length - 1)}),
            )
        };
        for (curve, length) in [("P-256", 32), ("P-384", 48)] {
            let expected = point(1, curve, length);
            assert_eq!(expected.len(), 1 + 2 * length);
            assert_eq!([0, 2].map(|zeros| point(zeros, curve, length)), [expected.clone(), expected]);
        }
    }

    #[test]
    fn rejects_invalid_key_sets() {
        for (text, expected) in [
            ("", "not a JSON Web Key Set"),
            ("[]", "not a JSON Web Key Set"),
            ("{\"keys\": []}", "no key"),
            (&json!({ "keys": vec![json!({}); MAX_KEYS + 1] }).to_string(), "more than 64 keys"),
        ] {
            let error = KeySet::from_json(text.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn selects_keys_by_id_and_algorithm() {
        let key =
            |id: &str, alg: &str| json!({"kty": "RSA", "n": "AQAB", "e": "AQAB", "kid": id, "alg": alg});
        let set = json!({"keys": [key("a", "RS256"), key("b", "PS256")]}).to_string();
        let set = KeySet::from_json(set.as_bytes()).unwrap();
        for (id, algorithm, expected) in [
            (Some("a"), Algorithm::RS256, 1),
            (Some("a"), Algorithm::RS512, 0),
            (Some("a"), Algorithm::ES256, 0),
            (Some("c"), Algorithm::RS256, 0),
            (None, Algorithm::PS256, 1),
            (None, Algorithm::EdDSA, 0),
        ] {
            assert_eq!(set.candidates(id, algorithm).count(), expected, "{id:?} {algorithm:?}");
        }
        assert!(set.contains_id("a") && !set.contains_id("c"));
    }

    #[test]
    fn key_without_id_matches_unknown_kid() {
        let set = json!({"keys": [
            {"kty": "RSA", "n": "AQAB", "e": "AQAB", "kid": "a"}, {"kty": "RSA", "n": "AQAB", "e": "AQAB"},
            {"kty": "OKP", "crv": "Ed25519", "x": "AAAA", "alg": "Ed25519"},
        ]});
        let set = KeySet::from_json(set.to_string().as_bytes()).unwrap();
        let count = |id, algorithm| set.candidates(id, algorithm).count();
        assert_eq!([Some("a"), Some("c"), None].map(|id| count(id, Algorithm::RS256)), [1, 1, 2]);
        assert_eq!(count(Some("d"), Algorithm::EdDSA), 1);
    }
}
