//! The layers of one table while a task restores it: which rows count, and which sections its next checkpoint
//! may name again. `task/native.rs` makes them, and `restore` passes each section through them.

use arrow_array::RecordBatch;
use parking_lot::Mutex;
use weir_checkpoint::SectionRef;
use weir_core::KeyGroupRange;
use weir_state::Offer;
use weir_state::native::LiveRows;

use super::restore::KeyedSection;
use super::reuse::WrittenPieces;

/// See the module. The default is for a table without layers.
#[derive(Debug, Default)]
pub struct TableLayers {
    live: LiveRows,
    /// The sections that were offered so far.
    pieces: Mutex<WrittenPieces>,
}

impl TableLayers {
    /// Nothing is read yet.
    pub fn new(live: LiveRows) -> Self {
        TableLayers { live, pieces: Mutex::default() }
    }

    /// The live ones of the rows that a section has for `range`, and the offer that goes with them.
    ///
    /// **Errors**: rows of an unknown layer.
    pub fn sift(
        &self,
        keyed: &KeyedSection,
        rows: RecordBatch,
        range: KeyGroupRange,
    ) -> weir_state::Result<(RecordBatch, Option<Offer>)> {
        let (rows, layer) = self.live.offer(rows)?;
        if let Some(layer) = &layer {
            // Also where the section has just these key groups, because its layer gets another number.
            let section = match layer.is_narrowed() {
                true => SectionRef { is_regrouped: true, ..keyed.section.regrouped(range) },
                false => keyed.section.clone(),
            };
            let piece = (keyed.operator.clone(), keyed.table.clone(), layer.number());
            self.pieces.lock().entry(piece).or_default().push(section);
        }
        Ok((rows, layer.map(Offer::Layer)))
    }

    /// After the last section: the pieces whose numbers keep their meaning in the restored table.
    pub fn taken_pieces(&self) -> WrittenPieces {
        if self.live.is_taken() { std::mem::take(&mut *self.pieces.lock()) } else { WrittenPieces::new() }
    }
}
