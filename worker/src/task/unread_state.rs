//! Restores much state behind the running stream, where the operator at the head of a task does not need it
//! yet ([`weir_operator_api::capability::LazyRestore`]). Part of the runner; `operator_task` calls it.
//!
//! The task takes a section whenever it has no input and the worker has memory to spare. What memory does not
//! hold would only be written to the worker's disk: it stays in the checkpoint until the deadline.

use std::sync::Arc;

use weir_core::EventTime;
use weir_state::MemoryBudget;

use super::counters::TaskActivity;
use super::runner::TaskRunner;
use crate::error::TaskError;
use crate::snapshot::restore::FetchedSection;
use crate::snapshot::unread::{KeyedRestore, UnreadSections};
use crate::snapshot::upload::STORE_BACKOFF;

/// What a task reads before it runs: a tenth of a second of a disk. Most state is all there then, and state
/// that does not fit its operator is refused before any input. **Units**: bytes of sections.
const READ_FIRST_BYTES: usize = 64 << 20;
/// With little memory it reads only one part in this many of the budget: rows are larger than their sections.
const READ_FIRST_PART: usize = 16;
/// The codes of a store that does not answer or refuses, and not of an object that is lost or damaged.
const STORE_CODES: &str = "checkpoint-store-";
/// The one of them that may heal by waiting. After the others a due window tries only so often again.
const STORE_AWAY: &str = "checkpoint-store-unreachable";
const REFUSALS_MAX: u32 = 5;

/// The rows of the next section; `None` after the last.
pub type Fetched = Result<Option<FetchedSection>, TaskError>;

/// Keyed rows of the head operator that are still in the checkpoint.
pub struct UnreadState {
    rows: KeyedRestore,
    /// The first watermark that needs them.
    deadline: EventTime,
    budget: Arc<MemoryBudget>,
    /// The store has failed. It is asked again when a checkpoint has completed.
    is_paused: bool,
}

impl UnreadState {
    /// The next section for a task that has nothing to do. Never completes if none is to be read now.
    /// **Cancel safety**: loses nothing.
    pub(super) async fn fetch(unread: &mut Option<UnreadState>) -> Fetched {
        if let Some(unread) = unread {
            if !unread.is_paused && unread.budget.is_half_free() {
                return unread.rows.next().await;
            }
            unread.rows.forget_fetched();
        }
        std::future::pending().await
    }
}

impl TaskRunner {
    /// Takes the sections out of `rows` that can wait, and restores the first of them.
    /// **Cancel safety**: the task can only be aborted afterwards.
    pub(super) async fn leave_unread(
        &mut self,
        rows: &mut KeyedRestore,
        budget: Arc<MemoryBudget>,
    ) -> Result<(), TaskError> {
        let Some((head, deadline)) = self.chain.restore_deadline() else { return Ok(()) };
        let head = head.clone();
        let mut rows = rows.take_nameable(&head);
        let first_bytes = READ_FIRST_BYTES.min(budget.limit() / READ_FIRST_PART) as u64;
        let left_bytes = rows.unread().size_bytes().saturating_sub(first_bytes);
        while self.restore_next(&mut rows).await? {
            if rows.unread().size_bytes() <= left_bytes || !budget.is_half_free() {
                break;
            }
        }
        if rows.unread().size_bytes() > 0 {
            let mut missing = rows.take_missing().await;
            self.restore_all(&mut missing).await?;
        }
        let unread_bytes = rows.unread().size_bytes();
        if unread_bytes > 0 {
            tracing::info!(operator = %head, unread_bytes, "state is restored behind the stream");
            self.unread = Some(UnreadState { rows, deadline, budget, is_paused: false });
        }
        Ok(())
    }

    /// Restores all rows. **Cancel safety**: loses nothing.
    pub(super) async fn restore_all(&mut self, rows: &mut KeyedRestore) -> Result<(), TaskError> {
        while self.restore_next(rows).await? {}
        Ok(())
    }

    /// Restores a section; `false` if none is left.
    async fn restore_next(&mut self, rows: &mut KeyedRestore) -> Result<bool, TaskError> {
        let fetched = self.counters.watch(TaskActivity::BackPressured, rows.next()).await?;
        let Some(section) = fetched else { return Ok(false) };
        self.wait_for_disk().await?;
        self.restore_section(section)?;
        // Tasks share threads; others get their turn.
        tokio::task::yield_now().await;
        Ok(true)
    }

    fn restore_section(&mut self, section: FetchedSection) -> Result<(), TaskError> {
        let (operator, table) = section.unpack()?;
        self.restore_rows(&operator, table)
    }

    /// Restores what the head operator needs for this watermark. Waits for a store that is away: a restart
    /// would need it too. Output that is due is sent meanwhile.
    ///
    /// **Errors**: state that is lost or damaged, a store that keeps refusing, a disk that stays full.
    /// **Cancel safety**: the task can only be aborted afterwards.
    pub(super) async fn restore_for(&mut self, watermark: EventTime) -> Result<(), TaskError> {
        let Some(mut unread) = self.unread.take_if(|unread| watermark >= unread.deadline) else {
            return Ok(());
        };
        unread.rows.forget_fetched();
        let mut failures = 0;
        loop {
            match self.restore_next(&mut unread.rows).await {
                Ok(true) => failures = 0,
                Ok(false) => return Ok(()),
                Err(error)
                    if error.code == STORE_AWAY
                        || error.code.starts_with(STORE_CODES) && failures < REFUSALS_MAX =>
                {
                    tracing::warn!("a window is due, and waits for its state in the store: {error}");
                    failures += 1;
                    let pause = self.clock.sleep(STORE_BACKOFF.longest(failures));
                    self.counters.watch(TaskActivity::BackPressured, pause).await;
                }
                Err(error) => return Err(error),
            }
            self.flush_due().await?;
        }
    }

    /// Restores what [`UnreadState::fetch`] has returned.
    ///
    /// **Errors**: state that is lost or damaged. A store that is away only delays the rest.
    pub(super) async fn restore_fetched(&mut self, fetched: Fetched) -> Result<(), TaskError> {
        match fetched {
            Ok(Some(section)) => self.restore_section(section)?,
            Ok(None) => self.unread = None,
            Err(error) if error.code.starts_with(STORE_CODES) => {
                tracing::warn!("the rest of the state is restored after the next checkpoint: {error}");
                self.unread.iter_mut().for_each(|unread| unread.is_paused = true);
            }
            Err(error) => return Err(error),
        }
        tokio::task::yield_now().await;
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
