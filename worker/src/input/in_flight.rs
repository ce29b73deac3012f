//! The elements that a barrier overtakes: those before it in the gate, and those that arrive until the
//! barrier has arrived on every channel. The gate records them while the task processes them. The snapshot
//! waits for the last of them and stores them. After a restore the gate starts with them.
//!
//! Rows and watermarks are recorded in order. Idleness is not: after a restore every channel is active until
//! its sender becomes idle again, which only delays watermarks. The end of a channel counts as its barrier; a
//! restored sender ends again.

use std::sync::Arc;

use arrow_schema::SchemaRef;
use tokio::sync::oneshot;
use weir_core::{Barrier, CheckpointId, EventTime, StreamElement, SubtaskIndex};
use weir_proto::v1::{Frame, FrameKind};

use crate::channel::frame;
use crate::error::TaskError;

/// Code of a checkpoint whose elements in flight could not be recorded.
pub const CHECKPOINT_IN_FLIGHT: &str = "checkpoint-in-flight";
/// Bytes that may be recorded, in addition to twice the capacity of the gate. Without a limit, a channel
/// whose barrier is late could fill the memory.
const SPARE_BYTES: usize = 64 << 20;

/// An element as it is queued in the gate.
#[derive(Clone, Debug)]
pub enum ChannelPayload {
    /// From a task of this worker.
    Element(StreamElement),
    /// From another worker, not decoded yet.
    Encoded(Box<Frame>),
}

impl ChannelPayload {
    /// Decodes the element; `schema` is that of the channel's edge.
    ///
    /// **Errors**: a frame that cannot be decoded.
    pub fn read(self, schema: &SchemaRef) -> Result<StreamElement, TaskError> {
        match self {
            ChannelPayload::Element(element) => Ok(element),
            ChannelPayload::Encoded(frame) => frame::decode(*frame, schema),
        }
    }

    /// The barrier, if it is one.
    pub fn barrier(&self) -> Option<Barrier> {
        match self {
            ChannelPayload::Element(StreamElement::Barrier(barrier)) => Some(*barrier),
            ChannelPayload::Encoded(frame) if frame.kind == FrameKind::Barrier as i32 => {
                frame::barrier_of(frame).ok()
            }
            _ => None,
        }
    }

    fn is_end(&self) -> bool {
        match self {
            ChannelPayload::Element(element) => matches!(element, StreamElement::EndOfInput),
            ChannelPayload::Encoded(frame) => frame.kind == FrameKind::EndOfInput as i32,
        }
    }

    /// The watermark, if it is one.
    pub fn watermark(&self) -> Option<EventTime> {
        match self {
            ChannelPayload::Element(StreamElement::Watermark(watermark)) => Some(*watermark),
            ChannelPayload::Encoded(frame) if frame.kind == FrameKind::Watermark as i32 => {
                Some(EventTime(frame.time_unix_us))
            }
            _ => None,
        }
    }

    /// [`weir_core::Batch::origin_us`], if it has rows.
    pub fn origin_us(&self) -> Option<i64> {
        match self {
            ChannelPayload::Element(StreamElement::Batch(batch)) => Some(batch.origin_us),
            ChannelPayload::Encoded(frame) if frame.kind == FrameKind::Batch as i32 => {
                Some(frame.time_unix_us)
            }
            _ => None,
        }
    }

    fn is_kept(&self) -> bool {
        self.origin_us().is_some() || self.watermark().is_some()
    }
}

/// The elements of all channels of a gate, in the order in which these were opened.
type Elements = Vec<Vec<ChannelPayload>>;

/// The recording of elements for one checkpoint.
#[derive(Debug)]
pub(super) struct InFlightRecording {
    checkpoint: CheckpointId,
    elements: Elements,
    /// Channels whose barrier has not arrived.
    is_open: Vec<bool>,
    bytes_left: usize,
    /// Taken when the recording ends.
    done: Option<oneshot::Sender<Result<Elements, TaskError>>>,
}

