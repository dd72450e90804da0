//! Loads certificates, keys and CAs from files. All files of one TLS configuration are read before any of
//! them is parsed.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    path::Path,
    sync::Arc,
};

use crds::config::KeyPairFiles;
use pkcs8::EncryptedPrivateKeyInfoRef;
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer},
    sign::{CertifiedKey, SigningKey},
};
use sidecar_base::{problem::Problem, watched_file};
use x509_parser::{certificate::Validity, parse_x509_certificate};

use super::{
    PROVIDER,
    anchors::TrustStore,
    legacy_encryption::LegacyEncryptedKey,
    pem::{self, PemError, PemSection, SectionKind},
};

/// Maximum size of a certificate, key or CA file. A system CA bundle is about 250 KiB.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The paths of the certificate, key and CA files of one TLS configuration, each with the config field that
/// specifies it.
#[derive(Debug, Clone, Default)]
pub(super) struct TlsPaths {
    pub(super) key_pair: Option<KeyPairPaths>,
    pub(super) ca: Option<ConfiguredPath>,
}

#[derive(Debug, Clone)]
pub(super) struct KeyPairPaths {
    pub(super) certificate: ConfiguredPath,
    key: ConfiguredPath,
    password: Option<ConfiguredPath>,
    /// If set, a missing file means that the certificate has not been issued yet.
    may_be_missing: bool,
}

impl TlsPaths {
    /// Returns `true` if the certificate has not been issued yet, so that there is nothing to read.
    pub(super) fn is_awaiting_issuance(&self) -> bool {
        self.key_pair.as_ref().is_some_and(|pair| !pair.should_read())
    }

    pub(super) fn is_from_acme(&self) -> bool {
        self.key_pair.as_ref().is_some_and(|pair| pair.may_be_missing)
    }

    /// Returns the paths of all files.
    pub(super) fn all_paths(&self) -> Vec<&str> {
        let pair = self
            .key_pair
            .iter()
            .flat_map(|pair| [Some(&pair.certificate), Some(&pair.key), pair.password.as_ref()]);
        pair.flatten().chain(&self.ca).map(|file| file.path.as_str()).collect()
    }

    pub(super) fn primary_path(&self) -> &str {
        let pair = self.key_pair.as_ref().map(|pair| &pair.certificate);
        pair.or(self.ca.as_ref()).map_or("", |file| &file.path)
    }
}

/// A file path and the config field that specifies it.
#[derive(Debug, Clone)]
pub(super) struct ConfiguredPath {
    pub(super) path: String,
    config_field: &'static str,
}

impl ConfiguredPath {
    pub(super) fn new(field: &'static str, path: &str) -> Self {
        Self { path: path.to_owned(), config_field: field }
    }

    /// Returns the certificates that can still be read from a broken file.
    pub(super) fn salvage_certificates(&self) -> impl Iterator<Item = CertificateDer<'static>> + use<> {
        LoadedFile::read_or_empty(self).well_formed_certificates()
    }
}

impl KeyPairPaths {
    /// Returns the paths of a key pair that is configured at the top level of the TLS settings.
    pub(super) fn for_top_level_fields(files: &KeyPairFiles) -> Self {
        Self::new(files, ["certificateFile", "keyFile", "keyPasswordFile"])
    }

    pub(super) fn for_client_certificate(files: &KeyPairFiles) -> Self {
        let fields = [
            "clientCertificate.certificateFile",
            "clientCertificate.keyFile",
            "clientCertificate.keyPasswordFile",
        ];
        Self::new(files, fields)
    }

