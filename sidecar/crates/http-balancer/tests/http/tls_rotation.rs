//! Certificate rotation while the sidecar is running.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering},
};

use prometheus_client::registry::Registry;
use sidecar_base::watched_file::POLLS_UNTIL_BROKEN;
use sidecar_net::tls::TlsStore;
use tokio_util::task::AbortOnDropHandle;

use crate::support::{
    MockBackend, RawClient, TestSidecar, TestSite,
    tls::{SecretVolume, TestCa, TlsTerminator, TlsTestClient, expired, server_config},
    wait_until, with_step_timeout,
};

#[tokio::test]
async fn tls_rotation_under_load_drops_no_requests() {
    let old_ca = TestCa::new();
    let new_ca = TestCa::new();
    // The backend closes each connection after three requests, because only new ones verify its certificate.
    let plain = MockBackend::start(|mut conn| async move {
        for connection in ["keep-alive", "keep-alive", "close"] {
            if conn.read_request().await.is_none() {
                return;
            }
            conn.send(format!("HTTP/1.1 200 OK\r\nConnection: {connection}\r\nContent-Length: 0\r\n\r\n"))
                .await;
        }
    })
    .await;
    let client_ca = TestCa::new();
    let backend =
        TlsTerminator::start(server_config(&old_ca.issue(&["127.0.0.1"]), None), plain.address).await;
    let listener_volume = SecretVolume::from_cert(&old_ca.issue(&["app.test"]), &client_ca);
    let upstream_volume = SecretVolume::from_cert(&old_ca.issue(&["spark"]), &old_ca);
    let mut registry = Registry::default();
    let store = TlsStore::register(&mut registry);
    let client = store.client(&upstream_volume.backend_tls()).unwrap();
    let server = listener_volume.tls_server(&store);
    let sidecar = TestSidecar::listen_on(
        [127, 0, 0, 1].into(),
        Some(server),
        vec![TestSite::with_tls(client, &[backend.address])],
    );
    sidecar.wait_ready().await;

    let stop = Arc::new(AtomicBool::new(false));
    let served = Arc::<[AtomicUsize; 3]>::default();
    let address = sidecar.address();
    // The clients trust both CAs. One keeps its connection open, and the others reconnect for every request.
    let ca_pems = [old_ca.pem.clone(), new_ca.pem.clone()];
    let mut load = Vec::new();
    for (index, keep_alive) in [true, false, false].into_iter().enumerate() {
        let stop = Arc::clone(&stop);
        let served = Arc::clone(&served);
        let ca_pems = ca_pems.clone();
        load.push(tokio::spawn(async move {
            let mut idle_client: Option<RawClient> = None;
            while !stop.load(Ordering::Relaxed) {
                let mut client = match idle_client.take() {
                    Some(client) => client,
                    None => connect_with_any_ca(&ca_pems, address).await,
                };
                let response = client.get("/").await;
                assert_eq!(response.status(), 200, "{}", response.text());
                served[index].fetch_add(1, Ordering::Relaxed);
                idle_client = keep_alive.then_some(client);
            }
        }));
    }
    let wait_for_requests = async || {
        let connections = plain.connections();
        for (count, before) in served.each_ref().map(|count| (count, count.load(Ordering::Relaxed))) {
            wait_until("requests from each client", || count.load(Ordering::Relaxed) >= before + 17).await;
        }
        assert!(plain.connections() > connections, "the sidecar must have connected to the backend again");
    };
    wait_for_requests().await;
    // The usual CA rotation: trust both CAs, switch to certificates from the new one, then trust only the new
    // one.
    let bundle = format!("{}{}", old_ca.pem, new_ca.pem);
    upstream_volume.replace(&[("ca.crt", &bundle)]);
    store.refresh();
    wait_for_requests().await;
    backend.set_config(server_config(&new_ca.issue(&["127.0.0.1"]), None));
    listener_volume.rotate(&new_ca.issue(&["app.test"]), &client_ca);
    store.refresh();
    wait_for_requests().await;
    upstream_volume.replace(&[("ca.crt", &new_ca.pem)]);
    store.refresh();
    wait_for_requests().await;
    stop.store(true, Ordering::Relaxed);
    for task in load {
        task.await.unwrap();
    }
    assert!(
        TlsTestClient::trusting(&old_ca.pem).connect(address, "app.test").await.is_err(),
        "the old certificate must no longer be served"
    );
    backend.set_config(server_config(&old_ca.issue(&["127.0.0.1"]), None));
    let mut client = connect_with_any_ca(&ca_pems, address).await;
    let rejection = with_step_timeout("the old CA to be distrusted", async {
        loop {
            let response = client.get("/").await;
            if response.status() != 200 {
                break response.text();
            }
        }
    })
    .await;
    assert!(rejection.contains("certificate"), "{rejection}");
}

