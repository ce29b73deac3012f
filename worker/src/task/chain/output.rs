//! Takes what an operator of a chain emits: counts it, and passes it to chained operators and to edges. Part
//! of the chain.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use weir_connector_api::{BadRecord, OperatorMetrics, Registry, SplitEvent};
use weir_core::{Batch, CheckpointId, ErrorDomain, EventTime, OperatorUid, StreamElement, VertexId};
use weir_graph::bad_records::needs_every_record;
use weir_graph::config::{BUDGET_SHARE, ErrorBudget, KEPT_BYTES_MAX, costs_data};
use weir_graph::{JobPlan, PlannedOperator, Target};
use weir_operator_api::{Output, OutputTag};

use super::{Call, Chain, PendingOutput};
use crate::error::TaskError;
use crate::inspect::Tap;
use crate::snapshot::letters::LetterKeepers;
use crate::task::detached_watermark;
use crate::task::untimely_keys::{Untimely, UntimelyKeys};

/// A reason may quote its record, and a failure is kept in the metadata.
const REASON_CHARS_MAX: usize = 1000;
const LETTERS_FULL: &str = "dead-letters-full";

/// What becomes of bad and late records, apart from their outputs.
#[derive(Default)]
pub(super) struct BadTreatment {
    /// The operators whose bad records are fatal unless a sink takes them.
    strict_uids: Vec<OperatorUid>,
    /// Whether every bad record is fatal, also one that a sink takes.
    refuses_all: bool,
    /// The operators of a stream whose kept letters must not be discarded.
    needed_uids: Vec<OperatorUid>,
    keepers: Option<LetterKeepers>,
    /// The id of the first checkpoint that can pass a record which is refused at present.
    next_checkpoint: u64,
    /// The sources because of which no late row may be dropped.
    pub(super) unordered_sources: Vec<OperatorUid>,
    untimely_keys: Arc<Mutex<UntimelyKeys>>,
}

