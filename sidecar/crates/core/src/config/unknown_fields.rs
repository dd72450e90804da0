//! Keeps the parts of a configuration as they were if a newer operator has given them a field that this sidecar does
//! not know. The field may restrict the part, so it is never ignored.

use std::sync::Arc;

use crds::config::{Mesh, SidecarConfig};
use validation::part_path;

use super::{KV_STORE_DISPLAY_NAME, Problem, RuntimeConfig};

const AWS_CREDENTIALS: &str = "awsCredentials";

/// The first unknown field of each part.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct BlockedParts {
    /// Listeners and the key-value store, by name.
    listeners: Vec<(String, Problem)>,
    /// Top-level sections and the mesh's Services, by path.
    others: Vec<(String, Problem)>,
}

impl BlockedParts {
    pub(super) fn new(config: &SidecarConfig, unknown_fields: Vec<Problem>) -> Self {
        let mut parts = Self::default();
        let listeners = config.listeners().map(|listener| (listener.field_path(), listener.name));
        let listeners: Vec<_> = listeners.chain([("kv".to_owned(), KV_STORE_DISPLAY_NAME)]).collect();
        for problem in unknown_fields {
            let path = part_path(&problem.path);
            match listeners.iter().find(|(listener, _)| listener == path) {
                Some((_, name)) => insert_first(&mut parts.listeners, name, &problem),
                None => insert_first(&mut parts.others, path, &problem),
            }
        }
        // Without the pod's credentials, these listeners would sign with the node's.
        if let Some(problem) = find(&parts.others, AWS_CREDENTIALS) {
            let signing = config.http.iter().filter(|listener| {
                listener.cache.is_some() || listener.sites.iter().any(|site| site.aws_sigv4.is_some())
            });
            signing.for_each(|listener| insert_first(&mut parts.listeners, &listener.name, problem));
        }
        parts
    }
}

impl RuntimeConfig {
    /// Returns the reason why a listener or [the key-value store](KV_STORE_DISPLAY_NAME) must stay as it is.
    pub fn blocked_reason(&self, listener: &str) -> Option<&Problem> {
        find(&self.blocked.listeners, listener)
    }

    /// Returns the unknown fields outside of listeners and the key-value store.
    pub fn other_unknown_fields(&self) -> impl Iterator<Item = &Problem> {
        self.blocked.others.iter().map(|(_, problem)| problem)
    }

    /// Replaces the parts that have one of [those fields](Self::other_unknown_fields) with their versions in
    /// `previous` and `previous_mesh`, if there are any. The mesh's access rules are tracked separately.
    #[must_use]
    pub fn with_previous_parts(mut self, previous: Option<&Self>, previous_mesh: Option<&Mesh>) -> Self {
        let is_blocked = |path| find(&self.blocked.others, path).is_some();
        // A listener or store that stays open still needs its certificate.
        self.needs_identity |=
            !self.blocked.listeners.is_empty() && previous.is_some_and(Self::needs_identity);
        if is_blocked("identity") {
            self.identity = previous.and_then(|previous| previous.identity.clone());
        }
        if is_blocked("files") {
            self.files = previous.and_then(|previous| previous.files.clone());
        }
        if is_blocked(AWS_CREDENTIALS) {
            self.aws_credentials = previous.and_then(|previous| previous.aws_credentials.clone());
        }
        for (path, _) in &self.blocked.others {
            let Some((index, mesh)) = service_index(path).zip(self.mesh.as_mut()) else { continue };
            let Some(service) = Arc::make_mut(mesh).services.get_mut(index) else { continue };
            let mut known = previous_mesh.into_iter().flat_map(|mesh| &mesh.services);
            if let Some(known) =
                known.find(|known| (&known.namespace, &known.name) == (&service.namespace, &service.name))
            {
                service.clone_from(known);
            }
        }
        self
    }
}

fn service_index(path: &str) -> Option<usize> {
    path.strip_prefix("mesh.services[")?.strip_suffix(']')?.parse().ok()
}

fn find<'a>(parts: &'a [(String, Problem)], part: &str) -> Option<&'a Problem> {
    parts.iter().find(|(name, _)| name == part).map(|(_, problem)| problem)
}

