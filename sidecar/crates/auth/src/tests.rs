use crds::config::{AllowRule, ApiKeys, ApiKeysFile};
use sidecar_http_types::peer::DownstreamPeer;
use sidecar_net::tls::CertificateNames;

use super::*;

const KEYS: &str = "# clients\nspark 0123456789abcdef\n\nci fedcba9876543210\nspark another-key-of-spark\n";

/// Returns the status for a request with these headers and this client certificate.
fn auth_status(settings: &Authentication, headers: &str, identity: Option<&CertificateNames>) -> u16 {
    let authenticator = Authenticator::new(settings, &CredentialStores::default()).unwrap();
    let mut head = RequestHead::default();
    head.parse(format!("GET / HTTP/1.1\r\nHost: a\r\n{headers}\r\n").as_bytes()).unwrap().unwrap();
    let mut peer = DownstreamPeer::default();
    peer.identity = identity.cloned();
    let context = AuthContext {
        request: &head,
        peer: &peer,
        original_client: peer.as_original_client(),
        from_trusted_proxy: false,
        is_public: false,
        has_awaited_pending_check: false,
        stored_session: None,
    };
    match authenticator.check(&context, &mut TokenCache::default()) {
        AuthCheck::Ready(AuthDecision::Allow(_)) => 200,
        AuthCheck::Ready(AuthDecision::Deny(refusal)) => refusal.status().as_u16(),
        AuthCheck::Ready(AuthDecision::Respond(_)) | AuthCheck::Pending(_) => panic!("{headers}"),
    }
}

fn allow_names(names: &[&str]) -> Vec<AllowRule> {
    vec![AllowRule { names: names.iter().map(|name| (*name).to_owned()).collect(), claims: Vec::new() }]
}

#[test]
fn authenticates_api_key_and_authorizes_name() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), KEYS).unwrap();
    let keys = |header: &str| {
        let source = ApiKeysFile { file: file.path().to_str().unwrap().to_owned() };
        Some(ApiKeys { source, header: header.to_owned() })
    };
    let allow_all = Authentication { api_keys: keys("X-Api-Key"), ..Authentication::default() };
    let restricted = Authentication { allow: allow_names(&["ci", "sparkling"]), ..allow_all.clone() };
    let bearer = Authentication { api_keys: keys("Authorization"), ..Authentication::default() };
    for (settings, fields, expected) in [
        (&allow_all, "x-api-key: 0123456789abcdef\r\n", 200),
        (&allow_all, "X-API-KEY: another-key-of-spark\r\n", 200),
        (&allow_all, "", 401),
        (&allow_all, "X-Api-Key: \r\n", 401),
        (&allow_all, "X-Api-Key: 0123456789abcde\r\n", 401),
        (&allow_all, "X-Api-Key: 0123456789abcdefg\r\n", 401),
        (&allow_all, "X-Api-Key: spark 0123456789abcdef\r\n", 401),
        (&allow_all, "Authorization: Bearer 0123456789abcdef\r\n", 401),
        (&restricted, "X-Api-Key: fedcba9876543210\r\n", 200),
        (&restricted, "X-Api-Key: 0123456789abcdef\r\n", 403),
        (&bearer, "Authorization: bearer 0123456789abcdef\r\n", 200),
        (&bearer, "Authorization: 0123456789abcdef\r\n", 200),
        (&bearer, "Authorization: Basic 0123456789abcdef\r\n", 401),
    ] {
        assert_eq!(auth_status(settings, fields, None), expected, "{fields:?}");
    }
}

#[test]
fn authorizes_any_certificate_name() {
    let identity = CertificateNames {
        common_name: Some("spark".to_owned()),
        uris: vec!["spiffe://example.org/ns/analytics/sa/spark".to_owned()],
        ..CertificateNames::default()
    };
    let allow_all = Authentication { client_certificates: true, ..Authentication::default() };
    for (allow, expected) in [
        (Vec::new(), 200),
        (allow_names(&["spark"]), 200),
        (allow_names(&["ci", "spiffe://example.org/ns/analytics/*"]), 200),
        (allow_names(&["spar", "spiffe://example.org/ns/other/*"]), 403),
    ] {
        let settings = Authentication { allow, ..allow_all.clone() };
        assert_eq!(auth_status(&settings, "", Some(&identity)), expected, "{settings:?}");
        assert_eq!(auth_status(&settings, "", None), 401);
    }
    assert_eq!(
        auth_status(&Authentication::default(), "", Some(&identity)),
        401,
        "certificate authentication is disabled"
    );
}

#[test]
fn certificate_does_not_override_invalid_key() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), KEYS).unwrap();
    let source = ApiKeysFile { file: file.path().to_str().unwrap().to_owned() };
    let api_keys = Some(ApiKeys { source, header: "X-Api-Key".to_owned() });
    let both = Authentication { api_keys, client_certificates: true, ..Authentication::default() };
    let identity = CertificateNames::default();
    assert_eq!(auth_status(&both, "X-Api-Key: wrong\r\n", Some(&identity)), 401);
    assert_eq!(auth_status(&both, "", Some(&identity)), 200);
    assert_eq!(auth_status(&both, "X-Api-Key: 0123456789abcdef\r\n", None), 200);
}
