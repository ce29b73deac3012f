//! Counters of a task: how it spends its time and what its operators have processed. The task writes them,
//! `agent` reads them at each heartbeat.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use weir_connector_api::OperatorMetrics;
use weir_connector_api::metrics::{BadReason, GaugeName};
use weir_core::{Clock, EventTime, OperatorUid, metric};
use weir_proto::v1;
use weir_state::DiskAccount;

use super::hot_key::KeySample;
use super::untimely_keys::UntimelyKeys;
use crate::error::TaskError;
use crate::snapshot::copies::RestoredBytes;

/// A shorter poll was on a processor throughout. To ask is a system call, of about a microsecond.
const SHORT_POLL: Duration = Duration::from_micros(200);

thread_local! {
/// The processor time of this thread when it was last asked, plus the short polls since.
static COUNTED_THREAD_TIME: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// What a task is doing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum TaskActivity {
    /// Processing.
    Busy = 0,
    /// Waiting for input.
    Idle = 1,
    /// Waiting for room downstream.
    BackPressured = 2,
    /// Waiting for one of its own functions, lookups or sinks. It is shown as backpressure too.
    AwaitsOperator = 3,
    /// Pausing because memory is short. It is shown as backpressure too.
    AwaitsMemory = 4,
}

/// Counters of one operator of a chain.
#[derive(Clone, Debug)]
pub struct OperatorCounters {
    /// Which operator.
    pub uid: OperatorUid,
    /// Its kind.
    pub kind: String,
    /// The counters.
    pub metrics: Arc<OperatorMetrics>,
}

/// How far a source task and the others of its group have come. The task and the heartbeats share it.
#[derive(Debug)]
pub struct SharedAlignment {
    group: OnceLock<String>,
    own: AtomicI64,
    others: AtomicI64,
}

/// Stands for nobody who has to be waited for.
const NOBODY: i64 = i64::MAX;

impl Default for SharedAlignment {
    fn default() -> Self {
        SharedAlignment {
            group: OnceLock::new(),
            own: AtomicI64::new(NOBODY),
            others: AtomicI64::new(NOBODY),
        }
    }
}

impl SharedAlignment {
    /// The task belongs to this group.
    pub fn join(&self, group: &str) {
        self.group.get_or_init(|| group.to_owned());
    }

    /// How far the others have come; `None` if none has to be waited for.
    pub fn others(&self) -> Option<EventTime> {
        Some(EventTime(self.others.load(Relaxed))).filter(|others| others.0 != NOBODY)
    }

    /// Says how far the others have come.
    pub fn set_others(&self, others_unix_us: Option<i64>) {
        self.others.store(others_unix_us.unwrap_or(NOBODY), Relaxed);
    }

    /// Says how far this task has come; `None` if nobody has to wait for it.
    pub fn set_own(&self, watermark: Option<EventTime>) {
        self.own.store(watermark.map_or(NOBODY, |watermark| watermark.0), Relaxed);
    }

    /// What a heartbeat says; `None` without a group.
    pub fn report(&self) -> Option<v1::TaskAlignment> {
        let own = Some(self.own.load(Relaxed)).filter(|own| *own != NOBODY);
        self.group.get().map(|group| v1::TaskAlignment { group: group.clone(), watermark_unix_us: own })
    }
}

/// What a task holds of its worker and lacks there. `agent` compares the jobs by it.
#[derive(Debug, Default)]
pub struct TaskAccount {
    /// What each operator has spilled, in chain order.
    pub disks: Vec<DiskAccount>,
    /// The operator with the most state in memory, and its bytes; `None` while the task has little.
    pub largest_state: Mutex<Option<(OperatorUid, usize)>>,
    /// When a full disk last refused a write for which the task still waits, monotonic.
    pub refused_at: Mutex<Option<Duration>>,
    /// The size of all state that it is to restore. **Units**: bytes.
    pub restore_bytes: OnceLock<u64>,
    /// Why its worker has cancelled it. It is reported as its failure.
    pub eviction: OnceLock<TaskError>,
}

