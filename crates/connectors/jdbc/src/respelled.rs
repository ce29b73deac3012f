//! Keeps a rebuild from deleting a row that the table has under another spelling of its key, as a UUID in
//! lower case. The row would be written again, but without the rows that refer to it, and without its values
//! in columns that the sink does not write. Only the database knows which keys are equal, so it is asked.

use std::collections::BTreeSet;
use std::time::Duration;

use arrow_array::BooleanArray;
use arrow_schema::DataType;
use async_trait::async_trait;
use weir_connector_api::sink::Lull;
use weir_connector_api::{
    BadRecord, BufferShare, OperatorError, PreparedOutput, Result, SinkCut, SinkWriter,
};
use weir_core::{Batch, ChangeKind};
use xxhash_rust::xxh3::xxh3_128;

use crate::address::Address;
use crate::dialect::list;
use crate::encode::{Digits, Encoder, Style};
use crate::link::Link;
use crate::piece::{Action, Piece};
use crate::sink::SinkSettings;
use crate::table::{Holds, Target, TextLimits};

/// What the set takes for a key.
const ENTRY_BYTES: usize = 32;

/// The writer of a rebuild's corrections, as `RESPELLS_KEYS` demands it.
pub struct SparingWriter {
    writer: Box<dyn SinkWriter>,
    address: Address,
    key: Vec<String>,
    target: Target,
    link: Option<Link>,
    /// The hashes of the stored keys that wanted rows have found.
    spared: BTreeSet<u128>,
    memory: BufferShare,
}

impl SparingWriter {
    /// It passes the remaining changes on to `writer`.
    pub fn new(
        writer: Box<dyn SinkWriter>,
        settings: SinkSettings,
        mut target: Target,
        memory: BufferShare,
    ) -> SparingWriter {
        // Lookups compare these as texts, lest the database refuse one. Only rejects could survive that.
        for column in target.columns.iter_mut().filter(|_| !settings.rejects) {
            if matches!(column.holds, Holds::Other | Holds::Json { .. }) {
                column.holds = Holds::Text(TextLimits::ANY);
            }
        }
        let SinkSettings { address, key, .. } = settings;
        SparingWriter { writer, address, key, target, link: None, spared: BTreeSet::new(), memory }
    }

    /// The changes of one kind that find a row in the table, each with the hash of that row's key.
    async fn stored_keys(&mut self, batch: &Batch, kind: ChangeKind) -> Result<Vec<(usize, u128)>> {
        let (keys, asked) = self.print(batch, kind);
        if asked.is_empty() {
            return Ok(Vec::new());
        }
        let link = match &mut self.link {
            Some(link) => link,
            none => none.insert(Link::open(&self.address).await?),
        };
        let dialect = link.dialect;
        let printed =
            list(self.target.key_columns(), ", ", |column| dialect.printed(column, &DataType::Utf8));
        let mut stored = Vec::new();
        for query in dialect.find(&self.target, &printed, &keys)? {
            for mut key in link.rows(query).await? {
                let row = key.remove(0).and_then(|place| asked.get(place.parse::<usize>().ok()?));
                let row = row.ok_or_else(|| OperatorError::internal("a row is of no key"))?;
                stored.push((*row, xxh3_128(format!("{key:?}").as_bytes())));
            }
        }
        Ok(stored)
    }

    /// The keys of the changes of one kind as they are written, and their rows. One that the table cannot
    /// hold is left out.
    fn print(&self, batch: &Batch, kind: ChangeKind) -> (Piece, Vec<usize>) {
        let columns = self.target.key_columns().into_iter().zip(&self.key).filter_map(|(column, name)| {
            let style = Style { digits: Digits::Key, shift: self.address.times.of(name) };
            Some((column, batch.records.column_by_name(name)?.as_ref(), style))
        });
        let encoder = Encoder::new(columns);
        let mut lines = Vec::new();
        let rows = (0..batch.num_rows()).filter(|row| is_of_kind(batch, *row, kind));
        let asked = rows.filter(|row| encoder.line(*row, &mut lines).is_ok()).collect();
        (Piece { action: Action::Insert, lines: lines.into() }, asked)
    }
}

fn is_of_kind(batch: &Batch, row: usize, kind: ChangeKind) -> bool {
    batch.changes().is_some_and(|kinds| kinds.value(row) == kind as i8)
}

#[async_trait]
impl SinkWriter for SparingWriter {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        let wanted = self.stored_keys(&batch, ChangeKind::UpdateBefore).await?;
        self.spared.extend(wanted.into_iter().map(|(_, hash)| hash));
        self.memory.set(self.spared.len() * ENTRY_BYTES);
        let is_change = |row| !is_of_kind(&batch, row, ChangeKind::UpdateBefore);
        let mut passes = Vec::from_iter((0..batch.num_rows()).map(is_change));
        if !self.spared.is_empty() {
            for (row, hash) in self.stored_keys(&batch, ChangeKind::Delete).await? {
                passes[row] = !self.spared.contains(&hash);
            }
        }
        match batch.filter(&BooleanArray::from(passes))? {
            changes if changes.num_rows() == 0 => Ok(Vec::new()),
            changes => self.writer.write(changes).await,
        }
    }

    async fn write_held_rows(&mut self, lull: Lull) -> Result<Vec<BadRecord>> {
        self.writer.write_held_rows(lull).await
    }

    async fn flush(&mut self) -> Result<()> {
        self.writer.flush().await
    }

    fn idle_flush_interval(&self) -> Option<Duration> {
        self.writer.idle_flush_interval()
    }

    async fn prepare(&mut self, cut: SinkCut) -> Result<PreparedOutput> {
        self.writer.prepare(cut).await
    }

    async fn abort(&mut self) {
        self.writer.abort().await;
    }
}