    fn new(files: &KeyPairFiles, [certificate, key, password]: [&'static str; 3]) -> Self {
        Self {
            certificate: ConfiguredPath::new(certificate, &files.certificate_file),
            key: ConfiguredPath::new(key, &files.key_file),
            password: files.key_password_file.as_deref().map(|path| ConfiguredPath::new(password, path)),
            may_be_missing: false,
        }
    }

    /// Returns the paths for an ACME certificate. One file holds both certificate and key, and it does not
    /// exist until the certificate is issued.
    pub(super) fn for_acme(path: String) -> Self {
        let file = ConfiguredPath { path, config_field: "stateDirectory" };
        Self { certificate: file.clone(), key: file, password: None, may_be_missing: true }
    }

    fn should_read(&self) -> bool {
        !self.may_be_missing || Path::new(&self.certificate.path).exists()
    }
}

/// A snapshot of the contents of the files.
pub(super) struct TlsFileContents {
    key_pair: Option<KeyPairContents>,
    ca: Option<LoadedFile>,
    /// Whether invalid certificates in `ca` are skipped, even if that leaves none.
    is_salvaged: bool,
}

#[derive(Clone, Hash)]
struct KeyPairContents {
    certificate: LoadedFile,
    key: LoadedFile,
    password: Option<LoadedFile>,
}

#[derive(Clone, Hash)]
struct LoadedFile {
    path: String,
    config_field: &'static str,
    bytes: Vec<u8>,
}

/// A certificate chain with its matching private key.
pub(super) struct KeyPair {
    pub(super) certified_key: CertifiedKey,
    /// The earliest expiry in the chain, as a Unix timestamp.
    pub(super) expires_at: i64,
}

impl TlsFileContents {
    pub(super) fn read(paths: &TlsPaths) -> Result<Self, Problem> {
        let pair = match paths.key_pair.as_ref().filter(|pair| pair.should_read()) {
            None => None,
            Some(pair) => Some(KeyPairContents {
                certificate: LoadedFile::read(&pair.certificate)?,
                key: LoadedFile::read(&pair.key)?,
                password: pair.password.as_ref().map(LoadedFile::read).transpose()?,
            }),
        };
        Ok(Self {
            key_pair: pair,
            ca: paths.ca.as_ref().map(LoadedFile::read).transpose()?,
            is_salvaged: false,
        })
    }

    /// Returns a copy for [`Self::salvage`], or `None` if there are no CAs to revoke.
    pub(super) fn without_ca(&self) -> Option<Self> {
        self.ca.as_ref().map(|_| Self { key_pair: self.key_pair.clone(), ca: None, is_salvaged: false })
    }

    /// Combines this key pair with the valid certificates that the file `ca` has now.
    pub(super) fn salvage(&self, ca: &ConfiguredPath) -> Self {
        Self { key_pair: self.key_pair.clone(), ca: Some(LoadedFile::read_or_empty(ca)), is_salvaged: true }
    }

    /// Wraps an in-memory certificate and key. `name` replaces the paths in error messages.
    pub(super) fn from_key_pair(name: &str, certificate: &[u8], key: &[u8]) -> Self {
        let file =
            |bytes: &[u8]| LoadedFile { path: name.to_owned(), config_field: "", bytes: bytes.to_vec() };
        let pair = KeyPairContents { certificate: file(certificate), key: file(key), password: None };
        Self { key_pair: Some(pair), ca: None, is_salvaged: false }
    }

    /// Wraps the in-memory contents of a `caFile`.
    pub(super) fn from_ca_bundle(text: &[u8]) -> Self {
        Self {
            key_pair: None,
            ca: Some(LoadedFile { path: String::new(), config_field: "caFile", bytes: text.to_vec() }),
            is_salvaged: false,
        }
    }

    /// Returns a hash for detecting changes. It is only valid within this process.
    pub(super) fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (&self.key_pair, &self.ca).hash(&mut hasher);
        hasher.finish()
    }

    /// Parses the certificate and key, if they are configured.
    pub(super) fn key_pair(&self) -> Result<Option<KeyPair>, Problem> {
        self.key_pair.as_ref().map(KeyPairContents::parse).transpose()
    }

    /// Returns the validity of the key pair's own certificate. Clients may not need the rest of its chain.
    pub(super) fn leaf_validity(&self) -> Option<Validity> {
        let chain = self.key_pair.as_ref()?.certificate.certificates().ok()?;
        Some(parse_x509_certificate(&chain.first()?.der).ok()?.1.validity().clone())
    }

