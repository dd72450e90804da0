//! Tests that each part reports its own problems in `/status`.

use crds::{
    admin::{STATUS_PATH, SidecarStatus},
    diagnosis::{Code, Severity, SidecarProblem},
};
use serde_json::{Value, json};
use testkit::{
    Sidecar, get,
    program::{Backend, unreachable_cache_config},
    raw_http::RawClient,
    retry,
};

fn status(sidecar: &Sidecar) -> SidecarStatus {
    serde_json::from_str(&get(sidecar.admin_address, STATUS_PATH).unwrap().1).unwrap()
}

/// Returns the first problem with `code`, and whether it is also a remark.
fn wait_for_problem(sidecar: &Sidecar, code: Code) -> (SidecarProblem, bool) {
    retry(&format!("{code:?}"), || {
        let status = status(sidecar);
        let problem = status.problems.into_iter().find(|problem| problem.code == code)?;
        let is_remark = status.remarks.contains(&problem.to_string());
        Some((problem, is_remark))
    })
}

fn start_with_cache(backend: &Backend, cache: &Value) -> Sidecar {
    let sites = json!([{"name": "s", "backends": [{"addresses": [backend.address]}]}]);
    Sidecar::with_config(|port| {
        json!({"http": [{"name": "s3", "port": port, "sites": sites, "cache": cache}]}).to_string()
    })
}

#[tokio::test]
async fn full_store_is_reported_until_its_fix_is_applied() {
    let config = |port: u16, size: &str| json!({"kv": {"port": port, "maxSize": size}}).to_string();
    let sidecar = Sidecar::with_config(|port| config(port, "4Mi"));
    assert_eq!(status(&sidecar).problems, []);
    let put = async |key: &str| {
        let client = RawClient::connect(sidecar.address).await;
        client.request(&format!("PUT /map?k={key}"), "", &"x".repeat(1 << 20)).await.status
    };
    for (key, expected) in [("a", 201), ("b", 201), ("c", 201), ("d", 507)] {
        assert_eq!(put(key).await, expected);
    }
    let (problem, is_remark) = wait_for_problem(&sidecar, Code::StoreFull);
    assert_eq!((&*problem.subject, problem.failed_calls, problem.calls), ("the key-value store", 1, 4));
    assert!(is_remark && problem.fix.contains("`kv.maxSize`"), "{problem}");

    sidecar.write_config(&config(sidecar.address.port(), "8Mi"));
    retry("the new size", || (sidecar.metric("sidecar_kv_max_bytes") > 5e6).then_some(()));
    assert_eq!(put("d").await, 201);
    retry("the problem to end", || status(&sidecar).problems.is_empty().then_some(()));
}

#[test]
fn cache_that_misses_is_a_problem_but_no_remark() {
    let backend = Backend::start("no ETag");
    let directory = tempfile::tempdir().unwrap();
    let sidecar = start_with_cache(&backend, &json!({"local": {"directory": directory.path()}}));
    for _ in 0..5 {
        assert_eq!(get(sidecar.address, "/b/k").unwrap().0, 200);
    }
    let (problem, is_remark) = wait_for_problem(&sidecar, Code::CacheMisses);
    assert!(!is_remark && problem.subject == "cache s3" && problem.message.contains("`ETag`"), "{problem}");
    assert_eq!(get(sidecar.admin_address, "/ready").unwrap().1, "ready\n");
}

#[test]
fn unreachable_bucket_is_a_warning() {
    let key_file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(key_file.path(), "0123456789abcdef").unwrap();
    let mut cache = unreachable_cache_config(key_file.path());
    cache["timeout"] = json!("20s");
    let sidecar = start_with_cache(&Backend::start("one"), &cache);
    let (problem, is_remark) = wait_for_problem(&sidecar, Code::CacheDegraded);
    assert_eq!((&*problem.subject, problem.severity, is_remark), ("cache s3", Severity::Warning, true));
    assert_eq!(problem.fix, "check the endpoint and that the pod can reach it");
}

#[test]
fn file_is_an_error_only_while_it_is_missing() {
    let directory = tempfile::tempdir().unwrap();
    let source = directory.path().join("source");
    let items = json!([{"path": "a.json", "file": source, "check": "Json"}]);
    let files = json!({"directory": directory.path(), "startTimeout": "1s", "items": items});
    let sidecar = Sidecar::with_config(|_| json!({"files": files}).to_string());
    let (problem, is_remark) = wait_for_problem(&sidecar, Code::FileOutdated);
    assert_eq!((&*problem.subject, problem.severity, is_remark), ("file a.json", Severity::Error, true));
    std::fs::write(&source, "{}").unwrap();
    retry("the file", || status(&sidecar).problems.is_empty().then_some(()));
    std::fs::write(&source, "{\"a\"").unwrap();
    let (problem, _) = wait_for_problem(&sidecar, Code::FileOutdated);
    assert_eq!((problem.severity, &*problem.fix), (Severity::Warning, "fix the source"));
}

#[tokio::test]
async fn store_reports_errors_but_not_missing_keys() {
    let sidecar = Sidecar::with_config(|port| json!({"kv": {"port": port}}).to_string());
    for (request, expected) in [("GET /map?k=missing", 404), ("GET /map", 422)] {
        for _ in 0..5 {
            assert_eq!(
                RawClient::connect(sidecar.address).await.request(request, "", "").await.status,
                expected
            );
        }
    }
    let (problem, is_remark) = wait_for_problem(&sidecar, Code::StoreErrors);
    assert_eq!((problem.failed_calls, problem.calls, is_remark), (5, 10, false));
}

#[test]
fn deleted_configuration_is_reported_until_it_is_restored() {
    let config = |port: u16| json!({"kv": {"port": port}}).to_string();
    let sidecar = Sidecar::with_config(config);
    std::fs::remove_file(sidecar.config_path()).unwrap();
    assert_eq!(wait_for_problem(&sidecar, Code::FileOutdated).0.subject, "the configuration");
    sidecar.write_config(&config(sidecar.address.port()));
    retry("the problem to end", || status(&sidecar).problems.is_empty().then_some(()));
}

#[test]
fn failed_handshakes_are_blamed_on_certificate_while_it_is_expired() {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap().into_temp_path();
    let issue = |last_year| {
        let mut parameters = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        parameters.not_after = rcgen::date_time_ymd(last_year, 1, 1);
        std::fs::write(&file, parameters.self_signed(&key).unwrap().pem() + &key.serialize_pem()).unwrap();
    };
    let backend = Backend::start("one");
    for kind in ["http", "tcp"] {
        issue(2020);
        let sidecar = Sidecar::with_config(|port| {
            let sites = json!([{"name": "s", "backends": [{"addresses": [backend.address]}]}]);
            let tls = json!({"certificateFile": file.to_str(), "keyFile": file.to_str()});
            json!({kind: [{"name": "web", "port": port, "sites": sites, "tls": tls}]}).to_string()
        });
        let wait_for_only = |code: Code| {
            retry(&format!("only {code:?} on {kind}"), || {
                get(sidecar.address, "/");
                let [problem] = &status(&sidecar).problems[..] else { return None };
                (problem.code == code && problem.failed_calls >= 5).then_some(problem.severity)
            })
        };
        assert_eq!(wait_for_only(Code::CertificateExpiring), Severity::Error);
        issue(2200);
        assert_eq!(wait_for_only(Code::CallsRejected), Severity::Warning);
    }
}
