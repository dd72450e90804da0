//! Carries a Service's session affinity and fallback over to the listeners that use it. Pure; no client required.

use std::iter;

use crds::{
    config::{
        Balance, DnsBackend, DnsRecord, HttpListener, L4Balance, SidecarConfig, TcpListener, UdpListener,
        WeightedSource,
    },
    policy::{CapturedNames, HttpListenerSpec, TcpListenerSpec, UdpListenerSpec},
};

use super::Resolver;
use crate::{
    index::{Index, Key, PortFact, ServiceFact},
    inject::{captured::names::full_name, services::TargetPorts},
};

impl Resolver<'_> {
    pub(super) fn apply_services_to_http(&mut self, spec: &HttpListenerSpec, listener: &mut HttpListener) {
        let sets_balance = listener.settings.balance != Balance::default();
        for site in &mut listener.sites {
            self.apply_services(&spec.name, &spec.names, sets_balance, &mut site.backends);
        }
    }

    pub(super) fn apply_services_to_tcp(&mut self, spec: &TcpListenerSpec, listener: &mut TcpListener) {
        let sets_balance = overrides_affinity(listener.settings.balance);
        let health = &listener.health;
        let checks_role = health.enabled
            && (health.postgres.as_ref().is_some_and(|check| check.role.is_some())
                || health.redis.as_ref().is_some_and(|check| check.role.is_some())
                // As with Patroni, whose status at another port tells the primary from replicas.
                || health.http.is_some() && health.schedule.port.is_some());
        let routed = listener.routes.iter_mut().map(|route| &mut route.backends);
        for backends in iter::once(&mut listener.backends).chain(routed) {
            self.apply_services(&spec.name, &spec.names, sets_balance, backends);
            if checks_role {
                // Behind a cluster IP, the check could reach the primary and the next connection a replica.
                let services = backends.iter_mut().filter_map(WeightedSource::service_mut);
                services.for_each(|service| service.cluster_address = None);
            }
        }
    }

    pub(super) fn apply_services_to_udp(&mut self, spec: &UdpListenerSpec, listener: &mut UdpListener) {
        let sets_balance = overrides_affinity(listener.settings.balance);
        self.apply_services(&spec.name, &spec.names, sets_balance, &mut listener.backends);
    }

    /// Makes the Services of one backend set behave as they do for a direct call, if the listener captures a Service.
    fn apply_services(
        &mut self,
        listener: &str,
        names: &CapturedNames,
        sets_balance: bool,
        backends: &mut [WeightedSource],
    ) {
        let is_captured = names.service.is_some();
        let obstacle = if !is_captured {
            Some("it does not capture a Service")
        } else if sets_balance {
            Some("it sets balance")
        } else {
            (backends.len() > 1).then_some("it balances over further backends")
        };
        for backend in backends.iter_mut().filter_map(WeightedSource::service_mut) {
            let key = Key::new(&backend.namespace, &backend.name);
            let Some(service) = self.index.services.get(&key) else { continue };
            if is_captured && service.headless {
                // DNS returns all pods, whatever internalTrafficPolicy says.
                backend.node_local = false;
            }
            match (service.affinity_timeout, obstacle) {
                (Some(_), Some(why)) => {
                    let note = format!(
                        "listener {listener} ignores sessionAffinity of Service {key}, because {why}"
                    );
                    if !self.notes.contains(&note) {
                        self.notes.push(note);
                    }
                }
                (timeout, _) => backend.session_affinity_timeout = timeout,
            }
        }
    }

    /// Returns the DNS records that list the pods behind a port of a headless Service.
    pub(super) fn headless_dns(
        &self,
        key: &Key,
        service: &ServiceFact,
        port: &PortFact,
    ) -> Option<DnsBackend> {
        if !service.headless {
            return None;
        }
        let host = format!("{}.", full_name(&key.name, &key.namespace, self.domain));
        if port.target.is_none() && !port.name.is_empty() {
            let protocol = port.transport?.as_str().to_ascii_lowercase();
            let host = format!("_{}._{protocol}.{host}", port.name).parse().ok()?;
            return Some(DnsBackend { record: DnsRecord::Srv, ..DnsBackend::new(host, 0) });
        }
        match TargetPorts::new(self.index, &key.namespace, &key.name, service).for_port(port)[..] {
            [target] => Some(DnsBackend::new(host.parse().ok()?, target)),
            _ => None,
        }
    }
}

/// `SourceHash` asks for affinity too, but all clients of a captured name have the same loopback address.
fn overrides_affinity(balance: L4Balance) -> bool {
    ![L4Balance::default(), L4Balance::SourceHash].contains(&balance)
}

/// Removes the cluster IPs that their Services no longer have from backends kept from an earlier configuration.
/// Kubernetes may give such an address to another Service.
pub(crate) fn remove_stale_cluster_ips(config: &mut SidecarConfig, index: &Index) {
    for backend in config.listener_services_mut() {
        let service = index.services.get(&Key::new(&backend.namespace, &backend.name));
        let ips = service.as_ref().map_or(&[][..], |service| &service.cluster_ips);
        backend.cluster_address.take_if(|address| !ips.contains(&address.ip()));
    }
}

