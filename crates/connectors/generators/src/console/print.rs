//! The sink `print`: one line per row on standard output, in Flink's format, like `label> +I[a, 1, null]`.
//!
//! The setting `label` is the prefix. If there are several subtasks, the number of the subtask follows, from
//! 1 (`label:2> `). Rows are visible at once and not at the commit, because a person is watching. So a
//! restored job prints the rows after its checkpoint again (at least once).

use std::io::Write;
use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::Schema;
use async_trait::async_trait;
use weir_connector_api::connector::{CommitRules, SinkProperties};
use weir_connector_api::places::Places;
use weir_connector_api::promotion::{Outlook, PrimarySink, Step};
use weir_connector_api::{
    BadRecord, OperatorError, PreparedOutput, Result, Sink, SinkContext, SinkCut, SinkFactory, SinkWriter,
    job_log,
};
use weir_connector_spec::Declared;
use weir_core::batch::CHANGE_COLUMN;
use weir_core::{Batch, ChangeKind, Clock, JobId, Settings, SinkInput};
use weir_formats::text::{TextColumn, TimeStyle, can_write, list_range, text_columns};

use crate::options::OF_PRINT;

struct PrintSettings {
    label: Option<String>,
    is_standard_error: bool,
    is_bare: bool,
    write_value: WriteValue,
    /// Only in Flink's style: the columns of `TIMESTAMP_LTZ`, which are stored as other timestamps are.
    instants: Option<Vec<String>>,
}

impl PrintSettings {
    fn read(settings: &Settings<'_>) -> PrintSettings {
        let own = Declared::new(&[OF_PRINT], settings);
        let write_value = if own.value::<&str>("nested") == "flink" { write_as_flink } else { write_plain };
        let instants = own.get("instants").unwrap_or_default();
        PrintSettings {
            label: own.get("label"),
            is_standard_error: own.value("standard_error"),
            is_bare: own.value("bare"),
            write_value,
            instants: (own.value::<&str>("style") == "flink").then_some(instants),
        }
    }

    fn writer_of(&self, column: &String) -> WriteValue {
        match &self.instants {
            Some(instants) if instants.contains(column) => {
                |column, row, out| write_nested(column, row, out, write_as_java)
            }
            Some(_) => |column, row, out| write_nested(column, row, out, write_as_local_java),
            None => self.write_value,
        }
    }
}

/// Creates print sinks.
#[derive(Clone, Copy, Debug, Default)]
pub struct PrintSink;

impl SinkFactory for PrintSink {
    fn kind(&self) -> &'static str {
        "print"
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(PrintSettings::read(settings)))
    }

    fn places(&self, _settings: &Settings<'_>) -> Option<Places> {
        Some(Places::default())
    }

    fn commit_rules(&self) -> CommitRules {
        CommitRules { restarts_by_subtask: true, ..CommitRules::default() }
    }
}

#[async_trait]
impl Sink for PrintSettings {
    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        for field in input.fields().iter().filter(|field| !can_write(field.data_type())) {
            settings.problem(
                "",
                format!("column '{}' of type {} cannot be printed", field.name(), field.data_type()),
            );
        }
        if self.is_bare {
            return Some(SinkProperties::default());
        }
        let takes = if self.instants.is_some() { SinkInput::FullChanges } else { SinkInput::AnyChanges };
        Some(SinkProperties { takes, ..SinkProperties::default() })
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        let prefix = prefix(self.label.as_deref(), context.subtask.0, context.parallelism);
        Ok(Box::new(PrintWriter {
            settings: *self,
            prefix,
            job: context.job,
            clock: Arc::clone(&context.clock),
        }))
    }

    async fn retire(self: Box<Self>, _primary: &PrimarySink, _step: Step) -> Result<Outlook> {
        Ok(Outlook::local())
    }
}

fn prefix(label: Option<&str>, subtask: u32, parallelism: u32) -> String {
    match (label, parallelism > 1) {
        (Some(label), true) => format!("{label}:{}> ", subtask + 1),
        (Some(label), false) => format!("{label}> "),
        (None, true) => format!("{}> ", subtask + 1),
        (None, false) => String::new(),
    }
}

struct PrintWriter {
    settings: PrintSettings,
    prefix: String,
    job: JobId,
    clock: Arc<dyn Clock>,
}

type WriteValue = fn(&TextColumn, usize, &mut Vec<u8>);

fn write_plain(column: &TextColumn, row: usize, out: &mut Vec<u8>) {
    column.write(row, TimeStyle::Rfc3339, out);
}

fn write_as_flink(column: &TextColumn, row: usize, out: &mut Vec<u8>) {
    write_nested(column, row, out, write_plain);
}

