//! The stored forms of a hash.
//!
//! A small hash is one value, with its fields in the order of their creation and then [`MARKER`]. A large one is a
//! collection with a member for each field. It is exported in *parts*, of which the first is a small hash.

use std::collections::{BTreeMap, HashMap, HashSet};

use gossip::{Generation, MAX_VALUE_LEN, MemberId, Node, Now, WriteCondition, WriteError};
use ring::digest::{SHA256, digest};

use super::error::Error;
use crate::api::words::{self, Words};

/// Redis clients cannot write a string that ends with this.
const MARKER: &[u8; 16] = b"\0\xff\x9c\x1e\xd3\x7a\x51\xc4\x8bhash/1\0";

/// Ends the further parts of an exported hash.
const PART_MARKER: &[u8; 16] = b"\0\xff\x9c\x1e\xd3\x7a\x51\xc4\x8bhash+1\0";

/// A hash with more fields or bytes is stored by field.
const MAX_SMALL_FIELDS: usize = 256;
const MAX_SMALL_BYTES: usize = 64 * 1024;

const PART_BYTES: usize = 24 * 1024;

/// A cursor is the start of a member's ID. It has 48 bits, so that it survives conversion to floating point.
const CURSOR_BYTES: usize = 6;

pub(super) type Field<'a> = [&'a [u8]; 2];

#[derive(Clone, Copy)]
pub(super) enum Hash<'a> {
    Small(Words<'a>),
    Large(&'a Node, Generation),
}

#[inline]
pub(super) fn is_hash(value: &[u8]) -> bool {
    value.last_chunk() == Some(MARKER) || Generation::from_head(value).is_some()
}

/// Returns whether a value would be taken for a hash or for a part of one.
pub(super) fn is_reserved(value: &[u8]) -> bool {
    is_hash(value) || value.ends_with(PART_MARKER)
}

impl<'a> Hash<'a> {
    /// Opens the hash in `key`. A missing key counts as an empty hash.
    pub(super) fn open(node: &'a Node, key: &[u8]) -> Result<Self, Error> {
        let value = node.get(key).map_or(&MARKER[..], |value| value.bytes);
        match Generation::from_head(value) {
            Some(generation) => Ok(Self::Large(node, generation)),
            None => Ok(Self::Small(Words(value.strip_suffix(MARKER).ok_or(Error::WrongType)?))),
        }
    }

    pub(super) fn len(self) -> usize {
        match self {
            Self::Small(words) => words.pairs().count(),
            Self::Large(node, generation) => node.generation_size(generation).members,
        }
    }

    pub(super) fn get(self, name: &[u8]) -> Option<&'a [u8]> {
        let field = match self {
            Self::Small(words) => words.pairs().find(|[other, _]| *other == name),
            Self::Large(node, generation) => Words(node.member(generation, &member_id(name))?).pairs().next(),
        };
        field.map(|[_, value]| value)
    }

    pub(super) fn fields(self) -> Box<dyn Iterator<Item = Field<'a>> + 'a> {
        self.fields_from(0)
    }

    /// Returns the fields from `cursor` on, and the cursor of the rest or 0. A small hash has only one page.
    pub(super) fn page(self, cursor: u64, max_count: usize, max_bytes: usize) -> (Vec<Field<'a>>, u64) {
        let mut page = Vec::new();
        let mut bytes = 0;
        for field @ [name, value] in self.fields_from(cursor) {
            bytes += name.len() + value.len();
            let is_full = page.len() >= max_count || bytes > max_bytes;
            if is_full
                && matches!(self, Self::Large(..))
                && page.last().is_some_and(|_| cursor_of(name) > cursor)
            {
                return (page, cursor_of(name));
            }
            page.push(field);
        }
        (page, 0)
    }

    fn fields_from(self, cursor: u64) -> Box<dyn Iterator<Item = Field<'a>> + 'a> {
        match self {
            Self::Small(words) => Box::new(words.pairs()),
            Self::Large(node, generation) => {
                let members = node.members_from(generation, &cursor.to_be_bytes()[8 - CURSOR_BYTES..]);
                Box::new(members.filter_map(|member| Words(member).pairs().next()))
            }
        }
    }
}

