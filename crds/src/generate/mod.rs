//! Generates the CRDs, the references and the `SidecarConfig` schema from the API types.

mod cluster_fields;
mod compact;
mod defaults;
mod descriptions;
mod null_guards;
mod reference;
mod spellings;

use kube::CustomResourceExt;
use serde_json::{Map, Value, json};

pub use self::reference::{file_reference, policy_reference};
use self::{
    cluster_fields::cluster_policy_fields, compact::compact_validations, defaults::strip_list_defaults,
    descriptions::shorten_descriptions, null_guards::reject_empty_security_settings,
    spellings::suggest_spellings,
};
use crate::{
    config::SidecarConfig, policy::SidecarPolicy, settings::ACCOUNT_NAME_PATTERN, units::ADDRESS_PATTERN,
};

/// A cluster policy's name must fit in a label value (63 characters) together with the prefix `cluster_`.
const MAX_CLUSTER_POLICY_NAME_LEN: usize = 55;

/// The name of a ServiceAccount without a namespace, or `*`.
const LOCAL_ACCOUNT_NAME_PATTERN: &str = r"^(\*|[a-z0-9]([-a-z0-9.]*[a-z0-9])?)$";

/// JSON pointers to the schemas whose CEL rules are checked only by the operator. A policy can hold so many of
/// these values that the rules would exceed the API server's cost budget.
const OPERATOR_CHECKED_POINTERS: [&str; 2] = [
    "/properties/spec/properties/http/items/properties/backends/items/properties/addresses",
    "/properties/spec/properties/http/items/properties/routes/items/properties/backendRefs/items/properties/filters",
];

/// Returns the SidecarPolicy CustomResourceDefinition as JSON.
pub fn policy_crd() -> Result<Value, serde_json::Error> {
    offline_policy_crd().map(prepare_for_installation)
}

/// Returns the ClusterSidecarPolicy CustomResourceDefinition as JSON.
pub fn cluster_policy_crd() -> Result<Value, serde_json::Error> {
    offline_cluster_policy_crd().map(prepare_for_installation)
}

fn prepare_for_installation(mut crd: Value) -> Value {
    let schema = openapi_schema_mut(&mut crd);
    reject_empty_security_settings(schema);
    suggest_spellings(schema);
    compact_validations(schema);
    shorten_descriptions(schema);
    crd
}

/// Returns the SidecarPolicy CRD for checks without an API server. It has the full descriptions, and leaves
/// [empty settings](crate::empty_settings) to the caller.
pub fn offline_policy_crd() -> Result<Value, serde_json::Error> {
    let mut crd = policy_crd_with_defaults()?;
    strip_list_defaults(openapi_schema_mut(&mut crd));
    Ok(crd)
}

/// Like [`offline_policy_crd`], but does not remove the defaults of fields inside lists.
pub fn policy_crd_with_defaults() -> Result<Value, serde_json::Error> {
    let mut crd = serde_json::to_value(SidecarPolicy::crd())?;
    // The policy name is used in label values, which are limited to 63 characters.
    openapi_schema_mut(&mut crd)["x-kubernetes-validations"] = json!([{
        "rule": "self.metadata.name.size() <= 63",
        "message": "a policy name must be at most 63 characters",
    }]);
    set_mesh_account_pattern(openapi_schema_mut(&mut crd), LOCAL_ACCOUNT_NAME_PATTERN);
    adapt_for_api_server(&mut crd);
    for pointer in OPERATOR_CHECKED_POINTERS {
        if let Some(items) = openapi_schema_mut(&mut crd).pointer_mut(pointer).map(|list| &mut list["items"])
        {
            remove_cel_rules(items);
        }
    }
    Ok(crd)
}