/// Which operators hold the task or its output up, by their indexes in the chain.
#[derive(Debug, Default)]
struct Waits {
    /// The operator that the task waits for, and since when, in monotonic microseconds.
    current: Option<(usize, u64)>,
    /// For each sink, how long its oldest row had been under way at the last look.
    undelivered: BTreeMap<usize, Duration>,
}

/// The time until this is dropped counts for an operator.
pub struct OperatorWait<'a>(&'a TaskCounters);

impl Drop for OperatorWait<'_> {
    fn drop(&mut self) {
        let mut waits = self.0.waits.lock();
        if let Some((node, since_us)) = waits.current.take()
            && let Some(operator) = self.0.operators.get(node)
        {
            operator.metrics.spent_us.fetch_add(self.0.now_us().saturating_sub(since_us), Relaxed);
        }
    }
}

/// Counters of one task. The times of its activities add up to the time since it started.
#[derive(Debug)]
pub struct TaskCounters {
    clock: Arc<dyn Clock>,
    spent_us: [AtomicU64; 5],
    cpu_ns: AtomicU64,
    /// The keys of its input.
    pub(super) keys: Mutex<KeySample>,
    /// The keys of its late and early rows; the chain counts them.
    pub(super) untimely_keys: Arc<Mutex<UntimelyKeys>>,
    activity: AtomicU8,
    since_us: AtomicU64,
    has_begun: AtomicBool,
    waits: Mutex<Waits>,
    restore_steps: AtomicU64,
    /// Each byte that the restore has read counts as a step.
    restored: OnceLock<Arc<RestoredBytes>>,
    /// Bytes of operator state, roughly.
    pub state_bytes: AtomicU64,
    /// Its part of the account of its job.
    pub account: TaskAccount,
    /// Per operator, in chain order.
    pub operators: Vec<OperatorCounters>,
    /// For sources that wait for others.
    pub alignment: SharedAlignment,
}

impl TaskCounters {
    /// Counters of a task that starts now, busy.
    pub fn new(clock: Arc<dyn Clock>, operators: Vec<OperatorCounters>) -> Self {
        let disks = operators.iter().map(|_| DiskAccount::default()).collect();
        let counters = TaskCounters {
            spent_us: Default::default(),
            cpu_ns: AtomicU64::new(0),
            keys: Mutex::default(),
            untimely_keys: Arc::default(),
            activity: AtomicU8::new(TaskActivity::Busy as u8),
            since_us: AtomicU64::new(0),
            has_begun: AtomicBool::new(false),
            waits: Mutex::default(),
            restore_steps: AtomicU64::new(0),
            restored: OnceLock::new(),
            state_bytes: AtomicU64::new(0),
            account: TaskAccount { disks, ..TaskAccount::default() },
            operators,
            alignment: SharedAlignment::default(),
            clock,
        };
        counters.since_us.store(counters.now_us(), Relaxed);
        counters
    }

    fn now_us(&self) -> u64 {
        self.clock.monotonic().as_micros() as u64
    }

    /// Switches to another activity. Only the task may call it.
    pub fn enter(&self, activity: TaskActivity) {
        let before = self.activity.load(Relaxed);
        if before != activity as u8 {
            let now_us = self.now_us();
            let spent_us = now_us.saturating_sub(self.since_us.swap(now_us, Relaxed));
            self.spent_us[usize::from(before)].fetch_add(spent_us, Relaxed);
            self.activity.store(activity as u8, Relaxed);
        }
    }

    /// Runs a future. The time in which it waits counts as `waiting`, the rest as busy. **Cancel safety**:
    /// that of the future.
    pub async fn watch<F: Future>(&self, waiting: TaskActivity, future: F) -> F::Output {
        let mut future = pin!(future);
        std::future::poll_fn(|context| {
            self.enter(TaskActivity::Busy);
            let poll = future.as_mut().poll(context);
            if poll.is_pending() {
                let is_own = waiting == TaskActivity::BackPressured && self.waits.lock().current.is_some();
                self.enter(if is_own { TaskActivity::AwaitsOperator } else { waiting });
            }
            poll
        })
        .await
    }

