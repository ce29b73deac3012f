//! Collects rows into batches, and hands them to the reader, each with the positions after it.

use std::sync::Arc;
use std::time::Duration;

use arrow_schema::DataType;
use tokio::sync::mpsc;
use weir_connector_api::{BufferShare, Gauges, OperatorError, ReaderContext, Result};
use weir_connector_jdbc::mysql_client::bytes;
use weir_core::{Batch, ChangeKind, Clock};
use weir_postgres::cdc::{ChangeRows, MetadataField, QUEUED_STEPS_MAX, RowOrigin};
use weir_postgres::values::RowDecoder;

use crate::column::{Column, Shape};
use crate::geometry;
use crate::position::{Position, Row};
use crate::session::not_ready;
use crate::settings::SourceSettings;

const STRICT_FIX: &str = "declare it as TINYINT, as a catalog does with ?tinyInt1isBit=false in its URL, or \
                          declare the table without LIKE to read it as true";

/// Rows, if there are any, and the positions after them.
pub type Step = (Option<Batch>, Vec<Position>);

/// What a row has besides its values. Its table is the index of that table's position.
pub type Origin = RowOrigin<usize>;

/// The rows that are not handed over yet.
pub struct Output {
    /// The position of each table after these rows. Its users move them as they add some.
    pub positions: Vec<Position>,
    /// Whether rows and positions are dropped, because the log will be read again.
    pub is_muted: bool,
    pub clock: Arc<dyn Clock>,
    pub gauges: Gauges,
    /// The rows of snapshots in this attempt.
    pub snapshot_rows: u64,
    /// Longest wait of a row for its batch to fill.
    pub flush_interval: Duration,
    settings: Arc<SourceSettings>,
    rows: ChangeRows<usize>,
    memory: BufferShare,
    pub steps: mpsc::Sender<Step>,
}

impl Output {
    pub fn new(
        settings: Arc<SourceSettings>,
        positions: Vec<Position>,
        context: &ReaderContext,
    ) -> Result<(Output, mpsc::Receiver<Step>)> {
        let (steps, receiver) = mpsc::channel(QUEUED_STEPS_MAX);
        let decoder = RowDecoder::for_job(&settings.fields, &settings.times, &settings.key);
        let decoder = decoder.map_err(OperatorError::internal)?;
        let clock = Arc::clone(&context.clock);
        let rows =
            ChangeRows::new(decoder, settings.schema(), settings.metadata.clone(), clock, context.batch_rows);
        let output = Output {
            positions,
            gauges: context.gauges.clone(),
            snapshot_rows: 0,
            is_muted: false,
            clock: Arc::clone(&context.clock),
            flush_interval: context.flush_interval,
            settings,
            rows,
            memory: context.memory.buffer(),
            steps,
        };
        Ok((output, receiver))
    }

    /// Adds those of these positions whose tables are new. Returns whether there are any.
    pub fn add_tables(&mut self, positions: impl Iterator<Item = Position>) -> bool {
        let known_count = self.positions.len();
        for position in positions {
            if !self.positions[..known_count].iter().any(|known| known.is_same_table(&position)) {
                self.positions.push(position);
            }
        }
        self.positions.len() > known_count
    }

    /// Adds a row. One that does not fit stops the job: without it, later changes of its key would be wrong.
    /// `shapes` are those with which it was written, and `columns` those that the table has now.
    pub fn push(&mut self, origin: Origin, mut row: Row, shapes: &[Shape], columns: &[Column]) -> Result<()> {
        if self.is_muted {
            return Ok(());
        }
        // An old row must pass, or the update that repairs its value would stop the job.
        let is_new = matches!(origin.kind, ChangeKind::Insert | ChangeKind::UpdateAfter);
        let is_strict = self.settings.has_strict_booleans && is_new;
        for (index, field) in self.settings.fields.iter().enumerate() {
            let Some(text) = row[index].take() else { continue };
            let is_geometry = shapes[index] == Shape::Bytes(0)
                && *field.data_type() == DataType::Utf8
                && geometry::is_spatial(&columns[index].type_name);
            if is_geometry && self.settings.may_have_hex_geometries {
                return Err(hex_in_state(field.name()));
            }
            let json = if is_geometry { bytes(&text).as_deref().and_then(geometry::print) } else { None };
            row[index] = json.or_else(|| shapes[index].adapt(text, field.data_type(), is_strict));
        }
        self.rows.push(origin, row.iter().map(|value| value.as_ref().map(String::as_bytes))).map_err(
            |reason| {
                let key = row[self.settings.fields.len()..].iter().flatten();
                let key = Vec::from_iter(key.map(|value| value.escape_debug().to_string())).join(", ");
                let Position { database, table, .. } = &self.positions[origin.table];
                let fix = if is_strict && reason.ends_with("BOOLEAN") {
                    STRICT_FIX
                } else {
                    "declare a type that fits"
                };
                not_ready(format!("in the row ({key}) of {database}.{table}, {reason}"), fix)
            },
        )
    }