#[cfg(test)]
mod tests {
    use crds::{config::ServiceBackend, policy::SidecarPolicy, units::Duration};
    use serde_json::{Value, json};

    use super::*;
    use crate::{
        index::testing,
        resolve::{Resolution, resolve},
    };

    const CAPTURE: &str = "name: a, service: {name: web, port: 80}";

    /// Returns an index with the Service `web`, which has port 80 for TCP and UDP, and these fields.
    fn index(fields: &Value) -> Index {
        let mut spec = json!({"clusterIPs": ["10.96.0.9"], "ports": [
            {"name": "tcp", "port": 80, "targetPort": 8080},
            {"name": "udp", "port": 80, "protocol": "UDP", "targetPort": "game"},
        ]});
        spec.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        let index = Index::default();
        testing::service_with_spec(&index, "shop", "web", &spec);
        index
    }

    fn resolve_spec(index: &Index, spec: &str) -> Resolution {
        let policy = SidecarPolicy::new("data", serde_yaml::from_str(spec).unwrap());
        resolve(&Key::new("shop", "data"), &policy, index, "cluster.local")
    }

    fn backend(index: &Index, spec: &str) -> ServiceBackend {
        resolve_spec(index, spec).config.services().next().unwrap().clone()
    }

    #[test]
    fn captured_service_keeps_affinity() {
        let config = json!({"clientIP": {"timeoutSeconds": 60}});
        for (fields, seconds) in [
            (json!({"sessionAffinity": "ClientIP"}), Some(10_800)),
            (json!({"sessionAffinity": "ClientIP", "sessionAffinityConfig": config}), Some(60)),
            (json!({"sessionAffinity": "None"}), None),
            (json!({"sessionAffinity": "ClientIP", "clusterIP": "None"}), None),
        ] {
            for kind in ["http", "tcp", "udp"] {
                let backend = backend(&index(&fields), &format!("{kind}: [{{{CAPTURE}}}]"));
                assert_eq!(
                    backend.session_affinity_timeout,
                    seconds.map(Duration::from_secs),
                    "{kind} {fields}"
                );
            }
        }
    }

    #[test]
    fn ignored_affinity_is_noted() {
        let index = index(&json!({"sessionAffinity": "ClientIP"}));
        let web = "{service: {name: web, port: 80}}";
        for (spec, why) in [
            (format!("http: [{{{CAPTURE}, balance: RoundRobin}}]"), "it sets balance"),
            (
                format!("tcp: [{{{CAPTURE}, backends: [{web}, {{addresses: ['10.0.0.1:80']}}]}}]"),
                "further backends",
            ),
            (format!("udp: [{{name: a, port: 53, backends: [{web}]}}]"), "does not capture a Service"),
        ] {
            assert_eq!(backend(&index, &spec).session_affinity_timeout, None, "{spec}");
            assert!(resolve_spec(&index, &spec).notes[0].ends_with(why), "{spec}");
        }
    }

    #[test]
    fn captured_headless_service_ignores_local_policy() {
        let index = index(&json!({"clusterIP": "None", "internalTrafficPolicy": "Local"}));
        assert!(!backend(&index, &format!("http: [{{{CAPTURE}}}]")).node_local);
    }

    #[test]
    fn fallback_is_cluster_ip_at_service_port() {
        for kind in ["http", "tcp", "udp"] {
            let backend = backend(&index(&json!({})), &format!("{kind}: [{{{CAPTURE}}}]"));
            assert_eq!((backend.cluster_address, backend.headless_dns), ("10.96.0.9:80".parse().ok(), None));
        }
    }

    #[test]
    fn headless_fallback_is_dns_at_target_port() {
        let index = index(&json!({"clusterIP": "None", "clusterIPs": ["None"]}));
        for (kind, expected) in [
            ("tcp", json!({"host": "web.shop.svc.cluster.local.", "port": 8080})),
            ("udp", json!({"host": "_udp._udp.web.shop.svc.cluster.local.", "record": "Srv"})),
        ] {
            let backend = backend(&index, &format!("{kind}: [{{{CAPTURE}}}]"));
            assert_eq!((backend.cluster_address, json!(backend.headless_dns)), (None, expected));
        }
    }

    #[test]
    fn role_check_has_no_cluster_ip_fallback() {
        for check in [
            "postgres: {user: a, role: Primary}",
            "redis: {role: Master}",
            "port: 8008, http: {path: /primary}",
        ] {
            let spec = format!("tcp: [{{{CAPTURE}, health: {{{check}}}}}]");
            assert_eq!(backend(&index(&json!({})), &spec).cluster_address, None, "{check}");
        }
    }

    #[test]
    fn deleted_service_loses_fallback() {
        let index = index(&json!({}));
        let mut config = resolve_spec(&index, &format!("http: [{{{CAPTURE}}}]")).config;
        for exists in [true, false] {
            remove_stale_cluster_ips(&mut config, &index);
            assert_eq!(config.services().next().unwrap().cluster_address.is_some(), exists);
            index.services.set(Key::new("shop", "web"), None);
        }
    }
}
