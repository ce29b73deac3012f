//! Records without a format: one column has the text or the bytes of each, as it came. Sources and sinks of
//! messages and of lines use it. It must not look into a record: what is broken goes on as it is.

use arrow_array::{Array, RecordBatch};
use arrow_schema::{DataType, Schema, SchemaRef};
use weir_connector_api::{OperatorError, Result};
use weir_connector_spec::Declared;
use weir_core::{Settings, data_type};

use crate::column::ColumnBuilder;
use crate::messages::{EncodeMessages, Framing, LENGTH_BYTES, Messages, next_frame};
use crate::options::RAW_READ;
use crate::text::TextColumn;
use crate::{BAD_TEXTS_MAX, BATCH_BYTES_MAX, BadText, Decode, DecodePosition, Encode, too_long};

/// Code of records that are no text, in a column of text.
const CODE: &str = "bad-record-raw";
/// Code of records that are too long.
const CODE_TOO_LONG: &str = "bad-record-too-long";

/// A record without value is a message of its own: it deletes its key.
const NULL: &str = "the value is null: only 'upsert' writes records without value";

/// Reads the setting `invalid_utf8`.
pub fn replaces_invalid(settings: &Settings<'_>) -> bool {
    Declared::new(&[RAW_READ], settings).value::<&str>("invalid_utf8") == "replace"
}

/// Why records cannot be read into these columns, if they cannot: the name of the setting, and the reason.
pub fn unreadable(columns: &Schema) -> Option<(String, String)> {
    let [column] = &columns.fields()[..] else {
        let reason = "'format: raw' gives each record whole, in one column: declare only that, like \
                      'line STRING', or set another format";
        return Some(("schema".to_owned(), reason.to_owned()));
    };
    (!is_raw(column.data_type())).then(|| {
        let found = data_type::name(column.data_type());
        let reason = format!("column '{}' is {found}: 'format: raw' gives STRING or BYTES", column.name());
        (format!("schema.{}", column.name()), reason)
    })
}

/// Why records cannot be made of these columns, if they cannot.
pub fn unwritable(columns: &Schema) -> Option<String> {
    match &columns.fields()[..] {
        [column] if is_raw(column.data_type()) => None,
        [column] => {
            let found = data_type::name(column.data_type());
            Some(format!("column '{}' is {found}: 'format: raw' writes STRING or BYTES", column.name()))
        }
        [] => Some("'format: raw' writes one column, and none is left for it".to_owned()),
        several => {
            let names: Vec<&str> = several.iter().map(|column| column.name().as_str()).collect();
            let names = names.join(", ");
            Some(format!(
                "'format: raw' writes one column, and the input has {names}: choose it in a project"
            ))
        }
    }
}

fn is_raw(data_type: &DataType) -> bool {
    use DataType as Of;
    let is_text = matches!(data_type, Of::Utf8 | Of::LargeUtf8 | Of::Utf8View);
    is_text || matches!(data_type, Of::Binary | Of::LargeBinary | Of::BinaryView)
}

/// Reads each record into the one column of its rows.
pub struct Decoder {
    schema: SchemaRef,
    column: ColumnBuilder,
    /// Lines, or frames with a length before them.
    framing: Framing,
    bytes: usize,
    record_bytes_max: usize,
    replaces_invalid: bool,
}

impl Decoder {
    /// A decoder of rows of `schema`; records longer than `record_bytes_max` are bad.
    ///
    /// **Errors**: internal: the schema was not checked with [`unreadable`].
    pub fn new(schema: SchemaRef, framing: Framing, record_bytes_max: usize) -> Result<Self> {
        let column = schema.fields().first().and_then(|field| ColumnBuilder::new(field.data_type()));
        let column = column.ok_or_else(|| OperatorError::internal("raw records need a column"))?;
        Ok(Decoder { schema, column, framing, bytes: 0, record_bytes_max, replaces_invalid: false })
    }

    /// Says whether text that is not UTF-8 gets replacement characters. Otherwise its record is bad.
    pub fn replacing_invalid(self, replaces_invalid: bool) -> Self {
        Decoder { replaces_invalid, ..self }
    }