    pub fn is_full(&self) -> bool {
        self.rows.is_full()
    }

    /// Hands over the positions, with the rows if there are any. Waits under backpressure.
    pub async fn flush(&mut self) -> Result<()> {
        if self.is_muted {
            return Ok(());
        }
        let batch = if self.rows.row_count() == 0 { None } else { Some(self.take_batch()?) };
        let step = (batch, self.positions.clone());
        self.steps.send(step).await.map_err(|_| OperatorError::internal("the reader is gone"))
    }

    fn take_batch(&mut self) -> Result<Batch> {
        let batch = self.rows.take_batch(|table, field| match field {
            MetadataField::Database => self.positions[table].database.as_str(),
            _ => self.positions[table].table.as_str(),
        })?;
        // As if the queue were full of such batches, with one more being built.
        self.memory.set((QUEUED_STEPS_MAX + 2) * batch.size_bytes());
        Ok(batch)
    }
}

/// A retraction must equal the row that was emitted.
fn hex_in_state(column: &str) -> OperatorError {
    not_ready(
        format!("the geometries of '{column}' are read as JSON, but the job may have them in hexadecimal"),
        "remove 'json_geometries' if it is set, then empty the job's outputs and start it without state \
         (`weir apply --fresh`), or run `weir apply --rebuild` if all its sinks have keys and it has no \
         jdbc scan",
    )
}

#[cfg(test)]
mod tests {
    use weir_core::Value;
    use weir_testkit::source_contract::{context, lines};

    use super::*;
    use crate::options::{STRICT_BOOLEANS, STRICT_BY_DEFAULT};

    /// Reads the flags 0, 1 and 2 as a type that is guessed or declared.
    fn read(declared: &str, is_guessed: bool, stored: Option<&str>) -> Result<Vec<String>> {
        weir_connector_kit::secret::trust_jobs();
        let settings = Value::from([
            ("hostname", "127.0.0.1".into()),
            ("username", "reader".into()),
            ("database_name", "shop".into()),
            ("table_name", "t".into()),
            ("start", "snapshot".into()),
            ("schema", Value::List(vec![format!("flag {declared}").as_str().into()])),
            (STRICT_BY_DEFAULT, is_guessed.into()),
        ]);
        let mut settings = settings.as_map().expect("a map").clone();
        settings.extend(stored.map(|word| (STRICT_BOOLEANS.to_owned(), word.into())));
        let parsed = Arc::new(weir_connector_api::checked(&settings, SourceSettings::read)?);
        let (mut output, _) =
            Output::new(parsed, vec![Position::default()], &context(&settings, Vec::new(), 1, 10))?;
        for flag in ["0", "1", "2"] {
            let origin = Origin { kind: ChangeKind::Insert, table: 0, commit_us: 0 };
            output.push(origin, vec![Some(flag.to_owned())], &[Shape::Number(0)], &[])?;
        }
        Ok(lines(&output.take_batch()?.records))
    }

    #[test]
    fn each_advice_of_a_strict_boolean_ends_in_right_rows() {
        let stop = read("BOOLEAN", true, None).expect_err("2 is no boolean");
        assert!(stop.message.contains(STRICT_FIX), "{stop}");
        assert_eq!(read("TINYINT", true, None).expect("reads"), ["0", "1", "2"]);
        assert_eq!(read("BOOLEAN", false, None).expect("reads"), ["false", "true", "true"]);
    }

    #[test]
    fn stored_job_that_has_accepted_the_guess_goes_on() {
        assert_eq!(read("BOOLEAN", true, Some("false")).expect("reads"), ["false", "true", "true"]);
    }
}
