//! Template filters for JSON, YAML, XML, URLs and base64. Their errors never quote the input, which may be
//! secret.

use std::{cell::Cell, fmt, iter};

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
    prelude::BASE64_STANDARD,
};
use minijinja::{
    Error, ErrorKind, filters,
    value::{Kwargs, Serde, Value, ValueKind},
};
use serde::de::{self, DeserializeSeed, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor};

use super::nesting::check_nesting;

/// Maximum memory for a parsed YAML document. Aliases can make it far larger than its text.
const MAX_EXPANDED_YAML_BYTES: usize = 16 << 20;
/// Approximate memory for one parsed YAML node, without its text.
const BYTES_PER_YAML_NODE: usize = 128;

const BASE64_DECODER: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// XML parsers turn these characters into spaces in an attribute, and a carriage return into a line feed anywhere.
const XML_WHITESPACE: [(&str, &str); 3] = [("\t", "&#9;"), ("\n", "&#10;"), ("\r", "&#13;")];

pub(super) fn from_json(text: &str) -> Result<Value, Error> {
    serde_json::from_str(text).map_err(|_| invalid_input("invalid JSON"))
}

/// Converts a boolean, `none`, list or map to its JSON text, because Jinja would write it in Python's syntax.
/// Other values are returned unchanged.
pub(super) fn to_json_text(value: &Value) -> Result<Value, Error> {
    match value.kind() {
        ValueKind::Bool | ValueKind::None | ValueKind::Seq | ValueKind::Map | ValueKind::Iterable => {
            to_json(value).map(Value::from)
        }
        _ => Ok(value.clone()),
    }
}

pub(super) fn to_json(value: &Value) -> Result<String, Error> {
    let json = filters::tojson(value, None, iter::empty::<(&str, Value)>().collect::<Kwargs>())?;
    Ok(make_json_portable(json.as_str().unwrap_or_default()))
}

/// Rewrites JSON so that YAML and TOML parsers read the same strings and numbers from it.
pub(super) fn make_json_portable(json: &str) -> String {
    let mut portable = String::with_capacity(json.len());
    let mut is_in_string = false;
    let mut characters = json.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '\\' => portable.extend(iter::once(character).chain(characters.next())),
            _ if is_in_string && needs_escape(character) => {
                portable.push_str(&format!("\\u{:04x}", u32::from(character)));
            }
            // YAML 1.1 reads `1e21` as a string. A number needs a fraction and a signed exponent.
            'e' if !is_in_string && portable.ends_with(|last: char| last.is_ascii_digit()) => {
                let has_fraction =
                    portable.trim_end_matches(|last: char| last.is_ascii_digit()).ends_with('.');
                portable.push_str(if has_fraction { "e" } else { ".0e" });
                portable.push(characters.next_if(|sign| matches!(sign, '+' | '-')).unwrap_or('+'));
            }
            _ => {
                is_in_string ^= character == '"';
                portable.push(character);
            }
        }
    }
    portable
}

