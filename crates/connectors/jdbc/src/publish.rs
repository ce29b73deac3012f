//! Publishes the output of one sink slot and cut as one transaction: lock the slot's row, check its token,
//! write what its marker does not cover, move the marker, commit. The lock waits for a transaction in doubt,
//! so after any failure, a lost answer to the commit too, it is right to do the same again.

use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use weir_connector_api::promotion::{RETIRED, retired};
use weir_connector_api::{
    CommitContext, Committable, CommittedCut, OperatorError, OutputPiece, Result, SinkCommitter,
};
use weir_connector_spec::time_zone::TimeZone;
use weir_core::{CheckpointId, Incarnation, SubtaskIndex};

use crate::apply::{Applier, Patience, Try};
use crate::dialect::{CONSTRAINT, Cause};
use crate::history::described_id;
use crate::link::{Link, Retries, in_time};
use crate::marker::{COMMITS, Marker};
use crate::own_table::REJECTS;
use crate::piece::{Changes, has_offsets, read_description};
use crate::sink::SinkSettings;
use crate::table::{Table, Target};

/// How much memory a piece takes while it is sent, as a multiple of its size: its values are listed, and the
/// client copies them. The next piece is read meanwhile.
const SENDING_FACTOR: usize = 7;
/// Further slots log in for each checkpoint, so that a wide sink does not use up the server's connections.
const CONNECTED_SLOTS_MAX: u32 = 8;

/// The committer of a slot.
pub struct Publisher {
    pub settings: SinkSettings,
    pub context: CommitContext,
    pub slot: SubtaskIndex,
    /// Its connection between transactions: a login costs more than a small one. Tables are described anew.
    pub idle: Mutex<Option<Link>>,
}

/// The committer of a sink that writes at once. It only gets output from the time when the sink did not.
pub struct NothingToPublish;

/// An open transaction.
struct Transaction {
    link: Link,
    table: Table,
    commits: Target,
    rejects: Option<Target>,
    kind: Try,
}

#[async_trait]
impl SinkCommitter for NothingToPublish {
    async fn publish(&mut self, _: &CommittedCut, committables: Vec<Committable>) -> Result<()> {
        if committables.is_empty() {
            return Ok(());
        }
        let message = "the savepoint has rows that are to be published exactly once: start the job with that \
                       delivery, and change it after a later savepoint";
        Err(OperatorError::user("sink-state", message))
    }
}

#[async_trait]
impl SinkCommitter for Publisher {
    fn kept_context(&mut self) -> Option<&mut CommitContext> {
        (self.slot.0 < CONNECTED_SLOTS_MAX).then_some(&mut self.context)
    }

    async fn fence(&mut self) -> Result<()> {
        self.transact(None, &mut false).await
    }

    async fn publish(&mut self, cut: &CommittedCut, committables: Vec<Committable>) -> Result<()> {
        let mut may_have_committed = false;
        let outcome = self.transact(Some((cut, &committables)), &mut may_have_committed).await;
        if outcome.is_err() && !may_have_committed {
            self.context.note_withheld();
        }
        outcome
    }
}

impl Publisher {
    /// Shuts all attempts out of the slot for good. Returns its last marker.
    pub async fn retire(&self) -> Result<Marker> {
        let mut open = self.begin(Try::Whole).await?;
        let (slot, marker) = self.lock(&mut open, self.context.incarnation).await?;
        Marker { newest: RETIRED, ..marker }.store(&mut open.link, &open.commits, &slot).await?;
        open.link.commit().await?;
        Ok(marker)
    }

    /// The key of the slot's marker in an incarnation of the job.
    pub fn row(&self, incarnation: Incarnation, table: &Table) -> String {
        format!("{incarnation}/{}/{}/{}", self.slot.0, self.context.sink, table.name.name)
    }

    async fn transact(
        &self,
        output: Option<(&CommittedCut, &[Committable])>,
        may_have_committed: &mut bool,
    ) -> Result<()> {
        let (mut retries, mut patience) = (Retries::new(self.settings.retries), Patience::default());
        let clock = self.context.clock.as_ref();
        loop {
            match self.try_once(output, patience.next, may_have_committed).await {
                Ok(()) if patience.is_done() => return Ok(()),
                Ok(()) => {}
                Err(error) => match patience.awaits(&error).zip(output) {
                    Some((cause, (cut, _))) => {
                        let is_other_busy = self.is_relative_busy(cause, cut).await?;
                        patience.wait(&self.settings, is_other_busy, clock).await;
                    }
                    None => retries.after(error, clock).await?,
                },
            }
        }
    }

    /// Whether the job has yet to publish a cut to a table at the other end of a foreign key.
    async fn is_relative_busy(&self, cause: Cause, cut: &CommittedCut) -> Result<bool> {
        let Transaction { mut link, table, commits, .. } = self.begin(Try::Whole).await?;
        let mut tables = in_time(link.session.relatives(&table, cause == Cause::NoParent)).await?;
        tables.retain(|name| *name != table.name.name);
        let markers = Marker::of_tables(&mut link, &commits, self.context.incarnation, &tables).await?;
        link.commit().await?;
        *self.idle.lock() = Some(link);
        Ok(markers.iter().any(|marker| !self.covers(marker, cut)))
    }