    /// The first record of `rest`, and how much of it the record takes. A line ends with a newline, and
    /// maybe a carriage return before it.
    fn next<'b>(&self, rest: &'b [u8]) -> Option<(&'b [u8], usize)> {
        if self.framing == Framing::Lengths {
            return next_frame(rest).map(|record| (record, LENGTH_BYTES + record.len()));
        }
        Some(match memchr::memchr(b'\n', rest) {
            Some(end) => (rest[..end].strip_suffix(b"\r").unwrap_or(&rest[..end]), end + 1),
            None => (rest, rest.len()),
        })
    }

    /// Adds a record. Returns code and reason if it is bad.
    fn add(&mut self, record: &[u8]) -> Option<(&'static str, String)> {
        if record.len() > self.record_bytes_max {
            return Some((CODE_TOO_LONG, too_long(record.len() as u64, self.record_bytes_max)));
        }
        match &mut self.column {
            ColumnBuilder::Bytes(records) => records.push(record),
            ColumnBuilder::Text(records) => match std::str::from_utf8(record) {
                Ok(_) => records.push(record),
                Err(_) if self.replaces_invalid => records.push(String::from_utf8_lossy(record).as_bytes()),
                Err(error) => {
                    let at = error.valid_up_to() + 1;
                    let column = self.schema.field(0).name();
                    return Some((CODE, format!("byte {at}: not UTF-8, and column '{column}' is STRING")));
                }
            },
            // Refused at submission.
            _ => return Some((CODE, "the column takes no text".to_owned())),
        }
        self.bytes += record.len();
        None
    }
}

impl Decode for Decoder {
    fn decode(
        &mut self,
        block: &[u8],
        position: &mut DecodePosition,
        rows_max: usize,
        bad: &mut Vec<BadText>,
    ) -> Result<()> {
        while position.at < block.len()
            && self.rows() < rows_max
            && !self.is_large()
            && bad.len() < BAD_TEXTS_MAX
        {
            let Some((record, taken)) = self.next(&block[position.at..]) else { break };
            if let Some((code, message)) = self.add(record) {
                bad.push(BadText { code, message, position: *position, len: record.len() });
            }
            position.at += taken;
            position.lines += 1;
        }
        Ok(())
    }

    fn rows(&self) -> usize {
        self.column.len()
    }

    fn is_large(&self) -> bool {
        self.bytes >= BATCH_BYTES_MAX
    }

    fn take(&mut self) -> Result<RecordBatch> {
        self.bytes = 0;
        Ok(RecordBatch::try_new(self.schema.clone(), vec![self.column.finish()?])?)
    }
}

/// Writes the one column of its rows.
#[derive(Clone, Copy, Debug, Default)]
pub struct Encoder;

impl Encoder {
    /// Calls `add` with each value; with nothing for a null.
    fn each(rows: &RecordBatch, mut add: impl FnMut(&[u8])) -> Result<()> {
        match TextColumn::new(rows.column(0))? {
            TextColumn::Text(texts) => {
                texts.iter().for_each(|text| add(text.unwrap_or_default().as_bytes()));
            }
            TextColumn::Bytes(values) => values.iter().for_each(|value| add(value.unwrap_or_default())),
            _ => return Err(OperatorError::internal("the column of a raw record was not checked")),
        }
        Ok(())
    }
}

impl EncodeMessages for Encoder {
    fn messages(&mut self, rows: &RecordBatch) -> Result<Messages> {
        let mut messages = Messages::default();
        let nulls = rows.column(0).nulls().into_iter().flatten().enumerate();
        messages.refused =
            nulls.filter(|(_, is_there)| !is_there).map(|(row, _)| (row, NULL.to_owned())).collect();
        Encoder::each(rows, |value| {
            messages.bytes.extend_from_slice(value);
            messages.ends.push((messages.bytes.len(), messages.bytes.len()));
        })?;
        Ok(messages)
    }
}

impl Encode for Encoder {
    fn header(&mut self, _out: &mut Vec<u8>) {}

    fn rows(&mut self, rows: &RecordBatch, out: &mut Vec<u8>) -> Result<()> {
        Encoder::each(rows, |value| {
            out.extend_from_slice(value);
            out.push(b'\n');
        })
    }
}

