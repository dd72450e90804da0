//! Decides which Services to capture, and how. Does no I/O.

use std::{collections::BTreeSet, sync::Arc};

use crds::{
    listener::ListenerKind,
    names::annotations::{EXPORT_TO, INJECT, POLICY},
    policy::{CaptureMode, SidecarPolicy},
};
use kube::ResourceExt;
use operator_injection::index::ObjectKey;
use operator_injection::inject::{
    InjectDecision, InjectRequest, InjectSettings, PlatformInfo, inject,
    select::selector_matches,
    services::{ServiceInfo, ServiceInfoSource},
};
use serde_json::{Value, json};

use super::{objects::Objects, protocol, workload::Workload};
use crate::{
    addresses::{
        Address, Addresses,
        environment::{Environment, UNKNOWN},
    },
    cluster::targets::Target,
    manifests::values::{StringMap, string_map},
};

/// The label to add to pods that their own labels do not tell from other pods.
const SELECTOR_LABEL: &str = "sidecar-policy";
const S3_HINT: &str = " To cache S3 that no listener serves, add `s3`: see docs/guides/aws-s3.md.";
/// The schema's limit for each kind of listener.
const MAX_LISTENERS: usize = 16;
/// Leaves room for a number in a name of 63 characters.
const MAX_NAME_STEM_LEN: usize = 56;

pub(super) struct Suggestion<'a> {
    pub(super) workload: &'a Workload,
    pub(super) name: String,
    pub(super) selector: StringMap,
    /// Why the policy needs `Redirect`, if it does.
    pub(super) redirect_reason: Option<String>,
    pub(super) listeners: Vec<Listener>,
    /// The addresses that were left alone or could not be seen, and why.
    pub(super) notes: BTreeSet<String>,
    objects: &'a Objects,
}

pub(super) struct Listener {
    pub(super) name: String,
    pub(super) kind: ListenerKind,
    pub(super) reason: String,
    pub(super) is_s3: bool,
    /// The type of a database's health check, and what it gains.
    pub(super) health_check: Option<(&'static str, &'static str)>,
    pub(super) sources: BTreeSet<String>,
    pub(super) service: String,
    /// The Service's namespace, unless it is the workload's.
    pub(super) namespace: Option<String>,
    pub(super) port: u16,
    /// Whether the name has a trailing dot, with which resolvers skip the hosts file.
    is_absolute: bool,
    /// A port of the Service on which the pod seems to listen too, and the setting that says so.
    shared_port: Option<(u16, String)>,
}

impl<'a> Suggestion<'a> {
    /// Returns the suggestions for `target`, or else for all workloads.
    pub(super) fn for_workloads(
        all: &'a [Workload],
        target: Option<&Target<'_>>,
        objects: &'a Objects,
    ) -> Vec<Self> {
        let is_wanted = |workload: &&Workload| match target {
            Some(target) => workload.kind == target.kind.kind && workload.name == target.name,
            None => !workload.is_owned,
        };
        // Applying the output must not replace an existing policy.
        let mut names = objects.policies.iter().map(ResourceExt::name_any).collect();
        let mut suggestions = Vec::new();
        for workload in all.iter().filter(is_wanted) {
            objects.assume_namespace(workload.namespace());
            let name = unique_name(&workload.name, &mut names);
            let mut suggestion = Self {
                workload,
                selector: choose_selector(workload, all, &name),
                name,
                redirect_reason: None,
                listeners: Vec::new(),
                notes: BTreeSet::new(),
                objects,
            };
            suggestion.add_listeners();
            suggestion.remove_excess_listeners();
            if let Err(reason) = suggestion.choose_capture() {
                suggestion.listeners.clear();
                suggestion.notes.insert(format!("Its pods cannot get a sidecar: {reason}."));
            }
            suggestion.note_existing_policies();
            suggestions.push(suggestion);
        }
        suggestions
    }

