//! The reader. The snapshot and the log are read in a task beside it, which ends with it.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tracing::Instrument;
use weir_connector_api::shared_log::LogSeat;
use weir_connector_api::{
    OperatorError, ReaderContext, Result, SourceEvent, SourceReader, Split, SplitPosition, SplitStart, Stall,
};
use weir_core::SplitIndex;
use weir_postgres::cdc::{HOLD, ROWS, split_start, task_failure};

use crate::follow;
use crate::output::{Output, Step};
use crate::position::{self, Position};
use crate::session::{CHANGED_CODE, NO_MIRROR};
use crate::settings::SourceSettings;

pub struct CdcReader {
    steps: mpsc::Receiver<Step>,
    task: JoinHandle<Result<()>>,
    settings: Arc<SourceSettings>,
    positions: Vec<Position>,
    /// Whether `SplitFinished` was returned for each split.
    splits: BTreeMap<SplitIndex, bool>,
    stall: Stall,
}

/// Where these splits go on. The description of the rows has the positions at submission.
pub fn positions_of(splits: &[Split], settings: &SourceSettings) -> Result<Vec<Position>> {
    let rows = splits.iter().find(|split| split.index == ROWS);
    let stored = rows.map(|rows| position::of_value(rows.position.as_ref().unwrap_or(&rows.description)));
    // Only a snapshot without changes finishes its rows.
    let mut positions = stored.transpose()?.unwrap_or_default();
    let declared = settings.field_names();
    for position in &mut positions {
        let checksum = position.checksum.take().filter(|_| settings.verifies());
        position.checksum = checksum.map(|checksum| checksum.for_fields(&settings.fields));
        position.doubt.take_if(|_| settings.trusts_migrations);
        position.renamed.retain(|name, _| declared.contains(name));
    }
    if positions.iter().any(|position| position.follows_log) == settings.follows_log() {
        return Ok(positions);
    }
    let message = "state cannot move between the mode 'snapshot' and the others: keep 'scan.startup.mode', \
                   or run `weir apply --rebuild`";
    Err(OperatorError::user("state-incompatible", message))
}

impl CdcReader {
    /// Starts to connect. What goes wrong with that comes from `next`.
    pub fn open(settings: SourceSettings, context: &ReaderContext, seat: LogSeat) -> Result<CdcReader> {
        let positions = positions_of(&context.splits, &settings)?;
        let settings = Arc::new(settings);
        let (mut output, steps) = Output::new(Arc::clone(&settings), positions.clone(), context)?;
        let stall = Stall::default();
        stall.set(true);
        let read = {
            let (settings, stall) = (Arc::clone(&settings), stall.clone());
            async move {
                let outcome = follow::run(&settings, seat, &mut output, &stall).await;
                outcome.map_err(|error| match error.code {
                    CHANGED_CODE if !settings.is_mirror() => {
                        OperatorError { message: format!("{}. {NO_MIRROR}", error.message), ..error }
                    }
                    _ => error,
                })
            }
        };
        let splits = context.splits.iter().map(|split| (split.index, false)).collect();
        Ok(CdcReader {
            steps,
            task: tokio::spawn(read.in_current_span()),
            settings,
            positions,
            splits,
            stall,
        })
    }

    /// Whether no more rows follow, at least in this round.
    fn has_all_rows(&self) -> bool {
        match self.settings.follows_log() {
            true => self.settings.is_round_over(&self.positions),
            false => self.positions.iter().all(Position::is_past_snapshot),
        }
    }
}

#[async_trait]
impl SourceReader for CdcReader {
    async fn next(&mut self) -> Result<SourceEvent> {
        loop {
            let has_all_rows = self.has_all_rows();
            if self.positions.iter().all(Position::is_past_snapshot) {
                for (&split, is_finished) in self.splits.iter_mut().rev() {
                    if (split == HOLD || has_all_rows) && !std::mem::replace(is_finished, true) {
                        return Ok(SourceEvent::SplitFinished(split));
                    }
                }
            }
            if has_all_rows && self.settings.round_end.is_none() {
                return Ok(SourceEvent::EndOfInput);
            }
            let Some((batch, positions)) = self.steps.recv().await else {
                if has_all_rows {
                    self.stall.set(false);
                    return std::future::pending().await;
                }
                return Err(task_failure(&mut self.task, "MySQL").await);
            };
            self.positions = positions;
            if let Some(batch) = batch {
                return Ok(SourceEvent::Batch(batch));
            }
        }
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        let of_split = |(&split, &has_ended): (&SplitIndex, &bool)| {
            let position = (split == ROWS).then(|| position::to_value(&self.positions)).transpose()?;
            let is_finished = has_ended && (split == HOLD || !self.settings.follows_log());
            Ok(SplitPosition { split, position, is_finished })
        };
        self.splits.iter().map(of_split).collect()
    }

    fn stall(&self) -> Stall {
        self.stall.clone()
    }

    fn split_start(&self, split: &Split) -> SplitStart {
        split_start(split, self.settings.is_time_ordered)
    }
}

impl Drop for CdcReader {
    fn drop(&mut self) {
        self.task.abort();
    }
}
