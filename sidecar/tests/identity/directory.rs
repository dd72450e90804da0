//! Helpers that create a pod's identity files and certificate.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use crds::names::{IDENTITY_BUNDLE, dns_san_for_policy, spiffe_id};
use rcgen::{CertificateParams, DistinguishedName, ExtendedKeyUsagePurpose, KeyPair, SanType};
use sidecar_net::tls::{IdentityFiles, WorkloadIdentity};
use testkit::ca::TestCa;

pub(crate) const DAY: Duration = Duration::from_secs(24 * 3600);
pub(crate) const TRUST_DOMAIN: &str = "cluster.local";

/// Returns the certificate parameters that the operator would use for the service account `NAMESPACE/NAME`.
/// The certificate is valid for one day and has the group name of the `web` policy.
pub(crate) fn cert_params(account: &str) -> CertificateParams {
    let (namespace, name) = account.split_once('/').unwrap();
    let mut params = CertificateParams::new([dns_san_for_policy(namespace, "web")]).unwrap();
    params.subject_alt_names.push(uri_san(&spiffe_id(TRUST_DOMAIN, namespace, name)));
    params.distinguished_name = DistinguishedName::new();
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    set_validity(&mut params, Duration::ZERO, DAY);
    params
}

pub(crate) fn uri_san(uri: &str) -> SanType {
    SanType::URI(uri.try_into().unwrap())
}

/// Sets the validity period to start `age` ago (plus a minute of slack) and to end after `remaining`.
pub(crate) fn set_validity(params: &mut CertificateParams, age: Duration, remaining: Duration) {
    let now = SystemTime::now();
    params.not_before = (now - age - Duration::from_secs(60)).into();
    params.not_after = (now + remaining).into();
}

/// The directory that holds a pod's certificate, key and CA bundle.
pub(crate) struct IdentityDir {
    pub(crate) path: PathBuf,
    key: KeyPair,
}

impl IdentityDir {
    /// Creates the directory with a certificate for `account`, issued by `authority`, and a bundle that
    /// trusts that CA.
    pub(crate) fn new(path: &Path, authority: &TestCa, account: &str) -> Self {
        fs::create_dir_all(path).unwrap();
        let directory = Self {
            path: path.to_owned(),
            key: KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        };
        directory.write_atomically("tls.key", &directory.key.serialize_pem());
        directory.write_ca_bundle(&[authority]);
        directory.issue_certificate(authority, &cert_params(account));
        directory
    }

    pub(crate) fn write_ca_bundle(&self, cas: &[&TestCa]) {
        let bundle: String = cas.iter().map(|authority| authority.pem.as_str()).collect();
        self.write_atomically(IDENTITY_BUNDLE, &bundle);
    }

    pub(crate) fn issue_certificate(&self, authority: &TestCa, params: &CertificateParams) {
        self.write_atomically("tls.crt", &authority.sign(&self.key, params));
    }

    pub(crate) fn files(&self) -> IdentityFiles {
        IdentityFiles {
            certificate: self.path.join("tls.crt"),
            key: self.path.join("tls.key"),
            ca_bundles: vec![self.path.join(IDENTITY_BUNDLE)],
        }
    }

    pub(crate) fn load_identity(&self) -> WorkloadIdentity {
        let identity = WorkloadIdentity::default();
        identity.refresh(&self.files()).unwrap();
        identity
    }

    fn write_atomically(&self, name: &str, text: &str) {
        let temp_path = self.path.join("new");
        fs::write(&temp_path, text).unwrap();
        fs::rename(temp_path, self.path.join(name)).unwrap();
    }
}