/// As Java shows a value. A timestamp is an `Instant`.
fn write_as_java(column: &TextColumn, row: usize, out: &mut Vec<u8>) {
    match column {
        _ if column.is_null(row) => write_plain(column, row, out),
        TextColumn::Float32(numbers) if needs_exponent(numbers.value(row).into()) => {
            write_with_exponent(numbers.value(row), out);
        }
        TextColumn::Float64(numbers) if needs_exponent(numbers.value(row)) => {
            write_with_exponent(numbers.value(row), out);
        }
        TextColumn::Bytes(values) => write_list(["[", "]"], values.value(row), out, |byte, out| {
            out.extend_from_slice(itoa::Buffer::new().format(byte.cast_signed()).as_bytes());
        }),
        _ => write_plain(column, row, out),
    }
}

/// As [`write_as_java`], but a timestamp is a `LocalDateTime`: it has no zone, and omits zero seconds.
fn write_as_local_java(column: &TextColumn, row: usize, out: &mut Vec<u8>) {
    write_as_java(column, row, out);
    if matches!(column, TextColumn::Timestamp(_)) && !column.is_null(row) {
        let omitted = if out.ends_with(b":00Z") { ":00Z" } else { "Z" };
        out.truncate(out.len() - omitted.len());
    }
}

fn needs_exponent(number: f64) -> bool {
    number.is_finite() && number != 0.0 && !(1e-3..1e7).contains(&number.abs())
}

fn write_with_exponent(number: impl std::fmt::UpperExp, out: &mut Vec<u8>) {
    let text = format!("{number:E}");
    out.extend_from_slice(if text.contains('.') { text } else { text.replace('E', ".0E") }.as_bytes());
}

/// Writes rows, arrays and maps as Flink does, and the values in them with `write_single`.
fn write_nested(column: &TextColumn, row: usize, out: &mut Vec<u8>, write_single: WriteValue) {
    let write = |part: &TextColumn, at: usize, out: &mut Vec<u8>| write_nested(part, at, out, write_single);
    match column {
        TextColumn::Row(_, fields) if !column.is_null(row) => {
            write_list(["+I[", "]"], fields, out, |(_, field), out| write(field, row, out));
        }
        TextColumn::List(list, items) if !column.is_null(row) => match &**items {
            // Only these names tell a map whose keys are no strings from an array.
            TextColumn::Row(_, entry) if entry.iter().map(|of| of.0.as_str()).eq(["key", "value"]) => {
                write_list(["{", "}"], list_range(list, row), out, |item, out| {
                    write(&entry[0].1, item, out);
                    out.push(b'=');
                    write(&entry[1].1, item, out);
                });
            }
            _ => write_list(["[", "]"], list_range(list, row), out, |at, out| write(items, at, out)),
        },
        _ => write_single(column, row, out),
    }
}

fn write_list<T>(
    [open, close]: [&str; 2],
    items: impl IntoIterator<Item = T>,
    out: &mut Vec<u8>,
    write: impl Fn(T, &mut Vec<u8>),
) {
    out.extend_from_slice(open.as_bytes());
    for (index, item) in items.into_iter().enumerate() {
        if index > 0 {
            out.extend_from_slice(b", ");
        }
        write(item, out);
    }
    out.extend_from_slice(close.as_bytes());
}

/// Writes rows as lines.
fn lines(prefix: &str, batch: &Batch, settings: &PrintSettings) -> Result<Vec<u8>> {
    let records: &RecordBatch = &batch.records;
    let names = records.schema_ref().fields().iter().map(|field| field.name());
    let writers = names.filter(|name| *name != CHANGE_COLUMN).map(|name| settings.writer_of(name));
    let columns = Vec::from_iter(text_columns(records, CHANGE_COLUMN)?.into_iter().zip(writers));
    let is_bare = settings.is_bare;
    let changes = batch.changes();
    let mut out = Vec::new();
    for row in 0..records.num_rows() {
        let kind =
            changes.and_then(|kinds| ChangeKind::from_i8(kinds.value(row))).unwrap_or(ChangeKind::Insert);
        out.extend_from_slice(prefix.as_bytes());
        let ends = if is_bare { ["", "\n"] } else { ["[", "]\n"] };
        if !is_bare {
            out.extend_from_slice(kind.symbol().as_bytes());
        }
        write_list(ends, &columns, &mut out, |(column, write_value), out| write_value(column, row, out));
    }
    Ok(out)
}

