//! The body of manifests and task states from version 6 on: one line of JSON without references to sections,
//! then those references, packed. `manifest.rs`, `task_state.rs` and `section_index.rs` use it.
//!
//! A disk format. Numbers are LEB128, checksums and uuids 16 bytes little-endian, and `bytes` follow their
//! length.
//! ```text
//! body     JSON · "\n" · number of indexes · object ... · list ...
//! list     number of sections · (run | section) ...
//! run      1 · first · count                sections of the indexes, numbered through all of them
//! section  flags · [object · offset] · length · rows · [first key group · last key group] · checksum
//! object   number · [flags · prefix · [uuid] · (length | bytes) · checksum]
//! prefix   number · [bytes]                 a path without the uuid that it ends with
//! ```
//! Objects and prefixes are numbered from 0, and written out where they first occur. Each subtask has a list
//! for each of its tables, then for each channel, then for each output.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::layout::PATH_BYTES_MAX;
use crate::manifest::{ObjectRef, SectionRef, SubtaskState, check_size};
use crate::section_index::{IndexedSections, SectionIndex};
use crate::{CheckpointError, Result};

/// The first version of manifests and task states with this body.
pub(crate) const SINCE_VERSION: u32 = 6;
/// Most sections that are read, since a run of a few bytes may stand for many.
const SECTIONS_MAX: usize = 1 << 24;

const RUN: u8 = 1;
/// The section begins where the one before it ends, and has no object and offset.
const FOLLOWS: u8 = 2;
/// The section has the key groups of the one before it.
const SAME_KEY_GROUPS: u8 = 4;
/// See [`SectionRef::is_regrouped`].
const REGROUPED: u8 = 8;

const HAS_UUID: u8 = 1;
const IS_INLINE: u8 = 2;

/// What has the states of subtasks.
pub(crate) trait Packable: Clone + Serialize + DeserializeOwned {
    /// All of them, in order.
    fn subtasks_mut(&mut self) -> impl Iterator<Item = &mut SubtaskState>;
}

/// Encodes a body. Sections that one of the `indexes` has are only counted.
///
/// **Errors**: `Malformed` when it is too large.
pub(crate) fn encode(content: &impl Packable, indexes: &[SectionIndex], place: &str) -> Result<Vec<u8>> {
    let mut bare = content.clone();
    let mut lists = Vec::new();
    for subtask in bare.subtasks_mut() {
        lists.extend(subtask.tables.iter_mut().map(|table| std::mem::take(&mut table.sections)));
        lists.extend(subtask.channels.iter_mut().map(|channel| Vec::from_iter(channel.section.take())));
        lists.extend(subtask.committables.iter_mut().map(|output| std::mem::take(&mut output.sections)));
    }
    let bytes = serde_json::to_vec(&bare).map_err(|error| malformed(place, error.to_string()))?;
    let mut writer = Writer { bytes, ..Writer::default() };
    writer.bytes.push(b'\n');
    writer.number(indexes.len() as u64);
    indexes.iter().for_each(|index| writer.object(&index.object));
    let indexed = IndexedSections::new(indexes);
    lists.iter().for_each(|list| writer.list(list, &indexed));
    check_size(writer.bytes, place)
}

/// Encodes one list on its own.
pub(crate) fn encode_list(sections: &[SectionRef]) -> Vec<u8> {
    let mut writer = Writer::default();
    writer.list(sections, &IndexedSections::new(&[]));
    writer.bytes
}

/// Decodes what [`encode_list`] returned.
///
/// **Errors**: `Malformed`.
pub(crate) fn decode_list(bytes: &[u8], place: &str) -> Result<Vec<SectionRef>> {
    let mut reader = Reader::new(bytes, place);
    let sections = reader.list(&[])?;
    reader.end().map(|()| sections)
}

/// A body whose indexes are known, and whose lists are still to be read.
pub(crate) struct PackedBody<'a> {
    json: &'a [u8],
    /// The objects of its indexes, in order.
    pub(crate) index_objects: Vec<ObjectRef>,
    reader: Reader<'a>,
}

impl<'a> PackedBody<'a> {
    /// **Errors**: `Malformed`.
    pub(crate) fn open(body: &'a [u8], place: &'a str) -> Result<Self> {
        let end = body.iter().position(|byte| *byte == b'\n');
        let end = end.ok_or_else(|| malformed(place, "it has no lists of sections"))?;
        let mut reader = Reader::new(&body[end + 1..], place);
        let count: usize = reader.number()?;
        let index_objects = (0..count).map(|_| reader.object()).collect::<Result<_>>()?;
        Ok(PackedBody { json: &body[..end], index_objects, reader })
    }

    /// Decodes all but the lists of sections, which stay empty.
    ///
    /// **Errors**: `Malformed`.
    pub(crate) fn decode_bare<T: Packable>(&self) -> Result<T> {
        serde_json::from_slice(self.json).map_err(|error| malformed(self.reader.place, error.to_string()))
    }