impl Chain {
    /// Whether [`Chain::pop`] has more.
    pub fn has_output(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Sends a watermark in the name of the operator at `node`, as a step of `weir test` does.
    pub fn emit_watermark(&mut self, node: usize, watermark: EventTime) -> Result<(), TaskError> {
        self.output(node).watermark(watermark);
        self.check()
    }

    /// Says who keeps the bad records and late rows that nothing takes.
    pub(crate) fn keep_letters_in(&mut self, keepers: Option<LetterKeepers>) {
        self.bad_treatment.keepers = keepers;
    }

    /// Says which checkpoint is the first that can pass the records from here on. Kept letters name it.
    pub(crate) fn set_next_checkpoint(&mut self, checkpoint: CheckpointId) {
        self.bad_treatment.next_checkpoint = checkpoint.0;
    }

    /// Lets any bad record fail the chain. In `weir test`, no coordinator judges a budget of zero.
    pub fn refuse_bad_records(&mut self) {
        self.bad_treatment.refuses_all = true;
    }

    /// Lets a bad record that nothing takes fail the task: at once if the job needs every record, and else
    /// when its letter cannot be kept. An error budget above zero allows its loss.
    pub(crate) fn refuse_lost_records(&mut self, plan: &JobPlan, vertex: VertexId, registry: &Registry) {
        let ignores_parse_errors = |operator: &PlannedOperator| {
            let source = registry.describe_source(&operator.kind, &operator.settings);
            source.is_some_and(|source| source.ignores_parse_errors)
        };
        let operators = plan.vertices[vertex.index()].operators.iter();
        let strict = operators.filter(|operator| !ignores_parse_errors(operator));
        let uids = strict.map(|operator| operator.uid.clone()).collect();
        if plan.options.budget.is_some_and(ErrorBudget::allows_no_bad_record)
            || needs_every_record(plan, |source| registry.is_source_bounded(&source.kind, &source.settings))
        {
            self.bad_treatment.strict_uids = uids;
        } else if plan.options.budget.is_none() {
            self.bad_treatment.needed_uids = uids;
        }
    }

    /// Lets a late row that nothing takes fail the task, because these sources cannot hold their watermark.
    /// A notice with the uid of one says that its snapshot is over.
    pub(crate) fn refuse_late(&mut self, unordered_sources: Vec<OperatorUid>) {
        self.bad_treatment.unordered_sources = unordered_sources;
    }

    /// Counts the keys of late and early rows there.
    pub(in crate::task) fn count_keys_in(&mut self, untimely_keys: Arc<Mutex<UntimelyKeys>>) {
        self.bad_treatment.untimely_keys = untimely_keys;
    }

    fn count_keys(&self, kind: Untimely, node: usize, rows: &Batch) {
        self.bad_treatment.untimely_keys.lock().count(kind, node, rows, self.clock.monotonic());
    }

    /// The size of the largest batch that an operator has emitted since the last call.
    pub(in crate::task) fn take_largest_batch_bytes(&mut self) -> usize {
        std::mem::take(&mut self.largest_batch_bytes)
    }

    /// Lets people sample its rows.
    pub(crate) fn set_tap(&mut self, tap: Arc<Tap>) {
        self.tap = Some(tap);
    }

    pub(super) fn pass_tap(&self, node: usize, tag: OutputTag, batch: &Batch) {
        if let Some(tap) = &self.tap {
            tap.pass(node, tag, batch);
        }
    }
}

/// The task fails here, and not the error budget later: by then a checkpoint could have passed the record.
fn fatal(operator: &OperatorUid, record: &BadRecord) -> TaskError {
    let position = record.position.map(|position| format!(":{position}")).unwrap_or_default();
    let place = record.source.as_ref().map(|source| format!(" at {source}{position}")).unwrap_or_default();
    let what = format!("'{operator}' met a bad record{place}");
    let reason = record.message.chars().take(REASON_CHARS_MAX).collect();
    TaskError {
        code: record.code,
        domain: ErrorDomain::User,
        is_final: true,
        chain: vec![what, reason, remedy()],
        operator: Some(operator.clone()),
        suspects: None,
    }
}

fn remedy() -> String {
    format!(
        "To go on without such records, keep them with 'dead_letters' (in SQL, 'dead-letters.table'), or \
         drop them with '{BUDGET_SHARE}' = '100%'"
    )
}

fn letters_full(operator: &OperatorUid) -> TaskError {
    let what = format!(
        "'{operator}' met a bad record, and the kept letters of this run fill '{KEPT_BYTES_MAX}'. \
         `weir dlq list` shows them. Correct the job or raise that bound, and run it from its last checkpoint"
    );
    TaskError {
        code: LETTERS_FULL,
        domain: ErrorDomain::User,
        is_final: true,
        chain: vec![what, remedy()],
        operator: Some(operator.clone()),
        suspects: None,
    }
}

/// The output of one operator of the chain.
pub(super) struct ChainOutput<'a> {
    pub(super) chain: &'a mut Chain,
    pub(super) node: usize,
}

