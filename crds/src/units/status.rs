//! Ranges of HTTP status codes: `200`, `200-299`.

use std::fmt;

use serde::{Serialize, Serializer};

use super::ValueError;
use crate::schema;

const PATTERN: &str = "^[1-5][0-9]{2}(-[1-5][0-9]{2})?$";

/// A single status code or an inclusive range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct StatusRange {
    first: u16,
    last: u16,
}

impl StatusRange {
    pub const fn single(code: u16) -> Self {
        Self { first: code, last: code }
    }

    pub fn contains(&self, code: u16) -> bool {
        (self.first..=self.last).contains(&code)
    }

    fn parse(text: &str) -> Result<Self, ValueError> {
        let fail = || ValueError::not(text, "a status code or range", "use a form such as 200 or 200-299");
        let code = |text: &str| {
            let is_three_digits = text.len() == 3 && text.bytes().all(|byte| byte.is_ascii_digit());
            text.parse::<u16>()
                .ok()
                .filter(|code| is_three_digits && (100..=599).contains(code))
                .ok_or_else(fail)
        };
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let first = code(first)?;
        let last = code(last)?;
        if first > last {
            return Err(ValueError::new(
                format!("the range {text} is descending"),
                "put the smaller code first, as in 200-299",
            ));
        }
        Ok(Self { first, last })
    }
}

impl fmt::Display for StatusRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last { self.first.fmt(f) } else { write!(f, "{}-{}", self.first, self.last) }
    }
}

/// Serializes a single status code as a number, and a range as a string.
impl Serialize for StatusRange {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.first == self.last {
            serializer.serialize_u16(self.first)
        } else {
            serializer.collect_str(self)
        }
    }
}

read_unit!(StatusRange, "a status code such as 200, or a range such as 200-299");
unit_schema!(
    StatusRange,
    schema::string_or_integer_schema(
        PATTERN,
        7,
        100..=599,
        Some("A status code such as 200, or a range such as 200-299."),
    )
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_and_ranges_round_trip() {
        for (text, json, inside, outside) in [
            ("200", "200", 200, 201),
            ("200-299", "\"200-299\"", 250, 300),
            ("404-404", "404", 404, 403),
            ("100-599", "\"100-599\"", 599, 600),
        ] {
            let range: StatusRange = text.parse().unwrap();
            assert!(range.contains(inside) && !range.contains(outside), "{text}");
            assert_eq!(serde_json::to_string(&range).unwrap(), json);
            assert_eq!(serde_json::from_str::<StatusRange>(json).unwrap(), range);
        }
        for text in ["", "20", "099", "600", "2xx", "299-200", "200-", "-200", "200 - 299", "+20"] {
            assert!(text.parse::<StatusRange>().is_err(), "{text}");
        }
    }
}
