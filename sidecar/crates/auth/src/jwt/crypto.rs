//! A `ring`-based crypto provider for JWTs. It only verifies and never signs.

use std::{cell::RefCell, sync::Once};

use jsonwebtoken::{
    Algorithm, DecodingKey, DecodingKeyKind,
    crypto::{CryptoProvider, JwtVerifier, KeyUtils},
    errors::{Error, ErrorKind},
    signature::{self, Verifier},
};
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, ED25519, RSA_PKCS1_2048_8192_SHA256,
    RSA_PKCS1_2048_8192_SHA384, RSA_PKCS1_2048_8192_SHA512, RSA_PSS_2048_8192_SHA256,
    RSA_PSS_2048_8192_SHA384, RSA_PSS_2048_8192_SHA512, RsaParameters, RsaPublicKeyComponents,
    UnparsedPublicKey, VerificationAlgorithm,
};

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::UnsupportedAlgorithm.into()),
    verifier_factory: new_verifier,
    key_utils: KeyUtils::new_unimplemented(),
};

/// Installs the provider as the process-wide default.
pub(super) fn install_provider() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        // This cannot fail, because no other code installs a provider.
        let _ = PROVIDER.install_default();
    });
}

thread_local! {
    /// The original signed bytes of the token being verified. Set only if the token's `alg` was rewritten
    /// from `Ed25519` to `EdDSA` for `jsonwebtoken`, because the signature does not match the rewritten
    /// bytes.
    static SIGNING_INPUT: RefCell<Option<Vec<u8>>> = const { RefCell::new(None) };
}

/// Runs `verify` with signatures checked against `signing_input` instead of the token's own bytes.
pub(super) fn with_signing_input<T>(signing_input: &[u8], verify: impl FnOnce() -> T) -> T {
    SIGNING_INPUT.set(Some(signing_input.to_vec()));
    let result = verify();
    SIGNING_INPUT.set(None);
    result
}

/// The `ring` parameters for verifying one algorithm.
enum SignatureScheme {
    Rsa(&'static RsaParameters),
    EllipticCurve(&'static dyn VerificationAlgorithm),
}

impl SignatureScheme {
    /// Returns `None` for shared-secret (HMAC) algorithms, because anyone who can verify with them can also
    /// sign.
    fn for_algorithm(algorithm: Algorithm) -> Option<Self> {
        Some(match algorithm {
            Algorithm::RS256 => Self::Rsa(&RSA_PKCS1_2048_8192_SHA256),
            Algorithm::RS384 => Self::Rsa(&RSA_PKCS1_2048_8192_SHA384),
            Algorithm::RS512 => Self::Rsa(&RSA_PKCS1_2048_8192_SHA512),
            Algorithm::PS256 => Self::Rsa(&RSA_PSS_2048_8192_SHA256),
            Algorithm::PS384 => Self::Rsa(&RSA_PSS_2048_8192_SHA384),
            Algorithm::PS512 => Self::Rsa(&RSA_PSS_2048_8192_SHA512),
            Algorithm::ES256 => Self::EllipticCurve(&ECDSA_P256_SHA256_FIXED),
            Algorithm::ES384 => Self::EllipticCurve(&ECDSA_P384_SHA384_FIXED),
            Algorithm::EdDSA => Self::EllipticCurve(&ED25519),
            _ => return None,
        })
    }
}

struct RingVerifier {
    algorithm: Algorithm,
    scheme: SignatureScheme,
    key: DecodingKeyKind,
}

impl Verifier<Vec<u8>> for RingVerifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), signature::Error> {
        let signing_input = SIGNING_INPUT.with_borrow(Clone::clone);
        let message = signing_input.as_deref().unwrap_or(message);
        let verified = match (&self.scheme, &self.key) {
            (SignatureScheme::Rsa(parameters), DecodingKeyKind::RsaModulusExponent { n, e }) => {
                RsaPublicKeyComponents { n, e }.verify(parameters, message, signature)
            }
            (SignatureScheme::EllipticCurve(algorithm), DecodingKeyKind::SecretOrDer(key)) => {
                UnparsedPublicKey::new(*algorithm, key).verify(message, signature)
            }
            _ => return Err(signature::Error::new()),
        };
        verified.map_err(|_| signature::Error::new())
    }
}

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

fn new_verifier(algorithm: &Algorithm, key: &DecodingKey) -> Result<Box<dyn JwtVerifier>, Error> {
    (key.family() == algorithm.family()).ok_or(ErrorKind::InvalidAlgorithm)?;
    let scheme = SignatureScheme::for_algorithm(*algorithm).ok_or(ErrorKind::UnsupportedAlgorithm)?;
    Ok(Box::new(RingVerifier { algorithm: *algorithm, scheme, key: key.kind().clone() }))
}
