//! JWKS tests: key sets that rotate, fail to load or never arrive.

use std::{
    fs,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Instant,
};

use serde_json::json;
use sidecar_base::watched_file::POLLS_UNTIL_BROKEN;

use crate::support::{
    MockBackend, TestSidecar,
    issuer::{JwtSigningKey, claims, jwks_document},
    tls::{SecretVolume, TestCa, TlsTerminator, server_config},
    wait_until, with_step_timeout,
};

use super::jwt::{jwks_file, start_with_jwt, status_with_headers, status_with_token, unix_now};

#[tokio::test]
async fn file_rotation_invalidates_old_keys() {
    let old = JwtSigningKey::es256();
    let new = JwtSigningKey::es256();
    let file = jwks_file(&[old.jwk("1")]).into_temp_path();
    let backend = MockBackend::named("a").await;
    let sidecar = start_with_jwt(json!({"file": file.to_str()}), json!({}), &backend).await;
    let mut client = sidecar.client().await;
    let first = old.token("1", &claims(json!({})));
    let second = new.token("2", &claims(json!({})));
    assert_eq!(
        (status_with_token(&mut client, &first).await, status_with_token(&mut client, &second).await),
        (200, 401)
    );
    for bad in ["", "{\"keys\": []}"] {
        fs::write(&file, bad).unwrap();
        (0..=POLLS_UNTIL_BROKEN).for_each(|_| sidecar.keyring.key_sets.refresh());
        assert_eq!(status_with_token(&mut client, &first).await, 401, "{bad:?} must revoke the last key");
    }
    fs::write(&file, jwks_document(&[new.jwk("2")])).unwrap();
    (0..2).for_each(|_| sidecar.keyring.key_sets.refresh());
    assert_eq!(
        (status_with_token(&mut client, &first).await, status_with_token(&mut client, &second).await),
        (401, 200)
    );
    let metric = |name: &str, labels: &str| {
        let source = file.display();
        sidecar.metric(&format!("sidecar_jwks_{name}{{source=\"{source}\"{labels}}}"))
    };
    let fetches = |result: &str| metric("fetches_total", &format!(",result=\"{result}\""));
    assert_eq!((fetches("good"), fetches("failed"), metric("keys", "")), (Some(2.0), Some(2.0), Some(1.0)));
    let age = unix_now() as f64 - metric("last_good_timestamp_seconds", "").unwrap();
    assert!((0.0..60.0).contains(&age), "{age}");
}

/// A mock JWKS endpoint with a configurable response.
struct JwksServer {
    server: MockBackend,
    response: Arc<Mutex<Option<Vec<u8>>>>,
    fetches: Arc<AtomicUsize>,
}

impl JwksServer {
    /// Starts the server. Requests hang until a response is set.
    async fn start() -> Self {
        let response = Arc::<Mutex<Option<Vec<u8>>>>::default();
        let fetches = Arc::<AtomicUsize>::default();
        let shared = Arc::clone(&response);
        let counted = Arc::clone(&fetches);
        let server = MockBackend::start(move |mut conn| {
            let shared = Arc::clone(&shared);
            let counted = Arc::clone(&counted);
            async move {
                conn.read_request().await;
                counted.fetch_add(1, Ordering::Relaxed);
                let response = shared.lock().unwrap().clone();
                match response {
                    Some(response) => conn.send(response).await,
                    None => std::future::pending().await,
                }
            }
        })
        .await;
        Self { server, response, fetches }
    }

    fn set_response(&self, body: &str) {
        let length = body.len();
        let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n{body}");
        *self.response.lock().unwrap() = Some(response.into_bytes());
    }

    fn url(&self) -> String {
        format!("http://{}/keys", self.server.address)
    }

    fn fetch_count(&self) -> usize {
        self.fetches.load(Ordering::Relaxed)
    }
}

async fn wait_for_status(sidecar: &TestSidecar, token: &str, status: u16) {
    with_step_timeout("the key set to load", async {
        let mut tick = tokio::time::interval(std::time::Duration::from_millis(20));
        while status_with_token(&mut sidecar.client().await, token).await != status {
            tick.tick().await;
        }
    })
    .await;
}

#[tokio::test]
async fn fetched_keys_survive_server_failure() {
    let old = JwtSigningKey::es256();
    let new = JwtSigningKey::es256();
    let keys = JwksServer::start().await;
    let backend = MockBackend::named("a").await;
    keys.set_response(&jwks_document(&[old.jwk("1")]));
    let sidecar = start_with_jwt(json!({"url": keys.url()}), json!({}), &backend).await;
    let first = old.token("1", &claims(json!({})));
    let second = new.token("2", &claims(json!({})));
    wait_for_status(&sidecar, &first, 200).await;
    let before = keys.fetch_count();
    keys.set_response(&"x".repeat(10 << 20));
    let mut client = sidecar.client().await;
    let started_at = Instant::now();
    for _ in 0..50 {
        assert_eq!(status_with_token(&mut client, &second).await, 401);
    }
    // A failed fetch is retried once per second.
    let max_fetches = before + 1 + started_at.elapsed().as_secs() as usize;
    assert!(keys.fetch_count() <= max_fetches, "unknown key IDs must not cause a fetch storm");
    drop(keys);
    assert_eq!(status_with_token(&mut client, &first).await, 200);
}

