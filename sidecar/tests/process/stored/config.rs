//! Policies and configurations.

use crds::{config::SidecarConfig, policy::SidecarPolicy};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::read_fixture;

#[test]
fn policy_opens_whole() {
    assert_round_trips::<SidecarPolicy>("988ba52/policy.yaml");
}

#[test]
fn operator_configurations_open_whole() {
    for version in 1..=8 {
        assert_config_opens_whole(&format!("988ba52/sidecar.v{version}.yaml"));
    }
}

#[test]
fn handwritten_configurations_open_whole() {
    for name in ["17e2a38/http.yaml", "17e2a38/l4.yaml", "fe2a9d1/http.yaml"] {
        assert_config_opens_whole(name);
    }
}

fn assert_config_opens_whole(name: &str) {
    let loaded = sidecar_core::config::load(read_fixture(name).as_bytes(), ([127, 0, 0, 1], 1).into());
    let loaded = loaded.unwrap_or_else(|error| panic!("{name} is rejected: {error:#?}"));
    // A field that another one overrides is still understood, unlike an unknown field.
    let mut warnings = loaded.warnings;
    warnings.retain(|warning| !warning.message.starts_with("has no effect"));
    assert_eq!(warnings, [], "{name}");
    assert_round_trips::<SidecarConfig>(name);
}

fn assert_round_trips<T: DeserializeOwned + Serialize>(name: &str) {
    let stored: Value = serde_yaml::from_str(&read_fixture(name)).unwrap();
    let parsed: T = serde_json::from_value(stored.clone()).unwrap();
    let lost = lost_fields("", &stored, &serde_json::to_value(parsed).unwrap());
    assert!(lost.is_empty(), "{name}: {lost:#?}");
}

/// Returns the fields of `stored` that are missing or different in `opened`, which may have more of them.
fn lost_fields(path: &str, stored: &Value, opened: &Value) -> Vec<String> {
    match (stored, opened) {
        (Value::Object(fields), Value::Object(_)) => fields
            .iter()
            .flat_map(|(name, value)| lost_fields(&format!("{path}.{name}"), value, &opened[name]))
            .collect(),
        (Value::Array(items), Value::Array(others)) if items.len() == others.len() => items
            .iter()
            .enumerate()
            .flat_map(|(index, item)| lost_fields(&format!("{path}[{index}]"), item, &others[index]))
            .collect(),
        // A status code may be written in quotes.
        (Value::String(text), Value::Number(number)) if *text == number.to_string() => Vec::new(),
        (Value::String(digits), Value::String(other))
            if path.ends_with("Hex") && digits.eq_ignore_ascii_case(other) =>
        {
            Vec::new()
        }
        _ if stored == opened => Vec::new(),
        _ => vec![format!("{path}: {stored} became {opened}")],
    }
}
