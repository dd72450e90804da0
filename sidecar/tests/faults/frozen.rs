//! Tests with a stopped nginx process, whose kernel still accepts connections, and default timeouts and checks.

use serde_json::json;
use testkit::{Sidecar, get, metric_values, retry};

use crate::support::Nginx;

/// With `PathHash`, no other request shows that the remaining backends work.
fn survive_frozen_owner(backends: &[Nginx; 2], protocol: &str) {
    let addresses = backends.each_ref().map(|backend| backend.address);
    let sites = json!([{"name": "only", "protocol": protocol, "backends": [{"addresses": addresses}]}]);
    let sidecar = Sidecar::with_config(|port| {
        json!({"http": [{"name": "web", "port": port, "balance": "PathHash", "sites": sites}]}).to_string()
    });
    let read = || assert_eq!(get(sidecar.address, "/health"), Some((200, "ok".to_owned())));
    let served_by = |backend: &Nginx| -> f64 {
        let series = format!(
            "sidecar_http_requests_total{{listener=\"web\",site=\"only\",backend=\"{}\"",
            backend.address
        );
        metric_values(&get(sidecar.admin_address, "/metrics").unwrap().1, &series).iter().sum()
    };
    read();
    let owner =
        retry("the request to be counted", || backends.iter().find(|backend| served_by(backend) > 0.0));
    owner.signal("STOP");
    (0..5).for_each(|_| read());
    assert_eq!(
        sidecar.metric("sidecar_http_retries_total"),
        1.0,
        "later requests must avoid the frozen backend"
    );
    owner.signal("CONT");
    retry("the owner to serve its path again", || {
        read();
        (served_by(owner) > 1.0).then_some(())
    });
}

#[tokio::test]
async fn path_hash_avoids_frozen_backend() {
    survive_frozen_owner(&[Nginx::start().await, Nginx::start().await], "Http1");
}

#[tokio::test]
async fn path_hash_avoids_frozen_http2_backend() {
    survive_frozen_owner(&[Nginx::start_http2().await, Nginx::start_http2().await], "Http2");
}
