//! Hex-encoded bytes: `0a1b2c`.

use super::ValueError;
use crate::schema;

const PATTERN: &str = "^([0-9A-Fa-f]{2})+$";

/// Maximum decoded length.
const MAX_BYTES: usize = 1024;

/// A non-empty byte string, written as two hex digits per byte.
#[derive(Debug, Clone, PartialEq, Eq, Hash, derive_more::Display)]
#[display("{}", hex::encode(_0))]
pub struct HexBytes(Vec<u8>);

impl HexBytes {
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    fn parse(text: &str) -> Result<Self, ValueError> {
        if text.len() > 2 * MAX_BYTES {
            return Err(ValueError::new(
                format!("the value is longer than {MAX_BYTES} bytes"),
                "use a shorter value",
            ));
        }
        hex::decode(text).ok().filter(|bytes| !bytes.is_empty()).map(Self).ok_or_else(|| {
            ValueError::not(text, "valid hex", "use two hexadecimal digits per byte, as in 0a1b")
        })
    }
}

text_unit!(HexBytes, schema::string_schema(PATTERN, 2048, "Hex-encoded bytes, such as 0a1b."));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_hex_digit_pairs() {
        for (text, bytes, formatted) in [("00", &[0][..], "00"), ("0aFf7F", &[10, 255, 127], "0aff7f")] {
            let value: HexBytes = text.parse().unwrap();
            assert_eq!((value.as_bytes(), value.to_string().as_str()), (bytes, formatted));
        }
        for text in ["", "0", "0x00", "000", "zz", "00 00", "+1", "é0"] {
            assert!(text.parse::<HexBytes>().is_err(), "{text}");
        }
        assert!("00".repeat(MAX_BYTES).parse::<HexBytes>().is_ok());
        assert!("00".repeat(MAX_BYTES + 1).parse::<HexBytes>().is_err());
    }
}
