//! Makes the API server answer a misspelled value with examples instead of a regular expression.
//!
//! The pattern becomes the second branch of an `anyOf`. If no branch matches, the API server reports the first,
//! as `Unsupported value: "1.5s": supported values: "1500ms, 5s, 1h30m..."`. CEL rules would exceed its cost
//! budget. Each hint takes room from the descriptions, so only likely mistakes get one.

use schemars::{Schema, schema_for};
use serde_json::{Value, json};

use crate::{
    settings::{GRPC_METHOD_PATTERN, HOST_PATTERN, METHOD_PATTERN, ROUTE_PATH_PATTERN},
    units::{
        ByteSize, CallerPattern, Duration, FileMode, HttpUrl, IpNetwork, Percent, Quantity, StatusRange,
    },
};

const ADDRESS_HINT: &str = "IP:PORT or unix:/PATH; for a host name, use dns: {host, port}";
const SERVICE_NAME_HINT: &str = "NAME alone, with the namespace in its own field";

/// Hints for the fields of these names.
const FIELD_HINTS: [(&str, &str); 5] = [
    ("accounts", "NAMESPACE/ACCOUNT"),
    ("address", "an IP address without a port, such as 0.0.0.0"),
    ("exclude", "NAME or NAMESPACE/NAME"),
    ("host", "a host name alone"),
    ("hostnames", "a lowercase host name without a port or wildcard"),
];

pub(super) fn suggest_spellings(schema: &mut Value) {
    let pattern = |unit: Schema| unit.get("pattern").cloned().unwrap_or_default();
    let pattern_hints = [
        (pattern(schema_for!(Duration)), "1500ms, 5s, 1h30m..."),
        (pattern(schema_for!(ByteSize)), "512Ki, 10Mi, 1.5Gi..."),
        (pattern(schema_for!(Quantity)), "100m (for 0.1), 2, 128Mi..."),
        (pattern(schema_for!(CallerPattern)), "ACCOUNT, NAMESPACE/ACCOUNT or NAMESPACE/*"),
        (pattern(schema_for!(FileMode)), "'0400' to '0777', in quotes"),
        (pattern(schema_for!(HttpUrl)), "http(s)://HOST[:PORT][/PATH]"),
        (pattern(schema_for!(IpNetwork)), "10.0.0.0/8, fd00::/8, 192.0.2.1..."),
        (pattern(schema_for!(Percent)), "1% to 100%"),
        (pattern(schema_for!(StatusRange)), "404, 200-299..."),
        (GRPC_METHOD_PATTERN.into(), "PACKAGE.SERVICE/METHOD or PACKAGE.SERVICE/*"),
        (HOST_PATTERN.into(), "HOST or HOST:PORT"),
        (METHOD_PATTERN.into(), "GET, POST..."),
        (ROUTE_PATH_PATTERN.into(), "a path that starts with /"),
        ("^/[!-~]*$".into(), "a path that starts with /"),
    ];
    add_hints(schema, None, &pattern_hints);
}

fn add_hints(schema: &mut Value, field_hint: Option<&str>, pattern_hints: &[(Value, &str)]) {
    if let Some(items) = schema.get_mut("items") {
        return add_hints(items, field_hint, pattern_hints);
    }
    if let Some(Value::Object(fields)) = schema.get_mut("properties") {
        let is_service = fields.contains_key("namespace") && fields.contains_key("port");
        for (name, field) in fields {
            let hint = FIELD_HINTS.iter().find(|(field, _)| field == name).map(|(_, hint)| *hint);
            add_hints(
                field,
                hint.or((is_service && name == "name").then_some(SERVICE_NAME_HINT)),
                pattern_hints,
            );
        }
    }
    if schema.get("not").is_some() && schema.get("x-kubernetes-validations").is_none() {
        // Other lists of addresses have CEL rules that explain a mismatch.
        schema["anyOf"] = json!([{"enum": [ADDRESS_HINT]}, {"pattern": r"^([0-9{\[].*:|unix:)"}]);
    }
    let hint = pattern_hints.iter().find(|(pattern, _)| *pattern == schema["pattern"]).map(|(_, hint)| *hint);
    if let Some(hint) = hint.or(field_hint)
        && let Some(pattern) = schema.as_object_mut().and_then(|keywords| keywords.remove("pattern"))
    {
        let mut valid = json!({"pattern": pattern});
        if schema["x-kubernetes-int-or-string"] == true {
            // The type already rules out a number such as 0.1, but its error does not say what to write.
            valid["multipleOf"] = 1.into();
        }
        schema["anyOf"] = json!([{"enum": [hint]}, valid]);
    }
}
