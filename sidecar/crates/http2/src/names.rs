//! The HPACK static table (RFC 7541, appendix A) and numeric IDs for well-known header names.

/// The numeric ID of a header name that is in the static table or that a proxy must recognize. All other
/// names map to [`HeaderId::OTHER`], so IDs never collide.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HeaderId(u8);

impl HeaderId {
    pub(crate) const OTHER: Self = Self(0);
    pub(crate) const AUTHORITY: Self = Self(1);
    pub(crate) const METHOD: Self = Self(2);
    pub(crate) const PATH: Self = Self(4);
    pub(crate) const SCHEME: Self = Self(6);
    pub(crate) const STATUS: Self = Self(8);
    pub const AUTHORIZATION: Self = Self(23);
    pub const CONTENT_LENGTH: Self = Self(28);
    pub const CONTENT_TYPE: Self = Self(31);
    pub const COOKIE: Self = Self(32);
    pub const EXPECT: Self = Self(35);
    pub const HOST: Self = Self(38);
    pub const PROXY_AUTHENTICATE: Self = Self(48);
    pub const PROXY_AUTHORIZATION: Self = Self(49);
    pub const TRANSFER_ENCODING: Self = Self(57);
    pub const WWW_AUTHENTICATE: Self = Self(61);
    pub const CONNECTION: Self = Self(62);
    pub const HTTP2_SETTINGS: Self = Self(63);
    pub const KEEP_ALIVE: Self = Self(64);
    pub const PROXY_CONNECTION: Self = Self(65);
    pub const TE: Self = Self(66);
    pub const UPGRADE: Self = Self(67);
    pub const PERSISTENT_AUTH: Self = Self(68);
    pub const SIGNATURE: Self = Self(69);
    pub const SIGNATURE_INPUT: Self = Self(70);

    /// Looks up a header name, ignoring case. Pseudo-header names map to [`Self::OTHER`].
    pub fn from_name(name: &[u8]) -> Self {
        let (Some(first), Some(last)) = (name.first(), name.last()) else { return Self::OTHER };
        let id = IDS_BY_HASH[hash_header_name(name.len(), *first, name[name.len() / 2], *last)];
        if name_matches_id(name, id) { Self(id) } else { Self::OTHER }
    }

    /// Returns `true` if the header needs no special handling during decoding.
    pub(crate) fn needs_no_special_handling(self) -> bool {
        !(matches!(self, Self::COOKIE | Self::CONTENT_LENGTH | Self::TE) || self.is_connection_specific())
    }

    /// Returns the index of the name in the static table, if it has one.
    pub(crate) fn static_index(self) -> Option<u8> {
        (1..=STATIC_TABLE_LEN).contains(&self.0).then_some(self.0)
    }

    /// Returns the ID of the name at `index` in the static table.
    pub(crate) fn from_static_index(index: usize) -> Self {
        Self(FIRST_STATIC_INDEX_WITH_SAME_NAME[index])
    }

    /// Returns `true` for connection-specific headers, which HTTP/2 forbids (RFC 9113, 8.2.2).
    pub(crate) fn is_connection_specific(self) -> bool {
        matches!(
            self,
            Self::CONNECTION
                | Self::HTTP2_SETTINGS
                | Self::KEEP_ALIVE
                | Self::PROXY_CONNECTION
                | Self::TRANSFER_ENCODING
                | Self::UPGRADE
        )
    }
}

pub(crate) const STATIC_TABLE_LEN: u8 = 61;

/// A static table entry, stored as an HTTP/1.1 header line.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StaticEntry {
    pub(crate) http1_line: &'static [u8],
    pub(crate) name_length: usize,
}

macro_rules! entries {
    ($($name:literal $value:literal),* $(,)?) => {
        [$(StaticEntry { http1_line: concat!($name, ": ", $value, "\r\n").as_bytes(), name_length: $name.len() }),*]
    };
}

/// The HPACK static table. Index 0 is unused.
pub(crate) const STATIC_TABLE: [StaticEntry; 1 + STATIC_TABLE_LEN as usize] = entries![
    "" "",
    ":authority" "",
    ":method" "GET",
    ":method" "POST",
    ":path" "/",
    ":path" "/index.html",
    ":scheme" "http",
    ":scheme" "https",
    ":status" "200",
    ":status" "204",
    ":status" "206",
    ":status" "304",
    ":status" "400",
    ":status" "404",
    ":status" "500",
    "accept-charset" "",
    "accept-encoding" "gzip, deflate",
    "accept-language" "",
    "accept-ranges" "",
    "accept" "",
    "access-control-allow-origin" "",
    "age" "",
    "allow" "",
    "authorization" "",
    "cache-control" "",
    "content-disposition" "",
    "content-encoding" "",
    "content-language" "",
    "content-length" "",
    "content-location" "",
    "content-range" "",
    "content-type" "",
    "cookie" "",
    "date" "",
    "etag" "",
    "expect" "",
    "expires" "",
    "from" "",
    "host" "",
    "if-match" "",
    "if-modified-since" "",
    "if-none-match" "",
    "if-range" "",
    "if-unmodified-since" "",
    "last-modified" "",
    "link" "",
    "location" "",
    "max-forwards" "",
    "proxy-authenticate" "",
    "proxy-authorization" "",
    "range" "",
    "referer" "",
    "refresh" "",
    "retry-after" "",
    "server" "",
    "set-cookie" "",
    "strict-transport-security" "",
    "transfer-encoding" "",
    "user-agent" "",
    "vary" "",
    "via" "",
    "www-authenticate" "",
];

