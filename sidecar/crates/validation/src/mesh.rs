//! Validates the mesh's directory of Services.

use std::collections::HashSet;

use crds::config::{HttpListener, Mesh};

use super::{Problem, field_scope::FieldScope, rules::check_http_listener};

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
