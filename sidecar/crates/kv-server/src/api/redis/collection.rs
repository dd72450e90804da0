//! The stored forms of hashes, sets and sorted sets. Each is a list of *fields*: a name, and a value that is empty in a
//! set and is the score in a sorted set.
//!
//! A small collection is one value, with its fields in the order of their creation and then a marker. A large one has a
//! member for each field. It is exported in *parts*, of which the first is a small collection.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    ops::Range,
    time::Duration,
};

use gossip::{Generation, MAX_VALUE_LEN, MemberId, Node, Now, WriteCondition, WriteError};
use ring::digest::{SHA256, digest};

use super::error::Error;
use crate::api::words::{self, Words};

const PART_FIELDS: usize = 256;
const PART_BYTES: usize = 24 * 1024;

/// A cursor is the start of a member's ID. It has 48 bits, so that it survives conversion to floating point.
const CURSOR_BYTES: usize = 6;

pub(super) type Field<'a> = [&'a [u8]; 2];

/// Ends a stored value. Redis clients cannot write a string that ends with one.
type Marker = [u8; 16];

/// The type of a collection, and the tag of its generations.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Kind {
    Hash,
    Set,
    SortedSet = Generation::SORTED,
}

#[derive(Clone, Copy)]
pub(super) enum Collection<'a> {
    Small(Words<'a>),
    Large(&'a Node, Generation),
}

impl Kind {
    const ALL: [Self; 3] = [Self::Hash, Self::Set, Self::SortedSet];

    /// Returns `None` for a string.
    #[inline]
    pub(super) fn of(value: &[u8]) -> Option<Self> {
        let tag = Generation::from_head(value).map(Generation::tag);
        Self::ALL
            .into_iter()
            .find(|kind| tag == Some(*kind as u8) || value.last_chunk() == Some(kind.marker()))
    }

    /// Returns the kind of a further part of an export.
    fn of_part(value: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| value.last_chunk() == Some(kind.part_marker()))
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Hash => "hash",
            Self::Set => "set",
            Self::SortedSet => "zset",
        }
    }

    fn marker(self) -> &'static Marker {
        match self {
            Self::Hash => b"\0\xff\x9c\x1e\xd3\x7a\x51\xc4\x8bhash/1\0",
            Self::Set => b"\0\xff\x9c\x1e\xd3\x7a\x51\xc4\x8b set/1\0",
            Self::SortedSet => b"\0\xff\x9c\x1e\xd3\x7a\x51\xc4\x8bzset/1\0",
        }
    }

    fn part_marker(self) -> &'static Marker {
        match self {
            Self::Hash => b"\0\xff\x9c\x1e\xd3\x7a\x51\xc4\x8bhash+1\0",
            Self::Set => b"\0\xff\x9c\x1e\xd3\x7a\x51\xc4\x8b set+1\0",
            Self::SortedSet => b"\0\xff\x9c\x1e\xd3\x7a\x51\xc4\x8bzset+1\0",
        }
    }

    /// Returns the most fields and bytes of a small collection. A session must stay readable after a rollback.
    fn small_limits(self) -> (usize, usize) {
        if self == Self::Hash { (256, 64 * 1024) } else { (32, 2048) }
    }
}

/// Returns whether a value would be taken for a collection or for a part of one.
pub(super) fn is_reserved(value: &[u8]) -> bool {
    Kind::of(value).or_else(|| Kind::of_part(value)).is_some()
}

impl<'a> Collection<'a> {
    /// Opens the collection in `key`. A missing key counts as an empty one.
    pub(super) fn open(node: &'a Node, kind: Kind, key: &[u8]) -> Result<Self, Error> {
        let value = node.get(key).map_or(&kind.marker()[..], |value| value.bytes);
        match Generation::from_head(value) {
            Some(generation) if generation.tag() == kind as u8 => Ok(Self::Large(node, generation)),
            _ => Ok(Self::Small(Words(value.strip_suffix(kind.marker()).ok_or(Error::WrongType)?))),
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
            Self::Large(node, generation) => decode_member(node.member(generation, &member_id(name))?),
        };
        field.map(|[_, value]| value)
    }

    pub(super) fn fields(self) -> Box<dyn Iterator<Item = Field<'a>> + 'a> {
        self.fields_from(0)
    }