#[cfg(test)]
mod tests {
    use arrow_array::cast::AsArray;

    use super::*;
    use crate::schema::columns;

    fn read(declared: &str, framing: Framing, block: &[u8]) -> (Vec<Vec<u8>>, Vec<BadText>) {
        let mut decoder = Decoder::new(columns(&[declared]), framing, 10).expect("one column");
        let (mut at, mut bad, mut records) = (DecodePosition::default(), Vec::new(), Vec::new());
        while at.at < block.len() {
            decoder.decode(block, &mut at, 2, &mut bad).expect("decodes");
            let rows = decoder.take().expect("rows");
            let rows = arrow_cast::cast(rows.column(0), &DataType::Binary).expect("casts");
            records.extend(rows.as_binary::<i32>().iter().map(|row| row.expect("no null").to_vec()));
        }
        (records, bad)
    }

    #[test]
    fn records_are_neither_read_nor_changed() {
        let lines = b"{broken\n\n a,\"b \r\nK\xf6ln\n01234567890\nlast";
        let (records, bad) = read("line STRING", Framing::Lines, lines);
        assert_eq!(records, [&b"{broken"[..], b"", b" a,\"b ", b"last"]);
        let bad: Vec<_> = bad.iter().map(|bad| (bad.position.lines, bad.len, bad.message.as_str())).collect();
        let reasons = [
            "byte 2: not UTF-8, and column 'line' is STRING",
            "the line has 11 bytes, more than 10 (max_line_bytes)",
        ];
        assert_eq!(bad, [(3, 4, reasons[0]), (4, 11, reasons[1])]);
        let (records, bad) = read("line BYTES", Framing::Lengths, b"\x03\0\0\0\xffa\n\0\0\0\0\x01\0\0\0b");
        assert_eq!((records, bad), (vec![b"\xffa\n".to_vec(), vec![], b"b".to_vec()], vec![]));
    }

    #[test]
    fn invalid_text_is_replaced_on_request() {
        let decoder = Decoder::new(columns(&["line STRING"]), Framing::Lines, 10).expect("one column");
        let mut decoder = decoder.replacing_invalid(true);
        let mut bad = Vec::new();
        let lines = b"K\xf6ln\nK\xc3\xb6ln\ncut \xe2\x82";
        decoder.decode(lines, &mut DecodePosition::default(), 10, &mut bad).expect("decodes");
        let rows = decoder.take().expect("rows");
        let texts = Vec::from_iter(rows.column(0).as_string::<i32>().iter().flatten());
        assert_eq!((texts, bad), (vec!["K\u{fffd}ln", "Köln", "cut \u{fffd}"], vec![]));
    }

    #[test]
    fn rows_become_lines_and_messages() {
        let rows = RecordBatch::try_from_iter([(
            "line",
            std::sync::Arc::new(arrow_array::StringArray::from(vec![Some("{a"), None, Some("b")])) as _,
        )]);
        let (rows, mut lines) = (rows.expect("one column").slice(1, 2), Vec::new());
        Encoder.rows(&rows, &mut lines).expect("encodes");
        assert_eq!(lines, b"\nb\n");
        let messages = Encoder.messages(&rows).expect("encodes");
        assert_eq!(messages.iter().collect::<Vec<_>>(), [&b""[..], b"b"]);
        assert_eq!(messages.refused.into_iter().collect::<Vec<_>>(), [(0, NULL.to_owned())]);
    }

    #[test]
    fn one_column_of_text_or_bytes_is_taken() {
        let reasons = [["a STRING", "b INT"].as_slice(), &["n INT"], &["a BYTES"]].map(|declared| {
            let columns = columns(declared);
            format!("{:?}\n{:?}\n", unreadable(&columns), unwritable(&columns))
        });
        expect_test::expect![[r#"
            Some(("schema", "'format: raw' gives each record whole, in one column: declare only that, like 'line STRING', or set another format"))
            Some("'format: raw' writes one column, and the input has a, b: choose it in a project")
            Some(("schema.n", "column 'n' is INT: 'format: raw' gives STRING or BYTES"))
            Some("column 'n' is INT: 'format: raw' writes STRING or BYTES")
            None
            None
        "#]].assert_eq(&reasons.concat());
    }
}
