use serde_json::{Value, json};

use super::*;

const MILLISECOND: Duration = Duration::from_millis(1);

fn policy(mut fields: Value) -> Option<Box<HedgePolicy>> {
    fields["name"] = json!("a");
    fields["port"] = json!(1);
    fields.as_object_mut().unwrap().entry("sites").or_insert(json!([]));
    HedgePolicy::new(&serde_json::from_value(fields).unwrap())
}

fn signing_site(service: &str) -> Value {
    json!([{"name": "a", "backends": [], "awsSigv4": {"region": "eu-west-1", "service": service}}])
}

fn request(line: &str, headers: &str) -> RequestHead {
    let host = if headers.contains("Host") { "" } else { "Host: store\r\n" };
    let mut request = RequestHead::default();
    request.parse(format!("{line} HTTP/1.1\r\n{host}{headers}\r\n").as_bytes()).unwrap().unwrap();
    request
}

#[test]
fn only_an_origin_is_hedged_by_default() {
    for (fields, expected) in [
        (json!({}), None),
        (json!({"hedging": {}}), Some(false)),
        (json!({"sites": signing_site("execute-api")}), None),
        (json!({"sites": signing_site("s3")}), Some(true)),
        (json!({"sites": signing_site("s3"), "hedging": {"enabled": false}}), None),
    ] {
        assert_eq!(policy(fields.clone()).map(|policy| policy.is_origin), expected, "{fields}");
    }
}

#[test]
fn admits_only_safe_requests() {
    let policy = policy(json!({"hedging": {"grpcMethods": ["a.B/Get", "a.C/*"]}})).unwrap();
    for (line, headers, expected) in [
        ("GET /", "", true),
        ("HEAD /a?prefix=b", "", true),
        ("PUT /a", "", false),
        ("DELETE /a", "", false),
        ("GET /a", "Content-Length: 1\r\n", false),
        ("GET /a", "Connection: upgrade\r\nUpgrade: websocket\r\n", false),
    ] {
        assert_eq!(policy.admit(&request(line, headers)).is_some(), expected, "{line} {headers}");
    }
    for (path, expected) in
        [("/a.B/Get", true), ("/a.B/GetAndDelete", false), ("/a.C/Any", true), ("/a.CD/Any", false)]
    {
        let mut call = request(&format!("POST {path}"), "Transfer-Encoding: chunked\r\n");
        call.is_grpc_call = true;
        assert_eq!(policy.admit(&call).is_some(), expected, "{path}");
    }
}

#[test]
fn listings_of_an_origin_are_not_hedged() {
    let policy = policy(json!({"sites": signing_site("s3")})).unwrap();
    let virtual_host = "Host: bucket.s3.eu-west-1.amazonaws.com\r\n";
    for (line, headers, expected) in [
        ("GET /bucket/key", "", true),
        ("GET /bucket/key?versionId=1&x-id=GetObject", "", true),
        ("GET /key", virtual_host, true),
        ("GET /key", "Range: bytes=0-1\r\n", true),
        ("GET /", virtual_host, false),
        ("GET /?list-type=2", virtual_host, false),
        ("GET /bucket", "", false),
        ("GET /bucket/", "", false),
        ("GET /bucket?versions", "", false),
        ("GET /bucket/key?uploadId=1", "", false),
    ] {
        assert_eq!(policy.admit(&request(line, headers)).is_some(), expected, "{line} {headers}");
    }
}

#[test]
fn delay_is_learned_for_each_size() {
    let policy = policy(json!({"hedging": {}})).unwrap();
    let class = |range: &str| policy.admit(&request("GET /a", &format!("Range: bytes={range}\r\n"))).unwrap();
    for number in 0..200 {
        assert_eq!(policy.delay(class("0-99")).is_some(), number >= 32);
        class("0-99").record_response_time(if number % 16 == 0 { 500 } else { 10 } * MILLISECOND);
        class("0-9999999").record_response_time(100 * MILLISECOND);
    }
    let delays = ["100-199", "1-8388608", "0-"].map(|range| policy.delay(class(range)));
    assert_eq!(delays, [Some(15 * MILLISECOND), Some(150 * MILLISECOND), None]);
}

#[test]
fn delay_has_a_minimum_that_is_longer_for_an_origin() {
    for (fields, millis) in [(json!({"hedging": {}}), 5), (json!({"sites": signing_site("s3")}), 50)] {
        let policy = policy(fields).unwrap();
        let class = policy.admit(&request("GET /bucket/key", "")).unwrap();
        (0..32).for_each(|_| class.record_response_time(MILLISECOND));
        assert_eq!(policy.delay(class), Some(millis * MILLISECOND));
    }
}

/// Returns how many of 10,000 late requests get a hedge, if one hedge in `hedges_per_win` wins.
fn count_hedges(policy: &HedgePolicy, hedges_per_win: usize, now: Instant) -> usize {
    let mut hedges = 0;
    for sent in 1..=10_000 {
        let class = policy.admit(&request("GET /bucket/key", "")).unwrap();
        if policy.try_start(class, now) {
            hedges += 1;
            assert!(hedges * 20 <= sent);
            if hedges % hedges_per_win == 0 {
                class.record_win();
            }
        }
    }
    hedges
}

#[test]
fn hedges_are_at_most_a_twentieth_and_stop_unless_they_win() {
    let new = || policy(json!({"hedging": {}})).unwrap();
    assert_eq!(count_hedges(&new(), 4, Instant::now()), 500);
    let futile = new();
    assert!(count_hedges(&futile, usize::MAX, Instant::now()) < 120);
    let class = futile.admit(&request("GET /", "")).unwrap();
    let resumes = (0..1000).any(|_| futile.try_start(class, Instant::now()));
    assert!(resumes, "a trial shows when hedges win again");
}

#[test]
fn throttling_origin_gets_no_hedges() {
    let now = Instant::now();
    let origin = || policy(json!({"sites": signing_site("s3")})).unwrap();
    for (policy, later, expected) in
        [(origin(), 29, 0), (origin(), 30, 500), (policy(json!({"hedging": {}})).unwrap(), 0, 500)]
    {
        policy.record_throttling(now);
        assert_eq!(count_hedges(&policy, 1, now + Duration::from_secs(later)), expected);
    }
}
