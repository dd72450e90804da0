//! Percentages, such as `10%`.

use super::ValueError;
use crate::schema;

const PATTERN: &str = "^([1-9][0-9]?|100)%$";

/// A percentage from 1 to 100.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[display("{_0}%")]
pub struct Percent(u8);

impl Percent {
    pub(crate) const TEN: Self = Self(10);

    pub const fn percent(self) -> u8 {
        self.0
    }

    fn parse(text: &str) -> Result<Self, ValueError> {
        let digits = text.strip_suffix('%').filter(|digits| digits.starts_with(|c| matches!(c, '1'..='9')));
        let percent = digits.and_then(|digits| digits.parse().ok()).filter(|percent| *percent <= 100);
        percent
            .map(Self)
            .ok_or_else(|| ValueError::not(text, "a valid percentage", "use 1% to 100%, such as 10%"))
    }
}

text_unit!(Percent, schema::string_schema(PATTERN, 4, "A percentage, such as 10%."));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_1_to_100_percent() {
        for (text, percent) in [("1%", 1), ("10%", 10), ("100%", 100)] {
            let parsed: Percent = text.parse().unwrap();
            assert_eq!((parsed.percent(), parsed.to_string().as_str()), (percent, text));
        }
        for text in ["", "10", "0%", "010%", "101%", "256%", "+5%", "5 %", "5%%"] {
            assert!(text.parse::<Percent>().is_err(), "{text}");
        }
    }
}
