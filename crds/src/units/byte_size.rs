//! Byte sizes in Kubernetes quantity notation: `65536`, `10Mi`, `1.5Gi`.

use serde::Serialize;

use super::{Quantity, ValueError};
use crate::schema;

/// Like the quantity pattern, but rejects the `m` (milli) suffix. Otherwise a user who writes `10m` for 10 MB
/// would get 0.01 bytes, rounded up to one.
const PATTERN: &str = r"^[0-9]{1,9}(\.[0-9]{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$";

/// A number of bytes. Preserves the original string.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, derive_more::Display)]
#[serde(transparent)]
pub struct ByteSize(Quantity);

impl ByteSize {
    pub fn mebibytes(count: u32) -> Self {
        Self(Quantity::mebibytes(count))
    }

    pub(crate) fn gibibytes(count: u32) -> Self {
        Self(Quantity::gibibytes(count))
    }

    /// Returns the size rounded up to whole bytes, saturating at `u64::MAX`.
    pub fn bytes(&self) -> u64 {
        u64::try_from(self.0.ceil()).unwrap_or(u64::MAX)
    }

    fn parse(text: &str) -> Result<Self, ValueError> {
        let quantity = text.parse().ok().filter(|_| !text.ends_with('m'));
        quantity.map(Self).ok_or_else(|| {
            ValueError::not(text, "a size in bytes", "use a size such as 65536, 512Ki, 10Mi or 5Gi")
        })
    }
}

read_unit!(ByteSize, "a size in bytes such as 65536, 10Mi or 5Gi");
unit_schema!(ByteSize, schema::string_or_integer_schema(PATTERN, 24, 0..=999_999_999, None));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_sizes_and_rejects_milli_suffix() {
        for (text, bytes) in [
            ("0", 0),
            ("65536", 65_536),
            ("10Mi", 10 << 20),
            ("1.5Gi", 3 << 29),
            ("5Gi", 5 << 30),
            ("2k", 2_000),
        ] {
            assert_eq!(text.parse::<ByteSize>().unwrap().bytes(), bytes, "{text}");
        }
        assert_eq!("999999999Ti".parse::<ByteSize>().unwrap().bytes(), u64::MAX);
        for text in ["", "10m", "10MB", "-1", "1e3", "ten"] {
            assert!(text.parse::<ByteSize>().is_err(), "{text}");
        }
        assert_eq!(serde_json::from_str::<ByteSize>("1048576").unwrap(), "1Mi".parse().unwrap());
    }
}
