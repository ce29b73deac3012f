//! Tests of how much state a runner spills when its memory is used up.

use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use parking_lot::Mutex;
use weir_connector_api::{OperatorError, OperatorMetrics, Result};
use weir_core::{Batch, Clock, JobId};
use weir_graph::plan::PlannedRole;
use weir_graph::{PlannedOperator, Route, Target};
use weir_operator_api::{Operator, Output, OutputTag, Progress};
use weir_state::MemoryBudget;
use weir_testkit::FakeClock;

use super::{TestTask, planned, task};
use crate::error::{STATE_MEMORY, STATE_STORE, TaskError};
use crate::memory::{peak_bytes, resident_bytes};
use crate::snapshot::rollback::tests::OneTask;
use crate::task::chain::{Chain, NodeBody};
use crate::task::memory_guard::MemoryGuard;
use crate::task::runner::{SPILL_AGAIN, STATE_INTERVAL, TaskRunner};

const MIB: usize = 1 << 20;
/// **Units**: MiB, as in [`Held`].
const BUDGET: usize = 100;

#[derive(Default)]
struct Held {
    /// State that can leave a MiB at a time, and other state.
    in_parts: usize,
    whole: usize,
    unspillable: usize,
    written: usize,
    /// It moves while a part is written.
    slow_disk: Option<FakeClock>,
    is_disk_full: bool,
    has_no_disk: bool,
    /// It knows that no checkpoint holds its parts.
    counts_parts: bool,
}

struct Holder(Arc<Mutex<Held>>);

impl Operator for Holder {
    fn process(&mut self, _: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        out.emit(batch);
        Ok(Progress::Done)
    }

    fn spill(&mut self) -> Result<()> {
        while self.spill_oldest()? {}
        let held = &mut *self.0.lock();
        held.written += std::mem::take(&mut held.whole);
        Ok(())
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        let held = &mut *self.0.lock();
        if held.is_disk_full {
            return Err(OperatorError::external(STATE_STORE, "No space left on device"));
        }
        if held.has_no_disk {
            return Err(OperatorError::user(STATE_STORE, "there is no disk"));
        }
        let part = held.in_parts.min(1);
        (held.in_parts, held.written) = (held.in_parts - part, held.written + part);
        held.slow_disk.iter().for_each(|clock| clock.advance(STATE_INTERVAL / 2));
        Ok(part > 0)
    }

    fn state_bytes(&self) -> usize {
        let held = self.0.lock();
        (held.in_parts + held.whole + held.unspillable) * MIB
    }

    fn self_counted_bytes(&self) -> usize {
        let held = self.0.lock();
        if held.counts_parts { held.in_parts * MIB } else { 0 }
    }
}

struct Spilling {
    runner: TaskRunner,
    clock: FakeClock,
    held: Arc<Mutex<Held>>,
    metrics: Arc<OperatorMetrics>,
}

impl Spilling {
    fn new(held: Held) -> Spilling {
        let (TestTask { mut runner, clock, .. }, held) = (task(), Arc::new(Mutex::new(held)));
        let plan = [PlannedOperator { role: PlannedRole::Operator, ..planned("join", Vec::new()) }];
        let body = NodeBody::Operator(Some(Box::new(Holder(Arc::clone(&held)))));
        let metrics = Arc::<OperatorMetrics>::default();
        runner.chain = Chain::new(&plan, vec![(body, Arc::clone(&metrics))], Arc::clone(&runner.clock), 0);
        (runner.sinks, runner.memory) = (Vec::new(), MemoryBudget::new(BUDGET * MIB).share());
        Spilling { runner, clock, held, metrics }
    }

    /// Adds state that can leave in parts. Returns how much has been written when the task has looked at it.
    fn grow(&mut self, by: usize) -> usize {
        self.held.lock().in_parts += by;
        self.clock.advance(STATE_INTERVAL);
        self.runner.look_at_state().expect("the task goes on");
        self.held.lock().written
    }

    /// Emits a result of so many MiB, and looks at its state.
    fn emit(&mut self, mib: usize) -> Result<(), TaskError> {
        let numbers: ArrayRef = Arc::new(Int64Array::from(vec![0_i64; mib * MIB / 8]));
        let records = RecordBatch::try_from_iter([("n", numbers)]).expect("one column");
        self.runner.chain.process(0, Batch::new(records, 0))?;
        self.clock.advance(STATE_INTERVAL);
        self.runner.look_at_state()
    }
}

