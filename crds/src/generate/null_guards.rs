//! Makes the API server reject [empty security settings](crate::empty_settings).
//!
//! CEL cannot do that, because it treats a null field as absent. The API server checks a null against only
//! `type` and `enum`, so null is the one value that passes `not: {}`. Stored ones block neither status updates
//! nor edits outside their object, because unchanged values are not validated again.

use serde_json::{Value, json};

use crate::empty_settings::SECURITY_SETTINGS;

/// The API server prints this after `Unsupported value: null: supported values:`.
const REMEDY: &str = "any but empty: set or remove this key";

pub(super) fn reject_empty_security_settings(schema: &mut Value) {
    for (path, names) in SECURITY_SETTINGS {
        // Only a cluster policy has `defaults`.
        let Some(object) = path.split('.').try_fold(&mut *schema, nested_object) else { continue };
        for name in names {
            let setting = &mut object["properties"][name];
            // Otherwise, the API server drops the null before it validates the policy.
            setting["nullable"] = true.into();
            if setting["type"] == "array" {
                setting["minItems"] = 1.into();
            }
        }
        object["allOf"] = names.iter().map(|name| absent_or_not_null(name)).collect();
    }
}

/// Returns the schema of a field, or of its items if it is a list.
fn nested_object<'a>(schema: &'a mut Value, name: &str) -> Option<&'a mut Value> {
    let field = schema.get_mut("properties")?.get_mut(name)?;
    if field["type"] == "array" { field.get_mut("items") } else { Some(field) }
}

/// Returns a schema whose first branch accepts an absent field and supplies the error message. The second
/// accepts any value but null.
fn absent_or_not_null(name: &str) -> Value {
    json!({"anyOf": [
        {"properties": {name: {"enum": [REMEDY]}}},
        {"not": {"properties": {name: {"not": {}}}}},
    ]})
}
