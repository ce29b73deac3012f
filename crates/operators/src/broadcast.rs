//! Versions that reach a running job: those of `rules` and of `geofence`. It does not know what they mean.
//!
//! A check with one subtask gives a verdict on each record. Accepted versions come to every subtask, and wait
//! there for the next barrier. So the output of one checkpoint is made with one set of them. Before the first
//! barrier of a job they do not wait: its events are not held back for every kind of source, and should not
//! go without them for a whole interval.
//!
//! The barrier of an aborted checkpoint may have passed some subtasks. So the others switch for it too.
//!
//! Each subtask writes all versions to a shared table, and is restored with those of all subtasks.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{RecordBatch, StringArray};
use arrow_schema::DataType;
use weir_core::Batch;
use weir_graph::rules::{Addition, Book, RULE_INPUT, Version, verdict_schema};
use weir_operator_api::{BadRecord, OperatorContext, OperatorError, Output, Result};
use weir_state::StateTable;
use weir_state::layout::{Column, Layout, RestoredTables};

/// The verdict by which a check says that no record follows. No record is blank.
const END: &str = "";

/// A book as state.
pub(crate) struct KeptBook<V> {
    book: Book<V>,
    /// The versions of the settings. They are no state.
    initial: Book<V>,
    /// The table of the last checkpoint, until the book changes.
    table: Option<StateTable>,
    text_bytes: usize,
}

/// The book of a subtask, and when accepted versions get into it.
pub(crate) struct Switch<V> {
    pub(crate) kept: KeptBook<V>,
    /// Versions that were accepted and are not in the book yet.
    arrived: Vec<V>,
    arrived_bytes: usize,
    /// The check has said that no record follows.
    pub(crate) has_ended: bool,
    waits_for_barriers: bool,
    switches_at_barrier: bool,
    has_input: bool,
    /// It reports what all subtasks know.
    is_first_subtask: bool,
}

/// A dead letter about a version.
pub(crate) fn letter(code: &'static str, message: String, text: &str) -> BadRecord {
    let original = Some(BadRecord::original_text(text.as_bytes()));
    BadRecord { code, message, source: None, position: None, original, refused: None }
}

/// Emits a verdict on each record in a column. `judge` gives the version as subtasks get it, `None` if it
/// changes nothing, or why it is refused.
pub(crate) fn emit_verdicts(
    (batch, column): (&Batch, usize),
    mut judge: impl FnMut(&str) -> Result<Option<String>, String>,
    out: &mut dyn Output,
) -> Result<()> {
    let (mut texts, mut refusals): (Vec<String>, Vec<Option<String>>) = Default::default();
    let offered = batch.records.column(column).as_string::<i32>();
    // Blank lines are no records.
    for text in offered.iter().flatten().filter(|text| !text.trim().is_empty()) {
        let Some(verdict) = judge(text).transpose() else { continue };
        refusals.push(verdict.as_ref().err().cloned());
        texts.push(verdict.unwrap_or_else(|_| text.to_owned()));
    }
    if !texts.is_empty() {
        out.emit(batch.with_records(verdicts(texts, refusals)?));
    }
    Ok(())
}

/// Tells all subtasks that no record follows.
pub(crate) fn emit_end(origin_us: i64, out: &mut dyn Output) -> Result<()> {
    out.emit(Batch::new(verdicts(vec![END.to_owned()], vec![None])?, origin_us));
    Ok(())
}

fn verdicts(texts: Vec<String>, refusals: Vec<Option<String>>) -> Result<RecordBatch> {
    let (texts, refusals) = (StringArray::from(texts), StringArray::from(refusals));
    Ok(RecordBatch::try_new(verdict_schema(), vec![Arc::new(texts), Arc::new(refusals)])?)
}

impl<V: Version> KeptBook<V> {
    pub(crate) fn new(initial: Book<V>) -> Self {
        let text_bytes = initial.versions().map(V::text_bytes).sum();
        KeptBook { book: initial.clone(), initial, table: None, text_bytes }
    }

    fn layout() -> Layout {
        Layout::shared(V::PLURAL, vec![Column::new(V::NOUN, DataType::Utf8)])
    }

    pub(crate) fn book(&self) -> &Book<V> {
        &self.book
    }

    /// The sum of [`Version::text_bytes`] over the book.
    pub(crate) fn text_bytes(&self) -> usize {
        self.text_bytes
    }