#[tokio::test]
async fn no_more_is_written_than_exceeds_the_budget() {
    let mut task = Spilling::new(Held { whole: 10, ..Held::default() });
    for step in 1..100_usize {
        assert_eq!(task.grow(7), (10 + 7 * step).saturating_sub(BUDGET));
    }
    assert!(!task.runner.memory.is_much_unspillable(), "sources would give way to each other");
}

#[tokio::test]
async fn other_state_follows_when_the_parts_are_not_enough() {
    let mut task = Spilling::new(Held { whole: BUDGET + 1, ..Held::default() });
    assert_eq!(task.grow(3), BUDGET + 4);
}

#[tokio::test]
async fn checkpoint_does_not_drain_the_state_before_sources_slow_down() {
    let mut task = Spilling::new(Held::default());
    assert_eq!(task.grow(BUDGET), 0);
    let frozen = Arc::new(task.runner.memory.frozen());
    task.runner.frozen = Arc::downgrade(&frozen);
    assert_eq!([2, 2].map(|by| task.grow(by)), [1, 2]);
    assert_eq!(task.runner.deadline(), Some(task.runner.state_due), "it goes on without input");
    assert!(task.grow(BUDGET / 10) > BUDGET);
}

#[tokio::test]
async fn parts_that_a_checkpoint_does_not_hold_leave_without_slowing_sources() {
    let mut task = Spilling::new(Held { counts_parts: true, ..Held::default() });
    assert_eq!(task.grow(BUDGET), 0);
    let frozen = Arc::new(task.runner.memory.frozen());
    task.runner.frozen = Arc::downgrade(&frozen);
    assert_eq!([7, 7, 7].map(|by| task.grow(by)), [7, 14, 21]);
    assert_eq!(task.runner.memory.pause(), None);
}

#[tokio::test]
async fn large_idle_task_does_not_keep_sources_slow() {
    let (mut task, budget) = (Spilling::new(Held::default()), MemoryBudget::new(BUDGET * MIB));
    let mut idle = budget.share();
    idle.set(70 * MIB);
    task.runner.memory = budget.share();
    assert_eq!([69, 2].map(|by| task.grow(by)), [0, 71]);
    assert_eq!(budget.pause(), None);
}

#[tokio::test]
async fn long_spill_leaves_time_for_input_and_ends_without_any() {
    for (bytes, written) in [(BUDGET + 7, 7), (2 * BUDGET, 2 * BUDGET)] {
        let mut task = Spilling::new(Held::default());
        task.held.lock().slow_disk = Some(task.clock.clone());
        assert_eq!(task.grow(bytes), 2);
        while let Some(deadline) = task.runner.spilling.and(task.runner.deadline()) {
            let before = task.held.lock().written;
            assert!(deadline > task.clock.monotonic(), "input has no turn");
            task.clock.advance(deadline - task.clock.monotonic());
            task.runner.flush_due().await.expect("the task goes on");
            assert!(task.held.lock().written <= before + 2);
        }
        assert_eq!(task.held.lock().written, written);
    }
}

#[tokio::test]
async fn full_disk_pauses_spilling_in_parts_too() {
    let mut task = Spilling::new(Held { is_disk_full: true, ..Held::default() });
    assert_eq!(task.grow(BUDGET + 5), 0);
    task.held.lock().is_disk_full = false;
    assert_eq!(task.grow(0), 0);
    task.clock.advance(SPILL_AGAIN);
    assert_eq!(task.grow(0), 5);
}

#[tokio::test]
async fn full_disk_frees_kept_files_and_is_a_warning_of_the_job() {
    let (mut task, left) =
        (Spilling::new(Held { is_disk_full: true, ..Held::default() }), OneTask::with_files());
    task.runner.points = left.own.clone();
    task.grow(BUDGET + 5);
    assert!(!left.own.free_disk(), "they are gone already");
    let text = "state stays in memory, and sources slow down: No space left on device".to_owned();
    assert_eq!(task.metrics.gauges.warnings(), [(STATE_STORE, text)]);
    let account = &task.runner.counters.account;
    assert_eq!(*account.refused_at.lock(), Some(task.clock.monotonic()));
    assert_eq!(*account.largest_state.lock(), Some(("join".into(), (BUDGET + 5) * MIB)));
}