    /// Runs the task, and counts its processor time once it has begun. Tasks share threads, so busy time also
    /// has the wait for a thread. **Cancel safety**: that of the future.
    pub async fn count_cpu<F: Future + Unpin>(&self, mut task: F) -> F::Output {
        std::future::poll_fn(|context| {
            let began = self.clock.monotonic();
            let poll = Pin::new(&mut task).poll(context);
            let mut took = self.clock.monotonic().saturating_sub(began);
            if took < SHORT_POLL {
                COUNTED_THREAD_TIME.set(COUNTED_THREAD_TIME.get() + took);
            } else {
                let now = self.clock.thread_time();
                took = took.min(now.saturating_sub(COUNTED_THREAD_TIME.replace(now)));
            }
            if self.has_begun() {
                self.cpu_ns.fetch_add(took.as_nanos() as u64, Relaxed);
            }
            poll
        })
        .await
    }

    /// The task begins to wait for this operator of its chain.
    pub fn wait_for(&self, node: usize) -> OperatorWait<'_> {
        self.waits.lock().current = Some((node, self.now_us()));
        OperatorWait(self)
    }

    /// As [`TaskCounters::watch`], for the backpressure of one operator or sink.
    pub async fn watch_operator<F: Future>(&self, node: usize, future: F) -> F::Output {
        let _wait = self.wait_for(node);
        self.watch(TaskActivity::BackPressured, future).await
    }

    /// Where the spilled state of one of its operators counts.
    pub fn disk_of(&self, uid: &OperatorUid) -> DiskAccount {
        let node = self.operators.iter().position(|operator| operator.uid == *uid);
        node.map(|node| self.account.disks[node].clone()).unwrap_or_default()
    }

    /// The restore counts here what it reads.
    pub fn follow_restore(&self, bytes: &Arc<RestoredBytes>) {
        self.restored.get_or_init(|| Arc::clone(bytes));
    }

    /// What the restore has read so far. **Units**: bytes.
    pub fn restored_bytes(&self) -> u64 {
        let read = self.restored.get().map(|bytes| bytes.report()).unwrap_or_default();
        read.copied_bytes + read.stored_bytes
    }

    /// The restore has made progress, or waits for a limited time. Only then does its deployment go on.
    pub fn count_restore_step(&self) {
        self.restore_steps.fetch_add(1, Relaxed);
    }

    /// Says how long the oldest row of a sink has been under way.
    pub fn set_undelivered(&self, node: usize, age: Duration) {
        self.waits.lock().undelivered.insert(node, age);
    }

    /// The counters of the operators. A wait that has not ended counts too: it may never end.
    fn operator_snapshots(&self) -> Vec<v1::OperatorMetrics> {
        let mut all: Vec<_> = self.operators.iter().map(OperatorCounters::snapshot).collect();
        let waits = self.waits.lock();
        for (node, (shown, operator)) in all.iter_mut().zip(&self.operators).enumerate() {
            let current = waits.current.filter(|(awaited, _)| *awaited == node);
            let waiting_us = current.map_or(0, |(_, since_us)| self.now_us().saturating_sub(since_us));
            let spent_us = Some(operator.metrics.spent_us.load(Relaxed) + waiting_us).filter(|us| *us > 0);
            let undelivered_us =
                waits.undelivered.get(&node).map(|age| waiting_us.max(age.as_micros() as u64));
            for (metric, us) in [(metric::SPENT_TIME, spent_us), (metric::UNDELIVERED, undelivered_us)] {
                let name = GaugeName { metric, labels: Vec::new() };
                shown.gauges.extend(us.map(|us| gauge(name, (us / 1000) as f64)));
            }
            let name = GaugeName { metric: metric::SPILLED_BYTES, labels: Vec::new() };
            shown.gauges.extend(self.account.disks[node].bytes().map(|bytes| gauge(name, bytes as f64)));
        }
        all
    }

    /// Time under backpressure since the task started. Only the task may call it, while it is busy.
    pub fn back_pressured(&self) -> Duration {
        let waits = &self.spent_us[TaskActivity::BackPressured as usize..];
        Duration::from_micros(waits.iter().map(|spent| spent.load(Relaxed)).sum())
    }

    /// Resets the times: the task starts to run.
    pub fn restart(&self) {
        self.enter(TaskActivity::Busy);
        self.spent_us.iter().for_each(|spent| spent.store(0, Relaxed));
        self.since_us.store(self.now_us(), Relaxed);
        self.has_begun.store(true, Release);
    }

    /// Whether the task has started to run. Before that its counts jump to those of its checkpoint, and its
    /// times fall back to 0.
    pub fn has_begun(&self) -> bool {
        self.has_begun.load(Acquire)
    }

    fn report_untimely_keys(&self) -> Vec<v1::UntimelyKey> {
        let mut keys = self.untimely_keys.lock();
        keys.catch_up(|node| EventTime(self.operators[node].metrics.watermark_out.load(Relaxed)));
        keys.report(self.clock.monotonic())
    }

    /// The counters as protobuf.
    pub fn snapshot(&self) -> v1::TaskMetrics {
        let activity = usize::from(self.activity.load(Relaxed));
        let running_us = self.now_us().saturating_sub(self.since_us.load(Relaxed));
        let spent_ms = |which: usize| {
            let running_us = if which == activity { running_us } else { 0 };
            (self.spent_us[which].load(Relaxed) + running_us) / 1000
        };
        let operators = self.operator_snapshots();
        let calls = operators.iter().flat_map(|of| &of.gauges).filter(|of| of.name == metric::CALL_CPU_TIME);
        let calls_us = (calls.map(|gauge| gauge.value).sum::<f64>() * 1e3) as u64;
        let (hot_key, hot_key_percent) = self.keys.lock().hot_key().unwrap_or_default();
        v1::TaskMetrics {
            busy_ms: spent_ms(0),
            idle_ms: spent_ms(1),
            back_pressured_ms: spent_ms(2) + spent_ms(3) + spent_ms(4),
            operator_wait_ms: spent_ms(3),
            memory_wait_ms: spent_ms(4),
            cpu_us: Some(calls_us.saturating_add(self.cpu_ns.load(Relaxed) / 1000)),
            hot_key,
            hot_key_percent,
            untimely_keys: self.report_untimely_keys(),
            operators,
            state_bytes: self.state_bytes.load(Relaxed),
            restore_steps: self.restore_steps.load(Relaxed) + self.restored_bytes(),
        }
    }
}

