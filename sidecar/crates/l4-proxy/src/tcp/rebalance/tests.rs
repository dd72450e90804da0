//! Rebalancer tests with simulated workers.

use std::{cell::RefCell, future::pending, net::SocketAddr, rc::Rc};

use crds::config::{TcpListener, UdpListener};
use serde_json::{Value, json};
use sidecar_core::balance::{
    BackendSet, Balancer, BalancerConfig, Endpoint, HealthChecks, InFlightGuard, SiteInput,
};
use slab::Slab;

use super::*;
use crate::tcp::counters::FailureCause;

/// A listener with simulated workers, whose connections have preset idle times.
struct Harness {
    backend_sets: watch::Sender<Arc<BackendSet>>,
    balancer: Balancer<BackendCounters>,
    workers: Vec<RefCell<Slab<MockConnection>>>,
    closed: RefCell<Vec<ClosedConnection>>,
}

struct MockConnection {
    connection: Rc<OpenConnection>,
    in_flight: InFlightGuard<BackendCounters>,
}

#[derive(Debug, Clone, Copy)]
struct ClosedConnection {
    closed_at: Instant,
    backend: SocketAddr,
    last_active: Instant,
}

fn address(host: u8) -> SocketAddr {
    ([10, 0, 0, host], 5432).into()
}

fn backend_set(hosts: &[u8]) -> Arc<BackendSet> {
    let endpoints = hosts.iter().map(|host| Endpoint::new(address(*host))).collect();
    Arc::new(BackendSet { endpoints, synced: true, ..BackendSet::default() })
}

impl Harness {
    async fn new(backends: &[u8]) -> Self {
        // Without health checks, every backend is healthy.
        let config: UdpListener =
            serde_json::from_value(json!({"name": "a", "port": 1, "backends": []})).unwrap();
        let backend_sets = watch::Sender::new(backend_set(backends));
        let site =
            SiteInput { name: "all".into(), backends: backend_sets.subscribe(), tls: None, protocol: None };
        let balancer = Balancer::start(
            "a",
            &HealthChecks::default(),
            BalancerConfig::for_udp(&config, None),
            vec![site],
        );
        let harness = Self {
            backend_sets,
            balancer,
            workers: vec![RefCell::default(), RefCell::default()],
            closed: RefCell::default(),
        };
        harness.wait_for_backends(backends.len()).await;
        harness
    }

    async fn wait_for_backends(&self, count: usize) {
        self.balancer.picker().wait_for(|picker| picker.backends.len() == count).await.unwrap();
    }

    /// Opens a connection that has been idle for `idle_secs` seconds.
    fn open(&self, worker: usize, host: u8, idle_secs: u64) -> Rc<OpenConnection> {
        let picker = self.balancer.picker().borrow().clone();
        let index = picker.backends.iter().position(|backend| backend.address.ip() == Some(address(host)));
        let in_flight = picker.try_start_request(index.unwrap()).unwrap();
        let connection = Rc::new(OpenConnection::new(in_flight.backend().id));
        connection.last_active.set(Instant::now() - Duration::from_secs(idle_secs));
        self.workers[worker]
            .borrow_mut()
            .insert(MockConnection { connection: Rc::clone(&connection), in_flight });
        connection
    }

    /// Runs the rebalancer for `duration`. If `reconnect_to` is set, each closed connection is reopened to
    /// that backend.
    async fn run(&self, rebalance: Value, duration: Duration, reconnect_to: Option<u8>) {
        let config: TcpListener =
            serde_json::from_value(json!({"name": "a", "port": 1, "backends": [], "rebalance": rebalance}))
                .unwrap();
        let (senders, receivers): (Vec<_>, Vec<_>) =
            self.workers.iter().map(|_| mpsc::channel(COMMAND_QUEUE_CAPACITY)).unzip();
        let rebalancer = Rebalancer {
            picker: self.balancer.picker(),
            settings: Arc::new(ArcSwap::from_pointee(ConnectionSettings::new(&config, None, None))),
            workers: senders,
        };
        let workers = receivers
            .into_iter()
            .enumerate()
            .map(|(worker, commands)| self.run_worker(worker, commands, reconnect_to));
        tokio::select! {
            () = rebalancer.run() => {}
            _ = futures::future::join_all(workers) => {}
            () = tokio::time::sleep(duration) => {}
        }
    }

