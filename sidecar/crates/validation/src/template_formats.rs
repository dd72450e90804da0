//! Template filters that read and write JSON, YAML and base64. Their errors never quote the input, which may be
//! secret.

use std::{cell::Cell, fmt, io, iter};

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

pub(super) fn from_json(text: &str) -> Result<Value, Error> {
    serde_json::from_str(text).map_err(|_| invalid_input("invalid JSON"))
}

/// Converts a boolean, `none`, list or map to its JSON text, because Jinja would write it in Python's syntax.
/// Other values are returned unchanged.
pub(super) fn to_json_text(value: &Value) -> Result<Value, Error> {
    match value.kind() {
        ValueKind::Bool | ValueKind::None | ValueKind::Seq | ValueKind::Map | ValueKind::Iterable => {
            let json = filters::tojson(value, None, iter::empty::<(&str, Value)>().collect::<Kwargs>())?;
            // Copy the text to drop the "safe" mark, which would turn `escape` off.
            Ok(json.to_string().into())
        }
        _ => Ok(value.clone()),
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
    document.apply_merge().map_err(|_| invalid())?;
    Ok(Serde(document).into())
}

/// Formats a value as YAML in block style. Like Helm's `toYaml`, it omits the final line break.
pub(super) fn to_yaml(value: &Value, max_bytes: u64) -> Result<String, Error> {
    struct LimitedBuffer(Vec<u8>, u64);

    impl io::Write for LimitedBuffer {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if (self.0.len() + bytes.len()) as u64 > self.1 {
                return Err(io::ErrorKind::OutOfMemory.into());
            }
            self.0.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    let mut buffer = LimitedBuffer(Vec::new(), max_bytes);
    serde_yaml::to_writer(&mut buffer, require_defined(value)?).map_err(|_| ErrorKind::OutOfFuel)?;
    let text = String::from_utf8_lossy(&buffer.0);
    Ok(text.strip_suffix('\n').unwrap_or(&text).to_owned())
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

fn require_defined(value: &Value) -> Result<&Value, Error> {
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
