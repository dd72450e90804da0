//! Verifies peers against a file of trusted certificates. A peer is accepted if a CA in the file signed its
//! certificate, or if that exact certificate is in the file.
//!
//! webpki verifies certificates signed by a CA. A directly trusted certificate needs no signature (RFC 5280,
//! section 6.1) and is matched by its bytes. This is how curl, nginx and HAProxy accept the output of
//! `openssl req -x509`, which webpki rejects as a CA certificate. X.509 v1 certificates, which
//! `openssl x509 -req` creates and webpki cannot parse, are accepted if a CA in the file signed them
//! directly. Name, validity period and key usage are checked in all cases.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    client::{
        danger::HandshakeSignatureValid, verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{verify_tls12_signature, verify_tls13_signature, verify_tls13_signature_with_raw_key},
    pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime},
    server::{
        ParsedCertificate, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use sidecar_base::{problem::Problem, watched_file::sha256_digest};
use webpki::RawPublicKeyEntity;
use x509_parser::{certificate::X509Certificate, parse_x509_certificate, x509::X509Version};

use super::{PROVIDER, client_policy::ClientPolicy, error::tls_error};

/// A set of trusted CAs and directly trusted certificates. The default one trusts nothing.
#[derive(Debug, Clone, educe::Educe)]
#[educe(Default)]
pub(super) struct TrustStore {
    /// The CA certificates.
    #[educe(Default = RootCertStore::empty())]
    roots: RootCertStore,
    /// The CAs that may sign X.509 v1 certificates.
    v1_issuers: Vec<IssuerKey>,
    /// The SHA-256 digests of all certificates in the store. A peer that presents one of these exact
    /// certificates is trusted without a CA signature.
    certificate_digests: BTreeSet<[u8; 32]>,
    /// The subjects of all certificates, sent as hints to help clients choose a certificate.
    subjects: Vec<DistinguishedName>,
    /// Whether the store contains a leaf certificate that is not self-signed. If so, the server sends no CA
    /// names to clients. A client would not offer that certificate if its issuer were missing from the names.
    trusts_ca_signed_leaf_directly: bool,
}

/// The subject and public key of a trusted CA.
#[derive(Debug, Clone)]
struct IssuerKey {
    subject: Vec<u8>,
    key: SubjectPublicKeyInfoDer<'static>,
}

impl From<RootCertStore> for TrustStore {
    /// Creates a store that trusts only certificates signed by these CAs.
    fn from(roots: RootCertStore) -> Self {
        Self { subjects: roots.subjects(), roots, ..Self::default() }
    }
}

/// Implements the signature methods that the client and server verifiers share. The handshake signature
/// proves that the peer has its certificate's private key.
macro_rules! impl_signature_verification {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &rustls::pki_types::CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            crate::tls::anchors::verify_tls12_handshake(message, certificate, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &rustls::pki_types::CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            crate::tls::anchors::verify_tls13_handshake(message, certificate, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            crate::tls::PROVIDER.signature_verification_algorithms.supported_schemes()
        }
    };
}

pub(super) use impl_signature_verification;

/// The extended key usage that a certificate must allow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeyPurpose {
    Server,
    Client,
}

impl TrustStore {
    pub(super) fn add(&mut self, certificate: &CertificateDer<'static>) -> Result<(), Error> {
        let bad_encoding = |_| Error::from(CertificateError::BadEncoding);
        let (_, parsed) = parse_x509_certificate(certificate).map_err(bad_encoding)?;
        let mut single = RootCertStore::empty();
        single.add(certificate.clone())?;
        self.subjects.extend(single.subjects());
        if is_ca(&parsed) {
            self.roots.roots.append(&mut single.roots);
            // Accept X.509 v1 certificates only from CAs without name constraints. v1 certificates bypass
            // webpki, so the constraints would not be enforced.
            if parsed.name_constraints().is_ok_and(|constraints| constraints.is_none()) {
                let subject = parsed.subject().as_raw().to_vec();
                self.v1_issuers.push(IssuerKey { subject, key: parsed.public_key().raw.to_vec().into() });
            }
        } else {
            self.trusts_ca_signed_leaf_directly |= parsed.issuer().as_raw() != parsed.subject().as_raw();
        }
        self.certificate_digests.insert(sha256_digest(certificate));
        Ok(())
    }

