//! Schema fragments that `schemars` has no attribute for, and CEL rules shared by several types.

use std::ops::RangeInclusive;

use schemars::{Schema, json_schema};
use serde_json::{Value, json};

const LIST_TYPE: &str = "x-kubernetes-list-type";

/// Makes server-side apply replace a list as a whole.
pub(crate) fn atomic_list(list: &mut Schema) {
    list.insert(LIST_TYPE.to_owned(), "atomic".into());
}

/// Makes a list's items unique.
pub(crate) fn set_list(list: &mut Schema) {
    list.insert(LIST_TYPE.to_owned(), "set".into());
}

/// Returns a transform that makes the field `key` identify a list's items.
pub(crate) fn map_list(key: &'static str) -> impl FnMut(&mut Schema) {
    move |list| {
        list.insert(LIST_TYPE.to_owned(), "map".into());
        list.insert("x-kubernetes-list-map-keys".to_owned(), json!([key]));
    }
}

/// Returns the schema of a string that matches `pattern` and has at most `max_length` characters.
pub(crate) fn string_schema(pattern: &str, max_length: u32, description: &str) -> Schema {
    json_schema!({
        "type": "string",
        "pattern": pattern,
        "maxLength": max_length,
        "description": description,
    })
}

/// Like [`string_schema`], but also accepts an integer in `numbers`, because YAML parses an unquoted `200` as one.
pub(crate) fn string_or_integer_schema(
    pattern: &str,
    max_length: u32,
    numbers: RangeInclusive<u64>,
    description: Option<&str>,
) -> Schema {
    let mut schema = json_schema!({
        "x-kubernetes-int-or-string": true,
        "anyOf": [{"type": "integer"}, {"type": "string"}],
        "minimum": numbers.start(),
        "maximum": numbers.end(),
        "pattern": pattern,
        "maxLength": max_length,
    });
    schema.ensure_object().extend(description.map(|text| ("description".to_owned(), text.into())));
    schema
}

/// Rejects the admin port as a listener port.
pub(crate) fn no_admin_port_rule() -> Value {
    json!({
        "rule": "self != 15470",
        "message": "port must not be 15470, where the sidecar serves /live, /ready and /metrics: choose another",
        "refusedIf": "it is 15470, where the sidecar serves `/live`, `/ready` and `/metrics`",
    })
}

/// Requires a listener to have a port, unless it uses a Unix socket or intercepts a Service.
pub(crate) fn port_required_rule() -> Value {
    json!({
        "rule": "has(self.service) || has(self.port) != self.address.startsWith('unix:')",
        "message": "port is required, unless address is a Unix socket, which has none",
        "refusedIf": "`port` is set for a Unix socket, or is missing for an IP address and `service` is unset",
    })
}

/// Rejects an explicit address on a listener that intercepts a Service or host name.
pub(crate) fn no_address_when_intercepting_rule() -> Value {
    json!({
        "rule": "!(has(self.service) || has(self.hostnames)) || self.address == '127.0.0.1'",
        "message": "address cannot be set with service or hostnames, because it is assigned per pod: remove address",
        "refusedIf": "`address` is set with `service` or `hostnames`",
    })
}

/// Rejects `hostnames` and `port` on a listener that intercepts a Service.
pub(crate) fn service_excludes_hostnames_rule() -> Value {
    json!({
        "rule": "!has(self.service) || !(has(self.hostnames) || has(self.port))",
        "message": "a listener with service uses that Service's names and port: remove hostnames and port",
        "refusedIf": "`hostnames` or `port` is set with `service`",
    })
}

/// Rejects two listeners that intercept the same Service or host name on the same port.
pub(crate) fn unique_intercepted_hosts_rule() -> Value {
    json!({
        "rule": "self.all(a, (!has(a.service) || self.exists_one(b, has(b.service) && a.service == b.service)) && (!has(a.hostnames) || self.exists_one(b, has(b.hostnames) && a.port == b.port && a.hostnames == b.hostnames)))",
        "message": "two listeners must not capture the same name and port: remove one of them",
        "refusedIf": "two listeners capture the same name and port",
    })
}

/// Rejects two listeners with conflicting addresses and ports.
pub(crate) fn unique_addresses_rule() -> Value {
    json!({
        "rule": "self.all(a, has(a.service) || has(a.hostnames) || self.exists_one(b, !has(b.service) && !has(b.hostnames) && (has(a.port) && has(b.port) ? a.port == b.port && (a.address == b.address || a.address in ['0.0.0.0', '::'] || b.address in ['0.0.0.0', '::']) : a.address == b.address)))",
        "message": "two listeners must not have the same address and port: change one of them",
        "refusedIf": "two listeners have the same address and port",
    })
}

/// Requires a health check's interval and timeout to be nonzero.
pub(crate) fn nonzero_interval_and_timeout_rule() -> Value {
    json!({
        "rule": "self.interval.matches('[1-9]') && self.timeout.matches('[1-9]')",
        "message": "interval and timeout must be longer than zero",
        "refusedIf": "`interval` or `timeout` is zero",
    })
}

/// Requires status code ranges to be ascending.
///
/// The rule binds each entry to a variable. API servers before Kubernetes 1.34 assume 3 MiB per int-or-string
/// value regardless of `maxLength`, and would otherwise reject the CRD as too costly.
pub(crate) fn ascending_status_ranges_rule() -> Value {
    json!({
        "rule": "self.all(entry, [entry].all(range, string(range).size() < 7 || string(range).substring(0, 3) <= string(range).substring(4)))",
        "message": "a range must be ascending, with the smaller code first, as in 200-299",
        "refusedIf": "a range is descending",
    })
}

/// Returns a CEL rule that rejects `tls.identity`. It is used for servers that are not backends, such as
/// token issuers and trace collectors.
pub(crate) fn no_tls_identity_rule() -> Value {
    json!({
        "rule": "!has(self.tls) || !has(self.tls.identity)",
        "message": "tls.identity is only for backends of sites and TCP listeners: remove it",
        "refusedIf": "`tls.identity` is set; only sites and TCP listeners support it",
    })
}
