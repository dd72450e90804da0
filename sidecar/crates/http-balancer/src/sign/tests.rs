use crds::config::AwsKeyFiles;
use proptest::prelude::*;

use super::*;

fn signer(service: &str) -> (Sigv4Signer, tempfile::TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        Some(path.to_str().unwrap().to_owned())
    };
    let keys = AwsKeyFiles { access_key_file: file("a", "key"), secret_key_file: file("b", "secret") };
    let settings = AwsSigv4 { service: service.to_owned(), ..AwsSigv4::new("eu-central-1", keys) };
    (Sigv4Signer::new("test".to_owned(), &settings, &SigningServices::default()).unwrap(), directory)
}

fn request(text: &str) -> RequestHead {
    let mut request = RequestHead::default();
    request.parse(text.as_bytes()).unwrap().unwrap();
    request
}

#[tokio::test]
async fn replaces_client_signature_and_covers_amz_headers() {
    let (signer, _directory) = signer("s3");
    let request = request(
        "PUT /bucket/a(b)?x=1 HTTP/1.1\r\nHost: localhost:9000\r\nAuthorization: AWS4-HMAC-SHA256 Credential=test/a, \
             SignedHeaders=host;x-amz-date, Signature=b\r\nX-Amz-Date: old\r\nX-Amz-Acl: private\r\nContent-Length: 3\r\n\r\n",
    );
    let edits = RequestEdits { host: Some("s3.example.com"), ..RequestEdits::default() };
    let keys = signer.credentials(&Caller::Anonymous).await.unwrap();
    let lines =
        signer.sign(&keys, "eu-central-1", &request, &edits, UNSIGNED_PAYLOAD, &Caller::Anonymous).lines;
    let mut written = Vec::new();
    request.write(&mut written, RequestEdits { signature_lines: Some(&lines), ..edits });
    let written = String::from_utf8(written).unwrap();
    assert_eq!(written.matches("uthorization: ").count(), 1, "{written}");
    for part in [
        "PUT /bucket/a(b)?x=1 HTTP/1.1\r\nHost: s3.example.com\r\n",
        "X-Amz-Acl: private\r\n",
        "SignedHeaders=host;x-amz-acl;x-amz-content-sha256;x-amz-date",
        "x-amz-content-sha256: UNSIGNED-PAYLOAD\r\n",
    ] {
        assert!(written.contains(part), "{part} in {written}");
    }
    assert!(!written.contains("X-Amz-Date: old"), "{written}");
}

#[tokio::test]
async fn hashes_body_only_when_required() {
    let put = |lines: &str| request(&format!("PUT /a HTTP/1.1\r\nHost: a\r\n{lines}\r\n"));
    let precomputed = |text: &str| Ok(PayloadHash::Precomputed(text.to_owned().into()));
    let (s3, _files) = signer("s3");
    let (search, _search_files) = signer("es");
    let body = "Content-Length: 3\r\n";
    assert_eq!(s3.payload_hash(&put(body), &Caller::Anonymous, true), precomputed(UNSIGNED_PAYLOAD));
    assert_eq!(s3.payload_hash(&put(body), &Caller::Anonymous, false), Ok(PayloadHash::FromBody));
    assert_eq!(search.payload_hash(&put(body), &Caller::Anonymous, true), Ok(PayloadHash::FromBody));
    assert_eq!(search.payload_hash(&put(""), &Caller::Anonymous, true), precomputed(&sha256_hex(b"")));
    for (declared, expected) in [
        ("STREAMING-UNSIGNED-PAYLOAD-TRAILER", precomputed("STREAMING-UNSIGNED-PAYLOAD-TRAILER")),
        ("abc", precomputed("abc")),
        (SIGNED_CHUNKS[0], precomputed(SIGNED_CHUNKS[0])),
        ("STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD", Err(BadRequest::ChunkSignedBody)),
    ] {
        let lines = format!("{body}X-Amz-Content-Sha256: {declared}\r\n");
        assert_eq!(s3.payload_hash(&put(&lines), &Caller::Anonymous, false), expected, "{declared}");
    }
}