#[tokio::test]
async fn issuer_can_withdraw_its_last_key() {
    let key = JwtSigningKey::es256();
    let keys = JwksServer::start().await;
    let backend = MockBackend::named("a").await;
    keys.set_response(&jwks_document(&[key.jwk("1")]));
    let sidecar = start_with_jwt(json!({"url": keys.url()}), json!({}), &backend).await;
    let token = key.token("1", &claims(json!({})));
    wait_for_status(&sidecar, &token, 200).await;
    keys.set_response(&jwks_document(&[]));
    // An unknown key ID triggers the fetch.
    wait_for_status(&sidecar, &key.token("2", &claims(json!({}))), 401).await;
    wait_for_status(&sidecar, &token, 401).await;
    keys.set_response(&jwks_document(&[key.jwk("1")]));
    wait_for_status(&sidecar, &token, 200).await;
}

/// An issuer may start signing with a new key as soon as it publishes it.
#[tokio::test]
async fn unknown_key_waits_for_refetch() {
    for has_kid in [true, false] {
        let old = JwtSigningKey::es256();
        let new = JwtSigningKey::es256();
        let mut old_jwk = old.jwk("1");
        old_jwk.as_object_mut().unwrap().retain(|field, _| has_kid || field != "kid");
        let keys = JwksServer::start().await;
        let backend = MockBackend::named("a").await;
        keys.set_response(&jwks_document(&[old_jwk.clone()]));
        let sidecar = start_with_jwt(json!({"url": keys.url()}), json!({}), &backend).await;
        wait_for_status(&sidecar, &old.token("1", &claims(json!({}))), 200).await;
        keys.set_response(&jwks_document(&[old_jwk, new.jwk("2")]));
        let token = new.token("2", &claims(json!({})));
        assert_eq!(status_with_token(&mut sidecar.client().await, &token).await, 200, "{has_kid}");
    }
}

#[tokio::test]
async fn missing_keys_yield_503_not_401() {
    let key = JwtSigningKey::es256();
    let keys = JwksServer::start().await;
    let backend = MockBackend::named("a").await;
    let sidecar =
        start_with_jwt(json!({"url": format!("{}?key=secret", keys.url())}), json!({}), &backend).await;
    let token = key.token("1", &claims(json!({})));
    wait_until("the first fetch", || keys.fetch_count() > 0).await;
    let series = format!("sidecar_jwks_keys{{source=\"{}\"}}", keys.url());
    assert_eq!(
        sidecar.metric(&series),
        Some(0.0),
        "the source label must omit the query, which may hold a secret"
    );
    let mut client = sidecar.client().await;
    client.send(format!("GET / HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {token}\r\n\r\n")).await;
    let response = client.receive().await.unwrap();
    assert_eq!((response.status(), response.header("retry-after")), (503, Some("1")));
    assert_eq!(status_with_headers(&mut client, "").await, 401, "a request without a token needs no keys");
    for cause in ["NoKeys", "Unauthorized"] {
        let series = format!("sidecar_http_refused_total{{listener=\"test\",cause=\"{cause}\"}}");
        assert_eq!(sidecar.metric(&series), Some(1.0), "{cause}");
    }
    assert_eq!(backend.requests().len(), 0);
}

#[tokio::test]
async fn retry_fetch_after_oversized_response() {
    let key = JwtSigningKey::es256();
    let keys = JwksServer::start().await;
    let backend = MockBackend::named("a").await;
    keys.set_response(&"x".repeat(10 << 20));
    let sidecar = start_with_jwt(json!({"url": keys.url()}), json!({}), &backend).await;
    let token = key.token("1", &claims(json!({})));
    wait_until("the first fetch", || keys.fetch_count() > 0).await;
    assert_eq!(status_with_token(&mut sidecar.client().await, &token).await, 503);
    keys.set_response(&jwks_document(&[key.jwk("1")]));
    wait_for_status(&sidecar, &token, 200).await;
    for result in ["failed", "good"] {
        let series = format!("sidecar_jwks_fetches_total{{source=\"{}\",result=\"{result}\"}}", keys.url());
        assert!(sidecar.metric(&series).is_some_and(|count| count >= 1.0), "{result}");
    }
}

#[tokio::test]
async fn tls_fetch_requires_trusted_certificate() {
    let key = JwtSigningKey::es256();
    let keys = JwksServer::start().await;
    let backend = MockBackend::named("a").await;
    keys.set_response(&jwks_document(&[key.jwk("1")]));
    let trusted = TestCa::new();
    let untrusted = TestCa::named("another CA");
    let token = key.token("1", &claims(json!({})));
    for (ca, name, is_valid) in
        [(&trusted, "127.0.0.1", true), (&untrusted, "127.0.0.1", false), (&trusted, "issuer.test", false)]
    {
        let pair = ca.issue(&[name]);
        let fetches_before = keys.fetch_count();
        let server = TlsTerminator::start(server_config(&pair, None), keys.server.address).await;
        let volume = SecretVolume::from_cert(&pair, &trusted);
        let jwks = json!({"url": format!("https://{}/keys", server.address), "tls": volume.backend_tls()});
        let sidecar = start_with_jwt(jwks, json!({}), &backend).await;
        if is_valid {
            wait_for_status(&sidecar, &token, 200).await;
            assert_eq!(server.handshakes().len(), 1);
        } else {
            // A second attempt shows that the first one failed.
            wait_until("a second connection attempt", || server.connections() > 1).await;
            assert_eq!(status_with_token(&mut sidecar.client().await, &token).await, 503, "{name}");
            assert_eq!((server.handshakes().len(), keys.fetch_count()), (0, fetches_before), "{name}");
        }
    }
}
