//! Fuzz targets for OIDC cookies, queries and secret files. Each panics if an invariant is violated.

#![allow(clippy::unwrap_used, reason = "fuzz targets report failures by panicking")]

use std::sync::LazyLock;

use sidecar_base::watched_file::FileContent;
use sidecar_core::fuzzing::assert_no_secret_leak;
use sidecar_http_types::message::RequestHead;

use super::{
    attempt::LoginAttempt,
    cipher::{CookieCipher, KeyContext},
    compression,
    cookies::{CookieJar, DEFAULT_COOKIE_NAME, strip_oidc_cookies},
    login::CallbackParams,
    redirect::sanitize_target,
    session::Session,
};

static CIPHER: LazyLock<CookieCipher> =
    LazyLock::new(|| CookieCipher::parse("secret", b"not the secret of the corpus").unwrap());

/// Checks that forged cookies never decrypt to a session or login attempt, and that no OIDC cookie reaches
/// the application.
pub fn login_cookies(bytes: &[u8]) {
    let head = [b"GET / HTTP/1.1\r\nHost: a\r\nCookie: ", bytes, b"\r\n\r\n"].concat();
    let mut request = RequestHead::default();
    if !matches!(request.parse(&head), Ok(Some(_))) {
        return;
    }
    let key_context = KeyContext::new("session", "https://issuer.test", "app");
    for secure in [false, true] {
        let jar = CookieJar::new(DEFAULT_COOKIE_NAME, None, secure);
        assert!(
            jar.read_session(&request).is_none_or(|value| CIPHER.decrypt(&key_context, &value).is_none())
        );
        assert!(jar.attempts(&request).all(|(_, value)| CIPHER.decrypt(&key_context, value).is_none()));
        let lines = jar.clear(&request);
        assert!(
            lines.is_empty()
                || lines.ends_with("\r\n") && lines.lines().all(|line| line.starts_with("Set-Cookie: "))
        );
    }
    if let Some(cookies) = strip_oidc_cookies(DEFAULT_COOKIE_NAME, &request) {
        let line = [b"GET / HTTP/1.1\r\nHost: a\r\nCookie: ", &cookies[..], b"\r\n\r\n"].concat();
        let mut forwarded = RequestHead::default();
        if matches!(forwarded.parse(&line), Ok(Some(length)) if length == line.len()) {
            assert_eq!(strip_oidc_cookies(DEFAULT_COOKIE_NAME, &forwarded), None);
        }
    }
}

/// Checks that a session survives a serialization round trip, and that an empty `state` matches no real
/// attempt.
pub fn login_session(bytes: &[u8]) {
    if let Some(session) = compression::decode(bytes) {
        assert_eq!(Session::parse(&serde_json::to_vec(&session).unwrap()), Some(session));
    }
    if let Ok(attempt) = serde_json::from_slice::<LoginAttempt>(bytes) {
        assert!(!attempt.accepts_callback("", attempt.begun, 0) || attempt.state.is_empty());
    }
}

/// Checks that callback parameters cannot cause an open redirect.
pub fn login_query(bytes: &[u8]) {
    let params = CallbackParams::parse(bytes);
    for text in [&params.state, &params.code, &String::from_utf8_lossy(bytes).into_owned()] {
        if let Some(target) = sanitize_target(text, &[]) {
            assert!(
                target.starts_with('/') && !target.starts_with("//") && !target.contains('\\'),
                "{target}"
            );
            assert!(target.bytes().all(|byte| byte.is_ascii_graphic()), "{target}");
        }
    }
}

/// Checks that a cookie secret file either yields a working cipher or fails without leaking its contents.
pub fn cookie_secrets(bytes: &[u8]) {
    let key_context = KeyContext::new("session", "a", "b");
    match CookieCipher::parse("file", bytes) {
        Ok(cipher) => {
            let encrypted = cipher.encrypt(&key_context, bytes).unwrap();
            assert_eq!(cipher.decrypt(&key_context, encrypted.as_bytes()).as_deref(), Some(bytes));
        }
        Err(error) => assert_no_secret_leak(&error, bytes),
    }
}
