//! The registry of running health checks. Listeners, routes and sites that check the same server with the
//! same settings share one check, so the server is not probed once for each of them.

use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use crds::{config::BackendProtocol, mesh::EdgeProtocol, units::Address};
use http::StatusCode;
use parking_lot::Mutex;
use sidecar_net::{
    ConnectTarget,
    mesh::{TunnelRoute, TunnelTarget, is_denial},
    probe_half_open,
    tls::{TlsClient, TlsPeer},
};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::{
    Backend,
    check::{self, CheckBatches, HealthCheckConfig},
    subscribers::{CheckSubscriber, CheckSubscribers},
    watcher::{CheckObservers, HealthVerdict},
};
use crate::probe::{GrpcProbe, HttpProbe, Probe, ProbeError};

static NEXT_SUBSCRIPTION_ID: AtomicU64 = AtomicU64::new(1);

/// A registry of all running health checks, indexed by backend address.
#[derive(Clone, Default)]
pub struct HealthChecks {
    registry: Arc<CheckRegistry>,
    batches: Arc<CheckBatches>,
}

type ChecksByAddress = HashMap<Address, Vec<(CheckKey, Weak<RunningCheck>)>>;
type CheckRegistry = Mutex<ChecksByAddress>;

/// The target and settings of a check. Backends with equal keys share one check.
#[derive(Clone, PartialEq)]
struct CheckKey {
    address: Address,
    alternate_addresses: Option<Arc<[Address]>>,
    host: Option<Arc<str>>,
    host_override: Option<Arc<str>>,
    tls: Option<Arc<TlsClient>>,
    tunnel_target: Option<TunnelTarget>,
    protocol: Option<BackendProtocol>,
    config: Arc<HealthCheckConfig>,
}

struct RunningCheck {
    address: Address,
    subscribers: Arc<CheckSubscribers>,
    registry: Weak<CheckRegistry>,
    _task: AbortOnDropHandle<()>,
}

/// A backend's subscription to a shared check. The check stops when its last subscription is dropped.
pub(super) struct CheckSubscription {
    pub(super) id: u64,
    check: Arc<RunningCheck>,
}

impl HealthChecks {
    /// Subscribes a backend to its health check, starting the check if necessary. Also returns the latest
    /// verdict, if there is one.
    pub(super) fn subscribe<D: Send + Sync + 'static>(
        &self,
        backend: &Arc<Backend<D>>,
        config: &Arc<HealthCheckConfig>,
        observers: &CheckObservers,
    ) -> (CheckSubscription, Option<HealthVerdict>) {
        let key = CheckKey::new(backend, config);
        let id = NEXT_SUBSCRIPTION_ID.fetch_add(1, Ordering::Relaxed);
        let subscriber = CheckSubscriber {
            backend: Arc::clone(backend) as _,
            subscription_id: id,
            observers: observers.clone(),
        };
        let mut running = self.registry.lock();
        let checks = running.entry(key.address.clone()).or_default();
        let existing =
            checks.iter().filter(|(other, _)| *other == key).find_map(|(_, check)| check.upgrade());
        let (check, verdict) = match existing {
            Some(check) => {
                let verdict = check.subscribers.add(subscriber);
                (check, verdict)
            }
            None => {
                let subscribers = Arc::<CheckSubscribers>::default();
                subscribers.add(subscriber);
                let check = Arc::new(RunningCheck {
                    address: key.address.clone(),
                    registry: Arc::downgrade(&self.registry),
                    _task: key.clone().spawn(backend, &subscribers, Arc::clone(&self.batches)),
                    subscribers,
                });
                checks.push((key, Arc::downgrade(&check)));
                (check, None)
            }
        };
        backend.set_check_trigger(&check.subscribers.check_trigger);
        (CheckSubscription { id, check }, verdict)
    }
}

impl CheckKey {
    fn new<D>(backend: &Backend<D>, config: &Arc<HealthCheckConfig>) -> Self {
        Self {
            address: backend.address.clone(),
            alternate_addresses: backend.alternate_addresses.clone(),
            host: backend.host.clone(),
            host_override: backend.host_override.clone(),
            tls: backend.tls.as_ref().map(|peer| Arc::clone(peer.client())),
            tunnel_target: backend.tunnel.as_ref().map(|peer| peer.target().clone()),
            protocol: backend.protocol,
            config: Arc::clone(config),
        }
    }

