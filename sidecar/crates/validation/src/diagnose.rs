//! Collects all errors in an invalid file (schema violations, rule violations and duplicate keys) with their
//! line numbers.

use std::net::SocketAddr;

use crds::config::{Files, HttpListener, KvStore, SidecarConfig, TcpListener, UdpListener};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;

use super::{
    InvalidConfig, Problem, file_items,
    lines::LineIndex,
    listeners::ListenerSet,
    rules,
    schema_check::{MAX_PROBLEMS, SchemaFindings},
    sockets, sources,
};

/// Diagnoses valid YAML that does not deserialize as a configuration. Listeners that do deserialize are still
/// validated.
pub(super) fn diagnose_undecodable(
    schema: &Value,
    text: &str,
    value: &Value,
    admin: SocketAddr,
) -> InvalidConfig {
    let mut repaired = value.clone();
    let source_problems = sources::check_and_fix_backend_sources(&mut repaired);
    let http: Vec<Option<HttpListener>> = decode_listeners(&repaired, "http");
    let tcp: Vec<Option<TcpListener>> = decode_listeners(&repaired, "tcp");
    let udp: Vec<Option<UdpListener>> = decode_listeners(&repaired, "udp");
    let kv = repaired.get("kv").and_then(|store| KvStore::deserialize(store).ok());
    let decoded = ListenerSet::new(
        http.iter().map(Option::as_ref),
        tcp.iter().map(Option::as_ref),
        udp.iter().map(Option::as_ref),
        kv.as_ref(),
    );
    let mut problems = rules::check_listeners(&decoded, admin);
    problems.extend(source_problems);
    problems.extend(sockets::check_missing_ports(value));
    problems.extend(rules::check_identity_issuer_uses_https(value));
    let files = value.get("files").and_then(|files| Files::deserialize(files).ok());
    problems.extend(files.iter().flat_map(file_items::check_files));
    problems.extend(files.iter().flat_map(file_items::check_templates));
    problems.extend(files.iter().flat_map(file_items::find_latent_template_errors));
    let mut rejected = merge_into_invalid_config(text, problems, SchemaFindings::check(schema, text, value));
    if rejected.problems.is_empty() {
        rejected.problems.push(problem_from_serde_error(value));
        LineIndex::parse(text).assign_lines(&mut rejected.problems);
    }
    rejected
}

/// Deserializes each listener of one protocol. Those that fail become `None`.
fn decode_listeners<L: DeserializeOwned>(value: &Value, kind: &str) -> Vec<Option<L>> {
    let items = value.get(kind).and_then(Value::as_array).into_iter().flatten();
    items.map(|item| L::deserialize(item).ok()).collect()
}

/// Merges `problems` and the schema findings into one error, sorted by line.
pub(super) fn merge_into_invalid_config(
    text: &str,
    mut problems: Vec<Problem>,
    findings: SchemaFindings,
) -> InvalidConfig {
    let SchemaFindings { problems: schema_problems, custom_fields: mut warnings, unknown_fields } = findings;
    // An unknown field may be the cause of the other problems.
    problems.splice(..0, unknown_fields.into_iter().take(MAX_PROBLEMS));
    problems.extend(schema_problems);
    let lines = LineIndex::parse(text);
    problems.extend(lines.duplicate_key().cloned());
    lines.assign_lines(&mut problems);
    lines.assign_lines(&mut warnings);
    InvalidConfig { problems, warnings }
}

/// Returns serde's own error. This is the fallback when deserialization fails but the schema check finds
/// nothing.
fn problem_from_serde_error(value: &Value) -> Problem {
    match serde_path_to_error::deserialize::<_, SidecarConfig>(value) {
        Err(error) => {
            let remedy = "see the policy reference for this field";
            Problem::for_field(error.path().to_string(), error.inner().to_string(), remedy)
        }
        Ok(_) => Problem::for_field("", "not a valid configuration", "see the policy reference"),
    }
}
