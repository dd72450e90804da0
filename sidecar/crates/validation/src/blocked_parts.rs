//! Empties the parts of an operator's configuration that have a field which this sidecar does not know. Such a part is
//! never applied, and what is left of it may be invalid, which must not hold back the other parts.

use serde_json::{Value, json};

use super::Problem;

/// Returns the path of the listener, the mesh's Service or else the top-level section that contains a field.
pub fn part_path(field: &str) -> &str {
    let depth = if field.starts_with("mesh.services[") { 1 } else { 0 };
    field.match_indices('.').nth(depth).map_or(field, |(end, _)| &field[..end])
}

/// Reduces each part to what identifies it, and to backends that fail with the problem.
pub(super) fn empty_blocked_parts(config: &mut Value, unknown_fields: &[Problem]) {
    for problem in unknown_fields {
        let path = part_path(&problem.path);
        let pointer = format!("/{}", path.replace(['.', '['], "/").replace(']', ""));
        let Some(part) = config.pointer_mut(&pointer).filter(|part| part.is_object()) else { continue };
        let backends = json!([{"unresolved": {"what": path, "message": problem.to_string()}}]);
        // The certificate of the listener that stays open must still be renewed.
        let tls = if problem.path[path.len()..].starts_with(".tls") { "" } else { "tls" };
        let socket = ["name", "address", "port", "captured", "targetPorts", tls];
        match path.split('[').next().unwrap_or_default() {
            "http" => keep(part, &socket)["sites"] = json!([{"name": "main", "backends": backends}]),
            "tcp" | "udp" => keep(part, &socket)["backends"] = backends,
            "kv" => _ = keep(part, &["address", "port"]),
            "files" | "awsCredentials" => *part = Value::Null,
            // A Service stays in the directory, because calls to one that is missing there may be passed through.
            "mesh.services" => {
                let service = keep(part, &["namespace", "name", "clusterIPs", "headless", "ports"]);
                let ports = service.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten();
                for port in ports.filter(|port| port.is_object()) {
                    let protocol = if problem.path.ends_with(".protocol") { "" } else { "protocol" };
                    keep(port, &["port", protocol])["backends"] = backends.clone();
                }
            }
            _ => {}
        }
    }
    if let Some(sections) = config.as_object_mut() {
        sections.retain(|_, section| !section.is_null());
    }
}

fn keep<'a>(object: &'a mut Value, names: &[&str]) -> &'a mut Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|name, _| names.contains(&name.as_str()));
    }
    object
}
