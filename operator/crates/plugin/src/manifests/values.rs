//! Reads the fields of a manifest, which may be missing or have another type.

use std::collections::BTreeMap;

use serde_json::Value;

pub(crate) type StringMap = BTreeMap<String, String>;

/// Returns the entries of an object that are strings.
pub(crate) fn string_map(object: &Value) -> StringMap {
    let entries = object.as_object().into_iter().flatten();
    entries.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect()
}

pub(crate) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
