//! Writes changes within a transaction, in an order that the constraints of their table allow.
//!
//! Only the database knows which rows break a constraint, and it names none of a statement. So refused
//! changes are halved until single rows are left, which also brings a log back into its order. A row that
//! another one may be in the way of is held, and tried again at the end. What is still refused goes to
//! `weir_rejects`, or stops the job.

use std::collections::BTreeMap;
use std::time::Duration;

use weir_connector_api::{CommitControl, OperatorError, Result};
use weir_core::Clock;

use crate::dialect::{CONSTRAINT, Cause, list};
use crate::link::Link;
use crate::piece::{Action, Changes, Piece};
use crate::sink::SinkSettings;
use crate::table::Target;

/// With so many held rows, or bytes of them, they are tried again at once.
const HELD_ROWS_MAX: usize = 10_000;
const HELD_BYTES_MAX: usize = 16 << 20;
/// How often held rows are tried while some of them succeed.
const ROUNDS_MAX: usize = 100;
/// The wait for a sink that is known to be at work, as a multiple of `timeout`.
const BUSY_SINK_FACTOR: u32 = 10;

/// What a transaction does about foreign keys to and from the tables of other sinks.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub enum Try {
    /// It fails at the first row that breaks one.
    #[default]
    Whole,
    /// It only upserts, and is followed by a whole one. The sink of the children may need new parents before
    /// it can commit the deletes that old parents wait for.
    Upserts,
    /// It waits for nobody.
    Last,
}

/// Chooses the tries of changes that a foreign key holds up.
#[derive(Default)]
pub struct Patience {
    pub next: Try,
    since: Option<Duration>,
    failed: u32,
    has_upserted: bool,
}

impl Patience {
    /// Whether all is written, after a try that has succeeded.
    pub fn is_done(&mut self) -> bool {
        self.has_upserted = true;
        std::mem::take(&mut self.next) != Try::Upserts
    }

    /// The cause of an error that another sink may remove.
    pub fn awaits(&self, error: &OperatorError) -> Option<Cause> {
        Cause::of(error).filter(|cause| cause.is_foreign_key() && self.next != Try::Last)
    }

    /// Waits for the next try. With rejects, broken keys are expected, and must not delay each checkpoint.
    pub async fn wait(&mut self, settings: &SinkSettings, is_other_busy: bool, clock: &dyn Clock) {
        let factor = if is_other_busy { BUSY_SINK_FACTOR } else { u32::from(!settings.rejects) };
        let now = clock.monotonic();
        if now >= *self.since.get_or_insert(now) + settings.address.server.connect_timeout * factor {
            self.next = Try::Last;
            return;
        }
        self.failed += 1;
        clock.sleep(Duration::from_millis(15 << self.failed.min(7))).await;
        let is_stuck = self.failed.is_multiple_of(3) && !self.has_upserted && !settings.key.is_empty();
        self.next = if is_stuck { Try::Upserts } else { Try::Whole };
    }
}

/// Writes the changes of one table.
pub struct Applier<'a> {
    target: &'a Target,
    rejects: Option<&'a Target>,
    control: &'a CommitControl,
    kind: Try,
    /// By key, each with its place in the order.
    held: BTreeMap<Vec<u8>, (usize, Piece)>,
    held_bytes: usize,
}

impl<'a> Applier<'a> {
    /// Without a table of rejects, a row that the database refuses is an error.
    pub fn new(
        target: &'a Target,
        rejects: Option<&'a Target>,
        control: &'a CommitControl,
        kind: Try,
    ) -> Self {
        Applier { target, rejects, control, kind, held: BTreeMap::new(), held_bytes: 0 }
    }

    /// Writes changes, but for those that must wait for [`finish`](Applier::finish).
    pub async fn apply(&mut self, link: &mut Link, changes: Changes) -> Result<()> {
        let (mut parts, key) = (vec![changes], self.target.key.as_slice());
        while let Some(part) = parts.pop() {
            let mut pieces = part.folded(key)?;
            pieces.retain(|piece| self.kind != Try::Upserts || piece.action == Action::Upsert);
            let refusal = self.attempt(link, &pieces).await?;
            if let Some([first, second]) = refusal.as_ref().and_then(|_| part.halves()) {
                parts.extend([second, first]);
                continue;
            }
            if !self.held.is_empty() {
                for replaced in pieces.iter().flat_map(|piece| piece.keys(key)) {
                    self.held.remove(&replaced);
                }
            }
            match refusal.zip(pieces.pop()) {
                Some((error, row)) if self.may_hold(&error) => self.hold(link, &row).await?,
                Some((error, row)) => self.give_up(link, &row, error).await?,
                None => {}
            }
        }
        Ok(())
    }

