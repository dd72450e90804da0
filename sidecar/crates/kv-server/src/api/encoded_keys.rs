//! The `database` parameter, through which export and import reach the keys that only Redis clients can name:
//! those of other databases, and binary keys. With it, keys are written in base64.

use std::borrow::Cow;

use base64::{Engine, prelude::BASE64_STANDARD};
use gossip::database::{self, DATABASE_COUNT};

use super::target::ParameterError;

pub(super) fn parse_database(value: &str) -> Result<u8, ParameterError> {
    let number = value.parse().ok().filter(|number| *number < DATABASE_COUNT);
    number.ok_or_else(|| ParameterError::invalid("database", value, "a number from 0 to 15"))
}

/// Returns the stored form of the key in a parameter.
pub(super) fn parse_key(database: Option<u8>, text: &str) -> Result<Cow<'_, [u8]>, ParameterError> {
    let Some(database) = database else { return Ok(text.as_bytes().into()) };
    Ok(database::stored_key(database, &decode_base64(text)?).into_owned().into())
}

/// Returns the stored form of a listing's prefix or cursor.
pub(super) fn parse_bound(database: Option<u8>, text: &str) -> Result<Vec<u8>, ParameterError> {
    let Some(database) = database else { return Ok(text.into()) };
    Ok(database::encode(database, &decode_base64(text)?))
}

pub(super) fn format_key(stored: &[u8]) -> Cow<'_, str> {
    match database::decode(stored).filter(|_| database::is_encoded(stored)) {
        Some((_, key)) => BASE64_STANDARD.encode(key).into(),
        None => String::from_utf8_lossy(stored),
    }
}

fn decode_base64(text: &str) -> Result<Vec<u8>, ParameterError> {
    BASE64_STANDARD.decode(text).map_err(|_| ParameterError::NotBase64)
}