impl InFlightRecording {
    /// Records the elements of the open channels of a gate with a capacity of `room_bytes`.
    pub(super) fn new(
        checkpoint: CheckpointId,
        is_open: Vec<bool>,
        room_bytes: usize,
    ) -> (Self, oneshot::Receiver<Result<Elements, TaskError>>) {
        let (done, recorded) = oneshot::channel();
        let elements = is_open.iter().map(|_| Vec::new()).collect();
        let bytes_left = room_bytes.saturating_mul(2).saturating_add(SPARE_BYTES);
        let mut recording = InFlightRecording { checkpoint, elements, is_open, bytes_left, done: Some(done) };
        recording.end_if_complete();
        (recording, recorded)
    }

    /// The checkpoint.
    pub(super) fn checkpoint(&self) -> CheckpointId {
        self.checkpoint
    }

    /// Whether the recording has ended.
    pub(super) fn is_over(&self) -> bool {
        self.done.is_none()
    }

    /// Records an element that the task has not processed.
    pub(super) fn see(&mut self, channel: usize, carried: &ChannelPayload, bytes: usize) {
        if self.is_over() || !self.is_open[channel] {
            return;
        }
        match carried.barrier() {
            Some(barrier) if barrier.checkpoint > self.checkpoint => {
                self.fail(
                    "a newer checkpoint started before its barrier had arrived on every channel".to_owned(),
                );
            }
            Some(barrier) if barrier.checkpoint == self.checkpoint => self.close(channel),
            // The barrier of an aborted checkpoint.
            Some(_) => {}
            None if carried.is_end() => self.close(channel),
            None if carried.is_kept() => match self.bytes_left.checked_sub(bytes) {
                Some(left) => {
                    self.bytes_left = left;
                    self.elements[channel].push(carried.clone());
                }
                None => self.fail(
                    "more elements are in flight than may be kept in memory, and barriers are missing"
                        .to_owned(),
                ),
            },
            None => {}
        }
    }

    fn close(&mut self, channel: usize) {
        self.is_open[channel] = false;
        self.end_if_complete();
    }

    fn end_if_complete(&mut self) {
        if !self.is_open.contains(&true) {
            self.end(|recording| Ok(std::mem::take(&mut recording.elements)));
        }
    }

    fn fail(&mut self, reason: String) {
        self.end(|_| Err(TaskError::external(CHECKPOINT_IN_FLIGHT, reason)));
        self.elements.clear();
    }

    fn end(&mut self, result: impl FnOnce(&mut Self) -> Result<Elements, TaskError>) {
        if let Some(done) = self.done.take() {
            let result = result(self);
            // The receiver is gone when the checkpoint was aborted.
            let _ = done.send(result);
        }
    }
}

/// A channel and its watermark when the barrier overtook.
#[derive(Clone, Debug)]
pub struct ChannelAtBarrier {
    /// Name of its edge.
    pub edge: Arc<str>,
    /// Who sends.
    pub sender: SubtaskIndex,
    /// Schema of its rows.
    pub schema: SchemaRef,
    /// Its watermark at the barrier.
    pub watermark: EventTime,
}

/// The elements in flight of one checkpoint.
#[derive(Debug)]
pub struct InFlightElements {
    /// The channels, in the order of the gate.
    pub channels: Vec<ChannelAtBarrier>,
    /// Their elements.
    pub(super) recorded: oneshot::Receiver<Result<Elements, TaskError>>,
}

impl InFlightElements {
    /// Waits for the last barrier. Returns each channel with its elements.
    ///
    /// **Errors**: the elements exceed the limit, or the task has ended.
    pub async fn complete(self) -> Result<Vec<(ChannelAtBarrier, Vec<ChannelPayload>)>, TaskError> {
        let gone =
            |_| TaskError::external(CHECKPOINT_IN_FLIGHT, "the task ended before its barriers had arrived");
        let elements = self.recorded.await.map_err(gone)??;
        Ok(self.channels.into_iter().zip(elements).collect())
    }
}

/// The restored elements in flight of one channel.
#[derive(Clone, Debug)]
pub struct RestoredChannel {
    /// Name of its edge.
    pub edge: String,
    /// The sending subtask.
    pub sender: SubtaskIndex,
    /// Its watermark at the barrier.
    pub watermark: EventTime,
    /// Rows and watermarks, in order.
    pub elements: Vec<StreamElement>,
}
