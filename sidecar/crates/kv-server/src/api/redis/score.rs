//! The scores of sorted sets, as clients write them and as they are stored.

use super::{decimal::NOT_A_FLOAT, error::Error};

const SIGN: u64 = 1 << 63;

pub(super) fn parse(text: &[u8]) -> Result<f64, Error> {
    let score = str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok());
    score.filter(|score| !score.is_nan()).ok_or(NOT_A_FLOAT)
}

/// Returns the shortest text that reads as the same number, with an exponent where Valkey has one.
pub(super) fn format(score: f64) -> String {
    match score.abs() {
        0.0 | 1e-6..1e19 => score.to_string(),
        1e19.. => format!("{score:e}").replace('e', "e+"),
        _ => format!("{score:e}"),
    }
}

/// Returns an integer that sorts as the score does. A sorted set stores its big-endian bytes.
pub(super) fn ordinal(score: f64) -> u64 {
    // The addition turns a negative zero into the positive one.
    let bits = (score + 0.0).to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

pub(super) fn decode(stored: &[u8]) -> f64 {
    let ordinal = stored.try_into().map_or(SIGN, u64::from_be_bytes);
    f64::from_bits(if ordinal & SIGN == 0 { !ordinal } else { ordinal & !SIGN })
}
