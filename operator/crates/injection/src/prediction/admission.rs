//! Predicts the pod that the webhook makes of a workload's template, and compares two such pods.

use std::{collections::BTreeMap, sync::Arc};

use crds::{
    captured::CapturedPort,
    mesh::STRICT_GENERATION_ENV_VAR,
    names::{SIDECAR_CONTAINER, annotations, labels},
    policy::{CapturedName, SidecarPolicy},
};
use serde_json::{Value, json};

use super::{
    Effect, Environment, Finding, Workload, WorkloadSource, config_diff::changed_fields,
    workload::metadata_map,
};
use crate::inject::{
    self, InjectDecision, InjectError, InjectRequest,
    captured::{BypassedHostname, SkipReason, TLS_BYPASS_WARNING_SUFFIX},
    s3::S3Usage,
    select::resolve_recorded_policy,
    uninject::without_sidecar,
};

const MAX_LISTED_NAMES: usize = 10;

pub(super) enum Admission {
    Injected(InjectedPod),
    /// Neither the pod nor its namespace asks for a sidecar.
    NotOptedIn,
    /// The pod starts without a sidecar, for this reason.
    Skipped(String),
    Rejected(InjectError),
}

#[derive(Debug, Clone)]
pub struct InjectedPod {
    pub policy: Arc<SidecarPolicy>,
    pub(super) annotations: BTreeMap<String, String>,
    pub(super) warnings: Vec<String>,
    pub s3: Option<S3Usage>,
    pub spec: Value,
}

impl Admission {
    /// Runs the injection on `template`, which is a version of the workload's.
    pub(super) fn new(
        workload: &Workload,
        template: &Value,
        policies: &[Arc<SidecarPolicy>],
        environment: &Environment<'_>,
    ) -> Self {
        let namespace = workload.namespace.as_str();
        let mut pod = match workload.source {
            WorkloadSource::Cluster => template.clone(),
            WorkloadSource::Files | WorkloadSource::Removed | WorkloadSource::Pod => {
                without_sidecar(template)
            }
        };
        if pod.is_object() && pod["metadata"].is_null() {
            pod["metadata"] = json!({});
        }
        let is_annotated = !pod["metadata"]["annotations"][annotations::INJECT].is_null();
        let namespace_opted_in = environment
            .has_namespace_label(namespace, labels::INJECT, labels::INJECT_ENABLED)
            .unwrap_or(!is_annotated && !workload.running.is_empty());
        if !is_annotated && !namespace_opted_in {
            return Self::NotOptedIn;
        }
        let claims: Vec<&str> = workload.claim_templates.iter().map(String::as_str).collect();
        let request = InjectRequest {
            pod: &pod,
            namespace,
            claim_templates: &claims,
            namespace_opted_in,
            uid: "",
            services: environment.services,
        };
        let platform = environment.cluster.platform_for_pod(&request);
        let mut decision = inject::inject(&request, policies, platform, environment.settings);
        // The webhook annotates the pods that their namespace opts in, so a pod does not tell who asked.
        if namespace_opted_in && (!is_annotated || workload.source == WorkloadSource::Pod) {
            decision = decision.skip_instead_of_deny_for_namespace_opt_in(&pod);
        }
        let is_warn_only =
            environment.has_namespace_label(namespace, labels::ENFORCEMENT, labels::ENFORCEMENT_WARN);
        match decision {
            InjectDecision::Inject { policy, patch, warnings, .. } => {
                let policy = resolve_recorded_policy(policies, namespace, &policy);
                match policy.zip(inject::patch::try_apply(pod, &patch)) {
                    Some((policy, mut pod)) => Self::Injected(InjectedPod {
                        s3: S3Usage::new(&pod, &policy.spec),
                        policy,
                        annotations: metadata_map(&pod, "annotations"),
                        warnings,
                        spec: without_strict_generation(pod["spec"].take()),
                    }),
                    None => Self::Skipped("the template is not a valid pod".to_owned()),
                }
            }
            InjectDecision::Skip { reason, .. } => Self::Skipped(reason),
            InjectDecision::Deny { error } if is_warn_only == Some(true) => Self::Skipped(error.to_string()),
            InjectDecision::Deny { error } => Self::Rejected(error),
        }
    }

    pub(super) fn injected(&self) -> Option<&InjectedPod> {
        match self {
            Self::Injected(pod) => Some(pod),
            _ => None,
        }
    }
}

impl InjectedPod {
    pub(super) fn annotation(&self, key: &str) -> &str {
        self.annotations.get(key).map_or("", String::as_str)
    }