    async fn run_worker(
        &self,
        worker: usize,
        mut commands: mpsc::Receiver<RebalanceCommand>,
        reconnect_to: Option<u8>,
    ) {
        while let Some(command) = commands.recv().await {
            match command {
                RebalanceCommand::ListIdle { quotas, min_idle, reply } => {
                    let open = self.workers[worker].borrow();
                    reply
                        .send(list_idle_connections(
                            open.iter().map(|(key, open)| (key, &*open.connection)),
                            &quotas,
                            min_idle,
                        ))
                        .unwrap();
                }
                RebalanceCommand::Close { keys, .. } => {
                    for key in keys {
                        let MockConnection { connection, in_flight } =
                            self.workers[worker].borrow_mut().remove(key);
                        connection.request_close(FailureCause::Rebalanced);
                        let backend = in_flight.backend().address.ip().unwrap();
                        let closed = ClosedConnection {
                            closed_at: Instant::now(),
                            backend,
                            last_active: connection.last_active.get(),
                        };
                        self.closed.borrow_mut().push(closed);
                        drop(in_flight);
                        if let Some(host) = reconnect_to {
                            self.open(worker, host, 0);
                        }
                    }
                }
            }
        }
    }

    fn closed_count(&self, host: u8) -> usize {
        self.closed.borrow().iter().filter(|closed| closed.backend == address(host)).count()
    }
}

/// Adds a third backend to two that have ten connections each, all idle for at least an hour, and runs the
/// rebalancer.
async fn add_third_backend(rebalance: Value, reconnect_to: Option<u8>) -> Harness {
    let harness = Harness::new(&[1, 2]).await;
    for count in 0..20 {
        harness.open(count % 2, 1 + (count / 2 % 2) as u8, 3600 + count as u64);
    }
    let join = async {
        tokio::time::sleep(Duration::from_secs(5)).await;
        harness.backend_sets.send_replace(backend_set(&[1, 2, 3]));
        pending::<()>().await;
    };
    tokio::select! {
        () = harness.run(rebalance, Duration::from_secs(60), reconnect_to) => {}
        () = join => {}
    }
    harness
}

#[tokio::test(start_paused = true)]
async fn closes_longest_idle_across_all_backends() {
    let harness = add_third_backend(json!({"connectionsPerSecond": 100}), Some(3)).await;
    assert_eq!((harness.closed_count(1), harness.closed_count(2)), (3, 3));
    // The connections opened last were given the longest idle times.
    let mut last_active: Vec<Instant> =
        harness.closed.borrow().iter().map(|closed| closed.last_active).collect();
    last_active.sort_unstable();
    let expected = [19, 18, 17, 16, 15, 13];
    let actual: Vec<u64> = last_active.iter().map(|time| 19 - (*time - last_active[0]).as_secs()).collect();
    assert_eq!(actual, expected);
}

#[tokio::test(start_paused = true)]
async fn closes_within_rate_limit() {
    for per_second in [1, 2, 3, 25] {
        let harness = add_third_backend(json!({"connectionsPerSecond": per_second}), Some(3)).await;
        let closed = harness.closed.borrow();
        assert_eq!(closed.len(), 6, "{per_second}");
        for first in closed.iter() {
            let within = |closed: &&ClosedConnection| {
                closed.closed_at >= first.closed_at
                    && closed.closed_at - first.closed_at < Duration::from_millis(999)
            };
            assert!(closed.iter().filter(within).count() <= per_second, "{per_second}: {closed:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn closes_only_quota_without_reconnects() {
    assert_eq!(add_third_backend(json!({}), None).await.closed.borrow().len(), 6);
}

#[tokio::test(start_paused = true)]
async fn disabled_by_default() {
    assert_eq!(add_third_backend(Value::Null, Some(3)).await.closed.borrow().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn keeps_active_and_waiting_connections() {
    let harness = Harness::new(&[1]).await;
    let waiting = harness.open(0, 1, 3600);
    waiting.awaiting_response.set(true);
    let active = harness.open(1, 1, 0);
    let idle = [harness.open(0, 1, 3600), harness.open(1, 1, 3600)];
    let keep_active = async {
        harness.backend_sets.send_replace(backend_set(&[1, 2]));
        loop {
            active.last_active.set(Instant::now());
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    };
    tokio::select! {
        () = harness.run(json!({"connectionsPerSecond": 100}), Duration::from_secs(60), None) => {}
        () = keep_active => {}
    }
    assert_eq!(harness.closed.borrow().len(), 2);
    for (connection, expect_closed) in
        [(&waiting, false), (&active, false), (&idle[0], true), (&idle[1], true)]
    {
        assert_eq!(futures::FutureExt::now_or_never(connection.close_requested()).is_some(), expect_closed);
    }
}

#[tokio::test(start_paused = true)]
async fn recovered_backend_regains_its_share() {
    let harness = Harness::new(&[1, 2]).await;
    (0..8).for_each(|count| drop(harness.open(count % 2, 1, 3600)));
    let recover = async {
        tokio::time::sleep(Duration::from_secs(5)).await;
        for backends in [&[1][..], &[1, 2]] {
            harness.backend_sets.send_replace(backend_set(backends));
            harness.wait_for_backends(backends.len()).await;
        }
        pending::<()>().await;
    };
    tokio::select! {
        () = harness.run(json!({}), Duration::from_secs(60), Some(2)) => {}
        () = recover => {}
    }
    assert_eq!(harness.closed_count(1), 4);
}
