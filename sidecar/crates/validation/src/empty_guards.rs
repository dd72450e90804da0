//! Finds guards, the settings that restrict or encrypt, that are present but empty.
//!
//! An empty setting would count as unset, so a wrong indentation or a missing template value would lift the
//! restriction unnoticed. A guard is known by its name, wherever it is, and everything inside it is a guard too.

use serde_json::Value;

const GUARDS: [&str; 14] = [
    "authentication",
    "backendLimits",
    "backendTls",
    "caFile",
    "certificate",
    "immutable",
    "matches",
    "maxBodySize",
    "mesh",
    "peers",
    "rateLimits",
    "sessionPolicy",
    "tls",
    "trustedProxies",
];

/// The settings inside guards that restrict nothing.
const HARMLESS: [&str; 9] = [
    "audiences",
    "bearerTokens",
    "certificates",
    "claimHeaders",
    "redirectHosts",
    "responseHeaders",
    "scopes",
    "services",
    "signInPage",
];

/// The lists that admit nobody when they are empty. Their entries are guards.
const GRANTS: [&str; 7] = ["domains", "from", "networks", "open", "public", "skipNetworks", "skipRoutes"];

/// The conditions that everything meets if they are `{}` or `""`. Elsewhere, `{}` turns a setting on.
const CONDITIONS: [&str; 5] = ["membership", "method", "organization", "path", "repository"];

/// Returns the paths of the empty guards in the top-level section `name`.
pub(super) fn find_empty_guards(name: &str, section: &Value, is_handwritten: bool) -> Vec<String> {
    let mut search = Search { is_handwritten, found: Vec::new() };
    search.visit_field(name, name, section, false);
    search.found
}

struct Search {
    /// The operator writes the path `/` as `path: {}`.
    is_handwritten: bool,
    found: Vec<String>,
}

impl Search {
    fn visit_field(&mut self, path: &str, name: &str, value: &Value, is_in_guard: bool) {
        let is_guard = GUARDS.contains(&name) || is_in_guard && !HARMLESS.contains(&name);
        // Without routes, a listener forwards every request. Inside a route, only `matches` restricts.
        if (is_guard || name == "routes") && self.is_empty(name, value) {
            self.found.push(path.to_owned());
        }
        self.visit_children(path, value, is_guard);
    }

    fn visit_children(&mut self, path: &str, value: &Value, is_in_guard: bool) {
        for (name, field) in value.as_object().into_iter().flatten() {
            self.visit_field(&format!("{path}.{name}"), name, field, is_in_guard);
        }
        for (index, item) in value.as_array().into_iter().flatten().enumerate() {
            self.visit_children(&format!("{path}[{index}]"), item, is_in_guard);
        }
    }

    fn is_empty(&self, name: &str, value: &Value) -> bool {
        let is_condition = self.is_handwritten && CONDITIONS.contains(&name);
        match value {
            Value::Null => true,
            Value::Array(items) => items.is_empty() && !GRANTS.contains(&name),
            Value::Object(fields) => fields.is_empty() && is_condition,
            Value::String(text) => text.is_empty() && is_condition,
            Value::Bool(_) | Value::Number(_) => false,
        }
    }
}
