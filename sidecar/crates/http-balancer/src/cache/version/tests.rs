use super::*;
use crate::cache::compose;

const SIGNED: &str = "Authorization: AWS4-HMAC-SHA256 Credential=a, SignedHeaders=host, Signature=b\r\n";
const OBJECT_HEADERS: &str = "ETag: \"a\"\r\nLast-Modified: Sun, 06 Nov 1994 08:00:00 GMT\r\nDate: Sun, 06 Nov 1994 09:00:00 GMT\r\nx-amz-request-id: 1\r\n";

fn settings() -> CacheSettings {
    serde_json::from_value(
        serde_json::json!({"endpoint": "http://a", "bucket": "abc", "minSize": 10, "maxSize": 100}),
    )
    .unwrap()
}

const NO_SALT: BackendsSalt = BackendsSalt(0);

fn policy(settings: &CacheSettings, is_public: bool) -> StoragePolicy<'_> {
    let lengths = settings.min_size.bytes()..=settings.max_size.bytes();
    StoragePolicy { settings, lengths, stores_weak_versions: false, is_public, salt: NO_SALT }
}

fn parse_heads(request: &str, status: &str, lines: &str) -> (RequestHead, ResponseHead) {
    let mut request_head = RequestHead::default();
    let mut response = ResponseHead::default();
    request_head.parse(format!("GET / HTTP/1.1\r\nHost: a\r\n{request}\r\n").as_bytes()).unwrap().unwrap();
    response.parse(format!("HTTP/1.1 {status} X\r\n{lines}\r\n").as_bytes(), &request_head).unwrap().unwrap();
    (request_head, response)
}

fn now() -> SystemTime {
    parse_date(b"Sun, 06 Nov 1994 09:00:00 GMT").unwrap()
}

fn cacheable_version(request: &str, lines: &str) -> Option<VersionMetadata> {
    let (request, response) = parse_heads(request, "200", lines);
    VersionMetadata::from_cacheable_response(&request, &response, &policy(&settings(), false), now())
        .ok()
        .map(|(version, _)| version)
}

#[test]
fn only_shareable_responses_are_cacheable() {
    let object = format!("{OBJECT_HEADERS}Content-Length: 10\r\n");
    assert!(cacheable_version(SIGNED, &object).is_some() && cacheable_version("", &object).is_some());
    assert!(
        cacheable_version("Authorization: Bearer a\r\n", &format!("{object}Cache-Control: public\r\n"))
            .is_some()
    );
    assert!(cacheable_version("Authorization: Bearer a\r\n", &object).is_none());
    assert!(cacheable_version("Cache-Control: no-store\r\n", &object).is_none());
    for extra_header in [
        "Cache-Control: private\r\n",
        "Cache-Control: max-age=5, No-Store\r\n",
        "Set-Cookie: a=b\r\n",
        "Vary: Origin, *\r\n",
        "Vary: Sidecar-Client-Id\r\n",
        "Content-Range: bytes 0-9/10\r\n",
        "x-amz-content-range: bytes 0-9/20\r\n",
        "x-amz-transfer-encoding: append-md5\r\n",
        "x-amz-server-side-encryption: aws:kms\r\n",
        "x-amz-server-side-encryption: aws:kms:dsse\r\n",
        "x-amz-server-side-encryption-customer-algorithm: AES256\r\n",
    ] {
        assert!(cacheable_version(SIGNED, &format!("{object}{extra_header}")).is_none(), "{extra_header}");
    }
    for other in [
        format!("{OBJECT_HEADERS}Content-Length: 9\r\n"),
        format!("{OBJECT_HEADERS}Content-Length: 101\r\n"),
        format!("{OBJECT_HEADERS}Transfer-Encoding: chunked\r\n"),
        object.replace("\"a\"", "W/\"a\""),
        object.replace("08:00:00", "08:59:59"),
    ] {
        assert!(cacheable_version(SIGNED, &other).is_none(), "{other}");
    }
}