fn gauge(name: GaugeName, value: f64) -> v1::Gauge {
    let labels = name.labels.into_iter().map(|(label, value)| (label.to_owned(), value)).collect();
    v1::Gauge { name: name.metric.to_owned(), labels, value }
}

fn bad_reason(BadReason { code, count, first_message }: BadReason) -> v1::BadReason {
    v1::BadReason { code: code.to_owned(), count, first_message }
}

impl OperatorCounters {
    fn snapshot(&self) -> v1::OperatorMetrics {
        let metrics = &self.metrics;
        v1::OperatorMetrics {
            operator: self.uid.0.clone(),
            records_in: metrics.records_in.load(Relaxed),
            records_out: metrics.records_out.load(Relaxed),
            bytes_in: metrics.bytes_in.load(Relaxed),
            bytes_out: metrics.bytes_out.load(Relaxed),
            batches_out: metrics.batches_out.load(Relaxed),
            late_records: metrics.late_records.load(Relaxed),
            bad_records: metrics.bad_records.load(Relaxed),
            watermark_in_unix_us: metrics.watermark_in.load(Relaxed),
            watermark_out_unix_us: metrics.watermark_out.load(Relaxed),
            kind: self.kind.clone(),
            gauges: metrics.gauges.all().into_iter().map(|(name, value)| gauge(name, value)).collect(),
            bad_reasons: metrics.bad_reasons().into_iter().map(bad_reason).collect(),
            has_rejected_all: metrics.has_rejected_all(),
        }
    }
}
