//! Replication tests. Each scenario runs over TLS on real sockets and over in-memory pipes.

use std::{cell::RefCell, collections::BTreeMap, io, net::SocketAddr, rc::Rc, sync::Arc, time::Duration};

use futures::future::LocalBoxFuture;
use gossip::{ConnectionId, NodeSettings, WriteCondition};
use sidecar_base::watched_file::FileContent;
use sidecar_net::{AsyncTcpStream, Socket};
use tokio::{
    io::duplex,
    net::TcpListener,
    task::{LocalSet, spawn_local},
    time::timeout,
};

use super::{
    PeerManager, PeerNetwork, PeerTrust, SharedKey, TcpNetwork,
    link::{self, PeerLink, PeerStream},
};
use crate::{local::LocalStore, persisted_clock::PersistedClock};

#[derive(Clone, Copy)]
enum Transport {
    Memory,
    Tls,
}

/// The stores in this process, by address.
type Hosts = Rc<RefCell<BTreeMap<SocketAddr, Rc<PeerManager>>>>;

struct MemoryNetwork(Hosts);

impl PeerNetwork for MemoryNetwork {
    fn connect(&self, address: SocketAddr) -> LocalBoxFuture<'_, io::Result<PeerStream>> {
        Box::pin(async move {
            let host = self.0.borrow().get(&address).cloned().ok_or(io::ErrorKind::ConnectionRefused)?;
            // A small buffer forces split frames and backpressure.
            let (client, server) = duplex(1000);
            host.spawn_connection(
                PeerStream { io: Box::pin(server), authorization: Rc::default() },
                None,
                None,
            );
            Ok(PeerStream { io: Box::pin(client), authorization: Rc::default() })
        })
    }

    fn accept(&self, _: Socket) -> LocalBoxFuture<'_, io::Result<PeerStream>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }

    fn trust(&self) -> &PeerTrust {
        &PeerTrust::PlainText
    }
}

/// The stores of one test. They may belong to different groups.
struct TestCluster {
    transport: Transport,
    hosts: Hosts,
}

struct TestStore {
    local: Rc<LocalStore>,
    peers: Rc<PeerManager>,
    address: SocketAddr,
}

impl TestCluster {
    fn new(transport: Transport) -> Self {
        Self { transport, hosts: Hosts::default() }
    }

    async fn start(&self, group: &str, key: &str) -> TestStore {
        let settings = NodeSettings {
            group: group.to_owned(),
            max_size: 16 << 20,
            digest_key: [1; 16],
            boot_id: fastrand::u64(..),
            seed: fastrand::u64(..),
        };
        let local = Rc::new(LocalStore::new(
            settings,
            None,
            PersistedClock::open(&Arc::default(), None),
            Arc::default(),
        ));
        let peers = PeerManager::new(Rc::clone(&local));
        let address = match self.transport {
            Transport::Memory => {
                peers.set_network(Some(Rc::new(MemoryNetwork(Rc::clone(&self.hosts)))));
                SocketAddr::from(([10, 0, 0, self.hosts.borrow().len() as u8 + 1], 1))
            }
            Transport::Tls => {
                let key = SharedKey::parse("key", key.as_bytes()).unwrap();
                let trust = PeerTrust::Tls(Arc::new(key.issue_certificate(group).unwrap()));
                peers.set_network(Some(Rc::new(TcpNetwork(trust))));
                let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
                let address = listener.local_addr().unwrap();
                let peers = Rc::clone(&peers);
                spawn_local(async move {
                    while let Ok((socket, _)) = listener.accept().await {
                        let peers = Rc::clone(&peers);
                        let socket =
                            Socket::Tcp(AsyncTcpStream::from_std(socket.into_std().unwrap()).unwrap());
                        spawn_local(async move { peers.serve_connection(socket, None).await });
                    }
                });
                address
            }
        };
        self.hosts.borrow_mut().insert(address, Rc::clone(&peers));
        spawn_local(Rc::clone(&peers).run(|| None));
        TestStore { local, peers, address }
    }
}

impl TestStore {
    fn set_peers(&self, peers: &[&TestStore]) {
        let addresses: Vec<_> = peers.iter().map(|other| other.address).collect();
        self.peers.set_members(addresses.into(), false);
    }

    fn put(&self, key: &str, value: &[u8]) -> gossip::Version {
        let written = self.local.node().put(self.local.now(), key.as_bytes(), value, WriteCondition::Always);
        self.local.on_node_changed();
        written.unwrap().version
    }

    async fn wait_for_value(&self, key: &str, value: Option<&[u8]>) {
        let matched = self
            .local
            .wait_for(|node| (node.get(key.as_bytes()).map(|stored| stored.bytes) == value).then_some(()));
        timeout(Duration::from_secs(30), matched)
            .await
            .unwrap_or_else(|_| panic!("timed out waiting for {key}"));
    }
}

/// Generates one test per transport for each scenario. The in-memory variant runs with paused time.
macro_rules! over_both {
    ($($(#[$doc:meta])* $name:ident)*) => {
        mod over_memory {
            $(#[tokio::test(start_paused = true)] async fn $name() {
                tokio::task::LocalSet::new().run_until(super::$name(super::Transport::Memory)).await;
            })*
        }
        mod over_tls {
            $(#[tokio::test] async fn $name() {
                tokio::task::LocalSet::new().run_until(super::$name(super::Transport::Tls)).await;
            })*
        }
    };
}

