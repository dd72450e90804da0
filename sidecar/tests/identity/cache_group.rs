//! The members of a cache group accept only their own ServiceAccount.

use sidecar_net::{
    AsyncTcpStream, Socket,
    tls::{MutualTls, TrustedPeers, connect_peer},
};
use testkit::{
    ca::TestCa,
    free_port, get,
    s3::{BUCKET, MockS3},
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::pods::{localhost, start_pod};

/// With this many objects, each member almost certainly owns one.
const OBJECTS: usize = 48;

#[tokio::test(flavor = "multi_thread")]
async fn other_account_neither_gets_nor_serves_reads() {
    let authority = TestCa::new();
    let origin = MockS3::start().await;
    let directory = tempfile::tempdir().unwrap();
    let members = ["shop/web", "shop/web", "shop/other"].map(|account| (account, free_port(), free_port()));
    let addresses = members.map(|(.., group_port)| localhost(group_port).to_string());
    let pods = members.map(|(account, port, group_port)| {
        let group = serde_json::json!({"address": "127.0.0.1", "port": group_port, "members": [{"addresses": addresses}]});
        let listener = serde_json::json!({
            "name": "s3", "port": port, "sites": [{"name": "a", "backends": [{"addresses": [origin.address]}]}],
            "cache": {"local": {"directory": directory.path()}, "timeout": "10s", "group": group},
        });
        start_pod(&authority, account, &format!("http: [{listener}]"))
    });
    pods.iter().for_each(|(pod, _)| pod.sidecar.wait_ready());
    let read_all = |member: usize| {
        for number in 0..OBJECTS {
            origin.state().put(&number.to_string(), "body".into(), 0);
            let response = get(localhost(members[member].1), &format!("/{BUCKET}/{number}"));
            assert_eq!(response, Some((200, "body".to_owned())));
        }
        pods[member].0.sidecar.metric("sidecar_http_cache_group_reads_total")
    };
    assert!(read_all(0) > 0.0);
    assert_eq!(pods[2].0.sidecar.metric("sidecar_http_cache_requests_total"), 0.0);
    assert_eq!(read_all(2), 0.0);
    assert_eq!(pods[0].0.sidecar.metric("sidecar_http_cache_group_failures_total"), 0.0);

    // Unlike a sidecar, this client does not check the server's account.
    let server = localhost(members[0].2);
    for (caller, is_answered) in [(1, true), (2, false)] {
        let tls = MutualTls::new(pods[caller].1.load_identity(), TrustedPeers::AnyAccount, &[]);
        let socket = tokio::net::TcpStream::connect(server).await.unwrap().into_std().unwrap();
        let socket = Socket::Tcp(AsyncTcpStream::from_std(socket).unwrap());
        let mut stream = connect_peer(tls.client_config().unwrap(), socket).await.unwrap();
        let request = format!("DELETE /{BUCKET}/0 HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n");
        let mut response = String::new();
        // A rejected connection may be reset.
        let _ = (
            stream.write_all(request.as_bytes()).await,
            stream.flush().await,
            stream.read_to_string(&mut response).await,
        );
        assert_eq!(!response.is_empty(), is_answered, "{response}");
    }
    assert_eq!(get(server, &format!("/{BUCKET}/0")), None);
    assert_eq!(origin.state().objects.len(), OBJECTS);
}
