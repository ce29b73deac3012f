//! The reader. The snapshot and the log are read in a task beside it, which ends with it.
//!
//! A second split has no rows, and ends when the changes have passed the snapshot's last segment. Until then
//! it holds the watermark back: the rows of a snapshot come in the order of their keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tracing::Instrument;
use weir_core::SplitIndex;
use weir_operator_api::{
    OperatorError, ReaderContext, Result, SourceEvent, SourceReader, Split, SplitPosition, SplitStart, Stall,
};

use crate::output::{Output, ROWS, Step};
use crate::position::Position;
use crate::settings::SourceSettings;
use crate::{changes, snapshot};

/// The split that holds the watermark back.
pub const HOLD: SplitIndex = SplitIndex(1);

pub struct CdcReader {
    steps: mpsc::Receiver<Step>,
    task: JoinHandle<Result<()>>,
    position: Position,
    /// Whether each split is finished.
    splits: BTreeMap<SplitIndex, bool>,
    is_bounded: bool,
    is_time_ordered: bool,
    stall: Stall,
}

/// Where these splits go on. The description of the rows is the position at submission.
pub fn position_of(splits: &[Split], settings: &SourceSettings) -> Result<Position> {
    let rows = splits.iter().find(|split| split.index == ROWS);
    let stored = rows.map(|rows| Position::of_value(rows.position.as_ref().unwrap_or(&rows.description)));
    // Only a snapshot without changes finishes its rows.
    let mut position = stored.transpose()?.unwrap_or_default();
    let checksum = position.checksum.take().filter(|_| settings.verifies());
    position.checksum = checksum.map(|checksum| checksum.for_fields(&settings.fields));
    position.doubt.take_if(|_| settings.trusts_migrations);
    if position.follows_log == settings.follows_log() {
        return Ok(position);
    }
    let message = "state cannot move between the mode 'snapshot' and the others: keep 'scan.startup.mode'";
    Err(OperatorError::user("state-incompatible", message))
}

impl CdcReader {
    /// Starts to connect. What goes wrong with that comes from `next`.
    pub fn open(settings: SourceSettings, context: &ReaderContext) -> Result<CdcReader> {
        let (position, is_bounded) = (position_of(&context.splits, &settings)?, !settings.follows_log());
        let (settings, stall) = (Arc::new(settings), Stall::default());
        let (mut output, steps) = Output::new(Arc::clone(&settings), position.clone(), context)?;
        stall.set(true);
        let (of_task, is_time_ordered) = (stall.clone(), settings.is_time_ordered);
        let read = async move {
            snapshot::read(&settings, &mut output).await?;
            if is_bounded { Ok(()) } else { changes::follow(&settings, &mut output, &of_task).await }
        };
        let splits = context.splits.iter().map(|split| (split.index, false)).collect();
        Ok(CdcReader {
            steps,
            task: tokio::spawn(read.in_current_span()),
            position,
            splits,
            is_bounded,
            is_time_ordered,
            stall,
        })
    }
}

#[async_trait]
impl SourceReader for CdcReader {
    async fn next(&mut self) -> Result<SourceEvent> {
        loop {
            if self.position.is_past_snapshot() {
                for (&split, is_finished) in self.splits.iter_mut().rev() {
                    if (split == HOLD || self.is_bounded) && !std::mem::replace(is_finished, true) {
                        return Ok(SourceEvent::SplitFinished(split));
                    }
                }
                if self.is_bounded {
                    return Ok(SourceEvent::EndOfInput);
                }
            }
            let Some((batch, position)) = self.steps.recv().await else {
                let broke = || OperatorError::internal("the task that reads MySQL has ended");
                (&mut self.task).await.map_err(|error| broke().because(error))??;
                return Err(broke());
            };
            self.position = position;
            if let Some(batch) = batch {
                return Ok(SourceEvent::Batch(batch));
            }
        }
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        let of_split = |(&split, &is_finished): (&SplitIndex, &bool)| {
            let position = (split == ROWS).then(|| self.position.to_value()).transpose()?;
            Ok(SplitPosition { split, position, is_finished })
        };
        self.splits.iter().map(of_split).collect()
    }

    fn stall(&self) -> Stall {
        self.stall.clone()
    }

    fn split_start(&self, split: &Split) -> SplitStart {
        match split.index {
            HOLD if self.is_time_ordered => SplitStart::LaterInTime,
            HOLD => SplitStart::InTurn,
            _ => SplitStart::Now,
        }
    }
}

impl Drop for CdcReader {
    fn drop(&mut self) {
        self.task.abort();
    }
}
