//! Validates the files that a configuration refers to, such as certificates, keys and passwords, by loading
//! them the same way as `sidecar run`.

use std::io;

use crds::config::{HttpListener, WeightedSource};
use prometheus_client::registry::Registry;
use sidecar_auth::CredentialStores;
use sidecar_base::problem::ok_or_record;
use sidecar_core::{
    balance::HealthChecks,
    config::{LineIndex as FileLines, Problem, RuntimeConfig, ValidatedListener},
    telemetry::{log_writer::AccessLogWriter, spans::SpanExporters},
};
use sidecar_http_balancer::{CacheRegistry, HttpChallenge, SharedServices, SigningServices};
use sidecar_kv_server as kv;
use sidecar_net::{ListenerEndpoint, tls::TlsStore};
use sidecar_s3_cache::{Cache, DiskSettings, credentials};
use tokio::{runtime::Builder, sync::watch};

use super::listeners::ListenerBuilder;
use crate::acme;

/// Returns the problems with the files that `config` refers to. `text` is the configuration's source, used to
/// add line numbers.
pub fn validate_files(text: &str, config: &RuntimeConfig) -> io::Result<Vec<Problem>> {
    // Preparing a listener spawns tasks, which requires a Tokio runtime. This runtime is never polled, so the
    // tasks never run or open connections.
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let _guard = runtime.enter();
    let services = SharedServices {
        log_writer: AccessLogWriter::start(io::sink(), &mut Registry::default())?,
        credential_stores: CredentialStores::default(),
        exporters: SpanExporters::default(),
        caches: CacheRegistry::default(),
        acme_challenge: HttpChallenge::default(),
        signing: SigningServices::default(),
    };
    let tls = TlsStore::default();
    let checks = HealthChecks::default();
    let mut subscribe = |_: &ListenerEndpoint, _: &[WeightedSource]| watch::Sender::default().subscribe();
    let mut builder = ListenerBuilder {
        tls: &tls,
        services: &services,
        health_checks: &checks,
        subscribe_to_sources: &mut subscribe,
        zone: None,
        mesh_spec: None,
        backend_sets: Vec::new(),
    };
    let mut problems = Vec::new();
    for (view, listener) in config.listeners_with_views() {
        let mut listener_problems = Vec::new();
        let without_tiers = match listener {
            ValidatedListener::Http(http) => http.cache.as_ref().map(|cache| {
                ok_or_record(&mut listener_problems, "cache", Cache::validate(cache));
                ok_or_record(&mut listener_problems, "cache", DiskSettings::resolve(cache, &http.name));
                // Leave out the cache's tiers, since opening them would use the disk and the store.
                let mut cache = cache.clone();
                cache.settings.bucket = None;
                cache.settings.local.get_or_insert_default().capacity = crds::units::ByteSize::mebibytes(0);
                ValidatedListener::Http(
                    HttpListener { cache: Some(cache), ..HttpListener::clone(http) }.into(),
                )
            }),
            _ => None,
        };
        let prepared = builder.prepare(without_tiers.as_ref().unwrap_or(listener), None);
        listener_problems.extend(prepared.err().into_iter().flatten());
        let acme_problems = listener.acme().map(acme::check).unwrap_or_default();
        listener_problems
            .extend(acme_problems.into_iter().map(|problem| problem.with_path_prefix("tls.acme")));
        problems.extend(
            listener_problems.into_iter().map(|problem| problem.with_path_prefix(&view.field_path())),
        );
    }
    problems.extend(config.kv().and_then(|store| kv::validate_config(store, &tls).err()));
    if let Some(settings) = config.aws_credentials() {
        ok_or_record(&mut problems, "awsCredentials", credentials::validate(settings));
    }
    if !problems.is_empty() {
        FileLines::parse(text).assign_lines(&mut problems);
    }
    Ok(problems)
}
