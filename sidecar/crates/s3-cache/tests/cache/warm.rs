//! Tests `sidecar cache warm` against a running sidecar.

use std::net::SocketAddr;

use testkit::s3::Fault;

use crate::{
    command::{run_cli, status_and_output},
    public::CachedOrigin,
    support::wait_until,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn warm_reads_objects_until_cached() {
    let fixture = CachedOrigin::new().await;
    let sidecar = fixture.start_sidecar("");
    for path in ["/data/t/a", "/data/t/b c", "/data/other"] {
        fixture.origin.put(path, "content", "no-cache");
    }
    let warm = async |endpoint: SocketAddr, objects: &str| {
        let env_vars = [
            ("AWS_ACCESS_KEY_ID", "a"),
            ("AWS_SECRET_ACCESS_KEY", "b"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
        ];
        status_and_output(
            &run_cli(&format!("cache warm {objects} --endpoint http://{endpoint}"), &env_vars).await,
        )
    };
    for (objects, expected, stored) in [
        ("data/none", "data/none has no objects to cache", 0),
        ("data/t/", "all 2 objects are cached", 2),
        ("s3://data", "all 3 objects are cached", 3),
    ] {
        assert_eq!(warm(sidecar.address, objects).await, (true, expected.to_owned()));
        wait_until(objects, || fixture.store.state().cache_index_keys().len() == stored).await;
    }
    fixture.origin.put("/data/private/a", &"a".repeat(1 << 20), "no-store");
    let (success, error) = warm(sidecar.address, "data/private/").await;
    assert!(!success && error.contains("only 0 of 1 objects are cached"), "{error}");
    fixture.store.set_fault(Fault::Reject(403, "SignatureDoesNotMatch"));
    let (success, error) = warm(fixture.store.address, "data").await;
    assert!(!success && error.ends_with(": SignatureDoesNotMatch: no"), "{error}");
}