    fn add_listeners(&mut self) {
        let environment =
            Environment::new(&self.workload.pod, self.workload.namespace(), &self.objects.config_maps);
        let addresses = Addresses::find(&environment);
        for address in &addresses.remote {
            if let Err(reason) = self.add_listener(address, &addresses) {
                let hint = if address.is_s3 { S3_HINT } else { "" };
                self.notes.insert(format!("Left alone: {} names {reason}.{hint}", address.source));
            }
        }
        let is_useless =
            |listener: &mut Listener| listener.kind == ListenerKind::Tcp && listener.health_check.is_none();
        for Listener { service, port, sources, reason, is_s3, .. } in
            self.listeners.extract_if(.., is_useless)
        {
            let sources = Vec::from_iter(sources).join(", ");
            let hint = if is_s3 { S3_HINT } else { "" };
            self.notes.insert(format!(
                "Left alone: Service {service}:{port}, from {sources}; {reason}, and a tcp listener would do only what \
                 the Service does.{hint}"
            ));
        }
        let location = self.objects.location;
        self.notes.extend(
            addresses
                .unparsed
                .iter()
                .map(|source| format!("Left alone: {source} has an address in an unknown form.")),
        );
        self.notes
            .extend(environment.oversized_files.iter().map(|file| format!("Not seen: {file} is too large.")));
        self.notes.extend(
            environment
                .missing_config_maps
                .iter()
                .map(|name| format!("Not seen: there is no ConfigMap {name} {location}.")),
        );
        if !environment.secrets.is_empty() {
            let secrets = Vec::from_iter(environment.secrets).join(", ");
            self.notes.insert(format!("Not seen, because Secrets are never read: {secrets}."));
        }
    }

    /// Adds or updates the listener for an address. An error describes what the address names instead.
    fn add_listener(&mut self, address: &Address, addresses: &Addresses) -> Result<(), String> {
        let (owner, name, service) = self.find_service(address)?;
        let port = address
            .find_port(&service)
            .ok_or_else(|| format!("Service {name}, but none of its TCP ports"))?;
        let mut servers = self
            .objects
            .servers
            .iter()
            .filter(|server| server.namespace() == owner && service.selects(&server.labels));
        let (kind, reason) =
            protocol::choose_listener(address, port, servers.find_map(|server| server.probe_scheme(port)));
        let namespace = (owner != self.workload.namespace()).then_some(owner);
        let is_same = |listener: &Listener| {
            (&listener.service, &listener.namespace, listener.port) == (&name, &namespace, port.number)
        };
        let index = self.listeners.iter().position(is_same).unwrap_or(self.listeners.len());
        if index == self.listeners.len() {
            let mut names = self.listeners.iter().map(|listener| listener.name.clone()).collect();
            let shared_port =
                service.ports.iter().find_map(|port| addresses.local_ports.get_key_value(&port.number));
            self.listeners.push(Listener {
                name: unique_name(&name, &mut names),
                kind,
                reason: reason.clone(),
                is_s3: false,
                health_check: protocol::choose_health_check(address, port),
                sources: BTreeSet::new(),
                service: name,
                namespace,
                port: port.number,
                is_absolute: false,
                shared_port: shared_port.map(|(port, source)| (*port, source.clone())),
            });
        }
        let listener = &mut self.listeners[index];
        if kind == ListenerKind::Tcp {
            (listener.kind, listener.reason) = (kind, reason);
        }
        listener.is_s3 |= address.is_s3 || port.name.split('-').any(|word| word == "s3");
        listener.is_absolute |= address.host.ends_with('.');
        listener.sources.insert(address.source.clone());
        Ok(())
    }

