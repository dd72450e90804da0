//! Validates the mesh's Services and request matches, and separates its access rules from the rest of a file.

use std::collections::HashSet;

use crds::config::{HttpListener, Mesh, MeshAccess};
use serde_json::{Value, json};

use super::{Problem, field_scope::FieldScope, route_rules::check_path, rules::check_http_listener};

pub(super) fn check_mesh(mesh: &Mesh) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut seen = HashSet::new();
    for (index, service) in mesh.services.iter().enumerate() {
        let mut scope = FieldScope::new(format!("mesh.services[{index}]"), &mut problems);
        for (index, port) in service.ports.iter().enumerate() {
            let scope = &mut scope.list_item("ports", index);
            if !seen.insert((&service.namespace, &service.name, port.port)) {
                let message = format!("port {} of {} is listed twice", port.port, service.qualified_name());
                scope.field("port").report(message, "remove one of the entries");
            }
            if port.backends.is_empty() && port.sites.is_empty() && !service.headless {
                scope.field("backends").report("the port has no backends", "add a service or addresses");
            }
            if !port.sites.is_empty() || !port.routes.is_empty() {
                // Port 0 keeps the check from taking a backend for the listener's own address.
                let listener = HttpListener::new(&service.name, 0, port.http_sites());
                check_http_listener(&HttpListener { routes: port.routes.clone(), ..listener }, scope);
            }
        }
    }
    problems
}

/// Reports the request matches that cannot be evaluated, and therefore admit nothing.
pub(super) fn check_requests(access: &MeshAccess) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (rule_index, rule) in access.allow.iter().enumerate() {
        for (index, request) in rule.requests.iter().enumerate() {
            let scope =
                &mut FieldScope::new(format!("mesh.allow[{rule_index}].requests[{index}]"), &mut problems);
            request.path.iter().for_each(|matcher| check_path(matcher, scope));
            if request.is_empty() {
                scope.report("an empty match admits no request", "set method, path or grpcMethod");
            }
        }
    }
    problems
}

/// Reduces a file to its policy reference and its mesh without the Services. Returns `None` if wrong indentation
/// has moved the mode or the rules out of the mesh, because the remainder would admit more than intended.
pub(super) fn extract_access(mut file: Value) -> Option<Value> {
    let mut mesh = file.get_mut("mesh")?.take();
    let services = mesh.as_object_mut()?.remove("services").unwrap_or_default();
    let mut neighbors =
        file.as_object()?.values().chain(services.as_array().into_iter().flatten()).chain([&file]);
    if neighbors.any(|section| {
        ["mode", "default", "allow", "requests"].iter().any(|field| section.get(field).is_some())
    }) {
        return None;
    }
    Some(match file.get("policy") {
        Some(policy) => json!({"policy": policy, "mesh": mesh}),
        None => json!({"mesh": mesh}),
    })
}
