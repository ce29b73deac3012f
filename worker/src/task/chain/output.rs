//! Takes what an operator of a chain emits: counts it, and passes it to chained operators and to edges. Part
//! of the chain.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use weir_connector_api::{BadRecord, OperatorMetrics, SplitEvent};
use weir_core::{Batch, ErrorDomain, EventTime, OperatorUid, StreamElement};
use weir_graph::Target;
use weir_graph::config::{FAIL_ON_FIRST, LetterOptions, costs_data};
use weir_operator_api::{Output, OutputTag};

use super::{Call, Chain, PendingOutput};
use crate::error::TaskError;
use crate::inspect::Tap;
use crate::snapshot::letters::LetterKeeper;
use crate::task::detached_watermark;
use crate::task::untimely_keys::{Untimely, UntimelyKeys};

/// A reason may quote its record, and a failure is kept in the metadata.
const REASON_CHARS_MAX: usize = 1000;

/// What becomes of bad and late records, apart from their outputs.
#[derive(Default)]
pub(super) struct BadTreatment {
    is_fatal: bool,
    /// The operators whose bad records are never fatal.
    tolerated_uids: Vec<String>,
    keeper: Option<Arc<LetterKeeper>>,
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

    /// Says whether a bad record fails the task, and who keeps those that no sink takes.
    pub fn treat_bad(&mut self, options: &LetterOptions, keeper: Option<Arc<LetterKeeper>>) {
        self.bad_treatment.is_fatal = options.fails_on_first;
        self.bad_treatment.tolerated_uids.clone_from(&options.tolerated_uids);
        self.bad_treatment.keeper = keeper;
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
    let what = format!("'{operator}' met a bad record{place}, and '{FAIL_ON_FIRST}' is set");
    TaskError {
        code: record.code,
        domain: ErrorDomain::User,
        is_final: true,
        chain: vec![what, record.message.chars().take(REASON_CHARS_MAX).collect()],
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
        let node = &mut self.chain.nodes[self.node];
        node.metrics.count_bad(&bad);
        if let Some(suppressed) = node.bad_log.on_bad(bad.len(), now) {
            tracing::warn!(
                operator = %node.uid, subtask, code = first.code, source = first.source.as_deref(),
                position = first.position, suppressed, "bad record: {}", first.message
            );
        }
        let is_fatal = self.chain.bad_treatment.is_fatal;
        let is_tolerated = self.chain.bad_treatment.tolerated_uids.iter().any(|uid| uid == node.uid.as_str());
        if is_fatal
            && !is_tolerated
            && let Some(record) = bad.iter().find(|record| costs_data(record.code))
        {
            self.chain.error.get_or_insert_with(|| fatal(&node.uid, record));
        }
        // No sink publishes the letters of a task that fails.
        if self.is_connected(OutputTag::DeadLetter) && !(is_fatal && self.chain.error.is_some()) {
            let letters = self.chain.nodes[self.node].letters.letters(&bad, wall_us);
            self.emit_to(OutputTag::DeadLetter, Batch::new(letters, wall_us));
        } else if let Some(keeper) = &self.chain.bad_treatment.keeper {
            keeper.keep(&self.chain.nodes[self.node].letters, bad);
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