    /// Spawns the check loop, starting from the backend's current health status.
    fn spawn<D>(
        self,
        backend: &Backend<D>,
        subscribers: &Arc<CheckSubscribers>,
        batches: Arc<CheckBatches>,
    ) -> AbortOnDropHandle<()> {
        let initial = backend.health();
        let tunnel = backend.tunnel.clone();
        let subscribers = Arc::clone(subscribers);
        AbortOnDropHandle::new(tokio::spawn(async move {
            if let Some(peer) = &tunnel {
                peer.wait_for_identity().await;
            }
            let config = &self.config.for_host(self.host.as_deref());
            let probe = self.effective_probe();
            let tls = config.tls.as_ref().or(self.tls.as_ref());
            let peer = tls.map(|tls| TlsPeer::new(Arc::clone(tls), &self.address, self.host.as_deref()));
            let address = self.with_check_port(&self.address);
            let alternates: Vec<Address> = self
                .alternate_addresses
                .iter()
                .flat_map(|alternates| alternates.iter())
                .map(|other| self.with_check_port(other))
                .collect();
            // Only the backends of HTTP listeners have a protocol.
            let protocol = if self.protocol.is_some() { EdgeProtocol::Http } else { EdgeProtocol::Tcp };
            let tunnel = tunnel.as_ref().map(|peer| TunnelRoute { peer, protocol, is_health_check: true });
            let check = || async {
                let started = Instant::now();
                let is_http_probe = matches!(probe, Probe::Http(_));
                let target = ConnectTarget {
                    alternate_addresses: &alternates,
                    direct_tls: is_http_probe,
                    host: self.host.as_deref(),
                    tunnel,
                    ..ConnectTarget::new(&address, peer.as_ref())
                };
                let mut outcome = self.run_probe(&probe, target).await;
                // New access rules reset the checks that are in flight.
                if tunnel.is_some()
                    && outcome.as_ref().is_err_and(ProbeError::may_be_reset)
                    && let Err(error) = probe_half_open(target, config.timeout).await
                    && is_denial(&error)
                {
                    outcome = Err(ProbeError::Denied(error));
                }
                let outcome = match outcome {
                    Err(ProbeError::Refused) => Err(self.diagnose_refused_connection(&address, tunnel).await),
                    Err(ProbeError::Denied(error))
                        if address != self.address && self.accepts_traffic(tunnel).await =>
                    {
                        Err(ProbeError::CheckPortDenied(error))
                    }
                    outcome => outcome,
                };
                let get = if let Probe::Http(get) = &probe { Some(get) } else { None };
                subscribers.run_callbacks(&self.address, get, started.elapsed(), outcome.as_ref().copied());
                outcome.map(drop)
            };
            check::run_check_loop(&subscribers, config, &batches, initial, check).await;
        }))
    }

    async fn run_probe(
        &self,
        probe: &Probe,
        target: ConnectTarget<'_>,
    ) -> Result<Option<StatusCode>, ProbeError> {
        let config = &self.config;
        let run = |target| probe.check(target, self.protocol, &config.connection_preface, config.timeout);
        // UDP bypasses the mesh, so its backends need no sidecar. Their TCP checks use the tunnel only if the port
        // is closed or leads to a sidecar.
        let may_lack_sidecar = || target.tunnel.is_some_and(|route| !route.peer.captures_plaintext());
        if config.backend_uses_udp && may_lack_sidecar() && !matches!(probe, Probe::Udp(_)) {
            match run(ConnectTarget { tunnel: None, ..target }).await {
                Err(ProbeError::Refused) => {}
                outcome => return outcome,
            }
        }
        run(target).await
    }

    /// Determines whether only the health-check port refuses connections, or the traffic port does too. Panic
    /// mode needs to know, because it only uses backends that still accept connections.
    async fn diagnose_refused_connection(
        &self,
        check_address: &Address,
        tunnel: Option<TunnelRoute<'_>>,
    ) -> ProbeError {
        let config = &self.config;
        let is_same_transport = matches!(config.probe, Probe::Udp(_)) == config.backend_uses_udp;
        if *check_address == self.address && is_same_transport {
            return ProbeError::Refused;
        }
        // A UDP traffic port cannot be tested by connecting, so report only the health-check port as refused.
        if config.backend_uses_udp || self.accepts_traffic(tunnel).await {
            return ProbeError::CheckPortRefused;
        }
        ProbeError::Refused
    }

