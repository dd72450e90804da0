//! Tests of rejected certificate requests.

use super::*;

#[tokio::test]
async fn bad_requests_are_explained_and_counted() {
    let endpoint = TestIssuer::new();
    let valid = csr(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
    let weak = include_str!("rsa-1024.csr").to_owned();
    let large = format!("{valid}{}", " ".repeat(16 << 10));
    for (token, body, status, text, cause) in [
        ("Basic web/web/u-1", &valid, 401, "no token", "Token"),
        ("Bearer ", &valid, 401, "no token", "Token"),
        ("Bearer another-audience", &valid, 401, "token audiences", "Token"),
        ("Bearer web/web/u-1", &"{}".to_owned(), 400, "PKCS #10 in PEM", "Request"),
        ("Bearer web/web/u-1", &weak, 400, "too weak", "Request"),
        ("Bearer web/web/u-1", &large, 413, "larger than 16 KiB", "Request"),
        ("Bearer web/bare/u-1", &valid, 403, "shop/bare was not injected by any policy", "Pod"),
        ("Bearer web/gone/u-1", &valid, 403, "shop/gone no longer exists", "Pod"),
        ("Bearer web/web/u-0", &valid, 403, "shop/web no longer exists", "Pod"),
        ("Bearer web/new/u-0", &valid, 403, "shop/new no longer exists", "Pod"),
    ] {
        let counter = format!("sidecar_operator_identity_refusals_total{{cause=\"{cause}\"}} ");
        let count = || {
            let metrics = endpoint.metrics();
            let line = metrics.lines().find_map(|line| line.strip_prefix(&counter)).unwrap().to_owned();
            line.parse::<u32>().unwrap()
        };
        let before = count();
        let (code, retry, response) = endpoint.post(token, body.clone()).await;
        assert_eq!((code.as_u16(), retry), (status, None), "{token}: {response}");
        assert!(response.contains(text) && response.lines().count() == 1, "{token}: {response}");
        assert_eq!(count(), before + 1, "{token}");
    }
}

#[tokio::test(start_paused = true)]
async fn timeout_on_unresponsive_api_server() {
    let endpoint = TestIssuer::new();
    let csr = csr(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
    let started = tokio::time::Instant::now();
    let requests = (0..100).map(|_| endpoint.post("Bearer silence", csr.clone()));
    let responses = futures::future::join_all(requests).await;
    assert!(started.elapsed() <= Duration::from_secs(15));
    let count = |status: u16| responses.iter().filter(|(code, ..)| code.as_u16() == status).count();
    assert!(count(503) >= 64 && count(429) >= 1 && count(503) + count(429) == 100);
    assert!(responses.iter().all(|(_, retry, _)| retry.as_deref() == Some("5")));
    let (status, ..) = endpoint.post("Bearer web/web/u-1", csr).await;
    assert_eq!(status, StatusCode::OK, "later requests succeed");
}

#[tokio::test(start_paused = true)]
async fn timeout_on_stalled_request_body() {
    let endpoint = TestIssuer::new();
    let body = Body::from_stream(futures::stream::pending::<Result<bytes::Bytes, Infallible>>());
    let (status, _, text) = endpoint.post("Bearer web/web/u-1", body).await;
    assert_eq!(status, StatusCode::BAD_REQUEST, "{text}");
}