over_both! {
    writes_replicate_to_all_peers
    late_peer_receives_all_keys
    write_can_wait_for_replication
    leaving_peer_hands_over_unreplicated_writes
    different_groups_stay_isolated
}

async fn writes_replicate_to_all_peers(transport: Transport) {
    let cluster = TestCluster::new(transport);
    let stores =
        [cluster.start("a", KEY).await, cluster.start("a", KEY).await, cluster.start("a", KEY).await];
    let all: Vec<&TestStore> = stores.iter().collect();
    all.iter().for_each(|store| store.set_peers(&all));
    let large = vec![7; 1 << 20];
    stores[0].put("small", b"1");
    stores[1].put("large", &large);
    for store in &stores {
        store.wait_for_value("small", Some(b"1")).await;
        store.wait_for_value("large", Some(&large)).await;
    }
    stores[2].local.node().delete(stores[2].local.now(), b"small", WriteCondition::Always).unwrap();
    stores[2].local.on_node_changed();
    for store in &stores {
        store.wait_for_value("small", None).await;
        // A write can arrive before the first anti-entropy round has finished.
        let ready = store.local.wait_for(|node| node.readiness().is_ready().then_some(()));
        timeout(Duration::from_secs(30), ready).await.unwrap();
    }
}

async fn late_peer_receives_all_keys(transport: Transport) {
    let cluster = TestCluster::new(transport);
    let first = cluster.start("a", KEY).await;
    first.set_peers(&[&first]);
    for number in 0..2_000 {
        first.put(&format!("key/{number}"), format!("value {number}").as_bytes());
    }
    let second = cluster.start("a", KEY).await;
    second.set_peers(&[&first, &second]);
    second.wait_for_value("key/1999", Some(b"value 1999")).await;
    second.wait_for_value("key/0", Some(b"value 0")).await;
    second.put("key/0", b"newer");
    first.wait_for_value("key/0", Some(b"newer")).await;
}

async fn write_can_wait_for_replication(transport: Transport) {
    let cluster = TestCluster::new(transport);
    let first = cluster.start("a", KEY).await;
    let second = cluster.start("a", KEY).await;
    let version = first.put("a", b"1");
    assert_eq!(first.local.node().replica_count(version), 0);
    first.set_peers(&[&first, &second]);
    second.set_peers(&[&first, &second]);
    let replicated = first.local.wait_for(|node| (node.replica_count(version) == 1).then_some(()));
    timeout(Duration::from_secs(30), replicated).await.unwrap();
    assert!(second.local.node().get(b"a").is_some());
}

async fn leaving_peer_hands_over_unreplicated_writes(transport: Transport) {
    let cluster = TestCluster::new(transport);
    let first = cluster.start("a", KEY).await;
    let second = cluster.start("a", KEY).await;
    first.set_peers(&[&first, &second]);
    second.set_peers(&[&first, &second]);
    first.put("before", b"1");
    second.wait_for_value("before", Some(b"1")).await;
    first.put("last", b"1");
    first.local.node().leave(first.local.now());
    first.local.on_node_changed();
    let left = first.local.wait_for(|node| node.is_leave_complete().then_some(()));
    timeout(Duration::from_secs(30), left).await.unwrap();
    assert!(second.local.node().get(b"last").is_some());
}

async fn different_groups_stay_isolated(transport: Transport) {
    let cluster = TestCluster::new(transport);
    let first = cluster.start("a", KEY).await;
    let second = cluster.start("b", KEY).await;
    let third = cluster.start("a", KEY).await;
    first.put("a", b"1");
    let all = [&first, &second, &third];
    all.iter().for_each(|store| store.set_peers(&all));
    third.wait_for_value("a", Some(b"1")).await;
    assert!(second.local.node().get(b"a").is_none());
    let connected = second.local.node().status(second.local.now()).connected_peers;
    assert_eq!(connected, 0);
}

/// While a stalled peer counts as connected, writes may keep waiting for it to replicate.
#[tokio::test(start_paused = true)]
async fn write_timeout_disconnects_stalled_peer() {
    let serving = async {
        let store = TestCluster::new(Transport::Memory).start("a", KEY).await;
        let (near, _far) = duplex(10);
        let link = PeerLink::default();
        link.send(vec![0; 100]);
        link::serve(
            &store.peers,
            ConnectionId(100),
            &link,
            PeerStream { io: Box::pin(near), authorization: Rc::default() },
        )
        .await;
    };
    timeout(Duration::from_secs(25), LocalSet::new().run_until(serving)).await.unwrap();
}

const KEY: &str = "0123456789abcdef0123456789abcdef";

#[tokio::test]
async fn untrusted_peer_is_disconnected() {
    let scenario = async {
        let cluster = TestCluster::new(Transport::Tls);
        let store = cluster.start("shop", "0123456789abcdef").await;
        let peer = cluster.start("shop", "0123456789abcdef").await;
        store.set_peers(&[&peer]);
        peer.set_peers(&[&store]);
        store.put("a", b"1");
        peer.wait_for_value("a", Some(b"1")).await;
        let key = SharedKey::parse("key", b"fedcba9876543210").unwrap();
        store.peers.set_network(Some(Rc::new(TcpNetwork(PeerTrust::Tls(Arc::new(
            key.issue_certificate("shop").unwrap(),
        ))))));
        while !store.peers.links.borrow().is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(30), tokio::task::LocalSet::new().run_until(scenario)).await.unwrap();
}