    /// Decodes the rest, with the indexes that its objects hold.
    ///
    /// **Errors**: `Malformed`.
    pub(crate) fn decode<T: Packable>(self, indexes: &[SectionIndex]) -> Result<T> {
        let mut content: T = self.decode_bare()?;
        let PackedBody { index_objects, mut reader, .. } = self;
        let place = reader.place;
        if !index_objects.iter().eq(indexes.iter().map(|index| &index.object)) {
            return Err(malformed(place, "it cannot be read without its indexes"));
        }
        let indexed = Vec::from_iter(indexes.iter().flat_map(|index| index.sections.iter()));
        for subtask in content.subtasks_mut() {
            for table in &mut subtask.tables {
                table.sections = reader.list(&indexed)?;
            }
            for channel in &mut subtask.channels {
                let mut sections = reader.list(&indexed)?;
                channel.section = sections.pop();
                if !sections.is_empty() {
                    return Err(malformed(place, "a channel has several sections"));
                }
            }
            for output in &mut subtask.committables {
                output.sections = reader.list(&indexed)?;
            }
        }
        reader.end().map(|()| content)
    }
}

fn malformed(place: &str, reason: impl Into<String>) -> CheckpointError {
    CheckpointError::Malformed { place: place.to_owned(), reason: reason.into() }
}

fn key_groups(section: &SectionRef) -> (u32, u32) {
    (section.first_key_group, section.last_key_group)
}

/// The start of a path and the uuid at its end, if it has one.
fn split_uuid(path: &str) -> (&str, Option<u128>) {
    let (prefix, name) = path.split_at(path.rfind('/').map_or(0, |slash| slash + 1));
    match u128::from_str_radix(&name.replace('-', ""), 16) {
        Ok(bits) if crate::layout::uuid_text(bits) == name => (prefix, Some(bits)),
        _ => (path, None),
    }
}

#[derive(Default)]
struct Writer<'a> {
    bytes: Vec<u8>,
    /// By checksum first, which compares much faster than a path.
    objects: BTreeMap<(u128, &'a str, u64, Option<&'a Bytes>), usize>,
    prefixes: BTreeMap<&'a str, usize>,
}

impl<'a> Writer<'a> {
    fn number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.bytes.push((number & 0x7f) as u8 | 0x80);
            number >>= 7;
        }
        self.bytes.push(number as u8);
    }

    fn sized(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.bytes.put_slice(bytes);
    }

    fn list(&mut self, sections: &'a [SectionRef], indexed: &IndexedSections<'_>) {
        self.number(sections.len() as u64);
        let numbers = Vec::from_iter(sections.iter().map(|section| indexed.number_of(section)));
        let mut at = 0;
        for run in numbers.chunk_by(|one, next| one.is_some_and(|one| Some(one + 1) == *next)) {
            match run[0] {
                Some(first) => {
                    self.bytes.push(RUN);
                    self.number(first as u64);
                    self.number(run.len() as u64);
                }
                None => self.section(&sections[at], sections[..at].last()),
            }
            at += run.len();
        }
    }

    fn section(&mut self, section: &'a SectionRef, before: Option<&SectionRef>) {
        let follows = before.is_some_and(|before| before.is_followed_by(section));
        let has_same_groups = before.map(key_groups) == Some(key_groups(section));
        let omitted = u8::from(follows) * FOLLOWS + u8::from(has_same_groups) * SAME_KEY_GROUPS;
        self.bytes.push(omitted + u8::from(section.is_regrouped) * REGROUPED);
        if !follows {
            self.object(&section.object);
            self.number(section.offset);
        }
        self.number(section.length);
        self.number(section.rows);
        if !has_same_groups {
            self.number(section.first_key_group.into());
            self.number(section.last_key_group.into());
        }
        self.bytes.put_u128_le(section.checksum);
    }

    fn object(&mut self, object: &'a ObjectRef) {
        let key = (object.checksum, object.path.as_str(), object.length, object.inline.as_ref());
        let known_count = self.objects.len();
        let number = *self.objects.entry(key).or_insert(known_count);
        self.number(number as u64);
        if number < known_count {
            return;
        }
        let (prefix, uuid) = split_uuid(&object.path);
        self.bytes.push(u8::from(uuid.is_some()) * HAS_UUID + u8::from(object.is_inline()) * IS_INLINE);
        self.prefix(prefix);
        if let Some(uuid) = uuid {
            self.bytes.put_u128_le(uuid);
        }
        match &object.inline {
            Some(bytes) => self.sized(bytes),
            None => self.number(object.length),
        }
        self.bytes.put_u128_le(object.checksum);
    }

    fn prefix(&mut self, prefix: &'a str) {
        let known_count = self.prefixes.len();
        let number = *self.prefixes.entry(prefix).or_insert(known_count);
        self.number(number as u64);
        if number == known_count {
            self.sized(prefix.as_bytes());
        }
    }
}