    /// Returns the namespace, name and data of the Service at an address, if capturing it is safe and useful.
    fn find_service(&self, address: &Address) -> Result<(String, String, Arc<ServiceInfo>), String> {
        if address.host.contains(UNKNOWN) {
            return Err("a host that depends on a variable whose value is unknown".to_owned());
        }
        let namespace = self.workload.namespace();
        let missing = || format!("a host that is not a Service {}", self.objects.location);
        let (owner, name) = address.service_name(namespace).ok_or_else(missing)?;
        let service = self.objects.index.services.get(&ObjectKey::new(&owner, &name)).ok_or_else(missing)?;
        let obstacle = if owner == namespace && service.selects(&self.workload.labels) {
            "which selects these pods themselves".to_owned()
        } else if service.headless {
            "which is headless, so its clients choose the pods".to_owned()
        } else if service.selector.is_empty() || service.external_name.is_some() || service.has_other_proxy {
            "whose backends are not only pods that it selects".to_owned()
        } else if !self.objects.index.may_use(namespace, &owner) {
            format!("whose namespace {owner} must first list {namespace} in its annotation {EXPORT_TO}")
        } else {
            return Ok((owner, name, service));
        };
        Err(format!("Service {name}, {obstacle}"))
    }

    fn remove_excess_listeners(&mut self) {
        for kind in [ListenerKind::Http, ListenerKind::Tcp] {
            let mut count = 0;
            let is_excess = |listener: &mut Listener| {
                count += usize::from(listener.kind == kind);
                listener.kind == kind && count > MAX_LISTENERS
            };
            self.notes.extend(self.listeners.extract_if(.., is_excess).map(|Listener { service, .. }| {
                format!("Left alone: Service {service}, because a policy has at most {MAX_LISTENERS} such listeners.")
            }));
        }
    }

    /// Chooses `Redirect` if that captures more, and removes the listeners that would not work.
    fn choose_capture(&mut self) -> Result<(), String> {
        if self.listeners.is_empty() {
            return Ok(());
        }
        let mut obstacles = self.find_obstacles(CaptureMode::HostsFile)?;
        let can_redirect =
            self.objects.has_node_agent || self.objects.index.allows_net_admin(self.workload.namespace());
        let mut with_redirect = self.find_obstacles(CaptureMode::Redirect)?;
        for (index, listener) in self.listeners.iter().enumerate() {
            // The webhook falls back to the hosts file if it cannot redirect. The sidecar would then take this
            // port from the application, unless the webhook knows about it.
            if let (Some((port, source)), None) = (&listener.shared_port, &obstacles[index]) {
                let obstacle = format!(
                    "by {source}, the pod uses port {port} too; declare that containerPort, and run this again"
                );
                obstacles[index] = Some(obstacle.clone());
                with_redirect[index] = Some(obstacle);
            } else if listener.is_absolute {
                obstacles[index]
                    .get_or_insert_with(|| format!("{} is written with a trailing dot", listener.service));
            }
        }
        let mut both = obstacles.iter().zip(&with_redirect);
        let gain = both.find_map(|(before, after)| before.clone().filter(|_| after.is_none()));
        if gain.is_some() && can_redirect {
            self.redirect_reason = gain;
            obstacles = with_redirect;
        }
        for (listener, obstacle) in std::mem::take(&mut self.listeners).into_iter().zip(obstacles) {
            let Some(obstacle) = obstacle else {
                self.listeners.push(listener);
                continue;
            };
            let limit =
                if can_redirect { "" } else { " The namespace's Pod Security level rules out Redirect." };
            self.notes
                .insert(format!("Left alone: Service {}, because {obstacle}.{limit}", listener.service));
        }
        Ok(())
    }

