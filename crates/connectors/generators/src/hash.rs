//! The sink `hash`: row counts and a hash of the result that does not depend on its order, to compare runs
//! and engines.
//!
//! The hash of a row is `mix(FNV-1a-64(text))`. The text is its fields joined by `|`: timestamps as epoch
//! milliseconds, decimals with all digits of their scale, booleans and nulls as `true`, `false`, `null`,
//! floats as the shortest text that parses to the same number. (Other engines may write floats differently,
//! so compare those only with Weir.) The hashes of rows are added modulo 2^64, and those of retracted rows
//! (`-U`, `-D`) subtracted, so only the result counts. The sink needs full changes for that: with upserts
//! alone, every version of a row would count.
//!
//! It reports `hash_inserts`, `hash_retracts` and `hash_value`. They are state, so each row counts exactly
//! once, whatever fails.

use arrow_schema::Schema;
use async_trait::async_trait;
use weir_connector_api::connector::{CommitRules, SinkProperties};
use weir_connector_api::{
    BadRecord, PreparedOutput, Result, Sink, SinkContext, SinkCut, SinkFactory, SinkWriter,
};

use weir_connector_api::division::{Division, Shares};
use weir_connector_api::places::Places;
use weir_connector_api::promotion::{Outlook, PrimarySink, Step};
use weir_connector_api::sink::SinkReport;
use weir_core::batch::CHANGE_COLUMN;
use weir_core::{Batch, ChangeKind, Settings, SinkInput};
use weir_formats::text::{TimeStyle, can_write, text_columns};

use crate::totals;

/// Creates hash sinks.
#[derive(Clone, Copy, Debug, Default)]
pub struct HashSink;

impl SinkFactory for HashSink {
    fn kind(&self) -> &'static str {
        "hash"
    }

    fn configure(&self, _settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(*self))
    }

    fn places(&self, _settings: &Settings<'_>) -> Option<Places> {
        Some(Places::default())
    }

    fn commit_rules(&self) -> CommitRules {
        CommitRules { restarts_by_subtask: true, ..CommitRules::default() }
    }
}

#[async_trait]
impl Sink for HashSink {
    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        settings.text("label");
        for field in input.fields().iter().filter(|field| !can_write(field.data_type())) {
            settings
                .problem("", format!("column '{}' of type {} has no text", field.name(), field.data_type()));
        }
        Some(SinkProperties { takes: SinkInput::FullChanges, ..SinkProperties::default() })
    }

    fn divide_state(&self, division: &Division<'_>) -> Option<Shares> {
        Some(division.to_first(None))
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        let totals = totals::restored(&context)?;
        let total = |name: &str| totals.get(name).copied().unwrap_or(0);
        let (inserts, retracts, value) = (total(INSERTS), total(RETRACTS), total(VALUE));
        Ok(Box::new(HashWriter { inserts, retracts, value, text: Vec::new() }))
    }

    async fn retire(self: Box<Self>, _primary: &PrimarySink, _step: Step) -> Result<Outlook> {
        Ok(Outlook::local())
    }
}

const INSERTS: &str = "hash_inserts";
const RETRACTS: &str = "hash_retracts";
const VALUE: &str = "hash_value";