    /// Adds the certificates of another store.
    pub(super) fn extend(&mut self, other: Self) {
        self.roots.roots.extend(other.roots.roots);
        self.v1_issuers.extend(other.v1_issuers);
        self.certificate_digests.extend(other.certificate_digests);
        self.subjects.extend(other.subjects);
        self.trusts_ca_signed_leaf_directly |= other.trusts_ca_signed_leaf_directly;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.subjects.is_empty()
    }

    /// Verifies a server certificate. The name is not checked if `name` is `None`.
    pub(super) fn verify_server(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: Option<&ServerName<'_>>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let result = verify_server_chain(&self.roots, certificate, intermediates, now)
            .and_then(|parsed| name.map_or(Ok(()), |name| verify_server_name(&parsed, name)));
        result.or_else(|error| {
            self.verify_pinned_or_v1_certificate(certificate, name, KeyPurpose::Server, now)
                .unwrap_or(Err(error))
        })
    }

    /// Verifies a certificate that is itself in the trust store, or that is X.509 v1 and signed by a trusted
    /// CA. Returns `None` for any other certificate.
    fn verify_pinned_or_v1_certificate(
        &self,
        certificate: &CertificateDer<'_>,
        name: Option<&ServerName<'_>>,
        purpose: KeyPurpose,
        now: UnixTime,
    ) -> Option<Result<(), Error>> {
        let (_, parsed) = parse_x509_certificate(certificate).ok()?;
        if !self.certificate_digests.contains(&sha256_digest(certificate))
            && !self.is_trusted_v1_certificate(&parsed)
        {
            return None;
        }
        let usable = check_validity_period(&parsed, now).and_then(|()| check_key_purpose(&parsed, purpose));
        Some(usable.and_then(|()| name.map_or(Ok(()), |name| check_name(certificate, &parsed, name))))
    }

    fn is_trusted_v1_certificate(&self, certificate: &X509Certificate<'_>) -> bool {
        let signed = certificate.tbs_certificate.as_ref();
        let signature = &certificate.signature_value.data;
        let issuers = self.v1_issuers.iter().filter(|issuer| issuer.subject == certificate.issuer().as_raw());
        certificate.version() == X509Version::V1
            && issuers.filter_map(|issuer| RawPublicKeyEntity::try_from(&issuer.key).ok()).any(|key| {
                let mut algorithms = PROVIDER.signature_verification_algorithms.all.iter();
                algorithms.any(|algorithm| key.verify_signature(*algorithm, signed, signature).is_ok())
            })
    }
}

/// Verifies client certificates against a [`TrustStore`].
#[derive(Debug)]
pub(super) struct ClientVerifier {
    trust_store: Arc<TrustStore>,
    /// `None` if the store contains no CA.
    ca_verifier: Option<Arc<dyn ClientCertVerifier>>,
    is_certificate_required: bool,
}

impl ClientVerifier {
    pub(super) fn new(trust_store: Arc<TrustStore>, required: bool) -> Result<Self, Problem> {
        let ca_verifier = if trust_store.roots.is_empty() {
            None
        } else {
            let roots = Arc::new(trust_store.roots.clone());
            let builder = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&PROVIDER));
            Some(builder.build().map_err(|error| Error::General(error.to_string())).map_err(tls_error)?)
        };
        Ok(Self { trust_store, ca_verifier, is_certificate_required: required })
    }

    /// Returns the client certificate requirements against which open connections are verified again.
    pub(super) fn policy(self: &Arc<Self>) -> ClientPolicy {
        let roots = self.trust_store.roots.roots.iter();
        let keys: Vec<&[u8]> = roots.map(|ca| &*ca.subject_public_key_info).collect();
        ClientPolicy::new(
            Arc::clone(self) as _,
            (keys, &self.trust_store.certificate_digests, self.is_certificate_required),
        )
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_certificate_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        if self.trust_store.trusts_ca_signed_leaf_directly { &[] } else { &self.trust_store.subjects }
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = match &self.ca_verifier {
            Some(verified) => verified.verify_client_cert(certificate, intermediates, now),
            None => Err(CertificateError::UnknownIssuer.into()),
        };
        verified.or_else(|error| {
            let directly =
                self.trust_store.verify_pinned_or_v1_certificate(certificate, None, KeyPurpose::Client, now);
            directly.unwrap_or(Err(error)).map(|()| ClientCertVerified::assertion())
        })
    }

    impl_signature_verification!();
}