#[test]
fn stored_entry_with_encoded_body_is_rejected() {
    for (line, is_valid) in [
        ("", true),
        ("x-amz-transfer-encoding: append-md5\r\n", false),
        ("X-Amz-Content-Range: bytes 0-9/20\r\n", false),
    ] {
        let head = format!("HTTP/1.1 200 OK\r\n{OBJECT_HEADERS}{line}Content-Length: 26\r\n\r\n");
        let stored = [&[0; STORED_HEAD_PREFIX_LEN], head.as_bytes()].concat();
        let version = VersionMetadata::decode_head(&stored, 26, &mut ResponseHead::default());
        assert_eq!(version.is_some(), is_valid, "{line}");
    }
}

#[test]
fn query_signature_cannot_publish_authenticated_response() {
    let (_, response) = parse_heads("", "200", &format!("{OBJECT_HEADERS}Content-Length: 10\r\n"));
    let mut request = RequestHead::default();
    let text = b"GET /?AWSAccessKeyId=a HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer b\r\n\r\n";
    request.parse(text).unwrap().unwrap();
    let is_cacheable = |public| {
        VersionMetadata::from_cacheable_response(&request, &response, &policy(&settings(), public), now())
            .is_ok()
    };
    assert_eq!([is_cacheable(false), is_cacheable(true)], [true, false]);
}

#[test]
fn partial_response_keeps_range_without_checksums() {
    let cacheable_range = |range: &str| {
        let lines = format!("{OBJECT_HEADERS}Content-Length: 10\r\nContent-Range: bytes {range}\r\n");
        let (request, response) =
            parse_heads("x-amz-checksum-mode: ENABLED\r\nRange: bytes=0-9\r\n", "206", &lines);
        let cacheable =
            VersionMetadata::from_cacheable_response(&request, &response, &policy(&settings(), false), now());
        cacheable.ok().map(|(version, range)| (version.has_checksums, version.size, range))
    };
    assert_eq!(cacheable_range("0-9/10"), Some((false, 10, 0..10)));
    assert_eq!(cacheable_range("1-10/200"), Some((false, 200, 1..11)));
    for invalid in ["0-9/*", "0-8/9", "0-8/20"] {
        assert_eq!(cacheable_range(invalid), None, "{invalid}");
    }
}

#[test]
fn versions_have_distinct_ids() {
    let object = format!("{OBJECT_HEADERS}Content-Length: 10\r\nx-amz-version-id: 1\r\n");
    let id = |lines: &str| cacheable_version("", lines).unwrap().store_version_id();
    assert_eq!(id(&object), id(&format!("{object}Cache-Control: max-age=5\r\n")));
    for other in [
        object.replace("\"a\"", "\"b\""),
        object.replace("08:00:00", "08:00:01"),
        object.replace("Length: 10", "Length: 11"),
        object.replace("version-id: 1", "version-id: 2"),
        object.replace("x-amz-version-id: 1\r\n", ""),
    ] {
        assert_ne!(id(&object), id(&other), "{other}");
    }
}

#[test]
fn revalidation_requires_matching_validators() {
    let version =
        cacheable_version(SIGNED, &format!("{OBJECT_HEADERS}x-amz-version-id: 1\r\nContent-Length: 10\r\n"))
            .unwrap();
    let changed = "Last-Modified: Sun, 06 Nov 1994 08:00:00 GMT\r\n";
    for (lines, expected) in [
        (format!("ETag: \"a\"\r\n{changed}"), true),
        (changed.to_owned(), true),
        (format!("ETag: \"a\"\r\n{changed}x-amz-version-id: 1\r\n"), true),
        (format!("ETag: \"a\"\r\n{changed}x-amz-version-id: 2\r\n"), false),
        (format!("ETag: \"b\"\r\n{changed}"), false),
        ("ETag: \"a\"\r\n".to_owned(), true),
        (String::new(), true),
        ("ETag: \"a\"\r\nLast-Modified: Sun, 06 Nov 1994 08:00:01 GMT\r\n".to_owned(), false),
    ] {
        assert_eq!(version.is_confirmed_by(&parse_heads("", "304", &lines).1), expected, "{lines}");
    }
}