    /// About how much memory it holds. Most versions are there twice: also in the table, or as initial ones.
    pub(crate) fn size_bytes(&self) -> usize {
        2 * self.text_bytes + 4 * size_of::<V>() * self.book.id_count()
    }

    /// As [`Book::add`].
    pub(crate) fn add(&mut self, version: V) -> Result<Addition, String> {
        let id = version.id().to_owned();
        let bytes = |book: &Book<V>| book.versions_of(&id).iter().map(V::text_bytes).sum::<usize>();
        let before = bytes(&self.book);
        let addition = self.book.add(version)?;
        self.text_bytes = self.text_bytes - before + bytes(&self.book);
        self.table = None;
        Ok(addition)
    }

    /// The table with the versions that came by the second input.
    pub(crate) fn table(&mut self) -> Result<StateTable> {
        if let Some(table) = &self.table {
            return Ok(table.clone());
        }
        let own = self.book.versions().filter(|of| !self.initial.versions_of(of.id()).contains(of));
        let texts = StringArray::from(own.map(V::to_json).collect::<Vec<_>>());
        Ok(self.table.insert(Self::layout().shared_table(vec![Arc::new(texts)])?).clone())
    }

    /// Adds the versions of a checkpoint. Whether it has any.
    pub(crate) fn restore(&mut self, tables: &mut RestoredTables) -> Result<bool> {
        let rows = tables.take(&Self::layout())?;
        let texts = rows.iter().flat_map(|rows| rows.columns[0].as_string::<i32>().iter().flatten());
        for text in texts.collect::<BTreeSet<&str>>() {
            let incompatible = |reason| {
                OperatorError::user(
                    "state-incompatible",
                    format!("a {} of the checkpoint: {reason}", V::NOUN),
                )
            };
            V::parse(text).and_then(|version| self.add(version)).map_err(incompatible)?;
        }
        Ok(!rows.is_empty())
    }
}

/// Its methods return whether the book may have changed.
impl<V: Version> Switch<V> {
    pub(crate) fn new(initial: Book<V>, switches_at_barrier: bool, context: &OperatorContext) -> Self {
        Switch {
            kept: KeptBook::new(initial),
            arrived: Vec::new(),
            arrived_bytes: 0,
            has_ended: false,
            waits_for_barriers: false,
            switches_at_barrier,
            has_input: context.inputs.len() > RULE_INPUT,
            is_first_subtask: context.subtask.0 == 0,
        }
    }

    /// Takes the verdicts of the check.
    pub(crate) fn take_verdicts(&mut self, verdicts: &RecordBatch, out: &mut dyn Output) -> Result<bool> {
        let [texts, refusals] = [0, 1].map(|column| verdicts.column(column).as_string::<i32>());
        for (text, refusal) in texts.iter().flatten().zip(refusals) {
            match refusal {
                Some(reason) if self.is_first_subtask => {
                    out.bad(vec![letter(V::REFUSED, reason.to_owned(), text)])
                }
                Some(_) => {}
                None if text == END => self.has_ended = true,
                None => {
                    self.arrived.push(V::parse(text).map_err(OperatorError::internal)?);
                    self.arrived_bytes += size_of::<V>() + text.len();
                }
            }
        }
        if self.waits_for_barriers { Ok(false) } else { self.admit() }
    }

    /// Puts the versions that have arrived into the book.
    pub(crate) fn admit(&mut self) -> Result<bool> {
        let has_changed = std::mem::take(&mut self.arrived_bytes) > 0;
        for version in std::mem::take(&mut self.arrived) {
            self.kept.add(version).map_err(OperatorError::internal)?;
        }
        Ok(has_changed)
    }

    /// A barrier has come, whether or not it passes.
    pub(crate) fn at_barrier(&mut self) -> Result<bool> {
        self.waits_for_barriers = self.switches_at_barrier;
        self.admit()
    }

    pub(crate) fn restore(&mut self, tables: &mut RestoredTables) -> Result<bool> {
        self.waits_for_barriers = self.switches_at_barrier;
        if self.has_input {
            return self.kept.restore(tables);
        }
        // Nothing could change those versions any more. The state of the check was given up with them.
        tables.ignore(&KeptBook::<V>::layout());
        Ok(false)
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.kept.size_bytes() + self.arrived_bytes
    }
}
