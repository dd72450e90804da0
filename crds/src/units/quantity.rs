//! The subset of Kubernetes quantities needed for CPU and memory: `50m`, `1`, `0.5`, `128Mi`.

use serde::{Serialize, Serializer};

use super::ValueError;
use crate::schema;

const PATTERN: &str = r"^[0-9]{1,15}(\.[0-9]{1,9})?(m|k|M|G|T|Ki|Mi|Gi|Ti)?$";
const MAX_DIGITS: usize = 15;
const MAX_DECIMALS: usize = 9;
/// The largest integer with [`MAX_DIGITS`] digits. The schema needs this bound, because the API server does
/// not apply patterns to integers.
const MAX_INTEGER_QUANTITY: u64 = 999_999_999_999_999;

/// A CPU or memory quantity. Preserves the original string, so that pods show what the user wrote.
/// Quantities compare by value, so `1` equals `1000m`.
#[derive(Debug, Clone, derive_more::Display, educe::Educe)]
#[educe(PartialEq, Eq)]
#[display("{text}")]
pub struct Quantity {
    #[educe(PartialEq(ignore))]
    text: String,
    thousandths: u128,
}

impl Quantity {
    pub(super) fn mebibytes(count: u32) -> Self {
        Self { text: format!("{count}Mi"), thousandths: u128::from(count) * (1_000 << 20) }
    }

    pub(super) fn gibibytes(count: u32) -> Self {
        Self { text: format!("{count}Gi"), thousandths: u128::from(count) * (1_000 << 30) }
    }

    /// Returns the amount in thousandths: millicores for CPU, millibytes for memory.
    pub fn thousandths(&self) -> u128 {
        self.thousandths
    }

    /// Returns the amount rounded up to whole cores or bytes.
    pub fn ceil(&self) -> u128 {
        self.thousandths.div_ceil(1_000)
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    fn parse(text: &str) -> Result<Self, ValueError> {
        let fail = || ValueError::not(text, "a quantity", "use a value such as 50m, 1, 128Mi or 1Gi");
        let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
        let (number, suffix) = text.split_at(end);
        let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
        let is_digits = |part: &str, max_len: usize| {
            (1..=max_len).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_digit())
        };
        if !is_digits(whole, MAX_DIGITS) || !is_digits(fraction, MAX_DECIMALS) {
            return Err(fail());
        }
        let factor: u128 = match suffix {
            "m" => 1,
            "" => 1_000,
            "k" => 1_000_000,
            "M" => 1_000_000_000,
            "G" => 1_000_000_000_000,
            "T" => 1_000_000_000_000_000,
            "Ki" => 1_000 << 10,
            "Mi" => 1_000 << 20,
            "Gi" => 1_000 << 30,
            "Ti" => 1_000 << 40,
            _ => return Err(fail()),
        };
        let whole: u128 = whole.parse().map_err(|_| fail())?;
        let scale = 10u128.pow(u32::try_from(fraction.len()).map_err(|_| fail())?);
        let fraction: u128 = fraction.parse().map_err(|_| fail())?;
        Ok(Self { text: text.to_owned(), thousandths: whole * factor + (fraction * factor).div_ceil(scale) })
    }
}

impl Serialize for Quantity {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text)
    }
}

read_unit!(Quantity, "a quantity such as 50m, 1 or 128Mi");
unit_schema!(
    Quantity,
    schema::string_or_integer_schema(
        PATTERN,
        24,
        0..=MAX_INTEGER_QUANTITY,
        Some("A CPU or memory quantity, such as 50m, 1, 128Mi or 1Gi."),
    )
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_kubernetes_quantities() {
        for (text, thousandths) in [
            ("50m", 50),
            ("1", 1_000),
            ("0.5", 500),
            ("1k", 1_000_000),
            ("1Ki", 1_024_000),
            ("1.5Gi", 1_610_612_736_000),
            ("1073741824", 1_073_741_824_000),
        ] {
            assert_eq!(text.parse::<Quantity>().unwrap().thousandths(), thousandths, "{text}");
        }
        for text in ["", "m", "-1", "1e3", "1 Mi", "1mi", "1.", ".5", "1.2.3", "1000000000000000"] {
            assert!(text.parse::<Quantity>().is_err(), "{text}");
        }
    }

    #[test]
    fn equality_ignores_notation() {
        assert_eq!("1".parse::<Quantity>(), "1000m".parse::<Quantity>());
        assert_eq!(serde_json::from_str::<Quantity>("2").unwrap(), "2".parse().unwrap());
    }
}