fn insert_first(parts: &mut Vec<(String, Problem)>, part: &str, problem: &Problem) {
    if find(parts, part).is_none() {
        parts.push((part.to_owned(), problem.clone()));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::config::load;

    /// A configuration with every part, which differ between generations.
    fn document(generation: u16) -> Value {
        let backends = json!([{"addresses": [format!("10.0.0.1:{generation}")]}]);
        let signing = json!({"region": "eu-west-1", "service": "s3"});
        let service =
            |name| json!({"namespace": "a", "name": name, "ports": [{"port": 80, "backends": backends}]});
        json!({
            "policy": {"namespace": "a", "name": "b", "generation": generation},
            "identity": {"trustDomain": format!("d{generation}")},
            "http": [
                {"name": "web", "port": 8001, "health": {"path": "/"}, "sites": [{"name": "a", "backends": backends}]},
                {"name": "s3", "port": 8002, "sites": [{"name": "a", "backends": backends, "awsSigv4": signing}]},
            ],
            "tcp": [{"name": "db", "port": 8003, "backends": backends}],
            "udp": [{"name": "dns", "port": 8004, "backends": backends}],
            "kv": {"group": "a", "redis": {}},
            "files": {"directory": format!("/f{generation}"), "items": [{"path": "a", "key": "a"}]},
            "awsCredentials": {
                "roleArn": format!("arn:aws:iam::123456789012:role/r{generation}"),
                "tokenFile": "/token", "authorizationFile": "/authorization",
            },
            "mesh": {"services": [service("cart"), service("pay")]},
        })
    }

    fn parse(document: &Value) -> RuntimeConfig {
        load(document.to_string().as_bytes(), ([127, 0, 0, 1], 1).into()).unwrap().config
    }

    fn object_pointers(value: &Value, pointer: String) -> Vec<String> {
        let children: Vec<(String, &Value)> = match value {
            Value::Object(fields) => fields.iter().map(|(key, value)| (key.clone(), value)).collect(),
            Value::Array(items) => {
                items.iter().enumerate().map(|(key, value)| (key.to_string(), value)).collect()
            }
            _ => Vec::new(),
        };
        let nested =
            children.into_iter().flat_map(|(key, value)| object_pointers(value, format!("{pointer}/{key}")));
        nested.chain(value.is_object().then(|| pointer.clone())).collect()
    }

    #[test]
    fn unknown_field_anywhere_keeps_only_its_part() {
        let (old, new) = (parse(&document(1)), parse(&document(2)));
        for pointer in object_pointers(&document(2), String::new()) {
            let mut edited = document(2);
            edited.pointer_mut(&pointer).unwrap()["allowedNetworks"] = json!(["10.0.0.0/8"]);
            let config = parse(&edited).with_previous_parts(Some(&old), old.mesh().map(Arc::as_ref));
            let is_in = |part: &str| pointer.starts_with(part);
            let expected = |part| if is_in(part) { &old } else { &new };
            assert_eq!(config.identity(), expected("/identity").identity(), "{pointer}");
            assert_eq!(config.files(), expected("/files").files(), "{pointer}");
            assert_eq!(config.aws_credentials(), expected("/awsCredentials").aws_credentials(), "{pointer}");
            for (index, part) in ["/mesh/services/0", "/mesh/services/1"].into_iter().enumerate() {
                let service = |config: &RuntimeConfig| config.mesh().unwrap().services[index].clone();
                assert_eq!(service(&config), service(expected(part)), "{pointer}");
            }
            let mut reported: Vec<&Problem> = config.other_unknown_fields().collect();
            for (name, is_blocked) in [
                ("web", is_in("/http/0")),
                ("s3", is_in("/http/1") || is_in("/awsCredentials")),
                ("db", is_in("/tcp")),
                ("dns", is_in("/udp")),
                (KV_STORE_DISPLAY_NAME, is_in("/kv")),
            ] {
                assert_eq!(config.blocked_reason(name).is_some(), is_blocked, "{pointer}: {name}");
                reported.extend(config.blocked_reason(name));
            }
            let report = reported.first().map(ToString::to_string).unwrap_or_default();
            assert!(
                report.contains("allowedNetworks") && report.contains("restart the pod"),
                "{pointer}: {report}"
            );
        }
    }

    #[test]
    fn newer_choice_holds_back_only_its_part() {
        for (parent, field, value) in [
            ("/http/0", "authentication", json!({"newer": {}})),
            ("/http/0", "tls", json!({"newer": {}})),
            ("/http/0", "balance", json!("Newer")),
            ("/http/0/sites/0", "backends", json!([{"newer": {}}])),
            ("/udp/0", "backends", json!([{"newer": {}}])),
            ("/kv", "peers", json!({"backends": [], "newer": {}})),
            ("/files", "items", json!([{"path": "a", "newer": "b"}])),
            ("/mesh/services/0/ports/0", "backends", json!([{"newer": {}}])),
            ("/mesh/services/0/ports/0", "protocol", json!("Newer")),
        ] {
            let mut edited = document(1);
            edited.pointer_mut(parent).unwrap()[field] = value;
            let config = parse(&edited);
            let blocked =
                ["web", "s3", "db", "dns", KV_STORE_DISPLAY_NAME].map(|name| config.blocked_reason(name));
            let reasons: Vec<_> =
                blocked.into_iter().flatten().chain(config.other_unknown_fields()).collect();
            assert!(
                matches!(reasons[..], [only] if only.remedy.contains("restart the pod")),
                "{parent}: {reasons:?}"
            );
        }
    }

    #[test]
    fn part_without_previous_version_stays_off() {
        let mut edited = document(1);
        for part in ["/identity", "/files", "/awsCredentials", "/mesh/services/1/ports/0"] {
            edited.pointer_mut(part).unwrap()["newer"] = true.into();
        }
        let config = parse(&edited).with_previous_parts(None, None);
        assert_eq!((config.identity(), config.files(), config.aws_credentials()), (None, None, None));
        let backends =
            |index: usize| json!(config.mesh().unwrap().services[index].ports[0].backends).to_string();
        assert!(backends(0).contains("10.0.0.1") && !backends(1).contains("10.0.0.1"));
        assert!(backends(1).contains("restart the pod"), "{}", backends(1));
    }
}
