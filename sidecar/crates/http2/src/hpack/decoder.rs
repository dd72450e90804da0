//! The HPACK decoder.

use super::{huffman, table::DynamicTable};
use crate::{
    head::{DecodeError, DecodedFieldInfo, DecodedHead},
    names::{HeaderId, STATIC_TABLE, STATIC_TABLE_LEN},
    syntax::{is_malformed_name, is_malformed_value},
};

/// Decodes the header blocks of one connection, which must be passed in order.
#[derive(Debug, derive_ctor::ctor)]
pub(crate) struct Decoder {
    #[ctor(expr(DynamicTable::new()))]
    table: DynamicTable,
}

impl Decoder {
    /// Decodes a complete header block into `head`.
    pub(crate) fn decode(&mut self, mut block: &[u8], head: &mut DecodedHead) -> Result<(), DecodeError> {
        let mut may_resize_table = true;
        while let Some(first) = block.first() {
            match first {
                0x80.. => {
                    let index = decode_integer(&mut block, 7)?;
                    self.decode_indexed(index, head)?;
                }
                0x40.. => self.decode_literal(&mut block, 6, true, false, head)?,
                0x20.. => {
                    let size = decode_integer(&mut block, 5)?;
                    (may_resize_table && self.table.resize(size)).ok_or(DecodeError::Malformed)?;
                    continue;
                }
                0x10.. => self.decode_literal(&mut block, 4, false, true, head)?,
                _ => self.decode_literal(&mut block, 4, false, false, head)?,
            }
            may_resize_table = false;
        }
        Ok(())
    }

    fn decode_indexed(&self, index: usize, head: &mut DecodedHead) -> Result<(), DecodeError> {
        let start = head.buffer.len();
        let line = if index <= STATIC_TABLE_LEN as usize {
            (index != 0).ok_or(DecodeError::Malformed)?;
            let entry = &STATIC_TABLE[index];
            head.buffer.extend_from_slice(entry.http1_line);
            let id = HeaderId::from_static_index(index);
            let name_length = entry.name_length;
            DecodedFieldInfo { start, name_length, id, never_indexed: false, is_malformed: false }
        } else {
            let (text, entry) =
                self.table.get(index - 1 - STATIC_TABLE_LEN as usize).ok_or(DecodeError::Malformed)?;
            head.buffer.extend_from_slice(text);
            let name_length = entry.name_length as usize;
            DecodedFieldInfo {
                start,
                name_length,
                id: entry.id,
                never_indexed: false,
                is_malformed: entry.is_malformed,
            }
        };
        head.commit_decoded_field(line)
    }

    fn decode_literal(
        &mut self,
        block: &mut &[u8],
        prefix_bits: u32,
        add_to_table: bool,
        never_indexed: bool,
        head: &mut DecodedHead,
    ) -> Result<(), DecodeError> {
        let index = decode_integer(block, prefix_bits)?;
        let start = head.buffer.len();
        let (name, mut is_malformed) = if index == 0 {
            decode_string(block, &mut head.buffer)?;
            let name = &head.buffer[start..];
            (HeaderId::from_name(name), is_malformed_name(name))
        } else if index <= STATIC_TABLE_LEN as usize {
            let entry = &STATIC_TABLE[index];
            head.buffer.extend_from_slice(&entry.http1_line[..entry.name_length]);
            (HeaderId::from_static_index(index), false)
        } else {
            let (line, entry) =
                self.table.get(index - 1 - STATIC_TABLE_LEN as usize).ok_or(DecodeError::Malformed)?;
            let name = &line[..entry.name_length as usize];
            head.buffer.extend_from_slice(name);
            (entry.id, entry.is_malformed && is_malformed_name(name))
        };
        let name_length = head.buffer.len() - start;
        head.buffer.extend_from_slice(b": ");
        let value_start = head.buffer.len();
        decode_string(block, &mut head.buffer)?;
        is_malformed |= is_malformed_value(&head.buffer[value_start..]);
        head.buffer.extend_from_slice(b"\r\n");
        if add_to_table {
            self.table.insert(&head.buffer[start..], name_length, name, is_malformed);
        }
        head.commit_decoded_field(DecodedFieldInfo {
            start,
            name_length,
            id: name,
            never_indexed,
            is_malformed,
        })
    }
}

/// Decodes an integer that starts in the low `prefix_bits` of the first byte (RFC 7541, 5.1).
fn decode_integer(block: &mut &[u8], prefix_bits: u32) -> Result<usize, DecodeError> {
    let Some((first, mut rest)) = block.split_first() else { return Err(DecodeError::Malformed) };
    let mask = (1u8 << prefix_bits) - 1;
    let mut value = (first & mask) as usize;
    if first & mask == mask {
        let mut shift = 0;
        loop {
            let Some((byte, after)) = rest.split_first() else { return Err(DecodeError::Malformed) };
            // Reject integers with more than four continuation bytes. No valid length or index is that large.
            (shift <= 21).ok_or(DecodeError::Malformed)?;
            value += ((byte & 0x7f) as usize) << shift;
            (shift, rest) = (shift + 7, after);
            if byte & 0x80 == 0 {
                break;
            }
        }
    }
    *block = rest;
    Ok(value)
}

/// Decodes a string literal and appends it to `out` (RFC 7541, 5.2).
fn decode_string(block: &mut &[u8], out: &mut Vec<u8>) -> Result<(), DecodeError> {
    let is_huffman = block.first().is_some_and(|first| first & 0x80 != 0);
    let length = decode_integer(block, 7)?;
    let (text, rest) = block.split_at_checked(length).ok_or(DecodeError::Malformed)?;
    *block = rest;
    if is_huffman {
        huffman::decode(text, out)?;
    } else {
        out.extend_from_slice(text);
    }
    Ok(())
}
