//! Checks the variables that the clients of `spec.s3` get from the manifests. The webhook cannot read `envFrom`.

use std::collections::BTreeMap;

use crds::s3_clients::{KEY_VARIABLES, find_conflict};
use operator_injection::{
    inject::s3::{ENDPOINT_VARIABLES, ROLE_ARN_VARIABLE, S3Usage},
    prediction::{Effect, Finding, Workload},
};
use serde_json::Value;

use crate::manifests::{
    documents::{Document, find_object},
    templates::containers,
    values::{items, text},
};

/// A container that calls the listener, with those of its variables that the manifests show.
struct Client<'a> {
    name: &'a str,
    variables: BTreeMap<String, &'a str>,
    has_unknown_source: bool,
}

/// Reports the clients whose calls would fail, or would not reach the listener. Never prints a value.
pub(super) fn check_clients(workload: &Workload, usage: &S3Usage, manifests: &[Document]) -> Vec<Finding> {
    let store = &usage.store;
    let is_store = |value: &str| {
        let address = value.rsplit("://").next().unwrap_or_default().trim_end_matches('/');
        address == store.authority() || address == store.host() && address.contains('.')
    };
    let check = |Client { name, variables, .. }: Client<'_>| {
        let mut settings =
            variables.iter().filter(|(variable, _)| !variable.eq_ignore_ascii_case("no_proxy"));
        let endpoint = settings.find(|(variable, value)| {
            ENDPOINT_VARIABLES.contains(&variable.as_str()) && !value.contains("127.0.0.1") || is_store(value)
        });
        if let Some((variable, _)) = endpoint {
            let message =
                format!("container {name} has an endpoint in {variable}, so those calls would miss spec.s3");
            return Some(Finding::new(Effect::Warning, message).with_fix("set it to http://127.0.0.1:15469"));
        }
        let tls_host = store.is_secure().then(|| store.host());
        let (variable, remedy) = find_conflict(tls_host, |name| variables.get(name).copied())?;
        let message =
            format!("container {name} uses spec.s3 although it has {variable}, so its calls may fail");
        Some(Finding::new(Effect::Warning, message).with_fix(remedy))
    };
    clients(workload, usage, manifests).filter_map(check).collect()
}

/// Returns `true` if `envFrom` gives a client keys or a role, or has a source that is not in the manifests.
pub(super) fn may_inherit_identity(workload: &Workload, usage: &S3Usage, manifests: &[Document]) -> bool {
    clients(workload, usage, manifests).any(|client| {
        client.has_unknown_source
            || [KEY_VARIABLES[0], ROLE_ARN_VARIABLE].iter().any(|name| client.variables.contains_key(*name))
    })
}

fn clients<'a>(
    workload: &'a Workload,
    usage: &S3Usage,
    manifests: &'a [Document],
) -> impl Iterator<Item = Client<'a>> {
    let all = containers(&workload.template)
        .map(|container| Client::new(container, &workload.namespace, manifests));
    all.filter(|client| usage.clients.iter().any(|name| name == client.name))
}

impl<'a> Client<'a> {
    fn new(container: &'a Value, namespace: &str, manifests: &'a [Document]) -> Self {
        let mut variables = BTreeMap::new();
        let mut has_unknown_source = false;
        for source in items(&container["envFrom"]) {
            // A Secret with `data` is encoded, and counts as unknown.
            let data = match source["secretRef"]["name"].as_str() {
                Some(name) => find_object(manifests, "Secret", namespace, name)
                    .filter(|secret| secret["data"].is_null())
                    .map(|secret| &secret["stringData"]),
                None => find_object(manifests, "ConfigMap", namespace, text(&source["configMapRef"]["name"]))
                    .map(|config_map| &config_map["data"]),
            };
            has_unknown_source |= data.is_none();
            let entries = data.and_then(Value::as_object).into_iter().flatten();
            variables.extend(
                entries.map(|(key, value)| (format!("{}{key}", text(&source["prefix"])), text(value))),
            );
        }
        let own = items(&container["env"]);
        variables.extend(own.map(|variable| (text(&variable["name"]).to_owned(), text(&variable["value"]))));
        Self { name: text(&container["name"]), variables, has_unknown_source }
    }
}
