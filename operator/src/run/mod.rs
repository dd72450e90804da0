//! `operator run`: starts the clients, watches, certificates, webhook, admin listener, leader election and
//! controller, and shuts them down gracefully.
//!
//! On SIGTERM, /readyz fails and the lease is released immediately. The webhook keeps accepting connections
//! until no API server routes to it, and closes each one after its response. It then drains in-flight
//! requests and the process exits, so no admission fails during shutdown.
//!
//! If a task exits unexpectedly, so does the process. The kubelet restarts it while the other replica keeps
//! serving.

mod clients;
#[cfg(target_os = "linux")]
mod descriptors;
mod readiness;
mod signals;

use std::{future::pending, io, net::SocketAddr, sync::Arc, time::Duration};

use axum::Router;
use futures::{FutureExt, future::OptionFuture};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::Client;
use operator_diagnosis::{errors::format_error_chain, policy_source::KubePolicySource};
use operator_injection::{
    index::{Index, ObjectKey},
    inject::{InjectSettings, captured::names::parse_cluster_domain},
};
use operator_plugin::RunArgs;
use prometheus_client::{metrics::gauge::Gauge, registry::Registry};
use tokio::{
    net::TcpListener,
    sync::watch,
    task::{JoinError, JoinHandle, JoinSet},
};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

pub use self::clients::ApiClients;
use self::{
    clients::{
        STARTUP_REQUEST_TIMEOUT, deployment_owner_reference, has_endpoint_slices, with_startup_timeout,
    },
    readiness::{track_leader_gauge, track_readiness, watch_certificates},
};
use crate::{
    certificates::{
        CertError, SERVING_CERT_EXPIRY, ServingCert, ServingCertError, WebhookCertLifetimes,
        WebhookCertManager, WebhookCertWatcher, WebhookObjectNames, service_dns_names, watch_cert_directory,
    },
    controller::{self, OperatorInstallation, PlanContext, Reconciler, lease::LeaderElector},
    identity::{self, IdentityLifetimes, IdentitySigner, InvalidLifetimesError},
    lookup::{self, LookupHub, LookupSettings},
    relay::{self, RelayCache},
    server::{self, ServerLimits},
    status_page::{CertificateExpiry, StatusPage, service_graph::ServiceGraph},
    telemetry::{self, Readiness},
    watches::index_watches,
    webhook,
};

/// How long the webhook keeps accepting after SIGTERM, so that the endpoint removal reaches kube-proxy on
/// every control-plane node.
const LAME_DUCK_PERIOD: Duration = Duration::from_secs(8);

/// Time allowed for in-flight requests after the lame-duck period. An admission request times out after 5 s.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

const CACHES_READINESS_CHECK: &str = "caches";
const CERTIFICATE_READINESS_CHECK: &str = "certificate";
const CA_BUNDLE_READINESS_CHECK: &str = "caBundle";
const SHUTDOWN_READINESS_CHECK: &str = "not shutting down";