/// Parses a server certificate and verifies that it chains to one of `roots`.
pub(super) fn verify_server_chain<'a>(
    roots: &RootCertStore,
    certificate: &'a CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<ParsedCertificate<'a>, Error> {
    let parsed = ParsedCertificate::try_from(certificate)?;
    let algorithms = PROVIDER.signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms)?;
    Ok(parsed)
}

/// Verifies a TLS 1.2 handshake signature, with support for X.509 v1 certificates.
pub(super) fn verify_tls12_handshake(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let supported = &PROVIDER.signature_verification_algorithms;
    verify_tls12_signature(message, certificate, signed, supported).or_else(|error| {
        let key = v1_public_key(certificate).ok_or_else(|| error.clone())?;
        let key = RawPublicKeyEntity::try_from(&key).map_err(|_| error.clone())?;
        let (_, algorithms) =
            supported.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme).ok_or(error)?;
        // In TLS 1.2 a signature scheme does not determine the curve, so try every algorithm.
        let is_valid = algorithms
            .iter()
            .any(|algorithm| key.verify_signature(*algorithm, message, signed.signature()).is_ok());
        if is_valid {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    })
}

/// Like [`verify_tls12_handshake`], for TLS 1.3.
pub(super) fn verify_tls13_handshake(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let supported = &PROVIDER.signature_verification_algorithms;
    verify_tls13_signature(message, certificate, signed, supported).or_else(|error| {
        let key = v1_public_key(certificate).ok_or(error)?;
        verify_tls13_signature_with_raw_key(message, &key, signed, supported)
    })
}

fn v1_public_key(certificate: &CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'static>> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    (parsed.version() == X509Version::V1).then(|| parsed.public_key().raw.to_vec().into())
}

/// Returns `true` if OpenSSL would treat the certificate as a CA. Any other certificate in a CA file is
/// trusted only if a peer presents that exact certificate.
fn is_ca(certificate: &X509Certificate<'_>) -> bool {
    match certificate.basic_constraints() {
        Ok(Some(constraints)) => constraints.value.ca,
        _ => {
            let usage = certificate.key_usage().ok().flatten();
            let is_self_issued = certificate.issuer().as_raw() == certificate.subject().as_raw();
            (certificate.version() == X509Version::V1 && is_self_issued)
                || usage.is_some_and(|usage| usage.value.key_cert_sign())
        }
    }
}

fn check_validity_period(certificate: &X509Certificate<'_>, time: UnixTime) -> Result<(), Error> {
    let validity = certificate.validity();
    let seconds = |time: i64| UnixTime::since_unix_epoch(Duration::from_secs(time.max(0).unsigned_abs()));
    let not_before = seconds(validity.not_before.timestamp());
    let not_after = seconds(validity.not_after.timestamp());
    if time < not_before {
        Err(CertificateError::NotValidYetContext { time, not_before }.into())
    } else if time > not_after {
        Err(CertificateError::ExpiredContext { time, not_after }.into())
    } else {
        Ok(())
    }
}

/// Checks the certificate's extended key usage. A certificate without one is valid for any purpose.
fn check_key_purpose(certificate: &X509Certificate<'_>, purpose: KeyPurpose) -> Result<(), Error> {
    let usage = certificate.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
    let is_allowed = usage.is_none_or(|usage| match purpose {
        KeyPurpose::Server => usage.value.server_auth,
        KeyPurpose::Client => usage.value.client_auth,
    });
    if is_allowed { Ok(()) } else { Err(CertificateError::InvalidPurpose.into()) }
}

/// Checks `name` against the subject alternative names, or against the common name if there are none.
fn check_name(
    certificate: &CertificateDer<'_>,
    parsed: &X509Certificate<'_>,
    name: &ServerName<'_>,
) -> Result<(), Error> {
    let alt_names = parsed.subject_alternative_name().map_err(|_| CertificateError::BadEncoding)?;
    if alt_names.is_some() {
        return verify_server_name(&ParsedCertificate::try_from(certificate)?, name);
    }
    let common_name =
        parsed.subject().iter_common_name().last().and_then(|common_name| common_name.as_str().ok());
    if common_name.is_some_and(|common_name| common_name.eq_ignore_ascii_case(&name.to_str())) {
        return Ok(());
    }
    let presented = common_name.map(str::to_owned).into_iter().collect();
    Err(CertificateError::NotValidForNameContext { expected: name.to_owned(), presented }.into())
}
