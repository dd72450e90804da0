//! JWT tests: which tokens are accepted, and which claims reach the backend.

use std::fs;

use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::support::{
    MockBackend, RawClient, TestSidecar, TestSite,
    issuer::{JwtSigningKey, claims, jwks_document},
    with_step_timeout,
};

/// Returns listener settings for JWT-only authentication. `extra` holds additional `jwt` settings or `allow`
/// rules.
fn jwt_settings(jwks: Value, extra: Value) -> Value {
    let mut jwt = json!({"issuer": "https://issuer.test", "audiences": ["app", "other"], "jwks": jwks});
    let mut settings = json!({});
    for (name, value) in extra.as_object().unwrap() {
        let target = if name == "allow" { &mut settings } else { &mut jwt };
        target[name] = value.clone();
    }
    settings["jwt"] = jwt;
    json!({"authentication": settings, "accessLog": {}})
}

/// Starts a sidecar that requires a JWT.
pub(crate) async fn start_with_jwt(jwks: Value, extra: Value, backend: &MockBackend) -> TestSidecar {
    let site = TestSite::new("primary", &[backend.address]);
    let sidecar = TestSidecar::with_config(jwt_settings(jwks, extra), vec![site]);
    sidecar.wait_ready().await;
    sidecar
}

/// Writes a JWKS to a temporary file.
pub(crate) fn jwks_file(keys: &[Value]) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    fs::write(file.path(), jwks_document(keys)).unwrap();
    file
}

pub(crate) async fn status_with_headers(client: &mut RawClient, headers: &str) -> u16 {
    client.send(format!("GET / HTTP/1.1\r\nHost: a\r\n{headers}\r\n")).await;
    client.receive().await.unwrap().status()
}

pub(crate) async fn status_with_token(client: &mut RawClient, token: &str) -> u16 {
    status_with_headers(client, &format!("Authorization: Bearer {token}\r\n")).await
}

pub(crate) fn unix_now() -> i64 {
    jiff::Timestamp::now().as_second()
}

#[tokio::test]
async fn validates_signature_and_registered_claims() {
    let rsa = JwtSigningKey::rs256();
    let ec = JwtSigningKey::es256();
    let ed = JwtSigningKey::eddsa();
    let file = jwks_file(&[rsa.jwk("r"), ec.jwk("e"), ed.jwk("d")]);
    let backend = MockBackend::named("a").await;
    let sidecar = start_with_jwt(json!({"file": file.path()}), json!({"leeway": "30s"}), &backend).await;
    let mut client = sidecar.client().await;
    for (key, id) in [(&rsa, "r"), (&ec, "e"), (&ed, "d")] {
        let token = key.token(id, &claims(json!({})));
        assert_eq!(status_with_token(&mut client, &token).await, 200, "{id}");
        assert_eq!(status_with_token(&mut client, &token).await, 200, "{id} again");
        assert_eq!(
            status_with_token(&mut client, &key.token("?", &claims(json!({})))).await,
            401,
            "{id} unknown"
        );
    }
    let sign = |extra: Value| ec.token("e", &claims(extra));
    for (extra, expected) in [
        (json!({"aud": ["x", "other"]}), 200),
        (json!({"exp": unix_now() - 10}), 200),
        (json!({"exp": unix_now() - 100}), 401),
        (json!({"exp": null}), 401),
        (json!({"exp": "tomorrow"}), 401),
        (json!({"nbf": unix_now() + 10}), 200),
        (json!({"nbf": unix_now() + 100}), 401),
        (json!({"iss": "https://issuer.test/"}), 401),
        (json!({"iss": null}), 401),
        (json!({"iss": ["https://issuer.test", 1]}), 401),
        (json!({"aud": "another"}), 401),
        (json!({"aud": null}), 401),
        (json!({"aud": ["app", 1]}), 401),
    ] {
        assert_eq!(status_with_token(&mut client, &sign(extra.clone())).await, expected, "{extra}");
    }
}

/// Repeats the request until it gets `status`. A single connection keeps all requests on the same thread.
async fn poll_until_status(client: &mut RawClient, token: &str, status: u16) {
    with_step_timeout("the expected status", async {
        let mut tick = tokio::time::interval(std::time::Duration::from_millis(20));
        while status_with_token(client, token).await != status {
            tick.tick().await;
        }
    })
    .await;
}