    /// Returns the fields of a sorted set whose values are in `range`, ordered by value and then by name.
    pub(super) fn sorted(self, range: Range<u64>) -> Box<dyn DoubleEndedIterator<Item = Field<'a>> + 'a> {
        let [start, end] = [range.start, range.end.max(range.start)].map(u64::to_be_bytes);
        if let Self::Large(node, generation) = self {
            let range = encode_member([b"", &start]).into()..encode_member([b"", &end]).into();
            return Box::new(node.sorted_members(generation, range).filter_map(decode_member));
        }
        let mut fields: Vec<_> =
            self.fields().filter(|[_, value]| (&start[..]..&end[..]).contains(value)).collect();
        fields.sort_unstable_by_key(|[name, value]| (*value, *name));
        Box::new(fields.into_iter())
    }

    /// Returns up to `count` distinct names, at random.
    pub(super) fn sample(self, count: usize) -> Vec<&'a [u8]> {
        let fields = self.fields_from(fastrand::u64(..1 << (8 * CURSOR_BYTES))).chain(self.fields());
        let candidates = fields.take(count.max(PART_FIELDS).min(self.len())).map(|[name, _]| name);
        let mut names = fastrand::choose_multiple(candidates, count.min(self.len()));
        fastrand::shuffle(&mut names);
        names
    }

    /// Returns the fields from `cursor` on, and the cursor of the rest or 0. A small collection has only one page.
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
                Box::new(members.filter_map(decode_member))
            }
        }
    }
}

/// Changes the collection in one key.
pub(super) struct Editor<'a> {
    pub(super) node: &'a mut Node,
    pub(super) now: Now,
    pub(super) kind: Kind,
    pub(super) key: &'a [u8],
}

impl Editor<'_> {
    /// Sets all of the fields or none, and returns how many are new.
    pub(super) fn set(mut self, updates: &[Field<'_>]) -> Result<usize, Error> {
        let sizes = updates.iter().map(|[name, value]| name.len() + value.len() + 8 + size_of::<Marker>());
        if let Some(size) = sizes.clone().find(|size| *size > MAX_VALUE_LEN) {
            return Err(WriteError::ValueTooLarge(size).into());
        }
        if updates.is_empty() {
            return Ok(0);
        }
        if let Collection::Large(..) = self.open()? {
            self.make_room(updates.len(), sizes.sum());
        }
        let (collection, ttl) = (self.open()?, self.node.remaining_ttl(self.now, self.key));
        if let Collection::Large(_, generation) = collection {
            let members = to_members(updates.iter().copied());
            let added = members.iter().filter(|(id, _)| self.node.member(generation, id).is_none()).count();
            self.node.put_members(self.now, self.key, generation, &members, ttl)?;
            return Ok(added);
        }
        let mut all: Vec<Field<'_>> = collection.fields().collect();
        let previous_count = all.len();
        let mut pending: HashMap<_, _> = updates.iter().map(|[name, value]| (*name, *value)).collect();
        for [name, value] in &mut all {
            *value = pending.remove(name).unwrap_or(value);
        }
        all.extend(updates.iter().filter_map(|[name, _]| Some([*name, pending.remove(name)?])));
        let (added, fields) = (all.len() - previous_count, words::encode(all.as_flattened()));
        self.replace(fields, ttl).map(|()| added)
    }

    /// Replaces the key's value, whatever its type, with encoded fields that have distinct names.
    pub(super) fn replace(mut self, mut fields: Vec<u8>, ttl: Option<Duration>) -> Result<(), Error> {
        let (count, size) = (Words(&fields).pairs().count(), fields.len() + size_of::<Marker>());
        let (max_count, max_size) = self.kind.small_limits();
        if count == 0 {
            self.node.delete(self.now, self.key, WriteCondition::Always)?;
        // An earlier release reads only small hashes.
        } else if count <= max_count && size <= max_size
            || size <= MAX_VALUE_LEN && self.node.has_legacy_peer()
        {
            fields.extend_from_slice(self.kind.marker());
            self.node.put_with_ttl(self.now, self.key, &fields, WriteCondition::Always, ttl)?;
        } else {
            self.make_room(count, size);
            let generation = self.node.new_generation(self.kind as u8);
            self.node.put_members(
                self.now,
                self.key,
                generation,
                &to_members(Words(&fields).pairs()),
                ttl,
            )?;
        }
        Ok(())
    }

    /// Removes fields, and returns how many there were.
    pub(super) fn remove(mut self, names: &[impl AsRef<[u8]>]) -> Result<usize, Error> {
        if let Collection::Large(..) = self.open()? {
            self.make_room(0, 0);
        }
        let (collection, ttl) = (self.open()?, self.node.remaining_ttl(self.now, self.key));
        let names: HashSet<&[u8]> = names.iter().map(AsRef::as_ref).collect();
        let kept = || words::encode(collection.fields().filter(|[name, _]| !names.contains(name)).flatten());
        let Collection::Large(_, generation) = collection else {
            let (count, kept) =
                (collection.fields().filter(|[name, _]| names.contains(name)).count(), kept());
            return if count == 0 { Ok(0) } else { self.replace(kept, ttl).map(|()| count) };
        };
        let removed = names.iter().filter(|name| collection.get(name).is_some());
        let removed: Vec<_> = removed.map(|name| (member_id(name), Vec::new())).collect();
        let (count, size) = (removed.len(), self.node.generation_size(generation));
        let left = size.members - count;
        // Removed members take memory until their generation ends. Copying the others costs less than they did.
        let is_sparse = left == 0 || size.removed_members + count > left + PART_FIELDS;
        let copy = (count > 0 && is_sparse).then(kept);
        let is_copied =
            copy.is_some_and(|fields| Editor { node: self.node, ..self }.replace(fields, ttl).is_ok());
        // The attempt may have evicted the key.
        if count > 0 && !is_copied && self.node.get(self.key).is_some() {
            self.node.put_members(self.now, self.key, generation, &removed, ttl)?;
        }
        Ok(count)
    }

    fn open(&self) -> Result<Collection<'_>, Error> {
        Collection::open(self.node, self.kind, self.key)
    }

    fn make_room(&mut self, count: usize, bytes: usize) {
        // The index of a sorted set takes less than its members.
        let factor = if self.kind == Kind::SortedSet { 2 } else { 1 };
        self.node.make_room_for_members(self.now, self.key, factor * count, factor * bytes);
    }
}

