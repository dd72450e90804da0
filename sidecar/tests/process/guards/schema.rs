//! Finds the guards in the configuration's schema, and checks that none of them can be left empty or misspelled.

use std::collections::BTreeMap;

use serde_json::{Value, json};

/// The objects in which every field must be listed below, as JSON Pointers. Elsewhere, a field is what its parent is.
const CLASSIFIED_OBJECTS: [&str; 5] = ["", "/http/0", "/http/0/sites/0", "/tcp/0", "/udp/0"];

/// The settings that restrict or encrypt, by their parent.
const GUARDS: [(&str, &str); 13] = [
    ("", "mesh"),
    ("/awsCredentials", "caFile sessionPolicy"),
    ("/http/0", "authentication backendLimits maxBodySize rateLimits routes tls trustedProxies"),
    ("/http/0/cache", "caFile immutable"),
    ("/http/0/cache/group", "certificate"),
    ("/http/0/sites/0", "tls"),
    ("/http/0/tracing/export", "tls"),
    ("/kv", "peers"),
    ("/tcp/0", "backendLimits backendTls routes tls"),
    ("/tcp/0/health", "tls"),
    ("/tcp/0/routes/0", "serverNames"),
    ("/udp/0", "maxSessions"),
    ("/udp/0/health", "tls"),
];

/// The settings that admit nobody else if they are lost.
const HARMLESS: [(&str, &str); 15] = [
    ("", "awsCredentials drainTimeout files http identity kv policy tcp udp"),
    (
        "/http/0",
        "accessLog address balance cache captured downAnswer forwardedHeaders hashHeader health hedging http2 name
        onClientClose outlierDetection port proxyProtocol retries sidekick sites slowStart targetPorts timeouts tracing
        trafficDistribution",
    ),
    ("/http/0/authentication/external", "responseHeaders"),
    ("/http/0/authentication/jwt", "audiences claimHeaders"),
    ("/http/0/authentication/oidc", "bearerTokens claimHeaders redirectHosts scopes"),
    ("/http/0/authentication/oidc/oauth2Proxy", "responseHeaders signInPage"),
    ("/http/0/routes/0", "backendRefs filters onSiteDown retry sessionPersistence splitBy timeouts"),
    ("/http/0/sites/0", "awsSigv4 backends host name onlyByRoute protocol"),
    ("/http/0/tls", "certificates"),
    ("/kv/peers", "backends"),
    ("/mesh", "hedging services"),
    (
        "/tcp/0",
        "accessLog address backends balance captured connectTries health keepAlive name onBackendDown outlierDetection port
        protocol proxyProtocol rebalance sites slowStart targetPorts timeouts trafficDistribution",
    ),
    ("/tcp/0/routes/0", "backends"),
    ("/tcp/0/tls", "certificates"),
    (
        "/udp/0",
        "accessLog address backends balance captured health name port sessionTimeout sites targetPorts
        trafficDistribution",
    ),
];

/// The lists that admit nobody when they are empty.
const GRANTS: [&str; 7] = ["domains", "from", "networks", "open", "public", "skipNetworks", "skipRoutes"];

/// A setting that restricts or encrypts, or that is part of one.
pub(super) struct Guard {
    /// The JSON Pointer of its object, which passes through the first item of each list.
    pub(super) parent: String,
    pub(super) name: String,
    is_list: bool,
}

impl Guard {
    pub(super) fn pointer(&self) -> String {
        format!("{}/{}", self.parent, self.name)
    }

    /// Returns the name with its first letter doubled.
    pub(super) fn misspelled(&self) -> String {
        format!("{}{}", &self.name[..1], self.name)
    }
}

pub(super) fn guards() -> Vec<Guard> {
    let schema = crds::generate::config_schema();
    let mut found = Vec::new();
    collect(&schema, &schema, "", false, &mut found);
    found
}

fn collect(root: &Value, object: &Value, parent: &str, is_in_guard: bool, found: &mut Vec<Guard>) {
    for (name, field) in object["properties"].as_object().into_iter().flatten() {
        let is_in = |table: &[(&str, &str)]| {
            table.iter().any(|(object, names)| {
                *object == parent && names.split_whitespace().any(|other| other == name)
            })
        };
        let is_classified = is_in(&GUARDS) || is_in(&HARMLESS) || !CLASSIFIED_OBJECTS.contains(&parent);
        assert!(is_classified, "add {parent}/{name} to GUARDS or HARMLESS");
        let is_guard = is_in(&GUARDS) || is_in_guard && !is_in(&HARMLESS);
        let field = resolve(root, field);
        if is_guard {
            found.push(Guard {
                parent: parent.to_owned(),
                name: name.clone(),
                is_list: field.get("items").is_some(),
            });
        }
        match field.get("items") {
            Some(item) => collect(root, resolve(root, item), &format!("{parent}/{name}/0"), is_guard, found),
            None => collect(root, field, &format!("{parent}/{name}"), is_guard, found),
        }
    }
}

/// Follows references, and the branch of an optional field that is not null.
fn resolve<'a>(root: &'a Value, schema: &'a Value) -> &'a Value {
    let target = schema["$ref"].as_str().and_then(|name| root.pointer(&name[1..]));
    target.or(schema.pointer("/anyOf/0")).map_or(schema, |next| resolve(root, next))
}

/// Returns the paths of the errors in a configuration that has only `object`, at `pointer`.
fn rejected_pointers(pointer: &str, object: Value) -> Vec<String> {
    let steps = pointer.rsplit('/').filter(|step| !step.is_empty());
    let config =
        steps.fold(object, |inner, step| if step == "0" { json!([inner]) } else { json!({step: inner}) });
    let loaded = sidecar_core::config::load(config.to_string().as_bytes(), ([127, 0, 0, 1], 15470).into());
    let problems = loaded.err().into_iter().flat_map(|rejected| rejected.problems);
    problems.map(|problem| format!("/{}", problem.path.replace(['.', '['], "/").replace(']', ""))).collect()
}

#[test]
fn every_guard_is_rejected_if_empty_or_misspelled() {
    let guards = guards();
    let mut by_parent = BTreeMap::<&str, Vec<&Guard>>::new();
    guards.iter().for_each(|guard| by_parent.entry(&guard.parent).or_default().push(guard));
    let mut accepted = Vec::new();
    for (parent, guards) in by_parent {
        let lists = guards.iter().filter(|guard| guard.is_list && !GRANTS.contains(&guard.name.as_str()));
        let mistakes: [Value; 3] = [
            guards.iter().map(|guard| (guard.name.clone(), Value::Null)).collect(),
            lists.map(|guard| (guard.name.clone(), json!([]))).collect(),
            guards.iter().map(|guard| (guard.misspelled(), json!(1))).collect(),
        ];
        for object in mistakes {
            let rejected = rejected_pointers(parent, object.clone());
            let fields = object.as_object().unwrap().iter();
            let fields = fields.filter(|(name, _)| !rejected.contains(&format!("{parent}/{name}")));
            accepted.extend(fields.map(|(name, value)| format!("{parent}/{name}: {value}")));
        }
    }
    assert!(accepted.is_empty(), "{accepted:#?}");
}