struct Reader<'a> {
    rest: &'a [u8],
    place: &'a str,
    objects: Vec<ObjectRef>,
    prefixes: Vec<&'a str>,
    section_count: usize,
}

impl<'a> Reader<'a> {
    fn new(rest: &'a [u8], place: &'a str) -> Self {
        Reader { rest, place, objects: Vec::new(), prefixes: Vec::new(), section_count: 0 }
    }

    fn broken(&self, what: &str) -> CheckpointError {
        malformed(self.place, format!("its lists of sections have {what}"))
    }

    fn end(&self) -> Result<()> {
        if self.rest.is_empty() { Ok(()) } else { Err(self.broken("surplus bytes")) }
    }

    fn take(&mut self, count: usize) -> Result<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or_else(|| self.broken("too few bytes"))?;
        self.rest = rest;
        Ok(taken)
    }

    fn bits(&mut self) -> Result<u128> {
        Ok(u128::from_le_bytes(self.take(16)?.try_into().expect("16 bytes were taken")))
    }

    fn flags(&mut self, known: u8) -> Result<u8> {
        let flags = self.take(1)?[0];
        if flags & !known == 0 { Ok(flags) } else { Err(self.broken("unknown flags")) }
    }

    fn number<T: TryFrom<u128>>(&mut self) -> Result<T> {
        let mut number = 0u128;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.take(1)?[0];
            number |= u128::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return T::try_from(number).map_err(|_| self.broken("too large a number"));
            }
        }
        Err(self.broken("too long a number"))
    }

    fn sized(&mut self) -> Result<&'a [u8]> {
        let length = self.number()?;
        self.take(length)
    }

    fn list(&mut self, indexed: &[&SectionRef]) -> Result<Vec<SectionRef>> {
        let count: usize = self.number()?;
        self.section_count = self.section_count.saturating_add(count);
        if self.section_count > SECTIONS_MAX {
            return Err(self.broken("too many entries"));
        }
        let mut sections: Vec<SectionRef> = Vec::new();
        while sections.len() < count {
            let flags = self.flags(RUN | FOLLOWS | SAME_KEY_GROUPS | REGROUPED)?;
            if flags & RUN == 0 {
                let section = self.section(flags, sections.last())?;
                sections.push(section);
                continue;
            }
            let first: usize = self.number()?;
            let length: usize = self.number()?;
            let run = indexed.get(first..first.saturating_add(length));
            let run = run.filter(|_| length <= count - sections.len());
            let run = run.ok_or_else(|| self.broken("a run that does not fit"))?;
            sections.extend(run.iter().copied().cloned());
        }
        Ok(sections)
    }

    fn section(&mut self, flags: u8, before: Option<&SectionRef>) -> Result<SectionRef> {
        if flags & !REGROUPED != 0 && before.is_none() {
            return Err(self.broken("a first entry that continues another"));
        }
        let (object, offset) = match before.filter(|_| flags & FOLLOWS != 0) {
            Some(before) => (before.object.clone(), before.offset.saturating_add(before.length)),
            None => (self.object()?, self.number()?),
        };
        let length = self.number()?;
        let rows = self.number()?;
        let (first_key_group, last_key_group) = match before.filter(|_| flags & SAME_KEY_GROUPS != 0) {
            Some(before) => key_groups(before),
            None => (self.number()?, self.number()?),
        };
        let checksum = self.bits()?;
        let is_regrouped = flags & REGROUPED != 0;
        Ok(SectionRef {
            object,
            offset,
            length,
            checksum,
            rows,
            first_key_group,
            last_key_group,
            is_regrouped,
        })
    }

    fn object(&mut self) -> Result<ObjectRef> {
        let number: usize = self.number()?;
        if number == self.objects.len() {
            let flags = self.flags(HAS_UUID | IS_INLINE)?;
            let mut path = self.prefix()?.to_owned();
            if flags & HAS_UUID != 0 {
                path.push_str(&crate::layout::uuid_text(self.bits()?));
            }
            let inline = match flags & IS_INLINE {
                0 => None,
                _ => Some(Bytes::copy_from_slice(self.sized()?)),
            };
            let length = match &inline {
                Some(bytes) => bytes.len() as u64,
                None => self.number()?,
            };
            let checksum = self.bits()?;
            self.objects.push(ObjectRef { path, length, checksum, inline });
        }
        self.objects.get(number).cloned().ok_or_else(|| self.broken("an unknown object"))
    }

    fn prefix(&mut self) -> Result<&'a str> {
        let number: usize = self.number()?;
        if number == self.prefixes.len() {
            let prefix = std::str::from_utf8(self.sized()?).ok();
            let prefix = prefix.filter(|prefix| prefix.len() <= PATH_BYTES_MAX);
            let prefix = prefix.ok_or_else(|| self.broken("a name that is no path"))?;
            self.prefixes.push(prefix);
        }
        self.prefixes.get(number).copied().ok_or_else(|| self.broken("an unknown directory"))
    }
}
