//! How a sink takes a batch if it judges rows by what it has read of its table. A migration may have made
//! room for a value since, so it looks again before the first row of a batch becomes a bad record.

use async_trait::async_trait;
use weir_connector_api::{BadRecord, JsonRows, Result};
use weir_core::{Batch, ChangeKind};

use crate::change_buffer::Refusal;

/// A writer that collects rows in a buffer.
#[async_trait]
pub trait Collector: Send {
    /// Error code of a row that its table cannot hold.
    const BAD_RECORD: &'static str;

    /// Settles rows until the intake has none, or the buffer is full.
    fn collect(&mut self, intake: &mut Intake<'_>) -> Result<()>;

    /// Reads again what the table can hold.
    async fn look_again(&mut self) -> Result<()>;

    /// Called when the buffer is full or the batch ends.
    async fn hand_on_if_due(&mut self) -> Result<()>;
}

/// Takes all rows of a batch, and returns the refused ones. `is_sure`: no migration could cure a refusal.
///
/// **Errors**: those of the collector.
pub async fn take_rows<C: Collector>(
    collector: &mut C,
    batch: &Batch,
    is_sure: bool,
) -> Result<Vec<Refusal>> {
    let view = if is_sure { View::Sure } else { View::Old };
    let kinds = batch.changes().map_or(&[][..], |kinds| &kinds.values()[..]);
    let mut intake = Intake { batch, kinds, code: C::BAD_RECORD, row: 0, view, bad: Vec::new() };
    while intake.row < batch.num_rows() {
        collector.collect(&mut intake)?;
        if intake.view == View::Doubted {
            collector.look_again().await?;
            intake.view = View::Sure;
        } else {
            collector.hand_on_if_due().await?;
        }
    }
    Ok(intake.bad)
}

/// What the collector knows of its table.
#[derive(PartialEq, Debug)]
enum View {
    Old,
    Doubted,
    Sure,
}

/// A batch that is being taken.
#[derive(Debug)]
pub struct Intake<'a> {
    /// All of it.
    pub batch: &'a Batch,
    kinds: &'a [i8],
    code: &'static str,
    row: usize,
    view: View,
    bad: Vec<Refusal>,
}

impl Intake<'_> {
    /// The row to settle, unless the batch ends or the collector has to look again.
    #[inline]
    pub fn current(&self) -> Option<(usize, ChangeKind)> {
        (self.row < self.batch.num_rows() && self.view != View::Doubted).then(|| (self.row, self.kind()))
    }

    #[inline]
    fn kind(&self) -> ChangeKind {
        self.kinds.get(self.row).and_then(|kind| ChangeKind::from_i8(*kind)).unwrap_or(ChangeKind::Insert)
    }

    /// Hears whether the buffer has `taken` the current row, or why not.
    pub fn settle_row(&mut self, taken: Result<(), String>) -> Result<()> {
        match taken {
            Ok(()) => {}
            Err(_) if self.view != View::Sure => {
                self.view = View::Doubted;
                return Ok(());
            }
            Err(reason) => {
                let (one, mut json) = (self.batch.records.slice(self.row, 1), Vec::new());
                JsonRows::new(one.schema_ref()).write(&one, &mut json)?;
                let (shown, record) = (json.trim_ascii_end(), self.batch.source_record(self.row));
                let record = BadRecord::of_row((self.code, reason), Some(shown), record);
                self.bad.push(Refusal { row: self.row, record });
            }
        }
        self.row += 1;
        Ok(())
    }
}