#[async_trait]
impl SinkWriter for PrintWriter {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        let text = lines(&self.prefix, &batch, &self.settings)?;
        let is_standard_error = self.settings.is_standard_error;
        let (job, now_unix_us) = (self.job, self.clock.wall_unix_us());
        // A terminal or pipe may be slow, and must not block a data thread.
        let written = tokio::task::spawn_blocking(move || {
            job_log::write(job, now_unix_us, job_log::OUTPUT, String::from_utf8_lossy(&text).lines());
            if is_standard_error {
                return std::io::stderr().write_all(&text);
            }
            let mut stdout = std::io::stdout().lock();
            stdout.write_all(&text).and_then(|()| stdout.flush())
        });
        let written =
            written.await.map_err(|error| OperatorError::internal("printing stopped").because(error))?;
        written.map_err(|error| {
            let stream = if is_standard_error { "error" } else { "output" };
            OperatorError::external("sink-io", format!("cannot write to standard {stream}")).because(error)
        })?;
        Ok(Vec::new())
    }

    async fn prepare(&mut self, _cut: SinkCut) -> Result<PreparedOutput> {
        Ok(PreparedOutput::default())
    }

    async fn abort(&mut self) {}
}

#[cfg(test)]
mod tests {

    use arrow_array::{ArrayRef, Float64Array, Int8Array, Int64Array, ListArray, StringArray, StructArray};
    use arrow_schema::{DataType, Field};
    use weir_core::batch::{EventTimeArray, change_field, event_time_type};

    use super::*;

    fn settings(given: &[(&str, weir_core::Value)]) -> PrintSettings {
        let given = given.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
        PrintSettings::read(&Settings::new("", &given))
    }

    #[test]
    fn rows_are_printed_as_flink_prints_them() {
        let schema = Arc::new(Schema::new(vec![
            change_field(),
            Field::new("s", DataType::Utf8, true),
            Field::new("n", DataType::Int64, true),
            Field::new("f", DataType::Float64, true),
            Field::new("t", event_time_type(), true),
        ]));
        let columns: Vec<ArrayRef> = vec![
            Arc::new(Int8Array::from(vec![0, 1, 2, 3])),
            Arc::new(StringArray::from(vec![Some("a"), None, Some("c, d"), Some("")])),
            Arc::new(Int64Array::from(vec![Some(1), Some(-2), None, Some(4)])),
            Arc::new(Float64Array::from(vec![1.0, 0.5, 1e300, -0.0])),
            Arc::new(EventTimeArray::from(vec![0, 1_000_001, 5, 86_400_000_000]).with_timezone("UTC")),
        ];
        let batch = Batch::new(RecordBatch::try_new(schema, columns).expect("fits"), 0);
        let bare =
            lines("2> ", &batch, &settings(&[("bare", weir_core::Value::Bool(true))])).expect("prints");
        assert!(bare.starts_with(b"2> a, 1, 1.0, 1970-01-01T00:00:00Z\n2> null, -2"));
        let text = lines("trucks:1> ", &batch, &settings(&[])).expect("prints");
        let text = String::from_utf8(text).expect("text");
        expect_test::expect![[r#"
            trucks:1> +I[a, 1, 1.0, 1970-01-01T00:00:00Z]
            trucks:1> -U[null, -2, 0.5, 1970-01-01T00:00:01.000001Z]
            trucks:1> +U[c, d, null, 1e300, 1970-01-01T00:00:00.000005Z]
            trucks:1> -D[, 4, -0.0, 1970-01-02T00:00:00Z]
        "#]]
        .assert_eq(&text);
    }

    #[test]
    fn maps_and_rows_are_in_the_form_of_flink_on_request() {
        let keys: ArrayRef = Arc::new(StringArray::from(vec!["a", "b"]));
        let values: ArrayRef = Arc::new(Int64Array::from(vec![Some(5), None]));
        let list = |name| -> ArrayRef {
            let fields = vec![(name, Arc::clone(&keys)), ("value", Arc::clone(&values))];
            let rows: ArrayRef = Arc::new(StructArray::try_from(fields).unwrap());
            let item = Arc::new(Field::new("item", rows.data_type().clone(), true));
            Arc::new(ListArray::new(item, arrow_buffer::OffsetBuffer::from_lengths([2]), rows, None))
        };
        let rows = RecordBatch::try_from_iter([("map", list("key")), ("rows", list("name"))]).unwrap();
        for (nested, expected) in [
            (None, "+I[[(a, 5), (b, null)], [(a, 5), (b, null)]]\n"),
            (Some("flink"), "+I[{a=5, b=null}, [+I[a, 5], +I[b, null]]]\n"),
        ] {
            let given = Vec::from_iter(nested.map(|word| ("nested", word.into())));
            let text = lines("", &Batch::new(rows.clone(), 0), &settings(&given)).unwrap();
            assert_eq!(String::from_utf8_lossy(&text), expected);
        }
    }

    #[test]
    fn prefix_names_the_subtask_only_among_several() {
        let prefixes =
            [prefix(None, 0, 1), prefix(None, 1, 2), prefix(Some("x"), 0, 1), prefix(Some("x"), 0, 2)];
        assert_eq!(prefixes, ["", "2> ", "x> ", "x:1> "]);
    }
}