#[test]
fn revalidation_refreshes_freshness() {
    let lines = format!("{OBJECT_HEADERS}Content-Length: 10\r\nCache-Control: max-age=60\r\n");
    let version = cacheable_version("", &lines).unwrap();
    let request = parse_heads("", "200", &lines).0;
    let later = now() + Duration::from_secs(100);
    for (update, seconds) in [
        ("", Some(60)),
        ("Age: 20\r\n", Some(40)),
        ("Cache-Control: max-age=5\r\n", Some(5)),
        ("Cache-Control: no-cache\r\n", None),
        ("Cache-Control: private, max-age=5\r\n", None),
        ("Cache-Control: no-store, max-age=5\r\n", None),
        ("Vary: *\r\n", None),
    ] {
        let mut head = ResponseHead::default();
        let stored = parse_heads("", "200", &lines).1;
        let update_head = parse_heads("", "304", update).1;
        let text = compose::refresh_stored_head(&stored, &update_head, &request);
        head.parse(&text, &request).unwrap().unwrap();
        let refreshed = version.clone().refreshed(
            &request,
            &head.fields,
            NO_SALT,
            initial_age(&update_head.fields, later),
            later,
        );
        let is_servable = |after: u64| {
            refreshed.age_if_servable(&request, NO_SALT, later + Duration::from_secs(after), false).is_some()
        };
        assert_eq!(is_servable(0), seconds.is_some(), "{update}");
        assert!(seconds.is_none_or(|seconds| is_servable(seconds - 1) && !is_servable(seconds)), "{update}");
    }
}

#[test]
fn if_match_must_name_this_version() {
    let version = cacheable_version(SIGNED, &format!("{OBJECT_HEADERS}Content-Length: 10\r\n")).unwrap();
    for (lines, expected) in [
        ("", true),
        ("If-Match: \"a\"\r\n", true),
        ("If-Match: a\r\n", true),
        ("If-Match: \"b\"\r\n", false),
        ("If-Match: b\r\n", false),
        // Lists and wildcards are left to the origin.
        ("If-Match: \"a\", \"b\"\r\n", false),
        ("If-Match: *\r\n", false),
    ] {
        assert_eq!(
            version.satisfies(&parse_heads(lines, "200", "").0, RequestedRange::Full),
            expected,
            "{lines}"
        );
    }
}

#[test]
fn servable_while_fresh_and_vary_matches() {
    let lines = format!(
        "{OBJECT_HEADERS}Content-Length: 10\r\nCache-Control: max-age=60\r\nAge: 20\r\nVary: Accept, Origin\r\n"
    );
    let version = cacheable_version("Origin: b\r\n", &lines).unwrap();
    let servable_age = |request: &str, seconds: u64, allow_stale: bool| {
        let (request, _) = parse_heads(request, "200", &lines);
        let age =
            version.age_if_servable(&request, NO_SALT, now() + Duration::from_secs(seconds), allow_stale);
        age.map(|age| age.as_secs())
    };
    assert_eq!(servable_age("Origin: b\r\n", 39, false), Some(59));
    assert_eq!(servable_age("Origin: b\r\n", 40, false), None);
    assert_eq!(servable_age("Origin: b\r\n", 40, true), Some(60));
    assert_eq!(servable_age("", 0, false), None);
    assert_eq!(servable_age("Origin: b\r\nAccept: b\r\n", 0, true), None);
    assert_eq!(servable_age("Origin: b\r\nCache-Control: max-age=19\r\n", 0, false), None);
    assert_eq!(servable_age("Origin: b\r\nPragma: no-cache\r\n", 0, false), None);
    let strict = cacheable_version("", &lines.replace("max-age=60", "max-age=60, must-revalidate")).unwrap();
    let (request, _) = parse_heads("", "200", &lines);
    assert_eq!(strict.age_if_servable(&request, NO_SALT, now() + Duration::from_secs(40), true), None);
    assert_eq!(
        cacheable_version("", &format!("{OBJECT_HEADERS}Content-Length: 10\r\n")).unwrap().age_if_servable(
            &request,
            NO_SALT,
            now(),
            true
        ),
        None
    );
}

