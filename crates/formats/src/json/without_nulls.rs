//! Writes JSON without the fields of rows that are null. As in Flink, arrays and maps keep their nulls.

use arrow_array::Array;
use weir_connector_api::json_rows::{write_quoted, write_value};
use weir_connector_api::text::{TextColumn, list_range};
use weir_core::ChangeKind;
use weir_core::data_type::map_value;

/// Appends one row of these columns as an object.
pub(super) fn write_row<'a>(
    columns: impl Iterator<Item = (&'a str, &'a TextColumn)>,
    row: usize,
    out: &mut Vec<u8>,
) {
    let present = columns.filter(|(_, column)| !column.is_null(row));
    write_object(present.map(|(name, column)| (name, column, row)), out);
}

/// Each member is a name, and the column and the row of its value.
fn write_object<'a>(members: impl Iterator<Item = (&'a str, &'a TextColumn, usize)>, out: &mut Vec<u8>) {
    out.push(b'{');
    for (index, (name, column, row)) in members.enumerate() {
        out.extend((index > 0).then_some(b','));
        write_quoted(name, out);
        out.push(b':');
        write_nested(column, row, out);
    }
    out.push(b'}');
}

fn write_nested(column: &TextColumn, row: usize, out: &mut Vec<u8>) {
    match column {
        _ if column.is_null(row) => write_value(column, row, out),
        TextColumn::Row(_, fields) => {
            write_row(fields.iter().map(|(name, field)| (name.as_str(), field)), row, out);
        }
        TextColumn::List(map, entries) if map_value(map.data_type()).is_some() => {
            let TextColumn::Row(_, parts) = &**entries else { return };
            let [(_, keys), (_, values)] = parts.as_slice() else { return };
            let key = |entry: usize| match keys {
                TextColumn::Text(keys) if keys.is_valid(entry) => keys.value(entry),
                _ => "",
            };
            write_object(list_range(map, row).map(|entry| (key(entry), values, entry)), out);
        }
        TextColumn::List(array, items) => {
            out.push(b'[');
            for (index, item) in list_range(array, row).enumerate() {
                out.extend((index > 0).then_some(b','));
                write_nested(items, item, out);
            }
            out.push(b']');
        }
        _ => write_value(column, row, out),
    }
}

/// As [`super::write_event`], without the `before` or `after` that is null.
pub(crate) fn write_event(kind: ChangeKind, row: &[u8], event: &mut Vec<u8>) {
    let (start, end) = match kind.is_addition() {
        true => (r#"{"after":"#, r#","op":"c"}"#),
        false => (r#"{"before":"#, r#","op":"d"}"#),
    };
    [start.as_bytes(), row, end.as_bytes()].iter().for_each(|part| event.extend_from_slice(part));
}

#[cfg(test)]
mod tests {
    use weir_core::ChangeKind;
    use weir_core::{Settings, Value};

    use crate::messages::{RecordPart, WriteFormat};

    #[test]
    fn events_lack_the_row_that_is_null() {
        let fields = Value::from([("format", "debezium-json".into()), ("omit_nulls", true.into())]);
        let settings = Settings::new("out", fields.as_map().unwrap());
        let format = WriteFormat::read(&settings, "topic", RecordPart::Value).unwrap();
        let mut events = Vec::new();
        format.write_event(ChangeKind::UpdateBefore, b"{}", &mut events);
        format.write_event(ChangeKind::UpdateAfter, b"{}", &mut events);
        assert_eq!(String::from_utf8(events).unwrap(), r#"{"before":{},"op":"d"}{"after":{},"op":"c"}"#);
    }
}