/// Maps each static table index to the first index with the same name.
const FIRST_STATIC_INDEX_WITH_SAME_NAME: [u8; 1 + STATIC_TABLE_LEN as usize] = {
    let mut first = [0; 1 + STATIC_TABLE_LEN as usize];
    let mut index = 1;
    while index < first.len() {
        first[index] = match index as u8 {
            2..=3 => 2,
            4..=5 => 4,
            6..=7 => 6,
            8..=14 => 8,
            index => index,
        };
        index += 1;
    }
    first
};

const HEADER_ID_COUNT: usize = 71;

/// Header names, indexed by ID.
const NAMES_BY_ID: [&str; HEADER_ID_COUNT] = {
    let extra_names = [
        "connection",
        "http2-settings",
        "keep-alive",
        "proxy-connection",
        "te",
        "upgrade",
        "persistent-auth",
        "signature",
        "signature-input",
    ];
    let mut names = [""; HEADER_ID_COUNT];
    // Start after the static table's pseudo-headers (indexes 1 to 14), which are never looked up by name.
    let mut number = 15;
    while number < HEADER_ID_COUNT {
        names[number] = if number <= STATIC_TABLE_LEN as usize {
            let StaticEntry { http1_line: line, name_length } = STATIC_TABLE[number];
            match std::str::from_utf8(line.split_at(name_length).0) {
                Ok(name) => name,
                Err(_) => "",
            }
        } else {
            extra_names[number - 1 - STATIC_TABLE_LEN as usize]
        };
        number += 1;
    }
    names
};

/// Maps the hash of a name to its ID. A test verifies that there are no collisions.
const IDS_BY_HASH: [u8; 256] = {
    let mut hashed = [0; 256];
    let mut number = 15;
    while number < HEADER_ID_COUNT {
        let name = NAMES_BY_ID[number].as_bytes();
        hashed[hash_header_name(name.len(), name[0], name[name.len() / 2], name[name.len() - 1])] =
            number as u8;
        number += 1;
    }
    hashed
};

const fn hash_header_name(length: usize, first: u8, middle: u8, last: u8) -> usize {
    const LOWERCASE_MASK: u8 = 0x20;
    let first = (first | LOWERCASE_MASK) as usize;
    let middle = (middle | LOWERCASE_MASK) as usize;
    let last = (last | LOWERCASE_MASK) as usize;
    (length + first * 7 + middle * 13 + last) & 255
}

/// Returns the first and last eight bytes of a header name in lowercase, for fast comparison. For a short
/// name, returns four bytes each.
///
/// Bytes are lowercased by setting bit 0x20. This also changes some non-letters, but it never makes a valid
/// name equal to a different well-known name.
const fn prefix_and_suffix(name: &[u8]) -> [u64; 2] {
    if let (Some(first), Some(last)) = (name.first_chunk(), name.last_chunk()) {
        const LOWERCASE_MASK: u64 = 0x2020_2020_2020_2020;
        return [u64::from_ne_bytes(*first) | LOWERCASE_MASK, u64::from_ne_bytes(*last) | LOWERCASE_MASK];
    }
    if let (Some(first), Some(last)) = (name.first_chunk(), name.last_chunk()) {
        const LOWERCASE_MASK: u32 = 0x2020_2020;
        return [
            (u32::from_ne_bytes(*first) | LOWERCASE_MASK) as u64,
            (u32::from_ne_bytes(*last) | LOWERCASE_MASK) as u64,
        ];
    }
    [0; 2]
}

static NAME_PREFIX_AND_SUFFIX_BY_ID: [[u64; 2]; HEADER_ID_COUNT] = {
    let mut table = [[0; 2]; HEADER_ID_COUNT];
    let mut number = 0;
    while number < HEADER_ID_COUNT {
        table[number] = prefix_and_suffix(NAMES_BY_ID[number].as_bytes());
        number += 1;
    }
    table
};

/// Returns `true` if `name` is the header with this ID, ignoring case. Called for every field, so it must be
/// fast.
fn name_matches_id(name: &[u8], id: u8) -> bool {
    let expected = NAMES_BY_ID[id as usize].as_bytes();
    name.len() == expected.len()
        && prefix_and_suffix(name) == NAME_PREFIX_AND_SUFFIX_BY_ID[id as usize]
        && (matches!(name.len(), 4..=16) || name.eq_ignore_ascii_case(expected))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_is_exact_and_case_insensitive() {
        for (id, name) in NAMES_BY_ID.iter().enumerate().skip(15) {
            assert_eq!(usize::from(HeaderId::from_name(name.as_bytes()).0), id, "{name}");
            assert_eq!(usize::from(HeaderId::from_name(name.to_uppercase().as_bytes()).0), id, "{name}");
            for other in
                [format!("{name}x"), format!("x{name}"), name[1..].to_owned(), name.replace('e', "3")]
            {
                let expected = NAMES_BY_ID.iter().position(|name| *name == other).unwrap_or_default();
                assert_eq!(usize::from(HeaderId::from_name(other.as_bytes()).0), expected, "{other}");
            }
        }
        for name in ["", ":path", ":status", "x-request-id", "cookie2"] {
            assert_eq!(HeaderId::from_name(name.as_bytes()), HeaderId::OTHER, "{name}");
        }
    }
}