/// 64-bit FNV-1a. **Source**: Fowler, Noll, Vo.
fn fnv_1a(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

/// Spreads a hash over all bits. **Source**: the finaliser of splitmix64.
fn mix(hash: u64) -> u64 {
    let hash = (hash ^ (hash >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    hash ^ (hash >> 31)
}

#[derive(Debug, Default)]
struct HashWriter {
    inserts: u64,
    retracts: u64,
    value: u64,
    text: Vec<u8>,
}

impl HashWriter {
    fn add(&mut self, batch: &Batch) -> Result<()> {
        let columns = text_columns(&batch.records, CHANGE_COLUMN)?;
        let changes = batch.changes();
        for row in 0..batch.num_rows() {
            self.text.clear();
            for (index, column) in columns.iter().enumerate() {
                if index > 0 {
                    self.text.push(b'|');
                }
                column.write(row, TimeStyle::EpochMillis, &mut self.text);
            }
            let hash = mix(fnv_1a(&self.text));
            let kind =
                changes.and_then(|kinds| ChangeKind::from_i8(kinds.value(row))).unwrap_or(ChangeKind::Insert);
            if kind.is_addition() {
                self.inserts += 1;
                self.value = self.value.wrapping_add(hash);
            } else {
                self.retracts += 1;
                self.value = self.value.wrapping_sub(hash);
            }
        }
        Ok(())
    }
}

#[async_trait]
impl SinkWriter for HashWriter {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        self.add(&batch)?;
        Ok(Vec::new())
    }

    async fn prepare(&mut self, _cut: SinkCut) -> Result<PreparedOutput> {
        Ok(PreparedOutput { values: vec![totals::to_value(&self.report())], ..PreparedOutput::default() })
    }

    fn report(&self) -> SinkReport {
        SinkReport::from([
            (INSERTS.to_owned(), self.inserts),
            (RETRACTS.to_owned(), self.retracts),
            (VALUE.to_owned(), self.value),
        ])
    }

    async fn abort(&mut self) {}
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow_array::{
        ArrayRef, BooleanArray, Decimal128Array, Int8Array, Int64Array, RecordBatch, StringArray,
    };
    use arrow_schema::{DataType, Field};
    use weir_core::batch::{EventTimeArray, change_field, event_time_type};

    use super::*;

    fn rows(kinds: Vec<i8>, numbers: Vec<i64>) -> Batch {
        let schema = Schema::new(vec![Field::new("n", DataType::Int64, false), change_field()]);
        let columns: Vec<ArrayRef> =
            vec![Arc::new(Int64Array::from(numbers)), Arc::new(Int8Array::from(kinds))];
        Batch::new(RecordBatch::try_new(Arc::new(schema), columns).expect("fits"), 0)
    }

    #[test]
    fn fields_are_hashed_as_their_text() {
        let schema = Schema::new(vec![
            Field::new("t", event_time_type(), true),
            Field::new("d", DataType::Decimal128(23, 3), true),
            Field::new("b", DataType::Boolean, true),
            Field::new("s", DataType::Utf8, true),
        ]);
        let decimal = Decimal128Array::from(vec![1500]).with_precision_and_scale(23, 3).expect("fits");
        let columns: Vec<ArrayRef> = vec![
            Arc::new(EventTimeArray::from(vec![1_700_000_000_123_000]).with_timezone("UTC")),
            Arc::new(decimal),
            Arc::new(BooleanArray::from(vec![true])),
            Arc::new(StringArray::from(vec![None::<&str>])),
        ];
        let batch = Batch::new(RecordBatch::try_new(Arc::new(schema), columns).expect("fits"), 0);
        let mut writer = HashWriter::default();
        writer.add(&batch).expect("hashes");
        assert_eq!(writer.text, b"1700000000123|1.500|true|null");
        assert_eq!(writer.value, mix(fnv_1a(b"1700000000123|1.500|true|null")));
    }

    #[test]
    fn hash_functions_keep_their_vectors() {
        assert_eq!(fnv_1a(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv_1a(b"a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(fnv_1a(b"foobar"), 0x8594_4171_f739_67e8);
    }

    #[test]
    fn order_does_not_matter_and_retracted_rows_do_not_count() {
        let hash = |batches: &[Batch]| {
            let mut writer = HashWriter::default();
            batches.iter().for_each(|batch| writer.add(batch).expect("hashes"));
            (writer.inserts, writer.retracts, writer.value)
        };
        let (_, _, plain) = hash(&[rows(vec![0, 0], vec![1, 2])]);
        assert_eq!(hash(&[rows(vec![0], vec![2]), rows(vec![0], vec![1])]), (2, 0, plain));
        assert_eq!(hash(&[rows(vec![0, 0, 1, 2, 0, 3], vec![1, 9, 9, 2, 7, 7])]), (4, 2, plain));
    }
}