/// Sets all of the fields or none, and returns how many are new.
pub(super) fn set_fields(
    node: &mut Node,
    now: Now,
    key: &[u8],
    updates: &[Field<'_>],
) -> Result<usize, Error> {
    let sizes = updates.iter().map(|[name, value]| name.len() + value.len() + 8 + MARKER.len());
    if let Some(size) = sizes.clone().find(|size| *size > MAX_VALUE_LEN) {
        return Err(WriteError::ValueTooLarge(size).into());
    }
    if let Hash::Large(..) = Hash::open(node, key)? {
        node.make_room_for_members(now, key, updates.len(), sizes.sum());
    }
    let ttl = node.remaining_ttl(now, key);
    let hash = Hash::open(node, key)?;
    if let Hash::Large(_, generation) = hash {
        let members = to_members(updates);
        let added = members.iter().filter(|(id, _)| node.member(generation, id).is_none()).count();
        node.put_members(now, key, Some(generation), &members, ttl)?;
        return Ok(added);
    }
    let mut all: Vec<Field<'_>> = hash.fields().collect();
    let previous_count = all.len();
    let mut pending: HashMap<_, _> = updates.iter().map(|[name, value]| (*name, *value)).collect();
    for [name, value] in &mut all {
        *value = pending.remove(name).unwrap_or(value);
    }
    all.extend(updates.iter().filter_map(|[name, _]| Some([*name, pending.remove(name)?])));
    let added = all.len() - previous_count;
    let value = encode(&all, MARKER);
    let is_small = all.len() <= MAX_SMALL_FIELDS && value.len() <= MAX_SMALL_BYTES;
    // An earlier release reads only small hashes.
    if is_small || value.len() <= MAX_VALUE_LEN && node.has_legacy_peer() {
        node.put_with_ttl(now, key, &value, WriteCondition::Always, ttl)?;
    } else {
        let members = to_members(&all);
        node.make_room_for_members(now, key, members.len(), value.len());
        node.put_members(now, key, None, &members, ttl)?;
    }
    Ok(added)
}

/// Removes fields, and returns how many there were.
pub(super) fn remove_fields(node: &mut Node, now: Now, key: &[u8], names: &[&[u8]]) -> Result<usize, Error> {
    if let Hash::Large(..) = Hash::open(node, key)? {
        node.make_room_for_members(now, key, 0, 0);
    }
    let ttl = node.remaining_ttl(now, key);
    let hash = Hash::open(node, key)?;
    let names: HashSet<&[u8]> = names.iter().copied().collect();
    let kept = || hash.fields().filter(|[name, _]| !names.contains(name)).collect::<Vec<_>>();
    let count = match hash {
        Hash::Small(_) => hash.fields().filter(|[name, _]| names.contains(name)).count(),
        Hash::Large(..) => names.iter().filter(|name| hash.get(name).is_some()).count(),
    };
    let left = hash.len() - count;
    match hash {
        _ if count == 0 => {}
        _ if left == 0 => _ = node.delete(now, key, WriteCondition::Always)?,
        Hash::Small(_) => {
            let value = encode(&kept(), MARKER);
            node.put_with_ttl(now, key, &value, WriteCondition::Always, ttl)?;
        }
        Hash::Large(_, generation) => {
            let removed = names.iter().filter(|name| hash.get(name).is_some());
            let removed: Vec<_> = removed.map(|name| (member_id(name), Vec::new())).collect();
            // Removed members take memory until their generation ends. Copying the others costs less than they did.
            let is_sparse =
                node.generation_size(generation).removed_members + count > left + MAX_SMALL_FIELDS;
            let copy = is_sparse.then(|| to_members(&kept()));
            if copy.is_none_or(|members| node.put_members(now, key, None, &members, ttl).is_err()) {
                node.put_members(now, key, Some(generation), &removed, ttl)?;
            }
        }
    }
    Ok(count)
}

/// Returns the part of a large hash that starts at `cursor`, and the cursor of the next part or 0.
pub(in crate::api) fn export_part(node: &Node, key: &[u8], cursor: u64) -> Option<(Vec<u8>, u64)> {
    let hash = Hash::open(node, key).ok().filter(|hash| matches!(hash, Hash::Large(..)))?;
    let (fields, next) = hash.page(cursor, MAX_SMALL_FIELDS, PART_BYTES);
    Some((encode(&fields, if cursor == 0 { MARKER } else { PART_MARKER }), next))
}

/// Adds a further part of an exported hash to `key`. Returns `None` if `value` is no such part.
pub(in crate::api) fn import_part(
    node: &mut Node,
    now: Now,
    key: &[u8],
    value: &[u8],
) -> Option<Result<(), WriteError>> {
    let fields: Vec<_> = Words(value.strip_suffix(PART_MARKER)?).pairs().collect();
    Some(match set_fields(node, now, key, &fields) {
        Ok(_) => Ok(()),
        Err(Error::Full(error) | Error::Write(error)) => Err(error),
        Err(_) => Err(WriteError::ReservedValue),
    })
}

/// Encodes fields as members. The last value of a repeated field wins.
fn to_members(fields: &[Field<'_>]) -> Vec<(MemberId, Vec<u8>)> {
    let mut members = BTreeMap::new();
    for field in fields {
        members.insert(member_id(field[0]), words::encode(field));
    }
    members.into_iter().collect()
}

fn member_id(name: &[u8]) -> MemberId {
    digest(&SHA256, name).as_ref().first_chunk().copied().unwrap_or_default()
}

fn cursor_of(name: &[u8]) -> u64 {
    member_id(name)[..CURSOR_BYTES].iter().fold(0, |cursor, byte| cursor << 8 | u64::from(*byte))
}

fn encode(fields: &[Field<'_>], marker: &[u8]) -> Vec<u8> {
    let mut value = words::encode(fields.as_flattened());
    value.extend_from_slice(marker);
    value
}
