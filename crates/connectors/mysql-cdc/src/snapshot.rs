//! Reads tables in the order of their keys, in segments. Each is one [`View`].

use std::time::Duration;

use weir_connector_api::Result;
use weir_core::ChangeKind;
use weir_core::metric::{IS_SNAPSHOTTING, SNAPSHOT_ROWS_ESTIMATED, SNAPSHOT_ROWS_READ};
use weir_postgres::checksum::Checksum;

use crate::column::{Column, Shape};
use crate::gtid::{GtidSet, Naming};
use crate::inspect::{Table, epoch, estimate_rows};
use crate::locate::{Need, locate};
use crate::output::{Origin, Output};
use crate::position::{Key, Position, Row, Segment};
use crate::session::Session;
use crate::settings::SourceSettings;
use crate::shared::Shared;
use crate::view::{Rows, View};

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Reads the rest of all snapshots.
pub async fn read(
    settings: &SourceSettings,
    shared: &Shared,
    naming: Naming,
    output: &mut Output,
) -> Result<()> {
    let mut estimated_rows = 0;
    for position in output.positions.iter_mut().filter(|position| position.is_in_snapshot) {
        let mut session = shared.session(settings).await?;
        let name = session.name_of(position);
        position.estimated_rows = estimate_rows(&mut session, &name).await?;
        estimated_rows += position.estimated_rows;
    }
    if output.positions.iter().any(|position| position.is_in_snapshot) {
        output.gauges.set(IS_SNAPSHOTTING, &[], 1.0);
        output.gauges.set(SNAPSHOT_ROWS_ESTIMATED, &[], estimated_rows as f64);
    }
    let began = output.clock.monotonic();
    while let Some(index) = output.positions.iter().position(|position| position.is_in_snapshot) {
        let _turn = shared.turn().await?;
        let elapsed = output.clock.monotonic() - began;
        let position = &mut output.positions[index];
        let is_read = match open_segment(settings, naming, position, elapsed).await? {
            Some((view, segment)) => read_segment(view, segment, shared, index, output).await?,
            None => false,
        };
        if !is_read {
            let table = &output.positions[index].table;
            tracing::warn!("the snapshot of {table} waits for a moment without a migration or a bulk write");
            output.clock.sleep(RETRY_PAUSE).await;
        }
    }
    output.gauges.set(IS_SNAPSHOTTING, &[], 0.0);
    Ok(())
}

async fn open_segment<'a>(
    settings: &'a SourceSettings,
    naming: Naming,
    position: &mut Position,
    elapsed: Duration,
) -> Result<Option<(View<'a>, Segment)>> {
    let mut session = Session::open(settings).await?;
    session.check_history(position).await?;
    let mut gtids = GtidSet::default();
    if settings.follows_log() {
        let kept: u64 = session.ask_one("SELECT @@binlog_expire_logs_seconds").await?.parse().unwrap_or(0);
        if kept > 0 && elapsed.as_secs() > kept / 2 {
            let table = &position.table;
            tracing::warn!("the snapshot of {table} may outlast the log: raise binlog_expire_logs_seconds");
        }
        gtids = session.executed(naming).await?;
    }
    if position.is_before_snapshot() {
        position.file = session.file_of(&gtids).await?;
    }
    let done = position.done.clone();
    let table = locate(&mut session, position, &done, Need::Names).await?;
    table.check_position(position, settings)?;
    let last_key = position.segments.last().and_then(|segment| segment.last_key.clone());
    let view = View::open(session, table, &gtids, last_key.clone()).await?;
    Ok(view.map(|view| (view, Segment { gtids, last_key })))
}

/// Returns whether it has come further. A migration ends the segment.
async fn read_segment(
    mut view: View<'_>,
    segment: Segment,
    shared: &Shared,
    index: usize,
    output: &mut Output,
) -> Result<bool> {
    let settings = view.session.settings;
    let began = output.clock.monotonic();
    let shapes = view.table.columns.iter().map(|column| column.shape).collect();
    let mut rows = SegmentRows { settings, output, shapes, columns: view.table.columns.clone(), index };
    let mut unbegun = Some(segment);
    while let Some(page) = view.fetch().await? {
        // A copy that is swapped in between two pages would show the rows that it had as the view began.
        if epoch(&mut *shared.session(settings).await?, &view.table.name).await? != view.table.epoch {
            break;
        }
        if let Some(segment) = unbegun.take() {
            rows.begin(segment, &view.table);
        }
        if !view.give(page, &mut rows).await? {
            let position = &mut rows.output.positions[index];
            position.segments.last_mut().into_iter().for_each(|segment| segment.last_key = None);
            position.is_in_snapshot = false;
            position.drop_passed_segments();
            break;
        }
        if rows.output.clock.monotonic() - began >= settings.segment_duration {
            break;
        }
    }
    drop(view);
    rows.flush().await?;
    Ok(unbegun.is_none())
}

struct SegmentRows<'a> {
    settings: &'a SourceSettings,
    output: &'a mut Output,
    shapes: Vec<Shape>,
    columns: Vec<Column>,
    /// That of the table's position.
    index: usize,
}

impl SegmentRows<'_> {
    fn begin(&mut self, segment: Segment, table: &Table) {
        let settings = self.settings;
        let position = &mut self.output.positions[self.index];
        if position.is_before_snapshot() {
            position.done = segment.gtids.clone();
            position.order = table.order();
            position.epoch.clone_from(&table.epoch);
            position.definition = Some(table.definition.clone());
            position.renamed = table.renamed(settings);
            position.shapes = settings.field_names().into_iter().zip(self.shapes.iter().copied()).collect();
            position.checksum = settings.verifies().then(|| Checksum::empty(&settings.fields));
            position.summed_key = table.key_names();
            position.verified_us = self.output.clock.wall_unix_us();
        }
        position.segments.push(segment);
    }

    async fn flush(&mut self) -> Result<()> {
        self.output.gauges.set(SNAPSHOT_ROWS_READ, &[], self.output.snapshot_rows as f64);
        self.output.flush().await
    }
}

impl Rows for SegmentRows<'_> {
    fn push(&mut self, row: Row) -> Result<bool> {
        let position = &mut self.output.positions[self.index];
        if let Some(checksum) = &mut position.checksum {
            checksum.add(&row, &self.settings.fields, 1);
        }
        position.snapshot_rows += 1;
        self.output.snapshot_rows += 1;
        let origin = Origin { kind: ChangeKind::Insert, table: self.index, commit_us: 0 };
        self.output.push(origin, row, &self.shapes, &self.columns)?;
        Ok(self.output.is_full())
    }

    async fn reach(&mut self, key: &Key) -> Result<()> {
        let segment = self.output.positions[self.index].segments.last_mut();
        segment.into_iter().for_each(|segment| segment.last_key = Some(key.to_vec()));
        if self.output.is_full() { self.flush().await } else { Ok(()) }
    }
}
