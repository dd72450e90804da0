//! HPACK Huffman decoding (RFC 7541, appendix B). The code is canonical, so it can be derived from the code
//! lengths alone.

use crate::head::DecodeError;

/// Length of the code of each byte, in bits.
#[rustfmt::skip]
const CODE_LENGTHS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 28,
    6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10,
    13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6,
    15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28,
    20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24,
    22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
    26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27,
    20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
];

/// Codes up to this length, which cover nearly all text, are decoded with a single table lookup.
const LOOKUP_BITS: u32 = 10;
const MAX_CODE_BITS: usize = 30;

/// Maps the next `LOOKUP_BITS` bits to `code_length << 8 | symbol`, or to 0 if the code is longer.
static SHORT_CODE_TABLE: [u16; 1 << LOOKUP_BITS] = {
    let mut table = [0; 1 << LOOKUP_BITS];
    let mut rank = 0;
    let mut from = 0;
    while rank < 256 {
        let byte = SYMBOLS_IN_CODE_ORDER[rank];
        let length = CODE_LENGTHS[byte as usize] as u32;
        if length > LOOKUP_BITS {
            break;
        }
        let to = from + (1 << (LOOKUP_BITS - length));
        while from < to {
            table[from] = (length as u16) << 8 | byte as u16;
            from += 1;
        }
        rank += 1;
    }
    table
};

/// All symbols, sorted by code.
static SYMBOLS_IN_CODE_ORDER: [u8; 256] = {
    let mut sorted = [0; 256];
    let mut rank = 0;
    let mut length = 0;
    while length <= MAX_CODE_BITS {
        let mut byte = 0;
        while byte < 256 {
            if CODE_LENGTHS[byte] as usize == length {
                sorted[rank] = byte as u8;
                rank += 1;
            }
            byte += 1;
        }
        length += 1;
    }
    sorted
};

/// The range of codes that have a given length.
#[derive(Clone, Copy)]
struct CodeRange {
    /// Exclusive upper bound of the range, left-aligned to 32 bits.
    left_aligned_end: u64,
    first_code: u32,
    first_symbol_index: u32,
}

static CODE_RANGES: [CodeRange; MAX_CODE_BITS + 1] = {
    let mut rows =
        [CodeRange { left_aligned_end: 0, first_code: 0, first_symbol_index: 0 }; MAX_CODE_BITS + 1];
    let mut code = 0u64;
    let mut rank = 0;
    let mut length = 1;
    while length <= MAX_CODE_BITS {
        code <<= 1;
        let first = code as u32;
        let first_rank = rank;
        while rank < 256 && CODE_LENGTHS[SYMBOLS_IN_CODE_ORDER[rank as usize] as usize] as usize == length {
            code += 1;
            rank += 1;
        }
        rows[length] = CodeRange {
            left_aligned_end: code << (32 - length),
            first_code: first,
            first_symbol_index: first_rank,
        };
        length += 1;
    }
    rows
};

/// Decodes a Huffman-coded string and appends it to `out`.
pub(crate) fn decode(code: &[u8], out: &mut Vec<u8>) -> Result<(), DecodeError> {
    // No code is shorter than five bits.
    out.reserve(code.len() * 8 / 5 + 1);
    // `bits` holds `count` unread bits, left-aligned.
    let mut bits = 0u64;
    let mut count = 0u32;
    let mut rest = code;
    loop {
        if count <= 32 {
            if let Some((word, after)) = rest.split_first_chunk::<4>() {
                bits |= u64::from(u32::from_be_bytes(*word)) << (32 - count);
                (count, rest) = (count + 32, after);
            } else {
                while let [byte, after @ ..] = rest {
                    bits |= u64::from(*byte) << (56 - count);
                    (count, rest) = (count + 8, after);
                }
            }
        }
        let entry = SHORT_CODE_TABLE[(bits >> (64 - LOOKUP_BITS)) as usize];
        let (byte, length) =
            if entry != 0 { (entry as u8, u32::from(entry >> 8)) } else { decode_long_code(bits)? };
        if length > count {
            break;
        }
        out.push(byte);
        bits <<= length;
        count -= length;
    }
    // Padding must be shorter than a byte and a prefix of the EOS code, which is all ones.
    if count < 8 && bits == !(u64::MAX >> count) { Ok(()) } else { Err(DecodeError::Malformed) }
}

/// Decodes a code longer than `LOOKUP_BITS`. Returns the symbol and the code length in bits, which may exceed
/// the bits left in the input.
#[cold]
fn decode_long_code(bits: u64) -> Result<(u8, u32), DecodeError> {
    let code = bits >> 32;
    for length in LOOKUP_BITS + 1..=MAX_CODE_BITS as u32 {
        let CodeRange { left_aligned_end: end, first_code: first, first_symbol_index: rank } =
            CODE_RANGES[length as usize];
        if code < end {
            let index = rank + ((code >> (32 - length)) as u32 - first);
            return Ok((SYMBOLS_IN_CODE_ORDER[index as usize], length));
        }
    }
    // Thirty ones are the EOS symbol, which must not appear in a string.
    Err(DecodeError::Malformed)
}