/// A fatal operator error, worded for the cluster administrator.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error("no access to a Kubernetes cluster is configured")]
    Configuration(#[from] kube::config::InferConfigError),
    #[error("a request to the API server failed; check the ServiceAccount and the network")]
    Api(#[from] kube::Error),
    #[error("the API server did not respond within {STARTUP_REQUEST_TIMEOUT:?}")]
    ApiTimeout,
    #[error("cannot listen on {address}")]
    Listen { address: SocketAddr, source: io::Error },
    #[error("failed to install signal handlers")]
    Signals(#[source] io::Error),
    #[error(transparent)]
    WebhookCertLifetimes(#[from] CertError),
    #[error(transparent)]
    ServingCert(#[from] ServingCertError),
    #[error(transparent)]
    IdentityLifetimes(#[from] InvalidLifetimesError),
    #[error("{0} exited unexpectedly; this is a bug")]
    TaskExited(&'static str),
    #[error("a task failed; this is a bug")]
    TaskFailed(#[from] JoinError),
}

/// The operator's listening sockets.
pub struct OperatorSockets {
    pub webhook: TcpListener,
    pub identity: TcpListener,
    pub relay: Option<TcpListener>,
    pub admin: TcpListener,
}

/// Runs inside a cluster until SIGTERM or SIGINT.
pub async fn run(args: RunArgs) -> Result<(), RunError> {
    #[cfg(target_os = "linux")]
    descriptors::raise_limit();
    let shutdown = CancellationToken::new();
    let shutdown_signal = signals::listen_for_shutdown().map_err(RunError::Signals)?;
    let sockets = OperatorSockets {
        webhook: listen(args.webhook_address)?,
        identity: listen(args.identity_address)?,
        relay: args.relay_address.map(listen).transpose()?,
        admin: listen(args.admin_address)?,
    };
    let clients = ApiClients::new(kube::Config::infer().await?)?;
    let stop = shutdown.clone();
    tokio::spawn(shutdown_signal.map(move |()| stop.cancel()));
    run_until_shutdown(args, clients, sockets, shutdown).await
}

/// Runs the operator until `shutdown` is canceled, then drains it.
pub async fn run_until_shutdown(
    args: RunArgs,
    clients: ApiClients,
    sockets: OperatorSockets,
    shutdown: CancellationToken,
) -> Result<(), RunError> {
    let mut operator = Operator::build(args, clients, sockets, &shutdown).await?;
    operator.serve(&shutdown).await?;
    operator.drain().await
}

/// The tasks of a running operator.
struct Operator {
    readiness: Readiness,
    /// The watch, certificate and admin listener tasks. They run until the process exits, because the webhook
    /// needs them while it drains.
    background_tasks: SupervisedTasks,
    /// Tasks that do work only while this replica is the leader. They stop first on shutdown, so that another
    /// replica can take over.
    leader_tasks: SupervisedTasks,
    leader_election_task: JoinHandle<()>,
    release_lease: CancellationToken,
    listener_task: JoinHandle<()>,
    close_listeners: CancellationToken,
}

impl Operator {
    /// Creates all components and spawns their tasks.
    async fn build(
        args: RunArgs,
        clients: ApiClients,
        sockets: OperatorSockets,
        shutdown: &CancellationToken,
    ) -> Result<Self, RunError> {
        let lifetimes = WebhookCertLifetimes::new(args.ca_validity.as_std(), args.leaf_validity.as_std())?;
        let owner = with_startup_timeout(deployment_owner_reference(&clients.retrying, &args)).await?;
        let has_slices = with_startup_timeout(has_endpoint_slices(&clients.retrying)).await?;

        let mut registry = Registry::default();
        let (leading_tx, leading) = watch::channel(false);
        let mut builder = OperatorBuilder::new(args, clients.non_retrying, leading, &mut registry)?;
        let mut webhook = builder.build_webhook_router(clients.retrying, &mut registry);
        let issuer = builder.build_identity_router(&mut registry).merge(builder.start_lookups(&mut registry));
        let (admin, authenticated_metrics) = builder.build_admin_routers(registry);
        if let Some(metrics) = authenticated_metrics {
            webhook = webhook.merge(metrics);
        }
        let webhook = server::with_connection_close(webhook, shutdown.clone());

        for watch in index_watches(&builder.client, &builder.index) {
            builder.background_tasks.spawn("a watch", watch);
        }
        builder.spawn_identity_ca();
        builder.spawn_admin(sockets.admin, admin);
        builder.spawn_certificates(lifetimes, owner.clone());
        let release_lease = CancellationToken::new();
        let lease = tokio::spawn(builder.build_leader_elector(owner).run(
            clients.lease,
            leading_tx,
            release_lease.clone(),
        ));
        builder.spawn_controller(has_slices, sockets.relay.is_some(), shutdown);

        let close_listeners = CancellationToken::new();
        let close = || close_listeners.clone();
        let tls = builder.serving_cert.tls_config();
        let webhook =
            server::serve(ServerLimits::WEBHOOK, sockets.webhook, tls, webhook, close(), DRAIN_TIMEOUT);
        let tls = builder.signer.tls_config();
        let issuer =
            server::serve(ServerLimits::IDENTITY, sockets.identity, tls, issuer, close(), DRAIN_TIMEOUT);
        let relay = builder.start_relay(sockets.relay, close());
        let listeners = tokio::spawn(futures::future::join3(webhook, issuer, relay).map(drop));

        Ok(Self {
            readiness: builder.readiness,
            background_tasks: builder.background_tasks,
            leader_tasks: builder.leader_tasks,
            leader_election_task: lease,
            release_lease,
            listener_task: listeners,
            close_listeners,
        })
    }

    /// Waits for `shutdown`. Fails if a task or a listener ends first.
    async fn serve(&mut self, shutdown: &CancellationToken) -> Result<(), RunError> {
        info!(version = env!("CARGO_PKG_VERSION"), "started");
        let error = tokio::select! {
            () = shutdown.cancelled() => return Ok(()),
            served = &mut self.listener_task => {
                return Err(served.map_or_else(RunError::TaskFailed, |()| RunError::TaskExited("a listener")));
            }
            error = self.background_tasks.wait_for_exit() => error,
            error = self.leader_tasks.wait_for_exit(), if !shutdown.is_cancelled() => error,
        };
        if shutdown.is_cancelled() { Ok(()) } else { Err(error) }
    }

    /// Releases the lease, keeps accepting for [`LAME_DUCK_PERIOD`], and then finishes in-flight requests.
    async fn drain(self) -> Result<(), RunError> {
        info!("shutting down: reporting not ready and serving for another {LAME_DUCK_PERIOD:?}");
        self.readiness.set(SHUTDOWN_READINESS_CHECK, false);
        drop(self.leader_tasks);
        self.release_lease.cancel();
        let lame_duck = tokio::time::sleep(LAME_DUCK_PERIOD);
        self.leader_election_task.await?;
        lame_duck.await;
        self.close_listeners.cancel();
        self.listener_task.await?;
        info!("the operator has stopped");
        Ok(())
    }
}

/// The state that the operator's components share, and the tasks spawned so far.
struct OperatorBuilder {
    args: RunArgs,
    client: Client,
    settings: InjectSettings,
    index: Arc<Index>,
    serving_cert: Arc<ServingCert>,
    signer: Arc<IdentitySigner>,
    readiness: Readiness,
    is_leader: watch::Receiver<bool>,
    leader_gauge: Gauge,
    background_tasks: SupervisedTasks,
    leader_tasks: SupervisedTasks,
}

impl OperatorBuilder {
    fn new(
        args: RunArgs,
        client: Client,
        leading: watch::Receiver<bool>,
        registry: &mut Registry,
    ) -> Result<Self, RunError> {
        let settings = load_settings(&args);
        let readiness = Readiness::new(&[
            CACHES_READINESS_CHECK,
            CERTIFICATE_READINESS_CHECK,
            CA_BUNDLE_READINESS_CHECK,
            SHUTDOWN_READINESS_CHECK,
        ]);
        readiness.set(SHUTDOWN_READINESS_CHECK, true);
        let leader_gauge = telemetry::register_replica_metrics(registry);
        let index = Arc::new(Index::with_excluded_namespaces(settings.never_injected_namespaces()));
        index.configure_networks(&args.cluster_networks);
        controller::metrics::register(registry, &index, &leader_gauge);
        telemetry::register_watch_metrics(registry, &index.api_health);
        let serving_cert = Arc::new(ServingCert::new()?);
        SERVING_CERT_EXPIRY.register(registry, serving_cert.expiry_gauge.clone());
        let signer = build_signer(&args)?;
        Ok(Self {
            args,
            client,
            settings,
            index,
            serving_cert,
            signer,
            readiness,
            is_leader: leading,
            leader_gauge,
            background_tasks: SupervisedTasks::default(),
            leader_tasks: SupervisedTasks::default(),
        })
    }

    fn build_webhook_router(&self, client: Client, registry: &mut Registry) -> Router {
        webhook::router(webhook::WebhookState {
            policies: Arc::new(KubePolicySource { client, index: Arc::clone(&self.index) }),
            cluster: Arc::clone(&self.index.cluster),
            settings: Arc::new(self.settings.clone()),
            metrics: Arc::new(webhook::WebhookMetrics::register(registry)),
        })
    }

    fn build_identity_router(&self, registry: &mut Registry) -> Router {
        identity::router(identity::IssuerState {
            client: self.client.clone(),
            index: Arc::clone(&self.index),
            signer: Arc::clone(&self.signer),
            metrics: identity::IssuerMetrics::register(registry, &self.signer),
        })
    }

    /// Spawns the task that pushes changes to meshed sidecars, and returns the router of their lookups.
    fn start_lookups(&mut self, registry: &mut Registry) -> Router {
        let args = &self.args;
        let services =
            [&args.identity_service, &args.webhook_service].map(|name| ObjectKey::new(&args.namespace, name));
        let settings = LookupSettings::new(&self.settings.cluster_domain, services);
        let hub = Arc::new(LookupHub::new(Arc::clone(&self.index), settings, registry));
        self.background_tasks.spawn("the lookup task", Arc::clone(&hub).run());
        lookup::router(hub)
    }

    /// Returns the router of the admin port. If metrics require authentication, it also returns a router for
    /// them, to be served over TLS on the webhook's port.
    fn build_admin_routers(&self, registry: Registry) -> (Router, Option<Router>) {
        let registry = Arc::new(registry);
        let readiness = self.readiness.clone();
        if self.args.metrics_authentication {
            (
                telemetry::router(None, readiness),
                Some(telemetry::authenticated_metrics_router(registry, self.client.clone())),
            )
        } else {
            (telemetry::router(Some(registry), readiness).merge(self.build_status_page().router()), None)
        }
    }

    /// Builds the status page, which shares the port of the metrics.
    fn build_status_page(&self) -> StatusPage {
        // These warning thresholds match the Prometheus alerts for certificate expiry.
        let certificates = vec![
            CertificateExpiry {
                name: "webhook serving certificate",
                expiry: self.serving_cert.expiry_gauge.clone(),
                warn_before: self.args.leaf_validity.as_std() / 4,
            },
            CertificateExpiry {
                name: "sidecar identity CA",
                expiry: self.signer.ca_expiry.clone(),
                warn_before: self.args.identity_ca_validity.as_std() / 6,
            },
        ];
        StatusPage {
            index: Arc::clone(&self.index),
            settings: self.settings.clone(),
            leader_gauge: self.leader_gauge.clone(),
            certificates,
            replica_name: self.args.pod_name.clone(),
            graph: ServiceGraph::new(self.client.clone(), Arc::clone(&self.index)),
        }
    }

    fn spawn_identity_ca(&mut self) {
        let secret = (self.args.namespace.as_str(), self.args.identity_secret.as_str());
        let manager = identity::IdentityCaManager::new(
            self.client.clone(),
            Arc::clone(&self.index),
            Arc::clone(&self.signer),
            secret,
            self.args.identity_ca_dir.clone(),
        );
        self.background_tasks.spawn("the identity CA manager", manager.run(self.is_leader.clone()));
    }

    /// Spawns the admin listener, and the tasks that update readiness and the leader metric.
    fn spawn_admin(&mut self, listener: TcpListener, admin: Router) {
        let tasks = &mut self.background_tasks;
        let readiness = self.readiness.clone();
        tasks.spawn(
            "the readiness task",
            track_readiness(readiness, Arc::clone(&self.index), Arc::clone(&self.serving_cert)),
        );
        tasks.spawn(
            "the leader metric task",
            track_leader_gauge(self.leader_gauge.clone(), self.is_leader.clone()),
        );
        tasks.spawn("the admin listener", async move {
            let admin = admin.into_make_service_with_connect_info::<SocketAddr>();
            if let Err(error) = axum::serve(listener, admin).await {
                warn!(error = format_error_chain(&error), "the admin listener failed");
            }
        });
    }

    /// Keeps the webhook's certificate current, either from a directory or from the operator's own CA.
    fn spawn_certificates(&mut self, lifetimes: WebhookCertLifetimes, owner: Option<OwnerReference>) {
        let tasks = &mut self.background_tasks;
        if let Some(directory) = self.args.certificate_dir.clone() {
            self.readiness.set(CA_BUNDLE_READINESS_CHECK, true);
            let serving_cert = Arc::clone(&self.serving_cert);
            tasks.spawn("the certificate watcher", async move {
                watch_cert_directory(&directory, &serving_cert).await
            });
            return;
        }
        let names = WebhookObjectNames {
            namespace: self.args.namespace.clone(),
            secret_name: self.args.certificate_secret.clone(),
            service_name: self.args.webhook_service.clone(),
            configuration_name: self.args.webhook_configuration.clone(),
        };
        let watcher = Arc::new(WebhookCertWatcher::default());
        let watches = watch_certificates(
            self.client.clone(),
            names.clone(),
            Arc::clone(&watcher),
            Arc::clone(&self.serving_cert),
            self.readiness.clone(),
        );
        tasks.spawn("the certificate watches", watches);
        let manager = WebhookCertManager::new(
            self.client.clone(),
            names,
            lifetimes,
            owner,
            self.serving_cert.subscribe_leaf(),
        );
        let leading = self.is_leader.clone();
        self.leader_tasks
            .spawn("the certificate manager", async move { manager.run(leading, &watcher).await });
    }

    fn build_leader_elector(&self, owner: Option<OwnerReference>) -> LeaderElector {
        LeaderElector {
            namespace: self.args.namespace.clone(),
            lease_name: self.args.lease.clone(),
            identity: self.args.pod_name.clone(),
            owner,
        }
    }

    fn spawn_controller(&mut self, has_slices: bool, has_relay: bool, shutdown: &CancellationToken) {
        let args = &self.args;
        let mut identity = identity::IdentitySettings::new(
            &args.namespace,
            &args.identity_service,
            &args.identity_trust_domain,
        );
        if has_relay {
            identity = identity.with_relay();
        }
        let eviction = args.evict.then(|| OperatorInstallation {
            deployment: ObjectKey::new(&args.namespace, &args.deployment),
            webhook_configuration_name: args.webhook_configuration.clone(),
        });
        let context = PlanContext {
            settings: self.settings.clone(),
            has_endpoint_slices: has_slices,
            identity,
            operator_install: eviction,
        };
        let reconciler =
            Reconciler::new(self.client.clone(), Arc::clone(&self.index), context, args.pod_name.clone());
        let controller = controller::run(Arc::new(reconciler), self.is_leader.clone(), shutdown.clone());
        self.leader_tasks.spawn("the controller", controller);
    }

    /// Spawns the relay's watches and returns its server. Without a listener, the relay is disabled and the
    /// future completes immediately.
    fn start_relay(
        &mut self,
        listener: Option<TcpListener>,
        close: CancellationToken,
    ) -> OptionFuture<impl Future<Output = ()> + use<>> {
        let server = listener.map(|listener| {
            let cache = Arc::new(RelayCache::default());
            for watch in relay::relay_cache_watches(&self.client, &self.index, &cache) {
                self.background_tasks.spawn("a relay watch", watch);
            }
            let router = relay::router(relay::RelayState {
                cache,
                index: Arc::clone(&self.index),
                shutdown: close.clone(),
            });
            let tls = self.signer.tls_config();
            server::serve(ServerLimits::RELAY, listener, tls, router, close, DRAIN_TIMEOUT)
        });
        server.into()
    }
}

/// Builds the injection settings from the arguments and the cluster domain in `/etc/resolv.conf`.
fn load_settings(args: &RunArgs) -> InjectSettings {
    let mut settings = InjectSettings {
        image_pull_policy: args.sidecar_image_pull_policy,
        image_pull_secrets: args.sidecar_image_pull_secrets.clone(),
        bounds: args.bounds.clone().into(),
        excluded_namespaces: args.excluded_namespaces.clone(),
        node_agent: args.node_agent,
        ..InjectSettings::new(&*args.sidecar_image, &*args.namespace)
    };
    let resolv_conf = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    if let Some(domain) = parse_cluster_domain(&resolv_conf) {
        domain.clone_into(&mut settings.cluster_domain);
    }
    settings
}

fn build_signer(args: &RunArgs) -> Result<Arc<IdentitySigner>, RunError> {
    let ca_validity = args.identity_ca_validity;
    let cert_validity = args.identity_certificate_validity;
    let lifetimes = IdentityLifetimes::new(ca_validity.as_std(), cert_validity.as_std())?;
    let service = service_dns_names(&args.namespace, &args.identity_service);
    Ok(Arc::new(IdentitySigner::new(args.identity_trust_domain.clone(), service, lifetimes)?))
}

/// Named tasks that should run for as long as this value lives. Dropping it aborts them.
#[derive(Default)]
struct SupervisedTasks(JoinSet<&'static str>);

impl SupervisedTasks {
    fn spawn(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.0.spawn(task.map(move |()| name));
    }

    /// Waits until any task exits, and returns that as an error.
    async fn wait_for_exit(&mut self) -> RunError {
        match self.0.join_next().await {
            Some(Ok(name)) => RunError::TaskExited(name),
            Some(Err(error)) => RunError::TaskFailed(error),
            None => pending().await,
        }
    }
}

fn listen(address: SocketAddr) -> Result<TcpListener, RunError> {
    server::listen(address).map_err(|source| RunError::Listen { address, source })
}