async fn connect_with_any_ca(ca_pems: &[String], address: std::net::SocketAddr) -> RawClient {
    for pem in ca_pems {
        if let Ok(tls_conn) = TlsTestClient::trusting(pem).connect(address, "app.test").await {
            return tls_conn.client;
        }
    }
    panic!("neither certificate is served");
}

#[tokio::test]
async fn mismatched_tls_key_pair_keeps_previous_one() {
    let ca = TestCa::new();
    let first = ca.issue(&["app.test"]);
    let second = ca.issue(&["app.test", "second.test"]);
    let volume = SecretVolume::from_cert(&first, &ca);
    let mut registry = Registry::default();
    let store = TlsStore::register(&mut registry);
    let backend = MockBackend::named("one").await;
    let server = volume.tls_server(&store);
    let sites = vec![TestSite::new("primary", &[backend.address])];
    let sidecar = TestSidecar::listen_on([127, 0, 0, 1].into(), Some(server), sites);
    sidecar.wait_ready().await;
    let failures = || {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        let line = text.lines().find(|line| line.starts_with("sidecar_tls_reload_failures_total{"));
        line.unwrap().rsplit(' ').next().unwrap().parse::<u64>().unwrap()
    };
    let tls_client = TlsTestClient::trusting(&ca.pem);

    // A half-applied update, as when files are renamed one at a time, does not count as a failure yet.
    volume.replace(&[("tls.crt", &second.certificate), ("tls.key", &first.key)]);
    store.refresh();
    assert_eq!(failures(), 0);
    tls_client.connect(sidecar.address(), "app.test").await.unwrap();
    for _ in 0..=POLLS_UNTIL_BROKEN {
        store.refresh();
    }
    assert_eq!(failures(), 1, "the failure is reported only once");
    tls_client.connect(sidecar.address(), "app.test").await.unwrap();
    volume.replace(&[("tls.crt", "")]);
    for _ in 0..=POLLS_UNTIL_BROKEN {
        store.refresh();
    }
    assert_eq!(failures(), 2);
    assert!(tls_client.connect(sidecar.address(), "second.test").await.is_err());

    volume.rotate(&second, &ca);
    store.refresh();
    tls_client.connect(sidecar.address(), "second.test").await.unwrap();
    assert_eq!(failures(), 2);
}

#[tokio::test(start_paused = true)]
async fn tls_file_change_updates_expiry_metric() {
    let ca = TestCa::new();
    let volume = SecretVolume::from_cert(&ca.issue_with(&["app.test"], expired), &ca);
    let mut registry = Registry::default();
    let store = TlsStore::register(&mut registry);
    let _server = volume.tls_server(&store);
    let expiry = || {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        let name = format!(
            "sidecar_tls_certificate_expiry_timestamp_seconds{{file=\"{}\"}} ",
            volume.path("tls.crt")
        );
        text.lines().find_map(|line| line.strip_prefix(&name)?.parse::<i64>().ok())
    };
    let old = expiry().unwrap();
    let _watcher = AbortOnDropHandle::new(tokio::spawn(store.clone().watch_files()));
    volume.rotate(&ca.issue(&["app.test"]), &ca);
    wait_until("the new expiry", || expiry().is_some_and(|new| new > old + 3_600)).await;
}

#[tokio::test]
async fn toggling_tls_keeps_existing_connections() {
    let ca = TestCa::new();
    let backend = MockBackend::named("one").await;
    let volume = SecretVolume::from_cert(&ca.issue(&["app.test"]), &ca);
    let mut sidecar = TestSidecar::start(&[backend.address]).await;
    let mut plain = sidecar.client().await;
    assert_eq!(plain.get("/").await.text(), "one");

    sidecar.update_tls(Some(volume.tls_server(&TlsStore::default())));
    let tls_client = TlsTestClient::trusting(&ca.pem);
    let mut encrypted = tls_client.connect(sidecar.address(), "app.test").await.unwrap().client;
    assert_eq!(encrypted.get("/").await.text(), "one");
    assert_eq!(plain.get("/").await.text(), "one");

    sidecar.update_tls(None);
    assert_eq!(sidecar.get("/").await.text(), "one");
    assert_eq!(encrypted.get("/").await.text(), "one");
}
