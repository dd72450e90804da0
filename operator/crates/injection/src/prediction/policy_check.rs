//! Finds the mistakes that a policy and its Services show, whatever ran before.

use std::collections::BTreeMap;

use crds::{
    config::{BackendSource, SidecarConfig},
    policy::SidecarPolicy,
};
use kube::ResourceExt;
use validation::empty_feature_warning;

use super::{Effect, Environment, Finding, PolicySet, change::may_share_pods};
use crate::{
    index::{ObjectKey, ServicePortInfo, empty_features},
    listeners::describe_unprotected_ports,
    resolve::{
        ineffective::{policy_warnings, setting_errors},
        resolve,
        validate::policy_errors,
    },
};

const TLS_PROTOCOLS: [&str; 4] = ["https", "tls", "wss", "grpcs"];
const NON_HTTP_PROTOCOLS: [&str; 14] = [
    "postgres",
    "postgresql",
    "mysql",
    "mariadb",
    "redis",
    "mongo",
    "mongodb",
    "memcached",
    "amqp",
    "kafka",
    "mqtt",
    "nats",
    "ldap",
    "smtp",
];

/// Checks a proposed policy. `all` has the policies that it may be combined with.
pub(super) fn check_policy(
    policy: &SidecarPolicy,
    all: &PolicySet,
    environment: &Environment<'_>,
) -> Vec<Finding> {
    let errors = policy_errors(policy).into_iter().chain(unusable_addresses(policy));
    let mut findings: Vec<Finding> = errors.map(|error| Finding::new(Effect::Invalid, error)).collect();
    if let Some(namespace) = policy.namespace() {
        let key = ObjectKey::new(namespace, policy.name_any());
        let resolved = resolve(&key, policy, environment.index, &environment.settings.cluster_domain);
        for problem in resolved.problems {
            let effect = match problem.reason {
                "PortNotFound" | "ExternalNameInvalid" | "CapturedTwice" => Effect::Invalid,
                "AddressUnusable" => continue,
                _ => Effect::MissingReference,
            };
            findings.push(Finding::new(effect, problem.message));
        }
        findings.extend(check_protocols(&resolved.config, environment));
    }
    let unprotected = describe_unprotected_ports(&policy.spec);
    findings.extend(unprotected.into_iter().map(|text| Finding::new(Effect::Note, text)));
    findings.extend(check_settings(policy, all));
    findings
}

/// Describes each backend address that is invalid for its listener, with the field's path.
fn unusable_addresses(policy: &SidecarPolicy) -> Vec<String> {
    let mut unusable = Vec::new();
    for listener in policy.spec.listeners() {
        for (set, backends) in listener.backends.iter().enumerate() {
            let patterns = backends.iter().flat_map(|backend| &backend.addresses).flatten();
            let errors = patterns.filter_map(|pattern| listener.check_backend_addresses(pattern));
            unusable
                .extend(errors.map(|error| format!("spec.{}: {error}", listener.backends_field_path(set))));
        }
    }
    unusable
}

/// Reports the settings that have no effect or cannot work.
fn check_settings(policy: &SidecarPolicy, all: &PolicySet) -> Vec<Finding> {
    let may_be_combined = all.policies().any(|other| {
        other.metadata.name != policy.metadata.name
            && may_share_pods(policy, other)
            && (other.spec.combine || other.spec.mesh.is_some())
    });
    let errors = setting_errors(&policy.spec);
    let empty = empty_features::recorded(policy).map(empty_feature_warning);
    let warnings = empty.chain(policy_warnings(&policy.spec, may_be_combined));
    let effect =
        |warning: &_| if errors.contains(warning) { Effect::Invalid } else { Effect::IneffectiveSetting };
    warnings.map(|warning| Finding::new(effect(&warning), warning.to_string())).collect()
}

/// Reports HTTP listeners whose backends declare a protocol that the listener does not send.
fn check_protocols(config: &SidecarConfig, environment: &Environment<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let sites =
        config.http.iter().flat_map(|listener| listener.sites.iter().map(move |site| (listener, site)));
    for (listener, site) in sites {
        for backend in &site.backends {
            let BackendSource::Service(backend) = &backend.source else { continue };
            let key = ObjectKey::new(&backend.namespace, &backend.name);
            let Some(service) = environment.index.services.get(&key) else { continue };
            let Some(port) = service.ports.iter().find(|port| port.name == backend.port_name) else {
                continue;
            };
            let protocol = declared_protocol(port);
            let fix = match protocol.as_str() {
                name if NON_HTTP_PROTOCOLS.contains(&name) => "move the listener to tcp",
                name if TLS_PROTOCOLS.contains(&name) && site.tls.is_none() => {
                    "move the listener to tcp, or set tls in its site if the application sends plaintext"
                }
                _ => continue,
            };
            let message = format!(
                "listener {} sends HTTP to port {} of Service {key}, which is declared as {protocol}, so its calls \
                 would fail",
                listener.name, port.number
            );
            findings.push(Finding::new(Effect::Outage, message).with_fix(fix));
        }
    }
    findings
}

/// Returns a port's `appProtocol`, or else its name. Only a whole name counts, because `redis-metrics` is HTTP.
fn declared_protocol(port: &ServicePortInfo) -> String {
    let declared = if port.app_protocol.is_empty() { &port.name } else { &port.app_protocol };
    declared.to_ascii_lowercase().trim_start_matches("kubernetes.io/").trim_start_matches("tcp-").to_owned()
}

/// Reports authentication on a listener that captures the Service of the pods with these labels.
pub(super) fn check_own_services(
    policy: &SidecarPolicy,
    namespace: &str,
    labels: &BTreeMap<String, String>,
    environment: &Environment<'_>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    for listener in policy.spec.http.iter().filter(|listener| listener.authentication.is_some()) {
        if let Some(reference) = &listener.names.service
            && reference.namespace.as_deref().is_none_or(|owner| owner == namespace)
            && let Some(service) = environment.services.find(namespace, namespace, &reference.name)
            && service.selects(labels)
        {
            let message = format!(
                "the authentication of listener {} does not protect Service {}, because `service` captures only the \
                 calls that these pods make",
                listener.name, reference.name
            );
            let fix = "use an inbound listener, as in docs/guides/protecting-an-application.md";
            findings.push(Finding::new(Effect::NoEffect, message).with_fix(fix));
        }
    }
    findings
}
