//! HTTP Basic authentication.

use std::fs;

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use serde_json::json;

use crate::support::{MockBackend, RawClient, TestSidecar, TestSite};

async fn get_with_basic_auth(client: &mut RawClient, user_pass: &str) -> u16 {
    let credentials = BASE64.encode(user_pass);
    let headers = format!("X-Forwarded-User: root\r\nAuthorization: Basic {credentials}\r\n");
    client.send(format!("GET / HTTP/1.1\r\nHost: a\r\n{headers}\r\n")).await;
    client.receive().await.unwrap().status()
}

#[tokio::test]
async fn basic_auth_follows_password_file() {
    let hash = |password: &str| bcrypt::hash(password, 4).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap().into_temp_path();
    fs::write(&file, format!("ada:{}\nbob:{}\n", hash("secret-of-ada"), hash("secret-of-bob"))).unwrap();
    let backend = MockBackend::named("a").await;
    let config = json!({"authentication": {"basic": {"file": file.to_str()}, "allow": [{"names": ["ada"]}]}, "accessLog": {}});
    let sidecar = TestSidecar::with_config(config, vec![TestSite::new("primary", &[backend.address])]);
    sidecar.wait_ready().await;
    let mut client = sidecar.client().await;
    let anonymous = client.get("/").await;
    assert_eq!(anonymous.status(), 401);
    assert_eq!(anonymous.header("www-authenticate"), Some("Basic realm=\"sidecar\", charset=\"UTF-8\""));
    for (user_pass, status) in [
        ("ada:secret-of-ada", 200),
        ("ada:secret-of-ada", 200),
        ("ada:secret-of-bob", 401),
        ("ada:secret-of-bob", 401),
        ("bob:secret-of-bob", 403),
        ("eve:secret-of-ada", 401),
        ("ada:", 401),
        ("", 401),
    ] {
        assert_eq!(get_with_basic_auth(&mut client, user_pass).await, status, "{user_pass}");
    }
    fs::write(&file, format!("ada:{}\n", hash("another"))).unwrap();
    // The file is reloaded only after it has stayed unchanged between two polls.
    for _ in 0..2 {
        sidecar.keyring.passwords.refresh();
    }
    assert_eq!(get_with_basic_auth(&mut client, "ada:secret-of-ada").await, 401, "on the same connection");
    assert_eq!(get_with_basic_auth(&mut client, "ada:another").await, 200);
    let users: Vec<_> = backend.requests().iter().map(|request| request.headers[2..].join("")).collect();
    assert_eq!(users, ["x-forwarded-user: ada"; 3]);
    assert!(!sidecar.output.wait_for_lines(10).await.join("\n").contains("secret-of"));
}

#[tokio::test]
async fn public_path_forwards_authenticated_user() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), format!("ada:{}\n", bcrypt::hash("secret-of-ada", 4).unwrap())).unwrap();
    let backend = MockBackend::named("a").await;
    let public = json!([{"path": {"value": "/"}}]);
    let config = json!({"authentication": {"basic": {"file": file.path()}, "public": public}});
    let sidecar = TestSidecar::with_config(config, vec![TestSite::new("primary", &[backend.address])]);
    sidecar.wait_ready().await;
    let mut client = sidecar.client().await;
    for user_pass in ["ada:secret-of-ada", "ada:wrong", "ada:secret-of-ada"] {
        assert_eq!(get_with_basic_auth(&mut client, user_pass).await, 200, "{user_pass}");
    }
    let requests = backend.requests();
    let users: Vec<_> = requests.iter().map(|request| request.header("x-forwarded-user")).collect();
    assert_eq!(users, [Some("ada"), None, Some("ada")]);
}
