//! Where a task hands rows to those who sample them. While nobody does, a batch costs one atomic load. A task
//! only passes on references, and never waits for a reader.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::mpsc;
use weir_core::{Batch, JobId, OperatorUid};
use weir_graph::{JobPlan, PlannedOperator, Route, Target};
use weir_operator_api::OutputTag;
use weir_proto::v1;

use crate::task_key::TaskKey;

/// The taps of all tasks of a worker. Cheap to clone.
#[derive(Clone, Default)]
pub struct Taps(Arc<Mutex<Vec<Weak<Tap>>>>);

/// The tap of one task. It ends with the task.
pub(crate) struct Tap {
    job: JobId,
    plan: Arc<JobPlan>,
    task: TaskKey,
    has_readers: AtomicBool,
    readers: Mutex<Vec<Reader>>,
}

struct Reader {
    request: v1::SampleRowsRequest,
    rows_left: usize,
    tx: mpsc::Sender<TappedRows>,
}

/// Rows that have passed a tap.
pub(super) struct TappedRows {
    pub(super) operator: OperatorUid,
    pub(super) output: String,
    pub(super) subtask_index: u32,
    pub(super) batch: Batch,
}

impl Taps {
    /// The tap of a new task.
    pub(crate) fn open(&self, job: JobId, plan: Arc<JobPlan>, task: TaskKey) -> Arc<Tap> {
        let tap = Arc::new(Tap { job, plan, task, has_readers: false.into(), readers: Mutex::default() });
        let mut taps = self.0.lock();
        taps.retain(|tap| tap.strong_count() > 0);
        taps.push(Arc::downgrade(&tap));
        tap
    }

    /// Asks the subtasks of a vertex for their next rows; `None` if none runs here. The limit is not zero.
    pub(super) fn read(
        &self,
        job: JobId,
        request: &v1::SampleRowsRequest,
    ) -> Option<mpsc::Receiver<TappedRows>> {
        let mut taps: Vec<Arc<Tap>> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        taps.retain(|tap| tap.job == job && tap.task.vertex.0 == request.vertex_id);
        let rows_left = request.limit as usize;
        let (tx, rx) = mpsc::channel(rows_left);
        for tap in &taps {
            let mut readers = tap.readers.lock();
            // An idle task does not remove those who have given up.
            readers.retain(|reader| !reader.tx.is_closed());
            readers.push(Reader { request: request.clone(), rows_left, tx: tx.clone() });
            tap.has_readers.store(true, Relaxed);
        }
        (!taps.is_empty()).then_some(rx)
    }
}

impl Tap {
    /// The operator at this index of the chain has emitted rows; or it is a sink, and gets them.
    #[inline]
    pub(crate) fn pass(&self, node: usize, tag: OutputTag, batch: &Batch) {
        if self.has_readers() {
            self.send(node, tag, batch);
        }
    }

    pub(super) fn has_readers(&self) -> bool {
        self.has_readers.load(Relaxed)
    }

    #[cold]
    fn send(&self, node: usize, tag: OutputTag, batch: &Batch) {
        let operator = &self.plan.vertices[self.task.vertex.index()].operators[node];
        let mut readers = self.readers.lock();
        for reader in readers.iter_mut().filter(|reader| self.is_wanted(&reader.request, operator, tag)) {
            let count = reader.rows_left.min(batch.num_rows());
            reader.rows_left -= count;
            // A full queue has all the rows that its reader wants.
            let _ = reader.tx.try_send(TappedRows {
                operator: operator.uid.clone(),
                output: output_name(tag),
                subtask_index: self.task.subtask.0,
                batch: batch.with_records(batch.records.slice(0, count)),
            });
        }
        readers.retain(|reader| reader.rows_left > 0 && !reader.tx.is_closed());
        self.has_readers.store(!readers.is_empty(), Relaxed);
    }

    fn is_wanted(&self, request: &v1::SampleRowsRequest, operator: &PlannedOperator, tag: OutputTag) -> bool {
        let leads_to = |route: &Route, vertex: u32| match route.target {
            Target::Edge(edge) => route.output == tag && self.plan.edges[edge.0 as usize].target.0 == vertex,
            Target::Operator { .. } => false,
        };
        (request.operator.is_empty() || request.operator == operator.uid.as_str())
            && request
                .target_vertex_id
                .is_none_or(|to| operator.routes.iter().any(|route| leads_to(route, to)))
            && (request.output.is_empty() || request.output == output_name(tag))
    }
}

fn output_name(tag: OutputTag) -> String {
    let name = match tag {
        OutputTag::Main => "main",
        OutputTag::Late => "late",
        OutputTag::DeadLetter => "dead_letter",
        OutputTag::Raw => "raw",
        OutputTag::Counts => "results",
        OutputTag::Shadow => "shadow",
        OutputTag::Side(index) => return format!("side-{index}"),
    };
    name.to_owned()
}