    /// Parses the CA file, if one is configured.
    pub(super) fn trust_store(&self) -> Result<Option<TrustStore>, Problem> {
        let Some(file) = &self.ca else { return Ok(None) };
        let mut anchors = TrustStore::default();
        if self.is_salvaged {
            for certificate in file.well_formed_certificates() {
                let _ = anchors.add(&certificate);
            }
            return Ok(Some(anchors));
        }
        for certificate in file.certificates()? {
            anchors.add(&certificate.der).map_err(|_| file.invalid_certificate_error(&certificate))?;
        }
        Ok(Some(anchors))
    }

    /// Adds the unexpired CAs to `roots` and returns their earliest expiry. Times are Unix timestamps. Expiry
    /// is checked here because TLS verification ignores it for trust anchors.
    pub(super) fn add_valid_roots(&self, roots: &mut RootCertStore, now: i64) -> Result<i64, Problem> {
        let mut earliest_expiry = i64::MAX;
        let Some(file) = &self.ca else { return Ok(earliest_expiry) };
        for certificate in file.certificates()? {
            let expires = certificate_expiry(&certificate.der)
                .ok_or_else(|| file.invalid_certificate_error(&certificate))?;
            if expires > now {
                earliest_expiry = earliest_expiry.min(expires);
                roots
                    .add(certificate.der.clone())
                    .map_err(|_| file.invalid_certificate_error(&certificate))?;
            }
        }
        Ok(earliest_expiry)
    }
}

impl LoadedFile {
    /// Reads the file by path, so that the symlinks of a Secret volume are resolved to its current version.
    fn read(configured: &ConfiguredPath) -> Result<Self, Problem> {
        let ConfiguredPath { path, config_field: field } = configured.clone();
        let bytes =
            watched_file::read(&path, MAX_FILE_BYTES).map_err(|problem| problem.with_path_prefix(field))?;
        Ok(Self { path, config_field: field, bytes })
    }

    fn read_or_empty(configured: &ConfiguredPath) -> Self {
        let ConfiguredPath { path, config_field } = configured.clone();
        Self::read(configured).unwrap_or(Self { path, config_field, bytes: Vec::new() })
    }

    fn well_formed_certificates(&self) -> impl Iterator<Item = CertificateDer<'static>> + use<> {
        pem::scan_sections(&self.bytes).into_iter().flatten().filter_map(PemSection::into_certificate)
    }

    /// Returns all certificates in the file, and fails if there are none.
    fn certificates(&self) -> Result<Vec<CertificateInFile>, Problem> {
        let mut certificates = Vec::new();
        for section in self.sections()? {
            let position_in_file = certificates.len() + 1;
            let line = section.line;
            let der = section.into_certificate();
            certificates.extend(der.map(|der| CertificateInFile { position_in_file, line, der }));
        }
        if certificates.is_empty() {
            let remedy = "it must have a section that begins with -----BEGIN CERTIFICATE-----";
            return Err(self.field_problem(format!("{} contains no PEM certificate", self.path), remedy));
        }
        Ok(certificates)
    }

    fn sections(&self) -> Result<Vec<PemSection>, Problem> {
        pem::parse_sections(&self.bytes).map_err(|PemError { line, kind }| {
            let remedy = "include the complete section, from -----BEGIN to -----END";
            self.field_problem(format!("line {line} of {} {kind}", self.path), remedy)
        })
    }

    fn invalid_certificate_error(&self, certificate: &CertificateInFile) -> Problem {
        let CertificateInFile { position_in_file: number, line, .. } = *certificate;
        let message = format!("certificate {number} in {}, at line {line}, cannot be parsed", self.path);
        self.field_problem(message, "provide a valid PEM certificate")
    }

    fn field_problem(&self, message: String, remedy: &str) -> Problem {
        Problem::for_field(self.config_field, message, remedy)
    }
}

/// A certificate and its position in a file.
struct CertificateInFile {
    /// One-based index among the file's certificates.
    position_in_file: usize,
    line: usize,
    der: CertificateDer<'static>,
}

impl KeyPairContents {
    fn parse(&self) -> Result<KeyPair, Problem> {
        let chain = self.certificate.certificates()?;
        let mut expires = i64::MAX;
        for certificate in &chain {
            let expiry = certificate_expiry(&certificate.der);
            expires =
                expires.min(expiry.ok_or_else(|| self.certificate.invalid_certificate_error(certificate))?);
        }
        let chain: Vec<_> = chain.into_iter().map(|certificate| certificate.der).collect();
        let key = self.find_matching_key(&chain[0])?;
        Ok(KeyPair { certified_key: CertifiedKey::new(chain, key), expires_at: expires })
    }

