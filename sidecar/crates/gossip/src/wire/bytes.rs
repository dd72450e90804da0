//! Binary encoding of integers and byte strings.

/// The input is truncated or invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DecodeError;

#[derive(Debug, derive_ctor::ctor)]
pub(crate) struct ByteReader<'a> {
    rest: &'a [u8],
}

impl<'a> ByteReader<'a> {
    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(crate) fn read_slice(&mut self, length: usize) -> Result<&'a [u8], DecodeError> {
        let (taken, rest) = self.rest.split_at_checked(length).ok_or(DecodeError)?;
        self.rest = rest;
        Ok(taken)
    }

    pub(crate) fn read_array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        self.read_slice(N)?.try_into().map_err(|_| DecodeError)
    }

    pub(crate) fn read_u8(&mut self) -> Result<u8, DecodeError> {
        Ok(self.read_array::<1>()?[0])
    }

    /// Reads a fixed-width little-endian integer. Used for values such as hashes, which a varint would not
    /// shrink.
    pub(crate) fn read_u64(&mut self) -> Result<u64, DecodeError> {
        Ok(u64::from_le_bytes(self.read_array()?))
    }

    /// Reads an unsigned LEB128 varint. Used for values that are usually small.
    pub(crate) fn read_varint(&mut self) -> Result<u64, DecodeError> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.read_u8()?;
            let bits = u64::from(byte & 0x7f);
            (shift != 63 || bits <= 1).ok_or(DecodeError)?;
            number |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(DecodeError)
    }

    /// Reads a length-prefixed byte string of at most `max_len` bytes.
    pub(crate) fn read_bytes(&mut self, max_len: usize) -> Result<&'a [u8], DecodeError> {
        let length = self.read_len(max_len)?;
        self.read_slice(length)
    }

    pub(crate) fn read_len(&mut self, max: usize) -> Result<usize, DecodeError> {
        usize::try_from(self.read_varint()?).ok().filter(|length| *length <= max).ok_or(DecodeError)
    }
}

pub(crate) trait EncodeExt {
    fn put_u64_le(&mut self, number: u64);
    fn put_varint(&mut self, number: u64);
    fn put_bytes(&mut self, bytes: &[u8]);
}

impl EncodeExt for Vec<u8> {
    fn put_u64_le(&mut self, number: u64) {
        self.extend_from_slice(&number.to_le_bytes());
    }

    fn put_varint(&mut self, mut number: u64) {
        while number > 0x7f {
            self.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.push(number as u8);
    }

    fn put_bytes(&mut self, bytes: &[u8]) {
        self.put_varint(bytes.len() as u64);
        self.extend_from_slice(bytes);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn integers_and_strings_round_trip(number: u64, small in 0u64..300, bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let mut encoded = Vec::new();
            encoded.put_varint(number);
            encoded.put_varint(small);
            encoded.put_u64_le(number);
            encoded.put_bytes(&bytes);
            let mut reader = ByteReader::new(&encoded);
            prop_assert_eq!((reader.read_varint(), reader.read_varint(), reader.read_u64()), (Ok(number), Ok(small), Ok(number)));
            prop_assert_eq!(reader.read_bytes(300), Ok(&*bytes));
            prop_assert!(reader.rest.is_empty());
        }
    }

    #[test]
    fn rejects_overlong_varints_and_strings() {
        assert_eq!(ByteReader::new(&[0xff; 9]).read_varint(), Err(DecodeError));
        assert_eq!(ByteReader::new(&[&[0xff; 9][..], &[2]].concat()).read_varint(), Err(DecodeError));
        assert_eq!(ByteReader::new(&[3, 1, 2, 3]).read_bytes(2), Err(DecodeError));
        assert_eq!(ByteReader::new(&[3, 1, 2]).read_bytes(10), Err(DecodeError));
    }
}
