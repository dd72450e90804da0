//! A list of byte strings, each after its length. Hashes are stored like this, and requests to the primary are sent
//! like this. A reader ignores the words after those that it knows, so later releases can add some.

#[derive(Clone, Copy)]
pub(super) struct Words<'a>(pub(super) &'a [u8]);

impl<'a> Words<'a> {
    pub(super) fn next_array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.next()?.try_into().ok()
    }

    /// Reads a word that is a list itself.
    pub(super) fn next_list(&mut self) -> Option<Self> {
        self.next().map(Self)
    }

    pub(super) fn pairs(mut self) -> impl Iterator<Item = [&'a [u8]; 2]> {
        std::iter::from_fn(move || Some([self.next()?, self.next()?]))
    }
}

impl<'a> Iterator for Words<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let (length, tail) = self.0.split_first_chunk()?;
        self.0 = tail;
        self.0.split_off(..u32::from_le_bytes(*length) as usize)
    }
}

pub(super) fn encode(words: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for word in words {
        bytes.extend_from_slice(&(word.as_ref().len() as u32).to_le_bytes());
        bytes.extend_from_slice(word.as_ref());
    }
    bytes
}