#[test]
fn implicitly_varies_on_origin_header() {
    let object = format!("{OBJECT_HEADERS}Content-Length: 10\r\nCache-Control: max-age=60\r\n");
    let is_servable = |first: &str, lines: &str, next: &str| {
        let version = cacheable_version(first, &format!("{object}{lines}")).unwrap();
        version.age_if_servable(&parse_heads(next, "200", &object).0, NO_SALT, now(), false).is_some()
    };
    let a = "Origin: http://a\r\n";
    let b = "Origin: http://b\r\n";
    assert!(is_servable("", "", "") && is_servable(a, "", a));
    assert!(!is_servable("", "", a) && !is_servable(a, "", b) && !is_servable(a, "", ""));
    assert!(
        is_servable("", "Access-Control-Allow-Origin: *\r\n", a),
        "a wildcard response is valid for every origin"
    );
}

#[test]
fn initial_age_survives_storage() {
    let lines = format!("{OBJECT_HEADERS}Content-Length: 10\r\nCache-Control: max-age=60\r\n");
    let version = cacheable_version("", &format!("{lines}Age: 50\r\n")).unwrap();
    let stored = version.encode_head(format!("HTTP/1.1 200 X\r\n{lines}\r\n").as_bytes(), now());
    let decoded = VersionMetadata::decode_head(&stored, 10, &mut ResponseHead::default()).unwrap();
    let age = |seconds| {
        decoded.age_if_servable(&RequestHead::default(), NO_SALT, now() + Duration::from_secs(seconds), false)
    };
    assert_eq!((age(9), age(10)), (Some(Duration::from_secs(59)), None));
}

#[test]
fn stored_head_round_trips() {
    let lines =
        format!("{OBJECT_HEADERS}Content-Length: 10\r\nCache-Control: max-age=60\r\nVary: Origin\r\n");
    let version = cacheable_version("Origin: b\r\n", &lines).unwrap();
    let stored = version.encode_head(format!("HTTP/1.1 200 X\r\n{lines}\r\n").as_bytes(), now());
    let mut head = ResponseHead::default();
    assert_eq!(VersionMetadata::decode_head(&stored, 10, &mut head), Some(version));
    assert_eq!(head.fields.get("vary"), Some(&b"Origin"[..]));
    for (stored, size) in
        [(&stored[..], 11), (&stored[..stored.len() - 1], 10), (&stored[..20], 10), (&[], 10)]
    {
        assert_eq!(VersionMetadata::decode_head(stored, size, &mut head), None);
    }
}

#[test]
fn weak_responses_need_public_prefix_and_disk() {
    const FRESH: &str = "Cache-Control: max-age=60\r\n";
    let settings = settings();
    for (request, status, lines, expected) in [
        ("", "200", FRESH, true),
        ("", "200", "ETag: W/\"a\"\r\n", true),
        ("", "200", "Last-Modified: Sun, 06 Nov 1994 08:00:00 GMT\r\n", true),
        ("", "200", "Last-Modified: Sun, 06 Nov 1994 09:00:00 GMT\r\n", false),
        ("", "200", "", false),
        ("", "404", FRESH, true),
        ("", "404", "ETag: \"a\"\r\n", false),
        (SIGNED, "404", FRESH, false),
        ("", "403", FRESH, false),
        ("", "206", "Cache-Control: max-age=60\r\nContent-Range: bytes 0-9/20\r\n", false),
        ("", "599", "Cache-Control: max-age=60, must-understand\r\n", false),
    ] {
        let (request, response) = parse_heads(request, status, &format!("{lines}Content-Length: 10\r\n"));
        let is_cacheable = |stores_weak_versions, is_public| {
            let policy = StoragePolicy { stores_weak_versions, ..policy(&settings, is_public) };
            VersionMetadata::from_cacheable_response(&request, &response, &policy, now()).is_ok()
        };
        let actual = [is_cacheable(true, true), is_cacheable(true, false), is_cacheable(false, true)];
        assert_eq!(actual, [expected, false, false], "{status} {lines}");
    }
}