/// Derives the ClusterSidecarPolicy CRD from [`offline_policy_crd`]. It adds a namespace selector and defaults,
/// and requires a namespace in Service references.
pub fn offline_cluster_policy_crd() -> Result<Value, serde_json::Error> {
    let mut crd = offline_policy_crd()?;
    crd["metadata"]["name"] = json!("clustersidecarpolicies.sidecar.io");
    crd["spec"]["scope"] = json!("Cluster");
    crd["spec"]["names"] = json!({
        "categories": ["sidecar"], "kind": "ClusterSidecarPolicy", "plural": "clustersidecarpolicies",
        "shortNames": ["cscp"], "singular": "clustersidecarpolicy",
    });
    let schema = openapi_schema_mut(&mut crd);
    schema["description"] = json!(
        "Injects a sidecar into opted-in pods in the selected namespaces, unless a SidecarPolicy in their namespace applies."
    );
    schema["x-kubernetes-validations"] = json!([{
        "rule": format!("self.metadata.name.size() <= {MAX_CLUSTER_POLICY_NAME_LEN}"),
        "message": format!("a cluster policy name must be at most {MAX_CLUSTER_POLICY_NAME_LEN} characters"),
    }]);
    let fields = &mut schema["properties"]["spec"]["properties"];
    for (name, field) in cluster_policy_fields(&fields["podSelector"], &fields["http"]["items"]["properties"])
    {
        fields[name] = field;
    }
    // The names of a cluster policy's store and caches get the same prefix as its own.
    fields["kv"]["properties"]["name"]["maxLength"] = MAX_CLUSTER_POLICY_NAME_LEN.into();
    fields["http"]["items"]["properties"]["cache"]["properties"]["name"]["maxLength"] =
        MAX_CLUSTER_POLICY_NAME_LEN.into();
    require_namespace_in_service_refs(schema);
    set_mesh_account_pattern(schema, ACCOUNT_NAME_PATTERN);
    Ok(crd)
}

fn openapi_schema_mut(crd: &mut Value) -> &mut Value {
    &mut crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]
}

/// Sets the pattern of `to` in the mesh's rules. In a namespaced policy, a rule for another namespace would
/// protect nothing.
fn set_mesh_account_pattern(schema: &mut Value, pattern: &str) {
    let fields = &mut schema["properties"]["spec"]["properties"]["mesh"]["properties"];
    for list in ["allow", "open"] {
        fields[list]["items"]["properties"]["to"]["items"]["pattern"] = pattern.into();
    }
}

fn remove_cel_rules(schema: &mut Value) {
    if let Some(members) = schema.as_object_mut() {
        members.remove("x-kubernetes-validations");
        members.values_mut().for_each(remove_cel_rules);
    }
}

/// Makes `namespace` required in Service references. The backend references of a route are exempt, because
/// they may name one of the listener's sites instead of a Service.
fn require_namespace_in_service_refs(schema: &mut Value) {
    match schema {
        Value::Object(members) => {
            let has_property = |members: &Map<String, Value>, name: &str| {
                members.get("properties").is_some_and(|properties| properties.get(name).is_some())
            };
            if ["name", "namespace", "port"].iter().all(|name| has_property(members, name))
                && !has_property(members, "weight")
            {
                // A mirror's port is a number. Without it, the mirror would name a site.
                let required = match members["properties"]["port"]["type"] == "integer" {
                    true => json!(["name", "namespace", "port"]),
                    false => json!(["name", "namespace"]),
                };
                members.insert("required".to_owned(), required);
            }
            members.values_mut().for_each(require_namespace_in_service_refs);
        }
        Value::Array(items) => items.iter_mut().for_each(require_namespace_in_service_refs),
        _ => {}
    }
}

/// Adapts the schema to the API server.
///
/// Rust-specific formats such as `uint16` are removed, because they cause a warning on every install. The
/// long address pattern is wrapped in a double `not`, so that error messages do not quote it. The CEL rules
/// give readable messages instead.
fn adapt_for_api_server(schema: &mut Value) {
    match schema {
        Value::Object(members) => {
            members.retain(|name, value| {
                name != "format" || !value.as_str().is_some_and(|f| f.starts_with("uint"))
            });
            members.values_mut().for_each(adapt_for_api_server);
            if members.get("pattern").is_some_and(|pattern| pattern == ADDRESS_PATTERN) {
                let pattern = members.remove("pattern");
                members.insert("not".to_owned(), json!({"not": {"pattern": pattern}}));
            }
        }
        Value::Array(items) => items.iter_mut().for_each(adapt_for_api_server),
        _ => {}
    }
}

/// Returns the JSON Schema of a `SidecarConfig` file.
pub fn config_schema() -> Value {
    schemars::schema_for!(SidecarConfig).to_value()
}