    /// Returns `true` if the traffic port accepts TCP connections from this pod.
    async fn accepts_traffic(&self, tunnel: Option<TunnelRoute<'_>>) -> bool {
        let alternates = self.alternate_addresses.as_deref().unwrap_or_default();
        let target = ConnectTarget {
            alternate_addresses: alternates,
            tunnel,
            ..ConnectTarget::new(&self.address, None)
        };
        probe_half_open(target, self.config.timeout).await.is_ok()
    }

    fn effective_probe(&self) -> Probe {
        let mut probe = self.config.probe.clone();
        if let (
            Probe::Http(HttpProbe { host, .. }) | Probe::Grpc(GrpcProbe { host, .. }),
            Some(host_override),
        ) = (&mut probe, &self.host_override)
        {
            host.get_or_insert_with(|| host_override.to_string());
        }
        probe
    }

    /// Returns `address` with the check port, if one is configured.
    fn with_check_port(&self, address: &Address) -> Address {
        match (address, self.config.port) {
            (Address::Ip(address), Some(port)) => Address::from((address.ip(), port)),
            (address, _) => address.clone(),
        }
    }
}

impl Drop for CheckSubscription {
    fn drop(&mut self) {
        self.check.subscribers.remove(self.id);
    }
}

impl Drop for RunningCheck {
    fn drop(&mut self) {
        let Some(registry) = self.registry.upgrade() else { return };
        let mut running = registry.lock();
        if let Some(checks) = running.get_mut(&self.address) {
            checks.retain(|(_, check)| check.strong_count() > 0);
            if checks.is_empty() {
                running.remove(&self.address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
        sync::watch,
        time::timeout,
    };

    use super::*;
    use crate::balance::{BackendSet, Balancer, BalancerConfig, Endpoint, HealthStatus, SiteInput};

    fn balancer(checks: &HealthChecks, name: &str, server: &Address, health: &str) -> Balancer<()> {
        let listener = format!("{{name: {name}, port: 1, sites: [], health: {health}}}");
        let rules =
            BalancerConfig::from(&serde_yaml::from_str::<crds::config::HttpListener>(&listener).unwrap());
        let endpoints = vec![Endpoint::new(server.clone())];
        let set = BackendSet { endpoints, synced: true, ..BackendSet::default() };
        let (_, backends) = watch::channel(Arc::new(set));
        let site =
            SiteInput { name: name.into(), backends, tls: None, protocol: Some(BackendProtocol::Http1) };
        Balancer::start(name, checks, rules, vec![site])
    }

    async fn wait_until_up(balancer: &Balancer<()>) -> Arc<Backend<()>> {
        let mut picker = balancer.picker();
        let up = picker.wait_for(|picker| picker.backends[0].health() == HealthStatus::Up);
        let picker = timeout(Duration::from_secs(10), up)
            .await
            .expect("timed out waiting for a passing check")
            .unwrap();
        Arc::clone(&picker.backends[0])
    }

    #[tokio::test]
    async fn listeners_share_identical_health_check() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = Address::from(server.local_addr().unwrap());
        let checks = HealthChecks::default();
        let serve_check = || async {
            let accepted = timeout(Duration::from_secs(10), server.accept()).await;
            let (mut client, _) = accepted.expect("timed out waiting for a check").unwrap();
            client.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await.unwrap();
            // The checker closes the connection once it has the response.
            let _ = client.read_to_end(&mut Vec::new()).await;
        };
        let first = balancer(&checks, "first", &address, "{interval: 1h, path: /}");
        serve_check().await;
        wait_until_up(&first).await;

        let second = balancer(&checks, "second", &address, "{interval: 1h, path: /}");
        let backend = Arc::clone(&second.picker().borrow().backends[0]);
        assert_eq!(backend.health(), HealthStatus::Up, "a new subscriber gets the last result immediately");
        let sequence = backend.trigger_check_and_get_sequence();
        serve_check().await;
        let checked = async {
            while wait_until_up(&first).await.check_result_since(sequence).is_none() {
                tokio::task::yield_now().await;
            }
        };
        timeout(Duration::from_secs(10), checked)
            .await
            .expect("all subscribers should get the result of a requested check");

        let other = balancer(&checks, "other", &address, "{interval: 2h, path: /}");
        serve_check().await;
        wait_until_up(&other).await;
        assert_eq!(checks.registry.lock()[&address].len(), 2);
        drop((first, second, other));
        let stopped = async {
            while !checks.registry.lock().is_empty() {
                tokio::task::yield_now().await;
            }
        };
        timeout(Duration::from_secs(10), stopped).await.expect("checks should stop with the last listener");
    }
}
