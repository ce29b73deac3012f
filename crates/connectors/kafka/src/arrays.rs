//! Values that are arrays of JSON, and give a row or a bad record for each item (pure). `reader` asks which
//! item a row was made of: a dead letter has only that one, so that its replay doubles no neighbour.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use weir_core::Value;
use weir_formats::DecodedArray;

use crate::fetched::FetchedRun;

/// The field of a position that has its [`EmittedItems`].
pub const FIELD: &str = "emitted_items";

/// Where an item is in its value.
pub type ItemPlace = Range<usize>;

/// The items that became rows, by the number of their message.
pub struct ArrayRows(BTreeMap<usize, Vec<ItemPlace>>);

impl ArrayRows {
    /// Finds the messages of arrays that were decoded from the lines of a run.
    pub fn new(run: &FetchedRun, arrays: &[DecodedArray]) -> ArrayRows {
        let of_array = |DecodedArray { place, rows }: &DecodedArray| {
            // Messages without a value begin where the next one does.
            let number = run.messages.partition_point(|message| message.at <= place.start) - 1;
            (number, rows.iter().map(|row| row.start - place.start..row.end - place.start).collect())
        };
        ArrayRows(arrays.iter().map(of_array).collect())
    }

    /// How many rows a message gave, if it is an array.
    pub fn row_count(&self, message: usize) -> Option<usize> {
        self.0.get(&message).map(Vec::len)
    }

    /// The item of each row, given the numbers of their messages. A message has all its rows or none.
    pub fn items(&self, messages: &[usize]) -> impl Iterator<Item = Option<&ItemPlace>> {
        messages.chunk_by(usize::eq).flat_map(|same| {
            let items = self.0.get(&same[0]);
            (0..same.len()).map(move |row| items?.get(row))
        })
    }
}

/// Items that were emitted as bad before the rows beside them: the offset of the record, and where they
/// begin in it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EmittedItems(pub BTreeSet<(i64, usize)>);

impl EmittedItems {
    /// Whether an item of the record at this offset is one of them.
    pub fn has(&self, offset: i64, item: Option<&ItemPlace>) -> bool {
        item.is_some_and(|item| self.0.contains(&(offset, item.start)))
    }

    /// Encodes them for a position; `None` if there are none.
    pub fn to_value(&self) -> Option<Value> {
        let texts = self.0.iter().map(|(offset, start)| Value::Text(format!("{offset}:{start}")));
        (!self.0.is_empty()).then(|| Value::List(texts.collect()))
    }

    /// Those of a position; `None` if it is damaged.
    pub fn of_position(position: &BTreeMap<String, Value>) -> Option<EmittedItems> {
        let item = |text: &Value| {
            let (offset, start) = text.as_text()?.split_once(':')?;
            Some((offset.parse().ok()?, start.parse().ok()?))
        };
        match position.get(FIELD) {
            Some(Value::List(texts)) => texts.iter().map(item).collect::<Option<_>>().map(EmittedItems),
            Some(_) => None,
            None => Some(EmittedItems::default()),
        }
    }
}
