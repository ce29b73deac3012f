//! Turns the messages of a session into rows, and acknowledges them when a checkpoint has those.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tracing::Instrument;
use weir_connector_api::{
    BadRecord, OperatorError, ReaderContext, Reservation, Result, RetiredReader, SourceEvent, SourceReader,
    SplitPosition, Stall,
};
use weir_core::{Batch, CheckpointId, SplitIndex};
use weir_formats::{BAD_TEXTS_MAX, Decode};

use crate::ledger::{Ledger, Mark};
use crate::numbering::Numbering;
use crate::page::{Page, RowOrigin};
use crate::retired::Retired;
use crate::saved::{self, Origin, Position};
use crate::session::{Delivery, Outbox, READ_BYTES, Session, Subscriber};
use crate::settings::SourceSettings;
use crate::throttle::Throttle;
use crate::wire::MESSAGE_BYTES_MAX;
use crate::{LOST, SETUP, WINDOW_FULL, filter};

pub const SPLIT: SplitIndex = SplitIndex(0);
/// One read in the session, one in the channel, and one here, each with its list of messages and its block.
const RESERVED_BYTES: usize = 16 * READ_BYTES;
/// After so long without a message, the anchor is acknowledged too.
const ANCHOR_KEPT_FOR: Duration = Duration::from_secs(60);

struct Reader {
    settings: SourceSettings,
    context: ReaderContext,
    decoder: Box<dyn Decode>,
    stall: Stall,
    session: JoinSet<Result<Infallible>>,
    deliveries: mpsc::Receiver<Delivery>,
    outbox: Arc<Outbox>,
    /// See [`Session::has_checkpoint`].
    has_checkpoint: Arc<AtomicBool>,
    /// See [`Session::is_retired`].
    is_retired: Arc<AtomicBool>,
    is_connected: bool,
    ledger: Ledger,
    numbering: Numbering,
    throttle: Throttle,
    /// The topics that the session may have.
    subscribed_topics: Vec<String>,
    /// Their messages may still wait in the session.
    removed_topics: Vec<String>,
    page: Page,
    is_prepared: bool,
    /// The first message of the page that no event has covered.
    next: usize,
    /// Whether that message has both faults and rows, of which the former were returned.
    has_told_faults: bool,
    last_message_at: Duration,
    _memory: Reservation,
}

pub fn open(settings: SourceSettings, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
    let split = context.splits.first().ok_or_else(|| OperatorError::internal("mqtt_source has no split"))?;
    let origin: Origin = saved::load(&split.description)?;
    let position = match &split.position {
        Some(position) => saved::load(position)?,
        None => Position { topics: origin.topics, ..Position::default() },
    };
    let mut decoder = settings.format.decoder(&settings.values, &context, MESSAGE_BYTES_MAX)?;
    decoder.set_schema_versions(origin.schema_versions);
    let is_removed = |topic: &&String| !settings.topics.contains(topic);
    let removed_topics = Vec::from_iter(position.topics.iter().filter(is_removed).cloned());
    let (sender, deliveries) = mpsc::channel(1);
    let session = Session {
        subscriber: Subscriber {
            removed_topics: removed_topics.clone(),
            ..settings.subscriber(origin.client_id)?
        },
        is_established: !position.topics.is_empty(),
        survives_loss: settings.survives_lost_session || settings.is_temporary,
        has_checkpoint: Arc::default(),
        is_retired: Arc::default(),
        deliveries: sender,
        clock: Arc::clone(&context.clock),
        gauges: context.gauges.clone(),
    };
    let stall = decoder.stall();
    stall.set_backlogged([SPLIT]);
    Ok(Box::new(Reader {
        ledger: Ledger::restored(&saved::unpack(&position.marks)?, position.is_partial),
        numbering: position.numbering,
        throttle: Throttle::default(),
        is_retired: Arc::clone(&session.is_retired),
        is_connected: false,
        has_checkpoint: Arc::clone(&session.has_checkpoint),
        session: JoinSet::from_iter([session.run().in_current_span()]),
        outbox: Arc::default(),
        subscribed_topics: position.topics,
        page: Page::new(Vec::new(), settings.format.framing(), position.next_number),
        is_prepared: false,
        next: 0,
        has_told_faults: false,
        last_message_at: context.clock.monotonic(),
        _memory: context.memory.reserve(RESERVED_BYTES..=RESERVED_BYTES),
        settings,
        context,
        decoder,
        stall,
        deliveries,
        removed_topics,
    }))
}