#[tokio::test]
async fn cached_token_is_rejected_after_expiry() {
    let key = JwtSigningKey::es256();
    let file = jwks_file(&[key.jwk("e")]);
    let backend = MockBackend::named("a").await;
    let sidecar = start_with_jwt(json!({"file": file.path()}), json!({"leeway": "0s"}), &backend).await;
    let mut client = sidecar.client().await;
    let token = key.token("e", &claims(json!({"exp": unix_now() + 2})));
    assert_eq!(status_with_token(&mut client, &token).await, 200);
    poll_until_status(&mut client, &token, 401).await;
}

#[tokio::test]
async fn updated_rules_apply_to_cached_tokens() {
    let key = JwtSigningKey::es256();
    let file = jwks_file(&[key.jwk("e")]);
    let backend = MockBackend::named("a").await;
    let allowing = |name: &str| (json!({"file": file.path()}), json!({"allow": [{"names": [name]}]}));
    let (jwks, extra) = allowing("spark");
    let mut sidecar = start_with_jwt(jwks, extra, &backend).await;
    let mut client = sidecar.client().await;
    let token = key.token("e", &claims(json!({})));
    for (name, status) in [("spark", 200), ("ci", 403), ("sp*", 200)] {
        let (jwks, extra) = allowing(name);
        sidecar.replace_config(jwt_settings(jwks, extra));
        poll_until_status(&mut client, &token, status).await;
    }
}

#[tokio::test]
async fn rejects_forged_tokens() {
    let rsa = JwtSigningKey::rs256();
    let ec = JwtSigningKey::es256();
    let ed = JwtSigningKey::eddsa();
    let other = JwtSigningKey::es256();
    let file = jwks_file(&[rsa.jwk("r"), ec.jwk("e")]);
    let backend = MockBackend::named("a").await;
    let sidecar =
        start_with_jwt(json!({"file": file.path()}), json!({"algorithms": ["RS256", "ES256"]}), &backend)
            .await;
    let mut client = sidecar.client().await;
    let claims = claims(json!({}));
    let valid = ec.token("e", &claims);
    let (head, rest) = valid.split_once('.').unwrap();
    let (body, signature) = rest.split_once('.').unwrap();
    let none = ec.token_with_header(&json!({"alg": "none", "kid": "e"}), &claims);
    let tokens = [
        ("untrusted signing key", other.token("e", &claims)),
        ("wrong key type", ed.token("e", &claims)),
        ("kid of another key", ec.token("r", &claims)),
        ("no signature", format!("{head}.{body}.")),
        ("alg none", none.clone()),
        ("alg none without signature", format!("{}.", none.rsplit_once('.').unwrap().0)),
        ("HS256 algorithm confusion", ec.token_with_header(&json!({"alg": "HS256", "kid": "e"}), &claims)),
        (
            "algorithm does not match the key",
            ec.token_with_header(&json!({"alg": "RS256", "kid": "r"}), &claims),
        ),
        (
            "unsupported crit header",
            ec.token_with_header(&json!({"alg": "ES256", "kid": "e", "crit": ["b64"]}), &claims),
        ),
        ("embedded jwk", other.token_with_header(&json!({"alg": "ES256", "jwk": other.jwk("e")}), &claims)),
        ("tampered payload", format!("{head}.{}.{signature}", head)),
        ("empty token", String::new()),
        ("oversized token", "a".repeat(20_000)),
    ];
    for (case, token) in &tokens {
        assert_eq!(status_with_token(&mut client, token).await, 401, "{case}");
    }
    for headers in [
        String::new(),
        format!("Authorization: {valid}\r\n"),
        format!("Authorization: Basic {valid}\r\n"),
        format!("X-Token: {valid}\r\n"),
        format!("Authorization: Bearer {valid}\r\nAuthorization: Bearer {valid}\r\n"),
    ] {
        assert_eq!(status_with_headers(&mut client, &headers).await, 401, "{headers}");
    }
    assert_eq!(backend.requests().len(), 0);
    assert_eq!(status_with_token(&mut client, &valid).await, 200);
    let log = sidecar.output.wait_for_lines(tokens.len() + 6).await.join("\n");
    assert!(!log.contains(head) && !log.contains(signature), "{log}");
}