/// Returns `true` if some YAML or TOML parser rejects the character, or takes it for a line break.
pub(super) fn needs_escape(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

/// Completes the escaping of HTML text, so that an XML parser reads it unchanged from an element or an attribute.
pub(super) fn escape_xml_whitespace(html: &Value) -> Result<Value, Error> {
    let text =
        XML_WHITESPACE.iter().fold(html.to_string(), |text, (raw, escaped)| text.replace(raw, escaped));
    if text.contains(|character| matches!(character, '\0'..' ' | '\u{fffe}' | '\u{ffff}')) {
        let message = "XML cannot contain control characters; use b64encode";
        return Err(Error::new(ErrorKind::BadEscape, message));
    }
    Ok(Value::from_safe_string(text))
}

/// Reverts [`escape_xml_whitespace`]. Returns `None` if `value` is not a text that it has changed.
pub(super) fn unescape_xml_whitespace(value: &Value) -> Option<Value> {
    let xml = value.as_str().filter(|xml| value.is_safe() && !xml.contains(|character| character < ' '))?;
    let text = XML_WHITESPACE.iter().fold(xml.to_owned(), |text, (raw, escaped)| text.replace(escaped, raw));
    (text != xml).then(|| Value::from_safe_string(text))
}

/// Percent-encodes a value, except for its slashes. A map becomes a query string without its null values.
pub(super) fn urlencode_path(value: &Value) -> Result<String, Error> {
    let encode = |value: &Value| filters::urlencode(&to_json_text(value)?);
    match value.kind() {
        ValueKind::None => Ok(String::new()),
        ValueKind::Map => {
            let mut parameters = Vec::new();
            for key in value.try_iter()? {
                let item = value.get_item(&key)?;
                if !item.is_none() && !item.is_undefined() {
                    parameters.push(format!("{}={}", encode(&key)?, encode(&item)?));
                }
            }
            Ok(parameters.join("&"))
        }
        _ => encode(value),
    }
}

pub(super) fn from_yaml(text: &str) -> Result<Value, Error> {
    let invalid = || invalid_input("invalid YAML");
    check_nesting(text).map_err(|_| invalid())?;
    let remaining = Cell::new(Some(MAX_EXPANDED_YAML_BYTES));
    let measured = SizeLimit(&remaining).deserialize(serde_yaml::Deserializer::from_str(text));
    if remaining.get().is_none() {
        return Err(ErrorKind::OutOfFuel.into());
    }
    let mut document: serde_yaml::Value =
        measured.and_then(|()| serde_yaml::from_str(text)).map_err(|_| invalid())?;
    apply_chained_merges(&mut document).map_err(|_| invalid())?;
    Ok(Serde(document).into())
}

/// Resolves merge keys from the inside out, because `apply_merge` ignores those of the mappings that it merges.
fn apply_chained_merges(value: &mut serde_yaml::Value) -> Result<(), serde_yaml::Error> {
    match value {
        serde_yaml::Value::Mapping(fields) => fields.values_mut().try_for_each(apply_chained_merges)?,
        serde_yaml::Value::Sequence(items) => items.iter_mut().try_for_each(apply_chained_merges)?,
        serde_yaml::Value::Tagged(tagged) => apply_chained_merges(&mut tagged.value)?,
        _ => {}
    }
    if value.get(super::yaml::MERGE_KEY).is_some() { value.apply_merge() } else { Ok(()) }
}

pub(super) fn b64encode(value: &Value) -> Result<String, Error> {
    Ok(BASE64_STANDARD.encode(to_json_text(require_defined(value)?)?.to_string()))
}

/// Decodes base64 in the standard or the URL-safe alphabet. Padding is optional, and whitespace is ignored.
pub(super) fn b64decode(text: &str) -> Result<String, Error> {
    let standard = text.bytes().filter(|byte| !byte.is_ascii_whitespace()).map(|byte| match byte {
        b'-' => b'+',
        b'_' => b'/',
        byte => byte,
    });
    let bytes = BASE64_DECODER.decode(standard.collect::<Vec<_>>());
    String::from_utf8(bytes.map_err(|_| invalid_input("invalid base64"))?)
        .map_err(|_| invalid_input("the decoded value is not UTF-8"))
}

pub(super) fn require_defined(value: &Value) -> Result<&Value, Error> {
    if value.is_undefined() { Err(ErrorKind::UndefinedError.into()) } else { Ok(value) }
}

fn invalid_input(message: &'static str) -> Error {
    Error::new(ErrorKind::CannotDeserialize, message)
}

/// Walks a document without storing it, and subtracts the size of each node from a budget. The budget becomes
/// `None` when it is exceeded, which stops the walk.
#[derive(Clone, Copy)]
struct SizeLimit<'a>(&'a Cell<Option<usize>>);

impl SizeLimit<'_> {
    fn spend<E: de::Error>(self, bytes: usize) -> Result<(), E> {
        self.0.set(self.0.get().and_then(|remaining| remaining.checked_sub(bytes)));
        self.0.get().map(drop).ok_or_else(|| E::custom("the document is too large"))
    }
}

impl<'de> DeserializeSeed<'de> for SizeLimit<'_> {
    type Value = ();

    fn deserialize<D: de::Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        self.spend(BYTES_PER_YAML_NODE)?;
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for SizeLimit<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("any value")
    }

    fn visit_bool<E>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_none<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<(), E> {
        self.spend(text.len())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while items.next_element_seed(self)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        while entries.next_entry_seed(self, self)?.is_some() {}
        Ok(())
    }

    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<(), A::Error> {
        tagged.variant_seed(self)?.1.newtype_variant_seed(self)
    }
}