impl Reader {
    fn next_number(&self) -> i64 {
        self.page.first_number + self.next as i64
    }

    fn receive(&mut self, delivery: Delivery) {
        match delivery {
            Delivery::Connected { has_session, outbox } => {
                self.outbox = outbox;
                self.is_connected = true;
                self.ledger.reconnected(has_session);
                self.throttle = Throttle::default();
                if !has_session {
                    self.numbering = Numbering::default();
                }
                self.subscribed_topics = [&self.settings.topics[..], &self.removed_topics].concat();
                self.stall.set_backlogged([]);
            }
            Delivery::Unsubscribed => self.subscribed_topics.clone_from(&self.settings.topics),
            Delivery::Messages(messages) => {
                if self.throttle.received(self.context.clock.monotonic()) {
                    let text = "the broker seems to send nothing while a message is unacknowledged, so the \
                                source reads once a minute, and the broker queues or drops the rest: read \
                                through a Mosquitto that bridges the topics, or set 'session' to 'temporary'";
                    self.context.gauges.warn(WINDOW_FULL, text);
                }
                self.page = Page::new(messages, self.settings.format.framing(), self.next_number());
                self.is_prepared = false;
                self.next = 0;
            }
            Delivery::Answered(ping) => {
                // Otherwise the broker may hold messages back until it has acknowledgements.
                if self.ledger.is_at_rest() {
                    self.stall.set_caught_up(ping.sent_unix_us);
                }
                self.ledger.forget(ping.acknowledged_count);
                let waiting_count = self.ledger.unacknowledged_count();
                if let Some(window) = self.throttle.answered(ping.acknowledged_count, waiting_count) {
                    let text = format!(
                        "the broker lets only {window} messages wait for a checkpoint, and queues or drops \
                         further ones: raise its limit of messages in flight (EMQX: max_inflight)"
                    );
                    self.context.gauges.warn(WINDOW_FULL, &text);
                }
            }
            Delivery::Disconnected => {
                self.is_connected = false;
                // The split must not become idle: the rows that wait at the broker would be late.
                self.stall.set_backlogged([SPLIT]);
            }
        }
    }

    /// Whether the job has the rows of the next message.
    fn has_message(&self, mark: Option<Mark>) -> bool {
        self.page.messages[self.next].is_redelivered && mark.is_some_and(|mark| self.ledger.has(mark))
    }

    /// Adds the rows of the next message to the decoder, unless it is skipped. Returns its faults.
    fn decode_message(&mut self, mark: Option<Mark>, origins: &mut Vec<RowOrigin>) -> Result<Vec<BadRecord>> {
        let topic = self.page.topic(self.next);
        if self.has_message(mark) {
            Ok(Vec::new())
        } else if filter::any_matches(&self.settings.topics, topic) {
            self.page.decode(self.next, self.decoder.as_mut(), origins)
        } else {
            if !filter::any_matches(&self.removed_topics, topic) {
                let text = "the session has a subscription that is not among the source's topics, and its \
                            messages are skipped";
                self.context.gauges.warn(SETUP, text);
            }
            Ok(Vec::new())
        }
    }

    fn pass_message(&mut self, mark: Option<Mark>) {
        let is_redelivered = self.page.messages[self.next].is_redelivered;
        let new = mark.filter(|_| !self.has_message(mark));
        let gap = new.map_or(0, |mark| self.numbering.gap_before(mark.id));
        if mark.is_some_and(|mark| !self.ledger.take(mark, is_redelivered)) {
            let text = "the broker no longer has the last message that the job has read, so later ones may \
                        be missing: the state is older than the session, or the broker has dropped messages";
            self.context.gauges.warn(LOST, text);
        } else if gap > 0 {
            let text = format!(
                "the broker has left out at least {gap} messages, as their packet ids show: its queue was \
                 full (raise Mosquitto's max_queued_messages), they have expired, or the state is older \
                 than the session"
            );
            self.context.gauges.warn(LOST, &text);
        }
        self.next += 1;
        self.has_told_faults = false;
    }