    /// Lists the names and ports whose calls reach the sidecar.
    pub(super) fn describe_capture(&self, namespace: &str, domain: &str) -> Option<Finding> {
        let suffixes = [format!(".{namespace}.svc.{domain}"), format!(".svc.{domain}")];
        let mut names = Vec::new();
        for port in CapturedPort::parse_list(self.annotation(annotations::INTERCEPTED_PORTS)) {
            let short = suffixes.iter().find_map(|suffix| port.name.strip_suffix(suffix));
            names.push(format!("{}:{}", short.unwrap_or(&port.name), port.port));
        }
        names.dedup();
        if names.len() > MAX_LISTED_NAMES {
            let omitted = names.split_off(MAX_LISTED_NAMES);
            names.push(format!("{} more", omitted.len()));
        }
        if inject::mesh::PodMesh::from_annotations(&self.annotations).capture.is_some() {
            names.push("the calls within the mesh".to_owned());
        }
        (!names.is_empty()).then(|| Finding::new(Effect::Capture, format!("captures {}", names.join(", "))))
    }

    /// Returns the webhook's warnings. Only those that the change causes, or that are about the checked files,
    /// are more than notes.
    pub(super) fn describe_warnings(
        &self,
        old: Option<&Self>,
        workload: &Workload,
        environment: &Environment<'_>,
    ) -> Vec<Finding> {
        let conflicts = self.port_conflicts(workload, environment);
        let describe = |warning: &String| {
            let is_conflict = conflicts.contains(warning);
            let is_useless = is_conflict || warning.ends_with(TLS_BYPASS_WARNING_SUFFIX);
            let is_new = old.is_none_or(|old| !old.warnings.contains(warning));
            let effect = match (is_useless, workload.source == WorkloadSource::Files) {
                (true, is_in_files) if is_in_files || is_new => Effect::NoEffect,
                (false, false) if is_new => Effect::Warning,
                _ => Effect::Note,
            };
            let fix = is_conflict.then(|| "use capture: Redirect, or change one of the ports".to_owned());
            Finding { fix, ..Finding::new(effect, warning) }
        };
        self.warnings.iter().map(describe).collect()
    }

    /// Describes the listeners' names that are called directly because the pod uses their port. A policy that
    /// callers and servers share is expected to miss the servers' own Service.
    fn port_conflicts(&self, workload: &Workload, environment: &Environment<'_>) -> Vec<String> {
        let namespace = &workload.namespace;
        let is_conflict = |bypassed: &BypassedHostname| {
            let host = bypassed.name.split(':').next().unwrap_or_default();
            let has_listener = self.policy.spec.capturing_listeners().any(|listener| match listener.name {
                CapturedName::Service(service) => host.split('.').next() == Some(service.name.as_str()),
                CapturedName::Hostname(name, _) => name == host,
            });
            let service = environment.services.find(namespace, namespace, host);
            bypassed.reason == SkipReason::PortInUse
                && has_listener
                && !service.is_some_and(|service| service.selects(&workload.labels()))
        };
        let bypassed = BypassedHostname::parse_list(self.annotation(annotations::NOT_INTERCEPTED_HOSTS));
        bypassed.into_iter().filter(is_conflict).map(|bypassed| bypassed.describe()).collect()
    }

    /// Lists the parts in which this pod differs from `old`.
    pub(super) fn changed_parts(&self, old: &Self) -> Vec<String> {
        let differs = |key: &str| self.annotation(key) != old.annotation(key);
        let mut parts = Vec::new();
        let mut sidecar = changed_fields(old.sidecar(), self.sidecar());
        let mut pod = changed_fields(&old.spec, &self.spec);
        pod.retain(|field| !["containers", "initContainers", "hostAliases"].contains(field));
        if differs(annotations::INTERCEPTED_PORTS) || differs(annotations::MESH) {
            parts.push("what is captured".to_owned());
            sidecar.retain(|field| *field != "env");
        }
        parts.extend(sidecar.iter().map(|field| format!("the sidecar's {field}")));
        parts.extend(pod.iter().map(|field| format!("the pod's {field}")));
        if parts.is_empty() && (self.spec != old.spec || differs(annotations::SIDECAR_TEMPLATE_HASH)) {
            parts.push("the pod's containers".to_owned());
        }
        parts
    }

    fn sidecar(&self) -> &Value {
        let lists =
            ["initContainers", "containers"].into_iter().filter_map(|list| self.spec[list].as_array());
        lists.flatten().find(|container| container["name"] == SIDECAR_CONTAINER).unwrap_or(&Value::Null)
    }
}

/// Removes the one variable that every edit of a Strict mesh changes. A running pod does not need its new value.
fn without_strict_generation(mut spec: Value) -> Value {
    let lists = spec.as_object_mut().into_iter().flat_map(|fields| fields.values_mut());
    let containers = lists.filter_map(Value::as_array_mut).flatten();
    for variables in containers.filter_map(|container| container.get_mut("env")?.as_array_mut()) {
        variables.retain(|variable| variable["name"] != STRICT_GENERATION_ENV_VAR);
    }
    spec
}
