//! Tests that a sidecar shutting down saves its store without waiting for other connections to drain.

use std::{
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    num::NonZeroUsize,
    thread,
};

use sidecar::runtime::{self, ConfigInput, RuntimeOptions, ShutdownMode};
use sidecar_core::{config::source::ConfigDocument, discovery::Locality};
use testkit::{Sidecar, free_port, raw_http::RawClient, with_step_timeout};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// Sends one byte through the sidecar to check that the connection is still open.
fn assert_forwards_byte(client: &mut TcpStream, server: &mut TcpStream) {
    client.write_all(b"!").unwrap();
    server.read_exact(&mut [0]).unwrap();
}

#[tokio::test]
async fn snapshot_is_saved_before_drain_completes() {
    for mode in [ShutdownMode::Native, ShutdownMode::Container] {
        let directory = tempfile::tempdir().unwrap();
        let backend = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = free_port();
        let tcp_port = free_port();
        let snapshot_dir = directory.path().display();
        let config = format!(
            "{{drainTimeout: 4s, kv: {{port: {port}, snapshot: {{directory: {snapshot_dir}, interval: 1h}}}}, \
             tcp: [{{name: db, port: {tcp_port}, backends: [{{addresses: ['{}']}}]}}]}}",
            backend.local_addr().unwrap()
        );
        let stop = CancellationToken::new();
        let (started_tx, started_rx) = oneshot::channel();
        let options = RuntimeOptions {
            config: ConfigInput::Static(ConfigDocument {
                name: "test".to_owned(),
                bytes: config.into_bytes(),
            }),
            state_dir: None,
            s3_cert_dir: None,
            threads: NonZeroUsize::MIN,
            admin_address: ([127, 0, 0, 1], 0).into(),
            local_metrics: false,
            locality: Locality::default(),
            mode,
            stop: stop.clone(),
            admin_address_tx: Some(started_tx),
            status_socket: None,
            mesh: None,
            own_pod: None,
        };
        let sidecar = thread::spawn(|| runtime::run(options));
        with_step_timeout("startup", started_rx).await.unwrap();

        let mut client = TcpStream::connect(("127.0.0.1", tcp_port)).unwrap();
        let mut server = backend.accept().unwrap().0;
        let store = RawClient::connect(([127, 0, 0, 1], port).into()).await;
        assert_eq!(store.request("PUT /map?k=kept", "", "1").await.status, 201);
        stop.cancel();
        while !directory.path().join("kv.snapshot").exists() {
            assert_forwards_byte(&mut client, &mut server);
        }
        assert_forwards_byte(&mut client, &mut server);
        drop((client, server));
        with_step_timeout("shutdown", tokio::task::spawn_blocking(|| sidecar.join()))
            .await
            .unwrap()
            .unwrap()
            .unwrap();
        let port = free_port();
        let _restarted = Sidecar::with_config(|_| {
            format!("kv: {{port: {port}, snapshot: {{directory: {snapshot_dir}}}}}")
        });
        let store = RawClient::connect(([127, 0, 0, 1], port).into()).await;
        assert_eq!(store.request("GET /map?k=kept", "", "").await.body, "kept=1\n", "{mode:?}");
    }
}
