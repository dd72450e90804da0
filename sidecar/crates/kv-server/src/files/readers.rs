//! Limits the mode of a file to the users who may read its sources.

use std::{fs::Metadata, os::unix::fs::MetadataExt};

const GROUP_BITS: u32 = 0o070;
const OTHER_BITS: u32 = 0o007;

/// The users who may read some content, besides the owner of its file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Readers {
    Everyone,
    Group(u32),
    Nobody,
}

impl Readers {
    pub(super) fn for_file(metadata: &Metadata) -> Self {
        match metadata.mode() & 0o044 {
            0o044 => Self::Everyone,
            0o040 => Self::Group(metadata.gid()),
            _ => Self::Nobody,
        }
    }

    /// Returns the users who may read both contents.
    pub(super) fn intersect(self, other: Self) -> Self {
        match (self, other) {
            (Self::Everyone, readers) | (readers, Self::Everyone) => readers,
            _ if self == other => self,
            _ => Self::Nobody,
        }
    }

    /// Removes the permissions of all other users from the mode of a file that belongs to `group`.
    pub(super) fn restrict_mode(self, mode: u32, group: u32) -> u32 {
        match self {
            Self::Everyone => mode,
            Self::Group(readers) if readers == group => mode & !OTHER_BITS,
            Self::Group(_) | Self::Nobody => mode & !(GROUP_BITS | OTHER_BITS),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_reads_only_if_it_may_read_every_source() {
        let mode = |first: Readers, second| first.intersect(second).restrict_mode(0o644, 1);
        assert_eq!(mode(Readers::Group(1), Readers::Everyone), 0o640);
        assert_eq!(mode(Readers::Group(1), Readers::Group(1)), 0o640);
        assert_eq!(mode(Readers::Group(1), Readers::Group(2)), 0o600);
        assert_eq!(mode(Readers::Everyone, Readers::Group(2)), 0o600);
    }
}