#[tokio::test]
async fn spill_that_works_ends_the_wait_for_the_disk() {
    for (in_parts, whole) in [(BUDGET + 5, 0), (2 * BUDGET, 0), (0, BUDGET + 5)] {
        let mut task = Spilling::new(Held { is_disk_full: true, whole, ..Held::default() });
        task.held.lock().slow_disk = Some(task.clock.clone());
        task.grow(in_parts);
        assert!(task.runner.counters.account.refused_at.lock().is_some());
        task.held.lock().is_disk_full = false;
        task.clock.advance(SPILL_AGAIN);
        assert!(task.grow(0) > 0);
        assert_eq!(*task.runner.counters.account.refused_at.lock(), None);
    }
}

#[tokio::test]
async fn task_that_need_not_spill_any_more_waits_for_no_disk() {
    let mut task = Spilling::new(Held { is_disk_full: true, ..Held::default() });
    task.grow(BUDGET + 5);
    task.held.lock().in_parts = 1;
    task.grow(0);
    assert_eq!(*task.runner.counters.account.refused_at.lock(), None);
}

#[tokio::test]
async fn task_waits_on_for_the_disk_while_a_larger_subtask_has_its_turn() {
    let mut task = Spilling::new(Held { is_disk_full: true, ..Held::default() });
    let budget = MemoryBudget::new(BUDGET * MIB);
    let mut sibling = budget.share();
    task.runner.memory = budget.share();
    sibling.set(52 * MIB);
    task.grow(54);
    sibling.set(58 * MIB);
    task.grow(0);
    assert!(!task.runner.memory.must_spill());
    assert!(task.runner.counters.account.refused_at.lock().is_some());
}

#[tokio::test]
async fn tries_that_a_full_disk_has_refused_fail_no_job_once_it_has_room() {
    let mut task = Spilling::new(Held { is_disk_full: true, ..Held::default() });
    let budget = MemoryBudget::new(BUDGET * MIB);
    let mut neighbour = budget.of_job(JobId(2)).share();
    neighbour.set(BUDGET * MIB);
    task.runner.memory = budget.of_job(JobId(1)).share();
    task.runner.memory_guard = MemoryGuard::new(Some(1));
    for is_disk_full in [true, true, false, false] {
        task.held.lock().is_disk_full = is_disk_full;
        task.held.lock().in_parts = BUDGET + 10;
        task.clock.advance(SPILL_AGAIN);
        task.grow(0);
    }
    assert_eq!(task.held.lock().written, 2 * (BUDGET + 10));
}

#[tokio::test]
async fn spill_that_can_never_work_fails_the_task() {
    let mut task = Spilling::new(Held { has_no_disk: true, whole: BUDGET + 5, ..Held::default() });
    task.clock.advance(STATE_INTERVAL);
    assert!(task.runner.look_at_state().expect_err("it does not go on").is_final);
}

/// Each of its steps at the end of the input takes a while, and adds to the state of the next operator.
struct Emitter(Arc<Mutex<Held>>, FakeClock, std::ops::Range<usize>);

impl Operator for Emitter {
    fn process(&mut self, _: usize, _: Batch, _: &mut dyn Output) -> Result<Progress> {
        Ok(Progress::Done)
    }

    fn on_end(&mut self, _: &mut dyn Output) -> Result<Progress> {
        Ok(Progress::More)
    }

    fn resume(&mut self, _: &mut dyn Output) -> Result<Progress> {
        self.1.advance(STATE_INTERVAL);
        let mut held = self.0.lock();
        assert!(held.whole <= BUDGET);
        held.whole += 10;
        Ok(self.2.next().map_or(Progress::Done, |_| Progress::More))
    }

    fn spill(&mut self) -> Result<()> {
        assert!(self.2.is_empty(), "it is unfinished");
        Ok(())
    }
}

#[tokio::test]
async fn state_behind_an_operator_that_emits_for_long_is_spilled_meanwhile() {
    let Spilling { mut runner, clock, held, .. } = Spilling::new(Held::default());
    let route = Route { output: OutputTag::Main, target: Target::Operator { index: 1, input: 0 } };
    let plan = [planned("window", vec![route]), planned("join", Vec::new())];
    let plan = plan.map(|planned| PlannedOperator { role: PlannedRole::Operator, ..planned });
    let operators: [Box<dyn Operator>; 2] =
        [Box::new(Emitter(Arc::clone(&held), clock, 0..50)), Box::new(Holder(Arc::clone(&held)))];
    let bodies = operators.into_iter().map(|it| (NodeBody::Operator(Some(it)), Arc::default())).collect();
    runner.chain = Chain::new(&plan, bodies, Arc::clone(&runner.clock), 0);
    runner.chain.end().expect("it begins to emit");
    runner.send_output().await.expect("it emits all");
    assert!(held.lock().written > 4 * BUDGET);
}

