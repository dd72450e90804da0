//! Tests that the store's memory follows the size of its data.

use testkit::{Sidecar, free_port, retry};

use crate::{MIB, assert_peak_growth, client::Client, start_store};

#[test]
fn memory_is_reused_for_values_of_other_sizes() {
    let sidecar = start_store();
    let baseline = sidecar.rss_mib();
    let mut client = Client::connect(sidecar.address);
    for size in [8000, 14_000, 24_000, 60_000, 300_000, MIB] {
        let value = vec![1; size];
        let count = 32 * MIB / size;
        for number in 0..count {
            assert_eq!(client.request(&format!("PUT /map?k={size}/{number}"), &value), 201);
        }
        for number in (0..count).filter(|number| number % 10 != 0) {
            assert_eq!(client.request(&format!("DELETE /map?k={size}/{number}"), b""), 204);
        }
    }
    // The data peaks at 48 MiB, and 20 MiB remain.
    assert_peak_growth(&sidecar, baseline, 72);
    retry("memory to be released", || (sidecar.rss_mib() <= baseline + 36).then_some(()));
}

#[test]
fn new_shared_key_does_not_duplicate_data() {
    let directory = tempfile::tempdir().unwrap();
    let peer_port = free_port();
    let config = |port, key: &str| {
        let path = directory.path().join(key);
        std::fs::write(&path, key.repeat(64)).unwrap();
        format!(
            "kv: {{port: {port}, peers: {{address: 127.0.0.1, port: {peer_port}, sharedKeyFile: {}, \
             backends: [{{addresses: ['127.0.0.1:{peer_port}']}}]}}}}",
            path.display()
        )
    };
    let sidecar = Sidecar::with_config(|port| config(port, "a"));
    let baseline = sidecar.rss_mib();
    let mut client = Client::connect(sidecar.address);
    for number in 0..1000 {
        assert_eq!(client.request(&format!("PUT /map?k={number}"), &[1; 50_000]), 201);
    }
    // Versions include a hash that depends on the key.
    let listing = client.get_json("/keys?limit=1");
    sidecar.write_config(&config(sidecar.address.port(), "b"));
    retry("the new key to apply", || (client.get_json("/keys?limit=1") != listing).then_some(()));
    assert_eq!(client.get_json("/status")["keys"], 1000);
    assert_peak_growth(&sidecar, baseline, 72);
}