    /// Runs the webhook's injection, and returns its warning about each listener.
    fn find_obstacles(&self, capture: CaptureMode) -> Result<Vec<Option<String>>, String> {
        let Self { workload, objects, .. } = self;
        let namespace = workload.namespace();
        let to_spec = |listener: &Listener| {
            let service =
                json!({"name": listener.service, "namespace": listener.namespace, "port": listener.port});
            json!({"name": listener.name, "service": service})
        };
        // The kind of listener has no effect on what is captured.
        let spec = json!({"capture": capture, "tcp": self.listeners.iter().map(to_spec).collect::<Value>()});
        let spec = serde_json::from_value(spec).map_err(|error| error.to_string())?;
        let mut policy = SidecarPolicy::new(&self.name, spec);
        policy.metadata.namespace = Some(namespace.to_owned());
        let mut annotations = string_map(&workload.pod["metadata"]["annotations"]);
        annotations.insert(INJECT.to_owned(), "true".to_owned());
        annotations.remove(POLICY);
        let name = &workload.pod["metadata"]["name"];
        let metadata = json!({"name": name, "labels": workload.labels, "annotations": annotations});
        let pod = &json!({"metadata": metadata, "spec": workload.pod["spec"]});
        let request = InjectRequest {
            pod,
            namespace,
            claim_templates: &[],
            namespace_opted_in: false,
            uid: "",
            services: &objects.index,
        };
        let settings =
            InjectSettings { node_agent: objects.has_node_agent, ..InjectSettings::new("sidecar", "") };
        let warnings = match inject(&request, &[Arc::new(policy)], PlatformInfo::UNCONSTRAINED, &settings) {
            InjectDecision::Inject { warnings, .. } => warnings,
            InjectDecision::Skip { reason, .. } => return Err(reason),
            InjectDecision::Deny { error } => return Err(error.to_string()),
        };
        let find_warning = |listener: &Listener| {
            let host = listener
                .namespace
                .iter()
                .fold(listener.service.clone(), |name, owner| format!("{name}.{owner}"));
            let warning = warnings.iter().find(|warning| warning.split([':', ' ']).next() == Some(&host))?;
            Some(warning.replace(" is called directly: ", " cannot be in the hosts file: "))
        };
        Ok(self.listeners.iter().map(find_warning).collect())
    }

    fn note_existing_policies(&mut self) {
        let Workload { pod, labels, .. } = self.workload;
        let selecting = self.objects.policies.iter().filter(|policy| {
            policy.namespace().is_none_or(|namespace| namespace == self.workload.namespace())
                && !policy.spec.combine
                && selector_matches(&policy.spec.pod_selector, labels)
        });
        let pinned = string_map(&pod["metadata"]["annotations"]).remove(POLICY);
        for name in selecting.map(ResourceExt::name_any).chain(pinned) {
            self.notes.insert(format!(
                "Policy {name} already applies to these pods. Add the listeners there, or set `combine: true` in one policy."
            ));
        }
    }
}

/// Returns the workload's own selector, unless that would also select other pods.
fn choose_selector(workload: &Workload, all: &[Workload], policy: &str) -> StringMap {
    let selects_other = all.iter().any(|other| {
        !(std::ptr::eq(other, workload) || other.is_owned || workload.is_owned)
            && other.namespace() == workload.namespace()
            && workload.selector.iter().all(|(key, value)| other.labels.get(key) == Some(value))
    });
    match selects_other || workload.selector.is_empty() {
        true => [(SELECTOR_LABEL.to_owned(), policy.to_owned())].into(),
        false => workload.selector.clone(),
    }
}

/// Returns a DNS label that resembles `wanted` and is not in `taken`, and adds it there.
fn unique_name(wanted: &str, taken: &mut BTreeSet<String>) -> String {
    let mut stem =
        wanted.to_ascii_lowercase().replace(|character: char| !character.is_ascii_alphanumeric(), "-");
    stem.truncate(MAX_NAME_STEM_LEN);
    let stem = Some(stem.trim_matches('-')).filter(|stem| !stem.is_empty()).unwrap_or("app");
    let numbered = (2..).map(|number| format!("{stem}-{number}"));
    std::iter::once(stem.to_owned())
        .chain(numbered)
        .find(|name| taken.insert(name.clone()))
        .unwrap_or_default()
}
