//! Durations in Gateway API format: `500ms`, `5s`, `1h30m`.

use std::{fmt, time};

use super::ValueError;
use crate::schema;

const PATTERN: &str = "^([0-9]{1,5}(h|m|s|ms)){1,4}$";
const MAX_NUMBER_UNIT_PAIRS: usize = 4;
const MAX_DIGITS: usize = 5;
/// The longest duration that can be formatted, about eleven years. Longer durations are clamped, because the
/// parser would not accept more than 99999 hours.
const MAX_FORMATTABLE_MILLIS: u128 = 100_000 * 3_600_000 - 1;

/// A duration, written as up to four pairs of number and unit (`h`, `m`, `s`, `ms`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Duration(time::Duration);

impl Duration {
    pub const fn from_secs(seconds: u64) -> Self {
        Self(time::Duration::from_secs(seconds))
    }

    pub const fn from_millis(milliseconds: u64) -> Self {
        Self(time::Duration::from_millis(milliseconds))
    }

    pub const fn as_std(self) -> time::Duration {
        self.0
    }

    fn parse(text: &str) -> Result<Self, ValueError> {
        let fail = || {
            let remedy = "use a duration such as 500ms, 5s or 1h30m (units: h, m, s, ms)";
            ValueError::not(text, "a duration", remedy)
        };
        let mut rest = text;
        let mut total = 0u64;
        let mut parts = 0;
        while !rest.is_empty() {
            let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
            parts += 1;
            if digits == 0 || digits > MAX_DIGITS || parts > MAX_NUMBER_UNIT_PAIRS {
                return Err(fail());
            }
            let (number, tail) = rest.split_at(digits);
            let number: u64 = number.parse().map_err(|_| fail())?;
            let (unit_millis, unit_len) = if tail.starts_with("ms") {
                (1, 2)
            } else {
                match tail.as_bytes().first() {
                    Some(b'h') => (3_600_000, 1),
                    Some(b'm') => (60_000, 1),
                    Some(b's') => (1_000, 1),
                    _ => return Err(fail()),
                }
            };
            total += number * unit_millis;
            rest = &tail[unit_len..];
        }
        (parts != 0).ok_or_else(fail)?;
        Ok(Self::from_millis(total))
    }
}

impl fmt::Display for Duration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = self.0.as_millis().min(MAX_FORMATTABLE_MILLIS);
        if rest == 0 {
            return f.write_str("0s");
        }
        for (unit, name) in [(3_600_000, "h"), (60_000, "m"), (1_000, "s"), (1, "ms")] {
            if rest >= unit {
                write!(f, "{}{name}", rest / unit)?;
                rest %= unit;
            }
        }
        Ok(())
    }
}

text_unit!(Duration, schema::string_schema(PATTERN, 32, "A duration such as 500ms, 5s or 1h30m."));

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parses_gateway_api_durations() {
        for (text, milliseconds) in
            [("500ms", 500), ("5s", 5_000), ("1h30m", 5_400_000), ("0s", 0), ("1m1s1ms", 61_001)]
        {
            assert_eq!(text.parse(), Ok(Duration::from_millis(milliseconds)), "{text}");
        }
        for text in ["", "5", "s", "1.5s", "-1s", "100000s", "1s1s1s1s1s", "5 s", "1d"] {
            assert!(text.parse::<Duration>().is_err(), "{text}");
        }
    }

    #[test]
    fn overlong_duration_prints_parsably() {
        let printed = "99999h1h".parse::<Duration>().unwrap().to_string();
        assert_eq!(printed, "99999h59m59s999ms");
        assert!(printed.parse::<Duration>().is_ok());
    }

    proptest! {
        #[test]
        fn duration_round_trips(milliseconds in 0u64..=300_000_000) {
            let duration = Duration::from_millis(milliseconds);
            prop_assert_eq!(duration.to_string().parse(), Ok(duration));
        }
    }
}
