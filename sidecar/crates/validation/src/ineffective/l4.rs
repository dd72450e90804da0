//! Ineffective settings of TCP and UDP listeners.

use crds::config::{
    ClientCaMode, ConnectionLog, L4BalanceAlgorithm, OnBackendDown, PlainTextPolicy, ServerCheck,
    TcpBackendLimits, TcpKeepAlive, TcpListener, TcpSettings, UdpListener,
};

use super::backends;
use crate::field_scope::FieldScope;

pub(super) fn check_tcp(listener: &TcpListener, scope: &mut FieldScope<'_>) {
    let TcpListener { settings, health, .. } = listener;
    check_health(health, &mut scope.field("health"));
    if !health.enabled {
        let fields = [("onBackendDown", settings.on_backend_down == OnBackendDown::Close)];
        scope.report_unused(&fields, "without health checks", "set health.enabled: true");
    } else if listener.effective_protocol().is_some()
        && health.schedule.port.is_none()
        && (health.mysql.is_some() || health.redis.is_some() || health.http.is_some())
    {
        let message = "this type of check always fails on a PostgreSQL port";
        scope.field("health").report(message, "use a postgres check, or set health.port");
    }
    if listener.address.ip().is_none() && !settings.proxy_protocol.accept {
        let fields = [("balance", settings.balance == L4BalanceAlgorithm::SourceHash)];
        let condition = "on a Unix socket, whose clients have no address";
        scope.report_unused(&fields, condition, "listen on an IP address");
    }
    if let Some(tls) = listener.tls.as_ref().filter(|tls| tls.plain_text == PlainTextPolicy::Allow) {
        let tls = &tls.settings.settings;
        if tls.identity.is_some()
            || tls.client_ca.as_ref().is_some_and(|ca| ca.mode == ClientCaMode::Required)
        {
            let message = "lets clients skip the certificate that clientCa or identity requires";
            scope.field("tls.plainText").report(message, "set plainText: Refuse");
        }
    }
    check_queue(&settings.backend_limits, &mut scope.field("backendLimits"));
    check_timers(settings, scope);
    check_access_log(settings.access_log.as_ref(), scope);
    backends::check_tls(
        listener.backend_tls.as_ref().map(|tls| &tls.settings),
        &mut scope.field("backendTls"),
    );
    backends::check_outlier_detection(&settings.outlier_detection, scope);
    backends::check_zones(&listener.view(0), settings.traffic_distribution, scope);
}

pub(super) fn check_udp(listener: &UdpListener, scope: &mut FieldScope<'_>) {
    if let Some(health) = &listener.health {
        check_health(health, &mut scope.field("health"));
    }
    if listener.sites.len() > 1 && listener.health.as_ref().is_none_or(|health| !health.enabled) {
        let message = "without health checks, a site that stops answering does not fail over";
        scope.field("sites").report(message, "set health");
    }
    check_access_log(listener.settings.access_log.as_ref(), scope);
    backends::check_zones(&listener.view(0), listener.settings.traffic_distribution, scope);
}

fn check_health(health: &ServerCheck, scope: &mut FieldScope<'_>) {
    if health.enabled {
        backends::check_tls(health.tls.as_ref(), &mut scope.field("tls"));
    } else {
        let disabled = ServerCheck { enabled: false, ..ServerCheck::default() };
        scope.report_unused_changes(health, &disabled, "with enabled: false", "enable health checks");
    }
}

fn check_queue(limits: &TcpBackendLimits, scope: &mut FieldScope<'_>) {
    let defaults = TcpBackendLimits::default();
    if limits.max_connections.is_none() {
        scope.report_unused_changes(limits, &defaults, "without maxConnections", "set maxConnections");
    } else if limits.max_queued == 0 {
        let fields = [("queueTimeout", limits.queue_timeout != defaults.queue_timeout)];
        scope.report_unused(&fields, "with maxQueued: 0", "raise maxQueued");
    }
}

fn check_timers(settings: &TcpSettings, scope: &mut FieldScope<'_>) {
    let TcpSettings { keep_alive, timeouts, rebalance, .. } = settings;
    let defaults = TcpKeepAlive::default();
    if !timeouts.idle.as_std().is_zero() {
        let fields = [
            ("keepAlive", *keep_alive != defaults && keep_alive.after >= timeouts.idle),
            ("rebalance", rebalance.is_some_and(|rebalance| rebalance.quiet >= timeouts.idle)),
        ];
        let condition = "because timeouts.idle closes a quiet connection first";
        scope.report_unused(&fields, condition, "raise timeouts.idle");
    }
    // Linux ignores TCP_KEEPCNT on a socket that has TCP_USER_TIMEOUT.
    let fields = [("keepAlive.probes", timeouts.user.is_some() && keep_alive.probes != defaults.probes)];
    let condition = "with timeouts.user, which decides when a peer is dead";
    scope.report_unused(&fields, condition, "unset timeouts.user");
}

fn check_access_log(log: Option<&ConnectionLog>, scope: &mut FieldScope<'_>) {
    if let Some(log) = log.filter(|log| log.errors_only) {
        let fields = [("accessLog.sampleOneIn", log.sample_one_in.get() > 1)];
        scope.report_unused(&fields, "with errorsOnly, because errors are always logged", "unset errorsOnly");
    }
}
