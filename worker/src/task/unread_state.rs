//! Restores much state behind the running stream, where the operator at the head of a task does not need it
//! yet ([`weir_operator_api::Operator::restore_deadline`]). Part of the runner; `operator_task` calls it.
//!
//! The task takes a section whenever it has no input and the worker has memory to spare. What memory does not
//! hold would only be written to the worker's disk: it stays in the checkpoint until the deadline.

use std::sync::Arc;

use futures::FutureExt;
use weir_checkpoint::retention::ObjectOwner;
use weir_core::EventTime;
use weir_state::MemoryBudget;

use super::runner::TaskRunner;
use crate::error::TaskError;
use crate::snapshot::unread::{KeyedRestore, UnreadSections};

/// What a task reads before it runs: a tenth of a second of a disk. Most state is all there then, and state
/// that does not fit its operator is refused before any input. **Units**: bytes of sections.
const READ_FIRST_BYTES: usize = 64 << 20;
/// With little memory it reads only one part in this many of the budget: rows are larger than their sections.
const READ_FIRST_PART: usize = 16;
/// Sections are read behind the stream while less than one part in this many of the budget is used.
const SPARE_PART: usize = 2;
/// The codes of a store that does not answer or refuses, and not of an object that is lost or damaged.
const STORE_CODES: &str = "checkpoint-store-";

/// Keyed rows of the head operator that are still in the checkpoint.
pub struct UnreadState {
    rows: KeyedRestore,
    /// The first watermark that needs them.
    deadline: EventTime,
    budget: Arc<MemoryBudget>,
    /// The store has failed. It is asked again when a checkpoint has completed.
    is_paused: bool,
}

impl TaskRunner {
    /// Takes the sections out of `rows` that can wait.
    pub(super) fn leave_unread(
        &mut self,
        rows: &mut KeyedRestore,
        owner: ObjectOwner,
        budget: Arc<MemoryBudget>,
    ) {
        let Some((head, deadline)) = self.chain.restore_deadline() else { return };
        let read_bytes = READ_FIRST_BYTES.min(budget.limit() / READ_FIRST_PART);
        let Some(rows) = rows.leave(head, owner, read_bytes as u64) else { return };
        let unread_bytes = rows.unread().size_bytes();
        tracing::info!(operator = %head, unread_bytes, "state is restored behind the stream");
        self.unread = Some(UnreadState { rows, deadline, budget, is_paused: false });
    }

    /// Restores all rows. **Cancel safety**: loses nothing.
    pub(super) async fn restore_all(&mut self, rows: &mut KeyedRestore) -> Result<(), TaskError> {
        while let Some((operator, table)) = rows.next().await? {
            self.restore_rows(&operator, table)?;
            // Tasks share threads; others get their turn.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Restores what the head operator needs for this watermark. **Cancel safety**: the task can only be
    /// aborted afterwards.
    pub(super) async fn restore_for(&mut self, watermark: EventTime) -> Result<(), TaskError> {
        match self.unread.take_if(|unread| watermark >= unread.deadline) {
            Some(mut unread) => self.restore_all(&mut unread.rows).await,
            None => Ok(()),
        }
    }

    /// The task has nothing to do: restores a section, if one has been fetched.
    ///
    /// **Errors**: state that is lost or damaged. A store that is away only delays the rest.
    pub(super) fn restore_some(&mut self) -> Result<(), TaskError> {
        let Some(unread) = &mut self.unread else { return Ok(()) };
        if unread.is_paused || unread.budget.used() >= unread.budget.limit() / SPARE_PART {
            return Ok(());
        }
        let next = unread.rows.next().now_or_never();
        match next {
            None => {}
            Some(Ok(Some((operator, table)))) => self.restore_rows(&operator, table)?,
            Some(Ok(None)) => self.unread = None,
            Some(Err(error)) if error.code.starts_with(STORE_CODES) => {
                tracing::warn!("the rest of the state is restored after the next checkpoint: {error}");
                unread.is_paused = true;
            }
            Some(Err(error)) => return Err(error),
        }
        Ok(())
    }

    /// A checkpoint has completed, so the store is there.
    pub(super) fn resume_restore(&mut self) {
        self.unread.iter_mut().for_each(|unread| unread.is_paused = false);
    }

    /// What a checkpoint has to name besides the state of the operators.
    pub(super) fn unread_sections(&self) -> UnreadSections {
        self.unread.as_ref().map(|unread| unread.rows.unread()).unwrap_or_default()
    }
}
