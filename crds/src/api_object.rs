//! The traits and the serialized form that the types of policies and configurations share.
//!
//! Fields are named in camel case. An unset `Option` and an empty `Vec` are omitted, so that a new field affects a
//! sidecar that does not know it only where a policy sets it. `api_object` also omits a `bool` that is false. Mark a
//! field that is required, or that must always be written, with `#[serde_with(skip_apply)]`.

/// Declares an object whose fields are required, except for its options, lists and flags: `#[apply(api_object)]`.
/// `#[serde_inline_default(value)]` makes another field optional.
macro_rules! api_object {
    ($($item:tt)*) => {
        #[serde_inline_default::serde_inline_default]
        #[serde_with::apply(
            Option => #[serde(default, skip_serializing_if = "Option::is_none")],
            Vec => #[serde(default, skip_serializing_if = "Vec::is_empty")],
            bool => #[serde(default, skip_serializing_if = "crate::settings::is_default")],
        )]
        #[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
        #[serde(rename_all = "camelCase")]
        $($item)*
    };
}

/// Declares an object whose missing fields come from its `Default`: `#[apply(api_object_with_defaults)]`.
/// `#[educe(Default = value)]` sets a field's default.
macro_rules! api_object_with_defaults {
    ($($item:tt)*) => {
        #[serde_with::apply(
            Option => #[serde(skip_serializing_if = "Option::is_none")],
            Vec => #[serde(skip_serializing_if = "Vec::is_empty")],
        )]
        #[derive(Debug, Clone, PartialEq, educe::Educe, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
        #[educe(Default)]
        #[serde(rename_all = "camelCase", default)]
        $($item)*
    };
}

/// Declares an enum whose values are names: `#[apply(api_enum)]`.
macro_rules! api_enum {
    ($($item:tt)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
        #[schemars(inline)]
        $($item)*
    };
}

/// Like `api_enum`, for an enum with a `#[default]` variant.
macro_rules! api_enum_with_default {
    ($($item:tt)*) => { api_enum! { #[derive(Default)] $($item)* } };
}

/// Implements `JsonSchema` for a type with an inline schema.
macro_rules! unit_schema {
    ($unit:ident, $schema:expr) => {
        impl schemars::JsonSchema for $unit {
            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($unit).into()
            }

            fn inline_schema() -> bool {
                true
            }

            fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
                $schema
            }
        }
    };
}
