//! The stored form of a hash: one value with its fields in the order of their creation, and then [`MARKER`].
//! Replication, snapshots and exports treat it like any other value.

use std::iter;

use super::error::Error;

/// Redis clients cannot write a string that ends with this.
const MARKER: &[u8; 16] = b"\0\xff\x9c\x1e\xd3\x7a\x51\xc4\x8bhash/1\0";

pub(super) type Field<'a> = [&'a [u8]; 2];

#[inline]
pub(super) fn is_hash(value: &[u8]) -> bool {
    value.last_chunk() == Some(MARKER)
}

/// Iterates over the names and values of a hash. A missing key counts as an empty hash.
pub(super) fn decode(value: Option<&[u8]>) -> Result<impl Iterator<Item = Field<'_>>, Error> {
    let mut rest = value.unwrap_or(MARKER).strip_suffix(MARKER).ok_or(Error::WrongType)?;
    let mut read = move || {
        let (length, tail) = rest.split_first_chunk()?;
        rest = tail;
        rest.split_off(..u32::from_le_bytes(*length) as usize)
    };
    Ok(iter::from_fn(move || Some([read()?, read()?])))
}

pub(super) fn encode(fields: &[Field<'_>]) -> Vec<u8> {
    let mut value = Vec::new();
    for bytes in fields.as_flattened() {
        value.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
        value.extend_from_slice(bytes);
    }
    value.extend_from_slice(MARKER);
    value
}