#[tokio::test]
async fn www_authenticate_explains_rejection() {
    let key = JwtSigningKey::es256();
    let file = jwks_file(&[key.jwk("e")]);
    let backend = MockBackend::named("a").await;
    let allow = json!([{"claims": [{"claim": "scope", "values": ["write"]}]}]);
    let sidecar = start_with_jwt(json!({"file": file.path()}), json!({"allow": allow}), &backend).await;
    let mut client = sidecar.client().await;
    let anonymous = client.get("/").await;
    assert_eq!(anonymous.status(), 401);
    assert_eq!(anonymous.header("www-authenticate"), Some("Bearer realm=\"sidecar\""));
    let mut send = async |token: String| {
        client.send(format!("GET / HTTP/1.1\r\nHost: a\r\nAuthorization: bearer {token}\r\n\r\n")).await;
        client.receive().await.unwrap()
    };
    let expired = send(key.token("e", &claims(json!({"exp": unix_now() - 999})))).await;
    let expected =
        "Bearer realm=\"sidecar\", error=\"invalid_token\", error_description=\"token has expired\"";
    assert_eq!((expired.status(), expired.header("www-authenticate")), (401, Some(expected)));
    let reader = send(key.token("e", &claims(json!({"scope": "read"})))).await;
    let expected = "Bearer realm=\"sidecar\", error=\"insufficient_scope\"";
    assert_eq!((reader.status(), reader.header("www-authenticate")), (403, Some(expected)));
    let writer = send(key.token("e", &claims(json!({"scope": "read write"})))).await;
    assert_eq!(writer.status(), 200);
}

#[tokio::test]
async fn allow_rules_match_names_and_claims() {
    let key = JwtSigningKey::eddsa();
    let file = jwks_file(&[key.jwk("d")]);
    let backend = MockBackend::named("a").await;
    let allow = json!([
        {"names": ["spark", "job-*"], "claims": [{"claim": "realm.roles", "values": ["data", "all-*"]}]},
        {"claims": [{"claim": "admin", "values": ["true"]}, {"claim": "level", "values": ["3"]}]},
    ]);
    let sidecar = start_with_jwt(json!({"file": file.path()}), json!({"allow": allow}), &backend).await;
    let mut client = sidecar.client().await;
    for (extra, expected) in [
        (json!({"realm": {"roles": ["x", "data"]}}), 200),
        (json!({"realm": {"roles": "all-things"}, "sub": "job-7"}), 200),
        (json!({"realm": {"roles": ["data"]}, "sub": "ci"}), 403),
        (json!({"realm": {"roles": ["database"]}}), 403),
        (json!({}), 403),
        (json!({"sub": "ci", "admin": true, "level": 3}), 200),
        (json!({"sub": "ci", "admin": true}), 403),
        (json!({"sub": "ci", "admin": false, "level": 3}), 403),
    ] {
        let token = key.token("d", &claims(extra.clone()));
        for attempt in ["first", "second"] {
            assert_eq!(status_with_token(&mut client, &token).await, expected, "{extra}, {attempt} attempt");
        }
    }
}

#[tokio::test]
async fn claim_headers_replace_client_headers() {
    let key = JwtSigningKey::es256();
    let file = jwks_file(&[key.jwk("e")]);
    let backend = MockBackend::named("a").await;
    let headers = json!([
        {"claim": "sub", "header": "X-User"}, {"claim": "groups", "header": "X-Groups"}, {"claim": "bad", "header": "X-Bad"},
    ]);
    let extra = json!({"claimHeaders": headers, "forward": false});
    let sidecar = start_with_jwt(json!({"file": file.path()}), extra, &backend).await;
    let mut client = sidecar.client().await;
    let token = key.token("e", &claims(json!({"groups": ["a", "b"], "bad": "x\r\nX-User: root"})));
    let forged = "x-user: root\r\nX-GROUPS: admin\r\nX-Bad: y\r\nX-Other: z\r\n";
    for _ in 0..2 {
        assert_eq!(
            status_with_headers(&mut client, &format!("{forged}Authorization: Bearer {token}\r\n")).await,
            200
        );
    }
    for request in backend.requests() {
        let escaped = "x-bad: x%0D%0AX-User: root";
        assert_eq!(request.headers, ["host: a", "x-other: z", "x-user: spark", "x-groups: a,b", escaped]);
    }
}

#[tokio::test]
async fn forwards_groups_of_large_token() {
    let key = JwtSigningKey::es256();
    let file = jwks_file(&[key.jwk("e")]);
    let backend = MockBackend::named("a").await;
    let extra = json!({"claimHeaders": [{"claim": "groups", "header": "X-Groups"}]});
    let sidecar = start_with_jwt(json!({"file": file.path()}), extra, &backend).await;
    let groups: Vec<_> = (0..400).map(|number| format!("{number:036}")).collect();
    let token = key.token("e", &claims(json!({ "groups": groups })));
    assert_eq!(status_with_token(&mut sidecar.client().await, &token).await, 200);
    assert_eq!(backend.requests()[0].header("x-groups"), Some(&*groups.join(",")));
}