/// Returns the part of a large collection that starts at `cursor`, and the cursor of the next part or 0.
pub(in crate::api) fn export_part(node: &Node, key: &[u8], cursor: u64) -> Option<(Vec<u8>, u64)> {
    let value = node.get(key)?.bytes;
    let (kind, generation) = Kind::of(value).zip(Generation::from_head(value))?;
    let (fields, next) = Collection::Large(node, generation).page(cursor, PART_FIELDS, PART_BYTES);
    let marker = if cursor == 0 { kind.marker() } else { kind.part_marker() };
    Some(([&words::encode(fields.as_flattened())[..], marker].concat(), next))
}

/// Adds a further part of an exported collection to `key`. Returns `None` if `value` is no such part.
pub(in crate::api) fn import_part(
    node: &mut Node,
    now: Now,
    key: &[u8],
    value: &[u8],
) -> Option<Result<(), WriteError>> {
    let kind = Kind::of_part(value)?;
    let fields: Vec<_> = Words(value.strip_suffix(kind.part_marker())?).pairs().collect();
    Some(match (Editor { node, now, kind, key }).set(&fields) {
        Ok(_) => Ok(()),
        Err(Error::Full(error) | Error::Write(error)) => Err(error),
        Err(_) => Err(WriteError::ReservedValue),
    })
}

/// Encodes fields as members. The last value of a repeated field wins.
fn to_members<'a>(fields: impl Iterator<Item = Field<'a>>) -> Vec<(MemberId, Vec<u8>)> {
    let mut members = BTreeMap::new();
    for field in fields {
        members.insert(member_id(field[0]), encode_member(field));
    }
    members.into_iter().collect()
}

/// The value comes first, so that the members of a sorted set are ordered by score and then by name.
fn encode_member([name, value]: Field<'_>) -> Vec<u8> {
    let mut member = words::encode([value]);
    member.extend_from_slice(name);
    member
}

fn decode_member(member: &[u8]) -> Option<Field<'_>> {
    let mut words = Words(member);
    let value = words.next()?;
    Some([words.0, value])
}

fn member_id(name: &[u8]) -> MemberId {
    digest(&SHA256, name).as_ref().first_chunk().copied().unwrap_or_default()
}

fn cursor_of(name: &[u8]) -> u64 {
    member_id(name)[..CURSOR_BYTES].iter().fold(0, |cursor, byte| cursor << 8 | u64::from(*byte))
}
