//! The stored form of a *collection*, a value that is too large to rewrite for each change.
//!
//! Its key holds only a *head*, which names a *generation*. Each member is an ordinary entry under a reserved key in
//! that generation, so frames and snapshots keep their formats. A removed member has an empty value. Replacing or
//! removing the head ends the generation, and each node drops its members without tombstones.

use crate::database::ENCODED_PREFIX;

/// Ends the value of a head.
const MARKER: &[u8; 16] = b"\0\xff\x9c\x1e\xd3\x7amembers/1\0";

/// Takes the place of the database in the key of a member.
const MEMBER_TAG: u8 = 0xfe;

/// Identifies a member within its collection, and orders the members.
pub type MemberId = [u8; 12];

/// A tag that the driver chooses, and random bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Generation(pub(crate) [u8; 8]);

impl Generation {
    /// With this tag, each node also keeps the members in the order of their values.
    pub const SORTED: u8 = 0x80;

    pub fn tag(self) -> u8 {
        self.0[0]
    }

    /// Returns `None` if the value is no head.
    #[inline]
    pub fn from_head(value: &[u8]) -> Option<Self> {
        let (generation, marker) = value.split_first_chunk()?;
        (marker == MARKER).then_some(Self(*generation))
    }

    pub fn is_member_key(key: &[u8]) -> bool {
        Self::from_member_key(key).is_some()
    }

    /// Returns `None` if the key is not that of a member.
    #[inline]
    pub(crate) fn from_member_key(key: &[u8]) -> Option<Self> {
        let [MEMBER_TAG, rest @ ..] = key.strip_prefix(ENCODED_PREFIX)? else { return None };
        rest.first_chunk().copied().map(Self)
    }

    pub(crate) fn head(self) -> Vec<u8> {
        [&self.0[..], MARKER].concat()
    }

    /// Returns the key of a member, or a prefix of such keys.
    pub(crate) fn member_key(self, id: &[u8]) -> Vec<u8> {
        [ENCODED_PREFIX, &[MEMBER_TAG], &self.0, id].concat()
    }
}
