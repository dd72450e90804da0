//! Reads the fields of a manifest, which may be missing or have another type.

use std::collections::BTreeMap;

pub(crate) use crds::schema_check::array_elements as items;
use serde_json::Value;

pub(crate) type StringMap = BTreeMap<String, String>;

/// Returns the entries of an object that are strings.
pub(crate) fn string_map(object: &Value) -> StringMap {
    let entries = object.as_object().into_iter().flatten();
    entries.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect()
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
