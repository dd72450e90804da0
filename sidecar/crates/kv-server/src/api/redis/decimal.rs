//! The arithmetic of `INCRBYFLOAT`. Redis adds 80-bit floats and prints 17 decimals, so that 0.1 and 0.2 give 0.3.
//! Adding the decimals themselves gives the same, without the noise in the last digits of larger numbers.

use super::error::Error;

pub(super) const NOT_A_FLOAT: Error = Error::Invalid("value is not a valid float");

const DECIMALS: usize = 17;

#[derive(Clone, Copy)]
pub(super) struct Decimal {
    approximation: f64,
    /// The number in units of the last decimal, unless it is too large.
    units: Option<i128>,
}

pub(super) fn parse(text: &[u8]) -> Option<Decimal> {
    let text = str::from_utf8(text).ok()?;
    let approximation = text.parse::<f64>().ok().filter(|number| !number.is_nan())?;
    let plain = if text.contains(['e', 'E']) { &approximation.to_string() } else { text };
    let (whole, fraction) = plain.split_once('.').unwrap_or((plain, ""));
    Some(Decimal { approximation, units: format!("{whole}{fraction:0<DECIMALS$.DECIMALS$}").parse().ok() })
}

pub(super) fn add(one: Decimal, other: Decimal) -> Result<String, Error> {
    let Some(units) = one.units.zip(other.units).and_then(|(one, other)| one.checked_add(other)) else {
        let sum = Some(one.approximation + other.approximation).filter(|sum| sum.is_finite());
        return Ok(sum.ok_or(Error::Invalid("increment would produce NaN or Infinity"))?.to_string());
    };
    let digits = format!("{:0width$}", units.unsigned_abs(), width = DECIMALS + 1);
    let (whole, fraction) = digits.split_at(digits.len() - DECIMALS);
    let sign = if units < 0 { "-" } else { "" };
    Ok(format!("{sign}{whole}.{}", fraction.trim_end_matches('0')).trim_end_matches('.').to_owned())
}
