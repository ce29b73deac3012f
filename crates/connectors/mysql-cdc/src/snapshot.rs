//! Reads the table in the order of its key, in segments. Each is one [`View`].

use std::time::Duration;

use weir_core::ChangeKind;
use weir_operator_api::Result;
use weir_postgres::checksum::Checksum;

use crate::column::{Column, Shape};
use crate::gtid::GtidSet;
use crate::output::Output;
use crate::position::{Key, Row, Segment};
use crate::session::Session;
use crate::settings::SourceSettings;
use crate::view::{Rows, View};

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Reads the rest of the snapshot.
pub async fn read(settings: &SourceSettings, output: &mut Output) -> Result<()> {
    let began = output.clock.monotonic();
    while output.position.is_in_snapshot {
        let mut session = Session::open(settings).await?;
        session.check_history(&output.position).await?;
        let (table, mut gtids) = (&output.position.table, GtidSet::default());
        if settings.follows_log() {
            let kept: u64 =
                session.ask_one("SELECT @@binlog_expire_logs_seconds").await?.parse().unwrap_or(0);
            if kept > 0 && (output.clock.monotonic() - began).as_secs() > kept / 2 {
                tracing::warn!(
                    "the snapshot of {table} may outlast the log: raise binlog_expire_logs_seconds"
                );
            }
            gtids = session.gtids("executed").await?;
        }
        let last_key = output.position.segments.last().and_then(|of| of.last_key.clone());
        let Some(view) = View::open(session, &gtids, last_key.clone()).await? else {
            tracing::warn!("the snapshot of {table} waits for a moment without a migration or a bulk write");
            output.clock.sleep(RETRY_PAUSE).await;
            continue;
        };
        read_segment(view, Segment { gtids, last_key }, output).await?;
    }
    Ok(())
}

async fn read_segment(mut view: View<'_>, segment: Segment, output: &mut Output) -> Result<()> {
    let (settings, began) = (view.session.settings, output.clock.monotonic());
    let (table, position) = (&view.table, &mut output.position);
    table.check_position(position)?;
    if position.is_before_snapshot() {
        (position.done, position.order) = (segment.gtids.clone(), table.order());
        position.epoch.clone_from(&table.epoch);
        position.shapes = table.columns.iter().map(|of| (of.name.clone(), of.shape)).collect();
        position.checksum = settings.verifies().then(|| Checksum::empty(&settings.fields));
        (position.summed_key, position.verified_us) = (table.key_names(), output.clock.wall_unix_us());
    }
    let index = position.segments.len();
    position.segments.push(segment);
    let shapes = table.columns.iter().map(|of| of.shape).collect();
    let mut rows = SegmentRows { settings, output, shapes, columns: table.columns.clone(), index };
    let mut has_more = view.page(&mut rows).await?;
    while has_more && rows.output.clock.monotonic() - began < settings.segment_duration {
        has_more = view.page(&mut rows).await?;
    }
    if !has_more {
        output.position.segments[index].last_key = None;
        output.position.is_in_snapshot = false;
        output.position.drop_passed_segments();
    }
    view.session.ask("COMMIT").await?;
    output.flush().await
}

struct SegmentRows<'a> {
    settings: &'a SourceSettings,
    output: &'a mut Output,
    shapes: Vec<Shape>,
    columns: Vec<Column>,
    index: usize,
}

impl Rows for SegmentRows<'_> {
    fn push(&mut self, row: Row) -> Result<bool> {
        if let Some(checksum) = &mut self.output.position.checksum {
            checksum.add(&row, &self.settings.fields, 1);
        }
        self.output.push(ChangeKind::Insert, row, &self.shapes, &self.columns, 0)?;
        Ok(self.output.is_full())
    }

    async fn reach(&mut self, key: &Key) -> Result<()> {
        self.output.position.segments[self.index].last_key = Some(key.to_vec());
        if self.output.is_full() { self.output.flush().await } else { Ok(()) }
    }
}