#[tokio::test]
async fn quiet_job_gives_back_the_memory_that_it_has_borrowed() {
    let budget = MemoryBudget::new(BUDGET * MIB);
    let mut quiet = Spilling::new(Held::default());
    quiet.runner.memory = budget.of_job(JobId(1)).share();
    assert_eq!(quiet.grow(90), 0);
    let mut neighbour = budget.of_job(JobId(2)).share();
    neighbour.set(15 * MIB);
    quiet.clock.advance(quiet.runner.deadline().expect("it looks again") - quiet.clock.monotonic());
    quiet.runner.flush_due().await.expect("the task goes on");
    assert_eq!(quiet.held.lock().written, 5);
}

#[tokio::test]
async fn state_that_cannot_spill_is_named_and_fails_its_job_only_above_the_ceiling() {
    for (ceiling, budget, is_failed) in [(1, BUDGET, true), (u64::MAX, BUDGET, false), (1, 2 * BUDGET, false)]
    {
        let mut task = Spilling::new(Held { unspillable: 170, ..Held::default() });
        task.runner.memory = MemoryBudget::new(budget * MIB).share();
        task.runner.memory_guard = MemoryGuard::new(Some(ceiling));
        task.grow(0);
        let is_warned = task.metrics.gauges.warnings().iter().any(|(_, text)| text.contains("170 MiB"));
        assert_eq!(is_warned, budget == BUDGET);
        task.grow(0);
        task.clock.advance(STATE_INTERVAL);
        let failure = task.runner.look_at_state().err().map(|error| (error.code, error.operator));
        assert_eq!(failure, is_failed.then(|| (STATE_MEMORY, Some("join".into()))));
    }
}

/// Takes the process 32 MiB above its highest size so far, for a moment.
fn raise_peak() {
    let (peak, resident) = peak_bytes().zip(resident_bytes()).expect("the system tells");
    drop(std::hint::black_box(vec![1_u8; peak.saturating_sub(resident) as usize + 32 * MIB]));
}

#[tokio::test]
async fn peak_fails_the_job_whose_results_grow_and_not_the_one_with_the_most_state() {
    let budget = MemoryBudget::new(BUDGET * MIB);
    let [mut neighbour, mut emitter] = [(1, 70), (2, 60)].map(|(job, unspillable)| {
        let mut task = Spilling::new(Held { unspillable, ..Held::default() });
        task.runner.memory = budget.of_job(JobId(job)).share();
        task.runner.memory_guard = MemoryGuard::new(Some(1));
        task
    });
    emitter.emit(16).expect("one result is no danger");
    for _ in 0..4 {
        raise_peak();
        neighbour.emit(1).expect("neither the peak nor the size of the process is its own");
    }
    let error = emitter.emit(19).expect_err("its results grow");
    assert!(error.to_string().contains("growing results of 19 MiB"), "{error}");
    assert_eq!((error.code, error.is_final, error.operator), (STATE_MEMORY, true, Some("join".into())));
}

#[tokio::test]
async fn job_that_a_full_disk_refuses_outlasts_the_wait_for_room() {
    let budget = MemoryBudget::new(BUDGET * MIB);
    let mut neighbour = budget.of_job(JobId(1)).share();
    neighbour.set(60 * MIB);
    let mut task = Spilling::new(Held { is_disk_full: true, whole: 70, ..Held::default() });
    task.runner.memory = budget.of_job(JobId(2)).share();
    task.runner.memory_guard = MemoryGuard::new(Some(1));
    let failed_try = (1..10).find(|_| {
        task.clock.advance(SPILL_AGAIN);
        task.runner.look_at_state().is_err()
    });
    assert_eq!(failed_try, Some(6));
}

#[tokio::test]
async fn state_that_spills_fails_no_job_in_a_process_that_is_large_for_other_reasons() {
    let mut task = Spilling::new(Held::default());
    task.runner.memory_guard = MemoryGuard::new(Some(1));
    for (burst, pause_s) in [(115, 0), (200, 60)] {
        for _ in 0..5 {
            task.clock.advance(std::time::Duration::from_secs(pause_s));
            task.grow(burst);
        }
    }
    assert_eq!(task.held.lock().written, 5 * 315);
}
