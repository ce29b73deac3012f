//! Headers of records as columns, and columns as headers. `reader` shows them, `envelope` makes them of rows.
//!
//! Kafka keeps headers in order, and a name may occur more than once. So all headers together are an array,
//! and not a map. A single header is the last one of its name, as in Kafka's own `Headers.lastHeader`.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, ListArray, StringArray, StructArray};
use arrow_buffer::OffsetBuffer;
use arrow_schema::{DataType, Field, Fields};
use weir_connector_api::text::list_range;
use weir_connector_api::{BadRecord, Result};

use crate::keys::marked_bytes;

/// Names and values of the headers of one message.
pub type MessageHeaders = Vec<(String, Option<Vec<u8>>)>;

/// `ARRAY<ROW<key STRING, value STRING>>`.
pub fn data_type() -> DataType {
    DataType::List(Arc::new(Field::new("item", DataType::Struct(pair()), true)))
}

fn pair() -> Fields {
    Fields::from(vec![Field::new("key", DataType::Utf8, true), Field::new("value", DataType::Utf8, true)])
}

/// Whether a column has headers as [`data_type`] does, whatever its fields are called.
pub fn is_headers(data_type: &DataType) -> bool {
    let DataType::List(item) = data_type else { return false };
    let DataType::Struct(fields) = item.data_type() else { return false };
    fields.len() == 2 && fields.iter().all(|field| *field.data_type() == DataType::Utf8)
}

/// A column with all headers of some messages.
pub fn all<'h>(of: impl Iterator<Item = &'h MessageHeaders> + Clone) -> Result<ArrayRef> {
    let keys = of.clone().flatten().map(|(name, _)| Some(name.as_str()));
    let values = of.clone().flatten().map(|(_, value)| value.as_deref().map(BadRecord::original_text));
    let columns: Vec<ArrayRef> =
        vec![Arc::new(keys.collect::<StringArray>()), Arc::new(values.collect::<StringArray>())];
    let offsets = OffsetBuffer::from_lengths(of.map(Vec::len));
    let rows = StructArray::try_new(pair(), columns, None)?;
    let item = Arc::new(Field::new("item", DataType::Struct(pair()), true));
    Ok(Arc::new(ListArray::try_new(item, offsets, Arc::new(rows), None)?))
}

/// A column with one header of some messages; null where there is none.
pub fn one<'h>(of: impl Iterator<Item = &'h MessageHeaders>, name: &str) -> ArrayRef {
    let last = |headers: &'h MessageHeaders| {
        let found = headers.iter().rev().find(|(known, _)| known == name)?;
        found.1.as_deref().map(BadRecord::original_text)
    };
    Arc::new(of.map(last).collect::<StringArray>())
}

/// Calls `take` with each header of a row of such a column. Items that are null are no headers. Values that
/// were no text when they were read get their bytes back.
pub fn of_row(column: &ListArray, row: usize, mut take: impl FnMut(&str, Option<&[u8]>)) {
    if column.is_null(row) {
        return;
    }
    let rows = column.values().as_struct();
    let (names, values) = (rows.column(0).as_string::<i32>(), rows.column(1).as_string::<i32>());
    for item in list_range(column, row).filter(|item| rows.is_valid(*item) && names.is_valid(*item)) {
        let value = values.is_valid(item).then(|| values.value(item));
        match value.and_then(marked_bytes) {
            Some(bytes) => take(names.value(item), Some(&bytes)),
            None => take(names.value(item), value.map(str::as_bytes)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_survive_as_a_column() {
        let header =
            |name: &str, value: Option<&str>| (name.to_owned(), value.map(|v| v.as_bytes().to_vec()));
        let messages: [MessageHeaders; 3] = [
            vec![header("a", Some("1")), header("b", None), header("a", Some("2"))],
            vec![],
            vec![header("", Some("")), ("binary".to_owned(), Some(vec![0xff, 0])), header("c", Some("\\x"))],
        ];
        let column = all(messages.iter()).expect("a column");
        assert_eq!(*column.data_type(), data_type());
        assert!(is_headers(column.data_type()));
        let mut found = vec![MessageHeaders::new(); 3];
        for (row, found) in found.iter_mut().enumerate() {
            of_row(column.as_list(), row, |name, value| {
                found.push((name.to_owned(), value.map(<[u8]>::to_vec)))
            });
        }
        assert_eq!(found, messages);
        let last = one(messages.iter(), "a");
        assert_eq!(last.as_string::<i32>().iter().collect::<Vec<_>>(), [Some("2"), None, None]);
        assert_eq!(
            weir_core::data_type::name(&data_type()),
            "ARRAY<ROW<key STRING, value STRING>>",
            "as users declare it"
        );
    }
}