    async fn try_once(
        &self,
        output: Option<(&CommittedCut, &[Committable])>,
        kind: Try,
        may_have_committed: &mut bool,
    ) -> Result<()> {
        let context = &self.context;
        context.control.advance()?;
        let mut open = self.begin(kind).await?;
        let (slot, mut marker) = self.lock(&mut open, context.incarnation).await?;
        if marker.newest == RETIRED {
            return Err(retired(&format!("the table {}", open.table.quoted)));
        }
        self.check(&marker, &open.commits)?;
        marker.newest = context.token;
        if let Some((cut, committables)) = output {
            context.check_order(cut, marker.cut.as_ref())?;
            if !self.covers(&marker, cut) {
                let mut left = context.unpublished(cut, marker.cut.as_ref(), committables.to_vec());
                if cut.incarnation != context.incarnation {
                    left = self.take_from_old(&mut open, cut, left).await?;
                }
                self.write(&mut open, &left).await?;
                if kind != Try::Upserts {
                    marker.cut = Some(*cut);
                }
            }
        }
        marker.store(&mut open.link, &open.commits, &slot).await?;
        context.control.advance()?;
        let committed = open.link.commit().await;
        // A deferred constraint refuses the commit itself. After any other error its outcome is not known.
        *may_have_committed |= !committed.as_ref().is_err_and(|error| error.code == CONSTRAINT);
        committed?;
        *self.idle.lock() = Some(open.link);
        Ok(())
    }

    /// The connection that was kept if it still answers, or a new one.
    async fn connect(&self) -> Result<Link> {
        let address = &self.settings.address;
        let idle = self.idle.lock().take();
        if let Some(mut link) = idle {
            // The server may have closed it, which must not count as a try.
            let answer = tokio::time::timeout(address.server.connect_timeout, link.run("SELECT 1")).await;
            if matches!(answer, Ok(Ok(()))) {
                return Ok(link);
            }
        }
        Link::open(address).await
    }

    async fn begin(&self, kind: Try) -> Result<Transaction> {
        let mut link = self.connect().await?;
        let table = link.table(&self.settings.address).await?;
        let commits = COMMITS.beside(&mut link, &table).await?;
        let rejects =
            if self.settings.rejects { Some(REJECTS.beside(&mut link, &table).await?) } else { None };
        link.begin().await?;
        Ok(Transaction { link, table, commits, rejects, kind })
    }

    /// Markers belong to a table. Another one gets everything that a savepoint has.
    async fn lock(&self, open: &mut Transaction, incarnation: Incarnation) -> Result<(String, Marker)> {
        let slot = self.row(incarnation, &open.table);
        let timeout = self.settings.address.server.connect_timeout;
        in_time(open.link.session.end_stalled(&open.commits.table, &slot, timeout)).await?;
        let marker = Marker::lock(&mut open.link, &open.commits, &slot).await?;
        Ok((slot, marker))
    }

    fn check(&self, marker: &Marker, commits: &Target) -> Result<()> {
        if marker.newest > self.context.token {
            return Err(OperatorError::external(
                "sink-fenced",
                "a newer attempt of the job writes the table",
            ));
        }
        let (found, published) =
            (marker.cut.map_or(CheckpointId(0), |cut| cut.checkpoint), self.context.published);
        if found < published {
            let message = format!(
                "checkpoint {published} was published, and {} knows only of {found}: its row was deleted, or \
                 the database has lost commits. Nobody can say what is missing",
                commits.table.quoted
            );
            return Err(OperatorError::external("sink-marker-lost", message).permanent());
        }
        Ok(())
    }

    /// Whether a cut is published. That of a savepoint comes before all others.
    fn covers(&self, marker: &Marker, cut: &CommittedCut) -> bool {
        marker.cut.is_some_and(|last| match last.incarnation == cut.incarnation {
            true => last.checkpoint >= cut.checkpoint,
            false => last.incarnation == self.context.incarnation,
        })
    }

    /// The job whose savepoint this one has started from may still be at work, and publish the same output.
    /// So its slot is locked too, and its marker is moved. Returns what it has not published.
    async fn take_from_old(
        &self,
        open: &mut Transaction,
        cut: &CommittedCut,
        committables: Vec<Committable>,
    ) -> Result<Vec<Committable>> {
        let (slot, old) = self.lock(open, cut.incarnation).await?;
        let is_behind = old
            .cut
            .is_none_or(|last| last.incarnation != cut.incarnation || last.checkpoint < cut.checkpoint);
        if is_behind && open.kind != Try::Upserts {
            Marker { cut: Some(*cut), ..old }.store(&mut open.link, &open.commits, &slot).await?;
        }
        Ok(self.context.unpublished(cut, old.cut.as_ref(), committables))
    }

    async fn write(&self, open: &mut Transaction, committables: &[Committable]) -> Result<()> {
        let mut memory = self.context.memory.buffer();
        for committable in committables {
            let (columns, key) = read_description(&committable.description)?;
            let known = described_id(&committable.description, &self.settings.address, &open.table);
            self.settings.history().check(&open.table, known)?;
            let target = open.table.target(&columns, &key)?;
            if let Some(zone) = self.settings.address.zone() {
                let zone = if has_offsets(&committable.description) { zone } else { TimeZone::UTC };
                open.link.set_zone(zone, self.context.clock.as_ref()).await?;
            }
            let mut applier = Applier::new(&target, open.rejects.as_ref(), &self.context.control, open.kind);
            let mut pieces = committable.pieces.iter();
            let mut next = read(pieces.next()).await?;
            while let Some(piece) = next {
                memory.set(piece.lines.len() * SENDING_FACTOR);
                let applying = applier.apply(&mut open.link, piece);
                // The database need not wait for the store of checkpoints.
                ((), next) = futures::try_join!(applying, read(pieces.next()))?;
            }
            applier.finish(&mut open.link).await?;
        }
        Ok(())
    }
}

async fn read(stored: Option<&Arc<dyn OutputPiece>>) -> Result<Option<Changes>> {
    let Some(stored) = stored else { return Ok(None) };
    Changes::read(&stored.read().await?).map(Some)
}