    /// Returns the private key that matches `certificate`. The file may also contain keys for other
    /// certificates.
    fn find_matching_key(&self, certificate: &CertificateDer<'_>) -> Result<Arc<dyn SigningKey>, Problem> {
        let path = &self.key.path;
        let mut error = None;
        for section in self.key.sections()? {
            let Some(key) = self.private_key(&section) else { continue };
            let load_key =
                |key| PROVIDER.key_provider.load_private_key(key).map_err(|_| self.unsupported_key_error());
            let key = key.and_then(load_key);
            match key {
                Ok(key) if key_matches(&*key, certificate) => return Ok(key),
                Ok(_) => {
                    let certificate = &self.certificate.path;
                    let message =
                        format!("the key in {path} does not match the first certificate in {certificate}");
                    let remedy = "use a matching certificate and key, with the leaf certificate first";
                    error.get_or_insert(self.key.field_problem(message, remedy));
                }
                Err(problem) => {
                    error.get_or_insert(problem);
                }
            }
        }
        Err(error.unwrap_or_else(|| {
            let remedy = "it must have a section that begins with -----BEGIN PRIVATE KEY-----";
            self.key.field_problem(format!("{path} contains no PEM private key"), remedy)
        }))
    }

    fn unsupported_key_error(&self) -> Problem {
        let message = format!("the key in {} is not supported", self.key.path);
        self.key.field_problem(message, "use RSA of 2048 to 8192 bits, ECDSA P-256 or P-384, or Ed25519")
    }

    /// Decodes and, if necessary, decrypts a private key. Returns `None` if the section is not a key.
    fn private_key(&self, section: &PemSection) -> Option<Result<PrivateKeyDer<'static>, Problem>> {
        let path = &self.key.path;
        let password = self.password.as_ref().map(|password| password.bytes.trim_ascii_end());
        let password = password.ok_or_else(|| {
            let remedy = "set keyPasswordFile to a file that contains its password";
            self.key.field_problem(format!("the key in {path} is encrypted"), remedy)
        });
        let decrypt_error = || {
            let message = format!("the key in {path} cannot be decrypted");
            self.key.field_problem(message, "check the password in keyPasswordFile")
        };
        Some(match &section.kind {
            SectionKind::Key => {
                let key = PrivateKeyDer::try_from(section.content.clone());
                key.map_err(|_| self.unsupported_key_error())
            }
            SectionKind::EncryptedKey => password
                .and_then(|password| decrypt_pkcs8(&section.content, password).ok_or_else(decrypt_error)),
            SectionKind::LegacyEncryptedKey { cipher, iv } => password.and_then(|password| {
                LegacyEncryptedKey { contents: &section.content, cipher, iv }
                    .decrypt(password)
                    .ok_or_else(decrypt_error)
            }),
            SectionKind::Certificate | SectionKind::Other => return None,
        })
    }
}

/// Returns `true` if `key` matches `certificate`. rustls cannot do this check for X.509 v1 certificates,
/// which clients may still accept.
fn key_matches(key: &dyn SigningKey, certificate: &CertificateDer<'_>) -> bool {
    let Some(public) = key.public_key() else { return true };
    parse_x509_certificate(certificate).is_ok_and(|(_, parsed)| parsed.public_key().raw == public.as_ref())
}

/// Returns the expiry of a certificate as a Unix timestamp.
fn certificate_expiry(certificate: &CertificateDer<'_>) -> Option<i64> {
    let (_, certificate) = parse_x509_certificate(certificate).ok()?;
    Some(certificate.validity().not_after.timestamp())
}

fn decrypt_pkcs8(encrypted: &[u8], password: &[u8]) -> Option<PrivateKeyDer<'static>> {
    let document = EncryptedPrivateKeyInfoRef::try_from(encrypted).ok()?.decrypt(password).ok()?;
    Some(PrivatePkcs8KeyDer::from(document.as_bytes().to_vec()).into())
}