impl Output for ChainOutput<'_> {
    fn emit_to(&mut self, tag: OutputTag, batch: Batch) {
        let rows = batch.num_rows();
        if rows == 0 {
            return;
        }
        self.chain.pass_tap(self.node, tag, &batch);
        let node = &self.chain.nodes[self.node];
        let bytes = if node.routes.is_empty() && tag != OutputTag::Main { 0 } else { batch.size_bytes() };
        self.chain.largest_batch_bytes = self.chain.largest_batch_bytes.max(bytes);
        match tag {
            OutputTag::Main => {
                OperatorMetrics::add(&node.metrics.records_out, rows);
                OperatorMetrics::add(&node.metrics.bytes_out, bytes);
                OperatorMetrics::add(&node.metrics.batches_out, 1);
            }
            OutputTag::Late => {
                OperatorMetrics::add(&node.metrics.late_records, rows);
                self.chain.count_keys(Untimely::Late, self.node, &batch);
                if let Some(source) = self.chain.bad_treatment.unordered_sources.first()
                    && !self.is_connected(tag)
                {
                    self.chain.error.get_or_insert_with(|| detached_watermark::late_rows(&node.uid, source));
                }
                if let Some(keepers) = &self.chain.bad_treatment.keepers
                    && !self.is_connected(tag)
                {
                    let next = CheckpointId(self.chain.bad_treatment.next_checkpoint);
                    keepers.keep_late(&node.letters, next, &batch);
                }
            }
            OutputTag::DeadLetter
            | OutputTag::Raw
            | OutputTag::Counts
            | OutputTag::Shadow
            | OutputTag::Side(_) => {}
        }
        for route in 0..node.routes.len() {
            match self.chain.nodes[self.node].routes[route] {
                (of, Target::Operator { index, input }) if of == tag => {
                    self.chain.call(index, Call::Batch { input, batch: batch.clone(), bytes });
                }
                (of, Target::Edge(edge)) if of == tag => {
                    self.chain
                        .pending
                        .push_back(PendingOutput::Edge(edge, StreamElement::Batch(batch.clone())));
                }
                _ => {}
            }
        }
    }

    fn bad(&mut self, bad: Vec<BadRecord>) {
        let Some(first) = bad.first() else { return };
        let (wall_us, now) = (self.chain.clock.wall_unix_us(), self.chain.clock.monotonic());
        let subtask = self.chain.subtask;
        let is_taken = self.is_connected(OutputTag::DeadLetter);
        let node = &mut self.chain.nodes[self.node];
        node.metrics.count_bad(&bad);
        if let Some(suppressed) = node.bad_log.on_bad(bad.len(), now) {
            tracing::warn!(
                operator = %node.uid, subtask, code = first.code, source = first.source.as_deref(),
                position = first.position, suppressed, "bad record: {}", first.message
            );
        }
        let treatment = &self.chain.bad_treatment;
        if (treatment.refuses_all || (!is_taken && treatment.strict_uids.contains(&node.uid)))
            && let Some(record) = bad.iter().find(|record| costs_data(record.code))
        {
            self.chain.error.get_or_insert_with(|| fatal(&node.uid, record));
        }
        if is_taken {
            let letters = self.chain.nodes[self.node].letters.letters(&bad, wall_us);
            self.emit_to(OutputTag::DeadLetter, Batch::new(letters, wall_us));
        } else if let Some(keepers) = &self.chain.bad_treatment.keepers {
            let node = &self.chain.nodes[self.node];
            let is_needed = self.chain.bad_treatment.needed_uids.contains(&node.uid)
                && bad.iter().any(|record| costs_data(record.code));
            let keeper = if is_needed { &keepers.needed } else { &keepers.expendable };
            let next = CheckpointId(self.chain.bad_treatment.next_checkpoint);
            if !keeper.keep(&node.letters, next, bad) && is_needed {
                self.chain.error.get_or_insert_with(|| letters_full(&node.uid));
            }
        }
    }

    fn report_early(&mut self, rows: &Batch) {
        self.chain.count_keys(Untimely::Early, self.node, rows);
    }

    fn is_connected(&self, tag: OutputTag) -> bool {
        self.chain.nodes[self.node].routes.iter().any(|(of, _)| *of == tag)
    }

    fn watermark(&mut self, watermark: EventTime) {
        let node = &mut self.chain.nodes[self.node];
        if watermark <= node.watermark_out {
            return;
        }
        node.watermark_out = watermark;
        node.metrics.watermark_out.store(watermark.0, Relaxed);
        self.chain.to_edges(self.node, &StreamElement::Watermark(watermark));
        self.chain.to_children(self.node, || Call::Watermark(watermark));
    }

    fn idle(&mut self, is_idle: bool) {
        let node = &mut self.chain.nodes[self.node];
        if is_idle == node.is_idle {
            return;
        }
        node.is_idle = is_idle;
        let element = if is_idle { StreamElement::Idle } else { StreamElement::Active };
        self.chain.to_edges(self.node, &element);
        self.chain.to_children(self.node, || Call::Idle(is_idle));
    }

    fn split(&mut self, event: SplitEvent) {
        self.chain.to_children(self.node, || Call::Split(event));
    }
}
