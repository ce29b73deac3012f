//! Fills the state objects of one task at one checkpoint, one after the other. `encode` appends sections; a
//! full object goes to the uploader, which takes few at once. Each object has its buffer from the worker's
//! pool. So the memory for state that is encoded and not yet uploaded is bounded, per task and in total.

use tokio::runtime::Handle;
use tokio::sync::mpsc;
use weir_checkpoint::state_object::SectionHeader;
use weir_checkpoint::{SectionRef, StateObjectWriter};

use super::buffers::{BufferPermit, ObjectBuffers};
use super::encode::of_store;
use super::throttle::Throttle;
use crate::error::TaskError;

/// Full objects that may wait for the uploader.
const WAITING_MAX: usize = 1;
/// An object below this size needs no buffer from the pool: tasks with little state do not wait for those
/// with much. **Units**: bytes.
const SMALL_BYTES: usize = 128 << 10;
/// Least number of sections per object. With little memory, sections are smaller.
const SECTIONS_MIN: usize = 8;
/// Largest section, about. **Units**: bytes.
const SECTION_BYTES_MAX: usize = 2 << 20;

/// The position of a section: the number of its object in the order of uploads, and its number in the object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SectionPosition {
    /// The object.
    pub object: usize,
    /// The section in the object.
    pub section: usize,
}

/// The objects of one snapshot, of which one is being filled.
pub struct StateObjects {
    open: FullObject,
    closed: usize,
    buffers: ObjectBuffers,
    runtime: Handle,
    full: mpsc::Sender<FullObject>,
    throttle: Option<Throttle>,
}

/// An object with its buffer.
#[derive(Debug, Default)]
pub struct FullObject {
    writer: StateObjectWriter,
    permit: Option<BufferPermit>,
}

impl FullObject {
    /// The bytes to store at `path`, and the references to the sections. The buffer returns to the pool when
    /// the bytes are dropped.
    pub fn finish(self, path: &str) -> (bytes::Bytes, Vec<SectionRef>) {
        let (bytes, start, sections) = self.writer.finish_buffer(path);
        (BufferPermit::into_bytes(self.permit, bytes, start), sections)
    }

    /// Bytes so far.
    pub fn len_bytes(&self) -> usize {
        self.writer.len_bytes()
    }
}

impl StateObjects {
    /// Objects in buffers of this pool. Full ones are sent to the returned queue, in order. `runtime` runs
    /// the uploader.
    pub fn new(buffers: ObjectBuffers, runtime: Handle) -> (Self, mpsc::Receiver<FullObject>) {
        let (full, queue) = mpsc::channel(WAITING_MAX);
        (
            StateObjects { open: FullObject::default(), closed: 0, buffers, runtime, full, throttle: None },
            queue,
        )
    }

    /// The same, whose writer rests after each section as the throttle says.
    pub fn throttled(self, throttle: Option<Throttle>) -> Self {
        StateObjects { throttle, ..self }
    }

    /// Target size of a section. **Units**: bytes.
    pub fn section_bytes(&self) -> usize {
        (self.buffers.object_bytes() / SECTIONS_MIN).min(SECTION_BYTES_MAX)
    }

    /// Adds a section of about `expected_bytes`, which `write` appends to the buffer. Waits for a buffer, and
    /// for the uploader when it is slower: never call it on a task's thread.
    ///
    /// **Errors**: those of `write`; the uploader has stopped.
    pub fn append(
        &mut self,
        header: SectionHeader,
        expected_bytes: usize,
        write: impl FnOnce(&mut Vec<u8>) -> Result<(), TaskError>,
    ) -> Result<SectionPosition, TaskError> {
        if self.open.len_bytes() + expected_bytes > SMALL_BYTES {
            self.use_pooled_buffer()?;
        }
        let section = self.open.writer.append_with(header, |error| of_store(&error), write)?;
        let position = SectionPosition { object: self.closed, section };
        // Rows may be larger than expected.
        if self.open.len_bytes() > SMALL_BYTES {
            self.use_pooled_buffer()?;
        }
        // The buffer has no room for another section.
        let full_bytes =
            self.open.permit.as_ref().map_or(self.buffers.object_bytes(), BufferPermit::object_bytes);
        if self.open.len_bytes() + self.section_bytes() > full_bytes {
            self.close()?;
        }
        if let Some(throttle) = &mut self.throttle {
            // Other jobs may wait for its buffer; and a checkpoint that was given up is to end soon.
            throttle.after_section(self.buffers.has_unused() && !self.full.is_closed());
        }
        Ok(position)
    }

    /// Sends the last object.
    ///
    /// **Errors**: the uploader has stopped.
    pub fn finish(mut self) -> Result<(), TaskError> {
        if self.open.writer.is_empty() { Ok(()) } else { self.close() }
    }

    /// Moves the open object into a buffer of the pool.
    fn use_pooled_buffer(&mut self) -> Result<(), TaskError> {
        if self.open.permit.is_none() {
            let (buffer, permit) = self.buffers.acquire(&self.runtime, &self.full).ok_or_else(given_up)?;
            self.open.writer.continue_in(buffer);
            self.open.permit = Some(permit);
        }
        Ok(())
    }

    fn close(&mut self) -> Result<(), TaskError> {
        self.closed += 1;
        // In the simulation this runs as a task, where tokio refuses a blocking call even if there is room.
        let sent = self.full.try_send(std::mem::take(&mut self.open));
        sent.or_else(|refused| self.full.blocking_send(refused.into_inner())).map_err(|_| given_up())
    }
}

/// The uploader reports its own error, which is shown instead of this one.
fn given_up() -> TaskError {
    TaskError::internal("internal", "the upload of state was given up")
}

#[cfg(test)]
mod tests;