    /// Writes the rows that are held.
    pub async fn finish(&mut self, link: &mut Link) -> Result<()> {
        let mut rows: Vec<_> = std::mem::take(&mut self.held).into_values().collect();
        rows.sort_by_key(|(place, _)| *place);
        self.held_bytes = 0;
        let (mut rounds, mut is_stuck) = (0, false);
        while !rows.is_empty() {
            let count = rows.len();
            // Each round runs against the one before, so a chain in either direction takes two at most.
            for (place, row) in std::mem::take(&mut rows).into_iter().rev() {
                match self.attempt(link, std::slice::from_ref(&row)).await? {
                    Some(error) if is_stuck => self.give_up(link, &row, error).await?,
                    Some(_) => rows.push((place, row)),
                    None => {}
                }
            }
            rounds += 1;
            is_stuck = rows.len() == count || rounds == ROUNDS_MAX;
        }
        Ok(())
    }

    /// Writes all of the pieces, or returns a refusal after which the transaction goes on.
    async fn attempt(&self, link: &mut Link, pieces: &[Piece]) -> Result<Option<OperatorError>> {
        self.control.advance()?;
        let may_go_on = self.rejects.is_some() || self.kind == Try::Last || self.target.ties_rows();
        if may_go_on {
            link.run("SAVEPOINT weir").await?;
        }
        for piece in pieces {
            let Err(error) = link.write(self.target, piece).await else { continue };
            if !(may_go_on && (self.may_hold(&error) || self.may_reject(&error))) {
                return Err(with_cure(error));
            }
            link.run("ROLLBACK TO SAVEPOINT weir").await?;
            link.run("RELEASE SAVEPOINT weir").await?;
            return Ok(Some(error));
        }
        if may_go_on {
            link.run("RELEASE SAVEPOINT weir").await?;
        }
        Ok(None)
    }

    /// Whether a later change may make room for the row, or replace it.
    fn may_hold(&self, error: &OperatorError) -> bool {
        let is_alone = self.kind == Try::Last || self.target.table.refers_to_itself;
        let may_pass = |cause: Cause| cause == Cause::Taken || (cause.is_foreign_key() && is_alone);
        !self.target.key.is_empty() && Cause::of(error).is_some_and(may_pass)
    }

    fn may_reject(&self, error: &OperatorError) -> bool {
        let is_awaited = self.kind != Try::Last && Cause::of(error).is_some_and(Cause::is_foreign_key);
        self.rejects.is_some() && error.code == CONSTRAINT && !is_awaited
    }

    async fn hold(&mut self, link: &mut Link, row: &Piece) -> Result<()> {
        // A slice would keep its whole piece in memory.
        let copy = Piece { lines: row.lines.to_vec().into(), ..*row };
        self.held.insert(row.keys(&self.target.key).concat(), (self.held_bytes, copy));
        self.held_bytes += row.lines.len();
        if self.held.len() >= HELD_ROWS_MAX || self.held_bytes >= HELD_BYTES_MAX {
            self.finish(link).await?;
        }
        Ok(())
    }

    async fn give_up(&self, link: &mut Link, row: &Piece, error: OperatorError) -> Result<()> {
        match self.rejects.filter(|_| self.may_reject(&error)) {
            _ if self.kind == Try::Upserts => Ok(()),
            Some(rejects) => link.write(rejects, &rejected(self.target, row, &error)).await,
            None => Err(with_cure(error)),
        }
    }
}

fn rejected(target: &Target, row: &Piece, error: &OperatorError) -> Piece {
    let (action, columns) = match row.action {
        Action::Insert => ("insert", target.columns.iter().collect()),
        Action::Upsert => ("upsert", target.columns.iter().collect()),
        Action::Delete => ("delete", target.key_columns()),
    };
    let (names, line) =
        (list(columns, "\t", |column| column.name.clone()), String::from_utf8_lossy(&row.lines));
    Piece::of_row(
        Action::Insert,
        &[&target.table.name.name, action, &names, line.trim_end_matches('\n'), &error.message],
    )
}

fn with_cure(mut error: OperatorError) -> OperatorError {
    if error.code == CONSTRAINT {
        error.message += ". Change the table, or set such rows aside with 'sink.rejects' (in YAML 'rejects')";
    }
    error
}
