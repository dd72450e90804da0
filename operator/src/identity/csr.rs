//! Parses a PEM-encoded PKCS #10 certificate signing request (CSR) and extracts its public key.
//!
//! Only the key and the proof of possession matter. Requested names and extensions are ignored, because the
//! token alone determines the certificate's contents.

use rcgen::SubjectPublicKeyInfo;
use rustls::pki_types::{CertificateSigningRequestDer, pem::PemObject};
use x509_parser::{certification_request::X509CertificationRequest, prelude::FromDer, public_key::PublicKey};

/// Smaller RSA keys are insecure, and TLS libraries reject them.
const MIN_RSA_BITS: usize = 2048;

/// A problem with a CSR that the client can fix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum CsrError {
    #[error(
        "the body is not a certificate request: send PKCS #10 in PEM format, starting with -----BEGIN \
         CERTIFICATE REQUEST-----"
    )]
    Malformed,
    #[error(
        "the key is too weak or of an unsupported type: use ECDSA with P-256 or P-384, Ed25519, or RSA \
         with at least 2048 bits"
    )]
    WeakKey,
    #[error(
        "the request's signature does not match its public key: sign it with the corresponding private key"
    )]
    InvalidSignature,
}

/// Verifies the CSR and returns its public key.
pub(super) fn parse(body: &[u8]) -> Result<SubjectPublicKeyInfo, CsrError> {
    let der = CertificateSigningRequestDer::from_pem_slice(body).map_err(|_| CsrError::Malformed)?;
    let (rest, request) = X509CertificationRequest::from_der(&der).map_err(|_| CsrError::Malformed)?;
    rest.is_empty().ok_or(CsrError::Malformed)?;
    let public = &request.certification_request_info.subject_pki;
    match public.parsed() {
        Ok(PublicKey::RSA(key)) if key.key_size() < MIN_RSA_BITS => return Err(CsrError::WeakKey),
        Ok(_) => {}
        Err(_) => return Err(CsrError::Malformed),
    }
    let key = SubjectPublicKeyInfo::from_der(public.raw).map_err(|_| CsrError::WeakKey)?;
    request.verify_signature().map_err(|_| CsrError::InvalidSignature)?;
    Ok(key)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, PublicKeyData};

    use super::*;

    fn csr_pem(key: &KeyPair) -> String {
        CertificateParams::new(["admin.example.com".to_owned()])
            .unwrap()
            .serialize_request(key)
            .unwrap()
            .pem()
            .unwrap()
    }

    #[test]
    fn accepts_supported_key_types() {
        for algorithm in
            [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384, &rcgen::PKCS_ED25519]
        {
            let key = KeyPair::generate_for(algorithm).unwrap();
            assert_eq!(parse(csr_pem(&key).as_bytes()).unwrap().der_bytes(), key.der_bytes());
        }
    }

    #[test]
    fn rejects_weak_or_unsupported_keys() {
        let weak = include_bytes!("tests/rsa-1024.csr");
        assert_eq!(parse(weak).err(), Some(CsrError::WeakKey));
        let unknown = include_bytes!("tests/secp521r1.csr");
        assert_eq!(parse(unknown).err(), Some(CsrError::WeakKey));
        assert!(parse(include_bytes!("tests/rsa-2048.csr")).is_ok());
    }

    #[test]
    fn rejects_malformed_or_tampered_csr() {
        let valid = csr_pem(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
        for body in ["", "certificate, please", &valid[..valid.len() / 2], &valid.replace("REQUEST", "")] {
            assert_eq!(parse(body.as_bytes()).err(), Some(CsrError::Malformed), "{body}");
        }
        let mut der = CertificateSigningRequestDer::from_pem_slice(valid.as_bytes()).unwrap().to_vec();
        let name = der.windows(5).position(|bytes| bytes == b"admin").unwrap();
        der[name] = b'b';
        let text = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, der);
        let forged =
            format!("-----BEGIN CERTIFICATE REQUEST-----\n{text}\n-----END CERTIFICATE REQUEST-----\n");
        assert_eq!(parse(forged.as_bytes()).err(), Some(CsrError::InvalidSignature));
    }
}