    /// Decodes the next run of good or of bad messages. A message counts as read with its last event.
    fn decode(&mut self) -> Result<Option<SourceEvent>> {
        let (mut origins, mut bad, mut row_count) = (Vec::new(), Vec::new(), 0);
        while row_count < self.context.batch_rows.max(1)
            && bad.len() < BAD_TEXTS_MAX
            && !self.decoder.is_large()
            && !self.ledger.is_full()
            && let Some(message) = self.page.messages.get(self.next)
        {
            let mark = Mark::of(message);
            let faults = self.decode_message(mark, &mut origins)?;
            let has_faults = !faults.is_empty() && !self.has_told_faults;
            // The message that ends a run is decoded again for the next one.
            if has_faults && row_count > 0 {
                break;
            } else if has_faults {
                bad.extend(faults);
                self.has_told_faults = true;
            }
            if !origins.is_empty() && !bad.is_empty() {
                break;
            }
            row_count = origins.len();
            self.pass_message(mark);
        }
        self.note_progress();
        let (rows, origins) = (self.decoder.take()?.slice(0, row_count), &origins[..row_count]);
        if origins.is_empty() {
            return Ok((!bad.is_empty()).then_some(SourceEvent::Bad(bad)));
        }
        let rows = self.page.with_topics(&rows, origins, &self.settings.schema)?;
        let provenance = self.context.notes_provenance.then(|| self.page.provenance(origins));
        let batch = Batch::of_split(rows, SPLIT, self.context.clock.wall_unix_us());
        Ok(Some(SourceEvent::Batch(Batch { provenance, ..batch })))
    }

    fn note_progress(&mut self) {
        self.last_message_at = self.context.clock.monotonic();
        if self.settings.is_temporary {
            self.acknowledge(u64::MAX);
        } else if self.ledger.is_full() {
            let text = "65,535 messages wait for a checkpoint, and the broker queues or drops further ones: \
                        shorten execution.checkpointing.interval";
            self.context.gauges.warn(WINDOW_FULL, text);
            self.stall.set_backlogged([SPLIT]);
        }
    }

    /// Returns the count of all acknowledged messages.
    fn acknowledge(&mut self, settled_count: u64) -> u64 {
        let was_full = self.ledger.is_full();
        let (ids, acknowledged_count) = self.ledger.settle(settled_count);
        self.outbox.acknowledge(ids, acknowledged_count);
        if was_full && !self.ledger.is_full() {
            self.stall.set_backlogged([]);
        }
        acknowledged_count
    }
}

#[async_trait]
impl SourceReader for Reader {
    async fn next(&mut self) -> Result<SourceEvent> {
        loop {
            if self.next < self.page.messages.len() {
                if self.ledger.is_full() {
                    // The task calls again after it has told of a checkpoint.
                    return std::future::pending().await;
                } else if !self.is_prepared {
                    self.decoder.prepare(&self.page.block).await?;
                    self.is_prepared = true;
                }
                if let Some(event) = self.decode()? {
                    return Ok(event);
                }
            } else if let Some(delivery) = self.deliveries.recv().await {
                self.receive(delivery);
            } else {
                return Err(match self.session.join_next().await {
                    Some(Ok(Err(error))) => error,
                    _ => OperatorError::internal("the task of the session has ended"),
                });
            }
        }
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        let cut = self.ledger.cut(self.context.clock.monotonic() >= self.last_message_at + ANCHOR_KEPT_FOR);
        let position = Position {
            broker_hash: self.settings.broker_hash(),
            topics: self.subscribed_topics.clone(),
            next_number: self.next_number(),
            settled_count: cut.settled_count,
            marks: saved::pack(&cut.marks),
            is_partial: cut.is_partial,
            numbering: self.numbering,
        };
        Ok(vec![SplitPosition { split: SPLIT, position: Some(saved::store(&position)), is_finished: false }])
    }

    fn limit_batch_rows(&mut self, rows: usize) {
        self.context.batch_rows = rows;
    }

    fn stall(&self) -> Stall {
        self.stall.clone()
    }

    fn checkpoint_completed(&mut self, _checkpoint: CheckpointId, positions: &[SplitPosition]) {
        self.has_checkpoint.store(true, Relaxed);
        let before = self.ledger.unacknowledged_count();
        let acknowledged_count = self.acknowledge(saved::settled_count(positions));
        let after = self.ledger.unacknowledged_count();
        self.throttle.acknowledged(acknowledged_count, before, after, self.context.clock.monotonic());
    }

    fn discards_confirmed_input(&self) -> bool {
        true
    }

    fn retire(self: Box<Self>) -> Option<Box<dyn RetiredReader>> {
        if self.settings.is_temporary || !self.is_connected {
            return None;
        }
        self.is_retired.store(true, Relaxed);
        let Reader { session, deliveries, outbox, ledger, .. } = *self;
        Some(Box::new(Retired { _session: session, deliveries, outbox, ledger }))
    }
}
