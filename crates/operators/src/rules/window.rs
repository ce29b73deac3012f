//! The events of one partition that are in the window of one aggregate, with a total for each key among them
//! (pure). An event enters and leaves once, at a cost that grows at most with the logarithm of their number.
//!
//! A window is no state: it follows from the history, and each total only from the events that it has.

use std::collections::{BTreeMap, VecDeque};

use arrow_buffer::i256;

use super::float_sum::FloatSum;

/// About what a key or a distinct value takes in its map, without its bytes.
const GROUP_BYTES: usize = 2 * size_of::<Group>() + 64;
const DISTINCT_BYTES: usize = 48;
/// About what the first node of a map takes.
const NODE_BYTES: usize = 256;

/// What an event brings to an aggregate.
pub(super) enum Value {
    /// It is only counted.
    Counted,
    /// A whole number, or a decimal without its point.
    Exact(i128),
    Float(f64),
    /// Bytes that sort like the value.
    Ordered(Box<[u8]>),
}

/// The events of one key. Only the total of their kind of value is used.
#[derive(Default)]
pub(super) struct Group {
    pub(super) count: i64,
    pub(super) exact: i256,
    pub(super) float: FloatSum,
    /// How often each value is there.
    pub(super) ordered: BTreeMap<Box<[u8]>, u64>,
}

impl Group {
    /// Adds a value if `sign` is 1, and takes it away if that is -1. Returns by how many bytes it has grown.
    fn change(&mut self, value: &Value, sign: i64) -> isize {
        self.count += sign;
        match value {
            Value::Counted => {}
            Value::Exact(number) => {
                let number = i256::from_i128(*number);
                self.exact = self.exact.wrapping_add(if sign > 0 { number } else { number.wrapping_neg() });
            }
            Value::Float(float) => self.float.change(*float, sign),
            Value::Ordered(bytes) => return self.change_ordered(bytes, sign),
        }
        0
    }

    fn change_ordered(&mut self, value: &[u8], sign: i64) -> isize {
        let is_only = self.count == sign.max(0);
        let bytes = (DISTINCT_BYTES + value.len() + if is_only { NODE_BYTES } else { 0 }) as isize;
        match self.ordered.get_mut(value) {
            Some(1) if sign < 0 => {
                self.ordered.remove(value);
                -bytes
            }
            Some(count) => {
                *count = count.saturating_add_signed(sign);
                0
            }
            None => {
                self.ordered.insert(value.into(), 1);
                bytes
            }
        }
    }
}

struct Entry {
    time: i64,
    key: Box<[u8]>,
    value: Value,
}

impl Entry {
    fn heap_bytes(&self) -> isize {
        (self.key.len() + if let Value::Ordered(bytes) = &self.value { bytes.len() } else { 0 }) as isize
    }
}

/// A window. Keys are the bytes of the columns that the partition lacks.
#[derive(Default)]
pub(super) struct Window {
    /// The oldest first.
    entries: VecDeque<Entry>,
    groups: BTreeMap<Box<[u8]>, Group>,
    heap_bytes: isize,
}

impl Window {
    /// An event enters. It is not older than the others.
    pub(super) fn add(&mut self, time: i64, key: &[u8], value: Value) {
        let entry = Entry { time, key: key.into(), value };
        let group = match self.groups.get_mut(key) {
            Some(group) => group,
            None => {
                self.heap_bytes += (GROUP_BYTES + key.len()) as isize;
                self.groups.entry(key.into()).or_default()
            }
        };
        self.heap_bytes += group.change(&entry.value, 1) + entry.heap_bytes();
        self.entries.push_back(entry);
    }

    /// The events before this time leave.
    pub(super) fn evict(&mut self, before: i64) {
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.time < before) {
            let Some(group) = self.groups.get_mut(&entry.key) else { continue };
            self.heap_bytes += group.change(&entry.value, -1) - entry.heap_bytes();
            if group.count == 0 {
                self.groups.remove(&entry.key);
                self.heap_bytes -= (GROUP_BYTES + entry.key.len()) as isize;
            }
        }
    }

    /// The events of a key; `None` if it has none.
    pub(super) fn group(&self, key: &[u8]) -> Option<&Group> {
        self.groups.get(key)
    }

    pub(super) fn size_bytes(&self) -> usize {
        let entries = self.entries.capacity() * size_of::<Entry>();
        size_of::<Window>() + NODE_BYTES + entries + self.heap_bytes.unsigned_abs()
    }
}