#[tokio::test]
async fn corrects_clock_skew_from_date_header() {
    let (signer, _directory) = signer("s3");
    let respond = |ahead: u64| {
        let date = httpdate::fmt_http_date(SystemTime::now() + Duration::from_secs(ahead));
        let mut response = ResponseHead::default();
        let text = format!("HTTP/1.1 403 Forbidden\r\nDate: {date}\r\nContent-Length: 0\r\n\r\n");
        response.parse(text.as_bytes(), &request("GET / HTTP/1.1\r\nHost: a\r\n\r\n")).unwrap().unwrap();
        response
    };
    let ahead = || signer.service_time().duration_since(Timestamp::now()).as_secs();
    signer.update_clock_skew(&respond(3600));
    assert!((3598..=3600).contains(&ahead()), "{}", ahead());
    signer.update_clock_skew(&respond(3));
    assert_eq!(ahead(), 0);
}

#[tokio::test]
async fn each_site_uses_own_credentials() {
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, name).unwrap();
        Some(path.to_str().unwrap().to_owned())
    };
    let signers = |credentials: [&str; 2], previous: Option<&SiteSigners>| {
        let sites = ["near", "far"].into_iter().zip(credentials).map(|(name, key)| {
            let credentials = AwsKeyFiles { access_key_file: file(key), secret_key_file: file("secret") };
            let aws_sigv4 = Some(AwsSigv4::new("eu-central-1", credentials));
            crds::config::Site { aws_sigv4, ..crds::config::Site::new(name, Vec::new()) }
        });
        SiteSigners::new(
            &HttpListener::new("web", 80, sites.collect()),
            &SigningServices::default(),
            previous,
        )
        .unwrap()
    };
    let first = signers(["a", "b"], None);
    let second = signers(["a", "c"], Some(&first));
    for (signers, site, expected) in
        [(&first, "near", "a"), (&first, "far", "b"), (&second, "near", "a"), (&second, "far", "c")]
    {
        let credentials = signers.for_site(site).unwrap().credentials(&Caller::Anonymous).await.unwrap();
        assert_eq!(credentials.access_key_id(), expected, "{site}");
    }
    assert!(first.for_site("other").is_none());
}

proptest! {
    /// No client input may panic the worker thread.
    #[test]
    fn signing_arbitrary_requests_never_panics(
        target in "[/?*a%+#\\[\"{}<>=&;:@!~^|`-]{1,30}",
        host in "[a.:%\\[\\]_!$&'()*+;=~-]{0,12}",
        value in proptest::collection::vec(any::<u8>(), 0..12),
        service in "s3|es",
    ) {
        let value: Vec<u8> = value.into_iter().filter(|byte| !b"\r\n\0".contains(byte)).collect();
        let head = [format!("GET /{target} HTTP/1.1\r\nHost: {host}\r\nX-Amz-A: ").as_bytes(), &value, b"\r\n\r\n"].concat();
        let mut request = RequestHead::default();
        if !matches!(request.parse(&head), Ok(Some(_))) {
            return Ok(());
        }
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let _context = runtime.enter();
        let (signer, _directory) = signer(&service);
        let keys = Arc::new(Credentials::new("key", "secret", Some("token".to_owned()), None, "test"));
        let edits = RequestEdits::default();
        let lines = signer.sign(&keys, "a", &request, &edits, UNSIGNED_PAYLOAD, &Caller::Anonymous).lines;
        let mut written = Vec::new();
        request.write(&mut written, RequestEdits { signature_lines: Some(&lines), ..edits });
        let mut reparsed = RequestHead::default();
        prop_assert_eq!(reparsed.parse(&written), Ok(Some(written.len())));
        prop_assert_eq!(reparsed.fields.get_all("authorization").count(), 1);
        let claim = claim::Claim::from_header(&reparsed).unwrap();
        prop_assert!(service == "es" || claim.verify(&keys, &signer.keys).is_some());
    }
}
